//! Lets a new replica join a running cluster: it serves as a reader until it is a member, and its data
//! directory then becomes that of the member. The host in `chinwag-node` asks the members.

use super::{ErasedServer, ServerError, ServerOptions, invalid, reader_directory};
use crate::{
    files::{self, replace_file},
    net::lookup,
    settings::{self, SETTINGS_FILE},
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::{Applicant, HostError, conversion::promote_in, replica_manager},
    protocol::{Replica, ServiceTable},
};
use chinwag_proto::{MemberName, ReplicaId};
use std::io::{self, ErrorKind};
use tracing::info;

/// Returns the configuration of the member that this one describes, after it has joined if necessary.
///
/// Errors of the kind [`ErrorKind::Interrupted`] mean that the process was asked to stop first.
pub(super) fn join(
    service: &'static ServiceTable,
    mut config: Config,
    start: &mut ServerOptions,
) -> Result<Config, ServerError> {
    let replica = config.replica.clone().expect("only a replica joins");
    let found = files::identity_in(&replica.data_dir).map_err(HostError::Storage)?;
    // A sole founder has no peers that would refuse it, so it would begin a second cluster.
    let founders = config.replicas.len();
    start.init &= found.is_none() && usize::from(replica.id) < founders && founders > 1;
    let id = match found.map(|found| found.replica) {
        None if start.init => ReplicaId(replica.id),
        None | Some(ReplicaId::READER) => {
            let stopped = || io::Error::new(ErrorKind::Interrupted, "stopped before it has joined");
            serve_as_reader(service, &mut config, start)?.ok_or_else(stopped)?.id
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

/// Returns whether a replica that has stopped with this error can join instead: it has tried to be a founding
/// member, but its peers have known another data directory, and its own holds nothing.
pub(super) fn can_join_instead(config: &Config, replica: &Replica, error: &HostError) -> bool {
    let is_refused = matches!(
        error,
        HostError::OtherDirectory { accepted: false, .. }
            | HostError::Removed { .. }
            | HostError::StateLost { .. }
            | HostError::VotesLost { .. }
    );
    let is_empty = replica.replica_ts().weight() == 0 && replica.epoch() == 0;
    is_refused && is_empty && config.replica.as_ref().is_some_and(|own| own.join.is_some())
}

/// Turns the directory of such a replica into that of a reader.
pub(super) fn give_up_founding(
    service: &'static ServiceTable,
    config: &Config,
) -> Result<(), HostError> {
    let replica = config.replica.as_ref().expect("only a replica joins");
    let [found, next] =
        [ReplicaId(replica.id), ReplicaId::READER].map(|id| config.identity(service, id));
    reader_directory::clear(service, &replica.data_dir, &found, &next)
}

/// Returns the name of the new member, or `None` if the process was asked to stop first.
fn serve_as_reader(
    service: &'static ServiceTable,
    config: &mut Config,
    start: &ServerOptions,
) -> Result<Option<MemberName>, ServerError> {
    let replica = config.replica.clone().expect("only a replica joins");
    let mut members: Vec<_> = replica.join.iter().chain(&config.replicas).cloned().collect();
    members.retain(|member| Some(member.as_str()) != replica.advertised());
    if members.is_empty() {
        return Err(invalid(
            "replica.join: this is the replica's own address; name a member".into(),
        ));
    }
    let Some((member, settings)) =
        settings::fetch_config_until(&members, config.key_file.as_deref(), &start.stop)?
    else {
        return Ok(None);
    };
    config.take_settings(settings).map_err(invalid)?;
    // Applications must not send their updates here yet.
    let reader = ReplicaConfig {
        id: ReplicaId::READER.0,
        follow: Some(member),
        api: None,
        ..replica.clone()
    };
    let as_reader = Config { replica: Some(reader.clone()), ..config.clone() };
    let name = match ErasedServer::start_as_configured(service, as_reader, start.clone())?.run() {
        Err(ServerError::Host(HostError::Joined(name))) => name,
        ended => return ended.map(|()| None),
    };
    let path = replica.data_dir.join(SETTINGS_FILE);
    replace_file(&path, config.description().as_bytes())
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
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
