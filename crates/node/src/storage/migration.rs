//! Recovers a replica that any supported version of its service has stored. `chinwag-reflect`
//! converts the data.

use crate::{
    storage::{Saved, StorageError, background::catch_panic, recovery::recover},
    wire::{Schema, StateError},
};
use chinwag_proto::{Membership, Replica, ReplicaId, ReplicaManager, Rows, Service};
use chinwag_reflect::erased::{Earlier, ErasedOp, ErasedService};
use std::sync::Arc;

/// Recovers a replica from a checkpoint and its later batches, written by any supported version of the
/// service. The rows of an earlier version are converted when they are read.
pub fn recover_from<S: Service>(
    stored: &Schema,
    node: &ReplicaManager,
    saved: &Saved,
) -> Result<Replica<S>, StorageError> {
    catch_panic(|| match conversion::<S>(stored)? {
        None => Ok(recover(node, saved)?),
        Some(earlier) => {
            let replica = recover_earlier(&earlier, node, saved)?;
            Ok(replica.migrated(ErasedService::into_data::<S, _>, ErasedOp::into_data::<S, _>))
        }
    })
}

/// Replays the journal with the earlier version, and migrates the result. One compiled copy of this function
/// serves all services and versions.
fn recover_earlier(
    earlier: &Earlier,
    node: &ReplicaManager,
    saved: &Saved,
) -> Result<Replica<ErasedService>, StateError> {
    let mut replica = earlier.table().scope(|| recover(node, saved))?;
    for (value, op) in earlier.migrations() {
        replica = replica.migrated(value, op);
    }
    Ok(replica)
}

/// Recovers a replica from the rows of a backup or a copy.
/// The caller must use [`check_sound`] before it handles any input.
pub(crate) fn recover_rows<S: Service>(
    stored: &Schema,
    rows: Arc<dyn Rows>,
) -> Result<Replica<S>, StorageError> {
    // The root has its own timestamps, so the size of the cluster does not matter.
    let node = ReplicaManager::new(ReplicaId(0), Membership::of(1));
    let saved = Saved::of(rows)?;
    if saved.snapshot.is_none() {
        return Err(
            StateError::Unreadable { what: "checkpoint", why: "it has no root".into() }.into()
        );
    }
    recover_from(stored, &node, &saved)
}

/// Checks a replica that another process has made. This reads its whole log.
pub(crate) fn check_sound<S: Service>(replica: &Replica<S>) -> Result<(), StateError> {
    if !replica.is_sound() {
        let why = "its log and timestamps do not fit together".into();
        return Err(StateError::Unreadable { what: "checkpoint", why });
    }
    Ok(())
}

/// Decides how a service reads data with this schema: directly (`None`), with a migration, or not at all.
pub fn conversion<S: Service>(stored: &Schema) -> Result<Option<Earlier>, StateError> {
    let service = S::name();
    let found = stored.types().version;
    let unknown = StateError::OtherVersion { service, found, expected: S::version() };
    let earlier =
        if found == S::version() { None } else { Some(Earlier::find::<S>(found).ok_or(unknown)?) };
    let own =
        earlier.as_ref().map_or_else(Schema::of::<S>, |earlier| Schema::of_table(earlier.table()));
    if !stored.types().fits(own.types()) {
        return Err(StateError::ChangedTypes {
            service,
            version: found,
            change: stored.change_to(&own),
        });
    }
    Ok(earlier)
}
