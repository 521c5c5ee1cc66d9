//! A total order for the updates that need one, such as two withdrawals from the same account.
//!
//! Causal updates never wait for another replica. An *ordered* update does, because a quorum (a majority) of
//! the members must agree on its *position* in the order. Afterwards it is an ordinary log record, and
//! spreads by gossip.
//!
//! | File | Subject |
//! |---|---|
//! | `paxos/` | consensus: ballots, promises, proposals and the change of the leader. Start here |
//! | `proposals.rs` | which requests the leader proposes next, and the barrier before an immediate update |
//! | `ticks.rs` | the ordered updates with which the leader expires timeouts, such as leases |
//! | `rules.rs` | the decisions that seeded bugs can replace, such as the size of a quorum |

mod paxos;
mod proposals;
mod rules;
mod ticks;

pub(crate) use paxos::handlers::send;
pub use paxos::{
    AcceptorState, BARRIER_TRIES_MAX, Ballot, ConsensusMessage, ORDERED_BATCH_BYTES_MAX,
    ORDERED_BATCH_MAX, Proposal, View,
    state::{Barrier, ConsensusState, OrderedRequest, Phase, Stopwatch},
};
pub(crate) use proposals::assert_storable;
pub use rules::OrderedRules;
