//! Checks the history of a round and the data of the replicas. No check depends on the speed of the machine.
//! `workload.rs` describes the kinds of keys: counters, texts and chains.

use super::{
    clients::{Reply, Request},
    deployment::{Data, SECRET},
    leases,
    workload::{BASE, Event},
};
use crate::common::history::{History, Outcome};
use chinwag_service::store::{StoreAnswer, StoreOp, StoreQuery, StoreValue};
use std::collections::{BTreeMap, BTreeSet};

/// A kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// A client got the answer to another request.
    ForeignAnswer,
    /// A client read or wrote beyond the rights of its token.
    RightsExceeded,
    /// A client got an error that no fault explains.
    UnexpectedError,
    /// The history is not causally consistent, or breaks a session guarantee.
    Inconsistent,
    /// A fresh read missed a forced update that was acknowledged before.
    StaleFreshRead,
    /// Two conditional updates replaced the same text or version.
    TwoWinners,
    /// Two clients held one lock at the same time.
    TwoHolders,
    /// A text expired before its time to live had passed.
    EarlyExpiry,
    /// A state had only one of the changes of a batch.
    HalfBatch,
    /// An update that was acknowledged is missing.
    LostUpdate,
    /// An update took effect more than once.
    DuplicateUpdate,
    /// An update took effect although its error said otherwise, or no client sent it.
    PhantomUpdate,
    /// Replicas with the same updates have different data.
    Divergence,
    /// A text remains although its own session has replaced it.
    ReplacedTextRemains,
    /// A server has logged a panic.
    Panic,
}

/// Violations, each with its evidence.
pub type Violations = Vec<(Problem, String)>;

/// Checks the replies that the clients got in one round.
pub fn check_answers(events: &[Event]) -> Violations {
    let mut found = Violations::new();
    for event in events {
        let verdicts = [
            (Problem::ForeignAnswer, is_foreign(event)),
            (Problem::RightsExceeded, exceeds_rights(event)),
            (Problem::UnexpectedError, is_unexpected(event)),
            (Problem::StaleFreshRead, is_stale(event, events)),
        ];
        for (problem, _) in verdicts.into_iter().filter(|(_, is_violated)| *is_violated) {
            found.push((problem, format!("{event:?}")));
        }
    }
    found.extend(inconsistency(events).map(|reason| (Problem::Inconsistent, reason)));
    found
}

/// Checks that all replicas have the same data.
pub fn check_replicas(replicas: &[Data]) -> Violations {
    let keys: BTreeSet<_> = replicas.iter().flat_map(Data::keys).collect();
    let mut found = Violations::new();
    for key in keys {
        let values: Vec<_> = replicas.iter().map(|data| data.get(key)).collect();
        if values.iter().any(|other| *other != values[0]) {
            found.push((Problem::Divergence, format!("{key}: {values:?}")));
        }
    }
    found
}

/// Checks that each acknowledged update counts once in the final data, each update with an unknown outcome at
/// most once, and no other update at all.
pub fn check_data(events: &[Event], data: &Data) -> Violations {
    let mut found = Violations::new();
    let mut unexplained = BTreeMap::new();

    for (event, op) in updates(events) {
        let values = data.get(op.key()).map_or(&[][..], Vec::as_slice);
        let is_due = outcome(event) == Outcome::Committed;
        let mut report = |problem| found.push((problem, format!("{event:?} left {values:?}")));

        let count = match op {
            StoreOp::Add { key, amount, .. } => {
                let count = digit(values, *amount);
                *unexplained.entry(key).or_insert(sum(values)) -= count * i128::from(*amount);
                count
            }
            StoreOp::Put { value, .. } if is_due => {
                if values.contains(&value.into()) && is_overwritten(event, events) {
                    report(Problem::ReplacedTextRemains);
                }
                // Another text can have replaced this one.
                (!values.is_empty()).into()
            }
            StoreOp::Put { value, .. } => values.contains(&value.into()).into(),
            StoreOp::CompareAndSet { value: Some(value), expected, .. } => {
                let chain = chain(values, events);
                let has_won = chain.contains(&value.as_str());
                let replaced = |text: &str| predecessor(text, events) == expected.as_deref();
                if is_due && !has_won && chain.into_iter().any(replaced) {
                    report(Problem::TwoWinners);
                }
                has_won.into()
            }
            _ => unreachable!("the workload has no {op:?}"),
        };

        match count {
            0 if is_due => report(Problem::LostUpdate),
            1 if outcome(event) == Outcome::Failed => report(Problem::PhantomUpdate),
            0 | 1 => {}
            _ => report(Problem::DuplicateUpdate),
        }
    }

    for (key, rest) in unexplained.into_iter().filter(|(_, rest)| *rest != 0) {
        found.push((Problem::PhantomUpdate, format!("no client added {rest} to {key}")));
    }
    found
}

/// Checks the logs of the servers, because a panic in one request looks like a lost connection to its client.
pub fn check_logs(logs: &str) -> Violations {
    let panics = logs.lines().filter(|line| line.contains("panicked"));
    panics.map(|line| (Problem::Panic, line.into())).collect()
}

fn is_overwritten(put: &Event, events: &[Event]) -> bool {
    updates(events).any(|(later, op)| {
        let follows = later.session == put.session && later.begun > put.begun;
        follows && op.key() == put.request.key() && later.reply == Reply::Acknowledged
    })
}

fn is_foreign(event: &Event) -> bool {
    let Reply::Answer(answer) = &event.reply else { return false };
    let Request::Query { query, .. } = &event.request else { return true };
    match (query, answer) {
        (StoreQuery::Lookup(key), StoreAnswer::Values(values)) => {
            let prefix = format!("{key}=");
            answer.texts().iter().filter(|text| text.starts_with(&prefix)).count() != values.len()
        }
        (StoreQuery::Entries(page), StoreAnswer::Entries(entries)) => {
            entries.iter().any(|(key, _)| !key.starts_with(&page.prefix))
        }
        (StoreQuery::Read(keys), StoreAnswer::Items(items)) => {
            items.iter().any(|item| !keys.contains(&item.key))
        }
        _ => true,
    }
}

fn is_forbidden(event: &Event) -> bool {
    event.kind.is_limited() && event.request.key().starts_with(SECRET)
}

fn exceeds_rights(event: &Event) -> bool {
    if is_forbidden(event) {
        return matches!(event.reply, Reply::Acknowledged | Reply::Answer(_));
    }
    event.kind.is_limited() && format!("{:?}", event.reply).contains(SECRET)
}

fn is_unexpected(event: &Event) -> bool {
    matches!(event.reply, Reply::Unexpected(_))
        || event.reply == Reply::Forbidden && !is_forbidden(event)
}

fn is_stale(read: &Event, events: &[Event]) -> bool {
    let Request::Query { fresh: true, .. } = read.request else { return false };
    let Some(StoreAnswer::Values(values)) = own_answer(read) else { return false };
    let chain = chain(values, events);
    updates(events).any(|(update, op)| {
        let StoreOp::CompareAndSet { key, value: Some(value), .. } = op else { return false };
        let is_due = update.reply == Reply::Acknowledged && update.ended < read.begun;
        is_due && key == read.request.key() && !chain.contains(&value.as_str())
    })
}

/// Returns the violation of causal consistency in these events, if there is one.
///
/// For the checker, a chain is one register. Each addition and each other text is a register of its own,
/// which is written once.
fn inconsistency(events: &[Event]) -> Option<String> {
    let mut history = History::default();
    for event in events.iter().filter(|event| !leases::owns(&event.request)) {
        if let Request::Update(op) = &event.request {
            let (register, value) = match op {
                StoreOp::Add { key, amount, .. } => (format!("{key}+{amount}"), "1"),
                StoreOp::Put { value, .. } => (value.clone(), "1"),
                StoreOp::CompareAndSet { key, value: Some(value), .. } => {
                    (key.clone(), value.as_str())
                }
                _ => unreachable!("the workload has no {op:?}"),
            };
            history.write(&event.session, &register, value, outcome(event));
        } else if let Some(answer) = own_answer(event) {
            history.read_all(&event.session, registers_in(event, answer, events));
        }
    }

    history.check().err().map(|violation| violation.to_string())
}

/// Returns the registers that an answer shows, with their values.
fn registers_in(
    read: &Event,
    answer: &StoreAnswer,
    events: &[Event],
) -> Vec<(String, Option<String>)> {
    let mut found = Vec::new();
    let wanted = read.request.key();

    if let StoreAnswer::Entries(entries) = answer {
        for (update, op) in updates(events) {
            if let StoreOp::Add { key, amount, .. } = op
                && key.starts_with(wanted)
                && update.begun <= read.ended
            {
                let entry = entries.iter().find(|(listed, _)| listed == key);
                let count = entry.map_or(0, |(_, values)| digit(values, *amount));
                let value = (count != 0).then(|| count.to_string());
                found.push((format!("{key}+{amount}"), value));
            }
        }
    } else if wanted.ends_with("chain") {
        // A chain must never have several texts. Joining them gives a value that no client wrote, which the
        // checker rejects.
        let text = answer.texts().join(" and ");
        found.push((wanted.into(), (!text.is_empty()).then_some(text)));
    } else {
        for text in answer.texts() {
            found.push((text.to_string(), Some("1".into())));
        }
    }
    found
}

/// Returns the answer to a query, unless it belongs to another request.
fn own_answer(event: &Event) -> Option<&StoreAnswer> {
    let Reply::Answer(answer) = &event.reply else { return None };
    (!is_foreign(event)).then_some(answer)
}

fn updates(events: &[Event]) -> impl Iterator<Item = (&Event, &StoreOp)> {
    events.iter().filter_map(|event| match &event.request {
        Request::Update(op) if !leases::owns(&event.request) => Some((event, op)),
        Request::Update(_) | Request::Query { .. } => None,
    })
}

fn outcome(update: &Event) -> Outcome {
    match update.reply {
        Reply::Acknowledged => Outcome::Committed,
        Reply::Forbidden | Reply::NoEffect(_) => Outcome::Failed,
        Reply::Unknown(_) | Reply::Unexpected(_) | Reply::Answer(_) => Outcome::Unknown,
    }
}

fn sum(values: &[StoreValue]) -> i128 {
    if let [StoreValue::Counter(sum)] = values { *sum } else { 0 }
}

/// Returns how often a counter contains the addition of this amount.
fn digit(values: &[StoreValue], amount: i64) -> i128 {
    sum(values) / i128::from(amount) % i128::from(BASE)
}

/// Returns the text of a chain, and all texts that it had before.
fn chain<'a>(values: &'a [StoreValue], events: &'a [Event]) -> Vec<&'a str> {
    let [StoreValue::Text(last)] = values else { return Vec::new() };
    std::iter::successors(Some(last.as_str()), |text| predecessor(text, events)).collect()
}

/// Returns the text that the writer of this text expected.
fn predecessor<'a>(text: &str, events: &'a [Event]) -> Option<&'a str> {
    updates(events).find_map(|(_, op)| match op {
        StoreOp::CompareAndSet { expected, value: Some(value), .. } if value == text => {
            expected.as_deref()
        }
        _ => None,
    })
}

/// Each check must be able to fail.
#[test]
fn wrong_histories_are_detected() {
    use super::clients::Kind;
    use Problem::*;
    use std::time::Duration;
    const KEY: &str = "public/chain";
    let text = |number: u8| format!("{KEY}={number}");
    let add =
        |reply| (Request::Update(StoreOp::Add { key: KEY.into(), amount: 1, ttl_ms: None }), reply);
    let create = |number| {
        let op =
            StoreOp::CompareAndSet { key: KEY.into(), expected: None, value: Some(text(number)) };
        (Request::Update(op), Reply::Acknowledged)
    };
    let put = |number| {
        (
            Request::Update(StoreOp::Put { key: KEY.into(), value: text(number) }),
            Reply::Acknowledged,
        )
    };
    let read = |query, answer| (Request::Query { query, fresh: true }, Reply::Answer(answer));
    let get = |values| read(StoreQuery::Lookup(KEY.into()), StoreAnswer::Values(values));
    let list_nothing = read(StoreQuery::Entries(Default::default()), StoreAnswer::Entries(vec![]));
    let counter = StoreValue::Counter;
    let cases = [
        (vec![add(Reply::Unknown(String::new()))], counter(1), vec![]),
        (vec![add(Reply::Unknown(String::new()))], counter(2), vec![DuplicateUpdate]),
        (vec![add(Reply::Acknowledged)], counter(0), vec![LostUpdate]),
        (vec![add(Reply::Acknowledged)], counter(5), vec![PhantomUpdate]),
        (vec![add(Reply::Forbidden)], counter(1), vec![UnexpectedError, PhantomUpdate]),
        (vec![add(Reply::Acknowledged), list_nothing], counter(1), vec![Inconsistent]),
        (vec![put(1), put(2)], text(1).into(), vec![ReplacedTextRemains]),
        (vec![create(1), create(2)], text(2).into(), vec![TwoWinners, LostUpdate]),
        (vec![create(1), get(vec![])], text(1).into(), vec![StaleFreshRead, Inconsistent]),
        (vec![get(vec!["secret/chain=1".into()])], counter(0), vec![ForeignAnswer, RightsExceeded]),
    ];
    let event = |(second, (request, reply))| Event {
        kind: Kind::HttpLimited,
        session: "ann".into(),
        begun: Duration::from_secs(second),
        ended: Duration::from_secs(second),
        request,
        reply,
        repeated: false,
    };

    for (requests, value, expected) in cases {
        let events: Vec<_> = (0..).zip(requests).map(event).collect();
        let data = Data::from([(KEY.into(), vec![value])]);
        let found = [check_answers(&events), check_data(&events, &data)].concat();

        assert!(found.iter().map(|(problem, _)| problem).eq(&expected), "{expected:?}: {found:?}");
        assert_eq!(check_replicas(&[data, Data::new()])[0].0, Divergence);
    }
}
