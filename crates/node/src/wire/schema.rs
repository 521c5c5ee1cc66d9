//! Detects that a service's types were changed without a new version, which would make programs misread each
//! other's data. `chinwag_service::schema` finds the structure of the types.
//!
//! A *place* is a path to a part of a type, such as `operation.Pay.1`. The *fingerprint* is a checksum of the
//! whole schema.

use chinwag_proto::service::{Encoding, Service, ServiceTypes};
use chinwag_service::{
    dynamic::erased::ServiceVTable,
    schema::{OPAQUE, parse_places, resolve_place, split_description},
};
use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

/// The version of a service and the structure of its types, as data directories and backups store them.
///
/// The schema prints as one line for each place, for example `operation.Pay.1: enum Open, Paid`. Compare the
/// output of two programs to find out why they refuse each other. A place is `opaque` if serde does not
/// reveal its structure. A change there is found when the affected data are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schema {
    types: ServiceTypes,
    /// One line for each place. It is empty if the structure of the types is unknown.
    text: Arc<str>,
}

impl Schema {
    /// Returns the schema of a service.
    pub fn for_service<S: Service>() -> Self {
        Self::from_vtable(ServiceVTable::for_service::<S>())
    }

    /// Returns the lines that describe the requests that a client can send: `part` is `operation` or `query`.
    #[doc(hidden)]
    pub fn request_lines(service: &ServiceVTable, part: &str) -> Vec<String> {
        let text = match part {
            "operation" => (service.decisions)().describe_client_ops(),
            _ => Self::from_vtable(service).to_string(),
        };
        text.lines().filter(|line| line.starts_with(part)).map(str::to_owned).collect()
    }

    /// Returns the schema of a type-erased service. The result is cached, because every session needs it.
    #[doc(hidden)]
    pub fn from_vtable(service: &ServiceVTable) -> Self {
        static KNOWN: Mutex<BTreeMap<TypeId, Schema>> = Mutex::new(BTreeMap::new());
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        let describe = || Self::new(service.version, &(service.describe)());
        known.entry(service.type_id).or_insert_with(describe).clone()
    }

    pub(crate) fn new(version: u32, text: &str) -> Self {
        let fingerprint = if text.is_empty() { 0 } else { crc32fast::hash(text.as_bytes()).max(1) };
        Self { types: ServiceTypes { version, fingerprint }, text: text.into() }
    }

    /// Returns the version and the fingerprint, which stand for the schema in messages.
    #[doc(hidden)]
    pub fn types(&self) -> ServiceTypes {
        self.types
    }

    /// Describes the first place in which the schema of a program differs from this stored one.
    pub(crate) fn change_to(&self, program: &Self) -> String {
        match self.places().zip(program.places()).find(|(old, new)| old != new) {
            Some(((place, old), (_, new))) => format!("`{place}` was `{old}`, and is now `{new}`"),
            None => format!("the data have {}, and this program has {}", self.types, program.types),
        }
    }

    /// Describes the first incompatible change from this stored schema to the service's types. Returns `None`
    /// if the types were only extended compatibly.
    pub(crate) fn breaking_change_to(&self, service: &ServiceVTable) -> Option<String> {
        let program = Self::from_vtable(service);
        let mut comparison = Comparison {
            old: &parse_places(&self.text),
            new: &parse_places(&program.text),
            optional_fields: (service.optional_fields)(),
            is_compact: service.encoding == Encoding::Compact,
            compared: BTreeSet::new(),
        };

        let parts = ["encoding", "value", "operation", "query", "answer"];
        parts.into_iter().find_map(|part| comparison.breaking_change(part, part))
    }

    /// Returns a place in which neither the schema nor the encoding of a service would reveal a change.
    pub(crate) fn unprotected_place(service: &ServiceVTable) -> Option<String> {
        let schema = (service.encoding == Encoding::Compact).then(|| Self::from_vtable(service))?;
        schema.places().find(|(_, kind)| *kind == OPAQUE).map(|(place, _)| place.into())
    }

    fn places(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.lines().filter_map(|line| line.split_once(": "))
    }
}

/// Compares the places of two schemas.
struct Comparison<'a> {
    old: &'a BTreeMap<String, String>,
    new: &'a BTreeMap<String, String>,
    optional_fields: Vec<String>,
    is_compact: bool,
    /// The pairs of places already compared, so that the comparison of recursive types terminates.
    compared: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Comparison<'a> {
    /// Compares two places that hold the same data, and everything inside them.
    fn breaking_change(&mut self, old: &str, new: &str) -> Option<String> {
        let (old, was) = resolve_place(self.old, old)?;
        let (new, is) = resolve_place(self.new, new)?;
        if !self.compared.insert((old, new)) {
            return None;
        }

        let (old_kind, old_parts) = split_description(was);
        let (new_kind, new_parts) = split_description(is);
        // The compact encoding has no names, so it finds fields and variants by their positions.
        let keeps_parts = match new_kind {
            "enum" if self.is_compact => new_parts.starts_with(&old_parts),
            "enum" | "struct" if !self.is_compact => {
                old_parts.iter().all(|old| new_parts.contains(old))
            }
            _ => was == is,
        };
        if old_kind != new_kind || !keeps_parts {
            return Some(format!("`{new}` was `{was}`, and is now `{is}`"));
        }

        for part in new_parts {
            let inner = format!("{new}.{part}");
            if old_parts.contains(&part) {
                if let Some(change) = self.breaking_change(&format!("{old}.{part}"), &inner) {
                    return Some(change);
                }
            } else if new_kind == "struct"
                && !inner.starts_with("answer")
                && !self.optional_fields.contains(&inner)
            {
                return Some(format!("the new field `{inner}` has no `#[serde(default)]`"));
            }
        }
        None
    }
}

/// The default is version 1 with unknown types, which are treated as matching any types.
impl Default for Schema {
    fn default() -> Self {
        Self::new(1, "")
    }
}

/// A schema of which only the version and the fingerprint are known.
impl From<ServiceTypes> for Schema {
    fn from(types: ServiceTypes) -> Self {
        Self { types, text: "".into() }
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
