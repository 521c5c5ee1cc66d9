//! Removes the needless records from a random history that shows a mistake.
//!
//! `scripts.rs` makes each remaining record anew, because operations and decisions depend on the earlier
//! records. So a shorter history is always one that clients can cause.

use super::{
    Counterexample, Failure, Options,
    history::{History, Record, Set, merged},
    scripts::Scripts,
    values::Mode,
};
use std::slice;

/// Returns a counterexample with the same kind of mistake, from whose history no single record can be
/// removed. After the deadline, it returns the shortest one so far.
pub fn shrink(
    scripts: &mut Scripts,
    mut history: History,
    mut found: Counterexample,
    options: &Options<'_>,
) -> Counterexample {
    let mut untried = history.len();
    while untried > 0 && !options.is_time_over() {
        untried -= 1;
        let kept = history.all() & !(1 << untried);
        let mut shorter = History::new(super::REPLICAS);
        if let Err(Failure::Mistake(again)) = rebuild(scripts, &history, kept, &mut shorter)
            && again.mistake == found.mistake
        {
            found = again;
            history = shorter;
            untried = history.len();
        }
    }
    found
}

/// Adds a similar record to `shorter` for each kept record of `original`, until a mistake shows.
fn rebuild(
    scripts: &mut Scripts,
    original: &History,
    kept: Set,
    shorter: &mut History,
) -> Result<(), Failure> {
    scripts.values.restart(Mode::Shrinking);
    // The original of each record of `shorter`.
    let mut originals: Vec<&Record> = Vec::new();
    for (_, record) in original.members(kept) {
        let pairs = || originals.iter().zip(shorter.records());
        let causes = pairs().filter(|(old, _)| record.prev.covers(&old.ts));
        let view =
            shorter.view_from(causes.fold(shorter.zero(), |ts, (_, new)| merged(&ts, &new.ts)));
        let repeated = pairs().find(|(old, _)| old.id == record.id).map(|(_, new)| new.id);
        let is_similar = |new: &Record| match repeated {
            Some(id) => new.id == id,
            None => new.sent.kind == record.sent.kind && !shorter.has_update(shorter.all(), new.id),
        };
        let similarity = |new: &Record| {
            let has_same_decision = new.decided.bytes == record.decided.bytes;
            (new.sent.bytes == record.sent.bytes, has_same_decision, new.origin == record.origin)
        };
        let possible = scripts.next_records(shorter, slice::from_ref(&view))?;
        let Some(new) = possible.into_iter().filter(is_similar).max_by_key(similarity) else {
            continue;
        };
        originals.push(record);
        *shorter = shorter.with(new);
        scripts.values.judge(shorter, true)?;
    }
    // A mistake of `decide` shows while the next records are made.
    scripts.next_records(shorter, &shorter.views()).map(drop)
}
