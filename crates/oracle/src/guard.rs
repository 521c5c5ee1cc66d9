//! Guarded mode: an observer that compares each step of a running replica with the proved functions.

use crate::{Mismatch, Oracle};
use chinwag_node::host::{Observer, Step, StepInput};
use chinwag_proto::{Hashable, ManagerState, ReplicaManager};
use std::rc::Rc;

/// Compares each step of one host, and panics at the first difference.
///
/// The host calls [`Observer::stepped`] before it writes the step to the journal and before it sends a
/// message. So a step that differs from the proved one stops the replica before it has any effect outside.
pub struct Guard<S: Hashable> {
    oracle: Rc<Oracle>,
    manager: ReplicaManager,
    state: Option<ManagerState<S>>,
    /// The number of compared steps.
    pub compared: u64,
}

impl<S: Hashable> Guard<S> {
    /// Creates a guard that compares the steps of this replica from its start.
    pub fn new(oracle: Rc<Oracle>, manager: ReplicaManager) -> Self {
        Self { oracle, manager, state: None, compared: 0 }
    }

    /// Returns the state after the proved step.
    fn expected(&mut self, step: &Step<'_, S>) -> Result<ManagerState<S>, Mismatch> {
        let before = self.state.take();
        let before = || before.expect("the first step of a host is its start");
        Ok(match step.input {
            StepInput::Started => self.oracle.start(&self.manager, step.state.replica.clone())?,
            StepInput::Handled(input) => {
                let (after, fx) = self.oracle.step(&self.manager, &before(), input)?;
                assert_eq!(
                    step.journal,
                    &fx.journal[..],
                    "the journal differs from the proved one"
                );
                assert_eq!(step.sends, &fx.sends[..], "the messages differ from the proved ones");
                after
            }
            StepInput::GaveUp(ids) => {
                let mut state = before();
                for id in ids {
                    state.give_up(*id);
                }
                state
            }
        })
    }
}

impl<S: Hashable> Observer<S> for Guard<S> {
    fn wants_steps(&self) -> bool {
        true
    }

    fn stepped(&mut self, step: &Step<'_, S>) {
        let expected = self.expected(step).unwrap_or_else(|mismatch| {
            panic!(
                "{:?} stops before a step that differs from the proved one: {mismatch}",
                self.manager.id
            )
        });
        assert!(expected == *step.state, "the state differs from the proved one");
        self.state = Some(expected);
        self.compared += 1;
    }
}
