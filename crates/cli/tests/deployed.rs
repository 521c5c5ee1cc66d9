//! Tests of running replicas: processes, sockets and disks.

#[path = "../../../tests/common/hosts.rs"]
#[expect(dead_code, reason = "the tests of the library use the rest")]
mod hosts;
#[path = "common/openmetrics.rs"]
mod openmetrics;
#[path = "common/processes.rs"]
mod processes;

mod async_client;
mod bench;
mod cli;
mod comparison;
mod connections;
mod dependency;
mod directory;
mod embedded;
mod end_to_end;
mod failures;
mod live;
mod observability;
mod operating;
mod ordered;
mod reload;
mod replace;
mod secure;
mod subscriptions;
mod trace;
mod udp;
mod upgrade;
