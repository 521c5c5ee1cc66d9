//! Traces in the Informal Trace Format of Quint and Apalache. The specification collects the observations
//! of its clients in a variable `history`, as records like the lines of chinwag's own format.

use super::{json_line, json_reason, line_error, lines::Line, values::Strict};
use crate::record::{HistoryError, Recorder};
use serde_json::{Map, Value};

/// The variable that holds the history, in the main module or in an instance: `main::store::history`.
const VARIABLE: &str = "history";

/// Reads a text. Errors name the place in the list.
pub fn read(text: &str) -> Result<Recorder, HistoryError> {
    let trace: Result<Strict, _> = serde_json::from_str(text);
    let Strict(trace) =
        trace.map_err(|error| line_error(json_line(&error), json_reason(&error)))?;
    let states = trace.get("states").and_then(Value::as_array);
    let last = states.and_then(|states| states.last()).and_then(Value::as_object);
    let last = last.ok_or_else(|| line_error(0, "an ITF trace must have a list `states`"))?;
    let (variable, history) = variable(last).map_err(|what| line_error(0, what))?;
    let mut recorder = Recorder::new();
    for (number, told) in (1..).zip(history) {
        let refuse =
            |what: String| line_error(0, format!("entry {number} of `{variable}`: {what}"));
        let line: Line = serde_json::from_value(plain(told)).map_err(|e| refuse(e.to_string()))?;
        line.record(0, &mut recorder).map_err(|mistake| refuse(mistake.what))?;
    }
    Ok(recorder)
}

/// The history of a state. Quint puts the names of modules and instances before that of a variable.
fn variable(state: &Map<String, Value>) -> Result<(&str, &[Value]), String> {
    let is_it = |name: &str| name.rsplit("::").next() == Some(VARIABLE);
    let found: Vec<_> = match state.get_key_value(VARIABLE) {
        Some(exact) => vec![exact],
        None => state.iter().filter(|(name, _)| is_it(name)).collect(),
    };
    match found[..] {
        [(name, Value::Array(history))] => Ok((name, history)),
        [(name, _)] => {
            Err(format!("the variable `{name}` must be a list, because a history has an order"))
        }
        [] => {
            let names = state.keys().filter(|name| !name.starts_with('#')).cloned();
            let names = names.collect::<Vec<_>>().join(", ");
            Err(format!("the last state has no variable `{VARIABLE}`; its variables are {names}"))
        }
        _ => {
            let names = found.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
            Err(format!("more than one variable is a history: {names}"))
        }
    }
}

/// Ordinary JSON: integers, `None` as null, and variants without a value by their names.
fn plain(value: &Value) -> Value {
    let fields = match value {
        Value::Array(elements) => return elements.iter().map(plain).collect(),
        Value::Object(fields) => fields,
        other => return other.clone(),
    };
    if let Some(Value::String(integer)) = fields.get("#bigint") {
        return Value::String(integer.clone());
    }
    match (fields.get("tag").and_then(Value::as_str), fields.get("value")) {
        (Some("None"), _) => Value::Null,
        (Some("Some"), Some(value)) => plain(value),
        (Some(tag), value) if value.is_none_or(is_unit) => Value::String(tag.to_owned()),
        _ => {
            let kept = fields.iter().filter(|(name, _)| *name != "#meta");
            Value::Object(kept.map(|(name, value)| (name.clone(), plain(value))).collect())
        }
    }
}

/// The value of a variant without one: an empty tuple in Quint, an uninterpreted constant in Apalache.
fn is_unit(value: &Value) -> bool {
    let is_empty = |tuple: &Value| tuple.as_array().is_some_and(Vec::is_empty);
    value == "U_OF_UNIT" || value.get("#tup").is_some_and(is_empty)
}
