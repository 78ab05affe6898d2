//! Checks schemas, partition specs and sort orders, and numbers the columns of a new table.

use crate::error::{Error, Result, ensure};
use crate::json::{self, field, members, objects};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The id before that of a table's first partition field.
pub(crate) const PARTITION_ID_NONE: i64 = 999;
const PRIMITIVES: [&str; 12] = [
    "boolean",
    "int",
    "long",
    "float",
    "double",
    "date",
    "time",
    "timestamp",
    "timestamptz",
    "string",
    "uuid",
    "binary",
];
const PRIMITIVES_OF_FORMAT_3: [&str; 6] =
    ["unknown", "variant", "timestamp_ns", "timestamptz_ns", "geometry", "geography"];
const DECIMAL_DIGITS_MAX: u32 = 38;
/// Bounds the memory for the names of nested columns, each of which repeats those of its parents.
const DOTTED_NAME_BYTES_MAX: usize = 4096;

/// Returns the N of `name[N]`.
fn width(text: &str, name: &str) -> Option<i32> {
    text.strip_prefix(name)?.strip_prefix('[')?.strip_suffix(']')?.trim().parse().ok().filter(|width| *width > 0)
}

fn is_primitive(name: &str, format: i64) -> bool {
    match name.strip_suffix(')').and_then(|rest| rest.split_once('(')) {
        Some(("decimal", digits)) => digits.split_once(',').is_some_and(|(precision, scale)| {
            [precision, scale].iter().all(|it| it.trim().parse::<u32>().is_ok_and(|it| it <= DECIMAL_DIGITS_MAX))
        }),
        Some(("geometry" | "geography", _)) => format >= 3,
        _ => {
            PRIMITIVES.contains(&name)
                || width(name, "fixed").is_some()
                || (format >= 3 && PRIMITIVES_OF_FORMAT_3.contains(&name))
        }
    }
}

fn check_type(kind: &Value, format: i64, ids: &mut BTreeSet<i64>) -> Result<()> {
    if let Some(name) = kind.as_str() {
        ensure!(is_primitive(name, format), "Format {format} has no type {name}.");
        return Ok(());
    }
    let mut child = |parent: &Value, id_field: &str, type_field: &str| {
        let id = json::id(parent, id_field)?;
        ensure!(ids.insert(id), "Two columns have the id {id}.");
        check_type(&parent[type_field], format, ids)
    };
    match json::word(kind, "type", &["struct", "list", "map"])? {
        "list" => field::<bool>(kind, "element-required").and_then(|_| child(kind, "element-id", "element")),
        "map" => {
            field::<bool>(kind, "value-required")?;
            child(kind, "key-id", "key")?;
            child(kind, "value-id", "value")
        }
        _ => {
            let mut names = BTreeSet::new();
            for column in objects(kind, "fields")? {
                let name: &str = field(column, "name")?;
                ensure!(names.insert(name), "Two columns have the name {name}.");
                field::<bool>(column, "required")?;
                field::<Option<&str>>(column, "doc")?;
                child(column, "id", "type")?;
            }
            Ok(())
        }
    }
}

/// Checks a schema, and returns the ids of its columns.
pub(crate) fn column_ids(schema: &Value, format: i64) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    json::word(schema, "type", &["struct"])?;
    check_type(schema, format, &mut ids)?;
    let identifiers: Option<Vec<i64>> = field(schema, "identifier-field-ids")?;
    ensure!(identifiers.iter().flatten().all(|id| ids.contains(id)), "An identifier field is not in the schema.");
    Ok(ids)
}

/// Returns a column that is not within a list or a map, and whether it and all structs around it are required.
fn column_of(parent: &Value, id: i64) -> Option<(&Value, bool)> {
    members(&parent["fields"]).iter().find_map(|column| {
        let (found, is_required) = if column["id"] == id { (column, true) } else { column_of(&column["type"], id)? };
        Some((found, is_required && column["required"] == true))
    })
}

/// Checks the rules for the columns of a new schema that stored metadata is not held to. `names` gets their dotted names.
pub(crate) fn check_new_columns(kind: &Value, path: &str, format: i64, names: &mut BTreeSet<String>) -> Result<()> {
    let precision =
        kind.as_str().and_then(|name| name.strip_prefix("decimal(")?.split(',').next()?.trim().parse().ok());
    ensure!(precision != Some(0u32), "A decimal has at least one digit.");
    for part in ["element", "key", "value"].into_iter().filter(|part| !kind[part].is_null()) {
        check_new_columns(&kind[part], &format!("{path}{part}."), format, names)?;
    }
    for column in members(&kind["fields"]) {
        let name = format!("{path}{}", column["name"].as_str().unwrap_or_default());
        ensure!(
            name.len() <= DOTTED_NAME_BYTES_MAX,
            "A column's whole name has at most {DOTTED_NAME_BYTES_MAX} bytes."
        );
        ensure!(format >= 3 || column["initial-default"].is_null(), "Format {format} has no initial-default.");
        ensure!(
            column["type"] != "unknown" || column["required"] != true,
            "A column of type unknown can't be required."
        );
        check_new_columns(&column["type"], &format!("{name}."), format, names)?;
        ensure!(names.insert(name), "Two columns have the same name once their levels are joined with dots.");
    }
    Ok(())
}

/// Checks that the columns which identify a row can do so. Java can't load a table in which they can't.
pub(crate) fn check_identifiers(schema: &Value) -> Result<()> {
    for id in members(&schema["identifier-field-ids"]).iter().filter_map(Value::as_i64) {
        let required = column_of(schema, id).filter(|(_, is_required)| *is_required);
        let kind = required.and_then(|(column, _)| column["type"].as_str());
        ensure!(
            kind.is_some_and(|kind| !matches!(kind, "float" | "double")),
            "An identifier field must be a required primitive column that is not a float or a double."
        );
    }
    Ok(())
}

/// Checks that each transform of a spec or an order takes the type of its column. Java can't load a table otherwise.
pub(crate) fn check_source_types(derived: &Value, schema: &Value) -> Result<()> {
    for part in members(&derived["fields"]) {
        let Some((column, _)) = part["source-id"].as_i64().and_then(|id| column_of(schema, id)) else { continue };
        let transform = part["transform"].as_str().unwrap_or_default();
        let kind = column["type"].as_str().and_then(|kind| kind.split(['(', '[']).next());
        let fits = |kind: &str| match transform.split('[').next().unwrap_or_default() {
            "bucket" => !matches!(kind, "boolean" | "float" | "double" | "variant" | "geometry" | "geography"),
            "truncate" => matches!(kind, "int" | "long" | "decimal" | "string" | "binary"),
            "year" | "month" | "day" => kind == "date" || kind.starts_with("timestamp"),
            "hour" => kind.starts_with("timestamp"),
            _ => true,
        };
        ensure!(
            transform == "void" || kind.is_some_and(fits),
            "The transform {transform} does not take its column's type."
        );
    }
    Ok(())
}

/// Returns the columns that a field of a spec or an order is made from. Format 3 allows several.
pub(crate) fn sources(derived: &Value) -> Result<Vec<i64>> {
    match derived.get("source-ids") {
        Some(_) => field(derived, "source-ids"),
        None => Ok(vec![json::id(derived, "source-id")?]),
    }
}

fn check_transform(derived: &Value) -> Result<()> {
    let name: &str = field(derived, "transform")?;
    let is_known = ["identity", "year", "month", "day", "hour", "void"].contains(&name)
        || width(name, "bucket").or(width(name, "truncate")).is_some();
    ensure!(is_known, "There is no transform {name}.");
    sources(derived).map(drop)
}

/// Checks a partition spec, and gives ids to fields without one. Returns the highest id that is now in use.
pub(crate) fn complete_spec(spec: &mut Value, mut last_id: i64) -> Result<i64> {
    let given = objects(spec, "fields")?.iter().filter_map(|part| json::id(part, "field-id").ok());
    last_id = given.fold(last_id, i64::max);
    let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
    for part in spec["fields"].as_array_mut().into_iter().flatten() {
        check_transform(part)?;
        if part["field-id"].is_null() {
            last_id = last_id.saturating_add(1);
            part["field-id"] = last_id.into();
        }
        let is_new = ids.insert(json::id(part, "field-id")?) && names.insert(field::<String>(part, "name")?);
        ensure!(is_new, "Two partition fields have the same id or name.");
    }
    Ok(last_id)
}

/// Checks a sort order.
pub(crate) fn check_order(order: &Value) -> Result<()> {
    for part in objects(order, "fields")? {
        check_transform(part)?;
        json::word(part, "direction", &["asc", "desc"])?;
        json::word(part, "null-order", &["nulls-first", "nulls-last"])?;
    }
    Ok(())
}

/// The new id of each column, by the id that the client has sent.
#[derive(Default)]
pub(crate) struct Numbering(BTreeMap<i64, usize>);

impl Numbering {
    /// Numbers the columns of a checked schema from 1, a struct's own before the nested ones, as Java does.
    pub fn of(schema: &mut Value) -> Result<Self> {
        let mut numbering = Numbering::default();
        numbering.number(schema);
        if let Some(ids) = schema.get_mut("identifier-field-ids").and_then(Value::as_array_mut) {
            ids.iter_mut().try_for_each(|id| numbering.translate(id))?;
        }
        Ok(numbering)
    }

    fn assign(&mut self, id: &mut Value) {
        let new = self.0.len() + 1;
        self.0.insert(id.as_i64().unwrap_or_default(), new);
        *id = new.into();
    }

    fn number(&mut self, kind: &mut Value) {
        let parts: &[(&str, &str)] = match kind["type"].as_str() {
            Some("list") => &[("element-id", "element")],
            Some("map") => &[("key-id", "key"), ("value-id", "value")],
            Some(_) => {
                let Some(columns) = kind["fields"].as_array_mut() else { return };
                columns.iter_mut().for_each(|column| self.assign(&mut column["id"]));
                return columns.iter_mut().for_each(|column| self.number(&mut column["type"]));
            }
            None => return,
        };
        parts.iter().for_each(|(id, _)| self.assign(&mut kind[id]));
        parts.iter().for_each(|(_, nested)| self.number(&mut kind[nested]));
    }

    fn translate(&self, id: &mut Value) -> Result<()> {
        let new = id.as_i64().and_then(|old| self.0.get(&old));
        *id = (*new.ok_or_else(|| Error::Invalid("A source column is not in the schema.".into()))?).into();
        Ok(())
    }

    /// Returns the fields of a spec or an order, with the new ids of their sources and without ids of their own.
    pub fn fields_of(&self, derived: &Value) -> Result<Vec<Value>> {
        let mut parts = if derived.is_null() { Vec::new() } else { objects(derived, "fields")?.to_vec() };
        for part in parts.iter_mut().filter_map(Value::as_object_mut) {
            part.remove("field-id");
            part.get_mut("source-id").map_or(Ok(()), |id| self.translate(id))?;
            let several = part.get_mut("source-ids").and_then(Value::as_array_mut);
            several.into_iter().flatten().try_for_each(|id| self.translate(id))?;
        }
        Ok(parts)
    }
}

/// Returns whether two schemas, specs, orders or versions of a view differ at most in their ids and times.
pub(crate) fn is_same(one: &Value, other: &Value) -> bool {
    ["fields", "identifier-field-ids", "representations"].iter().all(|it| members(&one[it]) == members(&other[it]))
        && ["schema-id", "default-catalog", "default-namespace"].iter().all(|it| one[it] == other[it])
}
