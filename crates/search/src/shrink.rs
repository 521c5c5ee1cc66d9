//! Removes the needless records from a random history that shows a mistake.
//!
//! `scripts.rs` makes each remaining record anew, because operations and decisions depend on the earlier
//! records. So a shorter history is always one that clients can cause.

use super::{
    Counterexample, Failure, Mistake, Options,
    history::{History, Record, Set, merged},
    scripts::{Client, FIRST_TIME_MS, Scripts, repetitions},
    values::Mode,
};
use chinwag_proto::RequestId;
use std::slice;

/// An author that no history has, and that can therefore see any part of it.
const UNUSED_AUTHOR: u64 = 199;

/// Returns a counterexample with the same kind of mistake, from whose history no single record can be
/// removed. After the deadline, it returns the shortest one so far.
pub fn shrink(
    scripts: &mut Scripts,
    mut history: History,
    mut found: Counterexample,
    options: &Options<'_>,
) -> Counterexample {
    let mut try_with = |history: &mut History, kept, has_short_ids| {
        let mut shorter = History::new(super::REPLICAS);
        match rebuild(scripts, history, kept, has_short_ids, &mut shorter) {
            Err(Failure::Mistake(again)) if is_as_good(again.mistake, found.mistake) => {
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
        if try_with(&mut history, kept, false) {
            untried = history.len();
        }
    }
    let all = history.all();
    try_with(&mut history, all, true);
    found
}

/// Returns whether a shorter history shows the same cause. A repetition can merely allow another order.
fn is_as_good(shorter: Mistake, longer: Mistake) -> bool {
    let is_of_order = matches!(shorter, Mistake::Commutativity | Mistake::ForcedCommutativity);
    shorter == longer || longer == Mistake::Repetition && is_of_order
}

/// Adds a similar record to `shorter` for each kept record of `original`, until a mistake shows.
fn rebuild(
    scripts: &mut Scripts,
    original: &History,
    kept: Set,
    has_short_ids: bool,
    shorter: &mut History,
) -> Result<(), Failure> {
    scripts.values.restart(Mode::Shrinking);
    // The original of each record of `shorter`.
    let mut originals: Vec<&Record> = Vec::new();
    for (_, record) in original.members(kept) {
        let pairs = || originals.iter().zip(shorter.records());
        // An author has seen its earlier update even if the record that it had seen is removed.
        let is_own = |old: &Record| old.id.client == record.id.client;
        let causes = pairs().filter(|(old, _)| record.has_seen(old) || is_own(old));
        let view =
            shorter.view_from(causes.fold(shorter.zero(), |ts, (_, new)| merged(&ts, &new.ts)));
        let repeated = pairs().find(|(old, _)| old.id == record.id).map(|(_, new)| new.id);
        let possible = if let Some(id) = repeated {
            repetitions(shorter).filter(|new| new.id == id).collect()
        } else if let Some(pause_ms) = record.pause_ms {
            scripts.own_updates(shorter, &view, &[pause_ms])?
        } else {
            let earlier = originals.iter().filter(|old| is_own(old)).count() as u64;
            let id =
                if has_short_ids { RequestId::in_model(record.author, earlier) } else { record.id };
            let client = Client { id, author: record.author, time_ms: record.time_ms };
            scripts.updates_of(shorter, &client, &view, slice::from_ref(&view))?
        };
        let similarity = |new: &Record| {
            let has_same_version = new.sent.old.is_some() == record.sent.old.is_some();
            let has_same_decision = new.decided.bytes == record.decided.bytes;
            let has_same_op = new.sent.bytes == record.sent.bytes;
            (has_same_version, has_same_op, has_same_decision, new.origin == record.origin)
        };
        let of_kind = possible.into_iter().filter(|new| new.sent.kind == record.sent.kind);
        let Some(new) = of_kind.max_by_key(similarity) else { continue };
        originals.push(record);
        *shorter = shorter.with(new);
        scripts.judge(shorter, true)?;
    }
    // A mistake of `decide` or of the samples shows while the next records are made.
    let all = shorter.view_from(shorter.timestamp_of(shorter.all()));
    let client = Client {
        id: RequestId::in_model(UNUSED_AUTHOR, 0),
        author: UNUSED_AUTHOR,
        time_ms: FIRST_TIME_MS,
    };
    for record in shorter.records() {
        scripts.updates_of(
            shorter,
            &client,
            &shorter.view_from(record.prev.clone()),
            slice::from_ref(&all),
        )?;
    }
    scripts.updates_of(shorter, &client, &all, slice::from_ref(&all)).map(drop)
}
