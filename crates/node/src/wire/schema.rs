//! The schema of a service, by which a changed type with an unchanged version is noticed.
//! `chinwag_reflect::tracer` finds the structure of the types.

use chinwag_proto::{Encoding, Service, ServiceTypes};
use chinwag_reflect::{erased::ServiceTable, tracer::OPAQUE};
use std::{
    any::TypeId,
    collections::BTreeMap,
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
    /// Empty if only the fingerprint is known, or nothing.
    text: Arc<str>,
}

impl Schema {
    /// Returns the schema of a service.
    pub fn of<S: Service>() -> Self {
        Self::of_table(ServiceTable::of::<S>())
    }

    /// Returns the lines that describe the requests that a client can send: `part` is `operation` or `query`.
    #[doc(hidden)]
    pub fn request_lines(service: &ServiceTable, part: &str) -> Vec<String> {
        let text = match part {
            "operation" => (service.decisions)().describe_others(),
            _ => Self::of_table(service).to_string(),
        };
        text.lines().filter(|line| line.starts_with(part)).map(str::to_owned).collect()
    }

    /// Returns the schema of an erased service. The result is cached, because every session needs it.
    #[doc(hidden)]
    pub fn of_table(service: &ServiceTable) -> Self {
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

    /// Returns a place in which neither the schema nor the encoding of a service would reveal a change.
    pub(crate) fn unprotected(service: &ServiceTable) -> Option<String> {
        let schema = (service.encoding == Encoding::Compact).then(|| Self::of_table(service))?;
        schema.places().find(|(_, kind)| *kind == OPAQUE).map(|(place, _)| place.into())
    }

    fn places(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.lines().filter_map(|line| line.split_once(": "))
    }
}

/// Version 1 with unknown types, which fit all types.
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
