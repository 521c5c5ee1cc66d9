//! The application: the trait that a program implements to replicate its data, and the types in its methods.
//!
//! [`Service`] is in this file. `keys.rs` describes which data a request touches, and `samples.rs` how to
//! test a service. `migration.rs` and `conversion.rs` convert data and messages between versions of a
//! service, and `panics.rs` catches panics in its methods. `store_hooks.rs` has the functions that only the
//! key-value store needs.

mod conversion;
mod keys;
mod migration;
mod panics;
mod recent;
mod samples;
mod store_hooks;

pub use conversion::Converter;
pub use keys::Keys;
pub use migration::MigrateFrom;
pub use panics::{Interruption, PANIC_TEXT_MAX, ServicePanic, Unanswered, panic_message, validate};
pub use recent::Recent;
pub use samples::{Completed, Model, ModelStep, Property, Samples, SearchSettings, model};
pub use store_hooks::{Admittance, Refresh, StaleCopy, StoreHooks};

use crate::{
    causal::{ClientId, RequestId, Timestamp},
    storage::{Tables, encoding::Erasure},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    any::Any,
    fmt::{self, Debug},
    hash::Hash,
    marker::PhantomData,
};

/// Requirements for every value that the protocol stores or sends.
///
/// All suitable types implement it automatically. They need no order and no hash, so floating-point numbers
/// and JSON values are possible.
pub trait Datum:
    Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

impl<T> Datum for T where
    T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

/// A service whose types can be hashed. Only stateright's actors need it: see `chinwag::testing::actor`.
///
/// All suitable services implement it automatically.
pub trait Hashable:
    Service<Op: Eq + Hash + Ord, Query: Eq + Hash + Ord, Answer: Eq + Hash + Ord> + Eq + Hash
{
}

impl<S> Hashable for S where
    S: Service<Op: Eq + Hash + Ord, Query: Eq + Hash + Ord, Answer: Eq + Hash + Ord> + Eq + Hash
{
}

/// An update with its identifier and its position in the causal order.
///
/// Most services use only `op`. A service that must know whether another update is concurrent with this one,
/// such as a register with several values, checks whether `prev` covers a timestamp of the other update. It
/// must then know *all* timestamps of the other update: see [`Service::merge_duplicate`].
///
/// Store and compare timestamps whole. A new member can add an entry to later timestamps, and after a restore
/// into a smaller cluster, the index of an entry need not match the number of a replica.
#[derive(Debug)]
#[derive_where(Clone, Copy)]
pub struct AppliedUpdate<'a, Op> {
    /// The operation that the client sent.
    pub op: &'a Op,
    /// The identifier of the update, which is the same at every replica.
    pub id: RequestId,
    /// The dependencies: everything that the client had seen when it sent the update.
    pub prev: &'a Timestamp,
    /// The unique timestamp of this record.
    ///
    /// An update that two replicas recorded has two timestamps, and replicas differ in the one that they see
    /// first. A value that stores timestamps must therefore store all of them.
    pub ts: &'a Timestamp,
    /// When the client made the update, in milliseconds since 1970. A client follows the clock of a member,
    /// and uses its own clock only until it has received a member's status.
    ///
    /// All replicas get the same time, so `apply` may use it in the place of a clock. Clocks can be wrong:
    /// two updates can have the same time, and an update can have an earlier one than its dependencies.
    pub time_ms: u64,
}

impl<'a, Op> AppliedUpdate<'a, Op> {
    /// Returns this update with another operation, for a service that contains another service.
    pub fn with_op<Other>(self, op: &'a Other) -> AppliedUpdate<'a, Other> {
        let Self { id, prev, ts, time_ms, .. } = self;
        AppliedUpdate { op, id, prev, ts, time_ms }
    }
}

/// The order in which replicas apply an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Order {
    /// The update is applied after everything that its client had seen. Replicas may apply concurrent updates
    /// in different orders. One reachable replica is enough to accept it.
    #[default]
    Causal,
    /// Like `Causal`, but every replica also applies all forced updates in the same order. This takes
    /// consensus, so a quorum of the members must be reachable.
    Forced,
    /// Like `Forced`, but ordered against *all* updates, including causal ones: every replica applies the
    /// same set of updates before it. So it need not commute with any other update. The client gets the reply
    /// when every member has applied it.
    ///
    /// All members must be reachable. If one does not answer, the update is refused. The
    /// service must have a [`fence`](Service::fence).
    Immediate,
}

/// The format in which the data of a service are stored and sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// CBOR with the names of fields and variants. It supports `serde_json::Value`, tagged and untagged
    /// enums, `flatten` and `skip_serializing_if`.
    #[default]
    SelfDescribing,
    /// `postcard`, which has no names, and so is smaller and faster. It supports only types with a fixed
    /// structure: a replica does not start if a part of its schema is unknown, as in a JSON value.
    Compact,
}

/// The version of a service, and the fingerprint of its types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceTypes {
    /// [`Service::VERSION`].
    pub version: u32,
    /// The checksum of the schema. Zero if it is not known, which matches any fingerprint.
    pub fingerprint: u32,
}

impl ServiceTypes {
    /// Returns whether data of these types can be read as the other types.
    pub fn fits(self, other: Self) -> bool {
        let is_known = self.fingerprint != 0 && other.fingerprint != 0;
        self.version == other.version && (!is_known || self.fingerprint == other.fingerprint)
    }
}

/// Prints `version 2 (types 5f3a12bc)`.
impl fmt::Display for ServiceTypes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}", self.version)?;
        if self.fingerprint == 0 { Ok(()) } else { write!(f, " (types {:08x})", self.fingerprint) }
    }
}

/// A replicated data type: a value, the updates that change it, and the queries that read it.
///
/// The value is the implementing type itself. Every replica starts with its `Default`.
///
/// # What to implement
///
/// Only five items are required: the types [`Self::Op`], [`Self::Query`] and [`Self::Answer`], and the
/// methods [`Self::apply`] and [`Self::answer`]. All others have defaults, and come in these groups:
///
/// - **Validation and limits**, to refuse bad operations, and to handle a full disk: [`Self::validate`],
///   [`Self::frees_space`].
/// - **Testing**, to check that replicas converge: [`Self::samples`], [`Self::comparable`].
/// - **Name and versions**, to change your types after deployment: [`Self::NAME`], [`Self::name`],
///   [`Self::VERSION`], [`Self::COMPATIBLE_SINCE`], [`Self::ENCODING`], [`Self::migrations`].
/// - **Concurrent writes**, for CRDTs that compare timestamps: [`Self::merge_duplicate`].
/// - **Storage and garbage collection**, to keep data on disk and to drop tombstones: [`Self::tables`],
///   [`Self::reindex`], [`Self::settled`], [`Self::collect_garbage`].
/// - **Ordered updates**, for operations that do not commute and need consensus: [`Self::order`],
///   [`Self::decide`], [`Self::refusal`], [`Self::is_decision`], [`Self::fence`].
/// - **Expiry and timeouts**, for values with deadlines and for leases: [`Self::expiry`],
///   [`Self::may_set_deadline`], [`Self::timeouts`], [`Self::tick`].
/// - **Keys**, to tell access control and subscriptions which data a request touches:
///   [`Self::keys_of_update`], [`Self::keys_of_condition`], [`Self::keys_of_query`].
/// - **Subscriptions**, to control which updates subscribers receive: [`Self::concerns`].
///
/// # Law
///
/// `apply` never fails, is deterministic, and concurrent updates commute. Two replicas that apply the same
/// updates in different orders, both respecting causality, must then give the same answers. The command
/// `check` tests this with the [samples](Service::samples).
///
/// A service that breaks the law diverges. For example, `NaiveAccount` refuses withdrawals in `apply`, so its
/// balance depends on their order. Operations that cannot commute need a stronger [`Order`].
///
/// # Panics
///
/// A panic in a method does not stop the replica, unless the program is built with `panic = "abort"`.
/// Normally only the request fails. See [`Service::apply`] for a panic on an update that is already stored.
pub trait Service: Datum + Default {
    // ---- Required items ----

    /// The content of an update, which changes the value and does not read it.
    type Op: Datum;

    /// The content of a query, which reads the value and does not change it.
    type Query: Datum;

    /// The result of a query.
    type Answer: Datum;

    /// Applies one update. It cannot fail and returns nothing, because updates do not read.
    ///
    /// After a panic, the replica reloads its value from disk. It refuses the update if nobody has stored it
    /// yet. Otherwise the update and all that depend on it stay blocked there until a corrected program
    /// starts.
    fn apply(&mut self, update: AppliedUpdate<'_, Self::Op>);

    /// Answers a query.
    fn answer(&self, query: &Self::Query) -> Self::Answer;

    // ---- Validation and limits ----

    /// Refuses an operation that is invalid for every value, with a reason for the client.
    ///
    /// The client calls this method before it sends an update, and a replica before it records one. Stored
    /// updates are not validated again, so a later program can have a stricter rule.
    fn validate(op: &Self::Op) -> Result<(), String> {
        let _ = op;
        Ok(())
    }

    /// Returns whether an operation only removes data. A replica accepts such updates on a full disk.
    fn frees_space(op: &Self::Op) -> bool {
        let _ = op;
        false
    }

    // ---- Testing ----

    /// Lists a few operations and queries, from which the command `check` of the service's program generates
    /// its runs. In a test, `Self::samples().check()` does the same.
    fn samples() -> Samples<Self> {
        Samples::new()
    }

    /// Returns the data that the commands `doctor` and `check` compare to detect divergence between replicas
    /// that have applied the same updates, namely those in `applied`.
    ///
    /// The default is a copy of the value after `settled(applied)`. The order in sets and maps never counts.
    /// Implement this method if correct replicas can store the same answers in different ways, for example
    /// in a `Vec` that `answer` sorts. Return answers, such as `Some(self.answer(&()))`, or `None::<()>` to
    /// opt out. A large value without `settled` can return `Some(self)`, which saves the copy.
    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        let mut copy = self.clone();
        copy.settled(applied);
        Some(copy)
    }

    // ---- Name and versions ----

    /// The name of the service in config files, data directories and messages, for example `todo`.
    ///
    /// The default, `""`, selects the type's name. Replicas of services with different names refuse to work
    /// together, so set it before you rename the type.
    const NAME: &'static str = "";

    /// Returns the name: [`Service::NAME`], or else the name of the type.
    fn name() -> &'static str {
        if !Self::NAME.is_empty() {
            return Self::NAME;
        }

        let path = std::any::type_name::<Self>();
        let path = path.split('<').next().unwrap_or(path);
        path.rsplit("::").next().unwrap_or(path)
    }

    /// The version of the types of this service. Increase it whenever you change any of them, or their
    /// meaning. Then set [`Service::COMPATIBLE_SINCE`], or write a [migration](Service::migrations).
    ///
    /// Replicas refuse stored data, peers and clients that have the same version but other types.
    const VERSION: u32 = 1;

    /// The oldest version whose data and requests this one reads without a migration.
    ///
    /// Since that version, the types may only have gained variants, and fields with `#[serde(default)]`. A
    /// replica checks that at its start. It cannot check that the earlier operations still have the same
    /// effect.
    const COMPATIBLE_SINCE: u32 = Self::VERSION;

    /// The format of the data. Changing it requires a new [`Service::VERSION`], just like changing a type.
    const ENCODING: Encoding = Encoding::SelfDescribing;

    /// Returns how data from before [`Service::COMPATIBLE_SINCE`] are read. Without it, a replica refuses
    /// them.
    fn migrations() -> Migrations<Self> {
        Migrations::none()
    }

    // ---- Concurrent writes ----

    /// Receives another timestamp of an update that is already applied. This happens if a client's retry was
    /// recorded by a second replica. The operation must not be applied again.
    ///
    /// Only services that compare timestamps need this method, and `data_fields!` generates it for the
    /// built-in CRDTs. The replica calls it before it applies any update whose `prev` covers this timestamp.
    /// The documentation of `Stamps` explains why that matters.
    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Self::Op>) {
        let _ = update;
    }

    // ---- Storage and garbage collection ----

    /// Names the [tables](crate::storage::Table) whose rows a replica keeps on disk, with [`Tables::add`].
    /// The rest of the value stays in memory, and every checkpoint writes all of it.
    ///
    /// The method must not change the value, and must not depend on the rows of a table.
    fn tables(&mut self, tables: &mut Tables<'_>) {
        let _ = tables;
    }

    /// Makes the value consistent after `chinwag salvage` has lost some rows of its tables, for example by
    /// building an index again. Only a service whose rows refer to each other needs this method.
    fn reindex(&mut self) {}

    /// Tells the service that the updates covered by `everywhere` are *settled*, so that it can drop their
    /// tombstones. Every member has received a settled update, and this replica has applied it, and also all
    /// that a member had accepted before. So nothing new is settled while a member is absent.
    ///
    /// Compare whole timestamps, with [`Timestamp::covers`]. A single entry proves nothing, because an update
    /// with missing dependencies can be overtaken by later updates of the same replica.
    ///
    /// Replicas call this method at different times, so it must not change any answer, now or later.
    ///
    /// Beware that a client that has not seen a settled update can still send a concurrent one. The command
    /// `check` reports it if you drop a tombstone that such an update needs.
    fn settled(&mut self, everywhere: &Timestamp) {
        let _ = everywhere;
    }

    /// Frees a part of the data that earlier updates have only marked as deleted. Returns whether it has
    /// found any, so that the replica calls it again after other requests.
    ///
    /// A call should take a few milliseconds at most. Replicas call this method at different times, so it
    /// must change no answer, now or later, and [`Service::comparable`] must not show its progress.
    fn collect_garbage(&mut self) -> bool {
        false
    }

    // ---- Ordered updates ----

    /// Returns the order that an operation needs. It must depend on the operation only.
    fn order(op: &Self::Op) -> Order {
        let _ = op;
        Order::Causal
    }

    /// Decides a forced operation: returns the operation that every replica applies, for example a refusal.
    ///
    /// This method runs once, on one replica, before the operation gets its place in the total order. All
    /// forced operations with earlier places are reflected in the value or listed in `so_far`. Causal updates
    /// that this replica has not seen may be missing.
    ///
    /// After a panic, the update takes its place without any effect, and its client gets an error.
    fn decide(&self, so_far: &[Self::Op], op: &Self::Op) -> Self::Op {
        let _ = so_far;
        op.clone()
    }

    /// If a decided operation is a refusal, returns the reason for the client, for example `balance too low`.
    fn refusal(decided: &Self::Op) -> Option<String> {
        let _ = decided;
        None
    }

    /// Returns whether an operation is a result of [`Service::decide`] that no client may send, for example
    /// `Reserved { seat }`. By default, this holds for the refusals.
    ///
    /// The client gets the decision as the outcome of its update.
    fn is_decision(op: &Self::Op) -> bool {
        Self::refusal(op).is_some()
    }

    /// Returns a forced no-op, if the service has one.
    ///
    /// A client sends it before a query that must reflect all ordered updates: see `Client::synchronize`. It
    /// also takes the place of an [immediate](Order::Immediate) update that cannot be applied.
    fn fence() -> Option<Self::Op> {
        None
    }

    // ---- Expiry and timeouts ----

    /// Returns an operation that removes some of the values whose deadlines have passed at `now_ms`, in
    /// milliseconds since 1970, or `None` if there are none.
    ///
    /// Each member calls this method ten times a second, and records the operation as an update that depends
    /// on everything that the member has applied. The operation must be [causal](Order::Causal). It must also
    /// be a [decision](Service::is_decision), so that no client can send it. `Expiring` has an example.
    fn expiry(&self, now_ms: u64) -> Option<Self::Op> {
        let _ = now_ms;
        None
    }

    /// Like [`Service::expiry`], but removes only the values that `recent` selects.
    ///
    /// A member that has started alone cannot trust its clock, so it calls `expiry` with a time that is late
    /// by its downtime. With this method, the values that it has written since then still expire on time.
    fn recent_expiry(&self, recent: Recent) -> Option<Self::Op> {
        let _ = recent;
        None
    }

    /// Returns whether the answer to a query may include a value whose deadline has passed at `now_ms`.
    ///
    /// A replica that cannot remove its overdue values refuses such a query, and the client tries elsewhere.
    /// `true` is always safe. With the default, the replica answers with the overdue values.
    fn reads_overdue(&self, query: &Self::Query, now_ms: u64) -> bool {
        let _ = (query, now_ms);
        false
    }

    /// Returns whether this operation may compute a deadline from its [time](AppliedUpdate::time_ms).
    ///
    /// If not, a client can save a round trip by giving the update its own time, or that of an earlier
    /// response. With a deadline, that could make the value expire early. For a service of your own, this
    /// matters for the first update of a session, and with an idempotency key over HTTP.
    fn may_set_deadline(op: &Self::Op) -> bool {
        let _ = op;
        true
    }

    /// Returns the running timeouts whose expiry all replicas must agree on by consensus, such as leases.
    ///
    /// A member starts measuring a timeout, on its monotonic clock, when this method first returns it.
    fn timeouts(&self) -> Vec<Timeout> {
        Vec::new()
    }

    /// Returns an operation that ends some of the expired [timeouts](Service::timeouts) in `due`. Ignore
    /// those that an update has ended in the meantime.
    ///
    /// The consensus leader proposes it without calling [`Service::decide`]. It must be
    /// [forced](Order::Forced), and a [decision](Service::is_decision), so that no client can send it.
    fn tick(&self, due: &[Timeout]) -> Option<Self::Op> {
        let _ = due;
        None
    }

    // ---- Keys ----

    /// Returns the keys that an update can change. By default, it can change anything.
    ///
    /// An update must change only the answers of queries that [read](Service::keys_of_query) one of these
    /// keys, because the replica skips the subscribers of all other queries. The command `check` tests this.
    /// A client of the HTTP API needs the right to write these keys.
    fn keys_of_update(op: &Self::Op) -> Vec<Keys<'_>> {
        let _ = op;
        vec![Keys::ALL]
    }

    /// Returns the keys on whose values the outcome of an update depends. A client of the HTTP API needs the
    /// right to read them.
    ///
    /// By default, every ordered update has a condition on its own keys. Implement this method if
    /// [`Service::decide`] also reads other keys.
    fn keys_of_condition(op: &Self::Op) -> Vec<Keys<'_>> {
        if Self::order(op) == Order::Causal { Vec::new() } else { Self::keys_of_update(op) }
    }

    /// Returns the keys whose values can be in the answer, or can influence it. A client of the HTTP API
    /// needs the right to read them.
    ///
    /// The replica need not tell the query's subscribers about updates of other
    /// [keys](Service::keys_of_update). The default, all keys, is always correct, but then every update costs
    /// time for this query's subscribers.
    fn keys_of_query(query: &Self::Query) -> Vec<Keys<'_>> {
        let _ = query;
        vec![Keys::ALL]
    }

    // ---- Subscriptions ----

    /// Tells whether an update can change the answer of a query, for subscriptions.
    ///
    /// Judge only by the operation and the query, because replicas apply concurrent updates in different
    /// orders.
    ///
    /// - `Some(true)`: subscribers are told of every such update.
    /// - `Some(false)`: the update never changes this answer.
    /// - `None`, the default: subscribers are told if the answer has changed. A change that was undone
    ///   immediately can be left out. The replica has to answer the query after each update to find out.
    ///
    /// Never return `Some(true)` if the [keys of the update](Service::keys_of_update) and the [keys of the
    /// query](Service::keys_of_query) are disjoint, because the replica may skip such an update without
    /// calling this method.
    fn concerns(op: &Self::Op, query: &Self::Query) -> Option<bool> {
        let _ = (op, query);
        None
    }

    // ---- Internal hooks, which are no part of the stable interface ----

    /// The further functions of the key-value store, and of a service that wraps it.
    #[doc(hidden)]
    const STORE_HOOKS: StoreHooks<Self> = StoreHooks::NONE;

    /// The encoding hooks of the type-erased service, which stands for a service chosen at run time.
    #[doc(hidden)]
    const ERASURE: Option<Erasure> = None;

    /// Returns [`Service::ENCODING`]. Generic code calls this function, because an erased service has no
    /// constants.
    #[doc(hidden)]
    fn encoding() -> Encoding {
        Self::ENCODING
    }

    /// Returns a function that calls [`Service::decide`] for the successive updates of one proposal. `so_far`
    /// may only grow between calls. This lets a type-erased service convert each decision once, instead of
    /// once for each later update.
    #[doc(hidden)]
    fn decider(&self) -> impl FnMut(&[Self::Op], &Self::Op) -> Self::Op {
        |so_far, op| self.decide(so_far, op)
    }

    /// Returns the operation that replaces an immediate one if a replica does not answer. Only the models
    /// implement it, because they must know the replaced operation.
    #[doc(hidden)]
    fn declined(op: &Self::Op) -> Option<Self::Op> {
        let _ = op;
        Self::fence()
    }

    /// Returns whether data can come from a compatible version, and so can lack fields.
    #[doc(hidden)]
    fn fills_defaults() -> bool {
        Self::COMPATIBLE_SINCE < Self::VERSION
    }
}

/// A timeout that an ordered update has started, such as that of a lease. See [`Service::timeouts`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timeout {
    /// The position of that update in the total order. It distinguishes a renewed timeout from the old one.
    pub position: u64,
    /// The duration, in milliseconds. With zero, the timeout is due as soon as there is a leader.
    pub after_ms: u64,
}

/// A request of the program that uses the client.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Request<S: Service> {
    /// Changes the data. The update depends on all earlier requests of this session.
    Update(S::Op),
    /// Changes the data without waiting for the timestamps of earlier updates. There is no order between this
    /// update and those.
    Independent(S::Op),
    /// Reads the data.
    Query(S::Query),
    /// Sends a message to another client, together with everything that this client has seen.
    Tell {
        /// The receiver.
        to: ClientId,
        /// The content.
        body: Vec<u8>,
    },
}

/// How a service reads data of earlier versions.
pub struct Migrations<S: Service> {
    /// The migration from the version before. Its type belongs to the crate `chinwag-service`.
    #[doc(hidden)]
    pub last: Option<&'static (dyn Any + Send + Sync)>,
    service: PhantomData<S>,
}

impl<S: Service> Migrations<S> {
    /// This version reads no data of earlier versions.
    pub fn none() -> Self {
        Self::new(None)
    }

    /// Returns the migrations that end with `last`, the migration from the version before.
    #[doc(hidden)]
    pub fn new(last: Option<&'static (dyn Any + Send + Sync)>) -> Self {
        Self { last, service: PhantomData }
    }
}

/// Returns the reason to give the client if the decided operation declines its update, and otherwise `None`.
pub fn reason_to_decline<S: Service>(decided: &S::Op) -> Option<String> {
    if S::fence().as_ref() == Some(decided) {
        return Some("a member does not answer, or its service has panicked on an update".into());
    }

    // If `refusal` panics, report the update as applied, because we cannot promise that it had no effect.
    let reason = ServicePanic::catch("refusal", decided, || S::refusal(decided));
    reason.unwrap_or_default()
}
