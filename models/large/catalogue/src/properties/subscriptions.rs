//! Properties of what a replica reports to subscribers and to its service.
//!
//! A subscriber polls a replica's *feed*, its list of recently applied updates. It sends its *cursor*, the
//! timestamp that it has reached, possibly at another replica. An update is *settled* once all members have
//! applied it, so that the service can drop its tombstones.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use crate::{
    application::{FENCE, Tag, Tags, Value},
    node::{FeedState, ModelReplicaState, panics},
    view::{Record, View},
};
use chinwag_proto::{causal::Timestamp, node::Unseen};

/// A subscriber that resumes from any cursor of any replica gets exactly the updates that it has not seen,
/// in this replica's order. It is told that its cursor is too old only if the feed may lack some of them.
/// See `docs/reference/properties.md#a-subscriber-gets-every-update-once-and-in-order`.
pub fn subscribers_get_every_update_once(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| wrong_poll(a, b).is_none())
}

/// Polls `here` from each cursor of `here` and of `other`, and describes the first wrong result.
fn wrong_poll(here: &ModelReplicaState, other: &ModelReplicaState) -> Option<String> {
    here.feed.as_ref()?;
    panics::catch(/* step_properties */ true, || first_wrong_poll(here, other))
        .unwrap_or_else(|message| Some(format!("panics in a poll: {message}")))
}

fn first_wrong_poll(here: &ModelReplicaState, other: &ModelReplicaState) -> Option<String> {
    let (own, foreign) = here.feed.as_ref().zip(other.feed.as_ref())?;
    let FeedState { feed, started_at, rules, .. } = &**own;
    let value_ts = here.state.durable.value_ts();
    if feed.reached() != value_ts {
        return Some(format!(
            "has its feed at {:?}, and its value at {value_ts:?}",
            feed.reached()
        ));
    }

    // A real feed has a size limit, so try it at every shorter length too.
    for kept in (0..=feed.len()).rev() {
        let mut short = feed.clone();
        short.evict_while(rules, |feed| feed.len() > kept);

        for (cursor, seen) in own.cursors.iter().chain(&foreign.cursors) {
            let is_complete = kept == feed.len()
                && cursor.covers(started_at)
                && !here.state.durable.has_lost(cursor);
            let result = short.unseen(rules, cursor);
            let is_right = match &result {
                Unseen::NotYet => !value_ts.covers(cursor),
                Unseen::TooOld => value_ts.covers(cursor) && cursor != value_ts && !is_complete,
                Unseen::Updates(updates) => {
                    let told = updates.iter().map(|(_, op)| op.tag).filter(|tag| *tag != FENCE);
                    updates.len() <= kept
                        && seen.is_subset(here.applied())
                        && told.eq(unseen(here, *seen))
                }
            };

            if !is_right || short.len() != kept || short.is_empty() != (kept == 0) {
                return Some(format!(
                    "has applied {:?} and keeps {kept} of them in its feed. A subscriber at \
                     {cursor:?} has seen {seen:?}, and gets {result:?}",
                    here.applied()
                ));
            }
        }
    }
    None
}

fn unseen(replica: &ModelReplicaState, seen: Tags) -> impl Iterator<Item = Tag> {
    replica.order().iter().copied().filter(move |tag| !seen.contains(*tag))
}

/// Every replica has applied the updates that [`Service::settled`](chinwag_proto::service::Service::settled)
/// has reported. If an update was trimmed from the log while a member was absent, only the reporting replica
/// must have applied it.
/// See `docs/reference/properties.md#a-settled-update-is-applied-everywhere`.
pub fn settled_updates_are_applied(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (j, b))| {
        let matters = view.waits_for(j) && !a.has_removed(b);
        let replica = &a.state.durable;
        let is_trimmed = |ts| replica.discarded().covers(ts) && !replica.everywhere().covers(ts);

        settled(a).all(|r| {
            let tag = r.update.op.tag;
            a.applied().contains(tag)
                && (!matters || is_trimmed(&r.ts) || b.applied().contains(tag))
        })
    })
}

/// In the end, the service knows that all of its updates are settled, so that it keeps no tombstones.
/// See `docs/reference/properties.md#every-update-is-eventually-settled`.
pub fn all_settled(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let Value::Settled(entries) = &replica.value().value else { return true };
        covers(entries, replica.value_ts())
    })
}

/// Returns the records that the service of a replica regards as settled.
pub fn settled(replica: &ModelReplicaState) -> impl Iterator<Item = &Record> {
    let value = &replica.state.durable.value().value;
    replica.records().filter(move |r| matches!(value, Value::Settled(all) if covers(all, &r.ts)))
}

fn covers(entries: &[(u16, u64)], ts: &Timestamp) -> bool {
    ts.entries().all(|(origin, count)| {
        count == 0 || entries.iter().any(|entry| entry.0 == origin.0 && entry.1 >= count)
    })
}
