//! Turns what the clients of a model have observed into a history for `consistency/sessions.rs`, which checks
//! it without looking at timestamps or replicas.
//!
//! A model keeps histories only if `Model::histories` is set. Otherwise [`histories_are_causal`] holds
//! trivially.

use crate::{
    application::{Tag, name, names},
    consistency::sessions::{self, History, SessionEvent, Violation},
    node::ClientEvent,
    properties::reason::{Verdict, join},
    view::View,
};
use std::{collections::BTreeSet, fmt};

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

/// Checks that a causal order explains all observations.
///
/// A violated history stays violated, so this is checked only at the end of a run.
pub fn histories_are_causal(view: &View<'_>) -> Verdict {
    let history = history(view);
    if sessions::all(&history).is_ok() {
        return Ok(());
    }

    // Check again with letters in place of tags, because the reason names the updates.
    let lettered = history.iter().map(|events| events.iter().map(with_letters).collect());
    let lettered: History<Letter, ClientMessage> = lettered.collect();
    sessions::all(&lettered).map_err(|Violation { guarantee, client, event, reason }| {
        let events = join(lettered[client].iter().take(event + 1).map(describe));
        format!("fe{client} {events}. The last of these {reason}, which violates {guarantee}.")
            .into()
    })
}

/// A tag that prints as the name of its update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Letter(Tag);

impl fmt::Debug for Letter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "update {}", name(self.0))
    }
}

fn with_letters(event: &SessionEvent<Tag, ClientMessage>) -> SessionEvent<Letter, ClientMessage> {
    match event {
        SessionEvent::Update(tag) => SessionEvent::Update(Letter(*tag)),
        SessionEvent::Query(order) => {
            SessionEvent::Query(order.iter().copied().map(Letter).collect())
        }
        SessionEvent::Send(message) => SessionEvent::Send(*message),
        SessionEvent::Receive(message) => SessionEvent::Receive(*message),
    }
}

fn describe(event: &SessionEvent<Letter, ClientMessage>) -> String {
    match event {
        SessionEvent::Update(update) => format!("sends {update:?}"),
        SessionEvent::Query(order) => {
            format!("reads {}", names(&Vec::from_iter(order.iter().map(|update| update.0))))
        }
        SessionEvent::Send((_, to)) => format!("tells fe{to}"),
        SessionEvent::Receive((from, _)) => format!("hears from fe{from}"),
    }
}
