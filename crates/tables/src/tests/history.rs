//! Tests of times, logs and expiry.

use super::*;

const HOUR_MS: i64 = 3_600_000;
const NOW_MS: i64 = 1000 * HOUR_MS;

fn commit_at(table: &Metadata, updates: Value, now_ms: i64) -> Result<Committed> {
    Commit::read(json!({ "updates": updates }))?.apply(table.clone(), "s3://lake/old", now_ms)
}

fn append_at(id: i64, time_ms: i64) -> Value {
    let mut updates = append(id);
    updates[0]["snapshot"]["timestamp-ms"] = time_ms.into();
    updates
}

/// Returns a table with a snapshot at each of some times.
fn with_times(times_ms: &[i64]) -> Metadata {
    let add =
        |table, (id, time_ms): (i64, &i64)| commit_at(&table, append_at(id, *time_ms), *time_ms).unwrap().metadata;
    (1..).zip(times_ms).fold(table("2"), add)
}

fn column(table: &Metadata, list: &str, name: &str) -> Vec<i64> {
    table.list(list).iter().map(|entry| entry[name].as_i64().unwrap()).collect()
}

#[test]
fn no_time_or_counter_runs_ahead() {
    for time_ms in [NOW_MS + 7 * HOUR_MS, i64::MAX] {
        assert!(matches!(commit_at(&table("2"), append_at(1, time_ms), NOW_MS), Err(Error::Invalid(_))));
    }
    let slightly = commit_at(&table("2"), append_at(1, NOW_MS + 60_000), NOW_MS).unwrap().metadata;
    assert_eq!(column(&slightly, "snapshots", "timestamp-ms"), [NOW_MS]);
    assert_eq!(slightly.number("last-updated-ms"), NOW_MS);
    for counter in ["sequence-number", "first-row-id", "added-rows"] {
        let mut updates = append(1);
        updates[0]["snapshot"][counter] = (i64::MAX - 5).into();
        assert!(matches!(commit_at(&table("3"), updates, NOW_MS), Err(Error::Invalid(_))), "{counter}");
    }
}

#[test]
fn a_repair_moves_only_future_times_back_and_keeps_their_order() {
    // The gateway's own clock was ahead at the second commit.
    let wrong = with_times(&[10, NOW_MS + HOUR_MS, 30, 40]);
    assert_eq!(wrong.ahead_ms(NOW_MS), Some(HOUR_MS));
    let repaired = commit_at(&wrong, json!([{ "action": REPAIR_TIMES_ACTION }]), NOW_MS).unwrap().metadata;
    assert_eq!(repaired.ahead_ms(NOW_MS), None);
    assert_eq!(column(&repaired, "snapshots", "timestamp-ms"), [10, 30, 30, 40]);
    assert_eq!(column(&repaired, "snapshot-log", "timestamp-ms"), [10, 30, 30, 40]);
    assert!(column(&repaired, "metadata-log", "timestamp-ms").is_sorted());
}

#[test]
fn only_the_last_snapshot_of_a_commit_is_logged() {
    let updates = [append(2), append(3)].iter().flat_map(|it| it.as_array().unwrap().clone()).collect();
    let table = commit(&with_snapshots("2", 1), json!([]), updates).unwrap();
    assert_eq!(column(&table, "snapshot-log", "snapshot-id"), [1, 3]);
}

#[test]
fn thousands_of_snapshots_with_statistics_expire_in_one_commit() {
    let mut table = with_snapshots("2", 1);
    let file = |id: i64| json!({ "snapshot-id": id, "statistics-path": "s" });
    table.root["statistics"] = (1..=5000).map(file).collect();
    let removals = (2..=5000).flat_map(|id| {
        [
            json!({ "action": "remove-snapshots", "snapshot-ids": [id] }),
            json!({ "action": "remove-statistics", "snapshot-id": id }),
            json!({ "action": "remove-partition-statistics", "snapshot-id": id }),
        ]
    });
    assert_eq!(commit(&table, json!([]), removals.collect()).unwrap().root["statistics"], json!([file(1)]));
}

#[test]
fn an_expiry_follows_the_retention_of_the_table_and_of_each_branch() {
    let mut table = with_times(&[1, 2, 3, 4, 5, 6, NOW_MS - HOUR_MS, NOW_MS].map(|time_ms| time_ms + 10));
    table.root["refs"]["tag"] = json!({ "type": "tag", "snapshot-id": 1 });
    table.root["refs"]["old"] = json!({ "type": "tag", "snapshot-id": 2, "max-ref-age-ms": 5 });
    table.root["refs"]["branch"] = json!({ "type": "branch", "snapshot-id": 5, "min-snapshots-to-keep": 2 });
    let staged = |id: i64, time_ms: i64| json!({ "snapshot-id": id, "timestamp-ms": time_ms });
    table.list_mut("snapshots").extend([staged(20, 1), staged(21, NOW_MS)]);
    let expired = |table: &Metadata, keep| Expiry::of(table, keep, NOW_MS).map(|it| Vec::from_iter(it.snapshots));
    assert_eq!(expired(&table, None), Ok(vec![2, 3, 6, 20]));
    assert_eq!(expired(&table, Some(1)), Ok(vec![2, 3, 4, 6, 7, 20, 21]));
    let after = commit_at(&table, json!([{ "action": EXPIRE_ACTION }]), NOW_MS).unwrap();
    assert_eq!(Vec::from_iter(after.metadata.root["refs"].as_object().unwrap().keys()), ["branch", "main", "tag"]);
    assert!(after.only_expires);
    assert!(!commit_at(&after.metadata, json!([{ "action": EXPIRE_ACTION }]), NOW_MS).unwrap().only_expires);

    table.set_property("history.expire.min-snapshots-to-keep", "3");
    assert_eq!(expired(&table, None), Ok(vec![2, 3, 20]));
    for (name, value) in [("history.expire.max-snapshot-age-ms", "5d"), ("gc.enabled", "false")] {
        let mut table = table.clone();
        table.set_property(name, value);
        assert!(expired(&table, None).is_err(), "{name}");
    }
}

#[test]
fn a_snapshot_that_builds_on_an_expired_one_is_a_conflict() {
    let removal = json!([{ "action": "remove-snapshots", "snapshot-ids": [1] }]);
    let table = commit(&with_snapshots("2", 2), json!([]), removal).unwrap();
    let mut on_a_branch = append(3);
    on_a_branch[0]["snapshot"]["parent-snapshot-id"] = 1.into();
    let mut picked = append(3);
    picked[0]["snapshot"]["summary"]["source-snapshot-id"] = "1".into();
    for updates in [on_a_branch, picked] {
        assert!(matches!(commit(&table, json!([]), updates), Err(Error::Conflict(_))));
    }
}

#[test]
fn what_java_could_not_load_is_refused() {
    let table = table("2");
    let spec = |transform: &str, source: i64| {
        let spec = json!({ "fields": [{ "source-id": source, "name": "p", "transform": transform }] });
        json!([{ "action": "add-spec", "spec": spec }, { "action": "set-default-spec", "spec-id": -1 }])
    };
    assert!(commit(&table, json!([]), spec("truncate[4]", 2)).is_ok());
    let mut optional = table.root["schemas"][0].clone();
    optional["fields"][1]["required"] = false.into();
    let with = |column: Value| {
        let mut schema = table.root["schemas"][0].clone();
        schema["fields"].as_array_mut().unwrap().push(column);
        json!([{ "action": "add-schema", "schema": schema }])
    };
    for updates in [
        spec("day", 2),
        spec("identity", 1),
        json!([{ "action": "add-schema", "schema": optional }]),
        with(json!({ "id": 9, "name": "d", "required": false, "type": "decimal(0, 0)" })),
        with(json!({ "id": 9, "name": "d", "required": false, "type": "int", "initial-default": 1 })),
    ] {
        assert!(matches!(commit(&table, json!([]), updates.clone()), Err(Error::Invalid(_))), "{updates}");
    }
}
