//! Samples of level 18: labels, shares, open data, usage and erasures.

use super::Samples;
use super::iam::shown;
use plinth_protocol::iam::Entity;
use plinth_protocol::keys::erasure::*;
use plinth_protocol::meta::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::sharing::*;
use plinth_protocol::usage::*;
use plinth_protocol::{BucketId, HybridTime, VersionId};

const BUCKET: BucketId = BucketId(0xb0);

pub fn samples(samples: &mut Samples) {
    entities(samples);
    usage(samples);
    erasures(samples);
}

fn entities(samples: &mut Samples) {
    let label = BucketLabel {
        bucket: BUCKET,
        class: DataClass::Core,
        agency: "Thuế".into(),
        is_personal: true,
        places: vec!["VN".into()],
    };
    let [id, bucket_name, prefix, receiver, purpose, legal_basis] =
        ["sh-1", "lake", "a/", "tax", "checks", "law"].map(String::from);
    let share = Share {
        id,
        bucket: BUCKET,
        bucket_name,
        prefix,
        receiver,
        purpose,
        legal_basis,
        created_ms: 1,
        until_ms: 300,
        ended_ms: Some(2),
    };
    let [bucket_name, title, description, licence, publisher, endpoint] =
        ["rain", "Rain", "By day", "https://a.example/by", "Office", "https://s3.example"].map(String::from);
    let publication = Publication {
        bucket: BucketId(0xb1),
        bucket_name,
        source: BUCKET,
        title,
        description,
        licence,
        publisher,
        endpoint,
        issued_ms: 300,
    };
    let all = [
        Entity::Label(shown(samples, label)),
        Entity::Share(shown(samples, share)),
        Entity::Publication(shown(samples, publication)),
    ];
    samples.choice(all);
    samples.numbered(DataClass::ALL);
}

fn usage(samples: &mut Samples) {
    let class = StorageClass::InfrequentAccess;
    let key = shown(samples, UsageKey { account: "tax".into(), bucket: "lake".into(), class });
    let usage = shown(samples, Usage { reads: 1, writes: 2, bytes_in: 300, bytes_out: 1 << 34, byte_ms: 1 << 70 });
    let line = shown(samples, TrafficLine { hour: 499_000, key: key.clone(), share: Some("176/b/sh-1".into()), usage });
    let report = shown(samples, TrafficReport { stream: 7 << 64, number: 300, lines: vec![line] });
    let row = shown(samples, UsageRow { key: key.clone(), hours: [(23, usage)].into() });
    let page = shown(samples, UsagePage { rows: vec![row], more: true });
    let (account, after) = (Some("tax".into()), Some(key.clone()));
    let query = shown(samples, UsageQuery { from_hour: 300, to_hour: 301, account, after, is_hourly: true });
    let used = shown(samples, ShareUse { requests: 3, bytes: 300, last_hour: Some(499_000) });
    let part = shown(samples, ClassBytes { bucket: BUCKET, class, bytes: u64::MAX });
    samples.family::<UsageCommand>();
    samples.families(
        [UsageCommand::ReportTraffic(report), UsageCommand::SampleStorage(vec![(key.clone(), 300)])]
            .map(Command::Usage),
    );
    samples.choice([
        Query::Usage(query),
        Query::StoredKeys(Some(key.clone())),
        Query::ShareUses(vec!["176/b/sh-1".into()]),
        Query::ClassBytes,
    ]);
    samples.choice([
        Reply::Usage(page),
        Reply::StoredKeys(vec![key]),
        Reply::ShareUses(vec![used]),
        Reply::ClassBytes(vec![part]),
    ]);
}

fn erasures(samples: &mut Samples) {
    let at = HybridTime::from_millis(300);
    let ordered = JobChange { by: "an".into(), at, reason: "request".into() };
    let selectors = vec![shown(samples, Selector { key: "a/".into(), is_prefix: true })];
    let start = shown(
        samples,
        StartErasure {
            buckets: vec![BUCKET],
            selectors: selectors.clone(),
            reason: "request".into(),
            found: Vec::new(),
            until: None,
            tables: Vec::new(),
        },
    );
    let remnant = Remnant::new(RemnantKind::Backup, "vault", "old backups");
    samples.record([Remnant { confirmed: Some(ordered.clone()), ..remnant.clone() }]);
    let findings =
        shown(samples, Findings { versions: 1, bytes: 300, uploads: 2, remnants: vec![remnant], unnamed: 3 });
    let place = shown(samples, ErasurePlace { turn: 1, after: Some("a/b".into()) });
    let report = shown(
        samples,
        ReportErasure { id: 1, from: Default::default(), to: place.clone(), findings: findings.clone() },
    );
    let confirm = shown(samples, ConfirmErasure { id: 1, remnant: "backup:vault".into(), reason: "pruned".into() });
    let buckets =
        vec![shown(samples, ErasedBucket { bucket: BUCKET, name: "lake".into(), keks_below: 2, rotation_due_ms: 300 })];
    let (account, deleted, leases_end_ms, done) = ("tax".into(), Some(at), Some(300), Some(at));
    let row = shown(
        samples,
        ErasureRow {
            id: 1,
            account,
            buckets,
            selectors,
            ordered,
            place,
            findings,
            deleted,
            leases_end_ms,
            done,
            restored_from: None,
            approved_by: None,
            counts: Vec::new(),
            until: None,
        },
    );
    let query = shown(samples, ErasuresQuery { from: 300, is_open: true });
    let version = Some(VersionId(7));
    let delete =
        DeleteObject { bucket: BUCKET, key: "a/b".into(), expectation: None, version, bypass: false, replica: None };
    let steps = [
        ErasureCommand::StartErasure(start),
        ErasureCommand::EraseVersion(delete),
        ErasureCommand::ReportErasure(report),
        ErasureCommand::AdvanceErasure(1),
        ErasureCommand::ConfirmErasure(confirm),
    ];
    samples.family::<ErasureCommand>();
    samples.families(steps.map(Command::Erasure));
    samples.numbered(&RemnantKind::ALL[..6]);
    samples.choice([Query::Erasures(query)]);
    samples.choice([Reply::Erasures(vec![row])]);
    samples.choice([AdminRequest::CertifyErasure(1)]);
}
