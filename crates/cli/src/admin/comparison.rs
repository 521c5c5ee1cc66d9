//! Compares the values of replicas for `chinwag doctor`, which prints the verdicts.
//!
//! Each replica *captures* its value, which means that it clones it for the comparison. This file only sends
//! the requests. The algorithm is in `crates/node/src/replica/audit/comparison.rs`.

use chinwag_node::replica::{CAPTURE_IDLE_TIMEOUT, Comparison, Verdict};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::client::QuicConnection;
use std::{
    thread,
    time::{Duration, Instant},
};

/// The pause between two requests to a replica.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// Compares the values of these replicas. `within` is the timeout for a replica to capture its value, and
/// again for it to apply the updates of the others.
pub fn compare(
    client: &mut QuicConnection,
    replicas: &[ReplicaId],
    within: Duration,
) -> Vec<Verdict> {
    let began = Instant::now();
    let mut comparison = Comparison::new(replicas.iter().copied(), within, within);
    loop {
        let requests = comparison.requests(began.elapsed());
        if requests.is_empty() {
            return comparison.verdicts();
        }

        // Keep the timeout short, so that the others' captures do not expire while one replica is silent.
        let timeout = within.min(CAPTURE_IDLE_TIMEOUT / 4);
        for (from, report) in client.value_reports(&requests, timeout) {
            comparison.on_report(began.elapsed(), from, report);
        }
        thread::sleep(REQUEST_INTERVAL);
    }
}
