//! Sends snapshots in chunks: to a replacement replica, and to a client as a backup. `lifecycle/copy.rs`
//! receives a snapshot.

use super::{DropReason, outbox::Outbox};
use crate::{
    net::Address,
    protocol::{ClientId, ReplicaId, Service},
    wire::{ChunkRequest, OutgoingSnapshot, Packet},
};
use std::time::Duration;

/// The snapshots in transfer.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    for_peer: Option<OutgoingSnapshot>,
    backup: Option<(ClientId, OutgoingSnapshot)>,
}

impl Snapshots {
    /// Answers a replacement replica with a chunk. `encode` makes a new snapshot if necessary.
    pub fn on_peer_request<S: Service>(
        &mut self,
        now: Duration,
        peer: ReplicaId,
        request: ChunkRequest,
        encode: impl FnOnce() -> Option<Vec<u8>>,
        outbox: &mut Outbox<S>,
    ) -> Option<DropReason> {
        if !self.for_peer.as_ref().is_some_and(|transfer| transfer.is_kept(now)) {
            self.for_peer = encode().map(|snapshot| OutgoingSnapshot::new(snapshot, now));
        }
        let Some(transfer) = &mut self.for_peer else { return Some(DropReason::Unencodable) };
        if let Some(chunk) = transfer.answer(now, request) {
            outbox.queue_packet(peer, Packet::SnapshotChunk(chunk));
        }
        None
    }

    /// Answers a client with a chunk. The snapshot is made at its first request, so it has all that the
    /// client saw before.
    ///
    /// The replica keeps only one backup. Another client waits until this one has all chunks, or is silent
    /// for [`SNAPSHOT_IDLE_TIMEOUT`](crate::wire::SNAPSHOT_IDLE_TIMEOUT).
    pub fn on_backup_request<S: Service>(
        &mut self,
        now: Duration,
        (client, from): (ClientId, Address),
        request: ChunkRequest,
        encode: impl FnOnce() -> Option<Vec<u8>>,
        outbox: &mut Outbox<S>,
    ) -> Option<DropReason> {
        self.expire(now);
        if self.backup.is_none() {
            self.backup = encode().map(|snapshot| (client, OutgoingSnapshot::new(snapshot, now)));
        }
        let Some((_, transfer)) = self.backup.as_mut().filter(|(owner, _)| *owner == client) else {
            return Some(DropReason::BackupInProgress);
        };
        match transfer.answer(now, request) {
            Some(chunk) => outbox.queue_addressed(from, &Packet::BackupChunk(chunk)),
            None => self.backup = None,
        }
        None
    }

    /// Frees snapshots that nobody asks for.
    pub fn expire(&mut self, now: Duration) {
        self.for_peer.take_if(|transfer| !transfer.is_kept(now));
        self.backup.take_if(|(_, transfer)| !transfer.is_kept(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::fixtures::{MS, Parts, address, config},
        wire::SNAPSHOT_IDLE_TIMEOUT,
    };

    #[test]
    fn second_backup_waits_until_the_first_is_idle() {
        let mut parts = Parts::new(&config());
        let mut snapshots = Snapshots::default();
        let mut ask = |now, client| {
            let request = ChunkRequest { digest: Default::default(), offset: 0, length: 1 };
            let client = (ClientId(client), address(9).into());
            let dropped = snapshots.on_backup_request(
                now,
                client,
                request,
                || Some(vec![1]),
                &mut parts.outbox,
            );
            (dropped, parts.sent().len())
        };

        assert_eq!(ask(MS, 1), (None, 1));
        assert_eq!(ask(MS, 2), (Some(DropReason::BackupInProgress), 0));
        assert_eq!(ask(2 * MS + SNAPSHOT_IDLE_TIMEOUT, 2), (None, 1));
    }
}
