//! Creates a cluster. Apart from a restore, nothing else makes a member without a vote.

use super::{ServerError, check_service, invalid, joining::Invitation};
use crate::{
    files::{self, DirectoryDisk, directory::random_number},
    settings::{FETCH_TIMEOUT, fetch_config},
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::HostError,
    protocol::ServiceTable,
    storage::{StorageError, create_on, directory_number},
};
use chinwag_proto::{ClusterSecret, Group, Membership};

/// Makes the data directories of the replicas with these configurations, and returns how many are members.
///
/// The cluster is created only together with the first replica in `replicas`, so a call on each machine
/// makes no second one. The replicas that follow it without a gap are members at once. All others join when
/// they start.
///
/// Fails without a change if a directory is not empty, or if the configurations do not fit together.
pub fn create(service: &'static ServiceTable, configs: &[Config]) -> Result<u16, ServerError> {
    let replicas = empty_replicas(configs)?;
    configs.iter().try_for_each(|config| check_service(service, config))?;
    let at = |place| replicas.iter().copied().find(|replica| replica.id == place);
    let members: Vec<_> = (0..).map_while(at).collect();
    let count = members.last().map_or(0, |last| last.id + 1);
    if count > 0 {
        create_members(service, &configs[0], &members, files::new_secret()?)
            .map_err(HostError::from)?;
    }
    for other in replicas.iter().filter(|replica| replica.id >= count) {
        Invitation::default().store(&other.data_dir)?;
    }
    Ok(count)
}

/// Fails if this replica would create a cluster, although a member answers at another listed address.
pub(super) fn check_alone(config: &Config) -> Result<(), ServerError> {
    let is_member =
        |at: &&String| fetch_config(at, config.key_file.as_deref(), FETCH_TIMEOUT).is_ok();
    if config.replica.as_ref().is_some_and(|replica| replica.id == 0)
        && let Some(address) = config.replicas[1..].iter().find(is_member)
    {
        return Err(invalid(format!(
            "the cluster exists already. Open the replica, with `join = {address:?}` if it has no data"
        )));
    }
    Ok(())
}

/// Returns the sections `[replica]`. Errors: they are not those of different members of one cluster, or a
/// data directory is not empty.
pub fn empty_replicas(configs: &[Config]) -> Result<Vec<&ReplicaConfig>, ServerError> {
    let mut replicas: Vec<&ReplicaConfig> = Vec::new();
    for config in configs {
        let Some(replica) = config.replica.as_ref().filter(|own| own.follow.is_none()) else {
            let reason =
                "replica: missing, or a reader; name the file of a member, or add --data-dir";
            return Err(invalid(reason.into()));
        };
        let first = &configs[0];
        let refuse = |reason| Err(invalid(format!("{}: {reason}", replica.data_dir.display())));
        if config.cluster != first.cluster
            || config.service != first.service
            || config.replicas != first.replicas
        {
            return refuse("give all files the same `cluster`, `service` and `replicas`");
        }
        let is_rival = |other: &&ReplicaConfig| {
            other.data_dir == replica.data_dir || other.id == replica.id && replica.join.is_none()
        };
        if replicas.iter().any(is_rival) {
            return refuse("give each replica its own `id` and `data_dir`");
        }
        files::is_empty(&replica.data_dir).map_err(HostError::from)?;
        replicas.push(replica);
    }
    Ok(replicas)
}

/// Gives each member the same first group record. It has the shared settings of the first one.
fn create_members(
    service: &'static ServiceTable,
    config: &Config,
    members: &[&ReplicaConfig],
    secret: ClusterSecret,
) -> Result<(), StorageError> {
    let membership = Membership::of(members.last().map_or(0, |last| last.id + 1));
    let mut group = Group::founding(membership, &[]);
    group.settings = members[0].shared_settings();
    let mut disks = Vec::new();
    for (entry, member) in group.entries.iter_mut().zip(members) {
        let number = random_number(&member.data_dir)?;
        entry.address = member.address(config).expect("it has a place in `replicas`").into();
        entry.directory = directory_number(number);
        disks.push((DirectoryDisk::open(&member.data_dir, true)?, number));
    }
    for (id, (disk, number)) in membership.places().zip(disks) {
        create_on(service, disk, &config.identity(service, id), number, &group, secret)?;
    }
    Ok(())
}
