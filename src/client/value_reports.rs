//! How a client gets the digests of the values of replicas.

use super::Client;
use crate::{
    net::{Clock, Transport},
    protocol::{ReplicaId, Sender, Service, Timestamp},
    wire::{DATAGRAM_BYTES_MAX, Packet, ValueReport},
};
use std::{collections::BTreeMap, time::Duration};

impl<S: Service, T: Transport, C: Clock> Client<S, T, C> {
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
        self.core.forget_statuses();
        let codec = self.core.setup.codec;
        let round = self.core.status_round;
        let mut reports = BTreeMap::new();
        let request = Packet::<S>::ValueRequest { round, at: at.cloned() };
        let Ok(request) = codec.encode(self.core.me(), &request) else { return reports };
        let mut silent: BTreeMap<_, _> = of
            .iter()
            .filter_map(|replica| {
                Some((*replica, (*self.core.setup.replicas.get(replica.index())?)?))
            })
            .collect();
        let mut again = self.clock.now();
        let end = again + wait;
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        while self.clock.now() < end && !silent.is_empty() {
            let now = self.clock.now();
            if now >= again {
                for address in silent.values() {
                    let _ = self.transport.send(*address, &request);
                }
                again = now + self.core.setup.retry_after;
            }
            let wait = again.min(end).saturating_sub(now);
            let Ok(Some((length, _))) = self.transport.receive(&mut buffer, wait) else { continue };
            match codec.decode::<S>(&buffer[..length]) {
                Ok((Sender::Replica(from), Packet::ValueReport(of_round, report))) => {
                    if of_round == round && silent.remove(&from).is_some() {
                        reports.insert(from, report);
                    }
                }
                _ => self.core.handle_datagram(self.clock.now(), &buffer[..length]),
            }
        }
        reports
    }
}
