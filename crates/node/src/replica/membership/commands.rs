//! A member's own part in reconfigurations: it checks commands before it submits them, asks to leave or to
//! change its address, and shuts down once it has been removed. `replica/read_replicas/joining.rs` has the
//! side of a joining replica, and the protocol makes all decisions.
//!
//! An *entry* is a member's index in the vector timestamps. A later member can reuse the entry of a removed
//! one. It then continues after a *gap*: a range of record numbers that its predecessor may have used.

use crate::{
    protocol::{DurableState, Gossip, Message},
    replica::{HostConfig, HostError, state_machine::StateMachine},
    wire::Packet,
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{ChangeRefusal, Configuration, ConfigurationAction, ConfigurationCommand, KeyId},
    node::ReplicaNode,
    ordered::Phase,
};
use std::{collections::BTreeSet, time::Duration};

/// How long a member keeps a pending reconfiguration command after it last received it. Without this limit, a
/// command that found no quorum could take effect days later, when the member that it removes is back.
pub const COMMAND_KEPT_FOR: Duration = Duration::from_secs(10);

/// How often a member that leaves or has moved sends its request to the leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks a member that is leaving or has been removed, until it may shut down.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// The members that have told this replica of its removal.
    told_by: BTreeSet<ReplicaId>,
    retry_at: Option<Duration>,
}

impl Departure {
    /// Returns this member's request to leave, if it is time to retry it.
    ///
    /// The first request may have been lost, and the operator's command may have exited. The leader timeout
    /// does not trigger a retry in a busy cluster, because each proposal of an ordered update restarts it.
    pub fn next_request(
        &mut self,
        now: Duration,
        machine: &StateMachine,
    ) -> Option<ConfigurationCommand> {
        let state = machine.state();
        let leave = state.durable.leave_request()?;
        // Do not retry while a reconfiguration is pending here, because each retry would postpone its expiry.
        if state.consensus.phase != Phase::Follower
            || ReplicaNode::has_pending_reconfiguration(state)
        {
            return None;
        }

        self.retry_at.get_or_insert(now + RETRY_INTERVAL);
        self.retry_at.take_if(|at| now >= *at)?;
        Some(leave.clone())
    }

    /// Handles a peer's notice that this replica has been removed. The cluster now has `members` members and
    /// has been reconfigured `changes` times, and the peer has `kept` of this replica's records.
    ///
    /// Returns whether this replica has now left gracefully, or an error if it was removed as lost.
    pub fn on_notice(
        &mut self,
        from: ReplicaId,
        members: u16,
        kept: u64,
        changes: u64,
        machine: &StateMachine,
    ) -> Result<bool, HostError> {
        self.told_by.insert(from);
        let replica = machine.durable();
        // The cluster lacks some of this replica's records. So this was a forced removal and not a graceful
        // one, even if the replica had asked to leave.
        if replica.count_of(machine.node().id) > kept {
            return Err(HostError::Removed { peer: machine.name_of(from) });
        }

        let node = machine.node();
        // Clients were promised `ack_replicas` copies of each update. This replica holds one of them until
        // that many remaining members have confirmed the removal.
        let known = node.membership.members().filter(|id| *id != node.id).count();
        let copies = known.min(machine.settings().ack_replicas().min(members).into());
        let is_needed = replica.leave_request().is_some() && self.told_by.len() < copies;
        if (is_needed || !node.may_shut_down(replica, self.told_by.len(), members.into()))
            && !node.is_superseded(replica, changes)
        {
            return Ok(false);
        }

        if replica.leave_request().is_none() {
            return Err(HostError::Removed { peer: machine.name_of(from) });
        }
        Ok(true)
    }
}

/// Requests a reconfiguration if a member has started with another address or key than the cluster
/// configuration lists for it.
#[derive(Debug)]
pub(crate) struct Relocation {
    address: Option<String>,
    key: Option<KeyId>,
    /// The value of [`Configuration::changes`] in the last request, and when that request was made.
    asked: Option<(u64, Duration)>,
}

impl Relocation {
    pub fn new(config: &HostConfig) -> Self {
        Self { address: config.address.clone(), key: config.key, asked: None }
    }

    /// Returns the request to update the address or the key, if one is due and would not be refused.
    pub fn next_request(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        configuration: &Configuration,
        is_reachable: impl Fn(ReplicaId) -> bool,
    ) -> Option<ConfigurationCommand> {
        let id = machine.node().id;
        let recorded = configuration.entries.get(id.index())?;
        let address = self.address.as_ref().unwrap_or(&recorded.address);
        // A member that is started with the operator's key keeps its own key in the configuration.
        let key = self.key.or(recorded.key);

        let has_asked = self.asked.is_some_and(|(changes, at)| {
            changes == configuration.changes && now < at + RETRY_INTERVAL
        });
        let is_up_to_date = *address == recorded.address && key == recorded.key;
        if is_up_to_date || has_asked || machine.durable().leave_request().is_some() {
            return None;
        }

        self.asked = Some((configuration.changes, now));
        let action = ConfigurationAction::Move { id, address: address.clone(), key };
        let command = ConfigurationCommand { changes: configuration.changes, action };
        objection(&command, machine, is_reachable).is_none().then_some(command)
    }
}

/// Fails if this member's key is revoked or belongs to another member. A removed member is exempt, because it
/// must still pass on the configuration that removes it.
pub(crate) fn check_key(
    key: KeyId,
    machine: &StateMachine,
    configuration: &Configuration,
) -> Result<(), HostError> {
    match configuration.holder_of(key) {
        _ if machine.node().is_removed(machine.durable()) => Ok(()),
        Some(holder) if holder != machine.name() => Err(HostError::KeyInUse(holder)),
        // A sole member is its own quorum, so it can already hold a revoked key that it has started with.
        _ if configuration.settings.revoked.contains(&key) => Err(HostError::KeyRevoked),
        Some(_) | None => Ok(()),
    }
}

/// Returns the number of the last record that this replica has from the removed member `former`, without
/// counting the records of later members with the same entry.
///
/// Returns `None` if `packet`, which that member sent, has no timestamp that shows which numbers it has used.
pub(crate) fn last_kept_record(
    former: ReplicaId,
    packet: &Packet,
    replica: &DurableState,
) -> Option<u64> {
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

/// Returns whether gossip may be meant for a later member that has taken over this replica's entry and
/// address.
///
/// Such gossip counts more records in that entry than this replica has made, which would normally prove that
/// it has lost data. It is safe to ignore: if this replica is still a member and really has lost data, the
/// reply to its next heartbeat shows that.
pub(crate) fn may_be_for_successor(gossip: &Gossip, machine: &StateMachine) -> bool {
    let me = machine.node().id;
    let replica = machine.durable();
    gossip.configuration.sender.epoch > replica.epoch() && gossip.ts.get(me) > replica.count_of(me)
}

/// Returns the reason why this member refuses to submit a reconfiguration command, if there is one.
pub(crate) fn objection(
    command: &ConfigurationCommand,
    machine: &StateMachine,
    is_reachable: impl Fn(ReplicaId) -> bool,
) -> Option<ChangeRefusal> {
    let node = machine.node();
    let configuration = node.configuration(machine.durable());
    if node.is_removed(machine.durable()) {
        return Some(ChangeRefusal::Changed);
    }
    if let Some(refusal) = configuration.validation_error(node.rules(), command) {
        return Some(refusal);
    }

    match command.action {
        ConfigurationAction::Leave { id, .. } if id != node.id => Some(ChangeRefusal::NoMember),
        // This member is already leaving, which cannot be cancelled, so a refusal would be misleading.
        ConfigurationAction::Leave { .. } if machine.durable().leave_request().is_some() => None,
        _ => {
            configuration.availability_risk(&command.action, |id| id == node.id || is_reachable(id))
        }
    }
}
