//! Ways to falsify one event of a recorded run, to test that the trace checker then rejects the run.

use chinwag_conformance::{TraceEvent, TraceEventKind};
use chinwag_models::Transcript;
use chinwag_proto::{Message, causal::ReplicaId, node::Input, service::Hashable};
use chinwag_service::store::{Store, StoreAnswer};

/// A service of a recorded run.
pub trait WrongAnswer: Hashable {
    /// Returns an answer that no query of the run gets.
    fn wrong_answer() -> Self::Answer;
}

impl WrongAnswer for Transcript {
    fn wrong_answer() -> Vec<u8> {
        vec![u8::MAX]
    }
}

impl WrongAnswer for Store {
    fn wrong_answer() -> StoreAnswer {
        StoreAnswer::Values(vec!["never written".into()])
    }
}

/// Alters an event. Returns whether this is possible for the event.
pub type Alteration<S> = fn(&mut TraceEvent<S>) -> bool;

/// Returns impossible alterations. Each turns some event of an accepted trace into one that the checker
/// rejects.
pub fn alterations<S: WrongAnswer>() -> [(&'static str, Alteration<S>); 6] {
    [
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
                    *answer = S::wrong_answer();
                    true
                }
                _ => false,
            })
        }),
        ("gossip that arrives claims more", |event| match &mut event.kind {
            TraceEventKind::Input(Input::Message(_, Message::Gossip(gossip)))
                if gossip.complete =>
            {
                // No message claims this many records. A claim that is only one higher could become true
                // later in the run.
                gossip.ts.set(ReplicaId(0), 1_000);
                true
            }
            _ => false,
        }),
    ]
}
