//! Moves the consensus leader to a better site. `timers.rs` replaces a leader that has failed.
//!
//! The protocol changes its leader only after a timeout. So one failover to a distant site would add a long
//! round trip to every ordered update, for good. A member therefore takes over from a distant leader if its
//! own site has a quorum, which every ordered update must visit anyway, or if most ordered updates come from
//! its own clients. In both cases, these must become faster.
//!
//! The protocol knows nothing of this rule. The host only lets the leader timeout expire early, and the claim
//! that `proofs/` proves allows that at any time.
//!
//! A partition can still begin during the election. A candidate without a quorum therefore forwards a request
//! to a peer that has one, which then starts an election of its own.

use crate::{protocol::ReplicaState, transport::SITE_ROUND_TRIP_MAX};
use chinwag_proto::ordered::{Ballot, Phase};
use std::{collections::VecDeque, time::Duration};

/// The score from which a member takes the lead. Each ordered update of its own clients adds 1, and any
/// other subtracts [`PENALTY`]. With an even load from two sites, chance reaches this score about once in
/// 30 million updates.
pub const LEAD_SCORE: usize = 36;

/// With this penalty, the score grows only if a member has more than two thirds of the ordered updates.
const PENALTY: usize = 2;

/// The score must have grown over at least one proposal for this many points, because a few large proposals
/// can all come from one site even under an even load.
const POINTS_PER_PROPOSAL_MAX: usize = 4;

/// How long a member waits before it takes the lead again, or takes it back from a busier member.
const MOVE_INTERVAL: Duration = Duration::from_secs(60);

/// How long the peers have to answer a member that wants to lead, plus one round trip. Then it asks again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of consensus rounds of which the fastest shows how far the leader is from a quorum. With fewer
/// than a score needs, a burst of load at the leader could pass for distance.
const ROUNDS_MEASURED: usize = LEAD_SCORE;

/// A move must save more than this fraction of the round trip to the new quorum. Less can be due to jitter,
/// or to the load at the leader.
const GAIN_DIVISOR: u32 = 3;

/// Decides when a member should take the lead from a working leader.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The score of this member's clients, and that of all other clients together.
    own: Score,
    others: Score,
    /// The latest proposal that the scores include.
    counted: Option<Ballot>,
    /// The last position of the total order that the scores include.
    counted_position: u64,
    /// The last position of the proposal that is being timed, and when it arrived.
    timed: Option<(u64, Duration)>,
    /// How long the present leader has taken for its latest rounds, from the proposal to the decision.
    rounds: VecDeque<Duration>,
    was_leading: bool,
    paused_until: Duration,
    /// When this member last asked its peers whether they hear it.
    asked_at: Option<Duration>,
    /// When this member may next ask a peer to replace it as a candidate.
    yield_at: Duration,
}

/// Measures whether most recent ordered updates come from one group of clients. See [`LEAD_SCORE`].
#[derive(Clone, Copy, Debug)]
struct Score {
    needed: usize,
    /// Between zero and twice `needed`, so that old updates are forgotten.
    points: usize,
    /// The number of proposals with updates of clients since `points` was last zero.
    proposals: usize,
}

/// What a follower knows when it considers taking the lead from a distant leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub leader_round_trip: Duration,
    /// The round trip from this member to its nearest quorum, and whether that is within its site.
    pub quorum_round_trip: Duration,
    pub has_near_quorum: bool,
    /// The time of a sync in a consensus round.
    pub sync_time: Duration,
    /// Whether this member is ready, and is neither slow nor behind.
    pub is_fit: bool,
    /// Whether this member reaches all members that the leader does.
    pub reaches_all: bool,
    /// The latest time since which a quorum has answered this member.
    pub quorum_answered_since: Duration,
    pub longest_round_trip: Duration,
}

/// The next step of a follower towards the lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Stay,
    /// Send a heartbeat to each peer.
    AskPeers,
    /// Let the leader timeout expire now.
    TakeLead,
}

impl Leadership {
    pub fn new(score_needed: usize) -> Self {
        let score = Score { needed: score_needed, points: 0, proposals: 0 };
        Self {
            own: score,
            others: score,
            counted: None,
            counted_position: 0,
            timed: None,
            rounds: VecDeque::new(),
            was_leading: false,
            paused_until: Duration::ZERO,
            asked_at: None,
            yield_at: Duration::ZERO,
        }
    }

    /// Returns whether the ordered updates of this member's clients would be faster if it were the leader.
    fn would_gain(&self, situation: Situation) -> bool {
        let Some(&round) = self.rounds.iter().min() else { return false };

        // A round also takes a sync at a voter, and one at the leader.
        let local_round = SITE_ROUND_TRIP_MAX + situation.sync_time * 2;
        let own_round = local_round + situation.quorum_round_trip;
        round > local_round
            && situation.leader_round_trip + round
                > own_round + situation.quorum_round_trip / GAIN_DIVISOR
    }

    /// Returns what a follower should do while an ordered update of its clients waits for the leader.
    pub fn decide(&self, now: Duration, situation: Situation) -> Move {
        let is_better_site = situation.has_near_quorum || self.own.is_reached();
        let is_worthwhile = is_better_site && self.would_gain(situation);
        let is_able = situation.is_fit && situation.reaches_all;
        if !is_worthwhile || !is_able || now < self.paused_until {
            return Move::Stay;
        }

        // A member that reaches only the leader would depose it, and then order nothing. The failure detector
        // takes seconds to notice a new partition, so the peers must answer again.
        let timeout = ANSWER_TIMEOUT + situation.longest_round_trip;
        match self.asked_at {
            Some(asked_at) if now < asked_at + timeout => {
                if situation.quorum_answered_since > asked_at { Move::TakeLead } else { Move::Stay }
            }
            Some(_) | None => Move::AskPeers,
        }
    }

    /// Notes that the host has carried out a move.
    pub fn on_move(&mut self, now: Duration, made: Move) {
        match made {
            Move::Stay => {}
            Move::AskPeers => self.asked_at = Some(now),
            Move::TakeLead => self.paused_until = now + MOVE_INTERVAL,
        }
    }

    /// Returns whether a candidate without a quorum may forward a request now, and if so, notes that it does.
    pub fn try_yield(&mut self, now: Duration) -> bool {
        let is_due = now >= self.yield_at;
        if is_due {
            self.yield_at = now + ANSWER_TIMEOUT;
        }
        is_due
    }

    /// Counts the updates of a new proposal, and notices the loss of the lead. Each step calls this.
    pub fn on_step(&mut self, now: Duration, state: &ReplicaState) {
        let is_leading = matches!(state.consensus.phase, Phase::Leader { .. });
        if self.was_leading && !is_leading {
            // Only a leader that a busier member has replaced must wait. After a fault, it need only show
            // that its clients have come back.
            if self.others.is_reached() {
                self.paused_until = now + MOVE_INTERVAL;
            }
            self.own.reset();
        }
        self.was_leading = is_leading;

        // A member that was away learns of ordered updates by gossip, and its old score says nothing of them.
        let ordered = state.durable.replica_ts().ordered();
        let missed = ordered.saturating_sub(self.counted_position).min(LEAD_SCORE as u64);
        self.counted_position = self.counted_position.max(ordered);
        self.own.count(0, usize::try_from(missed).expect("it is at most `LEAD_SCORE`"));

        if let Some((_, arrived_at)) = self.timed.take_if(|(position, _)| ordered >= *position) {
            self.rounds.push_front(now - arrived_at);
            self.rounds.truncate(ROUNDS_MEASURED);
        }
        if self.counted.is_some_and(|counted| counted.view != state.durable.acceptor().view) {
            (self.timed, self.rounds) = Default::default();
        }

        // The leader accepts its own proposal only when it is chosen, and then forgets the requests.
        let latest = match &state.consensus.phase {
            Phase::Leader { proposal, .. } => proposal,
            Phase::Follower | Phase::Candidate { .. } => &state.durable.acceptor().accepted,
        };
        let Some(proposal) = latest else { return };
        if Some(proposal.ballot) <= self.counted {
            return;
        }
        self.counted = Some(proposal.ballot);
        self.counted_position = self.counted_position.max(proposal.last_position());

        let (mut own, mut others) = (0, 0);
        for id in proposal.records.iter().map(|record| record.update.id) {
            if state.consensus.requests.get(&id).is_some_and(|request| request.replies) {
                own += 1;
            } else if !id.client.is_reserved() {
                others += 1;
            }
        }
        self.own.count(own, others);
        self.others.count(others, own);

        // Only a member with a waiting client is sure to hear of the decision at once.
        self.timed = (own > 0 && !is_leading).then_some((proposal.last_position(), now));
    }
}

impl Score {
    fn reset(&mut self) {
        self.points = 0;
        self.proposals = 0;
    }

    fn is_reached(&self) -> bool {
        self.points >= self.needed && self.proposals >= self.needed / POINTS_PER_PROPOSAL_MAX
    }

    /// Adds a proposal with these numbers of updates from the group, and from outside it.
    fn count(&mut self, inside: usize, outside: usize) {
        self.points = (self.points + inside).saturating_sub(PENALTY * outside).min(2 * self.needed);
        if self.points == 0 {
            self.proposals = 0;
        } else if inside + outside > 0 {
            self.proposals += 1;
        }
    }
}

/// The simulator's tests cover the moves in a cluster.
#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a member is ever the busiest, if the proposals repeat these pairs of its own updates
    /// and those of others.
    fn becomes_busiest(pattern: &[[usize; 2]]) -> bool {
        let mut score = Leadership::new(LEAD_SCORE).own;
        pattern.iter().cycle().take(1_000).any(|[own, others]| {
            score.count(*own, *others);
            score.is_reached()
        })
    }

    #[test]
    fn only_a_lasting_majority_of_updates_counts() {
        let patterns: [&[_]; _] =
            [&[[1, 0]], &[[3, 1]], &[[2, 1]], &[[1, 0], [0, 1]], &[[64, 0], [64, 0], [0, 128]]];

        assert_eq!(patterns.map(becomes_busiest), [true, true, false, false, false]);
    }
}
