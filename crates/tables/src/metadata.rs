//! The metadata of a table or a view. It stays a tree of JSON, so that fields of later formats survive a commit.

use crate::error::{Error, Result, ensure};
use crate::json::{self, field, members};
use crate::location::{Location, parse_uuid, split_url};
use crate::names::Kind;
use crate::schema::{self, PARTITION_ID_NONE};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::io::Read;

/// Largest metadata file, in bytes.
pub const METADATA_BYTES_MAX: usize = 16 << 20;
/// The format of a table whose creator names none.
pub(crate) const TABLE_FORMAT_DEFAULT: i64 = 2;
/// Stands for no id, and in an update for the one that was added last.
pub(crate) const ID_NONE: i64 = -1;
/// The branch of the current snapshot.
pub(crate) const MAIN: &str = "main";

/// A list of the metadata whose members have ids, and of which one is current.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Family {
    pub list: &'static str,
    pub id: &'static str,
    pub current: &'static str,
}

pub(crate) const SCHEMAS: Family = Family { list: "schemas", id: "schema-id", current: "current-schema-id" };
pub(crate) const SPECS: Family = Family { list: "partition-specs", id: "spec-id", current: "default-spec-id" };
pub(crate) const ORDERS: Family = Family { list: "sort-orders", id: "order-id", current: "default-sort-order-id" };
pub(crate) const SNAPSHOTS: Family = Family { list: "snapshots", id: "snapshot-id", current: "current-snapshot-id" };
pub(crate) const VERSIONS: Family = Family { list: "versions", id: "version-id", current: "current-version-id" };

/// Returns the JSON of a metadata file, which the specification allows to be in gzip.
///
/// # Errors
/// `Invalid` if the gzip is damaged, or the JSON has more than [`METADATA_BYTES_MAX`] bytes.
pub fn unpacked(document: &[u8]) -> Result<Cow<'_, [u8]>> {
    const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
    let mut json = Cow::Borrowed(document);
    if document.starts_with(GZIP_MAGIC) {
        let mut content = Vec::new();
        let read =
            flate2::read::MultiGzDecoder::new(document).take(METADATA_BYTES_MAX as u64 + 1).read_to_end(&mut content);
        ensure!(read.is_ok(), "The metadata's gzip is damaged.");
        json = content.into();
    }
    ensure!(json.len() <= METADATA_BYTES_MAX, "The metadata has more than {METADATA_BYTES_MAX} bytes.");
    Ok(json)
}

/// The content of a metadata file.
#[derive(Debug, Clone, PartialEq)]
pub struct Metadata {
    pub(crate) kind: Kind,
    /// Always an object.
    pub(crate) root: Value,
}

impl Metadata {
    /// Makes the metadata that the updates of a creation are applied to.
    pub(crate) fn blank(kind: Kind, format: i64) -> Result<Self> {
        let root = match kind {
            Kind::Table => json!({
                "format-version": format, "last-column-id": 0, "last-partition-id": PARTITION_ID_NONE, "properties": {},
                "refs": {}, "snapshots": [], "snapshot-log": [], "metadata-log": [],
                "statistics": [], "partition-statistics": [],
            }),
            Kind::View => json!({ "format-version": format, "properties": {} }),
        };
        let mut blank = Metadata { kind, root };
        blank.check_format(format)?;
        blank.fit_format();
        Ok(blank)
    }

    /// Reads a metadata file.
    ///
    /// # Errors
    /// `Invalid` if it is too large, malformed, or of the other kind.
    pub fn parse(kind: Kind, document: &[u8]) -> Result<Self> {
        let root: Value = json::parse(&unpacked(document)?)?;
        ensure!(root.is_object(), "The metadata is not a JSON object.");
        let mut metadata = Metadata { kind, root };
        metadata.check_format(field(&metadata.root, "format-version")?)?;
        if kind == Kind::Table {
            metadata.fill_optional()?;
        }
        metadata.check()?;
        Ok(metadata)
    }

    /// Adds what early writers have left out.
    fn fill_optional(&mut self) -> Result<()> {
        if self.format() == 1 && self.root["schemas"].is_null() {
            let mut only = json::object(&self.root, "schema")?.clone();
            only["schema-id"] = only["schema-id"].as_i64().unwrap_or(0).into();
            self.root[SCHEMAS.current] = only["schema-id"].clone();
            self.root["schemas"] = json!([only]);
        }
        if self.format() == 1 && self.root[SPECS.list].is_null() {
            self.root[SPECS.list] = json!([{ "spec-id": 0, "fields": self.root["partition-spec"] }]);
            self.root[SPECS.current] = 0.into();
        }
        if self.format() == 1 && self.root["last-partition-id"].is_null() {
            let mut last_id = PARTITION_ID_NONE;
            for spec in self.list_mut(SPECS.list) {
                last_id = last_id.max(schema::complete_spec(spec, PARTITION_ID_NONE)?);
            }
            self.root["last-partition-id"] = last_id.into();
        }
        if self.format() == 1 && self.root[ORDERS.list].is_null() {
            self.root[ORDERS.list] = json!([{ "order-id": 0, "fields": [] }]);
            self.root[ORDERS.current] = 0.into();
        }
        // A list that can't be read must not count as an empty one: a clean-up would delete its files.
        for list in [SNAPSHOTS.list, "snapshot-log", "metadata-log", "statistics", "partition-statistics"] {
            if !self.root[list].is_null() {
                json::objects(&self.root, list)?;
            }
        }
        ensure!(self.root["refs"].is_null() || self.root["refs"].is_object(), "The field refs is not valid.");
        if let Some(current) = self.root[SNAPSHOTS.current].as_i64().filter(|id| *id != ID_NONE) {
            self.map_mut("refs").entry(MAIN).or_insert_with(|| json!({ "type": "branch", "snapshot-id": current }));
        }
        Ok(())
    }

    /// Writes the fields that depend on a table's format.
    pub(crate) fn fit_format(&mut self) {
        if self.kind == Kind::View {
            return;
        }
        let (format, main) = (self.format(), self.root["refs"][MAIN]["snapshot-id"].as_i64());
        let of_format_1 = |family| self.current(family).filter(|_| format == 1);
        let counter = |name, first| (format >= first).then(|| self.number(name).into());
        let fields = [
            ("schema", of_format_1(SCHEMAS).cloned()),
            ("partition-spec", of_format_1(SPECS).map(|spec| spec["fields"].clone())),
            ("last-sequence-number", counter("last-sequence-number", 2)),
            ("next-row-id", counter("next-row-id", 3)),
            // Early readers need the field.
            (SNAPSHOTS.current, main.or((format < 3).then_some(ID_NONE)).map(Value::from)),
        ];
        let root = self.root.as_object_mut().expect("the root is an object");
        for (name, value) in fields {
            match value {
                Some(value) => root.insert(name.into(), value),
                None => root.remove(name),
            };
        }
    }

    pub(crate) fn check_format(&self, format: i64) -> Result<()> {
        let newest = if self.kind == Kind::Table { 3 } else { 1 };
        ensure!((1..=newest).contains(&format), "Format {format} is not supported: the newest is {newest}.");
        Ok(())
    }

    /// Checks that a client can load it.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(parse_uuid(self.uuid()).is_some(), "The metadata has no UUID.");
        field::<&str>(&self.root, "location")?;
        field::<Option<std::collections::BTreeMap<&str, &str>>>(&self.root, "properties")?;
        let current = |family: Family| {
            self.current(family).ok_or_else(|| Error::Invalid(format!("{} is not in {}.", family.current, family.list)))
        };
        if self.kind == Kind::View {
            let schema = self.member(SCHEMAS, json::id(current(VERSIONS)?, "schema-id")?);
            ensure!(schema.is_some(), "The schema of the view's current version is missing.");
            return Ok(());
        }
        json::id(&self.root, "last-column-id")?;
        let columns = schema::column_ids(current(SCHEMAS)?, self.format())?;
        for family in [SPECS, ORDERS] {
            for derived in json::objects(current(family)?, "fields")?.iter().filter(|it| it["transform"] != "void") {
                let is_there = schema::sources(derived)?.iter().all(|id| columns.contains(id));
                ensure!(is_there, "The current one of {} uses a column that is not in the schema.", family.list);
            }
        }
        if self.root["refs"].get(MAIN).is_some() {
            current(SNAPSHOTS)?;
        }
        Ok(())
    }

    /// Returns the file's content.
    ///
    /// # Errors
    /// `Invalid` if it could not be read again.
    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        let document = serde_json::to_vec(&self.root).expect("all keys are strings");
        ensure!(
            document.len() <= METADATA_BYTES_MAX,
            "The metadata would have more than {METADATA_BYTES_MAX} bytes. Expire old snapshots."
        );
        json::parsed_bytes(&document).map(|_| document)
    }

    /// Returns its JSON.
    pub fn into_json(self) -> Value {
        self.root
    }

    /// Returns the version of its format.
    pub fn format(&self) -> i64 {
        self.number("format-version")
    }

    /// Returns the UUID of the table or the view.
    pub fn uuid(&self) -> &str {
        self.root[self.uuid_field()].as_str().unwrap_or_default()
    }

    /// Gives a table that has no name yet another UUID.
    pub fn set_uuid(&mut self, uuid: &str) {
        let name = self.uuid_field();
        self.root[name] = uuid.into();
    }

    /// Sets a property.
    pub fn set_property(&mut self, name: &str, value: &str) {
        self.map_mut("properties").insert(name.into(), value.into());
    }

    /// Removes a property, and returns its value.
    pub fn take_property(&mut self, name: &str) -> Option<String> {
        self.map_mut("properties").remove(name)?.as_str().map(String::from)
    }

    pub(crate) fn uuid_field(&self) -> &'static str {
        if self.kind == Kind::Table { "table-uuid" } else { "view-uuid" }
    }

    /// Returns its location.
    ///
    /// # Errors
    /// `Invalid` unless that is in this bucket.
    pub fn location(&self, bucket: &str) -> Result<Location> {
        Location::from_url(bucket, field(&self.root, "location")?)
    }

    /// Returns the number of a table's snapshots.
    pub fn snapshots(&self) -> usize {
        self.list(SNAPSHOTS.list).len()
    }

    /// Returns the number of a table's branches and tags.
    pub fn branches_and_tags(&self) -> usize {
        self.root["refs"].as_object().map_or(0, Map::len)
    }

    /// Returns a total from the summary of the current snapshot, such as `total-records`. Writers may leave it out.
    pub fn total(&self, name: &str) -> Option<u64> {
        match self.current(SNAPSHOTS) {
            Some(snapshot) => snapshot["summary"][name].as_str()?.parse().ok(),
            None => (self.kind == Kind::Table).then_some(0),
        }
    }

    /// Returns the properties that make engines write files outside the location.
    pub fn paths_outside_location(&self) -> impl Iterator<Item = &'static str> {
        let folder_of = |url: &Value| {
            let (bucket, path) = split_url(url.as_str()?)?;
            Some(format!("{bucket}/{}/", path.trim_end_matches('/')))
        };
        let location = folder_of(&self.root["location"]).unwrap_or_default();
        ["write.data.path", "write.metadata.path"].into_iter().filter(move |name| {
            let url = &self.root["properties"][name];
            url.is_string() && !folder_of(url).is_some_and(|folder| folder.starts_with(&location))
        })
    }

    /// Returns an integer field, or 0.
    pub(crate) fn number(&self, name: &str) -> i64 {
        self.root[name].as_i64().unwrap_or(0)
    }

    /// Returns a property that is true or false. As in Java, any other text is false.
    pub(crate) fn flag(&self, name: &str, default: bool) -> bool {
        self.root["properties"][name].as_str().map_or(default, |text| text.eq_ignore_ascii_case("true"))
    }

    /// Returns a property that is a count, which is at least 1.
    pub(crate) fn count_property(&self, name: &str, default: usize) -> usize {
        self.root["properties"][name].as_str().and_then(|text| text.parse().ok()).unwrap_or(default).max(1)
    }

    pub(crate) fn list(&self, name: &str) -> &[Value] {
        members(&self.root[name])
    }

    pub(crate) fn list_mut(&mut self, name: &str) -> &mut Vec<Value> {
        let list = &mut self.root[name];
        if !list.is_array() {
            *list = json!([]);
        }
        list.as_array_mut().expect("it has been made a list")
    }

    pub(crate) fn map_mut(&mut self, name: &str) -> &mut Map<String, Value> {
        let map = &mut self.root[name];
        if !map.is_object() {
            *map = json!({});
        }
        map.as_object_mut().expect("it has been made an object")
    }

    pub(crate) fn member(&self, family: Family, id: i64) -> Option<&Value> {
        self.list(family.list).iter().rfind(|member| member[family.id] == id)
    }

    pub(crate) fn current(&self, family: Family) -> Option<&Value> {
        self.member(family, self.root[family.current].as_i64()?)
    }
}
