//! Finds out which entry of `replicas` is this replica, so that all machines can share one config file.
//! `earlier_starts.rs` remembers the result.

use super::{EarlierStarts, ServerError, invalid};
use crate::{
    disk,
    net::{is_local, lookup},
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    replica::HostError,
};
use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
};

/// Validates the role of a replica, and fills in a member's `id` or `advertise` where the settings leave its
/// address open.
pub fn identify(config: &mut Config) -> Result<(), ServerError> {
    let mut replica = config.replica.clone().unwrap_or_default();
    replica.check_role(config).map_err(invalid)?;
    if replica.follow.is_some() {
        return Ok(());
    }

    if let Some(address) = find(config, &replica)? {
        match (0..).zip(&config.replicas).find(|(_, listed)| **listed == address) {
            Some((id, _)) => replica.id = id,
            None => replica.advertise = Some(address),
        }
    }
    config.replica = Some(replica);
    Ok(())
}

/// Returns the address of a member, or `None` if its `id` or `listen` already determines it.
fn find(config: &Config, replica: &ReplicaConfig) -> Result<Option<String>, ServerError> {
    if replica.advertise.is_some() {
        return Ok(replica.advertise.clone());
    }

    // Only the identity shows whether the directory has another format, so read it before any other file.
    disk::read_identity(&replica.data_dir).map_err(HostError::from)?;
    let remembered = EarlierStarts::read(replica)?.address;
    let still_listed = remembered.as_ref().filter(|own| config.replicas.contains(own));

    if let Some(claimed) = config.replicas.get(usize::from(replica.id)) {
        return match still_listed {
            Some(own) if own != claimed && !is_local(claimed) => Err(mistaken(claimed, own)),
            _ => Ok(None),
        };
    }
    if replica.join.is_some() && replica.specific_listen().is_some() {
        return Ok(None);
    }
    if still_listed.is_some_and(|own| is_local(own)) {
        return Ok(remembered);
    }

    match local_entries(config, replica)[..] {
        [only] => Ok(Some(only.into())),
        // A member without an entry moves by changing `listen`.
        [] if remembered.is_some()
            && still_listed.is_none()
            && replica.specific_listen().is_some() =>
        {
            Ok(None)
        }
        // The member is behind a NAT, or its name does not resolve at present.
        _ if remembered.is_some() => Ok(remembered),
        [] => {
            let reason = "replicas: no entry has an address of this machine and the port of `listen`. Add \
                          one. Behind a NAT, name this machine's entry with --advertise HOST:PORT. A read \
                          replica needs a key with the role read-replica instead";
            Err(io::Error::new(ErrorKind::NotFound, reason).into())
        }
        ref several => Err(invalid(format!(
            "replicas: {} are all on this machine. Choose one with --advertise HOST:PORT or --id",
            several.join(", ")
        ))),
    }
}

/// Checks that a new member's entry in `replicas` really is this machine, because an `id = 0` that was copied
/// to all machines would create a cluster on each. This sends nothing, so a firewall cannot hide the mistake.
pub fn verify(config: &Config) -> Result<(), ServerError> {
    let Some(replica) = &config.replica else { return Ok(()) };
    let Some(claimed) = config.replicas.get(usize::from(replica.id)) else { return Ok(()) };
    if is_local(claimed) {
        return check_reachable(config, replica, claimed);
    }
    if let [own, ..] = local_entries(config, replica)[..] {
        return Err(mistaken(claimed, own));
    }

    // Behind a NAT, no entry is local. A setting that names this machine then has to do.
    let is_named = replica.advertise.as_ref() == Some(claimed)
        || replica.specific_listen().is_some_and(is_local);
    if replica.id == 0 && !is_named {
        return Err(invalid(format!(
            "replica.id: 0 stands for {claimed}, which is not an address of this machine. Leave the number \
             out. Behind a NAT, name this machine's entry with --advertise HOST:PORT"
        )));
    }
    Ok(())
}

/// Checks the address that `chinwag init --advertise` gives a new member, in case `replicas` lacks it.
///
/// Unless the member is told to join, that is probably another spelling of an entry, and no machine might
/// create the cluster. Also, a start without the option must not conclude that the member has moved.
pub fn check_advertised(config: &Config, own: &str, joins: bool) -> Result<(), ServerError> {
    let Some(replica) = &config.replica else { return Ok(()) };
    if config.replicas.iter().any(|entry| entry == own) {
        return Ok(());
    }

    let would_move = replica.specific_listen().is_some_and(|listen| listen != own)
        || local_entries(config, replica).len() == 1;
    if would_move || (!joins && replica.join.is_none()) {
        return Err(invalid(format!(
            "--advertise: {own} is not in `replicas`. Add it there, or use one of {}",
            config.replicas.join(", ")
        )));
    }
    Ok(())
}

/// Fails if the member would listen only on loopback although its peers are elsewhere. Debian, for example,
/// resolves a machine's own name to 127.0.1.1.
fn check_reachable(config: &Config, replica: &ReplicaConfig, own: &str) -> Result<(), ServerError> {
    let is_remote = |entry: &String| lookup(entry).is_some() && !is_local(entry);
    if replica.listen.is_none()
        && own.parse::<SocketAddr>().is_err()
        && let Some(address) = lookup(own).filter(|address| address.ip().is_loopback())
        && config.replicas.iter().any(is_remote)
    {
        return Err(invalid(format!(
            "replica.listen: missing, and {own} resolves to {address} here, which other machines cannot \
             reach. Set it to \"[::]:{}\"",
            address.port()
        )));
    }
    Ok(())
}

/// Returns the entries of `replicas` that have an address of this machine, and the port of `listen`, if any.
pub(super) fn local_entries<'a>(config: &'a Config, replica: &ReplicaConfig) -> Vec<&'a str> {
    let has_own_port = |entry: &str| {
        replica.listen.as_ref().is_none_or(|own| own.rsplit(':').next() == entry.rsplit(':').next())
    };
    let entries = config.replicas.iter().map(String::as_str);
    entries.filter(|entry| has_own_port(entry) && is_local(entry)).collect()
}

fn mistaken(claimed: &str, own: &str) -> ServerError {
    invalid(format!(
        "this replica is {own}, but is told to be {claimed}. Leave out `id` and `advertise`, both in the \
         file and as options"
    ))
}
