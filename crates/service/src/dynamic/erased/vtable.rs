//! The vtable through which type-erased code calls a service. This is the only code that is recompiled when
//! the service changes, so it should not call large generic functions.
//!
//! `mod.rs` explains type erasure and scopes.

use super::{
    Erased, ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, Object, Part, Taken, Typed,
    erase_samples, store_hooks,
};
use crate::{dynamic::ValueDigest, schema, store::Store};
use chinwag_proto::{
    causal::Timestamp,
    service::{
        AppliedUpdate, Datum, Encoding, Keys, Order, Recent, Samples, Service, StoreHooks, Timeout,
    },
    storage::{
        Tables,
        encoding::{self, DataError, Origin},
    },
};
use serde::de::Error;
use std::{
    any::{Any, TypeId},
    cell::Cell,
    fmt,
    sync::Arc,
};

thread_local! {
    static SCOPED: Cell<Option<&'static ServiceVTable>> = const { Cell::new(None) };
}

/// Decides the ordered updates of one consensus proposal in turn. See [`Service::decider`].
type Decider<'a> = Box<dyn FnMut(&[ErasedOp], &ErasedOp) -> ErasedOp + 'a>;

/// The constants and methods of one service, to which [`ErasedService`] dispatches. Most fields correspond to
/// the [`Service`] method of the same name.
pub struct ServiceVTable {
    /// Identifies the Rust type of the service.
    pub type_id: TypeId,
    /// The version of the service.
    pub version: u32,
    /// The oldest version whose data needs no migration. See [`Service::COMPATIBLE_SINCE`].
    pub compatible_since: u32,
    /// The service's [`Service::STORE_HOOKS`], for erased data.
    pub store_hooks: StoreHooks<ErasedService>,
    /// Returns the structure of the service's types as text.
    pub describe: fn() -> String,
    /// Returns the paths of the fields that have a default, such as `operation.Add.urgent`.
    pub optional_fields: fn() -> Vec<String>,
    /// Returns the JSON Schemas of the service's types.
    pub json_schemas: fn() -> schema::JsonSchemas,
    /// Returns the operations that no client can send.
    pub decisions: fn() -> schema::Decisions,
    /// The format of the service's data.
    pub encoding: Encoding,
    /// The decoders of the service's four types, indexed by [`Part::INDEX`].
    pub(super) decoders: [Decoder; 4],
    name: fn() -> &'static str,
    default: fn() -> ErasedService,
    pub(super) validate: fn(&ErasedOp) -> Result<(), String>,
    pub(super) apply: fn(&mut ErasedService, AppliedUpdate<'_, ErasedOp>),
    pub(super) merge_duplicate: fn(&mut ErasedService, AppliedUpdate<'_, ErasedOp>),
    pub(super) settled: fn(&mut ErasedService, &Timestamp),
    pub(super) collect_garbage: fn(&mut ErasedService) -> bool,
    pub(super) reindex: fn(&mut ErasedService),
    pub(super) digest: fn(&ErasedService, &Timestamp) -> Result<Option<ValueDigest>, DataError>,
    pub(super) tables: fn(&mut ErasedService, &mut Tables<'_>),
    pub(super) frees_space: fn(&ErasedOp) -> bool,
    pub(super) may_set_deadline: fn(&ErasedOp) -> bool,
    pub(super) order: fn(&ErasedOp) -> Order,
    pub(super) decider: fn(&ErasedService) -> Decider<'_>,
    pub(super) refusal: fn(&ErasedOp) -> Option<String>,
    pub(super) is_decision: fn(&ErasedOp) -> bool,
    fence: fn() -> Option<ErasedOp>,
    pub(super) declined: fn(&ErasedOp) -> Option<ErasedOp>,
    pub(super) tick: fn(&ErasedService, &[Timeout]) -> Option<ErasedOp>,
    pub(super) expiry: fn(&ErasedService, u64) -> Option<ErasedOp>,
    pub(super) recent_expiry: fn(&ErasedService, Recent) -> Option<ErasedOp>,
    pub(super) reads_overdue: fn(&ErasedService, &ErasedQuery, u64) -> bool,
    pub(super) timeouts: fn(&ErasedService) -> Vec<Timeout>,
    pub(super) answer: fn(&ErasedService, &ErasedQuery) -> ErasedAnswer,
    pub(super) concerns: fn(&ErasedOp, &ErasedQuery) -> Option<bool>,
    pub(super) keys_of_update: fn(&ErasedOp) -> Vec<Keys<'_>>,
    pub(super) keys_of_condition: fn(&ErasedOp) -> Vec<Keys<'_>>,
    pub(super) keys_of_query: fn(&ErasedQuery) -> Vec<Keys<'_>>,
    pub(super) migration: fn() -> Option<&'static (dyn Any + Send + Sync)>,
    samples: fn() -> Samples<ErasedService>,
}

impl ServiceVTable {
    /// Returns the vtable of a service.
    // A release build shares a generic function between crates only if it is never inlined. Otherwise each
    // crate that names a service would compile all of that service's methods, decoders and schemas again.
    #[inline(never)]
    pub const fn for_service<S: Service>() -> &'static Self {
        &const { Self::new::<S>() }
    }

    /// Returns the vtable of the key-value store. Because of this function, it is compiled in this crate, and
    /// all later crates share it.
    #[inline(never)]
    pub const fn for_store() -> &'static Self {
        Self::for_service::<Store>()
    }

    /// Returns whether this is the vtable of `S`.
    pub fn is<S: Service>(&self) -> bool {
        self.type_id == TypeId::of::<S>()
    }

    /// Returns the name of the service.
    pub fn name(&self) -> &'static str {
        (self.name)()
    }

    /// Returns the value before any update.
    pub fn default_value(&self) -> ErasedService {
        (self.default)()
    }

    /// Returns [`Service::fence`].
    pub fn fence(&self) -> Option<ErasedOp> {
        (self.fence)()
    }

    /// Returns [`Service::samples`].
    pub fn samples(&self) -> Samples<ErasedService> {
        (self.samples)()
    }

    /// Rewrites an "unknown variant" error, so that it lists only the operations that a client can send.
    pub fn without_decisions(&self, error: String) -> String {
        if error.contains("unknown variant") {
            (self.decisions)().remove_from(error)
        } else {
            error
        }
    }

    /// Decodes the data at the beginning of `bytes`, and returns them with the remaining bytes. See
    /// [`encoding::take`].
    pub fn take<'a, P: Part>(&self, bytes: &'a [u8], origin: Origin) -> Taken<'a, Erased<P>> {
        let (object, rest) = (self.decoders[P::INDEX].take)(bytes, origin)?;
        Ok((Erased::wrap(object), rest))
    }

    /// Makes [`ErasedService`] stand for this service in this thread, while `run` runs.
    pub fn scope<T>(&'static self, run: impl FnOnce() -> T) -> T {
        struct Restore(Option<&'static ServiceVTable>);
        impl Drop for Restore {
            fn drop(&mut self) {
                SCOPED.set(self.0);
            }
        }

        let _restore = Restore(SCOPED.replace(Some(self)));
        run()
    }

    /// Returns the vtable that [`ErasedService`] stands for in this thread. Panics outside of
    /// [`Self::scope`].
    #[inline]
    pub fn current() -> &'static Self {
        SCOPED.get().expect("this use of erased data needs `ServiceVTable::scope`")
    }

    const fn new<S: Service>() -> Self {
        assert!(S::COMPATIBLE_SINCE <= S::VERSION, "`COMPATIBLE_SINCE` must not exceed `VERSION`");
        Self {
            type_id: TypeId::of::<S>(),
            version: S::VERSION,
            compatible_since: S::COMPATIBLE_SINCE,
            optional_fields: schema::optional_fields::<S>,
            store_hooks: store_hooks::erase::<S>(),
            describe: schema::describe_service::<S>,
            json_schemas: schema::json_schemas::<S>,
            decisions: schema::Decisions::find::<S>,
            encoding: S::ENCODING,
            decoders: [
                Decoder::for_value::<S>(),
                Decoder::new::<S, S::Op>(),
                Decoder::new::<S, S::Query>(),
                Decoder::new::<S, S::Answer>(),
            ],
            name: S::name,
            default: || Erased::new::<S>(S::default()),
            validate: |op| S::validate(op.get::<S>()),
            apply: |value, update| value.get_mut::<S>().apply(typed::<S>(update)),
            merge_duplicate: |value, update| {
                value.get_mut::<S>().merge_duplicate(typed::<S>(update))
            },
            settled: |value, everywhere| value.get_mut::<S>().settled(everywhere),
            collect_garbage: |value| value.get_mut::<S>().collect_garbage(),
            reindex: |value| value.get_mut::<S>().reindex(),
            digest: |value, value_ts| ValueDigest::compute(value.get::<S>(), value_ts),
            tables: |value, tables| value.get_mut::<S>().tables(tables),
            frees_space: |op| S::frees_space(op.get::<S>()),
            may_set_deadline: |op| S::may_set_deadline(op.get::<S>()),
            order: |op| S::order(op.get::<S>()),
            decider: |value| {
                // `so_far` only grows between calls, so each operation is converted once.
                let mut typed = Vec::new();
                Box::new(move |so_far, op| {
                    typed.extend(so_far[typed.len()..].iter().map(|op| op.get::<S>().clone()));
                    Erased::new::<S>(value.get::<S>().decide(&typed, op.get::<S>()))
                })
            },
            refusal: |decided| S::refusal(decided.get::<S>()),
            is_decision: |op| S::is_decision(op.get::<S>()),
            fence: || S::fence().map(ErasedOp::new::<S>),
            declined: |op| S::declined(op.get::<S>()).map(ErasedOp::new::<S>),
            tick: |value, due| value.get::<S>().tick(due).map(ErasedOp::new::<S>),
            expiry: |value, now_ms| value.get::<S>().expiry(now_ms).map(ErasedOp::new::<S>),
            recent_expiry: |value, recent| {
                value.get::<S>().recent_expiry(recent).map(ErasedOp::new::<S>)
            },
            reads_overdue: |value, query, now_ms| {
                value.get::<S>().reads_overdue(query.get::<S>(), now_ms)
            },
            timeouts: |value| value.get::<S>().timeouts(),
            answer: |value, query| Erased::new::<S>(value.get::<S>().answer(query.get::<S>())),
            concerns: |op, query| S::concerns(op.get::<S>(), query.get::<S>()),
            keys_of_update: |op| S::keys_of_update(op.get::<S>()),
            keys_of_condition: |op| S::keys_of_condition(op.get::<S>()),
            keys_of_query: |query| S::keys_of_query(query.get::<S>()),
            migration: || S::migrations().last,
            samples: || erase_samples(S::samples()),
        }
    }
}

/// Compares by type and not by address, because each crate that uses a service can have its own copy of the
/// vtable.
impl PartialEq for ServiceVTable {
    fn eq(&self, other: &Self) -> bool {
        self.type_id == other.type_id
    }
}

impl Eq for ServiceVTable {}

impl fmt::Debug for ServiceVTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name(), self.version)
    }
}

type TakenObject<'a> = Taken<'a, Arc<dyn Object>>;
type Deserialized = Result<Arc<dyn Object>, erased_serde::Error>;

/// The functions that read one type of a service.
pub(super) struct Decoder {
    pub take: fn(&[u8], Origin) -> TakenObject<'_>,
    pub deserialize: fn(&mut dyn erased_serde::Deserializer<'_>) -> Deserialized,
}

impl Decoder {
    const fn new<S: Service, T: Datum>() -> Self {
        Self {
            take: take::<S, T>,
            deserialize: |from| erased_serde::deserialize(from).map(Typed::<S, T>::object),
        }
    }

    /// Returns the decoder for the service's value. It omits the `erased-serde` path, which would be costly
    /// to compile for this largest type. Only checkpoints and snapshots contain the value, and they decode it
    /// separately.
    const fn for_value<S: Service>() -> Self {
        Self {
            take: take::<S, S>,
            deserialize: |_| Err(Error::custom("an erased value cannot be read inside other data")),
        }
    }
}

fn take<S: Service, T: Datum>(bytes: &[u8], origin: Origin) -> Taken<'_, Arc<dyn Object>> {
    encoding::take::<S, T>(bytes, origin).map(|(data, rest)| (Typed::<S, T>::object(data), rest))
}

fn typed<S: Service>(update: AppliedUpdate<'_, ErasedOp>) -> AppliedUpdate<'_, S::Op> {
    update.with_op(update.op.get::<S>())
}

impl encoding::Scope for ServiceVTable {
    fn enter(&'static self, decode: &mut dyn FnMut()) {
        self.scope(decode);
    }
}
