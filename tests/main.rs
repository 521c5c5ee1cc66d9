//! Tests of the protocol, and of the texts of the repository.

mod common;

mod actor;
mod corner_cases;
mod lecture_note;
mod links;
mod random;
mod tidy;
