//! The commands that run one server process: `serve` and `gateway`.
//!
//! `serve.rs` runs a replica, and `gateway.rs` the HTTP API alone. Both only translate options and errors.
//! The servers themselves are in `chinwag_runtime`.

pub(crate) mod gateway;
pub(crate) mod serve;
