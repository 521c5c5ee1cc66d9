//! The graceful shutdown of a replica. It accepts no more updates, finishes its consensus rounds, and gossips
//! until its peers have all of its records. Otherwise, a session that has seen one of these records would
//! block at every other replica.
//!
//! To the protocol, this is early gossip and then a crash. So the time limits here affect no guarantee.

use super::startup::Lifecycle;
use crate::{
    replica::{HostParts, peers::Peers, timers::Timers},
    wire::Packet,
};
use chinwag_proto::{Timer, causal::Timestamp};
use std::time::Duration;
use tracing::{debug, warn};

/// The longest time that a replica spends on handing its records over before it shuts down.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the replica retransmits gossip, and asks its peers to confirm it.
const ASK_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of a graceful shutdown.
#[derive(Debug)]
pub(crate) struct Handover {
    began_at: Duration,
    ask_at: Duration,
    /// The records that the peers must confirm. This is fixed once no ordered update is waiting here, or no
    /// quorum is reachable. Any later record comes from a peer, so it needs no handover.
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

    /// Gossips to the peers that have not confirmed all records. Finishes if all have, or after the timeout.
    pub fn advance(
        &mut self,
        cx: &mut HostParts,
        peers: &mut Peers,
        timers: &mut Timers,
        lifecycle: &Lifecycle,
    ) {
        if self.is_finished {
            return;
        }

        let now = cx.now;
        let replica_ts = cx.machine.durable().replica_ts();
        let reachable = peers.reachable_in_handover(now, self.began_at, lifecycle);
        let members = cx.machine.node().membership.members().count();
        let has_quorum = 2 * (reachable.len() + 1) > members;
        if cx.machine.state().consensus.requests.is_empty() || !has_quorum {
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
            debug!(unconfirmed = ?awaited, "handover finished");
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
