//! The requests of an operator's tools, which bypass the session: backups, and digests of values.

use super::Connection;
use chinwag_node::{
    client::ClientSetup,
    storage::{BackupError, BackupHeader, BackupWriter},
    transport::{Clock, Transport},
    wire::{IncomingSnapshot, Packet, ValueReport},
};
use chinwag_proto::{
    Sender,
    causal::{ReplicaId, Timestamp},
};
use std::{collections::BTreeMap, io::Write, time::Duration};

impl<T: Transport, C: Clock> Connection<T, C> {
    /// Takes a backup of a replica, which keeps serving. The backup has everything that any client saw there
    /// before this call.
    ///
    /// `progress` is called with the number of bytes received and the estimated total.
    ///
    /// Errors: no chunk arrives for `timeout`, the replica aborts the transfer, or this service cannot read
    /// the replica's types.
    pub fn backup(
        &mut self,
        to: &mut BackupWriter<impl Write>,
        timeout: Duration,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<BackupHeader, BackupError> {
        let replica = to.replica();
        let ClientSetup { client, codec, .. } = self.session.setup();
        let address = self.session.address_of(replica).ok_or(BackupError::TimedOut(replica))?;
        let send = |transport: &mut T, request| {
            let bytes = codec.encode(Sender::FrontEnd(client), &Packet::BackupRequest(request));
            // A request that cannot be sent is treated like one that the network has lost.
            let _ = transport.send(address.into(), bytes.expect("the request is short"));
            let _ = transport.flush();
        };

        self.report_rounds = self.report_rounds.wrapping_add(1);
        let mut transfer = IncomingSnapshot::new(client.0, self.report_rounds.into());
        let mut deadline = self.clock.now() + timeout;
        let result = loop {
            let now = self.clock.now();
            if now >= deadline {
                break Err(BackupError::TimedOut(replica));
            }
            if let Some(request) = transfer.next_request(now) {
                send(&mut self.transport, request);
            }

            let wait = transfer.next_request_at().min(deadline).saturating_sub(now);
            let Ok(Some((at, bytes))) = self.transport.receive(wait) else { continue };
            let now = self.clock.now();
            let chunk = match self.session.decode(at, &bytes) {
                Some((from, Packet::BackupChunk(chunk))) if from == replica => chunk,
                _ => {
                    self.session.handle_message(now, Some(at), &bytes);
                    continue;
                }
            };

            if !transfer.accept_chunk(now, &chunk) {
                continue;
            }
            if chunk.bytes.is_empty() {
                break Err(BackupError::Aborted(replica));
            }

            progress(transfer.progress(), chunk.total);
            if let Some(result) = to.push(&chunk.bytes).transpose() {
                break result;
            }
            deadline = self.clock.now() + timeout;
        };

        send(&mut self.transport, transfer.release_request());
        result
    }

    /// Sends each replica a [`Packet::ValueRequest`] with the timestamp that `requests` gives for that
    /// replica. Returns the replies that arrive within `wait`.
    pub fn value_reports(
        &mut self,
        requests: &[(ReplicaId, Option<Timestamp>)],
        wait: Duration,
    ) -> BTreeMap<ReplicaId, ValueReport> {
        // The round number distinguishes the replies from late ones, which answer for another timestamp.
        self.report_rounds = self.report_rounds.wrapping_add(1);
        let ClientSetup { client, codec, retry_after, .. } = self.session.setup();
        // Mix in the client identifier, because an earlier client may have used the same port.
        let round = self.report_rounds.wrapping_add((client.0 >> 32) as u32);

        let mut reports = BTreeMap::new();
        let addressed = requests.iter().filter_map(|(replica, at)| {
            let request = Packet::ValueRequest { round, at: at.clone() };
            let request = codec.encode(Sender::FrontEnd(client), &request).ok()?;
            Some((*replica, (self.session.address_of(*replica)?, request)))
        });
        let mut unanswered: BTreeMap<_, _> = addressed.collect();

        let mut retry_at = self.clock.now();
        let deadline = retry_at + wait;
        let mut end = deadline;
        let mut pause = retry_after;
        while self.clock.now() < end && !unanswered.is_empty() {
            let now = self.clock.now();
            // A distant replica may need a handshake before it can answer.
            let links =
                unanswered.values().filter_map(|(address, _)| self.transport.link(*address));
            end = deadline + links.map(|link| link.round_trip * 2).max().unwrap_or_default();

            if now >= retry_at {
                for (address, request) in unanswered.values() {
                    let _ = self.transport.send((*address).into(), request.clone());
                }
                // The pauses double, because the earlier requests may only be waiting at a busy replica.
                retry_at = now + pause;
                pause *= 2;
            }

            let wait = retry_at.min(end).saturating_sub(now);
            let Ok(Some((at, bytes))) = self.transport.receive(wait) else { continue };
            match self.session.decode(at, &bytes) {
                Some((from, Packet::ValueReport(reply_round, report))) => {
                    if reply_round == round && unanswered.remove(&from).is_some() {
                        reports.insert(from, report);
                    }
                }
                _ => self.session.handle_message(self.clock.now(), Some(at), &bytes),
            }
        }
        reports
    }
}
