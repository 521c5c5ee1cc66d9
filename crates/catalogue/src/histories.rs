//! The observations of the clients in a model, for checkers that see neither timestamps nor replicas.
//!
//! A model keeps histories only if `histories` is set. Otherwise the property holds trivially.

use crate::{
    application::Tag,
    consistency::{
        CausalConsistencyTester,
        sessions::{self, History, SessionEvent},
    },
    node::ClientEvent,
    view::View,
};
use serde::Serialize;
use stateright::semantics::{ConsistencyTester, SequentialSpec};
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

/// Checks a history with the exact tester, which knows nothing of transcripts. Exponential.
pub fn is_explained(history: &History<Tag, ClientMessage>) -> bool {
    let mut tester = CausalConsistencyTester::new(TranscriptSpec::default());
    for (client, events) in history.iter().enumerate() {
        for event in events {
            let answer =
                if let SessionEvent::Query(answer) = event { answer.clone() } else { Vec::new() };
            // A client can receive only sent messages, so the receipt is a return value of the object.
            let ret = SpecReturn { answer, is_possible: true };
            // The answer of a query is its return value and not part of the question.
            let op = if let SessionEvent::Query(_) = event {
                SessionEvent::Query(Vec::new())
            } else {
                event.clone()
            };
            tester.on_invret(client, op, ret).expect("a client does one thing after the other");
        }
    }
    tester.is_consistent()
}

/// The object that clients use: a transcript, and messages that can be received after they are sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct TranscriptSpec {
    order: Vec<Tag>,
    sent: BTreeSet<ClientMessage>,
}

/// A return value of a [`TranscriptSpec`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct SpecReturn {
    /// The order of execution, for a query.
    pub answer: Vec<Tag>,
    /// False where something is received that was not sent.
    pub is_possible: bool,
}

impl SequentialSpec for TranscriptSpec {
    type Op = SessionEvent<Tag, ClientMessage>;
    type Ret = SpecReturn;

    fn invoke(&mut self, op: &Self::Op) -> SpecReturn {
        let mut said = SpecReturn { answer: Vec::new(), is_possible: true };
        match op {
            SessionEvent::Update(tag) => self.order.push(*tag),
            SessionEvent::Query(_) => said.answer = self.order.clone(),
            SessionEvent::Send(word) => drop(self.sent.insert(*word)),
            SessionEvent::Receive(word) => said.is_possible = self.sent.contains(word),
        }
        said
    }
}
