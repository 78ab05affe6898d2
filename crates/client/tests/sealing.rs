//! Tests of encrypted and compressed objects on a fake cluster, whose disks and rows a test can change.

use crate::fakes;
use crate::fakes::{BUCKET, Cluster, Shape, no_headers, noise, owner};
use bytes::Bytes;
use plinth_client::{Client, CustomerKey, DataKey, Kek, Protection, Storing, decode_stripe};
use plinth_iam::kms::SecretKey;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, write_trailer};
use plinth_protocol::keys::encryption::{Envelope, KmsChoice};
use plinth_protocol::meta::ObjectView;
use plinth_protocol::object::{Body, COMPRESSED_CHUNK_BYTES, Etag, ObjectBody, ObjectRow, SealedBytes};
use plinth_protocol::stripe::{Code, Sealing, StripeRef};
use plinth_protocol::{Failure, FailureKind, HybridTime, PgId, RequestId, StripeId};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

pub fn kek() -> Kek {
    Kek { version: 1, key: SecretKey::draw(), stored: None }
}

pub struct Object {
    pub view: ObjectView,
    pub key: DataKey,
    bytes: Vec<u8>,
}

impl Object {
    pub async fn write(client: &Client, key: &DataKey, bytes: Vec<u8>, compresses: bool, is_known: bool) -> Object {
        let (size, storing) = (bytes.len() as u64, Storing { key: Some(key.clone()), compresses });
        let mut writer = client.write(owner("key"), is_known.then_some(size), storing);
        for piece in bytes.chunks(50_001) {
            writer.write(piece).await.unwrap();
        }
        let body = ObjectBody::new(no_headers(), writer.finish().await.unwrap());
        let row = ObjectRow::new(size, Etag { md5: [0; 16], parts: None }, HybridTime(1), RequestId(1));
        Object { view: ObjectView { row, body: Some(body) }, key: key.clone(), bytes }
    }

    fn body(&mut self) -> &mut ObjectBody {
        self.view.body.as_mut().unwrap()
    }

    pub fn stripes(&self) -> &[StripeRef] {
        self.view.body.as_ref().unwrap().body.stripes()
    }

    /// Reads a range. What comes before an error must be right too.
    pub async fn read(&self, client: &Client, range: Range<usize>) -> Result<(), Failure> {
        let wanted = range.start as u64..range.end as u64;
        let (mut reader, mut at) =
            (client.open(BUCKET, "key", &self.view, wanted, Some(self.key.clone())).cached(), range.start);
        while let Some(piece) = reader.next().await.transpose()? {
            assert!(piece == self.bytes[at..at + piece.len()], "wrong bytes at {at}");
            at += piece.len();
        }
        assert_eq!(at, range.end);
        Ok(())
    }

    pub async fn read_all(&self, client: &Client) -> Result<(), Failure> {
        self.read(client, 0..self.view.row.size_bytes as usize).await
    }

    pub async fn read_ranges(&self, client: &Client) {
        let size = self.bytes.len();
        let mut edges =
            vec![0, 1, FRAME_PAYLOAD_BYTES, COMPRESSED_CHUNK_BYTES + 1, size / 2, size.saturating_sub(1), size];
        edges.retain(|edge| *edge <= size);
        for (start, end) in edges.iter().flat_map(|start| edges.iter().map(move |end| (*start, *end))) {
            self.read(client, start..end.max(start)).await.unwrap();
        }
    }
}

/// Text that shrinks to about a third.
fn text(size: usize) -> Vec<u8> {
    noise(size as u64, size).into_iter().map(|byte| b"abcd"[usize::from(byte % 4)]).collect()
}

#[tokio::test(start_paused = true)]
async fn every_range_of_every_size_reads_back_also_without_two_disks() {
    let cluster = Cluster::new(Shape::default());
    let (client, key) = (cluster.client().await, kek().new_key(1, &Protection::Bucket));
    let mut objects = Vec::new();
    for size in [0, 1, 4096, 4097, FRAME_PAYLOAD_BYTES, FRAME_PAYLOAD_BYTES + 1, 2 * COMPRESSED_CHUNK_BYTES, 1_700_000]
    {
        for (compresses, is_known) in [(false, false), (false, true), (true, false), (true, true)] {
            objects.push(Object::write(&client, &key, text(size), compresses, is_known).await);
        }
    }
    for lost in [&[][..], &[11, 12]] {
        lost.iter().for_each(|node| cluster.kill(*node));
        for object in &objects {
            object.read_ranges(&client).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_disk_and_no_row_has_the_plain_bytes() {
    let cluster = Cluster::new(Shape::default());
    let (client, key) = (cluster.client().await, kek().new_key(1, &Protection::Bucket));
    let mark = noise(1, 16);
    let has_mark = |bytes: &[u8]| bytes.windows(mark.len()).any(|window| window == mark);
    let is_on_disk =
        || cluster.disks.values().any(|disk| disk.fragments().iter().any(|id| has_mark(&disk.frames_of(*id))));
    Object::write(&client, &key, mark.repeat(60_000), false, true).await;
    assert!(!is_on_disk());
    let mut small = Object::write(&client, &key, mark.clone(), false, true).await;
    assert!(matches!(&small.body().body, Body::Sealed(sealed) if !has_mark(&sealed.block)));
    fakes::write(&client, "plain", &mark.repeat(1000), 1000, true).await.unwrap();
    assert!(is_on_disk(), "the search finds what is there");
}

#[tokio::test(start_paused = true)]
async fn a_sample_decides_what_is_compressed() {
    let cluster = Cluster::new(Shape::default());
    let (client, key) = (cluster.client().await, kek().new_key(1, &Protection::Bucket));
    let on_disks = || cluster.disks.values().map(|disk| disk.stored_bytes()).sum::<usize>();
    let mut shrinks = Object::write(&client, &key, text(3_000_000), true, true).await;
    assert!(shrinks.body().compression.is_some() && on_disks() < 2_500_000, "{} of 5,000,000", on_disks());
    let mut random = Object::write(&client, &key, noise(1, 1_000_000), true, true).await;
    assert_eq!(random.body().compression, None);
    // The estimate of its size is far too low.
    let mut mixed = Object::write(&client, &key, [vec![0; 300_000], noise(2, 1_500_000)].concat(), true, true).await;
    let mut zeros = Object::write(&client, &key, vec![0; 1_000_000], true, true).await;
    assert!(mixed.body().compression.is_some() && matches!(zeros.body().body, Body::Sealed(_)));
    for object in [&shrinks, &random, &mixed, &zeros] {
        object.read_ranges(&client).await;
    }
    shrinks.body().compression.as_mut().unwrap().frames.swap(0, 1);
    assert_eq!(shrinks.read_all(&client).await.unwrap_err().kind, FailureKind::Corrupt);
}

/// What a stolen storage node can do to the frames of a fragment, given those of other writes: of the same bytes under the
/// same key, and under another one.
type Forgery = fn(&mut [u8], &[u8], &[u8]);

const FORGERIES: [(&str, Forgery); 6] = [
    ("changed", |own, _, _| own[FRAME_BYTES + 5] ^= 1),
    ("reordered", |own, _, _| own[..2 * FRAME_BYTES].rotate_left(FRAME_BYTES)),
    ("repeated", |own, _, _| own.copy_within(..FRAME_BYTES, FRAME_BYTES)),
    ("cut short", |own, _, _| own[FRAME_BYTES..].fill(0)),
    ("replayed", |own, earlier, _| own.copy_from_slice(earlier)),
    ("of another object", |own, _, other| own.copy_from_slice(other)),
];

#[tokio::test(start_paused = true)]
async fn forged_frames_with_right_checksums_are_rebuilt_or_refused() {
    for (code, (name, forge)) in
        [Code::new(3, 2), Code::new(3, 0)].into_iter().flat_map(|it| FORGERIES.map(|f| (it, f)))
    {
        let cluster = Cluster::new(Shape { code, ..Shape::default() });
        let (client, kek) = (cluster.client().await, kek());
        let mut objects = Vec::new();
        let keys = [kek.new_key(1, &Protection::Bucket), kek.new_key(1, &Protection::Bucket)];
        for key in [&keys[0], &keys[0], &keys[1]] {
            objects.push(Object::write(&client, key, noise(1, 700_000), false, true).await);
        }
        let first = |object: &Object| {
            let fragment = object.stripes()[0].fragment(0);
            (&cluster.disks[&cluster.holder(fragment).unwrap()], fragment)
        };
        let [earlier, other] = [&objects[1], &objects[2]].map(first).map(|(disk, id)| disk.frames_of(id));
        let (disk, fragment) = first(&objects[0]);
        disk.forge_frames(fragment, |own| forge(own, &earlier, &other));
        let read = objects[0].read_all(&client).await.map_err(|failure| failure.kind);
        assert_eq!(read, if code.m > 0 { Ok(()) } else { Err(FailureKind::Corrupt) }, "{name}");
        assert_eq!(client.counters().seals_broken, 1, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn rot_in_sealed_frames_counts_as_damage_and_not_as_a_forgery() {
    // The second disk has a fragment that the first one's is rebuilt from.
    for rotten in 1..=2 {
        let cluster = Cluster::new(Shape::default());
        let client = cluster.client().await;
        let object =
            Object::write(&client, &kek().new_key(1, &Protection::Bucket), noise(1, 700_000), false, true).await;
        for index in 0..rotten {
            let disk = cluster.holder(object.stripes()[0].fragment(index)).unwrap();
            cluster.disks[&disk].rotten.store(true, Relaxed);
        }
        object.read_all(&client).await.unwrap();
        let counters = client.counters();
        assert!(counters.fragments_corrupt >= u64::from(rotten) && counters.seals_broken == 0, "{counters:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_row_opens_only_with_its_own_stripes_in_their_order() {
    let cluster = Cluster::new(Shape::default());
    let (client, kek) = (cluster.client().await, kek());
    let (key, other) = (kek.new_key(1, &Protection::Bucket), kek.new_key(1, &Protection::Bucket));
    let foreign = Object::write(&client, &other, noise(2, 2_000_000), false, true).await.stripes().to_vec();
    type Change<'a> = &'a dyn Fn(&mut Vec<StripeRef>);
    let changes: [Change<'_>; 4] = [
        &|stripes| stripes.swap(0, 1),
        &|stripes| stripes.truncate(2),
        &|stripes| stripes[1] = foreign[1].clone(),
        &|stripes| stripes[0].sealing = None,
    ];
    for change in changes {
        let mut object = Object::write(&client, &key, noise(1, 2_000_000), false, true).await;
        let Body::Stripes(stripes) = &mut object.body().body else { panic!("it has stripes") };
        change(stripes);
        assert_eq!(object.read_all(&client).await.unwrap_err().kind, FailureKind::Corrupt);
    }
    let mut small = Object::write(&client, &key, noise(1, 100), false, true).await;
    let Body::Sealed(sealed) = small.body().body.clone() else { panic!("it is sealed in its row") };
    assert!(key.open_row(Some(1), &sealed).is_err() && other.open_row(None, &sealed).is_err());
    let cut = SealedBytes { block: sealed.block.slice(1..), ..sealed };
    for body in [Body::Sealed(cut), Body::Inline(noise(1, 100).into())] {
        small.body().body = body;
        assert_eq!(small.read_all(&client).await.unwrap_err().kind, FailureKind::Corrupt);
    }
}

#[test]
fn an_envelope_opens_only_with_its_kek_context_and_customer() {
    let (kek, next) = (kek(), Kek { version: 2, ..kek() });
    let choice = KmsChoice { key_id: "a".into(), context: "{}".into(), bucket_key: false };
    let envelope = kek.new_key(1, &Protection::Kms(choice.clone())).envelope().clone();
    assert!(kek.open(&envelope, None).is_ok() && next.open(&envelope, None).is_err());
    let others = [
        KmsChoice { key_id: "a{".into(), context: "}".into(), ..choice },
        KmsChoice { context: String::new(), ..choice },
    ];
    for kms in others.map(|other| Some(Box::new(other))).into_iter().chain([None]) {
        assert!(kek.open(&Envelope { kms, ..envelope.clone() }, None).is_err());
    }

    let [own, other] = [0, 1].map(|byte| CustomerKey::new(&[byte; 32]).unwrap());
    let key = kek.new_key(1, &Protection::Customer(own.clone()));
    let (sum, sealed) = (Bytes::from_static(b"1234"), key.seal_checksum(Bytes::from_static(b"1234")));
    let moved = next.rewrap(&kek, key.envelope(), None).unwrap();
    assert!(next.open(&moved, None).is_err() && next.open(&moved, Some(&other)).is_err());
    assert_eq!(next.open(&moved, Some(&own)).unwrap().open_checksum(&sealed).unwrap(), sum);
    // Whoever has the KEK and takes the check out of the row still lacks a key.
    assert!(next.open(&Envelope { customer: None, ..moved }, None).unwrap().open_checksum(&sealed).is_err());
    assert!(key.etag([1; 16]) != [1; 16] && key.etag([1; 16]) == key.etag([1; 16]));
}

#[test]
fn the_blocks_of_the_golden_file_open() {
    let golden = |name: &str| -> Vec<u8> {
        let mut lines = include_str!("../../../tests/format/sealed_blocks.hex").lines();
        let digits = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
        plinth_tests::from_hex(digits)
    };
    let counted = |from: u8| Vec::from_iter(from..from + 32);
    let kek = Kek { key: SecretKey::new(&counted(0)).unwrap(), ..kek() };
    let wrapped = |name| golden(name).try_into().unwrap();
    let plain = Envelope { kek: 1, wrapped: wrapped("dek"), key: 77, kms: None, customer: None, hides_digests: false };
    let kms = Some(Box::new(KmsChoice { key_id: "id".into(), context: "{}".into(), bucket_key: false }));
    let key = kek.open(&Envelope { wrapped: wrapped("dek-of-kms"), kms, ..plain }, None).unwrap();
    assert_eq!(key.open_row(Some(3), &SealedBytes { key: 77, block: golden("row").into() }).unwrap(), "a row");

    let stripe = StripeRef {
        stripe: StripeId(1),
        pg: PgId(0),
        generation: 1,
        code: Code::new(1, 0),
        payload_bytes: 7,
        fragment_payload_bytes: 7,
        missing: None,
        plain_bytes: None,
        sealing: Some(Sealing { algorithm: 1, key: 77, id: 1000 }),
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    let mut frame = [&golden("frame")[..7], &[0; 4045], &golden("frame")[7..], &[0; 16]].concat();
    write_trailer(&mut frame, stripe.fragment(0), 0);
    let opened = decode_stripe(&stripe, &[(0, frame.into())].into(), Some(&key), (Some(3), 65_492));
    assert_eq!(opened.unwrap(), b"a frame");

    let envelope = Envelope { customer: golden("customer-check").try_into().ok(), hides_digests: true, ..plain };
    let key = kek.open(&envelope, CustomerKey::new(&counted(64)).as_ref()).unwrap();
    assert_eq!(key.open_checksum(&golden("checksum-of-customer").into()).unwrap(), "1234");
    assert_eq!(key.etag([1; 16])[..], golden("etag-of-customer"));
}
