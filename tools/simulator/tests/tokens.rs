//! Tests that session tokens and watch cursors are refused if somebody has tampered with them, or if they
//! come from an earlier cluster with the same name.

use chinwag_harness::blocking::{SharedCluster, TestClient};
use chinwag_node::{
    client::ClientError,
    wire::{SessionToken, Since, WatchCursor},
};
use chinwag_proto::Refusal;
use chinwag_service::demos::Counter;
use std::{str::FromStr, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(5);

fn client(cluster: &SharedCluster<Counter>) -> TestClient<Counter> {
    cluster.client(0, TIMEOUT)
}

/// Returns a client that has made one update at this replica.
fn writer(cluster: &SharedCluster<Counter>, replica: u16) -> TestClient<Counter> {
    let mut client = cluster.client_of(replica, TIMEOUT);
    client.update(1).unwrap();
    client
}

fn cursor(client: &mut TestClient<Counter>) -> WatchCursor {
    client.subscribe(&(), Since::Now).unwrap();
    client.next_notification(TIMEOUT).unwrap().unwrap().cursor
}

/// Changes each character of the value's text in turn, and returns the results that still parse.
fn edits<T: ToString + FromStr>(value: &T) -> Vec<T> {
    let text = value.to_string();
    let edit = |(at, old)| {
        format!("{}{}{}", &text[..at], if old == '7' { '3' } else { '7' }, &text[at + 1..])
            .parse()
            .ok()
    };
    text.char_indices().filter_map(edit).collect()
}

fn is_unknown<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Refused(Refusal::UnknownSession)))
}

#[test]
fn edited_token_never_reaches_a_log() {
    let cluster = SharedCluster::new(3);
    let mut writer = writer(&cluster, 0);

    for token in edits::<SessionToken>(&writer.token()) {
        assert!(writer.merge_token(&token).is_err(), "{token}");
        let mut new = client(&cluster);
        if new.merge_token(&token).is_ok() {
            assert!(is_unknown(new.update(1)) && is_unknown(new.query(())), "{token}");
            assert!(writer.merge_token(&new.token()).is_err(), "the session has signed {token}");
        }
    }

    assert_eq!(cluster.sent()[0], [1, 0, 0]);
}

#[test]
fn edited_cursor_is_refused() {
    let cluster = SharedCluster::new(3);
    let mut new = client(&cluster);

    for cursor in edits(&cursor(&mut writer(&cluster, 0))) {
        let begun = new.subscribe(&(), Since::Cursor(cursor.clone()));
        assert!(begun.is_err() || is_unknown(new.next_notification(TIMEOUT)), "{cursor}");
    }

    assert!(new.query(()).is_ok());
}

#[test]
fn new_cluster_with_the_same_name_refuses_old_sessions() {
    let cluster = SharedCluster::new(3);
    let mut old = writer(&cluster, 0);
    let cursor = cursor(&mut old);
    cluster.isolate(&[0, 1, 2]);
    cluster.pass(TIMEOUT);

    for id in 0..3 {
        cluster.create_again(id);
    }
    cluster.isolate(&[]);
    let mut new = writer(&cluster, 0);

    assert_eq!(new.seen(), old.seen());
    assert!(is_unknown(old.update(1)) && is_unknown(old.query(())) && is_unknown(old.catch_up()));
    assert!(is_unknown(old.next_notification(TIMEOUT)));
    assert!(new.merge_token(&old.token()).is_err());

    let mut other = client(&cluster);
    other.subscribe(&(), Since::Cursor(cursor)).unwrap();
    assert!(is_unknown(other.next_notification(TIMEOUT)));
    other.merge_token(&old.token()).unwrap();
    assert!(is_unknown(other.query(())));
}

#[test]
fn isolated_replica_verifies_merged_tokens_after_a_restart() {
    let cluster = SharedCluster::new(3);
    let mut offline = client(&cluster);
    for replica in [0, 1] {
        offline.merge_token(&writer(&cluster, replica).token()).unwrap();
    }
    cluster.pass(TIMEOUT);
    cluster.cut_off(0);
    cluster.cut_off(1);
    cluster.restart(2);

    let mut reader = client(&cluster);
    reader.merge_token(&offline.token()).unwrap();

    assert_eq!(reader.seen().weight(), 2);
    assert_eq!(reader.query(()).unwrap(), 2);
}
