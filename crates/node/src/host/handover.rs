//! The clean stop of a replica. It takes no more updates, finishes its votes, and sends gossip until its
//! peers have all of its records. Otherwise, sessions that have seen these records could continue nowhere.
//!
//! To the protocol, this is early gossip and then a crash. So the time limits here affect no guarantee.

use super::{Context, lifecycle::Lifecycle, peers::Peers, timers::Timers};
use crate::wire::Packet;
use chinwag_proto::{Timer, Timestamp};
use std::time::Duration;
use tracing::warn;

/// How long a replica hands over at most.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the replica sends gossip, and asks for the confirmation.
const ASK_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of a clean stop.
#[derive(Debug)]
pub(super) struct Handover {
    began_at: Duration,
    ask_at: Duration,
    /// The records that the peers must confirm, once no vote is open. Later ones come from a peer.
    target: Option<Timestamp>,
    is_finished: bool,
}

impl Handover {
    pub fn new(now: Duration) -> Self {
        Self { began_at: now, ask_at: now, target: None, is_finished: false }
    }

    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    pub fn deadline(&self) -> Option<Duration> {
        (!self.is_finished).then_some(self.ask_at)
    }

    /// Asks the peers that lack records, or finishes.
    pub fn advance(
        &mut self,
        cx: &mut Context,
        peers: &mut Peers,
        timers: &mut Timers,
        lifecycle: &Lifecycle,
    ) {
        if self.is_finished {
            return;
        }

        let now = cx.now;
        let replica_ts = cx.machine.replica().replica_ts();
        let reachable = peers.reachable_in_handover(now, self.began_at, lifecycle);
        let members = cx.machine.manager().membership.members().count();
        let can_vote = 2 * (reachable.len() + 1) > members;
        if cx.machine.state().sequencer.requests.is_empty() || !can_vote {
            self.target.get_or_insert_with(|| replica_ts.clone());
        }

        let mut awaited = reachable.clone();
        if let Some(target) = &self.target {
            awaited.retain(|peer| !peers.has_confirmed(*peer, target));
        }

        let is_late = now >= self.began_at + HANDOVER_TIMEOUT;
        if is_late && !awaited.is_empty() {
            warn!(
                "{:?}: stops although {awaited:?} may lack some of its updates. Start it again, because \
                 sessions can depend on them",
                cx.machine.name()
            );
        }

        if is_late || awaited.is_empty() || lifecycle.awaits_data() {
            self.is_finished = true;
            for peer in reachable {
                cx.outbox.queue_packet(peer, Packet::Stopped);
            }
        } else if now >= self.ask_at {
            self.ask_at = now + ASK_INTERVAL;
            for to in awaited {
                peers.hand_over_to(to);
                timers.start_due(now, [Timer::Gossip { to }]);
                // The reply confirms the records, without a wait for the peer's own gossip.
                let heartbeat = Packet::Heartbeat { replica_ts: replica_ts.clone(), sent_at: now };
                cx.outbox.queue_packet(to, heartbeat);
            }
        }
    }
}
