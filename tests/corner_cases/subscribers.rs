//! Tests how a feed, the buffer of recent updates for subscribers, stores encoded operations. The models
//! `subscribers` and `subscribers-twice` check which updates it delivers.

use chinwag_proto::{
    causal::{
        ClientId, LogRecord, ProcessedRecord, ReplicaId, RequestId, Serial, Timestamp, Update,
    },
    node::{Feed, Unseen},
    rules::STANDARD,
};
use chinwag_service::demos::Counter;

/// The operations have 1 to 9 bytes, and go around the feed's ring buffer many times.
#[test]
fn feed_returns_operations_of_different_sizes() {
    let mut feed = Feed::<Counter>::starting_at(&STANDARD, &Timestamp::zero(1));
    let zero = Timestamp::zero(1);
    let origin = ReplicaId(0);
    let ts = |seq| zero.with(ReplicaId(0), seq);
    let request = |seq| {
        (RequestId { client: ClientId(seq), serial: Serial::default() }, 1 << (seq * 11 % 61))
    };

    for seq in 1..500_u64 {
        let (id, op) = request(seq);
        let update =
            Update { id, period: 0, acknowledged: id.serial, prev: zero.clone(), op, time_ms: 0 };
        let record = LogRecord::new(origin, ts(seq), update).into();
        feed.append(&[ProcessedRecord { record, is_first: true }]);
        feed.evict_while(&STANDARD, |feed| feed.len() > 7);

        let seen = seq.saturating_sub(7);
        assert_eq!(
            feed.unseen(&STANDARD, &ts(seen)),
            Unseen::Updates((seen + 1..=seq).map(request).collect())
        );
    }

    assert!(feed.bytes() < 3_000, "forgotten operations still use memory: {}", feed.bytes());
}
