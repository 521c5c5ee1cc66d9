//! The version of the service in the simulated process that runs at present.
//!
//! Old and new programs use one type, [`Ledger`](crate::ledger::Ledger), which asks this module for its
//! version. A second type would compile the whole host again.

use std::cell::Cell;

thread_local! {
    static VERSION: Cell<u32> = const { Cell::new(1) };
}

/// Restores the previous version when it is dropped.
pub(crate) struct Guard(u32);

/// Returns the version of the running process.
pub(crate) fn current() -> u32 {
    VERSION.get()
}

/// Runs a process of this version until the guard is dropped.
pub(crate) fn enter(version: u32) -> Guard {
    Guard(VERSION.replace(version))
}

impl Drop for Guard {
    fn drop(&mut self) {
        VERSION.set(self.0);
    }
}
