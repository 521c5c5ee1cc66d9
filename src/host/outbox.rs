//! Holds all output until the journal is durable, and then encodes it. Long messages leave and arrive in
//! transfers, whose mechanism is in `wire/transfers.rs`.
//!
//! Any part may queue output at any time. The methods `release_*` and `take_datagrams` are only for
//! [`Host::commit`](super::Host::commit), after it has written the journal.

use super::{DropReason, HostConfig, Observer};
use crate::{
    protocol::{
        ClientId, ClusterSecret, Destination, Message, ReplicaId, RequestId, Sender, Service,
        Timestamp,
    },
    storage::digests::Digests,
    wire::{
        Codec, DATAGRAM_BYTES_MAX, DecodeError, Direction, InstanceId, Packet, Progress, Topic,
        Transfer, Transfers, payload,
    },
};
use std::{mem, net::SocketAddr, time::Duration};

/// The output of a host, from the step that causes it until the end of the next commit.
#[derive(Debug)]
pub(super) struct Outbox<S: Service> {
    me: ReplicaId,
    codec: Codec,
    /// The encodings before each replacement, to inform replicas that still use them.
    earlier_codecs: Vec<Codec>,
    /// Whether gossip carries the digests of records.
    sends_digests: bool,
    /// The messages of the protocol.
    messages: Vec<(Destination, Message<S>)>,
    /// The packets of the runtime for peers.
    packets: Vec<(ReplicaId, Packet<S>)>,
    /// Encoded packets for a certain address, each with the name of its kind.
    addressed: Vec<(SocketAddr, &'static str, Vec<u8>)>,
    peer_transfers: Transfers,
    client_transfers: Transfers,
    /// The datagrams that the current commit has released. Empty between commits.
    released: Vec<(SocketAddr, Vec<u8>)>,
}

/// Where a receiver is, and what the encoding must know about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route<'a> {
    /// `held` are the records that the peer has, according to its latest message.
    Peer { id: ReplicaId, address: SocketAddr, held: &'a Timestamp },
    /// `version` is the version of the service that the client uses.
    Client { id: ClientId, address: SocketAddr, version: u32 },
}

impl Route<'_> {
    pub fn address(self) -> SocketAddr {
        let (Self::Peer { address, .. } | Self::Client { address, .. }) = self;
        address
    }

    fn receiver(self) -> Sender {
        match self {
            Self::Peer { id, .. } => Sender::Replica(id),
            Self::Client { id, .. } => Sender::FrontEnd(id),
        }
    }
}

impl<S: Service> Outbox<S> {
    /// Creates an empty outbox. Its datagrams name this process and its data directory, if `directories` has
    /// a number for this replica.
    pub fn new(config: &HostConfig, directories: &[u32]) -> Self {
        let me = config.node.id;
        let instance = match directories.get(me.index()) {
            None | Some(0) => InstanceId::default(),
            Some(&directory) => InstanceId { directory, process: config.process_id },
        };
        Self {
            me,
            codec: Codec { instance, ..config.codec.of_service::<S>() },
            earlier_codecs: config
                .earlier_codecs
                .iter()
                .map(|codec| Codec { instance, ..*codec })
                .collect(),
            sends_digests: !config.grace.is_zero(),
            messages: Vec::new(),
            packets: Vec::new(),
            addressed: Vec::new(),
            peer_transfers: Transfers::default(),
            client_transfers: Transfers::default(),
            released: Vec::new(),
        }
    }

    pub fn codec(&self) -> &Codec {
        &self.codec
    }

    /// Adds the secret and the timeline of the cluster to further replies. Both must be durable.
    pub fn set_issuer(&mut self, secret: Option<ClusterSecret>, timeline: u64) {
        self.codec.secret = secret;
        self.codec.timeline = timeline;
    }

    // ---- queueing ----

    /// Returns the queued messages of the protocol.
    pub fn messages(&self) -> &[(Destination, Message<S>)] {
        &self.messages
    }

    pub fn messages_mut(&mut self) -> &mut Vec<(Destination, Message<S>)> {
        &mut self.messages
    }

    /// Queues a packet for the configured address of a peer.
    pub fn queue_packet(&mut self, peer: ReplicaId, packet: Packet<S>) {
        self.packets.push((peer, packet));
    }

    /// Queues a packet for a certain address.
    pub fn queue_datagram(&mut self, to: SocketAddr, packet: &Packet<S>) {
        self.queue_encoded(self.codec, to, packet);
    }

    /// Handles a datagram with another cluster identifier. If its sender is a replaced member of this
    /// cluster, notifies the sender of the replacement.
    pub fn notify_if_replaced(&mut self, from: SocketAddr, bytes: &[u8]) {
        let is_of_replaced = |codec: &&Codec| {
            // Only a replica of that earlier group is a valid sender in its encoding.
            let Ok((Sender::Replica(sender), _)) = codec.decode::<S>(bytes) else { return false };
            !self.codec.membership.is_member(sender) && self.me.0 < codec.membership.replicas
        };
        if let Some(codec) = self.earlier_codecs.iter().find(is_of_replaced) {
            self.queue_encoded(*codec, from, &Packet::Replaced);
        }
    }

    /// Returns whether any queued output may reach a peer, so that the journal must be synced first.
    pub fn addresses_peers(&self) -> bool {
        let is_for_peer = |(to, _): &(Destination, _)| matches!(to, Destination::Replica(_));
        self.messages.iter().any(is_for_peer)
            || !self.packets.is_empty()
            || !self.addressed.is_empty()
    }

    fn queue_encoded(&mut self, codec: Codec, to: SocketAddr, packet: &Packet<S>) {
        if let Ok(bytes) = codec.encode(Sender::Replica(self.me), packet) {
            self.addressed.push((to, payload::name(packet), bytes));
        }
    }

    // ---- releasing ----

    /// Makes room for this number of released datagrams.
    pub fn reserve(&mut self, datagrams: usize) {
        self.released.reserve(datagrams);
    }

    /// Releases a message of the protocol, as one or more datagrams or as a transfer.
    pub fn release_message(
        &mut self,
        now: Duration,
        route: Route<'_>,
        message: &Message<S>,
        digests: &Digests,
        observer: &mut impl Observer<S>,
    ) {
        let me = Sender::Replica(self.me);
        let (to, encoded) = match (route, message) {
            (Route::Peer { id, held, .. }, Message::Gossip(gossip)) => {
                let digests = |fragment: &_| {
                    if self.sends_digests { digests.of_gossip(fragment) } else { Vec::new() }
                };
                (Destination::Replica(id), self.codec.gossip(me, gossip, Some(held), digests))
            }
            (Route::Peer { id, .. }, _) => {
                (Destination::Replica(id), self.codec.datagrams(me, message))
            }
            (Route::Client { id, version, .. }, _) => (
                Destination::FrontEnd(id),
                self.codec.for_service_version(version).datagrams(me, message),
            ),
        };
        let Ok(encoded) = encoded else { return observer.dropped(DropReason::Unencodable) };
        observer.sent(to, message, encoded.len());
        for bytes in encoded {
            self.release_bytes(now, route, (message.kind(), topic(message)), bytes, observer);
        }
    }

    /// Releases the packets for all peers that have a route.
    pub fn release_packets<'a>(
        &mut self,
        now: Duration,
        route: impl Fn(ReplicaId) -> Option<Route<'a>>,
        observer: &mut impl Observer<S>,
    ) {
        for (peer, packet) in mem::take(&mut self.packets) {
            let Some(route) = route(peer) else { continue };
            if let Packet::Message(message) = &packet {
                let Ok(bytes) = self.codec.encode_long(Sender::Replica(self.me), &packet) else {
                    continue;
                };
                self.release_bytes(now, route, (message.kind(), topic(message)), bytes, observer);
            } else {
                self.release_datagram(route.address(), &packet, observer);
            }
        }
    }

    /// Releases the reply to a poll. Returns whether it needs a transfer.
    pub fn release_poll_reply(
        &mut self,
        now: Duration,
        address: SocketAddr,
        id: RequestId,
        result: Vec<u8>,
        observer: &mut impl Observer<S>,
    ) -> bool {
        let packet = Packet::<S>::PollReply { id, result };
        let Ok(bytes) = self.codec.encode_long(Sender::Replica(self.me), &packet) else {
            return false;
        };
        let is_long = bytes.len() > DATAGRAM_BYTES_MAX;
        let route = Route::Client { id: id.front_end, address, version: S::version() };
        self.release_bytes(
            now,
            route,
            (payload::name(&packet), Topic::Poll(id.serial.number)),
            bytes,
            observer,
        );
        is_long
    }

    /// Releases a packet that fits into one datagram.
    pub fn release_datagram(
        &mut self,
        to: SocketAddr,
        packet: &Packet<S>,
        observer: &mut impl Observer<S>,
    ) {
        if let Ok(bytes) = self.codec.encode(Sender::Replica(self.me), packet) {
            observer.datagram_sent(payload::name(packet), bytes.len());
            self.released.push((to, bytes));
        }
    }

    /// Ends a commit, and returns all of its datagrams.
    pub fn take_datagrams(
        &mut self,
        observer: &mut impl Observer<S>,
    ) -> Vec<(SocketAddr, Vec<u8>)> {
        for (to, kind, bytes) in self.addressed.drain(..) {
            observer.datagram_sent(kind, bytes.len());
            self.released.push((to, bytes));
        }
        mem::take(&mut self.released)
    }

    /// Releases encoded bytes as a datagram, or begins their transfer.
    fn release_bytes(
        &mut self,
        now: Duration,
        route: Route<'_>,
        (kind, topic): (&'static str, Topic),
        bytes: Vec<u8>,
        observer: &mut impl Observer<S>,
    ) {
        let to = route.receiver();
        if bytes.len() <= DATAGRAM_BYTES_MAX {
            observer.datagram_sent(kind, bytes.len());
            self.released.push((route.address(), bytes));
        } else if !self.transfers_with(to).send(now, (to, route.address()), topic, bytes) {
            observer.dropped(DropReason::TransfersFull);
        }
    }

    // ---- transfers ----

    /// Handles a datagram of a transfer. Errors: the reason to drop the datagram or the complete message.
    pub fn on_transfer(
        &mut self,
        now: Duration,
        sender: Sender,
        from: SocketAddr,
        transfer: Transfer,
    ) -> Result<Progress, DropReason> {
        if let (Sender::FrontEnd(_), Transfer::Offer(offer)) = (sender, &transfer)
            && offer.total > self.codec.request_bytes_max() as u64
        {
            return Err(DropReason::TooLarge);
        }
        match self.transfers_with(sender).take(now, (sender, from), transfer) {
            // The seal has checked only the chunks. Without this check, a client could send gossip inside
            // them.
            Progress::Complete(bytes) if self.codec.sender_of(&bytes) != Ok(sender) => {
                Err(DropReason::Undecodable(DecodeError::Sender))
            }
            progress => Ok(progress),
        }
    }

    /// Repeats the offer of an unfinished transfer of gossip to this peer. Returns whether there is one.
    pub fn repeat_gossip_offer(&mut self, peer: ReplicaId) -> bool {
        self.peer_transfers.offer_again(Sender::Replica(peer), Topic::Gossip)
    }

    /// Releases the datagrams of all transfers. They need no sync, because each message was durable when it
    /// was offered.
    pub fn release_transfers(
        &mut self,
        now: Duration,
        address: impl Fn(Sender) -> Option<SocketAddr>,
        observer: &mut impl Observer<S>,
    ) {
        if self.peer_transfers.is_idle() && self.client_transfers.is_idle() {
            return;
        }
        let mut all = self.peer_transfers.poll(now);
        all.append(&mut self.client_transfers.poll(now));
        for (to, transfer) in all {
            let direction = match to {
                Sender::Replica(_) => Direction::BetweenReplicas,
                Sender::FrontEnd(_) => Direction::ToClient,
            };
            if let Some(address) = address(to) {
                self.release_datagram(address, &Packet::Transfer(direction, transfer), observer);
            }
        }
    }

    /// Returns when a transfer must request chunks again.
    pub fn deadline(&self) -> Option<Duration> {
        self.peer_transfers.wake_at().into_iter().chain(self.client_transfers.wake_at()).min()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::fixtures::{MEMBERS, PEER, Parts, address, config, update},
        protocol::Refusal,
        services::Counter,
    };

    #[test]
    fn only_replies_to_clients_need_no_sync() {
        let needs_sync = |queue: fn(&mut Outbox<Counter>)| {
            let mut outbox = Parts::new(&config()).outbox;
            queue(&mut outbox);
            outbox.addresses_peers()
        };

        assert!(!needs_sync(|outbox| {
            let id = update(1, 0).id;
            let refused = Message::Refused { id, reason: Refusal::DiskFull };
            outbox.messages_mut().push((Destination::FrontEnd(id.front_end), refused));
        }));
        assert!(needs_sync(|outbox| {
            outbox
                .messages_mut()
                .push((Destination::Replica(PEER), Message::Pull { replica_ts: MEMBERS.zero() }));
        }));
        assert!(needs_sync(|outbox| outbox.queue_packet(PEER, Packet::Replaced)));
        assert!(needs_sync(|outbox| outbox.queue_datagram(address(1), &Packet::Replaced)));
    }
}
