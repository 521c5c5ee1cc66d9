//! Panics in the methods of a service. The protocol keeps a record blocked after such a panic, and
//! the host reloads a value that the panic has left incomplete.

use super::{ReadFailure, RecordKey, RequestId, Service};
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
            .map_err(|cause| Self::new(method, input, &*ReadFailure::pass_on(cause)))
    }

    fn new(method: &str, input: &dyn Debug, cause: &(dyn Any + Send)) -> Self {
        let input = catch_unwind(AssertUnwindSafe(|| format!("{input:?}"))).unwrap_or_default();
        Self { method: method.into(), input: cut(&input), message: panic_message(cause) }
    }
}

/// ``the service panicked in `apply` for Add(200): "attempt to add with overflow"``.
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
    /// A row cannot be read here. Another replica can have it.
    Unreadable,
}

/// The payload with which a change of a replica unwinds, because the service panicked while it changed its
/// value. The replica is incomplete afterwards, and must be recovered from its journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Interruption {
    /// The record that was being applied, with its update. `None` for a panic in [`Service::settled`] or
    /// [`Service::collect_garbage`].
    pub record: Option<(RecordKey, RequestId)>,
    /// The panic of the service.
    pub panic: ServicePanic,
}

/// Returns the message of a panic from its payload, cut to [`PANIC_TEXT_MAX`] bytes.
pub fn panic_message(cause: &(dyn Any + Send)) -> String {
    if let Some(interruption) = cause.downcast_ref::<Interruption>() {
        return interruption.panic.to_string();
    }
    let literal = cause.downcast_ref::<&str>().copied();
    cut(literal.or(cause.downcast_ref::<String>().map(String::as_str)).unwrap_or_default())
}

/// Checks that a client may send an operation: [`Service::validate`] accepts it, and it is no decision.
///
/// A panic counts as a refusal, also one in [`Service::order`], because every replica would call that method
/// again.
pub fn validate<S: Service>(op: &S::Op) -> Result<(), String> {
    let reason = |panic: ServicePanic| format!("the service panicked in `{}`", panic.method);
    ServicePanic::catch("validate", op, || S::validate(op)).map_err(reason)??;
    let is_forged = || S::is_decision(op) && S::fence().as_ref() != Some(op);
    if ServicePanic::catch("is_decision", op, is_forged).map_err(reason)? {
        return Err("the operation is a decision of the service, which no client can send".into());
    }
    ServicePanic::catch("order", op, || S::order(op)).map(drop).map_err(reason)
}

fn cut(text: &str) -> String {
    if text.len() <= PANIC_TEXT_MAX {
        return text.into();
    }
    format!("{}...", &text[..text.floor_char_boundary(PANIC_TEXT_MAX - 3)])
}
