//! The servers: three to five members of the store and a gateway, all with a key ring and the HTTP API.
//!
//! Each server runs on a simulated *machine*, which has fixed addresses and belongs to a site. A new member
//! can reuse the machine of a removed one. Datagrams between machines pass through the faulty network of
//! `proxy.rs`, while HTTP connections are direct.

use super::{
    proxy::{End, LinkFaults, Network},
    sockets::Senders,
};
use crate::common::processes::{
    Process, TIMEOUT, chinwag, config, connect, copy_directory, create, open_log, text, toml_of,
    wait_until,
};
use chinwag_node::{
    client::Route,
    config::{Config, ReplicaConfig},
    wire::Status,
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::MemberName,
};
use chinwag_runtime::{client::blocking::Client, disk::replace_file, settings};
use chinwag_service::store::{Page, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue};
use rustix::process::Signal;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::Read,
    mem,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};
use tempfile::TempDir;

/// The number of founding members.
pub const REPLICAS: u16 = 3;

/// The number of machines for members.
pub const MACHINES: u16 = 5;

/// The machine of the gateway.
pub const GATEWAY: u16 = MACHINES;

/// The access token with all rights.
pub const FULL_TOKEN: &str = "token-with-all-rights";

/// The access token for the keys that begin with [`PUBLIC`].
pub const LIMITED_TOKEN: &str = "token-with-limited-rights";

/// The prefix of the keys for all clients.
pub const PUBLIC: &str = "public/";

/// The prefix of the keys that [`LIMITED_TOKEN`] can neither read nor write.
pub const SECRET: &str = "secret/";

/// The first port. It is outside the range that the system assigns by itself, so the port of a killed replica
/// stays free.
const FIRST_PORT: u16 = 21_000;

/// The timeout for asking all members for their status once.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// All keys of one replica, with their values.
pub type Data = BTreeMap<String, Vec<StoreValue>>;

/// The URLs of the present members, and then that of the gateway, as a load balancer would know them.
pub type PresentUrls = Arc<Mutex<Vec<String>>>;

/// The running servers. They end when this value is dropped. If the test fails, their directory stays.
pub struct Deployment {
    /// The server of each machine that has one.
    servers: BTreeMap<u16, Server>,
    directory: TempDir,
    network: Network,
    senders: Senders,
    /// The clients' settings. They list only the founders' machines, at least one of which always runs a
    /// member.
    config: Config,
    /// The address at which the server of each machine listens, for datagrams and for HTTP.
    listen: Vec<SocketAddr>,
    /// The address at which all others reach the member on each machine.
    public: Vec<SocketAddr>,
    present_urls: PresentUrls,
    logs: Vec<File>,
    paused: Vec<u16>,
    /// Further environment variables of the servers.
    environment: Vec<(&'static str, OsString)>,
}

struct Server {
    role: Role,
    /// `None` after a kill.
    process: Option<Process>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Gateway,
    Joining,
    Member(MemberName),
    Leaving,
}

impl Deployment {
    /// Starts the founders and the gateway, and waits until they are ready.
    pub fn start(seed: u64) -> Self {
        Self::start_with(seed, Vec::new())
    }

    /// Works like [`Deployment::start`], and gives all servers these environment variables.
    pub fn start_with(seed: u64, environment: Vec<(&'static str, OsString)>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let listen = addresses(MACHINES + 1);
        let senders = Senders::default();
        let mut network = Network::new(seed);
        let known = senders.clone();
        let public = network.publish(&listen[..MACHINES.into()], move |from| known.end_of(from));

        let config = Config {
            // A separate name, because a process from an earlier run may still send to one of our ports.
            cluster: format!("failing-{}", listen[0].ip()),
            key_file: Some(directory.path().join("ring")),
            ..config::<Store>(&public[..REPLICAS.into()])
        };
        let logs =
            (0..=GATEWAY).map(|machine| open_log(directory.path(), &name_of(machine))).collect();
        let mut deployment = Self {
            servers: BTreeMap::new(),
            directory,
            network,
            senders,
            config,
            listen,
            public,
            present_urls: PresentUrls::default(),
            logs,
            paused: Vec::new(),
            environment,
        };

        deployment.write_shared_files();
        for id in 0..REPLICAS {
            deployment.configure(id, ReplicaConfig::new(id, PathBuf::new()));
        }
        create::<Store>((0..REPLICAS).map(|id| deployment.path(&format!("{}.toml", name_of(id)))));

        for id in 0..REPLICAS {
            let command = deployment.command(id);
            deployment.spawn(
                id,
                Role::Member(MemberName { id: ReplicaId(id), generation: 0 }),
                command,
            );
        }
        deployment.wait_until_settled();

        deployment.spawn(GATEWAY, Role::Gateway, deployment.command(GATEWAY));
        deployment.update_urls();
        deployment.heal();
        deployment
    }

    /// Returns the path of a file in the directory of the test.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the config file of clients.
    pub fn client_config(&self) -> PathBuf {
        self.path("client.toml")
    }

    pub fn present_urls(&self) -> PresentUrls {
        Arc::clone(&self.present_urls)
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the machines that have a replica, including one that joins or leaves.
    pub fn replicas(&self) -> Vec<u16> {
        self.servers.keys().copied().filter(|machine| *machine != GATEWAY).collect()
    }

    // ---- faults ----

    /// Kills a server, unless it has just left. [`Deployment::heal`] starts it again.
    pub fn kill(&mut self, machine: u16) {
        self.assert_running();
        if let Some(server) = self.servers.get_mut(&machine) {
            server.process = None;
        }
    }

    /// Suspends a server until [`Deployment::heal`].
    pub fn pause(&mut self, machine: u16) {
        self.signal(machine, Signal::STOP);
        self.paused.push(machine);
    }

    /// Ends all faults, and waits until the gateway and every member listen.
    pub fn heal(&mut self) {
        for machine in mem::take(&mut self.paused) {
            self.signal(machine, Signal::CONT);
        }
        for machine in 0..=GATEWAY {
            if let Some(&Server { role, process: None }) = self.servers.get(&machine) {
                self.spawn(machine, role, self.command(machine));
            }
        }
        self.network.calm();
        wait_until("the servers listen", || {
            self.assert_running();
            self.listens(GATEWAY) && self.members().all(|(machine, _)| self.listens(machine))
        });
    }

    /// Panics if a server has ended by itself, unless it has left. Its machine is then free.
    pub fn assert_running(&mut self) {
        for machine in 0..=GATEWAY {
            let Some(Server { role, process: Some(process) }) = self.servers.get_mut(&machine)
            else {
                continue;
            };
            let Some(status) = process.status() else { continue };
            let has_left = *role == Role::Leaving && status.success();
            assert!(has_left, "{} ({role:?}) ended by itself with {status}", name_of(machine));
            self.clear(machine);
        }
    }

    // ---- reconfiguration ----

    /// Starts a new replica on a free machine. It joins through the member on the machine `through`.
    pub fn begin_join(&mut self, machine: u16, through: u16) {
        let replica = ReplicaConfig {
            advertise: Some(self.public[usize::from(machine)].to_string()),
            join: Some(self.public[usize::from(through)].to_string()),
            ..ReplicaConfig::default()
        };
        self.configure(machine, replica);
        self.spawn(machine, Role::Joining, self.command(machine));
    }

    /// Returns whether the new replica on this machine serves as a member. There must be no fault.
    pub fn has_joined(&mut self, machine: u16) -> bool {
        if !self.listens(machine) {
            return false;
        }
        let address = self.public[usize::from(machine)].to_string();
        let own = settings::describe(&address, self.config.key_file.as_deref(), TIMEOUT).unwrap();
        let name = own.configuration.name_of(own.replica).expect("only a member has the API");
        self.servers.get_mut(&machine).expect("it has begun to join").role = Role::Member(name);
        self.update_urls();
        true
    }

    /// Allows a member to end by itself, and returns its name.
    pub fn begin_leave(&mut self, machine: u16) -> MemberName {
        let name = self.member_on(machine);
        self.servers.get_mut(&machine).expect("it is a member").role = Role::Leaving;
        name
    }

    /// Kills a member and deletes its data, as soon as the others have its updates. Returns its name.
    ///
    /// No request may be in flight meanwhile. This ensures that no client has seen an update that is lost
    /// with the member, so the checks need not allow for such a loss.
    pub fn destroy(&mut self, machine: u16) -> MemberName {
        let name = self.member_on(machine);
        // Requests that their clients have given up can still arrive.
        self.network.set(|from, to| {
            let cut = from == End::Replica(machine) && matches!(to, End::Client(_));
            LinkFaults { cut, ..LinkFaults::default() }
        });

        let mut held = None;
        wait_until("the other members have all updates of one", || {
            let all = self.replica_timestamps(machine);
            let Some(own) = all.get(&name) else { return false };
            let held = held.get_or_insert_with(|| own.clone());
            self.members().all(|(_, other)| all.get(&other).is_some_and(|ts| ts.covers(held)))
        });

        self.kill(machine);
        self.clear(machine);
        self.network.calm();
        name
    }

    /// Starts `chinwag remove` with these arguments.
    pub fn remove(&self, arguments: &[String]) -> Process {
        let log = || open_log(self.directory.path(), "operator");
        let mut command = chinwag();
        command.arg("remove").args(arguments).arg("--config").arg(self.client_config());
        Process::spawn(command.stdout(log()).stderr(log()))
    }

    // ---- disasters ----

    /// Deletes all members but one, and restores its directory. Two new members then join. No request may be
    /// open meanwhile.
    pub fn survive_disaster(&mut self) {
        self.wait_until_settled();
        // The clients know the address of this machine, because there are three members on five machines.
        let machines = self.replicas();
        let keeper = machines[0];
        for lost in &machines[1..] {
            self.clear(*lost);
        }
        let config = self.path(&format!("{}.toml", name_of(keeper)));
        let old = self.path("before-restore");
        self.kill(keeper);
        copy_directory(&self.path(&name_of(keeper)), &old);
        self.clear(keeper);

        // The proxy hides that the ports of the members are closed, and `restore` would wait for them to
        // answer.
        let mut direct = Config::read(&config).unwrap();
        direct.replicas =
            self.listen[..MACHINES.into()].iter().map(SocketAddr::to_string).collect();
        let replica = direct.replica.as_mut().expect("it is the file of a member");
        replica.advertise = Some(self.public[usize::from(keeper)].to_string());
        let config = self.path("restore.toml");
        fs::write(&config, toml_of(&direct)).unwrap();

        text(&chinwag().arg("restore").arg(old).arg("--config").arg(config).output().unwrap());
        self.spawn(keeper, Role::Joining, self.command(keeper));
        wait_until("the restored member serves", || self.has_joined(keeper));
        for new in &machines[1..3] {
            self.begin_join(*new, keeper);
            wait_until("a new member joins", || self.has_joined(*new));
        }
    }

    // ---- results ----

    /// Returns the data of each member at a moment when all have applied the same updates.
    pub fn read_replicas(&self) -> Vec<Data> {
        let mut replicas = Vec::new();
        // A server can still work on an update whose client has given up.
        wait_until("no update arrives while the replicas are read", || {
            let before = self.wait_until_settled();
            replicas = self.names().into_iter().map(|name| self.read_replica(name.id)).collect();
            self.wait_until_settled() == before
        });
        replicas
    }

    /// Returns the names of the members, in ascending order.
    pub fn names(&self) -> Vec<MemberName> {
        let mut names: Vec<_> = self.members().map(|(_, name)| name).collect();
        names.sort();
        names
    }

    /// Returns the output of `chinwag doctor`, as soon as it has compared all replicas.
    pub fn doctor(&self) -> String {
        let mut said = String::new();
        wait_until("doctor compares all replicas", || {
            let output = chinwag().arg("doctor").arg("--config").arg(self.client_config()).output();
            said = String::from_utf8(output.unwrap().stdout).unwrap();
            !said.contains("values: not compared")
        });
        said
    }

    /// Returns the metrics of the replica on a machine.
    pub fn metrics(&self, machine: u16) -> BTreeMap<String, f64> {
        let url = format!("http://{}/metrics", self.monitoring_address(machine));
        let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
        let page = agent.get(url).call().unwrap().body_mut().read_to_string().unwrap();
        let samples = page.lines().filter_map(|line| line.rsplit_once(' '));
        samples.filter_map(|(name, value)| Some((name.into(), value.parse().ok()?))).collect()
    }

    /// Returns the text that the servers have logged since the last call.
    pub fn new_logs(&mut self) -> String {
        let mut bytes = Vec::new();
        for log in &mut self.logs {
            log.read_to_end(&mut bytes).unwrap();
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Deletes these keys.
    pub fn delete<'a>(&self, keys: impl Iterator<Item = &'a String>) {
        let client = self.client();
        for key in keys {
            client.update(StoreOp::Delete(key.clone())).expect("undisturbed replicas answer");
        }
    }

    fn read_replica(&self, id: ReplicaId) -> Data {
        let client = self.client();
        client.set_route(Route::Only(id));
        let mut data = Data::new();
        let mut next = Some(StoreQuery::Entries(Page::default()));
        while let Some(query) = next {
            let answer = client.query(query.clone()).expect("undisturbed replicas answer");
            next = query.next_page(&answer);
            let StoreAnswer::Entries(entries) = answer else { panic!("no entries: {answer:?}") };
            data.extend(entries);
        }
        data
    }

    /// Waits until all members have applied the same updates and their logs are empty. Returns their
    /// timestamp.
    pub fn wait_until_settled(&self) -> Timestamp {
        let client = self.client();
        let mut common = None;
        wait_until("all members have applied the same updates, and their logs are empty", || {
            let Some(all) = self.statuses(&client) else { return false };
            common = all.values().next().map(|first| first.replica_ts.clone());
            all.values().all(|s| {
                let is_quiet = s.log + s.pending + s.waiting == 0 && !s.full && !s.recovering;
                is_quiet
                    && [&s.replica_ts, &s.value_ts, &s.discarded].map(Some) == [common.as_ref(); 3]
            })
        });
        common.expect("there are members")
    }

    /// Returns the status of each member, if all answer.
    fn statuses(&self, client: &Client<Store>) -> Option<BTreeMap<MemberName, Status>> {
        let all = client.statuses(STATUS_TIMEOUT);
        self.members().map(|(_, name)| Some((name, all.get(name.id.index())?.clone()?))).collect()
    }

    /// Runs `chinwag status` on a machine, and returns the replica timestamp of each member that answers.
    fn replica_timestamps(&self, machine: u16) -> BTreeMap<MemberName, Timestamp> {
        let mut command = chinwag();
        command.args(["status", "--json", "--timeout-ms", "10000"]);
        command.arg("--config").arg(self.client_config());
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        self.senders.place(child.id(), End::Replica(machine));
        let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        let parse = |line: &str| {
            let mut json: Value = line.parse().unwrap();
            let held =
                serde_json::from_value(json.pointer_mut("/status/replica_ts")?.take()).unwrap();
            Some((json["name"].as_str().unwrap().parse().unwrap(), held))
        };
        output.lines().filter_map(parse).collect()
    }

    pub fn client(&self) -> Client<Store> {
        connect(&self.config, TIMEOUT)
    }

    // ---- servers ----

    /// Returns the machine and the name of each member that is not leaving.
    fn members(&self) -> impl Iterator<Item = (u16, MemberName)> {
        self.servers.iter().filter_map(|(machine, server)| match server.role {
            Role::Member(name) => Some((*machine, name)),
            Role::Gateway | Role::Joining | Role::Leaving => None,
        })
    }

    fn member_on(&self, machine: u16) -> MemberName {
        self.members().find(|(other, _)| *other == machine).expect("the machine has a member").1
    }

    fn write_shared_files(&self) {
        text(&chinwag().arg("keygen").arg(self.path("ring")).output().unwrap());
        let token = |token: &str, prefix: &str| {
            let rights = format!("read = ['{prefix}']\nwrite = ['{prefix}']");
            format!("[[tokens]]\nname = 'for /{prefix}'\ntoken = '{token}'\n{rights}\n")
        };
        let tokens = token(FULL_TOKEN, "") + &token(LIMITED_TOKEN, PUBLIC);
        replace_file(&self.path("tokens.toml"), tokens.as_bytes()).unwrap();
        fs::write(self.client_config(), toml_of(&self.config)).unwrap();
    }

    /// Writes the config file of a machine, with its directory and its addresses.
    fn configure(&self, machine: u16, replica: ReplicaConfig) {
        let listen = Some(self.listen[usize::from(machine)].to_string());
        let replica = ReplicaConfig {
            data_dir: name_of(machine).into(),
            api: listen.clone(),
            http_listen: Some(self.monitoring_address(machine).to_string()),
            api_tokens: Some(self.path("tokens.toml")),
            listen,
            ..replica
        };
        let config = Config { replica: Some(replica), ..self.config.clone() };
        fs::write(self.path(&format!("{}.toml", name_of(machine))), toml_of(&config)).unwrap();
    }

    /// Returns the command for each start of the server on this machine.
    fn command(&self, machine: u16) -> Command {
        let mut command = chinwag();
        if machine == GATEWAY {
            command.args(["gateway", "--listen", &self.listen[usize::from(GATEWAY)].to_string()]);
            command.arg("--config").arg(self.client_config());
            command.arg("--api-tokens").arg(self.path("tokens.toml"));
        } else {
            command
                .args(["serve", "--config"])
                .arg(self.path(&format!("{}.toml", name_of(machine))));
        }
        command.envs(self.environment.iter().cloned());
        command.stderr(open_log(self.directory.path(), &name_of(machine)));
        command
    }

    fn spawn(&mut self, machine: u16, role: Role, mut command: Command) {
        let process = Process::spawn(&mut command);
        let end = if machine == GATEWAY { End::Client(0) } else { End::Replica(machine) };
        self.senders.place(process.id(), end);
        self.servers.insert(machine, Server { role, process: Some(process) });
    }

    fn signal(&self, machine: u16, signal: Signal) {
        if let Some(Server { process: Some(process), .. }) = self.servers.get(&machine) {
            process.signal(signal);
        }
    }

    /// Frees the machine of a replica that has ended for good.
    fn clear(&mut self, machine: u16) {
        self.servers.remove(&machine);
        fs::remove_dir_all(self.path(&name_of(machine))).unwrap();
        self.update_urls();
    }

    fn update_urls(&self) {
        let serving = self.servers.iter().filter(|(_, server)| server.role != Role::Joining);
        *self.present_urls.lock().unwrap() =
            serving.map(|(machine, _)| self.url(*machine)).collect();
    }

    fn listens(&self, machine: u16) -> bool {
        TcpStream::connect(self.listen[usize::from(machine)]).is_ok()
    }

    fn monitoring_address(&self, machine: u16) -> SocketAddr {
        let api = self.listen[usize::from(machine)];
        (api.ip(), api.port() + MACHINES + 1).into()
    }

    fn url(&self, machine: u16) -> String {
        format!("http://{}", self.listen[usize::from(machine)])
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        self.servers.clear();
        keep_after_panic(
            &mut self.directory,
            (0..=GATEWAY).map(name_of).chain(["operator".into()]),
        );
    }
}

fn name_of(machine: u16) -> String {
    if machine == GATEWAY { "gateway".into() } else { format!("machine{machine}") }
}

/// Keeps the directory of a test that fails, and prints the ends of the logs with these names.
fn keep_after_panic(directory: &mut TempDir, logs: impl Iterator<Item = String>) {
    if !thread::panicking() {
        return;
    }
    directory.disable_cleanup(true);
    let directory = directory.path();
    eprintln!("the logs and the data stay in {}", directory.display());
    for name in logs {
        let Ok(log) = fs::read_to_string(directory.join(format!("{name}.log"))) else { continue };
        let last: Vec<_> = log.lines().rev().take(10).collect();
        eprintln!("{name} said, the last first:\n{}", last.join("\n"));
    }
}

/// Returns addresses that only this cluster uses. Linux assigns all of 127.0.0.0/8 to loopback.
fn addresses(count: u16) -> Vec<SocketAddr> {
    static CLUSTERS: AtomicU32 = AtomicU32::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let number = CLUSTERS.fetch_add(1, Ordering::Relaxed) as u8;
    let at = Ipv4Addr::new(127, 64 | high & 0x3f, low, number);
    (0..count).map(|id| (at, FIRST_PORT + id).into()).collect()
}
