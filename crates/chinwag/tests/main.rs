//! Tests of the library in one process, with files and sockets. They start no other processes.

mod admission;
mod client;
mod cluster;
mod conversions;
mod data_types;
mod decisions;
mod disk;
mod durability;
mod embedded;
mod encoding;
mod engine;
mod journal;
mod migration;
mod mistakes;
mod polls;
mod reports;
mod store;
