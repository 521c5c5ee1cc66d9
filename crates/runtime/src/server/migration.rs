//! Prepares a data directory that belongs to an earlier version of the service. The migration runs once,
//! durably, before the replica sends anything.

use crate::disk;
use chinwag_node::{
    config::Config,
    protocol::ServiceVTable,
    replica::{HostError, conversion::migrate_in, replica_node},
    storage::Identity,
    wire::Names,
};
use chinwag_proto::causal::ReplicaId;
use chinwag_service::dynamic::erased::EarlierVersion;
use tracing::info;

/// Migrates the replica's data directory to the current version of the service. Returns the previous version,
/// or `None` if there was nothing to migrate.
///
/// Panics if `config` has no `[replica]` section.
pub fn migrate(service: &'static ServiceVTable, config: &Config) -> Result<Option<u32>, HostError> {
    let replica = config.replica.as_ref().expect("the caller read a replica's configuration");
    let id = ReplicaId(replica.id);
    let Some(found) = disk::read_identity(&replica.data_dir)? else { return Ok(None) };

    let next = config.identity(service, id);
    let version = found.types.types().version;
    let is_same_replica = Identity { types: found.types.clone(), ..next.clone() } == found;
    if !is_same_replica || EarlierVersion::find(service, version).is_none() {
        return Ok(None);
    }

    let name = Names::default().get(id);
    info!(
        "{name:?}: migrating its data from {} {version}; this reads all rows that change",
        service.name()
    );
    let storage = disk::open_storage(&replica.data_dir, &found, /* init */ false)?;
    migrate_in(service, storage, &replica_node(config, replica), &next)?;
    Ok(Some(version))
}
