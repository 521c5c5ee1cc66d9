//! Describes the operations and values of the store in words, for diagrams and for the reasons of violations.
//! What no model's client sends keeps its `Debug` text.

use crate::properties::reason::{join, list};
use chinwag_service::store::{Blob, Condition, Item, StoreOp, StoreValue};
use std::collections::BTreeSet;

/// A longer batch is described by its size, because its changes would fill a diagram.
const CHANGES_MAX: usize = 3;

/// Describes an operation: `write setting = "on" if bob holds lock`.
pub fn operation(op: &StoreOp) -> String {
    match op {
        StoreOp::Put { key, value } => format!("put {key} = {value:?}"),
        StoreOp::Write { key, value: Blob::Text(text), ttl_ms } => {
            format!("write {key} = {text:?}{}", duration(*ttl_ms))
        }
        StoreOp::Insert { key, element, ttl_ms } => {
            format!("insert {element:?} into {key}{}", duration(*ttl_ms))
        }
        StoreOp::Remove { key, element } => format!("remove {element:?} from {key}"),
        StoreOp::Delete(key) => format!("delete {key}"),
        StoreOp::DeletePrefix(prefix) => format!("delete all keys that begin with {prefix}"),
        StoreOp::Batch { conditions, changes } => batch(conditions, changes),
        StoreOp::Unexpected(key) => format!("declined because of {key}"),
        StoreOp::Lock { key, holder, ttl_ms, fence: None } => {
            format!("{holder} asks for {key} for {ttl_ms} ms")
        }
        StoreOp::Lock { key, holder, ttl_ms, fence: Some(token) } => {
            format!("{holder} renews {key} for {ttl_ms} ms with the token {token}")
        }
        StoreOp::Unlock { key, holder } => format!("{holder} releases {key}"),
        StoreOp::Evict(ended) => {
            format!(
                "end the lease from position {}",
                list(ended.iter().map(|lease| lease.position))
            )
        }
        StoreOp::Expire(expiry) => {
            let keys: BTreeSet<_> = expiry.expired.iter().map(|one| one.key.clone()).collect();
            match keys.len() {
                0..=CHANGES_MAX => format!("expire {}", join(keys)),
                count => format!("expire {count} keys"),
            }
        }
        _ => format!("{op:?}"),
    }
}

/// Describes a key with all that a read returns about it, so two items are equal if their texts are.
pub fn item(item: &Item) -> String {
    let Item { key, version, values, ttl_ms, earlier_ttls_ms, has_expiring_parts } = item;
    let mut text = format!("{key} = {}{}", self::values(values), duration(*ttl_ms));
    if !earlier_ttls_ms.is_empty() {
        let lifetime =
            |ttl_ms: &Option<u64>| ttl_ms.map_or("forever".into(), |ms| format!("{ms} ms"));
        text += &format!(", the earlier ones for {}", join(earlier_ttls_ms.iter().map(lifetime)));
    }
    if *has_expiring_parts {
        text += ", with parts that expire";
    }
    format!("{text} (version {version})")
}

/// Describes the values of one key: `"a", "b"`.
pub fn values(values: &[StoreValue]) -> String {
    join(values.iter().map(|value| match value {
        StoreValue::Text(text) => format!("{text:?}"),
        StoreValue::Set(elements) => format!("the set {elements:?}"),
        _ => format!("{value:?}"),
    }))
}

fn batch(conditions: &[Condition], changes: &[StoreOp]) -> String {
    let changes = match changes.len() {
        0..=CHANGES_MAX => join(changes.iter().map(operation)),
        count => format!("a batch of {count} changes"),
    };
    if conditions.is_empty() {
        return changes;
    }
    format!("{changes} if {}", Vec::from_iter(conditions.iter().map(condition)).join(" and "))
}

fn condition(condition: &Condition) -> String {
    match condition {
        Condition::Absent(key) => format!("{key} is absent"),
        Condition::Present(key) => format!("{key} is present"),
        Condition::Equals { key, value } => format!("{key} is {value:?}"),
        Condition::Version { key, any_of } => {
            format!("{key} has the version {}", join(any_of.iter().map(ToString::to_string)))
        }
        Condition::Holder { key, holder } => format!("{holder} holds {key}"),
        _ => format!("{condition:?}"),
    }
}

fn duration(ttl_ms: Option<u64>) -> String {
    ttl_ms.map_or_else(String::new, |ms| format!(" for {ms} ms"))
}
