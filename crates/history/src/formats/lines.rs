//! The format of chinwag: a line is a JSON object with an operation or a transaction.

use super::{
    check_size, line_error,
    values::{self, each},
};
use crate::record::{HistoryError, Outcome, Recorder};
use serde::{Deserialize, Deserializer, de};
use std::fmt;

/// A line.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    session: Name,
    #[serde(default)]
    op: Option<Kind>,
    #[serde(default)]
    key: Option<Name>,
    #[serde(default)]
    value: Option<Name>,
    #[serde(default)]
    txn: Option<Vec<Operation>>,
    #[serde(default)]
    outcome: OutcomeField,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation {
    op: Kind,
    key: Name,
    #[serde(default)]
    value: Option<Name>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Read,
    Write,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OutcomeField {
    #[default]
    Committed,
    Failed,
    Unknown,
}

/// A string or a number; `1` and `"1"` are the same name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Name(String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Name;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or an integer")
            }

            fn visit_str<E>(self, text: &str) -> Result<Name, E> {
                Ok(Name(text.to_owned()))
            }

            fn visit_u64<E>(self, number: u64) -> Result<Name, E> {
                Ok(Name(number.to_string()))
            }

            fn visit_i64<E>(self, number: i64) -> Result<Name, E> {
                Ok(Name(number.to_string()))
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

/// Reads a text. The objects may also be the elements of one list, or take several lines each.
pub fn read(text: &str) -> Result<Recorder, HistoryError> {
    let mut recorder = Recorder::new();
    each(text, &values::json::<Line>(), |number, line| {
        line.record(number, &mut recorder)?;
        check_size(&recorder, number)
    })?;
    Ok(recorder)
}

impl Line {
    /// Records the operations of this line under the given line number.
    fn record(self, number: usize, recorder: &mut Recorder) -> Result<(), HistoryError> {
        let outcome = match self.outcome {
            OutcomeField::Committed => Outcome::Committed,
            OutcomeField::Failed => Outcome::Failed,
            OutcomeField::Unknown => Outcome::Unknown,
        };
        recorder.begin(&self.session.0, outcome, number);
        let operations = match (self.txn, self.op, self.key) {
            (Some(operations), None, None) if self.value.is_none() => operations,
            (None, Some(op), Some(key)) => vec![Operation { op, key, value: self.value }],
            _ => {
                return Err(line_error(
                    number,
                    "an object must have either `op` and `key`, or `txn`",
                ));
            }
        };
        for Operation { op, key, value } in operations {
            match (op, value) {
                (Kind::Read, value) => {
                    recorder.read(&key.0, value.as_ref().map(|value| value.0.as_str()));
                }
                (Kind::Write, Some(value)) => {
                    recorder.write(&key.0, &value.0);
                }
                (Kind::Write, None) => {
                    return Err(line_error(number, "a write needs a `value`, which is not null"));
                }
            }
        }
        Ok(())
    }
}
