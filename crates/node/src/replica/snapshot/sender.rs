//! Sends snapshots of the replica's state: to read replicas, to members, and to a client as a backup.
//!
//! The receiver requests one chunk at a time, and ends the transfer with a request of length zero.
//! `storage/snapshot_format.rs` produces the bytes, and `installer/download.rs` receives them.
//!
//! The receiver chooses the chunk size. `wire/chunks.rs` has that rule, its limits and the timeouts.

use crate::{
    replica::{DropReason, HostError, HostParts, authorization, durability::outbox::Outbox},
    storage::{Background, SnapshotWriter, StorageError, background::Task},
    transport::{Address, SenderKey},
    wire::{CHUNK_BYTES_MAX, Chunk, ChunkRequest, Packet, SNAPSHOT_IDLE_TIMEOUT, TransferId},
};
use chinwag_proto::causal::ClientId;
use std::{collections::VecDeque, time::Duration};
use tracing::{debug, warn};

/// Maximum number of concurrent transfers to read replicas, and separately to members. Other receivers retry.
/// Read replicas that share a key get only one of these transfers, and so take turns.
const TRANSFERS_MAX: usize = 2;

/// The snapshots in transfer. Each holds up to three chunks in memory.
#[derive(Debug)]
pub(crate) struct Snapshots {
    background: Background,
    /// True if a transfer has met corrupt data. No new transfer starts then, because it would fail too.
    is_unreadable: bool,
    backup: Option<Transfer>,
    for_read_replicas: [Option<Transfer>; TRANSFERS_MAX],
    for_members: [Option<Transfer>; TRANSFERS_MAX],
}

/// The receiver of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receiver {
    ReadReplica(Address),
    Member(Address),
    Client(ClientId, Address),
}

#[derive(Debug)]
struct Transfer {
    id: TransferId,
    to: Receiver,
    asked_at: Duration,
    /// The estimated size of the snapshot, in bytes.
    total: u64,
    /// The parts of the snapshot that the receiver may still ask for, and the offset of the first one.
    parts: VecDeque<Vec<u8>>,
    start: u64,
    /// The latest request, and whether it still needs its chunk.
    request: ChunkRequest,
    is_unanswered: bool,
    source: Source,
}

/// The producer of a snapshot's bytes. A background task owns the writer while it reads the next part.
enum Source {
    Idle(Box<SnapshotWriter>),
    Reading(Task<(Box<SnapshotWriter>, Vec<u8>)>),
    Ended,
}

impl Snapshots {
    pub fn new(background: Background) -> Self {
        Self {
            background,
            is_unreadable: false,
            backup: None,
            for_read_replicas: Default::default(),
            for_members: Default::default(),
        }
    }

    /// Notes a request for a chunk, which [`Snapshots::advance`] answers. Returns a reason if the request is
    /// dropped. The snapshot is taken at the first request of a transfer, so it includes every update that
    /// the receiver has seen here before.
    ///
    /// The replica sends only one backup at a time. Other clients must wait until its receiver has all
    /// chunks, or has been silent for [`SNAPSHOT_IDLE_TIMEOUT`].
    pub fn on_request(
        &mut self,
        cx: &mut HostParts,
        to: Receiver,
        request: ChunkRequest,
    ) -> Option<DropReason> {
        let now = cx.now;
        self.expire(now);

        let slot = match (to, self.backup.as_ref().map(|transfer| transfer.to)) {
            (Receiver::Client(client, _), Some(Receiver::Client(owner, _))) if owner != client => {
                return Some(DropReason::BackupInProgress);
            }
            (Receiver::Client(..), _) => &mut self.backup,
            (Receiver::ReadReplica(from) | Receiver::Member(from), _) => {
                let is_member = matches!(to, Receiver::Member(_));
                let slots =
                    if is_member { &mut self.for_members } else { &mut self.for_read_replicas };
                let is_own =
                    |slot: &Option<Transfer>| slot.as_ref().is_some_and(|own| own.to == to);
                let own = slots.iter().position(is_own);
                let free = slots.iter().position(Option::is_none);
                let taken =
                    slots.iter().flatten().filter(|other| other.to.key() == from.key).count();

                match (own, free) {
                    (Some(own), _) => &mut slots[own],
                    (None, Some(free))
                        if taken < authorization::share_max(from.key, TRANSFERS_MAX) =>
                    {
                        &mut slots[free]
                    }
                    (None, _) => return Some(DropReason::Overloaded),
                }
            }
        };

        match slot {
            // Keep the slot until its background read has finished. That thread cannot be cancelled, so a
            // receiver could otherwise start any number of threads by abandoning transfers.
            Some(Transfer { id, source: Source::Reading(_), .. })
                if *id != request.transfer || request.length == 0 =>
            {
                return Some(DropReason::BackupInProgress);
            }
            Some(transfer) if transfer.id == request.transfer && request.length == 0 => {
                *slot = None
            }
            Some(transfer) if transfer.id == request.transfer => {
                transfer.on_request(now, to, request)
            }
            _ if request.length == 0 => {}
            _ if request.offset > 0 || self.is_unreadable => {
                send(to, Chunk::gone(request), &mut cx.outbox)
            }
            _ => {
                let Some(writer) = cx.journal.begin_snapshot(now, cx.machine.durable_mut()) else {
                    return Some(DropReason::Unencodable);
                };
                debug!(receiver = ?to, "snapshot transfer started");
                *slot = Some(Transfer::new(now, to, request, writer));
            }
        }
        None
    }

    /// Queues the chunks that are ready, and begins to read the next ones.
    pub fn advance(&mut self, cx: &mut HostParts) -> Result<(), HostError> {
        let background = self.background;
        let mut is_unreadable = self.is_unreadable;
        for slot in self.slots() {
            let Some(transfer) = slot else { continue };
            match transfer.advance(background) {
                Ok(Some(chunk)) => send(transfer.to, chunk, &mut cx.outbox),
                Ok(None) => {}
                Err(StorageError::State(error)) => {
                    cx.journal.on_unencodable(cx.now, &error);
                    *slot = None;
                }
                Err(StorageError::Unreadable(damage)) => {
                    warn!(
                        "{:?}: aborts a snapshot transfer or a backup: {damage}",
                        cx.machine.name()
                    );
                    send(transfer.to, Chunk::gone(transfer.request), &mut cx.outbox);
                    is_unreadable = true;
                    *slot = None;
                }
                Err(error) => return Err(error.into()),
            }
        }

        self.is_unreadable = is_unreadable;
        Ok(())
    }

    /// Notes that the replica has no damaged data.
    pub fn on_intact(&mut self) {
        self.is_unreadable = false;
    }

    /// Returns whether a receiver waits for a chunk that is being read.
    pub fn is_busy(&self) -> bool {
        let to_replicas = self.for_read_replicas.iter().chain(&self.for_members).flatten();
        self.backup.iter().chain(to_replicas).any(|transfer| transfer.is_unanswered)
    }

    /// Frees snapshots that nobody asks for.
    pub fn expire(&mut self, now: Duration) {
        for slot in self.slots() {
            slot.take_if(|transfer| now >= transfer.asked_at + SNAPSHOT_IDLE_TIMEOUT);
        }
    }

    fn slots(&mut self) -> impl Iterator<Item = &mut Option<Transfer>> {
        [&mut self.backup]
            .into_iter()
            .chain(&mut self.for_read_replicas)
            .chain(&mut self.for_members)
    }
}

impl Receiver {
    fn key(self) -> SenderKey {
        match self {
            Self::ReadReplica(address) | Self::Member(address) | Self::Client(_, address) => {
                address.key
            }
        }
    }
}

impl Transfer {
    fn new(now: Duration, to: Receiver, request: ChunkRequest, writer: SnapshotWriter) -> Self {
        Self {
            id: request.transfer,
            to,
            asked_at: now,
            total: writer.bytes(),
            parts: VecDeque::new(),
            start: 0,
            request,
            is_unanswered: true,
            source: Source::Idle(Box::new(writer)),
        }
    }

    fn on_request(&mut self, now: Duration, to: Receiver, request: ChunkRequest) {
        // A request for earlier bytes is a late duplicate.
        if request.offset < self.request.offset {
            return;
        }

        self.asked_at = now;
        self.to = to;
        self.request = request;
        self.is_unanswered = true;

        let is_passed = |start, part: &Vec<u8>| start + part.len() as u64 <= request.offset;
        while let Some(part) = self.parts.pop_front_if(|part| is_passed(self.start, part)) {
            self.start += part.len() as u64;
        }
    }

    /// Returns the requested chunk if it is ready. Reads the chunk after it meanwhile.
    fn advance(&mut self, background: Background) -> Result<Option<Chunk>, StorageError> {
        let ChunkRequest { transfer, offset, length, .. } = self.request;
        let length = length.min(CHUNK_BYTES_MAX) as usize;
        assert!(self.start <= offset, "the requested part of the snapshot was dropped");

        self.poll_read()?;
        let Some(buffered_bytes) = self.end().checked_sub(offset) else {
            // The receiver has bytes of another snapshot, from before a restart.
            return Ok(std::mem::take(&mut self.is_unanswered).then(|| Chunk::gone(self.request)));
        };
        if buffered_bytes < 2 * length as u64 {
            self.read(background, length);
            self.poll_read()?;
        }

        let is_ready = self.end() - offset >= length as u64 || matches!(self.source, Source::Ended);
        if !self.is_unanswered || !is_ready {
            return Ok(None);
        }

        self.is_unanswered = false;
        let mut bytes = Vec::with_capacity(length);
        let mut skipped = usize::try_from(offset - self.start).expect("these bytes are in memory");
        for part in &self.parts {
            let rest = part.get(skipped..).unwrap_or_default();
            bytes.extend_from_slice(&rest[..rest.len().min(length - bytes.len())]);
            skipped = skipped.saturating_sub(part.len());
        }
        Ok(Some(Chunk { transfer, total: self.total.max(self.end()), offset, bytes }))
    }

    fn read(&mut self, background: Background, bytes_min: usize) {
        self.source = match std::mem::replace(&mut self.source, Source::Ended) {
            Source::Idle(mut writer) => Source::Reading(background.start("snapshot", move || {
                let part = writer.read(bytes_min)?;
                Ok((writer, part))
            })),
            other => other,
        };
    }

    fn poll_read(&mut self) -> Result<(), StorageError> {
        if let Source::Reading(task) = &mut self.source
            && let Some((writer, part)) = task.poll().transpose()?
        {
            self.parts.push_back(part);
            self.source = if writer.has_ended() { Source::Ended } else { Source::Idle(writer) };
        }
        Ok(())
    }

    /// Returns the offset after the last byte that was read.
    fn end(&self) -> u64 {
        self.start + self.parts.iter().map(|part| part.len() as u64).sum::<u64>()
    }
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Idle(_) => "idle",
            Self::Reading(_) => "reading",
            Self::Ended => "ended",
        })
    }
}

fn send(to: Receiver, chunk: Chunk, outbox: &mut Outbox) {
    match to {
        Receiver::ReadReplica(address) | Receiver::Member(address) => {
            outbox.queue_addressed(address, &Packet::SnapshotChunk(chunk))
        }
        Receiver::Client(_, address) => {
            outbox.queue_addressed(address, &Packet::BackupChunk(chunk))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replica::fixtures::{MS, Parts, address, config, update},
        transport::KeyRole,
    };

    struct Fixture(Snapshots, Parts);

    impl Fixture {
        fn new() -> Self {
            Self(Snapshots::new(Background::Inline), Parts::new(&config()))
        }

        /// Returns the bytes of the reply to a request of a client, if there is one.
        fn ask(
            &mut self,
            now: Duration,
            client: u8,
            offset: u64,
        ) -> Result<Option<Vec<u8>>, DropReason> {
            let Self(snapshots, parts) = self;
            let request = ChunkRequest { transfer: [client; 16], offset, length: 8 };
            let to = Receiver::Client(ClientId(client.into()), address(9).into());

            parts.now = now;
            let dropped = snapshots.on_request(parts, to, request);
            snapshots.advance(parts).unwrap();

            let chunk = parts.sent().pop().map(|(_, packet)| match packet {
                Packet::BackupChunk(chunk) => chunk.bytes,
                other => panic!("{other:?}"),
            });
            dropped.map_or(Ok(chunk), Err)
        }

        /// Returns whether the first request of the read replica at this port is accepted. A `length` of zero
        /// ends its transfer.
        fn accepts(&mut self, key: SenderKey, port: u16, length: u32) -> bool {
            let to = Receiver::ReadReplica(Address { key, ..address(port).into() });
            let request = ChunkRequest { transfer: [1; 16], offset: 0, length };
            self.0.on_request(&mut self.1, to, request).is_none()
        }
    }

    #[test]
    fn read_replicas_with_one_key_take_turns() {
        let mut host = Fixture::new();
        let [shared, other] = [1, 2].map(|id| SenderKey { id, role: KeyRole::ReadReplica });
        assert!(host.accepts(shared, 1, 8));

        assert!(!host.accepts(shared, 2, 8));
        assert!(host.accepts(other, 3, 8));

        assert!(host.accepts(shared, 1, 0));
        assert!(host.accepts(shared, 2, 8));
    }

    #[test]
    fn cluster_without_keys_uses_both_transfers() {
        let mut host = Fixture::new();

        let accepted = [1, 2, 3].map(|port| host.accepts(SenderKey::OPERATOR, port, 8));

        assert_eq!(accepted, [true, true, false]);
    }

    #[test]
    fn second_backup_waits_until_the_first_is_idle() {
        let mut host = Fixture::new();
        let first = host.ask(MS, 1, 0);

        assert_eq!(host.ask(MS, 2, 0), Err(DropReason::BackupInProgress));
        assert_eq!(host.ask(2 * MS + SNAPSHOT_IDLE_TIMEOUT, 2, 0), first);
    }

    #[test]
    fn late_first_request_does_not_restart_the_transfer() {
        let mut host = Fixture::new();
        host.ask(MS, 1, 0).unwrap();
        let second = host.ask(MS, 1, 8);
        host.1.record(update(1, 0));

        assert_eq!(host.ask(MS, 1, 0), Ok(None));
        assert_eq!(host.ask(MS, 1, 8), second);
    }

    #[test]
    fn new_transfer_waits_for_the_thread_of_the_last_one() {
        let mut host = Fixture::new();
        host.ask(MS, 1, 0).unwrap();
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let reading = Background::Threads.start("test", move || {
            let _ = released.recv();
            Err(StorageError::NoSpace { path: "test".into() })
        });
        let transfer = host.0.backup.as_mut().unwrap();
        transfer.id = [9; 16];
        transfer.source = Source::Reading(reading);

        assert_eq!(host.ask(MS, 1, 0), Err(DropReason::BackupInProgress));
    }

    #[test]
    fn lost_transfer_is_reported() {
        let mut host = Fixture::new();
        host.ask(MS, 1, 0).unwrap();

        assert_eq!(host.ask(MS, 1, 1 << 40), Ok(Some(Vec::new())));
        assert_eq!(host.ask(2 * MS + SNAPSHOT_IDLE_TIMEOUT, 1, 8), Ok(Some(Vec::new())));
    }
}
