//! The types of `chinwag-proto` for erased data. All other modules use these, and so are compiled once for
//! all services. `chinwag_reflect::erased` explains how this works.

use chinwag_proto::{
    Datum,
    encoding::{self, DataError},
};
pub use chinwag_reflect::erased::{
    ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, ServiceTable,
};

/// A replica as it was at one timestamp, for an audit.
pub type Capture = chinwag_proto::Capture<ErasedService>;
/// A change of the durable state.
pub type Change = chinwag_proto::Change<ErasedService>;
/// The results of one step.
pub type Effects = chinwag_proto::Effects<ErasedService>;
/// Something that a step reports.
pub type Event = chinwag_proto::Event<ErasedService>;
/// The recent updates, for subscribers.
pub type Feed = chinwag_proto::Feed<ErasedService>;
/// The state of a front end.
pub type FrontEndState = chinwag_proto::FrontEndState<ErasedService>;
/// A gossip message.
pub type Gossip = chinwag_proto::Gossip<ErasedService>;
/// The input of one step.
pub type Input = chinwag_proto::Input<ErasedService>;
/// A record of the update log.
pub type LogRecord = chinwag_proto::LogRecord<ErasedService>;
/// The state of a replica manager.
pub type ManagerState = chinwag_proto::ManagerState<ErasedService>;
/// A message of the protocol.
pub type Message = chinwag_proto::Message<ErasedService>;
/// A record that a replica has applied or skipped.
pub type ProcessedRecord = chinwag_proto::ProcessedRecord<ErasedService>;
/// A proposal of the sequencer.
pub type Proposal = chinwag_proto::Proposal<ErasedService>;
/// The reply of a member to a reader.
pub type ReaderReply = chinwag_proto::ReaderReply<ErasedService>;
/// The records that a member keeps for its readers.
pub type RecentRecords = chinwag_proto::RecentRecords<ErasedService>;
/// The durable state of a replica manager.
pub type Replica = chinwag_proto::Replica<ErasedService>;
/// A request of the program that uses a client.
pub type Request = chinwag_proto::Request<ErasedService>;
/// A message about the order of updates.
pub type Sequencing = chinwag_proto::Sequencing<ErasedService>;
/// An update request.
pub type Update = chinwag_proto::Update<ErasedService>;

/// Returns a replica without updates, whose timestamps have this number of entries.
pub fn empty_replica(service: &'static ServiceTable, entries: usize) -> Replica {
    service.scope(|| Replica::empty(entries))
}

/// Returns the reason for the client, if a decided operation means that its update has no effect.
pub fn reason_to_decline(decided: &ErasedOp) -> Option<String> {
    decided.service().scope(|| chinwag_proto::reason_to_decline::<ErasedService>(decided))
}

/// Checks that a client may send an operation. The error is a message for its user.
pub fn validate(op: &ErasedOp) -> Result<(), String> {
    op.service().scope(|| chinwag_proto::validate::<ErasedService>(op))
}

/// Checks that replicas can read an operation or a query, and that it arrives unchanged.
pub fn check_request(
    service: &'static ServiceTable,
    request: &impl Datum,
) -> Result<(), DataError> {
    service.scope(|| encoding::check_request::<ErasedService, _>(request))
}
