//! Turns what the clients of a model have observed into a history for `consistency/sessions.rs`, which checks
//! it without looking at timestamps or replicas.
//!
//! A model keeps histories only if `Model::histories` is set. Otherwise [`histories_are_causal`] holds
//! trivially.

use crate::{
    application::Tag,
    consistency::sessions::{self, History, SessionEvent},
    node::ClientEvent,
    view::View,
};
use std::collections::BTreeSet;

/// A message between clients, as sender and receiver. Only the first of several counts.
pub type ClientMessage = (usize, usize);

/// Returns the history of all clients.
///
/// If one client sends several messages to another, the history does not show which of them arrived first.
/// This function assumes the earliest one, because it carries the fewest dependencies and so causes no false
/// alarm.
///
/// `view` must contain all clients, sorted by their numbers.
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
/// A violated history stays violated, so this is checked only at the end of a run.
pub fn histories_are_causal(view: &View<'_>) -> bool {
    sessions::all(&history(view)).is_ok()
}
