//! Keeps a replica running after its service has panicked while it changed the value. The handlers deal with
//! panics in the methods that only read it.
//!
//! The host drops the effects of the interrupted step, and recovers the replica from its storage. To the
//! protocol, this is a crash and a lost message.

use super::Host;
use crate::{
    host::{HostError, Observer, Penalties},
    protocol::{
        Destination, Effects, Event, Interruption, Message, Refusal, ReplicaId, RequestId, Service,
        ServicePanic,
    },
    storage::{Storage, recovery::replay},
    wire::PanicReport,
};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// A client that causes a reload has its updates refused for this multiple of the reload's duration.
const PENALTY_FACTOR: u32 = 8;

/// How long the updates of an IP address are refused after a reload, if its ports together have a penalty.
///
/// This only empties the queue of the socket, so that a burst costs few reloads. A longer pause would stop
/// all clients of an HTTP server, which has penalties of its own.
const BURST_REFUSED_FOR: Duration = Duration::from_millis(50);

/// The last panic of the service, and the clients that have caused reloads.
#[derive(Debug, Default)]
pub(super) struct Panics {
    last: Option<ServicePanic>,
    of_ports: Penalties<SocketAddr>,
    of_addresses: Penalties<IpAddr>,
    /// The client that has just caused a reload, and the time before the reload.
    reloaded_for: Option<(SocketAddr, Duration)>,
    burst_refused_until: Duration,
}

impl Panics {
    /// Returns whether the updates from this address are refused at present.
    pub fn refuses(&self, now: Duration, client: SocketAddr) -> bool {
        !self.of_ports.wait(now, &client).is_zero()
            || now < self.burst_refused_until
                && !self.of_addresses.wait(now, &client.ip()).is_zero()
    }

    /// Charges a client for its reload. The host reads no clock, so its next call tells the duration.
    pub fn on_time(&mut self, now: Duration) {
        let Some((client, since)) = self.reloaded_for.take() else { return };
        let penalty = now.saturating_sub(since) * PENALTY_FACTOR;
        self.of_ports.add(now, client, penalty);
        self.of_addresses.add(now, client.ip(), penalty);
        self.burst_refused_until = now + BURST_REFUSED_FOR;
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Returns to the state before an interrupted step. `update` is the input of that step, if it was the
    /// update of a client.
    pub(super) fn on_interruption(
        &mut self,
        now: Duration,
        interruption: Interruption,
        update: Option<RequestId>,
    ) -> Result<(), HostError> {
        self.note_panic(interruption.panic.clone());
        // A record that the step itself has made is known to nobody, so its update can still be refused.
        // The handler of a known update applies nothing.
        let new = interruption.record.filter(|(_, id)| Some(*id) == update);
        let mut failures = self.state.replica.failures().to_vec();
        if new.is_none() {
            failures.push(interruption);
        }
        self.reload(failures)?;
        if let Some((key, id)) = new {
            let refused = Message::Refused { id, reason: Refusal::ServiceFailed };
            self.queued.sends.push((Destination::FrontEnd(id.front_end), refused));
            let client = self.front_ends.place(id.front_end);
            self.panics.reloaded_for = client.map(|(address, _)| (address, now));
            // A causal update is applied before its handler changes any other variable. Keeping them spares
            // the other clients a new vote and lost queries.
            if key.origin != ReplicaId::SEQUENCER {
                return Ok(());
            }
        }
        let mut fx = Effects::default();
        let replica = self.take_replica();
        self.state = self.config.node.start(replica, &mut fx);
        self.timers.extend(fx.start_timers.into_iter().map(|timer| (timer, now)));
        self.pull_from_all();
        Ok(())
    }

    /// Replaces the replica by the stored one, with the changes that wait for the next commit.
    fn reload(&mut self, failures: Vec<Interruption>) -> Result<(), HostError> {
        // The damaged value is dropped first, so that both need not fit into memory.
        drop(self.take_replica());
        let saved = self.storage.load()?;
        let node = &self.config.node;
        let snapshot = saved.snapshot.as_deref();
        (self.state.replica, _) =
            replay(node, snapshot, &saved.batches, &self.queued.journal, failures)?;
        Ok(())
    }

    fn take_replica(&mut self) -> crate::protocol::Replica<S> {
        let empty = crate::protocol::Replica::empty(self.config.node.membership.writable.into());
        std::mem::replace(&mut self.state.replica, empty)
    }

    /// Reports a panic of the service to the observer, and keeps it for the status.
    pub(super) fn note_panic(&mut self, panic: ServicePanic) {
        self.observer.event(&Event::Panicked(panic.clone()));
        self.panics.last = Some(panic);
    }

    /// Returns the panic with the worst consequence.
    pub(super) fn panic_report(&self) -> Option<PanicReport> {
        let replica = &self.state.replica;
        if let Some((record, panic)) = replica.failed_records().next() {
            return Some(PanicReport::Blocked { record: record.key(), panic: panic.clone() });
        }
        let settling = replica.failed_settling().cloned().map(PanicReport::Settling);
        settling.or_else(|| self.panics.last.clone().map(PanicReport::Request))
    }
}
