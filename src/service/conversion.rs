//! Converts messages from the types of one service to those of another. `node/durable_state/conversion.rs`
//! converts the state of a replica.
//!
//! For example, a replica uses this to serve a client that still runs an earlier version of the service.

use crate::{
    Gossip, Message,
    causal::{LogRecord, Update},
    membership::ReadReplicaReply,
    ordered::{ConsensusMessage, Proposal},
    service::Service,
};
use std::sync::Arc;

type Records<S> = Vec<Arc<LogRecord<S>>>;

/// Converts the parts of a message that contain data of the service `A`, and copies all other fields. A
/// conversion always visits the parts in the same order, and stops at the first error `E`.
#[expect(clippy::type_complexity, reason = "an alias would hide the signatures")]
pub struct Converter<A: Service, B: Service, Context, E> {
    /// The first argument of each function.
    pub context: Context,
    /// Converts an operation that is not in a record.
    pub op: fn(&mut Context, &A::Op) -> Result<B::Op, E>,
    /// Converts a query.
    pub query: fn(&mut Context, &A::Query) -> Result<B::Query, E>,
    /// Converts an answer.
    pub answer: fn(&mut Context, &A::Answer) -> Result<B::Answer, E>,
    /// Converts the records of gossip or of a proposal.
    pub records: fn(&mut Context, &[Arc<LogRecord<A>>]) -> Result<Records<B>, E>,
}

impl<A: Service, B: Service, Context, E> Converter<A, B, Context, E> {
    /// Converts a message.
    pub fn message(&mut self, message: &Message<A>) -> Result<Message<B>, E> {
        Ok(match message {
            Message::Update(update) => Message::Update(self.update(update)?),
            Message::UpdateReply { id, ts, decided } => {
                let decided = decided.as_ref().map(|op| (self.op)(&mut self.context, op));
                Message::UpdateReply { id: *id, ts: ts.clone(), decided: decided.transpose()? }
            }
            Message::Query { id, prev, query } => {
                let query = (self.query)(&mut self.context, query)?;
                Message::Query { id: *id, prev: prev.clone(), query }
            }
            Message::QueryReply { id, ts, answer } => {
                let answer = (self.answer)(&mut self.context, answer)?;
                Message::QueryReply { id: *id, ts: ts.clone(), answer }
            }
            Message::Refused { id, reason } => Message::Refused { id: *id, reason: *reason },
            Message::Gossip(gossip) => Message::Gossip(self.gossip(gossip)?),
            Message::Pull { replica_ts } => Message::Pull { replica_ts: replica_ts.clone() },
            Message::Consensus(message) => Message::Consensus(self.consensus(message)?),
            Message::Tell { ts, body } => Message::Tell { ts: ts.clone(), body: body.clone() },
        })
    }

    /// Converts the reply to the poll of a read replica.
    pub fn read_replica_reply(
        &mut self,
        reply: &ReadReplicaReply<A>,
    ) -> Result<ReadReplicaReply<B>, E> {
        match reply {
            ReadReplicaReply::Records(gossip) => self.gossip(gossip).map(ReadReplicaReply::Records),
            ReadReplicaReply::TooOld => Ok(ReadReplicaReply::TooOld),
        }
    }

    fn update(&mut self, update: &Update<A>) -> Result<Update<B>, E> {
        Ok(update.with_op((self.op)(&mut self.context, &update.op)?))
    }

    fn gossip(&mut self, gossip: &Gossip<A>) -> Result<Gossip<B>, E> {
        let Gossip { complete, asks, .. } = *gossip;
        let (ts, table) = (gossip.ts.clone(), gossip.table.clone());
        let log = (self.records)(&mut self.context, &gossip.log)?;
        Ok(Gossip { log, ts, complete, asks, table, configuration: gossip.configuration.clone() })
    }

    fn consensus(&mut self, message: &ConsensusMessage<A>) -> Result<ConsensusMessage<B>, E> {
        use ConsensusMessage::*;
        Ok(match *message {
            Forward(ref update) => Forward(self.update(update)?),
            NewView { view } => NewView { view },
            Joined { view, ref accepted } => {
                let accepted = accepted.as_ref().map(|last| self.proposal(last)).transpose()?;
                Joined { view, accepted }
            }
            Propose(ref proposal) => Propose(self.proposal(proposal)?),
            Accepted { ballot } => Accepted { ballot },
            Chosen { ballot } => Chosen { ballot },
            RaiseBarrier { position } => RaiseBarrier { position },
            BarrierRaised { position, ref replica_ts, epoch } => {
                BarrierRaised { position, replica_ts: replica_ts.clone(), epoch }
            }
            Command(ref command) => Command(command.clone()),
        })
    }

    fn proposal(&mut self, proposal: &Proposal<A>) -> Result<Arc<Proposal<B>>, E> {
        let records = (self.records)(&mut self.context, &proposal.records)?;
        Ok(Arc::new(Proposal {
            ballot: proposal.ballot,
            records,
            configuration: proposal.configuration.clone(),
        }))
    }
}
