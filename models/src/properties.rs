//! The guarantees of the gossip architecture, as properties that must hold in every state. A property of your
//! own belongs in `own_properties.rs`.
//!
//! The properties derive causality from the clients' scripts and the answers that they received, never from
//! timestamps. Timestamps are what we are checking, so a bug in them must not mislead the check.
//!
//! Safety properties look at the state itself. Liveness properties look at what follows if all faults stop in
//! that state: see `fair_run.rs`. Availability has a file of its own, `availability.rs`.
//!
//! The properties of consensus, reconfiguration and the store are in
//! `models/large/catalogue/src/properties/`.

use crate::{
    Transcript,
    availability::{self, Waits},
    causality::{Causality, Causes, Read},
    diagnosis,
    fair_run::{Ending, FairRun, is_quiet},
    history::History,
    invariants,
    model::{ClusterModel, State},
    script,
    transcript::Repeats,
};
use chinwag_proto::{
    actor::{ActorState, ClientState, Line, Role},
    causal::{ClientId, ReplicaId},
    node::DurableState,
    service::Request,
};
use stateright::{Expectation, Model};
use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed};

/// The textbook's first guarantee: each client gets a consistent service.
pub const CONSISTENCY: &str =
    "each client reads all that it has written or seen before, at any replica";
/// The purpose of the architecture. Synchronous replication keeps all guarantees but this one.
pub const AVAILABILITY: &str =
    "in a partition, an update never waits, and a read only for updates that its client has seen";
/// Without this guarantee, a replica could stay consistent by never answering a query that had to wait.
pub const PROGRESS: &str = "every request gets its response once the faults stop";
/// The textbook's second guarantee: the replicas converge.
pub const CONVERGENCE: &str =
    "replicas converge: each applies every update, once and in causal order";
/// Without this guarantee, a long-running cluster would exhaust its disks.
pub const COLLECTION: &str = "after that, the logs become empty";
/// The textbook does not ask for this guarantee: its replicas gossip periodically, with or without news.
pub const QUIESCENCE: &str = "after that, gossip ends";

/// A line of the verdict of `check`.
pub struct Guarantee {
    /// The promise in words.
    pub text: &'static str,
    /// The names of the properties that judge it together.
    pub properties: &'static [&'static str],
}

/// All guarantees, in the order in which `check` reports them.
pub const GUARANTEES: [Guarantee; 6] = [
    Guarantee { text: CONSISTENCY, properties: &[CONSISTENT_ANSWERS] },
    Guarantee { text: AVAILABILITY, properties: &[REPLICAS_RESPOND, CLIENTS_GO_ON, ONE_REPLICA] },
    Guarantee { text: PROGRESS, properties: &[EVENTUAL_RESPONSES] },
    Guarantee { text: CONVERGENCE, properties: &[CAUSAL_ORDER, EVENTUAL_AGREEMENT] },
    Guarantee { text: COLLECTION, properties: &[LOGS_EMPTY] },
    Guarantee { text: QUIESCENCE, properties: &[GOSSIP_ENDS] },
];

const CONSISTENT_ANSWERS: &str = "an answer reflects all that its client has seen";
const CAUSAL_ORDER: &str = "replicas apply each update once, in causal order";
const REPLICAS_RESPOND: &str = "a replica responds without its peers";
const CLIENTS_GO_ON: &str = "a client goes on without gossip";
const EVENTUAL_RESPONSES: &str = "every request is eventually answered";
const EVENTUAL_AGREEMENT: &str = "all replicas eventually apply all updates";
pub(crate) const ONE_REPLICA: &str = "any one replica is enough for the clients";
const LOGS_EMPTY: &str = "all logs eventually become empty";
const GOSSIP_ENDS: &str = "gossip eventually ends";

/// The name under which stateright checks all properties of a reader on each continuation.
const OWN_CONTINUATIONS: &str = "your own properties hold once the faults stop";

/// Describes how a state violates a property.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The text of the [`Guarantee`] that fails, if any. A panic ends the run before one does.
    pub breaks: Option<&'static str>,
    /// The mistake, in terms of the run's clients, replicas and updates.
    pub reason: String,
}

/// A property that a state violates.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The name of the property.
    pub property: &'static str,
    /// Whether the mistake shows only at the end of the state's continuation.
    pub is_eventual: bool,
    /// The mistake.
    pub violation: Violation,
}

impl Finding {
    /// Returns whether the mistake only wastes disks or the network. A protocol can do that on purpose, so a
    /// search goes on without such a property, to judge the others.
    pub fn is_waste(&self) -> bool {
        [LOGS_EMPTY, GOSSIP_ENDS].contains(&self.property)
    }
}

/// A built-in statement that stateright checks in every state.
#[derive(Debug)]
pub struct Property {
    /// The statement that must hold.
    pub name: &'static str,
    condition: Condition,
}

/// The function that judges a property.
///
/// Each kind gets only as much of a state as it needs. The faster forms of the model rely on this when they
/// remember verdicts.
#[derive(Debug)]
enum Condition {
    NoPanic,
    EachRead(fn(&Read<'_>, &Causes) -> Result<(), Violation>),
    EachValue(fn(ReplicaId, &Transcript, &Causes) -> Result<(), Violation>),
    /// Judges each state in which a replica delays a request.
    EachDelay(fn(&Waits<'_>, &History) -> Result<(), Violation>),
    /// Judges each open request in a quiet state, unless a fault has hit a client.
    EachStall(fn(&Waits<'_>, ClientId, &Request<Transcript>) -> Result<(), Violation>),
    /// A liveness property, which judges the end of each continuation.
    Eventually(fn(&ClusterModel, &Ending) -> Result<(), Violation>),
    /// Judges the continuations in which the clients reach only one replica.
    OneReplica,
}

/// The properties of every model. If a state violates several, the first one names the counterexample.
pub static PROPERTIES: [Property; 10] = [
    Property { name: "no handler panics", condition: Condition::NoPanic },
    Property { name: CONSISTENT_ANSWERS, condition: Condition::EachRead(answer_is_consistent) },
    Property { name: CAUSAL_ORDER, condition: Condition::EachValue(value_is_in_causal_order) },
    Property {
        name: REPLICAS_RESPOND,
        condition: Condition::EachDelay(availability::replicas_respond),
    },
    Property { name: EVENTUAL_RESPONSES, condition: Condition::Eventually(requests_are_answered) },
    Property { name: EVENTUAL_AGREEMENT, condition: Condition::Eventually(replicas_converge) },
    Property { name: CLIENTS_GO_ON, condition: Condition::EachStall(availability::clients_go_on) },
    Property { name: ONE_REPLICA, condition: Condition::OneReplica },
    Property { name: GOSSIP_ENDS, condition: Condition::Eventually(gossip_ends) },
    Property { name: LOGS_EMPTY, condition: Condition::Eventually(logs_become_empty) },
];

impl Property {
    /// Returns whether this is a liveness property, which is checked on a continuation without faults.
    fn is_eventual(&self) -> bool {
        matches!(self.condition, Condition::Eventually(_) | Condition::OneReplica)
    }

    /// Returns whether the property judges every state, by the values, answers and delayed requests alone.
    fn is_safety(&self) -> bool {
        use Condition::{EachDelay, EachRead, EachValue, NoPanic};
        matches!(self.condition, NoPanic | EachRead(_) | EachValue(_) | EachDelay(_))
    }

    /// Returns whether the property judges only the quiet states, without continuing them.
    fn needs_quiet_state(&self) -> bool {
        matches!(self.condition, Condition::EachStall(_))
    }

    /// Checks the property in one state.
    pub fn check(&self, model: &ClusterModel, state: &State) -> Result<(), Violation> {
        match self.condition {
            Condition::NoPanic => no_handler_panics(&state.history),
            Condition::EachRead(check) => {
                let Causality { reads, causes } = Causality::new(model, state);
                reads.iter().try_for_each(|read| check(read, &causes))
            }
            Condition::EachValue(check) => {
                let causes = Causality::new(model, state).causes;
                replicas(state).try_for_each(|(id, replica)| check(id, replica.value(), &causes))
            }
            Condition::EachDelay(check) if availability::has_delayed_request(state) => {
                check(&Waits::new(model, state), &state.history)
            }
            Condition::EachStall(check) if is_quiet(state) && !state.history.has_client_fault => {
                for client in clients(model, state) {
                    for open in client.state.front_end.in_flight.values() {
                        check(&Waits::new(model, state), client.id, &open.request)?;
                    }
                }
                Ok(())
            }
            Condition::EachDelay(_) | Condition::EachStall(_) => Ok(()),
            Condition::OneReplica => availability::one_replica_is_enough(model, state),
            Condition::Eventually(_) if model.waived.contains(&self.name) => Ok(()),
            Condition::Eventually(check) => match FairRun::of(model, state) {
                Some(run) => check(model, &run.ending),
                None => Ok(()),
            },
        }
    }
}

/// Checks all built-in safety properties in one state.
pub(crate) fn check_safety(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    let mut safety = PROPERTIES.iter().filter(|property| property.is_safety());
    safety.try_for_each(|property| property.check(model, state))
}

/// Returns whether the clients in a quiet state wait only where they may.
pub(crate) fn is_available(model: &ClusterModel, state: &State) -> bool {
    let mut quiet = PROPERTIES.iter().filter(|property| property.needs_quiet_state());
    quiet.all(|property| property.check(model, state).is_ok())
}

/// Returns whether a state itself violates a safety property, or an invariant of a reader.
pub(crate) fn is_unsafe(model: &ClusterModel, state: &State) -> bool {
    check_safety(model, state).is_err()
        || invariants::finding(model, state).is_some()
        || added(model).iter().any(|own| fails_in(own, model, state))
}

/// Returns all properties that a state violates, beginning with the reader's own.
pub(crate) fn findings(model: &ClusterModel, state: &State) -> Vec<Finding> {
    let mut findings = Vec::from_iter(broken_invariant(model, state));
    for property in added(model) {
        let (is_eventual, place) = if fails_in(&property, model, state) {
            (false, "in this state")
        } else if !holds_in_continuation(&property, model, state) {
            (true, "at the end of the run")
        } else {
            continue;
        };

        let reason = format!("the condition of \"{}\" is false {place}", property.name);
        let violation = Violation { breaks: None, reason };
        findings.push(Finding { property: property.name, is_eventual, violation });
    }

    for property in &PROPERTIES {
        let Err(violation) = property.check(model, state) else { continue };

        // Two properties can see the same mistake, and one reason for each guarantee is enough.
        let is_known = |known: &Finding| {
            let Violation { breaks, reason } = &known.violation;
            (breaks.is_some() && *breaks == violation.breaks) || *reason == violation.reason
        };
        if !findings.iter().any(is_known) {
            let is_eventual = property.is_eventual();
            findings.push(Finding { property: property.name, is_eventual, violation });
        }
    }
    findings
}

/// Returns [`PROPERTIES`] and the reader's own properties, in the form that stateright checks.
pub(crate) fn for_stateright(model: &ClusterModel) -> Vec<stateright::Property<ClusterModel>> {
    // Stateright takes function pointers, which cannot capture variables, so the index is a const parameter.
    fn always<const INDEX: usize>() -> stateright::Property<ClusterModel> {
        // ANCHOR: always
        stateright::Property::always(PROPERTIES[INDEX].name, |model, state| {
            PROPERTIES[INDEX].check(model, state).is_ok()
        })
        // ANCHOR_END: always
    }

    let built_in: [_; PROPERTIES.len()] = [
        always::<0>(),
        always::<1>(),
        always::<2>(),
        always::<3>(),
        always::<4>(),
        always::<5>(),
        always::<6>(),
        always::<7>(),
        always::<8>(),
        always::<9>(),
    ];
    let mut all = Vec::from(built_in);

    // Stateright's own `eventually` knows no fairness, and overlooks a run that ends in a cycle.
    all.extend(model.own_properties.iter().filter(|own| !is_liveness(own)).cloned());
    if model.progress.has_added_properties.load(Relaxed) {
        all.push(stateright::Property::always(OWN_CONTINUATIONS, |model, state| {
            broken_invariant(model, state).is_none()
                && (FairRun::of(model, state).is_none()
                    || added(model).iter().all(|own| holds_in_continuation(own, model, state)))
        }));
    }
    all
}

/// Returns whether the continuations of a quiet state keep all properties that every form judges.
pub(crate) fn is_live(model: &ClusterModel, state: &State) -> bool {
    let mut built_in = PROPERTIES.iter().filter(|property| property.is_eventual());
    let mut own = model.own_properties.iter().filter(|own| is_liveness(own));

    built_in.all(|property| property.check(model, state).is_ok())
        && own.all(|own| holds_in_continuation(own, model, state))
        && broken_invariant(model, state).is_none()
}

/// Returns whether the end of a continuation keeps the liveness properties, also those of a reader.
pub(crate) fn is_good_end(model: &ClusterModel, ending: &Ending) -> bool {
    let mut judged = PROPERTIES.iter().filter(|property| !model.waived.contains(&property.name));
    let mut own = model.own_properties.iter().filter(|own| is_liveness(own));

    judged.all(|property| match property.condition {
        Condition::Eventually(check) => check(model, ending).is_ok(),
        _ => true,
    }) && own.all(|own| (own.condition)(model, &ending.state))
}

/// Returns the properties that a reader has added, in `own_properties.rs` or directly to the model.
pub fn added(model: &ClusterModel) -> Vec<stateright::Property<ClusterModel>> {
    let is_ours = |name| {
        name == OWN_CONTINUATIONS
            || name == model.cluster.witness.name
            || PROPERTIES.iter().any(|property| property.name == name)
    };

    let mut added = model.properties();
    added.retain(|property| !is_ours(property.name));
    added.extend(model.own_properties.iter().filter(|own| is_liveness(own)).cloned());
    added
}

/// Returns the names of the properties that may look at more of a state than the faster forms keep.
pub fn on_whole_state(model: &ClusterModel) -> Vec<&'static str> {
    let mut names = Vec::new();
    for property in &PROPERTIES {
        if !(property.is_safety() || property.needs_quiet_state() || property.is_eventual()) {
            names.push(property.name);
        }
    }

    // An `eventually` sees only the end of a continuation, which every form has in full.
    names.extend(added(model).iter().filter(|own| !is_liveness(own)).map(|own| own.name));
    names
}

pub(crate) fn is_liveness(property: &stateright::Property<ClusterModel>) -> bool {
    property.expectation == Expectation::Eventually
}

/// Returns an invariant of a reader that fails in a state, or else in its continuation.
fn broken_invariant(model: &ClusterModel, state: &State) -> Option<Finding> {
    if model.invariants.is_empty() {
        return None;
    }
    if let Some(finding) = invariants::finding(model, state) {
        return Some(finding);
    }

    let run = FairRun::of(model, state)?;
    let finding = run.steps.iter().find_map(|step| invariants::finding(model, &step.state))?;
    Some(Finding { is_eventual: true, ..finding })
}

/// Returns whether a reader's `always` is false in this state itself.
fn fails_in(
    property: &stateright::Property<ClusterModel>,
    model: &ClusterModel,
    state: &State,
) -> bool {
    property.expectation == Expectation::Always && !(property.condition)(model, state)
}

/// Judges a reader's property on the continuation of a state, which can leave the bounds of the search.
fn holds_in_continuation(
    property: &stateright::Property<ClusterModel>,
    model: &ClusterModel,
    state: &State,
) -> bool {
    let Some(run) = FairRun::of(model, state) else { return true };

    match property.expectation {
        Expectation::Always => !run.steps.iter().any(|step| fails_in(property, model, &step.state)),
        Expectation::Eventually => (property.condition)(model, &run.ending.state),
        Expectation::Sometimes => true,
    }
}

fn no_handler_panics(history: &History) -> Result<(), Violation> {
    match &history.panic {
        Some(message) => {
            Err(Violation { breaks: None, reason: format!("the last step panics: {message}") })
        }
        None => Ok(()),
    }
}

// ANCHOR: consistency
/// Checks that an answer contains every update that its client had seen before it asked.
fn answer_is_consistent(read: &Read<'_>, causes: &Causes) -> Result<(), Violation> {
    let Read { client, seen, answer: Some(answer), .. } = read else { return Ok(()) };

    let reason = if let Some(missing) = seen.iter().find(|update| !answer.contains(update)) {
        format!("{client:?} knows of update {missing}, but then reads {answer:?}")
    } else if let Some(mistake) = misplaced_update(answer, causes) {
        format!("{client:?} reads {answer:?}, which has {mistake}")
    } else {
        return Ok(());
    };
    Err(Violation { breaks: Some(CONSISTENCY), reason })
}
// ANCHOR_END: consistency

/// Checks that a replica has applied no update twice, or before one of its causes.
fn value_is_in_causal_order(
    id: ReplicaId,
    value: &Transcript,
    causes: &Causes,
) -> Result<(), Violation> {
    let Some(mistake) = misplaced_update(&value.0, causes) else { return Ok(()) };
    Err(Violation { breaks: Some(CONVERGENCE), reason: format!("{id:?} has applied {mistake}") })
}

/// Describes the first update of a list that occurs twice, was never written, or precedes one of its causes.
fn misplaced_update(updates: &[u8], causes: &Causes) -> Option<String> {
    for (index, update) in updates.iter().enumerate() {
        let earlier = &updates[..index];
        if earlier.contains(update) {
            return Some(format!("update {update} twice"));
        }

        let Some(causes) = causes.get(update) else {
            return Some(format!("update {update}, which nobody has written"));
        };
        if let Some(cause) = causes.iter().find(|cause| !earlier.contains(cause)) {
            return Some(format!("update {update} before its cause, update {cause}"));
        }
    }
    None
}

/// Checks that every client finishes its script once the faults stop.
fn requests_are_answered(model: &ClusterModel, ending: &Ending) -> Result<(), Violation> {
    let end = &ending.state;
    no_handler_panics(&end.history)?;

    match clients(model, end).find(|client| !client.is_done()) {
        Some(client) => Err(Violation {
            breaks: Some(PROGRESS),
            reason: diagnosis::stuck_client(model, &client, end),
        }),
        None => Ok(()),
    }
}

/// Checks that once the faults stop, every replica applies every update.
fn replicas_converge(model: &ClusterModel, ending: &Ending) -> Result<(), Violation> {
    let end = &ending.state;

    // A continuation can exceed the bounds of the search, by using more retries or links.
    check_safety(model, end)?;

    // A client that waits forever violates another property, and may not have sent all of its updates.
    let mut updates = BTreeSet::new();
    updates.extend(clients(model, end).flat_map(|client| client.finished_updates()));
    updates.extend(replicas(end).flat_map(|(_, replica)| &replica.value().0));
    for (id, replica) in replicas(end) {
        if let Some(&missing) = updates.iter().find(|update| !replica.value().0.contains(update)) {
            let cause = diagnosis::unapplied_update(end, id, missing);
            return Err(Violation {
                breaks: Some(CONVERGENCE),
                reason: format!("{id:?} never applies update {missing}.\n{cause}"),
            });
        }
    }
    Ok(())
}

/// Checks that the replicas stop sending messages once they have converged, and the clients are done.
fn gossip_ends(model: &ClusterModel, ending: &Ending) -> Result<(), Violation> {
    // Until then they have a reason to go on, and another property fails.
    if !ending.is_endless
        || !all_clients_are_done(model, &ending.state)
        || replicas_converge(model, ending).is_err()
    {
        return Ok(());
    }

    let cause = diagnosis::endless_gossip(ending);
    Err(Violation {
        breaks: Some(QUIESCENCE),
        reason: format!("the replicas have all updates, but never stop gossiping.\n{cause}"),
    })
}

/// Checks that the replicas discard all records once they have converged.
fn logs_become_empty(model: &ClusterModel, ending: &Ending) -> Result<(), Violation> {
    for (id, replica) in replicas(&ending.state) {
        // Until then a record can be needed, and another property fails.
        if let Some(record) = replica.log().next()
            && replicas_converge(model, ending).is_ok()
        {
            let key = record.key();
            let cause = diagnosis::knowledge(&ending.state, id);
            return Err(Violation {
                breaks: Some(COLLECTION),
                reason: format!("{id:?} never discards the record {key:?}.\n{cause}"),
            });
        }
    }
    Ok(())
}

/// Returns the durable state of each replica.
pub fn replicas(state: &State) -> impl Iterator<Item = (ReplicaId, &DurableState<Transcript>)> {
    (0..).map(ReplicaId).zip(state.actor_states.iter().filter_map(|actor| actor.replica()))
}

/// A client in one state of a model.
pub(crate) struct Client<'a> {
    pub id: ClientId,
    pub script: &'a [Line<Transcript>],
    pub state: &'a ClientState<Transcript>,
    repeats: Repeats,
}

/// Returns each client.
pub(crate) fn clients<'a>(
    model: &'a ClusterModel,
    state: &'a State,
) -> impl Iterator<Item = Client<'a>> {
    let actors = model.system.actors.iter().zip(&state.actor_states);
    actors.filter_map(|(actor, state)| match (&actor.role, &**state) {
        (Role::Client { front_end, script, .. }, ActorState::Client(state)) => {
            Some(Client { id: front_end.id, script, state, repeats: model.repeats })
        }
        _ => None,
    })
}

/// Returns whether each client has finished its script.
pub(crate) fn all_clients_are_done(model: &ClusterModel, state: &State) -> bool {
    clients(model, state).all(|client| client.is_done())
}

impl Client<'_> {
    /// Returns the number under which values list the update in this line of the script, which writes `op`.
    pub fn listed(&self, line: usize, op: u8) -> u8 {
        self.repeats.listed(script::request_id(self.id, self.script, line), op)
    }

    /// Returns whether the client has finished its script.
    pub fn is_done(&self) -> bool {
        let ClientState { front_end, answers, next_line } = self.state;
        let reads = self.script.iter().filter(|line| script::is_read(line));

        *next_line == self.script.len()
            && answers.len() >= reads.count()
            && front_end.outbox.is_empty()
            && front_end.in_flight.is_empty()
    }

    /// Returns whether another client's message has arrived. A script that ends with `listen` does not show
    /// this, so it counts as having arrived there.
    pub fn has_been_told(&self) -> bool {
        let listen = self.script.iter().position(|line| matches!(line, Line::Listen));
        let next_line = self.state.next_line;
        listen.is_some_and(|index| next_line > index + 1 || next_line == self.script.len())
    }

    /// Returns the updates that the client has made, and for which its front end no longer waits.
    fn finished_updates(&self) -> Vec<u8> {
        let ClientState { front_end, next_line, .. } = self.state;
        let in_flight = front_end.in_flight.values().map(|sent| &sent.request);
        let open: Vec<_> = in_flight.chain(&front_end.outbox).collect();

        let mut finished = Vec::new();
        for (index, line) in self.script[..*next_line].iter().enumerate() {
            if let Line::Send { request, .. } = line
                && !open.contains(&request)
            {
                finished.extend(script::written(line).map(|op| self.listed(index, op)));
            }
        }
        finished
    }
}
