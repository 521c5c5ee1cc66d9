//! The observations of the clients in a model, for checkers that see neither timestamps nor replicas.
//!
//! A model keeps histories only if `histories` is set. Otherwise the property holds trivially.

use crate::{
    application::Tag,
    consistency::sessions::{self, History, SessionEvent},
    node::ClientEvent,
    view::View,
};
use std::collections::BTreeSet;

/// A message between clients, as sender and receiver. Only the first of several counts.
pub type ClientMessage = (usize, usize);

/// The observations of all clients.
///
/// A client that tells another one several times tells more each time, and which of the messages arrived
/// first is not known. The checker assumes the first one, which requires the least.
///
/// The view must have all clients, in their order.
pub fn history(view: &View<'_>) -> History<Tag, ClientMessage> {
    view.clients.iter().enumerate().map(|(me, client)| events(me, &client.history)).collect()
}

fn events(me: usize, client_events: &[ClientEvent]) -> Vec<SessionEvent<Tag, ClientMessage>> {
    let mut told = BTreeSet::new();
    let mut events = Vec::new();
    for client_event in client_events {
        match client_event {
            ClientEvent::Updated(tag) => events.push(SessionEvent::Update(*tag)),
            ClientEvent::Read(order) => events.push(SessionEvent::Query(order.clone())),
            ClientEvent::Queried => {}
            ClientEvent::Told(to) if !told.insert(*to) => {}
            ClientEvent::Told(to) => events.push(SessionEvent::Send((me, *to as usize))),
            ClientEvent::Heard(from) => events.push(SessionEvent::Receive((*from as usize, me))),
        }
    }
    events
}

/// Returns whether a causal order explains all observations. `sessions::all` names the violated session
/// guarantee.
///
/// A violated history stays violated, so this is checked only at the end.
pub fn histories_are_causal(view: &View<'_>) -> bool {
    sessions::all(&history(view)).is_ok()
}
