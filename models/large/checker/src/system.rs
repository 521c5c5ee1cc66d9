//! The trait that a system of communicating nodes implements in order to be model checked. The [crate
//! documentation](crate) defines *witness*, *dead*, *eager* and *fair continuation*.

use std::{fmt::Debug, hash::Hash, ops::Range};

/// The maximum number of nodes in a system. It is small because sets of nodes are `u32` bit sets, and every
/// pair of nodes is checked.
pub const NODES_MAX: usize = 16;

/// The bit of [`Evaluation::violated`] that is reserved for the built-in liveness property, "gossip
/// terminates".
pub const TERMINATION: u32 = 127;

/// A system of communicating nodes: their behaviour and their properties.
///
/// All methods must be pure functions, because the model checker memoises their results.
pub trait System: Debug + Sized + Send + Sync + 'static {
    /// The complete state of one node. It includes ghost state, which only properties read, and counters for
    /// fault budgets such as "at most two crashes".
    type NodeState: Clone + Eq + Hash + Debug + Send + Sync + 'static;
    /// A message between nodes.
    type Message: Clone + Eq + Hash + Debug + Send + Sync + 'static;
    /// An internal step of one node: a timer, a retry, a crash.
    type Event: Clone + Eq + Hash + Debug + Send + Sync + 'static;

    /// The number of nodes, 1 to [`NODES_MAX`].
    fn nodes(&self) -> usize;

    /// The initial state of a node and the first messages it sends.
    fn start(&self, node: usize) -> Transition<Self>;

    /// Delivers a message to a node. `None` means that the node ignores the message, which then stays in
    /// the network.
    fn deliver(
        &self,
        node: usize,
        local: &Self::NodeState,
        src: usize,
        message: &Self::Message,
    ) -> Option<Transition<Self>>;

    /// The internal steps a node may take now.
    fn events(&self, node: usize, local: &Self::NodeState) -> Vec<Self::Event>;

    /// Takes an internal step that [`System::events`] or [`System::fair`] has returned.
    fn fire(&self, node: usize, local: &Self::NodeState, event: &Self::Event) -> Transition<Self>;

    /// Returns whether the message is *dead* at this node: it has no effect in this state, nor in any later
    /// one.
    ///
    /// The search can drop a message that is dead at all of its possible receivers. [`crate::check_dead`]
    /// verifies the claim about later states after a search.
    fn is_dead(
        &self,
        node: usize,
        local: &Self::NodeState,
        src: usize,
        message: &Self::Message,
    ) -> bool;

    /// Returns whether this message can be delivered any number of times, even on a network that delivers
    /// other messages at most once.
    fn may_be_duplicated(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Returns whether all duplicates of this message go to the node that received it first. This matters
    /// only for a message that has several possible receivers and can be delivered more than once.
    fn keeps_receiver(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Returns whether the liveness check must also consider the loss of all messages in flight, even if the
    /// network has no action for message loss.
    fn may_lose_messages(&self) -> bool {
        false
    }

    /// Whether the fair continuation delivers a message before all that are not urgent. The order of
    /// deliveries is otherwise arbitrary, so an endless exchange of other messages could starve this one.
    fn is_urgent(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Whether a message can ever be obsolete; see [`System::is_obsolete`].
    fn may_be_obsolete(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Returns whether the message no longer matters to any node, judging by its sender's state. An example
    /// is a query for which the sender already has an answer. The search treats an obsolete message as dead.
    fn is_obsolete(&self, _src: usize, _local: &Self::NodeState, _message: &Self::Message) -> bool {
        false
    }

    /// Returns whether the message is *eager*: it is delivered immediately, without being interleaved with
    /// other steps. An example is a reply that only advances a client's script.
    ///
    /// This is called only if [`crate::ModelOptions::eager`] is on, and only for a message with a single
    /// receiver that does not ignore it. After its delivery, a message must not be eager at the same node
    /// again.
    fn is_eager(
        &self,
        node: usize,
        local: &Self::NodeState,
        src: usize,
        message: &Self::Message,
    ) -> bool;

    /// Returns the internal steps that the node takes by itself when no message is in flight, such as gossip
    /// or a retry, but no faults. The liveness check runs them until no node has any.
    ///
    /// Every node takes all of its steps before the next message is delivered. So a node that repeats a
    /// step forever does not block the others.
    fn fair(&self, node: usize, local: &Self::NodeState) -> Vec<Self::Event>;

    /// Evaluates the properties that depend on a single node.
    fn check_node(&self, node: usize, local: &Self::NodeState) -> Evaluation;

    /// Evaluates the properties that relate two nodes. It is called with `a < b`.
    fn check_pair(
        &self,
        a: usize,
        state_a: &Self::NodeState,
        b: usize,
        state_b: &Self::NodeState,
    ) -> Evaluation;

    /// Checks an idle state: no message in flight changes anything, and `fair` is empty for every node.
    fn check_idle(&self, locals: &[&Self::NodeState]) -> Evaluation;

    /// Checks the state in which a fair continuation ends.
    fn check_final(&self, locals: &[&Self::NodeState]) -> Evaluation;

    /// Returns the properties, with the bits that they use in an [`Evaluation`]. The result must never
    /// change.
    fn properties(&self) -> &[PropertyInfo];

    /// Returns the label under which the report counts deliveries of this message. Use at most a few dozen
    /// labels.
    fn message_kind(&self, _message: &Self::Message) -> &'static str {
        "deliver"
    }

    /// Returns the label under which the report counts this internal step. Use at most a few dozen labels.
    fn event_kind(&self, _event: &Self::Event) -> &'static str {
        "fire"
    }

    /// Returns the printed name of a node.
    fn node_name(&self, node: usize) -> String {
        format!("node {node}")
    }
}

/// The result of a step.
#[derive(Debug)]
pub struct Transition<S: System> {
    /// The node's next state.
    pub local: S::NodeState,
    /// The sent messages. Their order has no effect.
    pub sends: Vec<(Receivers, S::Message)>,
}

impl<S: System> Transition<S> {
    /// A step that sends nothing.
    pub fn quiet(local: S::NodeState) -> Self {
        Transition { local, sends: Vec::new() }
    }
}

/// The possible receivers of a message.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Receivers {
    /// This node only.
    Node(usize),
    /// Any one node of a range (anycast).
    Any {
        /// The first node of the range.
        first: usize,
        /// One past the last node of the range.
        end: usize,
    },
}

impl Receivers {
    /// The nodes that may take the message.
    pub fn receivers(self) -> Range<usize> {
        match self {
            Receivers::Node(node) => node..node + 1,
            Receivers::Any { first, end } => first..end,
        }
    }
}

/// A message with its sender and its destination.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Envelope<M> {
    /// The sender.
    pub src: usize,
    /// The possible receivers.
    pub to: Receivers,
    /// The content.
    pub message: M,
}

/// The verdict on a state: which properties it violates, and which witnesses it satisfies.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Evaluation {
    /// Bit i is set if the `Always` or `Finally` property with bit i is violated. Bit [`TERMINATION`] is
    /// reserved.
    pub violated: u128,
    /// Bit i is set when the witness with bit i is true.
    pub seen: u64,
}

impl Evaluation {
    /// The verdict without violations and without witnesses.
    pub const NOTHING: Evaluation = Evaluation { violated: 0, seen: 0 };

    /// Marks the property with this bit as violated, unless `holds` is true.
    pub fn always(mut self, bit: u32, holds: bool) -> Self {
        self.violated |= u128::from(!holds) << bit;
        self
    }

    /// Marks the witness with this bit as seen, if `seen` is true.
    pub fn sometimes(mut self, bit: u32, seen: bool) -> Self {
        self.seen |= u64::from(seen) << bit;
        self
    }

    /// Returns the union of the violations and witnesses of both verdicts.
    pub fn and(self, other: Evaluation) -> Self {
        Evaluation { violated: self.violated | other.violated, seen: self.seen | other.seen }
    }
}

/// A property: its name, its expectation and its bit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PropertyInfo {
    /// A sentence: "an acknowledged update survives".
    pub name: &'static str,
    /// In which states the property must hold.
    pub expectation: Expectation,
    /// The bit of `violated` for `Always` and `Finally`, of `seen` for `Sometimes`. It is below 64 for
    /// `Sometimes`, and below [`TERMINATION`] otherwise.
    pub bit: u32,
}

impl PropertyInfo {
    /// Whether the verdict violates the property, or for a witness, shows it.
    pub fn is_found_by(&self, verdict: Evaluation) -> bool {
        let bits = match self.expectation {
            Expectation::Always | Expectation::Finally => verdict.violated,
            Expectation::Sometimes => verdict.seen.into(),
        };
        bits >> self.bit & 1 == 1
    }
}

/// The expectation for a property.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Expectation {
    /// The property holds in every state.
    Always,
    /// The property holds in at least one state.
    Sometimes,
    /// The property holds at the end of every fair continuation. Only [`System::check_final`] evaluates it,
    /// so it is checked only with [`crate::Options::liveness`] or [`crate::InternedModel::with_properties`].
    Finally,
}
