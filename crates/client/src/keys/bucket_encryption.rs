//! A bucket's default encryption: the configuration that applies to new objects whose requests choose none.

use crate::client::Client;
use crate::keys::sealing::{DataKey, Protection};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::inventory::InventoryEncryption;
use plinth_protocol::keys::encryption::{KekScope, KmsChoice};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{Failure, record};

record! {
    /// A document of the kind `Encryption`. Its golden file is `tests/format/bucket_encryption.hex`.
    #[derive(Default)]
    pub struct BucketEncryption {
        /// The default is SSE-KMS, and not SSE-S3.
        1 => is_kms: bool,
        2 => key_id: Option<String>,
        3 => bucket_key: bool,
        /// Whether writes with SSE-C are refused. Absent: nobody has said, and they are not.
        4 => blocks_customer: Option<bool>,
    }
}

impl BucketEncryption {
    /// The key id of SSE-KMS where none is named.
    pub const DEFAULT_KEY_ID: &str = "alias/aws/s3";

    /// Returns the default, if it is SSE-KMS.
    pub fn kms(&self) -> Option<KmsChoice> {
        self.is_kms.then(|| KmsChoice {
            key_id: self.key_id.as_deref().unwrap_or(Self::DEFAULT_KEY_ID).to_owned(),
            context: String::new(),
            bucket_key: self.bucket_key,
        })
    }
}

impl Client {
    /// Returns whether an object is encrypted for which nobody has chosen anything.
    pub fn encrypts_by_default(&self) -> bool {
        !self.inner.config.writes_in_clear && self.can_encrypt()
    }

    /// Draws the DEK of a report or a log: as `asked`, else as its bucket's default.
    ///
    /// Its digests are never hidden. A manifest must name the MD5 of each file, and tells nothing by that: a report lists
    /// what rows have in clear, and a log has random request ids.
    pub(crate) async fn delivery_key(
        &self,
        bucket: &BucketRow,
        asked: Option<&InventoryEncryption>,
    ) -> Result<Option<DataKey>, Failure> {
        let configured = self.cached_document::<BucketEncryption>(bucket, DocumentKind::Encryption).await?;
        let bucket_key = configured.as_ref().is_some_and(|configured| configured.bucket_key);
        let kms = match (asked, configured) {
            (None, None) => return self.default_key(bucket.bucket).await,
            (None, Some(configured)) => configured.kms(),
            (Some(asked), _) => {
                asked.kms_key_id.clone().map(|key_id| KmsChoice { key_id, context: String::new(), bucket_key })
            }
        };
        let kek = self.kek(KekScope::Bucket(bucket.bucket), None).await?;
        let key = kek.new_key(self.inner.rng.u64(), &Protection::Bucket);
        kek.open(&kek.rewrap(&kek, key.envelope(), kms.map(Box::new))?, None).map(Some)
    }
}
