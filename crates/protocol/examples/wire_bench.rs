//! Measures three typical messages: their size, and the CPU time to encode and to decode them.
//!
//! `cargo run --release -p plinth-protocol --example wire_bench`

use bytes::Bytes;
use plinth_protocol::meta::{Command, ListPage, Mutation, ObjectCommand, PutObject};
use plinth_protocol::object::{
    Body, Checksum, ChecksumAlgorithm, ChecksumKind, Etag, ObjectBody, ObjectRow, StoredHeaders,
};
use plinth_protocol::storage::{IoClass, StorageAction, StorageRequest};
use plinth_protocol::stripe::{Code, FragmentHeader, Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{
    BucketId, DiskId, FragmentId, GroupId, HybridTime, Incarnation, PgId, RequestId, StripeId, WriterId,
};
use std::hint::black_box;

/// Keys on one page of a listing, the most that S3 gives.
const PAGE_KEYS: u64 = 1000;
/// How often a figure is taken; the median counts.
const SAMPLES: usize = 31;
/// CPU time of one sample, at least.
const SAMPLE_NANOSECONDS: u64 = 5_000_000;

fn main() {
    println!("{:<24} {:>8} {:>12} {:>12}", "", "bytes", "encode ns", "decode ns");
    row("PUT of 1 MiB", &put_object());
    row("1,000 keys of a listing", &list_page());
    row("fragment to a disk", &storage_request());
}

fn row<T: Wire + PartialEq + std::fmt::Debug>(name: &str, message: &T) {
    let bytes = message.to_wire();
    assert_eq!(T::decode(&bytes).as_ref(), Ok(message));
    let encode = measure(|| message.to_wire());
    let decode = measure(|| T::decode(&bytes));
    println!("{name:<24} {:>8} {encode:>12.0} {decode:>12.0}", bytes.len());
}

/// Returns the CPU time of one run of `work` in nanoseconds: the median of many samples.
pub fn measure<T>(work: impl Fn() -> T) -> f64 {
    let mut runs = 1u64;
    let mut samples = Vec::new();
    while samples.len() < SAMPLES {
        let before = cpu_nanoseconds();
        for _ in 0..runs {
            black_box(work());
        }
        let took = cpu_nanoseconds() - before;
        if took < SAMPLE_NANOSECONDS {
            runs *= 2;
        } else {
            samples.push(took as f64 / runs as f64);
        }
    }
    samples.sort_by(f64::total_cmp);
    samples[SAMPLES / 2]
}

/// Returns the CPU time of this thread so far, as the scheduler counts it.
#[allow(clippy::disallowed_methods)] // A bench reads the kernel's own accounts.
fn cpu_nanoseconds() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux counts each thread's time");
    text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("the first number is the time on a CPU")
}

/// The mutation that publishes an object of one stripe.
pub fn put_object() -> Mutation {
    let put = PutObject {
        bucket: BucketId(0x9e37_79b9_7f4a_7c15),
        key: key(0),
        size_bytes: 1 << 20,
        etag: Etag { md5: [0xa5; 16], parts: None },
        checksum: Some(checksum()),
        body: ObjectBody {
            headers: StoredHeaders { standard: vec![("content-type".into(), "image/jpeg".into())], user: vec![] },
            body: Body::Stripes(vec![stripe()]),
            compression: None,
            envelope: None,
        },
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    };
    Mutation {
        group: GroupId(3),
        request: RequestId(0x019a_c9d3_0d2e_5c1f_8f0b_3e5d_6a7b_8c9d),
        writer: Some(WriterId(42)),
        token: None,
        command: Command::Object(ObjectCommand::PutObject(put)),
        issued: Some(time(0)),
        seen: Some(time(1)),
        actor: None,
        is_room_sought: false,
    }
}

/// A full page of a listing.
pub fn list_page() -> ListPage {
    let object = |number| ObjectRow {
        size_bytes: 1 << 20,
        etag: Etag { md5: [number as u8; 16], parts: None },
        modified: time(number),
        checksum: Some(checksum()),
        upload: None,
        request: RequestId(0x019a_c9d3_0d2e_5c1f_8f0b_3e5d_6a7b_0000 + u128::from(number)),
        acl: None,
        home: None,
        lock: None,
        made: None,
        amended: None,
        marker: false,
        tags: Vec::new(),
        version: None,
        encryption: None,
        replicated: None,
        link: None,
        arrived: None,
        class: Default::default(),
    };
    let entries = (0..PAGE_KEYS).map(|number| (key(number), object(number))).collect();
    ListPage { entries, prefixes: vec![], more: true }
}

/// The header that goes with one fragment's frames to its disk.
pub fn storage_request() -> StorageRequest {
    let owner = Owner {
        bucket: BucketId(0x9e37_79b9_7f4a_7c15),
        key: key(0),
        upload: None,
        part: None,
        ordinal: 0,
        offset: 0,
        version: None,
    };
    let header = FragmentHeader {
        fragment: FragmentId { stripe: stripe().stripe, index: 2 },
        stripe: stripe(),
        owner: Some(owner),
        made: time(0).0,
        envelope: None,
        is_compressed: false,
        kek: None,
    };
    StorageRequest {
        disk: DiskId(0x5c1f_8f0b_3e5d_6a7b_8c9d_019a_c9d3_0d2e),
        incarnation: Incarnation(1),
        class: IoClass::Write,
        action: StorageAction::Put(header),
    }
}

fn key(number: u64) -> String {
    format!("photos/2026/11/IMG_{number:06}.jpg")
}

fn time(number: u64) -> HybridTime {
    HybridTime::from_millis(1_764_547_200_000 + number)
}

fn checksum() -> Checksum {
    let value = Bytes::from_static(b"\x9a\x1b\x2c\x3d\x4e\x5f\x60\x71");
    Checksum { algorithm: ChecksumAlgorithm::Crc64Nvme, kind: ChecksumKind::FullObject, value, parts: None }
}

fn stripe() -> StripeRef {
    StripeRef {
        stripe: StripeId::new(WriterId(42), 123_456, 0x00ab_cdef),
        pg: PgId(117),
        generation: 4,
        code: Code::new(3, 2),
        payload_bytes: 1 << 20,
        fragment_payload_bytes: 349_526,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    }
}
