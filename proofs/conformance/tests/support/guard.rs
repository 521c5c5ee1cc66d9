//! Guarded mode: an observer that compares each step of a running replica with the proved functions.

use super::kind_of;
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_node::replica::{Observer, Step, StepInput};
use chinwag_proto::{
    Effects,
    node::{Change, ReplicaNode, ReplicaState},
    service::Service,
    storage::encoding::{decode, encode},
};
use chinwag_service::store::Store;
use chinwag_simulator::typed::typed;
use std::{fs::File, io::Write, mem};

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
    /// Whether the host has written a checkpoint since the last step.
    has_checkpointed: bool,
    /// Gets a line with the kind of each step, and a line that begins with `event:` for each notable change.
    report: File,
}

impl Guard {
    /// Creates a guard that compares the steps of this replica from its start.
    pub fn new(node: ReplicaNode, report: File) -> Self {
        Self { node, state: None, has_checkpointed: false, report }
    }

    /// Compares a step that has led to the state `after`, and returns its kind.
    fn compare(
        &self,
        oracle: &Oracle,
        step: &Step<'_>,
        after: &ReplicaState<Store>,
    ) -> Result<&'static str, Mismatch> {
        let before = || self.state.clone().expect("the first step of a host is its start");
        let ensure_same = |mut proved: ReplicaState<Store>, fx: Effects<Store>| {
            // Only the host uses the digests of the records.
            proved.durable.history = after.durable.history.clone();
            let journal: Vec<_> = step.journal.iter().map(|own| typed().change(own)).collect();
            let host = (typed().messages(step.sends), journal, after);
            let proved = (fx.sends, fx.journal, &proved);
            if host == proved {
                return Ok(());
            }
            let (rust, proved) = (format!("{host:?}"), format!("{proved:?}"));
            Err(Mismatch::Differs { part: "the step of the host", rust, proved })
        };

        match step.input {
            StepInput::Started => {
                ensure_same(oracle.start(&self.node, after.durable.clone())?, Effects::default())?;
                Ok("start")
            }
            StepInput::GaveUp(ids) => {
                let give_up = |state, id: &_| oracle.give_up(&self.node, &state, *id);
                ensure_same(ids.iter().try_fold(before(), give_up)?, Effects::default())?;
                Ok("give up")
            }
            StepInput::Handled(input) => {
                let input = typed().input(input);
                let mut node = self.node.clone();
                node.limits = *step.limits;

                let attempt = |drops_command: bool| {
                    let mut before = before();
                    before.consensus.command.take_if(|_| drops_command);
                    let (proved, fx) = oracle.step(&node, &before, &input)?;
                    ensure_same(proved, fx)
                };

                // The host does not report whether it has dropped an old command.
                attempt(false).or_else(|mismatch| attempt(true).map_err(|_| mismatch))?;
                Ok(kind_of(&input))
            }
        }
    }

    fn note(&mut self, line: &str) {
        self.report.write_all(format!("{line}\n").as_bytes()).expect("there is room");
    }
}

impl Observer for Guard {
    fn wants_steps(&self) -> bool {
        true
    }

    fn checkpointed(&mut self, _: usize) {
        self.has_checkpointed = true;
    }

    fn stepped(&mut self, step: &Step<'_>) {
        let after = in_memory(typed().replica_state(step.state));
        let has_checkpointed = mem::take(&mut self.has_checkpointed);

        match ORACLE.with(|oracle| self.compare(oracle, step, &after)) {
            Ok(kind) => self.note(kind),
            // The host reports only the checkpoint of a snapshot, so the state before this step is unknown.
            Err(Mismatch::Differs { part: "the step of the host", .. }) if has_checkpointed => {
                self.note("event: a step after a snapshot is not compared");
            }
            Err(mismatch) => panic!(
                "{:?} stops before a step that differs from the proved one: {:?}\n{mismatch}",
                self.node.id, step.input
            ),
        }

        if step.journal.iter().any(|change| matches!(change, Change::Discard { .. })) {
            self.note("event: records are discarded");
        }
        if step.journal.iter().any(|change| matches!(change, Change::Trim { .. })) {
            self.note("event: a log is trimmed");
        }
        if step.journal.iter().any(|change| matches!(change, Change::PassGap { .. })) {
            self.note("event: a gap is passed");
        }
        if let Some(before) = self.state.replace(after.clone()) {
            if before.durable.period() < after.durable.period() {
                self.note("event: a period begins");
            }
            if before
                .durable
                .kept_periods()
                .any(|old| after.durable.kept_periods().all(|new| new != old))
            {
                self.note("event: a period expires");
            }
        }
    }
}

/// Loads the tables of a state into memory. After a checkpoint they are on disk, and a comparison reads them
/// so often that the replica would fall behind its timers.
fn in_memory(mut state: ReplicaState<Store>) -> ReplicaState<Store> {
    let bytes = encode::<Store, _>(&state.durable).expect("a state can be encoded");
    state.durable = decode::<Store, _>(&bytes).expect("it was just encoded");
    state.durable.causal.value.data.reindex();
    state
}
