//! Guarded mode: an observer that compares each step of a running replica with the proved functions.

use chinwag_conformance::{Mismatch, Oracle};
use chinwag_node::replica::{Observer, Step, StepInput};
use chinwag_proto::node::{ReplicaNode, ReplicaState};
use chinwag_service::store::Store;
use chinwag_simulator::typed::typed;

thread_local! {
    /// The oracle is thread-local because it is not `Send`, which an observer must be.
    static ORACLE: Oracle = Oracle::new().expect("the checked-in functions can be read");
}

/// Compares each step of one host of the store, and panics at the first difference.
///
/// The host calls [`Observer::stepped`] before it writes the step to the journal and before it sends a
/// message. So a step that differs from the proved one stops the replica before it has any effect outside.
pub struct Guard {
    node: ReplicaNode,
    state: Option<ReplicaState<Store>>,
    /// The number of compared steps.
    pub compared: u64,
}

impl Guard {
    /// Creates a guard that compares the steps of this replica from its start.
    pub fn new(node: ReplicaNode) -> Self {
        Self { node, state: None, compared: 0 }
    }

    /// Returns the state after the proved step.
    fn expected(
        &mut self,
        oracle: &Oracle,
        step: &Step<'_>,
    ) -> Result<ReplicaState<Store>, Mismatch> {
        let typed = typed::<Store>();
        let before = self.state.take();
        let before = || before.expect("the first step of a host is its start");

        Ok(match step.input {
            StepInput::Started => {
                oracle.start(&self.node, typed.replica_state(step.state).durable)?
            }
            StepInput::Handled(input) => {
                let (after, fx) = oracle.step(&self.node, &before(), &typed.input(input))?;
                let journal: Vec<_> = step.journal.iter().map(|own| typed.change(own)).collect();
                assert_eq!(journal, &fx.journal[..], "the journal differs from the proved one");
                assert_eq!(
                    typed.messages(step.sends),
                    &fx.sends[..],
                    "the messages differ from the proved ones"
                );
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

impl Observer for Guard {
    fn wants_steps(&self) -> bool {
        true
    }

    fn stepped(&mut self, step: &Step<'_>) {
        let expected =
            ORACLE.with(|oracle| self.expected(oracle, step)).unwrap_or_else(|mismatch| {
                panic!(
                    "{:?} stops before a step that differs from the proved one: {mismatch}",
                    self.node.id
                )
            });
        assert!(
            expected == typed().replica_state(step.state),
            "the state differs from the proved one"
        );

        self.state = Some(expected);
        self.compared += 1;
    }
}
