//! `chinwag bench`: measures a cluster and the cost of gossip.
//!
//! This file has the options, and runs one *case* for each combination of their values. `load.rs` and
//! `sessions.rs` put load on a running cluster. `gossip.rs` measures a cluster that `cluster.rs` starts
//! inside this process. `report.rs` formats the results.

mod chart;
mod cluster;
mod gossip;
mod load;
mod report;
mod sessions;

use crate::{CliError, admin::environment, config_with, services};
use chinwag_node::{config::Config, protocol::Request};
use chinwag_proto::membership::MemberName;
use chinwag_runtime::{
    client, net,
    quic::{ClientOptions, ClientTransport},
    settings,
};
use clap::{Args, Subcommand};
use cluster::GossipSettings;
use load::{Load, Measurement};
use report::Row;
use sessions::Sessions;
use std::{fs, net::SocketAddr, path::PathBuf, time::Duration};

/// Maximum number of requests in flight.
const CLIENTS_MAX: usize = 10_000;

/// Maximum rate, in requests per second.
const RATE_MAX: f64 = 10_000_000.0;

/// The placeholder in a request that is replaced by the client's five-digit number.
const CLIENT_PLACEHOLDER: char = '%';

/// Maximum duration of one case, in seconds.
const SECONDS_MAX: f64 = 3_600.0;

/// How long to wait for the members before the first case.
const CLUSTER_VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// The kind of measurement.
#[derive(Subcommand)]
pub enum BenchCommand {
    /// Load a running cluster with updates.
    Update(ClusterLoad),
    /// Load a running cluster with queries.
    Query(ClusterLoad),
    /// Measure the cost of gossip, and how soon all replicas have an update, in a cluster within this
    /// process
    Gossip(GossipArgs),
}

/// Options of `chinwag bench gossip`.
#[derive(Args)]
pub struct GossipArgs {
    /// The number of replicas, R. With a comma-separated list, each number is measured in turn.
    #[arg(long, value_delimiter = ',', default_value = "3")]
    #[arg(value_parser = clap::value_parser!(u16).range(2..=16))]
    replicas: Vec<u16>,
    /// Gossip after this number of updates, G, as well as at each interval; 0 uses only the interval. With a
    /// comma-separated list, each number is measured in turn.
    #[arg(long, value_delimiter = ',', default_value = "10")]
    batch: Vec<u32>,
    /// The gossip interval, in milliseconds.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    gossip_interval_ms: u64,
    /// The number of updates to send.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(16..=10_000_000))]
    updates: u64,
    /// The directory for temporary data.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Print JSON objects, one per line.
    #[arg(long)]
    json: bool,
    /// Also write an SVG chart that compares the measured messages per update with 2 + (R - 1)/G.
    #[arg(long)]
    svg: Option<PathBuf>,
}

/// The cluster and the load.
#[derive(Args)]
pub struct ClusterLoad {
    /// The config file of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of `key_file` in the config file.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// Send all requests to this replica. By default, the clients are spread over all members.
    #[arg(long = "replica", value_name = "NUMBER")]
    at: Option<u16>,
    /// Send each request from a new session, as short-lived programs do.
    #[arg(long)]
    new_sessions: bool,
    #[command(flatten)]
    load: LoadArgs,
    /// The request of each client, as for `chinwag update` or `query`. `%` stands for the number of the
    /// client.
    #[arg(allow_hyphen_values = true)]
    words: Vec<String>,
}

/// The options for the amount of load and for the output.
#[derive(Args)]
pub struct LoadArgs {
    /// The number of concurrent requests. With a comma-separated list, each number is measured in turn.
    #[arg(long, value_delimiter = ',', default_value = "16")]
    clients: Vec<usize>,
    /// Send this many requests per second, whether or not earlier ones were answered. By default, each client
    /// sends its next request when it gets a reply. With a comma-separated list, each rate is measured in
    /// turn.
    #[arg(long, value_delimiter = ',')]
    rate: Vec<f64>,
    /// The duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Print JSON objects, one per line.
    #[arg(long)]
    json: bool,
    /// Also write the results to this CSV file.
    #[arg(long)]
    csv: Option<PathBuf>,
    /// Also write an SVG chart of latency over throughput to this file.
    #[arg(long)]
    svg: Option<PathBuf>,
}

/// Runs a benchmark and prints its results.
pub fn run(bench: &BenchCommand) -> Result<(), CliError> {
    match bench {
        BenchCommand::Update(args) => measure_cluster(args, /* updates */ true),
        BenchCommand::Query(args) => measure_cluster(args, /* updates */ false),
        BenchCommand::Gossip(args) => measure_gossip(args),
    }
}

fn measure_gossip(args: &GossipArgs) -> Result<(), CliError> {
    let interval = Duration::from_millis(args.gossip_interval_ms);
    if !args.json {
        println!("{}", report::GOSSIP_HEADER);
    }

    let mut rows = Vec::new();
    for &replicas in &args.replicas {
        for &batch in &args.batch {
            let settings = GossipSettings { replicas, interval, batch };
            let row =
                gossip::measure(settings, args.updates, &args.dir).map_err(CliError::failed)?;
            if args.json {
                println!("{}", serde_json::to_string(&row).expect("numbers can be written"));
            } else {
                println!("{}", report::gossip_line(&row));
            }
            rows.push(row);
        }
    }

    let Some(path) = &args.svg else { return Ok(()) };
    report::plot_cost(&rows, path).map_err(|reason| CliError::usage(format!("--svg: {reason}")))
}

/// Measures each case in turn, and reports the results. Fails if a case got no reply at all.
fn run_cases(
    args: &LoadArgs,
    name: &str,
    mut measure: impl FnMut(Load) -> Result<Measurement, CliError>,
) -> Result<(), CliError> {
    let mut rows = Vec::new();
    let loads = loads(args)?;
    if !args.json {
        println!("{}", report::HEADER);
    }

    for load in loads {
        let row = Row::new(name, load, &measure(load)?);
        if args.json {
            println!("{}", serde_json::to_string(&row).expect("numbers can be written"));
        } else {
            println!("{}", report::line(&row));
        }
        rows.push(row);
    }

    if let Some(path) = &args.csv {
        let failed = |error| CliError::usage(format!("--csv: {}: {error}", path.display()));
        fs::write(path, report::csv(&rows)).map_err(failed)?;
    }
    if let Some(path) = &args.svg {
        report::plot(&rows, path).map_err(|reason| CliError::usage(format!("--svg: {reason}")))?;
    }

    if rows.iter().all(|row| row.answered > 0) {
        Ok(())
    } else {
        Err(CliError::new(
            crate::error::exit::OUTCOME_UNKNOWN,
            "no request was answered; see `chinwag status`",
        ))
    }
}

/// Validates the options, and returns one load for each combination of `--clients` and `--rate`.
fn loads(args: &LoadArgs) -> Result<Vec<Load>, CliError> {
    let wrong = |what: String| Err(CliError::usage(what));
    if !(args.seconds > 0.0 && args.seconds <= SECONDS_MAX) {
        return wrong(format!("--seconds: use up to {SECONDS_MAX}, not {}", args.seconds));
    }
    if let Some(rate) = args.rate.iter().find(|rate| !(**rate > 0.0 && **rate <= RATE_MAX)) {
        return wrong(format!("--rate: use up to {RATE_MAX}, not {rate}"));
    }
    if let Some(clients) = args.clients.iter().find(|n| !(1..=CLIENTS_MAX).contains(*n)) {
        return wrong(format!("--clients: use 1 to {CLIENTS_MAX}, not {clients}"));
    }

    let time = Duration::from_secs_f64(args.seconds);
    let rates: Vec<_> = match args.rate.as_slice() {
        [] => vec![None],
        rates => rates.iter().copied().map(Some).collect(),
    };
    let mut loads = Vec::new();
    for &clients in &args.clients {
        loads.extend(rates.iter().map(|&rate| Load { clients, rate, time }));
    }
    Ok(loads)
}

/// Loads a running cluster with updates if `updates` is set, and otherwise with queries.
fn measure_cluster(args: &ClusterLoad, updates: bool) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let service = services::select_for(&config, &args.config)?;
    let work = |client: usize| {
        let words = match args.words.as_slice() {
            [] => default_words(&config.service, updates).map(String::from).to_vec(),
            words => words.to_vec(),
        };
        let words: Vec<_> = words
            .iter()
            .map(|word| word.replace(CLIENT_PLACEHOLDER, &format!("{client:05}")))
            .collect();
        let words: Vec<_> = words.iter().map(String::as_str).filter(|w| !w.is_empty()).collect();

        let work = if updates {
            service.parse_update(&words).map(Request::Update)
        } else {
            service.parse_query(&words).map(Request::Query)
        };
        work.map_err(CliError::usage)
    };

    let addresses = addresses(&config, args.at)?;
    let io = CliError::failed;
    let name = if updates { "update" } else { "query" };
    run_cases(&args.load, name, |load| {
        let is_ipv6 = addresses.iter().any(SocketAddr::is_ipv6);
        let options = ClientOptions { is_ipv6, ..settings::client_options(&config).map_err(io)? };
        let mut transport = ClientTransport::open(options).map_err(io)?;

        let first = client::random_client_id().map_err(io)?;
        let work = (0..load.clients).map(work).collect::<Result<Vec<_>, _>>()?;
        let mut sessions: Sessions =
            Sessions::new(config.codec(service.table), addresses.clone(), work, first.0);
        sessions.is_short_lived = args.new_sessions;
        sessions.catches_up = service.table.store_hooks.replaces_latest;

        load::drive(&mut transport, &mut sessions, load).map_err(io)
    })
}

/// Returns the addresses of the members to load: all of them, or only the one with the number `at`.
fn addresses(config: &Config, at: Option<u16>) -> Result<Vec<SocketAddr>, CliError> {
    let view = environment::fetch_cluster_view(config, CLUSTER_VIEW_TIMEOUT)?;
    let members: Vec<_> = view.configuration.members().map(|(name, _)| name).collect();
    let chosen = members.iter().filter(|name| at.is_none_or(|at| at == name.id.0));
    let address = |name: &MemberName| {
        let address = view.address_of(*name);
        net::locate(address)
            .ok_or_else(|| CliError::usage(format!("{name}: {address:?} has no address")))
    };
    let addresses = chosen.map(address).collect::<Result<Vec<_>, _>>()?;

    if let Some(at) = at
        && addresses.is_empty()
    {
        return Err(CliError::usage(format!(
            "--replica: use the number of one of {members:?}, not {at}"
        )));
    }
    Ok(addresses)
}

/// Returns the default request for a ready-made service, padded with empty words.
///
/// In the store, each client has its own key, because concurrent values of a shared key would pile up.
fn default_words(service: &str, updates: bool) -> [&'static str; 3] {
    match (service, updates) {
        // 32 bytes: the kind, two lengths, the key and the value.
        ("kv", true) => ["put", "key-%", "abcdefghijklmnopqrst"],
        ("kv", false) => ["get", "key-%", ""],
        ("counter", true) => ["add", "1", ""],
        ("set", true) => ["add", "abcdefghijklmnopqrstuvwxy%", ""],
        ("board", true) => ["post", "abcdefghijklmnopqrstuvwxyz012", ""],
        _ => [""; 3],
    }
}
