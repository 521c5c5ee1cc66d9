//! Prepares the data directory of a reader. A reader loses nothing with its data, so it needs no `--init`.

use crate::{files, settings};
use chinwag_node::{
    config::Config,
    host::HostError,
    protocol::{ServiceTable, empty_replica},
    storage::{Checkpoint, Identity, Storage},
};
use chinwag_proto::{ReplicaId, Timeline};
use std::{io, path::Path, slice, sync::atomic::AtomicBool, time::Duration};
use tempfile::TempDir;
use tracing::info;

/// How long a reader waits for the present members before it starts with the founding ones.
const FOUNDER_TIMEOUT: Duration = Duration::from_secs(1);

/// Gives a reader without a data directory a temporary one, which is deleted when the result is dropped.
pub(super) fn provide(config: &mut Config) -> io::Result<Option<TempDir>> {
    let lacks_one =
        config.replica.as_mut().filter(|replica| replica.data_dir.as_os_str().is_empty());
    let Some(replica) = lacks_one else { return Ok(None) };
    let directory = TempDir::with_prefix("chinwag-reader-").map_err(|error| {
        let reason =
            format!("cannot create a temporary directory: {error}. Name one by --data-dir");
        io::Error::new(error.kind(), reason)
    })?;
    replica.data_dir = directory.path().into();
    Ok(Some(directory))
}

/// Asks the followed member for the present members, unless the configuration has them. A reader also
/// starts without an answer if its directory has the members, or if it follows a founding one.
pub(super) fn learn_members(
    config: &mut Config,
    is_new: bool,
    stop: &AtomicBool,
) -> io::Result<()> {
    let follow = config.replica.as_ref().and_then(|replica| replica.follow.clone());
    let Some(address) = follow else { return Ok(()) };
    if config.group.is_none() {
        let keys = config.key_file.as_deref();
        let fetched = if is_new && config.followed_member().is_none() {
            settings::fetch_config_until(slice::from_ref(&address), Timeline::FIRST, keys, stop)?
                .map(|(_, settings)| settings)
        } else {
            settings::fetch_config(&address, keys, FOUNDER_TIMEOUT).ok()
        };
        config.described_by = fetched.as_ref().and_then(|settings| settings.described_by);
        config.group = fetched.and_then(|settings| settings.group);
    }
    Ok(())
}

/// Empties the directory of a reader from before a restore with other founding members. Returns whether the
/// directory holds any replica.
pub(super) fn adapt(service: &'static ServiceTable, config: &Config) -> Result<bool, HostError> {
    let directory = &config.replica.as_ref().expect("a reader has these settings").data_dir;
    let Some(found) = files::identity_in(directory)? else { return Ok(false) };
    let expected = config.identity(service, ReplicaId::READER);
    let is_own = found.replica == expected.replica
        && found.cluster == expected.cluster
        && found.service == expected.service;
    if is_own && found.membership != expected.membership {
        info!("reader: drops its data, because the cluster has other founding members now");
        clear(service, directory, &found, &expected)?;
    }
    Ok(true)
}

/// Gives a directory an empty state, and its next identity.
fn clear(
    service: &'static ServiceTable,
    directory: &Path,
    found: &Identity,
    next: &Identity,
) -> Result<(), HostError> {
    let mut storage = files::open_storage(directory, found, false)?;
    storage.load()?;
    let mut empty = empty_replica(service, next.membership.replicas.into());
    storage.change_identity(next, Checkpoint::of(&mut empty)?)?;
    Ok(())
}
