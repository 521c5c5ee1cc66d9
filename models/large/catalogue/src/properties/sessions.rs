//! The session guarantees, such as read your writes and monotonic reads.
//!
//! Most are checked in `node/client.rs` when an answer arrives. These checks compare the answer with what the
//! client has written and read, so they do not rely on the protocol's timestamps.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::{
    causality::applied_after,
    reason::{Verdict, update},
    step_properties::holds_in_steps,
};
use crate::{
    application::{Tags, names},
    node::violation,
    view::{Record, View},
};
use chinwag_proto::membership::GAP_NUMBERS;

/// Every answer contains the client's earlier updates.
/// See `docs/reference/properties.md#read-your-writes`.
pub fn reads_own_writes(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::OWN_WRITES)
}

/// Every answer contains all updates of earlier answers.
/// See `docs/reference/properties.md#monotonic-reads`.
pub fn reads_are_monotonic(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::MONOTONIC_READS)
}

/// Every answer contains the updates that other clients had mentioned.
/// See `docs/reference/properties.md#a-client-sees-updates-that-other-clients-told-it-about`.
pub fn sees_updates_from_client_messages(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::CLIENT_MESSAGE)
}

/// Every replica applies a client's updates in the order in which the client submitted them.
/// See `docs/reference/properties.md#monotonic-writes`.
pub fn writes_are_monotonic(view: &View<'_>) -> Verdict {
    applied_after(view, "written", |cause| cause.own)
}

/// Every replica applies the updates that a client had read before the client's next update.
/// See `docs/reference/properties.md#writes-follow-reads`.
pub fn writes_follow_reads(view: &View<'_>) -> Verdict {
    applied_after(view, "read", |cause| cause.read)
}

/// The timestamp of an answer covers the dependencies of the query.
/// See `docs/reference/properties.md#a-read-reflects-everything-its-session-has-seen`.
pub fn answers_are_fresh(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::FRESH)
}

/// An answer contains all updates in its timestamp.
/// See `docs/reference/properties.md#an-answer-contains-the-updates-that-its-timestamp-covers`.
pub fn answers_reflect_their_timestamp(view: &View<'_>) -> Verdict {
    for (client, _, node) in view.client_replica_pairs() {
        let Some(seen) = &client.last_answer else { continue };
        let shown = Tags::from_slice(&seen.answer.order);

        // After the loss of a member, its count jumps by about `GAP_NUMBERS`. The timestamp of an answer
        // then covers the member's lost records too, although the answer cannot contain them.
        let may_be_lost = |r: &Record| {
            seen.ts.get(r.origin) >= r.key().seq + GAP_NUMBERS / 2 && node.changes.is_some()
        };
        for record in node.records().filter(|r| seen.ts.covers(&r.ts) && !may_be_lost(r)) {
            ensure!(
                shown.contains(record.update.op.tag),
                "{} got the answer {} at {:?}. That timestamp covers {} at {:?}, which the answer lacks.",
                view.name_of_client(client),
                names(&seen.answer.order),
                seen.ts,
                update(record),
                record.ts
            );
        }
    }
    Ok(())
}
