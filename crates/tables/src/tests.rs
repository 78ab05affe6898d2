//! Tests of the documents through the crate's public items.

mod history;
#[path = "../../../tests/format/mutate.rs"]
mod mutate;
mod names;
mod references;

use crate::*;
use serde_json::{Value, json};

fn name(text: &str) -> Name {
    let levels: Vec<&str> = text.split('.').collect();
    let (last, levels) = levels.split_last().unwrap();
    Name::new(Namespace::of(levels).unwrap(), last).unwrap()
}

fn request(format: &str) -> Value {
    let list = json!({ "type": "list", "element-id": 9, "element": "string", "element-required": true });
    json!({
        "schema": { "type": "struct", "identifier-field-ids": [7], "fields": [
            { "id": 0, "name": "tags", "required": false, "type": list },
            { "id": 7, "name": "id", "required": true, "type": "long" },
        ] },
        "partition-spec": { "fields": [{ "source-id": 7, "name": "part", "transform": "bucket[4]" }] },
        "write-order": { "fields": [
            { "source-id": 7, "transform": "identity", "direction": "asc", "null-order": "nulls-last" },
        ] },
        "view-version": { "version-id": 1, "timestamp-ms": 1, "schema-id": 5, "summary": {}, "default-namespace": [],
            "representations": [{ "type": "sql", "sql": "SELECT 1", "dialect": "spark" }] },
        "properties": { "format-version": format },
    })
}

fn location() -> Location {
    Location::of_new("d/", "t", &uuid_of(1)).unwrap()
}

fn created(kind: Kind, request: &Value) -> Result<Metadata> {
    create(kind, request, &uuid_of(1), &location().url("lake"), 10)
}

fn table(format: &str) -> Metadata {
    created(Kind::Table, &request(format)).unwrap()
}

fn commit(metadata: &Metadata, requirements: Value, updates: Value) -> Result<Metadata> {
    let commit = Commit::read(json!({ "requirements": requirements, "updates": updates }))?;
    let next = commit.apply(metadata.clone(), "s3://lake/old", 200)?.metadata;
    assert_eq!(Metadata::parse(next.kind, &next.to_bytes()?).as_ref(), Ok(&next), "what is written can be read");
    Ok(next)
}

fn append(id: i64) -> Value {
    let snapshot = json!({
        "snapshot-id": id, "parent-snapshot-id": (id > 1).then(|| id - 1), "sequence-number": id, "timestamp-ms": 100 - id,
        "manifest-list": format!("m{id}"), "first-row-id": id * 5 - 5, "added-rows": 5,
        "summary": { "operation": "append", "total-records": (id * 5).to_string() },
    });
    json!([
        { "action": "add-snapshot", "snapshot": snapshot },
        { "action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": id },
    ])
}

fn with_snapshots(format: &str, count: i64) -> Metadata {
    (1..=count).fold(table(format), |table, id| commit(&table, json!([]), append(id)).unwrap())
}

#[test]
fn a_new_table_has_fresh_ids_and_a_location_that_ends_in_its_uuid() {
    let table = table("2");
    assert_eq!(table.location("lake").unwrap().uuid().as_deref(), Some(table.uuid()));
    let root = table.into_json();
    let schema = &root["schemas"][0];
    assert_eq!(schema["fields"][0]["type"]["element-id"], 3);
    assert_eq!(schema["identifier-field-ids"], json!([2]));
    let part = &root["partition-specs"][0]["fields"][0];
    assert_eq!(json!([part["source-id"], part["field-id"], root["last-column-id"]]), json!([2, 1000, 3]));
    assert_eq!(
        json!([root["default-sort-order-id"], root["properties"]]),
        json!([1, { "write.parquet.compression-codec": "zstd" }])
    );
}

#[test]
fn each_format_has_its_own_fields() {
    let fields =
        |table: &Metadata| ["schema", "last-sequence-number", "next-row-id"].map(|it| table.root.get(it).is_some());
    let old = with_snapshots("1", 1);
    assert_eq!(fields(&old), [true, false, false]);
    let upgrade = |format: i64| json!([{ "action": "upgrade-format-version", "format-version": format }]);
    assert_eq!(fields(&commit(&old, json!([]), upgrade(3)).unwrap()), [false, true, true]);
    assert!(commit(&old, json!([]), upgrade(4)).is_err() && commit(&table("2"), json!([]), upgrade(1)).is_err());
    assert_eq!(with_snapshots("3", 2).root["next-row-id"], 10);
}

#[test]
fn every_requirement_refuses_another_state() {
    let table = with_snapshots("2", 1);
    for (kind, field, right, wrong) in [
        ("table-uuid", "uuid", json!(table.uuid()), json!(uuid_of(2))),
        ("ref-snapshot-id", "snapshot-id", json!(1), json!(null)),
        ("last-assigned-field-id", "last-assigned-field-id", json!(3), json!(2)),
        ("current-schema-id", "current-schema-id", json!(0), json!(1)),
        ("last-assigned-partition-id", "last-assigned-partition-id", json!(1000), json!(999)),
        ("default-spec-id", "default-spec-id", json!(0), json!(1)),
        ("default-sort-order-id", "default-sort-order-id", json!(1), json!(0)),
    ] {
        let with = |value| {
            commit(&table, json!([{ "type": format!("assert-{kind}"), "ref": "main", field: value }]), json!([]))
        };
        assert_eq!(with(right), Ok(table.clone()));
        assert!(matches!(with(wrong), Err(Error::Conflict(_))), "{kind}");
    }
}

#[test]
fn a_commit_that_is_sent_twice_is_no_conflict() {
    let first = json!([{ "type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": null }]);
    assert_eq!(commit(&with_snapshots("2", 1), first, append(1)), Err(Error::Repeated));
}

#[test]
fn the_log_of_snapshots_has_no_gap_and_never_goes_back() {
    let table = with_snapshots("2", 4);
    let removal = |id: i64| json!({ "action": "remove-snapshots", "snapshot-ids": [id] });
    let table =
        commit(&table, json!([]), Value::from_iter([2, 3].into_iter().cycle().take(20_000).map(removal))).unwrap();
    assert_eq!(table.root["snapshot-log"], json!([{ "snapshot-id": 4, "timestamp-ms": 99 }]));
    assert_eq!((table.snapshots(), table.total("total-records")), (2, Some(20)));
}

#[test]
fn unknown_fields_stay_and_unknown_updates_are_refused() {
    let mut table = table("2");
    table.root["later"] = json!({ "a": 1 });
    assert_eq!(commit(&table, json!([]), append(1)).unwrap().root["later"]["a"], 1);
    for update in [
        json!({ "action": "later" }),
        json!({ "action": "set-current-view-version", "view-version-id": 1 }),
        json!({ "action": "set-location", "location": "s3://lake/elsewhere" }),
        json!({ "action": "assign-uuid", "uuid": uuid_of(2) }),
        json!({ "action": "remove-schemas", "schema-ids": [0] }),
        json!({ "action": "set-current-schema", "schema-id": -1 }),
    ] {
        assert!(matches!(commit(&table, json!([]), json!([update])), Err(Error::Invalid(_))), "{update}");
    }
}

#[test]
fn a_view_keeps_its_newest_versions() {
    let mut view = created(Kind::View, &request("1")).unwrap();
    for number in 2..=12 {
        let mut version = request("1")["view-version"].take();
        (version["schema-id"], version["representations"][0]["sql"]) = (json!(0), json!(format!("SELECT {number}")));
        let updates = json!([
            { "action": "add-view-version", "view-version": version },
            { "action": "set-current-view-version", "view-version-id": -1 },
        ]);
        view = commit(&view, json!([{ "type": "assert-view-uuid", "uuid": view.uuid() }]), updates).unwrap();
    }
    assert_eq!(
        (view.number("current-version-id"), view.list("versions").len(), view.list("version-log").len()),
        (12, 10, 10)
    );
}

/// Returns a document once for each of its values and each odd value that can take that one's place.
fn damaged(document: &Value) -> Vec<Value> {
    let mut all = vec![json!(null), json!(i64::MAX), json!(i64::MIN), json!("é"), json!([]), json!([1]), json!({})];
    let mut replace = |path: String, child: &Value| {
        for odd in damaged(child) {
            all.push(document.clone());
            *all.last_mut().unwrap().pointer_mut(&path).unwrap() = odd;
        }
    };
    document.as_object().into_iter().flatten().for_each(|(name, child)| replace(format!("/{name}"), child));
    document.as_array().into_iter().flatten().enumerate().for_each(|(at, child)| replace(format!("/{at}"), child));
    all
}

#[test]
fn no_damaged_document_causes_a_panic_or_unreadable_metadata() {
    for format in ["1", "3"] {
        let (table, request) = (with_snapshots(format, 1), request(format));
        let mut updates = append(2);
        updates.as_array_mut().unwrap().extend([
            json!({ "action": "add-schema", "schema": request["schema"] }),
            json!({ "action": "add-spec", "spec": request["partition-spec"] }),
            json!({ "action": "add-sort-order", "sort-order": request["write-order"] }),
            json!({ "action": "remove-snapshots", "snapshot-ids": [1] }),
        ]);
        let stored = damaged(&table.root).into_iter().map(|it| Metadata::parse(Kind::Table, it.to_string().as_bytes()));
        assert!(stored.flatten().filter(|table| commit(table, json!([]), updates.clone()).is_ok()).count() > 0);
        assert!(
            damaged(&updates).into_iter().filter(|it| commit(&table, json!([]), it.clone()).is_err()).count() > 100
        );
        for (odd, kind) in damaged(&request).iter().flat_map(|odd| [(odd, Kind::Table), (odd, Kind::View)]) {
            if let Ok(new) = created(kind, odd) {
                assert_eq!(Metadata::parse(kind, &new.to_bytes().unwrap()), Ok(new));
            }
        }
    }
}

#[test]
fn json_that_would_take_much_memory_is_refused_unparsed() {
    assert!(json::parsed_bytes(r#"{"":0},"#.repeat(1 << 19).as_bytes()).is_err());
    assert!(json::parsed_bytes("[".repeat(101).as_bytes()).is_err());
    assert!(json::parsed_bytes(format!(r#""\"{}""#, "[".repeat(101)).as_bytes()).is_ok());
}

#[test]
fn no_pointer_or_location_leads_out_of_its_folder() {
    for pointer in ["", "../x", "a/b", "s3://other/x.metadata.json"] {
        assert!(Pointer::parse(pointer.as_bytes()).is_err(), "{pointer}");
    }
    for url in ["s3://lake", "s3://lake/", "s3://lakes/a", "s3://lake/a/../b", "s3://lake//a", "file:///lake/a"] {
        assert!(Location::from_url("lake", url).is_err(), "{url}");
    }
    assert_eq!(Namespace::of(&["..", "a/b", "hộ"]).unwrap().folder(), "!2E./a!2Fb/hộ/");
    assert!(Pointer::after(Some(&Pointer::parse(b"7\n").unwrap()), 1).text().starts_with("00008-"));
}

#[test]
fn an_index_keeps_names_and_locations_apart_and_knows_its_bucket() {
    let entry =
        |path: &str| Entry { kind: Kind::Table, uuid: uuid_of(1), location: path.to_owned().try_into().unwrap() };
    let (mut index, inner) = (Index::parse("lake", b"{}").unwrap(), name("a.b.t"));
    assert!(matches!(index.add(&inner, entry("x")), Err(Error::NoNamespace(_))));
    index.add_namespace(&inner.namespace, Properties::new()).unwrap();
    index.add(&inner, entry("x/y")).unwrap();
    assert!(matches!(index.add(&inner, entry("z")), Err(Error::Exists(_))));
    assert!(["x", "x/y", "x/y/z", "a"].iter().all(|path| index.add(&name("a.u"), entry(path)).is_err()));
    assert!(matches!(index.remove_namespace(&name("a.u").namespace), Err(Error::NotEmpty(_))));
    assert!(matches!(index.find(Kind::View, &inner), Err(Error::NoView(_))));
    let document = String::from_utf8(index.to_bytes().unwrap()).unwrap();
    let entries = format!(r#"{{"t":{{"kind":"table","uuid":"{}","location":"x/y"}}}}"#, uuid_of(1));
    let namespaces =
        format!(r#""a":{{"properties":{{}},"entries":{{}}}},"a\u001fb":{{"properties":{{}},"entries":{entries}}}"#);
    assert_eq!(document, format!(r#"{{"bucket":"lake","namespaces":{{{namespaces}}}}}"#));
    assert_eq!(Index::parse("lake", document.as_bytes()), Ok(index));
    assert!(Index::parse("copy", document.as_bytes()).is_err());
}

#[test]
fn the_fuzz_targets_accept_their_samples_and_changed_ones_never_panic() {
    let check = |target: fn(&[u8]) -> bool, samples: Vec<Vec<u8>>| {
        assert!(samples.iter().all(|sample| target(sample) && !target(&sample[..sample.len() / 2])));
        mutate::each_change(&samples, 400, |bytes| _ = target(bytes));
    };
    check(fuzz::metadata, fuzz::metadata_samples());
    check(fuzz::avro, fuzz::avro_samples());
}

#[test]
fn a_number_in_the_metadata_keeps_its_last_digit() {
    for number in (2..1000).map(|number| 1.0 / f64::from(number)) {
        let parsed: Value = crate::json::parse(number.to_string().as_bytes()).unwrap();
        assert_eq!(parsed.as_f64(), Some(number));
    }
}
