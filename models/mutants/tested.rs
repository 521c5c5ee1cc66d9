//! Seeded bugs of the protocol that a test finds instead of a model of the catalogue.

use chinwag::{RecordKey, ReplicaId, Rules, Timestamp, rules::STANDARD};

macro_rules! bugs {
    ($($name:literal, { $rule:ident: $is:expr };)*) => {
        &[$(($name, Rules { $rule: $is, ..STANDARD })),*]
    };
}

/// The rules of each bug, by name.
#[rustfmt::skip]
pub const TESTED: &[(&str, Rules)] = bugs! {
    // ---- updates and queries ----
    "counts no new update", { count: |held, _, _| held.clone() };
    "reflects no update", { reflect: |_, _, _, _| () };
    "awaits the wrong record", { awaits: |_, _, _| Some(RecordKey { origin: ReplicaId(1), seq: 7 }) };
    "forgets identifiers of blocked updates", { forgets: |f| f.everywhere && f.candidate < f.acknowledged };
    "holds every query back", { may_answer: |_, _, _| false };
    "compares 8 bits", { may_answer: |prev, ts, _| covers::<8>(ts, prev) };
    "compares 16 bits", { may_answer: |prev, ts, _| covers::<16>(ts, prev) };
    "compares 32 bits", { may_answer: |prev, ts, _| covers::<32>(ts, prev) };

    // ---- gossip ----
    "finds nothing new", { has_news: |_, _, _| false };
    "credits peers with its own records", { knows_at_start: |_, held, _| held.clone() };
    "learns from incomplete gossip",
        { learn: |known, ts, _, covered| { let mut known = known.clone(); if covered { known.merge(ts); } known } };

    // ---- replacement ----
    "accepts every epoch", { accepts_epoch: |_, _| true };
    "copies without confirmations", { may_copy: |_, _| true };

    // ---- ordered updates ----
    "accepts proposals of old views", { may_accept: |_, _, _| true };
    "replies before all have applied", { is_everywhere: |_, _| true };

    // ---- subscriptions ----
    "continues at any replica", { may_continue: |_, _| true };
    "resumes from any position", { may_resume: |_, _| true };
    "ignores other records of an update", { has_seen: |position, _, ts, _| position.covers(ts) };
    "compares only the origin's entry",
        { has_seen: |position, key, _, others| position.get(key.origin) >= key.seq || others.iter().any(|ts| position.covers(ts)) };
    "never raises the feed's floor", { feed_floor: |floor, _, _| floor.clone() };
    "starts the feed at zero", { feed_floor_at_start: |ts| Timestamp::zero(ts.len()) };
};

/// Compares only the lowest bits of each count.
fn covers<const BITS: u32>(a: &Timestamp, b: &Timestamp) -> bool {
    let low = |count: u64| count & ((1 << BITS) - 1);
    a.entries().zip(b.entries()).all(|((_, a), (_, b))| low(a) >= low(b))
}
