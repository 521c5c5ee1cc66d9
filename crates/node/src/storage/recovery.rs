//! Rebuilds the state of a replica by loading its checkpoint and replaying its journal. `migration.rs` adds
//! support for data from earlier versions of the service.

use crate::{
    protocol::{Change, DurableState, Feed, ServiceVTable},
    storage::{SavedState, batch::read_batch, catch_read_failure, checkpoint::attach, root},
    wire::StateError,
};
use chinwag_proto::{
    membership::Digests,
    node::ReplicaNode,
    service::{Interruption, panic_message},
    storage::ReadFailure,
};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Recovers a replica from a checkpoint and the batches after it.
pub(crate) fn recover(
    service: &'static ServiceVTable,
    node: &ReplicaNode,
    saved: &SavedState,
) -> Result<DurableState, StateError> {
    replay(service, node, saved, &[], Vec::new()).map(|(replica, _)| replica)
}

/// Recovers a replica from a checkpoint and the batches after it, and then applies the changes in `further`.
/// Also returns the replayed updates, as a feed for subscribers.
///
/// `failures` lists the calls in which the service is known to panic, and the replay skips them. If the
/// service panics in another call, that call joins the list, and the replay starts over.
pub(crate) fn replay(
    service: &'static ServiceVTable,
    node: &ReplicaNode,
    saved: &SavedState,
    further: &[Change],
    mut failures: Vec<Interruption>,
) -> Result<(DurableState, Feed), StateError> {
    let rules = node.rules();
    let attempt = |failures| {
        let mut replica = decode_root(service, node, saved)?;
        attach(&mut replica, &saved.rows)?;
        replica.resume(failures);

        let mut feed = Feed::starting_at(rules, replica.value_ts());
        let membership = node.members(&replica);
        let mut commit = |changes: &[Change]| {
            let mut processed = Vec::new();
            for change in changes {
                replica.commit_collecting(rules, change, &mut processed);
            }
            Digests::add(&mut replica, changes);
            Digests::discard(&mut replica);
            feed.append_within_limit(rules, &processed);
            feed.pass_gaps(replica.value_ts(), replica.gaps().to_vec());
        };

        for batch in &saved.batches {
            commit(&read_batch(service, membership, service.version, batch)?);
        }
        commit(further);
        Ok((replica, feed))
    };

    loop {
        match catch_interruption(|| service.scope(|| attempt(failures.clone())))? {
            Ok(recovered) => return recovered,
            Err(interruption) => {
                let is_new = failures.iter().all(|known| known.record != interruption.record);
                assert!(is_new, "a replica does not repeat a failed call");
                failures.push(interruption);
            }
        }
    }
}

/// Recovers a replica whose rows are corrupted, without the service's data. The result has the timestamps,
/// the acceptor state, and the log records that are still readable.
pub(crate) fn replay_summary(
    service: &'static ServiceVTable,
    node: &ReplicaNode,
    saved: &SavedState,
) -> Result<DurableState, StateError> {
    let mut root = decode_root(service, node, saved)?;
    let has_log = catch_read_failure(|| attach(&mut root, &saved.rows).is_ok() && root.is_sound());
    let mut summary =
        if matches!(has_log, Ok(true)) { root.summary_with_log() } else { root.summary() };

    for batch in &saved.batches {
        let changes = read_batch(service, node.members(&root), service.version, batch)?;
        for change in &changes {
            summary.commit_to_summary(node.rules(), change);
        }
        Digests::add(&mut summary, &changes);
    }
    Ok(summary)
}

/// Decodes the root of the checkpoint, which is the state without the rows of its tables. Returns an empty
/// state if there is no checkpoint yet.
fn decode_root(
    service: &'static ServiceVTable,
    node: &ReplicaNode,
    saved: &SavedState,
) -> Result<DurableState, StateError> {
    let Some(root) = &saved.root else {
        return Ok(DurableState::empty(node.membership.replicas.into()));
    };
    root::decode(service, root)
        .map_err(|reason| StateError::Unreadable { what: "checkpoint", reason: reason.to_string() })
}

/// Runs code that changes a replica, and catches panics. A panic in the service becomes the inner error. Any
/// other panic is a bug in chinwag, and becomes the outer error. A failed read of a table keeps unwinding.
pub(crate) fn catch_interruption<T>(
    change: impl FnOnce() -> T,
) -> Result<Result<T, Interruption>, StateError> {
    // Unwinding is safe, because the caller drops the replica after a panic.
    let result = catch_unwind(AssertUnwindSafe(change)).map_err(ReadFailure::pass_on);
    match result.map_err(|cause| cause.downcast::<Interruption>()) {
        Ok(result) => Ok(Ok(result)),
        Err(Ok(interruption)) => Ok(Err(*interruption)),
        Err(Err(cause)) => Err(StateError::Panicked { reason: panic_message(&*cause) }),
    }
}
