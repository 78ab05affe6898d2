//! Opens the providers of key management services (KMS) that a metadata node's configuration names, and tracks their
//! failures.
//!
//! Opening a provider does not contact it, so a node starts while its KMS is down, and uses the KMS once it is back.

mod device;
mod file;
mod gcm;
mod pkcs11;
pub mod probe;
pub mod settings;
#[cfg(test)]
mod tests;
mod vault;

use crate::service::KeyService;
use bytes::Bytes;
use plinth_iam::keys::BoxFuture;
use plinth_iam::kms::{Kms, KmsError, SecretKey};
use plinth_protocol::ClusterId;
use settings::{KmsSection, Provider, is_key_name};
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long one call to a KMS may take, with the wait for its turn.
const CALL_TIME_MAX: Duration = Duration::from_secs(4);
/// How long a failure is reported if no call follows it.
const FAILURE_TOLD_FOR: Duration = Duration::from_secs(60);

/// The latest failure of each provider whose latest call has failed.
#[derive(Default)]
pub struct KmsHealth(Mutex<BTreeMap<Provider, (Instant, String)>>);

impl KmsHealth {
    /// Says which providers have failed lately, and how.
    pub fn failures(&self) -> Vec<String> {
        let failed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = failed.iter().filter(|(_, (at, _))| at.elapsed() < FAILURE_TOLD_FOR);
        recent.map(|(provider, (_, text))| format!("provider {}: {text}", provider.name())).collect()
    }

    fn note(&self, provider: Provider, error: Option<&KmsError>) {
        let mut failed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match error {
            Some(error) => failed.insert(provider, (Instant::now(), error.to_string())),
            None => failed.remove(&provider),
        };
    }
}

/// The settings of a provider are wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub String);

/// Opens the providers of a metadata node.
pub fn open(
    cluster: ClusterId,
    section: &KmsSection,
    wrapping_key: Option<&[u8]>,
    health: &Arc<KmsHealth>,
) -> Result<KeyService, OpenError> {
    let mut providers: BTreeMap<String, Arc<dyn Kms>> = BTreeMap::new();
    let feature_level = Arc::<AtomicU32>::default();
    let mut add = |provider: Provider, kms: Result<Box<dyn Kms>, KmsError>| {
        let wrong = |error| OpenError(format!("provider {}: {error}", provider.name()));
        let guarded = Guarded { provider, kms: kms.map_err(wrong)?, health: health.clone() };
        providers.insert(provider.name().into(), Arc::new(guarded));
        Ok::<(), OpenError>(())
    };
    if let Some(key) = wrapping_key {
        add(Provider::WrappingKey, SecretKey::new(key).map(|key| Box::new(WrappingKey(key)) as _).map_err(Into::into))?;
    }
    if let Some(settings) = &section.file {
        add(Provider::File, device::start(file::Folder(settings.clone())))?;
    }
    if let Some(settings) = &section.pkcs11 {
        add(Provider::Pkcs11, device::start(pkcs11::Token::new(settings.clone(), feature_level.clone())))?;
    }
    if let Some(settings) = &section.vault {
        add(Provider::Vault, vault::Transit::open(settings).map(|transit| Box::new(transit) as _))?;
    }
    let provider = section.provider.name().to_owned();
    let root_key = if section.provider == Provider::WrappingKey { Some(&provider) } else { section.root_key.as_ref() };
    let (root_key, keep) = (root_key.cloned(), Duration::from_secs(section.cache_seconds));
    Ok(KeyService { cluster, providers, provider, root_key, keep, feature_level })
}

/// A provider that gets only sound names, is waited for only so long, and whose failures are noted.
struct Guarded {
    provider: Provider,
    kms: Box<dyn Kms>,
    health: Arc<KmsHealth>,
}

type Call<'a, T> = BoxFuture<'a, Result<T, KmsError>>;

impl Guarded {
    /// Makes a call, which does nothing until it is polled.
    fn call<'a, T: Send + 'a>(&'a self, name: &'a str, call: Call<'a, T>) -> Call<'a, T> {
        Box::pin(async move {
            // It becomes a part of a path or a URL.
            if !is_key_name(name) {
                return Err(KmsError::Unavailable("a key's name has letters, digits and hyphens".into()));
            }
            let late = |_| Err(KmsError::Unavailable(format!("no answer within {} s", CALL_TIME_MAX.as_secs())));
            let answer = tokio::time::timeout(CALL_TIME_MAX, call).await.unwrap_or_else(late);
            self.health.note(self.provider, answer.as_ref().err());
            answer
        })
    }
}

impl Kms for Guarded {
    fn create<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        self.call(name, self.kms.create(name))
    }

    fn wrap<'a>(&'a self, name: &'a str, key: &'a SecretKey) -> Call<'a, Bytes> {
        self.call(name, self.kms.wrap(name, key))
    }

    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> Call<'a, SecretKey> {
        self.call(name, self.kms.unwrap_key(name, wrapped))
    }

    fn destroy<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        self.call(name, self.kms.destroy(name))
    }
}

/// `security.wrapping_key` as a KMS of one key, for a cluster that was founded before there was a KMS.
struct WrappingKey(SecretKey);

fn has_one_key() -> KmsError {
    KmsError::Unavailable("the wrapping key is the only key: configure a KMS".into())
}

impl Kms for WrappingKey {
    fn create<'a>(&'a self, _: &'a str) -> Call<'a, ()> {
        Box::pin(ready(Err(has_one_key())))
    }

    fn wrap<'a>(&'a self, _: &'a str, key: &'a SecretKey) -> Call<'a, Bytes> {
        Box::pin(ready(Ok(Bytes::copy_from_slice(&self.0.wrap(key)))))
    }

    fn unwrap_key<'a>(&'a self, _: &'a str, wrapped: &'a [u8]) -> Call<'a, SecretKey> {
        Box::pin(ready(self.0.unwrap_key(wrapped).map_err(KmsError::from)))
    }

    fn destroy<'a>(&'a self, _: &'a str) -> Call<'a, ()> {
        Box::pin(ready(Err(has_one_key())))
    }
}
