//! Which replica to ask: the one that answers fastest, while it answers.

use crate::protocol::{ClientId, ReplicaId};
use std::time::Duration;

/// The assumed response time of a silent replica, at least and at most.
const SILENCE: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(1_000);

/// The assumed response time of an unknown replica. It is tried before silent ones.
const UNKNOWN: Duration = Duration::from_millis(500);

/// A client changes to a replica that takes less than the current response time divided by this. A change
/// has a cost, because the session's own updates may not have arrived there yet.
const STAYS: u32 = 2;

/// The minimum delay before a second copy, because shorter delays are noise on a busy machine.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(5);

/// How long a replica takes to answer.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    /// The smoothed response time and its smoothed deviation.
    time: Option<(Duration, Duration)>,
    /// Added to the response time while the replica does not answer.
    penalty: Duration,
}

/// Estimates by replica.
#[derive(Debug)]
pub(crate) struct Nearest {
    known: Vec<Estimate>,
    /// The first choice without measurements. It depends on the client's name, to distribute the load.
    first: usize,
    in_use: Option<ReplicaId>,
    /// A replica that counts as the nearest while it answers.
    pub preferred: Option<ReplicaId>,
}

impl Nearest {
    /// Starts without any measurements.
    pub fn new(replicas: u16, front_end: ClientId) -> Self {
        let first = usize::try_from(front_end.0 % u64::from(replicas)).expect("it has 16 bits");
        Self {
            known: vec![Estimate::default(); replicas.into()],
            first,
            in_use: None,
            preferred: None,
        }
    }

    /// Returns the nearest of these replicas.
    pub fn among(&self, these: impl Iterator<Item = ReplicaId>) -> Option<ReplicaId> {
        let count = self.known.len();
        let turn = |replica: ReplicaId| (replica.index() + count - self.first) % count;
        these.min_by_key(|replica| (self.cost(*replica), turn(*replica)))
    }

    fn cost(&self, replica: ReplicaId) -> Duration {
        let Estimate { time, penalty } = self.known[replica.index()];
        if self.preferred == Some(replica) {
            return penalty;
        }
        let time = time.map_or(UNKNOWN, |(time, _)| time);
        penalty + if self.in_use == Some(replica) { time / STAYS } else { time }
    }

    /// Records that a replica answered a request, with the response time if it is known.
    pub fn answered(&mut self, replica: ReplicaId, after: Option<Duration>) {
        self.in_use = Some(replica);
        match after {
            Some(after) => self.measured(replica, after),
            None => self.known[replica.index()].penalty = Duration::ZERO,
        }
    }

    /// Records a response time of a replica.
    pub fn measured(&mut self, replica: ReplicaId, after: Duration) {
        let known = &mut self.known[replica.index()];
        if !std::mem::take(&mut known.penalty).is_zero() {
            // Measurements from before the silence are useless.
            known.time = None;
        }
        self.sample(replica, after);
    }

    /// Records that a replica had not answered after this time, while another one had.
    pub fn slower(&mut self, replica: ReplicaId, than: Duration) {
        let Estimate { time, penalty } = self.known[replica.index()];
        if penalty.is_zero() && time.is_none_or(|(time, _)| time < than) {
            self.sample(replica, than);
        }
    }

    /// Adds a sample to the estimate, as TCP does (Jacobson and Karels; RFC 6298).
    fn sample(&mut self, replica: ReplicaId, after: Duration) {
        let known = &mut self.known[replica.index()].time;
        *known = Some(match *known {
            None => (after, after / 2),
            Some((time, deviation)) => {
                ((time * 7 + after) / 8, (deviation * 3 + time.abs_diff(after)) / 4)
            }
        });
    }

    /// The replica has another address: earlier times say nothing about it.
    pub fn forget(&mut self, replica: ReplicaId) {
        self.known[replica.index()] = Estimate::default();
    }

    /// Returns whether the response time of a replica is known.
    pub fn is_known(&self, replica: ReplicaId) -> bool {
        self.known[replica.index()].time.is_some()
    }

    /// Records that a replica timed out or refused a request.
    pub fn silent(&mut self, replica: ReplicaId) {
        let penalty = &mut self.known[replica.index()].penalty;
        *penalty = (*penalty * 2).clamp(SILENCE, SILENCE_MAX);
    }

    /// Returns the time after which an answer counts as late, by the estimate that TCP uses.
    pub fn late_after(&self, replica: ReplicaId) -> Option<Duration> {
        let (time, deviation) = self.known[replica.index()].time?;
        Some((time + deviation * 4).max(HEDGE_AFTER_MIN))
    }

    /// Returns the replica that answered last.
    pub fn in_use(&self) -> Option<ReplicaId> {
        self.in_use
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BOTH: [ReplicaId; 2] = [ReplicaId(0), ReplicaId(1)];

    /// rm0 is in use, and nearer.
    fn known() -> Nearest {
        let mut nearest = Nearest::new(2, ClientId(0));
        nearest.measured(BOTH[1], 50 * MS);
        nearest.answered(BOTH[0], Some(4 * MS));
        assert_eq!(nearest.among(BOTH.into_iter()), Some(BOTH[0]));
        nearest
    }

    #[test]
    fn preferred_replica_is_used_while_it_answers() {
        let mut nearest = Nearest { preferred: Some(BOTH[1]), ..known() };
        assert_eq!(nearest.among(BOTH.into_iter()), Some(BOTH[1]));
        nearest.silent(BOTH[1]);
        assert_eq!(nearest.among(BOTH.into_iter()), Some(BOTH[0]));
    }

    #[test]
    fn repeatedly_slower_replica_is_abandoned() {
        let mut nearest = known();
        for _ in 0..100 {
            nearest.slower(BOTH[0], 150 * MS);
        }
        assert_eq!(nearest.among(BOTH.into_iter()), Some(BOTH[1]));
    }

    #[test]
    fn measurements_before_a_silence_are_ignored() {
        let mut nearest = known();
        nearest.silent(BOTH[0]);
        assert_eq!(nearest.among(BOTH.into_iter()), Some(BOTH[1]));
        nearest.measured(BOTH[0], 150 * MS);
        assert_eq!(nearest.among(BOTH.into_iter()), Some(BOTH[1]));
    }
}
