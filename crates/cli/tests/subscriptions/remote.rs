//! Tests subscribers that reach their replicas over the network.

use super::Site;
use crate::common::processes::{Cluster, Process, TIMEOUT, wait_until};
use chinwag_node::{
    client::{ClientError, Route},
    wire::{Notification, NotificationKind, Since},
};
use chinwag_proto::{causal::ReplicaId, service::Service};
use chinwag_runtime::client::blocking::Client;
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreOp, StoreQuery},
};
use serde_json::json;
use std::{
    assert_matches,
    collections::BTreeSet,
    fs,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    thread,
    time::Duration,
};

fn next<S: Service>(client: &Client<S>) -> Notification<S> {
    let mut all = std::iter::from_fn(|| client.next_notification(TIMEOUT).unwrap());
    all.find(|next| !super::is_about_contact(next)).expect("a notification")
}

fn subscribed<S: Service>(client: Client<S>, query: &S::Query) -> Client<S> {
    client.subscribe(query, Since::Now).unwrap();
    assert_eq!(next(&client).kind, NotificationKind::Started);
    client
}

/// One session adds 1, 2, 3 and so on, and finally 0, so causal consistency allows only this order of events.
#[test]
fn killed_replicas_lose_and_duplicate_no_event() {
    const KILLS: u16 = 6;
    const SUBSCRIBERS: usize = 3;
    let mut cluster = Cluster::start_with_keys::<Counter>(3);
    let writer = cluster.client::<Counter>(TIMEOUT);
    let subscribers = [(); SUBSCRIBERS].map(|()| {
        let client = subscribed(cluster.client::<Counter>(TIMEOUT), &());
        thread::spawn(move || {
            let mut seen = Vec::new();
            while seen.last() != Some(&0) {
                let news = next(&client);
                seen.extend(news.updates.iter().map(|update| *update.op));
                assert_eq!(news.answer, Some(seen.iter().sum::<i64>().into()), "{news:?}");
            }
            seen
        })
    });

    let written = AtomicI64::new(0);
    thread::scope(|scope| {
        let killer = scope.spawn(|| {
            for id in (0..KILLS).map(|kill| kill % 3) {
                let goal = written.load(Relaxed) + 20;
                wait_until("further updates", || written.load(Relaxed) >= goal);
                cluster.kill(id);
                // The writer may be blocked now, if only the dead replica has its last update.
                thread::sleep(Duration::from_millis(300));
                cluster.run(id);
                cluster.wait_for::<Counter>(id);
            }
        });
        while !killer.is_finished() {
            writer.update(written.fetch_add(1, Relaxed) + 1).unwrap();
            // A faster writer could fill a journal and trigger a checkpoint. After a crash, the subscriber's
            // cursor would then be too old to resume from.
            thread::sleep(Duration::from_millis(5));
        }
    });
    writer.update(0).unwrap();

    let expected: Vec<_> = (1..=written.into_inner()).chain([0]).collect();
    let seen = subscribers.map(|subscriber| subscriber.join().unwrap());
    let events: usize = seen.iter().map(Vec::len).sum();
    let distinct: usize = seen.iter().map(|seen| BTreeSet::from_iter(seen).len()).sum();
    let lost = SUBSCRIBERS * expected.len() - distinct;
    let repeated = events - distinct;
    println!("{KILLS} kills, {} updates, {SUBSCRIBERS} subscribers", expected.len());
    println!("{events} events, {lost} lost, {repeated} repeated");
    for seen in seen.iter() {
        assert_eq!(*seen, expected);
    }
}

#[test]
fn subscriber_leaves_a_dead_replica() {
    let mut cluster = Cluster::start::<Counter>(2, 0);
    let [client, writer] = [(); 2].map(|()| cluster.client::<Counter>(TIMEOUT));
    // A new replica accepts updates only after it has heard from its peer.
    writer.set_route(Route::Only(ReplicaId(1)));
    writer.update(0).unwrap();
    client.set_route(Route::Only(ReplicaId(0)));
    client.merge_token(&writer.token()).unwrap();
    let client = subscribed(client, &());

    cluster.kill(0);
    writer.update(5).unwrap();

    client.set_route(Route::Fastest);
    assert_eq!(next(&client).answer, Some(5));
    cluster.kill(1);
    client.set_timeout(Duration::ZERO);
    let next =
        client.notifications().find(|next| !next.as_ref().is_ok_and(super::is_about_contact));
    assert_matches!(next, Some(Err(ClientError::TimedOut { .. })));
}

/// The sender of the posts is idle during the pause, so by itself it has no reason to move.
#[test]
fn posts_follow_a_subscriber_to_another_replica() {
    let cluster = Cluster::start_with_patient_clients::<Counter>(3);
    let [client, writer] = [0, 1].map(|id| {
        let client = cluster.client::<Counter>(TIMEOUT);
        client.set_route(Route::Only(ReplicaId(id)));
        client
    });
    let client = subscribed(client, &());
    let post = || client.post(1).and_then(|_| client.flush()).unwrap();
    post();
    next(&client);
    client.set_route(Route::Fastest);
    cluster.wait_until_all_agree::<Counter>();

    cluster.while_paused::<Counter>(0, || {
        writer.update(1).unwrap();
        next(&client);
    });

    assert!(!cluster.accepting::<Counter>(post).contains(&0));
}

#[test]
fn long_backlog_becomes_the_current_answer() {
    let (mut site, _) = Site::new::<Store>(1);
    site.stop();
    let config = fs::read_to_string(site.path(0)).unwrap();
    fs::write(site.path(0), format!("value_bytes_max = 20000\n{config}")).unwrap();
    site.run(crate::common::processes::reopen::<Store>(&site.path(0)));
    let query = StoreQuery::Get("key".into());
    let client = subscribed(site.client::<Store>(), &query);
    let put = |text: &str| StoreOp::Put { key: "key".into(), value: text.repeat(20_000) };

    client.update(put("a")).unwrap();
    let long = next(&client);
    for text in ["b", "c", "d", "e"].iter() {
        client.update(put(text)).unwrap();
    }
    let too_long = next(&client);

    assert!(long.updates.iter().map(|update| &*update.op).eq([&put("a")]));
    assert_eq!(too_long.kind, NotificationKind::TooOld);
    assert!(too_long.answer == client.query(query).ok());
}

#[test]
fn watch_command_resumes_after_a_cursor() {
    let cluster = Cluster::start::<Counter>(1, 0);
    let first_line = |options: &[&str]| {
        Process::spawn_json(cluster.command(&["watch", "--json"]).args(options)).1
    };
    let started = first_line(&[]);

    let id = cluster.client::<Counter>(TIMEOUT).update(5).unwrap().id;
    let changed = first_line(&["--since", started["cursor"].as_str().unwrap()]);

    assert_eq!(changed["updates"], json!([{ "id": id, "op": 5 }]));
}

#[test]
fn commands_treat_no_other_service_as_the_store() {
    let cluster = Cluster::start::<Counter>(1, 0);

    let (_, total) = Process::spawn_json(&mut cluster.command(&["watch"]));
    let refused = cluster.call(&["update", "--ttl", "1h", "add", "5"]);

    assert_eq!(total, json!(0));
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(error.contains("--ttl is for the service"), "{error}");
}
