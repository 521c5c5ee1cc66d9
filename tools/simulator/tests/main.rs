//! Tests of the simulator itself, and of the production code in simulated clusters with virtual time.

mod support;

mod absences;
mod audits;
mod blocked;
mod busy;
mod causes;
mod client;
mod clocks;
mod end_to_end;
mod exports;
mod isolation;
mod large;
mod leadership;
mod leases;
mod lost_updates;
mod ordered;
mod panics;
mod program;
mod quorum;
mod read_replicas;
mod reconfiguration;
mod recovery;
mod simulation;
mod stops;
mod tokens;
mod watches;
mod wide_area;
