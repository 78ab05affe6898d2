//! A replication target: an endpoint with its access rules and traffic limits, and the probe that asks for its
//! capabilities.

use super::allowance::{Allowance, Limits};
use plinth_client::Client;
use plinth_protocol::replication::{BucketGrants, CopyQueue, PEER_HEADER, Peer};
use plinth_remote::{Method, Remote, Request};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long one request to a shard may take.
pub(super) const META_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a target may take to say what it is. It is less than a lease.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);
/// The `Server` headers of endpoints that are known to store every key as it is, without taking it for a path.
const SERVERS_THAT_KEEP_KEYS: [&str; 2] = ["AmazonS3", "Plinth"];

/// An endpoint to which operators allow buckets to be replicated.
pub struct Target {
    pub(super) name: String,
    pub(super) remote: Remote,
    pub(super) buckets: BucketGrants,
    pub(super) allowance: Allowance,
    /// Where it stands, if operators have stated that.
    place: Option<String>,
    /// Whether its last answer came from one of [`SERVERS_THAT_KEEP_KEYS`].
    pub(super) keeps_keys: AtomicBool,
}

impl Target {
    /// Makes one that has the name which rules use. Fails with a text for operators if a limit is out of range.
    pub fn new(name: &str, remote: Remote, buckets: BucketGrants, limits: Limits) -> Result<Self, String> {
        Ok(Target {
            name: name.into(),
            remote,
            buckets,
            allowance: Allowance::new(limits)?,
            place: None,
            keeps_keys: false.into(),
        })
    }

    /// States where it stands.
    #[must_use]
    pub fn at(self, place: Option<String>) -> Self {
        Target { place, ..self }
    }

    /// Checks that the label of a queue's bucket lets its data go here.
    pub(super) async fn check_label(&self, client: &Client, queue: &CopyQueue) -> Result<(), String> {
        let directory = client.directory().await.map_err(|failure| failure.text)?;
        match directory.account(&queue.account).and_then(|account| account.label(queue.name.bucket)) {
            Some(label) if !label.allows_place(self.place.as_deref()) => {
                Err(format!("the bucket's label keeps its data in {}", label.places.join(", ")))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a bucket has versioning. Returns what it says of itself, if it takes replicas as such.
    pub(super) async fn probe(&self, bucket: &str) -> Result<Option<Peer>, String> {
        let asked = self.remote.call_once(Request::new(Method::GET, bucket, "").query("versioning", ""));
        let answer = tokio::time::timeout(PROBE_TIME_MAX, asked).await;
        let answer =
            answer.map_err(|_| format!("no answer within {PROBE_TIME_MAX:?}"))?.map_err(|error| error.to_string())?;
        let document = answer.document("VersioningConfiguration").map_err(|error| error.to_string())?;
        if document.text_of("Status") != Some("Enabled") {
            return Err("the destination bucket does not have versioning enabled".into());
        }
        let keeps_keys = answer.header("server").is_some_and(|server| SERVERS_THAT_KEEP_KEYS.contains(&server));
        self.keeps_keys.store(keeps_keys, Ordering::Relaxed);
        let peer = answer.header(PEER_HEADER);
        peer.map(|text| Peer::parse(text).ok_or_else(|| format!("its {PEER_HEADER} can't be read"))).transpose()
    }
}
