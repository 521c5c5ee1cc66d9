//! Recovers a replica that any supported version of its service has stored. `encoding/erased/migration.rs`
//! converts the data.

use crate::{
    encoding::erased::{Earlier, ErasedOp, ErasedService},
    protocol::{Membership, Replica, ReplicaId, ReplicaManager, Service},
    storage::recovery::recover,
    wire::{Schema, StateError},
};

/// Recovers a replica from a snapshot and its later batches, written by any supported version of the service.
pub(crate) fn recover_from<S: Service>(
    stored: &Schema,
    node: &ReplicaManager,
    snapshot: Option<&[u8]>,
    batches: &[Vec<u8>],
) -> Result<Replica<S>, StateError> {
    match conversion::<S>(stored)? {
        None => recover(node, snapshot, batches),
        Some(earlier) => {
            let replica = recover_earlier(&earlier, node, snapshot, batches)?;
            Ok(replica.migrated(ErasedService::into_data::<S, _>, ErasedOp::into_data::<S, _>))
        }
    }
}

/// Replays the journal with the earlier version, and migrates the result. One compiled copy of this function
/// serves all services and versions.
fn recover_earlier(
    earlier: &Earlier,
    node: &ReplicaManager,
    snapshot: Option<&[u8]>,
    batches: &[Vec<u8>],
) -> Result<Replica<ErasedService>, StateError> {
    let mut replica = earlier.table().scope(|| recover(node, snapshot, batches))?;
    for (value, op) in earlier.migrations() {
        replica = replica.migrated(value, op);
    }
    Ok(replica)
}

/// Recovers a replica from a backup or a copy, for a cluster with this number of writable replicas.
pub(crate) fn recover_snapshot<S: Service>(
    stored: &Schema,
    snapshot: &[u8],
    writable: u16,
) -> Result<Replica<S>, StateError> {
    let node = ReplicaManager::new(ReplicaId(0), Membership::of(writable));
    let replica = recover_from::<S>(stored, &node, Some(snapshot), &[])?;
    if !replica.is_sound(writable.into()) {
        let why = "its log and timestamps do not fit the cluster".into();
        return Err(StateError::Unreadable { what: "image", why });
    }
    Ok(replica)
}

/// Decides how a service reads data with this schema: directly (`None`), with a migration, or not at all.
pub(crate) fn conversion<S: Service>(stored: &Schema) -> Result<Option<Earlier>, StateError> {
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
