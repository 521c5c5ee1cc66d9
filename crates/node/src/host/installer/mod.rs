//! Fetches the snapshot of a member and installs it in the place of the replica's state. `download.rs`
//! receives the bytes, and `host/snapshots.rs` sends them.
//!
//! A replica serves from its old state during the transfer. At a member, `ReplicaManager::continue_with_copy`
//! then adds the own log. While the result is written to disk, the member answers only queries, because any
//! change of the old state would be lost.

mod download;

use super::{
    Context, HostError, journal::CheckpointEnd, outbox::Outbox, state_machine::StateMachine,
};
use crate::{
    protocol::Replica,
    storage::recovery::catch_interruption,
    wire::{Chunk, Packet, StateError},
};
use chinwag_proto::{
    Digests, GOSSIP_LOG_MAX, GroupReport, Interruption, ReplicaId, ReplicaManager, Timer, Timestamp,
};
use download::Download;
use std::{mem, time::Duration};
use tracing::{error, info, warn};

/// How long a member waits for trimmed records from any other peer, beside four round trips. It is also the
/// pause after a snapshot that has failed.
const PATIENCE: Duration = Duration::from_secs(1);

/// After a useless copy, a damaged member spares its peers for this multiple of the time that it took.
const REST_FACTOR: u32 = 3;

/// The snapshot that a replica needs or receives. There is at most one.
#[derive(Debug)]
pub(super) struct SnapshotInstaller {
    incoming: Option<Box<Incoming>>,
    stalled: Option<Stall>,
    /// The source of the last snapshot that has failed, and the time until which other sources come first.
    failed: Option<(ReplicaId, Duration)>,
    /// The further pause of a damaged member after a complete copy that it could not use.
    rest: Duration,
    /// The panics of the service on own records in earlier snapshots, which the next one does not repeat.
    failures: Vec<Interruption>,
    /// A number for the next download that this process has not used.
    next_download: u64,
}

/// Why a replica needs a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// A reader cannot continue with the records of the members.
    Reader,
    /// A member lacks records that its peers have trimmed.
    Trimmed,
    /// The data of a member are damaged.
    Damaged,
}

/// The effect of a chunk, or of a step of the installation.
pub(super) enum SnapshotProgress {
    Pending,
    /// The snapshot of this member is complete, but this program cannot read it.
    Unreadable(ReplicaId, StateError),
    /// The snapshot is durable and has replaced the state. These timers replace all others.
    Installed {
        timers: Vec<Timer>,
    },
}

#[derive(Debug)]
struct Incoming {
    reason: Reason,
    source: ReplicaId,
    began_at: Duration,
    download: Download,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Receiving,
    /// The snapshot for a member is complete, and waits until the journal has all changes of the old state.
    Received(Replica),
    /// The checkpoint of the snapshot is being written.
    Installing(Replica),
}

/// The wait of a member for records that a peer has trimmed.
#[derive(Debug)]
struct Stall {
    since: Duration,
    /// The trimmed records at that time, and those of them that the member had.
    trimmed: Timestamp,
    reached: Timestamp,
}

impl SnapshotInstaller {
    pub fn new(process_id: u16) -> Self {
        Self {
            incoming: None,
            stalled: None,
            failed: None,
            rest: Duration::ZERO,
            failures: Vec::new(),
            next_download: u64::from(process_id) << 32,
        }
    }

    /// Returns whether a snapshot is being received or installed.
    pub fn is_active(&self) -> bool {
        self.incoming.is_some()
    }

    /// Returns whether the running checkpoint is that of a snapshot, which has not replaced the state yet.
    pub fn is_installing(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.is_installing())
    }

    pub fn is_repairing(&self) -> bool {
        matches!(self.incoming.as_deref(), Some(Incoming { reason: Reason::Damaged, .. }))
    }

    /// Returns whether the steps of timers must wait, because the journal would replay them on the snapshot.
    pub fn suspends_timers(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| match incoming.reason {
            Reason::Reader | Reason::Damaged => true,
            Reason::Trimmed => incoming.is_installing(),
        })
    }

    /// Returns when the next request for a chunk is due.
    pub fn deadline(&self) -> Option<Duration> {
        let incoming = self.incoming.as_ref()?;
        (!incoming.is_installing()).then(|| incoming.download.deadline())
    }

    /// Begins to fetch a snapshot.
    pub fn begin(&mut self, now: Duration, source: ReplicaId, reason: Reason) {
        self.next_download += 1;
        let download = Download::new(now, self.next_download);
        self.incoming = Some(Box::new(Incoming {
            reason,
            source,
            began_at: now,
            download,
            stage: Stage::Receiving,
        }));
    }

    /// Drops an incomplete snapshot, because a reader turns to this member. A complete one stays.
    pub fn change_source(&mut self, source: ReplicaId) {
        match &mut self.incoming {
            Some(incoming) if incoming.is_installing() => incoming.source = source,
            _ => self.incoming = None,
        }
    }

    /// Begins a snapshot of the sender of complete gossip, if the records that it has trimmed do not arrive
    /// from other peers. `peer_ts` are its records.
    pub fn on_gossip(
        &mut self,
        now: Duration,
        round_trip: Duration,
        peer: ReplicaId,
        peer_ts: &Timestamp,
        report: &GroupReport,
        machine: &StateMachine,
    ) {
        let manager = machine.manager();
        let replica = machine.replica();
        if !manager.needs_copy(replica, report) || self.is_active() {
            return;
        }
        let Some(trimmed) = report.trimmed.clone() else { return };
        // Other records are no progress, because under load they keep arriving.
        let reached = |trimmed: &Timestamp| {
            let mut reached = trimmed.clone();
            reached.meet(replica.replica_ts());
            reached
        };
        self.stalled.take_if(|stall| !stall.reached.covers(&reached(&stall.trimmed)));
        let stall =
            self.stalled.get_or_insert(Stall { since: now, reached: reached(&trimmed), trimmed });
        let is_stalled = now >= stall.since + PATIENCE + round_trip * 4;
        // The records that the snapshot lacks are replayed in memory, so gossip hands most of them over
        // first.
        let has_handed_over = replica.count_beyond(peer_ts) <= GOSSIP_LOG_MAX as u64;
        let has_failed = self.failed.is_some_and(|(source, until)| source == peer && now < until);
        if is_stalled && has_handed_over && !has_failed {
            info!(
                "{}: takes a copy of {}, which has trimmed updates that it lacks",
                machine.name(),
                machine.name_of(peer)
            );
            self.begin(now, peer, Reason::Trimmed);
        }
    }

    /// Begins a snapshot for a damaged member. After a failure and a pause, it asks the next of these peers.
    pub fn on_damage(&mut self, now: Duration, peers: &[ReplicaId]) {
        if self.is_active() || self.failed.is_some_and(|(_, until)| now < until + self.rest) {
            return;
        }
        self.rest = Duration::ZERO;
        let next = peers.iter().find(|peer| self.failed.is_none_or(|(last, _)| **peer > last));
        if let Some(source) = next.or(peers.first()) {
            self.begin(now, *source, Reason::Damaged);
        }
    }

    /// Returns the request for the next chunk, if it is due.
    pub fn next_request(&mut self, now: Duration) -> Option<Packet> {
        let incoming = self.incoming.as_mut().filter(|incoming| incoming.is_receiving())?;
        let request = incoming.download.ask(now, &[incoming.source])?;
        Some(Packet::SnapshotRequest(request))
    }

    /// Returns whether the source has failed to deliver a snapshot that can be installed.
    pub fn has_failed(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| {
            incoming.download.has_failed() && !matches!(incoming.stage, Stage::Received(_))
        })
    }

    /// Queues the request of a member for the next chunk, if it is due, or gives a failed snapshot up.
    pub fn ask_peer(&mut self, now: Duration, outbox: &mut Outbox) {
        let Some(source) = self.incoming.as_ref().map(|incoming| incoming.source) else { return };
        let request = self.next_request(now);
        if self.has_failed() {
            warn!(
                "the copy has failed. Check that its source runs and is intact, and that the disk here has \
                 room for twice its data. If all members stay damaged, use `chinwag salvage`"
            );
            self.give_up(now);
        } else if let Some(request) = request {
            outbox.queue_packet(source, request);
        }
    }

    /// Handles a chunk. After the last one, `send_to_source` gets the request that frees the snapshot, and a
    /// reader begins the checkpoint.
    pub fn on_chunk(
        &mut self,
        cx: &mut Context,
        from: ReplicaId,
        chunk: &Chunk,
        send_to_source: impl FnOnce(Packet, &mut Outbox),
    ) -> Result<SnapshotProgress, HostError> {
        let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.is_receiving())
        else {
            return Ok(SnapshotProgress::Pending);
        };
        let end = Packet::SnapshotRequest(incoming.download.end());
        let sources = [incoming.source];
        let Some(result) = incoming.download.on_chunk(from, &sources, chunk, cx)? else {
            return Ok(SnapshotProgress::Pending);
        };
        send_to_source(end, &mut cx.outbox);
        let mut replica = match result {
            Ok(replica) => replica,
            Err(error) => return Ok(SnapshotProgress::Unreadable(from, error)),
        };
        // The stored verdict of the source can be older than its last audit.
        replica.history.outvoted_by.clear();
        match incoming.reason {
            Reason::Reader
                if ReplicaManager::holds_lost_records(cx.machine.replica(), &replica) =>
            {
                Err(HostError::HoldsLostUpdates)
            }
            Reason::Reader => {
                cx.machine.manager().adopt_copy(&mut replica);
                // This program can be a corrected one, which applies records that failed at the source.
                let failures = [cx.machine.replica().failures(), &self.failures].concat();
                if let Err(interruption) = catch_interruption(|| replica.resume(failures))? {
                    error!("reader: drops the copy: {}", interruption.panic);
                    self.failures.push(interruption);
                    incoming.download.fail(cx.now);
                    return Ok(SnapshotProgress::Pending);
                }
                incoming.begin_checkpoint(cx, replica)
            }
            Reason::Trimmed | Reason::Damaged => {
                incoming.stage = Stage::Received(replica);
                Ok(SnapshotProgress::Pending)
            }
        }
    }

    /// Begins the checkpoint of a member's complete snapshot, or continues with a durable snapshot. At a
    /// member, the journal must have no queued changes.
    pub fn install(&mut self, cx: &mut Context) -> Result<SnapshotProgress, HostError> {
        let Some(incoming) = &mut self.incoming else { return Ok(SnapshotProgress::Pending) };
        let me = cx.machine.name();
        let Incoming { reason, .. } = **incoming;
        let mut end = None;
        if let Stage::Installing(replica) = &mut incoming.stage {
            end = cx.journal.finish_checkpoint(replica, false, &mut cx.observer)?;
            if end.is_none() {
                return Ok(SnapshotProgress::Pending);
            }
        }
        match (mem::replace(&mut incoming.stage, Stage::Receiving), end) {
            (Stage::Installing(replica), Some(CheckpointEnd::Durable)) => {
                let timers = cx.machine.restart(replica);
                let replica_ts = cx.machine.replica().replica_ts();
                info!("{me:?}: has its copy, with timestamp {replica_ts:?}");
                self.end();
                return Ok(SnapshotProgress::Installed { timers });
            }
            (_, Some(end)) => return Ok(incoming.on_failed_checkpoint(cx, end)),
            (Stage::Received(mut replica), None) => {
                let manager = cx.machine.manager();
                let own = cx.machine.replica();
                let failures = [own.failures(), &self.failures].concat();
                let continued = || {
                    replica.resume(failures);
                    manager.continue_with_copy(&mut replica, own)
                };
                match catch_interruption(continued)? {
                    Ok(Ok(replay)) => {
                        if reason == Reason::Damaged {
                            replica.inherit_barrier(manager.rules());
                        }
                        Digests::add(&mut replica, &[replay]);
                        return incoming.begin_checkpoint(cx, replica);
                    }
                    Ok(Err(error)) => return Ok(self.drop_useless(cx, &error)),
                    Err(interruption) => {
                        error!("{me:?}: drops the copy: {}", interruption.panic);
                        self.failures.push(interruption);
                        self.give_up(cx.now);
                    }
                }
            }
            (Stage::Receiving | Stage::Installing(_), None) => {}
        }
        Ok(SnapshotProgress::Pending)
    }

    /// Drops a complete snapshot that the member cannot use.
    fn drop_useless(&mut self, cx: &Context, reason: &dyn std::fmt::Display) -> SnapshotProgress {
        warn!("{:?}: drops the copy, because {reason}", cx.machine.name());
        self.rest = self
            .incoming
            .as_ref()
            .map_or(Duration::ZERO, |incoming| (cx.now - incoming.began_at) * REST_FACTOR);
        self.give_up(cx.now);
        SnapshotProgress::Pending
    }

    /// Drops the snapshot. Its checkpoint must not be running.
    pub fn give_up(&mut self, now: Duration) {
        self.failed = self.incoming.as_ref().map(|incoming| (incoming.source, now + PATIENCE * 3));
        self.end();
    }

    /// Forgets the snapshot.
    fn end(&mut self) {
        self.incoming = None;
        self.stalled = None;
    }
}

impl Incoming {
    fn is_receiving(&self) -> bool {
        matches!(self.stage, Stage::Receiving)
    }

    fn is_installing(&self) -> bool {
        matches!(self.stage, Stage::Installing(_))
    }

    /// Begins the checkpoint of the complete snapshot.
    fn begin_checkpoint(
        &mut self,
        cx: &mut Context,
        mut replica: Replica,
    ) -> Result<SnapshotProgress, HostError> {
        cx.journal.finish_checkpoint(cx.machine.replica_mut(), true, &mut cx.observer)?;
        if let Some(end) = cx.journal.begin_checkpoint_of_copy(&mut replica)? {
            return Ok(self.on_failed_checkpoint(cx, end));
        }
        self.stage = Stage::Installing(replica);
        Ok(SnapshotProgress::Pending)
    }

    /// Begins again, because the snapshot has not become durable.
    fn on_failed_checkpoint(&mut self, cx: &mut Context, end: CheckpointEnd) -> SnapshotProgress {
        self.download.fail(cx.now);
        cx.journal.set_disk_full(matches!(end, CheckpointEnd::NoSpace(_)));
        match end {
            CheckpointEnd::Unencodable(error) => SnapshotProgress::Unreadable(self.source, error),
            CheckpointEnd::Durable | CheckpointEnd::NoSpace(_) => SnapshotProgress::Pending,
        }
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
        let peer_ts = MEMBERS.zero().with(PEER, 5);
        let sender = machine.replica().member_epoch();
        let report = GroupReport {
            leaving: Default::default(),
            sender,
            record: None,
            trimmed: Some(peer_ts.clone()),
        };
        let other = ReplicaId(2);
        let mut installer = SnapshotInstaller::new(0);
        installer.begin(Duration::ZERO, PEER, Reason::Trimmed);

        installer.give_up(Duration::ZERO);
        for (now, peer) in [(Duration::ZERO, PEER), (PATIENCE, PEER), (PATIENCE, other)] {
            installer.on_gossip(now, Duration::ZERO, peer, &peer_ts, &report, &machine);
        }

        assert_eq!(installer.incoming.map(|incoming| incoming.source), Some(other));
    }
}
