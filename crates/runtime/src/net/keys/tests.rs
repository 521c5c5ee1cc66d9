//! Tests of the rings that clients get, and of revocation.

use super::*;

fn ring() -> KeyRing {
    let mut ring = KeyRing::default();
    ring.add(KeyUse::Peer).and_then(|_| ring.add(KeyUse::Client)).unwrap();
    ring
}

#[test]
fn ring_of_a_client_accepts_no_connection() {
    let mut ring = ring();

    for of_client in [ring.for_clients(), ring.issue("alice").unwrap()] {
        let dial = of_client.dial_key(KeyUse::Client).unwrap();
        let accept = ring.accept_key(dial.id).unwrap();

        assert!(
            of_client.accept_key(dial.id).is_none() && of_client.dial_key(KeyUse::Peer).is_none()
        );
        assert!(dial.secret == accept.dial_secret && dial.secret != accept.secret);
        assert_eq!(dial.replica_key, public_key(&accept.secret));
    }
}

#[test]
fn revoked_key_stays_invalid_after_a_new_one() {
    let mut ring = ring();
    let old = ring.issue("alice").unwrap().dial_key(KeyUse::Client).unwrap();

    ring.revoke("alice").unwrap();
    let new = ring.issue("alice").unwrap().dial_key(KeyUse::Client).unwrap();

    assert!(ring.accept_key(old.id).is_none() && ring.accept_key(new.id).is_some());
    assert!(old.secret != new.secret);
}

#[test]
fn earlier_ring_of_a_client_is_refused() {
    let text = format!("[[keys]]\nid = 2\nuse = 'client'\nprimary = true\nsecret = '{:064}'", 0);

    let reason = KeyRing::parse(&text).unwrap_err();

    assert!(reason.contains("earlier version") && reason.contains("keys for-clients"), "{reason}");
}
