//! The invariant on stale caches. Gateways cache buckets and access keys, yet nothing is written to a bucket after its
//! deletion, and a revoked key is refused everywhere after a few seconds.
//!
//! Policies are in the same cached copy of the IAM directory as keys. Placement and leaders are cached too; V1 to V5
//! cover those.

use crate::World;
use crate::recorder::WorldClock;
use plinth_client::Client;
use plinth_iam::keys::{Attempt, Service};
use plinth_iam::{KeyRing, secret};
use plinth_node::iam::keyring::ClusterKeys;
use plinth_protocol::meta::{AccessKeyRow, Command, DeleteObject, IamCommand, ObjectCommand, Outcome, PutObject};
use plinth_protocol::object::{Body, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::{BucketId, GROUP_SYSTEM, Hidden, HybridTime};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The bucket that comes and goes.
const FLEETING: &str = "fleeting";
/// How long a revoked key may still be accepted, in nanoseconds: a ring remembers it for 3 s.
const REVOKED_NS_MAX: u64 = 3_000_000_000;
/// How long one request may take.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// What wraps the secrets of a simulated cluster.
const WRAPPING_KEY: [u8; 32] = [7; 32];

/// What is known to be gone, each since when, and what was accepted later.
#[derive(Clone, Default)]
pub(crate) struct Caches(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    removed: BTreeMap<BucketId, u64>,
    revoked: BTreeMap<String, u64>,
    newest_key: String,
    broken: Vec<String>,
}

impl Caches {
    pub(crate) fn broken(&self) -> Vec<String> {
        self.0.borrow().broken.clone()
    }
}

impl World {
    /// Has clients make and remove a bucket and access keys, and others use what they remember of them.
    pub(crate) fn start_cache_clients(&mut self, lasts: Duration, caches: &Caches) {
        // Two remove buckets, so that one overtakes the other now and then.
        for _ in 0..2 {
            let (caches, clock) = (caches.clone(), self.clock());
            self.client(async move |client| caches.remove_buckets(&client, lasts, &clock).await);
        }
        let of_keys = caches.clone();
        let (to_bucket, to_keys) = (caches.clone(), caches.clone());
        let [first, second, third] = std::array::from_fn(|_| self.clock());
        self.client(async move |client| to_bucket.write_to_buckets(&client, lasts, &first).await);
        self.client_as(self.operator(), async move |client| of_keys.revoke_keys(&client, lasts, &second).await);
        self.client(async move |client| to_keys.use_keys(&client, lasts, &third).await);
    }
}

impl Caches {
    async fn remove_buckets(&self, client: &Client, lasts: Duration, clock: &WorldClock) {
        let end = Instant::now() + lasts;
        while Instant::now() < end {
            if let Ok(Outcome::Bucket(row)) = client.create_bucket(FLEETING, "root", None, None, Vec::new()).await {
                tokio::time::sleep(client.jitter(Duration::from_secs(2))).await;
                if let Ok(Outcome::Done) = client.delete_bucket(FLEETING, row.bucket).await {
                    self.0.borrow_mut().removed.insert(row.bucket, clock());
                }
            } else if let Ok(Some(row)) = client.bucket_now(FLEETING).await {
                // Left over: an answer was lost.
                let _ = client.delete_bucket(FLEETING, row.bucket).await;
            }
            tokio::time::sleep(client.jitter(Duration::from_millis(300))).await;
        }
    }

    async fn write_to_buckets(&self, client: &Client, lasts: Duration, clock: &WorldClock) {
        let end = Instant::now() + lasts;
        while Instant::now() < end {
            tokio::time::sleep(client.jitter(Duration::from_millis(200))).await;
            let Ok(Some(row)) = client.bucket(FLEETING).await else { continue };
            let (bucket, key) = (row.bucket, "k".to_string());
            let body = ObjectBody {
                headers: StoredHeaders { standard: vec![], user: vec![] },
                body: Body::Inline(bytes::Bytes::from_static(b"k")),
                compression: None,
                envelope: None,
            };
            let etag = Etag { md5: [1; 16], parts: None };
            let put = PutObject {
                bucket,
                key: key.clone(),
                size_bytes: 1,
                etag,
                checksum: None,
                body,
                expectation: None,
                acl: None,
                lock: None,
                tags: Vec::new(),
                version: None,
                via: None,
                replica: None,
                class: Default::default(),
            };
            let group = client.group_of(bucket, &key);
            let (began, deadline) = (clock(), Instant::now() + REQUEST_MAX);
            let written = client.mutate(group, Command::Object(ObjectCommand::PutObject(put)), None, deadline).await;
            if let Ok(Outcome::Object(_)) = written {
                let mut state = self.0.borrow_mut();
                if state.removed.get(&bucket).is_some_and(|removed| *removed < began) {
                    state.broken.push(format!("an object was written to {bucket} after its deletion"));
                }
            }
            let delete = DeleteObject { bucket, key, expectation: None, bypass: false, version: None, replica: None };
            let _ = client.mutate(group, Command::Object(ObjectCommand::DeleteObject(delete)), None, deadline).await;
        }
    }

    async fn revoke_keys(&self, client: &Client, lasts: Duration, clock: &WorldClock) {
        let end = Instant::now() + lasts;
        let mutate = async |command| {
            let outcome = client.mutate(GROUP_SYSTEM, Command::Iam(command), None, Instant::now() + REQUEST_MAX).await;
            outcome.is_ok_and(|outcome| !matches!(outcome, Outcome::Refused(_)))
        };
        for number in 0.. {
            let id = format!("AK{number:018}");
            let wrapped = secret::wrap(&WRAPPING_KEY, "secret").expect("the wrapping key has 256 bits");
            let row = AccessKeyRow {
                id: id.clone(),
                wrapped_secret: Hidden(wrapped),
                account: "root".into(),
                created: HybridTime(0),
                description: None,
            };
            if mutate(IamCommand::CreateAccessKey(row)).await {
                self.0.borrow_mut().newest_key = id.clone();
                tokio::time::sleep(client.jitter(Duration::from_secs(2))).await;
                if mutate(IamCommand::RevokeAccessKey(id.clone())).await {
                    self.0.borrow_mut().revoked.insert(id, clock());
                }
            }
            tokio::time::sleep(client.jitter(Duration::from_secs(4))).await;
            if Instant::now() >= end {
                return;
            }
        }
    }

    async fn use_keys(&self, client: &Client, lasts: Duration, clock: &WorldClock) {
        let end = Instant::now() + lasts;
        let ring =
            ClusterKeys::start(client.clone(), Some(secret::WrappingKey::new(0, &WRAPPING_KEY)), Default::default());
        while Instant::now() < end {
            tokio::time::sleep(client.jitter(Duration::from_millis(300))).await;
            let (id, began) = (self.0.borrow().newest_key.clone(), clock());
            let (source, now_ms) = ([10, 0, 0, 1].into(), client.now().millis());
            let attempt = Attempt { access_key: &id, token: None, source, service: Service::S3, now_ms };
            if let Ok(credential) = ring.find(&attempt).await {
                // Reports of use race with revocations, and replicas must agree on what remains.
                ring.record(&credential, &attempt, true);
                let mut state = self.0.borrow_mut();
                if state.revoked.get(&id).is_some_and(|revoked| revoked + REVOKED_NS_MAX < began) {
                    state.broken.push(format!("the key {id} was accepted long after its revocation"));
                }
            }
        }
    }
}
