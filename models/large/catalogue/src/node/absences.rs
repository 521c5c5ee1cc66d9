//! Models how a cluster copes with an absent member, using the handlers of `src/membership/trimming.rs`.
//!
//! The other members *trim* their logs: they drop records that the absent member still lacks, so it needs a
//! snapshot when it returns. A *renewal* agrees on a new configuration with the same members. It advances
//! their *periods*, the counters by which replicas forget old request identifiers.
//!
//! This module stands in for the runtime (`crates/node/src/replica/durability/retention.rs`,
//! `crates/node/src/replica/snapshot/installer/`). Unlike the runtime, a model may trim even a short log, and
//! asks for a snapshot without waiting for other peers. The snapshot travels as one message, which can be
//! delayed. The tests of the runtime cover the transfer in chunks.
//!
//! A *repair* is a request for a snapshot although no record is missing. `mod.rs` explains `local`, `next`
//! and the two phases of a run.

use super::{
    MembershipEvent, ModelReplica, ModelReplicaState, Outgoing, life_cycle::StateTransfer,
    reconfiguration::state_mut, violation,
};
use crate::application::Application;
use chinwag_models::seeded_bugs::{DriverBug, SnapshotBug};
use chinwag_proto::{
    Gossip, Message, Sender, Timer,
    causal::ReplicaId,
    membership::{ConfigurationAction, ConfigurationCommand},
    node::{Change, Input},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The prefix of each message that requests or carries a snapshot for a member.
pub(super) const SNAPSHOT_PREFIX: &[u8] = b"copy";

#[derive(Serialize, Deserialize)]
enum SnapshotMessage {
    Request,
    Snapshot(Box<StateTransfer>),
}

impl ModelReplica {
    /// Returns the trims and repairs that are possible while the model still injects faults.
    pub(super) fn absence_events(&self, local: &ModelReplicaState) -> Vec<MembershipEvent> {
        let (Some(role), Some(state)) = (&self.changes, &local.changes) else { return Vec::new() };
        let replica = &local.state.durable;
        let mut events = Vec::new();
        if local.is_lost() {
            return events;
        }

        let trimmable = || self.node.trimmable(replica, replica.replica_ts());
        if role.changes.trims.contains(&role.node_index)
            && !replica.discarded().covers(&trimmable())
        {
            events.push(MembershipEvent::Trim);
        }

        if self.is_member(local) && !state.has_asked_for_repair {
            let own = role.changes.repairs.iter().filter(|(member, _)| *member == role.node_index);
            events.extend(own.map(|(_, source)| MembershipEvent::Repair(ReplicaId(*source))));
        }
        events
    }

    /// Returns whether this member should request one more renewal after the last fault.
    ///
    /// The configuration remembers each member's previous period, which keeps old identifiers alive until the
    /// next renewal. A real cluster renews anyway when the next period ends, but a model's run would end
    /// before that.
    pub(super) fn wants_last_renewal(&self, local: &ModelReplicaState) -> bool {
        let replica = &local.state.durable;
        let view = replica.acceptor().view;
        let has_old_window = replica.configuration().is_some_and(|configuration| {
            configuration.period > 1
                && configuration.members().any(|(_, m)| m.previous_period < configuration.period)
        });

        // Ask only if no other member leads. Another leader may not know yet that all members have confirmed
        // the configuration, in which case its renewal would change nothing.
        has_old_window
            && self.is_member(local)
            && (!view.has_leader() || view.leader == self.node.id)
            && local.state.consensus.command.is_none()
            && self.node.unconfirmed(&local.state).next().is_none()
    }

    /// Submits a renewal that does not end the current period.
    pub(super) fn renew(&self, local: &ModelReplicaState) -> (ModelReplicaState, Vec<Outgoing>) {
        let configuration = self.node.configuration(&local.state.durable);
        let action = ConfigurationAction::Renew { epoch: configuration.epoch, ends_period: false };
        self.handle_own_command(
            local,
            ConfigurationCommand { changes: configuration.changes, action },
        )
    }

    /// Trims the log as far as the protocol allows, and checks that the trim had an effect.
    pub(super) fn trim(&self, local: &ModelReplicaState) -> (ModelReplicaState, Vec<Outgoing>) {
        let everything = local.state.durable.replica_ts().clone();
        let (mut next, sends) = self.step(local, Input::Trim(everything));
        state_mut(&mut next).has_trimmed = true;
        if self.step_properties && local.disk.discarded().covers(next.disk.discarded()) {
            next.violate(violation::SNAPSHOT, "trims no record although it may");
        }
        (next, sends)
    }

    /// Asks `source` for a snapshot although no record is missing, as a member with corrupt data does.
    pub(super) fn repair(&self, next: &mut ModelReplicaState, source: ReplicaId) -> Outgoing {
        state_mut(next).has_asked_for_repair = true;
        self.request_snapshot(next, source)
    }

    /// Asks the sender of this gossip for a snapshot, if records are not enough to catch up.
    pub(super) fn catch_up_after(
        &self,
        next: &mut ModelReplicaState,
        from: ReplicaId,
        gossip: &Gossip<Application>,
    ) -> Option<Outgoing> {
        let is_needed =
            gossip.complete && self.node.needs_snapshot(&next.state.durable, &gossip.configuration);
        (is_needed && self.is_member(next)).then(|| self.request_snapshot(next, from))
    }

    /// Handles a snapshot or a request for one. Returns `false` if the input is something else.
    pub(super) fn on_snapshot_message(
        &self,
        next: &mut ModelReplicaState,
        input: &Input<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        let Input::Message(Sender::Replica(from), Message::Tell { body, .. }) = input else {
            return false;
        };
        let Some(body) = body.strip_prefix(SNAPSHOT_PREFIX) else { return false };

        match postcard::from_bytes(body).expect("a replica encoded it") {
            SnapshotMessage::Request if self.is_member(next) => {
                let snapshot =
                    SnapshotMessage::Snapshot(Box::new(StateTransfer::from_source(next)));
                sends.push(self.snapshot_message(*from, &snapshot));
            }
            SnapshotMessage::Snapshot(snapshot) if state_mut(next).wants_snapshot => {
                self.install(next, *snapshot)
            }
            SnapshotMessage::Request | SnapshotMessage::Snapshot(_) => {}
        }
        true
    }

    /// Installs a peer's snapshot, replays this member's own log on top of it, and restarts the member.
    fn install(&self, next: &mut ModelReplicaState, mut snapshot: StateTransfer) {
        state_mut(next).wants_snapshot = false;

        let own = &next.state.durable;
        let is_usable = snapshot.replica.epoch() == own.epoch()
            && snapshot.replica.replica_ts().covers(own.discarded())
            && snapshot.replica.gaps() == own.gaps();

        let source = snapshot.replica.clone();
        let Ok(mut replay) = self.node.install_snapshot(&mut snapshot.replica, own) else {
            if self.step_properties && is_usable && self.is_member(next) {
                let mistake = format!(
                    "refuses a snapshot at {:?}, although that has all the records which it has discarded",
                    source.replica_ts()
                );
                next.violate(violation::SNAPSHOT, mistake);
            }
            return;
        };

        // Inject the seeded bug, if the model has one.
        match self.driver {
            DriverBug::Snapshot(SnapshotBug::DropsOwnLog) => {
                replay =
                    Change::Log { replica_ts: source.replica_ts().clone(), records: Vec::new() };
                snapshot.replica.causal = source.causal;
            }
            DriverBug::Snapshot(SnapshotBug::TakesBarrier) => {
                let position = source.acceptor().barrier;
                snapshot.replica.commit(self.node.rules(), &Change::RaiseBarrier { position });
            }
            _ => {}
        }

        let mut before = next.clone();
        snapshot.install_into(next);
        next.state.durable = next.disk.clone();

        // Whether a replayed record is a late duplicate depends on what the snapshot's source has forgotten.
        before.forgotten.clone_from(&next.forgotten);
        next.observe(&before, [&replay]);
        self.check_promises(&before, next);
        self.check_identity(&before, next);

        let configuration = next
            .disk
            .configuration()
            .filter(|configuration| configuration.epoch > before.disk.epoch());
        let configuration = configuration.map(Arc::clone);
        next.received.extend(before.received);
        let state = state_mut(next);
        state.configurations.extend(configuration);
        state.has_installed_snapshot = true;

        // Keep the waiting polls across the restart, because a real read replica would retry them.
        let polls = next.polling.take().map(|state| Box::new(state.without_own_polls()));
        self.restart_from_disk(next);

        // The replay can apply a record that the source's garbage collection skipped while it was blocked.
        // The first gossip timer discards it, so fire that timer now and treat its message as lost.
        let peer = self.node.members(&next.disk).members().find(|peer| *peer != self.node.id);
        if let Some(to) = peer {
            *next = self.step(next, Input::Timer(Timer::Gossip { to })).0;
        }
        next.polling = polls;
        next.gossiped_to = 0;
    }

    /// Checks that a snapshot has left the replica's identity and its request to leave intact, and that the
    /// replica votes in the snapshot's epoch.
    pub(super) fn check_identity(&self, before: &ModelReplicaState, next: &mut ModelReplicaState) {
        let [old, new] = [&before.disk, &next.disk];
        let keeps_leave = old.leave_request() == new.leave_request()
            || new.leave_request().is_none() && new.epoch() > old.epoch();
        let is_kept = keeps_leave
            && old.member_epoch().generation == new.member_epoch().generation
            && new.acceptor().view.epoch() == new.epoch();

        if self.step_properties && !is_kept {
            next.violate(
                violation::SNAPSHOT,
                "takes over the name, the request to leave or the epoch of another replica with a \
                 snapshot",
            );
        }
    }

    fn request_snapshot(&self, next: &mut ModelReplicaState, source: ReplicaId) -> Outgoing {
        state_mut(next).wants_snapshot = true;
        self.snapshot_message(source, &SnapshotMessage::Request)
    }

    fn is_member(&self, local: &ModelReplicaState) -> bool {
        !self.node.is_read_replica() && !self.node.is_removed(&local.state.durable)
    }

    fn snapshot_message(&self, to: ReplicaId, message: &SnapshotMessage) -> Outgoing {
        let body = postcard::serialize_with_flavor(message, SNAPSHOT_PREFIX.to_vec())
            .expect("it can be encoded");
        self.membership_message(to, body)
    }
}

/// Describes a snapshot message for a counterexample. `body` excludes the prefix.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(SnapshotMessage::Request) => "a request for a snapshot",
        Ok(SnapshotMessage::Snapshot(_)) | Err(_) => "a snapshot",
    }
}
