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
//! `proofs/conformance/README.md` lists what is not compared.
//!
//! - `oracle.rs` compares the steps of replicas, and `front_end.rs` those of clients.
//! - `store.rs` compares the key-value store with the proved one.
//! - `translate.rs` converts Rust values to the types in `coq.rs`, with the numbers from `numbering.rs`.
//! - `service.rs` lets the proved functions call the real service.
//! - `program.rs` parses the extracted functions, and `eval.rs` evaluates them on the values of `value.rs`.

mod coq;
mod error;
mod eval;
mod front_end;
mod numbering;
mod oracle;
mod program;
mod service;
mod store;
mod translate;
mod value;

pub use error::{Error, Mismatch};
pub use eval::{DEPTH_MAX, STEPS_MAX};
pub use front_end::ClientInput;
pub use oracle::Oracle;
pub use program::{FILE_BYTES_MAX, Program, TERMS_MAX};
pub use store::ProvedStore;
