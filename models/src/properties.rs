//! The two guarantees of the gossip architecture, as properties that must hold in every state.
//!
//! The properties take causality from the scripts and the answers of the clients, and never from timestamps.
//! So a mistake with timestamps cannot deceive them.

use crate::{
    Transcript,
    clusters::Feature,
    fair_run::{FairRun, is_quiet},
    model::{ClusterModel, State},
};
use chinwag_proto::{
    ClientId, Replica, ReplicaId, Request,
    actor::{ActorState, Line, Role},
};
use std::collections::{BTreeMap, BTreeSet};

/// The first guarantee: each client gets a consistent service.
pub const CONSISTENCY: &str =
    "each client reads all that it has written or seen before, at any replica";
/// The second guarantee: the replicas converge.
pub const CONVERGENCE: &str =
    "replicas converge: each applies every update, once and in causal order";
/// A further promise, without which a long-running cluster would exhaust its network or its disks.
pub const QUIESCENCE: &str = "after that, gossip ends and the logs become empty";
/// The lines of the verdict.
pub const PROMISES: [&str; 3] = [CONSISTENCY, CONVERGENCE, QUIESCENCE];

/// The way in which a state is wrong.
#[derive(Debug)]
pub struct Violation {
    /// Those of the [`PROMISES`] that fail.
    pub breaks: &'static [&'static str],
    /// The mistake, in terms of the run's clients, replicas and updates.
    pub reason: String,
}

/// A statement that stateright checks in every state.
#[derive(Debug)]
pub struct Property {
    /// The statement that must hold.
    pub name: &'static str,
    /// Whether it judges the continuation of a run without further faults, instead of the present state.
    pub is_eventual: bool,
    /// Judges a state.
    pub judge: fn(&ClusterModel, &State) -> Result<(), Violation>,
}

/// The properties of every model.
pub static PROPERTIES: [Property; 5] = [
    Property { name: "no handler panics", is_eventual: false, judge: no_handler_panics },
    Property {
        name: "an answer reflects all that its client has seen",
        is_eventual: false,
        judge: answers_are_consistent,
    },
    Property {
        name: "replicas apply each update once, in causal order",
        is_eventual: false,
        judge: values_are_in_causal_order,
    },
    Property {
        name: "every request is eventually answered",
        is_eventual: true,
        judge: requests_are_answered,
    },
    Property {
        name: "all replicas eventually apply all updates, and gossip ends",
        is_eventual: true,
        judge: replicas_converge,
    },
];

/// Returns [`PROPERTIES`] in stateright's form, which needs a plain function for each.
pub(crate) fn for_stateright() -> Vec<stateright::Property<ClusterModel>> {
    fn always<const INDEX: usize>() -> stateright::Property<ClusterModel> {
        stateright::Property::always(PROPERTIES[INDEX].name, |model, state| {
            (PROPERTIES[INDEX].judge)(model, state).is_ok()
        })
    }

    let all: [_; PROPERTIES.len()] =
        [always::<0>(), always::<1>(), always::<2>(), always::<3>(), always::<4>()];
    all.into()
}

fn no_handler_panics(_: &ClusterModel, state: &State) -> Result<(), Violation> {
    match &state.history.panic {
        Some(message) => {
            Err(Violation { breaks: &PROMISES, reason: format!("the last step panics: {message}") })
        }
        None => Ok(()),
    }
}

fn answers_are_consistent(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    for Read { client, seen, answer } in Causality::new(model, state).reads {
        if let Some(missing) = seen.iter().find(|update| !answer.contains(update)) {
            return Err(Violation {
                breaks: &[CONSISTENCY],
                reason: format!("{client:?} knows of update {missing}, but then reads {answer:?}"),
            });
        }
    }
    Ok(())
}

fn values_are_in_causal_order(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    let causality = Causality::new(model, state);

    for (id, replica) in replicas(state) {
        let Transcript(applied) = replica.value();
        for (place, update) in applied.iter().enumerate() {
            let earlier = &applied[..place];
            if earlier.contains(update) {
                return Err(Violation {
                    breaks: &[CONVERGENCE],
                    reason: format!("{id:?} has applied update {update} twice"),
                });
            }

            let Some(causes) = causality.causes.get(update) else {
                return Err(Violation {
                    breaks: &[CONVERGENCE],
                    reason: format!("{id:?} has applied update {update}, which nobody has written"),
                });
            };
            if let Some(cause) = causes.iter().find(|cause| !earlier.contains(cause)) {
                return Err(Violation {
                    breaks: &[CONVERGENCE],
                    reason: format!(
                        "{id:?} has applied update {update} before its cause, update {cause}"
                    ),
                });
            }
        }
    }
    Ok(())
}

/// Without this property, a replica could keep the first guarantee by never answering.
fn requests_are_answered(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    if !is_quiet(state) || waiting_client(model, state).is_none() {
        return Ok(());
    }

    let FairRun { end, .. } = FairRun::new(model, state);
    no_handler_panics(model, &end)?;
    match waiting_client(model, &end) {
        Some(client) => {
            Err(Violation { breaks: &[CONSISTENCY], reason: format!("{client:?} waits forever") })
        }
        None => Ok(()),
    }
}

fn replicas_converge(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    if !is_quiet(state) {
        return Ok(());
    }

    let FairRun { end, is_endless, .. } = FairRun::new(model, state);
    no_handler_panics(model, &end)?;

    // The search itself judges the order in all states within its bounds, and finds shorter runs. But the
    // continuation can use further retries and links.
    if model.cluster.retries > 0 || model.cluster.has(Feature::OneWayLinks) {
        values_are_in_causal_order(model, &end)?;
    }

    // A client that waits forever violates another property, and may not have sent all of its updates.
    let clients_are_done = waiting_client(model, &end).is_none();
    let updates: BTreeSet<u8> = if clients_are_done {
        Causality::new(model, &end).causes.into_keys().collect()
    } else {
        replicas(&end).flat_map(|(_, replica)| replica.value().0.clone()).collect()
    };
    for (id, replica) in replicas(&end) {
        if let Some(missing) = updates.iter().find(|update| !replica.value().0.contains(update)) {
            return Err(Violation {
                breaks: &[CONVERGENCE],
                reason: format!("{id:?} never applies update {missing}"),
            });
        }
    }

    if is_endless && clients_are_done {
        return Err(Violation {
            breaks: &[QUIESCENCE],
            reason: "the replicas have all updates, but never stop gossiping".into(),
        });
    }
    match replicas(&end).find(|(_, replica)| replica.log_len() > 0) {
        Some((id, _)) => Err(Violation {
            breaks: &[QUIESCENCE],
            reason: format!("the log of {id:?} never becomes empty"),
        }),
        None => Ok(()),
    }
}

/// Returns the durable state of each replica.
pub(crate) fn replicas(state: &State) -> impl Iterator<Item = (ReplicaId, &Replica<Transcript>)> {
    (0..).map(ReplicaId).zip(state.actor_states.iter().filter_map(|actor| actor.replica()))
}

/// Returns a client that has not finished its script.
fn waiting_client(model: &ClusterModel, state: &State) -> Option<ClientId> {
    for (actor, local) in model.system.actors.iter().zip(&state.actor_states) {
        let (Role::Client { front_end, script, .. }, ActorState::Client(client)) =
            (&actor.role, &**local)
        else {
            continue;
        };

        let reads = script
            .iter()
            .filter(|line| matches!(line, Line::Send { request: Request::Query(()), .. }));
        let is_done = client.next_line == script.len()
            && client.answers.len() >= reads.count()
            && client.front_end.outbox.is_empty()
            && client.front_end.in_flight.is_empty();
        if !is_done {
            return Some(front_end.id);
        }
    }
    None
}

/// The happened-before relation of a run. A client has *seen* an update if it has written or read it, or has
/// had a message from a client that had seen it.
#[derive(Default)]
struct Causality<'a> {
    /// For each update of the scripts, those that its client had seen before.
    causes: BTreeMap<u8, Vec<u8>>,
    /// The queries that have their answers.
    reads: Vec<Read<'a>>,
}

struct Read<'a> {
    client: ClientId,
    seen: Vec<u8>,
    answer: &'a [u8],
}

impl<'a> Causality<'a> {
    fn new(model: &ClusterModel, state: &'a State) -> Self {
        let mut causality = Self::default();
        let mut told = BTreeMap::<ClientId, Vec<u8>>::new();

        for (actor, local) in model.system.actors.iter().zip(&state.actor_states) {
            let Role::Client { front_end, script, .. } = &actor.role else { continue };
            let client = front_end.id;
            let mut answers = local.answers().iter();
            let mut seen = Vec::new();
            let mut heard = Vec::new();

            for line in script {
                let Line::Send { request, .. } = line else {
                    heard.clone_from(told.get(&client).expect("an earlier client tells this one"));
                    seen.extend(&heard);
                    continue;
                };
                match request {
                    Request::Update(update) => {
                        causality.causes.insert(*update, seen.clone());
                        seen.push(*update);
                    }
                    Request::Independent(update) => {
                        // The client's own requests can all still be open.
                        causality.causes.insert(*update, heard.clone());
                        seen.push(*update);
                    }
                    Request::Query(()) => {
                        let Some(answer) = answers.next() else { continue };
                        causality.reads.push(Read { client, seen: seen.clone(), answer });
                        seen.extend(answer);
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
