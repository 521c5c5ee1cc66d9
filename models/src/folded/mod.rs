//! The *folded form* of a cluster's model, with which stateright verifies four replicas in seconds. It also
//! covers more runs than the other forms: any number of messages between replicas can be in flight, and each
//! can be lost, overtaken or duplicated.
//!
//! Almost all states of a cluster differ only in the progress of gossip. So here stateright searches only the
//! steps that a client takes part in, and the crashes. All gossip between two of them is folded into a
//! *cloud*.
//!
//! | File | Subject |
//! |---|---|
//! | `cloud.rs` | what a cloud stands for |
//! | `gossip.rs` | the gossip between two steps |
//! | `liveness.rs` | why it is enough to continue a few states of a cloud |
//! | `handlers.rs` | the steps of replicas, and those that the arguments do not allow for |
//!
//! Each reachable state is covered by a state of this form, by induction over its run. But a cloud can also
//! cover states that no run reaches. So **this form can show that all properties hold, and nothing else.** A
//! violation in it is only a [`Doubt`], and `search.rs` then looks for a run in the compact form.

mod cloud;
mod gossip;
mod handlers;
mod liveness;

use crate::{
    Checked,
    compact::{
        self, CompactModel, CompactState, HistoryId, Input, LocalId, MoveId, PacketId, Reducer,
    },
    model::{Action, ClusterModel},
};
use ahash::{AHashMap, AHashSet};
use cloud::{Cause, Cloud, CloudStep, Combination, Part};
use gossip::Exit;
use handlers::Handlers;
use stateright::{Model, Property};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

/// The reason why the folded form gives no verdict. `Display` completes a sentence after "because".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// A property fails in a state that a cloud covers, and that a run may or may not reach.
    Suspicion,
    /// The reader's invariant with this name fails for two states, which a run may or may not have together.
    Invariant(&'static str),
    /// The search has met one of its limits.
    TooLarge,
    /// The actors or the properties do something that the arguments do not allow for.
    Unsupported(&'static str),
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Suspicion => f.write_str("it cannot rule out a violation"),
            Self::Invariant(name) => write!(f, "it cannot rule out a violation of \"{name}\""),
            Self::TooLarge => f.write_str("the cluster is too large for its limits"),
            Self::Unsupported(reason) => f.write_str(reason),
        }
    }
}

/// What becomes of a cloud when a replica answers a read.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum AfterRead {
    /// It stays as it is. A cloud may cover too much, and this saves many clouds.
    Keep,
    /// It keeps only the states that give this answer, and what can follow them. An invariant can need that,
    /// if it compares the answers of a client with a replica.
    Narrow,
}

/// The folded form of a model. Its clones share their clouds, which serve one thread at a time.
#[derive(Clone)]
pub(crate) struct FoldedModel<S: Checked>(Arc<Mutex<Folder<S>>>);

/// A state of the folded form.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct FoldedState {
    /// The clients, the messages from and for them, and the history. Its replicas are mere placeholders.
    outside: CompactState,
    /// The replicas and the messages between them, as an index into [`Folder::clouds`].
    cloud: usize,
}

/// Finds the successors of a state, and judges it.
struct Folder<S: Checked> {
    handlers: Handlers<S>,
    after_read: AfterRead,
    start: CompactState,
    clouds: Vec<Arc<CompleteCloud>>,
    /// The index of each cloud by its fingerprint, both before and after its gossip was added.
    indexes: AHashMap<u64, usize>,
    outcomes: AHashMap<Trigger, Arc<[Outcome]>>,
    /// The clouds that are safe beside the clients with this fingerprint of their answers.
    safe: AHashSet<(usize, u64)>,
    /// The clouds that keep the other properties beside the quiet clients with this fingerprint.
    live: AHashSet<(usize, u64)>,
    /// The states of clients that keep a reader's invariants beside each state of this cloud.
    agreeing: AHashSet<(usize, LocalId)>,
    /// The first doubt, which ends the search.
    doubt: Option<Doubt>,
}

/// A cloud with all of its gossip.
struct CompleteCloud {
    cloud: Cloud,
    exits: Vec<Exit>,
    /// One combination of replica states for all those that look the same to the safety properties.
    views: Vec<Combination>,
    /// The combinations in which liveness must be judged.
    survivors: Vec<Combination>,
}

/// All that the replicas' part of a step depends on.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Trigger {
    cloud: usize,
    history: HistoryId,
    /// The arrival of a request, or a crash. `None` stands for the exits of the cloud.
    made: Option<MoveId>,
}

/// What the clients can notice of a replica's step.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Effect {
    history: HistoryId,
    to_clients: Vec<PacketId>,
}

/// One way in which a [`Trigger`] can end.
struct Outcome {
    effect: Effect,
    cloud: usize,
}

impl<S: Checked> FoldedModel<S> {
    pub fn new(model: &ClusterModel<S>, after_read: AfterRead) -> Self {
        let mut reducer = Reducer::new(model);
        let start = reducer.tables.pack(&model.init_states()[0]);

        Self(Arc::new(Mutex::new(Folder {
            handlers: Handlers::new(model, reducer, start.history),
            after_read,
            start,
            clouds: Vec::new(),
            indexes: AHashMap::new(),
            outcomes: AHashMap::new(),
            safe: AHashSet::new(),
            live: AHashSet::new(),
            agreeing: AHashSet::new(),
            doubt: None,
        })))
    }

    /// Returns the reason why the search so far shows nothing, if there is one.
    pub fn doubt(&self) -> Option<Doubt> {
        let folder = self.lock();
        if folder.handlers.reducer.tables.has_irregular_choice {
            return Some(Doubt::Unsupported(compact::IRREGULAR_CHOICE));
        }
        folder.doubt
    }

    /// Lets the folder work unless it has a doubt already, and keeps a new one.
    fn attempt<T>(&self, work: impl FnOnce(&mut Folder<S>) -> Result<T, Doubt>) -> Option<T> {
        let mut folder = self.lock();
        if folder.doubt.is_some() {
            return None;
        }

        let result = work(&mut folder);
        folder.doubt = result.as_ref().err().copied();
        result.ok()
    }

    fn lock(&self) -> MutexGuard<'_, Folder<S>> {
        self.0.lock().expect("the plain form catches a handler's panic")
    }
}

impl<S: Checked> Model for FoldedModel<S> {
    type State = FoldedState;
    /// An action is just the state after it, because this form never prints a run.
    type Action = FoldedState;

    fn init_states(&self) -> Vec<FoldedState> {
        Vec::from_iter(self.attempt(Folder::first_state))
    }

    fn actions(&self, state: &FoldedState, actions: &mut Vec<FoldedState>) {
        self.attempt(|folder| folder.expand(state, actions));
    }

    fn next_state(&self, _: &FoldedState, next: FoldedState) -> Option<FoldedState> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("all properties hold", |model: &Self, state| {
            model.attempt(|folder| folder.judge(state)).is_some()
        })]
    }
}

impl<S: Checked> Folder<S> {
    fn first_state(&mut self) -> Result<FoldedState, Doubt> {
        let tables = &self.handlers.reducer.tables;
        if self.start.packets.iter().any(|&id| tables.model.is_replica(tables[id].envelope.src)) {
            return Err(Doubt::Unsupported("a replica sends a message when it starts"));
        }

        let mut cloud = Cloud::default();
        cloud.add_together(&self.states_of_replicas(&self.start));
        Ok(FoldedState { outside: self.start.clone(), cloud: self.complete(cloud)? })
    }

    fn states_of_replicas(&self, state: &CompactState) -> Vec<Part> {
        let replicas = 0..self.handlers.replicas;
        replicas.map(|replica| Part::State { replica, local: state.locals[replica] }).collect()
    }

    // ---- steps ----

    /// Lists the states after each step of a client, each request that arrives, each crash, and each exit.
    fn expand(&mut self, state: &FoldedState, next: &mut Vec<FoldedState>) -> Result<(), Doubt> {
        let FoldedState { outside, cloud } = state;
        self.handlers.count_lookups(1)?;

        let mut replica_moves = vec![None];
        let reducer = &mut self.handlers.reducer;
        for id in reducer.tables.allowed_moves(outside) {
            let is_at_replica = reducer.tables[id].actor < self.handlers.replicas;
            match reducer.tables[id].action {
                // These timers fire within the cloud.
                Action::Timeout(..) if is_at_replica => {}
                Action::Deliver { .. } | Action::Crash(_) if is_at_replica => {
                    replica_moves.push(Some(id));
                }
                _ => {
                    let Some(outside) = reducer.take(outside, id) else { continue };
                    next.push(FoldedState { outside, cloud: *cloud });
                }
            }
        }

        for made in replica_moves {
            let outcomes =
                self.outcomes(Trigger { cloud: *cloud, history: outside.history, made })?;
            for Outcome { effect, cloud } in outcomes.iter() {
                let mut outside = outside.clone();
                let tables = &self.handlers.reducer.tables;
                tables.perform_outside(&mut outside, made, effect.history, &effect.to_clients);

                // The states before the urgent deliveries are not stored, so they must be judged here.
                while let Some(delivery) = self.handlers.reducer.tables.urgent_delivery(&outside) {
                    self.judge_safety(&outside, *cloud)?;
                    self.handlers.reducer.tables.perform(&mut outside, delivery);
                }
                next.push(FoldedState { outside, cloud: *cloud });
            }
        }

        // The history tells of an unusual step only until the next one, so look at all that there have been.
        let mut histories = self.handlers.reducer.tables.all_histories();
        histories.find_map(|history| self.handlers.doubt_about(history)).map_or(Ok(()), Err)
    }

    /// Makes a move in each state of its replica. All steps that look the same to the clients lead to one
    /// cloud.
    fn outcomes(&mut self, trigger: Trigger) -> Result<Arc<[Outcome]>, Doubt> {
        if let Some(known) = self.outcomes.get(&trigger) {
            return Ok(Arc::clone(known));
        }

        let old = Arc::clone(&self.clouds[trigger.cloud]);
        let mut groups = BTreeMap::<Effect, Vec<CloudStep>>::new();
        for Exit { cause, made } in self.possible_steps(&old, trigger.made) {
            let Part::State { local, .. } = old.cloud.part(cause.state) else { unreachable!() };
            let step = self.handlers.step(Input { local, history: trigger.history, made })?;
            let effect = Effect { history: step.history, to_clients: step.to_clients };
            groups.entry(effect).or_default().push(CloudStep { cause, results: step.results });
        }

        let mut outcomes = Vec::new();
        for (effect, steps) in groups {
            let changes_nothing =
                |step: &CloudStep| step.results[..] == [old.cloud.part(step.cause.state)];
            let cloud = if self.after_read == AfterRead::Keep && steps.iter().all(changes_nothing) {
                trigger.cloud
            } else {
                self.complete(old.cloud.after(&steps))?
            };
            outcomes.push(Outcome { effect, cloud });
        }

        let outcomes = Arc::<[_]>::from(outcomes);
        self.outcomes.insert(trigger, Arc::clone(&outcomes));
        Ok(outcomes)
    }

    fn possible_steps(&self, complete: &CompleteCloud, made: Option<MoveId>) -> Vec<Exit> {
        let Some(made) = made else { return complete.exits.clone() };

        let states = complete.cloud.states_of(self.handlers.reducer.tables[made].actor);
        states
            .iter()
            .map(|&(state, _)| Exit { cause: Cause { state, other: state }, made })
            .collect()
    }

    /// Adds all gossip to a cloud, and returns the index of the result.
    fn complete(&mut self, mut cloud: Cloud) -> Result<usize, Doubt> {
        let before = cloud.fingerprint();
        if let Some(&index) = self.indexes.get(&before) {
            return Ok(index);
        }

        let exits = gossip::complete(&mut self.handlers, &mut cloud)?;
        let index = *self.indexes.entry(cloud.fingerprint()).or_insert(self.clouds.len());
        self.indexes.insert(before, index);
        if index < self.clouds.len() {
            return Ok(index);
        }

        let tables = &mut self.handlers.reducer.tables;
        if !tables.model.invariants.is_empty() {
            cloud.try_each_pair(|a, b| tables.judge_pair(a, b)).map_err(Doubt::Invariant)?;
        }

        let mut first_with_view = AHashMap::new();
        let views = cloud
            .merge_states(|local| *first_with_view.entry(tables[local].observed).or_insert(local));
        let views = self.combinations(&views)?;

        let survivors = liveness::settle(&mut self.handlers, &cloud)?;
        let survivors = self.combinations(&survivors)?;
        self.clouds.push(Arc::new(CompleteCloud { cloud, exits, views, survivors }));
        Ok(index)
    }

    fn combinations(&self, cloud: &Cloud) -> Result<Vec<Combination>, Doubt> {
        cloud.combinations(self.handlers.replicas).ok_or(Doubt::TooLarge)
    }

    // ---- properties ----

    /// Judges all states that a state of this form covers.
    fn judge(&mut self, state: &FoldedState) -> Result<(), Doubt> {
        let FoldedState { outside, cloud } = state;
        let CompleteCloud { views, survivors, .. } = &*Arc::clone(&self.clouds[*cloud]);
        self.judge_safety(outside, *cloud)?;
        self.judge_invariants_of_clients(outside, *cloud)?;

        let Some(quiet) = self.handlers.reducer.lose_all(outside) else { return Ok(()) };
        if !self.live.insert((*cloud, quiet.fingerprint)) {
            return Ok(());
        }
        if self.handlers.reducer.tables.has_waiting_client(&quiet) {
            self.holds_in_all(&quiet, views, |reducer, whole| reducer.tables.is_available(whole))?;
        }
        self.holds_in_all(&quiet, survivors, Reducer::is_live)
    }

    fn judge_safety(&mut self, outside: &CompactState, cloud: usize) -> Result<(), Doubt> {
        if !outside.is_safe {
            return Err(Doubt::Suspicion);
        }

        let is_new = self.safe.insert((cloud, self.handlers.reducer.tables.observed(outside)));
        if !is_new {
            return Ok(());
        }
        let complete = Arc::clone(&self.clouds[cloud]);
        self.holds_in_all(outside, &complete.views, |reducer, whole| reducer.tables.is_safe(whole))
    }

    /// Judges a reader's invariants on each client, beside each other one and each state of the cloud.
    fn judge_invariants_of_clients(
        &mut self,
        outside: &CompactState,
        cloud: usize,
    ) -> Result<(), Doubt> {
        let tables = &mut self.handlers.reducer.tables;
        if tables.model.invariants.is_empty() {
            return Ok(());
        }

        let clients = &outside.locals[self.handlers.replicas..];
        tables.judge_pairs(clients).map_err(Doubt::Invariant)?;

        for &client in clients {
            if self.agreeing.insert((cloud, client)) {
                for (_, replica) in self.clouds[cloud].cloud.states() {
                    tables.judge_pair(client, replica).map_err(Doubt::Invariant)?;
                }
            }
        }
        Ok(())
    }

    /// Puts each combination of replica states beside the clients, and judges the result.
    fn holds_in_all(
        &mut self,
        outside: &CompactState,
        combinations: &[Combination],
        holds: fn(&mut Reducer<S>, &CompactState) -> bool,
    ) -> Result<(), Doubt> {
        for replicas in combinations {
            self.handlers.count_lookups(1)?;
            let whole = self.handlers.reducer.tables.with_replicas(outside, replicas);
            if !holds(&mut self.handlers.reducer, &whole) {
                return Err(Doubt::Suspicion);
            }
        }
        Ok(())
    }
}

/// Returns the number of states of a finite model's compact form, and of those among them that the folded
/// form covers. Tests compare the two.
pub fn count_covered_states<S: Checked>(model: &ClusterModel<S>) -> [usize; 2] {
    let folded = FoldedModel::new(model, AfterRead::Keep);
    let mut clouds = AHashMap::<u64, Vec<usize>>::new();
    compact::visit_all(&folded, |state| {
        clouds.entry(state.outside.fingerprint).or_default().push(state.cloud);
    });

    // Both forms must give the same numbers to the actors' states and messages.
    let mut folder = folded.lock();
    let reducer = std::mem::replace(&mut folder.handlers.reducer, Reducer::new(model));
    let compact = CompactModel::from(reducer);

    let [mut all, mut covered] = [0, 0];
    compact::visit_all(&compact, |state| {
        let mut parts = folder.states_of_replicas(state);

        let tables = &compact.lock().tables;
        let mut outside = tables.with_replicas(state, &folder.start.locals[..parts.len()]);
        for &packet in &state.packets {
            let envelope = &tables[packet].envelope;
            if model.is_replica(envelope.src) && model.is_replica(envelope.dst) {
                parts.push(Part::Message { receiver: envelope.dst.into(), packet });
                tables.remove(&mut outside, packet);
            }
        }

        let mut candidates = clouds.get(&outside.fingerprint).into_iter().flatten();
        all += 1;
        covered += usize::from(candidates.any(|&index| folder.clouds[index].cloud.covers(&parts)));
    });
    [all, covered]
}
