//! The arguments and results of Coq's functions as Rust types. `proofs/conformance/README.md` lists them in
//! the same order.
//!
//! Both sides of a comparison are translated into these types. Lists whose order carries no meaning are
//! sorted.
//!
//! The name in backticks at the start of a comment is the type's name in Coq. A client's *watermark* is the
//! serial number below which all its requests are finished.

use crate::{
    error::Error,
    value::{CoqValue, Tag, Value},
};
use std::fmt;

/// Identifies a request by its client and its serial number.
pub(crate) type Id = (u64, u64);

/// A timestamp. Missing entries at its end are 0, so zeros there are left out.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ts(Vec<u64>);

impl Ts {
    pub fn new(mut entries: Vec<u64>) -> Ts {
        while entries.last() == Some(&0) {
            entries.pop();
        }
        Ts(entries)
    }

    pub fn entries(&self) -> &[u64] {
        &self.0
    }
}

impl fmt::Debug for Ts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl CoqValue for Ts {
    fn encode(&self) -> Value {
        self.0.encode()
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        Vec::decode(value).map(Ts::new)
    }
}

/// Defines a struct that mirrors a constructor of Coq, with its fields in order.
macro_rules! mirror {
    ($(#[$doc:meta])* $name:ident = $tag:ident { $($field:ident: $type:ty),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) struct $name { $(pub $field: $type),* }

        impl CoqValue for $name {
            fn encode(&self) -> Value {
                Value::construct(Tag::$tag, [$(self.$field.encode()),*])
            }

            fn decode(value: &Value) -> Result<Self, Error> {
                let [$($field),*] = value.fields(Tag::$tag)?;
                Ok(Self { $($field: CoqValue::decode($field)?),* })
            }
        }
    };
}

pub(crate) use mirror;

mirror! {
    /// `req`: an update as a client sends it.
    Request = REQUEST { id: Id, acknowledged: u64, prev: Ts, op: u64 }
}
mirror! {
    /// `urec`: a log record.
    Record = RECORD { origin: u64, ts: Ts, id: Id, acknowledged: u64, prev: Ts, op: u64 }
}
mirror! {
    /// `rm`: the durable state and the timestamp table. The log is split into blocked records (`waiting`) and
    /// applied ones (`ran`). `executed` is the executed operation table, `finished` has the watermark of each
    /// client, and `value` lists the calls of the service.
    Replica = REPLICA {
        me: u64, replica_ts: Ts, value_ts: Ts, waiting: Vec<Record>, ran: Vec<Record>,
        executed: Vec<(Id, Ts)>, value: Vec<Record>, finished: Vec<(u64, u64)>, discarded: Ts,
        table: Vec<Ts>,
    }
}
mirror! {
    /// `gsp`: a gossip message.
    Gossip = GOSSIP {
        from: u64, to: u64, log: Vec<Record>, ts: Ts, complete: bool, asks: bool, table: Vec<Ts>,
    }
}
mirror! {
    /// `cfg`: the constants of a replica.
    Config = CONFIG {
        partners: Vec<u64>, batch: u64, pulls: bool, relays: bool, pending_max: u64,
        waiting_max: u64, epoch: u64, absent: Vec<u64>, sequencer: Option<(u64, u64)>,
    }
}
mirror! {
    /// `mgr`: the whole state of a replica. `owed` tells for each peer whether an acknowledgement is pending.
    Manager = MANAGER { replica: Replica, queries: Vec<(Id, Ts)>, owed: Vec<bool>, unsent: u64 }
}
mirror! {
    /// `work`: the state after a handler, its messages, its journal entries, and the updates that it applied.
    Work = WORK { manager: Manager, sends: Vec<Out>, journal: Vec<Change>, executed: Vec<Record> }
}

impl Manager {
    /// Sorts the lists whose order carries no meaning.
    pub fn sorted(mut self) -> Self {
        self.replica = self.replica.sorted();
        self
    }
}

impl Replica {
    /// Sorts the lists whose order carries no meaning.
    pub fn sorted(mut self) -> Self {
        self.waiting.sort();
        self.ran.sort();
        self.executed.sort();
        self.finished.sort();
        self
    }
}

/// `change`: an entry of the journal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    Log { replica_ts: Ts, records: Vec<Record> },
    Discard { upto: Ts },
}

impl CoqValue for Change {
    fn encode(&self) -> Value {
        match self {
            Change::Log { replica_ts, records } => {
                Value::construct(Tag::LOG, [replica_ts.encode(), records.encode()])
            }
            Change::Discard { upto } => Value::construct(Tag::DISCARD, [upto.encode()]),
        }
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        if let Ok([replica_ts, records]) = value.fields(Tag::LOG) {
            let replica_ts = Ts::decode(replica_ts)?;
            let records = Vec::decode(records)?;
            return Ok(Change::Log { replica_ts, records });
        }

        let [upto] = value.fields(Tag::DISCARD)?;
        Ok(Change::Discard { upto: Ts::decode(upto)? })
    }
}

/// `out`: a sent message, or the event `StateLost`. In place of a query's result, an answer has the list of
/// calls that the service had received.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Out {
    Reply {
        id: Id,
        ts: Ts,
    },
    Answer {
        id: Id,
        value: Vec<Record>,
        ts: Ts,
    },
    Refusal {
        id: Id,
        reason: Reason,
    },
    Gossip(Gossip),
    Pull {
        to: u64,
        replica_ts: Ts,
    },
    Lost {
        known: u64,
        remembered: u64,
    },
    /// An output of the Rust code that has no counterpart in Coq, and therefore fails the comparison.
    Other(String),
}

/// `refusal`: the reason why a replica rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    ReadOnly,
    MissingDependency,
    Overloaded,
}

impl CoqValue for Reason {
    fn encode(&self) -> Value {
        let tag = match self {
            Reason::ReadOnly => Tag::READ_ONLY,
            Reason::MissingDependency => Tag::UNKNOWN_PAST,
            Reason::Overloaded => Tag::OVERLOADED,
        };
        Value::construct(tag, [])
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        match value {
            Value::Constructor(Tag::READ_ONLY, _) => Ok(Reason::ReadOnly),
            Value::Constructor(Tag::UNKNOWN_PAST, _) => Ok(Reason::MissingDependency),
            Value::Constructor(Tag::OVERLOADED, _) => Ok(Reason::Overloaded),
            _ => Err(value.shape_error("a refusal")),
        }
    }
}

impl CoqValue for Out {
    fn encode(&self) -> Value {
        match self {
            Out::Reply { id, ts } => Value::construct(Tag::SEND_REPLY, [id.encode(), ts.encode()]),
            Out::Answer { id, value, ts } => {
                Value::construct(Tag::SEND_ANSWER, [id.encode(), value.encode(), ts.encode()])
            }
            Out::Refusal { id, reason } => {
                Value::construct(Tag::SEND_REFUSAL, [id.encode(), reason.encode()])
            }
            Out::Gossip(gossip) => Value::construct(Tag::SEND_GOSSIP, [gossip.encode()]),
            Out::Pull { to, replica_ts } => {
                Value::construct(Tag::SEND_PULL, [to.encode(), replica_ts.encode()])
            }
            Out::Lost { known, remembered } => {
                Value::construct(Tag::LOST, [known.encode(), remembered.encode()])
            }
            Out::Other(_) => unreachable!("the caller has excluded other outputs"),
        }
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        let Value::Constructor(tag, _) = value else {
            return Err(value.shape_error("something to send"));
        };

        Ok(match *tag {
            Tag::SEND_REPLY => {
                let [id, ts] = value.fields(*tag)?;
                Out::Reply { id: Id::decode(id)?, ts: Ts::decode(ts)? }
            }
            Tag::SEND_ANSWER => {
                let [id, history, ts] = value.fields(*tag)?;
                let value = Vec::decode(history)?;
                Out::Answer { id: Id::decode(id)?, value, ts: Ts::decode(ts)? }
            }
            Tag::SEND_REFUSAL => {
                let [id, reason] = value.fields(*tag)?;
                Out::Refusal { id: Id::decode(id)?, reason: Reason::decode(reason)? }
            }
            Tag::SEND_GOSSIP => {
                let [gossip] = value.fields(*tag)?;
                Out::Gossip(Gossip::decode(gossip)?)
            }
            Tag::SEND_PULL => {
                let [to, replica_ts] = value.fields(*tag)?;
                Out::Pull { to: u64::decode(to)?, replica_ts: Ts::decode(replica_ts)? }
            }
            Tag::LOST => {
                let [known, remembered] = value.fields(*tag)?;
                Out::Lost { known: u64::decode(known)?, remembered: u64::decode(remembered)? }
            }
            _ => return Err(value.shape_error("something to send")),
        })
    }
}
