//! Measures the CPU time of the state machine's LIST, GET and PUT on RocksDB.
//!
//! `cargo run --example costs -- [keys | inline | entries | rewrites] [KEYS]` runs one measurement, by default the first.
#![allow(clippy::disallowed_methods, reason = "a measurement reads clocks and files")]

use bytes::Bytes;
use plinth_protocol::meta::*;
use plinth_protocol::object::*;
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::*;
use plinth_state::{LogPosition, Machine, RocksMemory, RocksStore, StateError};
use rand::{Rng, SeedableRng};
use std::time::Duration;

const BUCKET: BucketId = BucketId(0xb0);
const SHARD: GroupId = GroupId(1);
const START_MS: u64 = 1_800_000_000_000;
const INLINE_BYTES: usize = 4096;
/// Requests in each round of a measurement.
const OPERATIONS: u64 = 5_000;
/// The cheapest of so many rounds counts.
const ROUNDS: u64 = 5;

/// A shard with one bucket, in a temporary folder.
struct Shard {
    machine: Machine<RocksStore>,
    entries: u64,
    requests: u128,
    /// How often an entry had to wait for flushes or compactions.
    stalls: u64,
    _folder: tempfile::TempDir,
}

impl Shard {
    fn open() -> Shard {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let store = RocksStore::open(&folder.path().join("db"), &RocksMemory::default()).expect("a new store opens");
        let machine = Machine::open(store, SHARD).expect("an empty machine opens");
        let mut shard = Shard { machine, entries: 0, requests: 0, stalls: 0, _folder: folder };
        let opening = shard.entry([Command::Bucket(BucketCommand::OpenBucket(BUCKET))]);
        shard.apply(&opening);
        shard
    }

    /// Returns the mutations of one log entry.
    fn entry(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<Mutation> {
        let mutation = |command| {
            self.requests += 1;
            Mutation {
                group: SHARD,
                request: RequestId(self.requests),
                writer: None,
                token: None,
                command,
                issued: None,
                seen: None,
                actor: None,
                is_room_sought: false,
            }
        };
        commands.into_iter().map(mutation).collect()
    }

    /// Applies an entry. Each mutation moves the clock by a tenth of a millisecond.
    fn apply(&mut self, entry: &[Mutation]) {
        self.entries += 1;
        let at = LogPosition { term: 1, leader: NodeId(1), index: self.entries };
        let now = HybridTime::from_millis(START_MS + self.entries + self.requests as u64 / 10);
        while let Err(error) = self.machine.apply(at.clone(), now, entry) {
            assert!(matches!(error, StateError::Stalled), "{error}");
            std::thread::sleep(Duration::from_millis(5));
            self.stalls += 1;
        }
    }

    /// Writes objects, a thousand in each entry, and flushes them.
    fn load(&mut self, numbers: std::ops::Range<u64>, put: impl Fn(u64) -> Command) {
        for first in numbers.clone().step_by(1_000) {
            let entry = self.entry((first..numbers.end.min(first + 1_000)).map(&put));
            self.apply(&entry);
        }
        self.machine.flush().expect("the store flushes");
    }

    /// Returns the nanoseconds of a GET. `key_of` gives the key of each request.
    fn get_ns(&self, key_of: impl Fn(u64) -> String) -> u64 {
        let reader = self.machine.reader();
        best_ns(OPERATIONS, |round| {
            for number in round * OPERATIONS..(round + 1) * OPERATIONS {
                let query = ObjectQuery { bucket: BUCKET, key: key_of(number), body: true, version: None };
                assert!(matches!(reader.query(&Query::Object(query)), Ok(Reply::Object(_))));
            }
        })
    }

    /// Returns the nanoseconds of a PUT of an inline object, in entries of this length.
    fn put_ns(&mut self, length: u64, key_of: impl Fn(u64) -> String) -> u64 {
        let count = OPERATIONS / length;
        let mut entries = Vec::new();
        for first in (0..ROUNDS * count).map(|entry| entry * length) {
            entries.push(self.entry((first..first + length).map(|number| put_inline(key_of(number)))));
        }
        let mut entries = entries.iter();
        best_ns(count * length, |_| entries.by_ref().take(count as usize).for_each(|entry| self.apply(entry)))
    }
}

fn put(key: String, size_bytes: u64, body: Body) -> Command {
    let standard = vec![("content-type".into(), "text/plain".into())];
    let headers = StoredHeaders { standard, user: vec![("colour".into(), "blue".into())] };
    Command::Object(ObjectCommand::PutObject(PutObject {
        bucket: BUCKET,
        key,
        size_bytes,
        etag: Etag { md5: [7; 16], parts: None },
        checksum: None,
        body: ObjectBody { headers, body, compression: None, envelope: None },
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    }))
}

fn put_inline(key: String) -> Command {
    put(key, INLINE_BYTES as u64, Body::Inline(Bytes::from_static(&[0x5a; INLINE_BYTES])))
}

fn table_key(number: u64) -> String {
    format!("table/part-{:04}/file-{number:08}.parquet", number / 1_000)
}

fn put_table_file(number: u64) -> Command {
    const FILE_BYTES: u64 = 1 << 20;
    let stripe = StripeRef {
        stripe: StripeId::new(WriterId(5), number, 0),
        pg: PgId(3),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: FILE_BYTES,
        fragment_payload_bytes: FILE_BYTES.div_ceil(3) as u32,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    put(table_key(number), FILE_BYTES, Body::Stripes(vec![stripe]))
}

fn clock_ns(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is that of a live `timespec`.
    assert_eq!(unsafe { libc::clock_gettime(clock, &mut time) }, 0);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Returns this thread's CPU time in the cheapest round, in nanoseconds for each of the round's `count` operations.
fn best_ns(count: u64, mut work: impl FnMut(u64)) -> u64 {
    let round = |round| {
        let start = clock_ns(libc::CLOCK_THREAD_CPUTIME_ID);
        work(round);
        clock_ns(libc::CLOCK_THREAD_CPUTIME_ID) - start
    };
    (0..ROUNDS).map(round).min().expect("there is a round") / count
}

/// Measures listings, reads and writes in a table of this many files.
fn measure_keys(keys: u64) {
    const PAGES: u64 = 100;
    const PAGE_KEYS: u64 = 1_000;
    let mut shard = Shard::open();
    shard.load(0..keys, put_table_file);
    let scattered = |number: u64| number * 7_919_000_013 % keys;
    let reader = shard.machine.reader();
    let list = best_ns(PAGES * PAGE_KEYS, |round| {
        for page in round * PAGES..(round + 1) * PAGES {
            let query = ListQuery {
                bucket: BUCKET,
                prefix: "table/".into(),
                delimiter: None,
                after: Some(table_key(scattered(page) % (keys - PAGE_KEYS))),
                after_prefix: false,
                limit: PAGE_KEYS as u32,
            };
            reader.query_encoded(&Query::List(query), &|| false, &mut Vec::new()).expect("the page can be read");
        }
    });
    let any = shard.get_ns(|number| table_key(scattered(number)));
    let hot = shard.get_ns(|number| table_key(scattered(number) % 1_000));
    let put = shard.put_ns(16, |number| format!("{}.new", table_key(scattered(number))));
    println!("{keys:9} keys: LIST {list} ns a key, GET of any {any} ns, of 1,000 {hot} ns, PUT of 4 KiB {put} ns");
}

/// Measures reads among inline bodies that compress well. They fill a file with so many rows that its index can outgrow its part
/// of the cache.
fn measure_inline() {
    const READERS: u64 = 64;
    let key = |number: u64| format!("bench/{:03}/{:06}", number % READERS, number / READERS);
    let mut shard = Shard::open();
    let mut loaded = 0;
    for objects in [10_000, 50_000, 100_000, 200_000] {
        shard.load(loaded..objects, |number| put_inline(key(number)));
        loaded = objects;
        // The readers take turns, and each has a hundred keys of its own.
        println!("{objects:7} inline objects: GET {} ns", shard.get_ns(|number| key(number % (100 * READERS))));
    }
}

/// Measures how the cost of a PUT depends on the length of its log entry.
fn measure_entries() {
    let mut shard = Shard::open();
    for (length, keys) in [(1, u64::MAX), (16, u64::MAX), (64, u64::MAX), (16, 100)] {
        let ns = shard.put_ns(length, |number| format!("small/{length}/{:08}", number % keys));
        println!("PUT of 4 KiB, {length} an entry, overwrites {}: {ns} ns", keys < u64::MAX);
    }
}

/// Returns the bytes that this process has written to files.
fn written_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/io").expect("this is Linux");
    let count = text.lines().find_map(|line| line.strip_prefix("wchar: "));
    count.and_then(|count| count.parse().ok()).expect("the kernel counts written bytes")
}

/// Measures how often random bodies under random keys are written before they rest. It fills gigabytes.
fn measure_rewrites(keys: u64) {
    const LENGTH: u64 = 16;
    let mut shard = Shard::open();
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    let entries = keys / LENGTH / 4;
    for quarter in 1..=4 {
        // Flushes and compactions have threads of their own, so the time is that of the whole process.
        let (bytes, ns) = (written_bytes(), clock_ns(libc::CLOCK_PROCESS_CPUTIME_ID));
        for _ in 0..entries {
            let entry = shard.entry((0..LENGTH).map(|_| {
                let mut body = vec![0; INLINE_BYTES];
                random.fill_bytes(&mut body);
                put(format!("{:016x}", random.next_u64()), INLINE_BYTES as u64, Body::Inline(body.into()))
            }));
            shard.apply(&entry);
        }
        let count = entries * LENGTH;
        let times = (written_bytes() - bytes) as f64 / (count * INLINE_BYTES as u64) as f64;
        let ns = (clock_ns(libc::CLOCK_PROCESS_CPUTIME_ID) - ns) / count;
        println!(
            "{:8} inline bodies: written {times:.2} times, {ns} ns each, {} stalls",
            quarter * count,
            shard.stalls
        );
    }
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let measurement = arguments.next();
    let keys = arguments.next().map(|text| text.parse().ok().filter(|keys| *keys > 1_000).expect("KEYS is above 1000"));
    match measurement.as_deref() {
        None | Some("keys") => {
            keys.map_or(vec![10_000, 100_000, 1_000_000], |keys| vec![keys]).into_iter().for_each(measure_keys)
        }
        Some("inline") => measure_inline(),
        Some("entries") => measure_entries(),
        Some("rewrites") => measure_rewrites(keys.unwrap_or(400_000)),
        Some(other) => panic!("{other} is none of keys, inline, entries and rewrites"),
    }
}
