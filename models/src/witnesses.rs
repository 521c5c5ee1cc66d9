//! The hard situations that the models must reach.
//!
//! A property can hold vacuously, because the model's bounds exclude the case that would break it. So each
//! model has a *witness*: a `sometimes` property, for which stateright must find an example.

use crate::{
    Checked, Transcript,
    model::{ClusterModel, Packet, State, in_flight, replicas},
};
use chinwag_proto::{
    Message,
    actor::ActorState,
    causal::{ClientId, LogRecord, ReplicaId, RequestId},
    node::DurableState,
};
use derive_where::derive_where;

/// A situation that occurs in some state of a model.
#[derive_where(Clone, Copy, Debug)]
pub struct Witness<S: Checked = Transcript> {
    /// The situation in words.
    pub name: &'static str,
    /// Returns whether a state shows the situation.
    pub occurs: fn(&ClusterModel<S>, &State<S>) -> bool,
}

/// The witness of a cluster from the command line, whose purpose we do not know.
pub const SERVED_REQUEST: Witness = Witness {
    name: "a replica applies an update, or a client gets an answer",
    occurs: |_, state| {
        replicas(state).any(|(_, replica)| !replica.value().0.is_empty())
            || state.actor_states.iter().any(|actor| !actor.answers().is_empty())
    },
};

/// Returns the situations that are hard for any service: a wait, two orders, and a duplicate.
pub(crate) fn of_service<S: Checked>() -> [Witness<S>; 3] {
    [
        Witness {
            name: "an update waits for its cause",
            occurs: |_, state| replicas(state).any(|(_, replica)| replica.pending_count() > 0),
        },
        Witness {
            name: "replicas apply concurrent updates in different orders",
            occurs: |_, state| any_two(state, |a, b| has_more(a, b) && has_more(b, a)),
        },
        Witness {
            name: "two replicas accept the same update",
            occurs: |_, state| {
                any_two(state, |a, b| {
                    let is_twin = |ours: &LogRecord<S>, theirs: &LogRecord<S>| {
                        ours.update.id == theirs.update.id && ours.origin != theirs.origin
                    };
                    a.log().any(|ours| b.log().any(|theirs| is_twin(&ours, &theirs)))
                })
            },
        },
    ]
}

/// Returns whether any two replicas of a state meet a condition.
fn any_two<S: Checked>(
    state: &State<S>,
    condition: impl Fn(&DurableState<S>, &DurableState<S>) -> bool,
) -> bool {
    replicas(state).any(|(_, a)| replicas(state).any(|(_, b)| condition(a, b)))
}

/// Returns whether a replica has applied an update that has not reached the other one.
fn has_more<S: Checked>(replica: &DurableState<S>, other: &DurableState<S>) -> bool {
    replica.executed().any(|(id, _)| other.causal.is_new(id))
}

// ---- hard cases for a consistent service ----

// ANCHOR: witness
pub(crate) const WAITING_QUERY: Witness = Witness {
    name: "a query reaches a replica that is behind its client",
    occurs: |_, state| waiting_queries(state).next().is_some(),
};
// ANCHOR_END: witness

pub(crate) const TWO_WAITING_QUERIES: Witness = Witness {
    name: "the queries of two clients wait at one replica",
    occurs: |_, state| waiting_queries(state).filter(|(at, _)| *at == ReplicaId(1)).count() == 2,
};

pub(crate) const REORDERED_REQUESTS: Witness = Witness {
    name: "the updates of one client overtake each other",
    occurs: |_, state| replicas(state).any(|(_, replica)| replica.value().0 == [2, 1]),
};

pub(crate) const TOLD_CLIENT_WAITS: Witness = Witness {
    name: "a client hears of an update before its replica does",
    occurs: |_, state| {
        waiting_queries(state).any(|(at, query)| at == ReplicaId(1) && query.client == ClientId(1))
    },
};

pub(crate) const STRANGERS_UPDATE: Witness = Witness {
    name: "a client carries a stranger's update to a third replica",
    occurs: |_, state| {
        waiting_queries(state).any(|(at, query)| at == ReplicaId(2) && query.client == ClientId(1))
    },
};

pub(crate) const READ_BESIDE_BLOCKED_RECORD: Witness = Witness {
    name: "a replica answers while its log is ahead of its value",
    occurs: |_, state| {
        state.network.iter_deliverable().any(|sent| {
            let Message::QueryReply { answer, .. } = &sent.msg.0 else { return false };
            let replica = state.actor_states[usize::from(sent.src)].replica();
            !answer.is_empty() && replica.is_some_and(|replica| replica.pending_count() > 0)
        })
    },
};

pub(crate) const LARGE_COUNT: Witness = Witness {
    name: "a query waits for an update whose number needs 33 bits",
    occurs: |_, state| {
        waiting_queries(state).next().is_some()
            && replicas(state).any(|(id, replica)| replica.count_of(id) > u32::MAX.into())
    },
};

pub(crate) const CRASH_WITH_WAITING_QUERY: Witness = Witness {
    name: "a replica crashes while a query waits there",
    occurs: |_, state| waiting_queries(state).any(|(at, _)| state.crashed[at.index()]),
};

pub(crate) const RETRY_OF_BLOCKED_UPDATE: Witness = Witness {
    name: "a client retries an update that is logged but not applied",
    occurs: |_, state| arriving_updates(state).any(|(replica, id)| replica.known(id).waiting),
};

pub(crate) const READ_ONLY_IS_BEHIND: Witness = Witness {
    name: "a read-only replica refuses an update, and holds a query back",
    occurs: |model, state| {
        let is_refusal = |sent: &Packet| matches!(sent.msg.0, Message::Refused { .. });
        in_flight(state).any(is_refusal)
            && waiting_queries(state).any(|(at, _)| model.cluster.read_only().any(|id| id == at))
    },
};

// ---- hard cases for convergence ----

pub(crate) const EFFECT_BEFORE_CAUSE: Witness = Witness {
    name: "an effect arrives before its cause",
    occurs: |_, state| replicas(state).any(|(_, replica)| replica.pending_count() > 0),
};

pub(crate) const GOSSIP_BEFORE_CAUSE: Witness = Witness {
    name: "gossip brings an effect without its cause",
    occurs: |_, state| {
        replicas(state).any(|(id, replica)| replica.pending().any(|record| record.origin != id))
    },
};

pub(crate) const OVERTAKEN_UPDATE: Witness = Witness {
    name: "a later update overtakes one that waits for its cause",
    occurs: |_, state| {
        replicas(state).any(|(_, replica)| {
            replica.pending().any(|record| record.key().seq < replica.value_ts().get(record.origin))
        })
    },
};

pub(crate) const DIFFERENT_ORDERS: Witness = Witness {
    name: "replicas apply concurrent updates in different orders",
    occurs: |_, state| {
        let has = |order: &[u8]| replicas(state).any(|(_, replica)| replica.value().0 == order);
        has(&[1, 2]) && has(&[2, 1])
    },
};

pub(crate) const TWO_RECORDS: Witness = Witness {
    name: "two replicas accept the same update",
    occurs: |_, state| {
        replicas(state)
            .any(|(_, replica)| replica.value_ts().weight() == 2 && replica.value().0 == [1])
    },
};

pub(crate) const LATE_DUPLICATE: Witness = Witness {
    name: "a duplicate arrives after its identifier was discarded",
    occurs: |_, state| {
        arriving_updates(state).any(|(replica, id)| {
            let known = replica.known(id);
            known.finished && !known.executed && replica.log_len() == 0
        })
    },
};

pub(crate) const FRAGMENT_BEYOND_GAP: Witness = Witness {
    name: "a fragment of gossip overtakes an earlier one",
    occurs: |_, state| {
        arriving(state).any(|(replica, message)| {
            let Message::Gossip(gossip) = message else { return false };
            gossip
                .log
                .first()
                .is_some_and(|first| first.key().seq > replica.count_of(first.origin) + 1)
        })
    },
};

pub(crate) const PARTLY_KNOWN_GOSSIP: Witness = Witness {
    name: "gossip brings known records together with new ones",
    occurs: |_, state| {
        arriving(state).any(|(replica, message)| {
            let Message::Gossip(gossip) = message else { return false };
            let new = gossip
                .log
                .iter()
                .filter(|record| record.key().seq > replica.count_of(record.origin));
            (1..gossip.log.len()).contains(&new.count())
        })
    },
};

pub(crate) const RELAYED_UPDATE: Witness = Witness {
    name: "an update travels through a third replica",
    occurs: |_, state| {
        state.network.iter_deliverable().any(|sent| {
            let Message::Gossip(gossip) = &sent.msg.0 else { return false };
            let ends = [sent.src, sent.dst].map(usize::from);
            gossip.log.iter().any(|record| !ends.contains(&record.origin.index()))
        })
    },
};

pub(crate) const CRASH_WITH_ONLY_COPY: Witness = Witness {
    name: "a replica crashes with the only copy of an update",
    occurs: |_, state| {
        state.crashed.contains(&true)
            && replicas(state)
                .all(|(id, replica)| state.crashed[id.index()] == (replica.log_len() > 0))
            && replicas(state).any(|(_, replica)| replica.replica_ts().weight() == 0)
    },
};

pub(crate) const BLOCKED_EVERYWHERE: Witness = Witness {
    name: "all replicas have an update that none can apply yet",
    occurs: |_, state| replicas(state).all(|(_, replica)| replica.pending_count() > 0),
};

/// Returns each waiting query, with the replica at which it waits.
fn waiting_queries(state: &State) -> impl Iterator<Item = (ReplicaId, RequestId)> {
    let waiting = state.actor_states.iter().filter_map(|actor| match &**actor {
        ActorState::Replica(replica) => Some(&replica.causal.waiting),
        ActorState::Client(_) => None,
    });
    (0..).zip(waiting).flat_map(|(at, queries)| queries.keys().map(move |id| (ReplicaId(at), *id)))
}

/// Returns each message that can reach a replica next, with that replica.
fn arriving(
    state: &State,
) -> impl Iterator<Item = (&DurableState<Transcript>, &Message<Transcript>)> {
    state.network.iter_deliverable().filter_map(|sent| {
        Some((state.actor_states[usize::from(sent.dst)].replica()?, &sent.msg.0))
    })
}

fn arriving_updates(state: &State) -> impl Iterator<Item = (&DurableState<Transcript>, RequestId)> {
    arriving(state).filter_map(|(replica, message)| match message {
        Message::Update(update) => Some((replica, update.id)),
        _ => None,
    })
}
