//! Sends and receives the long messages of a replica. `wire/transfers.rs` has the mechanism.

use super::Host;
use crate::{
    host::{DropReason, HostError, Observer},
    protocol::{Message, Phase, Sender, Service, Timer},
    storage::Storage,
    wire::{
        DATAGRAM_BYTES_MAX, DecodeError, Direction, Packet, Progress, Topic, Transfer, Transfers,
        payload,
    },
};
use std::{net::SocketAddr, time::Duration};

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    pub(super) fn on_transfer(
        &mut self,
        now: Duration,
        (sender, from): (Sender, SocketAddr),
        transfer: Transfer,
    ) -> Result<(), HostError> {
        if let (Sender::FrontEnd(_), Transfer::Offer(offer)) = (sender, &transfer)
            && offer.total > self.config.codec.request_bytes_max() as u64
        {
            return self.drop(DropReason::TooLarge);
        }
        match self.transfers_with(sender).take(now, (sender, from), transfer) {
            Progress::Complete(bytes) => return self.on_long_message(now, (sender, from), &bytes),
            Progress::NoRoom => return self.drop(DropReason::TransfersFull),
            Progress::Advanced(Topic::Vote) if matches!(sender, Sender::Replica(_)) => {
                self.wait_for_leader(now);
            }
            Progress::Advanced(_) | Progress::None => {}
        }
        Ok(())
    }

    /// Sends an encoded message as a datagram, or begins its transfer.
    pub(super) fn emit(
        &mut self,
        now: Duration,
        (to, address): (Sender, SocketAddr),
        message: &Message<S>,
        bytes: Vec<u8>,
        datagrams: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        if bytes.len() <= DATAGRAM_BYTES_MAX {
            self.observer.left(message.kind(), bytes.len());
            datagrams.push((address, bytes));
        } else if !self.transfers_with(to).send(now, (to, address), topic(message), bytes) {
            self.record_drop(DropReason::TransfersFull);
        }
    }

    /// Releases the datagrams of all transfers. They need no sync, because each message was durable when it
    /// was offered.
    pub(super) fn release_transfers(
        &mut self,
        now: Duration,
        datagrams: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        if self.peer_transfers.is_idle() && self.client_transfers.is_idle() {
            return;
        }
        let mut all = self.peer_transfers.poll(now);
        all.append(&mut self.client_transfers.poll(now));
        for (to, transfer) in all {
            let (direction, address) = match to {
                Sender::Replica(peer) => (Direction::BetweenReplicas, self.peers[peer.index()]),
                Sender::FrontEnd(client) => {
                    (Direction::ToClient, self.front_ends.place(client).map(|(at, _)| at))
                }
            };
            let packet = Packet::<S>::Transfer(direction, transfer);
            if let (Some(to), Ok(bytes)) = (address, self.config.codec.encode(self.me(), &packet)) {
                self.observer.left(payload::name(&packet), bytes.len());
                datagrams.push((to, bytes));
            }
        }
    }

    fn on_long_message(
        &mut self,
        now: Duration,
        (sender, from): (Sender, SocketAddr),
        bytes: &[u8],
    ) -> Result<(), HostError> {
        // The seal has checked only the pieces. Without this check, a client could send gossip inside them.
        if self.config.codec.sender_of(bytes) != Ok(sender) {
            return self.drop(DropReason::Undecodable(DecodeError::Sender));
        }
        let before = self.state.replica.replica_ts().clone();
        self.on_decoded(now, from, bytes, self.config.codec.decode_long(bytes))?;
        let replica_ts = self.state.replica.replica_ts().clone();
        if let (Sender::Replica(peer), true) = (sender, replica_ts != before) {
            // The peer has held back further gossip, and must not send these records again.
            self.packets.push((peer, Packet::Message(Message::Pull { replica_ts })));
        }
        Ok(())
    }

    /// Restarts the timeout for the leader. Otherwise, on a slow network, replicas would replace each leader
    /// before its proposal has arrived.
    fn wait_for_leader(&mut self, now: Duration) {
        let until = now + self.duration(Timer::Order);
        if matches!(self.state.sequencer.phase, Phase::Follower) {
            self.timers.entry(Timer::Order).and_modify(|at| *at = until);
        }
    }

    fn transfers_with(&mut self, other: Sender) -> &mut Transfers {
        match other {
            Sender::Replica(_) => &mut self.peer_transfers,
            Sender::FrontEnd(_) => &mut self.client_transfers,
        }
    }
}

fn topic<S: Service>(message: &Message<S>) -> Topic {
    match message {
        Message::Gossip(_) => Topic::Gossip,
        Message::Sequencing(_) => Topic::Vote,
        Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => {
            Topic::Request(id.serial.number)
        }
        Message::Update(_)
        | Message::Query { .. }
        | Message::Refused { .. }
        | Message::Pull { .. }
        | Message::Tell { .. } => Topic::Other,
    }
}
