//! Turns the panic of a handler into a violated property, so that it has a counterexample.

use chinwag_proto::service::Interruption;
use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
};

thread_local! {
    /// Whether this thread is inside [`catch`], which will report a panic as a violation.
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether a property will report a panic of this thread, so that a panic hook can ignore it.
pub fn is_panic_caught() -> bool {
    IS_CAUGHT.get()
}

/// Runs a step. If `step_properties` is set, a panic is caught and its message is returned as the error.
/// Otherwise the panic propagates.
pub(crate) fn catch<T>(step_properties: bool, step: impl FnOnce() -> T) -> Result<T, Box<str>> {
    if !step_properties {
        return Ok(step());
    }

    let was_judged = IS_CAUGHT.replace(true);
    let result = catch_unwind(AssertUnwindSafe(step));
    IS_CAUGHT.set(was_judged);

    result.map_err(|cause| {
        let from_service = cause.downcast_ref::<Interruption>().map(|call| call.panic.to_string());
        let text = cause.downcast_ref::<String>().cloned();
        let literal = cause.downcast_ref::<&str>().map(|text| (*text).to_owned());
        from_service.or(text).or(literal).unwrap_or_default().into()
    })
}
