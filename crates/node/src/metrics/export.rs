//! Converts snapshots of a node's counters into Prometheus metric families, with their names, units and labels.

use plinth_client::{CALL_TIME_BOUNDS_US, CallTimes, Client, CounterSnapshot};
use plinth_diagnostics::metrics::{Labels, family, metric};
pub use plinth_diagnostics::metrics::{counter, gauge};
use plinth_meta::{COMMIT_BUCKETS_MS, GroupStats, MetaStats, ReplicaState};
use plinth_protocol::DiskId;
use plinth_protocol::storage::{DiskStat, IoClass};
use plinth_storage::StorageNode;
use plinth_transport::{DURATION_BOUNDS_US, Snapshot};
use prometheus::proto::{Bucket, Counter, Histogram, MetricFamily, MetricType};

use std::sync::Arc;
use std::time::SystemTime;

/// One histogram: upper bounds and counts of each bucket, their sum, and what one unit is worth.
struct Buckets<'a> {
    bounds: &'a [u64],
    counts: &'a [u64],
    sum: u64,
    unit: f64,
}

fn histogram(name: &str, help: &str, values: Vec<(Labels, Buckets<'_>)>) -> MetricFamily {
    let metrics = values.iter().map(|(labels, buckets)| {
        let mut so_far = 0;
        let mut filled = Vec::with_capacity(buckets.bounds.len());
        for (bound, count) in buckets.bounds.iter().zip(buckets.counts) {
            so_far += count;
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(*bound as f64 * buckets.unit);
            bucket.set_cumulative_count(so_far);
            filled.push(bucket);
        }
        // The last count has no bound: what took longer than the largest one.
        let beyond: u64 = buckets.counts.iter().skip(buckets.bounds.len()).sum();
        let mut histogram = Histogram::default();
        histogram.set_sample_count(so_far + beyond);
        histogram.set_sample_sum(buckets.sum as f64 * buckets.unit);
        histogram.set_bucket(filled);
        let mut metric = metric(labels);
        metric.set_histogram(histogram);
        metric
    });
    family(name, help, MetricType::HISTOGRAM, metrics.collect())
}

fn class_name(class: IoClass) -> &'static str {
    match class {
        IoClass::Read => "read",
        IoClass::Write => "write",
        IoClass::DegradedRead => "degraded_read",
        IoClass::Repair => "repair",
        IoClass::Scrub => "scrub",
        IoClass::Background => "background",
    }
}

/// Microseconds in seconds.
const MICROSECOND: f64 = 1e-6;
/// Milliseconds in seconds.
const MILLISECOND: f64 = 1e-3;

/// Makes a family of one counter without labels.
pub fn counter_of(name: &str, help: &str, value: f64) -> MetricFamily {
    let mut counter = Counter::default();
    counter.set_value(value);
    let mut metric = metric(&Vec::new());
    metric.set_counter(counter);
    family(name, help, MetricType::COUNTER, vec![metric])
}

/// Exports the disks of a storage node, each by its name.
pub fn disk_families(storage: &StorageNode, name: impl Fn(DiskId) -> String) -> Vec<MetricFamily> {
    let stats = storage.disks();
    let metrics = storage.metrics();
    let disk = |id: DiskId| vec![("disk", name(id))];
    let info = metrics.iter().map(|one| {
        let (id, path) = (one.disk.to_string(), one.path.display().to_string());
        ([disk(one.disk), vec![("id", id), ("path", path), ("device", one.class.name().into())]].concat(), 1.0)
    });
    let with = |id, name, value: &str| [disk(id), vec![(name, value.to_string())]].concat();
    let (mut syncs, mut batches, mut operations) = (Vec::new(), Vec::new(), Vec::new());
    let (mut errors, mut bytes, mut refused) = (Vec::new(), Vec::new(), Vec::new());
    for one in &metrics {
        syncs.push((disk(one.disk), buckets(&one.stats.sync, MICROSECOND)));
        batches.push((disk(one.disk), buckets(&one.stats.batch_records, 1.0)));
        for (class, snapshot) in IoClass::ALL.iter().zip(&one.stats.operations) {
            operations.push((with(one.disk, "class", class_name(*class)), buckets(snapshot, MICROSECOND)));
        }
        errors.push((with(one.disk, "kind", "eio"), one.stats.errors_eio));
        errors.push((with(one.disk, "kind", "timeout"), one.stats.errors_timeout));
        errors.push((with(one.disk, "kind", "checksum"), one.stats.errors_checksum));
        bytes.push((with(one.disk, "direction", "written"), one.stats.written_bytes));
        bytes.push((with(one.disk, "direction", "read"), one.stats.read_bytes));
        bytes.push((with(one.disk, "direction", "moved"), one.stats.moved_bytes));
        refused.push((with(one.disk, "reason", "busy"), one.stats.refused_busy));
        refused.push((with(one.disk, "reason", "full"), one.stats.refused_full));
    }
    let states = stats.iter().flat_map(|stat| {
        let fenced = stat.fenced.is_some();
        [("up", !fenced), ("fenced", fenced)]
            .map(|(state, holds)| (with(stat.disk, "state", state), f64::from(u8::from(holds))))
    });
    let mut families = vec![
        gauge("plinth_disk_info", "Id, folder and class of each disk; always 1.", info.collect()),
        gauge("plinth_disk_state", "State of each disk: 1 for the current state.", states.collect()),
        histogram("plinth_journal_sync_duration_seconds", "Time of a batch from submission to durable.", syncs),
        histogram("plinth_journal_batch_records", "Records in a durable batch.", batches),
        histogram(
            "plinth_disk_operation_duration_seconds",
            "Time from a request's arrival to its response.",
            operations,
        ),
        counter("plinth_disk_errors_total", "Errors by kind.", errors),
        counter("plinth_disk_bytes_total", "Bytes of frames stored, returned and moved by compaction.", bytes),
        counter("plinth_disk_refused_requests_total", "Requests refused by reason.", refused),
        gauge(
            "plinth_storage_in_flight_bytes",
            "Bytes of requests and responses in flight.",
            vec![(vec![], storage.bytes_in_flight() as f64)],
        ),
    ];
    families.extend(space_families(&stats, disk));
    families
}

/// Exports what the disks of a storage node hold, each with the labels that it has.
fn space_families(stats: &[DiskStat], labels: impl Fn(DiskId) -> Labels) -> Vec<MetricFamily> {
    let gauges = |value: fn(&DiskStat) -> f64| stats.iter().map(|stat| (labels(stat.disk), value(stat))).collect();
    vec![
        gauge("plinth_disk_size_bytes", "Bytes that a disk may use.", gauges(|stat| stat.size_bytes as f64)),
        gauge(
            "plinth_disk_write_stop_bytes",
            "The used bytes at which a disk stops taking new objects.",
            gauges(|stat| stat.write_stop_bytes.unwrap_or(0) as f64),
        ),
        gauge("plinth_disk_used_bytes", "Bytes of live records.", gauges(|stat| stat.used_bytes as f64)),
        gauge("plinth_disk_fragments", "Live fragments.", gauges(|stat| stat.fragments as f64)),
        gauge(
            "plinth_disk_quarantined_fragments",
            "Damaged fragments in quarantine.",
            gauges(|stat| stat.quarantined as f64),
        ),
    ]
}

fn buckets(snapshot: &plinth_storage::HistogramSnapshot, unit: f64) -> Buckets<'_> {
    Buckets { bounds: &snapshot.bounds, counts: &snapshot.counts, sum: snapshot.sum, unit }
}

/// Exports what has become of the spans that were meant for the collector.
pub fn span_family() -> MetricFamily {
    let (sent, dropped) = crate::logging::traces::counts();
    let lines = [("sent", sent), ("dropped", dropped)].map(|(result, count)| (vec![("result", result.into())], count));
    counter("plinth_trace_spans_total", "Spans for the OTLP collector, by outcome.", lines.into())
}

/// Exports how many lines the log has lost.
pub fn log_family() -> MetricFamily {
    let help = "Lines that a gateway has dropped because the reader of its log was too slow.";
    counter_of("plinth_log_lines_dropped_total", help, crate::logging::dropped_lines() as f64)
}

/// Exports a voter. While the metadata `is_silent`, no group counts as led: a leader without a majority keeps its name.
pub fn meta_families(stats: &MetaStats, at_risk: usize, is_silent: bool) -> Vec<MetricFamily> {
    let count =
        |holds: fn(&plinth_meta::GroupStats) -> bool| stats.groups.iter().filter(|group| holds(group)).count() as f64;
    let states = [
        ("led", count(|group| group.state == ReplicaState::Leader)),
        ("leaderless", if is_silent { stats.groups.len() as f64 } else { count(|group| group.leader.is_none()) }),
        ("at_risk", at_risk as f64),
        ("stopped", count(|group| group.state == ReplicaState::Stopped)),
    ];
    let groups = states.map(|(state, value)| (vec![("state", state.to_string())], value)).to_vec();
    let label = |group: &plinth_meta::GroupStats| {
        vec![("kind", if group.group.0 == 0 { "system" } else { "shards" }.to_string())]
    };
    let mut kinds: Vec<(Labels, [u64; 13], [u64; 5])> = Vec::new();
    // All shards of a voter are one line, but for the two counters that show how busy each is.
    for group in &stats.groups {
        let figures =
            [group.commit_us_total, group.leader_changes, group.failed_proposals, group.entries, group.read_rounds];
        let labels = label(group);
        let at = kinds.iter().position(|(known, ..)| *known == labels).unwrap_or_else(|| {
            kinds.push((labels, [0; 13], [0; 5]));
            kinds.len() - 1
        });
        kinds[at].1.iter_mut().zip(group.commit_buckets).for_each(|(sum, part)| *sum += part);
        kinds[at].2.iter_mut().zip(figures).for_each(|(sum, part)| *sum += part);
    }
    let of = |at: usize| kinds.iter().map(|(labels, _, figures)| (labels.clone(), figures[at])).collect::<Vec<_>>();
    let of_each = |figure: fn(&GroupStats) -> u64| {
        let labels = |group: &GroupStats| [label(group), vec![("group", group.group.to_string())]].concat();
        stats.groups.iter().map(|group| (labels(group), figure(group))).collect::<Vec<_>>()
    };
    let commits = kinds.iter().map(|(labels, counts, figures)| {
        let sum = figures[0] / 1000;
        (labels.clone(), Buckets { bounds: &COMMIT_BUCKETS_MS, counts, sum, unit: MILLISECOND })
    });
    let database: u64 = stats.groups.iter().map(|group| group.database_bytes).sum();
    let mut families = vec![
        gauge("plinth_raft_groups", "Groups of this voter by state.", groups),
        histogram(
            "plinth_raft_commit_duration_seconds",
            "Time of a proposal from queue to applied.",
            commits.collect(),
        ),
        counter("plinth_raft_leader_changes_total", "Changes of leader seen.", of(1)),
        counter("plinth_raft_failed_proposals_total", "Proposals that failed or whose outcome is unknown.", of(2)),
        counter("plinth_meta_mutations_total", "Mutations answered.", of_each(|group| group.mutations)),
        counter("plinth_raft_entries_total", "Entries proposed.", of(3)),
        counter("plinth_meta_reads_total", "Linearizable reads answered.", of_each(|group| group.reads)),
        counter("plinth_raft_read_rounds_total", "Confirmations of leadership for reads.", of(4)),
        counter(
            "plinth_raft_refused_messages_total",
            "Messages of voters that group 0 does not know.",
            vec![(vec![], stats.refused_messages)],
        ),
        clock_jumps(stats),
        gauge("plinth_meta_database_bytes", "Bytes of the databases' files.", vec![(vec![], database as f64)]),
        gauge(
            "plinth_meta_free_bytes",
            "Bytes that the log can still take.",
            vec![(vec![], stats.log_free_bytes as f64)],
        ),
    ];
    families.extend(log_families(stats));
    families
}

/// What a metadata node's log does.
fn log_families(stats: &MetaStats) -> [MetricFamily; 3] {
    [
        counter("plinth_raft_log_syncs_total", "Syncs of the log.", vec![(vec![], stats.log_syncs)]),
        counter("plinth_raft_log_records_total", "Records of the log made durable.", vec![(vec![], stats.log_records)]),
        gauge(
            "plinth_raft_log_damaged_records",
            "Records of the log with entries that are needed and can't be read back.",
            vec![(vec![], stats.log_damaged as f64)],
        ),
    ]
}

fn clock_jumps(stats: &MetaStats) -> MetricFamily {
    let led = stats.groups.iter().filter(|group| group.state == ReplicaState::Leader);
    let jump =
        |group: &GroupStats| (vec![("group", group.group.to_string())], group.clock_stray_ms as f64 * MILLISECOND);
    gauge(
        "plinth_raft_clock_jump_seconds",
        "How far the median of the voters' clocks is from the time of a group led here, where beyond the bound.",
        led.map(jump).collect(),
    )
}

/// One side of the node transport, for metrics.
pub type WireSide = (&'static str, Arc<dyn Fn() -> Snapshot + Send + Sync>);

/// Exports the node transport: calls by method, failures by peer, connections.
pub fn wire_families(sides: &[WireSide]) -> Vec<MetricFamily> {
    let (mut durations, mut errors, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut connections, mut events) = (Vec::new(), Vec::new());
    let snapshots: Vec<(&str, Snapshot)> = sides.iter().map(|(side, read)| (*side, read())).collect();
    for (side, now) in &snapshots {
        let with = |name, value: String| vec![("side", side.to_string()), (name, value)];
        for (method, calls) in now.methods.iter().filter(|(_, calls)| calls.calls > 0) {
            let (bounds, counts) = (&DURATION_BOUNDS_US[..], &calls.buckets[..]);
            let filled = Buckets { bounds, counts, sum: calls.duration_us, unit: MICROSECOND };
            durations.push((with("method", format!("{method:?}").to_lowercase()), filled));
        }
        let (mut sent, mut received) = (0, 0);
        for (peer, calls) in &now.peers {
            (sent, received) = (sent + calls.sent_bytes, received + calls.received_bytes);
            for (kind, count) in &calls.failures {
                let mut labels = with("peer", peer.to_string());
                labels.push(("kind", format!("{kind:?}").to_lowercase()));
                errors.push((labels, *count));
            }
        }
        bytes.extend([(with("direction", "sent".into()), sent), (with("direction", "received".into()), received)]);
        let event = |name: &str| with("event", name.into());
        connections.extend([
            (event("opened"), now.connections_opened),
            (event("closed"), now.connections_closed),
            (event("refused"), now.handshakes_refused),
            (event("throttled"), now.handshakes_throttled),
        ]);
        events.extend([
            (event("cancelled"), now.cancelled),
            (event("checksum_mismatch"), now.checksum_mismatches),
            (event("reading_paused"), now.reading_paused),
        ]);
    }
    vec![
        histogram("plinth_rpc_duration_seconds", "Time of calls that ended, failed ones included.", durations),
        counter("plinth_rpc_errors_total", "Calls that failed, by peer and kind of failure.", errors),
        counter("plinth_rpc_bytes_total", "Bytes of headers and payloads.", bytes),
        counter("plinth_rpc_connections_total", "Connections between nodes by outcome.", connections),
        counter("plinth_rpc_events_total", "Abandoned calls, damaged frames, and pauses for lack of memory.", events),
    ]
}

/// Exports the lives of certificates: purpose, and when each began and ends.
pub fn certificate_families(
    certificates: &[(&'static str, SystemTime, SystemTime)],
    now: SystemTime,
) -> Vec<MetricFamily> {
    let seconds =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64());
    let label = |purpose: &str| vec![("purpose", purpose.to_string())];
    let ends = certificates.iter().map(|(purpose, _, until)| (label(purpose), seconds(*until).floor()));
    let ratios = certificates.iter().map(|(purpose, from, until)| {
        let whole = (seconds(*until) - seconds(*from)).max(1.0);
        (label(purpose), (seconds(now) - seconds(*from)) / whole)
    });
    vec![
        gauge("plinth_certificate_expiry_timestamp_seconds", "When a certificate expires.", ends.collect()),
        gauge(
            "plinth_certificate_life_ratio",
            "Fraction of a certificate's lifetime that has passed.",
            ratios.collect(),
        ),
    ]
}

/// Exports a client of the cluster.
pub fn client_families(client: &Client) -> Vec<MetricFamily> {
    let now = client.counters();
    let kind = |name: &str| vec![("kind", name.to_string())];
    let one = |value: u64| vec![(vec![], value)];
    let calls: [(&str, &CallTimes); 4] = [
        ("meta", &now.meta_calls),
        ("read", &now.read_calls),
        ("write", &now.write_calls),
        ("other", &now.other_calls),
    ];
    let durations = calls.map(|(name, times)| {
        let (bounds, counts) = (&CALL_TIME_BOUNDS_US[..], &times.classes[..]);
        (kind(name), Buckets { bounds, counts, sum: times.sum_us, unit: MICROSECOND })
    });
    let offset = client.clock_offset_ms().map(|offset| (vec![], offset as f64 * MILLISECOND));
    let offset = gauge(
        "plinth_clock_offset_seconds",
        "How far this node's wall clock is ahead of the cluster's time.",
        offset.into_iter().collect(),
    );
    vec![
        offset,
        histogram(
            "plinth_client_call_duration_seconds",
            "Duration of completed calls, by kind of request.",
            durations.into(),
        ),
        counter(
            "plinth_fragment_reads_total",
            "Reads of fragments: plain, rebuilt from others, rebuilt because the plain one was slow, retried because \
             they failed to decrypt.",
            vec![
                (kind("plain"), now.fragment_reads_plain),
                (kind("degraded"), now.fragment_reads_degraded),
                (kind("hedged"), now.fragment_reads_hedged),
                (kind("repeated"), now.fragment_reads_repeated),
            ],
        ),
        counter("plinth_stripes_written_total", "Stripes made durable.", one(now.stripes_written)),
        counter(
            "plinth_stripes_resent_total",
            "Stripes sent again to another placement group.",
            one(now.stripes_resent),
        ),
        counter(
            "plinth_stripes_short_total",
            "Stripes acknowledged with a missing fragment.",
            one(now.quorums_hedged + now.quorums_short),
        ),
        counter("plinth_fragments_corrupt_total", "Fragments whose frames did not verify.", one(now.fragments_corrupt)),
        counter("plinth_seals_broken_total", "Reads whose blocks failed to decrypt.", one(now.seals_broken)),
        counter("plinth_keks_borrowed_total", "Requests for a KEK; each is a call to the KMS.", one(now.keks_borrowed)),
    ]
    .into_iter()
    .chain(budget_families(&now))
    .chain(cache_families(&now))
    .chain(repair_families(&now))
    .collect()
}

fn budget_families(now: &CounterSnapshot) -> [MetricFamily; 3] {
    [
        gauge(
            "plinth_client_write_bytes_held",
            "Bytes of stripe buffers held by writers.",
            vec![(vec![], now.write_bytes_held as f64)],
        ),
        gauge(
            "plinth_client_gathered_bytes_held",
            "Bytes in which uploads gather their data until they have enough for a stripe.",
            vec![(vec![], now.gathered_bytes_held as f64)],
        ),
        gauge(
            "plinth_client_read_bytes_held",
            "Bytes held or asked for by readers.",
            vec![(vec![], now.read_bytes_held as f64)],
        ),
    ]
}

fn cache_families(now: &CounterSnapshot) -> [MetricFamily; 3] {
    let one = |value: u64| vec![(vec![], value)];
    [
        counter("plinth_cache_hits_total", "Frames that were read from the gateway's cache.", one(now.frames_cached)),
        counter("plinth_cache_misses_total", "Frames that were not in the gateway's cache.", one(now.frames_uncached)),
        gauge("plinth_cache_bytes", "Bytes in the gateway's cache.", vec![(vec![], now.cache_bytes_held as f64)]),
    ]
}

fn repair_families(now: &CounterSnapshot) -> [MetricFamily; 7] {
    let one = |value: u64| vec![(vec![], value)];
    [
        counter(
            "plinth_fill_in_fragments_total",
            "Missing fragments rebuilt and stored.",
            one(now.fragments_filled_in),
        ),
        counter(
            "plinth_fill_in_by_workers_total",
            "Missing fragments that storage nodes rebuilt.",
            one(now.fragments_by_workers),
        ),
        counter(
            "plinth_repair_bytes_total",
            "Bytes of the missing fragments that were rebuilt.",
            one(now.fill_in_bytes),
        ),
        counter(
            "plinth_fill_in_bypasses_total",
            "Missing fragments that the gateway rebuilt because their storage node could not.",
            one(now.workers_bypassed),
        ),
        counter_of(
            "plinth_fill_in_seconds_total",
            "Time in which missing fragments were being written.",
            now.fill_in_us as f64 * MICROSECOND,
        ),
        counter(
            "plinth_mended_fragments_total",
            "Damaged fragments rebuilt and stored again.",
            one(now.fragments_mended),
        ),
        counter(
            "plinth_fragments_deleted_total",
            "Fragments that disks acknowledged as deleted.",
            one(now.fragments_deleted),
        ),
    ]
}
