//! The stored form of a KEK that an HSM has encrypted by AES-256-GCM.
//!
//! | bytes | what |
//! | --- | --- |
//! | 1 | [`FORM`], which is also the additional authenticated data |
//! | 32 | the KEK, encrypted |
//! | 16 | the tag |
//! | 12 to 16 | the IV |

use bytes::Bytes;
use plinth_iam::kms::KmsError;
use plinth_iam::secret::draw;
use plinth_protocol::keys::encryption::KEY_BYTES;

/// The first byte.
pub(super) const FORM: u8 = 1;
/// Bytes of the tag.
pub(super) const TAG_BYTES: usize = 16;
const SEALED_BYTES: usize = KEY_BYTES + TAG_BYTES;
const IV_BYTES: usize = 12;
const IV_BYTES_MAX: usize = 16;

/// Has a token encrypt a KEK, and returns the stored form. `encrypt` gets the buffer of the IV.
///
/// Tokens differ in who chooses the IV. Most take the caller's. AWS CloudHSM wants zeros, and overwrites them. A Luna in FIPS
/// mode wants none, and appends its own to the output.
pub(super) fn seal(mut encrypt: impl FnMut(&mut [u8]) -> Result<Vec<u8>, KmsError>) -> Result<Bytes, KmsError> {
    let mut first_error = None;
    for mut iv in [draw::<IV_BYTES>().to_vec(), vec![0; IV_BYTES], Vec::new()] {
        match encrypt(&mut iv) {
            Ok(output) => {
                let stored = [&[FORM], &output[..], &iv].concat();
                // An IV that is still zeros would repeat under this key.
                if split(&stored).is_some_and(|(_, iv)| iv.iter().any(|byte| *byte != 0)) {
                    return Ok(stored.into());
                }
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error
        .unwrap_or_else(|| KmsError::Unavailable("the token's answer to AES-GCM has an unknown form".into())))
}

/// Returns the encrypted KEK with its tag, and the IV; nothing if the bytes have another form.
pub(super) fn split(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let (sealed, iv) = stored.strip_prefix(&[FORM])?.split_at_checked(SEALED_BYTES)?;
    (IV_BYTES..=IV_BYTES_MAX).contains(&iv.len()).then_some((sealed, iv))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEALED: [u8; SEALED_BYTES] = [7; SEALED_BYTES];

    fn refused() -> KmsError {
        KmsError::Unavailable("refused".into())
    }

    #[test]
    fn the_iv_that_the_token_has_used_is_stored_whoever_has_chosen_it() {
        let mut given = Vec::new();
        let taken = seal(|iv| {
            given = iv.to_vec();
            Ok(SEALED.to_vec())
        });
        assert_eq!(split(&taken.unwrap()), Some((&SEALED[..], &given[..])));
        let overwritten = seal(|iv| {
            (*iv == [0; 12]).then(|| iv.fill(9)).ok_or_else(refused)?;
            Ok(SEALED.to_vec())
        });
        assert_eq!(split(&overwritten.unwrap()), Some((&SEALED[..], &[9; 12][..])));
        let appended = seal(|iv| iv.is_empty().then(|| [&SEALED[..], &[8; 16]].concat()).ok_or_else(refused));
        assert_eq!(split(&appended.unwrap()), Some((&SEALED[..], &[8; 16][..])));
    }

    #[test]
    fn an_iv_of_zeros_or_none_is_never_stored() {
        let fails_once = seal(|iv| iv.iter().all(|byte| *byte == 0).then(|| SEALED.to_vec()).ok_or_else(refused));
        assert_eq!(fails_once, Err(refused()));
    }
}
