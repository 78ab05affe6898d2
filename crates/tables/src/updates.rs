//! Applies the updates of one commit to the metadata of a table or a view.

use crate::error::{Error, Result, ensure};
use crate::expiry::{EXPIRE_ACTION, Expiry};
use crate::json::{self, field};
use crate::location::parse_uuid;
use crate::metadata::{Family, ID_NONE, Metadata, ORDERS, SCHEMAS, SPECS, VERSIONS};
use crate::names::Kind;
use crate::schema::{self, PARTITION_ID_NONE};
use crate::snapshots;
use crate::times::{self, REPAIR_TIMES_ACTION};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The versions of a view that are kept, unless its property says otherwise.
const VIEW_VERSIONS_KEPT: (&str, usize) = ("version.history.num-entries", 10);
/// A view has no format of tables, so its columns may have the types of the newest.
const FORMAT_OF_VIEW_COLUMNS: i64 = 3;
/// The specification reserves the ids above this one.
const COLUMN_ID_MAX: i64 = i32::MAX as i64 - 200;

/// Metadata in the middle of a commit.
pub(crate) struct Draft {
    pub metadata: Metadata,
    now_ms: i64,
    /// Whether the commit creates the table, which may then bring a history of its own.
    is_first: bool,
    last_added: BTreeMap<Family, i64>,
    added_snapshots: BTreeSet<i64>,
}

impl Draft {
    /// Begins a commit.
    pub fn new(metadata: Metadata, now_ms: i64) -> Self {
        let is_first = metadata.uuid().is_empty();
        Draft { metadata, now_ms, is_first, last_added: BTreeMap::new(), added_snapshots: BTreeSet::new() }
    }

    /// Applies one update.
    pub fn apply(&mut self, update: &Value) -> Result<()> {
        let (action, metadata): (&str, _) = (field(update, "action")?, &mut self.metadata);
        match (metadata.kind, action) {
            (_, "assign-uuid") => {
                let uuid =
                    parse_uuid(field(update, "uuid")?).ok_or_else(|| Error::Invalid("uuid is not a UUID.".into()))?;
                self.set_once(self.metadata.uuid_field(), &uuid)?;
            }
            // Trino sends a new location whenever it replaces a view. A view has no files that would have to be there.
            (Kind::View, "set-location") if !self.is_first => drop(field::<&str>(update, "location")?),
            (_, "set-location") => {
                self.set_once("location", field::<&str>(update, "location")?.trim_end_matches('/'))?
            }
            (_, "upgrade-format-version") => {
                let format = field(update, "format-version")?;
                metadata.check_format(format)?;
                ensure!(format >= metadata.format(), "Format {} can't be lowered.", metadata.format());
                metadata.root["format-version"] = format.into();
            }
            (_, "set-properties") => {
                let properties: BTreeMap<&str, &str> = field(update, "updates")?;
                metadata
                    .map_mut("properties")
                    .extend(properties.into_iter().map(|(name, it)| (name.into(), it.into())));
            }
            (_, "remove-properties") => {
                for name in field::<Vec<&str>>(update, "removals")? {
                    metadata.map_mut("properties").remove(name);
                }
            }
            (_, "add-schema") => self.add_schema(update)?,
            (Kind::View, "add-view-version") => self.add_version(json::object(update, "view-version")?)?,
            (Kind::View, "set-current-view-version") => self.set_version(field(update, "view-version-id")?)?,
            (Kind::View, _) => return Err(unknown(action)),
            (Kind::Table, _) => self.apply_to_table(action, update)?,
        }
        Ok(())
    }

    fn apply_to_table(&mut self, action: &str, update: &Value) -> Result<()> {
        let table = &mut self.metadata;
        match action {
            "set-current-schema" => self.choose(SCHEMAS, field(update, "schema-id")?)?,
            "set-default-spec" => self.choose(SPECS, field(update, "spec-id")?)?,
            "set-default-sort-order" => self.choose(ORDERS, field(update, "sort-order-id")?)?,
            "remove-schemas" => self.remove(SCHEMAS, &field(update, "schema-ids")?)?,
            "remove-partition-specs" => self.remove(SPECS, &field(update, "spec-ids")?)?,
            "add-spec" => {
                let mut spec = json::object(update, "spec")?.clone();
                let last_id = table.number("last-partition-id").max(PARTITION_ID_NONE);
                table.root["last-partition-id"] = schema::complete_spec(&mut spec, last_id)?.into();
                self.add(SPECS, spec, 0)?;
            }
            "add-sort-order" => {
                let mut order = json::object(update, "sort-order")?.clone();
                schema::check_order(&order)?;
                // The id 0 is reserved for the order without fields.
                let is_sorted = !json::members(&order["fields"]).is_empty();
                if !is_sorted {
                    order["order-id"] = 0.into();
                }
                self.add(ORDERS, order, is_sorted.into())?;
            }
            "add-snapshot" => {
                let snapshot = json::object(update, "snapshot")?;
                if !self.is_first {
                    snapshots::check_origins(table, snapshot)?;
                }
                self.added_snapshots.insert(snapshots::add(table, snapshot, self.now_ms)?);
            }
            EXPIRE_ACTION => Expiry::of(table, field(update, "keep")?, self.now_ms)?.apply(table),
            REPAIR_TIMES_ACTION => times::repair(table, self.now_ms),
            "set-snapshot-ref" => snapshots::set_reference(table, update, &self.added_snapshots, self.now_ms)?,
            "remove-snapshots" => snapshots::remove(table, &field(update, "snapshot-ids")?),
            "remove-snapshot-ref" => drop(table.map_mut("refs").remove(field::<&str>(update, "ref-name")?)),
            "set-statistics" | "set-partition-statistics" => {
                snapshots::set_statistics(table, action.trim_start_matches("set-"), update)?;
            }
            "remove-statistics" | "remove-partition-statistics" => {
                snapshots::remove_statistics(
                    table,
                    action.trim_start_matches("remove-"),
                    field(update, "snapshot-id")?,
                );
            }
            "add-encryption-key" => {
                let key = json::object(update, "encryption-key")?;
                let id: &str = field(key, "key-id")?;
                field::<&str>(key, "encrypted-key-metadata")?;
                if !table.list("encryption-keys").iter().any(|known| known["key-id"] == id) {
                    table.list_mut("encryption-keys").push(json::without_nulls(key));
                }
            }
            "remove-encryption-key" => {
                let id: &str = field(update, "key-id")?;
                table.list_mut("encryption-keys").retain(|known| known["key-id"] != id);
            }
            _ => return Err(unknown(action)),
        }
        Ok(())
    }

    /// Sets a field that the index repeats, so that it can never change.
    fn set_once(&mut self, name: &str, value: &str) -> Result<()> {
        let old = &mut self.metadata.root[name];
        ensure!(old.as_str().is_none_or(|old| old.trim_end_matches('/') == value), "The {name} can't be changed.");
        *old = value.into();
        Ok(())
    }

    fn add_schema(&mut self, update: &Value) -> Result<()> {
        let (new, metadata) = (json::object(update, "schema")?, &mut self.metadata);
        if metadata.kind == Kind::Table {
            let highest = schema::column_ids(new, metadata.format())?.last().copied().unwrap_or(0);
            let stated = field::<Option<i32>>(update, "last-column-id")?.map_or(0, i64::from);
            ensure!(highest.max(stated) <= COLUMN_ID_MAX, "The ids of columns end at {COLUMN_ID_MAX}.");
            schema::check_identifiers(new)?;
            schema::check_new_columns(new, "", metadata.format(), &mut BTreeSet::new())?;
            metadata.root["last-column-id"] = metadata.number("last-column-id").max(highest).max(stated).into();
        } else {
            schema::column_ids(new, FORMAT_OF_VIEW_COLUMNS)?;
        }
        self.add(SCHEMAS, json::without_nulls(new), 0)
    }

    /// Adds a member under the id that it has. If that is missing or stands for something else, it gets a new one.
    fn add(&mut self, family: Family, mut new: Value, least_id: i64) -> Result<()> {
        let stated = field::<Option<i32>>(&new, family.id)?.map(i64::from).filter(|id| *id >= least_id);
        let known = self.metadata.list(family.list).iter().filter_map(|it| json::id(it, family.id).ok());
        let next = known.map(|id| id + 1).fold(least_id, i64::max);
        let id = match stated.map(|id| (id, self.metadata.member(family, id))) {
            Some((id, Some(known))) if schema::is_same(known, &new) => {
                self.last_added.insert(family, id);
                return Ok(());
            }
            // The id of an expired version of a view does not come back.
            Some((id, None)) if family != VERSIONS => id,
            _ => next,
        };
        new[family.id] = id.into();
        self.last_added.insert(family, json::id(&new, family.id)?);
        self.metadata.list_mut(family.list).push(new);
        Ok(())
    }

    /// Returns the id of the member that an update names.
    fn resolve(&self, family: Family, id: i64) -> Result<i64> {
        let meant = if id == ID_NONE { self.last_added.get(&family).copied() } else { Some(id) };
        let found = meant.filter(|id| self.metadata.member(family, *id).is_some());
        found.ok_or_else(|| Error::Invalid(format!("The {} {id} is not in {}.", family.id, family.list)))
    }

    fn choose(&mut self, family: Family, id: i64) -> Result<()> {
        self.metadata.root[family.current] = self.resolve(family, id)?.into();
        Ok(())
    }

    fn remove(&mut self, family: Family, ids: &BTreeSet<i64>) -> Result<()> {
        ensure!(!ids.contains(&self.metadata.number(family.current)), "The {} can't be removed.", family.current);
        self.metadata.list_mut(family.list).retain(|it| it[family.id].as_i64().is_none_or(|id| !ids.contains(&id)));
        Ok(())
    }

    fn add_version(&mut self, version: &Value) -> Result<()> {
        field::<BTreeMap<&str, &str>>(version, "summary")?;
        field::<Vec<&str>>(version, "default-namespace")?;
        field::<Option<&str>>(version, "default-catalog")?;
        let mut dialects = BTreeSet::new();
        for representation in json::objects(version, "representations")? {
            if field::<&str>(representation, "type")? == "sql" {
                field::<&str>(representation, "sql")?;
                let dialect = field::<&str>(representation, "dialect")?.to_lowercase();
                ensure!(dialects.insert(dialect), "A version of a view has one query for each dialect.");
            }
        }
        let mut version = json::without_nulls(version);
        times::admit(&mut version, self.now_ms)?;
        version["schema-id"] = self.resolve(SCHEMAS, field(&version, "schema-id")?)?.into();
        self.add(VERSIONS, version, 1)
    }

    fn set_version(&mut self, id: i64) -> Result<()> {
        let (id, view) = (self.resolve(VERSIONS, id)?, &mut self.metadata);
        if view.root[VERSIONS.current] == id {
            return Ok(());
        }
        view.root[VERSIONS.current] = id.into();
        view.list_mut("version-log").push(json!({ "version-id": id, "timestamp-ms": self.now_ms }));
        let kept = view.count_property(VIEW_VERSIONS_KEPT.0, VIEW_VERSIONS_KEPT.1);
        let versions = view.list_mut(VERSIONS.list);
        let old = versions.iter().take(versions.len().saturating_sub(kept)).filter_map(|it| it[VERSIONS.id].as_i64());
        let expired: BTreeSet<i64> = old.filter(|old| *old != id).collect();
        let is_expired = |item: &Value| item[VERSIONS.id].as_i64().is_some_and(|id| expired.contains(&id));
        versions.retain(|version| !is_expired(version));
        let log = view.list_mut("version-log");
        if let Some(last) = log.iter().rposition(is_expired) {
            log.drain(..=last);
        }
        Ok(())
    }

    /// Ends the commit.
    pub fn finish(self) -> Result<Metadata> {
        let Draft { mut metadata, now_ms, last_added, added_snapshots, .. } = self;
        if metadata.kind == Kind::Table {
            for family in [SPECS, ORDERS]
                .into_iter()
                .filter(|it| last_added.contains_key(it) || last_added.contains_key(&SCHEMAS))
            {
                if let Some((derived, columns)) = metadata.current(family).zip(metadata.current(SCHEMAS)) {
                    schema::check_source_types(derived, columns)?;
                }
            }
            snapshots::unlog_intermediate(&mut metadata, &added_snapshots);
            let latest_ms = metadata.number("last-updated-ms").max(snapshots::last_logged_ms(&metadata));
            metadata.root["last-updated-ms"] = now_ms.max(latest_ms).into();
        }
        metadata.fit_format();
        metadata.check().map(|()| metadata)
    }
}

fn unknown(action: &str) -> Error {
    Error::Invalid(format!("The update {action} is not known here."))
}
