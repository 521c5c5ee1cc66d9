//! `chinwag cluster`: runs a cluster on this machine, with one process for each replica.
//!
//! This file creates the config files, and starts and supervises the processes. `main` is always the path of
//! `cluster.toml`, beside which each replica has its own config file. With `--watch`, `live/` serves the
//! *live view*, a web page that shows the cluster, and `links.rs` cuts and delays the traffic between the
//! members. The commands that operate any cluster, such as `doctor`, are in `admin/`.

pub mod links;
pub(crate) mod live;

use crate::{
    CliError,
    admin::environment,
    error::exit,
    output::program_name,
    read_config, reload_flag,
    services::{IfOffered, ServiceArgs},
    stop_flag,
};
use chinwag_node::{
    config::{Config, Origin, REPLICAS_MAX, ReplicaConfig},
    transport::Clock,
    wire::ENTRIES_MAX,
};
use chinwag_proto::{causal::ReplicaId, service::Service};
use chinwag_runtime::{
    disk::{create_private_directory, replace_file},
    net::{self, STOP_POLL, SystemClock},
    server::creation,
};
use chinwag_service::store::Store;
use clap::Args;
use links::{Change, Links};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::{
    io::{self, IsTerminal},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// How long to wait for the replicas before their addresses are printed anyway.
pub const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a replica may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to check on a replica that is starting or stopping.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The key ring of a new cluster. Even a cluster on loopback needs keys, because other users of the machine
/// can reach it.
const KEY_FILE: &str = "keys.pem";

/// The extension of the empty marker file that is placed beside the config file of a removed member.
const LEFT_EXTENSION: &str = "left";

/// The extension of the marker file beside the config file of each replica, with which `serve` gives no data
/// to other accounts. An option would not reach a replica that the user starts again by hand.
///
/// It contains the setting `api` that this command has chosen, if any. Another value is the operator's own.
const PRIVATE_EXTENSION: &str = "own-account";

/// How long to wait for the other members to say whether a member that has exited was removed.
const CLUSTER_VIEW_TIMEOUT: Duration = Duration::from_millis(500);

/// The default number of members in a new cluster.
const REPLICAS_DEFAULT: u16 = 3;

/// Options of `chinwag cluster`.
#[derive(Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    change: Option<Change>,
    /// Number of members. The default is 3, or the number in an existing cluster.
    #[arg(long)]
    replicas: Option<u16>,
    /// Number of read replicas, which answer only queries.
    #[arg(long)]
    read_replicas: Option<u16>,
    #[command(flatten)]
    choice: IfOffered<ChoiceArgs>,
    /// The directory for config files and data. If it already holds a cluster, that cluster is restarted.
    #[arg(long, default_value = "chinwag-cluster", global = true)]
    dir: PathBuf,
    /// Serve the HTTP API and the data page to your account. Replica 0 gets this port, also at later starts,
    /// and further replicas the following ones [default: free ports].
    #[arg(long, value_name = "PORT")]
    api: Option<Option<u16>>,
    /// Let web pages of this origin use the HTTP API, such as `http://localhost:3000`. Can be repeated. Only
    /// for a new cluster. Implies --api.
    #[arg(long, value_name = "ORIGIN")]
    api_origin: Vec<Origin>,
    /// Serve a web page on this machine that shows the replicas and their values live, and allow `cut`,
    /// `delay` and `heal`. Implies --api.
    #[arg(long)]
    watch: bool,
    /// Print a JSON object when all processes have started, or when the links have changed.
    #[arg(long, global = true)]
    json: bool,
}

impl ClusterArgs {
    fn wants_api(&self) -> bool {
        self.api.is_some() || self.watch || !self.api_origin.is_empty()
    }

    /// Returns the value of `api` for a replica that has none yet. `free` is an unused address.
    fn api_setting(&self, id: ReplicaId, free: SocketAddr) -> String {
        match self.api.flatten() {
            Some(first) => first.saturating_add(id.0).to_string(),
            None => free.to_string(),
        }
    }

    /// Returns the address at which a replica with this config file serves the API in this run.
    ///
    /// An address that this command has once chosen counts only if it is wanted again, so that no port is
    /// open without need. A bare port is the user's own choice.
    fn api_address(&self, path: &Path) -> Result<Option<SocketAddr>, CliError> {
        let Some(replica) = read_config(path)?.replica else { return Ok(None) };
        let is_own_choice = replica.api.as_ref().is_some_and(|api| api.parse::<u16>().is_ok());
        let is_served = self.wants_api() || is_own_choice || replica.api_tokens.is_some();
        Ok(replica.api_address().filter(|_| is_served))
    }
}

#[derive(Args, Default)]
struct ChoiceArgs {
    /// The service. The default is that of an existing cluster, or else `kv`.
    #[arg(long)]
    service: Option<String>,
}

impl ServiceArgs for ChoiceArgs {
    fn is_offered() -> bool {
        crate::services::all().len() > 1
    }
}

/// Runs the cluster until the process is asked to stop, or changes the links of a running one.
pub fn run(args: &ClusterArgs) -> Result<(), CliError> {
    if let Some(change) = &args.change {
        return change_links(args, change);
    }

    let stop = stop_flag()?;
    let reload = reload_flag()?;
    let configs = cluster_configs(args)?;
    for (_, path) in &configs {
        // A port on the command line is this command's choice, even if the user has written it into the file.
        if args.api.flatten().is_some() || private_api(path)?.is_none() {
            let api = read_config(path)?.replica.and_then(|replica| replica.api);
            make_private(path, &api.filter(|api| could_be_chosen(api)).unwrap_or_default())?;
        }
    }

    let io = CliError::failed;
    let program = std::env::current_exe().map_err(io)?;
    let main = args.dir.join("cluster.toml").canonicalize().map_err(io)?;

    let listed = read_config(&main)?.replicas;
    let listed: Option<Vec<_>> = listed.iter().map(|name| net::lookup(name)).collect();
    // Without --watch the replicas reach each other directly, because the links would slow them down.
    let links = match listed {
        Some(listed) if args.watch => Links::start(&listed).map_err(io)?,
        _ => Links::default(),
    };

    let mut children: Vec<(ReplicaId, Child)> = Vec::new();
    for (id, path) in &configs {
        let mut command = Command::new(&program);
        // The pipe closes when this process ends for any reason, and the replica then stops, too.
        command.args(["serve", "--stop-on-eof", "--config"]).arg(path).stdin(Stdio::piped());
        command.args(links.peers_option(*id));
        command.args(args.watch.then_some("--show-value"));
        command.args(args.api_address(path)?.is_none().then_some("--no-api"));
        if std::env::var_os("RUST_LOG").is_none() {
            command.arg("--log=warn");
        }
        children.push((*id, command.spawn().map_err(io)?));
    }
    wait_until_ready(args, &configs, &mut children, &stop)?;
    if children.iter_mut().all(|(_, child)| matches!(child.try_wait(), Ok(Some(_)))) {
        // There is no cluster to announce, so only report the exits.
        supervise(&mut children, &args.dir, &links, &stop, &reload)?;
        return final_result(args, &configs, &mut children, &stop);
    }

    let watch = args.watch.then(|| live::serve(&main, links.clone())).transpose().map_err(io)?;
    if args.json {
        let mut started = describe_processes(args, &main, &configs, &children)?;
        if let Some(at) = watch {
            started["watch"] = json!(format!("http://{at}/"));
        }
        println!("{started}");
    } else {
        print_instructions(args, &main, &configs, watch)?;
    }

    supervise(&mut children, &args.dir, &links, &stop, &reload)?;
    final_result(args, &configs, &mut children, &stop)
}

/// Returns the result of the command after all replicas have exited.
fn final_result(
    args: &ClusterArgs,
    configs: &[(ReplicaId, PathBuf)],
    children: &mut [(ReplicaId, Child)],
    stop: &AtomicBool,
) -> Result<(), CliError> {
    if stop.load(Ordering::Relaxed) || configs.iter().all(|(_, path)| has_left(path)) {
        return Ok(());
    }

    let mut codes = children.iter_mut().map(|(_, child)| child.wait().ok()?.code());
    if codes.all(|code| code == Some(exit::USAGE.into())) {
        return Err(CliError::usage("no replica can start; see the errors above"));
    }

    let dir = args.dir.display();
    Err(CliError::failed(format!(
        "all replicas have ended; see their errors above. Their data is in {dir}: \
         `chinwag cluster --dir {dir}` serves it again"
    )))
}

/// Tells the user how to reach the cluster that has just started. `watch` is the address of the live view.
fn print_instructions(
    args: &ClusterArgs,
    main: &Path,
    configs: &[(ReplicaId, PathBuf)],
    watch: Option<SocketAddr>,
) -> Result<(), CliError> {
    match configs.len() {
        1 => println!("1 replica; Ctrl-C stops it. In another terminal:"),
        count => {
            println!("{count} replicas, each a process; Ctrl-C stops them. In another terminal:")
        }
    }
    println!("  export CHINWAG_CONFIG={}", main.display());
    let program = program_name();
    println!("  {program} status");

    // The session file lies in the cluster's directory, so that both are deleted together.
    let session = main.with_file_name("me");
    let service = read_config(main)?.service;
    let (update, query) = example_requests(&service);
    println!("  {program} update --session {} {update}", session.display());
    println!("  {program} query --session {} {query}", session.display());

    let api = configs.first().map(|(_, path)| args.api_address(path)).transpose()?;
    match api.flatten() {
        Some(at) if service == Store::NAME => println!("Data page and HTTP API: http://{at}/"),
        Some(at) => println!("HTTP API: http://{at}/v1"),
        None => println!("To serve the HTTP API, add --api"),
    }
    if let Some(at) = watch {
        println!("Live view, which can cut links: http://{at}/");
    }
    Ok(())
}

/// Changes the links of a running cluster, and prints all of them.
fn change_links(args: &ClusterArgs, change: &Change) -> Result<(), CliError> {
    let has_numbers = args.replicas.is_some() || args.read_replicas.is_some();
    if has_numbers || args.choice.0.service.is_some() || args.wants_api() {
        return Err(CliError::usage(
            "`cut`, `delay` and `heal` take only --dir and --json. The other options start a cluster",
        ));
    }

    let links = live::send_change(&args.dir, change)?;
    if args.json {
        println!("{}", json!({ "links": links }));
    } else {
        links.iter().for_each(|link| println!("{link}"));
    }
    Ok(())
}

/// Waits until each replica accepts connections and updates, or has exited, so that scripts can use the
/// printed addresses.
fn wait_until_ready(
    args: &ClusterArgs,
    configs: &[(ReplicaId, PathBuf)],
    children: &mut [(ReplicaId, Child)],
    stop: &AtomicBool,
) -> Result<(), CliError> {
    let clock = SystemClock::default();
    for (index, (_, path)) in configs.iter().enumerate() {
        let Some(replica) = read_config(path)?.replica else { continue };
        let api = args.api_address(path)?;
        let is_closed = |api| TcpStream::connect_timeout(&api, STOP_POLL).is_err();
        let is_unready = |at| !matches!(live::request(at, "GET /readyz", ""), Ok((200, _)));
        let is_running = |(_, child): &mut (_, Child)| matches!(child.try_wait(), Ok(None));

        loop {
            // Readiness can depend on the peers, so wait for it only while all replicas are running.
            let is_starting = (api.is_some_and(is_closed) && is_running(&mut children[index]))
                || (replica.http_address().is_some_and(is_unready)
                    && children.iter_mut().all(is_running));
            if !is_starting || clock.now() >= START_TIMEOUT || stop.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Returns the addresses and the process IDs of the replicas as JSON.
fn describe_processes(
    args: &ClusterArgs,
    main: &Path,
    configs: &[(ReplicaId, PathBuf)],
    children: &[(ReplicaId, Child)],
) -> Result<Value, CliError> {
    let replica = |((replica, path), (_, child)): (&(ReplicaId, PathBuf), &(_, Child))| {
        let config = read_config(path)?;
        let http = config.replica.as_ref().and_then(ReplicaConfig::http_address);
        let api = args.api_address(path)?;
        Ok(json!({
            "replica": replica.0,
            "address": config.addresses()[replica.index()],
            "http": http.map(|address| address.to_string()),
            "api": api.map(|address| format!("http://{address}/v1")),
            "pid": child.id(),
        }))
    };
    let replicas =
        configs.iter().zip(children).map(replica).collect::<Result<Vec<_>, CliError>>()?;
    Ok(json!({ "config": main, "replicas": replicas }))
}

fn example_requests(service: &str) -> (&'static str, &'static str) {
    match service {
        "counter" => ("add 5", "value"),
        "set" => ("add milk", "elements"),
        "board" => ("post 'Lost: my dog'", "posts"),
        "bank" => ("deposit 100", "balance"),
        "kv" => ("put door open", "get door"),
        _ => ("'UPDATE AS JSON'", "'QUERY AS JSON'"),
    }
}

/// Returns whether the replica with this config file has left its cluster.
fn has_left(config: &Path) -> bool {
    config.with_extension(LEFT_EXTENSION).exists()
}

/// Returns the setting `api` with which the replica with this config file serves only the account that runs
/// it, or an empty text. Returns `None` if the replica does not belong to `chinwag cluster`.
pub fn private_api(config: &Path) -> Result<Option<String>, CliError> {
    let marker = config.with_extension(PRIVATE_EXTENSION);
    match std::fs::read_to_string(&marker) {
        Ok(api) => Ok(Some(api.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(CliError::usage(format!("{}: {error}", marker.display()))),
    }
}

/// Returns whether this command writes such values of `api`. Without a marker, nothing else tells them from
/// those of an operator, and a doubt must not open the data.
fn could_be_chosen(api: &str) -> bool {
    api.strip_prefix("127.0.0.1:").unwrap_or(api).parse::<u16>().is_ok()
}

fn make_private(config: &Path, api: &str) -> Result<(), CliError> {
    let marker = config.with_extension(PRIVATE_EXTENSION);
    replace_file(&marker, api.as_bytes())
        .map_err(|error| CliError::usage(format!("{}: {error}", marker.display())))
}

/// Asks the cluster whether a member was removed. If so, marks it so that later starts skip it, and returns
/// true.
fn note_departure(id: ReplicaId, dir: &Path) -> bool {
    let main = dir.join("cluster.toml");
    let Ok(config) = read_config(&main) else { return false };

    // Look for the address, because a restore gives the same replica another name.
    let is_gone = config.replicas.get(id.index()).is_some_and(|address| {
        environment::fetch_cluster_view(&config, CLUSTER_VIEW_TIMEOUT)
            .is_ok_and(|view| view.configuration.find(address).is_none())
    });

    if is_gone {
        // A failed write is harmless, because the next start detects the removal again.
        let _ = std::fs::write(replica_config(&main, id).with_extension(LEFT_EXTENSION), "");
    }
    is_gone
}

/// Explains why a replica process has exited, and how to start it again.
fn exit_message(replica: ReplicaId, dir: &Path, links: &Links, status: ExitStatus) -> String {
    let has_data = dir.join(format!("{replica:?}")).exists();
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    let may_have_left = matches!(code, Some(exit::SUCCESS | exit::DATA_LOST)) || !has_data;
    if may_have_left && note_departure(replica, dir) {
        return format!("{replica:?}: ended ({status}), because it is no longer a member");
    }

    let reason = match code {
        None => "killed",
        Some(exit::SUCCESS) => "asked to stop",
        Some(exit::USAGE) => "fix the error above first",
        Some(exit::DATA_LOST) => {
            "it had lost state that its peers know of; see docs/operate/disks.md"
        }
        Some(_) => "see the error above",
    };

    let config = dir.join(format!("rm{}.toml", replica.0));
    let watch = links.peers_option(replica).map(|peers| format!(" --show-value {peers}"));
    let watch = watch.unwrap_or_default();
    let again = format!("`chinwag serve --config {}{watch}` starts it again", config.display());
    format!("{replica:?}: ended ({status}): {reason}. {again}")
}

/// Reports exits and forwards SIGHUP until a stop signal arrives or all replicas have exited. Then stops the
/// remaining ones.
fn supervise(
    children: &mut [(ReplicaId, Child)],
    dir: &Path,
    links: &Links,
    stop: &AtomicBool,
    reload: &AtomicBool,
) -> Result<(), CliError> {
    let had_terminal = io::stderr().is_terminal();
    let mut exited = vec![false; children.len()];
    while !stop.load(Ordering::Relaxed) && exited.contains(&false) {
        let must_reload = reload.swap(false, Ordering::Relaxed);
        // Closing the terminal also sends SIGHUP. In that case, stop the cluster instead of orphaning it.
        if must_reload && had_terminal && !io::stderr().is_terminal() {
            stop.store(true, Ordering::Relaxed);
        }

        for ((replica, child), exited) in children.iter_mut().zip(&mut exited) {
            if !*exited && let Ok(Some(status)) = child.try_wait() {
                eprintln!("{}", exit_message(*replica, dir, links, status));
                *exited = true;
            }
            // A child keeps its process ID until `try_wait` has reported its exit.
            if must_reload && !*exited {
                let _ = kill_process(Pid::from_child(child), Signal::HUP);
            }
        }
        std::thread::sleep(STOP_POLL);
    }

    // Close the pipes instead of sending signals, because the system can give the process ID of a replica
    // that ended to another process.
    for (_, child) in children.iter_mut() {
        child.stdin.take();
    }

    let clock = SystemClock::default();
    for (replica, child) in children {
        while child.try_wait().is_ok_and(|status| status.is_none()) {
            if clock.now() > STOP_TIMEOUT {
                eprintln!("{replica:?}: did not stop in time, and was killed");
                let _ = child.kill();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Returns the config files of the replicas. Creates them with free loopback ports if they do not
/// exist.
fn cluster_configs(args: &ClusterArgs) -> Result<Vec<(ReplicaId, PathBuf)>, CliError> {
    let main = args.dir.join("cluster.toml");
    if main.exists() { existing_configs(args, &main) } else { create_cluster(args, &main) }
}

/// Returns the config files of the first `count` replicas, except for those that have left.
fn config_paths(main: &Path, count: u16) -> Vec<(ReplicaId, PathBuf)> {
    let all = (0..count).map(ReplicaId).map(|id| (id, replica_config(main, id)));
    all.filter(|(_, path)| !has_left(path)).collect()
}

/// Returns the config files of an existing cluster. Fails if the options ask for a different cluster.
fn existing_configs(
    args: &ClusterArgs,
    main: &Path,
) -> Result<Vec<(ReplicaId, PathBuf)>, CliError> {
    let found = read_config(main)?;
    if let Some(wanted) = &args.choice.0.service
        && *wanted != found.service
    {
        let actual = format!("{}: serves {}", main.display(), found.service);
        return Err(CliError::usage(format!(
            "{actual}, not {wanted}. Name another --dir or that --service"
        )));
    }

    let members = found.membership().replicas;
    let read_replicas = found.replica_count() - members;
    for (wanted, actual) in [(args.replicas, members), (args.read_replicas, read_replicas)] {
        if let Some(wanted) = wanted.filter(|wanted| *wanted != actual) {
            return Err(CliError::usage(format!(
                "{}: has {actual} such replicas, not {wanted}. Name another --dir, or leave out \
                 the number",
                main.display()
            )));
        }
    }

    let paths = config_paths(main, found.replica_count());
    let free = net::free_addresses(found.replica_count()).map_err(CliError::failed)?;
    for (id, path) in &paths {
        check_origins(path, &args.api_origin)?;
        if args.wants_api() {
            add_api(path, &args.api_setting(*id, free[id.index()]))?;
        }
        if let Some(first) = args.api.flatten() {
            check_api_port(path, first.saturating_add(id.0))?;
        }
    }
    Ok(paths)
}

/// Creates the keys, config files and data directories of a new cluster. Returns the replicas' files.
fn create_cluster(args: &ClusterArgs, main: &Path) -> Result<Vec<(ReplicaId, PathBuf)>, CliError> {
    let io = |error: io::Error| CliError::usage(format!("{}: {error}", args.dir.display()));
    let names = crate::services::names();
    let service = args.choice.0.service.as_deref().unwrap_or(names[0]);
    if !names.contains(&service) {
        return Err(CliError::usage(format!("--service: use one of {}", names.join(", "))));
    }
    let count = replica_count(args)?;

    create_private_directory(&args.dir).map_err(io)?;
    let addresses = net::free_addresses(count).map_err(io)?;
    // The first half of these addresses serves the metrics, and the second half the HTTP API.
    let http = net::free_addresses(2 * count).map_err(io)?;
    let mut replicas: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let read_replicas = replicas.split_off(args.replicas.unwrap_or(REPLICAS_DEFAULT).into());

    let ring = chinwag_runtime::tls::KeyRing::generate().map_err(CliError::usage)?;
    ring.write(&args.dir.join(KEY_FILE)).map_err(CliError::usage)?;
    let mut config = Config {
        // The name is random, so that a session file of an earlier cluster is recognised as foreign.
        cluster: format!("local-{:08x}", getrandom::u32().map_err(CliError::usage)?),
        service: service.into(),
        replicas,
        read_replicas,
        configuration: None,
        value_bytes_max: None,
        described_by: None,
        network: None,
        members_file: None,
        congestion_control: None,
        key_file: Some(KEY_FILE.into()),
        replica: None,
        client: Default::default(),
    };

    let write = |path: &Path, config: &Config| {
        let text = toml::to_string(config).expect("a configuration can be written");
        Config::parse(path, &text).map_err(CliError::usage)?;
        replace_file(path, text.as_bytes()).map_err(io)
    };
    let paths = config_paths(main, config.replica_count());
    for (id, path) in &paths {
        let api =
            args.wants_api().then(|| args.api_setting(*id, http[usize::from(count) + id.index()]));
        let http = Some(http[id.index()].to_string());
        let data_dir = format!("{id:?}").into();
        let replica = if config.membership().is_member(*id) {
            ReplicaConfig::new(id.0, data_dir)
        } else {
            let source = config.replicas[id.index() % config.replicas.len()].clone();
            let listen = Some(addresses[id.index()].to_string());
            ReplicaConfig { listen, data_dir, ..ReplicaConfig::read_replica(source) }
        };
        let api_origins = args.api_origin.clone();
        config.replica = Some(ReplicaConfig { http_listen: http, api, api_origins, ..replica });
        write(path, &config)?;
    }

    let members = paths[..config.replicas.len()].iter().map(|(_, path)| read_config(path));
    let members: Vec<_> = members.collect::<Result<_, _>>()?;
    let service = crate::services::select_for(&config, main)?.table;
    creation::create(service, &members).map_err(CliError::usage)?;

    // Write the cluster's file last, because once it exists, an empty data directory counts as lost data.
    config.replica = None;
    write(main, &config)?;
    Ok(paths)
}

/// Gives the config file of an existing replica this `api`, unless it has one. The rest of the file stays.
fn add_api(path: &Path, api: &str) -> Result<(), CliError> {
    if read_config(path)?.replica.is_some_and(|replica| replica.api.is_some()) {
        return Ok(());
    }

    // The marker comes first, so that a crash leaves no API open.
    make_private(path, api)?;

    let io = |error: io::Error| CliError::usage(format!("{}: {error}", path.display()));
    let text = std::fs::read_to_string(path).map_err(io)?;
    let text = text.replacen("\n[replica]", &format!("\n[replica]\napi = \"{api}\""), 1);
    replace_file(path, text.as_bytes()).map_err(io)
}

/// Refuses a port that an existing replica does not use, because the option would have no effect.
fn check_api_port(path: &Path, wanted: u16) -> Result<(), CliError> {
    let address = read_config(path)?.replica.and_then(|replica| replica.api_address());
    if address.is_some_and(|address| address.port() == wanted) {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "--api: {} exists already, and does not have the port {wanted}. Remove `api` there",
        path.display()
    )))
}

/// Refuses an origin that an existing replica does not allow, because the option would have no effect.
fn check_origins(path: &Path, wanted: &[Origin]) -> Result<(), CliError> {
    let allowed = read_config(path)?.replica.map(|replica| replica.api_origins).unwrap_or_default();
    let Some(missing) = wanted.iter().find(|origin| !allowed.contains(origin)) else {
        return Ok(());
    };
    Err(CliError::usage(format!(
        "--api-origin: {} exists already. Add {:?} to `api_origins` in the file of each replica",
        path.display(),
        missing.as_str()
    )))
}

/// Returns the path of a replica's config file, beside that of the cluster.
pub fn replica_config(main: &Path, id: ReplicaId) -> PathBuf {
    main.with_file_name(format!("{id:?}.toml"))
}

/// Returns the number of members plus read replicas. Fails if either number is out of range.
fn replica_count(args: &ClusterArgs) -> Result<u16, CliError> {
    let replicas = args.replicas.unwrap_or(REPLICAS_DEFAULT);
    let read_replicas = args.read_replicas.unwrap_or(0);
    if !(1..=ENTRIES_MAX).contains(&replicas.into()) {
        return Err(CliError::usage(format!("--replicas: use 1 to {ENTRIES_MAX}")));
    }

    let read_replicas_max = REPLICAS_MAX - usize::from(replicas);
    if usize::from(read_replicas) > read_replicas_max {
        return Err(CliError::usage(format!("--read-replicas: use 0 to {read_replicas_max}")));
    }
    Ok(replicas + read_replicas)
}
