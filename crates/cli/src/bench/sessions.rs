//! The sessions of the load generator. Each client runs a [`FrontEnd`], the client side of the protocol.
//! `load.rs` decides when the clients send.

use chinwag_node::{
    protocol::{Effects, Event, FrontEndState, Input, Message, Request},
    wire::{Codec, Packet},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, FrontEnd, Routing},
};
use std::{collections::HashMap, net::SocketAddr};

/// The step between the identifiers of short-lived sessions, which spreads them out like random ones.
const ID_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The clients of a benchmark. Each one uses a single replica, assigned round-robin.
pub struct Sessions {
    /// Whether each request begins a new session.
    pub is_short_lived: bool,
    /// Whether a client fetches the replica's timestamp before each update, as an idle client of the store
    /// does.
    pub catches_up: bool,
    /// The client that waits for each status request, by the request's round number.
    rounds: HashMap<u32, usize>,
    last_round: u32,
    codec: Codec,
    addresses: Vec<SocketAddr>,
    last_id: u64,
    /// The index in `clients` of each current session.
    indices: HashMap<ClientId, usize>,
    /// See [`Self::take_replacement`].
    replacement: Option<(usize, Vec<u8>)>,
    clients: Vec<(FrontEnd, FrontEndState, Request)>,
}

impl Sessions {
    /// Creates one client for each request, which it sends repeatedly. Client identifiers count from `first`.
    pub fn new(codec: Codec, addresses: Vec<SocketAddr>, work: Vec<Request>, first: u64) -> Self {
        let client = |(i, work): (u64, Request)| {
            let id = ClientId(first.wrapping_add(i));
            let front_end = FrontEnd::new(id, 0, codec.membership, Routing::Any);
            let state = front_end.start(codec.membership.zero());
            (front_end, state, work)
        };
        let clients: Vec<_> = (0..).zip(work).map(client).collect();
        let indices = clients.iter().map(|(front_end, ..)| front_end.id).zip(0..).collect();

        Self {
            is_short_lived: false,
            catches_up: false,
            rounds: HashMap::new(),
            last_round: 0,
            codec,
            addresses,
            last_id: first,
            indices,
            replacement: None,
            clients,
        }
    }

    /// Returns the next request of a client.
    fn begin(&mut self, client: usize) -> Packet {
        let (front_end, state, work) = &mut self.clients[client];
        let mut fx = Effects::default();
        front_end.handle(state, Input::Request(work.clone()), &mut fx);
        Packet::Message(fx.sends.pop().expect("no earlier request is under way").1)
    }

    fn encode(&self, client: usize, packet: &Packet) -> Vec<u8> {
        let sender = Sender::FrontEnd(self.clients[client].0.id);
        self.codec.encode(sender, packet).expect("the first request was admitted")
    }

    /// Returns the next message of a client, and where it goes.
    pub fn request(&mut self, client: usize) -> (SocketAddr, Vec<u8>) {
        let (front_end, state, work) = &mut self.clients[client];
        if self.is_short_lived {
            self.indices.remove(&front_end.id);
            self.last_id = self.last_id.wrapping_add(ID_STEP);
            front_end.id = ClientId(self.last_id);
            state.next = 0;
            self.indices.insert(front_end.id, client);
        }

        let packet = if self.catches_up && matches!(work, Request::Update(_)) {
            self.last_round = self.last_round.wrapping_add(1);
            self.rounds.insert(self.last_round, client);
            Packet::StatusRequest { round: self.last_round, hurries_gossip: false }
        } else {
            self.begin(client)
        };
        let to = self.addresses[client % self.addresses.len()];
        (to, self.encode(client, &packet))
    }

    /// Handles a message from a replica. Returns the client whose request it completes, if any.
    pub fn on_reply(&mut self, bytes: &[u8]) -> Option<usize> {
        let (sender, packet) = self.codec.decode(bytes).ok()?;
        if let Packet::Status(round, status) = &packet {
            let client = self.rounds.remove(round)?;
            self.clients[client].1.ts.merge(&status.value_ts);
            let update = self.begin(client);
            self.replacement = Some((client, self.encode(client, &update)));
        }

        let Packet::Message(message) = packet else { return None };
        let (Message::UpdateReply { id, .. }
        | Message::QueryReply { id, .. }
        | Message::Refused { id, reason: Refusal::OutsideWindow { .. } }) = message
        else {
            // Any other refusal is treated like a lost reply, so the request is retried.
            return None;
        };

        let is_refused = matches!(message, Message::Refused { .. });
        let client = *self.indices.get(&id.client)?;
        let (front_end, state, _) = &mut self.clients[client];
        let mut fx = Effects::default();
        front_end.handle(state, Input::Message(sender, message), &mut fx);
        if is_refused {
            let renewed = front_end.renew(state, id.serial.number)?;
            self.replacement = Some((client, self.encode(client, &Packet::Message(renewed))));
        }

        let done = fx.events.iter().any(|event| match event {
            Event::Acknowledged { id: done, .. } | Event::Answered { id: done, .. } => *done == id,
            Event::Told { .. }
            | Event::StateLost { .. }
            | Event::Panicked(_)
            | Event::QueryRefused { .. } => false,
        });
        done.then_some(client)
    }

    /// Returns a client and the message that replaces its outstanding one, if the last reply called for that.
    /// The message is the update that follows a status request, or a refused update with a new identifier.
    pub fn take_replacement(&mut self) -> Option<(usize, Vec<u8>)> {
        self.replacement.take()
    }
}
