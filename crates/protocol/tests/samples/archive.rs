//! Sample backup records for the golden files: backup agents' grants, and the archive of row changes.

use super::Samples;
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::backup::archive::*;
use plinth_protocol::keys::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::*;
use plinth_protocol::{NodeId, Role};

const DOMAIN: NodeId = NodeId(OPERATOR_NODE_MIN + 7);

pub fn samples(samples: &mut Samples) {
    pages(samples);
    grants(samples);
    let location = Location { place: Some("VN/hanoi".into()), is_restricted: true, allowed_places: vec!["VN".into()] };
    samples.record([location.clone()]);
    samples.choice([Query::Location]);
    samples.choice([Reply::Location(location)]);
    digests_and_recipients(samples);
}

fn digests_and_recipients(samples: &mut Samples) {
    let last = (1, Bytes::from_static(b"key"));
    let query = RowsQuery { after: Some((0, Bytes::from_static(b"a"))), last: Some(last.clone()) };
    let run = RunDigest { last, hash: [1; 32] };
    let page = DigestsPage { runs: vec![run.clone()], more: true };
    samples.grown("bounded", query.clone());
    samples.record([run]);
    samples.record([page.clone()]);
    let (limits, recipient) = (GrantLimits::default(), [2; 32]);
    let grant = Grant {
        domain: DOMAIN,
        name: "vault".into(),
        role: Role::Backup,
        limits,
        recipient: Some(recipient),
        shards: None,
        skips_handover: false,
    };
    let (bind, sealed) = (BindGrant { domain: DOMAIN, recipient }, SealedKek { sender: [3; 32], wrapped: [4; 40] });
    samples.grown("bound", grant);
    samples.record([bind.clone()]);
    samples.record([sealed.clone()]);
    samples.families([Command::Archive(ArchiveCommand::BindGrant(bind))]);
    samples
        .choice([Query::RowDigests(query), Query::SealedKek(KekQuery { scope: KekScope::Secrets, version: Some(1) })]);
    samples.choice([Reply::RowDigests(page), Reply::SealedKek(sealed)]);
}

fn pages(samples: &mut Samples) {
    let change = RowChange { family: 1, key: Bytes::from_static(b"key"), value: Some(Bytes::from_static(b"row")) };
    let entry = ArchivedEntry { number: 300, time: TIME, changes: vec![change.clone()] };
    let rows_query = RowsQuery { after: Some((1, Bytes::from_static(b"key"))), last: None };
    let rows = RowsPage { rows: vec![change.clone()], more: true };
    let (query, page) = (ArchiveQuery { from: 300, to: 301 }, ArchivePage { entries: vec![entry.clone()] });
    samples.record([change.clone(), RowChange { value: None, ..change }]);
    samples.record([entry]);
    samples.record([rows_query.clone()]);
    samples.record([rows.clone()]);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.choice([Query::Rows(rows_query), Query::Archive(query)]);
    samples.choice([Reply::Rows(rows), Reply::Archive(page)]);
}

fn grants(samples: &mut Samples) {
    let limits =
        GrantLimits { hold_ms: 1, hold_bytes: 2, archive_bytes: 3, lag_ms: 4, drill_ms: 5, is_hold_chosen: false };
    let grant = Grant {
        domain: DOMAIN,
        name: "vault".into(),
        role: Role::Backup,
        limits,
        recipient: None,
        shards: None,
        skips_handover: false,
    };
    let totals = ArchiveTotals { archived_bytes: 300, deleted_bytes: 7 };
    let archive = ArchiveState { first_entry: 1, next_entry: 9, totals, needed: Some(2), copied: Some(TIME) };
    let following = Following { since: TIME, next_entry: 2, totals, copied: TIME };
    let setback = Setback { at: TIME, reason: "why".into() };
    let attempts = Attempts { succeeded: Some(TIME), failed: Some(setback.clone()) };
    let row = GrantRow {
        grant: grant.clone(),
        granted: TIME,
        following: Some(following),
        marked: Some(TIME),
        dropped: Some(setback.clone()),
        backups: attempts.clone(),
        drills: Attempts::default(),
        level: None,
        repository: None,
        range_changed: None,
    };
    samples.grown("with the agent's level", GrantRow { level: Some(20), ..row.clone() });
    ranges(samples, &row);
    let (grants, mark) = (Grants { rows: vec![row.clone()], archive }, ArchiveMark { next_entry: 9, time: TIME });
    let confirm = ConfirmCopy { domain: DOMAIN, mark };
    let report = BackupReport { domain: DOMAIN, is_drill: true, failure: Some("why".into()) };
    samples.record([limits]);
    samples.record([grant.clone()]);
    samples.record([totals]);
    samples.record([archive]);
    samples.record([following]);
    samples.record([setback]);
    samples.record([attempts]);
    samples.record([row]);
    samples.record([grants.clone()]);
    samples.record([mark]);
    samples.record([confirm.clone()]);
    samples.record([report.clone()]);
    let request = CertifyOperator { name: "vault".into(), csr: "csr".into(), days: 90, role: Some(Role::Backup) };
    samples.grown("granted", request);
    let commands = [
        ArchiveCommand::Grant(grant),
        ArchiveCommand::RevokeGrant(DOMAIN),
        ArchiveCommand::FollowArchive(DOMAIN),
        ArchiveCommand::MarkArchive(DOMAIN),
        ArchiveCommand::ConfirmCopy(confirm),
        ArchiveCommand::ReportBackup(report),
        ArchiveCommand::TrimArchive,
    ];
    samples.family::<ArchiveCommand>();
    samples.families(commands.map(Command::Archive));
    samples.choice([Query::Grants]);
    samples.choice([Reply::Grants(grants)]);
    samples.choice([Outcome::Marked(mark)]);
}

/// Adds what feature level 20 has for agents with ranges of shards.
fn ranges(samples: &mut Samples, row: &GrantRow) {
    use plinth_protocol::backup::span::{ShardSpan, SpanBound, SpanName};
    use plinth_protocol::cluster::map::ShardStart;
    use plinth_protocol::{BucketId, GroupId};
    let bound = |group, key: &str| SpanBound {
        group: GroupId(group),
        start: ShardStart { bucket: BucketId(5), key: key.into() },
    };
    let span = ShardSpan { from: Some(bound(3, "a")), to: Some(bound(7, "m")) };
    let shards: SpanName = span.name();
    let period = SavedPeriod { shards, earliest: TIME, latest: TIME };
    let report = RepositoryReport { periods: vec![period], used_percent: Some(80), ..Default::default() };
    samples.record([bound(3, "a")]);
    samples.record([span]);
    samples.record([shards]);
    samples.record([period]);
    samples.record([report.clone()]);
    samples.grown("with a range", Grant { shards: Some(shards), skips_handover: true, ..row.grant.clone() });
    samples.grown("with a report about the repository", GrantRow { repository: Some(report.clone()), ..row.clone() });
    samples.grown("with a changed range", GrantRow { range_changed: Some(TIME), ..row.clone() });
    samples.families([Command::Archive(ArchiveCommand::ReportRepository((DOMAIN, report)))]);
}
