//! Runs the replicas' handlers for the folded form, and stops it at each step that its arguments do not allow
//! for. The tables of the compact form perform and remember the steps.

use super::{
    Doubt,
    cloud::{Part, Results},
};
use crate::{
    Checked,
    compact::{HistoryId, Input, LocalId, MoveId, PacketId, Reducer},
    history::History,
    model::{Action, ClusterModel},
};
use chinwag_proto::{Timer, actor::ActorState};
use smallvec::SmallVec;
use std::sync::atomic::Ordering::Relaxed;

/// A step in a cloud is only a look-up. So many of them cost as much as one step of the compact form.
const LOOKUPS_PER_STEP: usize = 10;

/// A step of a replica, divided into what stays among the replicas and what the clients notice.
pub(super) struct ReplicaStep {
    /// The new state of the replica, and then its messages for other replicas.
    pub results: Results,
    pub to_clients: Vec<PacketId>,
    pub history: HistoryId,
}

pub(super) struct Handlers<S: Checked> {
    pub reducer: Reducer<S>,
    pub replicas: usize,
    /// The history for steps of gossip, which neither read nor change it.
    first_history: HistoryId,
    lookups_left: usize,
}

impl<S: Checked> Handlers<S> {
    pub fn new(model: &ClusterModel<S>, reducer: Reducer<S>, first_history: HistoryId) -> Self {
        let lookups_left = model.steps_max.saturating_mul(LOOKUPS_PER_STEP);
        Self { reducer, replicas: model.cluster.replicas.into(), first_history, lookups_left }
    }

    /// Makes a move in a state of its replica.
    pub fn step(&mut self, input: Input) -> Result<ReplicaStep, Doubt> {
        self.count_lookups(1)?;
        let tables = &mut self.reducer.tables;
        let replica = tables[input.made].actor;

        let Some(step) = tables.step(input) else {
            let results = Results::from([Part::State { replica, local: input.local }]);
            return Ok(ReplicaStep { results, to_clients: Vec::new(), history: input.history });
        };

        let mut results = Results::from([Part::State { replica, local: step.local }]);
        let mut to_clients = Vec::new();
        for packet in step.sent {
            let receiver = tables[packet].envelope.dst;
            if !tables.model.is_replica(receiver) {
                to_clients.push(packet);
            } else if tables[packet].deliveries.len() == 1 {
                results.push(Part::Message { receiver: receiver.into(), packet });
            } else {
                return Err(Doubt::Unsupported("a replica sends a message to any replica"));
            }
        }
        Ok(ReplicaStep { results, to_clients, history: step.history })
    }

    /// Fires a timer of a replica, or delivers a message from one of its peers.
    pub fn gossip_step(&mut self, local: LocalId, made: MoveId) -> Result<ReplicaStep, Doubt> {
        let step = self.step(Input { local, history: self.first_history, made })?;
        if step.history != self.first_history {
            // This form has no bound on gossip, so it need not know what counts towards that.
            let tables = &self.reducer.tables;
            let history = History { timers_send_more: false, ..tables[step.history].clone() };
            if history != tables[self.first_history] {
                return Err(self.doubt_about(step.history).unwrap_or(Doubt::Suspicion));
            }
        }

        // The argument for liveness needs gossip to serve the clients only a finite number of times.
        let Part::State { local: next, .. } = step.results[0] else { unreachable!() };
        let answered = usize::from(!step.to_clients.is_empty());
        if self.waiting_queries(next) + answered > self.waiting_queries(local) {
            return Err(Doubt::Unsupported(
                "gossip does more for a client than to answer its query",
            ));
        }
        Ok(step)
    }

    /// Returns the reason why the folded form cannot go on after a step with this history, if there is one.
    pub fn doubt_about(&self, history: HistoryId) -> Option<Doubt> {
        let history = &self.reducer.tables[history];
        if history.panic.is_some() || history.unanswered.is_some() {
            Some(Doubt::Suspicion)
        } else if history.may_bounce {
            Some(Doubt::Unsupported("a message may bounce back and forth"))
        } else {
            None
        }
    }

    /// Returns the timers of a replica, in the order of a round. We fire them even if the cluster has one-way
    /// links, which only adds runs.
    pub fn timers(&self, local: LocalId) -> SmallVec<MoveId, 8> {
        let tables = &self.reducer.tables;
        let mut timers = SmallVec::<MoveId, 8>::from(&*tables[local].moves);
        timers.retain(|id| matches!(tables[*id].action, Action::Timeout(..)));
        timers
    }

    /// Returns the timer of a replica for gossip to a peer. Returns `None` unless the replica has exactly one
    /// timer for each of its peers.
    pub fn gossip_timer(&self, replica: usize, local: LocalId, to: usize) -> Option<MoveId> {
        let timers = self.timers(local);
        let peer_of = |id: &MoveId| match self.reducer.tables[*id].action {
            Action::Timeout(_, Timer::Gossip { to }) => Some(to.index()),
            _ => None,
        };

        let peers = (0..self.replicas).filter(|peer| *peer != replica);
        if !timers.iter().map(peer_of).eq(peers.map(Some)) {
            return None;
        }
        timers.into_iter().find(|id| peer_of(id) == Some(to))
    }

    /// Returns the move that delivers a message between replicas.
    pub fn delivery(&self, packet: PacketId) -> MoveId {
        self.reducer.tables[packet].deliveries[0]
    }

    /// Removes the message that a continuation delivers first, and returns it with its receiver.
    pub fn take_first_delivery(&self, messages: &mut Results) -> Option<(usize, PacketId)> {
        let content = |index: usize| match messages[index] {
            Part::Message { receiver, packet } => (receiver, packet),
            Part::State { .. } => unreachable!("the list has only messages"),
        };

        let tables = &self.reducer.tables;
        let index = (0..messages.len()).min_by_key(|&index| &tables[content(index).1].envelope)?;
        let first = content(index);
        messages.remove(index);
        Some(first)
    }

    /// Counts work towards the limit of the search, and shows the watching thread that it goes on.
    pub fn count_lookups(&mut self, count: usize) -> Result<(), Doubt> {
        self.reducer.tables.model.progress.calls.fetch_add(1, Relaxed);
        self.lookups_left = self.lookups_left.checked_sub(count).ok_or(Doubt::TooLarge)?;
        Ok(())
    }

    fn waiting_queries(&self, local: LocalId) -> usize {
        match &*self.reducer.tables[local].state {
            ActorState::Replica(replica) => replica.causal.waiting.len(),
            ActorState::Client(_) => 0,
        }
    }
}
