//! Replicas and the HTTP API in this process, and requests to it.

use crate::{
    config::Config,
    net,
    protocol::Service,
    server::{Server, ServerOptions},
};
use crate::{
    host::Subscriptions,
    http::{Api, Settings},
};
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
    time::Duration,
};

/// The settings of an API without tokens.
pub fn open_to_all() -> Settings {
    Settings::default()
}

/// Serves an API on a free loopback port until the process ends, and returns its URL.
pub fn serve<S: crate::Service>(
    config: &Config,
    settings: &Settings,
    replica: Option<(net::InProcess, Subscriptions<S>)>,
) -> String {
    let api = Api::new(config.clone(), settings, replica).unwrap();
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
    stop: Vec<Arc<AtomicBool>>,
    _directory: tempfile::TempDir,
}

/// A response.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub session: String,
    pub cookies: Vec<String>,
    pub body: Value,
}

impl Cluster {
    pub fn start<S: Service>(replicas: u16, settings: &Settings) -> Self {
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
                 [replica]\nid = {id}\ndata_dir = 'rm{id}'\ngossip_interval_ms = 20",
                S::name()
            );
            fs::write(&path, text).unwrap();
            let config = Config::read(&path).unwrap();
            let start = ServerOptions { init: true, ..ServerOptions::default() };
            let server = Server::<S>::start(config.clone(), start).unwrap();
            stop.push(server.stop_flag());
            let replica = Some((server.in_process(), server.subscriptions()));
            thread::spawn(|| server.run());
            urls.push(serve(&config, settings, replica));
            configs.push(config);
        }
        Self { urls, configs, stop, _directory: directory }
    }

    /// Asks a replica to stop.
    pub fn stop(&self, at: usize) {
        self.stop[at].store(true, Ordering::Relaxed);
    }

    /// Sends a request such as `POST update` to the API of a replica, with these headers.
    pub fn ask(&self, at: usize, what: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        let (method, path) = what.split_once(' ').unwrap();
        let mut request =
            ureq::http::Request::builder().method(method).uri(format!("{}/{path}", self.urls[at]));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let agent = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .allow_non_standard_methods(true)
            .timeout_global(Some(Duration::from_secs(60)))
            .build()
            .new_agent();
        let mut response = agent.run(request.body(body.to_string()).unwrap()).unwrap();
        let all = |name| {
            let found = response.headers().get_all(name).iter();
            found.map(|value| value.to_str().unwrap().to_string()).collect::<Vec<_>>()
        };
        let session = all("Chinwag-Session").concat();
        let cookies = all("Set-Cookie");
        let body = response.body_mut().read_to_string().unwrap();
        let body = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{what}: {body:?}"));
        Reply { status: response.status().as_u16(), session, cookies, body }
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
