//! Records the steps of a scenario for people.

use super::{
    SystemUnderTest,
    cluster::{Cluster, Packet},
};
use crate::{
    explain::{self, label},
    recording::{Frame, InFlightMessage},
};
use chinwag_catalogue::{
    model::{Links, Model},
    node::NodeState,
    system::NodeEvent,
};
use chinwag_render::{MessageRef, RunStep, StepKind};

impl<F: SystemUnderTest> Cluster<F> {
    /// The cluster in one line.
    pub(super) fn summary(&self) -> String {
        let Model { links, batch, pulls, relays, .. } = &self.model;
        let mut parts = vec![explain::describe_replicas(&self.model)];
        let mut also = |says: bool, text: String| parts.extend(says.then_some(text));
        also(*links == Links::Ring, "gossip along a ring".into());
        let links: Vec<_> =
            self.links.iter().flatten().map(|(a, b)| format!("rm{a} to rm{b}")).collect();
        also(!links.is_empty(), format!("gossip only from {}", links.join(", ")));
        also(*batch > 0, format!("gossip after {batch} updates"));
        also(*pulls, "replicas request missing records".into());
        also(*relays, "gossip carries timestamp tables".into());
        also(self.fragments, "one record per message".into());
        parts.extend(self.bug.map(|bug| format!("seeded bug \"{}\"", bug.name)));
        parts.join("; ")
    }

    /// Records a new node.
    pub(super) fn record_node(&mut self, node: usize) {
        let mut name = self.node_name(node);
        let front_end = node.checked_sub(self.replicas()).map(|client| format!("fe{client}"));
        if let Some(front_end) = front_end.filter(|front_end| *front_end != name) {
            name = format!("{name} ({front_end})");
        }
        if let Some(builder) = &mut self.builder {
            let local = &self.locals[node];
            builder.add_lane(explain::lane(name, local), explain::state_view(local));
        }
    }

    /// Describes a message for the step that receives it, if recording is on.
    pub(super) fn received(&mut self, packet: &Packet) -> Option<MessageRef> {
        let builder = self.builder.as_mut()?;
        Some(builder.receive(&packet.id, packet.from, label(&packet.message)))
    }

    /// Records a step of a node, with its state before and after.
    pub(super) fn record_step(&mut self, step: RunStep, before: &NodeState, sent: &[Packet]) {
        let Some(builder) = &mut self.builder else { return };
        let after = &self.locals[step.lane];
        let mut step = explain::with_change(step, before, after);
        for packet in sent {
            let to = (packet.possible_receivers.len() == 1).then_some(packet.to);
            step.sent.push(builder.send(packet.id, to, label(&packet.message)));
        }
        let state_view =
            if before == after { serde_json::Value::Null } else { explain::state_view(after) };
        self.record_frame(step, state_view);
    }

    /// Records the loss of a message.
    pub(super) fn record_loss(&mut self, packet: &Packet) {
        let Some(builder) = &mut self.builder else { return };
        let step = builder.lose(&packet.id, packet.from, packet.to, label(&packet.message));
        self.record_frame(step, serde_json::Value::Null);
    }

    /// Records that a replica stops. Its state does not change.
    pub(super) fn record_stop(&mut self, node: usize) {
        let action = "stops".to_owned();
        let kind = StepKind::Fault;
        self.record_frame(
            RunStep { lane: node, action, kind, ..RunStep::default() },
            serde_json::Value::Null,
        );
    }

    fn record_frame(&mut self, step: RunStep, state_view: serde_json::Value) {
        let flying = |packet: &Packet| InFlightMessage {
            id: packet.id,
            kind: packet.message.kind().to_owned(),
            text: format!(
                "{} -> {}: {}",
                self.node_name(packet.from),
                self.receiver_name(packet),
                label(&packet.message)
            ),
        };
        let in_flight = if self.builder.is_some() {
            self.in_flight.iter().map(flying).collect()
        } else {
            Vec::new()
        };
        if let Some(builder) = &mut self.builder {
            builder.push(step, Frame { source: self.line.clone(), state_view, in_flight });
        }
    }
}

/// Describes an event of a replica.
pub(super) fn fault_step(node: usize, what: &NodeEvent) -> RunStep {
    RunStep {
        lane: node,
        action: explain::describe_event(what),
        kind: StepKind::Fault,
        ..RunStep::default()
    }
}
