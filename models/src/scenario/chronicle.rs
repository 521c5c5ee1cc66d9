//! Records the steps of a scenario for people.

use super::{
    SystemUnderTest,
    stage::{Chronicle, Packet, Stage},
};
use crate::{
    explain::{self, label},
    model::{Links, Model},
    node::NodeState,
    recording::{Flying, Moment},
    render::{Lane, LaneKind, MessageRef, RunStep, SentMessage, StepKind},
    system::NodeEvent,
};

impl<F: SystemUnderTest> Stage<F> {
    /// The cluster in one line.
    pub(super) fn in_short(&self) -> String {
        let Model { writable, read_only, links, batch, pulls, replaces, .. } = &self.model;
        let mut parts = vec![format!("{writable} replicas")];
        let mut also = |says: bool, text: String| parts.extend(says.then_some(text));
        also(*read_only > 0, format!("{read_only} read-only"));
        also(*links == Links::Ring, "gossip along a ring".into());
        let links: Vec<_> =
            self.links.iter().flatten().map(|(a, b)| format!("rm{a} to rm{b}")).collect();
        also(!links.is_empty(), format!("gossip only from {}", links.join(", ")));
        also(*batch > 0, format!("gossip after {batch} updates"));
        also(*pulls, "replicas request missing records".into());
        also(*replaces, format!("rm{} may take the place of rm0", writable - 1));
        also(self.fragments, "one record per message".into());
        parts.extend(self.bug.map(|bug| format!("seeded bug \"{}\"", bug.name)));
        parts.join("; ")
    }

    /// Records a new party.
    pub(super) fn joined(&mut self, node: usize) {
        let name = self.node_name(node);
        let local = &self.locals[node];
        let (kind, name) = match local {
            NodeState::Replica(_) => (LaneKind::Manager, name),
            NodeState::Client(_) => {
                let front_end = format!("fe{}", node - self.replicas());
                let name = if name == front_end { name } else { format!("{name} ({front_end})") };
                (LaneKind::FrontEnd, name)
            }
        };
        let lane = Lane { name, kind, start: explain::describe(local) };
        if let Some(chronicle) = &mut self.chronicle {
            chronicle.recording.join(lane, explain::portrait(local));
        }
    }

    /// Records a step of a party, with its state before and after.
    pub(super) fn happened(&mut self, step: RunStep, before: &NodeState, sent: &[Packet]) {
        if self.chronicle.is_none() {
            return;
        }
        let after = &self.locals[step.lane];
        let mut step = explain::with_change(step, before, after);
        step.sent.extend(sent.iter().map(|packet| SentMessage {
            id: packet.id,
            to: (packet.may.len() == 1).then_some(packet.to),
            label: label(&packet.message),
        }));
        let portrait =
            if before == after { serde_json::Value::Null } else { explain::portrait(after) };
        self.note(step, portrait);
    }

    /// Records the loss of a message.
    pub(super) fn lost(&mut self, packet: &Packet) {
        let action = format!("The network loses {}", label(&packet.message));
        let lane = packet.to;
        let kind = StepKind::Loss;
        let received = Some(arrives(packet));
        let step = RunStep { lane, action, kind, received, ..RunStep::default() };
        self.note(step, serde_json::Value::Null);
    }

    /// Records that a replica stops. Its state does not change.
    pub(super) fn stops(&mut self, node: usize) {
        let action = "stops".to_owned();
        let kind = StepKind::Fault;
        self.note(
            RunStep { lane: node, action, kind, ..RunStep::default() },
            serde_json::Value::Null,
        );
    }

    fn note(&mut self, step: RunStep, portrait: serde_json::Value) {
        let flying = |packet: &Packet| Flying {
            id: packet.id,
            kind: packet.message.kind().to_owned(),
            text: format!(
                "{} -> {}: {}",
                self.node_name(packet.from),
                self.receiver_name(packet),
                label(&packet.message)
            ),
        };
        let flight = self.chronicle.is_some().then(|| self.flight.iter().map(flying).collect());
        if let Some(Chronicle { recording, line }) = &mut self.chronicle {
            recording.push(step, Moment { said: line.clone(), portrait, flight });
        }
    }
}

/// Describes an event of a replica.
pub(super) fn befalls(node: usize, what: &NodeEvent) -> RunStep {
    RunStep { lane: node, action: explain::does(what), kind: StepKind::Fault, ..RunStep::default() }
}

/// A message as its receiver sees it.
pub(super) fn arrives(packet: &Packet) -> MessageRef {
    MessageRef { id: packet.id, label: label(&packet.message), from: Some(packet.from) }
}
