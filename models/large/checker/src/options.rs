//! The network, the reductions and the bounds of a search.
//!
//! A *reduction* shrinks the state space by leaving out states that cannot change the verdict.

use std::{sync::atomic::AtomicBool, time::Duration};

/// The behaviour of the network.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Network {
    /// Once sent, a message may be delivered at any time, any number of times, or never. This models loss,
    /// duplication, delay and reordering. The message leaves the network only when it is
    /// [dead](crate::System::is_dead).
    Set,
    /// A message is delivered at most once, at any time. Sending it again while it is in flight has no
    /// effect, as if the second copy were lost.
    Once,
    /// A message is delivered at most once, at any time, and each copy of an equal message counts. A node
    /// that may always send again makes the state space infinite.
    Bag,
}

/// The network and the reductions of a model. They are part of the [`crate::Tables`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct ModelOptions {
    /// The behaviour of the network.
    pub network: Network,
    /// Whether the loss of a message is a separate action. It has no effect with `Network::Set`, where a
    /// message can stay forever. Eager messages are never lost.
    pub lossy: bool,
    /// Whether to shrink the state space by removing [dead](crate::System::is_dead) messages from the
    /// network.
    pub drop_dead: bool,
    /// Whether to shrink the state space by delivering [eager](crate::System::is_eager) messages before any
    /// other step.
    pub eager: bool,
}

impl ModelOptions {
    /// Returns options without reductions, and without a separate action for message loss.
    pub fn plain(network: Network) -> Self {
        ModelOptions { network, lossy: false, drop_dead: false, eager: false }
    }

    /// Returns options with both reductions, and without a separate action for message loss.
    pub fn reduced(network: Network) -> Self {
        ModelOptions { network, lossy: false, drop_dead: true, eager: true }
    }
}

/// The bounds of a search. By default, it has none, uses all processors, does not check liveness, and stops
/// at the first violation.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The number of worker threads, or 0 for one per processor.
    pub threads: usize,
    /// Whether to continue after the first violation, to find the smallest depth for every property.
    pub keep_going: bool,
    /// Whether to check that, from every state, the system comes to rest in a correct state once faults stop.
    pub liveness: bool,
    /// Stop soon after this many unique states.
    pub states_max: Option<u64>,
    /// Stop after this time.
    pub time_max: Option<Duration>,
    /// Stop when the model checker's tables or the process's resident memory exceed this many bytes.
    pub memory_max: Option<u64>,
    /// Stop soon after this becomes true.
    pub stop: Option<&'static AtomicBool>,
}

impl Options {
    /// The number of threads to use.
    pub(super) fn thread_count(&self) -> usize {
        match self.threads {
            0 => std::thread::available_parallelism().map_or(1, |n| n.get()),
            n => n,
        }
    }
}
