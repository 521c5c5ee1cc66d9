//! The datagrams that a session has to send, and its long messages in both directions.
//!
//! `wire/transfers.rs` has the mechanism of transfers.

use crate::{
    protocol::{ReplicaId, Sender},
    wire::{DATAGRAM_BYTES_MAX, Progress, Topic, Transfer, Transfers},
};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// A datagram to send. A datagram that cannot be sent counts as lost, because timers repeat it.
#[derive(Debug)]
pub struct Transmit {
    /// The address of a replica.
    pub to: SocketAddr,
    /// The content of the datagram.
    pub bytes: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Outbox {
    datagrams: VecDeque<Transmit>,
    transfers: Transfers,
}

impl Outbox {
    pub fn send(&mut self, to: SocketAddr, bytes: Vec<u8>) {
        self.datagrams.push_back(Transmit { to, bytes });
    }

    /// Sends the request with this number, in a transfer if it is too long for a datagram.
    pub fn send_request(
        &mut self,
        now: Duration,
        (replica, address): (ReplicaId, SocketAddr),
        number: u64,
        bytes: Vec<u8>,
    ) {
        if bytes.len() <= DATAGRAM_BYTES_MAX {
            self.send(address, bytes);
        } else {
            // Without room, the request counts as lost, and its timer repeats it.
            self.transfers.send(now, Sender::Replica(replica), Topic::Request(number), bytes);
        }
    }

    pub fn pop(&mut self) -> Option<Transmit> {
        self.datagrams.pop_front()
    }

    pub fn on_transfer(&mut self, now: Duration, sender: Sender, transfer: Transfer) -> Progress {
        self.transfers.take(now, sender, transfer)
    }

    /// Abandons the transfers that are not needed any more, and returns the due steps of the others.
    pub fn poll_transfers(
        &mut self,
        now: Duration,
        is_needed: &dyn Fn(Topic) -> bool,
    ) -> Vec<(Sender, Transfer)> {
        if self.transfers.is_idle() {
            return Vec::new();
        }
        self.transfers.retain(is_needed);
        self.transfers.poll(now)
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.transfers.wake_at()
    }
}
