//! Tests of the program `check`: stateright's checker, its explorer, and its actors over UDP.

mod process;

mod compact;
mod explorer;
mod folded;
mod own_cluster;
mod properties;
mod udp;
mod verdict;
