//! Infers from the name of a collection type whether the order of its elements matters. Digests need this,
//! because two equal hash sets can serialize their elements in different orders.
//!
//! Serde presents a `HashSet` exactly like a `Vec`, so only the name tells them apart. The compiler does not
//! promise these names, but an unexpected one only results in [`SequenceOrder::Unknown`].

/// The meaning of the order in which a collection presents its elements or entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceOrder {
    /// The order is a part of the data, as in a `Vec`.
    Significant,
    /// Equal collections can have different orders, as two `HashSet`s do.
    Arbitrary,
    /// The type is not known, or can be used in both ways, as an `IndexSet` can.
    Unknown,
}

/// Smart pointers, which serialize like the type that they wrap.
const WRAPPERS: [&str; 4] = ["Arc", "Box", "Cow", "Rc"];

const LISTS: [&str; 7] =
    ["ArrayVec", "LinkedList", "SmallVec", "Timestamp", "Vec", "VecDeque", "Vector"];

/// Collections whose order is ignored, besides the hashed ones. Sorted collections are included, so that
/// replacing a `HashMap` by a `BTreeMap` does not change a digest.
const SETS: [&str; 4] = ["BTreeMap", "BTreeSet", "BinaryHeap", "Table"];

impl SequenceOrder {
    /// Classifies a collection, or an iterator over it, by its [`type_name`](std::any::type_name).
    pub fn from_type_name(type_name: &str) -> Self {
        let type_name = type_name.trim_start_matches('&').trim_start_matches("'_, ");
        let (path, parameters) = type_name.split_once('<').unwrap_or((type_name, ""));
        let path = path.split([',', '>']).next().unwrap_or(path);
        let name = path.rsplit("::").next().unwrap_or(path);

        if path.starts_with('[') || LISTS.contains(&name) || path == "serde_json::value::Value" {
            return Self::Significant;
        }
        if WRAPPERS.contains(&name) || path.starts_with("core::iter::adapters::") {
            return Self::from_type_name(parameters);
        }

        // A `LinkedHashMap` remembers the order of its insertions.
        let is_hashed =
            (name.ends_with("HashSet") || name.ends_with("HashMap")) && !name.contains("Linked");
        if is_hashed || SETS.contains(&name) || path.starts_with("std::collections::hash::") {
            return Self::Arbitrary;
        }

        Self::Unknown
    }
}
