//! Runs work in the background if its duration grows with the size of the data, so that it does not block the
//! replica's thread. Also converts panics and failed table reads, which both unwind, into errors.

use crate::{storage::StorageError, wire::StateError};
use chinwag_proto::{service::panic_message, storage::ReadFailure};
use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    thread::{self, JoinHandle},
};

/// The stack size of a background thread, in bytes. It matches that of a main thread, because both encode the
/// same nested data.
const STACK_BYTES: usize = 8 << 20;

/// Where long work runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Background {
    /// Synchronously, in the caller's thread. Simulations need this to be deterministic.
    #[default]
    Inline,
    /// In a thread of its own.
    Threads,
}

/// A handle to background work. Dropping the handle does not cancel the work.
pub struct Task<T> {
    thread: Option<JoinHandle<Result<T, StorageError>>>,
    result: Option<Result<T, StorageError>>,
}

impl Background {
    /// Starts `work`. If it panics or fails to read a table, the task ends with an error. `name` names the
    /// thread.
    pub fn start<T: Send + 'static>(
        self,
        name: &str,
        work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
    ) -> Task<T> {
        let work = move || catch_panic(work);
        if self == Self::Inline {
            return Task { thread: None, result: Some(work()) };
        }

        match thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(work) {
            Ok(thread) => Task { thread: Some(thread), result: None },
            Err(error) => {
                let error = StorageError::Io { doing: "start a thread", path: name.into(), error };
                Task { thread: None, result: Some(Err(error)) }
            }
        }
    }
}

impl<T> Task<T> {
    /// Takes the result without blocking. Returns `None` if the work is still running, or the result was
    /// already taken.
    pub fn poll(&mut self) -> Option<Result<T, StorageError>> {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return None;
        }
        self.wait()
    }

    /// Blocks until the work has finished, and takes the result. Returns `None` if it was already taken.
    pub fn wait(&mut self) -> Option<Result<T, StorageError>> {
        let joined = self.thread.take().map(|thread| thread.join().expect("panics are caught"));
        joined.or_else(|| self.result.take())
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a task")
    }
}

/// Runs code that reads tables, and turns a failed read into an error. Other panics propagate.
pub fn catch_read_failure<T>(read: impl FnOnce() -> T) -> Result<T, StorageError> {
    // Unwinding is safe, because the caller stops after this error.
    catch_unwind(AssertUnwindSafe(read)).map_err(|cause| match cause.downcast::<ReadFailure>() {
        Ok(failure) => StorageError::Unreadable(*failure),
        Err(cause) => std::panic::resume_unwind(cause),
    })
}

/// Runs code that reads tables or calls the service, and turns every panic into an error.
pub fn catch_panic<T>(work: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
    catch_unwind(AssertUnwindSafe(|| catch_read_failure(work)?))
        .unwrap_or_else(|cause| Err(StateError::Panicked { reason: panic_message(&*cause) }.into()))
}
