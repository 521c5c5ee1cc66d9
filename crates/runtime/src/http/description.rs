//! `GET /v1/openapi.json`: the paths of `openapi.json`, with the schemas of the Rust types. `strict.rs`
//! refuses input that the description does not list.

use crate::http::{
    bodies::{Answered, Empty, Entries, Notification, PrefixEvent, Recorded, Replicas},
    problem::Problem,
    strict::DESCRIPTION,
    versions,
};
use chinwag_node::wire::Schema;
use chinwag_service::{
    dynamic::erased::ServiceVTable,
    schema::{JsonSchemas, body_schemas},
    store::Store,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The prefixes of the paths that only the store has.
const STORE_PATHS: [&str; 2] = ["/v1/kv", "/v1/elements"];

/// A placeholder for the operation in a body. The service's real schema replaces the placeholder's.
#[derive(Deserialize)]
struct Operation {}

/// A placeholder for the answer in a body, like [`Operation`].
#[derive(Deserialize)]
struct Answer {}

/// Returns the OpenAPI document for a service, as JSON.
pub fn openapi(service: &ServiceVTable) -> String {
    let mut api: Value = DESCRIPTION.parse().expect("the description is JSON");
    for (path, part) in [("/v1/update", "operation"), ("/v1/query", "query")] {
        let lines = Schema::request_lines(service, part).join("\n");
        api["paths"][path]["post"]["description"] =
            format!("The service {} has:\n```\n{lines}\n```", service.name()).into();
    }
    api["components"]["parameters"]["version"]["example"] = versions::name(service).into();

    let JsonSchemas { operation, query, answer, components } = (service.json_schemas)();
    let mut schemas = components;
    schemas.extend(body_schemas::<Answered<Answer>>());
    schemas.extend(body_schemas::<Empty>());
    schemas.extend(body_schemas::<Notification<Operation, Answer>>());
    schemas.extend(body_schemas::<Problem>());
    schemas.extend(body_schemas::<Recorded<Operation>>());
    schemas.extend(body_schemas::<Replicas>());
    for (name, schema) in [("Operation", operation), ("Query", query), ("Answer", answer)] {
        schemas.insert(name.into(), schema);
    }
    schemas.insert("FirstAnswers".into(), first_answers_schema());

    if service.is::<Store>() {
        add_store_schemas(&mut schemas);
        add_examples(&mut api);
    } else {
        let paths = api["paths"].as_object_mut().expect("it has paths");
        paths.retain(|path, _| !STORE_PATHS.iter().any(|start| path.starts_with(start)));
    }

    let mut schemas = Value::Object(schemas);
    add_descriptions(&api["components"]["schemas"], &mut schemas);
    api["components"]["schemas"] = schemas;
    format!("{api:#}\n")
}

/// Returns the schema of one session in the response of `/v1/queries`. The parts of a tuple have no names to
/// which [`add_descriptions`] could attach their texts.
fn first_answers_schema() -> Value {
    let answer =
        json!({ "anyOf": [{ "type": "null" }, { "$ref": "#/components/schemas/Answer" }] });
    let parts = json!([
        { "type": "string", "description": "The new session token. It replaces those of the request." },
        { "type": "string", "description": "The context of the answers, for a later write to the store." },
        { "type": "array", "items": answer, "description": "For each query, its answer or null." },
    ]);
    json!({ "type": "array", "prefixItems": parts, "minItems": 3, "maxItems": 3 })
}

fn add_store_schemas(schemas: &mut Map<String, Value>) {
    schemas.extend(body_schemas::<PrefixEvent>());
    schemas.extend(body_schemas::<Entries>());

    // Each path that reads one key responds with one variant of the answer.
    let answer = schemas.get("service.StoreAnswer").cloned().unwrap_or_default();
    for name in ["Elements", "Values"] {
        let mut variants = answer["oneOf"].as_array().into_iter().flatten();
        let variant = variants.find(|variant| variant["title"] == name.to_lowercase());
        schemas.extend(variant.map(|variant| (name.into(), variant.clone())));
    }
}

/// Copies the texts of `openapi.json` into the schemas, because the schemas are derived from `Deserialize`,
/// which knows no doc comments.
fn add_descriptions(texts: &Value, schema: &mut Value) {
    for (name, part) in texts.as_object().into_iter().flatten() {
        if name == "description" {
            schema[name] = part.clone();
        } else if let Some(inner) = schema.get_mut(name) {
            add_descriptions(part, inner);
        }
    }
}

fn add_examples(api: &mut Value) {
    let updates = json!({
        "put": { "value": { "put": { "key": "door", "value": "open" } } },
        "set_field": { "value": { "set_field": { "key": "ann", "field": "city", "value": "Oslo" } } },
        "lock": { "value": { "lock": { "key": "lock", "holder": "ann", "ttl_ms": 10_000 } } },
    });
    let queries = json!({
        "get": { "value": { "get": "door" } },
        "read": { "value": { "read": ["door", "lock"] } },
        "scan": { "value": { "scan": { "prefix": "doors/", "limit": 10 } } },
    });

    for (path, examples) in [("/v1/update", updates), ("/v1/query", queries)] {
        api["paths"][path]["post"]["requestBody"]["content"]["application/json"]["examples"] =
            examples;
    }
}
