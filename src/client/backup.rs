//! How a client gets a backup of one replica.

use super::Client;
use crate::{
    config::Config,
    net::{Clock, Transport},
    protocol::{ReplicaId, Sender, Service},
    storage::{Backup, BackupError},
    wire::{ChunkRequest, DATAGRAM_BYTES_MAX, IncomingTransfer, Packet},
};
use std::time::Duration;

impl<S: Service, T: Transport, C: Clock> Client<S, T, C> {
    /// Takes a backup of a replica, which keeps serving. The backup has everything that any client saw there
    /// before this call.
    ///
    /// `config` describes the cluster. Fails if no piece arrives for `patience`, or if the image is not a
    /// replica of this service.
    pub fn backup(
        &mut self,
        config: &Config,
        of: ReplicaId,
        patience: Duration,
    ) -> Result<Backup, BackupError> {
        let image = self.image(of, patience).ok_or(BackupError::Silent(of))?;
        Backup::received::<S>(&config.identity::<S>(of), image)
    }

    fn image(&mut self, of: ReplicaId, patience: Duration) -> Option<Vec<u8>> {
        let address = self.core.setup.replicas[of.index()]?;
        let codec = self.core.setup.codec;
        let me = self.core.me();
        let mut pieces = IncomingTransfer::default();
        let mut had = 0;
        let mut until = self.clock.now() + patience;
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        while self.clock.now() < until {
            let now = self.clock.now();
            while let Some(wanted) = pieces.ask(now) {
                let request = Packet::<S>::BackupRequest(wanted);
                let _ = self.transport.send(address, &codec.encode(me, &request).ok()?);
            }
            let wait = pieces.ask_at().min(until).saturating_sub(now);
            let Ok(Some((length, _))) = self.transport.receive(&mut buffer, wait) else { continue };
            let now = self.clock.now();
            let part = match codec.decode::<S>(&buffer[..length]) {
                Ok((Sender::Replica(from), Packet::BackupChunk(part))) if from == of => part,
                _ => {
                    self.core.handle_datagram(now, &buffer[..length]);
                    continue;
                }
            };
            if let Some(image) = pieces.take(now, &part) {
                // Lets the replica free the image. If this message is lost, a timeout frees it.
                let over = Packet::<S>::BackupRequest(ChunkRequest {
                    digest: part.digest,
                    first: 0,
                    mask: 0,
                });
                let _ = self.transport.send(address, &codec.encode(me, &over).ok()?);
                return Some(image);
            }
            let has = pieces.progress();
            if has > had {
                had = has;
                until = now + patience;
            }
        }
        None
    }
}
