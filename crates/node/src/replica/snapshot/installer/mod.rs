//! Replaces a replica's state with a snapshot from a member. `download.rs` receives the bytes, and
//! `replica/snapshot/sender.rs` sends them.
//!
//! A replica needs a snapshot if its data are damaged, or if its peers have *trimmed* records, that is,
//! removed them from their logs although this replica still lacked them.
//!
//! The replica serves from its old state during the transfer. A member then replays its own log on top of the
//! snapshot, so that it loses no update. While the result is written to disk as a checkpoint, the member
//! answers only queries, because any change to the old state would be lost.
//!
//! The chunk sizes and the timeouts of the transfer are in `wire/chunks.rs`.

mod download;

use crate::{
    protocol::DurableState,
    replica::{
        HostError, HostParts,
        durability::{journal::CheckpointOutcome, outbox::Outbox},
        state_machine::StateMachine,
    },
    storage::recovery::catch_interruption,
    wire::{Chunk, Packet, StateError},
};
use chinwag_proto::{
    Timer,
    causal::{ReplicaId, Timestamp},
    membership::{ConfigurationReport, Digests},
    node::{GOSSIP_LOG_MAX, ReplicaNode},
    service::Interruption,
};
use download::Download;
use std::{mem, time::Duration};
use tracing::{debug, error, info, warn};

/// How long a member waits for another peer to supply the records that one peer has trimmed, before it
/// fetches a snapshot. Four round trips are added.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a source is avoided after its snapshot has failed.
const FAILURE_BACKOFF: Duration = STALL_TIMEOUT.saturating_mul(3);

/// After downloading a snapshot that it cannot use, a damaged member backs off for this multiple of the
/// download time, to limit the load on its peers.
const BACKOFF_FACTOR: u32 = 3;

/// The snapshot that a replica needs or receives. There is at most one.
#[derive(Debug)]
pub(crate) struct SnapshotInstaller {
    incoming: Option<Box<Incoming>>,
    stalled: Option<Stall>,
    /// The source of the last snapshot that has failed, and the time until which other sources come first.
    failed: Option<(ReplicaId, Duration)>,
    /// The additional backoff of a damaged member after a complete snapshot that it could not use.
    backoff: Duration,
    /// The panics of the service while records were applied to earlier snapshots. They are remembered so that
    /// the next attempt does not run into them again.
    failures: Vec<Interruption>,
    /// A counter that gives each download of this process a unique number.
    next_download: u64,
}

/// Why a replica needs a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotReason {
    /// A read replica cannot continue with the records of the members.
    ReadReplica,
    /// A member lacks records that its peers have trimmed.
    Trimmed,
    /// The data of a member are damaged.
    Damaged,
}

/// The effect of a chunk, or of a step of the installation.
pub(crate) enum SnapshotProgress {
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
    reason: SnapshotReason,
    source: ReplicaId,
    began_at: Duration,
    download: Download,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Receiving,
    /// The snapshot for a member is complete, and waits until the journal has all changes of the old state.
    Received(DurableState),
    /// The checkpoint of the snapshot is being written.
    Installing(DurableState),
}

/// The wait of a member for records that a peer has trimmed.
#[derive(Debug)]
struct Stall {
    since: Duration,
    /// The records that the peer had trimmed when the wait began.
    trimmed: Timestamp,
    /// The part of `trimmed` that this member had at that time.
    reached: Timestamp,
}

impl SnapshotInstaller {
    pub fn new(process_id: u16) -> Self {
        Self {
            incoming: None,
            stalled: None,
            failed: None,
            backoff: Duration::ZERO,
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

    /// Returns whether a snapshot is being fetched or installed to replace damaged data.
    pub fn is_repairing(&self) -> bool {
        matches!(self.incoming.as_deref(), Some(Incoming { reason: SnapshotReason::Damaged, .. }))
    }

    /// Returns whether protocol timers must wait. Their changes would belong to the old state, but recovery
    /// would replay them from the journal on top of the snapshot.
    pub fn suspends_timers(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| match incoming.reason {
            SnapshotReason::ReadReplica | SnapshotReason::Damaged => true,
            SnapshotReason::Trimmed => incoming.is_installing(),
        })
    }

    /// Returns when the next request for a chunk is due.
    pub fn deadline(&self) -> Option<Duration> {
        let incoming = self.incoming.as_ref()?;
        (!incoming.is_installing()).then(|| incoming.download.deadline())
    }

    /// Begins to fetch a snapshot.
    pub fn begin(&mut self, now: Duration, source: ReplicaId, reason: SnapshotReason) {
        debug_assert!(!self.is_active(), "two snapshots would be fetched at once");

        debug!(peer = ?source, ?reason, "began to fetch a snapshot");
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

    /// Notes that a read replica now follows `source`. Drops the snapshot, unless it is already being
    /// installed.
    pub fn change_source(&mut self, source: ReplicaId) {
        match &mut self.incoming {
            Some(incoming) if incoming.is_installing() => incoming.source = source,
            _ => self.incoming = None,
        }
    }

    /// Handles the last fragment of gossip from `peer`, whose replica timestamp is `peer_ts`. Begins to fetch
    /// its snapshot if it has trimmed records that we lack, and no other peer has supplied them in time.
    pub fn on_gossip(
        &mut self,
        now: Duration,
        round_trip: Duration,
        peer: ReplicaId,
        peer_ts: &Timestamp,
        report: &ConfigurationReport,
        machine: &StateMachine,
    ) {
        let node = machine.node();
        let replica = machine.durable();
        if !node.needs_snapshot(replica, report) || self.is_active() {
            return;
        }
        let Some(trimmed) = report.trimmed.clone() else { return };

        // Only trimmed records count as progress, because other records keep arriving under load.
        let reached = |trimmed: &Timestamp| {
            let mut reached = trimmed.clone();
            reached.meet(replica.replica_ts());
            reached
        };
        self.stalled.take_if(|stall| !stall.reached.covers(&reached(&stall.trimmed)));
        let stall =
            self.stalled.get_or_insert(Stall { since: now, reached: reached(&trimmed), trimmed });

        let is_stalled = now >= stall.since + STALL_TIMEOUT + round_trip * 4;
        // Our records that the snapshot lacks must be replayed in memory, so wait until gossip has delivered
        // most of them to the peer.
        let has_handed_over = replica.count_beyond(peer_ts) <= GOSSIP_LOG_MAX as u64;
        let has_failed = self.failed.is_some_and(|(source, until)| source == peer && now < until);

        if is_stalled && has_handed_over && !has_failed {
            info!(
                "{:?}: fetches a snapshot from {}, which has trimmed updates that it lacks",
                machine.name(),
                machine.name_of(peer)
            );
            self.begin(now, peer, SnapshotReason::Trimmed);
        }
    }

    /// Begins to fetch a snapshot for a damaged member. After a failure, it backs off and then tries the next
    /// of `peers`.
    pub fn on_damage(&mut self, now: Duration, peers: &[ReplicaId]) {
        if self.is_active() || self.failed.is_some_and(|(_, until)| now < until + self.backoff) {
            return;
        }

        self.backoff = Duration::ZERO;
        let next = peers.iter().find(|peer| self.failed.is_none_or(|(last, _)| **peer > last));
        if let Some(source) = next.or(peers.first()) {
            self.begin(now, *source, SnapshotReason::Damaged);
        }
    }

    /// Returns the request for the next chunk, if it is due.
    pub fn next_request(&mut self, now: Duration) -> Option<Packet> {
        let incoming = self.incoming.as_mut().filter(|incoming| incoming.is_receiving())?;
        let request = incoming.download.next_request(now, &[incoming.source])?;
        Some(Packet::SnapshotRequest(request))
    }

    /// Returns whether the source has failed to deliver a snapshot that can be installed.
    pub fn has_failed(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| {
            incoming.download.has_failed() && !matches!(incoming.stage, Stage::Received(_))
        })
    }

    /// At a member, queues the request for the next chunk if it is due, or abandons a transfer that has
    /// failed.
    pub fn ask_peer(&mut self, now: Duration, outbox: &mut Outbox) {
        let Some(source) = self.incoming.as_ref().map(|incoming| incoming.source) else { return };
        let request = self.next_request(now);
        if self.has_failed() {
            warn!(
                "the snapshot transfer has failed. Check that its source runs and is intact, and that the \
                 disk here has room for twice its data. If all members stay damaged, use `chinwag salvage`"
            );
            self.give_up(now);
        } else if let Some(request) = request {
            outbox.queue_packet(source, request);
        }
    }

    /// Handles a chunk. After the last one, `send_to_source` gets the request that frees the snapshot, and a
    /// read replica begins the checkpoint.
    pub fn on_chunk(
        &mut self,
        cx: &mut HostParts,
        from: ReplicaId,
        chunk: &Chunk,
        send_to_source: impl FnOnce(Packet, &mut Outbox),
    ) -> Result<SnapshotProgress, HostError> {
        let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.is_receiving())
        else {
            return Ok(SnapshotProgress::Pending);
        };

        let release = Packet::SnapshotRequest(incoming.download.release_request());
        let sources = [incoming.source];
        let Some(result) = incoming.download.on_chunk(from, &sources, chunk, cx)? else {
            return Ok(SnapshotProgress::Pending);
        };
        send_to_source(release, &mut cx.outbox);

        let mut replica = match result {
            Ok(replica) => replica,
            Err(error) => return Ok(SnapshotProgress::Unreadable(from, error)),
        };

        // Do not inherit the source's stored audit result, which may be out of date.
        replica.history.outvoted_by.clear();

        match incoming.reason {
            SnapshotReason::ReadReplica
                if ReplicaNode::holds_lost_records(cx.machine.durable(), &replica) =>
            {
                Err(HostError::HoldsLostUpdates)
            }
            SnapshotReason::ReadReplica => {
                cx.machine.node().adopt_snapshot(&mut replica);
                // Use our own list of failures, because this program may have a fix for records on which the
                // source's service panicked.
                let failures = [cx.machine.durable().failures(), &self.failures].concat();
                if let Err(interruption) = catch_interruption(|| replica.resume(failures))? {
                    error!("this replica discards the snapshot: {}", interruption.panic);
                    self.failures.push(interruption);
                    incoming.download.fail(cx.now);
                    return Ok(SnapshotProgress::Pending);
                }

                incoming.begin_checkpoint(cx, replica)
            }
            SnapshotReason::Trimmed | SnapshotReason::Damaged => {
                incoming.stage = Stage::Received(replica);
                Ok(SnapshotProgress::Pending)
            }
        }
    }

    /// Advances the installation by one stage. A snapshot that a member has received is merged with its log,
    /// and its checkpoint begins. A snapshot whose checkpoint is durable replaces the state.
    ///
    /// At a member, the journal must have no queued changes.
    pub fn install(&mut self, cx: &mut HostParts) -> Result<SnapshotProgress, HostError> {
        let Some(incoming) = &mut self.incoming else { return Ok(SnapshotProgress::Pending) };
        let Incoming { reason, .. } = **incoming;

        let mut end = None;
        if let Stage::Installing(replica) = &mut incoming.stage {
            end = cx.journal.finish_checkpoint(replica, /* wait */ false, &mut cx.observer)?;
            if end.is_none() {
                return Ok(SnapshotProgress::Pending);
            }
        }

        match (mem::replace(&mut incoming.stage, Stage::Receiving), end) {
            (Stage::Installing(replica), Some(CheckpointOutcome::Durable)) => {
                let timers = cx.machine.restart(replica);
                let replica_ts = cx.machine.durable().replica_ts();
                info!("this replica has installed the snapshot, with timestamp {replica_ts:?}");
                self.end();
                return Ok(SnapshotProgress::Installed { timers });
            }
            (_, Some(end)) => return Ok(incoming.on_failed_checkpoint(cx, end)),
            (Stage::Received(mut replica), None) => {
                let node = cx.machine.node();
                let own = cx.machine.durable();
                let failures = [own.failures(), &self.failures].concat();
                let replay_own_log = || {
                    replica.resume(failures);
                    node.install_snapshot(&mut replica, own)
                };

                match catch_interruption(replay_own_log)? {
                    Ok(Ok(replay)) => {
                        if reason == SnapshotReason::Damaged {
                            replica.inherit_barrier(node.rules());
                        }
                        Digests::add(&mut replica, &[replay]);
                        return incoming.begin_checkpoint(cx, replica);
                    }
                    Ok(Err(error)) => return Ok(self.drop_useless(cx, &error)),
                    Err(interruption) => {
                        let me = cx.machine.name();
                        error!("{me:?}: discards the snapshot: {}", interruption.panic);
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
    fn drop_useless(&mut self, cx: &HostParts, reason: &dyn std::fmt::Display) -> SnapshotProgress {
        warn!("{:?}: discards the snapshot, because {reason}", cx.machine.name());
        self.backoff = match &self.incoming {
            Some(incoming) => (cx.now - incoming.began_at) * BACKOFF_FACTOR,
            None => Duration::ZERO,
        };
        self.give_up(cx.now);
        SnapshotProgress::Pending
    }

    /// Drops the snapshot. Its checkpoint must not be running.
    pub fn give_up(&mut self, now: Duration) {
        self.failed =
            self.incoming.as_ref().map(|incoming| (incoming.source, now + FAILURE_BACKOFF));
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
        cx: &mut HostParts,
        mut replica: DurableState,
    ) -> Result<SnapshotProgress, HostError> {
        cx.journal.finish_checkpoint(cx.machine.durable_mut(), true, &mut cx.observer)?;
        if let Some(end) = cx.journal.begin_checkpoint_from_snapshot(&mut replica)? {
            return Ok(self.on_failed_checkpoint(cx, end));
        }

        debug!(peer = ?self.source, "began to write the snapshot as a checkpoint");
        self.stage = Stage::Installing(replica);
        Ok(SnapshotProgress::Pending)
    }

    /// Marks the download as failed, because the snapshot could not be made durable.
    fn on_failed_checkpoint(
        &mut self,
        cx: &mut HostParts,
        end: CheckpointOutcome,
    ) -> SnapshotProgress {
        self.download.fail(cx.now);
        cx.journal.set_disk_full(matches!(end, CheckpointOutcome::NoSpace(_)));
        match end {
            CheckpointOutcome::Unencodable(error) => {
                SnapshotProgress::Unreadable(self.source, error)
            }
            CheckpointOutcome::Durable | CheckpointOutcome::NoSpace(_) => SnapshotProgress::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MEMBERS, PEER, Parts, config};

    /// The first source may refuse forever, because an audit has found that its value differs from the
    /// majority's.
    #[test]
    fn other_source_comes_first_after_a_failed_snapshot() {
        let machine = Parts::new(&config()).machine;
        let peer_ts = MEMBERS.zero().with(PEER, 5);
        let sender = machine.durable().member_epoch();
        let report = ConfigurationReport {
            leaving: Default::default(),
            sender,
            record: None,
            trimmed: Some(peer_ts.clone()),
        };
        let other = ReplicaId(2);
        let mut installer = SnapshotInstaller::new(0);
        installer.begin(Duration::ZERO, PEER, SnapshotReason::Trimmed);

        installer.give_up(Duration::ZERO);
        for (now, peer) in [(Duration::ZERO, PEER), (STALL_TIMEOUT, PEER), (STALL_TIMEOUT, other)] {
            installer.on_gossip(now, Duration::ZERO, peer, &peer_ts, &report, &machine);
        }

        assert_eq!(installer.incoming.map(|incoming| incoming.source), Some(other));
    }
}
