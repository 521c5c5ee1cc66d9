//! Properties of checked puts and deletions. A replica refuses a *checked* update that would miss one of its
//! values, and the client then sends it again with newer dependencies: see `node/checked.rs`.
//!
//! Each put in a model writes its own name as the value, so the values of a key show which puts have
//! survived.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties. A
//! *witness* is a situation that a model must reach.

use super::{
    reason::{Verdict, join, update},
    store::{applied, operation, texts_at},
};
use crate::{
    application::{Op, Tag, Tags, name},
    node::{CheckedCall, ModelReplicaState},
    view::{Record, View},
};
use chinwag_service::store::StoreOp;
use serde::{Deserialize, Serialize};

/// The puts that a replica has applied to the key of an update, before this update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EarlierPuts {
    /// All of these puts, including those whose values are gone.
    all: Tags,
    /// The puts in `all` whose values no other update had replaced or deleted.
    shown: Tags,
}

impl EarlierPuts {
    /// Collects the puts that `node` has applied to the key of `op` before `op` itself.
    pub(crate) fn at(node: &ModelReplicaState, op: &Op) -> Self {
        let key = op.as_store_op().map(StoreOp::key);
        let before: Tags = node.order().iter().copied().take_while(|tag| *tag != op.tag).collect();
        let earlier =
            || puts(node).filter(|put| key_of(put) == key && before.contains(tag_of(put)));

        Self {
            all: earlier().map(tag_of).collect(),
            shown: earlier().filter(|put| shows(node, put)).map(tag_of).collect(),
        }
    }
}

/// Unless a checked update times out, it replaces all values that its key had at the replica that checked it.
/// See `docs/reference/properties.md#a-checked-update-replaces-the-values-of-its-replica`.
pub fn replaces_values(view: &View<'_>) -> Verdict {
    for (tag, call) in calls(view).filter(|(_, call)| !call.has_timed_out) {
        let Some((node, put)) = value_left(view, tag, call) else { continue };
        let text = format!(
            "{} has applied the checked update {tag}, but the key {:?} still has the value of {}. The \
             replica that checked {tag} already had that value, so {tag} must replace it.",
            view.name_of(node),
            key_of(put).unwrap_or_default(),
            update(put),
            tag = name(tag)
        );
        return Err(text.into());
    }
    Ok(())
}

/// After a checked update without a timeout, its client never reads, at any replica, a value that the
/// checking replica had applied earlier. This includes values that another client had already deleted there.
/// See `docs/reference/properties.md#a-client-reads-no-value-from-before-its-checked-update`.
pub fn reads_no_earlier_value(view: &View<'_>) -> Verdict {
    for client in &view.clients {
        let Some(answer) = client.last_answer.as_ref().map(|last| &last.answer) else { continue };
        let is_shown = |put: Tag| answer.shown.contains(&format!("{:?}", name(put)));

        for tag in &answer.order {
            let call = client.checked_calls.get(tag).filter(|call| !call.has_timed_out);
            let Some(earlier) = call.and_then(|call| call.earlier) else { continue };
            for put in answer.order.iter().filter(|put| earlier.all.contains(**put)) {
                ensure!(
                    !is_shown(*put),
                    "After its checked update {tag}, {} reads {}. That has the value of update {}, which \
                     the replica that checked {tag} had applied before it.",
                    view.name_of_client(client),
                    answer.shown,
                    name(*put),
                    tag = name(*tag)
                );
            }
        }
    }
    Ok(())
}

/// A deletion that has seen one record of a put removes its value for good, however often the put was sent.
/// See `docs/reference/properties.md#a-deleted-value-never-returns`.
pub fn deleted_values_never_return(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        for put in puts(node) {
            for deletion in deletions(node, put).filter(|later| later.update.prev.covers(&put.ts)) {
                ensure!(
                    !shows(node, put),
                    "{rm} has applied {}, which had seen {} and deletes its key {:?}. But that key has \
                     the deleted value again.",
                    update(deletion),
                    update(put),
                    key_of(put).unwrap_or_default()
                );
            }
        }
    }
    Ok(())
}

/// Puts never replace each other in a circle, so a key that nobody has deleted keeps a value.
/// See `docs/reference/properties.md#puts-leave-a-value`.
pub fn puts_leave_a_value(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let kept = puts(node).filter(|put| deletions(node, put).next().is_none());
        for key in kept.filter_map(key_of) {
            ensure!(
                !texts_at(node, key).is_empty(),
                "{rm} has no value for the key {key:?}, although nobody has deleted it, and these puts \
                 have written it: {}.",
                join(puts(node).filter(|put| key_of(put) == Some(key)).map(update))
            );
        }
    }
    Ok(())
}

// ---- witnesses ----

/// An update has passed its check, although its key had been written before.
pub fn takes_one_trip(view: &View<'_>) -> bool {
    calls(view).any(|(_, call)| {
        let is_overwrite = call.earlier.is_some_and(|puts| puts.all != Tags::default());
        is_overwrite && !call.is_renewed && !call.has_timed_out
    })
}

/// An update has failed its check, and is acknowledged with its new dependencies.
pub fn takes_two_trips(view: &View<'_>) -> bool {
    calls(view).any(|(tag, call)| {
        call.is_renewed && view.clients.iter().any(|client| client.acknowledged.contains(tag))
    })
}

/// A value survives a checked update that has timed out. This shows the limit of the guarantee: a retry keeps
/// its dependencies, so it can miss a value.
pub fn a_value_stays_after_a_timeout(view: &View<'_>) -> bool {
    calls(view).any(|(tag, call)| call.has_timed_out && value_left(view, tag, call).is_some())
}

// ---- calls and records ----

fn calls<'a>(view: &'a View<'_>) -> impl Iterator<Item = (Tag, &'a CheckedCall)> {
    view.clients.iter().flat_map(|client| &client.checked_calls).map(|(tag, call)| (*tag, call))
}

/// Finds a replica that has applied the update, and a put whose value it still shows although the checking
/// replica had that value.
fn value_left<'a>(
    view: &View<'a>,
    tag: Tag,
    call: &CheckedCall,
) -> Option<(&'a ModelReplicaState, &'a Record)> {
    let earlier = call.earlier?;
    view.replicas.iter().filter(|(_, node)| node.applied().contains(tag)).find_map(|&(_, node)| {
        let put = puts(node).find(|put| earlier.shown.contains(tag_of(put)) && shows(node, put))?;
        Some((node, put))
    })
}

fn puts(node: &ModelReplicaState) -> impl Iterator<Item = &Record> {
    applied(node).filter(|record| matches!(operation(record), Some(StoreOp::Put { .. })))
}

/// Returns the applied deletions of the key of a put.
fn deletions<'a>(node: &'a ModelReplicaState, put: &'a Record) -> impl Iterator<Item = &'a Record> {
    applied(node).filter(move |record| {
        matches!(operation(record), Some(StoreOp::Delete(_))) && key_of(record) == key_of(put)
    })
}

/// Returns whether the value of this put is still present at the replica.
fn shows(node: &ModelReplicaState, put: &Record) -> bool {
    key_of(put).is_some_and(|key| texts_at(node, key).contains(&name(tag_of(put))))
}

fn key_of(record: &Record) -> Option<&str> {
    operation(record).map(StoreOp::key)
}

fn tag_of(record: &Record) -> Tag {
    record.update.op.tag
}
