//! Errors of the oracle, and differences that it finds.

use std::fmt;

/// The reason why a proved function could not be evaluated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The file is not JSON, or too large.
    File(String),
    /// The file is JSON, but not a program that this evaluator knows how to run.
    Program {
        /// The name of the declaration.
        declaration: String,
        /// The error.
        what: String,
    },
    /// The evaluation reached a limit, because it is too long or too deep.
    Limit {
        /// The limited quantity, such as steps.
        what: &'static str,
        /// The largest allowed number.
        max: u64,
    },
    /// A value does not have the expected shape.
    Shape {
        /// The expected term.
        expected: &'static str,
        /// The actual term.
        found: String,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::File(what) => write!(f, "the extracted functions cannot be read: {what}"),
            Error::Program { declaration, what } => {
                write!(f, "the extracted functions, in `{declaration}`: {what}; ")?;
                f.write_str("if proofs/coq has changed, oracle/src must follow")
            }
            Error::Limit { what, max } => write!(f, "the evaluation has more than {max} {what}"),
            Error::Shape { expected, found } => {
                write!(f, "expected {expected}, found {found}")
            }
        }
    }
}

impl std::error::Error for Error {}

/// The reason why a comparison failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The two handlers do different things.
    Differs {
        /// The part that differs: a field of the state, or the messages.
        part: &'static str,
        /// The result of the Rust code.
        rust: String,
        /// The result of the proved function.
        proved: String,
    },
    /// The proved function could not be evaluated.
    Failed(Error),
}

impl From<Error> for Mismatch {
    fn from(error: Error) -> Self {
        Mismatch::Failed(error)
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mismatch::Differs { part, rust, proved } => {
                write!(f, "{part}:\n  Rust:   {rust}\n  proved: {proved}")
            }
            Mismatch::Failed(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Mismatch {}
