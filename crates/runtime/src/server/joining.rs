//! Lets a new replica join a running cluster: it serves as a read replica until it is a member, and its data
//! directory then becomes that of the member. The request for admission is sent by the replica's state
//! machine in `chinwag-node`.

use super::{EarlierStarts, ErasedServer, ServerError, ServerOptions, invalid};
use crate::{disk, net::lookup, settings};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    protocol::ServiceVTable,
    replica::{Applicant, Exit, HostError, conversion::promote_in, replica_node},
};
use chinwag_proto::{causal::ReplicaId, membership::MemberName};
use serde::{Deserialize, Serialize};
use std::{
    io::{self, ErrorKind},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};
use tracing::{debug, info, warn};

/// The file in a data directory with its [`Invitation`].
const JOIN_FILE: &str = "join";

/// How often a new replica looks up its own name, and after how many failures it repeats its warning.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
const WARN_EVERY_LOOKUPS: u32 = 30;

/// Lets the replica of a data directory join at its next start, even without the setting `join`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Invitation {
    /// The addresses to ask first.
    pub members: Vec<String>,
}

impl Invitation {
    /// Writes the invitation into a data directory, which need not exist yet.
    pub fn store(&self, directory: &Path) -> io::Result<()> {
        disk::create_private_directory(directory)
            .map_err(|error| settings::file_error(directory, &error))?;
        settings::store(&directory.join(JOIN_FILE), self)
    }

    /// Rewrites the invitation of a data directory if one of its two copies is damaged.
    pub(super) fn repair(directory: &Path) {
        let path = directory.join(JOIN_FILE);
        if let Ok(Some(invitation)) = settings::read_stored::<Self>(&path) {
            // If the repair fails, the next start tries again.
            let _ = settings::store(&path, &invitation);
        }
    }
}

/// Joins the cluster if the replica is not a member yet, and returns `config` with the member's ID and
/// addresses filled in.
///
/// Errors of the kind [`ErrorKind::Interrupted`] mean that the process was asked to stop first.
pub(super) fn join(
    service: &'static ServiceVTable,
    mut config: Config,
    start: &ServerOptions,
) -> Result<Config, ServerError> {
    let Some(mut replica) = config.replica.clone().filter(|own| own.follow.is_none()) else {
        return Ok(config);
    };

    // Read the identity before any other file, because only the identity file shows whether the directory has
    // another storage format or is damaged.
    let found = disk::read_identity(&replica.data_dir).map_err(HostError::Storage)?;
    let invitation = settings::read_stored::<Invitation>(&replica.data_dir.join(JOIN_FILE))?;
    let may_join = invitation.is_some() || replica.join.is_some();

    let moved = EarlierStarts::read(&replica)?.new_address(&config, &replica);
    replica.advertise = replica.advertise.or(moved);
    replica.advertise = replica.address(&config).map(String::from);
    replica.listen = replica.listen.or(replica.advertise.clone());

    let id = match found.map(|found| found.replica) {
        // The directory holds no member. Opening the storage will report that.
        None | Some(ReplicaId::READ_REPLICA) if !may_join => return Ok(config),
        None | Some(ReplicaId::READ_REPLICA) => {
            let mut invitation = invitation.unwrap_or_default();
            invitation.members.extend(replica.join.iter().chain(&config.replicas).cloned());
            replica.join = invitation.members.first().cloned();
            config.replica = Some(replica.clone());

            let stopped = || io::Error::new(ErrorKind::Interrupted, "stopped before it had joined");
            serve_as_read_replica(service, &mut config, invitation, start)?.ok_or_else(stopped)?.id
        }
        Some(id) => {
            // A member that has joined keeps the settings that it fetched from the cluster.
            if may_join && let Some(settings) = settings::stored_config(&replica.data_dir)? {
                config.adopt_shared_settings(settings).map_err(invalid)?;
            }
            id
        }
    };

    let replica = ReplicaConfig { id: id.0, ..replica };
    Ok(Config { replica: Some(replica), configuration: None, ..config })
}

/// Serves as a read replica until the cluster admits this replica, and then converts its data directory to a
/// member's. Returns the new member's name, or `None` if the process was asked to stop first.
fn serve_as_read_replica(
    service: &'static ServiceVTable,
    config: &mut Config,
    Invitation { mut members }: Invitation,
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

    let fetched = settings::fetch_config_until(&members, config.key_file.as_deref(), &start.stop)?;
    let Some((member, settings)) = fetched else { return Ok(None) };
    config.adopt_shared_settings(settings).map_err(invalid)?;

    if let Some(name) = replica.advertised()
        && !wait_for_own_name(name, &start.stop)
    {
        return Ok(None);
    }

    debug!("following {member} as a read replica until the cluster admits this replica");
    let read_replica =
        ReplicaConfig { id: ReplicaId::READ_REPLICA.0, follow: Some(member), ..replica.clone() };
    let as_read_replica = Config { replica: Some(read_replica.clone()), ..config.clone() };
    let server = ErasedServer::start_as_configured(service, as_read_replica, start.clone())?;
    let Some(Exit::Joined(name)) = server.run_to_exit()? else { return Ok(None) };

    let read_replica_identity = config.identity(service, ReplicaId::READ_REPLICA);
    // Reopen the existing directory, without initialising it.
    let storage = disk::open_storage(&replica.data_dir, &read_replica_identity, false)
        .map_err(HostError::Storage)?;
    let node = replica_node(config, &read_replica);
    promote_in(service, storage, &node, name, &config.identity(service, name.id))?;
    info!("new replica: has joined as {name}");
    Ok(Some(name))
}

/// Returns the join request of this replica, or `None` if it is not joining. `directory` is the number that
/// identifies its data directory.
pub(super) fn applicant(replica: &ReplicaConfig, directory: u32) -> Option<Applicant> {
    if !is_joining(replica) {
        return None;
    }
    Some(Applicant { address: replica.advertised()?.into(), directory })
}

/// Returns whether these settings belong to a replica that follows the members until they admit it.
pub(super) fn is_joining(replica: &ReplicaConfig) -> bool {
    replica.join.is_some() && replica.follow.is_some()
}

/// Waits until the replica's own name resolves, because DNS often learns of a container only after its start.
/// Returns false if the process was asked to stop first.
///
/// The warning also reveals a mistyped name, which the members would refuse only after all data was copied.
fn wait_for_own_name(name: &str, stop: &AtomicBool) -> bool {
    let mut attempts = 0;
    while lookup(name).is_none() {
        if stop.load(Ordering::Relaxed) {
            return false;
        }
        if attempts % WARN_EVERY_LOOKUPS == 0 {
            warn!("new replica: waits, because its own name {name} has no address at present");
        }
        attempts += 1;
        thread::sleep(LOOKUP_INTERVAL);
    }
    true
}
