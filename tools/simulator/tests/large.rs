//! Tests large operations, queries and answers on slow or lossy links.

use chinwag_harness::blocking::{SharedCluster, TestClient};
use chinwag_node::{
    client::{ClientError, Route},
    wire::VALUE_BYTES_DEFAULT,
};
use chinwag_proto::{
    causal::ReplicaId,
    service::{AppliedUpdate, Order, Service},
};
use serde::{Deserialize, Serialize};
use std::{assert_matches, collections::BTreeSet, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

/// A set of texts. Those that begin with `!` are ordered updates. A query selects texts by a prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Texts(pub BTreeSet<String>);

impl Service for Texts {
    type Op = String;
    type Query = String;
    type Answer = Vec<String>;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        self.0.insert(update.op.clone());
    }

    fn order(op: &String) -> Order {
        if op.starts_with('!') { Order::Forced } else { Order::Causal }
    }

    fn answer(&self, prefix: &String) -> Vec<String> {
        self.0.iter().filter(|text| text.starts_with(prefix)).cloned().collect()
    }
}

fn client(cluster: &SharedCluster<Texts>, replica: u16) -> TestClient<Texts> {
    cluster.client_of(replica, 30 * SECOND)
}

/// Waits for gossip, and asserts that each replica has exactly these texts and an empty log.
#[track_caller]
fn assert_settled(cluster: &SharedCluster<Texts>, texts: &[String]) {
    cluster.pass(10 * SECOND);
    for replica in 0..3 {
        let host = cluster.host(replica);
        assert!(
            host.state().durable.value().get::<Texts>().0 == texts.iter().cloned().collect(),
            "rm{replica}"
        );
        assert_eq!(host.status().log, 0, "rm{replica}");
    }
}

#[test]
fn largest_value_crosses_each_link_once() {
    let cluster = SharedCluster::connected(1_000, 40);
    let text = "a".repeat(VALUE_BYTES_DEFAULT);

    client(&cluster, 0).update(text.clone()).unwrap();

    assert_settled(&cluster, &[text]);
    let bytes: u64 = cluster.network().sent_bytes.values().sum();
    assert!(bytes < 3 * 1_100_000, "{bytes} bytes on three links");
}

#[test]
fn long_messages_survive_loss_and_duplication() {
    let cluster = SharedCluster::new(3);
    cluster.set_network(|set| {
        set.loss = 150;
        set.duplicate = 50;
        set.late = 20;
        set.outlier = 50;
    });

    let mut client = client(&cluster, 0);
    let sizes =
        [("a", 150_000), ("b", 1), ("!c", 30_000), ("!d", 570), ("e", 1_150), ("!f", 9_000)];
    let texts = sizes.map(|(text, times)| text.repeat(times));

    for (text, next) in texts.iter().zip(1..) {
        client.update(text.clone()).unwrap();
        client.set_route(Route::Only(ReplicaId(next % 3)));
        assert!(client.query(text.clone()).unwrap() == [text.clone()]);
    }

    assert_settled(&cluster, &texts);
}

#[test]
fn long_backlogs_merge_after_a_partition() {
    let cluster = SharedCluster::new(3);
    for peer in [0, 1] {
        cluster.sever(peer, 2);
    }

    let texts = [("a", 600_000), ("b", 1), ("c", 600_000), ("d", 5_000)].map(|(t, n)| t.repeat(n));
    for (text, replica) in texts.iter().zip([0, 0, 0, 2]) {
        client(&cluster, replica).update(text.clone()).unwrap();
    }
    cluster.pass(3 * SECOND);

    cluster.set_client_delays([1, 1, 1]);

    assert_settled(&cluster, &texts);
}

#[test]
fn new_leader_receives_a_long_accepted_proposal() {
    let cluster = SharedCluster::new(3);
    let texts = ["!a".repeat(5_000), "!b".repeat(5_000)];
    client(&cluster, 0).update(texts[0].clone()).unwrap();

    cluster.cut_off(0);
    for replica in [1, 2] {
        cluster.restart(replica);
    }
    client(&cluster, 1).update(texts[1].clone()).unwrap();

    cluster.set_client_delays([1, 1, 1]);
    assert_settled(&cluster, &texts);
}

#[test]
fn slow_transfer_does_not_replace_the_leader() {
    let cluster = SharedCluster::connected(100, 80);
    client(&cluster, 0).update("!".into()).unwrap();

    client(&cluster, 1).update("!".repeat(200_000)).unwrap();

    assert_eq!(cluster.host(1).state().durable.acceptor().view.leader, ReplicaId(0));
}

#[test]
fn slow_update_goes_to_one_replica() {
    let cluster = SharedCluster::<Texts>::connected(100, 2);
    cluster.set_client_delays([40, 40, 40]);
    let mut client = cluster.client(0, 30 * SECOND);

    client.update("a".repeat(300_000)).unwrap();

    assert_eq!(cluster.sent()[0], [1, 0, 0]);
}

#[test]
fn request_beyond_the_limit_is_not_sent() {
    let mut client = client(&SharedCluster::new(1), 0);
    let text = "a".repeat(VALUE_BYTES_DEFAULT + 4_096);

    assert_matches!(client.update(text.clone()), Err(ClientError::TooLarge(_)));
    assert_matches!(client.query(text), Err(ClientError::TooLarge(_)));
}
