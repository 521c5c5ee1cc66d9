//! Recovers a replica that any supported version of its service has stored. `chinwag-reflect`
//! converts the data.

use crate::{
    protocol::{Replica, ServiceTable},
    storage::{Saved, StorageError, background::catch_panic, recovery::recover},
    wire::{Schema, StateError},
};
use chinwag_proto::{Membership, ReplicaId, ReplicaManager, Rows};
use chinwag_reflect::erased::Earlier;
use std::sync::Arc;

/// Recovers a replica from a checkpoint and its later batches, written by any supported version of the
/// service. The rows of an earlier version are converted when they are read.
pub fn recover_from(
    service: &'static ServiceTable,
    stored: &Schema,
    manager: &ReplicaManager,
    saved: &Saved,
) -> Result<Replica, StorageError> {
    catch_panic(|| {
        let Some(earlier) = conversion(service, stored)? else {
            return Ok(recover(service, manager, saved)?);
        };
        // The earlier version replays the journal, and the result is migrated.
        let mut replica = recover(earlier.table(), manager, saved)?;
        for (value, op) in earlier.migrations() {
            replica = replica.migrated(value, op);
        }
        Ok(replica)
    })
}

/// Recovers a replica from the rows of a backup or a copy.
/// The caller must use [`check_sound`] before it handles any input.
pub(crate) fn recover_rows(
    service: &'static ServiceTable,
    stored: &Schema,
    rows: Arc<dyn Rows>,
) -> Result<Replica, StorageError> {
    // The root has its own timestamps, so the size of the cluster does not matter.
    let manager = ReplicaManager::new(ReplicaId(0), Membership::of(1));
    let saved = Saved::of(rows)?;
    if saved.snapshot.is_none() {
        return Err(
            StateError::Unreadable { what: "checkpoint", reason: "it has no root".into() }.into()
        );
    }
    recover_from(service, stored, &manager, &saved)
}

/// Checks a replica that another process has made. This reads its whole log.
pub(crate) fn check_sound(replica: &Replica) -> Result<(), StateError> {
    if !replica.is_sound() {
        let reason = "its log and timestamps do not fit together".into();
        return Err(StateError::Unreadable { what: "checkpoint", reason });
    }
    Ok(())
}

/// Decides how a service reads data with this schema: directly (`None`), with a migration, or not at all.
pub fn conversion(
    service: &'static ServiceTable,
    stored: &Schema,
) -> Result<Option<Earlier>, StateError> {
    let found = stored.types().version;
    let unknown =
        StateError::OtherVersion { service: service.name(), found, expected: service.version };
    let earlier = if found == service.version {
        None
    } else {
        Some(Earlier::find(service, found).ok_or(unknown)?)
    };
    let reader = earlier.as_ref().map_or(service, Earlier::table);
    let own = Schema::of_table(reader);
    if found != reader.version {
        if let Some(change) = stored.breaking_change_to(reader) {
            return Err(StateError::Incompatible {
                service: service.name(),
                version: found,
                change,
            });
        }
    } else if !stored.types().fits(own.types()) {
        return Err(StateError::ChangedTypes {
            service: service.name(),
            version: found,
            change: stored.change_to(&own),
        });
    }
    Ok(earlier)
}
