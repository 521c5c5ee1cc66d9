//! Simulates a program that keeps its own session and writes one key in bursts.
//!
//! This exercises *checked updates*: a busy session skips the round trip that fetches the latest timestamp,
//! and asks the replica to refuse the write if the session has missed a value.

use super::{
    Replicas,
    connection::Connection,
    oracle::{Oracle, applied_everywhere},
};
use crate::{
    end_to_end::ledger::{Entry, Tags},
    outcome::Feature,
    random::Random,
};
use chinwag_node::client::Operation;

/// The possible pauses between two writes, in milliseconds. Only the longest lets the session become idle.
const PAUSES_MS: [u64; 5] = [0, 0, 10, 60, 1_500];

pub(super) struct Writer {
    connection: Connection,
    random: Random,
    writes_at: u64,
    call: Option<Call>,
    /// The updates that all replicas had when the last successful call began.
    earlier: Tags,
}

struct Call {
    entry: Entry,
    /// The updates that all replicas had when the call began.
    latest: Tags,
}

impl Writer {
    pub fn new(number: u16, cluster: &mut Replicas) -> Self {
        let connection = Connection::open(cluster, number);
        let random = Random::from_seeds(&[cluster.plan.seed, number.into(), 0xc4ec]);
        Self { connection, random, writes_at: 1_000_000, call: None, earlier: Tags::default() }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        if self.call.is_some() { self.connection.next_deadline() } else { Some(self.writes_at) }
    }

    /// Sends a write when it is due, and reports its result.
    pub fn poll(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        if self.call.is_none() && self.writes_at <= cluster.now {
            let latest = applied_everywhere(cluster);
            // Even after a timeout, a write replaces the values from before the session's last reply.
            let entry = oracle.new_plain_write(self.earlier.intersection(&latest));
            self.connection.submit(cluster, Operation::Update(entry.clone().erased()));
            self.call = Some(Call { entry, latest });
        }

        let Some(result) = self.connection.poll(cluster) else { return };
        let Call { entry, latest } = self.call.take().expect("a result follows a request");
        cluster.log(|| format!("a writer gets {result:?} for {entry:?}"));
        match result {
            Ok(_) => {
                oracle.on_acknowledged(&mut cluster.counts, &entry);
                self.on_success(cluster, oracle, entry.tag, latest);
            }
            Err(error) if error.had_no_effect() => oracle.on_refused(entry.tag),
            Err(_) => {}
        }
        self.writes_at = cluster.now + self.random.pick(&PAUSES_MS) * 1_000;
    }

    /// Tells the oracle that an acknowledged write must have replaced the values of `latest`. A checked
    /// update that was retried after a timeout is exempt.
    fn on_success(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, tag: u32, latest: Tags) {
        let attempts = self.connection.update_attempts();
        if !attempts.is_checked || !attempts.have_overlapped {
            oracle.require_replaced(tag, &latest);
        }
        if attempts.is_checked && attempts.sent == 1 {
            cluster.counts.add(Feature::CheckedWrite);
        }
        self.earlier = latest;
    }

    pub fn close(self, cluster: &mut Replicas) {
        self.connection.close(cluster);
    }
}
