//! Builds the JSON Schema of all answers, `docs/output.schema.json`, from their types.
//!
//! Each kind has a definition of its name. Types within answers have definitions in lower case. Every object is closed, so
//! that a test that validates an answer notices a field that the schema lacks.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

const REFERENCE: &str = "#/$defs/";

/// The schemas of the kinds that have been added so far.
pub struct Schemas {
    generator: SchemaGenerator,
    kinds: Map<String, Value>,
}

impl Default for Schemas {
    fn default() -> Self {
        Schemas { generator: SchemaSettings::draft2020_12().for_serialize().into_generator(), kinds: Map::new() }
    }
}

impl Schemas {
    /// Adds a kind.
    pub fn add(&mut self, kind: &str, schema: fn(&mut SchemaGenerator) -> Schema) {
        self.kinds.insert(kind.into(), schema(&mut self.generator).to_value());
    }

    /// Returns the whole schema, for answers whose `apiVersion` is `version`.
    pub fn finish(mut self, version: &str) -> Value {
        let shared = self.generator.take_definitions(true);
        let mut definitions = Map::new();
        let kinds: Vec<Value> = self.kinds.keys().map(|kind| json!({"$ref": format!("{REFERENCE}{kind}")})).collect();
        for (kind, mut schema) in self.kinds {
            (schema["type"], schema["properties"]["apiVersion"]) = ("object".into(), json!({"const": version}));
            schema["properties"]["kind"] = json!({"const": kind});
            let required = schema["required"].as_array().into_iter().flatten().cloned();
            schema["required"] = ["apiVersion", "kind"].map(Value::from).into_iter().chain(required).collect();
            close(&mut schema, &shared, &mut definitions);
            definitions.insert(kind, schema);
        }
        json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "What plinth --output json prints",
            "description": "Generated from the types of the answers. Each kind has a definition of its name.",
            "type": "object", "required": ["apiVersion", "kind"], "oneOf": kinds, "$defs": definitions})
    }
}

/// Forbids further fields in a schema and in all below it, and adds the `shared` definitions that it refers to to `used`.
fn close(schema: &mut Value, shared: &Map<String, Value>, used: &mut Map<String, Value>) {
    if schema.get("properties").is_some() && schema.get("additionalProperties").is_none() {
        let word = if schema.get("anyOf").is_some() { "unevaluatedProperties" } else { "additionalProperties" };
        schema[word] = false.into();
    }
    close_below(schema, shared, used);
}

fn close_below(schema: &mut Value, shared: &Map<String, Value>, used: &mut Map<String, Value>) {
    let Some(words) = schema.as_object_mut() else { return };
    // Rust's widths of numbers and its defaults for reading are no promise.
    words.retain(|word, _| !["format", "maximum", "default"].contains(&&**word));
    // The alternatives of an object with fields of its own describe only a part of it.
    let has_fields = words.contains_key("properties");
    for (word, inner) in words {
        match (&**word, inner) {
            ("$ref", Value::String(target)) => {
                let (mut definition, name) = (shared[&target[REFERENCE.len()..]].clone(), lower_case(target));
                close(&mut definition, shared, used);
                *target = format!("{REFERENCE}{name}");
                used.insert(name, definition);
            }
            ("anyOf" | "oneOf", Value::Array(alternatives)) if has_fields => {
                for part in alternatives {
                    if let Some(target) = part["$ref"].as_str() {
                        *part = shared[&target[REFERENCE.len()..]].clone();
                    }
                    close_below(part, shared, used);
                }
            }
            ("anyOf" | "oneOf", Value::Array(all)) => all.iter_mut().for_each(|one| close(one, shared, used)),
            ("properties", Value::Object(all)) => all.values_mut().for_each(|one| close(one, shared, used)),
            ("items" | "additionalProperties", one) => close(one, shared, used),
            ("description", Value::String(text)) => *text = text.replace('\n', " "),
            _ => {}
        }
    }
}

/// Returns `job_view` for a reference to `JobView`.
fn lower_case(reference: &str) -> String {
    let words = reference[REFERENCE.len()..].chars().flat_map(|one| [one.is_uppercase().then_some('_'), Some(one)]);
    words.flatten().skip(1).collect::<String>().to_lowercase()
}
