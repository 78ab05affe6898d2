//! Samples of what feature level 21 adds for packs of small objects.

use super::Samples;
use super::queries::shard_stat;
use bytes::Bytes;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::cluster::pools::{PoolChange, PoolId, Pools};
use plinth_protocol::meta::{Command, DueDelete, JobCommand, Query, Reply, ShardStat};
use plinth_protocol::object::Body;
use plinth_protocol::packs::*;
use plinth_protocol::stripe::{Code, Sealing, StripeRef};
use plinth_protocol::{BucketId, HybridTime, PgId, StripeId, VersionId};

const WHEN: &str = "with packs";
const KEY: &str = "01a3185c5000000102030405060708ff";
const TIME: HybridTime = HybridTime(77 << 16);

fn stripe(id: u128, payload_bytes: u32, sealing: Option<Sealing>) -> StripeRef {
    StripeRef {
        stripe: StripeId(id),
        pg: PgId(3),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: payload_bytes.into(),
        fragment_payload_bytes: payload_bytes,
        missing: None,
        plain_bytes: None,
        sealing,
        pack_offset: None,
        away: None,
        skipped: None,
        is_narrow: false,
    }
}

fn original() -> StripeRef {
    stripe(5, 10_000, Some(Sealing { algorithm: 1, key: 6, id: 7 }))
}

fn entry() -> PackEntry {
    PackEntry { pack: KEY.into(), entry: 2 }
}

fn member() -> Member {
    let hint = vec![stripe(8, 50_000, None)];
    Member { at: entry(), offset: 900, original: original(), digest: [9; 16], pool: PoolId(1), hint, hint_offset: 4 }
}

fn facts() -> PackFacts {
    PackFacts {
        bucket: BucketId(11),
        home: BucketId(12),
        first_key: "ảnh/1".into(),
        last_key: "ảnh/9".into(),
        pool: PoolId(1),
        entries: 3,
        table_bytes: 900,
        table_digest: [13; 16],
    }
}

pub fn samples(samples: &mut Samples) {
    let release = member().release();
    let switched = Switched { stripe: StripeId(8), since: TIME };
    let row = PackRow {
        facts: facts(),
        created: TIME,
        released: Bytes::from_static(&[4]),
        released_bytes: 10_028,
        first_release: Some(TIME),
        switched: Some(switched),
    };
    let view = PackView { key: KEY.into(), row: row.clone(), stripes: member().hint };
    samples.record([entry()]);
    samples.choice([Place::Stripe(StripeId(5)), Place::Entry(entry())]);
    samples.record([member()]);
    samples.choice([Body::Packed(Box::new(member()))]);
    samples.record([release.clone()]);
    samples.record([facts()]);
    samples.record([switched]);
    samples.record([row]);
    samples.record([view.clone()]);
    let row = Bytes::from_static(b"row");
    let stripes = Vec::new();
    samples.grown(
        WHEN,
        DueDelete { row, at: TIME, stripes, copies: None, condemned: None, is_in_use: false, release: Some(release) },
    );
    table(samples);
    commands(samples, switched);
    queries(samples, view);
    counts(samples);
}

fn table(samples: &mut Samples) {
    let entry = TableEntry {
        key: "ảnh/1".into(),
        id: Some(VersionId(14)),
        place: Place::Stripe(StripeId(5)),
        original: original(),
        digest: [9; 16],
        envelope: super::encryption::envelope(),
        kek: Some(0),
        is_compressed: true,
        made: Some(15),
    };
    let keks = vec![super::encryption::kek_version()];
    let table = PackTable { bucket: BucketId(11), home: BucketId(12), keks, entries: vec![entry.clone()] };
    samples.record([entry]);
    let same = table.clone();
    let reads_back = move |head: &[u8]| PackTable::from_head(head) == Ok((same.clone(), head.len() as u64));
    samples.checked("the head of a pack", table.to_head(), reads_back);
    samples.record([table]);
}

fn commands(samples: &mut Samples, switched: Switched) {
    let create = CreatePack { key: KEY.into(), facts: facts(), body: Body::Stripes(member().hint) };
    let one = SwitchMember {
        key: "ảnh/1".into(),
        id: Some(VersionId(14)),
        place: Place::Stripe(StripeId(5)),
        entry: 2,
        offset: 900,
        bytes: 10_028,
        digest: [9; 16],
    };
    let switch = SwitchToPack {
        pack: KEY.into(),
        bucket: BucketId(11),
        home: BucketId(12),
        pool: PoolId(1),
        stripes: member().hint,
        members: vec![one.clone()],
    };
    samples.record([create.clone()]);
    samples.record([one]);
    samples.record([switch.clone()]);
    samples.choice([
        PackCommand::Create(Box::new(create)),
        PackCommand::Switch(Box::new(switch)),
        PackCommand::NoteSwitched((KEY.into(), switched)),
        PackCommand::Release(vec![member().release()]),
        PackCommand::Count,
    ]);
    samples.families([Command::Job(JobCommand::Pack(PackCommand::Count))]);
    samples.choice([PoolChange::StartDailyPacking, PoolChange::StopDailyPacking]);
    samples.grown(WHEN, Pools { packs_daily: true, ..Pools::NONE });
}

fn queries(samples: &mut Samples, view: PackView) {
    let position = BodyPosition { key: "ảnh/1".into(), after: Some(VersionId::NULL) };
    let packs = PacksQuery { from: KEY.into(), limit: 64 };
    let packs_page = PacksPage { next: Some(view.next_key()), packs: vec![view], retention_ms: 900_000 };
    let selection = SmallSelection::Members((KEY.into(), "ảnh/9".into()));
    let small = SmallQuery { bucket: BucketId(11), home: BucketId(12), from: position.clone(), selection };
    let object = SmallObject { key: "ảnh/1".into(), id: Some(VersionId(14)), body: Body::Stripes(vec![original()]) };
    let page = SmallPage { objects: vec![object.clone()], next: Some(position.clone()), home: BucketId(12), passed: 3 };
    samples.record([position.clone()]);
    samples.record([packs.clone()]);
    samples.record([packs_page.clone()]);
    samples.choice([SmallSelection::Packable(TIME), small.selection.clone(), SmallSelection::Any("z".into())]);
    samples.record([small.clone()]);
    samples.record([object]);
    samples.record([page.clone()]);
    samples.choice([Query::Packs(packs), Query::SmallObjects(small)]);
    samples.choice([Reply::Packs(packs_page), Reply::SmallObjects(page)]);
    let room = PoolRoom { pool: PoolId(2), reserve_bytes: 7, allowed_bytes: 8, is_given_up: true };
    samples.record([room.clone()]);
    samples.record([PackCursor {
        is_requested: true,
        rewrites_all: true,
        only: Some(BucketId(11)),
        since: Some(TIME),
        packs_from: KEY.into(),
        has_caught_up: true,
        bucket_scan: BucketScanCursor::default(),
        position,
        has_searched: true,
        is_waiting: true,
        copied: 1,
        switched: 2,
        rewritten: 3,
        left: 4,
        obstacle: Some("lost".into()),
        began_ms: 5,
        rooms: vec![room],
        short_since_ms: Some(6),
        postponed: Some((KEY.into(), PoolId::DEFAULT)),
    }]);
}

fn counts(samples: &mut Samples) {
    let tally = Tally { count: 1, bytes: 2, disk_bytes: 3 };
    let counts = PackCounts {
        since: TIME,
        is_complete: true,
        unpacked: tally,
        freeable_bytes: 4,
        members: tally,
        packs: tally,
        released_bytes: 5,
        unswitched: 6,
    };
    samples.record([tally]);
    samples.record([counts]);
    samples.grown(WHEN, ShardStat { packs: Some(counts), ..shard_stat() });
}
