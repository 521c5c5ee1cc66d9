//! The event loop of a replica, with its connections and the system clock.

use crate::{
    net::{AddressBook, ProbeLookups, ReplicaTransport, STOP_POLL, lookup},
    settings::replica_options,
    telemetry::Warnings,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    host::{Applicant, BATCH_INPUTS_MAX, DropReason, Host, HostConfig, HostError, Input, Observer},
    protocol::ServiceTable,
    storage::{Background, Storage, StorageError},
    transport::{Clock, Transport},
};
use chinwag_proto::{KeyId, ReplicaId};
use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::Receiver,
    },
    thread,
    time::Duration,
};
use tracing::warn;

/// Maximum number of consecutive socket errors that count as temporary. They span one second.
pub const RECEIVE_FAILURES_MAX: u32 = 100;

/// A batch ends after this time, because the replica sends nothing meanwhile, and keeps all answers in
/// memory. A query that arrives behind gossip can wait for two batches.
const BATCH_DURATION_MAX: Duration = Duration::from_millis(10);

/// How often the host gets the measurements of the transport.
const MEASURE_INTERVAL: Duration = Duration::from_millis(10);

/// The pause after a socket error.
pub const RECEIVE_PAUSE: Duration = Duration::from_millis(10);

/// Why a replica stopped serving.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The replica cannot continue, for example because its data directory is damaged. The message of the
    /// error names the remedy.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The socket failed, or the configuration is unusable.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The host of the replica that a configuration describes.
pub fn open(
    service: &'static ServiceTable,
    config: &Config,
    storage: impl Storage + Send + 'static,
    observer: impl Observer,
    clock: &impl Clock,
) -> Result<Host, HostError> {
    open_with(service, config, None, None, storage, observer, clock)
}

/// Does [`open`], also for a reader that wants to join, and for a member with a key of its own.
pub(super) fn open_with(
    service: &'static ServiceTable,
    config: &Config,
    applicant: Option<Applicant>,
    key: Option<KeyId>,
    storage: impl Storage + Send + 'static,
    observer: impl Observer,
    clock: &impl Clock,
) -> Result<Host, HostError> {
    let replica = config.replica.as_ref().expect("the caller read a replica's configuration");
    let mut random = [0; 2];
    getrandom::fill(&mut random).map_err(|error| StorageError::Io {
        doing: "generate a random number for this process",
        path: replica.data_dir.clone(),
        error: io::Error::other(error),
    })?;
    let config = HostConfig::of(config, service, u16::from_le_bytes(random));
    Host::open(
        HostConfig { background: Background::Threads, applicant, key, ..config },
        storage,
        observer,
        clock.now(),
    )
}

/// Serves until `stop` is set. All acknowledged updates are durable when this function returns.
///
/// All inputs that arrived during a disk write are handled together, and share the next write.
/// `addresses` gives the host those of peers that its group does not name.
pub fn serve(
    host: &mut Host,
    transport: &mut impl Transport,
    clock: &impl Clock,
    addresses: &Receiver<(ReplicaId, SocketAddr)>,
    stop: &AtomicBool,
) -> Result<(), ServerError> {
    serve_with(host, transport, clock, AddressBook::default(), Some(addresses), stop)
}

/// Does [`serve`] with the hints and aliases in a book.
pub(super) fn serve_with(
    host: &mut Host,
    transport: &mut impl Transport,
    clock: &impl Clock,
    mut book: AddressBook,
    addresses: Option<&Receiver<(ReplicaId, SocketAddr)>>,
    stop: &AtomicBool,
) -> Result<(), ServerError> {
    let mut wake_at = clock.now();
    let mut failures = 0;
    let mut known_group = None;
    let mut probes = ProbeLookups::new(transport.is_ipv6());
    let mut warnings = Warnings::default();
    let mut measure_at = clock.now();
    while !stop.load(Ordering::Relaxed) {
        let mut wait = wake_at.saturating_sub(clock.now()).min(STOP_POLL);
        let mut batch_began = None;
        for _ in 0..BATCH_INPUTS_MAX {
            let received = transport.receive(wait);
            failures = if received.is_ok() { 0 } else { failures + 1 };
            let (from, bytes) = match received {
                Ok(Some(received)) => received,
                Ok(None) => break,
                Err(error) if failures > RECEIVE_FAILURES_MAX => Err(ServerError::Io(error))?,
                Err(error) => {
                    host.record_drop(DropReason::NotReceived);
                    if let Some(count) = warnings.count("receive", clock.now()) {
                        warn!(count, "cannot receive a datagram: {error}");
                    }
                    thread::sleep(RECEIVE_PAUSE);
                    break;
                }
            };
            let now = clock.now();
            host.handle_input(now, Input::Message { from, bytes: &bytes })?;
            if let Some(probe) = host.take_name_probe() {
                probes.begin(probe);
            }
            if clock.now() > *batch_began.get_or_insert(now) + BATCH_DURATION_MAX
                || host.has_full_batch()
            {
                break;
            }
            wait = Duration::ZERO;
        }
        // Take new addresses before sending, because a lookup may have finished during the wait.
        let group = host.group();
        let version = (group.timeline(), group.epoch);
        if known_group
            .as_ref()
            .is_none_or(|(known, entries)| *known != version || *entries != group.entries)
        {
            known_group = Some((version, group.entries.clone()));
            book.set_group(group, transport.is_ipv6());
            transport.set_revoked(&group.settings.revoked);
        }
        book.update(host);
        for (peer, address) in addresses.into_iter().flat_map(Receiver::try_iter) {
            host.set_peer(peer, address);
        }
        for (address, directory) in probes.take() {
            host.send_probe(address, directory);
        }
        let now = clock.now();
        if now >= measure_at {
            measure_at = now + MEASURE_INTERVAL;
            host.measure_links(now, |address| transport.link(address));
            host.set_transport_drops(transport.dropped());
            while let Some((from, link_error)) = transport.link_error() {
                host.record_link_error(now, from, link_error);
            }
        }
        host.handle_input(clock.now(), Input::Tick)?;
        let output = host.commit(clock.now())?;
        // After an error, a message is lost. The protocol repeats necessary ones.
        let sent = output.messages.into_iter().map(|(to, bytes)| transport.send(to, bytes));
        let sent = sent.fold(Ok(()), Result::and);
        if let Err(error) = transport.flush().and(sent)
            && let Some(count) = warnings.count("send", clock.now())
        {
            warn!(count, "cannot send to {error}");
        }
        wake_at = output.wake_at;
    }
    host.close()?;
    Ok(())
}

/// Opens the transport of a replica, with the keys that the configuration names.
///
/// Errors name the setting. [`ErrorKind::InvalidInput`] and [`ErrorKind::InvalidData`] mean that the operator
/// must correct the configuration or the key ring. All other kinds may be temporary: the address does not
/// exist yet, another process still uses it, or the key ring cannot be read.
pub fn listen(config: &Config, replica: &ReplicaConfig) -> io::Result<ReplicaTransport> {
    let name = replica.listen.as_ref().unwrap_or_else(|| &config.replicas[usize::from(replica.id)]);
    let problem = |kind, reason: String| io::Error::new(kind, format!("replica.listen: {reason}"));
    let address = lookup(name).ok_or_else(|| {
        problem(ErrorKind::NotFound, format!("{name:?} has no address at present"))
    })?;
    if !address.ip().is_loopback() && config.key_file.is_none() {
        let reason = format!(
            "{address}: without keys, the replica would trust every sender. Make a key ring with \
             `chinwag keygen FILE` and name it by `key_file = \"FILE\"`, or listen on loopback"
        );
        return Err(problem(ErrorKind::InvalidInput, reason));
    }
    let options = replica_options(config, ReplicaId(replica.id))
        .map_err(|error| io::Error::new(error.kind(), format!("key_file: {error}")))?;
    ReplicaTransport::bind(address, options)
        .map_err(|error| problem(error.kind(), format!("{address}: {error}")))
}
