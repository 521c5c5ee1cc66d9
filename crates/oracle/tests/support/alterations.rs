//! Alterations of an event in a trace.

use chinwag_oracle::{TraceEvent, TraceEventKind};
use chinwag_proto::{Input, Message, ReplicaId, Service};
use chinwag_services::{Store, StoreQuery};

/// Alters an event. Returns whether this is possible for the event.
pub type Alteration = fn(&mut TraceEvent<Store>) -> bool;

/// Impossible alterations: each of them turns some event of an accepted trace into one that the checker
/// rejects.
pub const ALTERATIONS: [(&str, Alteration); 6] = [
    ("more was received", |event| {
        event.after[0].set(ReplicaId(0), event.after[0].get(ReplicaId(0)) + 1);
        true
    }),
    ("less is reflected", |event| {
        let count = event.after[1].get(ReplicaId(0));
        event.after[1].set(ReplicaId(0), count.saturating_sub(1));
        count > 0
    }),
    ("a reply's timestamp", |event| {
        event.effects.sends.iter_mut().any(|(_, message)| match message {
            Message::UpdateReply { ts, .. } => {
                ts.set(ReplicaId(0), ts.get(ReplicaId(0)) + 1);
                true
            }
            _ => false,
        })
    }),
    ("nothing is journalled", |event| event.effects.journal.pop().is_some()),
    ("an answer", |event| {
        event.effects.sends.iter_mut().any(|(_, message)| match message {
            Message::QueryReply { answer, .. } => {
                *answer = Store::default().answer(&StoreQuery::Get("nothing".into()));
                true
            }
            _ => false,
        })
    }),
    ("gossip that arrives claims more", |event| match &mut event.happened {
        TraceEventKind::Input(Input::Message(_, Message::Gossip(gossip))) if gossip.complete => {
            // No message claims this many records. A claim that is only one higher could become true later in
            // the run.
            gossip.ts.set(ReplicaId(0), 1_000);
            true
        }
        _ => false,
    }),
];
