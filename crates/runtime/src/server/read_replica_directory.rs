//! Prepares the data directory of a read replica. Unlike a member, a read replica may create its own, because
//! it only holds a copy of the members' data.

use super::{ServerError, invalid};
use crate::{disk, settings, tls::Role};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    replica::HostError,
    transport::KeyRole,
};
use chinwag_proto::causal::ReplicaId;
use std::{io, slice, sync::atomic::AtomicBool, time::Duration};
use tempfile::TempDir;

/// How long a read replica waits for the current membership before it starts with the members that it knows.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether this process is a read replica. If the settings leave that open, its key decides.
pub fn is_read_replica(config: &Config) -> io::Result<bool> {
    let Some(replica) = &config.replica else { return Ok(false) };
    if !replica.has_no_role() {
        return Ok(replica.follow.is_some());
    }

    let keys = settings::key_file(config, Role::Client)?;
    Ok(keys.is_some_and(|keys| keys.ring().sender_key().role == KeyRole::ReadReplica))
}

/// Sets `follow` for a read replica that lacks it. The choice is random, to spread the load over the members.
pub(super) fn choose_member(config: &mut Config, stop: &AtomicBool) -> Result<(), ServerError> {
    let Some(replica) = config.replica.clone() else { return Ok(()) };
    if replica.follow.is_some() || !is_read_replica(config)? {
        return Ok(());
    }

    let mut members = config.replicas.clone();
    let random = getrandom::u32().map_err(io::Error::other)?;
    members.rotate_left(random as usize % config.replicas.len());

    // Only a read replica that has data can start while this member is away, because it knows the others.
    let member = if is_new(config)? {
        let fetched = settings::fetch_config_until(&members, config.key_file.as_deref(), stop)?;
        fetched.ok_or(io::Error::from(io::ErrorKind::Interrupted))?.0
    } else {
        members.swap_remove(0)
    };
    config.replica = Some(ReplicaConfig { follow: Some(member), ..replica });
    Ok(())
}

/// Gives a read replica without a data directory a temporary one, which is deleted when the result is
/// dropped.
pub(super) fn create_temporary(config: &mut Config) -> io::Result<Option<TempDir>> {
    let without_directory =
        config.replica.as_mut().filter(|replica| replica.data_dir.as_os_str().is_empty());
    let Some(replica) = without_directory else { return Ok(None) };

    let directory = TempDir::with_prefix("chinwag-read-replica-").map_err(|error| {
        let reason =
            format!("cannot create a temporary directory: {error}. Name one with --data-dir");
        io::Error::new(error.kind(), reason)
    })?;
    replica.data_dir = directory.path().into();
    Ok(Some(directory))
}

/// Fetches the current membership from the followed member, unless `config` already has it.
///
/// A new read replica that follows an address outside `replicas` retries until it gets an answer. Any other
/// read replica already knows some members, so it tries only once.
pub(super) fn learn_members(
    config: &mut Config,
    is_new: bool,
    stop: &AtomicBool,
) -> io::Result<()> {
    let follow = config.replica.as_ref().and_then(|replica| replica.follow.clone());
    let Some(address) = follow else { return Ok(()) };
    if config.configuration.is_some() {
        return Ok(());
    }

    let keys = config.key_file.as_deref();
    let fetched = if is_new && config.followed_member().is_none() {
        settings::fetch_config_until(slice::from_ref(&address), keys, stop)?
            .map(|(_, settings)| settings)
    } else {
        settings::fetch_config(&address, keys, MEMBERS_TIMEOUT).ok()
    };

    config.described_by = fetched.as_ref().and_then(|settings| settings.described_by);
    config.configuration = fetched.and_then(|settings| settings.configuration);
    Ok(())
}

/// Fails if a read replica would start on the directory of a member, or a member on that of a read replica.
pub(super) fn check_role(replica: &ReplicaConfig) -> Result<(), ServerError> {
    let found = disk::read_identity(&replica.data_dir).map_err(HostError::from)?;
    let Some(found) = found else { return Ok(()) };

    let follows = replica.follow.is_some();
    if follows == (found.replica == ReplicaId::READ_REPLICA) {
        return Ok(());
    }

    let reason = if follows {
        "belongs to a member, but this is a read replica. Name another directory with --data-dir, or start \
         the member with its own key and without --follow"
    } else {
        "belongs to a read replica, or to a replica that was still joining. Finish joining with `chinwag \
         serve --join HOST:PORT`. If it should remain a read replica, use its own key or --follow"
    };
    Err(invalid(format!("{}: {reason}", replica.data_dir.display())))
}

/// Returns whether the directory of a read replica holds no replica yet.
pub(super) fn is_new(config: &Config) -> Result<bool, HostError> {
    let directory = &config.replica.as_ref().expect("a read replica has these settings").data_dir;
    Ok(disk::read_identity(directory)?.is_none())
}
