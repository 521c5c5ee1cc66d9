//! Tests the key rings that the operator issues. `quic/tests/handshakes.rs` tests their use in handshakes.

use super::*;
use chinwag_node::transport::KeyRole;
use rustls::pki_types::UnixTime;
use std::time::Duration;

#[test]
fn only_the_operator_issues_keys() {
    let mut member = KeyRing::generate().unwrap().issue("paris", KeyRole::Member).unwrap();

    assert!(member.issue("ohio", KeyRole::Member).is_err());
    assert!(member.for_clients().is_err() && member.add().is_err());
}

#[test]
fn name_keeps_its_key_until_it_is_revoked() {
    let mut ring = KeyRing::generate().unwrap();
    let issue = |ring: &mut KeyRing| ring.issue("alice", KeyRole::Client).unwrap();
    let old = issue(&mut ring);

    ring.add().unwrap();
    assert_eq!(issue(&mut ring).sender_key(), old.sender_key());
    assert!(ring.mark_revoked(&[old.sender_key().id].into()));

    let new = issue(&mut ring);
    assert_ne!(new.sender_key(), old.sender_key());
    assert!(new.primary().private_key != old.primary().private_key);
}

#[test]
fn certificate_is_valid_whatever_the_clock_says() {
    let ring = KeyRing::generate().unwrap().issue("paris", KeyRole::Member).unwrap();
    let Key { root, certified, .. } = ring.primary();
    let verifier = client_verifier(vec![root.anchor.clone()]);
    let end_of_9999 = 253_402_300_799;

    for seconds in [0, end_of_9999] {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));

        verifier.verify_client_cert(&certified.cert[0], &[], now).unwrap();
    }
}

#[test]
fn issued_file_has_no_private_key_of_the_operator() {
    let mut ring = KeyRing::generate().unwrap();

    let issued = ring.issue("paris", KeyRole::Member).unwrap().primary().to_pem();

    let operators = ring.primary().to_pem();
    let shared: Vec<_> = issued.iter().filter(|block| operators.contains(block)).collect();
    assert_eq!(shared.iter().map(|block| block.tag()).collect::<Vec<_>>(), ["CERTIFICATE"]);
}

#[test]
fn ring_with_a_missing_or_foreign_block_is_refused() {
    let [own, other] = [(); 2].map(|()| KeyRing::generate().unwrap().primary().to_pem());
    let is_read = |blocks: &[_]| KeyRing::parse(&pem::encode_many(blocks)).is_ok();
    assert!(is_read(&own));

    for (at, foreign) in other.into_iter().enumerate() {
        let mut mixed = own.clone();
        mixed[at] = foreign;

        assert!(!is_read(&mixed) && !is_read(&own[..at]), "block {at}");
    }
}
