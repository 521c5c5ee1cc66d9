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

macro_rules! constructors {
    ($($constant:ident = $name:literal / $arity:literal),* $(,)?) => {
        #[allow(
            non_camel_case_types,
            clippy::upper_case_acronyms,
            dead_code,
            reason = "only counts: its variants are named as the constants are"
        )]
        enum Place { $($constant),* }
        #[allow(dead_code, reason = "some are only inside of values that this crate never inspects")]
        impl Tag {
            $(pub const $constant: Tag = Tag(Place::$constant as u16);)*
        }
        /// Every constructor that the extracted functions use, with its number of arguments, except numerals.
        /// A file with others, or without these, is refused.
        pub(crate) const CONSTRUCTORS: &[(&str, usize)] = &[$(($name, $arity)),*];
    };
}

constructors! {
    TRUE = "True" / 0, FALSE = "False" / 0, SOME = "Some" / 1, NONE = "None" / 0,
    PAIR = "Pair" / 2, NIL = "Nil" / 0, CONS = "Cons" / 2,
    PARAMS = "Build_Params" / 5, REQUEST = "Mkreq" / 4, RECORD = "Mkrec" / 6, REPLICA = "Mkrm" / 10,
    GOSSIP = "Mkgsp" / 7, LOG = "CLog" / 2, DISCARD = "CDiscard" / 1, CONFIG = "Mkcfg" / 9,
    MANAGER = "Mkmgr" / 4, READ_ONLY = "ReadOnly" / 0, UNKNOWN_PAST = "UnknownPast" / 0,
    OVERLOADED = "Overloaded" / 0, SEND_REPLY = "OReply" / 2, SEND_ANSWER = "OAnswer" / 3,
    SEND_REFUSAL = "ORefuse" / 2, SEND_GOSSIP = "OGossip" / 1, SEND_PULL = "OPull" / 2,
    LOST = "OLost" / 2, WORK = "Mkwork" / 4, SIBLING = "Mksibling" / 4, PUT = "Put" / 2,
    DELETE = "Delete" / 1, EQUAL = "Eq" / 0, LESS = "Lt" / 0, GREATER = "Gt" / 0,
    UNIT = "Tt" / 0, SEAT = "Mkseat" / 3, ORDERER = "Mkorderer" / 4, ORDERED_WORK = "Mkowork" / 6,
    FOLLOWER = "Follower" / 0, CANDIDATE = "Candidate" / 1, LEADER = "Leader" / 3,
    FORWARD = "Forward" / 1, NEW_VIEW = "NewView" / 1, JOINED = "Joined" / 2, PROPOSE = "Propose" / 1,
    ACCEPTED = "Accepted" / 1, CHOSEN = "Chosen" / 1, JOIN = "Join" / 1, ACCEPT = "Accept" / 1,
    ORDERS = "Orders" / 1, SAYS = "Says" / 2, CLOCK = "Clock" / 0, UPDATES = "Updates" / 1,
    QUERIES = "Queries" / 2, HEARS = "Hears" / 2, PULLS = "Pulls" / 2, TICKS = "Ticks" / 1,
    RESTARTS = "Restarts" / 0,
}

impl Value {
    pub fn construct<const N: usize>(tag: Tag, fields: [Value; N]) -> Value {
        Value::Constructor(tag, Rc::from(fields))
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
