//! The types of `Ordering.v` as Rust types, beside those of `reference.rs`.

use crate::{
    error::Error,
    reference::{Gossip, Id, Manager, Record, Request, Ts, Work, mirror},
    value::{CoqValue, Tag, Value},
};

/// A round and its leader.
pub(crate) type View = (u64, u64);
/// A view, and the number of a proposal in it.
pub(crate) type Ballot = (View, u64);
pub(crate) type Proposal = (Ballot, Vec<Record>);
/// Updates that need a position, by identifier. The flag tells whether this replica replies.
pub(crate) type PendingRequests = Vec<(Id, (Request, bool))>;

/// An enum whose variants are constructors with their fields in order.
macro_rules! choices {
    ($(#[$doc:meta])* $name:ident {
        $($variant:ident = $tag:ident ($($field:ident: $type:ty),*)),* $(,)?
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name { $($variant($($type),*)),* }

        impl CoqValue for $name {
            fn encode(&self) -> Value {
                match self {
                    $($name::$variant($($field),*) => Value::made(Tag::$tag, [$($field.encode()),*])),*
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

choices! {
    /// `phase`.
    Role {
        Follower = FOLLOWER(),
        Candidate = CANDIDATE(joined: Vec<(u64, Option<Proposal>)>),
        Leader = LEADER(count: u64, open: Option<Proposal>, accepted_by: Vec<u64>),
    }
}
choices! {
    /// `note`: a message of the vote.
    Note {
        Forward = FORWARD(request: Request),
        NewView = NEW_VIEW(view: View),
        Joined = JOINED(view: View, accepted: Option<Proposal>),
        Propose = PROPOSE(proposal: Proposal),
        Accepted = ACCEPTED(ballot: Ballot),
        Chosen = CHOSEN(ballot: Ballot),
    }
}
choices! {
    /// `promise`: an entry of the journal.
    Promise { Join = JOIN(view: View), Accept = ACCEPT(proposal: Proposal) }
}
choices! {
    /// `input` of `Ordered.v`: the inputs of a replica.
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
    /// `seat`: the vote at one replica.
    Seat = SEAT { view: View, accepted: Option<Proposal>, role: Role }
}
mirror! {
    /// `orderer`: a replica that orders updates.
    Orderer = ORDERER { causal: Manager, seat: Seat, wanted: PendingRequests, offered: Option<Proposal> }
}
mirror! {
    /// `owork`: the state after a handler, its messages, and its journal entries.
    OrderedWork = ORDERED_WORK {
        base: Work, seat: Seat, wanted: PendingRequests, offered: Option<Proposal>, notes: Vec<(u64, Note)>,
        promises: Vec<Promise>,
    }
}
