//! Lets a new replica join a running cluster: it serves as a reader until it is a member, and its data
//! directory then becomes that of the member. The host in `chinwag-node` asks the members.

use super::{ErasedServer, ServerError, ServerOptions, invalid};
use crate::{
    files::{self, replace_file},
    net::lookup,
    settings,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::{
        Applicant, HostError,
        conversion::{demote_in, promote_in},
        replica_manager,
    },
    protocol::ServiceTable,
};
use chinwag_proto::{MemberName, ReplicaId};
use std::{
    io::{self, ErrorKind},
    path::Path,
};
use tracing::info;

/// The file in a data directory with the addresses through which its replica must join, one in each line.
const JOIN_FILE: &str = "join";

/// Lets the replica of a data directory join these members at its next start, whatever its settings say.
pub fn join_at_next_start(directory: &Path, members: &[String]) -> io::Result<()> {
    let path = directory.join(JOIN_FILE);
    files::create_private_directory(directory)
        .and_then(|()| replace_file(&path, members.join("\n").as_bytes()))
        .map_err(|error| of_file(&path, &error))
}

/// Returns the addresses of [`join_at_next_start`], or none.
fn members_to_join(directory: &Path) -> io::Result<Vec<String>> {
    let path = directory.join(JOIN_FILE);
    let bytes = files::directory::read_if_there(&path).map_err(|error| of_file(&path, &error))?;
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).lines().map(String::from).collect())
}

fn of_file(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the configuration of the member that this one describes, after it has joined if necessary.
///
/// Errors of the kind [`ErrorKind::Interrupted`] mean that the process was asked to stop first.
pub(super) fn join(
    service: &'static ServiceTable,
    mut config: Config,
    start: &mut ServerOptions,
) -> Result<Config, ServerError> {
    let Some(mut replica) = config.replica.clone().filter(|own| own.follow.is_none()) else {
        return Ok(config);
    };
    let mut members = members_to_join(&replica.data_dir)?;
    if members.is_empty() && replica.join.is_none() {
        return Ok(config);
    }
    replica.advertise = replica.address(&config).map(String::from);
    replica.listen = replica.listen.or(replica.advertise.clone());
    if members.is_empty() {
        members = replica.join.iter().chain(&config.replicas).cloned().collect();
    } else {
        // The other addresses of the settings can still lead to the earlier timeline, and a lost member of
        // that one is gone anyway.
        replica.join = members.first().cloned();
        replica.replacing.take_if(|lost| Some(&*lost) != replica.advertise.as_ref());
    }
    config.replica = Some(replica.clone());
    let found = files::identity_in(&replica.data_dir).map_err(HostError::Storage)?;
    // A replica that joins never creates a cluster.
    start.init = false;
    let id = match found.map(|found| found.replica) {
        None | Some(ReplicaId::READER) => {
            let stopped = || io::Error::new(ErrorKind::Interrupted, "stopped before it has joined");
            serve_as_reader(service, &mut config, members, start)?.ok_or_else(stopped)?.id
        }
        Some(id) => {
            if let Some(settings) = settings::stored_config(&replica.data_dir)? {
                config.take_settings(settings).map_err(invalid)?;
            }
            id
        }
    };
    let mut replica = ReplicaConfig { id: id.0, ..replica };
    if replica.durability.ack_replicas == 1 {
        replica.durability.ack_replicas = config.joining_ack_replicas.unwrap_or(1);
    }
    config.joining_retention.unwrap_or_default().fill(&mut replica);
    Ok(Config { replica: Some(replica), group: None, ..config })
}

/// Turns the directory of a member into that of a reader which joins these members.
pub(super) fn prepare_join(
    service: &'static ServiceTable,
    config: &Config,
    members: &[String],
) -> Result<(), ServerError> {
    let replica = config.replica.as_ref().expect("only a replica joins");
    join_at_next_start(&replica.data_dir, members)?;
    let [found, next] =
        [ReplicaId(replica.id), ReplicaId::READER].map(|id| config.identity(service, id));
    let storage =
        files::open_storage(&replica.data_dir, &found, false).map_err(HostError::Storage)?;
    demote_in(service, storage, &replica_manager(config, replica), &next)?;
    Ok(())
}

/// Returns the name of the new member, or `None` if the process was asked to stop first.
fn serve_as_reader(
    service: &'static ServiceTable,
    config: &mut Config,
    mut members: Vec<String>,
    start: &ServerOptions,
) -> Result<Option<MemberName>, ServerError> {
    let replica = config.replica.clone().expect("only a replica joins");
    members.retain(|member| Some(member.as_str()) != replica.advertised());
    if members.is_empty() {
        return Err(invalid(
            "replica.join: this is the replica's own address; name a member, or run `chinwag init`"
                .into(),
        ));
    }
    let Some((member, settings)) =
        settings::fetch_config_until(&members, config.key_file.as_deref(), &start.stop)?
    else {
        return Ok(None);
    };
    config.take_settings(settings).map_err(invalid)?;
    let reader = ReplicaConfig { id: ReplicaId::READER.0, follow: Some(member), ..replica.clone() };
    let as_reader = Config { replica: Some(reader.clone()), ..config.clone() };
    let name = match ErasedServer::start_as_configured(service, as_reader, start.clone())?.run() {
        Err(ServerError::Host(HostError::Joined(name))) => name,
        ended => return ended.map(|()| None),
    };
    let storage =
        files::open_storage(&replica.data_dir, &config.identity(service, ReplicaId::READER), false);
    let manager = replica_manager(config, &reader);
    promote_in(
        service,
        storage.map_err(HostError::Storage)?,
        &manager,
        name,
        &config.identity(service, name.id),
    )?;
    info!("new replica: has joined as {name}");
    Ok(Some(name))
}

/// Returns the request of a reader with these settings and this number of its directory, if it wants to join.
pub(super) fn applicant(replica: &ReplicaConfig, directory: u32) -> io::Result<Option<Applicant>> {
    let is_joining = replica.join.is_some() && replica.follow.is_some();
    if !is_joining {
        return Ok(None);
    }
    let Some(address) = replica.advertised() else { return Ok(None) };
    // The members would refuse a mistyped name too, but only after the copy.
    if lookup(address).is_none() {
        let reason = format!("replica.advertise: {address:?} has no address at present");
        return Err(io::Error::new(ErrorKind::NotFound, reason));
    }
    Ok(Some(Applicant { address: address.into(), directory, replacing: replica.replacing.clone() }))
}
