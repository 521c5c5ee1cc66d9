//! Histories of Jepsen, as Elle, Knossos and elle-cli read them: events as EDN or as JSON.

use super::{
    check_size, edn, line_error,
    values::{self, Strict, each},
};
use crate::record::{HistoryError, Outcome, Recorder};
use serde_json::Value;
use std::collections::BTreeMap;

/// The key of a history that has one register and does not name it.
const REGISTER: &str = "register";

const NO_CLIENT: &str = "events of processes that are not clients, such as the nemesis";

/// Reads a text. The outcome is that of the completion. An invocation without one has an unknown outcome.
pub fn read(text: &str) -> Result<Recorder, HistoryError> {
    let mut events = Events::default();
    if is_json(text) {
        each(text, &values::json(), |line, Strict(event)| events.take(line, &event))?;
    } else {
        each(text, &edn::SYNTAX, |line, event| events.take(line, &event))?;
    }
    for (process, (line, operations)) in std::mem::take(&mut events.open) {
        events.record(line, &process, Outcome::Unknown, &operations);
    }
    Ok(events.recorder)
}

/// EDN and JSON both begin with a map. JSON puts quotation marks around its fields.
fn is_json(text: &str) -> bool {
    let begins = |c: char| c.is_whitespace() || "[{,".contains(c);
    text.contains('{') && text.trim_start_matches(begins).starts_with('"')
}

#[derive(Default)]
struct Events {
    recorder: Recorder,
    /// The invoked and unfinished operations of each process, with their lines.
    open: BTreeMap<String, (usize, Vec<Operation>)>,
    /// Whether operations on single registers name a key.
    names_keys: Option<bool>,
}

#[derive(Clone, PartialEq)]
struct Operation {
    is_write: bool,
    key: String,
    value: Option<String>,
}

impl Events {
    fn take(&mut self, line: usize, event: &Value) -> Result<(), HistoryError> {
        let refuse = |what: String| line_error(line, what);
        if !event.is_object() {
            return Err(refuse("an event is a map with :type, :process, :f and :value".to_owned()));
        }
        let field = |name: &str| event.get(name).unwrap_or(&Value::Null);
        let f = word(field("f"));
        let value = field("value");
        let process =
            name(field("process")).ok_or_else(|| refuse("the event has no `process`".into()))?;
        if process.parse::<i64>().is_err() && !is_of_client(f, value) {
            self.recorder.ignore(NO_CLIENT);
            return Ok(());
        }
        let outcome = match word(field("type")) {
            Some("invoke") => None,
            Some("ok") => Some(Outcome::Committed),
            Some("fail") => Some(Outcome::Failed),
            Some("info") => Some(Outcome::Unknown),
            _ => return Err(refuse("`type` must be invoke, ok, fail or info".to_owned())),
        };
        let invoked = self.open.remove(&process);
        let operations = match (&invoked, outcome) {
            // A completion may have an error for a value, and reads that are not finished.
            (Some((_, invoked)), Some(Outcome::Failed | Outcome::Unknown)) => invoked.clone(),
            _ => self.operations(f, value).map_err(refuse)?,
        };
        match (invoked, outcome) {
            (Some((first, invoked)), None) => {
                self.record(first, &process, Outcome::Unknown, &invoked);
                self.open.insert(process, (line, operations));
            }
            (None, None) => drop(self.open.insert(process, (line, operations))),
            (Some((first, invoked)), Some(_)) if !writes(&invoked).eq(writes(&operations)) => {
                let what = format!(
                    "process {process} completes other writes than it invoked in line {first}"
                );
                return Err(refuse(what));
            }
            (_, Some(outcome)) => self.record(line, &process, outcome, &operations),
        }
        check_size(&self.recorder, line)
    }

    fn record(&mut self, line: usize, process: &str, outcome: Outcome, operations: &[Operation]) {
        let is_number = process.parse::<i64>().is_ok();
        let session = if is_number { format!("process {process}") } else { process.to_owned() };
        self.recorder.begin(&session, outcome, line);
        for Operation { is_write, key, value } in operations {
            match value {
                Some(value) if *is_write => self.recorder.write(key, value),
                value => self.recorder.read(key, value.as_deref()),
            };
        }
    }

    fn operations(&mut self, f: Option<&str>, value: &Value) -> Result<Vec<Operation>, String> {
        match (f, value) {
            (Some("read" | "write" | "cas"), value) if !is_transaction(value) => {
                self.of_register(f, value)
            }
            (_, Value::Array(all)) if all.is_empty() || is_transaction(value) => {
                all.iter().map(|one| part(one.as_array().expect("it is a list"))).collect()
            }
            (Some("txn") | None, _) => Err(
                "the `value` of a transaction must be a list of [:r key value] and [:w key value]"
                    .into(),
            ),
            (Some(f), _) => Err(unknown(f)),
        }
    }

    /// Operations of Knossos: of one register, or of one that a pair `[key value]` names.
    fn of_register(&mut self, f: Option<&str>, value: &Value) -> Result<Vec<Operation>, String> {
        let is_cas = f == Some("cas");
        let (key, value) = match value.as_array().map(Vec::as_slice) {
            Some([key, value]) if !is_cas || value.is_array() => (Some(key), value),
            _ => (None, value),
        };
        if !value.is_null() && *self.names_keys.get_or_insert(key.is_some()) != key.is_some() {
            let reason =
                "some operations name a key, and others do not: only registers can be judged";
            return Err(reason.to_owned());
        }
        let key = match key {
            Some(key) => name(key).ok_or("a key must be a string or an integer")?,
            None => REGISTER.to_owned(),
        };
        let read = |value: &Value| one(false, &key, value);
        let write = |value: &Value| one(true, &key, value);
        match (f, value.as_array().map(Vec::as_slice)) {
            (Some("cas"), Some([old, new])) => Ok(vec![read(old)?, write(new)?]),
            (Some("cas"), _) => Err("the `value` of `cas` must be [old new]".to_owned()),
            (Some("write"), _) => Ok(vec![write(value)?]),
            _ => Ok(vec![read(value)?]),
        }
    }
}

fn writes(operations: &[Operation]) -> impl Iterator<Item = &Operation> {
    operations.iter().filter(|one| one.is_write)
}

fn one(is_write: bool, key: &str, value: &Value) -> Result<Operation, String> {
    let named = name(value);
    match (&named, value, is_write) {
        (None, Value::Null, true) => Err(format!("a write of `{key}` has no value")),
        (None, Value::Null, false) | (Some(_), ..) => {
            Ok(Operation { is_write, key: key.to_owned(), value: named })
        }
        (None, ..) => Err(format!(
            "a value of `{key}` is neither a string nor an integer: only registers can be judged, not \
             lists, sets or counters"
        )),
    }
}

/// `[f key value]`.
fn part(part: &[Value]) -> Result<Operation, String> {
    let (f, key, value) = match part {
        [f, key] => (f, key, &Value::Null), // A read that is invoked.
        [f, key, value] => (f, key, value),
        _ => return Err("an operation must be [f key value]".to_owned()),
    };
    let key = name(key).ok_or("a key must be a string or an integer")?;
    match word(f) {
        Some("r") => one(false, &key, value),
        Some("w") => one(true, &key, value),
        f => Err(unknown(f.unwrap_or_default())),
    }
}

fn unknown(f: &str) -> String {
    let kind = match f {
        "append" => "a list",
        "add" | "increment" | "decrement" => "a set or a counter",
        "acquire" | "release" => "a lock",
        "transfer" => "a bank",
        "enqueue" | "dequeue" | "drain" => "a queue",
        _ => "another object",
    };
    format!(
        "`{f}` is an operation on {kind}: only registers can be judged, with :r and :w in transactions, or \
             with :read, :write and :cas"
    )
}

/// A list of lists that begin with a word.
fn is_transaction(value: &Value) -> bool {
    let is_part = |part: &Value| part.get(0).is_some_and(|f| word(f).is_some());
    value.as_array().is_some_and(|parts| !parts.is_empty() && parts.iter().all(is_part))
}

fn is_of_client(f: Option<&str>, value: &Value) -> bool {
    let first = value.get(0).and_then(|part| part.get(0)).and_then(word);
    matches!(f, Some("txn" | "read" | "write" | "cas"))
        || matches!(first, Some("r" | "w" | "append"))
}

/// A keyword or string without its colon.
fn word(value: &Value) -> Option<&str> {
    value.as_str().map(|text| text.strip_prefix(':').unwrap_or(text))
}

fn name(value: &Value) -> Option<String> {
    match value {
        Value::String(_) => word(value).map(str::to_owned),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        Value::Bool(truth) => Some(truth.to_string()),
        Value::Number(_) | Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}
