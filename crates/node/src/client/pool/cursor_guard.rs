//! Decides whether a gateway's watch may send a cursor. The HTTP API asks the replicas, and does the waiting.
//!
//! A client merges the cursors of its watch with the tokens of its requests. If these come from both sides of
//! a partition, its session is *split*: no replica can serve it. A gateway does not know which requests
//! belong to the client of a watch, so each other replica that has served any request is a *rival* of the
//! watch's replica, until it is clear that a client of the rival can take the cursor.
//!
//! If a rival remains, the watch ends. Its client resumes with its tokens, and these show its side.

use crate::{
    client::{
        Session,
        pool::{ANSWER_TIMEOUT, SharedKnowledge},
    },
    wire::{Status, WatchCursor},
};
use chinwag_proto::causal::{ReplicaId, Timestamp};
use std::{collections::BTreeMap, time::Duration};

/// How long the tokens with which a watch begins vouch for its first cursor. Without this, a client that can
/// use both sides would resume again and again, and never get an event.
const START_TRUSTED_FOR: Duration = Duration::from_secs(2);

/// The next step for a cursor that a watch has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CursorCheck {
    /// The client may get the cursor.
    Send,
    /// Ask these replicas for their status, and call [`CursorGuard::on_statuses`].
    Ask(Vec<ReplicaId>),
    /// The cursor could split the client's session, so the watch must end without it.
    End,
}

/// The checks of the cursors of one watch.
#[derive(Debug)]
pub struct CursorGuard {
    /// The updates that the client is known to have seen: its tokens at the start, and the cursors since.
    known: Timestamp,
    /// Until when a cursor needs no check. `None` once the client has got a complete one.
    trusted_until: Option<Duration>,
    /// The updates of each former rival that need no further check. Otherwise, every event would wait for a
    /// replica that has died with its last updates.
    settled: BTreeMap<ReplicaId, Timestamp>,
    /// The cursor that is being checked.
    pending: Option<PendingCursor>,
}

#[derive(Debug)]
struct PendingCursor {
    sender: ReplicaId,
    /// The updates that the client would have seen with this cursor.
    seen: Timestamp,
    /// The remaining rivals, with the updates that clients have seen there.
    rivals: BTreeMap<ReplicaId, Timestamp>,
    deadline: Duration,
}

impl CursorGuard {
    /// Creates the guard of a watch, whose session has just merged the client's tokens.
    pub fn new(now: Duration, watch: &Session) -> Self {
        Self {
            known: watch.seen().clone(),
            trusted_until: Some(now + START_TRUSTED_FOR),
            settled: BTreeMap::new(),
            pending: None,
        }
    }

    /// Begins to check the cursor of the watch's latest notification.
    pub fn check(
        &mut self,
        now: Duration,
        knowledge: &SharedKnowledge,
        watch: &Session,
    ) -> CursorCheck {
        let seen = watch.seen();
        let is_trusted = self.trusted_until.is_some_and(|until| now < until);
        if is_trusted || self.known.covers(seen) {
            return CursorCheck::Send;
        }
        // The sender has left the cluster since, and may have taken updates with it.
        let Some(sender) = watch.last_replica() else { return CursorCheck::End };

        let mut rivals = BTreeMap::new();
        for (&replica, issued) in knowledge.issued() {
            let is_settled = self.settled.get(&replica) == Some(issued);
            if replica != sender && !is_settled && !seen.covers(issued) {
                rivals.insert(replica, issued.clone());
            }
        }

        let pending =
            PendingCursor { sender, seen: seen.clone(), rivals, deadline: now + ANSWER_TIMEOUT };
        self.pending.insert(pending).next_step(now)
    }

    /// Continues the check with the statuses of the replicas that were asked, indexed by their ids.
    pub fn on_statuses(&mut self, now: Duration, statuses: &[Option<Status>]) -> CursorCheck {
        let pending = self.pending.as_mut().expect("a check has asked for the statuses");
        let status_of = |replica: ReplicaId| statuses.get(replica.index())?.as_ref();
        let sender = status_of(pending.sender);

        let mut is_hopeless = false;
        pending.rivals.retain(|&replica, issued| {
            // A dead or hung rival is left in any case. Otherwise the client must be tied to our side, or our
            // side must be able to serve the rival's clients too.
            let rival = status_of(replica);
            let is_covered = sender.is_some_and(|sender| sender.replica_ts.covers(issued));
            let Some(rival) = rival.filter(|rival| !is_covered && !rival.cannot_get(&self.known))
            else {
                self.settled.insert(replica, issued.clone());
                return false;
            };

            if rival.replica_ts.covers(&pending.seen) {
                return false;
            }

            // Waiting helps only while gossip can still connect the two.
            is_hopeless |= sender
                .is_none_or(|sender| sender.cannot_get(issued) && rival.cannot_get(&pending.seen));
            true
        });

        if is_hopeless { CursorCheck::End } else { pending.next_step(now) }
    }

    /// Notes that the client gets the watch's latest cursor.
    pub fn on_sent(&mut self, watch: &Session, cursor: &WatchCursor) {
        // A client keeps only the cursor that ends a load.
        if cursor.is_complete() {
            self.known.merge(watch.seen());
            self.trusted_until = None;
        }
    }
}

impl PendingCursor {
    fn next_step(&self, now: Duration) -> CursorCheck {
        if self.rivals.is_empty() {
            return CursorCheck::Send;
        }
        if now >= self.deadline {
            return CursorCheck::End;
        }
        CursorCheck::Ask(self.rivals.keys().copied().chain([self.sender]).collect())
    }
}
