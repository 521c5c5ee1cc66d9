//! Recognises the child of a `fork`, which has copies of its parent's sockets, identifiers and nonces.

use std::{cell::RefCell, process};

thread_local! {
    /// The cached process ID. A system call for each message would cost 6 % of a request's time.
    static CURRENT: RefCell<(forkguard::Guard, u32)> = RefCell::new((forkguard::new(), process::id()));
}

/// The process that created a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(u32);

impl Process {
    /// An ID that no process has. Tests use it to simulate a fork.
    #[cfg(test)]
    pub const OTHER: Self = Self(0);

    pub fn current() -> Self {
        CURRENT.with_borrow_mut(|(guard, id)| {
            if guard.detected_fork() {
                *id = process::id();
            }
            Self(*id)
        })
    }

    pub fn is_current(self) -> bool {
        self == Self::current()
    }
}
