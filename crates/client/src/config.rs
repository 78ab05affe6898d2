//! The client's configuration and its default limits.

use plinth_protocol::NodeId;
use plinth_protocol::frame::FRAME_BYTES;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::FRAGMENT_BYTES_MAX;
use plinth_transport::Peer;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Tells wall time in milliseconds since 1970.
pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Default of [`ClientConfig::write_bytes_max`].
pub const WRITE_BYTES_MAX: usize = 288 << 20;
/// Default of [`ClientConfig::gather_bytes_max`].
pub const GATHER_BYTES_MAX: usize = 96 << 20;
/// Default of [`ClientConfig::read_bytes_max`].
pub const READ_BYTES_MAX: usize = 128 << 20;
/// Default of [`ClientConfig::pool_bytes_max`].
pub const POOL_BYTES_MAX: usize = WRITE_BYTES_MAX + GATHER_BYTES_MAX;
/// Bytes of fragments that all rebuilds of the client may hold as inputs; further ones wait.
pub const REBUILD_BYTES_MAX: usize = 64 << 20;
/// Most stripes of one object on their way to the disks, beside the one that is being filled.
pub const STRIPES_IN_FLIGHT_MAX: usize = 2;
/// Most bytes on disk that one read asks of a fragment on flash.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Most bytes that one reader has asked for ahead of its caller.
pub const READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// The same on rotating disks: a whole stripe of eight, so that one reader keeps as many disks busy.
pub const READ_AHEAD_BYTES_ROTATING: usize = 32 << 20;
/// What a reader asks for at a time where the memory of all readers is taken: it goes on at once, beyond the budget.
pub const READ_LEAN_BYTES_MAX: usize = 128 << 10;
/// A reader holds at most this part of what is free, so that whoever comes later finds some.
pub const READ_SHARE_OF_FREE: usize = 8;
/// The readers of one account together hold at most so many times what is free: alone two thirds of the budget.
pub const READ_ACCOUNT_TIMES_FREE: usize = 2;
/// What is fetched at a time, for each processor: enough to keep it busy while disks answer within tens of
/// milliseconds, and no more, since whoever comes later waits for it.
pub const FETCH_BYTES_PER_PROCESSOR: usize = 8 << 20;
/// Least default of [`ClientConfig::fetch_bytes_max`].
pub const FETCH_BYTES_MIN: usize = 16 << 20;
/// Bytes of an object that wait, outside the budget of stripes, until so many have come that a stripe is opened.
pub const STAGED_BYTES_MAX: usize = 64 << 10;
/// The time after which an open stripe may have to give way to an account that holds less.
pub const SLOW_STRIPE: Duration = Duration::from_secs(2);
/// Most stripes of one object that are closed before they are full because its sender stalled or was slow.
pub const SHORT_STRIPES_MAX: usize = 256;
/// Most calls to metadata groups at a time, or twice [`ClientConfig::meta_turns_max`] if that is more; further ones wait.
pub const META_CALLS_MAX: usize = 4096;
/// Calls of the metadata that are under way at a time, for each processor: enough for full batches, and no more, since
/// whoever comes later waits for them.
pub const META_TURNS_PER_PROCESSOR: usize = 128;
/// Least default of [`ClientConfig::meta_turns_max`].
pub const META_TURNS_MIN: usize = 256;
/// How long a writer id is used before the next one is taken.
pub const WRITER_ROTATION: Duration = Duration::from_secs(6 * 3600);
/// Age from which on a writer id is used only where group 0 gives no new one: a gateway that nobody writes to keeps its
/// id, and shards fence writers after two days. An upload that begins under the old one has as long again.
pub const WRITER_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Default of [`ClientConfig::deferred_delete_after`].
pub const RETENTION: Duration = Duration::from_millis(plinth_protocol::meta::RETENTION_MS);

/// Returns how many frames one read asks of a fragment. A rotating disk gives the whole fragment for one seek.
pub(crate) fn piece_frames(class: DeviceClass) -> usize {
    (if class == DeviceClass::Hdd { FRAGMENT_BYTES_MAX } else { CHUNK_BYTES_MAX }) / FRAME_BYTES
}

/// What a client is told at its start.
#[derive(Clone)]
pub struct ClientConfig {
    /// The node on which the client runs: group 0 hands out writer ids to it.
    pub node: NodeId,
    /// Meta nodes from which to learn the map; any one of them that answers will do.
    pub peers: Vec<Peer>,
    /// Wall time, for signatures, the order of request ids, and to tell people how far it is off.
    pub clock: Clock,
    /// Randomness from the operating system: request, bucket and stripe ids are drawn from it.
    pub seed: [u8; 32],
    /// How long `connect` tries to learn the map.
    pub connect_timeout: Duration,
    /// How often the map is asked for when nothing hints that it has changed: a new disk gets stripes, and a
    /// drained one no more, that much later. Costs one read of group 0.
    pub map_refresh_every: Duration,
    /// Bytes of stripe buffers that all writers of the client may hold; further ones wait.
    pub write_bytes_max: usize,
    /// Bytes in which writers gather what their senders have sent so far, while over half of the stripe buffers are taken.
    pub gather_bytes_max: usize,
    /// Bytes that all readers of the client may hold or have asked for; further ones wait.
    pub read_bytes_max: usize,
    /// Bytes of the cache of sealed frames; 0 for none.
    pub cache_bytes: usize,
    /// Calls of the metadata at a time; further ones wait for their turn, which a call keeps for 500 ms at most.
    pub meta_turns_max: usize,
    /// Bytes that the readers of the client fetch at a time; further fetches wait for their turn.
    pub fetch_bytes_max: usize,
    /// Bytes of buffers, in use and idle, above which none is kept for the next stripe. Less than
    /// `write_bytes_max` costs page faults under load: three times the processor time of large puts.
    pub pool_bytes_max: usize,
    /// Age, by the shard's own time, at which this client carries a deferred delete out at the earliest. The shard's
    /// safe point must have passed it, too.
    pub deferred_delete_after: Duration,
    /// Age, by the shard's own time, at which a missing fragment is filled in.
    pub fill_in_after: Duration,
    /// Pause between two rounds of maintenance.
    pub maintenance_every: Duration,
    /// Objects are stored unencrypted unless their writer asks for encryption.
    pub writes_in_clear: bool,
}

impl ClientConfig {
    /// Makes a configuration with the default limits.
    pub fn new(node: NodeId, peers: Vec<Peer>, clock: Clock, seed: [u8; 32]) -> Self {
        let processors = plinth_env::processors();
        ClientConfig {
            node,
            peers,
            clock,
            seed,
            connect_timeout: Duration::from_secs(30),
            map_refresh_every: Duration::from_millis(500),
            write_bytes_max: WRITE_BYTES_MAX,
            gather_bytes_max: GATHER_BYTES_MAX,
            read_bytes_max: READ_BYTES_MAX,
            cache_bytes: 0,
            meta_turns_max: processors.saturating_mul(META_TURNS_PER_PROCESSOR).max(META_TURNS_MIN),
            fetch_bytes_max: processors.saturating_mul(FETCH_BYTES_PER_PROCESSOR).max(FETCH_BYTES_MIN),
            pool_bytes_max: POOL_BYTES_MAX,
            deferred_delete_after: RETENTION,
            fill_in_after: Duration::from_secs(5),
            maintenance_every: Duration::from_secs(5),
            writes_in_clear: false,
        }
    }
}

impl fmt::Debug for ClientConfig {
    /// Shows everything but the seed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientConfig")
            .field("node", &self.node)
            .field("peers", &self.peers)
            .field("write_bytes_max", &self.write_bytes_max)
            .field("gather_bytes_max", &self.gather_bytes_max)
            .field("read_bytes_max", &self.read_bytes_max)
            .field("fetch_bytes_max", &self.fetch_bytes_max)
            .field("pool_bytes_max", &self.pool_bytes_max)
            .finish_non_exhaustive()
    }
}
