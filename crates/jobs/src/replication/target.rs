//! A target: who may write there, how much is sent to it at a time, and what it says of itself.

use plinth_protocol::replication::{BucketGrants, PEER_HEADER, Peer};
use plinth_remote::{Method, Remote, Request};
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long one request to a shard may take.
pub(super) const META_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a target may take to say what it is. It is less than a lease.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);
/// Largest object that counts as small, in bytes.
pub(super) const SMALL_BYTES_MAX: u64 = 1 << 20;
/// Small objects that a gateway sends to one target at a time.
const SMALL_AT_A_TIME: usize = 64;
/// Larger ones. Each is streamed, and holds only the stripes that its reader has in its window.
const LARGE_AT_A_TIME: usize = 8;

/// An endpoint to which operators allow buckets to be replicated.
pub struct Target {
    pub(super) name: String,
    pub(super) remote: Remote,
    pub(super) buckets: BucketGrants,
    pub(super) small: Semaphore,
    pub(super) large: Semaphore,
}

impl Target {
    /// Makes one that has the name which rules use.
    pub fn new(name: &str, remote: Remote, buckets: BucketGrants) -> Self {
        let (small, large) = (Semaphore::new(SMALL_AT_A_TIME), Semaphore::new(LARGE_AT_A_TIME));
        Target { name: name.into(), remote, buckets, small, large }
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
        let peer = answer.header(PEER_HEADER);
        peer.map(|text| Peer::parse(text).ok_or_else(|| format!("its {PEER_HEADER} can't be read"))).transpose()
    }
}
