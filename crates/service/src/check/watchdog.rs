//! Reports a call of the service that does not return. Nothing can stop such a call, so a second thread
//! describes it, and usually ends the process.

use super::{Counterexample, OnHang, replay::Path};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

/// How often the watchdog polls the current call. It counts polls instead of measuring time, so that a
/// suspended process does not count as hung.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A call counts as hung after this many polls.
const POLLS_MAX: u32 = 50;
/// Replaces [`POLLS_MAX`] once the deadline of the check has passed.
const LATE_POLLS_MAX: u32 = 10;

thread_local! {
    static CALL: Arc<Mutex<Option<Call>>> = Arc::default();
}

/// The call of the service that is running, with the events before it and the number of polls so far.
struct Call {
    path: Path,
    method: &'static str,
    polls: u32,
}

/// Runs a search while a watchdog thread monitors the calls that it makes through [`watch`].
pub fn guard<T>(on_hang: OnHang<'_>, deadline: Option<Instant>, search: impl FnOnce() -> T) -> T {
    let current = CALL.with(Arc::clone);
    // An earlier search in this thread can have ended with a panic.
    *lock(&current) = None;

    thread::scope(|scope| {
        // Dropping the sender at the end of the search stops the watchdog.
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(POLL_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let mut call = lock(&current);
                let Some(Call { path, method, polls }) = &mut *call else { continue };
                *polls += 1;

                let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
                let polls_max = if is_late { LATE_POLLS_MAX } else { POLLS_MAX };
                if *polls >= polls_max {
                    return on_hang(Counterexample::from_hang(
                        path,
                        method,
                        POLL_INTERVAL * *polls,
                    ));
                }
            }
        });
        search()
    })
}

/// Runs a call of the service under the watchdog. If it hangs, the report shows `method` and the events of
/// `path`.
pub fn watch<T>(path: &Path, method: &'static str, call: impl FnOnce() -> T) -> T {
    CALL.with(|current| {
        *lock(current) = Some(Call { path: path.clone(), method, polls: 0 });
        let result = call();
        *lock(current) = None;
        result
    })
}

fn lock(call: &Mutex<Option<Call>>) -> MutexGuard<'_, Option<Call>> {
    call.lock().unwrap_or_else(PoisonError::into_inner)
}
