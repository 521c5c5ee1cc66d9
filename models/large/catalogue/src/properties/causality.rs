//! Properties that say which updates a replica applies, in which order, and how often.
//!
//! A *tag* identifies an update within a model. One update has several records if its client retried it at
//! several replicas.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::reason::{Verdict, join, update};
use crate::{
    application::{FENCE, Tags, name, names},
    node::Dependencies,
    view::{NodeName, Record, View},
};
use chinwag_proto::causal::{ReplicaId, Timestamp};

/// A replica has applied every received record that its value timestamp covers. That timestamp contains
/// nothing but these records and deliberately skipped sequence numbers.
/// See `docs/reference/properties.md#the-value-contains-exactly-the-updates-that-its-timestamp-covers`.
pub fn value_matches_timestamp(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        let value_ts = replica.value_ts();
        let applied = node.applied();

        let mut merged = view.constants.membership.zero();
        for record in node.records().filter(|r| value_ts.covers(&r.ts)) {
            ensure!(
                applied.contains(record.update.op.tag),
                "The value timestamp {value_ts:?} of {rm} covers {} at {:?}, but {rm} has applied only {}.",
                update(record),
                record.ts,
                names(node.order())
            );
            merged.merge(&record.ts);
        }
        for gap in replica.gaps() {
            merged.set(gap.origin, merged.get(gap.origin).max(gap.end));
        }

        ensure!(
            merged == *value_ts,
            "{rm} has the value timestamp {value_ts:?}, but has applied {}, and the records that it \
             covers add up to {merged:?}.",
            names(node.order())
        );
    }
    Ok(())
}

/// A timestamp that contains an update also contains the dependencies of this update. Malicious clients are
/// exempt.
/// See `docs/reference/properties.md#timestamps-are-causally-closed`.
pub fn timestamps_are_closed(view: &View<'_>) -> Verdict {
    if !view.constants.honest_clients {
        return Ok(());
    }

    let is_closed = |owner: NodeName, kind: &str, ts: &Timestamp, record: &Record| -> Verdict {
        ensure!(
            ts.get(record.origin) != record.key().seq || ts.covers(&record.ts),
            "The {kind} {ts:?} of {owner} counts {}, but not all of its dependencies {:?}.",
            update(record),
            record.update.prev
        );
        Ok(())
    };

    for ((rm, a), (_, b)) in view.named_pairs() {
        for record in b.records() {
            is_closed(rm, "value timestamp", a.state.durable.value_ts(), record)?;
        }
    }

    // Ordered records are exempt for clients. While an immediate update is being prepared, a reply can name
    // its position before the leader has decided its dependencies.
    for (client, _, node) in view.client_replica_pairs() {
        for record in node.records().filter(|r| r.origin != ReplicaId::SEQUENCER) {
            is_closed(view.name_of_client(client), "timestamp", &client.state.ts, record)?;
        }
    }
    Ok(())
}

/// A replica applies an update after all updates in its dependencies.
/// See `docs/reference/properties.md#updates-are-applied-in-causal-order`.
pub fn execution_respects_causality(view: &View<'_>) -> Verdict {
    for ((rm, a), (_, b)) in view.named_pairs() {
        let own: Vec<_> = a.records().collect();
        let further =
            b.records().filter(|r| a.received.get(&r.key()).is_none_or(|same| **same != **r));
        let mut unapplied: Vec<_> = a.records().chain(further).collect();
        // A fence, the no-op with which a leader fills a position, never appears among the applied updates.
        unapplied.retain(|r| r.update.op.tag != FENCE && !a.has_skipped(r));

        for tag in a.order() {
            for record in own.iter().filter(|r| r.update.op.tag == *tag) {
                let prev = &record.update.prev;
                for cause in &unapplied {
                    ensure!(
                        !prev.covers(&cause.ts),
                        "{rm} applied {} before {}: its order is {}. But the dependencies {prev:?} of the \
                         first cover the timestamp {:?} of the second.",
                        update(record),
                        update(cause),
                        names(a.order()),
                        cause.ts
                    );
                }
            }
            unapplied.retain(|r| r.update.op.tag != *tag);
        }
    }
    Ok(())
}

/// A replica applies an update after all updates that its client had written, read or been told about. This
/// checks causal order without relying on the protocol's timestamps.
/// See `docs/reference/properties.md#updates-are-applied-after-everything-their-clients-had-seen`.
pub fn execution_respects_client_dependencies(view: &View<'_>) -> Verdict {
    applied_after(view, "written, read or heard of", |cause| {
        cause.own.union(cause.read).union(cause.told)
    })
}

/// Checks that every replica applied the updates of each client after the updates in `past`. `relation` says
/// what the client has done with those, such as "read".
pub(super) fn applied_after(
    view: &View<'_>,
    relation: &str,
    past: fn(&Dependencies) -> Tags,
) -> Verdict {
    for (client, _, node) in view.client_replica_pairs() {
        let order = node.order();
        for cause in &client.dependencies {
            let Some(at) = order.iter().position(|tag| *tag == cause.tag) else { continue };
            let missing = past(cause).difference(Tags::from_slice(&order[..at]));

            // As an exception, an update is applied without dependencies that were lost with a member.
            let mut own = node.records().filter(|r| r.update.op.tag == cause.tag);
            ensure!(
                missing.is_empty()
                    || node.changes.is_some()
                        && own.any(|r| node.state.durable.has_lost(&r.update.prev)),
                "{} applied {tag} without {missing} before it: its order is {}. But {} had {relation} \
                 {missing} before it wrote {tag}.",
                view.name_of(node),
                names(order),
                view.name_of_client(client),
                tag = name(cause.tag)
            );
        }
    }
    Ok(())
}

/// No replica applies an operation twice, however often it was sent.
/// See `docs/reference/properties.md#an-update-is-applied-at-most-once`.
pub fn at_most_once(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let mut applied = Tags::default();
        for &tag in node.order() {
            ensure!(
                !applied.contains(tag),
                "{rm} applied {} twice: its order is {}. Its records of this update are {}.",
                name(tag),
                names(node.order()),
                join(node.records().filter(|r| r.update.op.tag == tag).map(with_request))
            );
            applied = applied.with(tag);
        }
    }
    Ok(())
}

/// Every received update is applied or waits for its dependencies, so none is dropped as a false duplicate.
/// See `docs/reference/properties.md#no-update-is-mistaken-for-another`.
pub fn no_false_duplicate(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let applied = node.applied();
        let waiting = Tags::from_iter(node.state.durable.pending().map(|r| r.update.op.tag));
        for record in node.records() {
            let tag = record.update.op.tag;
            ensure!(
                applied.contains(tag) || waiting.contains(tag),
                "{rm} received {}, but has neither applied nor blocked it: its order is {}.",
                update(record),
                names(node.order())
            );
        }
    }
    Ok(())
}

/// Names a record by its key and its request: `rm0:1 (request fe0#0)`.
fn with_request(record: &Record) -> String {
    format!("{:?} (request {:?})", record.key(), record.update.id)
}
