//! AES-256-GCM for blocks of objects, by the fastest kernel that the processor has. Both kernels write the same bytes.
//!
//! AWS-LC uses the vector AES instructions (VAES) only together with AVX-512. `ring` uses them with AVX2, which is all that
//! many AMD servers have. There it seals 1.7 times as fast.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, RandomizedNonceKey, UnboundKey};
use plinth_iam::kms::SecretKey;
use plinth_iam::secret::draw;
use plinth_protocol::frame::SEAL_BYTES;
use std::sync::OnceLock;

/// Smallest block for `ring`, whose key is expanded and wiped for each block.
const RING_BYTES_MIN: usize = 16 << 10;
/// Bytes of the stack that are wiped after `ring` has run: several times its expanded key and the frames of its functions.
const WIPED_STACK_BYTES: usize = 8 << 10;

/// A block's nonce and tag.
pub(super) type Seal = [u8; SEAL_BYTES];

/// An implementation of AES-GCM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kernel {
    AwsLc,
    Ring,
}

impl Kernel {
    /// Returns the faster kernel for a block of this length.
    pub(super) fn for_block(bytes: usize) -> Kernel {
        if bytes >= RING_BYTES_MIN && has_vaes_without_avx512() { Kernel::Ring } else { Kernel::AwsLc }
    }
}

#[cfg(target_arch = "x86_64")]
fn has_vaes_without_avx512() -> bool {
    use std::arch::is_x86_feature_detected as has;
    has!("vaes") && has!("vpclmulqdq") && has!("avx2") && !has!("avx512f")
}

#[cfg(not(target_arch = "x86_64"))]
fn has_vaes_without_avx512() -> bool {
    false
}

/// A key, with the expanded forms that AWS-LC has made of it. All are wiped when it is dropped.
pub(super) struct Cipher {
    pub(super) key: SecretKey,
    sealing: OnceLock<RandomizedNonceKey>,
    opening: OnceLock<LessSafeKey>,
}

impl Cipher {
    pub(super) fn new(key: SecretKey) -> Self {
        Cipher { key, sealing: OnceLock::new(), opening: OnceLock::new() }
    }

    /// Encrypts a block in place, under a random nonce.
    pub(super) fn seal(&self, kernel: Kernel, associated: &[u8], bytes: &mut [u8]) -> Seal {
        const BELOW_LIMIT: &str = "a block is far below the limit of GCM";
        // AWS-LC draws its nonces itself, so a simulated run that must be repeatable seals with `ring`.
        match if plinth_env::fill_seeded(&mut []) { Kernel::Ring } else { kernel } {
            Kernel::AwsLc => {
                let new = || RandomizedNonceKey::new(&AES_256_GCM, self.key.expose()).expect("the length is AES-256's");
                let sealed = self.sealing.get_or_init(new).seal_in_place_separate_tag(Aad::from(associated), bytes);
                let (nonce, tag) = sealed.expect(BELOW_LIMIT);
                join(nonce.as_ref(), tag.as_ref())
            }
            Kernel::Ring => {
                let nonce = draw::<NONCE_LEN>();
                let (unique, associated) =
                    (ring::aead::Nonce::assume_unique_for_key(nonce), ring::aead::Aad::from(associated));
                let tag = self.with_ring(|key| key.seal_in_place_separate_tag(unique, associated, bytes));
                join(&nonce, tag.expect(BELOW_LIMIT).as_ref())
            }
        }
    }

    /// Decrypts a block into `out`, which is as long. Returns `None` if the block is not authentic.
    pub(super) fn open(
        &self,
        kernel: Kernel,
        associated: &[u8],
        bytes: &[u8],
        seal: &[u8],
        out: &mut [u8],
    ) -> Option<()> {
        let (nonce, tag) = seal.split_first_chunk::<NONCE_LEN>()?;
        match kernel {
            Kernel::AwsLc => {
                let new = || UnboundKey::new(&AES_256_GCM, self.key.expose()).expect("the length is AES-256's");
                let key = self.opening.get_or_init(|| LessSafeKey::new(new()));
                key.open_separate_gather(Nonce::assume_unique_for_key(*nonce), Aad::from(associated), bytes, tag, out)
                    .ok()
            }
            Kernel::Ring => {
                let (nonce, associated, tag) = (
                    ring::aead::Nonce::assume_unique_for_key(*nonce),
                    ring::aead::Aad::from(associated),
                    ring::aead::Tag::try_from(tag).ok()?,
                );
                // `ring` opens only in place.
                out.copy_from_slice(bytes);
                self.with_ring(|key| key.open_in_place_separate_tag(nonce, associated, tag, out, 0..).ok().map(drop))
            }
        }
    }

    /// Runs work with the key as `ring` expands it. `ring` wipes no key, so this one lives on the stack, which is wiped.
    fn with_ring<T>(&self, work: impl FnOnce(&ring::aead::LessSafeKey) -> T) -> T {
        #[inline(never)]
        fn in_own_frame<T>(key: &[u8], work: impl FnOnce(&ring::aead::LessSafeKey) -> T) -> T {
            let key = ring::aead::UnboundKey::new(&ring::aead::AES_256_GCM, key).expect("the length is AES-256's");
            work(&ring::aead::LessSafeKey::new(key))
        }
        let result = in_own_frame(self.key.expose(), work);
        zeroize::zeroize_stack::<WIPED_STACK_BYTES>();
        result
    }
}

fn join(nonce: &[u8; NONCE_LEN], tag: &[u8]) -> Seal {
    let mut seal = [0; SEAL_BYTES];
    seal[..NONCE_LEN].copy_from_slice(nonce);
    seal[NONCE_LEN..].copy_from_slice(tag);
    seal
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::frame::FRAME_PAYLOAD_BYTES;

    const KERNELS: [Kernel; 2] = [Kernel::AwsLc, Kernel::Ring];

    fn opened(cipher: &Cipher, kernel: Kernel, associated: &[u8], bytes: &[u8], seal: &[u8]) -> Option<Vec<u8>> {
        let mut out = vec![0; bytes.len()];
        cipher.open(kernel, associated, bytes, seal, &mut out).map(|()| out)
    }

    #[test]
    fn each_kernel_opens_what_the_other_sealed() {
        let cipher = Cipher::new(SecretKey::draw());
        // Every tail of the kernels' widest loop, and the lengths of frames.
        for length in (0..=600).chain([RING_BYTES_MIN - 1, RING_BYTES_MIN, FRAME_PAYLOAD_BYTES]) {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            for sealer in KERNELS {
                let mut bytes = plain.clone();
                let seal = cipher.seal(sealer, b"place", &mut bytes);
                for opener in KERNELS {
                    let opened = opened(&cipher, opener, b"place", &bytes, &seal);
                    assert!(opened.as_ref() == Some(&plain), "{length} bytes from {sealer:?} to {opener:?}");
                }
            }
        }
    }

    #[test]
    fn no_kernel_opens_what_was_changed_or_repeats_a_nonce() {
        let cipher = Cipher::new(SecretKey::draw());
        for kernel in KERNELS {
            let mut bytes = vec![7; RING_BYTES_MIN];
            let seal = cipher.seal(kernel, b"place", &mut bytes);
            assert_ne!(seal[..NONCE_LEN], cipher.seal(kernel, b"place", &mut [7])[..NONCE_LEN]);
            assert!(opened(&cipher, kernel, b"other", &bytes, &seal).is_none());
            assert!(opened(&Cipher::new(SecretKey::draw()), kernel, b"place", &bytes, &seal).is_none());
            for at in 0..SEAL_BYTES {
                let mut changed = seal;
                changed[at] ^= 1;
                assert!(opened(&cipher, kernel, b"place", &bytes, &changed).is_none(), "{kernel:?}, byte {at}");
            }
            bytes[9_000] ^= 1;
            assert!(opened(&cipher, kernel, b"place", &bytes, &seal).is_none());
        }
    }
}
