//! The timers of a host: their durations, and the work that is due when time has passed.

use super::Host;
use crate::{
    host::{HostError, LEADER_STAGGER, LEADER_TIMEOUT, Observer, VOTE_RETRY_INTERVAL},
    protocol::{Input as NodeInput, Phase, Replica, Service, Timer},
    storage::Storage,
};
use std::time::Duration;

/// How often the timeout for a leader doubles at most.
const DOUBLINGS_MAX: u64 = 5;

/// Doubles the timeout for a leader with each leader that has ordered nothing. Otherwise replicas would
/// replace each other forever if a large proposal or a long link takes more time than the timeout.
#[derive(Debug, Default)]
pub(super) struct LeaderBackOff {
    /// The last position and the round in which the replica had it first, or `None` before the first step.
    progress: Option<(u64, u64)>,
    round: u64,
}

impl LeaderBackOff {
    pub fn on_step<S: Service>(&mut self, replica: &Replica<S>) {
        let position = replica.replica_ts().ordered();
        self.round = replica.votes().view.round;
        if self.progress.is_none_or(|(known, _)| known != position) {
            self.progress = Some((position, self.round));
        }
    }

    fn factor(&self) -> u32 {
        let views = self.progress.map_or(0, |(_, round)| self.round.saturating_sub(round));
        1 << views.saturating_sub(1).min(DOUBLINGS_MAX)
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    pub(super) fn fire(&mut self, now: Duration) -> Result<(), HostError> {
        let due: Vec<_> =
            self.timers.iter().filter(|(_, at)| **at <= now).map(|(timer, _)| *timer).collect();
        // This replica may have an old copy of its data. Its messages would claim that it still has
        // everything.
        let is_silent = !self.may_take_updates(now);
        for timer in due {
            self.timers.remove(&timer);
            let rests = match timer {
                Timer::Gossip { to } => self.pacing.rests(to, now),
                Timer::Order | Timer::Retry { .. } => !self.reserve_for_step(now, 0)?,
            };
            if is_silent || rests {
                self.timers.insert(timer, now + self.config.gossip_interval);
            } else {
                self.step(now, None, NodeInput::Timer(timer))?
            }
        }
        if now >= self.look_at {
            self.drop_old_requests(now);
            self.identities.forget_old_conflicts(now);
        }
        self.try_full_disk(now)?;
        self.forget_images(now);
        self.ask_what_peers_know(now);
        Ok(())
    }

    /// How long a timer runs.
    pub(super) fn duration(&self, timer: Timer) -> Duration {
        match (timer, &self.state.sequencer.phase) {
            (Timer::Order, Phase::Follower) => {
                let patience = LEADER_TIMEOUT + LEADER_STAGGER * u32::from(self.config.node.id.0);
                patience * self.leader_back_off.factor()
            }
            (Timer::Order, _) => VOTE_RETRY_INTERVAL,
            _ => self.config.gossip_interval,
        }
    }
}
