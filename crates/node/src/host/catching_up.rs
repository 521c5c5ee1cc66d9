//! Fetches and installs a copy at a member that lacks trimmed records. `readers/copy.rs` receives the bytes,
//! and `ReplicaManager::continue_with_copy` adds the member's own log.
//!
//! The member serves from its old state during the transfer. While the result is written to disk, it answers
//! only queries, because any change of the old state would be lost.

use super::{
    HostError, Observer,
    journal::Journal,
    outbox::Outbox,
    readers::{CopyProgress, Copying},
    state_machine::StateMachine,
};
use crate::{
    storage::{Storage, recovery::catch_interruption},
    wire::{Chunk, Packet},
};
use chinwag_proto::{
    Digests, GOSSIP_LOG_MAX, GroupReport, Interruption, Replica, ReplicaId, Service, Timestamp,
};
use std::time::Duration;
use tracing::{error, info, warn};

/// How long a member waits for trimmed records from any other peer, beside four round trips. It is also the
/// pause after a copy that has failed.
const PATIENCE: Duration = Duration::from_secs(1);

/// The copy that a member needs or receives.
#[derive(Debug)]
pub(super) struct CatchingUp<S: Service> {
    /// Since when the member has got no further trimmed records, and the ones that it has.
    stalled: Option<(Duration, Timestamp)>,
    copy: Option<Box<Incoming<S>>>,
    /// The source of the last copy that has failed, and the time until which other sources come first.
    failed: Option<(ReplicaId, Duration)>,
    /// The panics of the service on own records in earlier copies, which the next one does not repeat.
    failures: Vec<Interruption>,
    /// A number for the next copy that this process has not used.
    next_copy: u64,
}

#[derive(Debug)]
struct Incoming<S: Service> {
    source: ReplicaId,
    transfer: Copying<S>,
    /// The complete copy, until the journal has all changes of the old state.
    received: Option<Replica<S>>,
}

impl<S: Service> CatchingUp<S> {
    pub fn new(process_id: u16) -> Self {
        let next_copy = u64::from(process_id) << 32;
        Self { stalled: None, copy: None, failed: None, failures: Vec::new(), next_copy }
    }

    /// Returns whether a copy is being received or installed.
    pub fn is_copying(&self) -> bool {
        self.copy.is_some()
    }

    /// Returns whether the running checkpoint is that of a copy, so that the old state must not change.
    pub fn is_installing(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.transfer.installing.is_some())
    }

    /// Begins to fetch a copy, unless one is running.
    pub fn begin(&mut self, now: Duration, source: ReplicaId) {
        self.next_copy += 1;
        let transfer = Copying::new(now, self.next_copy);
        self.copy.get_or_insert_with(|| Box::new(Incoming { source, transfer, received: None }));
    }

    /// Begins a copy of the sender of complete gossip, if the records that it has trimmed do not arrive from
    /// other peers. `theirs` are its records.
    pub fn on_gossip(
        &mut self,
        (now, round_trip): (Duration, Duration),
        (peer, theirs, report): (ReplicaId, &Timestamp, &GroupReport),
        machine: &StateMachine<S>,
    ) {
        let node = machine.node();
        let replica = machine.replica();
        let is_needed = node.needs_copy(replica, report) && !self.is_copying();
        let Some(trimmed) = report.trimmed.as_ref().filter(|_| is_needed) else { return };
        let mut reached = trimmed.clone();
        reached.meet(replica.replica_ts());
        self.stalled.take_if(|(_, before)| !before.covers(&reached));
        let (since, _) = self.stalled.get_or_insert((now, reached));
        let is_stalled = now >= *since + PATIENCE + round_trip * 4;
        // The records that the copy lacks are replayed in memory, so gossip hands most of them over first.
        let has_handed_over = replica.count_beyond(theirs) <= GOSSIP_LOG_MAX as u64;
        let has_failed = self.failed.is_some_and(|(source, until)| source == peer && now < until);
        if is_stalled && has_handed_over && !has_failed {
            info!(
                "{:?}: takes a copy of {peer:?}, which has trimmed updates that it lacks",
                node.id
            );
            self.begin(now, peer);
        }
    }

    /// Returns when to call [`CatchingUp::ask`].
    pub fn deadline(&self) -> Option<Duration> {
        self.copy.as_ref()?.transfer.deadline()
    }

    /// Queues the request for the next chunk, if it is due.
    pub fn ask(&mut self, now: Duration, outbox: &mut Outbox<S>) {
        let Some(copy) = self.copy.as_mut().filter(|copy| copy.received.is_none()) else { return };
        let request = copy.transfer.ask(now, &[copy.source]);
        if copy.transfer.has_failed() {
            warn!(
                "the copy of {:?} has failed. Check that this peer runs, and that the disk here has room for \
                 twice its data",
                copy.source
            );
            self.give_up(now);
        } else if let Some((source, request)) = request {
            outbox.queue_packet(source, request);
        }
    }

    /// Handles a chunk of a peer.
    pub fn on_chunk(
        &mut self,
        (from, now): (ReplicaId, Duration),
        chunk: &Chunk,
        (journal, outbox): (&mut Journal<S, impl Storage>, &mut Outbox<S>),
    ) -> Result<CopyProgress, HostError> {
        let Some(copy) = self.copy.as_mut().filter(|copy| copy.received.is_none()) else {
            return Ok(CopyProgress::Pending);
        };
        let end = Packet::SnapshotRequest(copy.transfer.end());
        let Some(result) = copy.transfer.on_chunk(now, (from, &[copy.source]), chunk, journal)?
        else {
            return Ok(CopyProgress::Pending);
        };
        outbox.queue_packet(from, end);
        match result {
            Ok(replica) => copy.received = Some(replica),
            Err(why) => return Ok(CopyProgress::Unreadable(from, why)),
        }
        Ok(CopyProgress::Pending)
    }

    /// Adds the own log to a complete copy and begins its checkpoint, or continues with a durable copy. The
    /// journal must have no queued changes.
    pub fn install(
        &mut self,
        now: Duration,
        machine: &mut StateMachine<S>,
        journal: &mut Journal<S, impl Storage>,
        observer: &mut impl Observer<S>,
    ) -> Result<CopyProgress, HostError> {
        let Some(copy) = &mut self.copy else { return Ok(CopyProgress::Pending) };
        let me = machine.node().id;
        let source = copy.source;
        let Some(mut replica) = copy.received.take() else {
            let progress = copy.transfer.finish(now, source, machine, journal, observer)?;
            if matches!(progress, CopyProgress::Installed(_)) {
                info!("{me:?}: has its copy, with timestamp {:?}", machine.replica().replica_ts());
                self.copy = None;
                self.stalled = None;
            }
            return Ok(progress);
        };
        let own = machine.replica();
        let failures = [own.failures(), &self.failures].concat();
        let continued = || {
            replica.resume(machine.node().rules(), failures);
            machine.node().continue_with_copy(&mut replica, own)
        };
        match catch_interruption(continued)? {
            Ok(Ok(replay)) => {
                Digests::add(&mut replica, &[replay]);
                return copy.transfer.begin_install(
                    (source, now),
                    replica,
                    machine,
                    journal,
                    observer,
                );
            }
            Ok(Err(why)) => warn!("{me:?}: drops the copy of {source:?}, because {why}"),
            Err(interruption) => {
                error!("{me:?}: drops the copy of {source:?}: {}", interruption.panic);
                self.failures.push(interruption);
            }
        }
        self.give_up(now);
        Ok(CopyProgress::Pending)
    }

    fn give_up(&mut self, now: Duration) {
        self.failed = self.copy.take().map(|copy| (copy.source, now + PATIENCE * 3));
        self.stalled = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::fixtures::{MEMBERS, PEER, Parts, config};

    /// The first source can refuse for good, because it is outvoted.
    #[test]
    fn other_source_comes_first_after_a_failed_copy() {
        let machine = Parts::new(&config()).machine;
        let theirs = MEMBERS.zero().with(PEER, 5);
        let sender = machine.replica().standing();
        let report = GroupReport { sender, record: None, trimmed: Some(theirs.clone()) };
        let other = ReplicaId(2);
        let mut catching_up = CatchingUp::new(0);
        catching_up.begin(Duration::ZERO, PEER);

        catching_up.give_up(Duration::ZERO);
        for (now, peer) in [(Duration::ZERO, PEER), (PATIENCE, PEER), (PATIENCE, other)] {
            catching_up.on_gossip((now, Duration::ZERO), (peer, &theirs, &report), &machine);
        }

        assert_eq!(catching_up.copy.map(|copy| copy.source), Some(other));
    }
}
