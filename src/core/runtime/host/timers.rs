//! The timers of a host: their durations, and the work that is due when time has passed.

use super::{Host, HostError, LEADER_PATIENCE, LEADER_STAGGER, VOTE_RETRY_EVERY};
use crate::{
    Input as NodeInput, Phase, Service, Timer,
    runtime::{Observer, Storage},
};
use std::time::Duration;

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
            match is_silent || rests {
                true => drop(self.timers.insert(timer, now + self.config.gossip_every)),
                false => self.step(now, None, NodeInput::Timer(timer))?,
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
                LEADER_PATIENCE + LEADER_STAGGER * u32::from(self.config.node.id.0)
            }
            (Timer::Order, _) => VOTE_RETRY_EVERY,
            _ => self.config.gossip_every,
        }
    }
}
