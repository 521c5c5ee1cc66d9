//! Tests of the protocol, and of the texts of the repository.

mod common;

mod inductive;
mod protocol;
mod schedules;
mod statements;
mod tidy;
mod timestamps;
