//! The nodes of a model: the protocol's own nodes, with a script for the client and ghost state for the
//! checker.
//!
//! Ghost state is information for properties that no handler reads, such as the updates that a client had
//! seen. It is part of the state that the checker enumerates, so it is as small as possible.

mod absences;
mod changes;
mod checked;
mod client;
mod client_step;
mod clock;
mod feed;
mod group_step;
mod handshake;
mod life_cycle;
pub(crate) mod panics;
mod reader;
mod replica;
mod replica_step;
mod trials;
pub(crate) mod vote_step;

pub use changes::{ChangeRole, ChangeState, Goal};
pub use checked::{CheckedCall, Header};
pub use client::{
    ClientAction, ClientEvent, ClientNode, ClientNodeState, Dependencies, ObservedAnswer,
};
pub use clock::{Clock, ClockState, READINGS, Reading};
pub use feed::FeedState;
pub use handshake::HandshakeState;
pub use life_cycle::{MemberState, MembershipEvent, Role, describe_membership_message};
pub use panics::is_panic_judged;
pub use reader::ReaderState;
pub use replica::{ReplicaNode, ReplicaNodeState, UNLIMITED};

use crate::application::Application;
use chinwag_proto::{Destination, Input, Message};

/// A node of a model.
#[derive(Clone, Debug)]
pub enum Node {
    /// A replica.
    Replica(ReplicaNode),
    /// A client with its front end.
    Client(ClientNode),
}

/// The state of a node.
#[expect(clippy::large_enum_variant, reason = "one value a node: a box would only add a step")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// The state of a replica.
    Replica(ReplicaNodeState),
    /// The state of a client.
    Client(ClientNodeState),
}

impl Node {
    /// The first state and messages.
    pub fn start(&self) -> (NodeState, Vec<Outgoing>) {
        match self {
            Node::Replica(manager) => (NodeState::Replica(manager.start()), Vec::new()),
            Node::Client(client) => {
                let (mut local, mut sends) = client.start();
                client.attach_headers(&mut local, &mut sends);
                (NodeState::Client(local), sends)
            }
        }
    }

    /// One atomic step.
    pub fn step(&self, local: &NodeState, input: Input<Application>) -> (NodeState, Vec<Outgoing>) {
        match (self, local) {
            (Node::Replica(manager), NodeState::Replica(local)) => {
                let (next, sends) = manager.step_with_headers(local, input);
                (NodeState::Replica(next), sends)
            }
            (Node::Client(client), NodeState::Client(local)) => {
                let (next, sends) = client.step_with_headers(local, input);
                (NodeState::Client(next), sends)
            }
            _ => unreachable!("a party's state has the party's kind"),
        }
    }
}

/// A message in a model.
pub type Outgoing = (Destination, Message<Application>);

/// Violations that are visible only in the step that causes them, as bits of `broken`.
pub mod violation {
    /// A reply to an update does not cover a record of it that the replier holds.
    pub const REPLY: u64 = 1;
    /// A timestamp of a node went down.
    pub const MONOTONE: u64 = 1 << 1;
    /// A message left that claims more than was durable.
    pub const DURABLE: u64 = 1 << 2;
    /// A record was journalled twice.
    pub const JOURNALLED_TWICE: u64 = 1 << 3;
    /// A record of a forgotten identifier came in.
    pub const LATE_DUPLICATE: u64 = 1 << 4;
    /// A replica did not answer a request that it could answer alone.
    pub const AVAILABLE: u64 = 1 << 5;
    /// A client did not read its own write.
    pub const OWN_WRITES: u64 = 1 << 6;
    /// A client saw less than it had seen.
    pub const MONOTONIC_READS: u64 = 1 << 7;
    /// A client did not see an update that another client had mentioned.
    pub const CLIENT_MESSAGE: u64 = 1 << 8;
    /// The timestamp of an answer does not cover the dependencies of the query.
    pub const FRESH: u64 = 1 << 9;
    /// A reader took an update.
    pub const READ_ONLY: u64 = 1 << 10;
    /// An update does not acknowledge exactly the finished requests.
    pub const ACKNOWLEDGED: u64 = 1 << 11;
    /// A request changed while it was in progress, or took the number of another one.
    pub const SAME_REQUEST: u64 = 1 << 12;
    /// A client did not repeat a request, or sent it to the wrong replica.
    pub const RETRIED: u64 = 1 << 13;
    /// A client was not told of a reply, or more than once.
    pub const REPORTED: u64 = 1 << 14;
    /// A request was held back without need, or overtook one that it must follow.
    pub const NEEDLESS_WAIT: u64 = 1 << 15;
    /// A session does not cover exactly the replies that its client got.
    pub const SESSION_TS: u64 = 1 << 16;
    /// More was kept or sent than the limits allow.
    pub const LIMIT: u64 = 1 << 17;
    /// A timer that is needed does not run, or one runs that nobody needs.
    pub const TIMERS: u64 = 1 << 18;
    /// Gossip did not carry exactly the records that its receiver may lack.
    pub const GOSSIP: u64 = 1 << 19;
    /// The fragments of a message have another content than the message.
    pub const FRAGMENTS: u64 = 1 << 20;
    /// A replica did not take all that gossip brought.
    pub const GOSSIP_ACCEPTED: u64 = 1 << 21;
    /// Lost state was not reported.
    pub const LOSS: u64 = 1 << 22;
    /// A missing update was not requested, or not sent after a request.
    pub const PULL: u64 = 1 << 23;
    /// A full batch was not sent to every partner.
    pub const BATCH: u64 = 1 << 24;
    /// A record stayed in a log although everyone was known to hold it.
    pub const COLLECTED: u64 = 1 << 25;
    /// The state of a replica is not one that a replica can have.
    pub const MALFORMED: u64 = 1 << 26;
    /// A request got another reply than it was due, or none.
    pub const REPLIED: u64 = 1 << 27;
    /// A replica waits for the vote on ordered updates without a timer.
    pub const VOTE_TIMER: u64 = 1 << 28;
    /// A reply reports another decision or position than the record of its ordered update.
    pub const OUTCOME: u64 = 1 << 29;
    /// A reply reports an ordered update that is not chosen yet.
    pub const UNCHOSEN: u64 = 1 << 30;
    /// A voter broke a promise, or reported one that it had not made.
    pub const PROMISE: u64 = 1 << 31;
    /// A leader miscounted its votes, or an ordered update entered a log without a majority.
    pub const MAJORITY: u64 = 1 << 32;
    /// A replica led without a majority, or made a proposal that it must not make.
    pub const PROPOSAL: u64 = 1 << 33;
    /// A leader miscounted the barriers, or did not wait for them.
    pub const BARRIER: u64 = 1 << 34;
    /// The reply to an immediate update left before all voters had the update.
    pub const EVERYWHERE: u64 = 1 << 35;
    /// A replica omitted a step of the vote that was due.
    pub const PROGRESS: u64 = 1 << 36;
    /// A reply left before enough replicas had its update.
    pub const REPLICATED: u64 = 1 << 37;
    /// A starting replica served too early or too late.
    pub const STARTING: u64 = 1 << 38;
    /// A replica misjudged the answer of a peer after its start.
    pub const STATE_LOST: u64 = 1 << 39;
    /// A handler panicked.
    pub const PANIC: u64 = 1 << 40;
    /// A replica did not trim or take a copy although it may, or the copy changed its place in the group.
    pub const COPY: u64 = 1 << 41;
    /// A replica accepted a group record that cannot follow its own.
    pub const GROUP: u64 = 1 << 42;
    /// An invalid command would have an effect, or a kept command would be displaced.
    pub const COMMAND: u64 = 1 << 43;
    /// A member kept other records for readers than its latest ones, or made a reader take a needless copy.
    pub const READER: u64 = 1 << 44;
    /// The store differs from the plain store.
    pub const STORE: u64 = 1 << 45;
    /// A leader omitted a tick that was due, or let a client wait for two.
    pub const STOPWATCH: u64 = 1 << 46;
    /// A removed member, another epoch or a lost update had an effect.
    pub const EPOCH: u64 = 1 << 47;
    /// A replica forgot an identifier too early, or took an update of the wrong period.
    pub const PERIOD: u64 = 1 << 48;
    /// A restore lost an update of its backup, or used a number again.
    pub const RESTORE: u64 = 1 << 49;
}
