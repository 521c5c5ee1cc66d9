//! The end of a scenario: no more faults.

use super::{
    StopReason, SystemUnderTest,
    cluster::{Cluster, TERMINATION},
};
use chinwag_catalogue::{
    node::{Node, NodeState},
    properties::Scope,
    system::UNANSWERED_RETRIES_MAX,
};
use chinwag_proto::{Input, Timer};

/// Maximum number of rounds in which every node sends its messages. The longest scenario needs a few.
const ROUNDS_MAX: usize = 50;

/// Maximum number of deliveries without a timer in between.
const DELIVERIES_MAX: usize = 2_000;

impl<F: SystemUnderTest> Cluster<F> {
    /// Delivers all messages, the oldest first, and the replies to them.
    pub(super) fn deliver_all(&mut self, out: &mut Vec<String>) -> Result<(), StopReason> {
        for _ in 0..DELIVERIES_MAX {
            if self.in_flight.is_empty() {
                return Ok(());
            }
            let packet = self.in_flight.remove(0);
            self.arrive(&packet, out)?;
        }
        Err(StopReason::Violated(vec![TERMINATION]))
    }

    /// Delivers all messages and fires all needed timers until the cluster is idle. Then checks the final
    /// state.
    ///
    /// Clients repeat unanswered requests, unless they are patient.
    pub(super) fn settle(&mut self, patiently: bool) -> Result<usize, StopReason> {
        (0..self.replicas()).try_for_each(|node| self.require_not_restored(node))?;
        for round in 0..ROUNDS_MAX {
            self.deliver_all(&mut Vec::new())?;
            let due = self.due(patiently);
            if due.is_empty() {
                self.check(&[Scope::Idle, Scope::End])?;
                return Ok(round);
            }
            for (node, timer) in due {
                self.step(node, Input::Timer(timer))?;
            }
        }
        Err(StopReason::Violated(vec![TERMINATION]))
    }

    pub(super) fn due(&self, patiently: bool) -> Vec<(usize, Timer)> {
        let mut due = Vec::new();
        for (node, (actor, local)) in self.nodes.iter().zip(&self.locals).enumerate() {
            match (actor, local) {
                (Node::Replica(actor), NodeState::Replica(local)) => {
                    due.extend(actor.due_timers(local).map(|timer| (node, timer)));
                }
                (_, NodeState::Client(_)) if patiently => {}
                (_, NodeState::Client(local))
                    if local.unanswered_retries >= UNANSWERED_RETRIES_MAX => {}
                (_, NodeState::Client(local)) => {
                    let numbers = local.state.in_flight.keys();
                    due.extend(numbers.map(|n| (node, Timer::Retry { number: *n })));
                }
                _ => unreachable!("a party's state has the party's kind"),
            }
        }
        due
    }
}
