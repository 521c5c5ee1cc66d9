//! Work whose duration depends on the size of the data, and which must therefore leave the replica's thread.

use crate::{storage::StorageError, wire::StateError};
use chinwag_proto::{ReadFailure, panic_message};
use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    thread::{self, JoinHandle},
};

/// The stack of a background thread, in bytes. It is that of a main thread, which encodes the same data.
const STACK_BYTES: usize = 8 << 20;

/// Where long work runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Background {
    /// At once, in the thread of the caller. Simulated runs need this to be repeatable.
    #[default]
    Inline,
    /// In a thread of its own.
    Threads,
}

/// Work that has begun. If this value is dropped, the work still runs to its end.
pub struct Task<T> {
    thread: Option<JoinHandle<Result<T, StorageError>>>,
    result: Option<Result<T, StorageError>>,
}

impl Background {
    /// Begins some work. A panic or a failed read in it becomes its error.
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
    /// Returns the result if the work has ended, and only once.
    pub fn poll(&mut self) -> Option<Result<T, StorageError>> {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return None;
        }
        self.wait()
    }

    /// Waits for the end of the work, and returns the result only once.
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

/// Runs code that reads tables, and turns a failed read into an error. Other panics continue.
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
