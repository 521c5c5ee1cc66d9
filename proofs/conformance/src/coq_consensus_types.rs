//! The Coq types of consensus (`ForcedHandlers.v`) as Rust types. `coq_types.rs` has those of the causal
//! protocol. The name in backticks at the start of a comment is the type's name in Coq.

use crate::{
    coq_types::{Gossip, Id, Manager, Record, Request, Ts, Work, mirror},
    error::Error,
    value::{CoqValue, Tag, Value},
};

/// A view of consensus, which is one leader's term: the round number and the leader.
pub(crate) type View = (u64, u64);
/// A view, and the number of a proposal in it.
pub(crate) type Ballot = (View, u64);
pub(crate) type Proposal = (Ballot, Vec<Record>);
/// The updates that wait to be ordered, by identifier. The flag is true if this replica replies to the
/// client.
pub(crate) type PendingRequests = Vec<(Id, (Request, bool))>;

/// Defines an enum that mirrors an inductive type of Coq, with the fields of each constructor in order.
macro_rules! mirror_enum {
    ($(#[$doc:meta])* $name:ident {
        $($variant:ident = $tag:ident ($($field:ident: $type:ty),*)),* $(,)?
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name { $($variant($($type),*)),* }

        impl CoqValue for $name {
            fn encode(&self) -> Value {
                match self {
                    $($name::$variant($($field),*) => Value::construct(Tag::$tag, [$($field.encode()),*])),*
                }
            }

            fn decode(value: &Value) -> Result<Self, Error> {
                $(if let Ok([$($field),*]) = value.fields(Tag::$tag) {
                    return Ok($name::$variant($(CoqValue::decode($field)?),*));
                })*
                Err(value.shape_error(stringify!($name)))
            }
        }
    };
}

mirror_enum! {
    /// `phase`: the role of a replica in consensus.
    Role {
        Follower = FOLLOWER(),
        Candidate = CANDIDATE(joined: Vec<(u64, Option<Proposal>)>),
        Leader = LEADER(count: u64, open: Option<Proposal>, accepted_by: Vec<u64>),
    }
}
mirror_enum! {
    /// `note`: a consensus message.
    Note {
        Forward = FORWARD(request: Request),
        NewView = NEW_VIEW(view: View),
        Joined = JOINED(view: View, accepted: Option<Proposal>),
        Propose = PROPOSE(proposal: Proposal),
        Accepted = ACCEPTED(ballot: Ballot),
        Chosen = CHOSEN(ballot: Ballot),
    }
}
mirror_enum! {
    /// `promise`: a journal entry of an acceptor, which has promised a view or accepted a proposal.
    Promise { Join = JOIN(view: View), Accept = ACCEPT(proposal: Proposal) }
}
mirror_enum! {
    /// `input` of `ConsensusRefinement.v`: an input of a replica. `Orders` is a forced update, `Says` a
    /// consensus message, `Clock` the consensus timer, and `Ticks` a gossip timer.
    Given {
        Orders = ORDERS(request: Request),
        Says = SAYS(from: u64, note: Note),
        Clock = CLOCK(),
        Updates = UPDATES(request: Request),
        Queries = QUERIES(id: Id, prev: Ts),
        Hears = HEARS(epoch: u64, gossip: Gossip),
        Pulls = PULLS(from: u64, replica_ts: Ts),
        Ticks = TICKS(to: u64),
        Restarts = RESTARTS(),
    }
}
mirror! {
    /// `seat`: the consensus state of one replica.
    Seat = SEAT { view: View, accepted: Option<Proposal>, role: Role }
}
mirror! {
    /// `orderer`: a replica that orders updates. `wanted` has the updates that wait to be ordered, and
    /// `offered` is the `deferred_proposal` of the Rust state.
    Orderer = ORDERER { causal: Manager, seat: Seat, wanted: PendingRequests, offered: Option<Proposal> }
}
mirror! {
    /// `owork`: the state after a handler, its messages, and its journal entries.
    OrderedWork = ORDERED_WORK {
        base: Work, seat: Seat, wanted: PendingRequests, offered: Option<Proposal>, notes: Vec<(u64, Note)>,
        promises: Vec<Promise>,
    }
}
