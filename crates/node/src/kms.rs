//! The KMS providers that a metadata node's configuration names.

use crate::keks::KeyService;
use bytes::Bytes;
use plinth_iam::keys::BoxFuture;
use plinth_iam::kms::{Kms, KmsError, SecretKey};
use plinth_protocol::ClusterId;
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

/// The provider of a cluster that was founded before there was a KMS, until its operators configure one; and its only key.
const WRAPPING_KEY: &str = "wrapping-key";
/// How long a gateway may keep a KEK, unless configured.
const KEEP: Duration = Duration::from_secs(300);

/// Opens the providers of a metadata node.
pub fn open(cluster: ClusterId, wrapping_key: &[u8]) -> Result<KeyService, KmsError> {
    let kms: Arc<dyn Kms> = Arc::new(WrappingKey(SecretKey::new(wrapping_key)?));
    let providers = BTreeMap::from([(WRAPPING_KEY.into(), kms)]);
    Ok(KeyService {
        cluster,
        providers,
        provider: WRAPPING_KEY.into(),
        root_key: Some(WRAPPING_KEY.into()),
        keep: KEEP,
    })
}

/// `security.wrapping_key` as a KMS of one key.
struct WrappingKey(SecretKey);

fn has_one_key() -> KmsError {
    KmsError::Unavailable("the wrapping key is the only key: configure a KMS".into())
}

impl Kms for WrappingKey {
    fn create<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(ready(Err(has_one_key())))
    }

    fn wrap<'a>(&'a self, _: &'a str, key: &'a SecretKey) -> BoxFuture<'a, Result<Bytes, KmsError>> {
        Box::pin(ready(Ok(Bytes::copy_from_slice(&self.0.wrap(key)))))
    }

    fn unwrap_key<'a>(&'a self, _: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<SecretKey, KmsError>> {
        Box::pin(ready(self.0.unwrap_key(wrapped).map_err(KmsError::from)))
    }

    fn destroy<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(ready(Err(has_one_key())))
    }
}
