//! The values on which `eval.rs` runs the functions extracted from Coq, and their translation to and from
//! Rust.

use crate::error::Error;
use std::{fmt, rc::Rc};

/// The index of a term in [`Program`](crate::Program).
pub(crate) type TermId = u32;

/// The value of a term.
#[derive(Clone)]
pub(crate) enum Value {
    /// A natural number, which Coq builds from `O` and `S`. It has 128 bits, so that sums of `u64` fit.
    Number(u128),
    /// A constructor with its arguments.
    Constructor(Tag, Rc<[Value]>),
    /// A function that waits for arguments.
    Function(Rc<Closure>),
    /// A function in Rust. It must get all its arguments in one call.
    Native(Rc<Native>),
}

type Native = dyn Fn(&[Value]) -> Result<Value, Error>;

pub(crate) struct Closure {
    pub arity: usize,
    pub body: TermId,
    pub scope: Scope,
    /// The arguments that a partial application has supplied so far.
    pub given: Vec<Value>,
}

/// The values of the variables, innermost first.
pub(crate) type Scope = Option<Rc<Binding>>;

pub(crate) struct Binding {
    pub value: Value,
    pub outer: Scope,
}

/// Identifies a constructor by its index in [`CONSTRUCTORS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tag(pub u16);

/// Every constructor that the extracted functions use, with its number of arguments, except numerals. A file
/// with others, or without these, is refused.
#[rustfmt::skip]
pub(crate) const CONSTRUCTORS: &[(&str, usize)] = &[
    // Coq's library.
    ("True", 0), ("False", 0), ("Some", 1), ("None", 0), ("Pair", 2), ("Nil", 0), ("Cons", 2),
    // Replica.v and Configuration.v.
    ("Mkid", 3), ("Build_Params", 5), ("Mkgap", 3), ("Mkupdate", 4), ("Mkrecord", 6), ("Mkreplica", 12),
    ("Active", 0), ("Lost", 0), ("Free", 0), ("Mkentry", 4), ("Mkconfiguration", 6), ("Mkcommand", 2),
    ("Renew", 2), ("Configure", 0), ("Join", 0), ("Leave", 2), ("RemoveLost", 1), ("Close", 0),
    // Node.v.
    ("Build_Forcing", 4), ("Mksettings", 8), ("Mkdurable", 8), ("Mkgossip", 9), ("Mknode", 10), ("Mkwork", 3),
    ("ReadOnly", 0), ("MissingDependency", 0), ("LostDependency", 0), ("OutsideWindow", 1), ("Overloaded", 0),
    ("Records", 1), ("NextConfiguration", 1), ("Follower", 0), ("Candidate", 1), ("Leader", 3),
    ("NewView", 1), ("Joined", 2), ("Propose", 1), ("Accepted", 1), ("Chosen", 1),
    ("Forward", 1), ("Command", 1), ("Paxos", 2),
    ("Logged", 2), ("Discarded", 1), ("Trimmed", 1), ("ViewJoined", 1), ("ProposalAccepted", 1),
    ("GapPassed", 1), ("EpochEntered", 1), ("LeaveRequested", 1),
    ("Reply", 2), ("Answer", 3), ("Refusal", 2), ("SendGossip", 2), ("SendPull", 2), ("SendConsensus", 2),
    ("SendPollReply", 1), ("SendSnapshot", 1), ("StateLost", 2),
    ("Update", 1), ("Query", 2), ("GiveUp", 1), ("Gossip", 1), ("Pull", 2), ("Consensus", 2), ("Submit", 1),
    ("GossipTimer", 1), ("ConsensusTimer", 0), ("Clock", 1), ("Trim", 1), ("Poll", 3), ("TakeSnapshot", 0),
    ("Install", 1), ("Promote", 1), ("Restart", 0),
    // FrontEnd.v.
    ("Mkfront_end", 8), ("Mkflight", 4), ("Mkclient_state", 6), ("Mkreaction", 3),
    ("ToReplica", 1), ("AnyMember", 0), ("AnyReplica", 0), ("UpdateMessage", 1), ("QueryMessage", 2),
    ("RequestUpdate", 1), ("RequestIndependent", 1), ("RequestQuery", 0), ("RequestTell", 2),
    ("Request", 1), ("CancelQueued", 1), ("CancelInFlight", 1), ("RetryTimer", 1), ("UpdateReply", 2),
    ("QueryReply", 3), ("Refused", 2), ("Tell", 2), ("LearnPeriod", 1), ("Relabel", 1), ("Resume", 0),
    ("Acknowledged", 2), ("Answered", 3), ("Told", 1),
    ("Send", 2), ("SendTell", 3), ("StartTimer", 1), ("CancelTimer", 1), ("Begins", 2),
    // StoreClaim.v.
    ("Text", 0), ("Addition", 0), ("Element", 0), ("Field", 0), ("Place", 0), ("Queued", 0), ("Mkaddress", 3),
    ("Forever", 0), ("Until", 1), ("Lease", 1), ("Mkitem", 5), ("Mkfold", 6), ("Store_entry", 4),
    ("Write", 3), ("Remove", 1), ("Delete", 1), ("DeletePrefix", 1),
    ("Batch", 3), ("Expire", 2), ("Fold", 1), ("Lock", 3), ("Unlock", 2), ("Evict", 1),
    ("Plain", 0), ("Witness", 1), ("Gone", 0), ("Single", 1), ("SumOf", 1), ("Collection", 2),
];

impl Tag {
    pub const TRUE: Tag = Tag::named("True");
    pub const FALSE: Tag = Tag::named("False");
    pub const SOME: Tag = Tag::named("Some");
    pub const NONE: Tag = Tag::named("None");
    pub const PAIR: Tag = Tag::named("Pair");
    pub const NIL: Tag = Tag::named("Nil");
    pub const CONS: Tag = Tag::named("Cons");

    /// Returns the constructor with this name. Panics if [`CONSTRUCTORS`] does not list it.
    pub const fn named(name: &str) -> Tag {
        // Constants cannot compare strings with `==`. No two names differ only in case.
        let mut index = 0;
        while !CONSTRUCTORS[index].0.as_bytes().eq_ignore_ascii_case(name.as_bytes()) {
            index += 1;
        }
        Tag(index as u16)
    }
}

impl Value {
    pub fn construct<const N: usize>(tag: Tag, fields: [Value; N]) -> Value {
        Value::Constructor(tag, Rc::from(fields))
    }

    /// Wraps a Rust function of `N` arguments, so that the proved functions can call it.
    pub fn native<const N: usize>(
        function: impl Fn(&[Value; N]) -> Result<Value, Error> + 'static,
    ) -> Value {
        Value::Native(Rc::new(move |arguments| {
            let found = || format!("{} arguments", arguments.len());
            let wrong = |_| Error::Shape { expected: "all arguments at once", found: found() };
            function(arguments.try_into().map_err(wrong)?)
        }))
    }

    /// Returns the arguments of the value, or an error unless it is the constructor `tag` with `N` arguments.
    pub fn fields<const N: usize>(&self, tag: Tag) -> Result<&[Value; N], Error> {
        match self {
            Value::Constructor(found, fields) if *found == tag => {
                (&fields[..]).try_into().map_err(|_| self.shape_error("its number of fields"))
            }
            _ => Err(self.shape_error(CONSTRUCTORS[usize::from(tag.0)].0)),
        }
    }

    pub fn shape_error(&self, expected: &'static str) -> Error {
        Error::Shape { expected, found: format!("{self:?}") }
    }
}

/// Prints a constructor with the number of its fields and not with the fields, because values are large.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Number(number) => write!(f, "{number}"),
            Value::Constructor(tag, fields) => {
                write!(f, "{} of {} fields", CONSTRUCTORS[usize::from(tag.0)].0, fields.len())
            }
            Value::Function(_) | Value::Native(_) => f.write_str("a function"),
        }
    }
}

/// A Rust type that has a counterpart in Coq.
pub(crate) trait CoqValue: Sized {
    fn encode(&self) -> Value;
    fn decode(value: &Value) -> Result<Self, Error>;
}

impl CoqValue for u64 {
    fn encode(&self) -> Value {
        Value::Number(u128::from(*self))
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        match value {
            Value::Number(number) => {
                u64::try_from(*number).map_err(|_| value.shape_error("a number of 64 bits"))
            }
            _ => Err(value.shape_error("a number")),
        }
    }
}

impl CoqValue for bool {
    fn encode(&self) -> Value {
        Value::construct(if *self { Tag::TRUE } else { Tag::FALSE }, [])
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        match value {
            Value::Constructor(Tag::TRUE, _) => Ok(true),
            Value::Constructor(Tag::FALSE, _) => Ok(false),
            _ => Err(value.shape_error("a boolean")),
        }
    }
}

impl<A: CoqValue, B: CoqValue> CoqValue for (A, B) {
    fn encode(&self) -> Value {
        Value::construct(Tag::PAIR, [self.0.encode(), self.1.encode()])
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        let [a, b] = value.fields(Tag::PAIR)?;
        Ok((A::decode(a)?, B::decode(b)?))
    }
}

impl<A: CoqValue> CoqValue for Option<A> {
    fn encode(&self) -> Value {
        match self {
            Some(item) => Value::construct(Tag::SOME, [item.encode()]),
            None => Value::construct(Tag::NONE, []),
        }
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        if matches!(value, Value::Constructor(Tag::NONE, _)) {
            return Ok(None);
        }
        let [item] = value.fields(Tag::SOME)?;
        A::decode(item).map(Some)
    }
}

impl<A: CoqValue> CoqValue for Vec<A> {
    fn encode(&self) -> Value {
        let nil = Value::construct(Tag::NIL, []);
        self.iter().rev().fold(nil, |rest, item| Value::construct(Tag::CONS, [item.encode(), rest]))
    }

    fn decode(value: &Value) -> Result<Self, Error> {
        let mut items = Vec::new();
        let mut rest = value;
        while !matches!(rest, Value::Constructor(Tag::NIL, _)) {
            let [item, more] = rest.fields(Tag::CONS)?;
            items.push(A::decode(item)?);
            rest = more;
        }
        Ok(items)
    }
}
