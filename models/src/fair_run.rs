//! Checks liveness by continuing a run without faults: every timer fires in turn, and every message arrives.
//!
//! Stateright's `Expectation::Eventually` has no notion of fairness, so a run in which the network loses
//! every message would refute any liveness property. We instead check an ordinary invariant: if the faults
//! stop in this state, then this one fair continuation ends with all requests answered and all replicas up to
//! date.

use crate::{
    history::History,
    model::{Action, ClusterModel, State},
};
use stateright::Model;
use std::sync::{Arc, Mutex};

/// A run without faults, up to the point at which nothing changes any more.
pub struct FairRun {
    /// The steps, in order.
    pub actions: Vec<Action>,
    /// The state after the last step.
    pub end: State,
    /// Whether the actors would go on sending messages forever.
    pub is_endless: bool,
    steps_max: usize,
}

/// The latest continuation and its start, because several properties judge the same one in a row.
#[derive(Default)]
pub(crate) struct LastRun(Mutex<Option<(State, Arc<FairRun>)>>);

impl FairRun {
    /// Returns the continuation from a state, or `None` if the state needs none.
    ///
    /// A [quiet](is_quiet) state needs one. From most others, the search itself reaches a quiet state by
    /// delivering the messages in flight. That can fail only if a message bounces back and forth forever, so
    /// each step that may be a part of such an exchange gets a continuation too.
    pub fn of(model: &ClusterModel, start: &State) -> Option<Arc<Self>> {
        if !is_quiet(start) && !start.history.may_bounce {
            return None;
        }

        let mut last =
            model.progress.last_run.0.lock().expect("the model catches a handler's panic");
        if last.as_ref().is_none_or(|(known, _)| known != start) {
            *last = Some((start.clone(), Arc::new(Self::new(model, start))));
        }
        last.as_ref().map(|(_, run)| Arc::clone(run))
    }

    fn new(model: &ClusterModel, start: &State) -> Self {
        let steps_max = model.cluster.run_length_max();
        let mut run =
            Self { actions: Vec::new(), end: start.clone(), is_endless: false, steps_max };
        run.deliver_all(model);

        let mut visited = Vec::new();
        loop {
            visited.push(run.end.clone());
            let steps_before = run.actions.len();
            run.fire_all_timers(model);

            if visited.contains(&run.end) || run.must_stop() {
                run.is_endless = run.actions.len() > steps_before || !is_quiet(&run.end);
                return run;
            }
        }
    }

    fn fire_all_timers(&mut self, model: &ClusterModel) {
        let mut actions = Vec::new();
        model.system.actions(&self.end, &mut actions);

        for action in actions {
            if fires(model, &self.end.history, &action) && !self.must_stop() {
                self.take(model, action);
                self.deliver_all(model);
            }
        }
    }

    fn deliver_all(&mut self, model: &ClusterModel) {
        let mut bounces = Vec::new();
        while !is_quiet(&self.end) && !self.must_stop() {
            // A message that bounces forever must not keep the timers from firing, because they may end it.
            if self.end.history.may_bounce {
                if bounces.contains(&self.end) {
                    return;
                }
                bounces.push(self.end.clone());
            }

            let mut actions = Vec::new();
            model.actions(&self.end, &mut actions);
            let delivery = actions.into_iter().find(|action| {
                matches!(action, Action::Deliver { .. } | Action::SelectRandom { .. })
            });
            self.take(model, delivery.expect("a message is in flight"));
        }
    }

    /// Performs an action, and adds it to the run unless it has no effect.
    fn take(&mut self, model: &ClusterModel, action: Action) {
        if let Some(next) = model.next_state(&self.end, action.clone()) {
            self.actions.push(action);
            self.end = next;
        }
    }

    fn must_stop(&self) -> bool {
        self.actions.len() >= self.steps_max || self.end.history.panic.is_some()
    }
}

/// Returns whether an action is a timeout that a continuation takes. It ignores the limit on the number of
/// retries, so that no request stays lost.
pub fn fires(model: &ClusterModel, history: &History, action: &Action) -> bool {
    let Action::Timeout(id, _) = action else { return false };
    model.is_replica(*id) || history.clients_retry(&model.cluster)
}

/// Returns whether all replicas are up, and no message is in flight.
pub fn is_quiet(state: &State) -> bool {
    state.network.len() == 0
        && state.random_choices.iter().all(|choices| choices.map.is_empty())
        && !state.crashed.contains(&true)
}
