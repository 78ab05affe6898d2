//! The PKCS #11 provider of the KMS: non-extractable AES-256 keys in a token, such as an HSM, found by their labels.
//!
//! From feature level 11 on a key encrypts KEKs as data, by AES-GCM ([`super::gcm`]). Before that, and with a key that may
//! only wrap, a KEK is imported and wrapped by AES-KWP, which many HSMs forbid. The length tells the two forms apart.

use super::device::Device;
use super::gcm;
use super::settings::Pkcs11Section;
use bytes::Bytes;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Function, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::types::AuthPin;
use plinth_iam::kms::{BadKey, KmsError, SecretKey};
use plinth_iam::secret::sha256;
use plinth_local::files;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::encryption::{KEY_BYTES, WRAPPED_KEY_BYTES};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use zeroize::{Zeroize, Zeroizing};

pub(super) struct Token {
    settings: Pkcs11Section,
    /// Loaded once: few modules bear being unloaded.
    module: Option<Pkcs11>,
    session: Option<Session>,
    /// The digest of a PIN that the token has refused. It is not tried again: a few wrong ones lock a token.
    refused_pin: Option<[u8; 32]>,
    feature_level: Arc<AtomicU32>,
}

fn failed(error: Error) -> KmsError {
    KmsError::Unavailable(match error {
        // The library's own text is a paragraph of the standard.
        Error::Pkcs11(code, function) => format!("{function:?} has answered {code:?}"),
        other => other.to_string(),
    })
}

impl Token {
    pub(super) fn new(settings: Pkcs11Section, feature_level: Arc<AtomicU32>) -> Self {
        Token { settings, module: None, session: None, refused_pin: None, feature_level }
    }

    /// Returns whether the cluster may still go back to a program that opens only AES-KWP.
    fn needs_kwp(&self) -> bool {
        self.feature_level.load(Ordering::Relaxed) < Feature::HsmGcm.level()
    }

    /// Initialises the module anew, which has it look for its tokens again, and logs in.
    fn log_in(&mut self) -> Result<Session, KmsError> {
        let Pkcs11Section { module, token, pin_file } = &self.settings;
        let pin = files::read_secret_line(pin_file);
        let pin = pin.map_err(|error| KmsError::Unavailable(format!("{}: {error}", pin_file.display())))?;
        let digest = Some(sha256(pin.as_bytes()));
        let refused = || KmsError::Unavailable(format!("the token refuses the PIN in {}", pin_file.display()));
        if self.refused_pin == digest {
            return Err(refused());
        }
        let module = match self.module.clone() {
            Some(loaded) => {
                let _ = loaded.clone().finalize();
                loaded
            }
            None => self.module.insert(Pkcs11::new(module).map_err(failed)?).clone(),
        };
        module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).map_err(failed)?;
        let mut slots = module.get_slots_with_token().map_err(failed)?;
        slots.retain(|slot| module.get_token_info(*slot).is_ok_and(|info| info.label() == token));
        let [slot] = slots[..] else {
            return Err(KmsError::Unavailable(format!("{} tokens have the label {token}", slots.len())));
        };
        let session = module.open_rw_session(slot).map_err(failed)?;
        match session.login(UserType::User, Some(&AuthPin::from(pin.as_str()))) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(session),
            Err(Error::Pkcs11(RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange, _)) => {
                self.refused_pin = digest;
                Err(refused())
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// Works in the session that there is. Only a failure in a new one counts: the token may have restarted or gone.
    fn with_session<T>(&mut self, work: impl Fn(&Session) -> Result<T, KmsError>) -> Result<T, KmsError> {
        if let Some(Ok(done)) = self.session.as_ref().map(&work) {
            return Ok(done);
        }
        self.session = None;
        let session = self.log_in()?;
        work(self.session.insert(session))
    }
}

fn aes_key<const N: usize>(more: [Attribute; N]) -> Vec<Attribute> {
    [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)].into_iter().chain(more).collect()
}

fn named(name: &str) -> Vec<Attribute> {
    aes_key([Attribute::Token(true), Attribute::Label(name.into())])
}

/// The template of a KEK for the moment that it is in the token.
fn readable() -> Vec<Attribute> {
    aes_key([Attribute::Token(false), Attribute::Sensitive(false), Attribute::Extractable(true)])
}

/// Returns the keys of a name: at least one. Labels are not unique, so two nodes that make a key at once make two.
fn find(session: &Session, name: &str) -> Result<Vec<ObjectHandle>, KmsError> {
    let found = session.find_objects(&named(name)).map_err(failed)?;
    if found.is_empty() { Err(KmsError::NoSuchKey(name.into())) } else { Ok(found) }
}

fn wipe(attributes: &mut [Attribute]) {
    for attribute in attributes {
        if let Attribute::Value(bytes) = attribute {
            bytes.zeroize();
        }
    }
}

/// Reads a key of the session, and destroys it there.
fn take(session: &Session, key: ObjectHandle) -> Result<SecretKey, KmsError> {
    let mut attributes = session.get_attributes(key, &[AttributeType::Value]).map_err(failed)?;
    let taken = match &attributes[..] {
        [Attribute::Value(bytes)] => SecretKey::new(bytes).map_err(KmsError::from),
        _ => Err(KmsError::Unavailable("the token does not show a key that it has unwrapped".into())),
    };
    wipe(&mut attributes);
    session.destroy_object(key).map_err(failed).and(taken)
}

fn may_encrypt(session: &Session, key: ObjectHandle) -> Result<bool, KmsError> {
    let allowed = session.get_attributes(key, &[AttributeType::Encrypt, AttributeType::Decrypt]).map_err(failed)?;
    Ok(matches!(allowed[..], [Attribute::Encrypt(true), Attribute::Decrypt(true)]))
}

fn aes_gcm(iv: &mut [u8]) -> Result<Mechanism<'_>, Error> {
    GcmParams::new(iv, &[gcm::FORM], (8 * gcm::TAG_BYTES as std::ffi::c_ulong).into()).map(Mechanism::AesGcm)
}

fn encrypt(session: &Session, wrapping: ObjectHandle, key: &SecretKey) -> Result<Bytes, KmsError> {
    gcm::seal(|iv| aes_gcm(iv).and_then(|gcm| session.encrypt(&gcm, wrapping, key.expose())).map_err(failed))
}

/// Opens either form; nothing if another key has wrapped it.
fn open(session: &Session, wrapping: ObjectHandle, wrapped: &[u8]) -> Result<Option<SecretKey>, KmsError> {
    use RvError::{
        EncryptedDataInvalid, FunctionFailed, GeneralError, KeyFunctionNotPermitted, WrappedKeyInvalid,
        WrappedKeyLenRange,
    };
    let opened = match gcm::split(wrapped) {
        Some((sealed, iv)) => aes_gcm(&mut iv.to_vec())
            .and_then(|gcm| session.decrypt(&gcm, wrapping, sealed))
            .map(|bytes| SecretKey::new(&Zeroizing::new(bytes)).map_err(KmsError::from)),
        None if wrapped.len() == WRAPPED_KEY_BYTES => {
            session.unwrap_key(&Mechanism::AesKeyWrapPad, wrapping, wrapped, &readable()).map(|key| take(session, key))
        }
        None => return Ok(None),
    };
    match opened {
        Ok(key) => key.map(Some),
        // SoftHSM answers a failed integrity check with the general error.
        Err(
            Error::Pkcs11(WrappedKeyInvalid | WrappedKeyLenRange | GeneralError, Function::UnwrapKey)
            | Error::Pkcs11(EncryptedDataInvalid | FunctionFailed | GeneralError, Function::Decrypt)
            | Error::Pkcs11(KeyFunctionNotPermitted, _),
        ) => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

impl Device for Token {
    fn create(&mut self, name: &str) -> Result<(), KmsError> {
        let mut template = named(name);
        template.extend([
            Attribute::ValueLen((KEY_BYTES as std::ffi::c_ulong).into()),
            Attribute::Private(true),
            Attribute::Sensitive(true),
            Attribute::Extractable(false),
            Attribute::Wrap(self.needs_kwp()),
            Attribute::Unwrap(self.needs_kwp()),
            Attribute::Encrypt(true),
            Attribute::Decrypt(true),
            Attribute::Sign(false),
            Attribute::Verify(false),
        ]);
        self.with_session(|session| match find(session, name) {
            Err(KmsError::NoSuchKey(_)) => {
                session.generate_key(&Mechanism::AesKeyGen, &template).map(drop).map_err(failed)
            }
            found => found.map(drop),
        })
    }

    fn wrap(&mut self, name: &str, key: &SecretKey) -> Result<Bytes, KmsError> {
        let needs_kwp = self.needs_kwp();
        self.with_session(|session| {
            let (wrapping, mut template) = (find(session, name)?[0], readable());
            if !needs_kwp && may_encrypt(session, wrapping)? {
                return encrypt(session, wrapping, key);
            }
            template.push(Attribute::Value(key.expose().to_vec()));
            let inside = session.create_object(&template);
            wipe(&mut template);
            let inside = inside.map_err(failed)?;
            let wrapped = session.wrap_key(&Mechanism::AesKeyWrapPad, wrapping, inside);
            session.destroy_object(inside).and(wrapped).map(Bytes::from).map_err(failed)
        })
    }

    fn unwrap_key(&mut self, name: &str, wrapped: &[u8]) -> Result<SecretKey, KmsError> {
        self.with_session(|session| {
            for wrapping in find(session, name)? {
                if let Some(key) = open(session, wrapping, wrapped)? {
                    return Ok(key);
                }
            }
            Err(BadKey::Unwrap.into())
        })
    }

    fn destroy(&mut self, name: &str) -> Result<(), KmsError> {
        // An old session with a token that has gone may find nothing, which would count as done.
        self.session = None;
        self.with_session(|session| {
            let found = session.find_objects(&named(name)).map_err(failed)?;
            found.into_iter().try_for_each(|key| session.destroy_object(key)).map_err(failed)
        })
    }
}
