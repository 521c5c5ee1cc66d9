//! Tests of encoded sizes.

use super::{
    fields::{Writer, record_bytes},
    *,
};
use crate::protocol::{ErasedOp, LogRecord, Update};
use chinwag_proto::causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp};
use chinwag_service::store::{Store, StoreOp};

#[test]
fn computed_sizes_equal_the_encoded_sizes() {
    for (n, key) in
        [(0, ""), (127, "a"), (128, "b"), (1 << 20, "a longer one"), (COUNT_MAX, "last")]
    {
        let serial = Serial { incarnation: u128::from(n).pow(2), number: n };
        let id = RequestId { client: ClientId(n), serial };
        let op = StoreOp::Put { key: key.into(), value: key.repeat(20) };
        let prev: Timestamp = [n, 3, n / 2].into_iter().collect();
        let update: Update = Update {
            id,
            period: 0,
            acknowledged: serial,
            prev,
            op: ErasedOp::new::<Store>(op),
            time_ms: 0,
        };
        let ts = update.prev.with(ReplicaId(1), 4);
        let record = LogRecord::new(ReplicaId(1), ts, update);

        let mut out = Writer::ordered();
        out.record(&record);

        assert_eq!(record_bytes(&record), out.finish().map(|bytes| bytes.len()));
    }
}
