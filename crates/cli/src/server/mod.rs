//! The commands that run one server process: `serve` and `gateway`.

pub(crate) mod gateway;
pub(crate) mod serve;
