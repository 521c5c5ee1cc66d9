//! Collects the statuses of replicas for a caller that wants to see them. `Requests` enforces the deadline,
//! and `Replicas` sends the requests and stores the replies.

use crate::{
    client::{Contact, Replicas, SessionParts},
    wire::Status,
};
use chinwag_proto::causal::ReplicaId;
use std::time::Duration;

/// Status requests to some replicas, retried until each has answered.
#[derive(Debug)]
pub(super) struct StatusRound {
    /// The replicas to ask. `None` stands for all members and read replicas.
    wanted: Option<Vec<ReplicaId>>,
    /// The version of the replica directory at the last poll, to notice new members.
    directory_version: u64,
    /// When to ask the silent replicas again. `None` before the first requests.
    retry_at: Option<Duration>,
    /// The end of the wait, without the allowance for distant replicas.
    wait_until: Duration,
}

impl StatusRound {
    /// Creates a round that asks the `wanted` replicas, or all if that is `None`. Nothing is sent before the
    /// first [`StatusRound::poll`].
    pub fn new(wanted: Option<Vec<ReplicaId>>, wait_until: Duration) -> Self {
        Self { wanted, directory_version: 0, retry_at: None, wait_until }
    }

    /// Returns the end of the wait, which allows the most distant replica a handshake and a round trip.
    pub fn ends_at(&self, replicas: &Replicas) -> Duration {
        self.wait_until.saturating_add(replicas.longest_round_trip() * 2)
    }

    /// Returns when to call [`StatusRound::poll`] for the next retry.
    pub fn deadline(&self) -> Option<Duration> {
        self.retry_at
    }

    /// Returns whether all replicas have answered. Otherwise asks the silent ones, when it is time for it.
    pub fn poll(&mut self, cx: &mut SessionParts<'_>) -> bool {
        let is_first_poll = self.retry_at.is_none();
        if is_first_poll {
            cx.replicas.forget_statuses();
        }

        let silent = self.silent(cx.replicas);
        if silent.is_empty() {
            return true;
        }

        // A replica that is silent without being busy may have moved or left.
        let is_retry_due = self.retry_at.is_some_and(|at| at <= cx.now);
        let is_busy = |replica: &Contact| cx.replicas.is_status_queued(cx.now, *replica);
        if is_retry_due && !silent.iter().all(is_busy) {
            cx.replicas.request_lookup();
        }

        let version = cx.replicas.directory().version();
        let have_members_changed = version != self.directory_version;
        self.directory_version = version;

        if is_first_poll || is_retry_due || have_members_changed {
            self.retry_at = Some(cx.now + cx.setup.retry_after);
            for replica in silent {
                cx.replicas.request_status(replica);
            }
        }
        false
    }

    /// Returns the status of each replica that has answered in this round, indexed by its id.
    pub fn finish(&self, replicas: &mut Replicas) -> Vec<Option<Status>> {
        if !self.silent(replicas).is_empty() {
            replicas.request_lookup();
        }

        // A round can time out before its turn has come. The stored statuses are then not its own.
        let has_begun = self.retry_at.is_some();
        let directory = replicas.directory();

        let mut statuses = Vec::new();
        for id in (0..directory.replica_id_count()).map(ReplicaId) {
            statuses.push(match directory.contact_of(id) {
                Some(replica) if has_begun => replicas.status(replica).cloned(),
                _ => None,
            });
        }
        statuses
    }

    /// Returns the replicas from which the round still needs an answer.
    fn silent(&self, replicas: &Replicas) -> Vec<Contact> {
        let directory = replicas.directory();

        // An id that we do not know may belong to a new member. Any status reveals whether there is a newer
        // configuration, so we ask everybody until the directory is up to date.
        let may_be_new =
            |id: &ReplicaId| directory.contact_of(*id).is_none() && !replicas.is_unknown(*id);
        if directory.is_outdated() || self.wanted.iter().flatten().any(may_be_new) {
            return directory.in_use().collect();
        }

        let mut silent = Vec::new();
        for replica in directory.in_use() {
            let Some(id) = directory.id_of(replica) else { continue };
            let is_wanted = self.wanted.as_ref().is_none_or(|wanted| wanted.contains(&id));
            if is_wanted && replicas.status(replica).is_none() {
                silent.push(replica);
            }
        }
        silent
    }
}
