//! Simulates a command that runs inside `chinwag lock` and sends one *guarded write*: a write on the
//! condition that its parent still holds the lock. The worker knows nothing about the lease, so it may send
//! the write long after the lock has passed to the next holder.
//!
//! `holder.rs` simulates the parent, and starts one worker for each grant of the lock.

use super::{Replicas, connection::Connection, oracle::Oracle};
use crate::{end_to_end::ledger::Entry, outcome::Feature};
use chinwag_model_catalogue::store::write;
use chinwag_node::client::{Operation, lease::is_declined_by};
use chinwag_service::store::Condition;

/// The key that the lock protects.
const RESULT: &str = "result";

pub(super) struct Worker {
    connection: Connection,
    guard: Condition,
    /// The number that [`Oracle::on_grant`] has given to the holder's turn.
    turn: usize,
    sends_at: u64,
    request: Option<Entry>,
}

impl Worker {
    pub fn new(connection: Connection, guard: Condition, turn: usize, sends_at: u64) -> Self {
        Self { connection, guard, turn, sends_at, request: None }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        if self.request.is_some() { self.connection.next_deadline() } else { Some(self.sends_at) }
    }

    /// Sends the write when it is due, and reports its result. Returns the worker unless it has ended.
    pub fn poll(mut self, cluster: &mut Replicas, oracle: &mut Oracle) -> Option<Self> {
        if self.request.is_none() && self.sends_at <= cluster.now {
            let op = write(RESULT, "done", None).only_if(self.guard.clone());
            let entry = self.request.insert(oracle.new_lock_update(op));
            self.connection.submit(cluster, Operation::Update(entry.clone().erased()));
        }

        let Some(result) = self.connection.poll(cluster) else { return Some(self) };
        let entry = self.request.expect("a result follows a request");
        cluster.log(|| format!("a worker gets {result:?} for {entry:?}"));
        if let Some(token) = self.connection.refused_token(&result) {
            oracle.on_session_refused(cluster, &[token]);
        }

        match result {
            Ok(_) => {
                cluster.counts.add(Feature::GuardedWrite);
                oracle.on_acknowledged(&mut cluster.counts, &entry);
                oracle.on_guarded_write(self.turn, entry.tag);
            }
            Err(error) if is_declined_by(&error, &self.guard) => {
                cluster.counts.add(Feature::LateGuardedWrite);
                let is_held =
                    oracle.grants.is_held(cluster, &self.guard, oracle.members.restores());
                oracle.expect(!is_held, "a guarded write is declined only after its lease");
            }
            Err(_) => {}
        }

        self.connection.close(cluster);
        None
    }
}
