//! Checks liveness by continuing a run without faults: every timer fires in turn, and every message arrives.
//!
//! Stateright's `Expectation::Eventually` has no notion of fairness, so a run in which the network loses
//! every message would refute any liveness property. We instead check an ordinary invariant: if the faults
//! stop in this state, then this one fair continuation ends with all requests answered and all replicas up to
//! date.
//!
//! `availability.rs` also plays continuations with one lasting fault: a *cut*, which leaves the clients only
//! one replica.

use crate::{
    Checked, Transcript, clients,
    history::History,
    model::{Action, ClusterModel, Packet, State},
};
use chinwag_proto::{Message, causal::ReplicaId};
use stateright::{Model, actor::Id};
use std::sync::{Arc, Mutex};

/// A run without faults, up to the point at which nothing changes any more.
pub struct FairRun<S: Checked = Transcript> {
    /// The steps, in order.
    pub steps: Vec<Step<S>>,
    /// The only replica that the clients reach, if the run has a cut. It then ends once they are done.
    pub only: Option<ReplicaId>,
    /// How the run ends.
    pub ending: Ending<S>,
}

/// An action, and the state after it.
#[derive(Clone)]
pub struct Step<S: Checked = Transcript> {
    /// What happens.
    pub action: Action<S>,
    /// The state of the whole cluster afterwards.
    pub state: State<S>,
}

/// All that a built-in property gets to see of a continuation. The faster forms skip ahead to it.
pub struct Ending<S: Checked = Transcript> {
    /// The state after the last step.
    pub state: State<S>,
    /// Whether the actors would go on sending messages forever.
    pub is_endless: bool,
    /// The last message of the cycle that asks for an acknowledgement, which explains endless gossip.
    pub last_question: Option<Packet<S>>,
}

/// A continuation while it is played.
struct Player<'a, S: Checked> {
    model: &'a ClusterModel<S>,
    start: &'a State<S>,
    only: Option<ReplicaId>,
    steps: Vec<Step<S>>,
    steps_max: usize,
}

/// The latest continuation and its start, because several properties judge the same one in a row.
#[derive(Default)]
pub(crate) struct LastRun<S: Checked>(Mutex<Option<StartAndRun<S>>>);

type StartAndRun<S> = (State<S>, Arc<FairRun<S>>);

impl<S: Checked> FairRun<S> {
    /// Returns the continuation from a state, or `None` if the state needs none.
    ///
    /// A [quiet](is_quiet) state needs one. From most others, the search itself reaches a quiet state by
    /// delivering the messages in flight. That can fail only if a message bounces back and forth forever, so
    /// each step that may be a part of such an exchange gets a continuation too.
    pub fn of(model: &ClusterModel<S>, start: &State<S>) -> Option<Arc<Self>> {
        if !is_quiet(start) && !start.history.may_bounce {
            return None;
        }

        let mut last =
            model.progress.last_run.0.lock().expect("the model catches a handler's panic");
        if last.as_ref().is_none_or(|(known, _)| known != start) {
            *last = Some((start.clone(), Arc::new(Self::new(model, start, None))));
        }
        last.as_ref().map(|(_, run)| Arc::clone(run))
    }

    /// Plays a continuation in which the clients reach only this replica, or else all.
    pub fn new(model: &ClusterModel<S>, start: &State<S>, only: Option<ReplicaId>) -> Self {
        let steps_max = model.cluster.run_length_max();
        let mut player = Player { model, start, only, steps: Vec::new(), steps_max };
        let cycle_start = player.play();
        let cycle = &player.steps[cycle_start..];

        // A timer may go on changing a variable, for example a counter of ticks, as long as it sends nothing.
        let is_endless =
            cycle.iter().any(|step| !is_quiet(&step.state)) || !is_quiet(player.state());
        let last_question = cycle.iter().rev().find_map(|step| match &step.action {
            Action::Deliver { src, dst, msg } if matches!(&msg.0, Message::Gossip(one) if one.asks) => {
                Some(Packet { src: *src, dst: *dst, msg: msg.clone() })
            }
            _ => None,
        });
        let ending = Ending { state: player.state().clone(), is_endless, last_question };
        Self { steps: player.steps, only, ending }
    }
}

impl<S: Checked> Player<'_, S> {
    /// Plays rounds until a state repeats, and returns the number of steps before the cycle.
    fn play(&mut self) -> usize {
        self.deliver_all();

        // The state before each round, with the number of steps up to it.
        let mut rounds = Vec::new();
        loop {
            rounds.push((self.state().clone(), self.steps.len()));
            self.fire_all_timers();

            if let Some((_, start)) = rounds.iter().find(|(state, _)| state == self.state()) {
                return *start;
            }
            if self.must_stop() {
                return self.steps.len() / 2;
            }
        }
    }

    fn fire_all_timers(&mut self) {
        let mut actions = Vec::new();
        self.model.system.actions(self.state(), &mut actions);

        for action in actions {
            // An earlier step of this round can have cancelled the timer.
            let is_set = matches!(&action, Action::Timeout(id, timer)
                if self.state().timers_set[usize::from(*id)].iter().any(|set| set == timer));
            if is_set && fires(self.model, &self.state().history, &action) && !self.must_stop() {
                self.take(action);
                self.deliver_all();
            }
        }
    }

    /// Delivers messages until none is left, or until they are seen to bounce forever. The next timer must
    /// then get its turn, because it may end that exchange.
    fn deliver_all(&mut self) {
        let mut bounces = Vec::new();
        let mut overdue = Vec::new();

        while !is_quiet(self.state()) && !self.must_stop() {
            // An exchange that bounces must not starve the other messages, so these go first.
            if self.state().history.may_bounce && overdue.is_empty() {
                if bounces.contains(self.state()) {
                    return;
                }
                bounces.push(self.state().clone());
                self.model.system.actions(self.state(), &mut overdue);
                overdue.retain(|action| matches!(action, Action::Deliver { .. }));
            }

            let mut offered = Vec::new();
            self.model.actions(self.state(), &mut offered);
            offered.retain(|action| match action {
                Action::Deliver { .. } => true,
                Action::SelectRandom { .. } => !self.is_cut_off(action),
                _ => false,
            });
            let action = match overdue.iter().position(|action| offered.contains(action)) {
                Some(index) => overdue.remove(index),
                None => offered.swap_remove(0),
            };

            let is_lost = self.is_cut_off(&action);
            match action {
                Action::Deliver { src, dst, msg } if is_lost => {
                    self.take(Action::Drop(Packet { src, dst, msg }));
                }
                action => self.take(action),
            }
        }
    }

    fn is_cut_off(&self, action: &Action<S>) -> bool {
        self.only.is_some_and(|only| crosses_cut(self.model, only, action))
    }

    /// Performs an action, and adds it to the run unless it has no effect.
    fn take(&mut self, action: Action<S>) {
        if let Some(state) = self.model.next_state(self.state(), action.clone()) {
            self.steps.push(Step { action, state });
        }
    }

    fn state(&self) -> &State<S> {
        self.steps.last().map_or(self.start, |step| &step.state)
    }

    fn must_stop(&self) -> bool {
        let is_served = self.only.is_some() && clients::all_are_done(self.model, self.state());
        is_served || self.steps.len() >= self.steps_max || self.state().history.panic.is_some()
    }
}

/// Returns whether an action is a timeout that a continuation takes. It ignores the limit on the number of
/// retries, so that no request stays lost.
pub fn fires<S: Checked>(model: &ClusterModel<S>, history: &History, action: &Action<S>) -> bool {
    let Action::Timeout(id, _) = action else { return false };
    model.is_replica(*id) || history.clients_retry(&model.cluster)
}

/// Returns whether an action needs a link between a client and another replica than `only`.
pub fn crosses_cut<S: Checked>(
    model: &ClusterModel<S>,
    only: ReplicaId,
    action: &Action<S>,
) -> bool {
    let (from, to) = match action {
        Action::Deliver { src, dst, .. } => (*src, *dst),
        Action::SelectRandom { actor, random: (index, _), .. } => (*actor, Id::from(*index)),
        _ => return false,
    };

    let only = Id::from(only.index());
    model.is_replica(from) != model.is_replica(to) && from != only && to != only
}

/// Returns whether all replicas are up, and no message is in flight.
pub fn is_quiet<S: Checked>(state: &State<S>) -> bool {
    state.network.len() == 0
        && state.random_choices.iter().all(|choices| choices.map.is_empty())
        && !state.crashed.contains(&true)
}
