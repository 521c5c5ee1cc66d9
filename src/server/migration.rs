//! Prepares a data directory that belongs to an earlier version of the service. The change is made once,
//! durably, before the replica sends anything.

use crate::{
    config::Config,
    encoding::erased::Earlier,
    host::{HostError, replica_manager},
    protocol::{Replica, ReplicaId, ReplicaManager, Service},
    storage::{
        Checkpoint, Disk, FileStorage, Identity, Storage, background::catch_panic,
        migration::recover_from,
    },
};
use tracing::info;

/// Migrates the data directory of this replica to this version of the service. Returns the version that its
/// data had, if it was an earlier one. Does nothing without a data directory.
pub fn migrate<S: Service>(config: &Config) -> Result<Option<u32>, HostError> {
    let replica = config.replica.as_ref().expect("the caller read a replica's configuration");
    let id = ReplicaId(replica.id);
    let Some(found) = FileStorage::identity_in(&replica.data_dir)? else { return Ok(None) };
    let next = config.identity::<S>(id);
    let version = found.types.types().version;
    let is_own = Identity { types: found.types.clone(), ..next.clone() } == found;
    if !is_own || Earlier::find::<S>(version).is_none() {
        return Ok(None);
    }
    info!(
        "{id:?}: migrating its data from {} {version}; this reads all rows that change",
        S::name()
    );
    let storage = FileStorage::open(&replica.data_dir, &found, false)?;
    migrate_in::<S, _>(storage, &replica_manager(config, replica), &next)?;
    Ok(Some(version))
}

/// Migrates a storage on any disk: the storage of `node` becomes that of `next`. Returns the disk.
pub fn migrate_in<S: Service, D: Disk>(
    storage: FileStorage<D>,
    node: &ReplicaManager,
    next: &Identity,
) -> Result<D, HostError> {
    rewrite::<S, D>(storage, node, next, |_| {})
}

/// Recovers the replica of `node`, changes it, and stores it together with its next identity.
pub(super) fn rewrite<S: Service, D: Disk>(
    mut storage: FileStorage<D>,
    node: &ReplicaManager,
    next: &Identity,
    change: impl FnOnce(&mut Replica<S>),
) -> Result<D, HostError> {
    let saved = storage.load()?;
    let mut replica = recover_from::<S>(storage.types(), node, &saved)?;
    change(&mut replica);
    let checkpoint = catch_panic(|| Ok(Checkpoint::of(&mut replica)?))?;
    Ok(storage.change_identity(next, checkpoint)?)
}
