//! Leases key-encryption keys (KEKs) from the system group's leader, and uses them to create and unwrap the data keys
//! (DEKs) of objects.
//!
//! The leader sets the length of a key lease, and the client renews it in the background after half of that time. So
//! while the KMS is down, reads and writes continue until the lease ends; then both fail with `Unavailable`.

use crate::client::{Client, unexpected};
use crate::keys::kek_cache::{Entry, KeyLease, Name};
use crate::keys::sealing::{CustomerKey, DataKey, Kek, Protection};
use plinth_iam::kms::SecretKey;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::encryption::{Envelope, KekQuery, KekScope};
use plinth_protocol::meta::{Command, ObjectView, Query, RefusalKind, Reply};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the question for a KEK may take.
const KEK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failure is the answer to the same question, and the pause between two tries to renew a KEK.
const FAILURE_FOR: Duration = Duration::from_secs(1);
/// Longest time that a KEK is kept, whatever its lender says.
pub const KEK_KEEP_MAX: Duration = Duration::from_millis(plinth_protocol::keys::destruction::KEY_LEASE_MS_MAX);

impl Client {
    /// Returns a version of a KEK, or without one that for new keys.
    ///
    /// Fails with `Denied` if it has been destroyed, with `NotFound` if its bucket has gone before it had one, and with
    /// `Unavailable` if the KMS is.
    pub async fn kek(&self, scope: KekScope, version: Option<u32>) -> Result<Arc<Kek>, Failure> {
        let (name, now) = ((scope, version), Instant::now());
        if let Some(kek) = self.inner.keks.fresh(name, now) {
            return kek;
        }
        let asking = match self.inner.keks.lock().entry(name).or_insert_with(|| Entry::Asking(Arc::default())) {
            Entry::Known(key_lease) if now < key_lease.until => {
                if now >= key_lease.renew {
                    key_lease.renew = now + FAILURE_FOR;
                    tokio::spawn(Client::own(self.inner.clone()).renew_kek(name));
                }
                return key_lease.kek.clone();
            }
            Entry::Asking(asking) => asking.clone(),
            ended => {
                let asking = Arc::default();
                *ended = Entry::Asking(Arc::clone(&asking));
                asking
            }
        };
        let borrow = || async {
            let key_lease = self.borrow_kek(name).await;
            self.inner.keks.keep(name, &key_lease);
            key_lease
        };
        // Boxed, so that the futures of all requests stay small.
        Box::pin(asking.get_or_init(borrow)).await.kek.clone()
    }

    async fn renew_kek(self, name: Name) {
        let key_lease = self.borrow_kek(name).await;
        // Only the word that it is destroyed ends a key lease early.
        if key_lease.kek.as_ref().err().is_none_or(|failure| failure.kind == FailureKind::Denied) {
            self.inner.keks.keep(name, &key_lease);
        }
    }

    async fn borrow_kek(&self, (scope, version): Name) -> KeyLease {
        let asked = Instant::now();
        self.inner.counters.keks_borrowed.add(1);
        let reply = self.query(GROUP_SYSTEM, Query::Kek(KekQuery { scope, version }), asked + KEK_TIMEOUT).await;
        let lent = reply.and_then(|reply| match reply {
            Reply::Kek(key_lease) if version.is_none_or(|version| version == key_lease.version) => {
                let key = SecretKey::new(&*key_lease.key).map_err(|error| unexpected(&error.to_string()))?;
                let kek = Kek { version: key_lease.version, key, stored: key_lease.stored.map(Arc::new) };
                Ok((kek, Duration::from_millis(key_lease.keep_ms).min(KEK_KEEP_MAX)))
            }
            Reply::Absent(RefusalKind::NoSuchKek) => Err(Failure::new(FailureKind::Denied, KEK_DESTROYED)),
            Reply::Absent(RefusalKind::NoSuchBucket) => Err(Failure::new(FailureKind::NotFound, "the bucket has gone")),
            Reply::Absent(_) => Err(Failure::new(FailureKind::Unavailable, "the KMS is not available")),
            _ => Err(unexpected("Kek")),
        });
        match lent {
            Ok((kek, keep)) => KeyLease { kek: Ok(Arc::new(kek)), until: asked + keep, renew: asked + keep / 2 },
            Err(failure) => {
                let until = Instant::now() + FAILURE_FOR;
                KeyLease { kek: Err(failure), until, renew: until }
            }
        }
    }

    /// Forgets which version of a KEK is the one for new keys: a newer one is known to exist.
    pub fn forget_current_kek(&self, scope: KekScope) {
        self.inner.keks.lock().remove(&(scope, None));
    }

    /// Returns whether every node can read what is encrypted.
    pub fn can_encrypt(&self) -> bool {
        self.has_feature(Feature::Encryption)
    }

    /// Draws the DEK of a new object or upload. Fails as [`Client::kek`] does.
    pub async fn new_key(&self, bucket: BucketId, protection: &Protection) -> Result<DataKey, Failure> {
        Ok(self.kek(KekScope::Bucket(bucket), None).await?.new_key(self.inner.rng.u64(), protection))
    }

    /// Draws the DEK of an object for which nobody has chosen anything: SSE-S3. None while nodes of an older version are in
    /// the cluster, or if the client is configured to write in clear.
    pub async fn default_key(&self, bucket: BucketId) -> Result<Option<DataKey>, Failure> {
        if !self.encrypts_by_default() {
            return Ok(None);
        }
        self.new_key(bucket, &Protection::Bucket).await.map(Some)
    }

    /// Opens an envelope of a bucket. Fails as [`Client::kek`] and [`Kek::open`] do.
    pub async fn open_key(
        &self,
        bucket: BucketId,
        envelope: &Envelope,
        customer: Option<&CustomerKey>,
    ) -> Result<DataKey, Failure> {
        self.kek(KekScope::Bucket(bucket), Some(envelope.kek)).await?.open(envelope, customer)
    }

    /// Opens the envelope of an object, if its body has one.
    pub async fn key_of(
        &self,
        bucket: BucketId,
        view: &ObjectView,
        customer: Option<&CustomerKey>,
    ) -> Result<Option<DataKey>, Failure> {
        let Some(envelope) = view.body.as_ref().and_then(|body| body.envelope.as_deref()) else { return Ok(None) };
        self.open_key(view.row.home_bucket(bucket), envelope, customer).await.map(Some)
    }

    /// Wraps the DEKs of a command under the newest KEK: a rotation has overtaken its write. Returns whether any has changed.
    pub(crate) async fn renew_envelopes(&self, command: &mut Command) -> Result<bool, Failure> {
        let mut envelopes = Vec::new();
        command.each_envelope(|bucket, envelope| envelopes.push((KekScope::Bucket(bucket), envelope.clone())));
        let Some(&(scope, _)) = envelopes.first() else { return Ok(false) };
        self.forget_current_kek(scope);
        let (new, mut has_changed) = (self.kek(scope, None).await?, false);
        for (_, envelope) in envelopes.iter_mut().filter(|(_, envelope)| envelope.kek < new.version) {
            *envelope = new.rewrap(&*self.kek(scope, Some(envelope.kek)).await?, envelope, envelope.kms.clone())?;
            has_changed = true;
        }
        let mut renewed = envelopes.into_iter();
        command.each_envelope_mut(|_, envelope| *envelope = renewed.next().expect("they were counted above").1);
        Ok(has_changed)
    }
}

/// The text of the failure for a KEK that has been destroyed.
pub const KEK_DESTROYED: &str = "the key that the data is encrypted under has been destroyed";
