//! The servers: three replicas of the store and a gateway, all with a key ring and the HTTP API.
//!
//! Datagrams between processes pass through the network of `failures/proxy.rs`. HTTP connections are direct.

use crate::{
    common::processes::{chinwag, toml_of, wait_until},
    failures::{
        cluster::{CLIENTS, Cluster, GATEWAY, REPLICAS},
        proxy::{End, Network},
    },
};
use chinwag::{
    ReplicaId, Route,
    config::ReplicaConfig,
    services::{Page, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
};
use rustix::process::Signal;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read,
    mem,
    net::{SocketAddr, TcpStream},
    path::PathBuf,
};

/// The access token with all rights.
pub const FULL_TOKEN: &str = "token-with-all-rights";

/// The access token for the keys that begin with [`PUBLIC`].
pub const LIMITED_TOKEN: &str = "token-with-limited-rights";

/// The prefix of the keys for all clients.
pub const PUBLIC: &str = "public/";

/// The prefix of the keys that [`LIMITED_TOKEN`] can neither read nor write.
pub const SECRET: &str = "secret/";

/// All keys of one replica, with their values.
pub type Data = BTreeMap<String, Vec<StoreValue>>;

/// The running servers. They end when this value is dropped.
pub struct Deployment {
    cluster: Cluster<Store>,
    logs: Vec<File>,
    killed: Vec<u16>,
    paused: Vec<u16>,
}

impl Deployment {
    /// Starts all servers, and waits until they are ready.
    pub fn start(seed: u64) -> Self {
        let cluster = Cluster::of_service(seed, true);
        let logs = (0..=GATEWAY).map(|id| cluster.log(id)).collect();
        let mut deployment = Self { cluster, logs, killed: Vec::new(), paused: Vec::new() };
        deployment.configure();
        for id in 0..REPLICAS {
            deployment.cluster.run(id, true);
        }
        deployment.cluster.wait_until_ready();
        deployment.start_gateway();
        deployment.heal();
        deployment
    }

    /// Returns the path of a file in the directory of the test.
    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    /// Returns the configuration file of a client. Clients take turns among the ends of the network.
    pub fn client_config(&self, client: usize) -> PathBuf {
        self.path(&format!("client{}.toml", client % CLIENTS))
    }

    /// Returns the URL of each server, by the number of its process.
    pub fn urls(&self) -> Vec<String> {
        (0..=GATEWAY).map(|id| format!("http://{}", self.api(id))).collect()
    }

    pub fn network(&self) -> &Network {
        &self.cluster.network
    }

    /// Kills a server. [`Deployment::heal`] starts it again.
    pub fn kill(&mut self, id: u16) {
        self.cluster.kill(id);
        self.killed.push(id);
    }

    /// Suspends a server until [`Deployment::heal`].
    pub fn pause(&mut self, id: u16) {
        self.cluster.signal(id, Signal::STOP);
        self.paused.push(id);
    }

    /// Ends all faults, and waits until every server listens.
    pub fn heal(&mut self) {
        for id in mem::take(&mut self.paused) {
            self.cluster.signal(id, Signal::CONT);
        }
        for id in mem::take(&mut self.killed) {
            if id == GATEWAY {
                self.start_gateway();
            } else {
                self.cluster.run(id, false);
            }
        }
        self.network().calm();
        for id in 0..=GATEWAY {
            wait_until("a server listens", || {
                self.assert_running();
                TcpStream::connect(self.api(id)).is_ok()
            });
        }
    }

    /// Panics if a server has ended by itself.
    pub fn assert_running(&mut self) {
        for id in 0..=GATEWAY {
            self.cluster.assert_running(id);
        }
    }

    /// Returns the data of each replica at a moment when all have applied the same updates.
    pub fn read_replicas(&self) -> Vec<Data> {
        let mut replicas = Vec::new();
        // A server can still work on an update whose client has given up.
        wait_until("no update arrives while the replicas are read", || {
            let before = self.cluster.wait_until_settled();
            replicas = (0..REPLICAS).map(|id| self.read_replica(id)).collect();
            self.cluster.wait_until_settled() == before
        });
        replicas
    }

    /// Returns the output of `chinwag doctor`, as soon as it has compared all replicas.
    pub fn doctor(&self) -> String {
        let mut said = String::new();
        wait_until("doctor compares all replicas", || {
            let output =
                chinwag().arg("doctor").arg("--config").arg(self.client_config(0)).output();
            said = String::from_utf8(output.unwrap().stdout).unwrap();
            !said.contains("values: not compared")
        });
        said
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
        let mut client = self.cluster.client();
        for key in keys {
            client.update(StoreOp::Delete(key.clone())).expect("undisturbed replicas answer");
        }
    }

    fn read_replica(&self, id: u16) -> Data {
        let mut client = self.cluster.client();
        client.set_route(Route::Only(ReplicaId(id)));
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

    fn configure(&self) {
        let token = |token: &str, prefix: &str| {
            let rights = format!("read = ['{prefix}']\nwrite = ['{prefix}']");
            format!("[[tokens]]\nname = 'for /{prefix}'\ntoken = '{token}'\n{rights}\n")
        };
        let tokens = token(FULL_TOKEN, "") + &token(LIMITED_TOKEN, PUBLIC);
        fs::write(self.path("tokens.toml"), tokens).unwrap();
        for id in 0..REPLICAS {
            self.cluster.configure_as(ReplicaConfig {
                api: Some(self.api(id).to_string()),
                api_tokens: Some(self.path("tokens.toml")),
                ..ReplicaConfig::new(id, format!("rm{id}").into())
            });
        }
        for client in 0..CLIENTS {
            let config = self.cluster.as_seen_by(End::Client(client));
            fs::write(self.client_config(client), toml_of(&config)).unwrap();
        }
    }

    fn start_gateway(&mut self) {
        let mut command = chinwag();
        command.args(["gateway", "--listen", &self.api(GATEWAY).to_string()]);
        command.arg("--config").arg(self.client_config(0));
        command.arg("--api-tokens").arg(self.path("tokens.toml"));
        command.stderr(self.cluster.log(GATEWAY));
        self.cluster.spawn(GATEWAY, command);
    }

    /// Returns the address of a server's API. Its port is free, because the cluster has its own IP address.
    fn api(&self, id: u16) -> SocketAddr {
        let first = self.cluster.address(0);
        SocketAddr::new(first.ip(), first.port() + id)
    }
}
