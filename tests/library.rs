//! Tests of the library in one process. They start no other processes and take hardly any real time.

mod common;
mod fuzz;

mod async_client;
mod audits;
mod byzantine;
mod cluster;
mod conversions;
mod corpus;
mod data_types;
mod disk;
mod durability;
mod embedded;
mod encoding;
mod engine;
mod faults;
mod inductive;
mod journal;
mod migration;
mod mistakes;
mod panics;
mod polls;
mod protocol;
mod readers;
mod replication;
mod scenarios;
mod schedules;
mod services;
mod statements;
mod store;
mod tables;
mod tidy;
mod timestamps;
mod value_digests;
mod wire;
