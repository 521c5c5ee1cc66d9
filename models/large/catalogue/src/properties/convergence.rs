//! Convergence: all replicas become equal and idle. We state these liveness goals as invariants of the state
//! at the end of a run, because stateright's `eventually` misses violations at joins and cycles of the state
//! graph.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::{
    absences::is_left_to_expiry,
    ordered::differ_by_restore,
    reason::{Verdict, join, list, update},
};
use crate::{
    application::{Tags, describe_request, names},
    node::{ModelClientState, ModelReplicaState},
    view::{Record, View},
};
use chinwag_proto::{causal::RequestId, node::DurableState, service::Service};

/// After a step, no update or query with met dependencies is still blocked.
/// See `docs/reference/properties.md#nothing-stays-blocked-once-its-dependencies-are-met`.
pub fn nothing_stable_is_blocked(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let value_ts = node.state.durable.value_ts();
        for record in node.state.durable.pending() {
            let prev = &record.update.prev;
            ensure!(
                !value_ts.covers(prev) || record.awaited_barrier(value_ts).is_some(),
                "{rm} still blocks {}, although its value at {value_ts:?} covers the dependencies \
                 {prev:?}.",
                update(&record)
            );
        }

        for (id, query) in &node.state.causal.waiting {
            ensure!(
                !value_ts.covers(&query.prev),
                "{rm} still blocks query {id:?}, although its value at {value_ts:?} covers the \
                 dependencies {:?}.",
                query.prev
            );
        }
    }
    Ok(())
}

/// Two replicas with equal value timestamps have applied the same updates. If the service's updates commute,
/// they also have the same value.
/// See `docs/reference/properties.md#replicas-with-equal-timestamps-have-equal-values`.
pub fn equal_timestamps_equal_values(view: &View<'_>) -> Verdict {
    for ((i, a), (j, b)) in view.named_pairs() {
        let ts = a.state.durable.value_ts();
        if ts != b.state.durable.value_ts() {
            continue;
        }

        let orders = || {
            let [x, y] = [a, b].map(|node| names(node.order()));
            format!("At the same timestamp {ts:?}, {i} has applied {x} and {j} has applied {y}.")
        };
        ensure!(a.applied() == b.applied(), "{}", orders());

        let [x, y] = [a, b].map(|node| &node.state.durable.value().value);
        if view.constants.commutative && x != y {
            let [x, y] = [x.show(), y.show()];
            let difference = if x == y {
                format!("Both show {x}, but their values differ in the data behind that answer.")
            } else {
                format!("{i} shows {x}, but {j} shows {y}.")
            };
            return Err(format!("{} {difference}", orders()).into());
        }
    }
    Ok(())
}

/// Two replicas with the same updates give the same answers, independent of the order.
/// See `docs/reference/properties.md#replicas-with-equal-updates-give-equal-answers`.
pub fn equal_updates_equal_answers(view: &View<'_>) -> Verdict {
    let show = |node: &ModelReplicaState| node.state.durable.value().value.show();
    for ((i, a), (j, b)) in view.named_pairs() {
        ensure!(
            a.applied() != b.applied() || show(a) == show(b) || differ_by_restore(a, b),
            "{i} applied {} and answers {}, but {j} applied {} and answers {}.",
            names(a.order()),
            show(a),
            names(b.order()),
            show(b)
        );
    }
    Ok(())
}

/// The value of each replica has the properties that the service itself demands.
/// See `docs/reference/properties.md#values-have-the-properties-of-their-service`.
pub fn service_invariants_hold(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let value = &node.state.durable.value().value;
        if let Some(promise) = value.violated() {
            let (updates, shown) = (list(node.operations()), value.show());
            let text = format!(
                "{rm} has applied {updates}, and shows {shown}. But its service promises that {promise}."
            );
            return Err(text.into());
        }
    }
    Ok(())
}

/// When no message is in flight and nobody has a reason to send one, all replicas have received and applied
/// the same updates.
/// See `docs/reference/properties.md#idle-replicas-are-equal`.
pub fn idle_is_equal(view: &View<'_>) -> Verdict {
    let summary = |node: &ModelReplicaState| {
        let replica = &node.state.durable;
        let (received, order) = (replica.replica_ts(), names(node.order()));
        format!("has received {received:?} and applied {order} (value at {:?})", replica.value_ts())
    };

    for ((i, a), (j, b)) in view.named_pairs() {
        let x = &a.state.durable;
        let y = &b.state.durable;
        ensure!(
            x.replica_ts() == y.replica_ts()
                && x.value_ts() == y.value_ts()
                && a.applied() == b.applied(),
            "No replica has anything to send, but {i} {}, and {j} {}.",
            summary(a),
            summary(b)
        );
    }
    Ok(())
}

/// Every replica has applied every update, except lost updates and those that depend on them.
/// See `docs/reference/properties.md#every-update-is-eventually-applied-everywhere`.
pub fn all_applied_everywhere(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        for record in replica.pending() {
            ensure!(
                view.waits_for_lost(&record.update.prev),
                "{rm} never applies {}, because it waits for {:?}, and its value stays at {:?}.",
                update(&record),
                record.update.prev,
                replica.value_ts()
            );
        }

        let waiting: Tags = replica.pending().map(|r| r.update.op.tag).collect();
        let abandoned = view.clients.iter().fold(Tags::default(), |all, c| all.union(c.abandoned));
        let known = node.applied().union(waiting).union(lost_updates(view)).union(abandoned);
        let missing = view.constants.updates.difference(known);
        ensure!(
            missing.is_empty(),
            "{rm} never applies {missing}: its order stays {}.",
            names(node.order())
        );
    }
    Ok(())
}

/// Returns the updates that only a lost replica had, and the updates that clients never send because they
/// depend on lost ones.
fn lost_updates(view: &View<'_>) -> Tags {
    let held =
        |r: &&Record| view.replicas.iter().any(|(_, node)| node.received.contains_key(&r.key()));
    let lost = view.lost.iter().flat_map(|(_, ghost)| ghost.records()).filter(|r| !held(r));
    let lost: Tags = lost.map(|r| r.update.op.tag).collect();

    let mut submitted = Tags::default();
    for c in &view.clients {
        submitted = submitted.union(c.own);
    }
    let blocked = || view.clients.iter().filter(|c| has_seen_lost(view, c));
    let stuck = blocked().any(|c| c.required.is_some());

    // A client that depends on a lost update may never get a reply: an ordered update is never proposed, and
    // a causal one can be refused as overload. Its later requests then wait forever.
    let unanswered = blocked().filter(|c| !c.state.in_flight.is_empty());
    let lost = unanswered.fold(lost, |all, c| all.union(Tags(c.own.0 & !c.acknowledged.0)));

    let unsubmitted = Tags(view.constants.updates.0 & !submitted.0);
    lost.union(if stuck { unsubmitted } else { Tags::default() })
}

/// Every client has finished its requests, except clients that wait for a lost update which they have seen.
/// See `docs/reference/properties.md#every-query-is-eventually-answered`.
pub fn all_answered(view: &View<'_>) -> Verdict {
    for client in view.clients.iter().filter(|client| !has_seen_lost(view, client)) {
        let fe = view.name_of_client(client);
        let state = &client.state;
        if let Some((number, sent)) = state.in_flight.first_key_value() {
            let request = describe_request(&sent.request);
            let values = view
                .named_replicas()
                .map(|(rm, node)| format!("{rm} at {:?}", node.state.durable.value_ts()));
            let text = format!(
                "{fe} never gets the reply to its {request} ({fe}#{number}), which depends on {:?}. The \
                 values end with {}.",
                sent.prev,
                join(values)
            );
            return Err(text.into());
        }

        ensure!(
            state.outbox.is_empty(),
            "{fe} never sends its {}.",
            join(state.outbox.iter().map(describe_request))
        );
        ensure!(client.required.is_none(), "{fe} has ended its query without an answer.");
    }
    Ok(())
}

/// Returns whether a client depends on a lost update. Its requests in flight count too, because they keep
/// their dependencies even if a late reply moves the session's timestamp past the lost sequence numbers.
fn has_seen_lost(view: &View<'_>, client: &ModelClientState) -> bool {
    let open = client.state.in_flight.values().map(|sent| &sent.prev);
    open.chain([&client.state.ts]).any(|ts| view.waits_for_lost(ts))
}

/// All logs are empty, except for records that depend on a lost update.
/// See `docs/reference/properties.md#logs-are-eventually-empty`.
pub fn logs_become_empty(view: &View<'_>) -> Verdict {
    for (id, node) in &view.replicas {
        let rm = view.name_of(node);
        let replica = &node.state.durable;
        let stuck: Vec<_> =
            replica.pending().filter(|r| view.waits_for_lost(&r.update.prev)).collect();
        let rows = node.state.causal.timestamp_table.iter().enumerate();
        let rows = rows.filter(|(peer, _)| *peer != id.index());
        ensure!(
            replica.log().eq(stuck.iter().cloned()),
            "{rm} never discards {}. About its peers, it knows: {}.",
            join(replica.log().filter(|r| !stuck.contains(r)).map(|r| update(&r))),
            join(rows.map(|(peer, ts)| format!("rm{peer} has {ts:?}")))
        );
    }
    Ok(())
}

/// In the end, the executed operation table holds only updates whose replies their clients have not
/// acknowledged. The exceptions are clients with a record that is blocked forever, and the cases in
/// [`is_left_to_expiry`].
/// See
/// `docs/reference/properties.md#the-executed-operation-table-eventually-holds-only-unacknowledged-updates`.
pub fn executed_table_empties(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        for id in acknowledged_ids(replica) {
            let is_stuck = replica.pending_from(id.client).next().is_some();
            ensure!(
                is_stuck || is_left_to_expiry(node, id),
                "{rm} never removes {id:?}, although {:?} has acknowledged all requests below {:?}.",
                id.client,
                replica.finished(id.client)
            );
        }
    }
    Ok(())
}

/// Returns the acknowledged updates in the executed operation table.
///
/// A leader can complete an ordered update after its client has restarted and acknowledged it. Such an
/// identifier stays until the next update of this client, and does not count.
fn acknowledged_ids<S: Service>(replica: &DurableState<S>) -> impl Iterator<Item = RequestId> {
    let is_needless = |id: &RequestId| {
        let finished = replica.finished(id.client);
        let is_abandoned =
            replica.decided(*id).is_some() && id.serial.incarnation < finished.incarnation;
        id.serial < finished && !is_abandoned
    };
    replica.executed().map(|(id, _)| id).filter(is_needless)
}
