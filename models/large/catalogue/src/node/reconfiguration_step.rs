//! Checks each step of a replica in a model with reconfigurations. `replica_step.rs` has the checks for a
//! cluster with fixed members.
//!
//! Each configuration begins an *epoch*, and its *cut* is the timestamp of the records that a replica needs
//! to enter it. A member owns one *entry* of the timestamps. When the entry of a lost member is closed, its
//! count jumps over a *gap* of sequence numbers. A *renewal* keeps the members and advances their *periods*,
//! the counters by which replicas forget old request identifiers.
//!
//! A model submits only a few commands, and never limits how many records one step may trim from the log. The
//! checks therefore try further inputs on a clone of the state, which adds no states to the search.

use super::{ModelReplicaState, Rule, trials::UNKNOWN_REPLICA, violation};
use crate::application::Application;
use chinwag_proto::{
    Effects, Message, Sender,
    causal::{ReplicaId, Timestamp},
    membership::{
        Configuration, ConfigurationAction, ConfigurationCommand, GAP_NUMBERS, MemberState,
    },
    node::{Change, Input, ReplicaNode, ReplicaState},
    ordered::{ConsensusMessage, Phase},
};

/// One step of a replica.
pub(super) struct ReconfigurationStep<'a> {
    pub node: &'a ReplicaNode,
    pub before: &'a ModelReplicaState,
    pub after: &'a ModelReplicaState,
    pub journal: &'a [Change<Application>],
}

impl ReconfigurationStep<'_> {
    /// Checks the step against each rule.
    pub fn check(&self) -> impl Iterator<Item = Rule> + use<> {
        let [before, after] = [&self.before.state, &self.after.state];
        let has_entered = after.durable.epoch() > before.durable.epoch();
        let has_new_command = after.consensus.command != before.consensus.command;

        [
            (
                self.accepts_only(makes_one_change),
                violation::CONFIGURATION,
                "accepts a configuration that does not follow from its own by one change",
            ),
            (
                self.accepts_only(places_new_member),
                violation::CONFIGURATION,
                "accepts a configuration that gives a new member the wrong name, entry or period",
            ),
            (
                self.accepts_only(skips_lost),
                violation::CONFIGURATION,
                "accepts a configuration that skips too few of the record numbers which a lost \
                 member may have used",
            ),
            (
                self.accepts_only(|old, new| self.advances_periods_safely(old, new)),
                violation::CONFIGURATION,
                "accepts a configuration that advances the period of a member too early",
            ),
            (
                !has_entered || self.ignores_invalid_commands(),
                violation::COMMAND,
                "would now act on a command that is impossible, or that was made for another \
                 configuration",
            ),
            (
                !has_new_command || self.keeps_its_command(),
                violation::COMMAND,
                "would let a renewal displace the command of an operator",
            ),
            (
                !has_entered || self.trims_in_steps(),
                violation::SNAPSHOT,
                "would now trim another number of records than its limit allows",
            ),
            (
                !has_entered || self.continues_to_lead(),
                violation::PROGRESS,
                "has led the old epoch, but does not try to lead the new one",
            ),
            (
                !has_entered || self.follows_its_configuration(),
                violation::MALFORMED,
                "disagrees with its new configuration about the period or about lost updates",
            ),
        ]
        .into_iter()
    }

    /// Each configuration that the replica accepts `is_successor` of its current one.
    fn accepts_only(&self, is_successor: impl Fn(&Configuration, &Configuration) -> bool) -> bool {
        let mut entered: Option<&Configuration> = None;
        self.journal.iter().all(|change| match change {
            Change::EnterEpoch { configuration, .. } => {
                entered = Some(configuration);
                true
            }
            Change::Accept { proposal } => proposal.configuration.as_ref().is_none_or(|new| {
                let first = self.node.configuration(&self.before.state.durable);
                is_successor(entered.unwrap_or(&first), new)
            }),
            _ => true,
        })
    }

    /// When a member advances to the newest period, the configuration remembers its previous period. Any
    /// record of that member whose period differs from the previous period by more than one must lie within
    /// the cut.
    fn advances_periods_safely(&self, old: &Configuration, new: &Configuration) -> bool {
        let mut staying = new.members().filter(|(name, _)| old.name_of(name.id) == Some(*name));
        staying.all(|(name, member)| {
            let last = &old.entries[name.id.index()];
            let has_handed_over = self.after.records().all(|record| {
                record.origin != name.id
                    || record.update.period.abs_diff(last.period) <= 1
                    || record.key().seq <= new.cut.get(name.id)
            });

            member == last
                || [member.previous_period, member.period] == [last.period, new.period]
                    && has_handed_over
        })
    }

    /// A replica is in the period of its configuration. It regards an update from an unknown entry as lost
    /// only if the update dates from before a restore.
    fn follows_its_configuration(&self) -> bool {
        let replica = &self.after.state.durable;
        let configuration = self.node.configuration(replica);
        let is_lost = |count| replica.has_lost(&Timestamp::zero(1).with(UNKNOWN_REPLICA, count));
        configuration.period == replica.period()
            && [0, 1, configuration.timeline().start].map(is_lost)
                == [false, configuration.timeline().start > 0, false]
    }

    /// The leader of the old epoch tries to lead the new one immediately, so that no request waits for a
    /// timeout.
    fn continues_to_lead(&self) -> bool {
        !matches!(self.before.state.consensus.phase, Phase::Leader { .. })
            || self.node.is_removed(&self.after.state.durable)
            || self.after.state.consensus.phase != Phase::Follower
    }

    /// An impossible command changes nothing, and neither does one that was made for another configuration.
    fn ignores_invalid_commands(&self) -> bool {
        let state = &self.after.state;
        let configuration = self.node.configuration(&state.durable);
        let me = self.node.id;

        let mut invalid = vec![
            (me, ConfigurationAction::RemoveLost { id: UNKNOWN_REPLICA }),
            (
                UNKNOWN_REPLICA,
                ConfigurationAction::Move { id: UNKNOWN_REPLICA, address: "new".into(), key: None },
            ),
            (me, ConfigurationAction::Renew { epoch: configuration.epoch - 1, ends_period: true }),
        ];
        if let Some((_, member)) = configuration.members().last() {
            let address = member.address.clone();
            let directory = member.directory;
            invalid
                .push((me, ConfigurationAction::Join { key: None, address, directory: u32::MAX }));
            invalid.push((
                me,
                ConfigurationAction::Join { key: None, address: "new".into(), directory },
            ));
        }
        match self.any_peer() {
            Some(peer) => invalid.extend([
                (peer, ConfigurationAction::Move { id: me, address: "new".into(), key: None }),
                (peer, ConfigurationAction::Leave { id: me, replica_ts: Timestamp::zero(0) }),
            ]),
            None => invalid.push((me, ConfigurationAction::RemoveLost { id: me })),
        }

        let is_ignored =
            |(from, action)| self.after_command(from, configuration.changes, action) == *state;
        let mut other_counts =
            configuration.changes.checked_sub(1).into_iter().chain([configuration.changes + 1]);
        invalid.into_iter().all(is_ignored)
            && other_counts.all(|changes| self.after_command(me, changes, new_join()) == *state)
    }

    /// No renewal displaces the command of an operator.
    fn keeps_its_command(&self) -> bool {
        let state = &self.after.state;
        let Some(kept) = &state.consensus.command else { return true };
        let renewal =
            ConfigurationAction::Renew { epoch: state.durable.epoch(), ends_period: false };
        kept.action.is_renewal()
            || self.after_command(self.node.id, kept.changes, renewal) == *state
    }

    /// A trim that is limited to `n` records discards exactly `n` records, even across gaps.
    fn trims_in_steps(&self) -> bool {
        let replica = &self.after.state.durable;
        let count_up_to = |ts: &Timestamp| {
            let keys = self.after.received.keys();
            let kept = keys.filter(|key| key.seq > replica.discarded().get(key.origin));
            kept.filter(|key| key.seq <= ts.get(key.origin)).count() as u64
        };

        let wanted = self.node.trimmable(replica, replica.replica_ts());
        (1..=count_up_to(&wanted)).all(|limit| {
            let mut node = self.node.clone();
            node.limits.discard_records = limit;
            let mut state = self.after.state.clone();
            node.on_trim(&mut state, &wanted, &mut Effects::default());
            count_up_to(state.durable.discarded()) == limit
        })
    }

    fn any_peer(&self) -> Option<ReplicaId> {
        self.node.members(&self.after.state.durable).members().find(|id| *id != self.node.id)
    }

    /// Returns the state that the replica would have if it received this command after the step.
    fn after_command(
        &self,
        from: ReplicaId,
        changes: u64,
        action: ConfigurationAction,
    ) -> ReplicaState<Application> {
        let message =
            Message::Consensus(ConsensusMessage::Command(ConfigurationCommand { changes, action }));
        let input = Input::Message(Sender::Replica(from), message);
        let mut state = self.after.state.clone();
        self.node.handle(&mut state, input, &mut Effects::default());
        state
    }
}

/// Returns a join that every configuration of a model could carry out.
fn new_join() -> ConfigurationAction {
    ConfigurationAction::Join { key: None, address: "new".into(), directory: u32::MAX }
}

/// A new configuration changes at most one member, and only a renewal begins a new period.
fn makes_one_change(old: &Configuration, new: &Configuration) -> bool {
    let changed =
        new.entries_by_id().filter(|(id, _)| old.name_of(*id) != new.name_of(*id)).count();
    new.epoch == old.epoch + 1
        && new.timelines == old.timelines
        && changed <= 1
        && new.changes == old.changes + changed as u64
        && new.cut.covers(&old.cut)
        && (new.period == old.period || changed == 0 && new.period == old.period + 1)
}

/// A new member gets an unused name, the first free entry and the newest period. An entry that is added after
/// a restore starts above all sequence numbers that a lost member may have used for it.
fn places_new_member(old: &Configuration, new: &Configuration) -> bool {
    let taken = old.entries.iter().take_while(|member| member.state != MemberState::Free).count();
    let mut joined = new.members().filter(|(name, _)| old.name_of(name.id) != Some(*name));

    joined.all(|(name, member)| {
        !old.was_ever_member(name)
            && name.id.index() == taken
            && [member.period, member.previous_period] == [new.period; 2]
            && old.entries.get(taken).is_none_or(|last| last.start == member.start)
            && (taken < old.entries.len() || member.start >= old.timeline().start)
    })
}

/// A closed entry skips all sequence numbers that its lost member may have used.
fn skips_lost(old: &Configuration, new: &Configuration) -> bool {
    let has_gap = |origin| {
        let last = new.cut.get(origin);
        let end = last + GAP_NUMBERS;
        new.gaps.iter().any(|gap| gap.origin == origin && gap.last == last && gap.end >= end)
    };
    let is_lost = |configuration: &Configuration, id: ReplicaId| {
        configuration.entries[id.index()].state == MemberState::Lost
    };

    let mut closed = old.entries_by_id().filter(|(id, _)| is_lost(old, *id) && !is_lost(new, *id));
    closed.all(|(id, _)| has_gap(id))
}
