//! The types of `proofs/protocol/` as Rust types, with the same fields in the same order. The Coq files
//! explain them. Both sides of a comparison are converted to these types.

use crate::{
    error::Error,
    value::{CoqValue, Tag, Value},
};
use std::fmt;

/// A list with an item for each timestamp entry. Coq reads a missing item as the default, so defaults at the
/// end are left out.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Padded<T>(Vec<T>);

/// A list whose order carries no meaning. It is kept sorted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Unordered<T>(Vec<T>);

pub(crate) type Ts = Padded<u64>;
pub(crate) type Bytes = Vec<u64>;
pub(crate) type Name = (u64, u64);
pub(crate) type View = (u64, u64);
pub(crate) type Ballot = (View, u64);
pub(crate) type Proposal = (Ballot, Content);

/// Defines structs that mirror records of Coq.
macro_rules! records {
    ($($(#[$more:meta])* $name:ident = $tag:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        $(#[$more])*
        pub(crate) struct $name { $(pub $field: $type),* }

        impl CoqValue for $name {
            fn encode(&self) -> Value {
                Value::construct(const { Tag::named(stringify!($tag)) }, [$(self.$field.encode()),*])
            }

            fn decode(value: &Value) -> Result<Self, Error> {
                let [$($field),*] = value.fields(const { Tag::named(stringify!($tag)) })?;
                Ok(Self { $($field: CoqValue::decode($field)?),* })
            }
        }
    )*};
}

/// Defines enums that mirror inductive types of Coq. Each variant has the name of its constructor.
macro_rules! inductives {
    ($($name:ident { $($tag:ident $(($($field:ident: $type:ty),*))?),* $(,)? })*) => {$(
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(clippy::large_enum_variant, reason = "the values live only during one comparison")]
        #[allow(clippy::enum_variant_names, reason = "the variants have the names of Coq's constructors")]
        pub(crate) enum $name { $($tag $(($($type),*))?),* }

        impl CoqValue for $name {
            fn encode(&self) -> Value {
                match self {
                    $(Self::$tag $(($($field),*))? => {
                        Value::construct(const { Tag::named(stringify!($tag)) }, [$($($field.encode()),*)?])
                    })*
                }
            }

            fn decode(value: &Value) -> Result<Self, Error> {
                $(if let Value::Constructor(tag, fields) = value
                    && *tag == const { Tag::named(stringify!($tag)) }
                    && let [$($($field),*)?] = &fields[..]
                {
                    return Ok(Self::$tag $(($(CoqValue::decode($field)?),*))?);
                })*
                Err(value.shape_error(stringify!($name)))
            }
        }
    )*};
}

// Operations, values and timeouts are numbers here: see `numbering.rs`.
records! {
    #[derive(Copy)]
    Id = Mkid { client: u64, period: u64, serial: u64 }
    Gap = Mkgap { origin: u64, last: u64, end: u64 }
    Update = Mkupdate { id: Id, ack: u64, prev: Ts, op: u64 }
    Record = Mkrecord { origin: u64, ts: Ts, id: Id, ack: u64, prev: Ts, op: u64 }
    Replica = Mkreplica {
        replica_ts: Ts, value_ts: Ts, value: u64, blocked: Unordered<Record>, applied: Unordered<Record>,
        executed: Unordered<(Id, Ts)>, watermarks: Unordered<Id>, everywhere: Ts, discarded: Ts,
        table: Padded<Ts>, gaps: Vec<Gap>, history: Vec<Record>,
    }
    Entry = Mkentry { owners: u64, standing: EntryState, own_period: u64, previous_period: u64 }
    Configuration = Mkconfiguration {
        epoch: u64, changes: u64, cut: Ts, entries: Padded<Entry>, newest_period: u64, last_gaps: Vec<Gap>,
    }
    Command = Mkcommand { seen_changes: u64, requested: Action }
    Durable = Mkdurable {
        own_name: Name, started: bool, data: Replica, config: Configuration, leave_request: Option<Command>,
        joined: View, accepted: Option<Proposal>, barrier: u64,
    }
    Gossip = Mkgossip {
        sender: Name, epoch: u64, config: Option<Configuration>, trimmed: Ts, log: Vec<Record>, ts: Ts,
        complete: bool, asks: bool, table: Padded<Ts>,
    }
    Node = Mknode {
        disk: Durable, waiting: Vec<(Id, Ts)>, pending_acks: Padded<bool>, unsent: u64,
        confirmed: Padded<u64>, role: Phase, requests: Vec<(Update, bool)>, deferred: Option<Proposal>,
        pending_command: Option<Command>, due: Option<(u64, u64)>,
    }
    Work = Mkwork { state: Node, sent: Vec<Output>, journal: Vec<Change> }
    FrontEnd = Mkfront_end {
        id: u64, incarnation: u64, replica_count: u64, members: Vec<u64>, home: Option<u64>, copies: u64,
        is_shared: bool, in_flight_max: u64,
    }
    Flight = Mkflight { request: Request, prev: Ts, acknowledged: u64, period: u64 }
    ClientState = Mkclient_state {
        ts: Ts, next: u64, outbox: Vec<Request>, open: Vec<(u64, Flight)>, contact: u64, label: u64,
    }
    Reaction = Mkreaction { state: ClientState, events: Vec<ClientEvent>, effects: Vec<Effect> }
    Address = Mkaddress { key: Bytes, kind: Kind, name: Bytes }
    Fold = Mkfold { key: Bytes, first: Bytes, last: Bytes, old: Ts, witnesses: Vec<Id>, sum: Bytes }
    Item = Mkitem { address: Address, content: Bytes, time: u64, weight: u64, lasts: Lifetime }
    StoreEntry = Store_entry { author: Id, item: Item, stamps: Vec<Ts>, status: Status }
}

inductives! {
    EntryState { Active, Lost, Free }
    Action {
        Renew(seen_epoch: u64, ends_period: bool), Configure, Join, Leave(entry: u64, held: Ts),
        RemoveLost(entry: u64), Close,
    }
    Refusal { ReadOnly, MissingDependency, LostDependency, OutsideWindow(own: u64), Overloaded }
    Content { Records(records: Vec<Record>), NextConfiguration(next: Configuration) }
    Phase {
        Follower,
        Candidate(answers: Vec<(u64, Option<Proposal>)>),
        Leader(count: u64, open: Option<Proposal>, accepted_by: Vec<u64>),
    }
    Paxos {
        NewView(view: View), Joined(view: View, last: Option<Proposal>), Propose(proposal: Proposal),
        Accepted(ballot: Ballot), Chosen(ballot: Ballot),
    }
    Consensus { Forward(update: Update), Command(command: Command), Paxos(epoch: u64, message: Paxos) }
    Change {
        Logged(ts: Ts, records: Vec<Record>), Discarded(upto: Ts), Trimmed(upto: Ts), ViewJoined(view: View),
        ProposalAccepted(proposal: Proposal), GapPassed(gap: Gap), EpochEntered(next: Configuration),
        LeaveRequested(command: Command),
    }
    Output {
        Reply(id: Id, ts: Ts), Answer(id: Id, data: u64, ts: Ts), Refusal(id: Id, reason: Refusal),
        SendGossip(to: u64, gossip: Gossip), SendPull(to: u64, ts: Ts),
        SendConsensus(to: u64, message: Consensus), SendPollReply(gossip: Gossip),
        StateLost(known: u64, remembered: u64),
    }
    Input {
        Update(update: Update), Query(id: Id, prev: Ts), GiveUp(id: Id), Gossip(gossip: Gossip),
        Pull(from: u64, ts: Ts), Consensus(from: u64, message: Consensus), Submit(command: Command),
        GossipTimer(to: u64), ConsensusTimer, Clock(timeouts: Option<u64>), Trim(wanted: Ts),
        Poll(ts: Ts, known_epoch: u64, recent: Vec<Record>), Install(snapshot: Durable),
        Promote(reply: Gossip), Restart,
    }
    Destination { ToReplica(entry: u64), AnyMember, AnyReplica }
    Request {
        RequestUpdate(op: u64), RequestIndependent(op: u64), RequestQuery, RequestTell(to: u64, body: u64),
    }
    ClientInput {
        Request(request: Request), CancelQueued(index: u64), CancelInFlight(number: u64),
        RetryTimer(number: u64), UpdateReply(id: Id, ts: Ts), QueryReply(id: Id, answer: u64, ts: Ts),
        Refused(id: Id, reason: Refusal), Tell(ts: Ts, body: u64), LearnPeriod(period: u64),
        Relabel(number: u64), Resume,
    }
    ClientEvent { Acknowledged(id: Id, ts: Ts), Answered(id: Id, answer: u64, ts: Ts), Told(body: u64) }
    ClientMessage { UpdateMessage(update: Update), QueryMessage(id: Id, prev: Ts) }
    Effect {
        Send(to: Destination, message: ClientMessage), SendTell(to: u64, ts: Ts, body: u64),
        StartTimer(number: u64), CancelTimer(number: u64), Begins(number: u64, request: Request),
    }
    Kind { Text, Addition, Element, Field, Place, Queued }
    Lifetime { Forever, Until(deadline: u64), Lease(position: u64) }
    Status { Plain, Witness(total: Bytes), Gone }
    Edit {
        Write(address: Address, content: Bytes, ttl: Option<u64>), Remove(address: Address),
        Delete(key: Bytes), DeletePrefix(prefix: Bytes),
    }
    StoreOp {
        Batch(now: u64, context: Option<Ts>, edits: Vec<Edit>), Expire(now: u64, overdue: Vec<Address>),
        Fold(fold: Fold), Lock(key: Bytes, holder: Bytes, token: Option<u64>),
        Unlock(key: Bytes, holder: Bytes), Evict(leases: Vec<(Bytes, u64)>),
    }
    StoreValue {
        Single(text: Bytes), SumOf(amounts: Vec<Bytes>), Collection(kind: Kind, items: Vec<(Bytes, Bytes)>),
    }
}

/// An entry that has never had a member.
impl Default for Entry {
    fn default() -> Self {
        Self { owners: 0, standing: EntryState::Free, own_period: 0, previous_period: 0 }
    }
}

impl<T: Default + PartialEq> Padded<T> {
    pub fn new(items: impl IntoIterator<Item = T>) -> Self {
        let mut items: Vec<_> = items.into_iter().collect();
        while items.last() == Some(&T::default()) {
            items.pop();
        }
        Self(items)
    }

    pub fn items(&self) -> &[T] {
        &self.0
    }
}

impl<T: fmt::Debug> fmt::Debug for Padded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: CoqValue + Default + PartialEq> CoqValue for Padded<T> {
    fn encode(&self) -> Value {
        self.0.encode()
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        Vec::decode(value).map(Self::new)
    }
}

impl<T: Ord> Unordered<T> {
    pub fn new(mut items: Vec<T>) -> Self {
        items.sort();
        Self(items)
    }
}

impl<T: CoqValue + Ord> CoqValue for Unordered<T> {
    fn encode(&self) -> Value {
        self.0.encode()
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        Vec::decode(value).map(Self::new)
    }
}
