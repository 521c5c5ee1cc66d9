//! A cluster on this machine, each replica a process.

pub mod links;

use crate::{
    CliError, live,
    output::program_name,
    read_config, reload_flag,
    services::{IfOffered, ServiceArgs},
    stop_flag, terminal,
};
use chinwag_node::{
    config::{Config, Origin, REPLICAS_MAX, ReplicaConfig},
    transport::Clock,
    wire::ENTRIES_MAX,
};
use chinwag_proto::ReplicaId;
use chinwag_runtime::{
    files::{create_private_directory, replace_file},
    net::{self, STOP_POLL, SystemClock},
    server::creation,
};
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

/// How long a replica that was asked to stop may take.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The key ring of a new cluster. It needs keys even on loopback, because other users of the machine can
/// reach it.
const KEYS: &str = "keys.pem";

/// The extension of an empty file beside the configuration of a member that has left.
const LEFT_EXTENSION: &str = "left";

/// How long to wait for the others after a member has ended.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(500);

/// Replicas of a new cluster by default.
const REPLICAS: u16 = 3;

/// Options of `chinwag cluster`.
#[derive(Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    change: Option<Change>,
    /// Number of members. The default is 3, or the number in an existing cluster.
    #[arg(long)]
    replicas: Option<u16>,
    /// Number of readers, which answer only queries.
    #[arg(long)]
    readers: Option<u16>,
    #[command(flatten)]
    choice: IfOffered<ChoiceArgs>,
    /// Directory for configurations and data. An existing cluster in it continues.
    #[arg(long, default_value = "chinwag-cluster", global = true)]
    dir: PathBuf,
    /// The port for the HTTP API of replica 0. Further replicas get the following ports. By default, free
    /// ports are chosen. Only for a new cluster.
    #[arg(long, value_name = "PORT")]
    api: Option<u16>,
    /// Let web pages of this origin use the HTTP API, such as `http://localhost:3000`. Can be repeated. Only
    /// for a new cluster.
    #[arg(long, value_name = "ORIGIN")]
    api_origin: Vec<Origin>,
    /// Serve a web page on this machine that shows the cluster live, and allow `cut`, `delay` and `heal`.
    #[arg(long)]
    watch: bool,
    /// Print a JSON object when all processes have started, or when the links have changed.
    #[arg(long, global = true)]
    json: bool,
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
    let io = |error: io::Error| CliError::new(1, error);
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
        command.args(links.option_of(*id));
        if std::env::var_os("RUST_LOG").is_none() {
            command.arg("--log=warn");
        }
        children.push((*id, command.spawn().map_err(io)?));
    }
    wait_until_ready(&configs, &mut children, &stop)?;
    let watch = args.watch.then(|| live::serve(&main, links.clone())).transpose().map_err(io)?;
    if args.json {
        let mut started = describe_processes(&main, &configs, &children)?;
        if let Some(at) = watch {
            started["watch"] = json!(format!("http://{at}/"));
        }
        println!("{started}");
    } else {
        println!(
            "{} replicas, each a process; Ctrl-C stops them. In another terminal:",
            children.len()
        );
        println!("  export CHINWAG_CONFIG={}", main.display());
        let program = program_name();
        println!("  {program} status");
        // In the cluster's directory, so that both are deleted together.
        let session = main.with_file_name("me");
        let (update, query) = example_requests(&read_config(&main)?.service);
        println!("  {program} update --session {} {update}", session.display());
        println!("  {program} query --session {} {query}", session.display());
        let first = configs.first().map(|(_, path)| read_config(path)).transpose()?;
        let replica = first.and_then(|config| config.replica);
        if let Some(at) = replica.as_ref().and_then(ReplicaConfig::api_address) {
            println!("Data page and HTTP API: http://{at}/");
        }
        if let Some(at) = watch {
            println!("Live view, which can cut links: http://{at}/");
        }
    }
    supervise(&mut children, &args.dir, &links, &stop, &reload)?;
    if stop.load(Ordering::Relaxed) || configs.iter().all(|(_, path)| has_left(path)) {
        Ok(())
    } else {
        Err(CliError::new(1, all_exited_message(args, children.len())))
    }
}

/// Changes the links of a running cluster, and prints all of them.
fn change_links(args: &ClusterArgs, change: &Change) -> Result<(), CliError> {
    let has_numbers = [args.replicas, args.readers, args.api].iter().any(Option::is_some);
    if has_numbers || args.choice.0.service.is_some() || args.watch || !args.api_origin.is_empty() {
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

/// Waits until each replica accepts connections and updates, or has ended, so that scripts can use the
/// printed addresses.
fn wait_until_ready(
    configs: &[(ReplicaId, PathBuf)],
    children: &mut [(ReplicaId, Child)],
    stop: &AtomicBool,
) -> Result<(), CliError> {
    let clock = SystemClock::default();
    for (place, (_, path)) in configs.iter().enumerate() {
        let Some(replica) = read_config(path)?.replica else { continue };
        let is_closed = |api| TcpStream::connect_timeout(&api, STOP_POLL).is_err();
        let is_unready = |at| !matches!(live::request(at, "GET /readyz", ""), Ok((200, _)));
        let runs = |(_, child): &mut (_, Child)| matches!(child.try_wait(), Ok(None));
        while (replica.api_address().is_some_and(is_closed) && runs(&mut children[place])
            || replica.http_address().is_some_and(is_unready) && children.iter_mut().all(runs))
            && clock.now() < START_TIMEOUT
            && !stop.load(Ordering::Relaxed)
        {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    Ok(())
}

/// Prints the running processes as JSON.
fn describe_processes(
    main: &Path,
    configs: &[(ReplicaId, PathBuf)],
    children: &[(ReplicaId, Child)],
) -> Result<Value, CliError> {
    let replica = |((replica, path), (_, child)): (&(ReplicaId, PathBuf), &(_, Child))| {
        let config = read_config(path)?;
        let http = config.replica.as_ref().and_then(ReplicaConfig::http_address);
        let api = config.replica.as_ref().and_then(ReplicaConfig::api_address);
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

fn all_exited_message(args: &ClusterArgs, count: usize) -> String {
    let dir = args.dir.display();
    format!(
        "all {count} replicas have ended; see their errors above. Their data is in {dir}: \
         `chinwag cluster --dir {dir}` serves it again"
    )
}

/// Returns whether the replica with this configuration file has left its cluster.
fn has_left(config: &Path) -> bool {
    config.with_extension(LEFT_EXTENSION).exists()
}

/// Returns whether the others say that a member was removed. Later starts then leave it out.
fn note_departure(id: ReplicaId, dir: &Path) -> bool {
    let main = dir.join("cluster.toml");
    let Ok(config) = read_config(&main) else { return false };
    // After a restore, the same replica has another name.
    let is_gone = config.replicas.get(id.index()).is_some_and(|address| {
        terminal::survey(&config, SURVEY_TIMEOUT)
            .is_ok_and(|survey| survey.group.find(address).is_none())
    });
    if is_gone {
        // Without the file, the next start finds this out again.
        let _ = std::fs::write(replica_config(&main, id).with_extension(LEFT_EXTENSION), "");
    }
    is_gone
}

/// Explains the end of a replica process, and how to start it again.
fn exit_message(replica: ReplicaId, dir: &Path, links: &Links, status: ExitStatus) -> String {
    let has_data = dir.join(format!("{replica:?}")).exists();
    if (matches!(status.code(), Some(0 | 5)) || !has_data) && note_departure(replica, dir) {
        return format!("{replica:?}: ended ({status}), because it is no member any more");
    }
    let reason = match status.code() {
        None => "killed".to_string(),
        Some(0) => "asked to stop".to_string(),
        Some(2) => "fix the error above first".to_string(),
        Some(4) => "its disk failed; see the error above".to_string(),
        Some(5) => "it had lost state that its peers know of; see docs/recovery.md".to_string(),
        Some(_) => "see the error above".to_string(),
    };
    let config = dir.join(format!("rm{}.toml", replica.0));
    let peers = links.option_of(replica).map(|option| format!(" {option}")).unwrap_or_default();
    let again = format!("`chinwag serve --config {}{peers}` starts it again", config.display());
    format!("{replica:?}: ended ({status}): {reason}. {again}")
}

/// Waits for a stop signal or for the end of all replicas. Then asks the remaining ones to stop. Until then,
/// passes SIGHUP on to the replicas.
fn supervise(
    children: &mut [(ReplicaId, Child)],
    dir: &Path,
    links: &Links,
    stop: &AtomicBool,
    reload: &AtomicBool,
) -> Result<(), CliError> {
    let had_terminal = io::stderr().is_terminal();
    let mut gone = vec![false; children.len()];
    while !stop.load(Ordering::Relaxed) && gone.contains(&false) {
        let must_reload = reload.swap(false, Ordering::Relaxed);
        // A terminal that closes also sends SIGHUP, and its cluster must not stay behind.
        if must_reload && had_terminal && !io::stderr().is_terminal() {
            stop.store(true, Ordering::Relaxed);
        }
        for ((replica, child), gone) in children.iter_mut().zip(&mut gone) {
            if let (false, Ok(Some(status))) = (*gone, child.try_wait()) {
                eprintln!("{}", exit_message(*replica, dir, links, status));
                *gone = true;
            }
            // A child keeps its process ID until `try_wait` has reported its end.
            if must_reload && !*gone {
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
                eprintln!("{replica:?}: does not stop; killed");
                let _ = child.kill();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    Ok(())
}

/// Returns the configuration files of the replicas. Creates them with free loopback ports if they do not
/// exist.
fn cluster_configs(args: &ClusterArgs) -> Result<Vec<(ReplicaId, PathBuf)>, CliError> {
    let main = args.dir.join("cluster.toml");
    let paths = |count: u16| {
        let all = (0..count).map(ReplicaId).map(|id| (id, replica_config(&main, id)));
        all.filter(|(_, path)| !has_left(path)).collect::<Vec<_>>()
    };
    if main.exists() {
        let found = read_config(&main)?;
        if let Some(wanted) =
            args.choice.0.service.as_ref().filter(|wanted| **wanted != found.service)
        {
            let there = format!("{}: serves {}", main.display(), found.service);
            return Err(CliError::usage(format!(
                "{there}, not {wanted}. Name another --dir or that --service"
            )));
        }
        let members = found.membership().replicas;
        let there = [members, found.replica_count() - members];
        for (wanted, there) in [args.replicas, args.readers].into_iter().zip(there) {
            if let Some(wanted) = wanted.filter(|wanted| *wanted != there) {
                return Err(CliError::usage(format!(
                    "{}: has {there} such replicas, not {wanted}. Name another --dir, or leave out \
                     the number",
                    main.display()
                )));
            }
        }
        let paths = paths(found.replica_count());
        for (_, path) in &paths {
            check_origins(path, &args.api_origin)?;
        }
        return Ok(paths);
    }
    let io = |error: io::Error| CliError::usage(format!("{}: {error}", args.dir.display()));
    let names = crate::services::names();
    let service = args.choice.0.service.as_deref().unwrap_or(names[0]);
    if !names.contains(&service) {
        return Err(CliError::usage(format!("--service: use one of {}", names.join(", "))));
    }
    let count = replica_count(args)?;
    create_private_directory(&args.dir).map_err(io)?;
    let addresses = net::free_addresses(count).map_err(io)?;
    let http = net::free_addresses(2 * count).map_err(io)?;
    let mut replicas: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let readers = replicas.split_off(args.replicas.unwrap_or(REPLICAS).into());
    let ring = net::KeyRing::generate().map_err(CliError::usage)?;
    ring.write(&args.dir.join(KEYS)).map_err(CliError::usage)?;
    let mut config = Config {
        // The name is random, so that a session file of an earlier one is recognised.
        cluster: format!("local-{:08x}", getrandom::u32().map_err(CliError::usage)?),
        service: service.into(),
        replicas,
        readers,
        group: None,
        value_bytes_max: None,
        described_by: None,
        network: None,
        members_file: None,
        congestion_control: None,
        key_file: Some(KEYS.into()),
        replica: None,
        client: Default::default(),
    };
    let write = |path: &Path, config: &Config| {
        let text = toml::to_string(config).expect("a configuration can be written");
        Config::parse(path, &text).map_err(CliError::usage)?;
        replace_file(path, text.as_bytes()).map_err(io)
    };
    let paths = paths(config.replica_count());
    for (id, path) in &paths {
        let api = match args.api {
            Some(first) => first.saturating_add(id.0).to_string(),
            None => http[usize::from(count) + id.index()].to_string(),
        };
        let http = Some(http[id.index()].to_string());
        let api = Some(api);
        let data_dir = format!("{id:?}").into();
        let replica = if config.membership().is_member(*id) {
            ReplicaConfig::new(id.0, data_dir)
        } else {
            let source = config.replicas[id.index() % config.replicas.len()].clone();
            let listen = Some(addresses[id.index()].to_string());
            ReplicaConfig { listen, data_dir, ..ReplicaConfig::reader(source) }
        };
        let api_origins = args.api_origin.clone();
        config.replica = Some(ReplicaConfig { http_listen: http, api, api_origins, ..replica });
        write(path, &config)?;
    }
    let members = paths[..config.replicas.len()].iter().map(|(_, path)| read_config(path));
    let members: Vec<_> = members.collect::<Result<_, _>>()?;
    creation::create(crate::services::select_for(&config, &main)?.table, &members)
        .map_err(CliError::usage)?;
    // This file comes last. Once it exists, an empty directory means lost data.
    config.replica = None;
    write(&main, &config)?;
    Ok(paths)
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

/// Returns the path of a replica's configuration, beside that of the cluster.
pub fn replica_config(main: &Path, id: ReplicaId) -> PathBuf {
    main.with_file_name(format!("{id:?}.toml"))
}

/// Returns the number of replicas, if it is valid.
fn replica_count(args: &ClusterArgs) -> Result<u16, CliError> {
    let replicas = args.replicas.unwrap_or(REPLICAS);
    let readers = args.readers.unwrap_or(0);
    if !(1..=ENTRIES_MAX).contains(&replicas.into()) {
        return Err(CliError::usage(format!("--replicas: use 1 to {ENTRIES_MAX}")));
    }
    let most = REPLICAS_MAX - usize::from(replicas);
    if usize::from(readers) > most {
        return Err(CliError::usage(format!("--readers: use 0 to {most}")));
    }
    Ok(replicas + readers)
}
