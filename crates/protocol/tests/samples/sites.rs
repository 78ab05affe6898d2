//! Samples of pairs of sites.

use super::Samples;
use super::iam::shown;
use bytes::Bytes;
use plinth_protocol::bucket::{BucketDocument, DocumentKind, DocumentName};
use plinth_protocol::events::Notifications;
use plinth_protocol::iam::{AccountRow, DirectoryChange, DirectoryEpoch, Edit, Entity, EntityKind};
use plinth_protocol::keys::erasure::Selector;
use plinth_protocol::meta::{Command, FollowAccount, IamCommand, Query, Reply};
use plinth_protocol::object::Etag;
use plinth_protocol::object::lock::{DefaultRetention, LegalHold, LockRule, ObjectLock, RetentionMode};
use plinth_protocol::replication::{CopyEnd, ReplicationChange, SiteBucket};
use plinth_protocol::site::calls::*;
use plinth_protocol::site::gaps::Gap;
use plinth_protocol::site::state::*;
use plinth_protocol::site::*;
use plinth_protocol::{BucketId, VersionId};

const BUCKET: BucketId = BucketId(0xb0);
pub(super) const POSITION: Position =
    Position { role: SiteRole::Claiming, generation: 8, fence: 7, leaves_gaps: true, until_ms: None };
const STAMP: CopyStamp = CopyStamp { generation: 8, read_ms: 300 };
const LOCK: LockRule =
    LockRule { default: Some(DefaultRetention { mode: RetentionMode::Governance, count: 1, in_years: true }) };

fn site() -> SiteRow {
    SiteRow {
        peer: "south".into(),
        url: "https://south".into(),
        ca_pem: Some("pem".into()),
        place: Some("VN".into()),
        accounts: vec!["a".into()],
        wrapped_secret: Bytes::from_static(b"wrapped!").into(),
        is_home: true,
        position: POSITION,
        paired_s: 5,
    }
}

fn gap() -> Gap {
    Gap { subject: "b".into(), text: "why".into(), is_loss: true, kind: None, count: None }
}

fn progress() -> SiteProgress {
    SiteProgress {
        standby_profile: None,
        complete_ms: Some(300),
        buckets: 2,
        copying: 1,
        pending: 3,
        pending_bytes: 4,
        gaps: vec![gap()],
        error: Some("down".into()),
        accounts: Vec::new(),
        are_writes_stopped: false,
    }
}

fn change() -> WaitingChange {
    WaitingChange { id: 1, is_accepted: true, ..WaitingChange::new(BUCKET, "b", Destruction::Shred(104)) }
}

pub fn samples(samples: &mut Samples) {
    commands(samples);
    state(samples);
    calls(samples);
}

fn commands(samples: &mut Samples) {
    samples.numbered(SiteRole::ALL);
    samples.record([POSITION]);
    samples.record([STAMP]);
    let entity = Entity::Site(shown(samples, site()));
    samples.choice([entity]);
    let join = shown(samples, SiteBucket { is_empty: true, ..site().bucket("b", "a") });
    samples.choice([ReplicationChange::Join(join), ReplicationChange::Leave]);
    samples.choice([CopyEnd::Kept, CopyEnd::Discarded]);
    let moved = shown(samples, MoveSite { from: POSITION, to: POSITION.with(SiteRole::Standby) });
    let (seen, edits) = (DirectoryEpoch { history: 1, number: 2 }, vec![Edit::Remove((EntityKind::Key, "ID".into()))]);
    let change = DirectoryChange { account: "a".into(), seen, edits, has_priority: false };
    let all = [
        IamCommand::PairSite(Box::new(site())),
        IamCommand::UnpairSite,
        IamCommand::MoveSite(moved.clone()),
        IamCommand::FollowSite(moved),
        IamCommand::FollowAccount(shown(samples, FollowAccount { copy: STAMP, change })),
        IamCommand::ReportSite(Box::new(SiteReport::Met(5))),
        IamCommand::AcceptChange(1),
        IamCommand::StartDrill,
    ];
    samples.families(all.map(Command::Iam));
}

fn state(samples: &mut Samples) {
    samples.record([gap()]);
    samples.choice([
        Destruction::Expiry(Bytes::from_static(b"rules")),
        Destruction::Lock(LOCK),
        Destruction::Deletion,
        Destruction::Erasure((1, vec![Selector { key: "k".into(), is_prefix: true }])),
        Destruction::Shred(104),
    ]);
    let drill = Drill {
        started_ms: 300,
        ended_ms: Some(400),
        buckets: 1,
        versions: 2,
        waiting: 3,
        given_up: 4,
        missing: 5,
        different: 6,
        settings: 7,
        faulty: vec!["b".into()],
        ..Drill::default()
    };
    let state = SiteState {
        progress: shown(samples, progress()),
        heard_ms: 300,
        copy: STAMP,
        changes: vec![shown(samples, change())],
        last_change: 1,
        accepted: 1,
        unsent: vec!["b/k".into()],
        unsent_count: 1,
        drill: Some(shown(samples, drill.clone())),
        peer_paired_s: Some(5),
        own_gaps: Vec::new(),
        last_inherited: None,
    };
    let view = SiteView { site: Some(site()), state: shown(samples, state) };
    samples.record([view.clone()]);
    samples.choice([Query::Site(true)]);
    samples.choice([Reply::Site(Box::new(view))]);
    samples.choice([
        SiteReport::Progress(progress()),
        SiteReport::BeginCopy(STAMP),
        SiteReport::Changes((STAMP, vec![change()])),
        SiteReport::Unsent(vec!["b/k".into()]),
        SiteReport::Drill(drill),
        SiteReport::Met(5),
    ]);
}

fn calls(samples: &mut Samples) {
    let name = DocumentName { kind: DocumentKind::Tags, id: String::new() };
    let bucket = BucketCopy {
        bucket: BUCKET,
        name: "b".into(),
        location: Some("vn".into()),
        lock: Some(LOCK),
        documents: vec![BucketDocument { name, content: Bytes::from_static(b"tags") }],
        notifications: Some(Notifications { bucket: "b".into(), account: "a".into(), rules: Vec::new() }),
        sender_id: None,
        compared_with: None,
    };
    let (entities, buckets) = (vec![Entity::Account(AccountRow::new(300))], vec![shown(samples, bucket)]);
    let accounts = vec![shown(samples, AccountCopy { name: "a".into(), entities, buckets })];
    let copy =
        shown(samples, SiteCopy { position: POSITION, read_ms: 300, accounts, orders: vec![change()], is_trial: true });
    let facts = VersionFacts {
        key: "k".into(),
        version: VersionId(9),
        size_bytes: 1,
        marker: true,
        etag: Some(Etag { md5: [1; 16], parts: None }),
        lock: ObjectLock { legal_hold: Some(LegalHold::On), ..ObjectLock::default() },
        tags: None,
        time: None,
        changed: None,
        is_queued: false,
    };
    let compare = SiteCall::Compare(("b".into(), vec![shown(samples, facts)]));
    samples.choice([SiteCall::Hello((POSITION, progress())), SiteCall::Copy(copy), compare]);
    samples.record([greeting()]);
    samples.record([CopyTaken {
        held: vec![BUCKET],
        gaps: progress().gaps,
        is_partial: true,
        differences: 1,
        own_ids: Vec::new(),
    }]);
    samples.numbered(Likeness::ALL);
}

pub fn greeting() -> Greeting {
    Greeting {
        profile: None,
        position: POSITION,
        accepted: 1,
        paired_s: 5,
        peer_paired_s: Some(6),
        checks_keys: false,
        claim_ms: None,
    }
}
