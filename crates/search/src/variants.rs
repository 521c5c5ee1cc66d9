//! Finds the variants of operations and queries that no run has had.
//!
//! The schema hides the variants of tagged enums. So this module asks serde: it replaces one name in the JSON
//! of a request by an unknown one, and the error then lists all variants of that place.

use chinwag_proto::Datum;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A name that no variant has.
const UNKNOWN: &str = "?";

/// The variants of requests so far.
#[derive(Default)]
pub struct Variants {
    /// For each enum, which its variants identify: those that a request has had, and their aliases.
    enums: BTreeMap<Vec<String>, BTreeSet<String>>,
    /// The names that were replaced, each with its place.
    asked: BTreeSet<(String, String)>,
    /// Whether JSON could not express a request, so that its variants are unknown.
    pub is_incomplete: bool,
}

/// A text or the only key of an object, which can be the name of a variant.
struct Place {
    /// A JSON pointer to the text or the object.
    pointer: String,
    name: String,
}

impl Variants {
    /// Notes the variants in an operation or a query.
    pub fn add<T: Datum>(&mut self, request: &T) {
        let Ok(json) = serde_json::to_value(request) else {
            self.is_incomplete = true;
            return;
        };
        let mut places = Vec::new();
        find_places(&json, "", &mut places);
        for Place { pointer, name } in places {
            if !self.asked.insert((pointer.clone(), name.clone())) {
                continue;
            }
            let with_name = |name| serde_json::from_value::<T>(renamed(&json, &pointer, name));
            let Some(all) = with_name(UNKNOWN).err().and_then(|error| expected_in(&error)) else {
                continue;
            };
            let is_alias = |other| with_name(other).is_ok_and(|read| read == *request);
            let aliases: Vec<_> = all.iter().filter(|other| is_alias(other)).cloned().collect();
            self.enums.entry(all.clone()).or_default().extend(aliases.into_iter().chain([name]));
        }
    }

    /// Returns the other variants of all enums that the requests have had.
    pub fn missing(&self) -> Vec<String> {
        let of_each =
            self.enums.iter().map(|(all, had)| all.iter().filter(|name| !had.contains(*name)));
        of_each.flatten().cloned().collect()
    }
}

fn find_places(json: &Value, pointer: &str, places: &mut Vec<Place>) {
    let place = |name: &String| Place { pointer: pointer.into(), name: name.clone() };
    match json {
        Value::String(text) => places.push(place(text)),
        Value::Array(elements) => {
            for (index, element) in elements.iter().enumerate() {
                find_places(element, &format!("{pointer}/{index}"), places);
            }
        }
        Value::Object(fields) => {
            places.extend(fields.keys().filter(|_| fields.len() == 1).map(place));
            for (key, value) in fields {
                let step = key.replace('~', "~0").replace('/', "~1");
                find_places(value, &format!("{pointer}/{step}"), places);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn renamed(json: &Value, pointer: &str, name: &str) -> Value {
    let mut json = json.clone();
    match json.pointer_mut(pointer) {
        Some(Value::Object(fields)) => {
            *fields = fields.values().map(|content| (name.to_owned(), content.clone())).collect();
        }
        Some(text) => *text = name.into(),
        None => {}
    }
    json
}

/// Returns the names in serde's error ``unknown variant `?`, expected one of `Add`, `Check`, `Remove` ``.
fn expected_in(error: &serde_json::Error) -> Option<Vec<String>> {
    let text = error.to_string();
    let (_, names) = text.split_once(&format!("unknown variant `{UNKNOWN}`, expected"))?;
    Some(names.split('`').skip(1).step_by(2).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Op {
        #[serde(alias = "Paint")]
        Draw {
            shapes: Vec<(String, Shape)>,
        },
        Clear,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Dot,
        Circle(u8),
        Square(u8),
    }

    #[test]
    fn nested_and_tagged_variants_are_listed() {
        let mut variants = Variants::default();

        variants.add(&Op::Draw { shapes: vec![("Dot".into(), Shape::Circle(1))] });

        assert_eq!(variants.missing(), ["Dot", "Square", "Clear"]);
    }
}
