//! The end of a scenario: no more faults.

use super::{
    StopReason, SystemUnderTest,
    stage::{SILENCE, Stage},
};
use crate::{
    node::{MembershipEvent, Node, NodeState},
    properties::Scope,
    system::TRIES_IN_VAIN,
};
use chinwag::{
    ReplicaId,
    protocol::{Input, Timer},
};

/// Maximum number of rounds in which every party sends its messages. The longest scenario needs a few.
const ROUNDS_MAX: usize = 50;

/// Maximum number of deliveries without a timer in between.
const DELIVERIES_MAX: usize = 2_000;

impl<F: SystemUnderTest> Stage<F> {
    /// Delivers all messages, the oldest first, and the replies to them.
    pub(super) fn deliver_all(&mut self, out: &mut Vec<String>) -> Result<(), StopReason> {
        for _ in 0..DELIVERIES_MAX {
            if self.flight.is_empty() {
                return Ok(());
            }
            let packet = self.flight.remove(0);
            self.arrive(&packet, out)?;
        }
        Err(StopReason::Violated(vec![SILENCE]))
    }

    /// Delivers all messages and fires all needed timers until the cluster is idle. Then judges the final
    /// state.
    ///
    /// Clients repeat unanswered requests, unless they are patient.
    pub(super) fn settle(&mut self, patiently: bool) -> Result<usize, StopReason> {
        if !self.model.replaces {
            (0..self.replicas()).try_for_each(|node| self.has_its_own(node))?;
        }
        for round in 0..ROUNDS_MAX {
            self.deliver_all(&mut Vec::new())?;
            let due = self.due(patiently);
            let turns = self.turns_due();
            if due.is_empty() && turns.is_empty() {
                self.judge(&[Scope::Idle, Scope::End])?;
                return Ok(round);
            }
            for (node, timer) in due {
                self.step(node, Input::Timer(timer))?;
            }
            for (node, turn) in turns {
                self.takes_turn(node, turn)?;
            }
        }
        Err(StopReason::Violated(vec![SILENCE]))
    }

    pub(super) fn due(&self, patiently: bool) -> Vec<(usize, Timer)> {
        let mut due = Vec::new();
        for (node, (party, local)) in self.parties.iter().zip(&self.locals).enumerate() {
            match (party, local) {
                (Node::Replica(party), NodeState::Replica(local)) => {
                    let speaker = party.node_of(local);
                    let is_peer = |to: &ReplicaId| *to != speaker.id && local.is_active();
                    let peers = speaker.membership.members().filter(is_peer);
                    let due_to = |to: &ReplicaId| speaker.has_reason(&local.state, *to);
                    due.extend(peers.filter(due_to).map(|to| (node, Timer::Gossip { to })));
                    due.extend(speaker.awaits_order(&local.state).then_some((node, Timer::Order)));
                }
                (_, NodeState::Client(_)) if patiently => {}
                (_, NodeState::Client(local)) if local.unanswered_retries >= TRIES_IN_VAIN => {}
                (_, NodeState::Client(local)) => {
                    let numbers = local.state.in_flight.keys();
                    due.extend(numbers.map(|n| (node, Timer::Retry { number: *n })));
                }
                _ => unreachable!("a party's state has the party's kind"),
            }
        }
        due
    }

    /// Returns the remaining steps of a replacement.
    fn turns_due(&self) -> Vec<(usize, MembershipEvent)> {
        let mut due = Vec::new();
        for (node, (party, local)) in self.parties.iter().zip(&self.locals).enumerate() {
            if let (Node::Replica(party), NodeState::Replica(local)) = (party, local) {
                due.extend(party.fair_turns(local).into_iter().map(|turn| (node, turn)));
            }
        }
        due
    }
}
