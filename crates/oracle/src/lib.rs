//! Runs the functions that Coq proved (`proofs/extracted/core.json`), and compares the replica of
//! [`chinwag_proto`] with them.
//!
//! One step at a time: `renaming(rust_step(state, input)) = proved_step(renaming(state), input)`, where
//! `renaming` translates states and messages. The messages and journal entries of the step are compared as
//! well. This relies on this crate, Coq's extraction, and the statement of the theorem (`proofs/README.md`).
//!
//! Timers and the index of blocked records are not compared, because the functions of Coq do not have them.
//! The client is not compared either.

mod error;
mod eval;
mod host_trace;
mod oracle;
mod ordered;
mod program;
mod recovery;
mod reference;
mod reference_ordered;
mod registers;
mod trace;
mod translate;
mod value;

pub use error::{Error, Mismatch};
pub use eval::{DEPTH_MAX, STEPS_MAX};
pub use host_trace::{TraceWriter, read_trace};
pub use oracle::Oracle;
pub use program::{FILE_BYTES_MAX, Program, TERMS_MAX};
pub use registers::{Registers, Sibling};
pub use trace::{Refused, TraceEvent, TraceEventKind};
