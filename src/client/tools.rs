//! The requests of an operator's tools, which bypass the session: backups, and digests of values.

use super::Connection;
use crate::{
    config::Config,
    net::{Clock, Transport},
    protocol::{ReplicaId, Sender, Service, Timestamp},
    session::ClientSetup,
    storage::{Backup, BackupError},
    wire::{ChunkRequest, IncomingSnapshot, Packet, ValueReport},
};
use std::{collections::BTreeMap, time::Duration};

impl<S: Service, T: Transport, C: Clock> Connection<S, T, C> {
    /// Takes a backup of a replica, which keeps serving. The backup has everything that any client saw there
    /// before this call.
    ///
    /// `config` describes the cluster. Fails if no chunk arrives for `timeout`, or if the snapshot is not a
    /// replica of this service.
    pub fn backup(
        &mut self,
        config: &Config,
        of: ReplicaId,
        timeout: Duration,
    ) -> Result<Backup, BackupError> {
        let snapshot = self.fetch_snapshot(of, timeout).ok_or(BackupError::Silent(of))?;
        Backup::received::<S>(&config.identity::<S>(of), snapshot)
    }

    fn fetch_snapshot(&mut self, of: ReplicaId, timeout: Duration) -> Option<Vec<u8>> {
        let ClientSetup { front_end, codec, replicas, .. } = self.session.setup();
        let address = replicas[of.index()]?;
        let me = Sender::FrontEnd(front_end);
        let mut transfer = IncomingSnapshot::default();
        let mut had = 0;
        let mut until = self.clock.now() + timeout;
        while self.clock.now() < until {
            let now = self.clock.now();
            if let Some(wanted) = transfer.ask(now) {
                let request = Packet::<S>::BackupRequest(wanted);
                let _ = self.transport.send(address.into(), codec.encode(me, &request).ok()?);
            }
            let wait = transfer.ask_at().min(until).saturating_sub(now);
            let Ok(Some((_, bytes))) = self.transport.receive(wait) else { continue };
            let now = self.clock.now();
            let part = match codec.decode::<S>(&bytes) {
                Ok((Sender::Replica(from), Packet::BackupChunk(part))) if from == of => part,
                _ => {
                    self.session.handle_message(now, &bytes);
                    continue;
                }
            };
            if let Some(snapshot) = transfer.take(now, &part) {
                // Lets the replica free the snapshot. If this message is lost, a timeout frees it.
                let over = Packet::<S>::BackupRequest(ChunkRequest {
                    digest: part.digest,
                    offset: 0,
                    length: 0,
                });
                let _ = self.transport.send(address.into(), codec.encode(me, &over).ok()?);
                let _ = self.transport.flush();
                return Some(snapshot);
            }
            let has = transfer.progress();
            if has > had {
                had = has;
                until = now + timeout;
            }
        }
        None
    }

    /// Asks these replicas for their value timestamps, and for the digests of their values at `at`. Returns
    /// the replies that arrive within `wait`.
    ///
    /// A replica computes a digest only if `at` is its value timestamp, and serves nobody meanwhile.
    pub fn value_reports(
        &mut self,
        of: &[ReplicaId],
        at: Option<&Timestamp>,
        wait: Duration,
    ) -> BTreeMap<ReplicaId, ValueReport> {
        // A new round tells the replies from late ones, which belong to another timestamp.
        self.report_rounds = self.report_rounds.wrapping_add(1);
        let ClientSetup { front_end, codec, replicas, retry_after, .. } = self.session.setup();
        // An earlier client can have used the same port.
        let round = self.report_rounds.wrapping_add((front_end.0 >> 32) as u32);
        let mut reports = BTreeMap::new();
        let request = Packet::<S>::ValueRequest { round, at: at.cloned() };
        let Ok(request) = codec.encode(Sender::FrontEnd(front_end), &request) else {
            return reports;
        };
        let mut silent: BTreeMap<_, _> = of
            .iter()
            .filter_map(|replica| Some((*replica, (*replicas.get(replica.index())?)?)))
            .collect();
        let mut again = self.clock.now();
        let deadline = again + wait;
        let mut end = deadline;
        while self.clock.now() < end && !silent.is_empty() {
            let now = self.clock.now();
            // A distant replica may need a handshake before it can answer.
            let links = silent.values().filter_map(|address| self.transport.link(*address));
            end = deadline + links.map(|link| link.round_trip * 2).max().unwrap_or_default();
            if now >= again {
                for address in silent.values() {
                    let _ = self.transport.send((*address).into(), request.clone());
                }
                again = now + retry_after;
            }
            let wait = again.min(end).saturating_sub(now);
            let Ok(Some((_, bytes))) = self.transport.receive(wait) else { continue };
            match codec.decode::<S>(&bytes) {
                Ok((Sender::Replica(from), Packet::ValueReport(of_round, report))) => {
                    if of_round == round && silent.remove(&from).is_some() {
                        reports.insert(from, report);
                    }
                }
                _ => self.session.handle_message(self.clock.now(), &bytes),
            }
        }
        reports
    }
}
