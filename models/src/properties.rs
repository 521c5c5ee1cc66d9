//! The guarantees of the gossip architecture, as properties that must hold in every state. A property of your
//! own belongs in `own_properties.rs`, and `judge.rs` judges a state by both kinds.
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
    assumptions::fingerprint,
    availability::{self, ReplicaView, Waits},
    causality::{Causality, Causes, Read},
    clients::{self, clients},
    diagnosis,
    fair_run::{Ending, FairRun, Step, is_quiet},
    history::{Delivery, History, Unanswered},
    judge::{BuiltIn, Finding, Kind, NO_PANIC, Violation, no_handler_panics},
    model::{ClusterModel, State, replicas},
    script,
};
use chinwag_proto::{
    actor::ActorState,
    causal::{ClientId, ReplicaId},
    node::ReplicaState,
    service::Request,
};
use std::collections::BTreeSet;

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
/// Without this guarantee, the executed operation table would grow with every update. The last identifier of
/// a client stays, because no later update declares that it will never be retried.
pub const FORGETTING: &str =
    "after that, an identifier leaves the executed operation table if its client has written again";
/// The textbook's way to serve many queries.
pub const READ_ONLY: &str = "a read-only replica gets its updates only by gossip";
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
pub const GUARANTEES: [Guarantee; 8] = [
    Guarantee { text: CONSISTENCY, properties: &[CONSISTENT_ANSWERS] },
    Guarantee { text: AVAILABILITY, properties: &[REPLICAS_RESPOND, CLIENTS_GO_ON, ONE_REPLICA] },
    Guarantee { text: READ_ONLY, properties: &[READ_ONLY_REFUSES] },
    Guarantee { text: PROGRESS, properties: &[EVENTUAL_RESPONSES] },
    Guarantee { text: CONVERGENCE, properties: &[CAUSAL_ORDER, EVENTUAL_AGREEMENT] },
    Guarantee { text: COLLECTION, properties: &[LOGS_EMPTY] },
    Guarantee { text: FORGETTING, properties: &[IDENTIFIERS_LEAVE] },
    Guarantee { text: QUIESCENCE, properties: &[GOSSIP_ENDS] },
];

const CONSISTENT_ANSWERS: &str = "an answer reflects all that its client has seen";
const CAUSAL_ORDER: &str = "replicas apply each update once, in causal order";
const REPLICAS_RESPOND: &str = "no request waits without need";
const CLIENTS_GO_ON: &str = "no client waits without need in a quiet cluster";
const EVENTUAL_RESPONSES: &str = "every request is eventually answered";
const EVENTUAL_AGREEMENT: &str = "all replicas eventually apply all updates";
pub(crate) const ONE_REPLICA: &str = "any one replica is enough for the clients";
const LOGS_EMPTY: &str = "all logs eventually become empty";
const IDENTIFIERS_LEAVE: &str = "acknowledged identifiers are eventually discarded";
const GOSSIP_ENDS: &str = "gossip eventually ends";
const READ_ONLY_REFUSES: &str = "a read-only replica accepts no update from a client";

/// The properties without which a protocol only wastes disks or the network.
pub(crate) const WASTE: [&str; 3] = [GOSSIP_ENDS, LOGS_EMPTY, IDENTIFIERS_LEAVE];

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
    /// Judges each read-only replica.
    EachReadOnly(fn(&ReplicaView<'_>, u64) -> Result<(), Violation>),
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
pub static PROPERTIES: [Property; 12] = [
    Property { name: NO_PANIC, condition: Condition::NoPanic },
    Property { name: CONSISTENT_ANSWERS, condition: Condition::EachRead(answer_is_consistent) },
    Property { name: CAUSAL_ORDER, condition: Condition::EachValue(value_is_in_causal_order) },
    Property {
        name: READ_ONLY_REFUSES,
        condition: Condition::EachReadOnly(availability::accepts_no_update),
    },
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
    Property { name: IDENTIFIERS_LEAVE, condition: Condition::Eventually(identifiers_leave) },
];

impl Property {
    fn kind(&self) -> Kind {
        use Condition::{
            EachDelay, EachRead, EachReadOnly, EachStall, EachValue, Eventually, NoPanic,
            OneReplica,
        };

        match self.condition {
            NoPanic | EachRead(_) | EachValue(_) | EachReadOnly(_) | EachDelay(_) => Kind::Safety,
            EachStall(_) => Kind::Quiet,
            Eventually(_) | OneReplica => Kind::Eventual,
            #[allow(
                unreachable_patterns,
                reason = "a reader's new condition must not be judged too seldom"
            )]
            _ => Kind::WholeState,
        }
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
            Condition::EachReadOnly(check) => {
                for id in model.cluster.read_only() {
                    let ActorState::Replica(replica) = &*state.actor_states[id.index()] else {
                        unreachable!("the replicas come before the clients")
                    };
                    check(&ReplicaView::new(id, replica), model.cluster.first_count())?;
                }
                Ok(())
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

/// The built-in properties of a [`Transcript`].
pub(crate) struct Textbook;

impl BuiltIn<Transcript> for Textbook {
    fn kinds(&self) -> Vec<(&'static str, Kind)> {
        PROPERTIES.iter().map(|property| (property.name, property.kind())).collect()
    }

    fn findings(&self, model: &ClusterModel, state: &State, kind: Option<Kind>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for property in &PROPERTIES {
            if kind.is_none_or(|wanted| wanted == property.kind())
                && let Err(violation) = property.check(model, state)
            {
                let is_eventual = property.kind() == Kind::Eventual;
                findings.push(Finding { property: property.name, is_eventual, violation });
            }
        }
        findings
    }

    fn is_good_end(&self, model: &ClusterModel, ending: &Ending) -> bool {
        let mut judged =
            PROPERTIES.iter().filter(|property| !model.waived.contains(&property.name));
        judged.all(|property| match property.condition {
            Condition::Eventually(check) => check(model, ending).is_ok(),
            _ => true,
        })
    }

    fn observe(&self, index: usize, replica: &ReplicaState<Transcript>) -> u64 {
        fingerprint(&ReplicaView::new(ReplicaId(index as u16), replica))
    }

    fn unanswered(&self, delivery: &Delivery<'_>) -> Option<Unanswered> {
        availability::unanswered(delivery)
    }

    fn explain(&self, model: &ClusterModel, steps: &[Step], end: &State, finding: &mut Finding) {
        let reason = match finding.property {
            EVENTUAL_RESPONSES if end.history.panic.is_none() => {
                diagnosis::stuck_request(model, steps, end)
            }
            EVENTUAL_AGREEMENT => missing_update(model, end)
                .map(|(at, update)| diagnosis::unapplied_update(steps, end, at, update)),
            _ => None,
        };
        if let Some(reason) = reason {
            finding.violation.reason = reason;
        }
    }
}

/// Checks all built-in safety properties in one state.
pub(crate) fn check_safety(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    let mut safety = PROPERTIES.iter().filter(|property| property.kind() == Kind::Safety);
    safety.try_for_each(|property| property.check(model, state))
}

/// Returns [`PROPERTIES`] in the form that stateright checks.
pub(crate) fn for_stateright() -> Vec<stateright::Property<ClusterModel>> {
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
        always::<10>(),
        always::<11>(),
    ];
    built_in.into()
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

    let Some((at, update)) = missing_update(model, end) else { return Ok(()) };
    let reason = diagnosis::unapplied_update(&[], end, at, update);
    Err(Violation { breaks: Some(CONVERGENCE), reason })
}

/// Returns a replica, and an update that it has not applied at the `end` of a run.
fn missing_update(model: &ClusterModel, end: &State) -> Option<(ReplicaId, u8)> {
    // A client that waits forever violates another property, and may not have sent all of its updates.
    let mut updates = BTreeSet::new();
    updates.extend(clients(model, end).flat_map(|client| client.finished_updates()));
    updates.extend(replicas(end).flat_map(|(_, replica)| &replica.value().0));

    replicas(end).find_map(|(id, replica)| {
        let missing = updates.iter().find(|update| !replica.value().0.contains(update))?;
        Some((id, *missing))
    })
}

/// Checks that the replicas stop sending messages once they have converged, and the clients are done.
fn gossip_ends(model: &ClusterModel, ending: &Ending) -> Result<(), Violation> {
    // Until then they have a reason to go on, and another property fails.
    if !ending.is_endless
        || !clients::all_are_done(model, &ending.state)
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

/// Checks that the replicas discard each identifier that a later update of its client acknowledges.
fn identifiers_leave(model: &ClusterModel, ending: &Ending) -> Result<(), Violation> {
    let end = &ending.state;

    for client in clients(model, end) {
        for (id, later_line) in script::acknowledged(client.first, client.script) {
            let later = client.listed(later_line).expect("only an update acknowledges another");
            let keeper = replicas(end).find(|(_, replica)| {
                replica.has_executed(id) && replica.value().0.contains(&later)
            });

            // Until the replicas have converged, an identifier can be needed, and another property fails.
            if let Some((at, _)) = keeper
                && replicas_converge(model, ending).is_ok()
            {
                let reason = format!(
                    "{at:?} never discards the identifier {id:?}, although all replicas have applied update \
                     {later}, which {:?} has sent after the response to it",
                    client.id
                );
                return Err(Violation { breaks: Some(FORGETTING), reason });
            }
        }
    }
    Ok(())
}
