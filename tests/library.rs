//! Tests of the library in one process. They start no other processes and take hardly any real time.

mod common;
#[path = "common/hosts.rs"]
mod hosts;

mod conversions;
mod corpus;
mod data_types;
mod disk;
mod durability;
mod encoding;
mod faults;
mod inductive;
mod journal;
mod lies;
mod migration;
mod pacing;
mod panics;
mod polls;
mod protocol;
mod scenarios;
mod schedules;
mod seed;
mod services;
mod simulated_service;
mod tidy;
mod timestamps;
mod value_digests;
mod wire;
