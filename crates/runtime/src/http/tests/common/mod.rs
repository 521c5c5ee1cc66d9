//! Helpers that run replicas with the HTTP API in this process, and send requests to them.

use crate::{
    http::{Api, Settings},
    net,
    quic::InProcess,
    server::{Server, ServerOptions, creation},
};
use chinwag_node::{config::Config, protocol::ServiceVTable, replica::Subscriptions};
use chinwag_proto::service::Service;
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// The settings of an API without tokens.
pub fn open_to_all() -> Settings {
    Settings::default()
}

/// Serves an API on a free loopback port until the process ends, and returns its URL.
pub fn serve<S: Service>(
    config: &Config,
    settings: &Settings,
    replica: Option<(InProcess, Subscriptions)>,
) -> String {
    let api =
        Api::new(ServiceVTable::for_service::<S>(), config.clone(), settings, replica).unwrap();
    let server = api.listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let scheme = if settings.certificate.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{}/v1", server.address());
    server.detach();
    url
}

/// Replicas, each with its API. The replicas stop when this value is dropped.
pub struct Cluster {
    pub urls: Vec<String>,
    pub configs: Vec<Config>,
    /// The channels to the replicas as they were first started, for further APIs.
    pub replicas: Vec<(InProcess, Subscriptions)>,
    stop: Vec<Arc<AtomicBool>>,
    _directory: tempfile::TempDir,
}

/// A response.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub session: String,
    pub cookies: Vec<String>,
    pub headers: ureq::http::HeaderMap,
    /// The body, if the response has JSON.
    pub body: Value,
    pub bytes: Vec<u8>,
}

impl Reply {
    /// Returns the value of a header, or an empty text.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub fn text(&self) -> &str {
        str::from_utf8(&self.bytes).unwrap()
    }
}

impl Cluster {
    pub fn start<S: Service>(replicas: u16, settings: &Settings) -> Self {
        Self::start_with::<S>(replicas, settings, "gossip_interval_ms = 20")
    }

    /// Starts replicas that have these further lines in the section `[replica]` of their config files.
    pub fn start_with<S: Service>(replicas: u16, settings: &Settings, lines: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let addresses: Vec<_> =
            net::free_addresses(replicas).unwrap().iter().map(SocketAddr::to_string).collect();

        let mut urls = Vec::new();
        let mut configs = Vec::new();
        let mut stop = Vec::new();
        for id in 0..replicas {
            let path = directory.path().join(format!("rm{id}.toml"));
            let text = format!(
                "cluster = 'api'\nservice = '{}'\nreplicas = {addresses:?}\n\
                 [replica]\nid = {id}\ndata_dir = 'rm{id}'\n{lines}",
                S::name()
            );
            fs::write(&path, text).unwrap();
            configs.push(Config::read(&path).unwrap());
        }
        creation::create(ServiceVTable::for_service::<S>(), &configs).unwrap();

        let mut replicas = Vec::new();
        for config in &configs {
            let server = Server::<S>::start(config.clone(), ServerOptions::default()).unwrap();
            stop.push(server.stop_flag());
            replicas.push((server.erased.in_process(), server.erased.subscriptions()));
            thread::spawn(|| server.run());
            urls.push(serve::<S>(config, settings, replicas.last().cloned()));
        }

        Self { urls, configs, replicas, stop, _directory: directory }
    }

    /// Asks a replica to stop.
    pub fn stop(&self, at: usize) {
        self.stop[at].store(true, Ordering::Relaxed);
    }

    /// Starts a stopped replica again, without an API.
    pub fn restart<S: Service>(&mut self, at: usize) {
        let server = self.reopen::<S>(at);
        thread::spawn(|| server.run());
    }

    /// Starts a stopped replica again, with an API at a new URL.
    pub fn restart_with_api<S: Service>(&mut self, at: usize, settings: &Settings) {
        let server = self.reopen::<S>(at);
        let replica = Some((server.erased.in_process(), server.erased.subscriptions()));
        thread::spawn(|| server.run());
        self.urls[at] = serve::<S>(&self.configs[at], settings, replica);
    }

    /// Waits until a replica has stopped, and returns a new server for it, which does not run yet.
    pub fn reopen<S: Service>(&mut self, at: usize) -> Server<S> {
        let mut server = None;
        wait_until("the replica has stopped", || {
            server = Server::<S>::start(self.configs[at].clone(), ServerOptions::default()).ok();
            server.is_some()
        });
        let server = server.unwrap();
        self.stop[at] = server.stop_flag();
        server
    }

    /// Starts a gateway, and returns its number for [`Cluster::ask`].
    pub fn add_gateway<S: Service>(&mut self, settings: &Settings) -> usize {
        self.urls.push(serve::<S>(&self.configs[0], settings, None));
        self.urls.len() - 1
    }

    /// Sends a request such as `POST update` to the API of a replica, with these headers. The response must
    /// be JSON.
    pub fn ask(&self, at: usize, what: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        let what = what.replacen(' ', &format!(" {}/", self.urls[at]), 1);
        let reply = send(&what, headers, body.as_bytes());
        assert!(!reply.body.is_null(), "{what}: {reply:?}");
        reply
    }
}

/// Sends a request such as `GET http://…`.
pub fn send(what: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
    let (method, url) = what.split_once(' ').unwrap();
    let mut request = ureq::http::Request::builder().method(method).uri(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .allow_non_standard_methods(true)
        .timeout_global(Some(Duration::from_secs(60)))
        .build()
        .new_agent();
    let mut response = agent.run(request.body(body).unwrap()).unwrap();

    let all = |name| {
        let found = response.headers().get_all(name).iter();
        found.map(|value| value.to_str().unwrap().to_string()).collect::<Vec<_>>()
    };
    let session = all("Chinwag-Session").concat();
    let cookies = all("Set-Cookie");
    let bytes = response.body_mut().read_to_vec().unwrap();
    let body = serde_json::from_slice(&bytes).unwrap_or_default();
    let headers = response.headers().clone();
    Reply { status: response.status().as_u16(), session, cookies, headers, body, bytes }
}

/// Waits for a condition, and fails after a minute.
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < end, "waited in vain until {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for stop in &self.stop {
            stop.store(true, Ordering::Relaxed);
        }
    }
}

/// Sends a request such as `POST update`, and returns the connection without reading from it.
pub fn begin(url: &str, what: &str, authorization: &str, body: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(url.split('/').nth(2).unwrap()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let request = format!(
        "{} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: {authorization}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        what.replace(' ', " /v1/"),
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    BufReader::new(stream)
}

/// Returns the next line with this text, or an empty text if none comes among the next lines.
pub fn read_until(response: &mut BufReader<TcpStream>, text: &str) -> String {
    let mut lines = response.lines().take(30).map(Result::unwrap);
    lines.find(|line| line.contains(text)).unwrap_or_default()
}
