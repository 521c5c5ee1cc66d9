//! Messages in flight between the nodes of a scenario.

use super::{
    Kind, MessageSelector, Selector, StopReason, SystemUnderTest,
    cluster::{Cluster, Packet},
    show,
};
use chinwag_catalogue::{
    application::Application,
    node::{NodeState, Outgoing},
};
use chinwag_proto::{Destination, Input, Message};

impl<F: SystemUnderTest> Cluster<F> {
    /// Turns a sent message into a packet in flight.
    pub fn packet(&mut self, from: usize, (to, message): Outgoing) -> Packet {
        let replicas = self.replicas();
        let may = match to {
            Destination::Replica(id) => id.index()..id.index() + 1,
            Destination::FrontEnd(id) => {
                let client = replicas + id.0 as usize;
                client..client + 1
            }
            Destination::AnyReplica | Destination::AnyMember => 0..replicas,
        };
        let contact = match &self.locals[from] {
            NodeState::Client(client) => client.state.contact.index(),
            NodeState::Replica(_) => 0,
        };
        self.sent += 1;
        let to = may.start + contact % may.len();
        Packet { id: self.sent, from, to, possible_receivers: may, message }
    }

    /// Returns the index of the selected message among those in flight.
    pub fn find(&self, pick: &MessageSelector) -> Result<Option<usize>, StopReason> {
        let from = self.node(&pick.from)?;
        let to = self.node(&pick.to)?;
        let mut fit = self.matching(pick.kind, from, to);
        Ok(match pick.which {
            Selector::Oldest => fit.next(),
            Selector::Newest => fit.next_back(),
            Selector::After(others) => fit.nth(others),
        })
    }

    /// Returns the indices of the matching messages, oldest first.
    pub fn matching(
        &self,
        kind: Kind,
        from: usize,
        to: usize,
    ) -> impl DoubleEndedIterator<Item = usize> {
        let all = self.in_flight.iter().enumerate();
        let fits = move |p: &Packet| {
            p.from == from && p.possible_receivers.contains(&to) && kind_of(&p.message) == kind
        };
        all.filter(move |(_, packet)| fits(packet)).map(|(place, _)| place)
    }

    /// Removes a packet from the network. Returns whether it was in flight.
    pub fn take(&mut self, packet: &Packet) -> bool {
        let place = self.in_flight.iter().position(|other| other == packet);
        place.map(|place| self.in_flight.remove(place)).is_some()
    }

    /// Returns the printed name of the receivers.
    pub fn receiver_name(&self, packet: &Packet) -> String {
        if packet.possible_receivers.len() > 1 { "any".into() } else { self.node_name(packet.to) }
    }

    /// Delivers a message. Returns its effect as text and as messages.
    pub fn arrive(
        &mut self,
        packet: &Packet,
        out: &mut Vec<String>,
    ) -> Result<Vec<Packet>, StopReason> {
        let Packet { from, to, message, .. } = packet;
        if self.halted.get(*to) == Some(&true) {
            out.push(format!("{} is down", self.node_name(*to)));
            self.record_loss(packet);
            return Ok(Vec::new());
        }
        let before = self.locals[*to].clone();
        let input = Input::Message(self.sender(*from), message.clone());
        let others = self.in_flight.len();
        let received = self.received(packet);
        let stepped = self.step_with(*to, input, received);
        // Its messages are in flight even if the step violates a property.
        let sent = self.in_flight[others..].to_vec();
        out.push(show::arrival(self, packet, &before, &sent));
        stepped
    }
}

/// Returns the kind of the message.
pub(super) fn kind_of(message: &Message<Application>) -> Kind {
    match message {
        Message::Update(_) => Kind::Update,
        Message::Query { .. } => Kind::Query,
        Message::UpdateReply { .. } | Message::QueryReply { .. } | Message::Refused { .. } => {
            Kind::Reply
        }
        Message::Gossip(_) => Kind::Gossip,
        Message::Pull { .. } => Kind::Pull,
        Message::Sequencing(_) => Kind::Vote,
        Message::Tell { .. } => Kind::Tell,
    }
}
