//! The requests of an operator's tools, which bypass the session: backups, and digests of values.

use super::Connection;
use chinwag_node::{
    session::ClientSetup,
    storage::{BackupError, BackupHeader, BackupWriter},
    transport::{Clock, Transport},
    wire::{IncomingSnapshot, Packet, ValueReport},
};
use chinwag_proto::{ReplicaId, Sender, Timestamp};
use std::{collections::BTreeMap, io::Write, time::Duration};

impl<T: Transport, C: Clock> Connection<T, C> {
    /// Takes a backup of a replica, which keeps serving. The backup has everything that any client saw there
    /// before this call.
    ///
    /// `progress` gets the bytes so far and an estimate of all. Fails if no chunk arrives for `timeout`, or
    /// if this service cannot read the types of the replica.
    pub fn backup(
        &mut self,
        to: &mut BackupWriter<impl Write>,
        timeout: Duration,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<BackupHeader, BackupError> {
        let of = to.replica();
        let ClientSetup { client, codec, .. } = self.session.setup();
        let address = self.session.address_of(of).ok_or(BackupError::Silent(of))?;
        let ask = |transport: &mut T, request| {
            let bytes = codec.encode(Sender::FrontEnd(client), &Packet::BackupRequest(request));
            // After an error, the request counts as lost.
            let _ = transport.send(address.into(), bytes.expect("the request is short"));
            let _ = transport.flush();
        };
        self.report_rounds = self.report_rounds.wrapping_add(1);
        let mut transfer = IncomingSnapshot::new(client.0, self.report_rounds.into());
        let mut until = self.clock.now() + timeout;
        let result = loop {
            let now = self.clock.now();
            if now >= until {
                break Err(BackupError::Silent(of));
            }
            if let Some(request) = transfer.ask(now) {
                ask(&mut self.transport, request);
            }
            let wait = transfer.ask_at().min(until).saturating_sub(now);
            let Ok(Some((at, bytes))) = self.transport.receive(wait) else { continue };
            let now = self.clock.now();
            let chunk = match self.session.decode(at.socket, &bytes) {
                Some((from, Packet::BackupChunk(chunk))) if from == of => chunk,
                _ => {
                    self.session.handle_message_from(now, at.socket, &bytes);
                    continue;
                }
            };
            if !transfer.take(now, &chunk) {
                continue;
            }
            if chunk.bytes.is_empty() {
                break Err(BackupError::BrokenOff(of));
            }
            progress(transfer.progress(), chunk.total);
            if let Some(result) = to.push(&chunk.bytes).transpose() {
                break result;
            }
            until = self.clock.now() + timeout;
        };
        ask(&mut self.transport, transfer.end());
        result
    }

    /// Sends each replica a [`Packet::ValueRequest`] with its timestamp. Returns the replies that arrive
    /// within `wait`.
    pub fn value_reports(
        &mut self,
        requests: &[(ReplicaId, Option<Timestamp>)],
        wait: Duration,
    ) -> BTreeMap<ReplicaId, ValueReport> {
        // A new round tells the replies from late ones, which belong to another timestamp.
        self.report_rounds = self.report_rounds.wrapping_add(1);
        let ClientSetup { client, codec, retry_after, .. } = self.session.setup();
        // An earlier client can have used the same port.
        let round = self.report_rounds.wrapping_add((client.0 >> 32) as u32);
        let mut reports = BTreeMap::new();
        let addressed = requests.iter().filter_map(|(replica, at)| {
            let request = Packet::ValueRequest { round, at: at.clone() };
            let request = codec.encode(Sender::FrontEnd(client), &request).ok()?;
            Some((*replica, (self.session.address_of(*replica)?, request)))
        });
        let mut silent: BTreeMap<_, _> = addressed.collect();
        let mut again = self.clock.now();
        let deadline = again + wait;
        let mut end = deadline;
        while self.clock.now() < end && !silent.is_empty() {
            let now = self.clock.now();
            // A distant replica may need a handshake before it can answer.
            let links = silent.values().filter_map(|(address, _)| self.transport.link(*address));
            end = deadline + links.map(|link| link.round_trip * 2).max().unwrap_or_default();
            if now >= again {
                for (address, request) in silent.values() {
                    let _ = self.transport.send((*address).into(), request.clone());
                }
                again = now + retry_after;
            }
            let wait = again.min(end).saturating_sub(now);
            let Ok(Some((at, bytes))) = self.transport.receive(wait) else { continue };
            match self.session.decode(at.socket, &bytes) {
                Some((from, Packet::ValueReport(of_round, report))) => {
                    if of_round == round && silent.remove(&from).is_some() {
                        reports.insert(from, report);
                    }
                }
                _ => self.session.handle_message_from(self.clock.now(), at.socket, &bytes),
            }
        }
        reports
    }
}
