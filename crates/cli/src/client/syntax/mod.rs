//! Operations, queries and answers as words of a command line.
//!
//! This file defines [`Syntax`] and its default, JSON. `store.rs` implements it for the key-value store, and
//! `ready_made.rs` for the other ready-made services.

mod ready_made;
pub(crate) mod store;

use chinwag_proto::service::{Datum, Service};
use chinwag_service::dynamic::check_json_fields;
use serde::de::IgnoredAny;

/// The help for a service without a syntax of its own.
pub(crate) const JSON_USAGE: &str = "an update or a query is the JSON of its Rust value";

/// How the operations, queries and answers of a service look on a command line. The default is JSON.
pub trait Syntax: Service {
    /// The updates and queries, as lines for `--help` and for the error that follows an invalid request.
    const USAGE: &'static str = JSON_USAGE;

    /// Parses an update from the words of the command line. The error is a message for the user.
    fn parse_update(words: &[&str]) -> Result<Self::Op, String> {
        parse_json(words)
    }

    /// Parses a query from the words of the command line. The error is a message for the user.
    fn parse_query(words: &[&str]) -> Result<Self::Query, String> {
        parse_json(words)
    }

    /// Returns a query that checks whether a recorded update can have the intended effect.
    fn follow_up_query(op: &Self::Op) -> Option<Self::Query> {
        let _ = op;
        None
    }

    /// Returns a warning for the user, based on the answer to [`Self::follow_up_query`].
    fn warning(op: &Self::Op, answer: &Self::Answer) -> Option<String> {
        let _ = (op, answer);
        None
    }

    /// Returns the query for the next page of an answer, or `None` after the last page.
    fn next_page(query: &Self::Query, answer: &Self::Answer) -> Option<Self::Query> {
        let _ = (query, answer);
        None
    }

    /// Returns whether the answer is empty, so that nothing is printed.
    fn is_empty(answer: &Self::Answer) -> bool {
        let _ = answer;
        false
    }

    /// Formats an answer for the terminal.
    fn render(answer: &Self::Answer) -> String {
        render_json(answer)
    }
}

/// Parses the words of a command line as JSON. A string may omit its quotes, and empty input means `null`.
pub(crate) fn parse_json<T: Datum>(words: &[&str]) -> Result<T, String> {
    let text = words.join(" ");
    let text = text.trim();
    if text.is_empty()
        && let Ok(nothing) = serde_json::from_str::<T>("null")
    {
        return Ok(nothing);
    }

    let error = match serde_json::from_str(text) {
        Ok(value) => {
            let parse = |json: serde_json::Value| serde_json::from_str(&json.to_string()).ok();
            let given = serde_json::from_str(text).map_err(|error| error.to_string())?;
            return check_json_fields(text.as_bytes(), given, &value, parse).map(|()| value);
        }
        Err(error) => error,
    };

    let as_text = serde_json::from_value(serde_json::Value::String(text.into()));
    as_text.map_err(|other| {
        // Input that does not look like JSON was most likely meant as the name of a variant.
        let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
        let error = if is_json || text.starts_with(['{', '[', '"']) { error } else { other };
        let text = if text.is_empty() { "nothing was given".into() } else { format!("`{text}`") };
        format!("{text}: {error}. Write the Rust value as JSON, in single quotes")
    })
}

/// Formats an answer as JSON, or with `Debug` if that fails, as it does for a map with tuples as keys.
pub(crate) fn render_json(answer: &impl Datum) -> String {
    serde_json::to_string(answer).unwrap_or_else(|_| format!("{answer:?}"))
}

fn usage<S: Syntax>() -> String {
    format!(
        "invalid request; the service {} accepts:\n  {}",
        S::name(),
        S::USAGE.replace('\n', "\n  ")
    )
}

fn not_a_number(word: &str) -> String {
    format!("{word:?} is not a whole number from {} to {}", i64::MIN, i64::MAX)
}
