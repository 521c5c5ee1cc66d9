//! Property-based tests, whose inputs come from proptest and quickcheck.

mod inductive;
mod schedules;
mod timestamps;
