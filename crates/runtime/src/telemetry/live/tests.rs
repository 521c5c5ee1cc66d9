//! Tests how often a replica publishes its state for the live view, and how a long log is truncated there.

use super::*;
use chinwag_node::protocol::{ErasedOp, Input, Message, ServiceVTable, Update, empty_replica};
use chinwag_proto::{
    Sender,
    causal::{ClientId, Serial},
    membership::Membership,
    node::ReplicaNode,
};
use chinwag_service::demos::Counter;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn snapshots_are_on_demand_and_rate_limited() {
    let live = Live::default();
    let made = std::cell::Cell::new(0);
    let publish = |at| {
        live.publish(at, || {
            made.set(made.get() + 1);
            json!(made.get())
        });
        made.get()
    };

    assert_eq!(publish(ms(1_000)), 0, "the page was never requested");
    assert_eq!(live.request(ms(1_010)), Value::Null);
    assert_eq!(publish(ms(1_020)), 1);
    assert_eq!(publish(ms(1_219)), 1, "the last one is young");
    assert_eq!(publish(ms(1_220)), 2);
    assert_eq!(live.request(ms(1_250)), json!({ "age_ms": 30, "state": 2 }));

    assert_eq!(publish(ms(6_249)), 3, "someone asked five seconds ago");
    assert_eq!(publish(ms(6_500)), 3, "the page is no longer requested");
    assert_eq!(live.request(ms(60_000)), Value::Null, "the old picture is not taken for a new one");
}

fn id(number: u64) -> RequestId {
    RequestId { client: ClientId(number), serial: Serial { incarnation: 0, number: 1 } }
}

/// A replica with this number of updates from different clients. The last `waiting` ones depend on a
/// missing update of rm1.
fn sent(updates: u64, waiting: u64) -> ReplicaState {
    let membership = Membership::new(2);
    let node = ReplicaNode::new(ReplicaId(0), membership);
    let service = ServiceVTable::for_service::<Counter>();
    let mut state = node.start(empty_replica(service, 2), &mut Default::default());

    for number in 1..=updates {
        let mut prev = membership.zero();
        prev.set(ReplicaId(1), u64::from(number > updates - waiting));
        let id = id(number);
        let op = ErasedOp::new::<Counter>(1);
        let update = Update::new(op, prev, id, id.serial, Default::default());
        let input = Input::Message(Sender::FrontEnd(id.client), Message::Update(update));
        service.scope(|| node.handle(&mut state, input, &mut Default::default()));
    }
    state
}

/// Returns the numbers of the shown records. Those of blocked records are negative.
fn shown(state: &ReplicaState) -> Vec<i64> {
    let seen = live_view(
        ReplicaId(0),
        Membership::new(2),
        state,
        &BTreeMap::new(),
        &BTreeMap::new(),
        ms(0),
    );

    let rows = seen["log"].as_array().unwrap();
    let number = |row: &Value| -> i64 {
        let seq = row["id"].as_str().unwrap().trim_start_matches("rm0:").parse::<i64>().unwrap();
        assert_eq!(
            row["waits_for"],
            if row["waits"] == true { json!("rm1:1") } else { Value::Null }
        );
        if row["waits"] == true { -seq } else { seq }
    };

    rows.iter().map(number).collect()
}

#[test]
fn truncated_log_shows_blocked_records_first() {
    assert_eq!(shown(&sent(3, 1)), [1, 2, -3]);
    let mixed = sent(200, 10);
    assert_eq!(shown(&mixed), (1..=30).chain((191..=200).map(|n| -n)).collect::<Vec<_>>());
    assert_eq!(shown(&sent(200, 100)), (101..=140).map(|n| -n).collect::<Vec<_>>());

    let seen = live_view(
        ReplicaId(0),
        Membership::new(2),
        &mixed,
        &BTreeMap::new(),
        &BTreeMap::new(),
        ms(0),
    );
    let notes = [
        "200 records in the log, of which 40 are shown",
        "190 updates in the executed operation table, of which 40 are shown",
    ];
    assert_eq!(seen["notes"], json!(notes));
    assert_eq!(seen["waiting_updates"], 10);
    let gossip = json!([{
        "peer": "rm1", "lag": 200, "sent": 0, "received": 0, "heard_ago_ms": null,
    }]);
    assert_eq!(seen["gossip"], gossip);
}
