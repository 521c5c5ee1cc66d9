//! The interface between the engine and a system of communicating nodes.

use std::{fmt::Debug, hash::Hash, ops::Range};

/// How many nodes a system may have: a set of nodes is a `u32`, and all ordered pairs are checked.
pub const NODES_MAX: usize = 16;

/// The bit of [`Evaluation::violated`] that is the engine's own: "gossip terminates".
pub const TERMINATION: u32 = 127;

/// A system of communicating nodes: their behaviour and their properties.
///
/// All methods must be pure functions. The engine calls each at most a few times for the same arguments and
/// remembers the results.
pub trait System: Debug + Sized + Send + Sync + 'static {
    /// The whole state of one node, ghost state and state-dependent budgets ("at most two crashes") included.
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

    /// Runs one of these internal steps.
    fn fire(&self, node: usize, local: &Self::NodeState, event: &Self::Event) -> Transition<Self>;

    /// Whether the node ignores this message in this state and in all its later ones.
    ///
    /// A message that several nodes may take is dead when it is dead at all of them. [`super::check_dead`]
    /// checks the "all later ones" after a search.
    fn is_dead(
        &self,
        node: usize,
        local: &Self::NodeState,
        src: usize,
        message: &Self::Message,
    ) -> bool;

    /// Whether a message may arrive any number of times although the network delivers others once.
    fn repeats(&self, _message: &Self::Message) -> bool {
        false
    }

    /// May a message that stays, and has several receivers, be taken again only by the one that took it
    /// first?
    fn keeps_receiver(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Whether messages may never arrive, even where losing one is not an action.
    fn loses(&self) -> bool {
        false
    }

    /// Whether the fair continuation delivers a message before all that are not urgent. Its order is
    /// otherwise arbitrary, so an endless exchange of other messages could starve this one.
    fn is_urgent(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Whether a message can ever be obsolete; see [`System::is_obsolete`].
    fn may_be_obsolete(&self, _message: &Self::Message) -> bool {
        false
    }

    /// Whether the effect of this message is useless to its sender from now on, and to all others, such as
    /// the answer to an answered query. Reduction: such a message leaves the network.
    fn is_obsolete(&self, _src: usize, _local: &Self::NodeState, _message: &Self::Message) -> bool {
        false
    }

    /// Whether this message is to be delivered at once and alone: a reply that only advances a script.
    ///
    /// Asked only when [`super::ModelOptions::eager`] is on, and only of messages with one receiver that does
    /// not ignore them. Once delivered, a message may not be eager at the same node again.
    fn is_eager(
        &self,
        node: usize,
        local: &Self::NodeState,
        src: usize,
        message: &Self::Message,
    ) -> bool;

    /// The internal steps a fair continuation takes when nothing is in flight; no faults. Empty at every node
    /// means that the system is silent.
    ///
    /// Every node takes all of its steps before the next message is delivered. So a node that repeats a
    /// step forever does not block the others.
    fn fair(&self, node: usize, local: &Self::NodeState) -> Vec<Self::Event>;

    /// Checks one node.
    fn check_node(&self, node: usize, local: &Self::NodeState) -> Evaluation;

    /// Checks two nodes, `a < b`.
    fn check_pair(
        &self,
        a: usize,
        la: &Self::NodeState,
        b: usize,
        lb: &Self::NodeState,
    ) -> Evaluation;

    /// Checks an idle state: no message in flight changes anything, and `fair` is empty for every node.
    fn check_idle(&self, locals: &[&Self::NodeState]) -> Evaluation;

    /// Checks the state in which a fair continuation ends.
    fn check_final(&self, locals: &[&Self::NodeState]) -> Evaluation;

    /// The properties and the bits of [`Evaluation`] they use. Constant.
    fn properties(&self) -> &[PropertyInfo];

    /// The kind of a message, for counts: at most a few dozen different ones.
    fn message_kind(&self, _message: &Self::Message) -> &'static str {
        "deliver"
    }

    /// The kind of an internal step, for counts: at most a few dozen different ones.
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

/// The result of a evaluation.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Evaluation {
    /// Bit i is set when the always-property with bit i is false. Bit [`TERMINATION`] is the engine's own.
    pub violated: u128,
    /// Bit i is set when the witness with bit i is true.
    pub seen: u64,
}

impl Evaluation {
    /// Nothing violated, nothing seen.
    pub const NOTHING: Evaluation = Evaluation { violated: 0, seen: 0 };

    /// This verdict, with a property violated unless `holds`.
    pub fn always(mut self, bit: u32, holds: bool) -> Self {
        self.violated |= u128::from(!holds) << bit;
        self
    }

    /// This verdict, with a witness seen if `seen`.
    pub fn sometimes(mut self, bit: u32, seen: bool) -> Self {
        self.seen |= u64::from(seen) << bit;
        self
    }

    /// Combines two results.
    pub fn and(self, other: Evaluation) -> Self {
        Evaluation { violated: self.violated | other.violated, seen: self.seen | other.seen }
    }
}

/// A property: its name, its expectation and its bit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PropertyInfo {
    /// A sentence: "an acknowledged update survives".
    pub name: &'static str,
    /// The expectation.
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
    /// No end of a fair continuation violates it: only `check_final` sets its bit, so it is checked only with
    /// [`super::Options::liveness`] or [`super::Interned::judging`].
    Finally,
}
