//! Aliases for the generic types of `chinwag-proto`, applied to a type-erased service. The other modules use
//! these aliases, so they are compiled only once and not once per service. `chinwag_service::dynamic::erased`
//! explains how the erasure works.

use chinwag_proto::{
    service::Datum,
    storage::encoding::{self, DataError},
};
pub use chinwag_service::dynamic::erased::{
    ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, ServiceVTable,
};

/// A replica's value as it was at one timestamp, kept so that an audit can compare it with other replicas'.
pub type Capture = chinwag_proto::node::Capture<ErasedService>;
/// A change of the durable state.
pub type Change = chinwag_proto::node::Change<ErasedService>;
/// The results of one *step*, which is one call of a protocol handler.
pub type Effects = chinwag_proto::Effects<ErasedService>;
/// Something that a step reports.
pub type Event = chinwag_proto::Event<ErasedService>;
/// The recent updates, for subscribers.
pub type Feed = chinwag_proto::node::Feed<ErasedService>;
/// The protocol state of a client.
pub type FrontEndState = chinwag_proto::causal::FrontEndState<ErasedService>;
/// A gossip message.
pub type Gossip = chinwag_proto::Gossip<ErasedService>;
/// The input of one step.
pub type Input = chinwag_proto::node::Input<ErasedService>;
/// A record of the update log.
pub type LogRecord = chinwag_proto::causal::LogRecord<ErasedService>;
/// The whole protocol state of a replica, both durable and volatile.
pub type ReplicaState = chinwag_proto::node::ReplicaState<ErasedService>;
/// A message of the protocol.
pub type Message = chinwag_proto::Message<ErasedService>;
/// A record that a replica has applied or skipped.
pub type ProcessedRecord = chinwag_proto::causal::ProcessedRecord<ErasedService>;
/// A leader's proposal in a consensus round.
pub type Proposal = chinwag_proto::ordered::Proposal<ErasedService>;
/// A member's reply to the poll of a read replica.
pub type ReadReplicaReply = chinwag_proto::membership::ReadReplicaReply<ErasedService>;
/// The recent records that a member keeps for its read replicas.
pub type RecentRecords = chinwag_proto::membership::RecentRecords<ErasedService>;
/// The part of a replica's state that survives a crash.
pub type DurableState = chinwag_proto::node::DurableState<ErasedService>;
/// A request of the program that uses a client.
pub type Request = chinwag_proto::service::Request<ErasedService>;
/// A message of the consensus protocol.
pub type ConsensusMessage = chinwag_proto::ordered::ConsensusMessage<ErasedService>;
/// An update request.
pub type Update = chinwag_proto::causal::Update<ErasedService>;

/// Returns a replica without updates, whose timestamps have this number of entries.
pub fn empty_replica(service: &'static ServiceVTable, entries: usize) -> DurableState {
    service.scope(|| DurableState::empty(entries))
}

/// Returns the explanation for the client if the leader has *declined* an ordered update, that is, has
/// replaced its operation instead of carrying it out. `decided` is the operation that the leader has chosen.
pub fn reason_to_decline(decided: &ErasedOp) -> Option<String> {
    decided.service().scope(|| chinwag_proto::service::reason_to_decline::<ErasedService>(decided))
}

/// Checks that a client may send an operation. The error is a message for its user.
pub fn validate(op: &ErasedOp) -> Result<(), String> {
    op.service().scope(|| chinwag_proto::service::validate::<ErasedService>(op))
}

/// Checks that replicas can read an operation or a query, and that it arrives unchanged.
pub fn check_request(
    service: &'static ServiceVTable,
    request: &impl Datum,
) -> Result<(), DataError> {
    service.scope(|| encoding::check_request::<ErasedService, _>(request))
}
