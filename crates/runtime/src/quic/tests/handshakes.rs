//! Tests that a replica itself refuses wrong certificates and versions, whatever the other end checks.

use super::{
    Keys, TIMEOUT, client, expect_drop, pull, receive, replica, request, send, wait_until,
};
use crate::{
    net::background_runtime,
    quic::{
        ReplicaTransport, TransportDrop,
        tls::{Caller, Refused, Tls},
    },
    tls::{Key, KeyRing, PROVIDER},
};
use chinwag_node::{
    transport::{KeyRole, Transport},
    wire::{LinkError, WIRE_VERSION},
};
use quinn::{
    ClientConfig, ConnectionError, Endpoint, ServerConfig, crypto::rustls::QuicClientConfig,
};
use rustls::{
    RootCertStore,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{sync::Arc, time::Duration};

/// Returns a member's key that has the same name as its root key, so that the issuer's name alone cannot tell
/// the two apart.
fn member_of(keys: &mut Keys) -> Key {
    let name = keys.0.primary().identity.root_name.clone();
    keys.0.issue(&name, KeyRole::Member).unwrap().primary().clone()
}

/// Returns the settings of a caller that presents an arbitrary certificate, and offers these protocols.
fn caller_config(
    cluster: &Keys,
    shown: Option<Arc<CertifiedKey>>,
    protocols: Vec<Vec<u8>>,
) -> ClientConfig {
    let root = &cluster.0.primary().root;
    let builder = rustls::ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(RootCertStore { roots: vec![root.anchor.clone()] });
    let mut tls = match shown {
        Some(shown) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(shown))),
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = protocols;
    ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()))
}

/// Presents an arbitrary certificate to a replica, and returns how the replica ended the connection. The
/// connecting side trusts the root certificate, so it never aborts the handshake itself.
fn call(
    replica: &ReplicaTransport,
    cluster: &Keys,
    shown: Option<Arc<CertifiedKey>>,
    protocol: Vec<u8>,
) -> Option<Refused> {
    let config = caller_config(cluster, shown, vec![protocol]);
    let identity = &cluster.0.primary().identity;

    let error = background_runtime().block_on(async {
        let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        match endpoint.connect_with(config, replica.address(), &identity.root_name).unwrap().await {
            Ok(connection) => tokio::time::timeout(TIMEOUT, connection.closed()).await.unwrap(),
            Err(error) => error,
        }
    });

    assert!(!matches!(error, ConnectionError::TransportError(_)), "the caller gave up: {error}");
    Refused::from_error(&error)
}

#[test]
fn replica_refuses_false_certificates_of_clients_and_peers() {
    let mut keys = Keys::new();
    let member = member_of(&mut keys);
    let foreign = member_of(&mut Keys::new()).certified;
    let stolen = CertifiedKey::new(member.certified.cert.clone(), Arc::clone(&foreign.key));
    let [below_leaf, in_name_of_root] = member.forged_operators();
    let certificates = [
        ("none", None),
        ("of a cluster without keys", Some(Arc::clone(&KeyRing::public().primary().certified))),
        ("of another cluster", Some(foreign)),
        ("without its private key", Some(stolen.into())),
        ("issued by a member", Some(below_leaf.into())),
        ("issued by a member in the name of the root key", Some(in_name_of_root.into())),
    ];
    let replica = replica(keys.replica_key());

    for (what, shown) in certificates {
        for caller in [Caller::Client, Caller::Peer] {
            let refused = call(&replica, &keys, shown.clone(), caller.protocol(WIRE_VERSION));

            assert_eq!(refused, Some(Refused::Key), "{caller:?}: {what}");
        }
    }
}

#[test]
fn client_cannot_call_as_a_peer() {
    let mut keys = Keys::new();
    let mut impostor = replica(keys.issue("mallory"));
    let mut member = replica(keys.replica_key());

    send(&mut impostor, member.address(), pull());

    expect_drop(&mut member, TransportDrop::NotAllowed);
    assert_eq!(member.receive(Duration::ZERO).unwrap(), None);
}

#[test]
fn client_cannot_answer_as_a_replica() {
    let mut keys = Keys::new();
    let mut impostors = [(); 2].map(|()| replica(keys.issue("mallory")));
    let mut member = replica(keys.replica_key());
    let mut client = client(keys.client_key());

    send(&mut member, impostors[0].address(), pull());
    send(&mut client, impostors[1].address(), request(0));

    for impostor in &mut impostors {
        expect_drop(impostor, TransportDrop::UnknownKey);
    }
}

/// The request leaves together with the certificate, before the replica can refuse it.
#[test]
fn request_with_a_revoked_key_has_no_effect() {
    let mut keys = Keys::new();
    let mut replica = replica(keys.replica_key());

    for role in [KeyRole::Client, KeyRole::ReadReplica, KeyRole::Member] {
        let key = keys.issue_as(&role.to_string(), role).unwrap();
        replica.set_revoked(&[key.ring().sender_key().id].into());
        let mut revoked = client(Some(key));

        send(&mut revoked, replica.address(), request(0));

        wait_until(|| revoked.is_refused(replica.address()));
        assert_eq!(replica.receive(Duration::ZERO).unwrap(), None);
        assert!(revoked.cancel_unsent(&[replica.address()]));
    }
}

#[test]
fn replica_tells_its_version_to_other_versions() {
    let mut keys = Keys::new();
    let member = member_of(&mut keys).certified;
    let mut replica = replica(keys.replica_key());
    // The names are spelled out, because all versions must agree on them.
    let newer_client = format!("chinwag/{}", WIRE_VERSION + 1);
    let older_peer = format!("chinwag-peer/{}", WIRE_VERSION - 1);
    let protocols = [newer_client, older_peer].map(String::into_bytes);

    let refused = protocols.map(|name| call(&replica, &keys, Some(Arc::clone(&member)), name));

    assert_eq!(refused, [Some(Refused::Version(WIRE_VERSION)); 2]);
    expect_drop(&mut replica, TransportDrop::OtherVersion);
}

/// The framing is spelled out, because a change of it needs a new wire version.
#[test]
fn replica_serves_a_caller_with_the_next_version_too() {
    let mut keys = Keys::new();
    let member = member_of(&mut keys);
    let mut replica = replica(keys.replica_key());
    let protocols =
        [WIRE_VERSION + 1, WIRE_VERSION].map(|version| Caller::Client.protocol(version));
    let config = caller_config(&keys, Some(Arc::clone(&member.certified)), protocols.into());
    let length = u8::try_from(request(0).len()).unwrap();
    let frame = [vec![1, 0, 0, 0, length, 0, 0, 0], request(0)].concat();

    let _open_stream = background_runtime().block_on(async {
        let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        let connecting =
            endpoint.connect_with(config, replica.address(), &member.identity.root_name);
        let mut stream = connecting.unwrap().await.unwrap().open_uni().await.unwrap();
        stream.write_all(&frame).await.unwrap();
        stream
    });

    assert_eq!(receive(&mut replica).1, request(0));
}

#[test]
fn callers_learn_the_version_of_a_newer_replica() {
    let config = ServerConfig::with_crypto(Tls::new(None).server_config());
    let newer = background_runtime()
        .block_on(async { Endpoint::server(config, ([127, 0, 0, 1], 0).into()).unwrap() });
    let address = newer.local_addr().unwrap();
    let refusing = background_runtime().spawn(async move {
        while let Some(incoming) = newer.accept().await {
            // The number is spelled out, because all versions must agree on it.
            incoming.await.unwrap().close((0x200_u32 + 99).into(), b"");
        }
    });
    let mut client = client(None);
    let mut peer = replica(None);

    send(&mut client, address, request(0));
    send(&mut peer, address, pull());

    let expected = LinkError::OtherVersion { theirs: 99, ours: WIRE_VERSION };
    wait_until(|| peer.link_error() == Some((address, expected)));
    wait_until(|| client.other_wire_version(address) == Some(99));
    assert!(client.cancel_unsent(&[address]));
    refusing.abort();
}
