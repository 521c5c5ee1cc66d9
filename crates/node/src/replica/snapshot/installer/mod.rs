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
mod pause;

use crate::{
    protocol::DurableState,
    replica::{
        HostError, HostParts,
        durability::{journal::CheckpointOutcome, outbox::Outbox},
        state_machine::StateMachine,
    },
    storage::recovery::catch_interruption,
    wire::{Chunk, Packet, USELESS_SNAPSHOT},
};
use chinwag_proto::{
    Timer,
    causal::{ReplicaId, Timestamp},
    membership::{ConfigurationReport, Digests},
    node::{GOSSIP_LOG_MAX, ReplicaNode},
    service::Interruption,
};
use download::{Download, Downloaded};
use pause::{Failure, Pause};
use std::{mem, time::Duration};
use tracing::{debug, info, warn};

/// How long a member waits for another peer to supply the records that one peer has trimmed, before it
/// fetches a snapshot. Four round trips are added.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The snapshot that a replica needs or receives. There is at most one.
#[derive(Debug)]
pub(crate) struct SnapshotInstaller {
    incoming: Option<Box<Incoming>>,
    stalled: Option<Stall>,
    pause: Pause,
    /// Why the last complete snapshot was useless, while the replica still needs one.
    problem: Option<String>,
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
    /// The snapshot for a read replica has failed, which has yet to turn to its next source.
    Failed,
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
            pause: Pause::default(),
            problem: None,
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

    /// Returns why this replica could not use its last snapshot, for its status.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Returns when the next request for a chunk, or the next stage, is due.
    pub fn deadline(&self) -> Option<Duration> {
        let incoming = self.incoming.as_ref()?;
        match incoming.stage {
            Stage::Receiving => Some(incoming.download.deadline()),
            Stage::Received(_) | Stage::Failed => Some(Duration::ZERO),
            Stage::Installing(_) => None,
        }
    }

    /// Begins to fetch a snapshot, unless the pause after a failure still lasts. Returns whether it has
    /// begun.
    pub fn begin(&mut self, now: Duration, source: ReplicaId, reason: SnapshotReason) -> bool {
        debug_assert!(!self.is_active(), "two snapshots would be fetched at once");
        if !self.pause.is_over(now, source) {
            return false;
        }

        debug!(peer = ?source, ?reason, "began to fetch a snapshot");
        self.next_download += 1;
        self.incoming = Some(Box::new(Incoming {
            reason,
            source,
            began_at: now,
            download: Download::new(self.next_download),
            stage: Stage::Receiving,
        }));
        true
    }

    /// Drops the snapshot, unless it is already being installed.
    pub fn cancel(&mut self) {
        if !self.is_installing() {
            self.end();
        }
    }

    /// Stops reporting the last useless snapshot, because the replica needs none any more.
    pub fn on_up_to_date(&mut self) {
        self.problem = None;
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

        if is_stalled && has_handed_over && self.begin(now, peer, SnapshotReason::Trimmed) {
            info!(
                "{:?}: fetches a snapshot from {}, which has trimmed updates that it lacks",
                machine.name(),
                machine.name_of(peer)
            );
        }
    }

    /// Begins to fetch a snapshot for a damaged member. After a failure, it tries the next of `peers`.
    pub fn on_damage(&mut self, now: Duration, peers: &[ReplicaId]) {
        if self.is_active() {
            return;
        }

        let next = peers.iter().find(|peer| Some(**peer) > self.pause.failed_source());
        if let Some(source) = next.or(peers.first()) {
            self.begin(now, *source, SnapshotReason::Damaged);
        }
    }

    /// Returns the request for the next chunk, if it is due. Abandons a transfer whose source is silent.
    pub fn next_request(&mut self, cx: &HostParts) -> Option<Packet> {
        let incoming = self.incoming.as_mut().filter(|incoming| incoming.is_receiving())?;
        match incoming.download.next_request(cx.now) {
            Ok(request) => request.map(Packet::SnapshotRequest),
            Err(failure) => {
                self.fail(cx, failure);
                None
            }
        }
    }

    /// Returns whether the snapshot for a read replica has failed.
    pub fn has_failed(&self) -> bool {
        matches!(self.incoming.as_deref(), Some(Incoming { stage: Stage::Failed, .. }))
    }

    /// At a member, queues the request for the next chunk if it is due.
    pub fn ask_peer(&mut self, cx: &mut HostParts) {
        if let Some(request) = self.next_request(cx)
            && let Some(incoming) = &self.incoming
        {
            cx.outbox.queue_packet(incoming.source, request);
        }
    }

    /// Handles a chunk. At the end of the transfer, `send_to_source` gets the request that frees the
    /// snapshot, and a read replica begins the checkpoint.
    pub fn on_chunk(
        &mut self,
        cx: &mut HostParts,
        from: ReplicaId,
        chunk: &Chunk,
        send_to_source: impl FnOnce(Packet, &mut Outbox),
    ) -> Result<(), HostError> {
        let Some(incoming) = &mut self.incoming else { return Ok(()) };
        if !incoming.is_receiving() || from != incoming.source {
            return Ok(());
        }

        let release = Packet::SnapshotRequest(incoming.download.release_request());
        let result = match incoming.download.on_chunk(chunk, cx)? {
            Downloaded::Partly => return Ok(()),
            Downloaded::Whole(replica) => Ok(*replica),
            Downloaded::Failed(failure) => Err(failure),
        };
        send_to_source(release, &mut cx.outbox);

        let mut replica = match result {
            Ok(replica) => replica,
            Err(failure) => {
                self.fail(cx, failure);
                return Ok(());
            }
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
                    self.on_panic(cx, interruption);
                    return Ok(());
                }

                self.begin_checkpoint(cx, replica)
            }
            SnapshotReason::Trimmed | SnapshotReason::Damaged => {
                incoming.stage = Stage::Received(replica);
                Ok(())
            }
        }
    }

    /// Advances the installation by one stage. A snapshot that a member has received is merged with its log,
    /// and its checkpoint begins. A snapshot whose checkpoint is durable replaces the state, and the result
    /// then has the timers that replace all others.
    ///
    /// At a member, the journal must have no queued changes.
    pub fn install(&mut self, cx: &mut HostParts) -> Result<Option<Vec<Timer>>, HostError> {
        let Some(incoming) = &mut self.incoming else { return Ok(None) };
        let Incoming { reason, .. } = **incoming;

        if matches!(incoming.stage, Stage::Receiving | Stage::Failed) {
            return Ok(None);
        }

        let mut end = None;
        if let Stage::Installing(replica) = &mut incoming.stage {
            end = cx.journal.finish_checkpoint(replica, /* wait */ false, &mut cx.observer)?;
            if end.is_none() {
                return Ok(None);
            }
        }

        match (mem::replace(&mut incoming.stage, Stage::Receiving), end) {
            (Stage::Installing(replica), Some(CheckpointOutcome::Durable)) => {
                let timers = cx.machine.restart(replica);
                let replica_ts = cx.machine.durable().replica_ts();
                info!("this replica has installed the snapshot, with timestamp {replica_ts:?}");
                self.end();
                self.pause = Pause::default();
                self.problem = None;
                return Ok(Some(timers));
            }
            (_, Some(end)) => self.on_failed_checkpoint(cx, end),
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
                        self.begin_checkpoint(cx, replica)?;
                    }
                    Ok(Err(error)) => self.fail(cx, Failure::useless(error)),
                    Err(interruption) => self.on_panic(cx, interruption),
                }
            }
            (Stage::Receiving | Stage::Installing(_) | Stage::Failed, None) => {}
        }
        Ok(None)
    }

    /// Begins the checkpoint of the complete snapshot.
    fn begin_checkpoint(
        &mut self,
        cx: &mut HostParts,
        mut replica: DurableState,
    ) -> Result<(), HostError> {
        cx.journal.finish_checkpoint(cx.machine.durable_mut(), true, &mut cx.observer)?;
        if let Some(end) = cx.journal.begin_checkpoint_from_snapshot(&mut replica)? {
            self.on_failed_checkpoint(cx, end);
        } else if let Some(incoming) = &mut self.incoming {
            debug!(peer = ?incoming.source, "began to write the snapshot as a checkpoint");
            incoming.stage = Stage::Installing(replica);
        }
        Ok(())
    }

    /// Drops a snapshot that could not be made durable.
    fn on_failed_checkpoint(&mut self, cx: &mut HostParts, end: CheckpointOutcome) {
        cx.journal.set_disk_full(matches!(end, CheckpointOutcome::NoSpace(_)));
        let failure = match end {
            CheckpointOutcome::Unencodable(error) => Failure::useless(error),
            CheckpointOutcome::NoSpace(_) => Failure::no_space(),
            CheckpointOutcome::Durable => Failure::Interrupted,
        };
        self.fail(cx, failure);
    }

    /// Drops a snapshot that a panic of the service has left in an unknown state.
    fn on_panic(&mut self, cx: &HostParts, interruption: Interruption) {
        self.fail(cx, Failure::useless(&interruption.panic));
        self.failures.push(interruption);
    }

    /// Ends the attempt, says why, and begins the pause before the next one.
    fn fail(&mut self, cx: &HostParts, failure: Failure) {
        let Some(incoming) = &mut self.incoming else { return };
        let took = cx.now - incoming.began_at;
        let seconds = self.pause.begin(cx.now, incoming.source, took, &failure).as_secs();

        let me = cx.machine.name();
        let source = cx.machine.name_of(incoming.source);
        match failure {
            Failure::Useless(cause) => {
                let problem = format!("{USELESS_SNAPSHOT} {source}: {cause}");
                warn!("{me:?}: {problem}. It tries again in {seconds} s");
                self.problem = Some(problem);
            }
            Failure::Interrupted if incoming.reason == SnapshotReason::Damaged => warn!(
                "{me:?}: the snapshot transfer has failed. Check that {source} runs and is intact. If all \
                 members stay damaged, use `chinwag salvage`"
            ),
            Failure::Interrupted => {
                warn!(
                    "{me:?}: the snapshot transfer has failed. Check that {source} runs and is intact"
                );
            }
        }

        // A read replica must also drop the records that it has kept for this snapshot.
        if incoming.reason == SnapshotReason::ReadReplica {
            incoming.stage = Stage::Failed;
        } else {
            self.end();
        }
    }

    /// Drops the snapshot, because the replica has found its own data damaged. The checkpoint of the snapshot
    /// must not be running.
    pub fn give_up(&mut self, cx: &HostParts) {
        self.fail(cx, Failure::useless("the data on this disk are damaged"));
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::empty_replica,
        replica::fixtures::{COUNTER, MEMBERS, PEER, Parts, SECOND, config},
    };

    /// The first source may refuse forever, because an audit has found that its value differs from the
    /// majority's.
    #[test]
    fn other_source_comes_first_after_a_failed_snapshot() {
        let parts = Parts::new(&config());
        let machine = &parts.machine;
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

        installer.fail(&parts, Failure::Interrupted);
        for (now, peer) in [(Duration::ZERO, PEER), (STALL_TIMEOUT, PEER), (STALL_TIMEOUT, other)] {
            installer.on_gossip(now, Duration::ZERO, peer, &peer_ts, &report, machine);
        }

        assert_eq!(installer.incoming.map(|incoming| incoming.source), Some(other));
    }

    /// Lets a complete snapshot arrive a minute later, and advances its installation as far as it goes.
    fn receive(installer: &mut SnapshotInstaller, parts: &mut Parts) -> bool {
        parts.now += 60 * SECOND;
        assert!(installer.begin(parts.now, PEER, SnapshotReason::Trimmed));
        let snapshot = empty_replica(COUNTER, MEMBERS.replicas.into());
        installer.incoming.as_mut().unwrap().stage = Stage::Received(snapshot);

        (0..2).any(|_| COUNTER.scope(|| installer.install(parts)).unwrap().is_some())
    }

    #[test]
    fn installation_ends_the_problem_and_the_backoff() {
        let mut parts = Parts::new(&config());
        let mut installer = SnapshotInstaller::new(0);
        let waits_10_s = |installer: &SnapshotInstaller, parts: &Parts| {
            !installer.pause.is_over(parts.now + 10 * SECOND, PEER)
        };

        parts.storage().is_full = true;
        assert!(!receive(&mut installer, &mut parts) && !receive(&mut installer, &mut parts));
        assert!(installer.problem().unwrap().contains("the disk is full"));
        assert!(parts.journal.is_disk_full() && waits_10_s(&installer, &parts));

        parts.storage().is_full = false;
        assert!(receive(&mut installer, &mut parts));
        assert_eq!(installer.problem(), None);

        parts.storage().is_full = true;
        assert!(!receive(&mut installer, &mut parts) && !waits_10_s(&installer, &parts));
    }

    #[test]
    fn damaged_member_tries_its_silent_peers_in_turn() {
        let mut parts = Parts::new(&config());
        let mut installer = SnapshotInstaller::new(0);
        let peers = [1, 2, 3].map(ReplicaId);

        let sources = [(); 4].map(|()| {
            parts.now += 60 * SECOND;
            installer.on_damage(parts.now, &peers);
            let source = installer.incoming.as_ref().unwrap().source;

            while installer.next_request(&parts).is_some() {
                parts.now += 60 * SECOND;
            }
            source.0
        });

        assert_eq!(sources, [1, 2, 3, 1]);
    }

    #[test]
    fn damage_ends_a_download() {
        let parts = Parts::new(&config());
        let mut installer = SnapshotInstaller::new(0);
        installer.begin(Duration::ZERO, PEER, SnapshotReason::ReadReplica);

        installer.give_up(&parts);

        assert!(!installer.is_active() && installer.problem().unwrap().contains("damaged"));
    }
}
