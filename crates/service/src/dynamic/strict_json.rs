//! Rejects JSON input that serde would drop silently: duplicate and unknown fields of objects.
//!
//! Serde buffers the input of types with `flatten`, `tag` or `untagged`, so a deserializer cannot see which
//! fields they ignore. This module finds out by an *experiment*, which works for every type: it replaces the
//! field's value with garbage and parses again. If the result is the same, the field is unknown.

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fmt};

/// The budget for the experiments on one request, in bytes parsed. Each experiment parses the whole request.
const EXPERIMENT_BYTES_MAX: usize = 1 << 20;

/// The number of experiments that are allowed even if they exceed the budget.
const EXPERIMENTS_MIN: usize = 4;

/// Checks that the JSON in `text` has no duplicate or unknown field. The error names the field.
///
/// `given` must be `text` as a JSON tree, and `parsed` the result of `parse(given)`.
///
/// A field needs an experiment only if it is absent when `parsed` is serialised again, as an alias is. If a
/// request has more such fields than the budget allows, the first occurrence of each name is tested first,
/// and untested fields are accepted.
pub fn check_json_fields<T: PartialEq + Serialize>(
    text: &[u8],
    given: Value,
    parsed: &T,
    parse: impl Fn(Value) -> Option<T>,
) -> Result<(), String> {
    check_unique_fields(text)?;

    let limit = (EXPERIMENT_BYTES_MAX / text.len()).max(EXPERIMENTS_MIN);
    let mut suspects = Suspects { limit, ..Suspects::default() };
    suspects.find(&given, &serde_json::to_value(parsed).unwrap_or_default(), &mut Vec::new());
    drop(given);

    for pointer in suspects.first.iter().chain(&suspects.further).take(limit) {
        let mut changed: Value = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        *changed.pointer_mut(pointer).expect("the field was found there") = json!([[], "\0", {}]);
        if parse(changed).as_ref() == Some(parsed) {
            return Err(format!("`{pointer}`: unknown field"));
        }
    }
    Ok(())
}

/// Checks that no object of the JSON in `text` has two fields with the same name.
pub(super) fn check_unique_fields(text: &[u8]) -> Result<(), String> {
    serde_json::from_slice::<UniqueFields>(text).map(drop).map_err(|error| error.to_string())
}

/// The JSON pointers of the fields that may be unknown, because they are in the request but not in the
/// serialised result.
#[derive(Default)]
struct Suspects {
    /// The first field with each name.
    first: Vec<String>,
    /// The later occurrences of these names.
    further: Vec<String>,
    names: BTreeSet<String>,
    /// Maximum length of each list.
    limit: usize,
}

/// One step of a JSON pointer.
enum Step<'a> {
    Field(&'a str),
    Index(usize),
}

impl Suspects {
    /// Collects the fields of `given`, the request, that are missing in `written`, the serialised result.
    fn find<'a>(&mut self, given: &'a Value, written: &Value, path: &mut Vec<Step<'a>>) {
        for (index, item) in given.as_array().into_iter().flatten().enumerate() {
            path.push(Step::Index(index));
            self.find(item, &written[index], path);
            path.pop();
        }

        for (name, value) in given.as_object().into_iter().flatten() {
            path.push(Step::Field(name));
            if written.get(name).is_none() {
                self.add(name, path);
            }
            self.find(value, &written[name], path);
            path.pop();
        }
    }

    fn add(&mut self, name: &str, path: &[Step<'_>]) {
        let step = |step: &Step<'_>| match step {
            Step::Field(name) => format!("/{}", name.replace('~', "~0").replace('/', "~1")),
            Step::Index(index) => format!("/{index}"),
        };

        if self.first.len() < self.limit && self.names.insert(name.into()) {
            self.first.push(path.iter().map(step).collect());
        } else if self.further.len() < self.limit {
            self.further.push(path.iter().map(step).collect());
        }
    }
}

/// Any JSON in which no object has two fields with the same name.
struct UniqueFields;

impl<'de> Deserialize<'de> for UniqueFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($type:ty)?))*) => {
        $(fn $method<E>(self $(, _: $type)?) -> Result<Self, E> {
            Ok(self)
        })*
    };
}

impl<'de> Visitor<'de> for UniqueFields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    accept! { visit_unit() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str) }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut names = BTreeSet::new();
        while let Some((name, Self)) = fields.next_entry::<String, Self>()? {
            if let Some(name) = names.replace(name) {
                return Err(Error::custom(format_args!("duplicate field `{name}`")));
            }
        }
        Ok(self)
    }
}
