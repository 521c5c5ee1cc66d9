//! Builds and checks the requests that use leases, expiry, conditions and batches. `checks.rs` checks the
//! other keys.
//!
//! Each round has these keys, both in the public and in the secret area:
//!
//! - `batch/timed/lock`: a lock. Its holder never releases it, and other clients leave its queue again.
//! - `batch/guarded`: a key that only the holder of this lock may write.
//! - `batch/timed/N`: texts that expire. Each is written once.
//! - `batch/twin/a` and `batch/twin/b`: two keys that every update changes together.
//! - `batch/setting`: a key whose text is always the same, and which changes only with a condition on its
//!   version.
//!
//! The checks of timing assume only that a request takes effect between its invocation and its reply, so they
//! hold on a machine of any speed.

use super::{
    checks::{Problem, Violations},
    clients::{Reply, Request},
    deployment::Data,
    workload::Event,
};
use chinwag_service::store::{
    Blob, Condition, StoreAnswer, StoreOp, StoreQuery, StoreValue, Version,
};
use std::time::Duration;

/// The duration of every lease and of every text that expires.
const TTL: Duration = Duration::from_millis(2_500);

/// Returns whether this module judges a request, and not `checks.rs`.
pub fn owns(request: &Request) -> bool {
    request.key().contains("/batch/")
}

pub fn announce(key: &str, text: &str) -> StoreOp {
    let ttl_ms = Some(TTL.as_millis() as u64);
    StoreOp::Write { key: key.into(), value: Blob::Text(text.into()), ttl_ms }
}

/// Returns the request for a place in the queue of a lock. Sending it again renews the place.
pub fn join(lock: &str, holder: &str) -> StoreOp {
    StoreOp::Lock {
        key: lock.into(),
        holder: holder.into(),
        ttl_ms: TTL.as_millis() as u64,
        fence: None,
    }
}

/// Returns a write that takes effect only while its client holds the lock.
pub fn guarded_write(lock: &str, holder: &str) -> StoreOp {
    let condition = Condition::Holder { key: lock.into(), holder: holder.into() };
    let put = StoreOp::Put { key: lock.replace("timed/lock", "guarded"), value: holder.into() };
    StoreOp::Batch { conditions: vec![condition], changes: vec![put] }
}

/// Returns the batch that writes one text to both keys with this prefix.
pub fn write_twins(prefix: &str, text: &str) -> StoreOp {
    let put = |name| StoreOp::Put { key: format!("{prefix}{name}"), value: text.into() };
    StoreOp::Batch { conditions: Vec::new(), changes: vec![put("a"), put("b")] }
}

/// Returns the write that replaces this version, or creates the key.
pub fn replace(key: &str, version: Option<Version>) -> StoreOp {
    let condition = match version {
        Some(version) => Condition::Version { key: key.into(), any_of: vec![version] },
        None => Condition::Absent(key.into()),
    };
    let put = StoreOp::Put { key: key.into(), value: "on".into() };
    StoreOp::Batch { conditions: vec![condition], changes: vec![put] }
}

/// Checks the replies that the clients got in one round.
pub fn check_answers(events: &[Event]) -> Violations {
    let events: Vec<_> = events.iter().filter(|event| owns(&event.request)).collect();
    let mut found = Violations::new();

    for (at, event) in events.iter().enumerate() {
        let mut report = |problem, other| found.push((problem, format!("{event:?} and {other:?}")));
        if let Some(entries) = entries(event) {
            for problem in problems_of(&entries) {
                report(problem, None);
            }
        }

        for other in &events {
            if misses_early(event, other, &events) {
                report(Problem::EarlyExpiry, Some(other));
            }
        }

        for other in &events[..at] {
            if hold_together([event, other], &events) {
                report(Problem::TwoHolders, Some(other));
            }
            if setting_condition(event).is_some_and(|own| Some(own) == setting_condition(other)) {
                report(Problem::TwoWinners, Some(other));
            }
        }
    }
    found
}

/// Checks the final data of a replica.
pub fn check_data(data: &Data) -> Violations {
    let own = |(key, _): &(&String, _)| key.contains("/batch/");
    let entries: Data = data.iter().filter(own).map(|(k, v)| (k.clone(), v.clone())).collect();
    problems_of(&entries).into_iter().map(|problem| (problem, format!("{entries:?}"))).collect()
}

/// Returns whether the request shows that its client has held a lock.
pub fn is_granted_lease(event: &Event) -> bool {
    guard(event).is_some()
}

/// Returns the problems that one state shows.
fn problems_of(entries: &Data) -> Vec<Problem> {
    let mut found = Vec::new();
    for key in entries.keys() {
        if let Some((prefix, _)) = key.split_once("/twin/") {
            let twin = |name| entries.get(&format!("{prefix}/twin/{name}"));
            found.extend((twin("a") != twin("b")).then_some(Problem::HalfBatch));
        }
    }
    found
}

/// Returns whether a read misses a text that cannot have expired yet, although the same session has written
/// or read that text before.
fn misses_early(read: &Event, write: &Event, events: &[&Event]) -> bool {
    let Some((key, text)) = timed_write(write) else { return false };
    let is_released = |event: &&Event| match &event.request {
        Request::Update(StoreOp::Unlock { holder, .. }) => holder == text,
        _ => false,
    };
    if read.ended >= write.begun + TTL || read.begun < write.ended || events.iter().any(is_released)
    {
        return false;
    }

    let shows = |event: &Event| {
        let text = StoreValue::from(text);
        entries(event).map(|all| all.get(key).is_some_and(|values| values.contains(&text)))
    };

    // An earlier read can have shown the acquisition, but not yet a renewal.
    let has_read = |earlier: &&Event| {
        earlier.session == read.session
            && earlier.ended <= read.begun
            && shows(earlier) == Some(true)
    };
    let is_renewal = events
        .iter()
        .any(|earlier| earlier.begun < write.begun && timed_write(earlier) == Some((key, text)));
    let is_known = write.session == read.session || !is_renewal && events.iter().any(has_read);
    is_known && key.starts_with(read.request.key()) && shows(read) == Some(false)
}

/// Returns whether two clients have made guarded writes under one lock, and neither lease can have ended
/// before the write of the other client.
fn hold_together([one, other]: [&Event; 2], events: &[&Event]) -> bool {
    let Some((first, second)) = guard(one).zip(guard(other)) else { return false };

    let lasts_beyond = |lease, time| {
        events.iter().any(|event| timed_write(event) == Some(lease) && event.begun + TTL > time)
    };
    first.0 == second.0 && lasts_beyond(first, other.ended) && lasts_beyond(second, one.ended)
}

/// Returns the lock and the holder of an acknowledged guarded write.
fn guard(event: &Event) -> Option<(&str, &str)> {
    let ([Condition::Holder { key, holder }], _) = granted(event)? else { return None };
    Some((key, holder))
}

/// Returns the key and the text of an acknowledged write with a duration, or of a place in a lock's queue.
fn timed_write(event: &Event) -> Option<(&str, &str)> {
    match granted(event)? {
        (
            _,
            StoreOp::Write { key, value: Blob::Text(text), .. }
            | StoreOp::Lock { key, holder: text, .. },
        ) => Some((key, text)),
        _ => None,
    }
}

/// Returns the condition of an acknowledged write of the setting.
fn setting_condition(event: &Event) -> Option<&Condition> {
    let (conditions, change) = granted(event)?;
    if change.key().ends_with("/setting") { conditions.first() } else { None }
}

/// Returns the conditions and the first change of an acknowledged update.
fn granted(event: &Event) -> Option<(&[Condition], &StoreOp)> {
    match (&event.request, &event.reply) {
        (Request::Update(StoreOp::Batch { conditions, changes }), Reply::Acknowledged) => {
            Some((conditions, changes.first()?))
        }
        (Request::Update(op), Reply::Acknowledged) => Some((&[], op)),
        _ => None,
    }
}

/// Returns the keys that a listing has shown.
fn entries(event: &Event) -> Option<Data> {
    match (&event.request, &event.reply) {
        (
            Request::Query { query: StoreQuery::Entries(_), .. },
            Reply::Answer(StoreAnswer::Entries(entries)),
        ) => Some(entries.iter().cloned().collect()),
        _ => None,
    }
}

/// Each check must be able to fail.
#[test]
fn wrong_leases_and_batches_are_detected() {
    use super::clients::Kind;
    use Problem::*;
    use chinwag_service::store::Page;
    const LOCK: &str = "public/0/batch/timed/lock";
    const TWIN: &str = "public/0/batch/twin/a";
    const SETTING: &str = "public/0/batch/setting";
    let update = |second, op| (second, Request::Update(op), Reply::Acknowledged);
    let list = |second, entries: &[(&str, &[&str])]| {
        let page = Page { prefix: "public/0/batch/".into(), ..Page::default() };
        let entry = |(key, texts): &(&str, &[&str])| {
            (key.to_string(), texts.iter().map(|text| StoreValue::from(*text)).collect())
        };
        let answer = StoreAnswer::Entries(entries.iter().map(entry).collect());
        (
            second,
            Request::Query { query: StoreQuery::Entries(page), fresh: false },
            Reply::Answer(answer),
        )
    };
    let ann = |second| update(second, join(LOCK, "ann"));
    let bob = |second| update(second, join(LOCK, "bob"));
    let write = |second, holder| update(second, guarded_write(LOCK, holder));
    let cases = [
        (vec![ann(0), write(1, "ann"), bob(2), write(3, "bob"), list(5, &[])], vec![]),
        (vec![ann(0), list(2, &[])], vec![EarlyExpiry]),
        (vec![ann(0), ann(2), list(4, &[])], vec![EarlyExpiry]),
        (vec![ann(0), write(1, "ann"), bob(1), write(2, "bob")], vec![TwoHolders]),
        (vec![ann(0), ann(2), write(2, "ann"), bob(3), write(4, "bob")], vec![TwoHolders]),
        (vec![list(0, &[(TWIN, &["1"])])], vec![HalfBatch]),
        (
            vec![update(0, replace(SETTING, None)), update(1, replace(SETTING, None))],
            vec![TwoWinners],
        ),
    ];
    let event = |(second, request, reply)| Event {
        kind: Kind::Http,
        session: "ann".into(),
        begun: Duration::from_secs(second),
        ended: Duration::from_secs(second),
        request,
        reply,
        repeated: false,
    };

    for (requests, expected) in cases {
        let found = check_answers(&requests.into_iter().map(event).collect::<Vec<_>>());

        assert!(found.iter().map(|(problem, _)| problem).eq(&expected), "{expected:?}: {found:?}");
    }
    assert_eq!(check_data(&Data::from([(TWIN.into(), vec!["1".into()])]))[0].0, HalfBatch);
}
