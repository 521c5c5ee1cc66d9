//! Takes requests to change the cluster configuration (the members and their shared settings), and passes
//! each new configuration on to the parts of the host.
//!
//! The protocol agrees on configurations by consensus, and numbers them with *epochs*. A *timeline* is one
//! history of the cluster: each restore from a backup begins a new one. `commands.rs` has the checks that a
//! request must pass before it is submitted.

use super::commands;
use crate::{
    protocol::{Change, ConsensusMessage},
    replica::{DropReason, Envelope, Handled, Host, HostError, Observer, role::Role},
    wire::{ConfigurationReply, ConfigurationRequest, Names, Packet, configuration_bytes_max},
};
use chinwag_proto::{Timer, membership::ChangeRefusal};
use tracing::{debug, info, warn};

impl Host {
    /// Handles a request from an operator or a joining replica: either a reconfiguration command, or a probe
    /// that tests whether this member can reach the joining replica.
    pub(crate) fn on_configuration_request(
        &mut self,
        envelope: Envelope<'_>,
        request: ConfigurationRequest,
    ) -> Handled {
        let Envelope { now, from, .. } = envelope;
        let Role::Member(member) = &mut self.role else { return Ok(Some(DropReason::Unexpected)) };

        let command = match request {
            ConfigurationRequest::Probe { at, directory } => {
                self.send_probe(at, directory);
                return Ok(None);
            }
            ConfigurationRequest::ProbeName(probe) => {
                member.name_probe = Some(probe);
                return Ok(None);
            }
            ConfigurationRequest::Submit(timeline, command)
                if timeline == self.configuration.timeline() =>
            {
                command
            }
            ConfigurationRequest::Submit(..) => {
                debug!(from = %from.socket, "reconfiguration refused: it is for another timeline");
                let reply = ConfigurationReply::Refused(ChangeRefusal::Changed);
                self.cx.outbox.queue_addressed(from, &Packet::ConfigurationReply(reply));
                return Ok(None);
            }
        };

        let answers = |peer| self.peers.is_responsive(peer, now);
        let objection = commands::objection(&command, &self.cx.machine, answers);
        if objection.is_none() {
            if !self.reserve_for_reconfiguration()? {
                return Ok(Some(DropReason::DiskFull));
            }
            self.submit(ConsensusMessage::Command(command))?;
        }

        debug!(from = %from.socket, refusal = ?objection, "reconfiguration requested");
        let reply = objection.map_or(ConfigurationReply::Submitted, ConfigurationReply::Refused);
        self.cx.outbox.queue_addressed(from, &Packet::ConfigurationReply(reply));
        Ok(None)
    }

    /// Reserves journal space for a configuration, which is written twice: when it is accepted, and when it
    /// is entered. Returns false if the disk is full.
    pub(crate) fn reserve_for_reconfiguration(&mut self) -> Result<bool, HostError> {
        let bytes = 2 * configuration_bytes_max(self.cx.machine.durable().configuration());
        self.cx.journal.reserve_for_step(self.cx.now, self.cx.machine.state(), bytes)
    }

    /// Passes the replica's current configuration on to all parts of the host. `is_from_snapshot` means that
    /// a snapshot has replaced the state, so that its configuration counts even if its epoch is earlier.
    pub(crate) fn adopt_configuration(&mut self, is_from_snapshot: bool) {
        let node = self.cx.machine.node();
        let replica = self.cx.machine.durable();

        self.cx.outbox.set_configuration(node.membership, replica);
        self.lifecycle.on_configuration(node.membership);
        self.audits.on_configuration(node.membership);
        self.clients.set_ack_replicas(node.settings(replica).ack_replicas());
        self.cx
            .observer
            .started(node.membership, Names::from_configuration(&node.configuration(replica)));
        if let Some(configuration) = replica.configuration() {
            self.peers.set_configuration(configuration, self.cx.now);
        }

        // A read replica can learn the configuration of another timeline before it has that timeline's
        // snapshot. The stored configuration must not overwrite it.
        let is_newer = replica.timeline() == self.configuration.timeline()
            && replica.epoch() > self.configuration.epoch;
        if is_from_snapshot || is_newer || self.role.is_member() {
            self.configuration = node.configuration(replica).into_owned();
            if let Role::ReadReplica(read_replica) = &mut self.role {
                read_replica.following.set_configuration(
                    &mut self.cx,
                    &mut self.installer,
                    &self.configuration,
                );
            }
        }
    }

    /// Reacts to the journal entries of a protocol step that affect the membership.
    pub(crate) fn on_configuration_changes(&mut self, changes: &[Change]) {
        let now = self.cx.now;
        for change in changes {
            match change {
                Change::EnterEpoch { configuration, .. } => {
                    // `changes` counts the reconfiguration commands. A new epoch that only serves garbage
                    // collection leaves it as it is.
                    let is_reconfigured = configuration.changes != self.configuration.changes;
                    if self.role.is_joining() {
                        info!("new replica: has entered {configuration}");
                    } else {
                        info!("{:?}: has entered {configuration}", self.cx.machine.name());
                    }
                    self.adopt_configuration(/* is_from_snapshot */ false);
                    if is_reconfigured {
                        self.subscribers.on_epoch(now);
                        self.warn_of_too_few_members();
                    }

                    let node = self.cx.machine.node();
                    let peers = node.membership.members().filter(|to| *to != node.id);
                    self.timers.start_due(now, peers.map(|to| Timer::Gossip { to }));
                }
                Change::PassGap { .. } => self.subscribers.on_gap(self.cx.machine.durable()),
                Change::Leave { .. } => {
                    info!("{:?}: takes no more updates, because it leaves", self.cx.machine.name())
                }
                Change::Log { .. }
                | Change::Discard { .. }
                | Change::Trim { .. }
                | Change::JoinView { .. }
                | Change::Accept { .. }
                | Change::RaiseBarrier { .. } => {}
            }
        }
    }

    pub(crate) fn warn_of_too_few_members(&self) {
        let needed = self.cx.machine.settings().ack_replicas();
        let members = self.configuration.members().count();
        if usize::from(needed) > members && self.role.is_member() {
            warn!(
                "{:?}: acknowledges no update, because `ack_replicas` is {needed} and the cluster has \
                 {members} members. Add members, or lower it with `chinwag set`",
                self.cx.machine.name()
            );
        }
    }
}
