//! Shrinks a failing random history to a short counterexample, by removing one record at a time for as long
//! as the mistake remains.
//!
//! A record cannot simply be cut out, because the operation that a client chooses, and the result of
//! `Service::decide`, depend on earlier records. So `scripts.rs` generates each remaining record again, which
//! ensures that real clients could produce the shorter history.
//!
//! `history.rs` defines *record*, *history* and *view*. The *samples* are the test operations that the
//! service provides.

use super::{
    Counterexample, Failure, Mistake, Options,
    history::{History, Record, RecordSet, merged},
    scripts::{Client, FIRST_TIME_MS, Scripts, duplicates},
    values::Mode,
};
use chinwag_proto::causal::RequestId;
use std::slice;

/// A client number that no random history uses. This client has no writes of its own to read back, so
/// it may read any causally closed subset of the history.
const UNUSED_CLIENT: u64 = 199;

/// Returns a counterexample with the same kind of mistake, from whose history no single record can be
/// removed. After the deadline, it returns the shortest one so far.
pub fn shrink(
    scripts: &mut Scripts,
    mut history: History,
    mut found: Counterexample,
    options: &Options<'_>,
) -> Counterexample {
    let mut try_shrink = |history: &mut History, kept, has_short_ids| {
        let mut shorter = History::new(super::REPLICAS);
        match rebuild(scripts, history, kept, has_short_ids, &mut shorter) {
            Err(Failure::Mistake(again)) if has_same_cause(again.mistake, found.mistake) => {
                found = again;
                *history = shorter;
                true
            }
            Ok(()) | Err(_) => false,
        }
    };

    let mut untried = history.len();
    while untried > 0 && !options.is_time_over() {
        untried -= 1;
        let kept = history.all() & !(1 << untried);
        if try_shrink(&mut history, kept, /* has_short_ids */ false) {
            untried = history.len();
        }
    }

    // Finally, try replacing the random client identifiers by short, readable ones.
    let all = history.all();
    try_shrink(&mut history, all, /* has_short_ids */ true);
    found
}

/// Returns whether the shorter history's mistake has the same cause.
///
/// A failure that was blamed on a duplicate may really come from updates that do not commute. A duplicate
/// gives its update a second timestamp, with which replicas can apply the updates in a new order.
fn has_same_cause(shorter: Mistake, longer: Mistake) -> bool {
    let is_commutativity = matches!(shorter, Mistake::Commutativity | Mistake::ForcedCommutativity);
    shorter == longer || (longer == Mistake::Duplicate && is_commutativity)
}

/// Rebuilds the `kept` records of `original` in `shorter`, each as the most similar record that is still
/// possible. Returns the first failure, which is what the caller hopes for.
fn rebuild(
    scripts: &mut Scripts,
    original: &History,
    kept: RecordSet,
    has_short_ids: bool,
    shorter: &mut History,
) -> Result<(), Failure> {
    scripts.values.reset(Mode::Shrinking);

    // The original of each record of `shorter`.
    let mut originals: Vec<&Record> = Vec::new();
    for (_, record) in original.records_in(kept) {
        let pairs = || originals.iter().zip(shorter.records());
        // A client always sees its own earlier updates, even if the record through which it saw one is
        // removed.
        let is_own = |prior: &Record| prior.id.client == record.id.client;
        let causes = pairs().filter(|(prior, _)| record.has_seen(prior) || is_own(prior));
        let view =
            shorter.view_from(causes.fold(shorter.zero_ts(), |ts, (_, new)| merged(&ts, &new.ts)));

        let duplicate_id = pairs().find(|(prior, _)| prior.id == record.id).map(|(_, new)| new.id);
        let candidates = if let Some(id) = duplicate_id {
            duplicates(shorter).filter(|new| new.id == id).collect()
        } else if let Some(pause_ms) = record.issued_after_ms {
            // An expiry or a tick, which a replica issues without a client.
            scripts.replica_updates(shorter, &view, &[pause_ms])?
        } else {
            let earlier = originals.iter().filter(|prior| is_own(prior)).count() as u64;
            let id = if has_short_ids {
                RequestId::in_model(record.client_number, earlier)
            } else {
                record.id
            };
            let client = Client { id, number: record.client_number, time_ms: record.time_ms };
            scripts.client_updates(shorter, &client, &view, slice::from_ref(&view))?
        };

        let similarity = |new: &Record| {
            let has_same_version =
                new.sent.unmigrated.is_some() == record.sent.unmigrated.is_some();
            let has_same_decision = new.decided.bytes == record.decided.bytes;
            let has_same_op = new.sent.bytes == record.sent.bytes;
            (has_same_version, has_same_op, has_same_decision, new.origin == record.origin)
        };
        let same_kind = candidates.into_iter().filter(|new| new.sent.kind == record.sent.kind);
        let Some(new) = same_kind.max_by_key(similarity) else { continue };

        originals.push(record);
        *shorter = shorter.with(new);
        scripts.check(shorter, /* is_complete */ true)?;
    }

    // Some mistakes, such as a panic in `decide` or in the function that lists the sample operations, show
    // only while the possible next records are generated. So generate these, and discard them.
    let all = shorter.view_from(shorter.timestamp_of(shorter.all()));
    let client = Client {
        id: RequestId::in_model(UNUSED_CLIENT, 0),
        number: UNUSED_CLIENT,
        time_ms: FIRST_TIME_MS,
    };
    for record in shorter.records() {
        let view = shorter.view_from(record.prev.clone());
        scripts.client_updates(shorter, &client, &view, slice::from_ref(&all))?;
    }
    scripts.client_updates(shorter, &client, &all, slice::from_ref(&all)).map(drop)
}
