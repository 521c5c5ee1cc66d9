//! The settings that all processes of a cluster share, and how a process gets them from a replica.
//!
//! `members_file.rs` remembers the members' addresses, and `transport.rs` derives the options for QUIC. The
//! config file's format and defaults, including those for retries, are in `crates/node/src/config/`.

mod members_file;
mod transport;

pub use members_file::MembersFile;

pub(crate) use transport::lookups;
pub use transport::{client_options, key_file, replica_options};

use crate::{
    disk::{
        directory::{check_format, read_if_exists},
        replace_file,
    },
    net::{SystemClock, describe_with_addresses, is_port_closed, locate},
    quic::{ClientOptions, ClientTransport},
};
use chinwag_node::{
    admin::{BUSY_TIMEOUT, ClusterViewBuilder, Obstacle},
    config::{Config, ConfigError, address_problem, from_toml},
    storage::{
        copy_name, disk::with_remedy, read_original_or_copy, with_checksum, without_checksum,
    },
    transport::{Clock, Transport},
    wire::{Description, LinkError, WIRE_VERSION, description},
};
use chinwag_proto::causal::ReplicaId;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind},
    net::SocketAddr,
    path::Path,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};
use tracing::{debug, warn};
use transport::options_with_keys;

/// How long to wait for a reply before the request for the settings is first sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The round trips that a request on a new connection can take, including the validation of its address.
const HANDSHAKE_ROUND_TRIPS: u32 = 3;

/// The file in which a replica keeps its cluster's settings, so that it can restart without reaching a peer.
const SETTINGS_FILE: &str = "cluster.toml";

/// How long a process waits for the settings of its cluster before it checks whether it should stop.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of failed attempts before the first warning, and between later warnings.
const WARN_AFTER_FETCHES: u32 = 2;
const WARN_EVERY_FETCHES: u32 = 30;

/// Asks the member at `address` (`host:port`) for the settings of its cluster. In the result, `key_file`
/// names the given key ring.
///
/// Errors of the kinds [`InvalidInput`](ErrorKind::InvalidInput) and
/// [`InvalidData`](ErrorKind::InvalidData) mean that the caller must correct an argument. All others may
/// be temporary, such as [`TimedOut`](ErrorKind::TimedOut) after `wait`.
pub fn fetch_config(address: &str, key_file: Option<&Path>, wait: Duration) -> io::Result<Config> {
    let Description { replica, settings, configuration, .. } = describe(address, key_file, wait)?;
    let config = Config::parse(Path::new("its settings"), &settings).map_err(unreadable)?;
    if configuration.name_of(replica).is_none() {
        let members: Vec<_> =
            configuration.members().map(|(_, member)| member.address.as_str()).collect();
        let role =
            if replica == ReplicaId::READ_REPLICA { "is a read replica" } else { "was removed" };
        let reason = format!("it {role}. Name one of the members: {}", members.join(", "));
        return Err(io::Error::new(ErrorKind::InvalidInput, reason));
    }

    Ok(Config {
        key_file: key_file.map(Path::to_path_buf),
        configuration: Some(configuration),
        described_by: Some(replica),
        ..config
    })
}

/// Retries [`fetch_config`] with each address in turn until a member answers, and returns that member's
/// address and settings.
///
/// Returns `None` if `stop` is set first. Fails on an error that a retry cannot cure.
pub fn fetch_config_until(
    addresses: &[String],
    key_file: Option<&Path>,
    stop: &AtomicBool,
) -> io::Result<Option<(String, Config)>> {
    let mut is_busy = false;
    for (attempt, address) in (1..).zip(addresses.iter().cycle()) {
        if stop.load(Ordering::Relaxed) {
            break;
        }

        let began = Instant::now();
        // Each attempt ignores the replies to earlier ones, so short attempts would never get a late reply.
        let timeout = if is_busy {
            BUSY_TIMEOUT
        } else {
            FETCH_TIMEOUT * attempt.min(WARN_AFTER_FETCHES + 1)
        };
        let error = match fetch_config(address, key_file, timeout) {
            Ok(config) => return Ok(Some((address.clone(), config))),
            Err(error) => error,
        };

        let should_retry = match error.kind() {
            ErrorKind::TimedOut | ErrorKind::HostUnreachable => true,
            // Another address may still work. For example, this replica may be a read replica while it joins.
            ErrorKind::InvalidInput | ErrorKind::PermissionDenied => addresses.len() > 1,
            _ => false,
        };
        if !should_retry {
            return Err(error);
        }

        debug!(attempt, "cannot fetch the cluster's settings from {address}: {error}");
        is_busy |= error.get_ref().is_some_and(|cause| cause.is::<Obstacle>());
        let should_warn = attempt % WARN_EVERY_FETCHES == WARN_AFTER_FETCHES;
        if should_warn && is_busy {
            warn!("waits for {address}: {error}");
        } else if should_warn {
            warn!(
                "waits for {address}: {error}. If all members are lost, `chinwag restore` takes a backup \
                 or a data directory. Only a new cluster needs `chinwag init`"
            );
        }
        thread::sleep(FETCH_TIMEOUT.saturating_sub(began.elapsed()));
    }
    Ok(None)
}

/// Stores the cluster's settings in a data directory.
pub(crate) fn store_config(data_dir: &Path, config: &Config) -> io::Result<()> {
    store(&data_dir.join(SETTINGS_FILE), &config.shared())
}

/// Returns the cluster's settings that a replica has stored in its data directory, if any.
pub fn stored_config(data_dir: &Path) -> io::Result<Option<Config>> {
    let path = data_dir.join(SETTINGS_FILE);
    let Some(config) = read_stored::<Config>(&path)? else { return Ok(None) };
    config.check(&path).map_err(unreadable)?;
    Ok(Some(config))
}

/// Writes a value as TOML with a checksum, to a file and to its copy. A file that is up to date is not
/// rewritten, so that a replica can restart on a full disk.
pub(crate) fn store(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let text = with_checksum(&toml::to_string(value).map_err(io::Error::other)?).into_bytes();

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for file in [&path.with_file_name(copy_name(&name)), path] {
        if !fs::read(file).is_ok_and(|stored| stored == text) {
            replace_file(file, &text).map_err(|error| file_error(file, &error))?;
        }
    }
    Ok(())
}

/// Reads the value that [`store`] wrote, if any. If the file is damaged, reads its copy.
///
/// This repairs nothing, because the directory may yet be refused. The next [`store`] does.
pub(crate) fn read_stored<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    // An unusable directory is reported later, when the storage is opened.
    let Some(directory) = path.parent().filter(|parent| parent.is_dir()) else { return Ok(None) };
    check_format(directory).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let found = read_original_or_copy(&name, |name| read_if_exists(&path.with_file_name(name)));
    let Some(bytes) = found.map_err(|error| file_error(path, &error))? else { return Ok(None) };
    let value = parse_stored::<T>(&bytes)
        .map_err(|reason| file_error(path, &io::Error::new(ErrorKind::InvalidData, reason)))?;
    Ok(Some(value))
}

/// Verifies the checksum of a stored file and parses it. The error tells the operator how to continue.
fn parse_stored<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let Some(text) = str::from_utf8(bytes).ok().and_then(without_checksum) else {
        let problem = "it and its `.copy` are damaged. They hold only settings, so delete both, and start \
                       again. If the directory is older than chinwag 0.1, use its own program instead";
        return Err(problem.to_owned());
    };

    from_toml(text).map_err(|reason| {
        format!(
            "{reason}. Another version has written this file. Use that version, or stop all members \
             and use `chinwag restore` with this directory"
        )
})
}

/// Prefixes an error's message with the path of its file.
pub(crate) fn file_error(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {}", path.display(), with_remedy(error)))
}

/// Finds out how each replica sees the cluster. Calls [`describe`] in parallel for the addresses that
/// `view_builder` wants to ask, and passes it the answers until it is done. `wait` is the timeout for each
/// request.
pub fn build_cluster_view(
    view_builder: &mut ClusterViewBuilder,
    key_file: Option<&Path>,
    wait: Duration,
) {
    describe_all(view_builder, key_file, wait, describe);
}

/// Continues [`build_cluster_view`] for a command that would otherwise act on a silence, until the silence
/// has lasted [`BUSY_TIMEOUT`]. `waited` is the timeout so far. A closed port ends the wait for its address.
///
/// `given_up` collects the addresses that have used up their time, so that a command waits only once for a
/// dead machine. Returns whether a late answer has arrived.
pub fn wait_for_busy_replicas(
    view_builder: &mut ClusterViewBuilder,
    key_file: Option<&Path>,
    waited: Duration,
    given_up: &mut BTreeSet<String>,
) -> bool {
    for (address, _) in view_builder.answers() {
        given_up.remove(address);
    }
    let silent = &view_builder.missing_answers() - given_up;
    if silent.is_empty() || waited >= BUSY_TIMEOUT {
        return false;
    }

    let answers_before = view_builder.answers().len();
    view_builder.ask_again(silent);
    describe_all(view_builder, key_file, BUSY_TIMEOUT - waited, describe_unless_closed);

    given_up.extend(view_builder.missing_answers());
    view_builder.answers().len() > answers_before
}

fn describe_unless_closed(
    address: &str,
    key_file: Option<&Path>,
    wait: Duration,
) -> io::Result<Description> {
    let began = Instant::now();
    if is_port_closed(address) {
        return Err(ErrorKind::TimedOut.into());
    }
    describe(address, key_file, wait.saturating_sub(began.elapsed()))
}

fn describe_all(
    view_builder: &mut ClusterViewBuilder,
    key_file: Option<&Path>,
    wait: Duration,
    describe: fn(&str, Option<&Path>, Duration) -> io::Result<Description>,
) {
    let (sender, receiver) = mpsc::channel();
    let mut deadline = Instant::now();
    loop {
        for address in view_builder.take_addresses() {
            let sender = sender.clone();
            let keys = key_file.map(Path::to_path_buf);
            // The lookup of a name can take longer than `wait`.
            deadline = Instant::now() + wait * 2;
            thread::spawn(move || {
                let answer = describe(&address, keys.as_deref(), wait);
                let _ = sender.send((address, answer));
            });
        }
        if view_builder.is_done() {
            break;
        }

        let left = deadline.saturating_duration_since(Instant::now());
        let Ok((address, answer)) = receiver.recv_timeout(left) else { break };
        view_builder.on_answer(address, answer);
    }
}

/// Asks the replica at `address` how it sees its cluster. The errors are those of [`fetch_config`].
pub fn describe(address: &str, key_file: Option<&Path>, wait: Duration) -> io::Result<Description> {
    let invalid = |reason: String| io::Error::new(ErrorKind::InvalidInput, reason);
    if let Some(problem) = address_problem(address) {
        return Err(invalid(problem));
    }

    let no_address =
        || io::Error::new(ErrorKind::HostUnreachable, "the name has no address at present");
    let socket = locate(address).ok_or_else(no_address)?;
    if key_file.is_none() && !socket.ip().is_loopback() {
        let reason = "it is not on loopback, so anyone on the network path could answer. Name the key ring \
                   of the cluster by --keys";
        return Err(invalid(reason.into()));
    }

    let options = options_with_keys(key_file)?;
    let mut transport =
        ClientTransport::open(ClientOptions { is_ipv6: socket.is_ipv6(), ..options })?;

    let clock = SystemClock::default();
    let mut send_at = Duration::ZERO;
    while clock.now() < wait {
        // The pauses double, because the earlier requests may only be waiting at a busy replica.
        if clock.now() >= send_at {
            transport.send(socket.into(), description::request())?;
            send_at = send_at * 2 + RETRY_INTERVAL;
        }
        let Some((_, bytes)) = transport.receive(RETRY_INTERVAL)? else {
            check_not_refused(&transport, socket)?;
            continue;
        };
        if let Some(description) = description::read_reply(&bytes) {
            return Ok(description);
        }
    }

    // There is a link only after a handshake, which the replica's transport completes even if the replica is
    // busy. On a long path, though, the reply may still be under way.
    if let Some(link) = transport.link(socket) {
        if link.has_slow_disk {
            return Err(io::Error::new(ErrorKind::TimedOut, Obstacle::SlowDisk));
        }
        if link.round_trip * HANDSHAKE_ROUND_TRIPS < wait {
            return Err(io::Error::new(ErrorKind::TimedOut, Obstacle::Busy));
        }
    }
    let reason = format!(
        "it does not answer. Check that the replica runs at {}, that it is not overloaded, and that both \
         keys are from one ring",
        describe_with_addresses(address)
    );
    Err(io::Error::new(ErrorKind::TimedOut, reason))
}

/// Fails if the replica has refused the connection because of our wire version or our key.
fn check_not_refused(transport: &ClientTransport, replica: SocketAddr) -> io::Result<()> {
    if let Some(theirs) = transport.other_wire_version(replica) {
        let reason = LinkError::OtherVersion { theirs, ours: WIRE_VERSION }.to_string();
        return Err(io::Error::new(ErrorKind::InvalidInput, reason));
    }
    if transport.is_refused(replica) {
        let reason = "it refuses this key, which is missing, revoked or of another cluster. The key \
                      of a removed member is revoked: issue one with a new name";
        return Err(io::Error::new(ErrorKind::PermissionDenied, reason));
    }
    Ok(())
}

fn unreadable(error: ConfigError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
