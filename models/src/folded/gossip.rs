//! The gossip between two steps of the clients: adds to a cloud all that the replicas can do among
//! themselves. `mod.rs` makes the steps that a client takes part in.
//!
//! Each timer fires in each state, and each message arrives in each state with which it is linked. The real
//! handlers make these steps. No message ever leaves the cloud, so this covers any number of them in flight,
//! and each can be lost, overtaken or duplicated.

use super::{
    Doubt, Handlers,
    cloud::{Cause, Cloud, Part},
};
use crate::Checked;
use crate::compact::{LocalId, MoveId};

/// Maximum number of parts of a cloud, whose links then take 50 MB. A bug can make a cloud infinite.
const PARTS_MAX: usize = 20_000;

/// A step of gossip that answers a waiting query. A client notices it, so it is no part of the cloud.
#[derive(Clone, Copy)]
pub(super) struct Exit {
    pub cause: Cause,
    pub made: MoveId,
}

/// Adds to a cloud until no step of gossip leads out of it, apart from the exits, which it returns.
pub(super) fn complete<S: Checked>(
    handlers: &mut Handlers<S>,
    cloud: &mut Cloud,
) -> Result<Vec<Exit>, Doubt> {
    let mut gossip =
        Gossip { handlers, cloud, untried: Vec::new(), results: Vec::new(), exits: Vec::new() };

    // A new link can give an old step a new bystander, or let an old message reach an old state.
    loop {
        let before = gossip.cloud.fingerprint();
        gossip.try_new_steps()?;
        for &(result, cause) in &gossip.results {
            gossip.cloud.link_to_bystanders(result, cause);
        }

        if gossip.cloud.fingerprint() == before {
            return Ok(gossip.exits);
        }
    }
}

struct Gossip<'a, S: Checked> {
    handlers: &'a mut Handlers<S>,
    cloud: &'a mut Cloud,
    /// For each part that is a state, the messages that have not arrived in it yet.
    untried: Vec<Untried>,
    /// The index of each result so far, with the cause of its step.
    results: Vec<(usize, Cause)>,
    exits: Vec<Exit>,
}

#[derive(Default)]
struct Untried {
    /// The indexes of the messages for this replica that were not linked with the state.
    unlinked: Vec<usize>,
    /// The parts from this index on are newer than the last look at the state.
    first_new: usize,
}

impl<S: Checked> Gossip<'_, S> {
    /// Makes each step that has become possible. This includes those in the states that it adds itself.
    fn try_new_steps(&mut self) -> Result<(), Doubt> {
        let mut state = 0;
        while state < self.cloud.len() {
            let is_new = state == self.untried.len();
            if is_new {
                self.untried.push(Untried::default());
            }

            if let Part::State { replica, local } = self.cloud.part(state) {
                if is_new {
                    for timer in self.handlers.timers(local) {
                        self.take(Cause { state, other: state }, local, timer)?;
                    }
                }
                self.deliver_new_messages(state, replica, local)?;
            }
            state += 1;
        }
        Ok(())
    }

    fn deliver_new_messages(
        &mut self,
        state: usize,
        replica: usize,
        local: LocalId,
    ) -> Result<(), Doubt> {
        let Untried { unlinked, first_new } = std::mem::take(&mut self.untried[state]);
        let new = first_new..self.cloud.len();
        self.untried[state].first_new = new.end;

        for other in unlinked.into_iter().chain(new) {
            let Part::Message { receiver, packet } = self.cloud.part(other) else { continue };
            if receiver != replica {
                continue;
            }

            if self.cloud.is_linked(state, other) {
                self.take(Cause { state, other }, local, self.handlers.delivery(packet))?;
            } else {
                self.untried[state].unlinked.push(other);
            }
        }
        Ok(())
    }

    fn take(&mut self, cause: Cause, local: LocalId, made: MoveId) -> Result<(), Doubt> {
        let step = self.handlers.gossip_step(local, made)?;
        if !step.to_clients.is_empty() {
            self.exits.push(Exit { cause, made });
            return Ok(());
        }

        let changes_nothing = step.results[..] == [self.cloud.part(cause.state)];
        if !changes_nothing {
            for result in self.cloud.add_together(&step.results) {
                self.cloud.link_to_bystanders(result, cause);
                self.results.push((result, cause));
            }
        }

        if self.cloud.len() > PARTS_MAX {
            return Err(Doubt::TooLarge);
        }
        Ok(())
    }
}
