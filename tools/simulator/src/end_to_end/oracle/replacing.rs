//! Checks which values a write to the store replaces. A key keeps concurrent values side by side, so a write
//! must remove those that came before it.
//!
//! Each write stores its own tag, the number of the update, as its text. So the values of a key show which
//! writes have survived, and the check needs no timestamps.

use crate::{
    end_to_end::ledger::Tags,
    outcome::{Counts, Feature},
};
use chinwag_model_catalogue::store::{texts, write};
use chinwag_service::store::{ReadContext, Store, StoreOp};
use std::collections::BTreeMap;

/// The key of plain writes, which replace all values that their replica has.
const NOTE: &str = "note";

/// The key of writes with a context, which replace only the values that an earlier read has shown.
const DRAFT: &str = "draft";

/// The last answer that a user has got.
#[derive(Clone, Default)]
pub struct LastRead {
    pub context: ReadContext,
    pub applied: Tags,
}

/// The updates that come before a write of a user.
pub struct Before<'a> {
    /// The updates that the user knows.
    pub known: &'a Tags,
    /// The updates that all replicas have, so that the session learns of them whichever replica it asks.
    pub latest: Tags,
    pub read: &'a LastRead,
}

/// The writes of both keys by their tags, each with the updates that it must replace.
#[derive(Default)]
pub(super) struct ReplacingOracle {
    notes: BTreeMap<u32, Tags>,
    drafts: BTreeMap<u32, Tags>,
    /// The writes that really test the rule, because replacing just the values known to their user would give
    /// another result. They are counted to show that runs cover these cases.
    witnesses: BTreeMap<u32, Feature>,
}

impl ReplacingOracle {
    /// Returns a write of [`NOTE`], and remembers which updates it must replace.
    pub fn plain_write(&mut self, tag: u32, before: &Before<'_>) -> StoreOp {
        let unknown = before.latest.without(before.known);
        if self.notes.keys().any(|note| unknown.contains(*note)) {
            self.witnesses.insert(tag, Feature::ReplacingWrite);
        }

        let mut replaced = unknown;
        replaced.merge(before.known);
        self.notes.insert(tag, replaced);
        write(NOTE, &tag.to_string(), None)
    }

    /// Adds `latest` to the updates that the plain write `tag` must replace.
    pub fn require_replaced(&mut self, tag: u32, latest: &Tags) {
        self.notes.entry(tag).or_default().merge(latest);
    }

    /// Returns a write of [`DRAFT`] that must replace exactly the values of the user's last read.
    pub fn write_with_context(&mut self, tag: u32, before: &Before<'_>) -> StoreOp {
        let LastRead { context, applied } = before.read.clone();
        let unread = before.known.without(&applied);
        if self.drafts.keys().any(|draft| unread.contains(*draft)) {
            self.witnesses.insert(tag, Feature::ContextWrite);
        }

        self.drafts.insert(tag, applied);
        write(DRAFT, &tag.to_string(), None).with_context(context)
    }

    pub fn on_acknowledged(&self, counts: &mut Counts, tag: u32) {
        if let Some(feature) = self.witnesses.get(&tag) {
            counts.add(*feature);
        }
    }

    /// Checks that the writes among these applied updates have removed the values that they must replace,
    /// except for the `excused` values.
    pub fn check_replaced(
        &self,
        store: &Store,
        applied: &Tags,
        excused: &Tags,
    ) -> Result<(), &'static str> {
        for (key, writes, property) in [
            (NOTE, &self.notes, "a write replaces all values that its replica had"),
            (DRAFT, &self.drafts, "a write with a context replaces the values of its read"),
        ] {
            let replaced = replaced_by(writes, applied).without(excused);
            if writes_in(store, key).iter().any(|write| replaced.contains(write)) {
                return Err(property);
            }
        }
        Ok(())
    }

    /// Checks that writes with a context have removed only the values that their reads showed. The `excused`
    /// updates are ignored, because they may have been lost and come back.
    pub fn check_kept(
        &self,
        store: &Store,
        applied: &Tags,
        excused: &Tags,
    ) -> Result<(), &'static str> {
        let expected = applied.without(&replaced_by(&self.drafts, applied)).without(excused);
        let missing = expected.without(&writes_in(store, DRAFT));
        if self.drafts.keys().any(|draft| missing.contains(*draft)) {
            return Err("a write with a context keeps the values that its read has not shown");
        }
        Ok(())
    }
}

/// Returns the tags of the writes whose values are now stored under `key`.
fn writes_in(store: &Store, key: &str) -> Tags {
    let mut writes = Tags::default();
    for text in texts(store, key) {
        writes.add(text.parse().expect("each text is a tag"));
    }
    writes
}

/// Returns the updates that must have been replaced by those `writes` that are in `applied`.
fn replaced_by(writes: &BTreeMap<u32, Tags>, applied: &Tags) -> Tags {
    let mut all = Tags::default();
    for (_, replaced) in writes.iter().filter(|(tag, _)| applied.contains(**tag)) {
        all.merge(replaced);
    }
    all
}
