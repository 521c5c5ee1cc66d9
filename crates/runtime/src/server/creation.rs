//! Creates a cluster. Apart from a restore, this is the only way to become a member without consensus.

use super::{EarlierStarts, ServerError, check_service, invalid, joining::Invitation, own_address};
use crate::{
    disk::{self, DirectoryDisk, directory::random_number},
    net::find_listening,
    settings::{self, FETCH_TIMEOUT, MembersFile},
    tls::KeyRing,
};
use chinwag_node::{
    admin::ClusterViewBuilder,
    config::{Config, ReplicaConfig},
    protocol::ServiceVTable,
    replica::HostError,
    storage::{StorageError, create_on, directory_number},
    transport::KeyRole,
    wire::Description,
};
use chinwag_proto::membership::{ClusterSecret, Configuration, Membership, Timeline};
use std::{collections::BTreeSet, io};

/// Finds the address of each new member, and checks that its data directory can be created.
pub fn prepare(configs: &mut [Config]) -> Result<(), ServerError> {
    configs.iter_mut().try_for_each(own_address::identify)?;
    // Several files describe one cluster together, and their directories may be meant for other machines.
    if let [only] = configs {
        own_address::verify(only)?;
    }
    check_new_replicas(configs).map(drop)
}

/// Calls [`create`] for config files from [`prepare`], unless this would duplicate a running cluster.
pub fn init(service: &'static ServiceVTable, configs: &[Config]) -> Result<u16, ServerError> {
    if configs.iter().any(creates_cluster) {
        check_stopped(&configs[0])?;
    }

    let members = create(service, configs)?;
    finish(configs)?;
    Ok(members)
}

/// Lets each new data directory remember the address of its member.
pub fn finish(configs: &[Config]) -> Result<(), ServerError> {
    for config in configs {
        EarlierStarts::create(config, config.replica.as_ref().expect("it was prepared"))?;
    }
    Ok(())
}

/// Creates the data directories for these config files, and returns the number of founding members.
///
/// A cluster is created only if `configs` includes the first replica in `replicas`, so calling this on every
/// machine still creates just one. The founding members are replicas 0, 1, 2 and so on, up to the first ID
/// that `configs` lacks. All others join when they start.
///
/// Fails without a change if a directory is not empty, or if the config files do not fit together.
pub fn create(service: &'static ServiceVTable, configs: &[Config]) -> Result<u16, ServerError> {
    let replicas = check_new_replicas(configs)?;
    configs.iter().try_for_each(|config| check_service(service, config))?;

    let with_id = |id| replicas.iter().copied().find(|replica| replica.id == id);
    let members: Vec<_> = if configs.iter().any(creates_cluster) {
        (0..).map_while(with_id).collect()
    } else {
        Vec::new()
    };
    let count = members.last().map_or(0, |last| last.id + 1);
    if count > 0 {
        create_members(service, configs, &members, disk::new_secret()?).map_err(HostError::from)?;
    }

    for other in replicas.iter().filter(|replica| replica.id >= count) {
        Invitation::default().store(&other.data_dir)?;
    }
    Ok(count)
}

/// Returns whether [`create`] makes a cluster with this config file.
fn creates_cluster(config: &Config) -> bool {
    config.replica.as_ref().is_some_and(|replica| {
        replica.id == 0
            && replica.join.as_deref().is_none_or(|member| Some(member) == replica.address(config))
    })
}

/// Checks that no member of the cluster is running, and fails if one may be.
///
/// Asks the configured and the remembered addresses (see [`MembersFile`]), and those that read replicas
/// report. Returns the address and the answer of each replica that has replied.
pub fn check_stopped(config: &Config) -> Result<Vec<(String, Description)>, ServerError> {
    let mut config = config.clone();
    MembersFile::open(&mut config);
    settings::client_options(&config)?;

    let mut view_builder = ClusterViewBuilder::new(config.clone(), /* awaits_all */ true);
    let keys = config.key_file.as_deref();
    settings::build_cluster_view(&mut view_builder, keys, FETCH_TIMEOUT);
    if view_builder.reason_not_to_create().is_none() {
        settings::wait_for_busy_replicas(
            &mut view_builder,
            keys,
            FETCH_TIMEOUT,
            &mut BTreeSet::new(),
        );
    }

    match view_builder.reason_not_to_create() {
        Some(reason) => Err(invalid(format!("nothing is created, because {reason}"))),
        None => Ok(view_builder.answers().to_vec()),
    }
}

/// Checks, before the only member of a new cluster first serves, that no other machine in `replicas` has
/// created a cluster too. [`check_stopped`] cannot notice one that has not started yet.
///
/// The caller has already opened its port, so of two that start together, at least one notices the other.
pub(super) fn check_only_cluster(
    config: &Config,
    replica: &ReplicaConfig,
    configuration: &Configuration,
) -> Result<(), ServerError> {
    if configuration.members().count() > 1 {
        return Ok(());
    }

    let own = replica.address(config).expect("a member has an address");
    let aliases = own_address::local_entries(config, replica);
    let mut others = config.replicas.clone();
    others.retain(|entry| entry != own && !aliases.contains(&entry.as_str()));
    let Some(other) = find_listening(&others, FETCH_TIMEOUT) else { return Ok(()) };

    let remedy = format!(
        "Give all machines the same `replicas`. To join that cluster, move {} away, and run `chinwag init \
         --join {other}`",
        replica.data_dir.display()
    );
    let answer = settings::describe(&other.to_string(), config.key_file.as_deref(), FETCH_TIMEOUT)
        .map_err(|error| {
            io::Error::other(format!(
                "a second cluster may be starting at {other}: {error}. {remedy}"
            ))
        })?;

    // The members from before a restore contact this address by themselves, and stop if they have no quorum.
    let is_predecessor =
        configuration.timeline() != Timeline::FIRST && answer.configuration.find(own).is_some();
    if is_predecessor || answer.configuration.name_of(answer.replica).is_none() {
        return Ok(());
    }
    Err(invalid(format!(
        "this would start a second cluster, because one runs at {other}. {remedy}"
    )))
}

/// Returns the `[replica]` section of each config file. Fails unless they describe distinct members of one
/// cluster, all with empty data directories.
fn check_new_replicas(configs: &[Config]) -> Result<Vec<&ReplicaConfig>, ServerError> {
    let mut replicas: Vec<&ReplicaConfig> = Vec::new();
    for config in configs {
        let Some(replica) = config.replica.as_ref().filter(|own| own.follow.is_none()) else {
            let reason = "replica.follow: this is a read replica; name the file of a member";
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
        if replicas.iter().any(|other| other.shared_settings() != replica.shared_settings()) {
            return refuse("give all files the same shared settings, such as `ack_replicas`");
        }

        let conflicts = |other: &&ReplicaConfig| {
            other.data_dir == replica.data_dir || other.address(config) == replica.address(config)
        };
        if replicas.iter().any(conflicts) {
            return refuse("give each replica its own `id` and `data_dir`");
        }

        disk::check_empty(&replica.data_dir).map_err(HostError::from)?;
        replicas.push(replica);
    }
    Ok(replicas)
}

/// Creates the storage of each founding member, all with the same initial cluster configuration.
fn create_members(
    service: &'static ServiceVTable,
    configs: &[Config],
    members: &[&ReplicaConfig],
    secret: ClusterSecret,
) -> Result<(), StorageError> {
    let config = &configs[0];
    let membership = Membership::new(members.last().map_or(0, |last| last.id + 1));
    let mut configuration = Configuration::founding(membership, &[]);
    configuration.settings = members[0].shared_settings();

    let mut disks = Vec::new();
    for (entry, member) in configuration.entries.iter_mut().zip(members) {
        let number = random_number(&member.data_dir)?;
        entry.address = member.address(config).expect("it has a place in `replicas`").into();
        entry.directory = directory_number(number);
        disks.push((DirectoryDisk::open(&member.data_dir, /* init */ true)?, number));
    }
    record_keys(&mut configuration, configs);

    for (id, (disk, number)) in membership.entries().zip(disks) {
        create_on(service, disk, &config.identity(service, id), number, &configuration, secret)?;
    }
    Ok(())
}

/// Records the members' keys in the cluster configuration, so that removing a member revokes its key even if
/// it has never started. Skips a key that is unreadable here or already in use. Each member checks its own
/// key when it starts.
fn record_keys(configuration: &mut Configuration, configs: &[Config]) {
    for config in configs {
        if let (Some(replica), Some(path)) = (&config.replica, &config.key_file)
            && let Ok(key) = KeyRing::read(path).map(|ring| ring.sender_key())
            && key.role == KeyRole::Member
            && configuration.holder_of(key.id).is_none()
            && let Some(entry) = configuration.entries.get_mut(usize::from(replica.id))
        {
            entry.key = key.own_id();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "cluster = 'c'\nservice = 'kv'\nreplicas = ['a:1', 'b:1']\n\
                         [replica]\nid = 0\ndata_dir = 'rm0'\n";

    fn config(text: &str) -> Config {
        Config::parse("file".as_ref(), text).unwrap()
    }

    #[test]
    fn files_must_describe_different_members_of_one_cluster() {
        let second = FIRST.replace('0', "1");
        let fits = |text: &str| check_new_replicas(&[config(FIRST), config(text)]).is_ok();

        assert!(fits(&second));
        for (from, to) in [
            ("'c'", "'d'"),
            ("a:1", "c:1"),
            ("id = 1", "id = 0"),
            ("rm1", "rm0"),
            ("id = 1", "id = 1\nretry_window_s = 5"),
        ] {
            assert!(!fits(&second.replace(from, to)), "{to}");
        }
    }

    #[test]
    fn first_configuration_has_each_key_of_a_member_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let mut ring = KeyRing::generate().unwrap();
        let mut configs = [config(FIRST), config(&FIRST.replace('0', "1"))];
        configs.iter_mut().for_each(|config| config.key_file = Some(path.clone()));

        let noted = [KeyRole::Member, KeyRole::Client].map(|role| {
            ring.issue(&role.to_string(), role).unwrap().write(&path).unwrap();
            let mut configuration = Configuration::founding(Membership::new(2), &[]);
            record_keys(&mut configuration, &configs);
            [0, 1].map(|id| configuration.entries[id].key.is_some())
        });

        assert_eq!(noted, [[true, false], [false, false]]);
    }

    #[test]
    fn replica_that_joins_another_one_creates_nothing() {
        let creates =
            ["a:1", "b:1"].map(|at| creates_cluster(&config(&format!("{FIRST}join = '{at}'"))));

        assert_eq!(creates, [true, false]);
    }
}
