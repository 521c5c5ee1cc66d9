//! Changes the identity of a storage that no host has open: its version of the service, or its member.

use crate::{
    host::HostError,
    protocol::{Replica, ServiceTable},
    storage::{
        Checkpoint, Disk, FileStorage, Identity, Storage, background::catch_panic,
        migration::recover_from,
    },
};
use chinwag_proto::{MemberName, ReplicaManager};

/// Migrates a storage on any disk: the storage of `manager` becomes that of `next`. Returns the disk.
pub fn migrate_in<D: Disk>(
    service: &'static ServiceTable,
    storage: FileStorage<D>,
    manager: &ReplicaManager,
    next: &Identity,
) -> Result<D, HostError> {
    rewrite(service, storage, manager, next, |_| {})
}

/// Turns the storage of a reader into that of the member in [`HostError::Joined`], whose identity is `next`.
/// Returns the disk.
pub fn promote_in<D: Disk>(
    service: &'static ServiceTable,
    storage: FileStorage<D>,
    reader: &ReplicaManager,
    name: MemberName,
    next: &Identity,
) -> Result<D, HostError> {
    rewrite(service, storage, reader, next, |replica| reader.promote(replica, name))
}

/// Recovers the replica of `manager`, changes it, and stores it together with its next identity.
pub fn rewrite<D: Disk>(
    service: &'static ServiceTable,
    mut storage: FileStorage<D>,
    manager: &ReplicaManager,
    next: &Identity,
    change: impl FnOnce(&mut Replica),
) -> Result<D, HostError> {
    let saved = storage.load()?;
    let mut replica = recover_from(service, storage.types(), manager, &saved)?;
    service.scope(|| change(&mut replica));
    let checkpoint = catch_panic(|| Ok(Checkpoint::of(&mut replica)?))?;
    Ok(storage.change_identity(next, checkpoint)?)
}
