//! Catches panics in the methods of a service, so that a bug in application code does not stop the replica.
//!
//! If applying a record panics, the protocol keeps that record blocked. The value may be half updated, so the
//! server reloads it from disk.

use crate::{
    causal::{RecordKey, RequestId},
    service::Service,
    storage::ReadFailure,
};
use serde::{Deserialize, Serialize};
use std::{
    any::Any,
    fmt::{self, Debug},
    panic::{AssertUnwindSafe, catch_unwind},
};

/// Maximum length of the input and of the message in a [`ServicePanic`], in bytes.
pub const PANIC_TEXT_MAX: usize = 160;

/// A panic in a method of a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServicePanic {
    /// The name of the method, for example `apply`.
    pub method: String,
    /// The operation or query as `Debug` prints it, cut to [`PANIC_TEXT_MAX`] bytes.
    pub input: String,
    /// The message of the panic, cut to [`PANIC_TEXT_MAX`] bytes.
    pub message: String,
}

impl ServicePanic {
    /// Calls a method of a service. After a panic, the caller must not use data that the method can change.
    pub fn catch<T>(method: &str, input: &impl Debug, call: impl FnOnce() -> T) -> Result<T, Self> {
        catch_unwind(AssertUnwindSafe(call))
            .map_err(|payload| Self::new(method, input, &*ReadFailure::pass_on(payload)))
    }

    fn new(method: &str, input: &dyn Debug, payload: &(dyn Any + Send)) -> Self {
        let input = catch_unwind(AssertUnwindSafe(|| format!("{input:?}"))).unwrap_or_default();
        Self { method: method.into(), input: truncate(&input), message: panic_message(payload) }
    }
}

/// Prints ``the service panicked in `apply` for Add(200): "attempt to add with overflow"``.
impl fmt::Display for ServicePanic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, input, message } = self;
        write!(f, "the service panicked in `{method}` for {input}: {message:?}")
    }
}

/// The reason why a service has no answer to a query.
#[derive(Debug)]
pub enum Unanswered {
    /// The service has panicked.
    Panicked(ServicePanic),
    /// A row of a table cannot be read from this replica's disk. Another replica may be able to answer.
    Unreadable,
    /// The service refuses the query for this reason.
    Refused(String),
}

/// The panic payload that aborts a step after the service has panicked while changing its value. The state in
/// memory is then inconsistent, and must be recovered from the journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Interruption {
    /// The record that was being applied, with its update. `None` for a panic in [`Service::settled`] or
    /// [`Service::collect_garbage`].
    pub record: Option<(RecordKey, RequestId)>,
    /// The panic of the service.
    pub panic: ServicePanic,
}

/// Returns the message of a panic from its payload, cut to [`PANIC_TEXT_MAX`] bytes.
pub fn panic_message(payload: &(dyn Any + Send)) -> String {
    if let Some(interruption) = payload.downcast_ref::<Interruption>() {
        return interruption.panic.to_string();
    }

    let literal = payload.downcast_ref::<&str>().copied();
    truncate(literal.or(payload.downcast_ref::<String>().map(String::as_str)).unwrap_or_default())
}

/// Checks that a client may send an operation: [`Service::validate`] must accept it, and it must not be one
/// that only the service itself may produce ([`Service::is_decision`]).
///
/// A panic also makes the operation invalid. [`Service::order`] is called just to see whether it panics,
/// because every replica would later call it on this operation.
pub fn validate<S: Service>(op: &S::Op) -> Result<(), String> {
    let reason = |panic: ServicePanic| format!("the service panicked in `{}`", panic.method);
    ServicePanic::catch("validate", op, || S::validate(op)).map_err(reason)??;

    let is_forged = || S::is_decision(op) && S::fence().as_ref() != Some(op);
    if ServicePanic::catch("is_decision", op, is_forged).map_err(reason)? {
        return Err("the operation is a decision of the service, which no client can send".into());
    }

    ServicePanic::catch("order", op, || S::order(op)).map(drop).map_err(reason)
}

fn truncate(text: &str) -> String {
    if text.len() <= PANIC_TEXT_MAX {
        return text.into();
    }
    format!("{}...", &text[..text.floor_char_boundary(PANIC_TEXT_MAX - 3)])
}
