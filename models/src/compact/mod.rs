//! The *compact form* of a cluster's model, which finds counterexamples in clusters that are too large for
//! the plain one. The [folded form](crate::folded) builds on it.
//!
//! It has no rules of its own. The *plain form*, [`ClusterModel`], performs each step of an actor once, and
//! `tables.rs` remembers the result, so a state is only a few numbers. Three reductions then leave far fewer
//! states:
//!
//! 1. An urgent delivery (`model.rs`) and a recovery belong to the step that causes them.
//! 2. A request for any replica is one packet, which chooses its replica when it arrives.
//! 3. A message other than gossip is lost only at the end of a run. Until then it is merely late.
//!
//! `models/README.md#the-compact-form` gives the reasons. They do not hold for a property that may
//! look at the whole state, which therefore needs the plain form.

mod tables;

use crate::{
    Checked,
    assumptions::fingerprint,
    fair_run,
    model::{Action, ClusterModel},
};
use ahash::AHashSet;
use chinwag_proto::causal::ReplicaId;
use stateright::{Model, Property};
use std::{
    collections::BTreeSet,
    hash::Hash,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
};
use tables::Tables;
pub(crate) use tables::{CompactState, HistoryId, Input, LocalId, MoveId, PacketId};

/// Describes what reduction 2 does not allow for.
pub(crate) const IRREGULAR_CHOICE: &str =
    "the choice of a replica does not just send it one request";

/// The compact form of a model. Its clones share their tables, which serve one thread at a time.
#[derive(Clone)]
pub(crate) struct CompactModel<S: Checked>(Arc<Mutex<Reducer<S>>>);

/// An action of the compact form.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Transition {
    made: MoveId,
    next: CompactState,
}

/// Finds the transitions of a state, and judges its liveness.
pub(crate) struct Reducer<S: Checked> {
    pub tables: Tables<S>,
    /// The cluster's `run_length_max`.
    run_length_max: usize,
    /// Whether only each state itself is judged, and none of its continuations.
    skips_continuations: bool,
    /// The states between two rounds from which a continuation ends well.
    live: AHashSet<u64>,
    /// The states between two rounds from which the clients finish, even if they reach only this replica.
    served: AHashSet<(u64, ReplicaId)>,
}

impl<S: Checked> From<Reducer<S>> for CompactModel<S> {
    fn from(reducer: Reducer<S>) -> Self {
        Self(Arc::new(Mutex::new(reducer)))
    }
}

impl<S: Checked> CompactModel<S> {
    pub fn new(model: &ClusterModel<S>) -> Self {
        Reducer::new(model).into()
    }

    /// Returns a form that judges no continuation. It can find a more direct run, but gives no verdict.
    pub fn without_continuations(model: &ClusterModel<S>) -> Self {
        Reducer { skips_continuations: true, ..Reducer::new(model) }.into()
    }

    /// Returns whether the choice of a replica has ever done something other than sending it one request.
    /// Reduction 2 does not allow for that, so a search without a violation then shows nothing.
    pub fn has_irregular_choice(&self) -> bool {
        self.lock().tables.has_irregular_choice
    }

    /// Translates a path into a run of the plain form, which goes on until no message is in flight.
    pub fn plain_run(&self, path: &[Transition]) -> Vec<Action<S>> {
        let tables = &self.lock().tables;
        let model = &tables.model;
        let moves = path.iter().map(|step| step.made);
        let mut wanted: Vec<_> =
            moves.flat_map(|id| tables[id].choice.iter().chain([&tables[id].action])).collect();

        // The plain form offers the choice of a replica earlier than the path makes it, and the path does not
        // list urgent actions.
        let mut state = model.init_states().remove(0);
        let mut run = Vec::new();
        for _ in 0..2 * wanted.len() + model.cluster.run_length_max() {
            let mut offered = Vec::new();
            model.actions(&state, &mut offered);
            let action = match wanted.iter().position(|action| offered.contains(action)) {
                Some(index) => wanted.remove(index).clone(),
                None if fair_run::is_quiet(&state) || offered.is_empty() => break,
                None => offered.remove(0),
            };

            if let Some(next) = model.next_state(&state, action.clone()) {
                state = next;
                run.push(action);
            }
        }
        run
    }

    pub fn lock(&self) -> MutexGuard<'_, Reducer<S>> {
        self.0.lock().expect("the plain form catches a handler's panic")
    }
}

impl<S: Checked> Model for CompactModel<S> {
    type State = CompactState;
    type Action = Transition;

    fn init_states(&self) -> Vec<CompactState> {
        let tables = &mut self.lock().tables;
        tables.model.init_states().iter().map(|state| tables.pack(state)).collect()
    }

    fn actions(&self, state: &CompactState, actions: &mut Vec<Transition>) {
        let mut reducer = self.lock();
        reducer.tables.model.progress.calls.fetch_add(1, Relaxed);

        for made in reducer.tables.allowed_moves(state) {
            // Stateright ends a random run at its first repeated state.
            if let Some(next) = reducer.take(state, made)
                && next != *state
            {
                actions.push(Transition { made, next });
            }
        }
    }

    fn next_state(&self, _: &CompactState, transition: Transition) -> Option<CompactState> {
        Some(transition.next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("all properties hold", |model: &Self, state: &CompactState| {
            model.lock().all_properties_hold(state)
        })]
    }
}

impl<S: Checked> Reducer<S> {
    pub fn new(model: &ClusterModel<S>) -> Self {
        Self {
            tables: Tables::new(model),
            run_length_max: model.cluster.run_length_max(),
            skips_continuations: false,
            live: AHashSet::new(),
            served: AHashSet::new(),
        }
    }

    fn all_properties_hold(&mut self, state: &CompactState) -> bool {
        if !state.is_safe || self.tables.judge_pairs(&state.locals).is_err() {
            return false;
        }
        if self.skips_continuations {
            return true;
        }
        if self.tables.history(state).may_bounce && !self.becomes_quiet(state) {
            return false;
        }

        let Some(quiet) = self.lose_all(state) else { return true };
        self.tables.is_available(&quiet) && self.is_live(&quiet)
    }

    /// Returns whether the messages in flight stop causing new ones. If not, the plain form must decide
    /// whether the timers end that exchange.
    fn becomes_quiet(&mut self, start: &CompactState) -> bool {
        let mut state = start.clone();
        for _ in 0..self.run_length_max {
            let Some(delivery) = self.tables.first_delivery(&state, None) else { return true };
            self.tables.perform(&mut state, delivery);
        }
        false
    }

    /// Makes a move, and the urgent deliveries after it. Returns `None` if it has no effect.
    pub fn take(&mut self, state: &CompactState, id: MoveId) -> Option<CompactState> {
        let mut next = state.clone();
        if !self.tables.perform(&mut next, id) {
            return None;
        }

        while let Some(delivery) = self.tables.urgent_delivery(&next) {
            self.tables.perform(&mut next, delivery);
        }
        Some(next)
    }

    /// Returns the quiet state in which the late messages are lost. Returns `None` if a message must arrive,
    /// or is gossip, whose loss is an ordinary move.
    pub fn lose_all(&mut self, state: &CompactState) -> Option<CompactState> {
        if self.tables.gossip_in_flight(state) > 0 {
            return None;
        }

        let mut quiet = state.clone();
        for &packet in &state.packets {
            let loss = self.tables[packet].loss;
            if !self.tables.allows(state, 0, loss) {
                return None;
            }
            self.tables.perform(&mut quiet, loss);
        }
        Some(quiet)
    }

    /// Judges the liveness of a quiet state, with all of its continuations.
    pub fn is_live(&mut self, start: &CompactState) -> bool {
        let cluster = self.tables.model.cluster;
        let may_retry = self.tables.history(start).clients_retry(&cluster);

        if may_retry
            && self.tables.has_open_request(start)
            && !cluster.writable().all(|only| self.clients_finish(start, only))
        {
            return self.tables.is_live(start);
        }
        self.ends_well(start)
    }

    /// Returns whether the clients finish if they reach only one replica. If not, the plain form must decide.
    fn clients_finish(&mut self, start: &CompactState, only: ReplicaId) -> bool {
        let mut state = start.clone();
        let mut steps_left = self.run_length_max;
        let mut visited = Vec::new();

        while !self.served.contains(&(state.fingerprint, only)) {
            if visited.contains(&state.fingerprint) {
                return false;
            }
            visited.push(state.fingerprint);
            if !self.tables.has_open_request(&state) && self.tables.all_clients_are_done(&state) {
                break;
            }

            self.fire_all_timers(&mut state, Some(only), &mut steps_left);
            if steps_left == 0 || !state.is_safe {
                return false;
            }
        }

        self.served.extend(visited.into_iter().map(|state| (state, only)));
        true
    }

    /// Judges the continuation without a cut. Most of these join an earlier one after a round or two.
    fn ends_well(&mut self, start: &CompactState) -> bool {
        let mut state = start.clone();
        let mut steps_left = self.run_length_max;
        let mut visited = Vec::new();
        let mut last_sending_round = 0;

        loop {
            let has_sent = self.fire_all_timers(&mut state, None, &mut steps_left);
            if steps_left == 0 || !state.is_safe {
                return self.tables.is_live(start);
            }
            if has_sent {
                last_sending_round = visited.len();
            }

            if self.live.contains(&state.fingerprint) {
                break;
            }
            if let Some(cycle_start) = visited.iter().position(|known| *known == state) {
                // The cycle consists of the rounds after the one with this index.
                let is_endless = last_sending_round > cycle_start;
                if !visited[cycle_start..]
                    .iter()
                    .all(|end| self.tables.is_good_end(end, is_endless))
                {
                    return false;
                }
                break;
            }
            visited.push(state.clone());
        }

        self.live.extend(visited.iter().map(|state| state.fingerprint));
        true
    }

    /// Plays one round of a [`FairRun`](fair_run::FairRun), unless it is too long or violates a property.
    /// Returns whether a timer has sent a message.
    fn fire_all_timers(
        &mut self,
        state: &mut CompactState,
        only: Option<ReplicaId>,
        steps_left: &mut usize,
    ) -> bool {
        let mut has_sent = false;

        for timer in self.tables.moves_of_actors(state) {
            let tables = &mut self.tables;
            let is_set = tables[state.locals[tables[timer].actor]].moves.contains(&timer);
            let fires =
                fair_run::fires(&tables.model, tables.history(state), &tables[timer].action);
            let mut next = (is_set && fires).then_some(timer);

            while let Some(id) = next
                && *steps_left > 0
                && state.is_safe
            {
                if tables.perform(state, id) {
                    *steps_left -= 1;
                    let changed = state.locals[tables[id].actor];
                    state.is_safe &= tables.judge_beside(changed, &state.locals).is_ok();
                }
                next = tables.first_delivery(state, only);
                has_sent |= next.is_some();
            }
        }
        has_sent
    }
}

/// Returns the fingerprints of the quiet states that the plain and the compact form of a finite model reach.
/// Tests compare the two sets.
pub fn quiet_states<S: Checked>(model: &ClusterModel<S>) -> [BTreeSet<u64>; 2] {
    let compact = CompactModel::new(model);
    let [mut of_plain, mut of_compact] = [BTreeSet::new(), BTreeSet::new()];

    visit_all(model, |state| {
        if fair_run::is_quiet(state) {
            of_plain.insert(compact.lock().tables.pack(state).fingerprint);
        }
    });
    visit_all(&compact, |state| {
        of_compact.extend(compact.lock().lose_all(state).map(|quiet| quiet.fingerprint));
    });
    [of_plain, of_compact]
}

/// Visits each state of a finite model once.
pub(crate) fn visit_all<M: Model<State: Hash>>(model: &M, mut visit: impl FnMut(&M::State)) {
    let mut visited = BTreeSet::new();
    let mut open = model.init_states();

    while let Some(state) = open.pop() {
        if visited.insert(fingerprint(&state)) {
            visit(&state);
            open.extend(model.next_states(&state));
        }
    }
}
