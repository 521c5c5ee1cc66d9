//! Properties of what a replica reports to subscribers and to its service.
//!
//! A subscriber polls a replica's *feed*, its list of recently applied updates. It sends its *cursor*, the
//! timestamp that it has reached, possibly at another replica. An update is *settled* once all members have
//! applied it, so that the service can drop its tombstones.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::reason::{Verdict, join, update};
use crate::{
    application::{Application, FENCE, Tag, Tags, Value, name, names},
    node::{FeedState, ModelReplicaState, panics},
    view::{Record, View},
};
use chinwag_proto::{causal::Timestamp, node::Unseen};

/// A subscriber that resumes from any cursor of any replica gets exactly the updates that it has not seen,
/// in this replica's order. It is told that its cursor is too old only if the feed may lack some of them.
/// See `docs/reference/properties.md#a-subscriber-gets-every-update-once-and-in-order`.
pub fn subscribers_get_every_update_once(view: &View<'_>) -> Verdict {
    for ((rm, a), (_, b)) in view.named_pairs() {
        if let Some(mistake) = wrong_poll(a, b) {
            return Err(format!("{rm} {mistake}.").into());
        }
    }
    Ok(())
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

            if !is_right {
                return Some(wrong_reply(here, kept, (cursor, *seen), &result));
            }
            if short.len() != kept || short.is_empty() != (kept == 0) {
                return Some(format!(
                    "cannot shorten its feed of {} updates to {kept}",
                    feed.len()
                ));
            }
        }
    }
    None
}

/// Describes the wrong reply of a replica whose feed has `kept` updates. The subscriber has a cursor,
/// and has seen some updates.
fn wrong_reply(
    here: &ModelReplicaState,
    kept: usize,
    (cursor, seen): (&Timestamp, Tags),
    reply: &Unseen<Application>,
) -> String {
    let reply = match reply {
        Unseen::NotYet => "tells it to wait".to_owned(),
        Unseen::TooOld => "tells it that its cursor is too old".to_owned(),
        Unseen::Updates(updates) if updates.is_empty() => {
            "tells it that it is up to date".to_owned()
        }
        Unseen::Updates(updates) => {
            format!("sends it {}", join(updates.iter().map(|(_, op)| name(op.tag))))
        }
    };

    let unknown = seen.difference(here.applied());
    let situation = if unknown.is_empty() {
        format!("has seen {seen}, and lacks {}", join(unseen(here, seen).map(name)))
    } else {
        format!("has seen {unknown}, which this replica lacks")
    };
    format!(
        "has applied {}, and keeps {kept} of these updates in its feed. A subscriber with the cursor \
         {cursor:?} {situation}. But the replica {reply}",
        names(here.order())
    )
}

fn unseen(replica: &ModelReplicaState, seen: Tags) -> impl Iterator<Item = Tag> {
    replica.order().iter().copied().filter(move |tag| !seen.contains(*tag))
}

/// Every replica has applied the updates that [`Service::settled`](chinwag_proto::service::Service::settled)
/// has reported. If an update was trimmed from the log while a member was absent, only the reporting replica
/// must have applied it.
/// See `docs/reference/properties.md#a-settled-update-is-applied-everywhere`.
pub fn settled_updates_are_applied(view: &View<'_>) -> Verdict {
    for ((_, a), (j, b)) in view.replica_pairs() {
        let matters = view.waits_for(j) && !a.has_removed(b);
        let replica = &a.state.durable;
        let is_trimmed = |ts| replica.discarded().covers(ts) && !replica.everywhere().covers(ts);

        for record in settled(a) {
            let peer = (matters && !is_trimmed(&record.ts)).then_some(b);
            for node in [a].into_iter().chain(peer) {
                ensure!(
                    node.applied().contains(record.update.op.tag),
                    "{} has told its service that every member has applied {}, but {} has applied only {}.",
                    view.name_of(a),
                    update(record),
                    view.name_of(node),
                    names(node.order())
                );
            }
        }
    }
    Ok(())
}

/// In the end, the service knows that all of its updates are settled, so that it keeps no tombstones.
/// See `docs/reference/properties.md#every-update-is-eventually-settled`.
pub fn all_settled(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        let Value::Settled(entries) = &replica.value().value else { continue };
        ensure!(
            covers(entries, replica.value_ts()),
            "{rm} ends with its value at {:?}, but never tells its service that every member has applied {}.",
            replica.value_ts(),
            join(node.records().filter(|r| !covers(entries, &r.ts)).map(update))
        );
    }
    Ok(())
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
