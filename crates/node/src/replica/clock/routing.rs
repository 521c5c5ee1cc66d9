//! Passes the readings of clocks between the host, its peers and its [`ClusterClock`](super::ClusterClock).

use crate::{
    replica::{Host, HostError},
    wire::{ClockReading, Packet},
};
use chinwag_proto::causal::ReplicaId;
use std::time::Duration;

/// The number of status requests from which a member answers them even while it compares clocks.
const WITHHELD_STATUSES_MAX: usize = 4_096;

impl Host {
    /// Sets the wall-clock time, in milliseconds since 1970. Call this before the first input, and regularly
    /// from then on. Without it, no value expires.
    pub fn set_time_of_day(&mut self, now: Duration, time_ms: u64) {
        self.expiry.begin(now);
        if !self.clock.set_own(now, time_ms) {
            return;
        }

        self.expiry.on_jump();
        if self.role.is_member() {
            let members: Vec<_> = self.cx.machine.node().membership.members().collect();
            let replica_ts = self.cx.machine.durable().replica_ts();
            self.peers.send_heartbeats(now, &members, replica_ts, &mut self.cx.outbox);
        }
    }

    /// Reads the own clock for a peer that has asked at this uptime of its own.
    pub(in crate::replica) fn read_clock(&self, asked_at: Duration) -> Option<ClockReading> {
        Some(ClockReading { asked_at, time_ms: self.clock.own(self.cx.now)?.time_ms })
    }

    /// Tells a peer whether the own clock is good.
    pub(in crate::replica) fn on_clock_request(&mut self, peer: ReplicaId, asked_at: Duration) {
        if let Some(own) = self.clock.own(self.cx.now) {
            let reading = ClockReading { asked_at, time_ms: own.time_ms };
            self.cx.outbox.queue_packet(peer, Packet::ClockReply { reading, is_good: own.is_good });
        }
    }

    /// Notes the clock of a peer. `is_good` is `None` for the reply to a heartbeat.
    pub(in crate::replica) fn on_clock_reading(
        &mut self,
        peer: ReplicaId,
        reading: ClockReading,
        is_good: Option<bool>,
    ) {
        let now = self.cx.now;
        self.update_clock();

        // Members ask only if their clocks differ, because earlier releases count the request as dropped.
        if self.clock.on_reading(now, self.cx.machine.node(), peer, reading, is_good) {
            self.cx.outbox.queue_packet(peer, Packet::ClockRequest { sent_at: now });
        }
    }

    /// Tells the clock with which peers the member has contact now.
    pub(in crate::replica) fn update_clock(&mut self) {
        let node = self.cx.machine.node();
        let reachable: Vec<_> = self.peers.responsive(self.cx.now).collect();
        self.clock.set_peers(self.cx.now, node, &reachable);
    }

    /// Returns until when the answers to status requests wait, if they do. Clients count their deadlines from
    /// the time in a status, and the peers' answers may correct that time in a moment.
    pub(in crate::replica) fn withholds_status_until(&self) -> Option<Duration> {
        if !(1..WITHHELD_STATUSES_MAX).contains(&self.clients.status_request_count()) {
            return None;
        }
        self.clock.compares_until(self.cx.now, self.cx.machine.node())
    }

    /// Stores the time for the next start, if that is due or the member `is_stopping`.
    pub(in crate::replica) fn store_time(&mut self, is_stopping: bool) -> Result<(), HostError> {
        if let Some(time) =
            self.clock.time_to_store(self.cx.now, self.cx.machine.node(), is_stopping)
        {
            self.cx.journal.storage_mut().store_time(time)?;
        }
        Ok(())
    }
}
