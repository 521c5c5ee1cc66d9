//! Judges a value by the properties of the samples, and by the one oracle that needs no property.

use super::{
    counterexample::{Mistake, short},
    history::Record,
    replay::{Event, Subject, changed, first_difference, is_same},
    surroundings::without_large_numbers,
};
use chinwag_proto::{ClientId, Completed, Property, RequestId, Service, reason_to_decline};
use chinwag_reflect::erased::{ErasedAnswer, ErasedOp, ErasedService};
use std::{collections::BTreeMap, sync::Arc};

/// A property with its name.
pub type Named = (String, Property<ErasedService>);

/// Returns the mistake and its description, if the value after these events violates a property.
pub fn violation(
    subject: &Subject,
    (name, property): &Named,
    value: &ErasedService,
    events: &[Event],
) -> Option<(Mistake, String)> {
    let violates = || format!("This violates {name:?}.");
    match property {
        Property::Always(holds) => (!holds(value)).then(|| (Mistake::Always, violates())),
        Property::Sometimes(_) => None,
        Property::Finally(holds) => {
            (!holds(value, &completed(events))).then(|| (Mistake::Finally, violates()))
        }
        Property::Reference(answer) => {
            let updates = Some(completed(events)).filter(|updates| is_sequential(updates))?;
            subject.queries.iter().find_map(|query| {
                let (found, expected) = (value.answer(query), answer(&updates, query));
                let [query, text] = [short(query), short(&expected)];
                let text =
                    format!("For {query}, the reference answers {text} and not {}.", short(&found));
                (!is_same(&found, &expected)).then_some((Mistake::Reference, text))
            })
        }
    }
}

/// Looks for answers that depend on clocks or identifiers although no updates are concurrent. Returns the
/// cause and an example.
///
/// This is no certain mistake, because a service can ask for it, as one with deadlines does.
pub fn needless_dependency(
    subject: &Subject,
    events: &[Event],
    answers: &[ErasedAnswer],
) -> Option<(&'static str, String)> {
    let updates = Some(completed(events)).filter(|updates| is_sequential(updates))?;
    let ops: Vec<_> = updates.iter().map(|update| &update.op).collect();
    let differences = |events: Vec<Event>| {
        let other = subject.answers_after(&events)?;
        let place = first_difference(answers, &other)?;
        let texts = [&answers[place], &other[place]].map(|answer| format!("{answer:?}"));
        // An answer may show a time or an identifier.
        (without_large_numbers(&texts[0]) != without_large_numbers(&texts[1])).then(|| {
            let [query, one, other] =
                [short(&subject.queries[place]), short(&answers[place]), short(&other[place])];
            format!("After {}, {query} answers {one}, but {other}", short(&ops))
        })
    };
    let mut latest_ms = 0;
    let mut times = BTreeMap::new();
    for update in updates.iter().filter(|update| update.time_ms > 0) {
        latest_ms = update.time_ms.max(latest_ms + 1);
        times.insert(update.id, latest_ms);
    }
    let in_order =
        changed(events, |record| record.time_ms = times.get(&record.id).copied().unwrap_or(0));
    if let Some(example) = differences(in_order) {
        return Some((
            "the clocks of clients",
            format!("{example} if each update has a later time than the one before."),
        ));
    }
    // `Debug` prints each identifier with this character. An operation with one needs it unchanged.
    if format!("{ops:?} {:?}", subject.queries).contains('#') {
        return None;
    }
    let flipped = |id: RequestId| RequestId { client: ClientId(!id.client.0), ..id };
    let mut example = differences(changed(events, |record| record.id = flipped(record.id)))?;
    for (number, update) in (1..).zip(&updates) {
        for id in [update.id, flipped(update.id)] {
            example = example.replace(&format!("{id:?}"), &format!("update {number}"));
        }
    }
    Some(("the identifiers of clients", format!("{example} with other identifiers.")))
}

/// Returns the updates among these events with their outcomes.
fn completed(events: &[Event]) -> Vec<Completed<ErasedOp>> {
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

fn is_sequential(updates: &[Completed<ErasedOp>]) -> bool {
    updates.iter().enumerate().all(|(earlier, update)| update.seen.len() == earlier)
}
