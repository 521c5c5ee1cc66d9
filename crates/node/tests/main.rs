//! Tests of hosts and messages, in memory.

mod common;

mod audits;
mod byzantine;
mod erased;
mod leading;
mod readers;
mod replication;
mod tables;
mod value_digests;
mod wire;
