//! Measures the cost of gossip, and how soon all replicas have an update.
//!
//! Each measurement starts a cluster of its own inside this process (`cluster.rs`).

use super::{
    cluster::{Cluster, GossipSettings},
    sessions::Sessions,
};
use chinwag_node::{client::Route, protocol::Request, transport::Transport};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::{
    client,
    quic::{ClientOptions, ClientTransport},
};
use chinwag_service::{
    dynamic::erased::{ErasedOp, ErasedQuery},
    store::{Store, StoreOp, StoreQuery},
};
use hdrhistogram::Histogram;
use serde::Serialize;
use std::{
    error::Error,
    path::Path,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

/// The number of clients that write concurrently.
const CLIENTS: usize = 16;

/// The number of gossip rounds over which the traffic of an idle cluster is measured.
const IDLE_ROUNDS: u32 = 10;

/// How long to wait for a reply on loopback before the requests are retried.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The measurements for one cluster size and one batch size.
#[derive(Debug, Serialize)]
pub struct GossipReport {
    /// The number of replicas, R.
    pub replicas: u16,
    /// The number of updates that triggers a gossip message, G. With 0, only the timer triggers gossip.
    pub batch: u32,
    /// The gossip interval, in milliseconds.
    pub gossip_interval_ms: u64,
    /// The median time in microseconds from sending an update until it has been read at every other replica.
    /// The replicas are queried one after the other.
    pub visible_p50_us: u64,
    /// The 99th percentile of the same time.
    pub visible_p99_us: u64,
    /// The number of updates that one replica accepted before it was connected to its peers.
    pub backlog: u64,
    /// Milliseconds from connecting the replicas until clients saw the whole backlog at every replica.
    pub converged_ms: f64,
    /// The number of updates sent to measure the traffic.
    pub updates: u64,
    /// Messages per update: the request, the reply, and a share of all gossip until the cluster was idle.
    pub messages_per_update: f64,
    /// 2 + (R - 1) / G: the messages per update according to Ladin et al., "Providing High Availability Using
    /// Lazy Replication". `None` if only the timer triggers gossip.
    pub formula: Option<f64>,
    /// Bytes between replicas, per update and receiving replica.
    pub bytes_per_update_and_receiver: f64,
    /// Messages between replicas per gossip round while the cluster is idle.
    pub idle_messages_per_round: f64,
}

/// Runs all measurements, with temporary files in the directory.
pub fn measure(
    gossip: GossipSettings,
    updates: u64,
    directory: &Path,
) -> Result<GossipReport, Box<dyn Error>> {
    let scratch = directory.join(format!("chinwag-bench-{}", std::process::id()));
    let result = measure_in(gossip, updates, &scratch);
    let _ = std::fs::remove_dir_all(&scratch);
    result
}

fn measure_in(
    gossip: GossipSettings,
    updates: u64,
    scratch: &Path,
) -> Result<GossipReport, Box<dyn Error>> {
    let visible = visibility_latency(gossip, updates, &scratch.join("visible"))?;
    let converged = convergence_time(gossip, updates, &scratch.join("converge"))?;
    let (messages, bytes, idle) = traffic(gossip, updates, &scratch.join("load"))?;

    let others = f64::from(gossip.replicas - 1);
    Ok(GossipReport {
        replicas: gossip.replicas,
        batch: gossip.batch,
        gossip_interval_ms: gossip.interval.as_millis() as u64,
        visible_p50_us: visible.value_at_quantile(0.5),
        visible_p99_us: visible.value_at_quantile(0.99),
        backlog: updates,
        converged_ms: converged.as_secs_f64() * 1e3,
        updates,
        messages_per_update: messages as f64 / updates as f64,
        formula: (gossip.batch > 0).then(|| formula(gossip.replicas, gossip.batch.into())),
        bytes_per_update_and_receiver: bytes as f64 / (updates as f64 * others.max(1.0)),
        idle_messages_per_round: idle,
    })
}

/// Returns 2 + (R - 1)/G: the request, the reply, and a share of one gossip message to each peer.
pub fn formula(replicas: u16, batch: f64) -> f64 {
    2.0 + f64::from(replicas - 1) / batch
}

fn put(client: usize) -> ErasedOp {
    // 32 bytes when it is encoded.
    ErasedOp::new::<Store>(StoreOp::Put {
        key: format!("key-{client:05}"),
        value: "abcdefghijklmnopqrst".into(),
    })
}

fn get() -> ErasedQuery {
    ErasedQuery::new::<Store>(StoreQuery::Get("key-00000".into()))
}

/// Measures how many microseconds pass until an update at the first replica has been read at all others.
fn visibility_latency(
    gossip: GossipSettings,
    updates: u64,
    directory: &Path,
) -> Result<Histogram<u64>, Box<dyn Error>> {
    let cluster = Cluster::start(gossip, directory)?;
    cluster.connect();
    let mut client = cluster.client()?;

    let mut latencies_us = Histogram::new(3)?;
    let trials = (updates / 50).clamp(10, 200);
    for trial in 0..trials {
        let start = Instant::now();
        client.set_route(Route::Only(ReplicaId(0)));
        client.update(put(0))?;
        for replica in cluster.codec.membership.members().skip(1) {
            client.set_route(Route::Only(replica));
            client.query(get())?;
        }
        // The first trials are a warm-up, in which the peers find each other.
        if trial >= trials / 10 {
            latencies_us.record(start.elapsed().as_micros() as u64)?;
        }
    }

    cluster.stop()?;
    Ok(latencies_us)
}

/// Measures how long newly connected replicas take to catch up on a backlog of `updates` updates.
fn convergence_time(
    gossip: GossipSettings,
    updates: u64,
    directory: &Path,
) -> Result<Duration, Box<dyn Error>> {
    let cluster = Cluster::start(gossip, directory)?;
    send_updates(&cluster, updates)?;
    let mut client = cluster.client()?;
    client.set_route(Route::Only(ReplicaId(0)));
    client.update(put(0))?;

    let start = Instant::now();
    cluster.connect();
    // Each query waits for the update above, and so for all earlier ones of its replica.
    for replica in cluster.codec.membership.members().skip(1) {
        client.set_route(Route::Only(replica));
        client.query(get())?;
    }
    let elapsed = start.elapsed();

    cluster.stop()?;
    Ok(elapsed)
}

/// Measures the traffic that `updates` updates cause. Returns the number of all messages, the bytes sent
/// between replicas, and the messages per gossip round once the cluster is idle.
fn traffic(
    gossip: GossipSettings,
    updates: u64,
    directory: &Path,
) -> Result<(u64, u64, f64), Box<dyn Error>> {
    let cluster = Cluster::start(gossip, directory)?;
    cluster.connect();
    send_updates(&cluster, updates)?;
    cluster.settle()?;

    let counts = &cluster.counts;
    let messages = counts.messages.load(Ordering::Relaxed);
    let bytes = counts.bytes.load(Ordering::Relaxed);

    thread::sleep(gossip.interval * IDLE_ROUNDS);
    let idle = counts.messages.load(Ordering::Relaxed) - messages;

    cluster.stop()?;
    // Each update also costs a request and a reply, which `counts` leaves out.
    Ok((2 * updates + messages, bytes, idle as f64 / f64::from(IDLE_ROUNDS)))
}

/// Sends this number of updates to the first replica.
fn send_updates(cluster: &Cluster, updates: u64) -> Result<(), Box<dyn Error>> {
    let mut transport = ClientTransport::open(ClientOptions::default())?;
    let work = (0..CLIENTS).map(|client| Request::Update(put(client))).collect();
    let to = vec![cluster.addresses[0]];
    let first = client::random_client_id()?.0;
    let mut sessions: Sessions = Sessions::new(cluster.codec, to, work, first);

    let mut in_flight: Vec<_> = (0..CLIENTS).map(|client| sessions.request(client)).collect();
    let mut sent = CLIENTS as u64;
    for (to, bytes) in &in_flight {
        transport.send((*to).into(), bytes.clone())?;
    }

    let mut answered = 0;
    while answered < updates {
        let Some((_, reply)) = transport.receive(RETRY_AFTER)? else {
            for (to, bytes) in &in_flight {
                transport.send((*to).into(), bytes.clone())?;
            }
            continue;
        };

        let Some(client) = sessions.on_reply(&reply) else { continue };
        answered += 1;
        if sent < updates {
            sent += 1;
            in_flight[client] = sessions.request(client);
            let (to, bytes) = &in_flight[client];
            transport.send((*to).into(), bytes.clone())?;
        }
    }
    Ok(())
}
