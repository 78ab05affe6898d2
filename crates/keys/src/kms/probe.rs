//! The periodic health probe of the KMS. The KMS counts as up only if it wraps a new key and unwraps the KEKs that the
//! cluster has stored.
//!
//! Each probe tries the KEKs that failed earlier, those that a request could not get, and the next few of all others.
//! So its cost does not grow with the number of buckets.

use crate::service::KeyService;
use plinth_client::Client;
use plinth_iam::kms::{KmsError, SecretKey};
use plinth_meta::MetaNode;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::encryption::{KekRing, KekScope};
use plinth_protocol::keys::rotation::{KeyTarget, ProviderState, RingsQuery};
use plinth_protocol::meta::{NodeReason, Query, Reply};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two probes.
const PROBE_EVERY: Duration = Duration::from_secs(15);
/// KEKs that one probe tries in turn.
const RINGS_PER_PROBE: u32 = 16;
/// Most KEKs that are remembered as failed or suspect.
const DOUBTED_MAX: usize = 64;
/// After so long, a probe begins with no further KEK. Also the deadline of each query for KEKs.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

/// What the probes of one metadata node have found.
#[derive(Default)]
pub struct KmsProbe(Mutex<Found>);

#[derive(Default)]
struct Found {
    is_up: Option<bool>,
    /// The last KEK that has had its turn.
    after: Option<KekScope>,
    /// KEKs that don't open, each with the reason; without one while it is only suspected.
    doubted: BTreeMap<KekScope, Option<String>>,
}

impl Found {
    fn failure(&self) -> Option<String> {
        let mut failures = self.doubted.values().flatten();
        let (first, others) = (failures.next()?, failures.count());
        Some(if others == 0 { first.clone() } else { format!("{first}; at least {others} more don't open") })
    }
}

impl KmsProbe {
    fn found(&self) -> MutexGuard<'_, Found> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the result of the last probe.
    pub fn is_up(&self) -> Option<bool> {
        self.found().is_up
    }

    /// Returns what `plinth status` is told if stored KEKs don't open.
    pub fn reason(&self) -> Option<NodeReason> {
        let text = self.found().failure()?;
        Some(NodeReason { code: "K703".into(), text, next: "plinth explain K703".into() })
    }

    /// Has the next probe try a KEK that a request could not get.
    pub fn suspect(&self, scope: KekScope) {
        let mut found = self.found();
        if found.doubted.len() < DOUBTED_MAX {
            found.doubted.entry(scope).or_default();
        }
    }

    /// Probes again and again.
    pub async fn watch(&self, keys: &KeyService, meta: &MetaNode, client: &Client) {
        loop {
            self.run(keys, meta, Some(client)).await;
            tokio::time::sleep(PROBE_EVERY).await;
        }
    }

    /// Probes once. While the KEKs can't be read, earlier findings about them stand.
    pub async fn run(&self, keys: &KeyService, meta: &MetaNode, client: Option<&Client>) -> ProviderState {
        keys.note_feature_level(meta);
        let mut outage = round_trip(keys, meta).await.err();
        if let Some(client) = client.filter(|it| outage.is_none() && it.map().has(Feature::Encryption)) {
            let tried = self.try_stored(keys, client).await;
            // If the KMS has gone down meanwhile, the failures tell nothing about these KEKs.
            if tried.values().any(Option::is_some) {
                outage = round_trip(keys, meta).await.err();
            }
            let mut found = self.found();
            for (scope, failure) in tried {
                if failure.is_none() {
                    found.doubted.remove(&scope);
                } else if found.doubted.len() < DOUBTED_MAX || found.doubted.contains_key(&scope) {
                    let known = found.doubted.entry(scope).or_default();
                    *known = failure.filter(|_| outage.is_none()).or(known.take());
                }
            }
        }
        let mut found = self.found();
        let error = outage.map(|error| error.to_string()).or_else(|| found.failure());
        let was_up = found.is_up.replace(error.is_none());
        if let Some(error) = error.as_ref().filter(|_| was_up != Some(false)) {
            tracing::error!(event = "kms_failed", error, "the KMS fails its probe");
        }
        ProviderState { name: keys.provider.clone(), has_own_keys: keys.root_key.is_none(), error }
    }

    /// Tries the doubted KEKs and those whose turn it is. Returns each with the reason why it does not open, if any.
    async fn try_stored(&self, keys: &KeyService, client: &Client) -> BTreeMap<KekScope, Option<String>> {
        let (until, mut tried) = (Instant::now() + SEARCH_TIME_MAX, BTreeMap::new());
        let doubted: Vec<KekScope> = self.found().doubted.keys().copied().collect();
        for scope in doubted.into_iter().take_while(|_| Instant::now() < until) {
            tried.extend(try_again(keys, client, scope).await.map(|failure| (scope, failure)));
        }
        let query = RingsQuery { target: KeyTarget::All, after: self.found().after, limit: RINGS_PER_PROBE };
        let Some(Reply::KekRings(page)) = ask(client, Query::KekRings(query)).await else { return tried };
        for ring in &page.rings {
            // The second try reads the ring anew: the version may have been retired or destroyed meanwhile.
            if !tried.contains_key(&ring.scope) && why_closed(keys, ring).await.is_some() {
                tried.extend(try_again(keys, client, ring.scope).await.map(|failure| (ring.scope, failure)));
            }
            if Instant::now() >= until {
                self.found().after = Some(ring.scope);
                return tried;
            }
        }
        self.found().after = page.next;
        tried
    }
}

async fn ask(client: &Client, query: Query) -> Option<Reply> {
    client.query(GROUP_SYSTEM, query, Instant::now() + SEARCH_TIME_MAX).await.ok()
}

/// Reads a KEK and tries it; nothing if it can't be read.
async fn try_again(keys: &KeyService, client: &Client, scope: KekScope) -> Option<Option<String>> {
    match ask(client, Query::KekRing(scope)).await? {
        Reply::KekRing(ring) => Some(why_closed(keys, &ring).await),
        Reply::Absent(_) => Some(None),
        _ => None,
    }
}

/// Returns why a version that rows may still need does not open.
async fn why_closed(keys: &KeyService, ring: &KekRing) -> Option<String> {
    for version in ring.versions.iter().filter(|version| !ring.is_deleted && version.number >= ring.min_version()) {
        if let Err(error) = keys.unwrap_kek(version).await {
            let of = match ring.scope {
                KekScope::Secrets => "the secrets of access keys".into(),
                KekScope::Bucket(_) => format!("the bucket {}", ring.bucket),
            };
            let (number, key) = (version.number, &version.kms_key);
            return Some(format!(
                "version {number} of the KEK of {of} does not open under the key {} of {}: {error}",
                key.name, key.provider
            ));
        }
    }
    None
}

/// Has the provider of new versions wrap and unwrap a key. Without a root key, the node keeps one of its own there for that.
async fn round_trip(keys: &KeyService, meta: &MetaNode) -> Result<(), KmsError> {
    let own = || format!("plinth-{:032x}-probe-{}", keys.cluster.0, meta.node().0);
    let (kms, name, key) = (keys.kms(&keys.provider)?, keys.root_key.clone().unwrap_or_else(own), SecretKey::draw());
    let wrapped = match kms.wrap(&name, &key).await {
        Err(KmsError::NoSuchKey(_)) if keys.root_key.is_none() => {
            kms.create(&name).await?;
            kms.wrap(&name, &key).await?
        }
        wrapped => wrapped?,
    };
    kms.unwrap_key(&name, &wrapped).await.map(drop)
}
