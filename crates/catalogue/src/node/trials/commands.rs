//! Trials of commands: each state must lead to the end of a period, and out of a leave.

use super::{Outcome, Trial, restores::LATER, vote};
use crate::node::vote_step::open;
use chinwag_proto::{
    Effects, GroupAction, GroupCommand, Input, MEMBERS_MAX, Member, MemberState, Message, Phase,
    REVOKED_KEYS_MAX, Sequencer, Sequencing, Setting, Timestamp,
};
use std::num::NonZeroU64;

impl Trial<'_> {
    pub(super) fn try_commands(&self) -> Outcome {
        self.check_leave()?;
        let [before, after] = [&self.before, &self.after];
        let is_new =
            before.sequencer != after.sequencer || before.replica.leave() != after.replica.leave();
        if self.ghost.changes.is_none() || !self.is_member() || !is_new && !self.has_entered() {
            return Ok(());
        }
        if after.sequencer.command.is_none() && after.replica.leave().is_none() {
            self.try_renewal()?;
        }
        if self.has_entered() {
            self.try_group()?;
            self.try_settings()?;
        }
        Ok(())
    }

    fn submit(&self, action: GroupAction) -> Self {
        let changes = self.node.group(&self.after.replica).changes;
        self.then(vote(self.node.id, Sequencing::Command(GroupCommand { changes, action })))
    }

    /// Tries addresses, keys and settings after a restore, because a single member votes at once.
    fn try_settings(&self) -> Outcome {
        let id = self.node.id;
        let moved = |key| GroupAction::Move { id, address: "moved".into(), key: Some(key) };
        let setting = Setting::AckReplicas;
        let actions = [
            moved(1),
            moved(2),
            moved(2),
            GroupAction::Join { address: "twin".into(), directory: u32::MAX, key: Some(2) },
            GroupAction::Revoke { key: 2 },
            GroupAction::Revoke { key: 3 },
            GroupAction::Set { setting, value: NonZeroU64::MAX },
            GroupAction::Join { address: "new".into(), directory: u32::MAX, key: Some(4) },
        ];
        let restore =
            |step: &Self| self.node.restore(step.after.replica.clone(), LATER, "restored", 1);
        let started = self.node.start(restore(self), &mut Effects::default());
        let alone = self.run(started, Input::Clock(0));
        let grown = actions.into_iter().fold(alone, |step, action| step.submit(action));
        ensure!(grown.submit(moved(4)).has_no_effect(), "takes the key of another member");

        let group = self.node.group(&grown.after.replica);
        ensure!(group.entries[id.index()].address == "moved", "forgets its new address");

        let restored = restore(&grown);
        let settings = self.node.settings(&restored);
        ensure!(settings.revoked.iter().eq(&[1, 3]), "revokes {:?}", settings.revoked);
        ensure!(settings.get(setting) == u64::MAX, "forgets a setting");
        Ok(())
    }

    /// A follower passes a renewal on or tries to lead, and an idle leader proposes the next period.
    fn try_renewal(&self) -> Outcome {
        let replica = &self.after.replica;
        let step = self.submit(GroupAction::Renew { epoch: replica.epoch(), ends_period: true });
        let is_taken = match self.after.sequencer.phase {
            Phase::Leader { proposal: None, count, .. } => {
                let proposal = step.accepted().chain(open(&step.after)).next();
                proposal.is_some_and(|new| {
                    new.ballot.count > count
                        && new.group.iter().any(|group| group.period == replica.period() + 1)
                })
            }
            Phase::Follower => {
                step.after.replica.votes().view > replica.votes().view
                    || step
                        .sent()
                        .any(|sent| matches!(sent, Message::Sequencing(Sequencing::Command(_))))
            }
            Phase::Leader { .. } | Phase::Candidate { .. } => true,
        };
        ensure!(is_taken, "does not carry out the command to end period {}", replica.period());
        Ok(())
    }

    /// Tries a new group without a leader, without a free entry, and with a trim of nothing.
    fn try_group(&self) -> Outcome {
        let replica = &self.after.replica;
        let mut group = self.node.group(replica).into_owned();
        let mut state = self.after.clone();
        state.sequencer = Sequencer::default();
        state.epoch_by_peer.fill(group.epoch);
        let is_due = group.membership().lost != 0
            || group.members().any(|(_, member)| member.period < group.period);
        ensure!(!is_due || self.node.awaits_order(&state), "would leave {group} unfinished");

        let member = Member { state: MemberState::Lost, ..group.entries[0].clone() };
        group.entries = vec![member; MEMBERS_MAX.into()];
        let action = GroupAction::Join { key: None, address: "new".into(), directory: u32::MAX };
        let join = GroupCommand { changes: group.changes, action };
        ensure!(
            group.objection(self.node.rules(), &join).is_some(),
            "exceeds the number of entries"
        );

        group.settings.revoked = (1..).take(REVOKED_KEYS_MAX).collect();
        let revoke =
            GroupCommand { changes: group.changes, action: GroupAction::Revoke { key: 0 } };
        ensure!(group.objection(self.node.rules(), &revoke).is_some(), "revokes too many keys");

        let trim = self.then(Input::Trim(Timestamp::zero(1)));
        ensure!(trim.fx.journal.is_empty(), "trims more than it was asked to");
        Ok(())
    }

    /// A request to leave lasts until another change, and its member ends once the others can do without it.
    fn check_leave(&self) -> Outcome {
        let Some(leave) = self.before.replica.leave() else {
            ensure!(
                self.node.may_end(&self.before.replica, 1, 3),
                "would not end if it was removed as lost"
            );
            return Ok(());
        };
        let replica = &self.after.replica;
        let group = self.node.group(replica);
        let is_void = self.is_member() && group.changes > leave.changes;
        ensure!(replica.leave() == (!is_void).then_some(leave), "misjudges its leave in {group}");
        let peers = group.members().filter(|(name, _)| name.id != self.node.id).count();
        let ends_in_time = !self.node.may_end(replica, peers / 2, peers)
            && self.node.may_end(replica, peers, 2 * peers)
            && !self.node.is_superseded(replica, leave.changes + 1)
            && self.node.is_superseded(replica, leave.changes + 2);
        ensure!(is_void || ends_in_time, "would end too early or never after its leave");
        Ok(())
    }
}
