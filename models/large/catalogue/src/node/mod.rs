//! The nodes of a model: the protocol's own nodes, with a script for the client and ghost state for the
//! checker.
//!
//! *Ghost state* is information that only the properties read, such as the updates that a client has seen.
//! Its fields are marked with "Ghost:". It is part of the state that the model checker enumerates, so we keep
//! it as small as possible.
//!
//! A *step* handles one input atomically. By convention, `local` is the state of a node before a step and
//! `next` is its state afterwards. A *step property* checks one step alone, and a node remembers a failure as
//! a bit from [`violation`].
//!
//! The model checker first explores all interleavings with faults. To check liveness, it then continues with
//! a *fair continuation*, which injects no further faults and delivers every message.
//!
//! # Files
//!
//! - `replica.rs` and `client.rs`: the two kinds of nodes.
//! - `replica_step.rs`, `client_step.rs`, `consensus_step.rs` and `reconfiguration_step.rs`: the step
//!   properties. `trials/` tries further inputs after a step, and `panics.rs` turns a panic into a violation.
//! - `life_cycle.rs`: the events that the environment causes at a replica.
//! - Stand-ins for the runtime: `handshake.rs` (restarts), `reconfiguration.rs`, `absences.rs` (log trimming
//!   and snapshots), `read_replica.rs`, `feed.rs` (subscriptions), `clock.rs` (leases and expiry) and
//!   `checked.rs` (writes that must not miss a value).

mod absences;
mod checked;
mod client;
mod client_step;
mod clock;
pub(crate) mod consensus_step;
mod feed;
mod handshake;
mod life_cycle;
pub(crate) mod panics;
mod read_replica;
mod reconfiguration;
mod reconfiguration_step;
mod replica;
mod replica_step;
mod trials;

pub use checked::{CheckedCall, Header};
pub(crate) use client::tag;
pub use client::{
    ClientAction, ClientEvent, Dependencies, ModelClient, ModelClientState, ObservedAnswer,
};
pub use clock::{Clock, ClockState, READINGS, Reading};
pub use feed::FeedState;
pub use handshake::HandshakeState;
pub use life_cycle::{LifeStage, MembershipEvent, PermanentFault, describe_membership_message};
pub use panics::is_panic_caught;
pub use read_replica::ReadReplicaState;
pub use reconfiguration::{ChangeRole, ChangeState, Goal};
pub use replica::{ModelReplica, ModelReplicaState, UNLIMITED};

use crate::application::Application;
use chinwag_proto::{Destination, Message, node::Input};

/// A node of a model.
#[derive(Clone, Debug)]
pub enum Node {
    /// A replica.
    Replica(ModelReplica),
    /// A client with its front end.
    Client(ModelClient),
}

/// The state of a node.
#[expect(clippy::large_enum_variant, reason = "one value a node: a box would only add a step")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// The state of a replica.
    Replica(ModelReplicaState),
    /// The state of a client.
    Client(ModelClientState),
}

impl Node {
    /// Returns the initial state of the node and the messages that it sends at the start.
    pub fn start(&self) -> (NodeState, Vec<Outgoing>) {
        match self {
            Node::Replica(replica) => (NodeState::Replica(replica.start()), Vec::new()),
            Node::Client(client) => {
                let (mut local, mut sends) = client.start();
                client.attach_headers(&mut local, &mut sends);
                (NodeState::Client(local), sends)
            }
        }
    }

    /// Handles one input atomically, and returns the next state and the messages to send.
    pub fn step(&self, local: &NodeState, input: Input<Application>) -> (NodeState, Vec<Outgoing>) {
        match (self, local) {
            (Node::Replica(replica), NodeState::Replica(local)) => {
                let (next, sends) = replica.step_with_headers(local, input);
                (NodeState::Replica(next), sends)
            }
            (Node::Client(client), NodeState::Client(local)) => {
                let (next, sends) = client.step_with_headers(local, input);
                (NodeState::Client(next), sends)
            }
            _ => unreachable!("a replica has a replica's state, and a client has a client's"),
        }
    }
}

/// A message that a node sends, with its destination.
pub type Outgoing = (Destination, Message<Application>);

/// The result of one rule for a step: whether it holds, its bit of [`violation`], and the mistake of a
/// replica that breaks it. The mistake continues a sentence that begins with the replica's name.
type Rule = (bool, u64, &'static str);

/// The violations that are visible only in the step that causes them, as bits of a node's `violations`. The
/// files that set a bit define its terms, and `properties/` turns it into a named property.
pub mod violation {
    /// The timestamp of a reply does not cover a record that the replica holds for that update.
    pub const REPLY: u64 = 1;
    /// A timestamp of a node went down.
    pub const MONOTONE: u64 = 1 << 1;
    /// A replica sent a message that refers to records which were not durable yet.
    pub const DURABLE: u64 = 1 << 2;
    /// A record was journalled twice.
    pub const JOURNALLED_TWICE: u64 = 1 << 3;
    /// A replica logged a duplicate of an update whose identifier it had already forgotten.
    pub const LATE_DUPLICATE: u64 = 1 << 4;
    /// A replica did not answer a request that it could answer alone.
    pub const AVAILABLE: u64 = 1 << 5;
    /// A client did not read its own write.
    pub const OWN_WRITES: u64 = 1 << 6;
    /// An answer lacks an update that an earlier answer to the same client contained.
    pub const MONOTONIC_READS: u64 = 1 << 7;
    /// A client did not see an update that another client had mentioned.
    pub const CLIENT_MESSAGE: u64 = 1 << 8;
    /// The timestamp of an answer does not cover the dependencies of the query.
    pub const FRESH: u64 = 1 << 9;
    /// A read replica accepted an update.
    pub const READ_ONLY: u64 = 1 << 10;
    /// An update does not acknowledge exactly the finished requests.
    pub const ACKNOWLEDGED: u64 = 1 << 11;
    /// A request changed while it was in progress, or took the number of another one.
    pub const SAME_REQUEST: u64 = 1 << 12;
    /// A client did not retry a request, or sent it to the wrong replica.
    pub const RETRIED: u64 = 1 << 13;
    /// A reply was reported to the application more than once, or not at all.
    pub const REPORTED: u64 = 1 << 14;
    /// A request was held back without need, or overtook one that it must follow.
    pub const NEEDLESS_WAIT: u64 = 1 << 15;
    /// A session does not cover exactly the replies that its client got.
    pub const SESSION_TS: u64 = 1 << 16;
    /// A node has more requests in progress than its limits allow.
    pub const LIMIT: u64 = 1 << 17;
    /// A timer that is needed does not run, or one runs that nobody needs.
    pub const TIMERS: u64 = 1 << 18;
    /// Gossip did not carry exactly the records that its receiver may lack.
    pub const GOSSIP: u64 = 1 << 19;
    /// The fragments of a gossip message do not add up to that message.
    pub const FRAGMENTS: u64 = 1 << 20;
    /// A replica ignored records or acknowledgements in gossip that it should have accepted.
    pub const GOSSIP_ACCEPTED: u64 = 1 << 21;
    /// Lost state was not reported.
    pub const LOSS: u64 = 1 << 22;
    /// A missing update was not requested, or not sent after a request.
    pub const PULL: u64 = 1 << 23;
    /// A full batch was not sent to every partner.
    pub const BATCH: u64 = 1 << 24;
    /// A record stayed in a log although everyone was known to hold it.
    pub const COLLECTED: u64 = 1 << 25;
    /// The fields of a replica's state contradict each other.
    pub const MALFORMED: u64 = 1 << 26;
    /// A request got the wrong reply, or none.
    pub const REPLIED: u64 = 1 << 27;
    /// A replica waits for consensus without a running timer.
    pub const CONSENSUS_TIMER: u64 = 1 << 28;
    /// The decision or position in a reply differs from that in the record of the ordered update.
    pub const OUTCOME: u64 = 1 << 29;
    /// A reply reports an ordered update that is not chosen yet.
    pub const UNCHOSEN: u64 = 1 << 30;
    /// An acceptor broke a promise, or reported one that it had not made.
    pub const PROMISE: u64 = 1 << 31;
    /// A leader miscounted its votes, or an ordered update entered a log without a quorum.
    pub const QUORUM: u64 = 1 << 32;
    /// A replica led without a quorum, or made a proposal that it must not make.
    pub const PROPOSAL: u64 = 1 << 33;
    /// A leader miscounted the barriers, or did not wait for them.
    pub const BARRIER: u64 = 1 << 34;
    /// The reply to an immediate update left before all acceptors had the update.
    pub const EVERYWHERE: u64 = 1 << 35;
    /// A replica omitted a consensus step that was due.
    pub const PROGRESS: u64 = 1 << 36;
    /// A reply left before enough replicas had its update.
    pub const REPLICATED: u64 = 1 << 37;
    /// A starting replica served too early or too late.
    pub const STARTING: u64 = 1 << 38;
    /// A replica misjudged the answer of a peer after its start.
    pub const STATE_LOST: u64 = 1 << 39;
    /// A handler panicked.
    pub const PANIC: u64 = 1 << 40;
    /// A replica failed to trim its log or to install a usable snapshot, or a snapshot changed its identity.
    pub const SNAPSHOT: u64 = 1 << 41;
    /// A replica accepted a configuration that cannot follow its own.
    pub const CONFIGURATION: u64 = 1 << 42;
    /// An invalid reconfiguration command would have an effect, or a pending command would be displaced.
    pub const COMMAND: u64 = 1 << 43;
    /// A member cached the wrong records for read replicas, or made one fetch a snapshot needlessly.
    pub const READ_REPLICA: u64 = 1 << 44;
    /// The store differs from `ReferenceStore`, its sequential reference implementation.
    pub const STORE: u64 = 1 << 45;
    /// A leader omitted a tick (the ordered update that ends expired leases), or made a client wait for two
    /// ticks in a row.
    pub const STOPWATCH: u64 = 1 << 46;
    /// A removed member, another epoch or a lost update had an effect.
    pub const EPOCH: u64 = 1 << 47;
    /// A replica forgot an identifier too early, or took an update of the wrong period.
    pub const PERIOD: u64 = 1 << 48;
    /// A restore lost an update of its backup, or reused a sequence number.
    pub const RESTORE: u64 = 1 << 49;
}
