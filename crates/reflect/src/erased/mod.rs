//! One type that stands for any service, so that generic code is compiled only once.
//!
//! The runtime and the HTTP API take minutes to compile for each [`Service`]. The programs
//! therefore use them only with [`ErasedService`], whose data are trait objects and whose methods call those
//! of a [`ServiceTable`]. The crate of a service compiles only this table. The library's `Server<S>` and
//! `Client<S>` stay typed, and use erased data only to migrate those of an earlier version.
//!
//! # The current table
//!
//! `Default`, `Deserialize` and functions such as [`Service::name`] have no argument that could bring the
//! table along. So a thread uses the table of the innermost [`ServiceTable::scope`], or else the one that
//! [`ServiceTable::install`] has set for the process. Only programs call `install`.
//!
//! # Transparency
//!
//! Messages, files, fingerprints and digests are those of the service itself, because the functions of
//! `encoding` recognise erased data and call their typed versions in the table. These are also the frequent
//! calls. Data inside other types, and JSON, take the slower way through `erased-serde`, which gives the same
//! output. It cannot replace the table, because fingerprints and digests depend on the names of Rust types.

mod migration;
mod samples;
mod table;

pub use migration::{Earlier, Migration, migrations_from};
pub use samples::erase_samples;
pub use table::ServiceTable;

use crate::ValueDigest;
use chinwag_proto::{
    AppliedUpdate, Datum, Encoding, Keys, Migrations, Order, Samples, Service, Tables, Timestamp,
    encoding::{self, DataError, Encode, Erasure, Origin},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::{any::Any, fmt, marker::PhantomData, sync::Arc};

/// The value of any service.
pub type ErasedService = Erased<ValuePart>;
/// An operation of any service.
pub type ErasedOp = Erased<OpPart>;
/// A query of any service.
pub type ErasedQuery = Erased<QueryPart>;
/// An answer of any service.
pub type ErasedAnswer = Erased<AnswerPart>;

/// Selects one of the four types of a service.
pub trait Part: Send + Sync + 'static {
    /// The place of the type in a [`ServiceTable`].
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

/// Data of a service whose type is not known. Clones share the data until one of them changes.
pub struct Erased<P>(Arc<dyn Object>, PhantomData<P>);

const OTHER_SERVICE: &str = "erased data are used only with the table of their service";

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

    /// Returns the data as a `T` of the service `S`. That is the erased type itself if `S` is erased.
    pub fn into_data<S: Service, T: Datum>(self) -> T {
        let mut erased = Some(self);
        if let Some(data) = (&mut erased as &mut dyn Any).downcast_mut::<Option<T>>() {
            return data.take().expect("it was just filled");
        }
        let any: Arc<dyn Any + Send + Sync> = erased.expect("it was just filled").0;
        let typed = any.downcast::<Typed<S, T>>().expect(OTHER_SERVICE);
        Arc::unwrap_or_clone(typed).0
    }

    /// Does the opposite of [`Erased::into_data`].
    fn from_data<S: Service>(data: &P::Of<S>) -> Self {
        let known = (data as &dyn Any).downcast_ref::<Self>();
        known.cloned().unwrap_or_else(|| Self::new::<S>(data.clone()))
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

impl<P> Serialize for Erased<P> {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        erased_serde::serialize(self.0.as_serialize(), serializer)
    }
}

impl<'de, P: Part> Deserialize<'de> for Erased<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut erased = <dyn erased_serde::Deserializer>::erase(deserializer);
        (ServiceTable::current().readers[P::INDEX].deserialize)(&mut erased)
            .map(Self::wrap)
            .map_err(Error::custom)
    }
}

impl Default for ErasedService {
    fn default() -> Self {
        (ServiceTable::current().default)()
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the method of the service")]
impl Service for ErasedService {
    const VERSION: u32 = panic!("generic code must call `S::version()` instead of `S::VERSION`");
    const ERASURE: Option<Erasure> = Some(Erasure { object, take });
    type Op = ErasedOp;
    type Query = ErasedQuery;
    type Answer = ErasedAnswer;

    fn name() -> &'static str {
        ServiceTable::current().name()
    }

    fn version() -> u32 {
        ServiceTable::current().version
    }

    fn encoding() -> Encoding {
        ServiceTable::current().encoding
    }

    fn is_store() -> bool {
        (ServiceTable::current().is_store)()
    }

    fn validate(op: &ErasedOp) -> Result<(), String> {
        (ServiceTable::current().validate)(op)
    }

    fn apply(&mut self, update: AppliedUpdate<'_, ErasedOp>) {
        (ServiceTable::current().apply)(self, update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, ErasedOp>) {
        (ServiceTable::current().merge_duplicate)(self, update);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        (ServiceTable::current().settled)(self, everywhere);
    }

    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        self.digest(applied).ok().flatten()
    }

    fn tables(&mut self, tables: &mut Tables<'_>) {
        (ServiceTable::current().tables)(self, tables);
    }

    fn frees_space(op: &ErasedOp) -> bool {
        (ServiceTable::current().frees_space)(op)
    }

    fn order(op: &ErasedOp) -> Order {
        (ServiceTable::current().order)(op)
    }

    fn decide(&self, so_far: &[ErasedOp], op: &ErasedOp) -> ErasedOp {
        (ServiceTable::current().decide)(self, so_far, op)
    }

    fn refusal(decided: &ErasedOp) -> Option<String> {
        (ServiceTable::current().refusal)(decided)
    }

    fn is_decision(op: &ErasedOp) -> bool {
        (ServiceTable::current().is_decision)(op)
    }

    fn fence() -> Option<ErasedOp> {
        (ServiceTable::current().fence)()
    }

    fn declined(op: &ErasedOp) -> Option<ErasedOp> {
        (ServiceTable::current().declined)(op)
    }

    fn tick(&self, elapsed_ms: u64) -> Option<ErasedOp> {
        (ServiceTable::current().tick)(self, elapsed_ms)
    }

    fn is_tick_urgent(&self) -> bool {
        (ServiceTable::current().is_tick_urgent)(self)
    }

    fn answer(&self, query: &ErasedQuery) -> ErasedAnswer {
        (ServiceTable::current().answer)(self, query)
    }

    fn shortened(answer: &ErasedAnswer) -> Option<ErasedAnswer> {
        (ServiceTable::current().shortened)(answer)
    }

    fn concerns(op: &ErasedOp, query: &ErasedQuery) -> Option<bool> {
        (ServiceTable::current().concerns)(op, query)
    }

    fn narrow(op: &ErasedOp, query: &ErasedQuery) -> Option<ErasedOp> {
        (ServiceTable::current().narrow)(op, query)
    }

    fn keys_of_update(op: &ErasedOp) -> Vec<Keys<'_>> {
        (ServiceTable::current().keys_of_update)(op)
    }

    fn keys_of_condition(op: &ErasedOp) -> Vec<Keys<'_>> {
        (ServiceTable::current().keys_of_condition)(op)
    }

    fn keys_of_query(query: &ErasedQuery) -> Vec<Keys<'_>> {
        (ServiceTable::current().keys_of_query)(query)
    }

    fn migrations() -> Migrations<Self> {
        Migrations::new((ServiceTable::current().migration)())
    }

    fn samples() -> Samples<Self> {
        (ServiceTable::current().samples)()
    }
}

impl ErasedService {
    pub(super) fn digest(&self, value_ts: &Timestamp) -> Result<Option<ValueDigest>, DataError> {
        (ServiceTable::current().digest)(self, value_ts)
    }
}

/// The methods that all data of a service have.
pub(super) trait Object: Encode + Any + Send + Sync {
    fn as_debug(&self) -> &dyn fmt::Debug;
    fn as_serialize(&self) -> &dyn erased_serde::Serialize;
    fn equals(&self, other: &dyn Object) -> bool;
}

/// Data of the service `S`, which selects their encoding.
#[derive(Clone)]
struct Typed<S, T>(T, PhantomData<S>);

impl<S: Service, T: Datum> Typed<S, T> {
    fn object(data: T) -> Arc<dyn Object> {
        Arc::new(Self(data, PhantomData))
    }
}

impl<S: Service, T: Datum> Object for Typed<S, T> {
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

    fn size(&self) -> Result<usize, DataError> {
        encoding::size::<S, T>(&self.0)
    }
}

/// Implements [`Erasure::object`].
#[inline]
fn object(data: &dyn Any) -> Option<&dyn Encode> {
    fn of<P: Part>(data: &dyn Any) -> Option<&dyn Encode> {
        Some(&*data.downcast_ref::<Erased<P>>()?.0)
    }
    of::<OpPart>(data)
        .or_else(|| of::<QueryPart>(data))
        .or_else(|| of::<AnswerPart>(data))
        .or_else(|| of::<ValuePart>(data))
}

/// Implements [`Erasure::take`] with the current table.
#[inline]
fn take<'a>(
    bytes: &'a [u8],
    origin: Origin,
    into: &mut dyn Any,
) -> Option<Result<&'a [u8], DataError>> {
    fn of<'a, P: Part>(
        bytes: &'a [u8],
        origin: Origin,
        into: &mut dyn Any,
    ) -> Option<Result<&'a [u8], DataError>> {
        let into = into.downcast_mut::<Option<Erased<P>>>()?;
        let taken = (ServiceTable::current().readers[P::INDEX].take)(bytes, origin);
        Some(taken.map(|(object, rest)| {
            *into = Some(Erased::wrap(object));
            rest
        }))
    }
    of::<OpPart>(bytes, origin, into)
        .or_else(|| of::<QueryPart>(bytes, origin, into))
        .or_else(|| of::<AnswerPart>(bytes, origin, into))
        .or_else(|| of::<ValuePart>(bytes, origin, into))
}

/// Decoded data with the remaining bytes.
type Taken<'a, T> = Result<(T, &'a [u8]), DataError>;
