//! Conformance tests: checks that the Rust replica of [`chinwag_proto`] behaves like the functions that were
//! proved correct in Coq.
//!
//! The theorems are about Coq functions, so they say nothing about the Rust code unless the two agree. Coq
//! extracts its functions to `proofs/extracted/core.json`, and [`Oracle`] evaluates them as a test oracle.
//!
//! For each step, the oracle checks `translate(rust_step(state, input)) = proved_step(translate(state),
//! translate(input))`, including the step's messages and journal entries. To rely on the result, you must
//! trust this crate, Coq's extraction, and the statements of the theorems (`proofs/README.md`).
//!
//! Timers and the index of blocked records are not compared, because the functions of Coq do not have them.
//! The client is not compared either.
//!
//! - `oracle.rs` compares causal steps, `ordered.rs` consensus, and `recovery.rs` recovery and gossip
//!   fragments. `registers.rs` runs the proved multi-value registers.
//! - `translate.rs` converts Rust values to the types in `coq_types.rs` and `coq_consensus_types.rs`.
//! - `program.rs` parses the extracted functions, and `eval.rs` evaluates them on the values of `value.rs`.

mod coq_consensus_types;
mod coq_types;
mod error;
mod eval;
mod oracle;
mod ordered;
mod program;
mod recovery;
mod registers;
mod translate;
mod value;

pub use error::{Error, Mismatch};
pub use eval::{DEPTH_MAX, STEPS_MAX};
pub use oracle::Oracle;
pub use program::{FILE_BYTES_MAX, Program, TERMS_MAX};
pub use registers::{Registers, Sibling};
