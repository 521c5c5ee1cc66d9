//! Finds out whether a session depends on updates that no reachable replica can get.
//!
//! This happens if a replica acknowledges an update and crashes before it gossips it. All later requests of
//! the session would block. So the session asks all replicas for their status, in which each lists the
//! members whose updates it cannot get. If no replica can get the updates, the session calls
//! `Session::start_over`.
//!
//! The requests are repeated in *rounds*. One replica that has the updates ends the check immediately. The
//! opposite verdict takes at least [`SILENT_ROUNDS`] rounds, because a replica that has not answered yet may
//! have them.
//!
//! A false alarm causes an unnecessary error but breaks no guarantee, because the caller is told that its
//! session has ended.

use super::{Contact, Replicas};
use crate::wire::Status;
use chinwag_proto::causal::Timestamp;
use std::{collections::BTreeMap, time::Duration};

/// The duration of a round of status requests, to which half a round trip is added. [`SILENT_ROUNDS`] rounds
/// thus allow for two round trips: a handshake and a request.
const ROUND_DURATION: Duration = Duration::from_millis(200);

/// While all replicas are silent, the rounds grow up to this multiple of [`ROUND_DURATION`].
const BACKOFF_FACTOR_MAX: u32 = 5;

/// A replica counts as unreachable if it stays silent for this many rounds.
const SILENT_ROUNDS: u32 = 4;

/// Determines what a session does when no reachable replica can get the updates that it has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// The caller has explicitly asked for these updates by passing a session token. The session never drops
    /// them, and its requests wait until they time out.
    Named,
    /// The client's implicit session, which reports the loss and starts over. Merging a token turns it into
    /// [`SessionKind::Named`].
    Own,
    /// A pooled session that a server uses for one request. It reports the loss, and the server's client
    /// decides whether to drop its token.
    Lent,
}

/// The search for a replica that has the updates of a session, or can get them.
pub(super) struct DependencyCheck {
    /// The updates that the session had seen when the search began.
    needed: Timestamp,
    /// The number of finished rounds.
    round: u32,
    /// `None` before the first round.
    round_ends_at: Option<Duration>,
    /// The last answer of each replica within [`SILENT_ROUNDS`].
    answers: BTreeMap<Contact, Answer>,
}

/// The part of a replica's status that concerns the needed updates.
struct Answer {
    /// The number of rounds that had finished when the status arrived.
    round: u32,
    /// Whether the replica has logged all needed updates.
    has_updates: bool,
    /// Whether the replica lacks some of them, and can get them neither from their origin nor from a peer.
    cannot_get_updates: bool,
}

/// The state of a [`DependencyCheck`].
pub(super) enum Availability {
    /// The check needs further answers or further rounds.
    Undecided,
    /// A replica that can serve the session has the updates.
    Available,
    /// No member that answers can get the updates, so the session is lost.
    Unreachable,
}

impl DependencyCheck {
    /// Creates a check for the updates in `needed`. Nothing is sent before the first
    /// [`DependencyCheck::poll`].
    pub fn new(needed: Timestamp) -> Self {
        Self { needed, round: 0, round_ends_at: None, answers: BTreeMap::new() }
    }

    /// Returns when to call [`DependencyCheck::poll`] to end the current round.
    pub fn deadline(&self) -> Option<Duration> {
        self.round_ends_at
    }

    /// Records what the status of a replica says about the needed updates.
    pub fn on_status(&mut self, replica: Contact, status: &Status) {
        let answer = Answer {
            round: self.round,
            has_updates: status.replica_ts.covers(&self.needed),
            cannot_get_updates: status.cannot_get(&self.needed),
        };
        self.answers.insert(replica, answer);
    }

    /// Returns whether this replica has said that it cannot get the updates. That settles the matter for a
    /// session that may use no other replica.
    pub fn is_unreachable_at(&self, replica: Contact) -> bool {
        self.answers.get(&replica).is_some_and(|answer| answer.cannot_get_updates)
    }

    /// Evaluates the answers so far, and begins the next round when it is due. If `needs_member` is set, an
    /// update is waiting, so a read replica with the dependencies does not count.
    pub fn poll(
        &mut self,
        now: Duration,
        replicas: &mut Replicas,
        needs_member: bool,
    ) -> Availability {
        for (replica, answer) in &self.answers {
            let can_serve = !needs_member || replicas.directory().is_member(*replica);
            if answer.has_updates && can_serve {
                return Availability::Available;
            }
        }

        if let Some(round_ends_at) = self.round_ends_at {
            if now < round_ends_at {
                return Availability::Undecided;
            }

            // If the round ended long ago, the session was idle and its answers are stale, so the round does
            // not count.
            let was_idle = now >= round_ends_at + ROUND_DURATION;
            if !was_idle {
                self.round += 1;
                self.answers.retain(|_, answer| answer.round + SILENT_ROUNDS >= self.round);

                if self.is_unreachable(replicas) {
                    self.prepare_new_session(replicas);
                    return Availability::Unreachable;
                }
            }
        }

        self.begin_round(now, replicas);
        Availability::Undecided
    }

    /// Asks all replicas for their status, and sets the end of the round.
    fn begin_round(&mut self, now: Duration, replicas: &mut Replicas) {
        let mut duration = ROUND_DURATION;
        // Back off while all replicas are silent. Nothing can be decided without an answer, and a subscriber
        // may wait for one forever.
        if self.answers.is_empty() {
            duration *= (1 + self.round / SILENT_ROUNDS).min(BACKOFF_FACTOR_MAX);
        }

        self.round_ends_at = Some(now + duration + replicas.longest_round_trip() / 2);
        replicas.request_all_statuses();
    }

    /// Returns whether no answering member can get the updates, and starting over would help.
    fn is_unreachable(&self, replicas: &Replicas) -> bool {
        // A replica that has the updates may not have had the time to answer.
        if self.round < SILENT_ROUNDS {
            return false;
        }

        // The updates may still arrive at a member. Read replicas do not count, because they get their
        // updates from the members.
        for (replica, answer) in &self.answers {
            if replicas.directory().is_member(*replica) && !answer.cannot_get_updates {
                return false;
            }
        }

        // Contact may have returned since an older answer, so we need one from the round that has just ended.
        let is_confirmed = self
            .answers
            .values()
            .any(|answer| answer.cannot_get_updates && answer.round + 1 == self.round);
        let would_serve_new_session =
            self.answers.keys().any(|replica| replicas.is_on_route(*replica));
        is_confirmed && would_serve_new_session
    }

    /// Steers the session that starts over towards the replicas that can serve it.
    fn prepare_new_session(&self, replicas: &mut Replicas) {
        replicas.avoid_silent(|replica| self.answers.contains_key(&replica));

        // A replica that has the updates must be a read replica, or they would be available. If the new
        // session read them there, it would be lost again at its next update.
        if self.answers.values().any(|answer| answer.has_updates) {
            replicas.set_stranded(Some(self.needed.clone()));
        }
    }
}
