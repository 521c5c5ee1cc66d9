//! Lets the leader of a distant vote wait briefly for further ordered updates, as a database does in a group
//! commit. `src/replica_manager/positions.rs` makes the proposals.
//!
//! One vote is open at a time. If the next one began at once, the clients that have just got their replies
//! would always miss it, and each of their updates would take two round trips.
//!
//! To the protocol, proposals have room for no update during the wait. Then a copy of the leader's own
//! message `Chosen` arrives, and the leader continues. `proofs/coq/ForcedClaim.v` allows both at any time.

use crate::protocol::{ManagerState, Sequencing};
use chinwag_proto::{Ballot, Phase};
use std::time::Duration;

/// The leader waits at most for this part of the round trip of its last vote.
const WAIT_ONE_IN: u32 = 4;

/// With a shorter round trip, the clients would not be back in time.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(8);

/// A wait of the leader between two proposals.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    /// The proposal before the wait.
    ballot: Ballot,
    /// The wait ends with this number of requests, or at `until`.
    requests: usize,
    until: Duration,
}

impl Linger {
    /// Returns the wait that is worthwhile if a voter with this round trip completes the open vote.
    pub fn after_vote(now: Duration, state: &ManagerState, round_trip: Duration) -> Option<Self> {
        let Phase::Leader { proposal: Some(open), .. } = &state.sequencer.phase else {
            return None;
        };
        if round_trip < ROUND_TRIP_MIN {
            return None;
        }
        let requests = &state.sequencer.requests;
        let proposed = open.records.iter().filter_map(|record| requests.get(&record.update.id));
        let waiting = requests.len() - proposed.clone().count();
        // The clients of other replicas need a further round trip to come back.
        let returning = proposed.filter(|request| request.replies).count();
        // The wait must not delay more clients than it can help.
        if returning < waiting.max(1) {
            return None;
        }
        let until = now + round_trip / WAIT_ONE_IN;
        Some(Self { ballot: open.ballot, requests: waiting + returning, until })
    }

    /// Returns whether the replica leads and has no open proposal. Any other state ends a wait.
    pub fn is_possible(state: &ManagerState) -> bool {
        matches!(state.sequencer.phase, Phase::Leader { proposal: None, .. })
    }

    /// Returns the end of the wait, which is `now` if all clients are back.
    pub fn deadline(&self, now: Duration, state: &ManagerState) -> Duration {
        if state.sequencer.requests.len() >= self.requests { now } else { self.until }
    }

    /// Returns the message with which the leader continues.
    pub fn end(self) -> Sequencing {
        Sequencing::Chosen { ballot: self.ballot }
    }
}
