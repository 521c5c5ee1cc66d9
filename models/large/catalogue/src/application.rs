//! The service that the models replicate. It wraps one of the real services, such as the bank account or the
//! store, and also records the order in which updates are applied.
//!
//! Each update has a *tag*, printed as `a`, `b` and so on, which is independent of the protocol's
//! identifiers. With tags, a property can tell which update was applied where, in which order and how often,
//! without trusting the timestamps that it is meant to check.
//!
//! Consensus orders a *forced* update among the other ordered updates, and an *immediate* one among all
//! updates. A *tick* is an ordered update with which the leader ends leases, and an *expiry* is a causal
//! update that removes overdue values.

use crate::{
    properties::reason::join,
    store::{self, FIRST_EXPIRY, FIRST_TICK, StoreAction, StoreBug, StoreUpdate, words},
};
use chinwag_proto::{
    causal::{ClientId, RequestId, Timestamp},
    service::{Admittance, AppliedUpdate, Encoding, Order, Request, Service, StoreHooks, Timeout},
};
use chinwag_service::{
    demos::{
        BankAccount, BankOp, BulletinBoard, Counter, NaiveAccount, NaiveOp, OrSet, OrSetOp, Post,
        Shown,
    },
    dynamic::ValueDigest,
    store::{Store, StoreOp, StoreQuery},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies an update in a model by its index among all updates of the model's scripts.
pub type Tag = u8;

/// Maximum number of operations in a model: the number of bits in a set of tags.
pub const TAGS_MAX: usize = 32;

/// The tag of the no-op that a leader proposes to fill a position ([`Service::fence`]). No client waits for
/// it, so every set of tags is considered to contain it.
pub(crate) const FENCE: Tag = Tag::MAX;

/// A set of tags.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tags(pub u32);

impl Tags {
    /// Creates the set of these tags.
    pub fn from_slice(tags: &[Tag]) -> Self {
        tags.iter().copied().collect()
    }

    /// Returns the set with one more tag.
    pub fn with(self, tag: Tag) -> Self {
        if tag == FENCE { self } else { Self(self.0 | 1 << tag) }
    }

    /// Returns the set without this tag.
    pub fn without(self, tag: Tag) -> Self {
        Self(self.0 & !Self::from_slice(&[tag]).0)
    }

    /// Returns the union.
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the tags that `other` lacks.
    pub fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns whether the set has no tag.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns whether the set contains the tag.
    pub fn contains(self, tag: Tag) -> bool {
        tag == FENCE || self.0 >> tag & 1 == 1
    }

    /// Returns whether this set is a subset of `other`.
    pub fn is_subset(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }
}

impl FromIterator<Tag> for Tags {
    fn from_iter<I: IntoIterator<Item = Tag>>(tags: I) -> Self {
        tags.into_iter().fold(Self::default(), Self::with)
    }
}

/// Prints the set as `{a,c}`.
impl fmt::Debug for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = (0..TAGS_MAX as Tag).filter(|t| self.contains(*t)).map(name).collect();
        write!(f, "{{{}}}", names.join(","))
    }
}

/// Prints the set for a sentence: `a, c`, or `nothing`.
impl fmt::Display for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join((0..TAGS_MAX as Tag).filter(|tag| self.contains(*tag)).map(name)))
    }
}

/// Returns the printed name of a tag: `a`, `b`, ..
pub fn name(tag: Tag) -> String {
    if tag == FENCE {
        return "fence".into();
    }

    let letter = char::from(b'a' + tag % 26);
    if tag < 26 { letter.into() } else { format!("{letter}{}", tag / 26) }
}

/// An update of a model.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Op {
    /// Identifies the update among all updates of the model.
    pub tag: Tag,
    /// The effect on the value of the service.
    pub payload: Payload,
}

impl Op {
    /// Returns the operation of the store, in a model of the store.
    pub(crate) fn as_store_op(&self) -> Option<&StoreOp> {
        let Payload::Store(update) = &self.payload else { return None };
        Some(&update.op)
    }
}

/// A mapping from each tag to the operation that a client sends for it.
#[derive(Clone, Copy, Debug)]
pub enum Operations {
    /// A function computes the operation from the tag.
    Function(fn(Tag) -> Op),
    /// The operations of a bank account: see [`ServiceKind::Bank`].
    Bank(&'static [BankAction]),
    /// The operations of [`ServiceKind::Settling`].
    Settling(&'static [Order]),
    /// The operations of [`ServiceKind::Store`], with a seeded bug.
    Store(&'static [StoreAction], Option<StoreBug>),
}

impl Operations {
    /// Returns the operation for a tag.
    pub fn get(self, tag: Tag) -> Op {
        match self {
            Self::Function(op) => op(tag),
            Self::Bank(actions) => {
                let op = match actions[usize::from(tag) % actions.len()] {
                    BankAction::Deposit => BankOp::Deposit(10),
                    BankAction::Withdraw => BankOp::Withdraw(10),
                    BankAction::Interest => BankOp::Interest(100),
                };
                Op { tag, payload: Payload::Bank(op) }
            }
            Self::Settling(orders) => {
                let payload = match orders[usize::from(tag) % orders.len()] {
                    Order::Causal => Payload::Settling,
                    Order::Forced => Payload::Ordered,
                    Order::Immediate => Payload::Immediate,
                };
                Op { tag, payload }
            }
            Self::Store(actions, bug) => {
                let action = actions[usize::from(tag) % actions.len()];
                Op { tag, payload: Payload::Store(StoreUpdate::new(action, tag, bug)) }
            }
        }
    }
}

/// An update that a client sends in a model of a bank account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BankAction {
    /// Deposits 10, as a causal update.
    Deposit,
    /// Withdraws 10, as a forced update.
    Withdraw,
    /// Adds 100 % interest, as an immediate update.
    Interest,
}

impl From<Order> for BankAction {
    fn from(order: Order) -> Self {
        match order {
            Order::Causal => Self::Deposit,
            Order::Forced => Self::Withdraw,
            Order::Immediate => Self::Interest,
        }
    }
}

/// The service that a model replicates, and the operations that its clients send. A list has one element for
/// each update of the model. If there are more updates, it starts over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceKind {
    /// The value is only the order in which the updates were applied. Replicas may differ in that order, so
    /// convergence means that they have applied the same set.
    Transcript,
    /// A counter.
    Counter,
    /// Updates alternate between adding and removing one element.
    Set,
    /// Every update writes one register.
    Registers,
    /// The first update of the model is a post, the others answer it.
    Board,
    /// A bank account.
    Bank(&'static [BankAction]),
    /// The first update deposits 10, the second tries to withdraw 10, and the third 5. Withdrawals are
    /// causal.
    NaiveBank,
    /// A value that stores the last timestamp passed to [`Service::settled`], from its first causal update
    /// on. Its updates differ only in their order.
    Settling(&'static [Order]),
    /// The key-value store.
    Store(&'static [StoreAction]),
}

impl ServiceKind {
    /// Whether the service has ordered updates.
    pub fn has_ordered_updates(self) -> bool {
        match self {
            Self::Settling(orders) => orders.iter().any(|order| *order != Order::Causal),
            _ => matches!(self, Self::Bank(_) | Self::Store(_)),
        }
    }
}

/// Returns the operation for each tag.
pub fn operation(service: ServiceKind, bug: Option<StoreBug>) -> Operations {
    Operations::Function(match service {
        ServiceKind::Transcript => |tag| Op { tag, payload: Payload::Noop },
        ServiceKind::Counter => |tag| Op { tag, payload: Payload::Count(1 << tag) },
        ServiceKind::Set => |tag| {
            let op = if tag % 2 == 0 { OrSetOp::Add } else { OrSetOp::Remove }("x".to_owned());
            Op { tag, payload: Payload::Set(op) }
        },
        ServiceKind::Registers => |tag| {
            let key = REGISTER.to_owned();
            let value = name(tag);
            Op { tag, payload: Payload::Register(StoreOp::Put { key, value }) }
        },
        ServiceKind::Board => |tag| {
            let text = name(tag);
            let first = RequestId { client: ClientId(0), serial: Default::default() };
            let post = if tag == 0 { Post::new(text) } else { Post::reply(first, text) };
            Op { tag, payload: Payload::Post(post) }
        },
        ServiceKind::Bank(actions) => return Operations::Bank(actions),
        ServiceKind::Settling(orders) => return Operations::Settling(orders),
        ServiceKind::Store(actions) => return Operations::Store(actions, bug),
        ServiceKind::NaiveBank => |tag| {
            let amount = 10 / u64::from(tag.max(1));
            let op = if tag == 0 { NaiveOp::Deposit(amount) } else { NaiveOp::Withdraw(amount) };
            Op { tag, payload: Payload::NaiveBank(op) }
        },
    })
}

/// The effect of an update on the value of the service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Payload {
    /// No effect except for the order of execution.
    Noop,
    /// Counter.
    Count(i64),
    /// Observed-remove set.
    Set(OrSetOp),
    /// Register map.
    Register(StoreOp),
    /// Bulletin board.
    Post(Post),
    /// Bank account.
    Bank(BankOp),
    /// Bank account without forced withdrawals.
    NaiveBank(NaiveOp),
    /// A forced operation that changes no value.
    Ordered,
    /// An immediate operation that changes no value.
    Immediate,
    /// A causal operation of [`ServiceKind::Settling`].
    Settling,
    /// The store with deadlines, conditions and batches.
    Store(StoreUpdate),
}

/// The value of the service that the model is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Value {
    /// No update has run, or the service is the transcript, whose value is the order itself.
    #[default]
    Order,
    /// Counter.
    Count(Counter),
    /// Observed-remove set.
    Set(OrSet),
    /// Register map.
    Registers(Store),
    /// Bulletin board.
    Board(BulletinBoard),
    /// Bank account.
    Bank(BankAccount),
    /// Bank account without forced withdrawals.
    NaiveBank(NaiveAccount),
    /// The entries of the timestamp that was last reported as settled.
    Settled(Vec<(u16, u64)>),
    /// The store with deadlines, conditions and batches.
    Store(Store),
}

/// The replicated service of every model: the value of a real service, and the order of its updates.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Application {
    /// The operations in the order in which they ran here.
    pub order: Vec<Tag>,
    /// The value of the service after these updates.
    pub value: Value,
}

/// The answer to a query.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Answer {
    /// The operations that the answer reflects, in their order.
    pub order: Vec<Tag>,
    /// The service's own answer, as people would read it.
    pub shown: String,
}

impl Service for Application {
    const ENCODING: Encoding = Encoding::Compact;
    const STORE_HOOKS: StoreHooks<Self> = StoreHooks {
        has_seen_enough: |application, op, prev| match (&application.value, &op.payload) {
            (Value::Registers(store), Payload::Register(op))
            | (Value::Store(store), Payload::Store(StoreUpdate { op, .. })) => {
                (Store::STORE_HOOKS.has_seen_enough)(store, op, prev)
            }
            _ => false,
        },
        must_follow: |op, earlier| match (&op.payload, earlier.as_store_op()) {
            (Payload::Store(update), Some(earlier)) => update.must_follow(earlier),
            _ => false,
        },
        // Only a host or a session asks these, and the models have neither.
        replaces_latest: false,
        context: |_| None,
        admits: |_, _, _, _| Admittance::Yes,
        cause_of_decline: |_, _, _| None,
        // These concern the queries of the store, and this service has a query of its own.
        check_answer: |_, _, _| Ok(()),
        shortened: |_| None,
        validate_subscription: |_| Ok(()),
        narrow: |_, _| None,
        refresh: |_, _, _| None,
        has_left_unchanged: |_, _, _| false,
    };
    type Op = Op;
    type Query = ();
    type Answer = Answer;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        if update.op.tag != FENCE {
            self.order.push(update.op.tag);
        }
        self.value.apply(update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
        match (&mut self.value, &update.op.payload) {
            (Value::Set(set), Payload::Set(op)) => set.merge_duplicate(update.with_op(op)),
            (Value::Registers(map), Payload::Register(op)) => {
                map.merge_duplicate(update.with_op(op))
            }
            (Value::Store(store), Payload::Store(store_update)) => {
                if store_update.bug == Some(StoreBug::ReplacesWithEachRecord) {
                    // The deletion needs an identifier of its own, or it would also remove the value that
                    // this update wrote.
                    let id = RequestId::in_model(u64::MAX, 0);
                    let deletion = StoreOp::Delete(store_update.op.key().into());
                    store.apply(AppliedUpdate { id, ..update.with_op(&deletion) });
                }
                store.merge_duplicate(update.with_op(&store_update.for_duplicate()))
            }
            _ => {}
        }
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        if let Value::Settled(all) = &mut self.value {
            *all = everywhere.entries().map(|(k, n)| (k.0, n)).collect();
        }
    }

    /// Returns the applied operations, and the digest that a replica of the ready-made service would report.
    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        let digest = match &self.value {
            Value::Order | Value::Settled(_) => Ok(None),
            Value::Count(value) => ValueDigest::compute(value, applied),
            Value::Set(value) => ValueDigest::compute(value, applied),
            Value::Registers(value) | Value::Store(value) => ValueDigest::compute(value, applied),
            Value::Board(value) => ValueDigest::compute(value, applied),
            Value::Bank(value) => ValueDigest::compute(value, applied),
            // This service needs no digest, because the properties compare its answers directly.
            Value::NaiveBank(_) => return None,
        };

        let tags: Tags = self.order.iter().copied().collect();
        Some((tags, digest.expect("a ready-made service has a digest")))
    }

    fn fence() -> Option<Op> {
        Some(Op { tag: FENCE, payload: Payload::Ordered })
    }

    /// Gives each tick the next free tag, so that the properties of updates also hold for ticks.
    fn tick(&self, due: &[Timeout]) -> Option<Op> {
        let Value::Store(store) = &self.value else { return None };
        let tag = (FIRST_TICK..FIRST_EXPIRY).find(|tag| !self.order.contains(tag))?;
        let update = StoreUpdate { op: store.tick(due)?, bug: None };
        Some(Op { tag, payload: Payload::Store(update) })
    }

    fn timeouts(&self) -> Vec<Timeout> {
        let Value::Store(store) = &self.value else { return Vec::new() };
        store.timeouts()
    }

    /// Returns the store's expiry with a placeholder tag. The model's replica fills in the real tag, which
    /// depends on the replica.
    fn expiry(&self, now_ms: u64) -> Option<Op> {
        let Value::Store(store) = &self.value else { return None };
        let update = StoreUpdate { op: store.expiry(now_ms)?, bug: None };
        Some(Op { tag: FENCE, payload: Payload::Store(update) })
    }

    fn may_set_deadline(op: &Op) -> bool {
        match &op.payload {
            Payload::Register(op) | Payload::Store(StoreUpdate { op, .. }) => {
                Store::may_set_deadline(op)
            }
            _ => false,
        }
    }

    fn declined(op: &Op) -> Option<Op> {
        Some(Op { tag: op.tag, payload: Payload::Ordered })
    }

    fn order(op: &Op) -> Order {
        match &op.payload {
            Payload::Bank(op) => BankAccount::order(op),
            Payload::Store(update) => update.order(),
            Payload::Ordered => Order::Forced,
            Payload::Immediate => Order::Immediate,
            _ => Order::Causal,
        }
    }

    fn decide(&self, so_far: &[Op], op: &Op) -> Op {
        let payload = match &op.payload {
            Payload::Bank(op) => {
                let earlier = so_far.iter().filter_map(|op| match &op.payload {
                    Payload::Bank(op) => Some(op.clone()),
                    _ => None,
                });
                let empty = BankAccount::default();
                let account = if let Value::Bank(account) = &self.value { account } else { &empty };
                Payload::Bank(account.decide(&earlier.collect::<Vec<_>>(), op))
            }
            Payload::Store(update) => {
                let earlier = so_far.iter().filter_map(Op::as_store_op).cloned();
                let empty = Store::default();
                let store = if let Value::Store(store) = &self.value { store } else { &empty };
                Payload::Store(update.decide(store, &earlier.collect::<Vec<_>>()))
            }
            payload => payload.clone(),
        };

        Op { tag: op.tag, payload }
    }

    fn answer(&self, (): &()) -> Answer {
        Answer { order: self.order.clone(), shown: self.value.show() }
    }
}

impl Value {
    /// Returns the initial value of the service to which this operation belongs.
    fn initial_for(payload: &Payload) -> Self {
        match payload {
            Payload::Noop | Payload::Ordered | Payload::Immediate => Value::Order,
            Payload::Settling => Value::Settled(Vec::new()),
            Payload::Count(_) => Value::Count(Counter::default()),
            Payload::Set(_) => Value::Set(OrSet::default()),
            Payload::Register(_) => Value::Registers(Store::default()),
            Payload::Store(_) => Value::Store(Store::default()),
            Payload::Post(_) => Value::Board(BulletinBoard::default()),
            Payload::Bank(_) => Value::Bank(BankAccount::default()),
            Payload::NaiveBank(_) => Value::NaiveBank(NaiveAccount::default()),
        }
    }

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        if *self == Value::Order {
            *self = Self::initial_for(&update.op.payload);
        }

        match (self, &update.op.payload) {
            (Value::Settled(_), Payload::Settling)
            | (_, Payload::Noop | Payload::Ordered | Payload::Immediate) => {}
            (Value::Count(value), Payload::Count(op)) => value.apply(update.with_op(op)),
            (Value::Set(value), Payload::Set(op)) => value.apply(update.with_op(op)),
            (Value::Registers(value), Payload::Register(op)) => value.apply(update.with_op(op)),
            (Value::Board(value), Payload::Post(op)) => value.apply(update.with_op(op)),
            (Value::Bank(value), Payload::Bank(op)) => value.apply(update.with_op(op)),
            (Value::NaiveBank(value), Payload::NaiveBank(op)) => value.apply(update.with_op(op)),
            (Value::Store(value), Payload::Store(store_update)) => {
                let all = Timestamp::from_iter([u64::MAX; 2]);
                let sees_all = store_update.bug == Some(StoreBug::ExpiresUnseen)
                    && matches!(store_update.op, StoreOp::Expire(_));
                let update = if sees_all { AppliedUpdate { prev: &all, ..update } } else { update };
                value.apply(update.with_op(&store_update.applied()))
            }
            (value, payload) => {
                unreachable!("a model has one service, not {value:?} and {payload:?}")
            }
        }
    }

    /// Returns the answer of the service as text. It is empty for the transcript.
    pub fn show(&self) -> String {
        match self {
            Value::Order | Value::Settled(_) => String::new(),
            Value::Count(value) => format!("{}", value.answer(&())),
            Value::Set(value) => format!("{:?}", value.answer(&())),
            Value::Registers(value) => {
                store::show_answer(value, &StoreQuery::Lookup(REGISTER.into()))
            }
            Value::Board(value) => {
                let line = |p: Shown| format!("{}{}", ">".repeat(p.depth), p.text);
                format!("{:?}", value.answer(&()).into_iter().map(line).collect::<Vec<_>>())
            }
            Value::Bank(value) => format!("{}", value.answer(&())),
            Value::NaiveBank(value) => format!("{}", value.answer(&())),
            Value::Store(value) => store::show(value),
        }
    }

    /// Returns the name of a violated invariant of the service, such as that a balance is never negative.
    pub fn violated(&self) -> Option<&'static str> {
        match self {
            Value::Bank(value) if value.answer(&()) < 0 => Some("no balance is ever negative"),
            _ => None,
        }
    }
}

/// The key that all updates of [`ServiceKind::Registers`] write.
pub const REGISTER: &str = "x";

impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&name(self.tag))?;
        match &self.payload {
            Payload::Noop | Payload::Ordered | Payload::Immediate | Payload::Settling => Ok(()),
            Payload::Count(n) => write!(f, "({n:+})"),
            Payload::Set(op) => write!(f, "({op:?})"),
            Payload::Register(op) | Payload::Store(StoreUpdate { op, .. }) => {
                write!(f, "({})", words::operation(op))
            }
            Payload::Post(post) => write!(f, "({:?})", post.text),
            Payload::Bank(op) => write!(f, "({op:?})"),
            Payload::NaiveBank(op) => write!(f, "({op:?})"),
        }
    }
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", names(&self.order), self.shown)
    }
}

/// Describes a client's request in a few words.
pub fn describe_request(request: &Request<Application>) -> String {
    match request {
        Request::Update(op) => format!("update {op:?}"),
        Request::Independent(op) => format!("independent update {op:?}"),
        Request::Query(()) => "query".to_owned(),
        Request::Tell { to, .. } => format!("message to {to:?}"),
    }
}

/// Formats a sequence of tags as `<a b c>`.
pub fn names(order: &[Tag]) -> String {
    let names: Vec<_> = order.iter().map(|t| name(*t)).collect();
    format!("<{}>", names.join(" "))
}
