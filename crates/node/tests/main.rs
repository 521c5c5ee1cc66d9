//! Tests of hosts and messages, in memory.

mod common;

mod admin;
mod byzantine;
mod captures;
mod erased;
mod exports;
mod frames;
mod leader;
mod replication;
mod tables;
mod value_digests;
mod wire;
