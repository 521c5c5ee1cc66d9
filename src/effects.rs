//! Effects of a handler: changes to store, messages to send, timers and events.
//!
//! Handlers do no I/O. They describe it in [`Effects`], which a server carries out and a model simulates.

use super::{Message, Refusal};
use crate::{
    causal::{ClientId, ProcessedRecord, ReplicaId, RequestId, Timestamp},
    node::Change,
    service::{Hashable, Service, ServicePanic, Unanswered},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The receiver of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Destination {
    /// One replica.
    Replica(ReplicaId),
    /// Any replica. The model checker tries all of them, and a deployed client selects the fastest one.
    AnyReplica,
    /// Any member of the cluster. This excludes read replicas, which accept no updates.
    AnyMember,
    /// One client.
    FrontEnd(ClientId),
}

/// The sender of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Sender {
    /// A replica.
    Replica(ReplicaId),
    /// A client.
    FrontEnd(ClientId),
}

/// A timer of a node. The protocol knows no durations, so the runtime sets them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Timer {
    /// Time to send gossip to a peer, if there are records or an acknowledgement to send.
    Gossip {
        /// The peer.
        to: ReplicaId,
    },
    /// Time to retransmit consensus messages, or to replace an unresponsive leader. The runtime uses
    /// different durations on different replicas, so that they do not all try to lead at the same time.
    Order,
    /// The reply to a request is overdue.
    Retry {
        /// The request's number.
        number: u64,
    },
}

/// Prints `gossip to rm1`, `consensus` or `retry #3`.
impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gossip { to } => write!(f, "gossip to {to:?}"),
            Self::Order => f.write_str("consensus"),
            Self::Retry { number } => write!(f, "retry #{number}"),
        }
    }
}

/// Information for the program that uses a client, or for the operator of a replica.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Event<S: Service> {
    /// At least one replica has recorded an update.
    Acknowledged {
        /// The update.
        id: RequestId,
        /// The timestamp that the replica gave the update.
        ts: Timestamp,
        /// For an ordered update, the operation that consensus has chosen: see [`Service::decide`].
        decided: Option<S::Op>,
    },
    /// A query is answered.
    Answered {
        /// The query.
        id: RequestId,
        /// The answer.
        answer: S::Answer,
        /// The timestamp of the answer.
        ts: Timestamp,
    },
    /// A message from another client has arrived.
    Told {
        /// The content of the message.
        body: Vec<u8>,
    },
    /// A peer or a client has seen updates that this replica once accepted but no longer has. The replica has
    /// lost data, and must not continue under its old identity.
    StateLost {
        /// How many updates this replica has accepted, according to the peer or client.
        known: u64,
        /// How many updates this replica remembers having accepted.
        remembered: u64,
    },
    /// A method of the service has panicked, and the replica continues.
    Panicked(ServicePanic),
    /// The service has refused a query. The runtime can add the reason to the refusal.
    QueryRefused {
        /// The query.
        id: RequestId,
        /// The reason, for the client.
        reason: String,
    },
}

/// The effects of a handler.
///
/// The runtime must follow one law: **everything in `journal` is durable before any message in `sends`
/// leaves.** A replica can then never forget anything that it has told others.
#[derive(Debug, PartialEq)]
#[derive_where(Default)]
pub struct Effects<S: Service> {
    /// Changes to the replica's durable state, in order.
    pub journal: Vec<Change<S>>,
    /// The records that these changes applied or recognized as duplicates, in the order in which the value
    /// reflects them.
    pub processed: Vec<ProcessedRecord<S>>,
    /// Messages to send once the journal is durable.
    pub sends: Vec<(Destination, Message<S>)>,
    /// Timers to start. A running timer is restarted.
    pub start_timers: Vec<Timer>,
    /// Timers to stop.
    pub cancel_timers: Vec<Timer>,
    /// Information for the program or the operator.
    pub events: Vec<Event<S>>,
}

impl<S: Service> Effects<S> {
    /// Checks that the service has not panicked. A model checker calls this after each step, because a
    /// handler only refuses the request.
    ///
    /// # Panics
    ///
    /// If the events contain [`Event::Panicked`].
    pub fn assert_no_panic(&self) {
        for event in &self.events {
            if let Event::Panicked(panic) = event {
                panic!("{panic}");
            }
        }
    }

    /// Adds the effects of a later step.
    pub fn append(&mut self, later: Self) {
        self.journal.extend(later.journal);
        self.processed.extend(later.processed);
        self.sends.extend(later.sends);
        self.start_timers.extend(later.start_timers);
        self.cancel_timers.extend(later.cancel_timers);
        self.events.extend(later.events);
    }

    pub(super) fn send_to_front_end(&mut self, id: RequestId, message: Message<S>) {
        self.sends.push((Destination::FrontEnd(id.client), message));
    }

    /// Replies to a causal update with its timestamp.
    pub(super) fn reply_to_update(&mut self, id: RequestId, ts: Timestamp) {
        self.send_to_front_end(id, Message::UpdateReply { id, ts, decided: None });
    }

    /// Refuses a query that the service failed to answer, and reports the panic if there was one.
    pub(super) fn fail_query(&mut self, id: RequestId, failure: Unanswered) {
        match failure {
            Unanswered::Panicked(panic) => {
                self.events.push(Event::Panicked(panic));
                self.refuse(id, Refusal::ServiceFailed);
            }
            Unanswered::Unreadable => self.refuse(id, Refusal::Damaged),
            Unanswered::Refused(reason) => {
                self.events.push(Event::QueryRefused { id, reason });
                self.refuse(id, Refusal::Invalid);
            }
        }
    }

    /// Returns the size of the answer in the last message, in bytes, or zero for any other message.
    pub(super) fn last_answer_bytes(&self) -> usize {
        let Some((_, Message::QueryReply { answer, .. })) = self.sends.last() else { return 0 };
        // An answer that cannot be encoded is not sent.
        crate::storage::encoding::size::<S, _>(answer).unwrap_or(0)
    }

    pub(super) fn refuse(&mut self, id: RequestId, reason: Refusal) {
        self.send_to_front_end(id, Message::Refused { id, reason });
    }
}
