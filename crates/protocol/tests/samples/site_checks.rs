//! Samples of what feature level 20 adds to pairs of sites.

use super::Samples;
use super::iam::shown;
use super::sites::POSITION;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::bucket::lifecycle::LifecycleCursor;
use plinth_protocol::keys::erasure::{ErasureRow, StartErasure};
use plinth_protocol::meta::{Command, IamCommand, JobChange, JobCommand, JobRow, Outcome, ReportJob};
use plinth_protocol::object::{Etag, ObjectRow};
use plinth_protocol::replication::*;
use plinth_protocol::site::Position;
use plinth_protocol::site::calls::*;
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::keys::*;
use plinth_protocol::site::rewind::{MoveMark, Rewind};
use plinth_protocol::site::state::*;
use plinth_protocol::{BucketId, HybridTime, RequestId, VersionId};

const WHEN: &str = "with checks of keys";
const BUCKET: BucketId = BucketId(0xb0);
const VERSION: VersionId = VersionId(9);
const TIME: HybridTime = HybridTime(300 << 16);

fn gap() -> Gap {
    Gap::counted(GapKind::Removed, "b", 2, "why")
}

pub fn samples(samples: &mut Samples) {
    buckets(samples);
    erasures(samples);
    let follow = keys(samples);
    state(samples);
    calls(samples, follow);
}

fn buckets(samples: &mut Samples) {
    let twin = shown(samples, Twin { pair_id: BUCKET, peer_id: Some(BucketId(0xb1)), is_compared: true });
    samples.choice([ReplicationChange::Twin(twin), ReplicationChange::NewTwin(twin)]);
    samples.grown(WHEN, BucketRules { twin: Some(twin), ..BucketRules::default() });
    samples.grown(WHEN, Resync { all_for_site: true, own_only: true, ..Resync::default() });
    let replica = Replica::parse("1,9,19660800,north,8,,,").unwrap();
    samples.grown(WHEN, Replica { is_from_outside: true, ..replica });
    samples.numbered(&Lane::ALL[8..15]);
    let count = LaneCount { versions: 2, bytes: 9, since: Some(TIME) };
    let lanes = SiteLanes {
        unchecked: count,
        doubted: count,
        surplus: count,
        erased: count,
        abandoned: count,
        stricter: count,
        hidden: count,
        surplus_at: Some(TIME),
        bases: None,
    };
    let name = CopyQueueName { bucket: BUCKET, destination: Destination { target: "t".into(), bucket: "b".into() } };
    let of = Replication {
        bucket: "b".into(),
        account: "a".into(),
        role: String::new(),
        rules: Vec::new(),
        is_checked: true,
    };
    let site = Some(shown(samples, lanes));
    samples.grown(WHEN, CopyQueue { site, ..CopyQueue::new(name, &of) });
}

fn erasures(samples: &mut Samples) {
    let until = Some(TIME);
    samples.grown(
        WHEN,
        StartErasure {
            buckets: vec![BUCKET],
            selectors: Vec::new(),
            reason: "r".into(),
            found: Vec::new(),
            until,
            tables: Vec::new(),
        },
    );
    let row = ErasureRow {
        id: 1,
        account: "a".into(),
        buckets: Vec::new(),
        selectors: Vec::new(),
        ordered: JobChange { by: "an".into(), at: TIME, reason: "r".into() },
        place: Default::default(),
        findings: Default::default(),
        deleted: None,
        leases_end_ms: None,
        done: None,
        restored_from: None,
        counts: Vec::new(),
        approved_by: None,
        until,
    };
    samples.grown(WHEN, row);
}

fn keys(samples: &mut Samples) -> FollowKey {
    let latest = shown(samples, LatestVersion { version: VERSION, time: TIME, marker: true });
    let state = shown(samples, KeyState { seen: Some(VersionId(8)), latest: Some(latest), is_erased: true });
    let follow = shown(samples, FollowKey { deleted: Some(VersionId(7)), state: Some(state), is_listed: true });
    let key = "k".to_owned();
    let entry = CopyEntry {
        key,
        version: VERSION,
        size_bytes: 0,
        generation: 0,
        tries: 0,
        reason: None,
        from: None,
        queued: Some(TIME),
    };
    samples.choice([
        KeyAction::Doubt,
        KeyAction::Forget((Lane::Unchecked, entry)),
        KeyAction::Follow(follow.clone()),
        KeyAction::Resend(VERSION),
        KeyAction::Restate(VERSION),
        KeyAction::NoteStricter(VERSION),
        KeyAction::Accept(TIME),
        KeyAction::Hide((VERSION, TIME)),
    ]);
    let steps = vec![shown(samples, KeyStep { key: "k".into(), action: KeyAction::Doubt })];
    let settle = shown(samples, SettleKeys { bucket: BUCKET, steps });
    samples.families([Command::Job(JobCommand::SettleKeys(settle)), Command::Iam(IamCommand::StartFullDrill)]);
    samples.numbered(KeyResult::ALL);
    samples.choice([Outcome::Settled(vec![KeyResult::Lacks])]);
    follow
}

fn state(samples: &mut Samples) {
    samples.grown(WHEN, Position { until_ms: Some(400), ..POSITION });
    samples.grown(WHEN, gap());
    samples.grown(WHEN, SiteProgress { accounts: vec!["a".into()], ..SiteProgress::default() });
    samples.grown("with stopped writes", SiteProgress { are_writes_stopped: true, ..SiteProgress::default() });
    samples.grown("with a partial result", ReportJob { is_partial: true, ..super::jobs::report() });
    samples.grown("with a partial result", JobRow { is_partial: true, ..super::jobs::job() });
    let removal = Destruction::Removal((2, TIME));
    samples.choice([removal.clone()]);
    let change = WaitingChange { until: Some(TIME), ..WaitingChange::new(BUCKET, "b", removal) };
    samples.grown(WHEN, change.clone());
    let contents = DrillContents {
        different_current: 1,
        read_versions: 2,
        read_bytes: 3,
        unreadable: 4,
        different_bytes: 5,
        lost_stripes: 6,
        surplus_here: 7,
    };
    let contents = Some(shown(samples, contents));
    samples.grown(WHEN, Drill { reads_all: true, contents, ..Drill::default() });
    samples.grown(WHEN, SiteState { own_gaps: vec![gap()], ..SiteState::default() });
    samples.choice([SiteReport::Own((vec![gap()], vec![change]))]);
}

fn calls(samples: &mut Samples, follow: FollowKey) {
    let greeting = Greeting {
        profile: None,
        position: POSITION,
        accepted: 1,
        paired_s: 5,
        peer_paired_s: None,
        checks_keys: true,
        claim_ms: Some(9),
    };
    samples.grown(WHEN, greeting);
    let bucket = BucketCopy {
        bucket: BUCKET,
        name: "b".into(),
        location: None,
        lock: None,
        documents: Vec::new(),
        notifications: None,
        sender_id: Some(BucketId(0xb1)),
        compared_with: Some(BucketId(0xb2)),
    };
    samples.grown(WHEN, bucket);
    samples.grown(WHEN, CopyTaken { own_ids: vec![(BUCKET, BucketId(0xb2))], ..CopyTaken::default() });
    let row = ObjectRow::new(1, Etag { md5: [1; 16], parts: None }, TIME, RequestId(6));
    let row = ObjectRow { tags: vec![("k".into(), "v".into())], ..row };
    let facts = VersionFacts { is_queued: true, ..VersionFacts::of("k", &row) };
    samples.grown(WHEN, facts.clone());
    samples.record([CurrentPage { objects: vec![facts], more: true }]);
    let doubted = vec![("b".into(), vec!["k".into()])];
    samples.record([Backlog { gaps: vec![gap()], doubted, resyncing: vec!["b".into()], wants_copy: true }]);
    let piece = shown(samples, Piece { key: "k".into(), version: VERSION, index: 1 });
    samples.choice([
        SiteCall::Latest(("b".into(), vec!["k".into()])),
        SiteCall::Follow(("b".into(), vec![("k".into(), follow)])),
        SiteCall::Current(("b".into(), "k".into())),
        SiteCall::Backlog,
        SiteCall::Digests(("b".into(), vec![piece])),
        SiteCall::LostStripes,
    ]);
}

/// Adds what feature level 22 has added for returning sites.
pub fn add_rewinds(samples: &mut Samples) {
    const WHEN: &str = "with rewinds";
    samples.numbered(Rewind::ALL);
    samples.numbered(&Lane::ALL[15..]);
    samples.grown(
        WHEN,
        BucketRules { rewind: Some(Rewind::Waiting), earlier_twin: Some(BUCKET), ..BucketRules::default() },
    );
    let step = shown(samples, MoveMark { from: Some(Rewind::Asking), to: Some(Rewind::Rewinding) });
    samples.choice([ReplicationChange::Mark(step)]);
    samples.choice([KeyAction::RemoveMarker(VERSION), KeyAction::StoreBase((VERSION, TIME))]);
    let bases = Some(LaneCount { versions: 2, bytes: 0, since: Some(TIME) });
    samples.grown(WHEN, SiteLanes { bases, ..SiteLanes::default() });
    let lines = vec!["b: why".to_owned()];
    let tables = DrillTables { checked: 3, broken: 1, unchecked: 2, broken_in: lines.clone(), unchecked_in: lines };
    let tables = Some(shown(samples, tables));
    samples.grown(WHEN, Drill { tables, ..Drill::default() });
    samples.grown(WHEN, SiteState { last_inherited: Some(2), ..SiteState::default() });
    samples.grown("with warehouses", LifecycleCursor { warehouses: Some(vec!["b".into()]), ..Default::default() });
}
