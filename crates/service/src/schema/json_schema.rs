//! Generates JSON Schemas from the types of a service, for the OpenAPI description of the HTTP API.
//! `dynamic/json.rs` reads and writes the JSON that they describe. The parent module defines *tracer*,
//! *place* and *sample*.
//!
//! The crate `schemars` would require another derive on each of the user's types. The tracer needs none, but
//! it cannot see doc comments or the format of a string. Where it cannot determine a type, the schema allows
//! any JSON.

use super::{Choice, Names, OPAQUE, Shape, Tracer, trace};
use chinwag_proto::service::{Encoding, Service};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// At this nesting depth, the schema allows any JSON. This ends the recursion for types that contain
/// themselves without a struct or an enum in between.
const DEPTH_MAX: usize = 32;

/// The schemas of a service. They refer to each struct and enum as `#/components/schemas/service.NAME`.
#[derive(Debug, Default)]
pub struct JsonSchemas {
    /// The schema of an operation.
    pub operation: Value,
    /// The schema of a query.
    pub query: Value,
    /// The schema of an answer.
    pub answer: Value,
    /// The structs and enums, by their names with the prefix `service.`.
    pub components: Map<String, Value>,
}

/// Returns the schemas of the service `S`, which must not be type-erased.
pub fn json_schemas<S: Service>() -> JsonSchemas {
    let mut walk = Walk::default();
    let operation = walk.root::<S::Op>();
    let query = walk.root::<S::Query>();
    let answer = walk.root::<S::Answer>();
    JsonSchemas { operation, query, answer, components: walk.components }
}

/// Returns the schemas of the structs and enums in `T`, which is a body type of the HTTP API itself. Their
/// names have no `service.` prefix.
pub fn body_schemas<T: DeserializeOwned>() -> Map<String, Value> {
    let mut walk = Walk { is_api_type: true, ..Walk::default() };
    walk.root::<T>();
    walk.components
}

/// A traversal of several types, which collects the schemas of their structs and enums.
#[derive(Default)]
struct Walk {
    /// Whether the types belong to the API, and not to a service.
    is_api_type: bool,
    components: Map<String, Value>,
    /// The name of each component, by its visitor and its shape.
    names: BTreeMap<(&'static str, String), String>,
}

/// A place in a type, and the samples that lead there.
#[derive(Clone)]
struct Place {
    run: fn(&mut Tracer),
    path: Vec<usize>,
    choices: Vec<Choice>,
}

impl Place {
    /// Runs the tracer to this place. It always asks for the human-readable form of the types, because JSON
    /// uses that form whichever encoding the service has.
    fn trace(&self, omitted: Option<usize>) -> Option<Tracer> {
        trace(self.run, Encoding::SelfDescribing, &self.path, self.choices.clone(), omitted)
    }

    fn part(&self, index: usize) -> Self {
        Self { path: [&self.path[..], &[index]].concat(), ..self.clone() }
    }
}

impl Walk {
    fn root<T: DeserializeOwned>(&mut self) -> Value {
        let run = |tracer: &mut Tracer| drop(T::deserialize(tracer));
        self.visit(Place { run, path: Vec::new(), choices: Vec::new() })
    }

    fn visit(&mut self, place: Place) -> Value {
        let reached = place.trace(None);
        if place.path.len() >= DEPTH_MAX {
            return json!({});
        }
        let Some(Tracer { found: Some((shape, visitor)), name, choices, .. }) = reached else {
            return json!({});
        };

        let place = Place { choices, ..place };
        if !matches!(shape, Shape::Struct(_) | Shape::Enum(_)) {
            return self.schema(shape, &place);
        }

        let key = (visitor, shape.to_string());
        if !self.names.contains_key(&key) {
            let name = self.unused_name(name);
            self.names.insert(key.clone(), name.clone());
            let schema = self.schema(shape, &place);
            self.components.insert(name, schema);
        }
        json!({ "$ref": format!("#/components/schemas/{}", self.names[&key]) })
    }

    /// Returns a component name that is not in use yet. Types with the same name, such as the instances of a
    /// generic type, get a numeric suffix.
    fn unused_name(&self, name: &str) -> String {
        let prefix = if self.is_api_type { "" } else { "service." };
        let name = format!("{prefix}{}", name.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));

        let numbered = (2..).map(|number| format!("{name}{number}"));
        let mut all = std::iter::once(name.clone()).chain(numbered);
        all.find(|name| !self.names.values().any(|used| used == name)).expect("numbers do not end")
    }

    fn schema(&mut self, shape: Shape, place: &Place) -> Value {
        match shape {
            // The API uses `u16` only in responses, where it is never written as a string.
            Shape::Scalar("u16") if self.is_api_type => json!({ "type": "integer", "minimum": 0 }),
            Shape::Scalar(name) => scalar(name),
            Shape::Option => json!({ "anyOf": [self.visit(place.part(0)), { "type": "null" }] }),
            Shape::Newtype => self.visit(place.part(0)),
            Shape::List => json!({ "type": "array", "items": self.visit(place.part(0)) }),
            Shape::Map => {
                json!({ "type": "object", "additionalProperties": self.visit(place.part(1)) })
            }
            Shape::Tuple(length) | Shape::TupleVariant(length) => {
                let items: Vec<_> =
                    (0..length).map(|index| self.visit(place.part(index))).collect();
                json!({ "type": "array", "prefixItems": items, "minItems": length, "maxItems": length })
            }
            Shape::Struct(names) | Shape::StructVariant(names) => self.fields(names, place),
            Shape::Enum(names) => self.variants(names, place),
        }
    }

    fn fields(&mut self, names: Names, place: &Place) -> Value {
        let mut properties = Map::new();
        let mut required = Vec::new();
        for (index, name) in names.iter().enumerate() {
            properties.insert((*name).into(), self.visit(place.part(index)));
            if place.trace(Some(index)).is_some_and(|tracer| tracer.is_required) {
                required.push(*name);
            }
        }
        object(properties, &required)
    }

    fn variants(&mut self, names: Names, place: &Place) -> Value {
        let variant = |(index, name): (usize, &&str)| {
            let content = self.visit(place.part(index));
            let is_unit = content == scalar("unit");
            let tagged = object(Map::from_iter([((*name).into(), content)]), &[name]);

            // Serde writes a variant without data as its name, and reads both forms.
            let mut schema =
                if is_unit { json!({ "anyOf": [{ "const": name }, tagged] }) } else { tagged };
            schema["title"] = (*name).into();
            schema
        };

        json!({ "oneOf": names.iter().enumerate().map(variant).collect::<Vec<_>>() })
    }
}

fn object(properties: Map<String, Value>, required: &[&str]) -> Value {
    json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false })
}

fn scalar(name: &str) -> Value {
    match name {
        OPAQUE => json!({}),
        "unit" => json!({ "type": "null" }),
        "bool" => json!({ "type": "boolean" }),
        "f32" | "f64" => json!({ "type": "number" }),
        "char" => json!({ "type": "string", "minLength": 1, "maxLength": 1 }),
        "text" => json!({ "type": "string" }),
        "bytes" => json!({ "type": ["array", "string"], "items": scalar("u8") }),
        integer => {
            let description =
                format!("{integer}: a number or text. From 64 bits on, answers have text.");
            let mut schema = json!({ "type": ["integer", "string"], "description": description });
            if integer.starts_with('u') {
                schema["minimum"] = 0.into();
                schema["pattern"] = "^(0|[1-9][0-9]*)$".into();
            } else {
                schema["pattern"] = "^(0|-?[1-9][0-9]*)$".into();
            }
            schema
        }
    }
}

#[cfg(test)]
#[expect(dead_code, reason = "only the structure of the types is read")]
mod tests {
    use super::*;
    use serde::Deserialize;
    use std::net::Ipv4Addr;

    #[derive(Deserialize)]
    enum Tree {
        Empty,
        Node {
            address: Ipv4Addr,
            #[serde(default)]
            children: Vec<Tree>,
            note: Option<String>,
            pair: (bool, Value),
        },
    }

    #[test]
    fn schema_has_recursion_defaults_and_readable_forms() {
        let mut walk = Walk::default();

        let root = walk.root::<Tree>();

        assert_eq!(root, json!({ "$ref": "#/components/schemas/service.Tree" }));
        let [empty, node] = &walk.components["service.Tree"]["oneOf"].as_array().unwrap()[..]
        else {
            panic!("{:?}", walk.components)
        };
        assert_eq!(empty["anyOf"][0], json!({ "const": "Empty" }));
        let pair = json!([{ "type": "boolean" }, {}]);
        let properties = json!({
            "address": { "type": "string" },
            "children": { "type": "array", "items": root },
            "note": { "anyOf": [{ "type": "string" }, { "type": "null" }] },
            "pair": { "type": "array", "prefixItems": pair, "minItems": 2, "maxItems": 2 },
        });
        let fields = &node["properties"]["Node"];
        assert_eq!(fields["properties"], properties);
        assert_eq!(fields["required"], json!(["address", "pair"]));
    }
}
