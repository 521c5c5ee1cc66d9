//! How a replica receives the snapshot of a member. `host/snapshots.rs` sends it.

use crate::{
    host::{Context, HostError},
    protocol::Replica,
    storage::{
        Disk, ReadAt, StorageError, StreamReader, disk::io_error, file_storage::COPY,
        migration::recover_rows,
    },
    wire::{Chunk, ChunkRequest, IncomingSnapshot, StateError},
};
use chinwag_proto::ReplicaId;
use std::{mem, sync::Arc, time::Duration};

/// How long to wait after an invalid snapshot before the next member is asked.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);

/// The state of the transfer.
#[derive(Debug)]
pub(super) struct Download {
    /// Selects the member to ask.
    turn: usize,
    /// The earliest time to ask the next member after an invalid snapshot.
    from: Duration,
    /// A number that tells this process from earlier ones.
    process: u64,
    attempts: u64,
    chunks: IncomingSnapshot,
    reader: StreamReader,
    /// The received bytes, if the storage has no place for them.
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
            reader: StreamReader::default(),
            in_memory: Vec::new(),
        }
    }

    pub fn deadline(&self) -> Duration {
        self.chunks.ask_at().max(self.from)
    }

    /// Returns the next request, until none is due.
    pub fn ask(&mut self, now: Duration, members: &[ReplicaId]) -> Option<ChunkRequest> {
        if now < self.from || members.is_empty() {
            return None;
        }
        if self.chunks.has_timed_out(now) {
            self.restart(now);
        }
        self.chunks.ask(now)
    }

    /// Returns the member that is asked. There is at least one.
    fn source(&self, members: &[ReplicaId]) -> ReplicaId {
        members[self.turn % members.len()]
    }

    /// Returns the request that lets the sender free the snapshot.
    pub fn end(&self) -> ChunkRequest {
        self.chunks.end()
    }

    /// Returns whether the first attempt has failed.
    pub fn has_failed(&self) -> bool {
        self.attempts > 0
    }

    /// Begins again after a pause, with the next member.
    pub fn fail(&mut self, now: Duration) {
        self.restart(now + PAUSE_AFTER_FAILURE);
    }

    /// Handles a chunk. Decodes the root when the snapshot is complete. Errors: the disk has failed.
    pub fn on_chunk(
        &mut self,
        from: ReplicaId,
        members: &[ReplicaId],
        chunk: &Chunk,
        cx: &mut Context,
    ) -> Result<Option<Result<Replica, StateError>>, HostError> {
        let service = cx.machine.service();
        let Context { now, ref mut journal, .. } = *cx;
        let is_asked = !members.is_empty() && from == self.source(members);
        if !is_asked || !self.chunks.take(now, chunk) {
            return Ok(None);
        }
        if chunk.bytes.is_empty() || self.reader.push(&chunk.bytes).is_err() {
            self.fail(now);
            return Ok(None);
        }
        let copy = self.store(chunk, journal.storage_mut().scratch()).and_then(|file| {
            let Some(file) = file else { return Ok(None) };
            let (types, rows) = mem::take(&mut self.reader).into_rows(file, 0, COPY.into());
            recover_rows(service, &types, rows).map(Some)
        });
        journal.set_disk_full(matches!(copy, Err(StorageError::NoSpace { .. })));
        if copy.is_err() {
            // Another member may have a version that this program can read.
            self.fail(now);
        }
        match copy {
            Ok(replica) => Ok(replica.map(Ok)),
            Err(StorageError::NoSpace { .. } | StorageError::Unreadable(_)) => Ok(None),
            Err(StorageError::State(error)) => Ok(Some(Err(error))),
            Err(error) => Err(error.into()),
        }
    }

    /// Keeps the bytes of a chunk. Returns all bytes after the last one.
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
                disk.create(COPY)?;
            }
            disk.write_at(COPY, chunk.offset, &chunk.bytes)?;
            is_last.then(|| disk.reader(COPY)).transpose()
        };
        let result = write();
        if is_last || result.is_err() {
            // The next start removes the file otherwise.
            let _ = disk.remove(COPY);
        }
        result.map_err(io_error("write it", &disk.path(COPY)))
    }

    fn restart(&mut self, at: Duration) {
        self.turn += 1;
        self.attempts += 1;
        self.from = at;
        self.chunks = IncomingSnapshot::new(self.process, self.attempts);
        self.reader = StreamReader::default();
        self.in_memory.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::fixtures::{COUNTER, Parts, add, config},
        protocol::{Input, Message, ServiceTable, Update, empty_replica},
        storage::{Saved, StreamWriter, snapshot},
    };
    use chinwag_proto::{ClientId, Membership, ReplicaManager, RequestId, Sender, Serial};
    use chinwag_services::OrSet;

    const MEMBERS: [ReplicaId; 2] = [ReplicaId(1), ReplicaId(2)];
    const GROUP: Membership = Membership::of(3);

    /// A replica with this number of updates, whose log needs several chunks.
    fn replica(updates: u64) -> Replica {
        let manager = ReplicaManager::new(MEMBERS[0], GROUP);
        let mut state =
            manager.start(empty_replica(COUNTER, GROUP.replicas.into()), &mut Default::default());
        for number in 1..=updates {
            let client = ClientId(number);
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { client, serial };
            let update = Update {
                id,
                period: 0,
                acknowledged: serial,
                prev: GROUP.zero(),
                op: add(1),
                time_ms: 0,
            };
            let input = Input::Message(Sender::FrontEnd(client), Message::Update(update));
            COUNTER.scope(|| manager.handle(&mut state, input, &mut Default::default()));
        }
        state.replica
    }

    fn stream(mut replica: Replica) -> Vec<u8> {
        StreamWriter::new(&mut replica, &Saved::default().rows).unwrap().read(usize::MAX).unwrap()
    }

    /// Lets the first member answer with this stream and the second one with that, until a copy is complete.
    /// Both answer every request.
    fn copy(streams: [&[u8]; 2]) -> Result<Replica, StateError> {
        let mut download = Download::new(Duration::ZERO, 7);
        let mut parts = Parts::new(&config());
        for now in (0..100).map(|step| PAUSE_AFTER_FAILURE * step) {
            parts.now = now;
            let Some(request) = download.ask(now, &MEMBERS) else {
                continue;
            };
            for (from, stream) in MEMBERS.into_iter().zip(streams).rev() {
                let rest = stream.iter().skip(request.offset.try_into().unwrap());
                let bytes = rest.take(request.length as usize).copied().collect();
                let chunk = Chunk { bytes, ..Chunk::gone(request) };
                if let Some(copy) = download.on_chunk(from, &MEMBERS, &chunk, &mut parts).unwrap() {
                    return copy;
                }
            }
        }
        panic!("no copy was complete");
    }

    #[test]
    fn only_the_requested_member_may_send_the_copy() {
        let streams = [stream(replica(1_000)), stream(replica(1))];

        assert!(copy([&streams[0], &streams[1]]).unwrap() == replica(1_000));
    }

    #[test]
    fn copy_with_other_types_is_refused() {
        let other = stream(empty_replica(ServiceTable::of::<OrSet>(), 3));

        assert!(matches!(copy([&other, &other]), Err(StateError::ChangedTypes { .. })));
    }

    #[test]
    fn next_member_is_asked_after_an_altered_or_lost_stream() {
        let whole = stream(replica(300));
        let mut altered = whole.clone();
        altered[5_000] ^= 2;

        for broken in [&altered, &whole[..5_000]] {
            assert!(copy([broken, &stream(replica(2))]).unwrap() == replica(2));
        }
    }

    /// An attacker that forges the checksums too has the keys of peers; it still cannot make a new replica
    /// panic.
    #[test]
    fn altered_image_is_rejected_or_well_formed() {
        let snapshot = snapshot::encode(&replica(3)).unwrap();
        let mut read = 0;
        let mut sound = 0;
        let mut strangers = 0;
        for (place, byte) in
            (0..snapshot.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte)))
        {
            let mut altered = snapshot.clone();
            altered[place] = byte;
            let Ok(replica) = snapshot::decode(COUNTER, &altered) else { continue };
            let foreign = replica.log().any(|record| record.origin.0 >= GROUP.replicas);
            assert!(!(foreign && replica.is_sound()), "byte {place} as {byte}");
            read += 1;
            sound += usize::from(replica.is_sound());
            strangers += usize::from(foreign);
        }
        assert!(read > sound && sound > 0 && strangers > 0, "{read} {sound} {strangers}");
    }
}
