//! The inputs and steps of replicas and clients, for the model checker, the simulator and the runtime.
//!
//! The other files of this folder join `causal`, `ordered` and `membership` into one replica:
//!
//! | File | Subject |
//! |---|---|
//! | `dispatch.rs`, `gossip.rs` | check each input, and pass it to the right handler. Start here |
//! | `durable_state/` | the state that survives a crash, and its changes |
//! | `limits.rs` | how much a node keeps or sends at a time |
//! | `checked_updates.rs` | writes that replace the values of other clients in one round trip |
//! | `held_replies.rs` | replies that wait until several replicas have the update |
//! | `expiry.rs` | the removal of values whose time to live has passed |
//! | `time.rs` | the choice among the clocks that a member hears |
//! | `feed.rs` | the recently applied updates, for subscribers |
//! | `audit.rs` | the value at an agreed timestamp, so that replicas can compare their data |
//! | `rules.rs` | the decisions that seeded bugs can replace |

mod audit;
mod checked_updates;
mod dispatch;
mod durable_state;
mod expiry;
mod feed;
mod gossip;
mod held_replies;
mod limits;
mod rules;
mod time;

pub use audit::{Capture, TargetStatus};
pub use checked_updates::CheckState;
pub use dispatch::{ReplicaNode, ReplicaState, UpdateClass};
pub use durable_state::{Change, DurableState};
pub use feed::{Feed, Unseen};
pub use held_replies::HeldReplies;
pub use limits::{
    BACKLOG_OP_BYTES_MIN, BACKLOG_RECORDS_MIN, GOSSIP_ANSWER_MAX, GOSSIP_LOG_MAX, Limits,
    PENDING_UPDATES_MAX, STEP_RECORDS_MAX, WAITING_QUERIES_MAX,
};
pub use rules::NodeRules;
pub use time::{CLOCK_TOLERANCE_MS, Clocks, KnownClock, TimeBasis, TrustedTime};

use super::{Effects, Message, Sender, Timer};
use crate::{
    causal::{Cancel, FrontEnd, FrontEndState, Timestamp, WaitingQuery},
    service::{Hashable, Request, Service},
};
use derive_where::derive_where;

/// An input of a node.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Input<S: Service> {
    /// A message arrives.
    Message(Sender, Message<S>),
    /// A timer fires.
    Timer(Timer),
    /// The program that uses a client makes a request.
    Request(Request<S>),
    /// The program that uses a client gives up a request.
    Cancel(Cancel),
    /// The runtime finds the log of a replica too long, and wants these records removed.
    Trim(Timestamp),
    /// This many milliseconds have passed on the monotonic clock of a replica since its last such input.
    Clock(u64),
    /// The runtime asks a replica to remove expired values, with an operation from
    /// [`ReplicaNode::next_expiry`].
    Expiry(S::Op),
}

/// The calls through which a model or a test runs replicas and clients. A test overrides them to seed a bug.
pub trait Steps<S: Service> {
    /// Calls [`ReplicaNode::start`].
    fn start(
        &self,
        node: &ReplicaNode,
        saved: DurableState<S>,
        fx: &mut Effects<S>,
    ) -> ReplicaState<S> {
        node.start(saved, fx)
    }

    /// Calls [`ReplicaNode::handle`], and returns the effects.
    fn replica(
        &self,
        node: &ReplicaNode,
        state: &mut ReplicaState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        node.handle(state, input, &mut fx);
        fx
    }

    /// Calls [`FrontEnd::handle`], and returns the effects.
    fn client(
        &self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        front_end.handle(state, input, &mut fx);
        fx
    }
}

/// The [`Steps`] that call the protocol's handlers unchanged.
#[derive(Clone, Copy, Debug)]
pub struct Handlers;

impl<S: Service> Steps<S> for Handlers {}

impl ReplicaNode {
    /// Handles one input of a replica in one atomic step.
    pub fn handle<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        input: Input<S>,
        fx: &mut Effects<S>,
    ) {
        let timer_runs = self.awaits_order(state) && !matches!(input, Input::Timer(Timer::Order));

        match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                self.on_update(state, update, fx);
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, query }) => {
                self.on_query(state, id, WaitingQuery { prev, query }, fx);
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                self.on_gossip(state, from, gossip, fx);
            }
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                self.on_pull(state, from, replica_ts, fx);
            }
            Input::Message(Sender::Replica(from), Message::Consensus(message)) => {
                self.on_consensus(state, from, message, fx);
            }
            Input::Timer(Timer::Gossip { to }) => self.on_gossip_timer(state, to, fx),
            Input::Timer(Timer::Order) => self.on_order_timer(state, fx),
            Input::Trim(wanted) => self.on_trim(state, &wanted, fx),
            Input::Clock(elapsed_ms) => self.on_clock(state, elapsed_ms, fx),
            Input::Expiry(op) => self.on_expiry(state, op, fx),
            // These inputs are for clients, or come from the wrong kind of sender. Each message is named, so
            // that a new one does not compile until you decide how to handle it.
            Input::Message(
                _,
                Message::UpdateReply { .. }
                | Message::QueryReply { .. }
                | Message::Refused { .. }
                | Message::Tell { .. },
            )
            | Input::Message(Sender::Replica(_), Message::Update(_) | Message::Query { .. })
            | Input::Message(
                Sender::FrontEnd(_),
                Message::Gossip(_) | Message::Pull { .. } | Message::Consensus(_),
            )
            | Input::Timer(Timer::Retry { .. })
            | Input::Request(_)
            | Input::Cancel(_) => {}
        }

        // Without the consensus timer, a replica would wait forever for a failed leader. It is started here,
        // after every input, so that no handler can forget it. Handlers only restart it.
        let timer_runs = timer_runs || fx.start_timers.contains(&Timer::Order);
        if self.rules().starts_order_timer(self.awaits_order(state), timer_runs) {
            fx.start_timers.push(Timer::Order);
        }
    }
}

impl FrontEnd {
    /// Handles one input of a client in one atomic step.
    pub fn handle<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        input: Input<S>,
        fx: &mut Effects<S>,
    ) {
        match input {
            Input::Request(request) => self.on_request(state, request, fx),
            Input::Cancel(cancel) => self.on_cancel(state, cancel, fx),
            Input::Timer(Timer::Retry { number }) => self.on_retry_timer(state, number, fx),
            Input::Message(Sender::Replica(_), Message::UpdateReply { id, ts, decided }) => {
                self.on_update_reply(state, id, ts, decided, fx);
            }
            Input::Message(Sender::Replica(_), Message::QueryReply { id, ts, answer }) => {
                self.on_query_reply(state, id, ts, answer, fx);
            }
            Input::Message(Sender::Replica(_), Message::Refused { id, reason }) => {
                self.on_refused(state, id, reason, fx);
            }
            Input::Message(Sender::FrontEnd(_), Message::Tell { ts, body }) => {
                self.on_tell(state, ts, body, fx);
            }
            // These inputs are for replicas, or come from the wrong kind of sender.
            Input::Message(
                _,
                Message::Update(_)
                | Message::Query { .. }
                | Message::Gossip(_)
                | Message::Pull { .. }
                | Message::Consensus(_),
            )
            | Input::Message(
                Sender::FrontEnd(_),
                Message::UpdateReply { .. } | Message::QueryReply { .. } | Message::Refused { .. },
            )
            | Input::Message(Sender::Replica(_), Message::Tell { .. })
            | Input::Timer(Timer::Gossip { .. } | Timer::Order)
            | Input::Trim(_)
            | Input::Clock(_)
            | Input::Expiry(_) => {}
        }
    }
}
