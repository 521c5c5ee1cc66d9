//! Finds out whether a session depends on updates that no reachable replica can get.
//!
//! This happens if a replica acknowledges an update and crashes before it gossips it. All later requests of
//! the session would block. So the session asks all replicas for their status, in which each lists the
//! members whose updates it cannot get. If no replica can get the updates, the session calls
//! `Session::start_over`.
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
    round: u32,
    has_updates: bool,
    cannot_get_updates: bool,
}

/// The state of a [`DependencyCheck`].
pub(super) enum Availability {
    Undecided,
    Available,
    Unreachable,
}

impl DependencyCheck {
    pub fn new(needed: Timestamp) -> Self {
        Self { needed, round: 0, round_ends_at: None, answers: BTreeMap::new() }
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.round_ends_at
    }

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
        let can_serve = |(replica, answer): (&Contact, &Answer)| {
            answer.has_updates && (!needs_member || replicas.directory().is_member(*replica))
        };
        if self.answers.iter().any(can_serve) {
            return Availability::Available;
        }

        match self.round_ends_at {
            Some(end) if now < end => return Availability::Undecided,
            Some(end) if now < end + ROUND_DURATION => {
                self.round += 1;
                self.answers.retain(|_, answer| answer.round + SILENT_ROUNDS >= self.round);

                if self.is_unreachable(replicas) {
                    replicas.avoid_silent(|replica| self.answers.contains_key(&replica));
                    if self.answers.values().any(|answer| answer.has_updates) {
                        replicas.set_stranded(Some(self.needed.clone()));
                    }
                    return Availability::Unreachable;
                }
            }
            // Either this is the first round, or the session was idle and its answers are stale, so the last
            // round does not count.
            Some(_) | None => {}
        }

        // Nothing can be decided without an answer, and a subscriber may wait for one forever.
        let factor = if self.answers.is_empty() { 1 + self.round / SILENT_ROUNDS } else { 1 };
        let duration = ROUND_DURATION * factor.min(BACKOFF_FACTOR_MAX);
        self.round_ends_at = Some(now + duration + replicas.longest_round_trip() / 2);
        replicas.request_all_statuses();
        Availability::Undecided
    }

    /// Returns whether no answering member can get the updates, and starting over would help.
    fn is_unreachable(&self, replicas: &Replicas) -> bool {
        let answers = || self.answers.iter();
        // A read replica gets its updates from the members.
        let may_arrive = answers().any(|(replica, answer)| {
            replicas.directory().is_member(*replica) && !answer.cannot_get_updates
        });
        let is_confirmed = answers()
            .any(|(_, answer)| answer.cannot_get_updates && answer.round + 1 == self.round);
        let would_serve_new_session = answers().any(|(replica, _)| replicas.is_on_route(*replica));

        self.round >= SILENT_ROUNDS && !may_arrive && is_confirmed && would_serve_new_session
    }
}
