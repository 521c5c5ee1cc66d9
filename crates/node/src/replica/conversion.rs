//! Converts the storage of a stopped replica: to a new version of the service, or from a read replica's
//! storage to a member's. Both change the [`Identity`] that says whom the stored data belong to.

use crate::{
    protocol::{DurableState, ServiceVTable},
    replica::HostError,
    storage::{
        Checkpoint, Disk, FileStorage, Identity, Storage, background::catch_panic,
        migration::recover_from,
    },
};
use chinwag_proto::{membership::MemberName, node::ReplicaNode};

/// Migrates the stored data to the version of the service in `next`, and returns the disk.
pub fn migrate_in<D: Disk>(
    service: &'static ServiceVTable,
    storage: FileStorage<D>,
    node: &ReplicaNode,
    next: &Identity,
) -> Result<D, HostError> {
    rewrite(service, storage, node, next, |_| {})
}

/// Converts a read replica's storage for the member `name` that it has become, as reported by
/// [`Exit::Joined`](super::Exit::Joined). `next` is that member's identity. Returns the disk.
pub fn promote_in<D: Disk>(
    service: &'static ServiceVTable,
    storage: FileStorage<D>,
    read_replica: &ReplicaNode,
    name: MemberName,
    next: &Identity,
) -> Result<D, HostError> {
    rewrite(service, storage, read_replica, next, |replica| promote(read_replica, replica, name))
}

/// Keeps the protocol's code out of the generic function, which other crates compile.
#[inline(never)]
fn promote(read_replica: &ReplicaNode, replica: &mut DurableState, name: MemberName) {
    read_replica.promote(replica, name);
}

/// Recovers the stored state, applies `change` to it, and writes it back under the identity `next`.
///
/// Fails if the state cannot be read, migrated or written.
pub fn rewrite<D: Disk>(
    service: &'static ServiceVTable,
    mut storage: FileStorage<D>,
    node: &ReplicaNode,
    next: &Identity,
    change: impl FnOnce(&mut DurableState),
) -> Result<D, HostError> {
    let saved = storage.load()?;
    let mut replica = recover_from(service, storage.types(), node, &saved)?;
    service.scope(|| change(&mut replica));

    let checkpoint = catch_panic(|| Ok(Checkpoint::new(&mut replica)?))?;
    Ok(storage.change_identity(next, checkpoint)?)
}
