//! The OpenAPI 3.1 description of the admin API, made from the table of operations and the schemas of the program's answers.

use crate::operations::{OPERATIONS, Operation, PAGING, Parameter};
use crate::settings::Role;
use serde_json::{Map, Value, json};

const SCHEMAS: &str = include_str!("../../../docs/output.schema.json");
const REFERENCE: &str = "#/components/schemas/";

/// Returns the description.
pub fn description() -> Value {
    let mut paths = json!({});
    for operation in OPERATIONS {
        paths[operation.path()][if operation.changes() { "post" } else { "get" }] = describe(operation);
    }
    let all: Value = serde_json::from_str(&SCHEMAS.replace("#/$defs/", REFERENCE)).expect("tests read the schemas");
    let mut schemas = Map::new();
    collect(&paths, &all["$defs"], &mut schemas);
    let schemes = json!({"session": {"type": "http", "scheme": "bearer"}, "service": {"type": "mutualTLS"}});
    json!({"openapi": "3.1.0", "info": {"title": "Plinth admin API", "version": "1"}, "paths": paths,
        "security": [{"session": []}, {"service": []}], "components": {"schemas": schemas, "securitySchemes": schemes}})
}

/// Adds the schemas that a value refers to, and those that they refer to.
fn collect(value: &Value, all: &Value, used: &mut Map<String, Value>) {
    if let Some(name) = value.as_str().and_then(|text| text.strip_prefix(REFERENCE)?.split('/').next())
        && used.insert(name.into(), all[name].clone()).is_none()
    {
        collect(&all[name], all, used);
    }
    let inner = value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(Map::values));
    inner.for_each(|inner| collect(inner, all, used));
}

fn schema(parameter: &Parameter) -> Value {
    match parameter.name {
        _ if parameter.is_flag => json!({"type": "boolean"}),
        name if PAGING[1..].contains(&name) => json!({"type": "integer", "minimum": 0}),
        _ => json!({"type": "string"}),
    }
}

fn describe(operation: &Operation) -> Value {
    let answer = |kind: &str, text: &str| json!({"description": text, "content": {"application/json": {"schema": {"$ref": format!("{REFERENCE}{kind}")}}}});
    let (in_body, in_url): (Vec<_>, Vec<_>) =
        operation.parameters().partition(|it| operation.changes() && !it.is_in_path);
    let parameter = |it: &Parameter| json!({"name": it.name, "in": if it.is_in_path { "path" } else { "query" }, "required": it.is_required, "schema": schema(it)});
    let mut described = json!({"operationId": operation.id, "summary": operation.summary, "x-role": operation.role,
        "parameters": in_url.iter().map(parameter).collect::<Vec<_>>(),
        "responses": {"200": answer(operation.kind, "Done."), "default": answer("Error", "Refused, or failed.")}});
    if operation.changes() {
        let properties: Map<String, Value> = in_body.iter().map(|it| (it.name.into(), schema(it))).collect();
        let required: Vec<&str> = in_body.iter().filter(|it| it.is_required).map(|it| it.name).collect();
        let body =
            json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false});
        described["requestBody"] = json!({"required": true, "content": {"application/json": {"schema": body}}});
    }
    if let Some(name) = operation.confirmed() {
        described["description"] =
            format!("`confirm` repeats `{name}`. A session needs a one-time code of the last 5 minutes.").into();
    }
    if operation.confirmed().is_none() && operation.needs_proof(&Default::default()) {
        described["description"] =
            "Unless it only reads, a session needs a one-time code of the last 5 minutes.".into();
    }
    if operation.is_list() {
        let total = json!({"description": "Items whose name has `contains`.", "schema": {"type": "integer"}});
        described["responses"]["200"]["headers"] = json!({ "X-Total-Count": total });
    }
    if operation.admits(Role::Agency) {
        described["x-agency"] = true.into();
    }
    if operation.role.is_none() {
        described["security"] = json!([]);
    }
    described
}
