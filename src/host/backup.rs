//! Sends a backup to one client at a time, in the same way as a copy to a replacement replica.

use super::Host;
use crate::{
    host::{DropReason, HostError, Observer},
    protocol::{ClientId, Service},
    storage::Storage,
    wire::{ChunkRequest, Packet, payload},
};
use std::{net::SocketAddr, time::Duration};

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Answers a client with pieces. The snapshot is made at its first request, so it has all that the client
    /// saw before.
    ///
    /// The replica keeps only one snapshot. Another client waits until this one has all pieces, or is silent for
    /// [`TRANSFER_IDLE_TIMEOUT`](crate::wire::TRANSFER_IDLE_TIMEOUT).
    pub(super) fn on_backup_request(
        &mut self,
        now: Duration,
        (client, from): (ClientId, SocketAddr),
        wanted: ChunkRequest,
    ) -> Result<(), HostError> {
        if !self.may_take_updates(now) {
            // The data may be old or incomplete.
            return self.drop(DropReason::Starting);
        }
        self.forget_images(now);
        if self.backup.is_none() {
            self.backup = self.image_to_send(now).map(|given| (client, given));
        }
        let Some((_, given)) = self.backup.as_mut().filter(|(owner, _)| *owner == client) else {
            return self.drop(DropReason::Busy);
        };
        let parts = given.answer(now, wanted);
        if parts.is_empty() {
            self.backup = None;
        }
        for part in parts {
            let packet = Packet::<S>::BackupChunk(part);
            let Ok(bytes) = self.config.codec.encode(self.me(), &packet) else { continue };
            self.observer.left(payload::name(&packet), bytes.len());
            self.notices.push((from, bytes));
        }
        Ok(())
    }

    /// Frees snapshots that nobody asks for.
    pub(super) fn forget_images(&mut self, now: Duration) {
        self.given.take_if(|given| !given.is_kept(now));
        self.backup.take_if(|(_, given)| !given.is_kept(now));
    }
}
