//! Trials of reconfiguration commands. A *trial* tries further inputs on a clone of a replica: see `mod.rs`.
//!
//! From every state, a member must be able to finish leaving, and to carry out a *renewal*: a new
//! configuration with the same members. A renewal can begin the next *period*, which lets replicas forget old
//! request identifiers.

use super::{Outcome, Trial, consensus_input, restores::LATER};
use crate::node::consensus_step::open_proposal;
use chinwag_proto::{
    Effects, Message,
    causal::Timestamp,
    membership::{
        ConfigurationAction, ConfigurationCommand, MEMBERS_MAX, Member, MemberState,
        REVOKED_KEYS_MAX, Setting,
    },
    node::Input,
    ordered::{ConsensusMessage, ConsensusState, Phase},
};
use std::num::NonZeroU64;

impl Trial<'_> {
    pub(super) fn try_commands(&self) -> Outcome {
        self.check_leave()?;

        let [before, after] = [&self.before, &self.after];
        let is_new = before.consensus != after.consensus
            || before.durable.leave_request() != after.durable.leave_request();
        if self.ghost.changes.is_none() || !self.is_member() || !is_new && !self.entered_epoch() {
            return Ok(());
        }

        if after.consensus.command.is_none() && after.durable.leave_request().is_none() {
            self.try_renewal()?;
        }
        if self.entered_epoch() {
            self.try_configuration()?;
            self.try_settings()?;
        }
        Ok(())
    }

    fn submit(&self, action: ConfigurationAction) -> Self {
        let changes = self.node.configuration(&self.after.durable).changes;
        self.then(consensus_input(
            self.node.id,
            ConsensusMessage::Command(ConfigurationCommand { changes, action }),
        ))
    }

    /// Tries commands that change addresses, keys and settings. It first restores the replica as a cluster of
    /// one member, because consensus then completes within a single step.
    fn try_settings(&self) -> Outcome {
        let id = self.node.id;
        let moved = |key| ConfigurationAction::Move { id, address: "moved".into(), key: Some(key) };
        let setting = Setting::AckReplicas;
        let actions = [
            moved(1),
            moved(2),
            moved(2),
            ConfigurationAction::Join { address: "twin".into(), directory: u32::MAX, key: Some(2) },
            ConfigurationAction::Revoke { key: 2 },
            ConfigurationAction::Revoke { key: 3 },
            ConfigurationAction::Set { setting, value: NonZeroU64::MAX },
            ConfigurationAction::Join { address: "new".into(), directory: u32::MAX, key: Some(4) },
        ];

        let restore =
            |step: &Self| self.node.restore(step.after.durable.clone(), LATER, "restored", 1);
        let started = self.node.start(restore(self), &mut Effects::default());
        let alone = self.run(started, Input::Clock(0));
        let grown = actions.into_iter().fold(alone, |step, action| step.submit(action));
        ensure!(grown.submit(moved(4)).has_no_effect(), "takes the key of another member");

        let current = self.node.configuration(&grown.after.durable);
        ensure!(current.entries[id.index()].address == "moved", "forgets its new address");

        let restored = restore(&grown);
        let settings = self.node.settings(&restored);
        ensure!(settings.revoked.iter().eq(&[1, 3]), "revokes {:?}", settings.revoked);
        ensure!(settings.get(setting) == u64::MAX, "forgets a setting");
        Ok(())
    }

    /// A follower forwards a renewal or tries to lead, and an idle leader proposes the next period.
    fn try_renewal(&self) -> Outcome {
        let replica = &self.after.durable;
        let step =
            self.submit(ConfigurationAction::Renew { epoch: replica.epoch(), ends_period: true });

        let is_taken = match self.after.consensus.phase {
            Phase::Leader { proposal: None, count, .. } => {
                let proposal = step.accepted().chain(open_proposal(&step.after)).next();
                proposal.is_some_and(|new| {
                    new.ballot.count > count
                        && new.configuration.iter().any(|next| next.period == replica.period() + 1)
                })
            }
            Phase::Follower => {
                step.after.durable.acceptor().view > replica.acceptor().view
                    || step.sent().any(|sent| {
                        matches!(sent, Message::Consensus(ConsensusMessage::Command(_)))
                    })
            }
            Phase::Leader { .. } | Phase::Candidate { .. } => true,
        };
        ensure!(is_taken, "does not carry out the command to end period {}", replica.period());
        Ok(())
    }

    /// Tries edge cases in a new configuration: unfinished work without a leader, a join when all entries are
    /// taken, a full list of revoked keys, and a trim that asks for nothing.
    fn try_configuration(&self) -> Outcome {
        let replica = &self.after.durable;
        let mut current = self.node.configuration(replica).into_owned();
        let mut state = self.after.clone();
        state.consensus = ConsensusState::default();
        state.epoch_by_peer.fill(current.epoch);
        let is_due = current.membership().lost != 0
            || current.members().any(|(_, member)| member.period < current.period);
        ensure!(!is_due || self.node.awaits_order(&state), "would leave {current} unfinished");

        let member = Member { state: MemberState::Lost, ..current.entries[0].clone() };
        current.entries = vec![member; MEMBERS_MAX.into()];
        let action =
            ConfigurationAction::Join { key: None, address: "new".into(), directory: u32::MAX };
        let join = ConfigurationCommand { changes: current.changes, action };
        ensure!(
            current.validation_error(self.node.rules(), &join).is_some(),
            "exceeds the number of entries"
        );

        current.settings.revoked = (1..).take(REVOKED_KEYS_MAX).collect();
        let revoke = ConfigurationCommand {
            changes: current.changes,
            action: ConfigurationAction::Revoke { key: 0 },
        };
        ensure!(
            current.validation_error(self.node.rules(), &revoke).is_some(),
            "revokes too many keys"
        );

        let trim = self.then(Input::Trim(Timestamp::zero(1)));
        ensure!(trim.fx.journal.is_empty(), "trims more than it was asked to");
        Ok(())
    }

    /// A request to leave stays in force until a different reconfiguration overtakes it. The leaving member
    /// shuts down only once enough of the others know of its removal.
    fn check_leave(&self) -> Outcome {
        let Some(leave) = self.before.durable.leave_request() else {
            ensure!(
                self.node.may_shut_down(&self.before.durable, 1, 3),
                "would not end if it was removed as lost"
            );
            return Ok(());
        };

        let replica = &self.after.durable;
        let current = self.node.configuration(replica);
        let is_void = self.is_member() && current.changes > leave.changes;
        ensure!(
            replica.leave_request() == (!is_void).then_some(leave),
            "misjudges its leave in {current}"
        );

        let peers = current.members().filter(|(name, _)| name.id != self.node.id).count();
        let ends_in_time = !self.node.may_shut_down(replica, peers / 2, peers)
            && self.node.may_shut_down(replica, peers, 2 * peers)
            && !self.node.is_superseded(replica, leave.changes + 1)
            && self.node.is_superseded(replica, leave.changes + 2);
        ensure!(is_void || ends_in_time, "would end too early or never after its leave");
        Ok(())
    }
}
