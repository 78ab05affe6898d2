//! Samples of feature level 19: restored controls, watched grants, and the warnings that outlast a restart.

use super::object::{BUCKET, REQUEST, TIME, headers, key, object_acl};
use super::{Samples, encryption, jobs, queries};
use plinth_protocol::access::*;
use plinth_protocol::audit::*;
use plinth_protocol::backup::archive::{ArchiveCommand, GrantLimits};
use plinth_protocol::bucket::snapshots::{Moment, RecoverKeys, RecoveryCounts};
use plinth_protocol::events::QueueChange;
use plinth_protocol::keys::destruction::Destructions;
use plinth_protocol::keys::erasure::*;
use plinth_protocol::meta::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::{ClusterId, GroupId, NodeId, StripeId, WriterId};

const LEVEL: &str = "level 19";

fn of_guards(samples: &mut Samples, erasure: &ErasureRow) {
    let (found, selector) = (Matches { versions: 3, uploads: 1, is_partial: true }, erasure.selectors[0].clone());
    let counts = EntryCounts { found, deleted: Matches { versions: 2, ..found }, has_kept: true };
    samples.record([found]);
    samples.record([counts]);
    samples.grown("counted", ErasureRow { counts: vec![counts], approved_by: Some("binh".into()), ..erasure.clone() });
    samples.grown(
        LEVEL,
        StartErasure {
            buckets: vec![BUCKET],
            selectors: vec![selector.clone()],
            reason: "request".into(),
            found: vec![found],
            until: None,
            tables: Vec::new(),
        },
    );
    samples.choice([Query::Matches((BUCKET, selector.clone()))]);
    samples.choice([Reply::Matches(found)]);
    let (moment, erased) = (Moment { bucket: BUCKET, at: TIME, reach: None }, vec![(selector, TIME)]);
    let (prefix, after, began, from) = Default::default();
    samples.grown(LEVEL, RecoverKeys { moment, prefix, after, began, is_dry_run: false, from, erased });
    samples.grown(LEVEL, RecoveryCounts { erased: Some(2), ..Default::default() });
    samples.grown(LEVEL, Security { is_strict: true, unapproved: vec!["chi".into()], ..Security::NONE });
    let ([statement, by, reason], findings) = (["erase", "an", "request"].map(String::from), Some("3".into()));
    samples.grown(
        LEVEL,
        Proposal { id: 1, statement, by, reason, ends: TIME, state: ProposalState::Open, decided_by: None, findings },
    );
    let (name, role) = ("chi".into(), OperatorRole::SecurityOfficer);
    let officer = OperatorRow { name, role, key: [7; 32], ends_ms: 300, needs_login: false, is_revoked: false };
    samples.families::<Command>([AccessCommand::RecoverOfficer(officer).into()]);
}

fn of_trail(samples: &mut Samples) {
    let stream = || String::from("group-0");
    let flaw = TrailFlaw { stream: stream(), first: 3, last: 5, is_acknowledged: true };
    let (url, accounts) = ("https://console".into(), vec![("mai".into(), "ldap".into())]);
    let console = ConsoleRow {
        is_encrypted: None,
        url,
        accounts,
        unlisted: 2,
        operator: "console".into(),
        reported_ms: 300,
        ended_links: Vec::new(),
    };
    samples.record([flaw.clone()]);
    samples.record([console.clone()]);
    samples.grown("flawed", Security { flaws: vec![flaw.clone()], ..Security::NONE });
    let ended_links = vec![(200, String::from("nam"))];
    samples.grown("ended links", ConsoleRow { ended_links: ended_links.clone(), ..console.clone() });
    samples.grown("ended links", Security { ended_links, ..Security::NONE });
    samples.grown(LEVEL, AccessState { consoles: vec![console.clone()], ..Default::default() });
    samples.grown(LEVEL, StreamRow { archived_hash: Some([3; 32]), ..Default::default() });
    samples.choice([Query::BucketById(BUCKET)]);
    samples.choice([AuditRequest::NoteExport("csv".into()), AuditRequest::NoteSearch("limit 9".into())]);
    samples.families::<Command>([
        AuditCommand::NoteChecked((stream(), Head { number: 5, hash: [3; 32] })).into(),
        AuditCommand::NoteFlaw(flaw).into(),
        AccessCommand::AcknowledgeFlaws("a lost drive".into()).into(),
        AccessCommand::ReportConsole(console).into(),
    ]);
}

fn of_copies(samples: &mut Samples) {
    let replace = ReplaceMetadata {
        bucket: BUCKET,
        key: key(),
        request: REQUEST,
        stripe: StripeId::new(WriterId(5), 300, 0),
        envelope: encryption::envelope(),
        expectation: Some(Expectation { kind: ExpectationKind::Present, etag: None }),
        headers: headers(),
        acl: object_acl(),
        tags: vec![("team".into(), "tax".into())],
        class: StorageClass::InfrequentAccess,
    };
    samples.record([replace.clone()]);
    samples.families::<Command>([ObjectCommand::ReplaceMetadata(replace).into()]);
}

pub fn samples(samples: &mut Samples) {
    let controls = [Control::Roles, Control::Profile(3), Control::Shred("lake".into()), Control::Veto("court".into())];
    let restore = RestoreRow {
        id: 0x1d,
        source: ClusterId(0x50),
        source_name: "hanoi".into(),
        subject: "the cluster".into(),
        at: TIME,
        began: TIME,
        ended: None,
        succeeds: None,
        erased_until: Some(TIME),
        unsettled: controls.to_vec(),
        joint: None,
        directory: None,
        is_opened: false,
        is_announcement: false,
    };
    let erasure = ErasureRow {
        id: 1,
        account: "tax".into(),
        buckets: vec![ErasedBucket { bucket: BUCKET, name: "lake".into(), keks_below: 2, rotation_due_ms: 300 }],
        selectors: vec![Selector { key: "a/".into(), is_prefix: true }],
        ordered: JobChange { by: "an".into(), at: TIME, reason: "request".into() },
        place: Default::default(),
        findings: Default::default(),
        deleted: None,
        leases_end_ms: None,
        done: None,
        restored_from: Some("cluster-50".into()),
        counts: Vec::new(),
        approved_by: None,
        until: None,
    };
    of_guards(samples, &erasure);
    of_trail(samples);
    samples.choice(controls);
    samples.numbered(&RemnantKind::ALL[..8]);
    samples.numbered(plinth_protocol::object::ChecksumAlgorithm::ALL);
    samples.numbered(&StorageClass::ALL);
    samples.grown(LEVEL, restore.clone());
    samples.grown(LEVEL, erasure.clone());
    samples.grown(LEVEL, GrantLimits { is_hold_chosen: true, ..GrantLimits::DEFAULT });
    samples.grown(LEVEL, Destructions { copied: Some(TIME), ..Default::default() });
    samples.grown(LEVEL, ReportJob { failure: Some("no leader".into()), ..jobs::report() });
    samples.grown(
        LEVEL,
        ShardStat { wrong_index: Some(GroupId(3)), incomplete_snapshots: vec![BUCKET], ..queries::shard_stat() },
    );
    samples.choice([QueueChange::ReplayAfter((TIME, vec![GroupId(1)]))]);
    samples.choice([Query::UnsharedObject(ObjectQuery { bucket: BUCKET, key: "a".into(), body: true, version: None })]);
    samples.families::<Command>([
        BucketCommand::PauseAttempt(BucketAttempt { bucket: BUCKET, attempt: 300 }).into(),
        JobCommand::DistrustIndex.into(),
        JobCommand::RebuildIndex.into(),
        ArchiveCommand::DropAgent((NodeId(7), 300)).into(),
        ImportCommand::ImportErasure(Box::new(erasure)).into(),
        ImportCommand::ImportRestore(restore).into(),
        ImportCommand::SettleRestore((0x1d, "a test cluster".into())).into(),
    ]);
    of_copies(samples);
}
