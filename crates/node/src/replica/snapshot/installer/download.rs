//! Downloads a member's snapshot chunk by chunk into a temporary file, and starts over if it is invalid or
//! the sender times out. `replica/snapshot/sender.rs` is the sending side.
//!
//! `wire/chunks.rs` chooses the size of each chunk, and has the timeouts.

use crate::{
    protocol::DurableState,
    replica::{HostError, HostParts},
    storage::{
        Disk, ReadAt, SnapshotReader, StorageError, disk::io_error,
        file_storage::SNAPSHOT_DOWNLOAD, migration::recover_rows,
    },
    wire::{Chunk, ChunkRequest, IncomingSnapshot, StateError},
};
use chinwag_proto::causal::ReplicaId;
use std::{mem, sync::Arc, time::Duration};

/// How long to wait after an invalid snapshot before the next member is asked.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);

/// The state of the transfer.
#[derive(Debug)]
pub(super) struct Download {
    /// The round-robin counter that selects the member to ask.
    turn: usize,
    /// The earliest time to ask the next member after an invalid snapshot.
    from: Duration,
    /// A number that tells this process from earlier ones.
    process: u64,
    /// The number of failed attempts.
    attempts: u64,
    chunks: IncomingSnapshot,
    reader: SnapshotReader,
    /// The received bytes, if the storage offers no disk for temporary files.
    in_memory: Vec<u8>,
}

impl Download {
    pub fn new(now: Duration, process: u64) -> Self {
        Self {
            turn: 0,
            from: now,
            process,
            attempts: 0,
            chunks: IncomingSnapshot::new(process, 0),
            reader: SnapshotReader::default(),
            in_memory: Vec::new(),
        }
    }

    pub fn deadline(&self) -> Duration {
        self.chunks.next_request_at().max(self.from)
    }

    /// Returns the request for the next chunk, if one is due. Restarts the download after a timeout.
    pub fn next_request(&mut self, now: Duration, members: &[ReplicaId]) -> Option<ChunkRequest> {
        if now < self.from || members.is_empty() {
            return None;
        }
        if self.chunks.has_timed_out(now) {
            self.restart(now);
        }
        self.chunks.next_request(now)
    }

    /// Returns the member from which to download. `members` must not be empty.
    fn source(&self, members: &[ReplicaId]) -> ReplicaId {
        members[self.turn % members.len()]
    }

    /// Returns the request that lets the sender free the snapshot.
    pub fn release_request(&self) -> ChunkRequest {
        self.chunks.release_request()
    }

    /// Returns whether the first attempt has failed.
    pub fn has_failed(&self) -> bool {
        self.attempts > 0
    }

    /// Begins again after a pause, with the next member.
    pub fn fail(&mut self, now: Duration) {
        self.restart(now + PAUSE_AFTER_FAILURE);
    }

    /// Stores a chunk. After the last one, returns the decoded state, or the reason why this program cannot
    /// decode it. Until then, and after a failed attempt, returns `None`.
    ///
    /// The outer error means that the local disk has failed.
    pub fn on_chunk(
        &mut self,
        from: ReplicaId,
        members: &[ReplicaId],
        chunk: &Chunk,
        cx: &mut HostParts,
    ) -> Result<Option<Result<DurableState, StateError>>, HostError> {
        let service = cx.machine.service();
        let HostParts { now, ref mut journal, .. } = *cx;

        let is_asked = !members.is_empty() && from == self.source(members);
        if !is_asked || !self.chunks.accept_chunk(now, chunk) {
            return Ok(None);
        }
        if chunk.bytes.is_empty() || self.reader.push(&chunk.bytes).is_err() {
            self.fail(now);
            return Ok(None);
        }

        let downloaded = self.store(chunk, journal.storage_mut().scratch()).and_then(|file| {
            let Some(file) = file else { return Ok(None) };
            let (types, rows) =
                mem::take(&mut self.reader).into_rows(file, 0, SNAPSHOT_DOWNLOAD.into());
            recover_rows(service, &types, rows).map(Some)
        });

        journal.set_disk_full(matches!(downloaded, Err(StorageError::NoSpace { .. })));
        if downloaded.is_err() {
            // Another member may have a version that this program can read.
            self.fail(now);
        }

        match downloaded {
            Ok(replica) => Ok(replica.map(Ok)),
            Err(StorageError::NoSpace { .. } | StorageError::Unreadable(_)) => Ok(None),
            Err(StorageError::State(error)) => Ok(Some(Err(error))),
            Err(error) => Err(error.into()),
        }
    }

    /// Stores the bytes of a chunk. After the last chunk, returns a handle for reading the whole snapshot.
    fn store(
        &mut self,
        chunk: &Chunk,
        disk: Option<&mut dyn Disk>,
    ) -> Result<Option<Arc<dyn ReadAt>>, StorageError> {
        let is_last = self.reader.is_complete();
        let Some(disk) = disk else {
            self.in_memory.extend_from_slice(&chunk.bytes);
            return Ok(is_last.then(|| Arc::new(mem::take(&mut self.in_memory)) as Arc<dyn ReadAt>));
        };

        let mut write = || {
            if chunk.offset == 0 {
                disk.create(SNAPSHOT_DOWNLOAD)?;
            }
            disk.write_at(SNAPSHOT_DOWNLOAD, chunk.offset, &chunk.bytes)?;
            is_last.then(|| disk.reader(SNAPSHOT_DOWNLOAD)).transpose()
        };
        let result = write();

        if is_last || result.is_err() {
            // An open handle stays readable after the removal. If the removal fails, the next start cleans
            // up.
            let _ = disk.remove(SNAPSHOT_DOWNLOAD);
        }
        result.map_err(io_error("write it", &disk.path(SNAPSHOT_DOWNLOAD)))
    }

    fn restart(&mut self, at: Duration) {
        tracing::debug!(attempt = self.attempts, "abandoned an attempt to download a snapshot");
        self.turn += 1;
        self.attempts += 1;
        self.from = at;
        self.chunks = IncomingSnapshot::new(self.process, self.attempts);
        self.reader = SnapshotReader::default();
        self.in_memory.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{Input, Message, ServiceVTable, Update, empty_replica},
        replica::fixtures::{COUNTER, Parts, add, config},
        storage::{SavedState, SnapshotWriter, root},
    };
    use chinwag_proto::{
        Sender,
        causal::{ClientId, RequestId, Serial},
        membership::Membership,
        node::ReplicaNode,
    };
    use chinwag_service::demos::OrSet;

    const MEMBERS: [ReplicaId; 2] = [ReplicaId(1), ReplicaId(2)];
    const CLUSTER: Membership = Membership::new(3);

    /// A replica with this number of updates, whose log needs several chunks.
    fn replica(updates: u64) -> DurableState {
        let node = ReplicaNode::new(MEMBERS[0], CLUSTER);
        let mut state =
            node.start(empty_replica(COUNTER, CLUSTER.replicas.into()), &mut Default::default());

        for number in 1..=updates {
            let client = ClientId(number);
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { client, serial };
            let update = Update::new(add(1), CLUSTER.zero(), id, serial, Default::default());
            let input = Input::Message(Sender::FrontEnd(client), Message::Update(update));
            COUNTER.scope(|| node.handle(&mut state, input, &mut Default::default()));
        }
        state.durable
    }

    fn encoded(mut replica: DurableState) -> Vec<u8> {
        SnapshotWriter::new(&mut replica, &SavedState::default().rows)
            .unwrap()
            .read(usize::MAX)
            .unwrap()
    }

    /// Runs a download to its end. Two members answer every request, each from its own encoded snapshot.
    fn downloaded(snapshots: [&[u8]; 2]) -> Result<DurableState, StateError> {
        let mut download = Download::new(Duration::ZERO, 7);
        let mut parts = Parts::new(&config());

        for now in (0..100).map(|step| PAUSE_AFTER_FAILURE * step) {
            parts.now = now;
            let Some(request) = download.next_request(now, &MEMBERS) else {
                continue;
            };

            for (from, encoded) in MEMBERS.into_iter().zip(snapshots).rev() {
                let rest = encoded.iter().skip(request.offset.try_into().unwrap());
                let bytes = rest.take(request.length as usize).copied().collect();
                let chunk = Chunk { bytes, ..Chunk::gone(request) };
                if let Some(downloaded) =
                    download.on_chunk(from, &MEMBERS, &chunk, &mut parts).unwrap()
                {
                    return downloaded;
                }
            }
        }
        panic!("no snapshot was complete");
    }

    #[test]
    fn only_the_requested_member_may_send_the_snapshot() {
        let snapshots = [encoded(replica(1_000)), encoded(replica(1))];

        assert!(downloaded([&snapshots[0], &snapshots[1]]).unwrap() == replica(1_000));
    }

    #[test]
    fn snapshot_with_other_types_is_refused() {
        let other = encoded(empty_replica(ServiceVTable::for_service::<OrSet>(), 3));

        assert!(matches!(downloaded([&other, &other]), Err(StateError::ChangedTypes { .. })));
    }

    #[test]
    fn next_member_is_asked_after_a_corrupt_snapshot() {
        let whole = encoded(replica(300));
        let mut altered = whole.clone();
        altered[5_000] ^= 2;

        for broken in [&altered, &whole[..5_000]] {
            assert!(downloaded([broken, &encoded(replica(2))]).unwrap() == replica(2));
        }
    }

    /// Even an attacker who has a peer's key and forges the checksums must not make a new replica panic.
    #[test]
    fn altered_snapshot_is_rejected_or_well_formed() {
        let snapshot = root::encode(&replica(3)).unwrap();
        let mut read = 0;
        let mut sound = 0;
        let mut with_foreign_origin = 0;

        for (offset, byte) in
            (0..snapshot.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte)))
        {
            let mut altered = snapshot.clone();
            altered[offset] = byte;
            let Ok(replica) = root::decode(COUNTER, &altered) else { continue };
            let foreign = replica.log().any(|record| record.origin.0 >= CLUSTER.replicas);
            assert!(!(foreign && replica.is_sound()), "byte {offset} as {byte}");

            read += 1;
            sound += usize::from(replica.is_sound());
            with_foreign_origin += usize::from(foreign);
        }

        assert!(
            read > sound && sound > 0 && with_foreign_origin > 0,
            "{read} {sound} {with_foreign_origin}"
        );
    }
}
