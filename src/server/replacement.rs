//! Prepares a data directory that belongs to the cluster before a replacement, or to an earlier version of
//! the service. The change is made once, durably, before the replica sends anything.

use crate::{
    config::Config,
    encoding::erased::Earlier,
    host::{HostError, replica_manager},
    protocol::{ReplicaId, ReplicaManager, Service},
    storage::{
        Checkpoint, Disk, FileStorage, Identity, Storage, background::catch_panic,
        migration::recover_from,
    },
};

use tracing::info;

/// The changes in a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recorded {
    /// The number of newly recorded replacements.
    pub replaced: usize,
    /// The version of the service that its data had, if it was an earlier one.
    pub version: Option<u32>,
}

/// Records in this replica's directory the replacements that its configuration names and it does not know
/// yet, and migrates its data to this version of the service. Does nothing without a data directory.
pub fn record<S: Service>(config: &Config) -> Result<Recorded, HostError> {
    let replica = config.replica.as_ref().expect("the caller read a replica's configuration");
    let directory = &replica.data_dir;
    let id = ReplicaId(replica.id);
    let Some(found) = FileStorage::identity_in(directory)? else { return Ok(Recorded::default()) };
    let types = &found.types;
    let all: Vec<_> = config.earlier().into_iter().chain([config.clone()]).collect();
    let is_found =
        |config: &Config| Identity { types: types.clone(), ..config.identity::<S>(id) } == found;
    let Some(epoch) = all.iter().position(is_found) else { return Ok(Recorded::default()) };
    let replaced = all.len() - 1 - epoch;
    let version =
        Some(types.types().version).filter(|version| Earlier::find::<S>(*version).is_some());
    if replaced == 0 && version.is_none() {
        return Ok(Recorded::default());
    }
    if let Some(version) = version {
        info!(
            "{id:?}: migrating its data from {} {version}; this reads all rows that change",
            S::name()
        );
    }
    let storage = FileStorage::open(directory, &found, false)?;
    let node = replica_manager(&all[epoch], replica);
    record_in::<S, _>(storage, &node, &config.identity::<S>(id))?;
    Ok(Recorded { replaced, version })
}

/// Records the replacement in a storage on any disk: the storage of `node` becomes that of `next`. Returns
/// the disk.
pub fn record_in<S: Service, D: Disk>(
    mut storage: FileStorage<D>,
    node: &ReplicaManager,
    next: &Identity,
) -> Result<D, HostError> {
    let saved = storage.load()?;
    let held = recover_from::<S>(storage.types(), node, &saved)?;
    let wide = || Ok(Checkpoint::of(&mut held.widened(next.membership.writable.into()))?);
    Ok(storage.change_identity(next, catch_panic(wide)?)?)
}
