//! Finds the variants of operations and queries that no run has had.
//!
//! The module follows the JSON of each request through the schema. The schema hides tagged enums, so there it
//! asks serde: it replaces one name by an unknown one, and the error then lists all variants of that place.

use chinwag_proto::Datum;
use chinwag_reflect::{
    erased::{ErasedOp, ErasedQuery, ServiceTable},
    tracer::{OPAQUE, described, parts_of, places_in},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A name that no variant has.
const UNKNOWN: &str = "?";

/// The variants in the requests of one version of a service so far.
pub struct Variants {
    service: &'static ServiceTable,
    /// The description of each place of the types.
    schema: BTreeMap<String, String>,
    /// For each enum, by its place and its variants: those that a request has had, and their aliases.
    enums: BTreeMap<(String, Vec<String>), BTreeSet<String>>,
    /// The places in the schema and in the JSON at which each name was seen.
    seen: BTreeSet<[String; 3]>,
    /// The words in the requests that JSON cannot express. Any of them can be a variant.
    pub words: BTreeSet<String>,
}

/// Reads a request with another name at this JSON pointer, and tells whether it stays the same.
type Rename<'a> = &'a dyn Fn(&str, &str) -> serde_json::Result<bool>;

impl Variants {
    pub fn new(service: &'static ServiceTable) -> Self {
        let schema = places_in(&(service.describe)());
        Self {
            service,
            schema,
            enums: BTreeMap::new(),
            seen: BTreeSet::new(),
            words: BTreeSet::new(),
        }
    }

    /// Notes the variants in these requests, and in the fence.
    pub fn add<'a>(
        &mut self,
        ops: impl Iterator<Item = &'a ErasedOp>,
        queries: impl Iterator<Item = ErasedQuery>,
    ) {
        self.service.scope(|| {
            ops.cloned().chain(self.service.fence()).for_each(|op| self.add_one("operation", &op));
            queries.for_each(|query| self.add_one("query", &query));
        });
    }

    /// Returns the other variants of all enums that the requests have had, or could have had in the place of
    /// a
    /// `None` or in an empty collection.
    pub fn missing(&self) -> Vec<String> {
        let of_each =
            self.enums.iter().map(|((_, all), had)| all.iter().filter(|name| !had.contains(*name)));
        of_each.flatten().filter(|name| !self.words.contains(&plain(name))).cloned().collect()
    }

    fn add_one<T: Datum>(&mut self, place: &str, request: &T) {
        let json = serde_json::to_value(request).unwrap_or_else(|_| {
            let text = format!("{request:?}");
            self.words.extend(text.split(|c: char| !c.is_alphanumeric()).map(plain));
            Value::Null
        });
        let rename = |pointer: &str, name: &str| {
            serde_json::from_value::<T>(renamed(&json, pointer, name)).map(|read| read == *request)
        };
        self.visit(place, "", &json, &rename, &mut BTreeSet::new());
    }

    /// Visits a part of a request. With `Null`, it visits the places that the request has left empty.
    /// `passed` has these so far, because types can be recursive.
    fn visit(
        &mut self,
        place: &str,
        pointer: &str,
        json: &Value,
        rename: Rename<'_>,
        passed: &mut BTreeSet<String>,
    ) {
        let (place, description) = described(&self.schema, place).unwrap_or((place, ""));
        let place = place.to_owned();
        let (kind, parts) = parts_of(description);
        let kind = kind.to_owned();
        if json.is_null() && !passed.insert(place.clone()) {
            return;
        }
        let mut visit = |all: &mut Self, part: &str, step: &str, json: &Value| {
            all.visit(
                &format!("{place}.{part}"),
                &format!("{pointer}{step}"),
                json,
                rename,
                passed,
            );
        };
        match (kind.as_str(), json) {
            ("enum", _) => {
                self.enums.entry((place.clone(), parts.clone())).or_default();
                self.note_name(&place, pointer, json, rename, Some(parts));
                for (name, content) in json.as_object().into_iter().flatten() {
                    visit(self, name, &step_to(name), content);
                }
            }
            ("option" | "newtype", _) | (_, Value::Null) => {
                parts.iter().for_each(|part| visit(self, part, "", json));
            }
            ("struct", Value::Object(fields)) => {
                for part in &parts {
                    visit(self, part, &step_to(part), fields.get(part).unwrap_or(&Value::Null));
                }
            }
            ("list" | "tuple", Value::Array(elements)) => {
                for (index, element) in elements.iter().enumerate() {
                    visit(
                        self,
                        parts.get(index).unwrap_or(&parts[0]),
                        &format!("/{index}"),
                        element,
                    );
                }
                visit(self, "item", "", &Value::Null);
            }
            ("map", Value::Object(entries)) if self.schema[&format!("{place}.key")] != OPAQUE => {
                for (key, value) in entries {
                    // No pointer leads to a key.
                    visit(self, "key", "/~", &key.as_str().into());
                    visit(self, "value", &step_to(key), value);
                }
                parts.iter().for_each(|part| visit(self, part, "", &Value::Null));
            }
            (OPAQUE | "map", _) => self.visit_opaque(&place, pointer, json, rename),
            _ => {}
        }
    }

    fn visit_opaque(&mut self, place: &str, pointer: &str, json: &Value, rename: Rename<'_>) {
        self.note_name(place, pointer, json, rename, None);
        for (index, element) in json.as_array().into_iter().flatten().enumerate() {
            self.visit_opaque(place, &format!("{pointer}/{index}"), element, rename);
        }
        for (key, value) in json.as_object().into_iter().flatten() {
            self.visit_opaque(place, &format!("{pointer}{}", step_to(key)), value, rename);
        }
    }

    /// Notes a text, or the only key of an object, if it is a variant. `all` has the variants of its enum if
    /// the schema knows them.
    fn note_name(
        &mut self,
        place: &str,
        pointer: &str,
        json: &Value,
        rename: Rename<'_>,
        all: Option<Vec<String>>,
    ) {
        let only_key =
            json.as_object().filter(|fields| fields.len() == 1).and_then(|one| one.keys().next());
        let Some(name) = json.as_str().or(only_key.map(String::as_str)) else { return };
        if !self.seen.insert([place, pointer, name].map(str::to_owned)) {
            return;
        }
        let Some(all) = all.or_else(|| expected_in(&rename(pointer, UNKNOWN).err()?)) else {
            return;
        };
        let is_alias =
            |other: &&String| !pointer.contains("/~") && rename(pointer, other).unwrap_or(false);
        let had: Vec<_> = all.iter().filter(is_alias).cloned().chain([name.to_owned()]).collect();
        self.enums.entry((place.into(), all)).or_default().extend(had);
    }
}

/// Returns a name without its case and separators, in which `Debug` and serde can differ.
fn plain(name: &str) -> String {
    name.to_lowercase().replace(['_', '-'], "")
}

/// Returns the part of a JSON pointer that selects a key.
fn step_to(key: &str) -> String {
    format!("/{}", key.replace('~', "~0").replace('/', "~1"))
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
    use chinwag_proto::{AppliedUpdate, Service};
    use serde::{Deserialize, Serialize};
    use std::marker::PhantomData;

    macro_rules! data {
        ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)* };
    }

    data! {
        #[serde(tag = "type")]
        enum Tagged { #[serde(alias = "Paint")] Draw { shapes: Vec<(String, Shape)> }, Clear }
        enum Shape { Dot, Circle(u8) }
        enum Mark { Dot, Circle(u8) }
        enum Plain { Dot(Shape, Mark), Later(Option<Vec<Shape>>), Grid(BTreeMap<(u8, u8), u8>) }
        struct With<T>(PhantomData<T>);
    }

    impl<T> Default for With<T> {
        fn default() -> Self {
            Self(PhantomData)
        }
    }

    impl<T: Datum> Service for With<T> {
        type Op = T;
        type Query = Shape;
        type Answer = ();

        fn apply(&mut self, _: AppliedUpdate<'_, T>) {}

        fn answer(&self, _: &Shape) {}
    }

    fn missing<T: Datum>(ops: Vec<T>) -> String {
        let mut variants = Variants::new(ServiceTable::of::<With<T>>());
        let ops: Vec<_> = ops.into_iter().map(ErasedOp::new::<With<T>>).collect();
        let queries = [Shape::Dot, Shape::Circle(1)].map(ErasedQuery::new::<With<T>>);
        variants.add(ops.iter(), queries.into_iter());
        variants.missing().join(" ")
    }

    #[test]
    fn variants_of_a_tagged_enum_are_listed() {
        let draw = Tagged::Draw { shapes: vec![("Dot".into(), Shape::Circle(1))] };

        assert_eq!(missing(vec![draw]), "Dot Clear");
    }

    #[test]
    fn equal_names_belong_to_their_own_enums() {
        let ops = vec![
            Plain::Dot(Shape::Dot, Mark::Circle(1)),
            Plain::Later(Some(vec![Shape::Circle(1)])),
        ];

        assert_eq!(missing(ops), "Grid Dot");
    }

    #[test]
    fn enum_behind_an_empty_place_is_listed() {
        for empty in [None, Some(Vec::new())] {
            assert_eq!(missing(vec![Plain::Later(empty)]), "Dot Grid Dot Circle");
        }
    }

    #[test]
    fn request_without_json_has_its_variants() {
        assert_eq!(missing(vec![Plain::Grid([((1, 1), 1)].into())]), "Dot Later");
    }
}
