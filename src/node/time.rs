//! Decides what time it is, from the clocks that a member hears. `expiry.rs` removes values by that time.
//!
//! The first of these cases applies:
//!
//! 1. Most of the clocks agree, and at least two. Then their time counts.
//! 2. A *good* clock counts. A clock is good from the moment that it belongs to such a majority, until it
//!    jumps, its process restarts, or a majority disagrees with it.
//! 3. The member is *in doubt*. It deletes by an early time and counts new deadlines from a late one, so that
//!    values expire late rather than early.

use crate::node::ReplicaNode;

/// Two clocks agree if they differ by at most this time, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// The clock of one member, as another member or the same one knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownClock {
    /// The present time of day on that clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether a majority has confirmed the clock, and nothing has put it in doubt since.
    pub is_good: bool,
}

impl KnownClock {
    /// Returns whether the clock shows this time, give or take [`CLOCK_TOLERANCE_MS`].
    pub fn agrees_with(self, time_ms: u64) -> bool {
        self.time_ms.abs_diff(time_ms) <= CLOCK_TOLERANCE_MS
    }
}

/// All that a member knows about the time of day.
#[derive(Clone, Copy, Debug)]
pub struct Clocks<'a> {
    /// The member's own clock.
    pub own: KnownClock,
    /// One entry for each peer with which it has contact. `None` if it has not read that clock yet.
    pub peers: &'a [Option<KnownClock>],
    /// The number of members in the cluster.
    pub members: usize,
    /// A time that has surely passed: the earliest time that the member has trusted, plus its uptime since.
    pub certain_ms: u64,
    /// The latest time that it has trusted, plus its uptime since.
    pub latest_ms: u64,
}

/// The time of day that a member trusts, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustedTime {
    /// The member removes the values that have expired at this time.
    pub earliest_ms: u64,
    /// The time from which new deadlines count. It is later only if the member cannot tell which is right.
    pub latest_ms: u64,
    /// The case of the rule that has given these times.
    pub basis: TimeBasis,
}

/// The reason for which a member trusts a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeBasis {
    /// Most of the members with which it has contact agree.
    Majority,
    /// No majority agrees, but it knows at least one good clock.
    GoodClocks,
    /// It is in doubt, but hears most members. So one of the clocks is right, if most clocks are.
    Disagreement,
    /// It is in doubt, and all clocks that it hears may be wrong.
    StoredTime,
}

impl ReplicaNode {
    /// Returns the time to trust.
    pub fn trusted_time(&self, clocks: Clocks<'_>) -> TrustedTime {
        let Clocks { own, peers, members, certain_ms, latest_ms } = clocks;
        let heard = || peers.iter().flatten().copied();
        let all = || std::iter::once(own).chain(heard());

        // The own clock comes first, because no delay of a message distorts it. Unread clocks count as
        // votes against, or two wrong clocks could win just because they have answered first.
        for KnownClock { time_ms, .. } in all() {
            let agreeing = all().filter(|clock| clock.agrees_with(time_ms)).count();
            if self.rules.is_majority_of_clocks(agreeing, peers.len() + 1) {
                let basis = TimeBasis::Majority;
                return TrustedTime { earliest_ms: time_ms, latest_ms: time_ms, basis };
            }
        }

        // Good clocks disagree if one of them has drifted. The only member has nothing but its own clock.
        let good = all().filter(|clock| self.rules.counts_as_good(clock.is_good) || members == 1);
        if let Some((earliest_ms, latest_ms)) = self.time_range(good) {
            return TrustedTime { earliest_ms, latest_ms, basis: TimeBasis::GoodClocks };
        }

        let (first_ms, last_ms) = self.time_range(all()).expect("a member has its own clock");
        if 2 * all().count() > members {
            // A clock that is behind the certain time is wrong, and must not stop all expiry.
            let earliest_ms = certain_ms.clamp(first_ms, last_ms);
            return TrustedTime { earliest_ms, latest_ms: last_ms, basis: TimeBasis::Disagreement };
        }

        // The member cannot tell a long downtime or sleep from a clock that is ahead.
        TrustedTime {
            earliest_ms: self.rules.unconfirmed_expiry_ms(first_ms, certain_ms),
            latest_ms: last_ms.max(latest_ms),
            basis: TimeBasis::StoredTime,
        }
    }

    /// Returns the earliest and the latest time on these clocks, if there are any.
    fn time_range(&self, clocks: impl Iterator<Item = KnownClock>) -> Option<(u64, u64)> {
        let mut range = None;
        for KnownClock { time_ms, .. } in clocks {
            let (first_ms, last_ms) = range.unwrap_or((time_ms, time_ms));
            range = Some((self.rules.earlier_clock_ms(first_ms, time_ms), last_ms.max(time_ms)));
        }
        range
    }
}
