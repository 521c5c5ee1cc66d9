//! `chinwag cluster --watch`: a page on loopback that shows the live state of the local replicas.
//!
//! The server queries the replicas over HTTP on demand, and keeps only the latest result. It also takes the
//! changes of links, from the page and from `chinwag cluster cut`.

pub mod value;

use crate::{
    CliError,
    admin::status,
    cluster::{
        START_TIMEOUT,
        links::{Change, Link, Links},
        replica_config,
    },
};
use chinwag_node::{
    client::{KnownReplica, Scope},
    config::{Config, ReplicaConfig},
    transport::Clock,
};
use chinwag_proto::{causal::ReplicaId, service::Order};
use chinwag_runtime::{
    client::QuicConnection,
    disk::replace_file,
    http::pages::{self as http, Request},
    net::SystemClock,
    telemetry::{
        live::PUBLISH_INTERVAL,
        pages::{JSON, Response},
    },
};
use chinwag_service::dynamic::view::{CARDS, STYLE};
use serde_json::{Value, json};
use std::{
    fs,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

/// How long a replica may take to answer before it is shown as silent.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// Maximum number of bytes to read from an answer. A valid answer is shorter, because its lists are bounded.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The pause between two attempts to reach a cluster that is still starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The file in the cluster's directory with the address of the page.
const ADDRESS_FILE: &str = "watch";

/// The last snapshot and its time. All open pages share it, so that more pages cost the replicas nothing.
struct SnapshotCache {
    /// The path of the cluster's config file.
    main: PathBuf,
    links: Links,
    clock: SystemClock,
    last: Mutex<Option<(Duration, String)>>,
    /// The client that keeps track of the current members.
    client: Mutex<QuicConnection>,
}

/// Serves the page on a loopback port, and returns its address. `main` is the config file of the cluster, in
/// the same directory as those of the replicas.
pub fn serve(main: &Path, links: Links) -> io::Result<SocketAddr> {
    let clock = SystemClock::default();
    let config = Config::read(main).map_err(io::Error::other)?;
    let client = Mutex::new(status::client(&config, ANSWER_TIMEOUT).map_err(io::Error::other)?);
    let cache = SnapshotCache { main: main.into(), links, clock, last: Mutex::default(), client };
    let respond = move |request: &Request| respond(request, &config.cluster, &cache);

    // Prefer the port of the last run, so that a page that is still open recovers.
    let file = main.with_file_name(ADDRESS_FILE);
    let last_port = read_address(&file).map_or(0, |at| at.port());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, last_port))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;

    let at = listener.local_addr()?;
    http::serve(listener, respond)?;
    replace_file(&file, at.to_string().as_bytes())?;
    Ok(at)
}

/// Sends a change of links to the cluster in this directory, and returns all links. Waits for a cluster that
/// is just starting.
pub fn send_change(dir: &Path, change: &Change) -> Result<Vec<Link>, CliError> {
    let body = json!(change).to_string();
    let send = || {
        let at = read_address(&dir.join(ADDRESS_FILE))?;
        let cluster = Config::read(dir.join("cluster.toml")).ok()?.cluster;
        request(at, &format!("POST /links/{cluster}"), &body).ok()
    };

    let clock = SystemClock::default();
    let mut refusal = None;
    while clock.now() < START_TIMEOUT {
        match send() {
            Some((200, links)) => {
                return serde_json::from_str(&links).map_err(|error| {
                    CliError::failed(format!("the answer of the cluster is unreadable: {error}"))
                });
            }
            Some((400, problem)) => return Err(CliError::usage(problem.trim_end())),
            // The old address can lead to the cluster of another account, until ours has started.
            Some((403, problem)) => refusal = Some(problem),
            _ => {}
        }
        thread::sleep(RETRY_INTERVAL);
    }

    if let Some(problem) = refusal {
        return Err(CliError::failed(format!("the live view refuses: {}", problem.trim_end())));
    }
    let dir = dir.display();
    Err(CliError::failed(format!(
        "no cluster with --watch runs in {dir}. Start `chinwag cluster --watch --dir {dir}`, or name \
         another --dir"
    )))
}

fn read_address(file: &Path) -> Option<SocketAddr> {
    fs::read_to_string(file).ok()?.parse().ok()
}

fn respond(request: &Request, cluster: &str, cache: &SnapshotCache) -> Response {
    if let Some(refusal) = request.refuse_stranger() {
        return refusal;
    }
    // The path names the cluster, because the address file of a stopped cluster can lead to another one.
    if request.method() == "POST" && request.path().strip_prefix("/links/") == Some(cluster) {
        return change_links(request, &cache.links);
    }

    match request.page() {
        Err(refusal) => refusal,
        Ok("/") => Response::ok("text/html; charset=utf-8", include_str!("page.html")),
        Ok("/page.css") => Response::ok("text/css", STYLE),
        Ok("/live.css") => Response::ok("text/css", include_str!("live.css")),
        Ok("/cards.js") => Response::ok("text/javascript", CARDS),
        Ok("/live.js") => Response::ok("text/javascript", include_str!("live.js")),
        Ok("/links.js") => Response::ok("text/javascript", include_str!("links.js")),
        Ok("/state") => Response::ok(JSON, cache.get()),
        Ok(_) => Response::not_found(),
    }
}

fn change_links(request: &Request, links: &Links) -> Response {
    // Prevent cross-site requests: any page can make a browser send a POST, but it cannot forge the origin.
    let origin = request.header("origin").and_then(|origin| origin.strip_prefix("http://"));
    if origin != request.header("host") {
        return Response::text(403, "only the live view and `chinwag cluster` can change links");
    }

    let change = serde_json::from_slice(request.body()).map_err(|error| error.to_string());
    match change.and_then(|change| links.change(&change)) {
        Ok(()) => Response::ok(JSON, json!(links.all()).to_string()),
        Err(problem) => Response::text(400, &problem),
    }
}

impl SnapshotCache {
    /// Returns the snapshot as JSON, and takes a new one if it is older than [`PUBLISH_INTERVAL`].
    fn get(&self) -> String {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.clock.now();
        if let Some((at, text)) = &*last
            && now.saturating_sub(*at) < PUBLISH_INTERVAL
        {
            return text.clone();
        }

        let mut client = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        // This request tells the client whether the membership has changed. A later call gets the new one.
        let _ = client.catch_up_with(Some(Order::Causal), Scope::Nearest);
        let mut snapshot = cluster_snapshot(&self.main, &client.known_replicas());
        snapshot["links"] = json!(self.links.all());

        let text = snapshot.to_string();
        // Count the age from now, or each open page would wait in turn for a silent replica.
        *last = Some((self.clock.now(), text.clone()));
        text
    }
}

/// Returns a snapshot of the cluster.
fn cluster_snapshot(main: &Path, known: &[KnownReplica]) -> Value {
    let config = match Config::read(main) {
        Ok(config) => config,
        Err(error) => return json!({ "problem": error.to_string() }),
    };

    let addresses = config.addresses();
    let replicas: Vec<Value> = thread::scope(|scope| {
        let ask = |KnownReplica { name, address, .. }: &KnownReplica| {
            let place =
                (0..).zip(&addresses).find(|(_, own)| *own == address && name.generation == 0);
            let path = place.map(|(id, _)| replica_config(main, ReplicaId(id)));
            let is_read_replica = config.read_replicas.contains(address);
            // Leave out the generation, because the peers' tables identify a replica by its number alone.
            let name = format!("{:?}", name.id);
            let address = address.clone();
            scope.spawn(move || match path {
                Some(path) => {
                    let mut snapshot = replica_snapshot(&name, &path);
                    snapshot["is_read_replica"] = json!(is_read_replica);
                    snapshot
                }
                None => json!({ "name": name, "why": format!("runs outside of this command, at {address}") }),
            })
        };
        let asked: Vec<_> = known.iter().map(ask).collect();
        asked.into_iter().map(|thread| thread.join().unwrap_or_default()).collect()
    });

    json!({ "cluster": config.cluster, "service": config.service, "replicas": replicas })
}

/// Returns the snapshot of a replica (`live`), or the reason why there is none (`why`).
fn replica_snapshot(name: &str, path: &Path) -> Value {
    let config = Config::read(path).ok().and_then(|config| config.replica);
    let data = config.as_ref().and_then(ReplicaConfig::api_address);
    let data = data.map(|api| format!("http://{api}/"));
    match fetch_state(path) {
        Ok(live) => json!({ "name": name, "live": live, "data": data }),
        Err(reason) => json!({ "name": name, "why": reason }),
    }
}

fn fetch_state(path: &Path) -> Result<Value, String> {
    let config = Config::read(path).map_err(|error| error.to_string())?;
    let Some(at) = config.replica.as_ref().and_then(ReplicaConfig::http_address) else {
        return Err(format!("{}: the live view needs `http_listen` in [replica]", path.display()));
    };

    let answer = request(at, "GET /state", "");
    let (code, body) = answer.map_err(|_| "does not answer".to_string())?;
    match code {
        200 => serde_json::from_str(&body)
            .map_err(|_| format!("{at}: the response is not from this program")),
        _ => Err(format!("{at}: {code}: {}", body.trim())),
    }
}

/// Sends a request such as `GET /state` to a server on this machine. Returns the status code and the body.
pub fn request(mut at: SocketAddr, line: &str, body: &str) -> io::Result<(u16, String)> {
    if at.ip().is_unspecified() {
        // A server that listens on all addresses also listens on loopback.
        at.set_ip(Ipv4Addr::LOCALHOST.into());
    }

    let mut stream = TcpStream::connect_timeout(&at, ANSWER_TIMEOUT)?;
    let clock = SystemClock::default();
    let deadline = clock.now() + ANSWER_TIMEOUT;
    let headers = format!("Host: {at}\r\nOrigin: http://{at}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())?;

    let mut answer = Vec::new();
    let mut buffer = [0; 4_096];
    while answer.len() < ANSWER_BYTES_MAX {
        // This fails if no time is left.
        stream.set_read_timeout(Some(deadline.saturating_sub(clock.now())))?;
        match stream.read(&mut buffer)? {
            0 => break,
            length => answer.extend_from_slice(&buffer[..length]),
        }
    }

    let answer = String::from_utf8_lossy(&answer);
    let code = answer.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
    let parts = code.zip(answer.split_once("\r\n\r\n"));
    let (code, (_, body)) = parts.ok_or(io::ErrorKind::InvalidData)?;
    Ok((code, body.to_string()))
}
