//! Creates a cluster. Apart from a restore, nothing else makes a member without a vote.

use super::{ServerError, check_service, invalid, joining::Invitation};
use crate::{
    files::{self, DirectoryDisk, directory::random_number},
    settings::{self, FETCH_TIMEOUT, MembersFile},
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::HostError,
    protocol::ServiceTable,
    storage::{StorageError, create_on, directory_number},
};
use chinwag_proto::{ClusterSecret, Group, Membership};
use std::{collections::BTreeSet, io::ErrorKind, thread};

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
    let members: Vec<_> =
        if configs.iter().any(is_first) { (0..).map_while(at).collect() } else { Vec::new() };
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

/// Returns whether [`create`] makes a cluster with this configuration.
pub fn is_first(config: &Config) -> bool {
    config.replica.as_ref().is_some_and(|replica| {
        replica.id == 0
            && replica.join.as_deref().is_none_or(|member| Some(member) == replica.address(config))
    })
}

/// Fails while a member may run, because a restore would end it, and an empty cluster would hide it. Asks the
/// listed and the remembered addresses, and those that readers name.
pub fn check_stopped(config: &Config) -> Result<(), ServerError> {
    let mut config = config.clone();
    MembersFile::open(&mut config);
    settings::client_options(&config)?;
    let ask =
        |address: &str| settings::describe(address, config.key_file.as_deref(), FETCH_TIMEOUT);
    let mut asked = BTreeSet::new();
    let mut unasked = config.addresses();
    while !unasked.is_empty() {
        let addresses: Vec<_> = unasked.drain(..).filter(|at| asked.insert(at.clone())).collect();
        let answers: Vec<_> = thread::scope(|scope| {
            let questions: Vec<_> = addresses.iter().map(|at| scope.spawn(|| ask(at))).collect();
            questions
                .into_iter()
                .map(|question| question.join().expect("it does not panic"))
                .collect()
        });
        for (address, answer) in addresses.iter().zip(answers) {
            match answer {
                Ok(own) if let Some(name) = own.group.name_of(own.replica) => {
                    return Err(invalid(format!(
                        "nothing is created, because {name} still runs at {address}. To keep its data, start \
                         this replica with --join {address}. Without a majority, also run `chinwag recover`. \
                         To give these data up, stop all members"
                    )));
                }
                Ok(own) => {
                    unasked.extend(own.group.members().map(|(_, member)| member.address.clone()))
                }
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(invalid(format!(
                        "nothing is created, because a replica runs at {address}: {error}"
                    )));
                }
                Err(_) => {}
            }
        }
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
        if replicas.iter().any(|other| other.shared_settings() != replica.shared_settings()) {
            return refuse("give all files the same shared settings, such as `ack_replicas`");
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

/// Gives each member the same first group record.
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
        let fits = |text: &str| empty_replicas(&[config(FIRST), config(text)]).is_ok();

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
    fn replica_that_joins_another_one_creates_nothing() {
        let creates = ["a:1", "b:1"].map(|at| is_first(&config(&format!("{FIRST}join = '{at}'"))));

        assert_eq!(creates, [true, false]);
    }
}
