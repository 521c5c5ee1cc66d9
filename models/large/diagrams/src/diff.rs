//! Lists the differences between two states in JSON. Each is named by the path of its field, such as
//! `table.rm1`.

use serde_json::Value;

use crate::Change;

/// Returns the differences from `before` to `after`, in the order of the keys of `after`.
///
/// Objects are compared key by key. For arrays, the first case that applies decides:
///
/// - An array of numbers that keeps its length, such as a timestamp, is reported as one change. So is an
///   array that was only reordered.
/// - If elements were only replaced in place, they are compared index by index.
/// - Otherwise, the removed and the added elements are listed.
pub fn diff(before: &Value, after: &Value) -> Vec<Change> {
    let mut changes = Vec::new();
    compare("", before, after, &mut changes);
    changes
}

fn compare(path: &str, before: &Value, after: &Value, changes: &mut Vec<Change>) {
    if before == after {
        return;
    }
    match (before, after) {
        (Value::Object(before), Value::Object(after)) => {
            for (key, new) in after {
                compare_entry(&child_path(path, key), before.get(key), Some(new), changes);
            }
            for (key, old) in before.iter().filter(|(key, _)| !after.contains_key(*key)) {
                compare_entry(&child_path(path, key), Some(old), None, changes);
            }
        }
        (Value::Array(before), Value::Array(after)) => compare_arrays(path, before, after, changes),
        _ => changes.push(change(path, Some(before), Some(after))),
    }
}

fn compare_entry(path: &str, old: Option<&Value>, new: Option<&Value>, changes: &mut Vec<Change>) {
    match (old, new) {
        (Some(old), Some(new)) => compare(path, old, new, changes),
        _ => changes.push(change(path, old, new)),
    }
}

fn compare_arrays(path: &str, before: &[Value], after: &[Value], changes: &mut Vec<Change>) {
    let removed = without(before, after);
    let added = without(after, before);
    let same_length = before.len() == after.len();
    let all_numbers = before.iter().chain(after).all(Value::is_number);
    let differing = before.iter().zip(after).filter(|(old, new)| old != new).count();

    if same_length && (all_numbers || removed.is_empty()) {
        let [old, new] = [before, after].map(|elements| Value::Array(elements.to_vec()));
        changes.push(change(path, Some(&old), Some(&new)));
    } else if same_length && differing == removed.len() {
        for (index, (old, new)) in before.iter().zip(after).enumerate() {
            compare(&format!("{path}[{index}]"), old, new, changes);
        }
    } else {
        changes.extend(removed.into_iter().map(|old| change(path, Some(old), None)));
        changes.extend(added.into_iter().map(|new| change(path, None, Some(new))));
    }
}

/// Returns the multiset difference `these` minus `others`.
fn without<'a>(these: &'a [Value], others: &[Value]) -> Vec<&'a Value> {
    let mut unmatched: Vec<&Value> = others.iter().collect();
    these
        .iter()
        .filter(|element| match unmatched.iter().position(|other| other == element) {
            Some(found) => {
                unmatched.swap_remove(found);
                false
            }
            None => true,
        })
        .collect()
}

fn child_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn change(path: &str, before: Option<&Value>, after: Option<&Value>) -> Change {
    let path = if path.is_empty() { "state" } else { path };
    let path = path.to_owned();
    let before = before.map(compact);
    let after = after.map(compact);
    Change { path, name: None, before, after }
}

/// Formats a value briefly: `[1,0]`, `{id: fe0#1, prev: [0,0]}`, or `none` for null.
fn compact(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) if is_plain(text) => text.clone(),
        Value::Array(elements) => {
            let separator = if elements.iter().all(Value::is_number) { "," } else { ", " };
            let inner: Vec<String> = elements.iter().map(compact).collect();
            format!("[{}]", inner.join(separator))
        }
        Value::Object(entries) => {
            let inner: Vec<String> =
                entries.iter().map(|(key, value)| format!("{key}: {}", compact(value))).collect();
            format!("{{{}}}", inner.join(", "))
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}

/// Returns whether a string, such as `rm1:2 fe0#3` or `[2,0;1]`, is unambiguous without quotes.
fn is_plain(text: &str) -> bool {
    let plain = |c: char| c.is_alphanumeric() || " #:;._+-[](),".contains(c);
    let is_timestamp =
        text.strip_prefix('[').is_some_and(|rest| rest.starts_with(char::is_numeric));
    (text.starts_with(char::is_alphabetic) || is_timestamp)
        && text != "none"
        && text.chars().all(plain)
}
