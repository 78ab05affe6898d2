//! Tests of the archive for backups, its pages, and the limits of backup agents.

use super::discards::{complete, ruled, take_apart, upload};
use super::*;
use crate::golden::assert_golden;
use crate::{CONDEMNED_MS, check_row, is_backed_up};
use plinth_protocol::backup::archive::*;
use std::collections::BTreeMap;

type Group = Replica<MemoryStore>;
type Copy = BTreeMap<(u8, Bytes), Bytes>;

const VAULT: NodeId = NodeId(OPERATOR_NODE_MIN + 1);
const OTHER: NodeId = NodeId(OPERATOR_NODE_MIN + 2);

pub(super) fn grant(group: &mut Group, domain: NodeId, role: Role, limits: GrantLimits) -> Outcome {
    let name = format!("d{}", domain.0 - OPERATOR_NODE_MIN);
    group.run(
        ArchiveCommand::Grant(Grant {
            domain,
            name,
            role,
            limits,
            recipient: None,
            shards: None,
            skips_handover: false,
        })
        .into(),
    )
}

fn marked(outcome: Outcome) -> ArchiveMark {
    let Outcome::Marked(mark) = outcome else { panic!("{outcome:?}") };
    mark
}

fn follow(group: &mut Group, domain: NodeId, limits: GrantLimits) -> ArchiveMark {
    assert_eq!(grant(group, domain, Role::Backup, limits), Outcome::Done);
    marked(group.run(ArchiveCommand::FollowArchive(domain).into()))
}

fn mark(group: &mut Group, domain: NodeId) -> Outcome {
    group.run(ArchiveCommand::MarkArchive(domain).into())
}

fn catch_up(group: &mut Group, domain: NodeId) {
    let mark = marked(mark(group, domain));
    assert_eq!(group.run(ArchiveCommand::ConfirmCopy(ConfirmCopy { domain, mark }).into()), Outcome::Done);
}

/// Does what a leader does, after some time.
fn tend(group: &mut Group, ms: u64) {
    group.now_ms += ms;
    while group.machine.reader().has_archive_work(|| HybridTime::from_millis(group.now_ms)).unwrap() {
        group.run(ArchiveCommand::TrimArchive.into());
    }
    let periods = GarbagePeriods { retention_ms: RETENTION_MS, condemned_ms: CONDEMNED_MS };
    group.run(JobCommand::AdvanceSafePoint(periods).into());
}

fn put(group: &mut Group, key: &str, sequence: u64) {
    object_row(group.run(ObjectCommand::PutObject(put_stripes(key, vec![stripe(sequence, 60_000)])).into()));
}

fn rows_now(group: &Group) -> Copy {
    let rows = dump(&group.machine.store().view()).unwrap().into_iter();
    let kept = rows.filter(|(family, key, _)| is_backed_up(*family, key));
    kept.map(|(family, key, row)| ((family as u8, key.into()), row.into())).collect()
}

fn entries(group: &Group, mut from: u64) -> Vec<ArchivedEntry> {
    let mut entries = Vec::new();
    loop {
        let Reply::Archive(page) = group.query(Query::Archive(ArchiveQuery { from, to: u64::MAX })) else { panic!() };
        let Some(last) = page.entries.last() else { return entries };
        from = last.number + 1;
        entries.extend(page.entries);
    }
}

fn replay(copy: &mut Copy, changes: Vec<RowChange>) {
    for RowChange { family, key, value } in changes {
        match value {
            Some(value) => copy.insert((family, key), value),
            None => copy.remove(&(family, key)),
        };
    }
}

#[test]
fn pages_read_under_changes_and_the_archive_give_the_rows_of_every_later_time() {
    let mut shard = ruled();
    (0..60).for_each(|number| put(&mut shard, &format!("k{number}"), number));
    assert_eq!(shard.rows(Family::Outbox), 0, "nobody follows");
    let (first, mut copy, mut after) = (follow(&mut shard, VAULT, GrantLimits::default()), Copy::new(), None);
    for turn in 0.. {
        let Reply::Rows(page) = shard.query(Query::Rows(RowsQuery { after, last: None })) else { panic!() };
        after = page.rows.last().map(|row| (row.family, row.key.clone()));
        replay(&mut copy, page.rows);
        put(&mut shard, &format!("k{}", turn * 7 % 80), 100 + turn);
        shard.run(ObjectCommand::DeleteObject(delete(&format!("k{}", turn * 11 % 60))).into());
        if !page.more {
            assert!(turn > 3);
            break;
        }
    }
    let mut moments = vec![(shard.machine.time(), rows_now(&shard))];
    upload(&mut shard, "large", 1, 100);
    let undone = vec![
        Step::Delete(delete("k59")),
        Step::Delete(DeleteObject { expectation: expect(ExpectationKind::Present, None), ..delete("none") }),
    ];
    let undone = ObjectCommand::Transact(Transaction { bucket: BUCKET, steps: undone }).into();
    for command in [complete("large", 1, 1..=100), undone, ObjectCommand::DeleteObject(delete("large")).into()] {
        shard.run(command);
        take_apart(&mut shard);
        moments.push((shard.machine.time(), rows_now(&shard)));
    }
    let entries = entries(&shard, first.next_entry);
    assert!(entries.windows(2).any(|pair| pair[0].time == pair[1].time), "a large entry is split");
    for (time, rows) in moments {
        let mut copy = copy.clone();
        entries.iter().take_while(|entry| entry.time <= time).for_each(|it| replay(&mut copy, it.changes.clone()));
        assert!(copy == rows, "at {time}");
    }
}

#[test]
fn archive_and_safe_point_wait_for_the_slowest_backup_agent() {
    let mut shard = ruled();
    tend(&mut shard, 0);
    let [first, _] = [VAULT, OTHER].map(|domain| follow(&mut shard, domain, GrantLimits::default()));
    (0..10).for_each(|number| put(&mut shard, "k", number));
    catch_up(&mut shard, VAULT);
    tend(&mut shard, 2 * RETENTION_MS);
    assert_eq!((entries(&shard, first.next_entry).len(), shard.doomed().len()), (10, 0));
    catch_up(&mut shard, OTHER);
    put(&mut shard, "k", 10);
    tend(&mut shard, 2 * RETENTION_MS);
    assert_eq!((shard.rows(Family::Outbox), shard.doomed().len()), (1, 9));
    assert!(entries(&shard, first.next_entry).is_empty(), "a page never begins after a gap");
    for domain in [VAULT, OTHER] {
        shard.run(ArchiveCommand::RevokeGrant(domain).into());
    }
    tend(&mut shard, 0);
    put(&mut shard, "other", 11);
    assert_eq!((shard.rows(Family::Outbox), shard.doomed().len()), (0, 10));
    assert_refused(shard.run(ArchiveCommand::FollowArchive(VAULT).into()), RefusalKind::NoSuchNode);
}

#[test]
fn deletes_wait_for_a_domain_before_the_shard_has_a_safe_point() {
    let mut shard = ruled();
    follow(&mut shard, VAULT, GrantLimits::default());
    (0..2).for_each(|number| put(&mut shard, "k", number));
    assert!(shard.doomed().is_empty());
    shard.now_ms += 1;
    catch_up(&mut shard, VAULT);
    assert_eq!(shard.doomed().len(), 1);
}

#[test]
fn domain_beyond_any_of_its_limits_is_dropped_and_holds_nothing() {
    let wide = GrantLimits::default();
    let in_time = GrantLimits { hold_ms: 2 * RETENTION_MS, ..wide };
    for limits in [in_time, GrantLimits { hold_bytes: 500_000, ..wide }, GrantLimits { archive_bytes: 2_000, ..wide }] {
        let mut shard = ruled();
        tend(&mut shard, 0);
        follow(&mut shard, VAULT, limits);
        for number in 0..20 {
            put(&mut shard, "k", number);
            tend(&mut shard, RETENTION_MS + 1_000);
            catch_up(&mut shard, VAULT);
        }
        (20..30).for_each(|number| put(&mut shard, "k", number));
        tend(&mut shard, 3 * RETENTION_MS);
        assert_refused(mark(&mut shard, VAULT), RefusalKind::StaleAttempt);
        assert_eq!((shard.rows(Family::Outbox), shard.doomed().len()), (0, 29), "{limits:?}");
        follow(&mut shard, VAULT, limits);
        catch_up(&mut shard, VAULT);
    }
}

#[test]
fn the_stripes_of_failed_rewrites_get_no_agent_dropped() {
    let mut shard = ruled();
    shard.run(Command::Cluster(ClusterCommand::RaiseRules(plinth_protocol::meta::RULES_REWRITES)));
    tend(&mut shard, 0);
    follow(&mut shard, VAULT, GrantLimits { hold_bytes: 100_000, ..GrantLimits::default() });
    for number in 0..4 {
        assert_eq!(shard.run(super::repack::repack(None, &[], stripe(number, 60_000))), Outcome::Changed(0));
    }
    tend(&mut shard, 3 * RETENTION_MS);
    catch_up(&mut shard, VAULT);
}

#[test]
fn only_a_mark_of_the_present_run_is_confirmed() {
    let mut shard = ruled();
    let old = follow(&mut shard, VAULT, GrantLimits::default());
    let new = follow(&mut shard, VAULT, GrantLimits::default());
    let mut confirm = |mark| shard.run(ArchiveCommand::ConfirmCopy(ConfirmCopy { domain: VAULT, mark }).into());
    assert_refused(confirm(old), RefusalKind::StaleAttempt);
    assert_refused(confirm(ArchiveMark { next_entry: 1, ..new }), RefusalKind::Invalid);
    assert_refused(confirm(ArchiveMark { time: new.time.next(), ..new }), RefusalKind::Invalid);
    shard.run(ClusterCommand::Recover(Recovery { node: NodeId(1), lost: vec![], at_ms: 0, groups: Vec::new() }).into());
    assert_refused(mark(&mut shard, VAULT), RefusalKind::StaleAttempt);
}

#[test]
fn writers_and_certificates_need_a_grant_of_their_role() {
    let mut system = super::system::system();
    let certify = |system: &mut Group, role| {
        let (node, roles, public_key) = (VAULT, vec![role], [0; 32]);
        let row = CertificateRow {
            signer: None,
            serial: 1,
            node,
            roles,
            valid_from_s: 0,
            valid_until_s: 9,
            public_key,
            operator: None,
        };
        system.run(ClusterCommand::RecordCertificate(row).into())
    };
    assert_refused(certify(&mut system, Role::Backup), RefusalKind::NoSuchNode);
    grant(&mut system, VAULT, Role::Backup, GrantLimits::default());
    assert_refused(grant(&mut system, VAULT, Role::Restore, GrantLimits::default()), RefusalKind::AlreadyExists);
    assert_refused(certify(&mut system, Role::Restore), RefusalKind::NoSuchNode);
    assert_eq!(certify(&mut system, Role::Backup), Outcome::Done);
    assert_refused(system.run(ClusterCommand::RegisterWriter(VAULT).into()), RefusalKind::NoSuchNode);
    grant(&mut system, OTHER, Role::Restore, GrantLimits::default());
    assert!(matches!(system.run(ClusterCommand::RegisterWriter(OTHER).into()), Outcome::Writer(_)));
}

#[test]
fn a_shard_takes_many_grants_only_once_all_its_voters_do() {
    let mut shard = shard();
    let mut number = 0;
    let mut fill = |shard: &mut Group| {
        while grant(shard, NodeId(OPERATOR_NODE_MIN + number), Role::Backup, GrantLimits::default()) == Outcome::Done {
            number += 1;
        }
        number as usize
    };
    assert_eq!(fill(&mut shard), EARLY_GRANTS_MAX);
    assert_eq!(shard.run(ClusterCommand::RaiseRules(RULES_SITE_CHECKS).into()), Outcome::Done);
    assert_eq!(fill(&mut shard), GRANTS_MAX);
}

#[test]
fn a_report_without_a_fullness_keeps_the_last_one() {
    let mut system = super::system::system();
    grant(&mut system, VAULT, Role::Backup, GrantLimits::default());
    for used_percent in [Some(80), None] {
        let report = RepositoryReport { used_percent, ..Default::default() };
        assert_eq!(system.run(ArchiveCommand::ReportRepository((VAULT, report)).into()), Outcome::Done);
    }
    let rows = crate::backup::grants::all(&system.machine.store().view()).unwrap().rows;
    assert_eq!(rows[0].repository.as_ref().unwrap().used_percent, Some(80));
}

#[test]
fn rows_of_the_archive_are_those_of_the_golden_file() {
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    for domain in [VAULT, OTHER] {
        follow(&mut system, domain, GrantLimits::default());
    }
    system.run(ArchiveCommand::RevokeGrant(OTHER).into());
    let mut shard = shard();
    follow(&mut shard, VAULT, GrantLimits::default());
    put(&mut shard, "k", 1);
    let rows = [&system, &shard].into_iter().flat_map(|group| dump(&group.machine.store().view()).unwrap());
    let is_of_archive = |family, key: &[u8]| matches!(family, Family::State | Family::Outbox) && key[0] >= 220;
    let mut lines = Vec::new();
    for (family, key, row) in rows.filter(|(family, key, _)| is_of_archive(*family, key)) {
        assert_eq!(check_row(family, &key, &row), Ok(()));
        lines.extend([("key", key), (family.name(), row)]);
    }
    assert_golden("meta_archive_rows.hex", &lines);
}
