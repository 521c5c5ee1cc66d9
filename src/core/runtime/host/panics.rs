//! Keeps a replica running after its service has panicked while it changed the value. The handlers deal with
//! panics in the methods that only read it.
//!
//! The host drops the effects of the interrupted step, and recovers the replica from its storage. To the
//! protocol, this is a crash and a lost message.

use super::{Host, HostError, commit::replay};
use crate::{
    Destination, Effects, Event, Interruption, Message, Refusal, ReplicaId, RequestId, Service,
    ServicePanic,
    protocol::panic_message,
    runtime::{Observer, PanicReport, Penalties, Storage},
};
use std::{
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

/// A client that causes a reload has its updates refused for this multiple of the reload's duration.
const PENALTY_FACTOR: u32 = 8;

/// The last panic of the service, and the clients that have caused reloads.
#[derive(Debug, Default)]
pub(super) struct Panics {
    last: Option<ServicePanic>,
    penalties: Penalties<SocketAddr>,
    /// The clients that have caused a reload since the last commit, each with the time before it.
    reloaded_for: Vec<(SocketAddr, Duration)>,
}

impl Panics {
    /// Returns whether the updates from this address are refused at present.
    pub fn refuses(&self, now: Duration, client: SocketAddr) -> bool {
        !self.penalties.wait(now, &client).is_zero()
            || self.reloaded_for.iter().any(|(address, _)| *address == client)
    }

    /// Charges the clients for their reloads. The host reads no clock, so it learns their durations here.
    pub fn on_commit(&mut self, now: Duration) {
        for (client, since) in self.reloaded_for.drain(..) {
            self.penalties.add(now, client, now.saturating_sub(since) * PENALTY_FACTOR);
        }
    }
}

/// Runs code that changes a replica. Errors: a panic outside the service, which is a bug of chinwag.
pub(in crate::runtime) fn guard<T>(
    change: impl FnOnce() -> T,
) -> Result<Result<T, Interruption>, HostError> {
    // Unwinding is safe, because the caller drops the replica after a panic.
    match catch_unwind(AssertUnwindSafe(change)).map_err(|cause| cause.downcast::<Interruption>()) {
        Ok(result) => Ok(Ok(result)),
        Err(Ok(interruption)) => Ok(Err(*interruption)),
        Err(Err(cause)) => Err(HostError::Panicked { why: panic_message(&*cause) }),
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
            self.panics.reloaded_for.extend(client.map(|(address, _)| (address, now)));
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
        let lineage = self.take_replica().lineage;
        let saved = self.storage.load()?;
        let (node, image) = (&self.config.node, saved.image.as_deref());
        (self.state.replica, _) =
            replay(node, image, &saved.batches, &self.queued.journal, failures)?;
        self.state.replica.lineage = lineage;
        Ok(())
    }

    fn take_replica(&mut self) -> crate::Replica<S> {
        let empty = crate::Replica::empty(self.config.node.group.writable.into());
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
