//! Type erasure for services: one type that stands for any service, so that generic code is compiled only
//! once.
//!
//! The replica, the client and the HTTP API take minutes to compile. They are therefore instantiated only for
//! [`ErasedService`], which holds its data as trait objects and dispatches its methods through a
//! [`ServiceVTable`]. The crate of a service compiles only this vtable, and thin wrappers such as `Server<S>`
//! and `Client<S>`.
//!
//! `vtable.rs` and `store_hooks.rs` build the vtable, `migration.rs` converts data between versions of a
//! service, and `samples.rs` erases the types of its test data.
//!
//! # Scopes
//!
//! Every erased value points to its vtable. But `Default`, `Deserialize`, [`Service::fence`] and a few other
//! functions have no such value as an argument. They use a thread-local vtable, which
//! [`ServiceVTable::scope`] sets. A replica enters the scope of its service whenever it runs the protocol, so
//! one process can run several services.
//!
//! # Transparency
//!
//! Erasure does not change messages, fingerprints or digests. The functions of `encoding` recognise erased
//! data, and call the typed code through the vtable. This fast path covers the frequent calls.
//!
//! JSON goes through the slower `erased-serde`, with the same output. So does erased data nested in another
//! type, if the encoding is self-describing. In the compact encoding, nested erased data becomes a byte
//! string instead: that encoding limits nesting by stack usage, and `erased-serde` would need many times more
//! stack.

mod migration;
mod samples;
mod store_hooks;
mod vtable;

pub use migration::{EarlierVersion, Migration, migrations_from};
pub use samples::erase_samples;
pub use vtable::ServiceVTable;

use crate::dynamic::ValueDigest;
use chinwag_proto::{
    causal::Timestamp,
    service::{
        AppliedUpdate, Datum, Encoding, Keys, Migrations, Order, Recent, Samples, Service,
        StoreHooks, Timeout,
    },
    storage::{
        Tables,
        encoding::{self, DataError, Encode, Erasure, Origin},
    },
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error, ser};
use std::{any::Any, fmt, marker::PhantomData, sync::Arc};

/// The value of any service.
pub type ErasedService = Erased<ValuePart>;
/// An operation of any service.
pub type ErasedOp = Erased<OpPart>;
/// A query of any service.
pub type ErasedQuery = Erased<QueryPart>;
/// An answer of any service.
pub type ErasedAnswer = Erased<AnswerPart>;

/// Selects one of the four types of a service: its value, operation, query or answer.
pub trait Part: Send + Sync + 'static {
    /// The index of the type's decoder in a [`ServiceVTable`].
    const INDEX: usize;
    /// The type in the service `S`.
    type Of<S: Service>: Datum;
}

macro_rules! parts {
    ($($index:literal $part:ident $type:ty;)*) => {
        $(#[doc = concat!("Selects `", stringify!($type), "`.")]
        pub enum $part {}

        impl Part for $part {
            const INDEX: usize = $index;
            type Of<S: Service> = $type;
        })*
    };
}

parts! {
    0 ValuePart S;
    1 OpPart S::Op;
    2 QueryPart S::Query;
    3 AnswerPart S::Answer;
}

/// A type-erased value, operation, query or answer. Clones are cheap, because the data is copied only on
/// write.
pub struct Erased<P>(Arc<dyn Object>, PhantomData<P>);

const OTHER_SERVICE: &str = "erased data are used only with the vtable of their service";

impl<P: Part> Erased<P> {
    /// Erases the type of data of the service `S`.
    pub fn new<S: Service>(data: P::Of<S>) -> Self {
        Self::wrap(Typed::<S, _>::object(data))
    }

    /// Returns the typed data. Panics if they belong to another service.
    pub fn get<S: Service>(&self) -> &P::Of<S> {
        let any: &dyn Any = &*self.0;
        &any.downcast_ref::<Typed<S, P::Of<S>>>().expect(OTHER_SERVICE).0
    }

    fn get_mut<S: Service>(&mut self) -> &mut P::Of<S> {
        if Arc::strong_count(&self.0) > 1 {
            *self = Self::new::<S>(self.get::<S>().clone());
        }
        let any: &mut dyn Any = Arc::get_mut(&mut self.0).expect("no clone shares the data");
        &mut any.downcast_mut::<Typed<S, P::Of<S>>>().expect(OTHER_SERVICE).0
    }

    /// Returns the typed data. Panics if they belong to another service.
    pub fn into_typed<S: Service>(self) -> P::Of<S> {
        let any: Arc<dyn Any + Send + Sync> = self.0;
        Arc::unwrap_or_clone(any.downcast::<Typed<S, P::Of<S>>>().expect(OTHER_SERVICE)).0
    }

    /// Returns the service to which the data belong.
    pub fn service(&self) -> &'static ServiceVTable {
        self.0.service()
    }

    /// Encodes the data at the end of a buffer. See [`encoding::append`].
    pub fn append(&self, out: &mut Vec<u8>) -> Result<(), DataError> {
        self.0.append(out)
    }

    /// Encodes the data. See [`encoding::encode`].
    pub fn encode(&self) -> Result<Vec<u8>, DataError> {
        encoding::encode::<ErasedService, _>(self)
    }

    /// Encodes the data, and checks that the bytes decode to equal data.
    pub fn encode_checked(&self) -> Result<Vec<u8>, DataError> {
        self.service().scope(|| encoding::encode_checked::<ErasedService, _>(self))
    }

    /// Returns the size of the encoded data, in bytes.
    pub fn size(&self) -> Result<usize, DataError> {
        self.0.size()
    }

    fn wrap(object: Arc<dyn Object>) -> Self {
        Self(object, PhantomData)
    }
}

impl<P: Part> Clone for Erased<P> {
    fn clone(&self) -> Self {
        Self::wrap(Arc::clone(&self.0))
    }
}

impl<P> PartialEq for Erased<P> {
    fn eq(&self, other: &Self) -> bool {
        self.0.equals(&*other.0)
    }
}

impl<P> fmt::Debug for Erased<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_debug().fmt(f)
    }
}

impl<P: Part> Serialize for Erased<P> {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        if serializer.is_human_readable() {
            return erased_serde::serialize(self.0.as_serialize(), serializer);
        }
        serializer.serialize_bytes(&self.encode().map_err(ser::Error::custom)?)
    }
}

impl<'de, P: Part> Deserialize<'de> for Erased<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            let bytes = <&[u8]>::deserialize(deserializer)?;
            return encoding::decode::<ErasedService, _>(bytes).map_err(Error::custom);
        }

        let mut erased = <dyn erased_serde::Deserializer>::erase(deserializer);
        (ServiceVTable::current().decoders[P::INDEX].deserialize)(&mut erased)
            .map(Self::wrap)
            .map_err(Error::custom)
    }
}

impl Default for ErasedService {
    fn default() -> Self {
        ServiceVTable::current().default_value()
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the method of the service")]
impl Service for ErasedService {
    const VERSION: u32 = panic!("an erased service has its version in its vtable");
    const ERASURE: Option<Erasure> = Some(Erasure { object, take });
    const STORE_HOOKS: StoreHooks<Self> = store_hooks::DISPATCH;
    type Op = ErasedOp;
    type Query = ErasedQuery;
    type Answer = ErasedAnswer;

    fn name() -> &'static str {
        ServiceVTable::current().name()
    }

    fn encoding() -> Encoding {
        ServiceVTable::current().encoding
    }

    fn fills_defaults() -> bool {
        let service = ServiceVTable::current();
        service.compatible_since < service.version
    }

    fn validate(op: &ErasedOp) -> Result<(), String> {
        (op.service().validate)(op)
    }

    fn apply(&mut self, update: AppliedUpdate<'_, ErasedOp>) {
        (self.service().apply)(self, update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, ErasedOp>) {
        (self.service().merge_duplicate)(self, update);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        (self.service().settled)(self, everywhere);
    }

    fn collect_garbage(&mut self) -> bool {
        (self.service().collect_garbage)(self)
    }

    fn reindex(&mut self) {
        (self.service().reindex)(self);
    }

    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        self.digest(applied).ok().flatten()
    }

    fn tables(&mut self, tables: &mut Tables<'_>) {
        (self.service().tables)(self, tables);
    }

    fn frees_space(op: &ErasedOp) -> bool {
        (op.service().frees_space)(op)
    }

    fn may_set_deadline(op: &ErasedOp) -> bool {
        (op.service().may_set_deadline)(op)
    }

    fn order(op: &ErasedOp) -> Order {
        (op.service().order)(op)
    }

    fn decide(&self, so_far: &[ErasedOp], op: &ErasedOp) -> ErasedOp {
        self.decider()(so_far, op)
    }

    fn decider(&self) -> impl FnMut(&[ErasedOp], &ErasedOp) -> ErasedOp {
        (self.service().decider)(self)
    }

    fn refusal(decided: &ErasedOp) -> Option<String> {
        (decided.service().refusal)(decided)
    }

    fn is_decision(op: &ErasedOp) -> bool {
        (op.service().is_decision)(op)
    }

    fn fence() -> Option<ErasedOp> {
        ServiceVTable::current().fence()
    }

    fn declined(op: &ErasedOp) -> Option<ErasedOp> {
        (op.service().declined)(op)
    }

    fn expiry(&self, now_ms: u64) -> Option<ErasedOp> {
        (self.service().expiry)(self, now_ms)
    }

    fn recent_expiry(&self, recent: Recent) -> Option<ErasedOp> {
        (self.service().recent_expiry)(self, recent)
    }

    fn reads_overdue(&self, query: &ErasedQuery, now_ms: u64) -> bool {
        (self.service().reads_overdue)(self, query, now_ms)
    }

    fn tick(&self, due: &[Timeout]) -> Option<ErasedOp> {
        (self.service().tick)(self, due)
    }

    fn timeouts(&self) -> Vec<Timeout> {
        (self.service().timeouts)(self)
    }

    fn answer(&self, query: &ErasedQuery) -> ErasedAnswer {
        (self.service().answer)(self, query)
    }

    fn concerns(op: &ErasedOp, query: &ErasedQuery) -> Option<bool> {
        (op.service().concerns)(op, query)
    }

    fn keys_of_update(op: &ErasedOp) -> Vec<Keys<'_>> {
        (op.service().keys_of_update)(op)
    }

    fn keys_of_condition(op: &ErasedOp) -> Vec<Keys<'_>> {
        (op.service().keys_of_condition)(op)
    }

    fn keys_of_query(query: &ErasedQuery) -> Vec<Keys<'_>> {
        (query.service().keys_of_query)(query)
    }

    fn migrations() -> Migrations<Self> {
        Migrations::new((ServiceVTable::current().migration)())
    }

    fn samples() -> Samples<Self> {
        ServiceVTable::current().samples()
    }
}

impl ErasedService {
    /// Returns the digest of the value. See [`ValueDigest::compute`].
    pub fn digest(&self, value_ts: &Timestamp) -> Result<Option<ValueDigest>, DataError> {
        (self.service().digest)(self, value_ts)
    }
}

/// The trait object behind [`Erased`].
pub(super) trait Object: Encode + Any + Send + Sync {
    fn service(&self) -> &'static ServiceVTable;
    fn as_debug(&self) -> &dyn fmt::Debug;
    fn as_serialize(&self) -> &dyn erased_serde::Serialize;
    fn equals(&self, other: &dyn Object) -> bool;
}

/// Data of type `T`, tagged with the service `S` that determines its encoding.
#[derive(Clone)]
struct Typed<S, T>(T, PhantomData<S>);

impl<S: Service, T: Datum> Typed<S, T> {
    #[inline(never)] // So that crates share it: see `ServiceVTable::for_service`.
    fn object(data: T) -> Arc<dyn Object> {
        Arc::new(Self(data, PhantomData))
    }
}

impl<S: Service, T: Datum> Object for Typed<S, T> {
    fn service(&self) -> &'static ServiceVTable {
        ServiceVTable::for_service::<S>()
    }

    fn as_debug(&self) -> &dyn fmt::Debug {
        &self.0
    }

    fn as_serialize(&self) -> &dyn erased_serde::Serialize {
        &self.0
    }

    fn equals(&self, other: &dyn Object) -> bool {
        (other as &dyn Any).downcast_ref::<Self>().is_some_and(|other| self.0 == other.0)
    }
}

impl<S: Service, T: Datum> Encode for Typed<S, T> {
    fn type_name(&self) -> &'static str {
        std::any::type_name::<T>()
    }

    fn append(&self, out: &mut Vec<u8>) -> Result<(), DataError> {
        encoding::append::<S, T>(&self.0, out)
    }

    fn encode_sorted(&self) -> Result<Vec<u8>, DataError> {
        encoding::encode_sorted::<S, T>(&self.0)
    }

    fn encode_unordered(&self) -> Result<Vec<u8>, DataError> {
        encoding::encode_unordered::<S, T>(&self.0)
    }

    fn size(&self) -> Result<usize, DataError> {
        encoding::size::<S, T>(&self.0)
    }
}

/// Implements [`Erasure::object`].
#[inline]
fn object(data: &dyn Any) -> Option<&dyn Encode> {
    fn downcast<P: Part>(data: &dyn Any) -> Option<&dyn Encode> {
        Some(&*data.downcast_ref::<Erased<P>>()?.0)
    }

    downcast::<OpPart>(data)
        .or_else(|| downcast::<QueryPart>(data))
        .or_else(|| downcast::<AnswerPart>(data))
        .or_else(|| downcast::<ValuePart>(data))
}

/// Implements [`Erasure::take`] with the vtable of the current scope.
#[inline]
fn take<'a>(
    bytes: &'a [u8],
    origin: Origin,
    into: &mut dyn Any,
) -> Option<Result<&'a [u8], DataError>> {
    fn take_part<'a, P: Part>(
        bytes: &'a [u8],
        origin: Origin,
        into: &mut dyn Any,
    ) -> Option<Result<&'a [u8], DataError>> {
        let into = into.downcast_mut::<Option<Erased<P>>>()?;
        Some(ServiceVTable::current().take(bytes, origin).map(|(data, rest)| {
            *into = Some(data);
            rest
        }))
    }

    take_part::<OpPart>(bytes, origin, into)
        .or_else(|| take_part::<QueryPart>(bytes, origin, into))
        .or_else(|| take_part::<AnswerPart>(bytes, origin, into))
        .or_else(|| take_part::<ValuePart>(bytes, origin, into))
}

/// Decoded data with the remaining bytes.
type Taken<'a, T> = Result<(T, &'a [u8]), DataError>;
