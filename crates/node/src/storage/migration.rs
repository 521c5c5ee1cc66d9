//! Recovers a replica that any supported version of its service has stored. `chinwag-service`
//! converts the data.

use crate::{
    protocol::{DurableState, ServiceVTable},
    storage::{SavedState, StorageError, background::catch_panic, recovery::recover},
    wire::{Schema, StateError},
};
use chinwag_proto::{causal::ReplicaId, membership::Membership, node::ReplicaNode, storage::Rows};
use chinwag_service::dynamic::erased::EarlierVersion;
use std::sync::Arc;

/// Recovers a replica from a checkpoint and its later batches, written by any supported version of the
/// service. The rows of an earlier version are converted when they are read.
pub fn recover_from(
    service: &'static ServiceVTable,
    stored: &Schema,
    node: &ReplicaNode,
    saved: &SavedState,
) -> Result<DurableState, StorageError> {
    catch_panic(|| {
        let Some(earlier) = find_migration(service, stored)? else {
            return Ok(recover(service, node, saved)?);
        };

        // Replay the journal with the earlier version of the service, and then migrate the result.
        let mut replica = recover(earlier.vtable(), node, saved)?;
        for (value, op) in earlier.migrations() {
            replica = replica.migrated(value, op);
        }
        Ok(replica)
    })
}

/// Recovers a replica from the rows of a snapshot, which comes from a backup or a peer. The caller must
/// validate the result with [`check_sound`] before the replica handles any input.
pub(crate) fn recover_rows(
    service: &'static ServiceVTable,
    stored: &Schema,
    rows: Arc<dyn Rows>,
) -> Result<DurableState, StorageError> {
    // The snapshot brings its own timestamps, so this placeholder membership has no effect.
    let node = ReplicaNode::new(ReplicaId(0), Membership::new(1));
    let saved = SavedState::from_checkpoint(rows)?;
    if saved.root.is_none() {
        return Err(
            StateError::Unreadable { what: "checkpoint", reason: "it has no root".into() }.into()
        );
    }

    recover_from(service, stored, &node, &saved)
}

/// Checks that the log and the timestamps of a replica are consistent. Use it for state from another process.
/// It reads the whole log.
pub(crate) fn check_sound(replica: &DurableState) -> Result<(), StateError> {
    if !replica.is_sound() {
        let reason = "its log and timestamps do not fit together".into();
        return Err(StateError::Unreadable { what: "checkpoint", reason });
    }
    Ok(())
}

/// Determines how the service can read data with the schema `stored`. Returns `None` for data of the current
/// version, and otherwise the earlier version with its migrations. Fails if the data cannot be read.
pub fn find_migration(
    service: &'static ServiceVTable,
    stored: &Schema,
) -> Result<Option<EarlierVersion>, StateError> {
    let found = stored.types().version;
    let unknown =
        StateError::OtherVersion { service: service.name(), found, expected: service.version };
    let earlier = if found == service.version {
        None
    } else {
        Some(EarlierVersion::find(service, found).ok_or(unknown)?)
    };

    let decoder = earlier.as_ref().map_or(service, EarlierVersion::vtable);
    let own = Schema::from_vtable(decoder);
    if found != decoder.version {
        if let Some(change) = stored.breaking_change_to(decoder) {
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
