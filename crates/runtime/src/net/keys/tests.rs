//! Tests of the rings that the operator issues. `quic/tests.rs` has the handshakes.

use super::*;
use chinwag_node::transport::KeyRole;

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
    assert_eq!(ring.revoke("alice").unwrap(), [old.sender_key().id]);

    let new = issue(&mut ring);
    assert_ne!(new.sender_key(), old.sender_key());
    assert!(new.primary().private_key != old.primary().private_key);
}

#[test]
fn earlier_ring_is_refused() {
    let text = format!("[[keys]]\nid = 1\nprimary = true\nsecret = '{:064}'", 0);

    assert!(KeyRing::parse(&text).unwrap_err().contains("earlier version"));
}
