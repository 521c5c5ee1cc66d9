//! Erases the types in the [`StoreHooks`] of a service. `vtable.rs` does so for its other functions.

use super::{ErasedAnswer, ErasedOp, ErasedService};
use chinwag_proto::service::{Refresh, Service, StoreHooks};

/// The hooks of [`ErasedService`], each of which calls that in the vtable of its first argument.
pub(super) const DISPATCH: StoreHooks<ErasedService> = StoreHooks {
    // A constant cannot depend on the vtable, so callers read this field there.
    replaces_latest: false,
    has_seen_enough: |value, op, prev| {
        (value.service().store_hooks.has_seen_enough)(value, op, prev)
    },
    context: |op| (op.service().store_hooks.context)(op),
    admits: |value, op, prev, applied| {
        (value.service().store_hooks.admits)(value, op, prev, applied)
    },
    must_follow: |op, earlier| (op.service().store_hooks.must_follow)(op, earlier),
    cause_of_decline: |value, asked, decided| {
        (value.service().store_hooks.cause_of_decline)(value, asked, decided)
    },
    check_answer: |value, query, answer| {
        (value.service().store_hooks.check_answer)(value, query, answer)
    },
    shortened: |answer| (answer.service().store_hooks.shortened)(answer),
    validate_subscription: |query| (query.service().store_hooks.validate_subscription)(query),
    narrow: |op, query| (op.service().store_hooks.narrow)(op, query),
    refresh: |value, query, copy| (value.service().store_hooks.refresh)(value, query, copy),
    has_left_unchanged: |value, update, key| {
        (value.service().store_hooks.has_left_unchanged)(value, update, key)
    },
};

/// Returns the hooks for the vtable of the service `S`.
pub(super) const fn erase<S: Service>() -> StoreHooks<ErasedService> {
    StoreHooks {
        replaces_latest: S::STORE_HOOKS.replaces_latest,
        has_seen_enough: |value, op, prev| {
            (S::STORE_HOOKS.has_seen_enough)(value.get::<S>(), op.get::<S>(), prev)
        },
        context: |op| (S::STORE_HOOKS.context)(op.get::<S>()),
        admits: |value, op, prev, applied| {
            (S::STORE_HOOKS.admits)(value.get::<S>(), op.get::<S>(), prev, applied)
        },
        must_follow: |op, earlier| (S::STORE_HOOKS.must_follow)(op.get::<S>(), earlier.get::<S>()),
        cause_of_decline: |value, asked, decided| {
            (S::STORE_HOOKS.cause_of_decline)(
                value.get::<S>(),
                asked.get::<S>(),
                decided.get::<S>(),
            )
        },
        check_answer: |value, query, answer| {
            (S::STORE_HOOKS.check_answer)(value.get::<S>(), query.get::<S>(), answer.get::<S>())
        },
        shortened: |answer| {
            (S::STORE_HOOKS.shortened)(answer.get::<S>()).map(ErasedAnswer::new::<S>)
        },
        validate_subscription: |query| (S::STORE_HOOKS.validate_subscription)(query.get::<S>()),
        narrow: |op, query| {
            (S::STORE_HOOKS.narrow)(op.get::<S>(), query.get::<S>()).map(ErasedOp::new::<S>)
        },
        refresh: |value, query, copy| {
            let Refresh { answer, last_key } =
                (S::STORE_HOOKS.refresh)(value.get::<S>(), query.get::<S>(), copy)?;
            Some(Refresh { answer: ErasedAnswer::new::<S>(answer), last_key })
        },
        has_left_unchanged: |value, update, key| {
            (S::STORE_HOOKS.has_left_unchanged)(value.get::<S>(), update, key)
        },
    }
}
