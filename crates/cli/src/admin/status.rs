//! `chinwag status`: prints the status that each replica reports.
//!
//! Other commands share the options and the functions here that connect to a cluster and ask its replicas.

use crate::{CliError, admin::listing, config_with, output::rename_program};
use chinwag_node::{
    client::KnownReplica,
    config::Config,
    protocol::ServiceVTable,
    wire::{LinkError, Names, Status},
};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::client::QuicConnection;
use chinwag_service::demos::Counter;
use clap::Args;
use std::{path::PathBuf, time::Duration};

/// Options of `chinwag status` and similar commands.
#[derive(Args)]
pub struct StatusArgs {
    /// The config file of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    pub config: PathBuf,
    /// The key ring, instead of `key_file` in the config file.
    #[arg(long, env = "CHINWAG_KEYS")]
    pub keys: Option<PathBuf>,
    /// How long to wait for all replicas, in milliseconds.
    ///
    /// `remove`, `set` and `doctor` wait at least 10 s if the outcome depends on a silent replica.
    #[arg(long, default_value_t = 1_000)]
    pub timeout_ms: u64,
    /// Print JSON objects, one per line.
    #[arg(long)]
    pub json: bool,
}

/// Returns the status of each replica, or `None` for one that does not answer.
///
/// The first answer extends `wait` according to the round-trip times. If nobody answers, all replicas may
/// just be far away, so the request is retried once with twice the timeout.
pub fn ask_all(client: &mut QuicConnection, wait: Duration) -> Vec<Option<Status>> {
    let statuses = client.statuses(wait);
    if statuses.iter().any(Option::is_some) { statuses } else { client.statuses(wait * 2) }
}

/// Pairs each replica that a client knows with its status in `statuses`.
pub fn with_replicas(
    client: &mut QuicConnection,
    statuses: &[Option<Status>],
) -> Vec<(KnownReplica, Option<Status>)> {
    let paired = |replica: KnownReplica| {
        let status = statuses.get(replica.name.id.index()).cloned().flatten();
        (replica, status)
    };
    client.known_replicas().into_iter().map(paired).collect()
}

/// Returns the names of the members that a client knows.
pub fn names(client: &QuicConnection) -> Names {
    client.known_replicas().iter().map(|replica| replica.name).collect()
}

/// Validates the number in `--replica`. Asks the cluster first, because the membership may have changed.
pub fn find_replica(
    client: &mut QuicConnection,
    number: u16,
    wait: Duration,
) -> Result<ReplicaId, CliError> {
    client.status(ReplicaId(number), wait);
    let known: Vec<_> = client.known_replicas().iter().map(|replica| replica.name.id.0).collect();
    if known.contains(&number) {
        return Ok(ReplicaId(number));
    }

    let allowed = match known[..] {
        [.., last] if usize::from(last) + 1 == known.len() => format!("0 to {last}"),
        _ => format!("one of {known:?}"),
    };
    Err(CliError::usage(format!("--replica: use {allowed}, not {number}")))
}

/// Asks all replicas for their status and prints it.
pub fn status(args: &StatusArgs) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let wait = Duration::from_millis(args.timeout_ms);
    let json = args.json;
    let mut client = client(&config, wait)?;
    let statuses = ask_all(&mut client, wait);
    let members = with_replicas(&mut client, &statuses);

    for (KnownReplica { name, address, is_read_replica }, status) in &members {
        let role = if *is_read_replica { " (read replica)" } else { "" };
        match status {
            status if json => {
                let line = serde_json::json!({
                    "replica": name.id.0, "name": name.to_string(), "address": address, "status": status,
                });
                println!("{line}");
            }
            None if client.has_slow_disk(name.id) => {
                println!("{name} {address}{role} does not answer: {}", LinkError::SlowDisk)
            }
            None => match client.explain_refusal(name.id) {
                Some(reason) => println!("{name} {address}{role} does not answer: {reason}"),
                None if client.has_connected(name.id) => {
                    println!("{name} {address}{role} does not answer: {}", LinkError::Busy)
                }
                None => {
                    println!(
                        "{name} {}{role} does not answer",
                        client.describe_with_addresses(address)
                    )
                }
            },
            Some(status) => println!("{name} {address}{role} {}", summary(status)),
        }
        if let Some(status) = &status
            && !json
        {
            print_links(status, &names(&client));
            println!(
                "  version {}, with {} {}",
                status.versions, config.service, status.service_version
            );
        }
    }

    if !json {
        let addresses: Vec<_> = members.iter().map(|(known, _)| known.address.as_str()).collect();
        listing::warn_of_non_members(&config, &addresses, wait);
    }

    let lost: usize = statuses.iter().flatten().map(|status| status.lost.len()).sum();
    match members.iter().filter(|(_, status)| status.is_none()).count() {
        0 if lost == 0 => Ok(()),
        0 => {
            Err(CliError::failed("some replicas have no contact; see `chinwag doctor` for details"))
        }
        n => Err(CliError::failed(format!("{n} of {} do not answer", members.len()))),
    }
}

/// Formats the timestamps, counters and warnings of a replica as one line.
fn summary(status: &Status) -> String {
    let mut line = format!(
        "received {:?} applied {:?} on all replicas {:?} log {} blocked updates {} blocked queries {} \
         executed operations {} dropped {} ack_replicas {}",
        status.replica_ts,
        status.value_ts,
        status.discarded,
        status.log,
        status.pending,
        status.waiting,
        status.executed_operations,
        status.dropped,
        status.ack_replicas,
    );

    let flags = [
        (status.leads, " LEADER"),
        (status.recovering, " RECOVERING"),
        (status.catching_up && !status.recovering, " CATCHING UP"),
        (status.full, " DISK FULL"),
        (status.slow_sync_ms.is_some(), " SLOW DISK"),
        (status.is_slow, " AVOIDED BY CLIENTS"),
        (status.divergence.is_some(), " VALUES DIFFER (see `chinwag doctor`)"),
        (!status.conflicts.is_empty(), " IDENTITY CONFLICT (see `chinwag doctor`)"),
    ];
    for (is_set, flag) in flags {
        if is_set {
            line += &rename_program(flag);
        }
    }

    if status.other_versions > 0 {
        let count = status.other_versions;
        line += &format!(" ({count} dropped messages have another service version)");
    }
    line.extend(status.lost.iter().map(|lost| format!("; {lost}")));
    line
}

/// Prints one line for the link to each peer, and the number of leader changes.
fn print_links(status: &Status, names: &Names) {
    for link in &status.links {
        let lag = status.lag.get(link.peer.index()).copied().unwrap_or_default();
        println!(
            "  to {:?}: round trip {:.1} ms, loss {:.1} %, backlog {lag} updates, {} bytes in flight",
            names.get(link.peer),
            link.round_trip().as_secs_f64() * 1e3,
            f64::from(link.loss_permille) / 10.0,
            link.in_flight_bytes
        );
    }
    println!("  leader changes: {}", status.leader_changes);
}

/// Returns a client for status requests, which works whichever service the cluster runs.
pub fn client(config: &Config, wait: Duration) -> Result<QuicConnection, CliError> {
    // The status is the same for every service, so any one will do.
    data_client(ServiceVTable::for_service::<Counter>(), config, wait)
}

/// Returns a client with a new session, for the data of a service.
pub fn data_client(
    service: &'static ServiceVTable,
    config: &Config,
    wait: Duration,
) -> Result<QuicConnection, CliError> {
    QuicConnection::builder(service, config).timeout(wait).connect().map_err(CliError::failed)
}
