//! Checks which values a write to the store replaces. Each text is the tag of its write, so the check needs
//! no timestamps.

use crate::{
    ledger::Tags,
    outcome::{Counts, Feature},
};
use chinwag_catalogue::store::{texts, write};
use chinwag_services::{Context, Store, StoreOp};
use std::collections::BTreeMap;

/// The key of plain writes, which replace all values that their replica has.
const NOTE: &str = "note";

/// The key of writes with a context, which replace only the values that an earlier read has shown.
const DRAFT: &str = "draft";

/// The last answer that a user has got.
#[derive(Clone, Default)]
pub struct LastRead {
    pub context: Context,
    pub applied: Tags,
}

/// The updates that come before a write of a user.
pub struct Before<'a> {
    /// The updates that the user knows.
    pub known: &'a Tags,
    /// The further updates that its session learns from whichever replica it asks.
    pub latest: Tags,
    pub read: &'a LastRead,
}

/// The writes of both keys by their tags, each with the updates that it must replace.
#[derive(Default)]
pub(super) struct ReplacingOracle {
    notes: BTreeMap<u32, Tags>,
    drafts: BTreeMap<u32, Tags>,
    /// The writes that would have another effect if they replaced just the values that their user knows.
    witnesses: BTreeMap<u32, Feature>,
}

impl ReplacingOracle {
    pub fn plain_write(&mut self, tag: u32, before: &Before<'_>) -> StoreOp {
        let unknown = before.latest.without(before.known);
        if self.notes.keys().any(|note| unknown.has(*note)) {
            self.witnesses.insert(tag, Feature::ReplacingWrite);
        }

        let mut replaced = unknown;
        replaced.merge(before.known);
        self.notes.insert(tag, replaced);
        write(NOTE, &tag.to_string(), None)
    }

    pub fn require_replaced(&mut self, tag: u32, latest: &Tags) {
        self.notes.entry(tag).or_default().merge(latest);
    }

    pub fn write_with_context(&mut self, tag: u32, before: &Before<'_>) -> StoreOp {
        let LastRead { context, applied } = before.read.clone();
        let unread = before.known.without(&applied);
        if self.drafts.keys().any(|draft| unread.has(*draft)) {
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
            if writes_in(store, key).iter().any(|write| replaced.has(write)) {
                return Err(property);
            }
        }
        Ok(())
    }

    /// Checks that writes with a context have removed no other values. The `excused` updates may have been
    /// lost and come back, so nothing is known about theirs.
    pub fn check_kept(
        &self,
        store: &Store,
        applied: &Tags,
        excused: &Tags,
    ) -> Result<(), &'static str> {
        let expected = applied.without(&replaced_by(&self.drafts, applied)).without(excused);
        let missing = expected.without(&writes_in(store, DRAFT));
        if self.drafts.keys().any(|draft| missing.has(*draft)) {
            return Err("a write with a context keeps the values that its read has not shown");
        }
        Ok(())
    }
}

/// Returns the writes whose values a key has.
fn writes_in(store: &Store, key: &str) -> Tags {
    let mut writes = Tags::default();
    for text in texts(store, key) {
        writes.add(text.parse().expect("each text is a tag"));
    }
    writes
}

/// Returns the updates that the applied ones among these writes must replace.
fn replaced_by(writes: &BTreeMap<u32, Tags>, applied: &Tags) -> Tags {
    let mut all = Tags::default();
    for (_, replaced) in writes.iter().filter(|(tag, _)| applied.has(**tag)) {
        all.merge(replaced);
    }
    all
}
