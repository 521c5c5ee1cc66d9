//! Request identifiers with an idempotency key, and how identifiers and timestamps are encoded and printed.

use crate::common::*;
use chinwag_proto::{
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp},
    service::Datum,
    storage::encoding,
};

fn id(incarnation: u128, number: u64) -> RequestId {
    RequestId { client: ClientId(0xab), serial: Serial { incarnation, number } }
}

fn keyed(number: u64, digest_byte: u8) -> RequestId {
    RequestId::from_key(ClientId(0xab), number, [digest_byte; 32])
}

/// All servers must derive the same identifier, even if they run different releases.
#[test]
fn key_and_digest_determine_the_identifier() {
    let expected = id(0x8000_000b_3333_3333_3333_3333_3333_3333, 0x0666_6666_6666_6666);

    assert_eq!(keyed(5, 0x33), expected);
    assert_eq!(keyed(RequestId::KEY_NUMBER_MAX + 1, 0), id(0xffff_fffe << 96, 0));
}

#[test]
fn range_of_a_key_has_all_digests_and_no_other_key() {
    let range = keyed(5, 0x33).same_key().unwrap();

    let candidates = [keyed(4, 0xff), keyed(5, 0), keyed(5, 0xff), keyed(6, 0)];

    assert_eq!(candidates.map(|id| range.contains(&id)), [false, true, true, false]);
}

#[test]
fn only_the_highest_bit_marks_a_key() {
    assert_eq!(id((1 << 127) - 1, 7).same_key(), None);
    assert_eq!(id(1 << 127, 7).same_key().map(|range| *range.start()), Some(id(1 << 127, 0)));
}

#[track_caller]
fn assert_encodings<T: Datum>(value: T, json: &str, compact: &[u8]) {
    let stored = encoding::encode::<Transcript, T>(&value).unwrap();

    assert_eq!(serde_json::to_string(&value).unwrap(), json);
    assert_eq!(postcard::to_vec(&value).unwrap(), compact);
    assert_eq!(serde_json::from_str::<T>(json).unwrap(), value);
    assert_eq!(postcard::from_bytes::<T>(compact).unwrap(), value);
    assert_eq!(encoding::decode::<Transcript, T>(&stored).unwrap(), value);
}

#[test]
fn identifiers_keep_their_encodings() {
    let wide = id(3 << 64 | 1, 2);

    assert_encodings(id(1, 2), r#""ab.1.2""#, &[0xab, 1, 1, 2, 0]);
    assert_encodings(id(1, 2).serial, r#"{"incarnation":1,"number":2}"#, &[1, 2, 0]);
    assert_encodings(wide.serial, r#"{"incarnation":1,"number":2,"high":3}"#, &[1, 2, 3]);
}

#[test]
fn malformed_identifiers_are_rejected() {
    for text in ["", "ab.1", "ab.1.2.3", "g.1.2", "ab.a.2", "ab.1.a"] {
        assert!(text.parse::<RequestId>().is_err(), "{text}");
    }
}

#[test]
fn timestamps_keep_their_encodings() {
    assert_encodings(ts([2]), "[2]", &[2, 2, 0]);
    assert_encodings(ts([2, 0]).with(ReplicaId::SEQUENCER, 1), r#"[2,0,"1"]"#, &[3, 2, 0, 1]);
}

#[test]
fn timestamp_without_the_entry_of_a_replica_is_rejected() {
    assert!(postcard::from_bytes::<Timestamp>(&[0]).is_err());
    assert!(postcard::from_bytes::<Timestamp>(&[1, 0]).is_err());
}

#[test]
fn record_prints_what_is_unusual_about_it() {
    let plain = record_after(ts([0]), rm(0), 1);
    let mut unusual = LogRecord { origin: ReplicaId::READ_REPLICA, is_void: true, ..plain.clone() };
    unusual.update.id.client = ClientId::LEADER;
    unusual.update.period = 1;

    assert_eq!(format!("{plain:?}"), r#"rm0:1 [1] fe0#1 "00000:00001" after [0]"#);
    assert_eq!(
        format!("{unusual:?}"),
        r#"read replica:0 [1] leader#1 "00000:00001" after [0] in period 1 (void)"#
    );
}
