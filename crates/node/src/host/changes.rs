//! Changes of the members at a member: the requests of operators and new replicas, and the end of a removed
//! replica. `readers/joining.rs` has the side of the new replica, and the protocol makes all decisions.

use super::{HostConfig, HostError, state_machine::StateMachine};
use crate::{
    protocol::{Gossip, Message, Replica},
    wire::Packet,
};
use chinwag_proto::{
    ChangeRefusal, Group, GroupAction, GroupCommand, KeyId, Phase, ReplicaId, ReplicaManager,
};
use std::{collections::BTreeSet, time::Duration};

/// How long a member keeps a command after it has arrived last. Otherwise a command that found no majority
/// could take effect days later, when the member that it removes is back.
pub const COMMAND_KEPT_FOR: Duration = Duration::from_secs(10);

/// How often a member that leaves or has moved sends its request to the leader.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a member towards its end.
#[derive(Debug, Default)]
pub(super) struct Departure {
    /// The members that have told this replica of its removal.
    told_by: BTreeSet<ReplicaId>,
    repeat_at: Option<Duration>,
}

impl Departure {
    /// Returns the request of this member to leave, if it is time to repeat it.
    ///
    /// The first request can be lost, and the operator's command can have ended. The timeout for the leader
    /// does not help then, because each proposal of an ordered update restarts it.
    pub fn next_request(&mut self, now: Duration, machine: &StateMachine) -> Option<GroupCommand> {
        let state = machine.state();
        let leave = state.replica.leave()?;
        // Each command would extend the time for which another one is kept.
        if state.sequencer.phase != Phase::Follower || ReplicaManager::keeps_change(state) {
            return None;
        }
        self.repeat_at.get_or_insert(now + REPEAT_INTERVAL);
        self.repeat_at.take_if(|at| now >= *at)?;
        Some(leave.clone())
    }

    /// Handles the notice of one of this number of members, which has `kept` records of this replica and
    /// knows this number of `changes`. Errors:
    /// the replica must end now.
    pub fn on_notice(
        &mut self,
        from: ReplicaId,
        members: u16,
        kept: u64,
        changes: u64,
        machine: &StateMachine,
    ) -> Result<(), HostError> {
        self.told_by.insert(from);
        let replica = machine.replica();
        // A member that wanted to leave can have been removed as lost first.
        if replica.count_of(machine.manager().id) > kept {
            return Err(HostError::Removed { peer: machine.name_of(from) });
        }
        let manager = machine.manager();
        // Until then, this directory has one of the promised copies.
        let known = manager.membership.members().filter(|id| *id != manager.id).count();
        let copies = known.min(machine.settings().ack_replicas().min(members).into());
        let is_needed = replica.leave().is_some() && self.told_by.len() < copies;
        if (is_needed || !manager.may_end(replica, self.told_by.len(), members.into()))
            && !manager.is_superseded(replica, changes)
        {
            return Ok(());
        }
        Err(if replica.leave().is_some() {
            HostError::Left
        } else {
            HostError::Removed { peer: machine.name_of(from) }
        })
    }
}

/// Brings the address and the key with which a member has started into the group record.
#[derive(Debug)]
pub(super) struct Relocation {
    address: Option<String>,
    key: Option<KeyId>,
    /// [`Group::changes`] in the last request, and its time.
    asked: Option<(u64, Duration)>,
}

impl Relocation {
    pub fn new(config: &HostConfig) -> Self {
        Self { address: config.address.clone(), key: config.key, asked: None }
    }

    /// Returns the request that is due. `answers` tells whether a peer is reachable.
    pub fn next_request(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        group: &Group,
        answers: impl Fn(ReplicaId) -> bool,
    ) -> Option<GroupCommand> {
        let id = machine.manager().id;
        let recorded = group.entries.get(id.index())?;
        let address = self.address.as_ref().unwrap_or(&recorded.address);
        // A start with the operator's key does not end the member's own one.
        let key = self.key.or(recorded.key);
        let has_asked = self
            .asked
            .is_some_and(|(changes, at)| changes == group.changes && now < at + REPEAT_INTERVAL);
        if *address == recorded.address && key == recorded.key
            || has_asked
            || machine.replica().leave().is_some()
        {
            return None;
        }
        self.asked = Some((group.changes, now));
        let action = GroupAction::Move { id, address: address.clone(), key };
        let command = GroupCommand { changes: group.changes, action };
        objection(&command, machine, answers).is_none().then_some(command)
    }
}

/// Fails if a member cannot have this key. One that was removed still hands over its group record.
pub(super) fn check_key(
    key: KeyId,
    machine: &StateMachine,
    group: &Group,
) -> Result<(), HostError> {
    match group.holder_of(key) {
        _ if machine.manager().is_removed(machine.replica()) => Ok(()),
        Some(holder) if holder != machine.name() => Err(HostError::KeyInUse(holder)),
        None if group.settings.revoked.contains(&key) => Err(HostError::KeyRevoked),
        Some(_) | None => Ok(()),
    }
}

/// Returns the number of the last record of a former member that this replica has, if its packet tells which
/// numbers it has used. Later members with its entry continue after a gap.
pub(super) fn kept_of(former: ReplicaId, packet: &Packet, replica: &Replica) -> Option<u64> {
    let (Packet::Heartbeat { replica_ts: peer_ts, .. }
    | Packet::Message(
        Message::Pull { replica_ts: peer_ts }
        | Message::Gossip(Gossip { ts: peer_ts, complete: true, .. }),
    )) = packet
    else {
        return None;
    };
    let gap =
        replica.gaps().iter().find(|gap| gap.origin == former && gap.end > peer_ts.get(former));
    Some(gap.map_or(replica.replica_ts().get(former), |gap| gap.last))
}

/// Returns whether gossip counts further records with the entry of this replica, and the entry may belong to
/// a later member. Such gossip is no evidence of lost data. It arrives if another member has the address of
/// this one, which was removed. If the replica is still a member, the reply to its heartbeat shows the loss.
pub(super) fn may_be_for_successor(gossip: &Gossip, machine: &StateMachine) -> bool {
    let me = machine.manager().id;
    let replica = machine.replica();
    gossip.group.sender.epoch > replica.epoch() && gossip.ts.get(me) > replica.count_of(me)
}

/// Returns the reason why this member does not submit a command. `answers` tells whether a peer is reachable.
pub(super) fn objection(
    command: &GroupCommand,
    machine: &StateMachine,
    answers: impl Fn(ReplicaId) -> bool,
) -> Option<ChangeRefusal> {
    let manager = machine.manager();
    let group = manager.group(machine.replica());
    let risk = || match command.action {
        GroupAction::Leave { id, .. } if id != manager.id => Some(ChangeRefusal::NoMember),
        // A leave cannot be cancelled, so a refusal would be misleading.
        GroupAction::Leave { .. } if machine.replica().leave().is_some() => None,
        _ => group.risk(&command.action, |id| id == manager.id || answers(id)),
    };
    if manager.is_removed(machine.replica()) {
        return Some(ChangeRefusal::Changed);
    }
    group.objection(manager.rules(), command).or_else(risk)
}
