//! Reports a call of the service that does not return. Nothing can stop such a call, so a second thread
//! describes it, and usually ends the process.

use super::{Counterexample, OnHang, replay::Path};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

/// The time between two looks at the present call. The watchdog counts its looks and not the time, so that a
/// suspended process does not count as hung.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A call hangs after this number of looks, or after the smaller one if the deadline has passed.
const LOOKS_MAX: u32 = 50;
const LATE_LOOKS_MAX: u32 = 10;

thread_local! {
    static CALL: Arc<Mutex<Option<Call>>> = Arc::default();
}

struct Call {
    path: Path,
    method: &'static str,
    looks: u32,
}

/// Runs a search while the watchdog looks at its calls.
pub fn guard<T>(on_hang: OnHang<'_>, deadline: Option<Instant>, search: impl FnOnce() -> T) -> T {
    let present = CALL.with(Arc::clone);
    // An earlier search in this thread can have ended with a panic.
    *lock(&present) = None;
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(LOOK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let mut call = lock(&present);
                let Some(Call { path, method, looks }) = &mut *call else { continue };
                *looks += 1;
                let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
                if *looks >= if is_late { LATE_LOOKS_MAX } else { LOOKS_MAX } {
                    return on_hang(Counterexample::of_hang(path, method, LOOK_INTERVAL * *looks));
                }
            }
        });
        search()
    })
}

/// Calls a method of the service, for the value after the events of `path` or for the last of them.
pub fn watch<T>(path: &Path, method: &'static str, call: impl FnOnce() -> T) -> T {
    CALL.with(|present| {
        *lock(present) = Some(Call { path: path.clone(), method, looks: 0 });
        let result = call();
        *lock(present) = None;
        result
    })
}

fn lock(call: &Mutex<Option<Call>>) -> MutexGuard<'_, Option<Call>> {
    call.lock().unwrap_or_else(PoisonError::into_inner)
}
