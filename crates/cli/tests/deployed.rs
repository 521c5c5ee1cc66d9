//! Tests of running replicas: processes, sockets and disks.

mod common;

mod absences;
mod accounts;
mod bench;
mod changes;
mod checking;
mod cli;
mod comparison;
mod compatibility;
mod connections;
mod directory;
mod end_to_end;
mod failures;
mod help;
mod live;
mod lock;
mod members;
mod observability;
mod operating;
mod ordered;
mod read_replicas;
mod reload;
mod scripts;
mod secure;
mod store;
mod subscriptions;
mod udp;
mod upgrade;
mod wrong_value;
