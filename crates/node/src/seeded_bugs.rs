//! Switches that put repaired bugs back into the runtime, to show that the simulator finds them.
//!
//! A switch affects only the current thread, so that runs with different bugs can share a process. Bugs in
//! the protocol are seeded differently: by replacing one of the [`Rules`](chinwag_proto::Rules), or by
//! wrapping the handlers in [`Steps`].

use crate::protocol::ErasedService;
use chinwag_proto::node::Steps;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

/// A bug that the runtime once had, or could have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeSwitch {
    /// A pooled session advances its request number by one each time it is borrowed, although the borrower
    /// can make several requests.
    CountsLoans,
    /// The identifier of an update with an idempotency key omits the dependencies, which can differ between
    /// retries.
    KeyOmitsDependencies,
    /// A session accepts session tokens without verifying them.
    TrustsTokens,
    /// Replicas compare only the counts of their records, and no digests.
    ComparesOnlyCounts,
    /// A write replaces only the values that its session has seen, and not all that its replica has.
    SkipsCatchUp,
    /// A write with a context is sent although its session has not seen all of that context.
    IgnoresContext,
    /// A member acknowledges an update, and leaves its record to the gossip timer.
    RepliesFirst,
    /// A replica accepts a checked update without checking that its client has seen the values it replaces.
    SkipsCheck,
    /// A session keeps waiting for updates that no reachable replica can get.
    AwaitsUnreachableUpdates,
    /// A shared session releases its held requests whenever a caller waits for another one, although an
    /// earlier update still has an unknown outcome.
    ReleasesHeldEarly,
    /// A host answers a first try although it has not committed its inputs.
    AnswersBeforeCommit,
    /// A host answers a first try although it lacks updates in the session's tokens.
    FirstTryIgnoresTokens,
}

thread_local! {
    static ACTIVE: Cell<Option<RuntimeSwitch>> = const { Cell::new(None) };
    static STEPS: RefCell<Option<Rc<dyn Steps<ErasedService>>>> = const { RefCell::new(None) };
}

/// A guard whose `drop` switches the current thread's seeded bugs off.
#[derive(Debug)]
pub struct Guard(());

impl RuntimeSwitch {
    /// Switches this bug on for the current thread.
    pub fn activate(self) -> Guard {
        ACTIVE.set(Some(self));
        Guard(())
    }

    pub(crate) fn is_active(self) -> bool {
        ACTIVE.get() == Some(self)
    }
}

/// Makes all hosts and sessions of the current thread run `steps` instead of the protocol's handlers, until
/// the guard is dropped.
pub fn use_steps(steps: impl Steps<ErasedService> + 'static) -> Guard {
    STEPS.set(Some(Rc::new(steps)));
    Guard(())
}

pub(crate) fn steps() -> Option<Rc<dyn Steps<ErasedService>>> {
    STEPS.with_borrow(Clone::clone)
}

impl Drop for Guard {
    fn drop(&mut self) {
        ACTIVE.set(None);
        STEPS.set(None);
    }
}
