//! Tests of usage: reports that come twice, byte-hours, the 400 days, and bytes by class.

use super::system::system;
use super::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::usage::*;

type System = Replica<MemoryStore>;

fn key(account: &str) -> UsageKey {
    UsageKey { account: account.into(), bucket: "lake".into(), class: StorageClass::Standard }
}

fn report(system: &mut System, stream: u128, number: u64, account: &str) {
    let (hour, usage) = (system.now_ms / HOUR_MS, Usage { reads: 1, ..Usage::default() });
    let lines = vec![TrafficLine { hour, key: key(account), share: None, usage }];
    assert_eq!(system.run(UsageCommand::ReportTraffic(TrafficReport { stream, number, lines }).into()), Outcome::Done);
}

fn sample_at(system: &mut System, now_ms: u64, bytes: u64) {
    system.now_ms = now_ms - 1;
    assert_eq!(system.run(UsageCommand::SampleStorage(vec![(key("a"), bytes)]).into()), Outcome::Done);
}

/// Returns the usage of the account `a` in one hour.
fn used(system: &System, hour: u64) -> Usage {
    let query =
        UsageQuery { from_hour: hour, to_hour: hour + 1, account: Some("a".into()), after: None, is_hourly: true };
    let Reply::Usage(page) = system.query(Query::Usage(query)) else { panic!("no page") };
    let mut sum = Usage::default();
    page.rows.iter().flat_map(|row| row.hours.values()).for_each(|usage| sum.add(usage));
    sum
}

#[test]
fn a_report_counts_once_and_for_its_own_account() {
    let mut system = system();
    for (stream, number) in [(1, 0), (1, 0), (1, 5), (1, 0), (2, 0), (1, 5)] {
        report(&mut system, stream, number, "a");
    }
    report(&mut system, 1, 6, "ab");
    assert_eq!(used(&system, START_MS / HOUR_MS).reads, 3);
}

#[test]
fn stored_bytes_count_for_their_time_in_each_hour_however_often_they_are_sampled() {
    let (mut system, midnight) = (system(), START_MS.next_multiple_of(DAY_MS) + DAY_MS);
    for (minutes, bytes) in [(-30, 1000), (-29, 1000), (75, 4000), (90, 0), (200, 0)] {
        sample_at(&mut system, midnight.saturating_add_signed(minutes * 60_000), bytes);
    }
    let hours = [0, 1, 2, 3].map(|at| used(&system, midnight / HOUR_MS - 1 + at).byte_hours());
    assert_eq!(hours, [500.0, 1000.0, 1250.0, 0.0]);
    assert_eq!(system.query(Query::StoredKeys(None)), Reply::StoredKeys(Vec::new()));
}

#[test]
fn usage_is_kept_for_400_days() {
    let mut system = system();
    report(&mut system, 1, 0, "a");
    for (days, reads) in [(400, 1), (401, 0)] {
        system.now_ms = START_MS + days * DAY_MS;
        system.run(ClusterCommand::ConfirmTime.into());
        report(&mut system, 1, days, "a");
        assert_eq!(used(&system, START_MS / HOUR_MS).reads, reads, "after {days} days");
    }
}

#[test]
fn a_shard_counts_the_bytes_of_cold_classes_once_it_has_the_rules() {
    let (mut shard, class) = (shard(), StorageClass::InfrequentAccess);
    let mut counted_after = |command: Command| {
        shard.run(command);
        let Reply::ClassBytes(parts) = shard.query(Query::ClassBytes) else { panic!("no counts") };
        Vec::from_iter(parts.iter().map(|part| (part.class, part.bytes)))
    };
    let put = |key, bytes, class| ObjectCommand::PutObject(PutObject { class, ..put_inline(key, bytes) }).into();
    assert_eq!(counted_after(put("old", b"1", class)), []);
    counted_after(ClusterCommand::RaiseRules(RULES_METERED).into());
    assert_eq!(counted_after(put("a", b"123", class)), [(class, 3)]);
    assert_eq!(counted_after(put("b", b"12345", class)), [(class, 8)]);
    assert_eq!(counted_after(put("a", b"1", StorageClass::Standard)), [(class, 5)]);
    assert_eq!(counted_after(ObjectCommand::DeleteObject(delete("b")).into()), []);
}

#[test]
fn the_rows_of_usage_and_erasures_are_those_of_the_golden_file() {
    assert_golden_rows(18, "meta_usage_rows.hex");
    assert_golden_rows(19, "meta_counted_erasure_rows.hex");
}

fn assert_golden_rows(level: u32, file: &str) {
    let mut system = super::destruction::erased(super::states::system(level, 1));
    report(&mut system, 1, 0, "a");
    let now_ms = system.now_ms;
    sample_at(&mut system, now_ms + 1, 300);
    let mut rows = dump(&system.machine.store().view()).unwrap();
    rows.retain(|row| row.0 == Family::Registry && row.1[0] >= crate::store::row_keys::registry::USAGE);
    let lines = Vec::from_iter(rows.into_iter().flat_map(|(_, key, row)| [("key", key), ("row", row)]));
    assert_eq!(lines.len(), 10);
    crate::golden::assert_golden(file, &lines);
}
