//! Tests of the program `check`: stateright's checker, its explorer, and its actors over UDP.

mod process;

mod compact;
mod explorer;
mod folded;
mod invariants;
mod own_cluster;
mod properties;
mod service;
mod udp;
mod verdict;
mod workloads;
