//! Finds out whether a session depends on updates that no reachable replica can get. Each replica tells in
//! its status whose updates are out of its reach, and `Session::begin_again` draws the consequence.
//!
//! A wrong verdict costs an error, but breaks no guarantee, because the session reports its end.

use super::{Contact, Replicas};
use crate::wire::Status;
use chinwag_proto::Timestamp;
use std::{collections::BTreeMap, time::Duration};

/// How long a round of status requests lasts, beside half a round trip. All rounds together so leave time
/// for a handshake and a reply.
const ROUND: Duration = Duration::from_millis(200);

/// A replica that answers in none of this many rounds counts as unreachable.
const SILENT_ROUNDS: u32 = 4;

/// Who decides about a session whose updates are out of reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// The caller has named the session by a token, so its requests wait until their timeout.
    Named,
    /// The session belongs to the client, which reports the loss and begins again. A token makes it named.
    Own,
    /// A server runs the session for one request. It reports the loss, and the sender of the token decides.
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

struct Answer {
    round: u32,
    has_updates: bool,
    cannot_get_updates: bool,
}

/// The state of a [`DependencyCheck`].
pub(super) enum Finding {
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

    /// Judges by the answer of one replica alone, for a server that uses no other one.
    pub fn is_unreachable_at(&self, replica: Contact) -> bool {
        self.answers.get(&replica).is_some_and(|answer| answer.cannot_get_updates)
    }

    /// Judges the answers, and begins the next round when it is due. With `needs_member`, it does not help
    /// that a reader has the updates.
    pub fn poll(&mut self, now: Duration, replicas: &mut Replicas, needs_member: bool) -> Finding {
        let serves = |(replica, answer): (&Contact, &Answer)| {
            answer.has_updates && (!needs_member || replicas.directory().is_member(*replica))
        };
        if self.answers.iter().any(serves) {
            return Finding::Available;
        }

        match self.round_ends_at {
            Some(end) if now < end => return Finding::Undecided,
            Some(end) if now < end + ROUND => {
                self.round += 1;
                self.answers.retain(|_, answer| answer.round + SILENT_ROUNDS >= self.round);
                if self.is_unreachable(replicas) {
                    replicas.avoid_silent(|replica| self.answers.contains_key(&replica));
                    if self.answers.values().any(|answer| answer.has_updates) {
                        replicas.set_stranded(Some(self.needed.clone()));
                    }
                    return Finding::Unreachable;
                }
            }
            // The session was idle, so the answers are old. The round is repeated.
            Some(_) | None => {}
        }

        self.round_ends_at = Some(now + ROUND + replicas.longest_round_trip() / 2);
        replicas.request_all_statuses();
        Finding::Undecided
    }

    fn is_unreachable(&self, replicas: &Replicas) -> bool {
        let answers = || self.answers.iter();
        // A reader gets its updates from the members.
        let may_arrive = answers().any(|(replica, answer)| {
            replicas.directory().is_member(*replica) && !answer.cannot_get_updates
        });
        let is_confirmed = answers()
            .any(|(_, answer)| answer.cannot_get_updates && answer.round + 1 == self.round);
        let would_serve_new_session = answers().any(|(replica, _)| replicas.is_on_route(*replica));

        self.round >= SILENT_ROUNDS && !may_arrive && is_confirmed && would_serve_new_session
    }
}
