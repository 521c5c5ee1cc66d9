//! The ways in which a comparison with Coq fails ([`Mismatch`]), and the reasons why a proved function cannot
//! be evaluated ([`Error`]).

/// The reason why a proved function could not be evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file is not JSON, or too large.
    #[error("the extracted functions cannot be read: {0}")]
    File(String),
    /// The file is JSON, but not a program that this evaluator knows how to run.
    #[error(
        "the extracted functions, in `{declaration}`: {what}; \
         if proofs has changed, proofs/conformance/src must follow"
    )]
    Program {
        /// The name of the declaration.
        declaration: String,
        /// A description of the problem.
        what: String,
    },
    /// The evaluation reached a limit, because it is too long or too deep.
    #[error("the evaluation has more than {max} {what}")]
    Limit {
        /// The limited quantity, such as steps.
        what: &'static str,
        /// The largest allowed number.
        max: u64,
    },
    /// A value does not have the expected shape.
    #[error("expected {expected}, found {found}")]
    Shape {
        /// The expected term.
        expected: &'static str,
        /// The actual term.
        found: String,
    },
}

/// The reason why a comparison failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The Rust handler and the proved function give different results.
    #[error("{part}:\n  Rust:   {rust}\n  proved: {proved}")]
    Differs {
        /// The part that differs: a field of the state, or the messages.
        part: &'static str,
        /// The result of the Rust code.
        rust: String,
        /// The result of the proved function.
        proved: String,
    },
    /// The step involves this feature, which the proved handlers do not have.
    #[error("the proved handlers have no {0}")]
    Unproved(&'static str),
    /// The proved function could not be evaluated.
    #[error(transparent)]
    Failed(#[from] Error),
}
