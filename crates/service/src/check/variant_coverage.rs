//! Measures coverage: finds the enum variants of operations and queries that the search has never exercised.
//!
//! The module walks the JSON form of each request alongside the schema of its type. A *place* is a path in
//! the schema, such as `operation.Draw.shapes`, and a *pointer* is a JSON pointer into the request. The
//! schema comes from `schema/mod.rs`.
//!
//! The schema does not list the variants of an enum with `#[serde(tag)]`. To learn them, the module replaces
//! the variant's name in a request by `?` and deserializes it. Serde's error, "unknown variant `?`, expected
//! one of ...", then lists all variants.

use crate::{
    dynamic::erased::{ErasedOp, ErasedQuery, ServiceVTable},
    schema::{OPAQUE, parse_places, resolve_place, split_description},
};
use chinwag_proto::service::Datum;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A name that no variant has.
const UNKNOWN: &str = "?";

/// Tracks which enum variants the requests to one version of a service have used.
pub struct VariantCoverage {
    service: &'static ServiceVTable,
    /// The description of the type at each place, such as `enum Open, Paid`.
    schema: BTreeMap<String, String>,
    /// The variants used so far, including their aliases. An enum is identified by its place and its full
    /// list of variants.
    enums: BTreeMap<(String, Vec<String>), BTreeSet<String>>,
    /// The combinations of place, pointer and name that have already been examined.
    seen: BTreeSet<[String; 3]>,
    /// The words in the `Debug` text of requests that have no JSON form. A variant with such a name counts as
    /// used.
    pub words: BTreeSet<String>,
}

/// Deserializes the request after replacing the name at a JSON pointer, and returns whether the result equals
/// the original. The arguments are the pointer and the new name.
type Rename<'a> = &'a dyn Fn(&str, &str) -> serde_json::Result<bool>;

impl VariantCoverage {
    pub fn new(service: &'static ServiceVTable) -> Self {
        let schema = parse_places(&(service.describe)());
        Self {
            service,
            schema,
            enums: BTreeMap::new(),
            seen: BTreeSet::new(),
            words: BTreeSet::new(),
        }
    }

    /// Marks the variants in these requests as used, and those in the service's fence (its ordered no-op).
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

    /// Returns the unused variants of all enums in the requests. This includes enums that only occur inside
    /// an option or a collection which the requests have left empty.
    pub fn missing(&self) -> Vec<String> {
        let unused = self
            .enums
            .iter()
            .map(|((_, all), used)| all.iter().filter(|name| !used.contains(*name)));
        unused.flatten().filter(|name| !self.words.contains(&normalize(name))).cloned().collect()
    }

    fn add_one<T: Datum>(&mut self, place: &str, request: &T) {
        let json = serde_json::to_value(request).unwrap_or_else(|_| {
            let text = format!("{request:?}");
            self.words.extend(text.split(|c: char| !c.is_alphanumeric()).map(normalize));
            Value::Null
        });

        let rename = |pointer: &str, name: &str| {
            serde_json::from_value::<T>(renamed(&json, pointer, name)).map(|read| read == *request)
        };
        self.visit(place, "", &json, &rename, &mut BTreeSet::new());
    }

    /// Visits a part of a request. If `json` is `Null`, it walks only the schema, to find the enums in a part
    /// that the request has left empty. `visited` keeps that walk from looping in recursive types.
    fn visit(
        &mut self,
        place: &str,
        pointer: &str,
        json: &Value,
        rename: Rename<'_>,
        visited: &mut BTreeSet<String>,
    ) {
        let (place, description) = resolve_place(&self.schema, place).unwrap_or((place, ""));
        let place = place.to_owned();
        let (kind, parts) = split_description(description);
        let kind = kind.to_owned();
        if json.is_null() && !visited.insert(place.clone()) {
            return;
        }

        let mut visit = |this: &mut Self, part: &str, step: &str, json: &Value| {
            let inner_place = format!("{place}.{part}");
            this.visit(&inner_place, &format!("{pointer}{step}"), json, rename, visited);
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
                    let part = parts.get(index).unwrap_or(&parts[0]);
                    visit(self, part, &format!("/{index}"), element);
                }
                visit(self, "item", "", &Value::Null);
            }
            ("map", Value::Object(entries)) if self.schema[&format!("{place}.key")] != OPAQUE => {
                for (key, value) in entries {
                    // A JSON pointer cannot address a key, so use an invalid one, which `note_name`
                    // recognises.
                    visit(self, "key", "/~", &key.as_str().into());
                    visit(self, "value", &step_to(key), value);
                }
                parts.iter().for_each(|part| visit(self, part, "", &Value::Null));
            }
            (OPAQUE | "map", _) => self.visit_opaque(&place, pointer, json, rename),
            _ => {}
        }
    }

    /// Visits a part that the schema does not describe, in which any name could be a variant.
    fn visit_opaque(&mut self, place: &str, pointer: &str, json: &Value, rename: Rename<'_>) {
        self.note_name(place, pointer, json, rename, None);
        for (index, element) in json.as_array().into_iter().flatten().enumerate() {
            self.visit_opaque(place, &format!("{pointer}/{index}"), element, rename);
        }
        for (key, value) in json.as_object().into_iter().flatten() {
            self.visit_opaque(place, &format!("{pointer}{}", step_to(key)), value, rename);
        }
    }

    /// Marks a string, or the only key of an object, as used if it names a variant. `all` lists the variants
    /// of its enum if the schema knows them.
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

        let Some(all) = all.or_else(|| expected_variants(&rename(pointer, UNKNOWN).err()?)) else {
            return;
        };
        let is_alias =
            |other: &&String| !pointer.contains("/~") && rename(pointer, other).unwrap_or(false);
        let used: Vec<_> = all.iter().filter(is_alias).cloned().chain([name.to_owned()]).collect();
        self.enums.entry((place.into(), all)).or_default().extend(used);
    }
}

/// Normalizes a name's case and separators, because `Debug` and serde can spell it differently.
fn normalize(name: &str) -> String {
    name.to_lowercase().replace(['_', '-'], "")
}

/// Returns the part of a JSON pointer that selects a key.
fn step_to(key: &str) -> String {
    format!("/{}", key.replace('~', "~0").replace('/', "~1"))
}

/// Returns `json` with `name` in place of the string, or of the only key of the object, at `pointer`.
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
fn expected_variants(error: &serde_json::Error) -> Option<Vec<String>> {
    let text = error.to_string();
    let (_, names) = text.split_once(&format!("unknown variant `{UNKNOWN}`, expected"))?;
    Some(names.split('`').skip(1).step_by(2).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::service::{AppliedUpdate, Service};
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
        let mut variants = VariantCoverage::new(ServiceVTable::for_service::<With<T>>());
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
