//! Checks a value of the service against the properties that its author has declared in the samples. Also has
//! one heuristic that needs no declared property: without concurrency, answers should usually not depend on
//! the clocks or identifiers of clients.
//!
//! `mod.rs` defines *samples* and *record*.

use super::{
    counterexample::{Mistake, short_debug},
    environment::without_large_numbers,
    history::Record,
    replay::{Event, Subject, first_difference, is_same, map_records},
};
use crate::dynamic::erased::{ErasedAnswer, ErasedOp, ErasedService};
use chinwag_proto::{
    causal::{ClientId, RequestId},
    service::{Completed, Property, Service, reason_to_decline},
};
use std::{collections::BTreeMap, sync::Arc};

/// A property with its name.
pub type NamedProperty = (String, Property<ErasedService>);

/// Returns the mistake and its description, if the value after these events violates a property.
pub fn find_violation(
    subject: &Subject,
    (name, property): &NamedProperty,
    value: &ErasedService,
    events: &[Event],
) -> Option<(Mistake, String)> {
    let violates = || format!("This violates {name:?}.");
    match property {
        Property::Always(holds) => (!holds(value)).then(|| (Mistake::Always, violates())),
        Property::Sometimes(_) => None,
        Property::Finally(holds) => {
            (!holds(value, &completed_updates(events))).then(|| (Mistake::Finally, violates()))
        }
        Property::Reference(answer) => {
            let updates =
                Some(completed_updates(events)).filter(|updates| is_sequential(updates))?;
            subject.queries.iter().find_map(|query| {
                let (found, expected) = (value.answer(query), answer(&updates, query));
                let [query, text] = [short_debug(query), short_debug(&expected)];
                let text = format!(
                    "For {query}, the reference answers {text} and not {}.",
                    short_debug(&found)
                );
                (!is_same(&found, &expected)).then_some((Mistake::Reference, text))
            })
        }
    }
}

/// Looks for answers that depend on clocks or identifiers although no updates are concurrent. Returns the
/// cause and an example.
///
/// Such a dependency is not necessarily a mistake. A service with deadlines, for example, intends it.
pub fn find_needless_dependency(
    subject: &Subject,
    events: &[Event],
    answers: &[ErasedAnswer],
) -> Option<(&'static str, String)> {
    let updates = Some(completed_updates(events)).filter(|updates| is_sequential(updates))?;
    let ops: Vec<_> = updates.iter().map(|update| &update.op).collect();
    let describe_difference = |events: Vec<Event>| {
        let other = subject.answers_after(&events)?;
        let index = first_difference(answers, &other)?;
        let texts = [&answers[index], &other[index]].map(|answer| format!("{answer:?}"));
        // Ignore the difference if the answers merely display a time or an identifier.
        (without_large_numbers(&texts[0]) != without_large_numbers(&texts[1])).then(|| {
            let [query, one, other] = [
                short_debug(&subject.queries[index]),
                short_debug(&answers[index]),
                short_debug(&other[index]),
            ];
            format!("After {}, {query} answers {one}, but {other}", short_debug(&ops))
        })
    };

    // First experiment: give the updates strictly increasing times.
    let mut latest_ms = 0;
    let mut times = BTreeMap::new();
    for update in updates.iter().filter(|update| update.time_ms > 0) {
        latest_ms = update.time_ms.max(latest_ms + 1);
        times.insert(update.id, latest_ms);
    }
    let in_order =
        map_records(events, |record| record.time_ms = times.get(&record.id).copied().unwrap_or(0));
    if let Some(example) = describe_difference(in_order) {
        return Some((
            "the clocks of clients",
            format!("{example} if each update has a later time than the one before."),
        ));
    }

    // Second experiment: reverse the order of the client identifiers. Skip it if a request refers to an
    // update by its identifier, which `Debug` prints with a `#`, because that reference would break.
    if format!("{ops:?} {:?}", subject.queries).contains('#') {
        return None;
    }
    let flipped = |id: RequestId| RequestId { client: ClientId(!id.client.0), ..id };
    let mut example =
        describe_difference(map_records(events, |record| record.id = flipped(record.id)))?;
    for (number, update) in (1..).zip(&updates) {
        for id in [update.id, flipped(update.id)] {
            example = example.replace(&format!("{id:?}"), &format!("update {number}"));
        }
    }
    Some(("the identifiers of clients", format!("{example} with other identifiers.")))
}

/// Returns the updates among these events with their outcomes.
fn completed_updates(events: &[Event]) -> Vec<Completed<ErasedOp>> {
    let with_outcome = |record: &Arc<Record>| {
        let decided = record.decided.op.clone();
        let reason =
            if record.is_ordered() { reason_to_decline::<ErasedService>(&decided) } else { None };

        let mut seen = Vec::new();
        for other in events.iter().filter_map(Event::record) {
            if record.has_seen(other) && !seen.contains(&other.id) {
                seen.push(other.id);
            }
        }

        Completed {
            id: record.id,
            op: record.sent.op.clone(),
            outcome: reason.map_or(Ok(decided), Err),
            time_ms: record.time_ms,
            seen,
        }
    };

    let first_records = events.iter().filter(|event| matches!(event, Event::Apply(_)));
    first_records.filter_map(Event::record).map(with_outcome).collect()
}

/// Returns whether each update has seen all earlier ones, so that none are concurrent.
fn is_sequential(updates: &[Completed<ErasedOp>]) -> bool {
    updates.iter().enumerate().all(|(earlier, update)| update.seen.len() == earlier)
}
