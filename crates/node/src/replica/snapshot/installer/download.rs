//! Downloads a member's snapshot chunk by chunk into a temporary file. `replica/snapshot/sender.rs` is the
//! sending side, and `pause.rs` decides when to try again after a failure.
//!
//! `wire/chunks.rs` chooses the size of each chunk, and has the timeouts.

use super::pause::Failure;
use crate::{
    protocol::DurableState,
    replica::{HostError, HostParts},
    storage::{
        Disk, ReadAt, SnapshotReader, StorageError, disk::io_error,
        file_storage::SNAPSHOT_DOWNLOAD, migration::recover_rows,
    },
    wire::{Chunk, ChunkRequest, IncomingSnapshot},
};
use std::{mem, sync::Arc, time::Duration};

/// One attempt to fetch a snapshot from one source.
#[derive(Debug)]
pub(super) struct Download {
    chunks: IncomingSnapshot,
    reader: SnapshotReader,
    /// The received bytes, if the storage offers no disk for temporary files.
    in_memory: Vec<u8>,
}

/// The state of a download after a chunk.
pub(super) enum Downloaded {
    Partly,
    Whole(Box<DurableState>),
    Failed(Failure),
}

impl Download {
    /// Begins a download. `number` must differ from those of all earlier ones, also of earlier processes.
    pub fn new(number: u64) -> Self {
        Self {
            chunks: IncomingSnapshot::new(number, 0),
            reader: SnapshotReader::default(),
            in_memory: Vec::new(),
        }
    }

    pub fn deadline(&self) -> Duration {
        self.chunks.next_request_at()
    }

    /// Returns the request for the next chunk, if one is due. Fails if the source has been silent too long.
    pub fn next_request(&mut self, now: Duration) -> Result<Option<ChunkRequest>, Failure> {
        if self.chunks.has_timed_out(now) {
            return Err(Failure::Interrupted);
        }
        Ok(self.chunks.next_request(now))
    }

    /// Returns the request that lets the sender free the snapshot.
    pub fn release_request(&self) -> ChunkRequest {
        self.chunks.release_request()
    }

    /// Stores a chunk, and decodes the snapshot after the last one. An error means that the local disk has
    /// failed.
    pub fn on_chunk(&mut self, chunk: &Chunk, cx: &mut HostParts) -> Result<Downloaded, HostError> {
        let service = cx.machine.service();
        let HostParts { now, ref mut journal, .. } = *cx;

        if !self.chunks.accept_chunk(now, chunk) {
            return Ok(Downloaded::Partly);
        }
        if chunk.bytes.is_empty() || self.reader.push(&chunk.bytes).is_err() {
            return Ok(Downloaded::Failed(Failure::Interrupted));
        }

        let downloaded = self.store(chunk, journal.storage_mut().scratch()).and_then(|file| {
            let Some(file) = file else { return Ok(None) };
            let (types, rows) =
                mem::take(&mut self.reader).into_rows(file, 0, SNAPSHOT_DOWNLOAD.into());
            recover_rows(service, &types, rows).map(Some)
        });
        journal.set_disk_full(matches!(downloaded, Err(StorageError::NoSpace { .. })));

        Ok(match downloaded {
            Ok(None) => Downloaded::Partly,
            Ok(Some(replica)) => Downloaded::Whole(Box::new(replica)),
            Err(StorageError::NoSpace { .. }) => Downloaded::Failed(Failure::no_space()),
            Err(StorageError::Unreadable(_)) => {
                Downloaded::Failed(Failure::useless("its copy on this disk is damaged"))
            }
            Err(StorageError::State(error)) => Downloaded::Failed(Failure::useless(error)),
            Err(error) => return Err(error.into()),
        })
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
        causal::{ClientId, ReplicaId, RequestId, Serial},
        membership::Membership,
        node::ReplicaNode,
    };
    use chinwag_service::demos::OrSet;
    use std::assert_matches;

    const CLUSTER: Membership = Membership::new(3);

    /// A replica with this number of updates, whose log needs several chunks.
    fn replica(updates: u64) -> DurableState {
        let node = ReplicaNode::new(ReplicaId(1), CLUSTER);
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

    /// Runs a download to its end. The source answers every request twice.
    fn downloaded(snapshot: &[u8]) -> Result<DurableState, Failure> {
        let mut download = Download::new(7);
        let mut parts = Parts::new(&config());

        loop {
            let request = download.next_request(parts.now)?.unwrap();
            let rest = snapshot.iter().skip(request.offset.try_into().unwrap());
            let bytes = rest.take(request.length as usize).copied().collect();
            let chunk = Chunk { bytes, ..Chunk::gone(request) };

            for _ in 0..2 {
                match download.on_chunk(&chunk, &mut parts).unwrap() {
                    Downloaded::Partly => {}
                    Downloaded::Whole(replica) => return Ok(*replica),
                    Downloaded::Failed(failure) => return Err(failure),
                }
            }
        }
    }

    #[test]
    fn duplicate_chunks_are_ignored() {
        assert!(downloaded(&encoded(replica(1_000))).unwrap() == replica(1_000));
    }

    #[test]
    fn snapshot_with_other_types_is_useless() {
        let other = encoded(empty_replica(ServiceVTable::for_service::<OrSet>(), 3));

        let failure = downloaded(&other).err();

        assert_matches!(failure, Some(Failure::Useless(cause)) if cause.contains("other types"));
    }

    #[test]
    fn corrupt_or_short_snapshot_interrupts_the_download() {
        let whole = encoded(replica(300));
        let mut altered = whole.clone();
        altered[5_000] ^= 2;

        for broken in [&altered, &whole[..5_000]] {
            assert_eq!(downloaded(broken).err(), Some(Failure::Interrupted));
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
