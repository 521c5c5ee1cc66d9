//! Tests real processes that are flooded, partitioned by the kernel, or short of resources. `end_to_end/`
//! covers crashes, pauses and lossy networks.
#![cfg(target_os = "linux")]

mod namespaces;
mod system;

use crate::common::processes::{Cluster, TIMEOUT, wait_until};
use chinwag_node::{
    client::Route,
    protocol::{ErasedQuery, Message, ServiceVTable},
    transport::Transport,
    wire::{Packet, Status},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial},
};
use chinwag_runtime::quic::{ClientOptions, ClientTransport};
use chinwag_service::demos::Counter;
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn garbage_flood_stops_neither_timers_nor_clients() {
    let cluster = Cluster::start_with_keys::<Counter>(2);
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let target: SocketAddr = cluster.config.replicas[0].parse().unwrap();

    let send = |number: u64| {
        let mut garbage = vec![0x43; number as usize % 600];
        for (to, byte) in garbage.iter_mut().zip(number.to_le_bytes()) {
            *to = byte;
        }
        let _ = socket.send_to(&garbage, target);
    };

    flooded(send, || assert_rm0_continues(&cluster, |status| status.dropped));
}

/// The replica gets more queries than it can process. It drops the excess, and clients retry their requests.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn query_flood_stops_neither_timers_nor_clients() {
    let cluster = Cluster::start::<Counter>(2, 0);
    let mut transport = ClientTransport::open_unshared(ClientOptions::default()).unwrap();
    let target: SocketAddr = cluster.config.replicas[0].parse().unwrap();
    let codec = cluster.config.codec(ServiceVTable::for_service::<Counter>());
    let prev = cluster.config.membership().zero();

    let send = move |number| {
        let id = RequestId { client: ClientId(77), serial: Serial { incarnation: 0, number } };
        let query =
            Message::Query { id, prev: prev.clone(), query: ErasedQuery::new::<Counter>(()) };
        let bytes = codec.encode(Sender::FrontEnd(id.client), &Packet::Message(query)).unwrap();
        transport.send(target.into(), bytes).and_then(|()| transport.flush()).unwrap();
        while transport.receive(Duration::ZERO).unwrap().is_some() {}
    };

    flooded(send, || assert_rm0_continues(&cluster, |status| status.queries));
}

/// Calls `send` as fast as possible while the scenario runs, with the number of each call.
fn flooded(mut send: impl FnMut(u64) + Send, scenario: impl FnOnce()) {
    let floods = AtomicBool::new(true);
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0.. {
                if !floods.load(Ordering::Relaxed) {
                    break;
                }
                send(number);
            }
        });
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(scenario));
        floods.store(false, Ordering::Relaxed);
        ended.unwrap_or_else(|cause| std::panic::resume_unwind(cause));
    });
}

/// Waits until `received` shows a flood at rm0. Then checks that rm0 serves clients, sends and receives
/// gossip, and needs little memory.
fn assert_rm0_continues(cluster: &Cluster, received: fn(&Status) -> u64) {
    let observer = cluster.client::<Counter>(TIMEOUT);
    let status = |id| observer.status(ReplicaId(id), Duration::from_secs(5));
    wait_until("the flood arrives", || status(0).is_some_and(|status| received(&status) > 10_000));

    let writer = cluster.client::<Counter>(TIMEOUT);
    for (from, to) in [(1, 0), (0, 1)] {
        writer.set_route(Route::Only(ReplicaId(from)));
        let update = writer.update(1).unwrap();
        wait_until("gossip brings the update to the peer", || {
            status(to).is_some_and(|status| status.replica_ts.covers(&update.ts))
        });
    }

    assert_eq!(writer.query(()).unwrap(), 2);
    let peak = memory_kib(cluster, "VmHWM:");
    assert!(peak < 64 << 10, "{peak} KiB");
}

/// Returns a figure of the operating system for the memory of rm0.
fn memory_kib(cluster: &Cluster, label: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.process(0).id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(label)).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}
