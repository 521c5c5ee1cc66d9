//! Helpers that only the host calls. No handler uses them, so the models do not check them.

use crate::common::*;
use chinwag_proto::{
    Gossip,
    causal::{LogRecord, ProcessedRecord},
    membership::digest_keys,
    node::{Capture, DurableState},
};

/// If gossip counts more records than it carries, the receiver can check only the digests of carried ones. An
/// entry of 0 has no digest, because the sender may have discarded it and would then omit all later ones.
#[test]
fn gossip_has_a_digest_for_each_carried_origin() {
    let log = [0, 1].map(|origin| record_after(ts([0, 0, 0]), rm(origin), 1).into());
    let gossip = Gossip::new(log.into(), ts([2, 2, 0]));

    let keys: Vec<_> = digest_keys(&gossip).map(|key| (key.origin.0, key.seq)).collect();

    assert_eq!(keys, [(0, 1), (1, 1), (0, 2), (1, 2)]);
}

/// The host limits the memory of a capture by this count.
#[test]
fn capture_counts_the_bytes_of_its_records() {
    let mut capture = Capture::new(&DurableState::empty(1));
    let records = [1, 2].map(|seq| record_after(ts([0]), rm(0), seq).into());

    capture.append(&records.map(|record| ProcessedRecord { record, is_first: true }));

    assert_eq!(capture.bytes(), 2 * (size_of::<LogRecord<Transcript>>() + OP_BYTES));
}
