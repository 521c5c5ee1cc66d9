//! Rebuilds a replica from its snapshot and its journal. `migration.rs` does so for earlier versions.

use crate::{
    protocol::{Change, Feed, Replica, ServiceTable},
    storage::{Saved, catch_read_failure, checkpoint::attach, journal::read_batch, snapshot},
    wire::StateError,
};
use chinwag_proto::{Digests, Interruption, ReadFailure, ReplicaManager, panic_message};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Recovers a replica from a checkpoint and the batches after it.
pub(crate) fn recover(
    service: &'static ServiceTable,
    manager: &ReplicaManager,
    saved: &Saved,
) -> Result<Replica, StateError> {
    replay(service, manager, saved, &[], Vec::new()).map(|(replica, _)| replica)
}

/// Recovers a replica from a snapshot, the batches after it, and further changes. Also returns the updates in
/// these batches and changes.
///
/// After a panic of the service, the recovery begins again and leaves out that call, as it does `failures`.
pub(crate) fn replay(
    service: &'static ServiceTable,
    manager: &ReplicaManager,
    saved: &Saved,
    further: &[Change],
    mut failures: Vec<Interruption>,
) -> Result<(Replica, Feed), StateError> {
    let rules = manager.rules();
    let attempt = |failures| {
        let mut replica = decode_root(service, manager, saved)?;
        attach(&mut replica, &saved.rows)?;
        replica.resume(failures);
        let mut feed = Feed::starting_at(rules, replica.value_ts());
        let membership = manager.members(&replica);
        let mut commit = |changes: &[Change]| {
            let mut processed = Vec::new();
            for change in changes {
                replica.commit_noting(rules, change, &mut processed);
            }
            Digests::add(&mut replica, changes);
            Digests::discard(&mut replica);
            feed.note_within_limit(rules, &processed);
            feed.reach(replica.value_ts(), replica.gaps().to_vec());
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

/// Recovers the summary of a replica whose rows are damaged, with all records that are still readable.
pub(crate) fn replay_summary(
    service: &'static ServiceTable,
    manager: &ReplicaManager,
    saved: &Saved,
) -> Result<Replica, StateError> {
    let mut root = decode_root(service, manager, saved)?;
    let has_log = catch_read_failure(|| attach(&mut root, &saved.rows).is_ok() && root.is_sound());
    let mut summary =
        if matches!(has_log, Ok(true)) { root.summary_with_log() } else { root.summary() };
    for batch in &saved.batches {
        let changes = read_batch(service, manager.members(&root), service.version, batch)?;
        for change in &changes {
            summary.commit_to_summary(manager.rules(), change);
        }
        Digests::add(&mut summary, &changes);
    }
    Ok(summary)
}

fn decode_root(
    service: &'static ServiceTable,
    manager: &ReplicaManager,
    saved: &Saved,
) -> Result<Replica, StateError> {
    let Some(root) = &saved.snapshot else {
        return Ok(Replica::empty(manager.membership.replicas.into()));
    };
    snapshot::decode(service, root)
        .map_err(|reason| StateError::Unreadable { what: "checkpoint", reason: reason.to_string() })
}

/// Runs code that changes a replica. Errors: a panic outside the service, which is a bug of chinwag.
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
