//! The two guarantees of the gossip architecture, as properties that must hold in every state.
//!
//! The properties derive causality from the clients' scripts and the answers that they received, never from
//! timestamps. Timestamps are what we are checking, so a bug in them must not mislead the check.
//!
//! Safety properties look at the state itself. Liveness properties look at what follows if all faults stop in
//! that state: see `fair_run.rs`.
//!
//! The properties of consensus, reconfiguration and the store are in
//! `models/large/catalogue/src/properties/`.

use crate::{
    Transcript,
    clusters::Feature,
    diagnosis,
    fair_run::{FairRun, is_quiet},
    model::{ClusterModel, State},
    script,
};
use chinwag_proto::{
    actor::{ActorState, ClientState, Line, Role},
    causal::{ClientId, ReplicaId},
    node::DurableState,
    service::Request,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hash,
};

/// The first guarantee: each client gets a consistent service.
pub const CONSISTENCY: &str =
    "each client reads all that it has written or seen before, at any replica";
/// Without this promise, a replica could keep the first guarantee by never answering.
pub const AVAILABILITY: &str = "every request gets its response once the faults stop";
/// The second guarantee: the replicas converge.
pub const CONVERGENCE: &str =
    "replicas converge: each applies every update, once and in causal order";
/// A further promise, without which a long-running cluster would exhaust its network or its disks.
pub const QUIESCENCE: &str = "after that, gossip ends and the logs become empty";
/// All guarantees, in the order in which `check` reports them.
pub const PROMISES: [&str; 4] = [CONSISTENCY, AVAILABILITY, CONVERGENCE, QUIESCENCE];

/// Describes how a state violates a property.
#[derive(Debug)]
pub struct Violation {
    /// The one of the [`PROMISES`] that fails. A panic ends the run before any of them does.
    pub breaks: Option<&'static str>,
    /// The mistake, in terms of the run's clients, replicas and updates.
    pub reason: String,
}

/// A statement that stateright checks in every state.
#[derive(Debug)]
pub struct Property {
    /// The statement that must hold.
    pub name: &'static str,
    condition: Condition,
}

/// The function that judges a property.
///
/// A safety property gets one answer or one value, and nothing else of the state. The compact search relies
/// on this when it remembers verdicts, and forgets old answers.
#[derive(Debug)]
enum Condition {
    NoPanic,
    EachRead(fn(&Read<'_>) -> Result<(), Violation>),
    EachValue(fn(ReplicaId, &Transcript, &Causes) -> Result<(), Violation>),
    /// A liveness property, which judges the end of the continuation from each quiet state.
    Eventually(fn(&ClusterModel, &State) -> Result<(), Violation>),
}

/// The properties of every model.
pub static PROPERTIES: [Property; 5] = [
    Property { name: "no handler panics", condition: Condition::NoPanic },
    Property {
        name: "an answer reflects all that its client has seen",
        condition: Condition::EachRead(answer_is_consistent),
    },
    Property {
        name: "replicas apply each update once, in causal order",
        condition: Condition::EachValue(value_is_in_causal_order),
    },
    Property {
        name: "every request is eventually answered",
        condition: Condition::Eventually(requests_are_answered),
    },
    Property {
        name: "all replicas eventually apply all updates, and gossip ends",
        condition: Condition::Eventually(replicas_converge),
    },
];

impl Property {
    /// Returns whether this is a liveness property, which is checked on a continuation without faults.
    pub fn is_eventual(&self) -> bool {
        matches!(self.condition, Condition::Eventually(_))
    }

    /// Checks the property in one state.
    pub fn check(&self, model: &ClusterModel, state: &State) -> Result<(), Violation> {
        match self.condition {
            Condition::NoPanic => no_handler_panics(state),
            Condition::EachRead(check) => {
                Causality::new(model, state).reads.iter().try_for_each(check)
            }
            Condition::EachValue(check) => {
                let causes = Causality::new(model, state).causes;
                replicas(state).try_for_each(|(id, replica)| check(id, replica.value(), &causes))
            }
            Condition::Eventually(check) if is_quiet(state) => check(model, state),
            Condition::Eventually(_) => Ok(()),
        }
    }
}

/// Checks all safety properties in one state.
pub(crate) fn check_safety(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    let mut safety = PROPERTIES.iter().filter(|property| !property.is_eventual());
    safety.try_for_each(|property| property.check(model, state))
}

/// Returns [`PROPERTIES`] as stateright's `always` properties.
///
/// Stateright takes function pointers, which cannot capture variables, so the index is a const parameter.
pub(crate) fn for_stateright() -> Vec<stateright::Property<ClusterModel>> {
    fn always<const INDEX: usize>() -> stateright::Property<ClusterModel> {
        // ANCHOR: always
        stateright::Property::always(PROPERTIES[INDEX].name, |model, state| {
            PROPERTIES[INDEX].check(model, state).is_ok()
        })
        // ANCHOR_END: always
    }

    let all: [_; PROPERTIES.len()] =
        [always::<0>(), always::<1>(), always::<2>(), always::<3>(), always::<4>()];
    all.into()
}

fn no_handler_panics(state: &State) -> Result<(), Violation> {
    match &state.history.panic {
        Some(message) => {
            Err(Violation { breaks: None, reason: format!("the last step panics: {message}") })
        }
        None => Ok(()),
    }
}

// ANCHOR: consistency
/// Checks that an answer contains every update that its client had seen before it asked.
fn answer_is_consistent(Read { client, seen, answer }: &Read<'_>) -> Result<(), Violation> {
    let Some(answer) = answer else { return Ok(()) };
    match seen.iter().find(|update| !answer.contains(update)) {
        Some(missing) => Err(Violation {
            breaks: Some(CONSISTENCY),
            reason: format!("{client:?} knows of update {missing}, but then reads {answer:?}"),
        }),
        None => Ok(()),
    }
}
// ANCHOR_END: consistency

/// Checks that a replica has applied no update twice, or before one of its causes.
fn value_is_in_causal_order(
    id: ReplicaId,
    Transcript(applied): &Transcript,
    causes: &Causes,
) -> Result<(), Violation> {
    for (index, update) in applied.iter().enumerate() {
        let earlier = &applied[..index];
        if earlier.contains(update) {
            return Err(Violation {
                breaks: Some(CONVERGENCE),
                reason: format!("{id:?} has applied update {update} twice"),
            });
        }

        let Some(causes) = causes.get(update) else {
            return Err(Violation {
                breaks: Some(CONVERGENCE),
                reason: format!("{id:?} has applied update {update}, which nobody has written"),
            });
        };
        if let Some(cause) = causes.iter().find(|cause| !earlier.contains(cause)) {
            return Err(Violation {
                breaks: Some(CONVERGENCE),
                reason: format!(
                    "{id:?} has applied update {update} before its cause, update {cause}"
                ),
            });
        }
    }
    Ok(())
}

/// Checks that every client finishes its script once the faults stop.
fn requests_are_answered(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    if clients(model, state).all(|client| client.is_done()) {
        return Ok(());
    }

    let FairRun { end, .. } = FairRun::new(model, state);
    no_handler_panics(&end)?;
    match clients(model, &end).find(|client| !client.is_done()) {
        Some(client) => Err(Violation {
            breaks: Some(AVAILABILITY),
            reason: format!("{:?} never finishes its script", client.id),
        }),
        None => Ok(()),
    }
}

/// Checks that once the faults stop, every replica applies every update, gossip ends, and the logs empty.
fn replicas_converge(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    let FairRun { actions, end, is_endless, .. } = FairRun::new(model, state);
    no_handler_panics(&end)?;

    // The search already checks safety in every state within its bounds. Check it here only if the
    // continuation can exceed those bounds, by using more retries or links.
    if state.history.clients_retry || model.cluster.has(Feature::OneWayLinks) {
        check_safety(model, &end)?;
    }

    // A client that waits forever violates another property, and may not have sent all of its updates.
    let mut updates = BTreeSet::new();
    updates.extend(clients(model, &end).flat_map(|client| client.finished_updates()));
    updates.extend(replicas(&end).flat_map(|(_, replica)| &replica.value().0));
    for (id, replica) in replicas(&end) {
        if let Some(&missing) = updates.iter().find(|update| !replica.value().0.contains(update)) {
            let cause = diagnosis::unapplied_update(&end, id, missing);
            return Err(Violation {
                breaks: Some(CONVERGENCE),
                reason: format!("{id:?} never applies update {missing}.\n{cause}"),
            });
        }
    }

    if is_endless && clients(model, &end).all(|client| client.is_done()) {
        let cause = diagnosis::endless_gossip(&actions, &end);
        return Err(Violation {
            breaks: Some(QUIESCENCE),
            reason: format!("the replicas have all updates, but never stop gossiping.\n{cause}"),
        });
    }
    for (id, replica) in replicas(&end) {
        if let Some(record) = replica.log().next() {
            let key = record.key();
            let cause = diagnosis::knowledge(&end, id);
            return Err(Violation {
                breaks: Some(QUIESCENCE),
                reason: format!("{id:?} never discards the record {key:?}.\n{cause}"),
            });
        }
    }
    Ok(())
}

/// Returns the durable state of each replica.
pub(crate) fn replicas(
    state: &State,
) -> impl Iterator<Item = (ReplicaId, &DurableState<Transcript>)> {
    (0..).map(ReplicaId).zip(state.actor_states.iter().filter_map(|actor| actor.replica()))
}

/// A client in one state of a model.
pub(crate) struct Client<'a> {
    pub id: ClientId,
    pub script: &'a [Line<Transcript>],
    pub state: &'a ClientState<Transcript>,
}

/// Returns each client.
pub(crate) fn clients<'a>(
    model: &'a ClusterModel,
    state: &'a State,
) -> impl Iterator<Item = Client<'a>> {
    let actors = model.system.actors.iter().zip(&state.actor_states);
    actors.filter_map(|(actor, state)| match (&actor.role, &**state) {
        (Role::Client { front_end, script, .. }, ActorState::Client(state)) => {
            Some(Client { id: front_end.id, script, state })
        }
        _ => None,
    })
}

impl Client<'_> {
    /// Returns whether the client has finished its script.
    pub fn is_done(&self) -> bool {
        let ClientState { front_end, answers, next_line } = self.state;
        let reads = self.script.iter().filter(|line| script::is_read(line));

        *next_line == self.script.len()
            && answers.len() >= reads.count()
            && front_end.outbox.is_empty()
            && front_end.in_flight.is_empty()
    }

    /// Returns all that [`Causality`] will still need of the client's answers: the updates that it had read
    /// before each line, apart from the reads that are already judged.
    pub fn relevant_answers(&self) -> impl Hash {
        let mut answers = self.state.answers.iter();
        let mut read = BTreeSet::<u8>::new();
        let mut read_before = Vec::new();
        for line in self.script {
            if script::is_read(line)
                && let Some(answer) = answers.next()
            {
                read.extend(answer);
            } else {
                read_before.push(read.clone());
            }
        }

        // If a faulty client tells this one too early, its later answers can make ours wrong.
        let listens = self.script.iter().any(|line| matches!(line, Line::Listen));
        (read_before, listens.then_some(&self.state.answers))
    }

    /// Returns the updates that the client has made, and for which its front end no longer waits.
    fn finished_updates(&self) -> Vec<u8> {
        let ClientState { front_end, next_line, .. } = self.state;
        let in_flight = front_end.in_flight.values().map(|sent| &sent.request);
        let open: Vec<_> = in_flight.chain(&front_end.outbox).collect();

        let mut finished = Vec::new();
        for line in &self.script[..*next_line] {
            if let Line::Send { request, .. } = line
                && !open.contains(&request)
            {
                finished.extend(script::written(line));
            }
        }
        finished
    }
}

/// The happened-before relation of a run. A client has *seen* an update if it has written or read it, or has
/// had a message from a client that had seen it.
#[derive(Default)]
pub(crate) struct Causality<'a> {
    causes: Causes,
    /// The queries of the scripts.
    pub reads: Vec<Read<'a>>,
}

/// For each update of the scripts, the updates that its client had seen before.
type Causes = BTreeMap<u8, BTreeSet<u8>>;

/// A query, with the updates that its client had seen before, and its answer if that has arrived.
pub(crate) struct Read<'a> {
    pub client: ClientId,
    pub seen: BTreeSet<u8>,
    pub answer: Option<&'a Vec<u8>>,
}

impl<'a> Causality<'a> {
    pub fn new(model: &'a ClusterModel, state: &'a State) -> Self {
        let mut causality = Self::default();
        let mut told = BTreeMap::<ClientId, BTreeSet<u8>>::new();

        for Client { id: client, script, state } in clients(model, state) {
            let mut answers = state.answers.iter();
            let mut seen = BTreeSet::new();
            let mut heard = BTreeSet::new();

            for line in script {
                let Line::Send { request, .. } = line else {
                    heard.clone_from(told.get(&client).expect("an earlier client tells this one"));
                    seen.extend(&heard);
                    continue;
                };
                match request {
                    Request::Update(update) => {
                        causality.causes.insert(*update, seen.clone());
                        seen.insert(*update);
                    }
                    Request::Independent(update) => {
                        // An independent update does not wait for its client's earlier requests, so it
                        // depends only on what other clients have told this one.
                        causality.causes.insert(*update, heard.clone());
                        seen.insert(*update);
                    }
                    Request::Query(()) => {
                        let answer = answers.next();
                        causality.reads.push(Read { client, seen: seen.clone(), answer });
                        seen.extend(answer.into_iter().flatten());
                    }
                    Request::Tell { to, .. } => {
                        told.insert(*to, seen.clone());
                    }
                }
            }
        }
        causality
    }
}
