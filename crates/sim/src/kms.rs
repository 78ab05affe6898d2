//! An in-memory key management service (KMS), which a test can switch off.

use bytes::Bytes;
use plinth_iam::keys::BoxFuture;
use plinth_iam::kms::{Kms, KmsError, SecretKey};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// The KMS of all metadata nodes of a cluster.
#[derive(Default)]
pub struct MemoryKms {
    keys: Mutex<BTreeMap<String, SecretKey>>,
    is_down: AtomicBool,
    calls: AtomicU64,
}

impl MemoryKms {
    /// Has every call fail, or work again.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }

    /// Returns whether every call fails.
    pub fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// Returns how often it has been called.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Returns all keys that it has, as somebody would who has stolen it.
    pub fn keys(&self) -> BTreeMap<String, SecretKey> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut BTreeMap<String, SecretKey>) -> Result<T, KmsError>,
    ) -> BoxFuture<'static, Result<T, KmsError>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::ready(match self.is_down.load(Ordering::Relaxed) {
            true => Err(KmsError::Unavailable("it is switched off".into())),
            false => work(&mut self.keys.lock().unwrap_or_else(PoisonError::into_inner)),
        }))
    }
}

fn find<'a>(keys: &'a BTreeMap<String, SecretKey>, name: &str) -> Result<&'a SecretKey, KmsError> {
    keys.get(name).ok_or_else(|| KmsError::NoSuchKey(name.into()))
}

impl Kms for MemoryKms {
    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        self.call(|keys| {
            keys.entry(name.into()).or_insert_with(SecretKey::draw);
            Ok(())
        })
    }

    fn wrap<'a>(&'a self, name: &'a str, key: &'a SecretKey) -> BoxFuture<'a, Result<Bytes, KmsError>> {
        self.call(|keys| Ok(Bytes::copy_from_slice(&find(keys, name)?.wrap(key))))
    }

    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<SecretKey, KmsError>> {
        self.call(|keys| Ok(find(keys, name)?.unwrap_key(wrapped)?))
    }

    fn destroy<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        self.call(|keys| {
            keys.remove(name);
            Ok(())
        })
    }
}
