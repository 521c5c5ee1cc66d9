//! Holds all output until the journal is durable, and then encodes it.
//!
//! Any part of the host may *queue* output at any time. To *release* output is to hand it over for sending.
//! Only `commit.rs` and its callees may use `release_*` and `take_released`, after the journal has been
//! synced.

use crate::{
    protocol::{DurableState, ErasedService, Gossip, Message},
    replica::{DropReason, HostConfig, Observer},
    transport::Address,
    wire::{Codec, EncodeError, Flow, InstanceId, Packet, payload},
};
use chinwag_proto::{
    Destination, Sender,
    causal::{ReplicaId, Timestamp},
    membership::{ClusterSecret, Digests, Membership, Timeline},
};
use std::{collections::BTreeMap, mem, net::SocketAddr};

/// The output of a host, from the step that causes it until the end of the next commit.
#[derive(Debug)]
pub(crate) struct Outbox {
    me: ReplicaId,
    codec: Codec,
    /// The version of the service that each peer has named in its last heartbeat or reply to one.
    peer_versions: BTreeMap<ReplicaId, u32>,
    /// Whether gossip carries the digests of records.
    sends_digests: bool,
    /// The messages of the protocol.
    messages: Vec<(Destination, Message)>,
    /// Packets for peers that are not part of the protocol, such as heartbeats.
    packets: Vec<(ReplicaId, Packet)>,
    /// Encoded packets for an explicit address, each with the name of its kind.
    addressed: Vec<(Address, &'static str, Vec<u8>)>,
    /// The messages that the current commit has released. Empty between commits.
    released: Vec<(Address, Vec<u8>)>,
}

impl Outbox {
    /// Creates an empty outbox. `directory` is the number that identifies the replica's data directory.
    /// Unless it is zero, each message carries it with the process id, so that peers can detect a second
    /// process.
    pub fn new(config: &HostConfig, directory: u32) -> Self {
        let me = config.node.id;
        let instance = if directory == 0 {
            InstanceId::default()
        } else {
            InstanceId { directory, process: config.process_id }
        };

        Self {
            me,
            codec: Codec { instance, ..config.codec.with_types() },
            peer_versions: BTreeMap::new(),
            sends_digests: !config.grace.is_zero(),
            messages: Vec::new(),
            packets: Vec::new(),
            addressed: Vec::new(),
            released: Vec::new(),
        }
    }

    pub fn codec(&self) -> &Codec {
        &self.codec
    }

    /// Sets the *issuer* of the timestamps in future replies: the cluster secret that signs them, and the
    /// timeline (the cluster's history since its last restore) to which they belong. Both must be durable.
    pub fn set_issuer(&mut self, secret: Option<ClusterSecret>, timeline: Timeline) {
        self.codec.secret = secret;
        self.codec.timeline = timeline;
    }

    /// Makes the headers of future messages reflect the replica's current cluster configuration.
    pub fn set_configuration(&mut self, membership: Membership, replica: &DurableState) {
        self.codec.membership = membership;
        self.codec.member_epoch = replica.member_epoch();
        self.codec.period = replica.period_of(self.me);
        self.codec.has_original_members =
            replica.configuration().is_none_or(|configuration| configuration.changes == 0);
    }

    /// Notes the version of the service that a peer runs, for the operations that it gets from now on.
    pub fn set_peer_version(&mut self, peer: ReplicaId, version: u32) {
        self.peer_versions.insert(peer, version);
    }

    // ---- queueing ----

    /// Returns whether no output of any kind is queued.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.packets.is_empty() && self.addressed.is_empty()
    }

    /// Returns the queued messages of the protocol.
    pub fn messages(&self) -> &[(Destination, Message)] {
        &self.messages
    }

    pub fn messages_mut(&mut self) -> &mut Vec<(Destination, Message)> {
        &mut self.messages
    }

    /// Queues a packet for a peer.
    pub fn queue_packet(&mut self, peer: ReplicaId, packet: Packet) {
        self.packets.push((peer, packet));
    }

    /// Queues a packet for an explicit address.
    pub fn queue_addressed(&mut self, to: Address, packet: &Packet) {
        if let Ok(bytes) = self.codec.encode(Sender::Replica(self.me), packet) {
            self.queue_bytes(to, payload::name(packet), bytes);
        }
    }

    /// Queues an encoded message of this kind for an explicit address.
    pub fn queue_bytes(&mut self, to: Address, kind: &'static str, bytes: Vec<u8>) {
        self.addressed.push((to, kind, bytes));
    }

    // ---- releasing ----

    /// Returns the queued packets for peers.
    pub fn take_packets(&mut self) -> Vec<(ReplicaId, Packet)> {
        mem::take(&mut self.packets)
    }

    /// Releases a fragment of gossip, and returns its size in bytes.
    pub fn release_gossip(
        &mut self,
        peer: ReplicaId,
        to: SocketAddr,
        fragment: Gossip,
        flow: Flow,
        digests: &Digests<'_, ErasedService>,
        observer: &mut dyn Observer,
    ) -> usize {
        let digests = if self.sends_digests { digests.for_gossip(&fragment) } else { Vec::new() };
        let packet = Packet::Message(Message::Gossip(fragment));
        let codec = self.codec_for(peer, &packet);
        let encoded = codec.encode_for_peer(self.me, peer, &packet, || flow, digests);
        self.release(to.into(), payload::name(&packet), encoded, observer)
    }

    /// Releases a packet other than gossip for a peer.
    pub fn release_to_peer(
        &mut self,
        peer: ReplicaId,
        to: SocketAddr,
        packet: &Packet,
        flow: impl FnOnce() -> Flow,
        observer: &mut dyn Observer,
    ) {
        let codec = self.codec_for(peer, packet);
        let encoded = codec.encode_for_peer(self.me, peer, packet, flow, Vec::new());
        self.release(to.into(), payload::name(packet), encoded, observer);
    }

    /// Releases a reply of the protocol for a client with this version of the service.
    pub fn release_reply(
        &mut self,
        to: Address,
        version: u32,
        reply: &Message,
        value_ts: Option<&Timestamp>,
        observer: &mut dyn Observer,
    ) {
        let codec = self.codec.for_service_version(version);
        let sender = Sender::Replica(self.me);
        let encoded = match value_ts {
            Some(value_ts) => codec.encode_with_value_ts(sender, reply, value_ts),
            None => codec.encode_message(sender, reply),
        };
        self.release(to, reply.kind(), encoded, observer);
    }

    /// Releases a packet for a client that is not a reply of the protocol, such as a status.
    pub fn release_to_client(&mut self, to: Address, packet: &Packet, observer: &mut dyn Observer) {
        let encoded = self.codec.encode(Sender::Replica(self.me), packet);
        self.release(to, payload::name(packet), encoded, observer);
    }

    /// Ends a commit, and returns all of its messages.
    pub fn take_released(&mut self, observer: &mut dyn Observer) -> Vec<(Address, Vec<u8>)> {
        for (to, kind, bytes) in mem::take(&mut self.addressed) {
            self.release(to, kind, Ok(bytes), observer);
        }
        mem::take(&mut self.released)
    }

    /// Returns the codec that writes a packet for a peer. Only messages of the protocol carry operations. All
    /// other packets name our own version, so that the peer learns it.
    fn codec_for(&self, peer: ReplicaId, packet: &Packet) -> Codec {
        match (packet, self.peer_versions.get(&peer)) {
            (Packet::Message(_), Some(version)) => self.codec.for_service_version(*version),
            _ => self.codec,
        }
    }

    /// Returns the size of the released message, in bytes.
    fn release(
        &mut self,
        to: Address,
        kind: &'static str,
        encoded: Result<Vec<u8>, EncodeError>,
        observer: &mut dyn Observer,
    ) -> usize {
        let Ok(bytes) = encoded else {
            observer.dropped(DropReason::Unencodable);
            return 0;
        };

        let size = bytes.len();
        observer.packet_sent(kind, size);
        self.released.push((to, bytes));
        size
    }
}
