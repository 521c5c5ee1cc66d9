//! Fragments of messages, and the order of messages.

use crate::common::*;
use chinwag_proto::{
    Gossip, Message, Refusal,
    causal::{ClientId, LogRecord, RequestId, Serial, Timestamp, Update},
};
use std::{cmp::Ordering, sync::Arc};

fn id(number: u64) -> RequestId {
    RequestId { client: ClientId(0), serial: Serial { incarnation: 0, number } }
}

fn update(number: u64, acknowledged: u64, prev: [u64; 2], op: &str) -> Update<Transcript> {
    let acknowledged = id(acknowledged).serial;
    let prev = prev.into_iter().collect();
    Update::new(op.into(), prev, id(number), acknowledged, Default::default())
}

fn record(origin: u16, at: [u64; 2], update: Update<Transcript>) -> Arc<LogRecord<Transcript>> {
    Arc::new(LogRecord::new(rm(origin), at.into_iter().collect(), update))
}

fn gossip(log: Vec<Arc<LogRecord<Transcript>>>) -> Gossip<Transcript> {
    let table = vec![ts([1, 0]), ts([0, 1])];
    Gossip {
        log,
        ts: ts([2, 1]),
        complete: true,
        asks: true,
        table,
        configuration: Default::default(),
    }
}

fn three_records() -> Gossip<Transcript> {
    gossip(vec![
        record(0, [1, 0], update(0, 0, [0, 0], "a")),
        record(0, [2, 0], update(1, 0, [1, 0], "b")),
        record(1, [0, 1], update(2, 0, [0, 0], "c")),
    ])
}

#[test]
fn gossip_that_fits_is_not_cut() {
    assert_eq!(three_records().fragments(3, |_| 1), [three_records()]);
    assert_eq!(gossip(vec![]).fragments(0, |_| 1), [gossip(vec![])]);
}

#[test]
fn each_fragment_is_filled() {
    let five = gossip(vec![Arc::clone(&three_records().log[0]); 5]);

    let fragments = five.fragments(2, |_| 1);

    assert_eq!(fragments.iter().map(|part| part.log.len()).collect::<Vec<_>>(), [2, 2, 1]);
}

#[test]
fn oversized_record_travels_alone() {
    let alone = gossip(three_records().log[..1].to_vec());
    assert_eq!(alone.clone().fragments(0, |_| 1), [alone]);

    let fragments =
        three_records().fragments(2, |record| if record.key().seq == 2 { usize::MAX } else { 1 });
    assert_eq!(fragments.iter().map(|part| part.log.len()).collect::<Vec<_>>(), [1, 1, 1]);
}

#[test]
fn fragments_together_equal_the_message() {
    let fragments = three_records().fragments(2, |_| 1);

    let carried: Vec<_> = fragments.iter().flat_map(|part| part.log.clone()).collect();
    assert_eq!((fragments.len(), carried), (2, three_records().log));
    assert_eq!(
        (fragments[0].ts.clone(), fragments[0].complete, fragments[0].table.len()),
        (ts([2, 0]), false, 0)
    );
    assert_eq!(fragments[1], Gossip { log: three_records().log[2..].to_vec(), ..three_records() });
}

/// Returns several messages of each kind, in order. Each differs from the previous one in a single field.
fn sorted_messages() -> Vec<Vec<Message<Transcript>>> {
    let answers = |number, at: [u64; 2], text: &str| {
        let ts = at.into_iter().collect();
        let answer = vec![text.to_owned()];
        Message::QueryReply { id: id(number), ts, answer }
    };
    let asks = |number, at: Timestamp| Message::Query { id: id(number), prev: at, query: () };
    let replies = |number, ts| Message::UpdateReply { id: id(number), ts, decided: None };
    let refuses = |number, reason| Message::Refused { id: id(number), reason };
    let tells = |ts, body: &[u8]| Message::Tell { ts, body: body.to_vec() };

    let fragment = Gossip { complete: false, ..gossip(vec![]) };
    let whole = gossip(vec![]);
    let with_record = |r| Gossip { ts: ts([3, 0]), ..gossip(vec![r]) };
    let gossips = [
        Gossip { asks: false, ..fragment.clone() },
        fragment,
        Gossip { ts: ts([0, 0]), ..whole.clone() },
        Gossip { table: vec![], ..whole.clone() },
        Gossip { table: vec![ts([0, 0]), ts([0, 1])], ..whole.clone() },
        whole,
        Gossip { ts: ts([3, 0]), ..gossip(vec![]) },
        with_record(record(0, [1, 0], update(0, 0, [0, 0], "a"))),
        with_record(record(0, [1, 0], update(0, 0, [0, 0], "b"))),
        with_record(record(0, [2, 0], update(0, 0, [0, 0], "a"))),
        with_record(record(1, [0, 1], update(0, 0, [0, 0], "a"))),
    ];

    let updates = [
        update(0, 0, [0, 0], "a"),
        update(0, 0, [0, 1], "a"),
        update(0, 0, [0, 0], "b"),
        update(0, 1, [0, 0], "a"),
        update(1, 0, [0, 0], "a"),
    ];

    vec![
        gossips.into_iter().map(Message::Gossip).collect(),
        [[0, 0], [0, 1], [1, 0]].map(|at| Message::Pull { replica_ts: ts(at) }).into(),
        vec![asks(0, ts([0, 0])), asks(0, ts([0, 1])), asks(1, ts([0, 0]))],
        vec![
            answers(0, [0, 0], "a"),
            answers(0, [0, 0], "b"),
            answers(0, [0, 1], "a"),
            answers(1, [0, 0], "a"),
        ],
        vec![
            refuses(0, Refusal::ReadOnly),
            refuses(0, Refusal::DiskFull),
            refuses(1, Refusal::ReadOnly),
        ],
        vec![tells(ts([0, 0]), b"a"), tells(ts([0, 0]), b"b"), tells(ts([0, 1]), b"a")],
        updates.into_iter().map(Message::Update).collect(),
        vec![replies(0, ts([0, 0])), replies(0, ts([0, 1])), replies(1, ts([0, 0]))],
    ]
}

/// Models sort messages by this order. If it treated two different messages as equal, the model checker would
/// miss a state.
#[test]
fn sort_order_distinguishes_all_messages() {
    let kinds: Vec<_> = sorted_messages().iter().map(|same_kind| same_kind[0].kind()).collect();
    let expected =
        ["gossip", "pull", "query", "query reply", "refused", "tell", "update", "update reply"];
    assert_eq!(kinds, expected);

    let messages = sorted_messages().concat();
    for (i, a) in messages.iter().enumerate() {
        for (j, b) in messages.iter().enumerate() {
            assert_eq!(a.total_cmp(b), i.cmp(&j), "{a:?} and {b:?}");
        }
    }
    assert_eq!(messages[0].total_cmp(&messages[0]), Ordering::Equal);
}
