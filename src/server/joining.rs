//! Lets a new replica join a running cluster: it serves as a reader until it is a member, and its data
//! directory then becomes that of the member. `host/readers/joining.rs` asks the members.

use super::{Server, ServerError, ServerOptions, invalid, migration::rewrite};
use crate::{
    config::{Config, ReplicaConfig, SETTINGS_FILE},
    host::{Applicant, HostError, replica_manager},
    net::lookup,
    protocol::{MemberName, ReplicaId, ReplicaManager, Service},
    storage::{Disk, FileStorage, Identity, replace_file},
};
use std::io::{self, ErrorKind};
use tracing::info;

/// Returns the configuration of the member that this one describes, after it has joined if necessary.
///
/// Errors of the kind [`ErrorKind::Interrupted`] mean that the process was asked to stop first.
pub(super) fn join<S: Service>(
    mut config: Config,
    start: &ServerOptions,
) -> Result<Config, ServerError> {
    let replica = config.replica.clone().expect("only a replica joins");
    let address = replica.join.clone().expect("the caller has checked this");
    let member = FileStorage::identity_in(&replica.data_dir).map_err(HostError::Storage)?;
    let member = member.map(|found| found.replica).filter(|id| *id != ReplicaId::READER);
    let stopped = || io::Error::new(ErrorKind::Interrupted, "stopped before it has joined");
    if member.is_none() {
        let settings = Config::fetch_until(&address, config.key_file.as_deref(), &start.stop)?;
        config.take_settings(settings.ok_or_else(stopped)?).map_err(invalid)?;
    } else if let Some(settings) = Config::stored_in(&replica.data_dir)? {
        config.take_settings(settings).map_err(invalid)?;
    }
    let id = match member {
        Some(id) => id,
        None => serve_as_reader::<S>(&config, start)?.ok_or_else(stopped)?.id,
    };
    Ok(Config { replica: Some(ReplicaConfig { id: id.0, ..replica }), group: None, ..config })
}

/// Returns the name of the new member, or `None` if the process was asked to stop first.
fn serve_as_reader<S: Service>(
    config: &Config,
    start: &ServerOptions,
) -> Result<Option<MemberName>, ServerError> {
    let replica = config.replica.as_ref().expect("only a replica joins");
    // Applications must not send their updates here yet.
    let reader =
        ReplicaConfig { follow: replica.join.clone(), api: None, record: None, ..replica.clone() };
    let as_reader = Config { replica: Some(reader.clone()), ..config.clone() };
    let name = match Server::<S>::start_as_configured(as_reader, start.clone())?.run() {
        Err(ServerError::Host(HostError::Joined(name))) => name,
        ended => return ended.map(|()| None),
    };
    let path = replica.data_dir.join(SETTINGS_FILE);
    replace_file(&path, config.description().as_bytes())
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    let storage =
        FileStorage::open(&replica.data_dir, &config.identity::<S>(ReplicaId::READER), false);
    let node = replica_manager(config, &reader);
    promote_in::<S, _>(
        storage.map_err(HostError::Storage)?,
        &node,
        name,
        &config.identity::<S>(name.id),
    )?;
    info!("new replica: has joined as {name}");
    Ok(Some(name))
}

/// Turns the storage of a reader into that of the member in [`HostError::Joined`], whose identity is `next`.
/// Returns the disk.
pub fn promote_in<S: Service, D: Disk>(
    storage: FileStorage<D>,
    reader: &ReplicaManager,
    name: MemberName,
    next: &Identity,
) -> Result<D, HostError> {
    rewrite::<S, D>(storage, reader, next, |replica| reader.promote(replica, name))
}

/// Returns the request of a reader with these settings and this number of its directory, if it wants to join.
pub(super) fn applicant(replica: &ReplicaConfig, directory: u32) -> io::Result<Option<Applicant>> {
    let is_joining = replica.join.is_some() && replica.follow.is_some();
    let Some(address) = replica.advertised().filter(|_| is_joining) else { return Ok(None) };
    let socket = lookup(address).ok_or_else(|| {
        io::Error::new(
            ErrorKind::NotFound,
            format!("replica.advertise: {address:?} has no address at present"),
        )
    })?;
    Ok(Some(Applicant {
        address: address.into(),
        socket,
        directory,
        replacing: replica.replacing.clone(),
    }))
}
