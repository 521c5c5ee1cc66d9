//! Checks the session guarantees and causal consistency of a history. Each answer must list its updates in
//! the order in which they were applied, as those of [`Transcript`](chinwag_models::Transcript) do. With this
//! information, the check takes polynomial time.
//!
//! The four guarantees are those of Terry et al., "Session guarantees for weakly consistent replicated data"
//! (PDIS 1994), stated in terms of answers instead of server states. Causal consistency implies all four. The
//! converse holds if no query reflects a future update and clients do not talk to each other (Brzezinski,
//! Sobaniec and Wawrzyniak, PDP 2004). Messages between clients carry causality outside the service, which
//! makes causal consistency strictly stronger.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Something that one client saw. `U` names updates, each of which is invoked once; `M` names messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SessionEvent<U, M = u8> {
    /// The client sent an update, whether or not it was acknowledged.
    Update(U),
    /// The client got an answer that reflects these updates, executed in this order.
    Query(Vec<U>),
    /// The client sent a message to another client.
    Send(M),
    /// The client received that message.
    Receive(M),
}

/// The events of each client in order.
pub type History<U, M = u8> = Vec<Vec<SessionEvent<U, M>>>;

/// A guarantee that a history does not keep.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{guarantee} is broken: event {event} of client {client} {reason}")]
pub struct Violation {
    /// The violated guarantee.
    pub guarantee: &'static str,
    /// The client with the wrong answer.
    pub client: usize,
    /// The index of the session's event that shows the violation.
    pub event: usize,
    /// The error in the answer.
    pub reason: String,
}

/// An identifier of updates and messages.
pub trait Name: Copy + Ord + fmt::Debug {}

impl<T: Copy + Ord + fmt::Debug> Name for T {}

/// Checks that each query reflects all earlier updates of its client.
pub fn read_your_writes<U: Name, M: Name>(history: &History<U, M>) -> Result<(), Violation> {
    for query in queries(history) {
        for update in query.before().filter_map(as_update) {
            if !query.answer.contains(&update) {
                let reason = format!("does not reflect its own {update:?}");
                return Err(query.violation("read your writes", reason));
            }
        }
    }
    Ok(())
}

/// Checks that each query reflects every update that an earlier query of its client reflected.
pub fn monotonic_reads<U: Name, M: Name>(history: &History<U, M>) -> Result<(), Violation> {
    for query in queries(history) {
        for update in query.before().filter_map(as_answer).flatten() {
            if !query.answer.contains(update) {
                let reason =
                    format!("does not reflect {update:?}, which the client had been shown");
                return Err(query.violation("monotonic reads", reason));
            }
        }
    }
    Ok(())
}

/// Checks that each update is executed after the earlier updates of its client.
pub fn monotonic_writes<U: Name, M: Name>(history: &History<U, M>) -> Result<(), Violation> {
    let mut causes = Vec::new();
    for events in history {
        let updates: Vec<U> = events.iter().filter_map(as_update).collect();
        for (k, update) in updates.iter().enumerate() {
            causes.extend(updates[..k].iter().map(|before| (*before, *update)));
        }
    }
    check_execution_order(history, "monotonic writes", &causes)
}

/// Checks that each update is executed after the updates that its client had read.
pub fn writes_follow_reads<U: Name, M: Name>(history: &History<U, M>) -> Result<(), Violation> {
    let mut causes = Vec::new();
    for events in history {
        for (k, event) in events.iter().enumerate() {
            let SessionEvent::Update(update) = event else { continue };
            let shown = events[..k].iter().filter_map(as_answer).flatten();
            // `causal` reports a client that was shown its own update before it sent it.
            causes.extend(shown.filter(|s| *s != update).map(|before| (*before, *update)));
        }
    }
    check_execution_order(history, "writes follow reads", &causes)
}

/// Checks causal consistency: the smallest causal order of the history must explain every answer.
///
/// The causal order follows from the history: the order of each client's events, each update before each
/// query that reflects it, each sent message before its receipt, and all transitive consequences. It must
/// have no cycles, and each query must reflect exactly the updates before it, in an order that extends the
/// causal one. No other causal order needs a test, because each contains this one and is stricter.
pub fn causal<U: Name, M: Name>(history: &History<U, M>) -> Result<(), Violation> {
    let updates = positions(history, as_update);
    for query in queries(history) {
        check_integrity(&query, &updates)?;
    }

    let order = CausalOrder::from_history(history, &updates)?;
    for query in queries(history) {
        order.check_query(&query, &updates)?;
    }
    Ok(())
}

/// Checks all guarantees and returns the first violation. Session guarantees come first, because they are
/// more specific.
pub fn all<U: Name, M: Name>(history: &History<U, M>) -> Result<(), Violation> {
    read_your_writes(history)?;
    monotonic_reads(history)?;
    monotonic_writes(history)?;
    writes_follow_reads(history)?;
    causal(history)
}

/// The number of a client, and the index of an event in its session.
type EventId = (usize, usize);

/// A query, with its location in the history.
struct Query<'a, U, M> {
    history: &'a History<U, M>,
    at: EventId,
    answer: &'a [U],
}

impl<U, M> Query<'_, U, M> {
    /// Returns the earlier events of the same client.
    fn before(&self) -> impl Iterator<Item = &SessionEvent<U, M>> {
        self.history[self.at.0][..self.at.1].iter()
    }

    fn violation(&self, guarantee: &'static str, reason: String) -> Violation {
        Violation { guarantee, client: self.at.0, event: self.at.1, reason }
    }
}

fn events<U, M>(history: &History<U, M>) -> impl Iterator<Item = (EventId, &SessionEvent<U, M>)> {
    history.iter().enumerate().flat_map(|(client, events)| {
        events.iter().enumerate().map(move |(k, event)| ((client, k), event))
    })
}

fn queries<U, M>(history: &History<U, M>) -> impl Iterator<Item = Query<'_, U, M>> {
    events(history)
        .filter_map(move |(at, event)| as_answer(event).map(|answer| Query { history, at, answer }))
}

fn as_update<U: Copy, M>(event: &SessionEvent<U, M>) -> Option<U> {
    if let SessionEvent::Update(update) = event { Some(*update) } else { None }
}

fn as_answer<U, M>(event: &SessionEvent<U, M>) -> Option<&[U]> {
    if let SessionEvent::Query(answer) = event { Some(answer) } else { None }
}

fn as_sent<U, M: Copy>(event: &SessionEvent<U, M>) -> Option<M> {
    if let SessionEvent::Send(message) = event { Some(*message) } else { None }
}

/// Returns the position at which each name is introduced. Panics for a duplicate name, which is a bug in the
/// caller.
fn positions<U: Name, M: Name, N: Name>(
    history: &History<U, M>,
    name: impl Fn(&SessionEvent<U, M>) -> Option<N>,
) -> BTreeMap<N, EventId> {
    let mut positions = BTreeMap::new();
    for (at, event) in events(history) {
        if let Some(name) = name(event) {
            assert_eq!(positions.insert(name, at), None, "{name:?} names two events");
        }
    }
    positions
}

/// Checks for each pair `(cause, effect)` that every answer which lists the effect lists the cause before it.
fn check_execution_order<U: Name, M: Name>(
    history: &History<U, M>,
    guarantee: &'static str,
    causes: &[(U, U)],
) -> Result<(), Violation> {
    for query in queries(history) {
        let place = |update: &U| query.answer.iter().position(|shown| shown == update);
        for (cause, effect) in causes {
            let Some(effect_place) = place(effect) else { continue };
            if place(cause).is_none_or(|cause_place| cause_place > effect_place) {
                let reason = format!("reflects {effect:?} without {cause:?} before it");
                return Err(query.violation(guarantee, reason));
            }
        }
    }
    Ok(())
}

/// Checks that an answer lists only updates that some client sent, and each only once.
fn check_integrity<U: Name, M>(
    query: &Query<'_, U, M>,
    updates: &BTreeMap<U, EventId>,
) -> Result<(), Violation> {
    for (k, update) in query.answer.iter().enumerate() {
        if !updates.contains_key(update) {
            let reason = format!("reflects {update:?}, which no client requested");
            return Err(query.violation("integrity", reason));
        }
        if query.answer[..k].contains(update) {
            let reason = format!("reflects {update:?} twice");
            return Err(query.violation("at most once", reason));
        }
    }
    Ok(())
}

/// The least causal order of a history.
struct CausalOrder {
    /// All events before each event.
    pasts: BTreeMap<EventId, BTreeSet<EventId>>,
}

impl CausalOrder {
    fn from_history<U: Name, M: Name>(
        history: &History<U, M>,
        updates: &BTreeMap<U, EventId>,
    ) -> Result<Self, Violation> {
        let sent = positions(history, as_sent);
        let direct_causes = |(client, k): EventId| -> Vec<EventId> {
            let previous = k.checked_sub(1).map(|k| (client, k)).into_iter();
            let others = match &history[client][k] {
                SessionEvent::Update(_) | SessionEvent::Send(_) => Vec::new(),
                SessionEvent::Query(answer) => {
                    answer.iter().map(|update| updates[update]).collect()
                }
                SessionEvent::Receive(message) => {
                    vec![*sent.get(message).expect("only sent messages are received")]
                }
            };
            previous.chain(others).collect()
        };

        // Resolve the events in topological order. A pass that resolves none has found a cycle.
        let mut pasts: BTreeMap<EventId, BTreeSet<EventId>> = BTreeMap::new();
        let mut unresolved: Vec<EventId> = events(history).map(|(at, _)| at).collect();
        while let Some(first) = unresolved.first().copied() {
            let count_before = unresolved.len();
            unresolved.retain(|at| {
                let direct = direct_causes(*at);
                if !direct.iter().all(|cause| pasts.contains_key(cause)) {
                    return true;
                }
                let past = direct.iter().flat_map(|cause| pasts[cause].iter().chain([cause]));
                let past = past.copied().collect();
                pasts.insert(*at, past);
                false
            });

            if unresolved.len() == count_before {
                let reason = "is, or depends on, its own cause".to_string();
                let (client, event) = first;
                return Err(Violation { guarantee: "causality", client, event, reason });
            }
        }

        Ok(Self { pasts })
    }

    /// Checks that the answer lists every update in the query's causal past, and each cause before its
    /// effect.
    fn check_query<U: Name, M>(
        &self,
        query: &Query<'_, U, M>,
        updates: &BTreeMap<U, EventId>,
    ) -> Result<(), Violation> {
        let violation = |reason| Err(query.violation("causal consistency", reason));
        for (update, at) in updates {
            if self.pasts[&query.at].contains(at) && !query.answer.contains(update) {
                return violation(format!("does not reflect {update:?}, which is in its past"));
            }
        }

        for (k, effect) in query.answer.iter().enumerate() {
            let past = &self.pasts[&updates[effect]];
            if let Some(cause) = query.answer[k..].iter().find(|u| past.contains(&updates[u])) {
                return violation(format!("reflects {effect:?} before its cause {cause:?}"));
            }
        }
        Ok(())
    }
}
