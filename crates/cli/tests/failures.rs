//! Real processes that are killed, paused, disconnected and short of resources while clients write and read.
//!
//! After each scenario, no acknowledged update is lost, all replicas give equal answers, and their logs are
//! empty. The history of the clients passes the history checker.
#![cfg(target_os = "linux")]

pub mod cluster;
mod load;
mod namespaces;
pub mod proxy;
pub mod seeds;
mod system;

use crate::common::processes::{chinwag, toml_of, wait_until};
use chinwag_node::{
    protocol::{ErasedQuery, Message, ServiceTable},
    session::{ClientError, Route},
    transport::Transport,
    wire::Packet,
};
use chinwag_proto::{ClientId, Refusal, ReplicaId, RequestId, Sender, Serial};
use chinwag_runtime::net::{ClientOptions, ClientTransport};
use chinwag_services::{OrSet, OrSetOp};
use cluster::{CLIENTS, Cluster, REPLICAS, in_own_namespaces, may, move_to_small_disk};
use load::{Event, Progress, Sessions, under_load, verdict};
use proxy::{End, LinkFaults};
use rand::RngExt;
use rustix::process::Signal;
use seeds::{rng_of, seed};
use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

const MS: Duration = Duration::from_millis(1);

const ALL: [usize; CLIENTS] = [0, 1, 2];

/// Runs a scenario, and checks all guarantees.
fn survives(has_keys: bool, scenario: impl FnOnce(&mut Cluster, &Progress)) -> (Sessions, Cluster) {
    let seed = seed();
    let mut cluster = Cluster::start(seed, has_keys);
    let sessions = under_load(seed, &mut cluster, scenario);
    let answers = cluster.wait_until_quiet();
    verdict(&sessions, &answers).unwrap_or_else(|reason| panic!("{reason}"));
    let events: usize = sessions.iter().map(Vec::len).sum();
    eprintln!("{events} events of clients, {} elements", answers[0].len());
    (sessions, cluster)
}

/// Selects the first replica and the first client for one side of a partition.
fn is_minority(end: End) -> bool {
    matches!(end, End::Replica(0) | End::Client(0))
}

#[test]
fn acknowledged_updates_survive_kill_9() {
    let mut rng = rng_of([seed(), 9]);
    let (_, cluster) = survives(false, |cluster, progress| {
        for _ in 0..8 {
            thread::sleep(rng.random_range(10..=200) * MS);
            let first = rng.random_range(0..=2);
            // Kills one replica, two, or all.
            let victims = (0..rng.random_range(1..=3)).map(|i| (first + i) % REPLICAS);
            let victims: Vec<_> = victims.collect();
            for id in victims.iter() {
                cluster.kill(*id);
            }
            thread::sleep(rng.random_range(0..=100) * MS);
            for id in victims {
                cluster.run(id);
                // Sometimes the replica is killed again while it recovers.
                while rng.random_bool(0.4) {
                    thread::sleep(rng.random_range(0..=20) * MS);
                    cluster.kill(id);
                    cluster.run(id);
                }
            }
            progress.wait(&ALL, 5);
        }
    });
    cluster.stop();
}

/// Cuts the links between the two sides that `cut` selects.
fn part(cluster: &Cluster, cut: impl Fn(End, End) -> bool) {
    cluster.network.set(|from, to| LinkFaults {
        cut: is_minority(from) != is_minority(to) && cut(from, to),
        ..LinkFaults::default()
    });
}

/// Lets clients contact only the replicas on their own side, until these have all updates that the clients
/// have seen. Afterwards, the replicas can answer the clients during a partition.
fn settle_clients(cluster: &Cluster, progress: &Progress) {
    part(cluster, |from, to| is_client(from) || is_client(to));
    for client in ALL.iter() {
        progress.wait_to_read(*client, 2);
    }
}

fn is_client(end: End) -> bool {
    matches!(end, End::Client(_))
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn partitioned_replicas_serve_and_later_converge() {
    let (_, cluster) = survives(false, |cluster, progress| {
        settle_clients(cluster, progress);
        part(cluster, |_, _| true);
        progress.wait(&ALL, 30);
        for client in ALL.iter() {
            progress.wait_to_read(*client, 2);
        }
        let replica_ts = |id| cluster.status(id).unwrap().replica_ts;
        let minority = replica_ts(0);
        let majority = replica_ts(1);
        assert!(!minority.covers(&majority) && !majority.covers(&minority), "nothing was cut");
    });
    cluster.stop();
}

/// First, rm0 receives the messages of the others, but they do not receive its messages. Then the other way
/// round.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn one_way_link_preserves_consistency() {
    let (_, cluster) = survives(false, |cluster, progress| {
        settle_clients(cluster, progress);
        for heard in [true, false] {
            part(cluster, |from, to| {
                is_client(from) || is_client(to) || is_minority(from) == heard
            });
            let (deaf, other) = if heard { (1, 0) } else { (0, 1) };
            // The other clients choose their replicas, so none of them may write at rm1.
            let [passing, blocked] = [deaf, other].map(|id| {
                let mut client = cluster.client();
                client.connection().build_on_latest(false);
                client.set_route(Route::Only(ReplicaId(id)));
                client.update(OrSetOp::Remove("no such element".into())).unwrap().ts
            });
            let replica_ts = |id| cluster.status(id).unwrap().replica_ts;
            progress.wait(&ALL, 15);
            wait_until("an update passes the open direction", || {
                replica_ts(other).covers(&passing)
            });
            assert!(!replica_ts(deaf).covers(&blocked), "an update passed the cut direction");
            part(cluster, |from, to| is_client(from) || is_client(to));
            wait_until("the blocked update arrives", || replica_ts(deaf).covers(&blocked));
        }
    });
    cluster.stop();
}

/// A paused replica continues with all datagrams that waited in its socket.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn paused_replica_resumes_without_a_message_storm() {
    let (_, cluster) = survives(false, |cluster, progress| {
        for id in 0..REPLICAS {
            cluster.signal(id, Signal::STOP);
            // This is longer than a client waits for a replica, and fifty times the gossip interval.
            thread::sleep(1_000 * MS);
            progress.wait(&ALL, 10);
            cluster.signal(id, Signal::CONT);
            progress.wait(&ALL, 5);
        }
    });
    // When all records are acknowledged, a pause of a hundred gossip intervals causes hardly any messages.
    let sent = || cluster.network.counts(|from, _| from == End::Replica(0)).passed;
    cluster.signal(0, Signal::STOP);
    thread::sleep(2_000 * MS);
    let before = sent();
    cluster.signal(0, Signal::CONT);
    cluster.wait_until_quiet();
    thread::sleep(200 * MS);
    let after = sent() - before;
    assert!(after <= 20, "{after} datagrams after a pause in which nothing happened");
    cluster.stop();
}

#[test]
fn unreliable_network_loses_and_repeats_no_update() {
    let (_, cluster) = survives(true, |cluster, progress| {
        let storm =
            LinkFaults { lost: 300, twice: 300, late: 100, delay_ms: 40, ..LinkFaults::default() };
        cluster.network.set(|_, _| storm);
        progress.wait(&ALL, 15);
        let counts = cluster.network.counts(|_, _| true);
        eprintln!("{counts:?}");
        let [lost, twice, late] = [counts.lost, counts.twice, counts.late];
        assert!(lost.min(twice).min(late).min(counts.overtaking) > 20, "{counts:?}");
    });
    // Late copies of datagrams arrive when the logs are already empty.
    thread::sleep(Duration::from_millis(proxy::LATE.1));
    cluster.wait_until_quiet();
    cluster.stop();
}

/// Each link fails and recovers at its own times, also during gossip. The first and the second replica never
/// reach each other.
#[test]
fn links_that_flap_around_a_bridge_leave_no_gap() {
    let seed = seed();
    let (_, cluster) = survives(false, |cluster, progress| {
        let apart =
            |from, to| matches!((from, to), (End::Replica(a), End::Replica(b)) if a + b == 1);
        for round in 0..40 {
            cluster.network.set(|from, to| {
                let place = |end| match end {
                    End::Replica(id) => u64::from(id),
                    End::Client(number) => 10 + number as u64,
                };
                let numbers = [seed, round, place(from), place(to)];
                let cut = apart(from, to) || rng_of(numbers).random_bool(0.3);
                LinkFaults { cut, delay_ms: 10, ..LinkFaults::default() }
            });
            thread::sleep(40 * MS);
        }
        cluster
            .network
            .set(|from, to| LinkFaults { cut: apart(from, to), ..LinkFaults::default() });
        let replica_ts = |id| cluster.status(id).unwrap().replica_ts;
        let made = replica_ts(0).get(ReplicaId(0));
        wait_until("news crosses the bridge", || replica_ts(1).get(ReplicaId(0)) >= made);
        progress.wait(&ALL, 1);
    });
    cluster.stop();
}

/// The replicas cannot reach each other, and the client is far from the only one with the element.
#[test]
fn request_for_the_nearest_state_does_not_wait_for_a_distant_update() {
    let cluster = Cluster::start(seed(), true);
    cluster.network.set(|from, to| LinkFaults {
        cut: !is_client(from) && !is_client(to),
        latency_ms: if is_minority(from) == is_minority(to) { 0 } else { 150 },
        ..LinkFaults::default()
    });
    let mut client = cluster.client();
    client.set_route(Route::Only(ReplicaId(1)));
    client.update(OrSetOp::Add("far".into())).unwrap();
    let config = cluster.path("near.toml");
    let mut patient = cluster.as_seen_by(End::Client(0));
    patient.client.retry_after_ms = 5_000;
    fs::write(&config, toml_of(&patient)).unwrap();
    let says = |words: &str| {
        let output =
            chinwag().args(words.split(' ')).arg("--config").arg(&config).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(!says("query --nearest elements").contains("far"));
    says("update --nearest remove far");
    cluster.network.calm();
    assert!(cluster.wait_until_quiet()[0].contains("far"));
}

/// The disk of one replica is a small separate file system. If the test may not mount one, it prints a
/// message.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn full_disk_stops_updates_at_one_replica_only() {
    let seed = seed();
    let mut cluster = Cluster::new(seed, false);
    let disk = cluster.path("rm0");
    let mount = move_to_small_disk(&disk, 3);
    let through = in_own_namespaces("-rm", &mount);
    if !may(&through, "a full disk") {
        return;
    }
    let command = cluster.command(0, &through);
    cluster.spawn(0, command);
    for id in 1..REPLICAS {
        cluster.run(id);
    }
    cluster.wait_until_ready();
    let filler = format!("/proc/{}/root{}/filler", cluster.pid(0), disk.display());
    let sessions = under_load(seed, &mut cluster, |cluster, progress| {
        progress.wait(&ALL, 5);
        // Fills the remaining space.
        assert!(fs::write(&filler, vec![1; 4 << 20]).is_err(), "the disk is not full");
        let mut client = cluster.client();
        client.set_route(Route::Only(ReplicaId(0)));
        // The journal has reserved some space ahead, so several updates fit. They remove an element that does
        // not exist.
        let long = OrSetOp::Remove("x".repeat(900));
        let refused = (0..5_000).find_map(|_| client.update(long.clone()).err());
        let reason = match refused {
            Some(ClientError::Refused(reason)) => Some(reason),
            Some(ClientError::OutcomeUnknown { refused, .. }) => refused,
            _ => None,
        };
        assert_eq!(reason, Some(Refusal::DiskFull));
        let mut client = cluster.client();
        client.set_route(Route::Only(ReplicaId(0)));
        assert!(client.query(()).is_ok(), "queries are answered all the same");
        assert!(cluster.status(0).unwrap().was_full);
        // A checkpoint can free space, which further updates use up.
        wait_until("the status shows the full disk", || {
            let is_full = cluster.status(0).unwrap().full;
            if !is_full {
                let _ = client.update(long.clone());
            }
            is_full
        });
        progress.wait(&ALL, 10);
        fs::remove_file(&filler).unwrap();
        wait_until("there is space", || cluster.status(0).is_some_and(|status| !status.full));
        progress.wait(&ALL, 5);
    });
    let answers = cluster.wait_until_quiet();
    verdict(&sessions, &answers).unwrap_or_else(|reason| panic!("{reason}"));
    cluster.stop();
}

/// The check of the guarantees must be able to fail.
#[test]
fn violated_guarantees_are_detected() {
    let (sessions, cluster) = survives(false, |_, progress| progress.wait(&ALL, 5));
    let answers = cluster.wait_until_quiet();
    let reason = |sessions: &Sessions, answers: &[BTreeSet<String>]| {
        verdict(sessions, answers).expect_err("it was altered")
    };
    let alter = |change: fn(&mut BTreeSet<String>), many: usize| {
        let mut other = answers.clone();
        for answer in other.iter_mut().take(many) {
            change(answer);
        }
        reason(&sessions, &other)
    };
    let lose = |answer: &mut BTreeSet<String>| drop(answer.pop_first());
    assert!(alter(lose, 1).contains("replicas differ"));
    assert!(alter(lose, 3).contains("acknowledged, then lost"));
    let invent = |answer: &mut BTreeSet<String>| answer.extend(["invented".to_string()]);
    assert!(alter(invent, 3).contains("no client asked"));

    // Removes an element from the last read of the first session, so that it shows less than the previous
    // one.
    let mut forgetful = sessions.clone();
    let Some(Event::Read(last)) = forgetful[0].last_mut() else { panic!("it reads at last") };
    last.pop_first();
    let said = reason(&forgetful, &answers);
    assert!(said.contains("is not causal") && said.contains("found no value"), "{said}");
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

/// Checks that this replica answers clients, sends gossip and receives it.
fn goes_on(cluster: &Cluster, progress: &Progress) {
    let replica_ts = |id| cluster.status(id).map(|status| status.replica_ts);
    let held_by_now = |id| {
        let mut made = None;
        wait_until("a replica reports its timestamp", || {
            made = replica_ts(id);
            made.is_some()
        });
        made.expect("it was just waited for")
    };
    progress.wait(&ALL, 5);
    for (from, to) in [(1, 0), (0, 1)] {
        let made = held_by_now(from);
        wait_until("gossip brings the updates to the peer", || {
            replica_ts(to).is_some_and(|replica_ts| replica_ts.covers(&made))
        });
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn garbage_flood_stops_neither_timers_nor_clients() {
    let (_, cluster) = survives(true, |cluster, progress| {
        let dropped = || cluster.status(0).map_or(0, |status| status.dropped);
        let before = dropped();
        let garbage = |number: u64| {
            let mut bytes = vec![0x43; number as usize % 600];
            for (to, byte) in bytes.iter_mut().zip(number.to_le_bytes()) {
                *to = byte;
            }
            bytes
        };
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let to = cluster.address(0);
        flooded(
            |number| drop(socket.send_to(&garbage(number), to)),
            || {
                wait_until("garbage is dropped", || dropped() > before + 10_000);
                goes_on(cluster, progress);
            },
        );
        let peak = cluster.memory(0, "VmHWM:");
        assert!(peak < 64 << 10, "{peak} KiB");
    });
    cluster.stop();
}

/// More queries than the replica can process: the excess is lost, and clients repeat their requests.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn query_flood_stops_neither_timers_nor_clients() {
    survives(false, |cluster, progress| {
        let answered = || cluster.status(0).map_or(0, |status| status.queries);
        let before = answered();
        let client = ClientId(77);
        let config = cluster.as_seen_by(End::Client(0));
        let codec = config.codec(ServiceTable::of::<OrSet>());
        let prev = config.membership().zero();
        let query = |number: u64| {
            let id = RequestId { client, serial: Serial { incarnation: 0, number } };
            let query =
                Message::Query { id, prev: prev.clone(), query: ErasedQuery::new::<OrSet>(()) };
            let packet = Packet::Message(query);
            codec.encode(Sender::FrontEnd(client), &packet).unwrap()
        };
        let mut transport = ClientTransport::open_alone(ClientOptions::default()).unwrap();
        let to = cluster.address(0).into();
        let send = move |number| {
            transport.send(to, query(number)).and_then(|()| transport.flush()).unwrap();
            while transport.receive(Duration::ZERO).unwrap().is_some() {}
        };
        flooded(send, || {
            wait_until("queries are answered", || answered() > before + 10_000);
            goes_on(cluster, progress);
        });
        let peak = cluster.memory(0, "VmHWM:");
        assert!(peak < 64 << 10, "{peak} KiB");
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replica_that_only_its_peers_reach_is_not_removed() {
    let cluster = Cluster::start(seed(), true);
    let is_hidden = |from, to| is_client(from) && to == End::Replica(0);
    cluster
        .network
        .set(|from, to| LinkFaults { cut: is_hidden(from, to), ..LinkFaults::default() });
    let config = cluster.path("outside.toml");
    fs::write(&config, toml_of(&cluster.as_seen_by(End::Client(0)))).unwrap();

    let words = ["remove", "rm0", "--yes", "--config"];
    let output = chinwag().args(words).arg(&config).output().unwrap();

    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && said.contains("is not lost"), "{said}");
}
