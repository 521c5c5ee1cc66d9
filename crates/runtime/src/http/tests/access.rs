//! Tests the HTTP API's access tokens and TLS.

use super::common::{Cluster, open_to_all};
use crate::{
    disk::replace_file,
    http::{Api, Settings},
};
use chinwag_node::protocol::ServiceVTable;
use chinwag_service::store::Store;
use serde_json::json;
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    sync::Arc,
};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::ring,
};

pub const TOKENS: &str = "
[[tokens]]
name = 'operator'
token = '0123456789abcdef'
read = ['']
write = ['']

[[tokens]]
name = 'shop'
token = 'fedcba9876543210'
read = ['carts/', 'prices/']
write = ['carts/']
";

#[test]
fn token_gives_rights_by_the_prefix_of_keys() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.toml");
    replace_file(&tokens, TOKENS.as_bytes()).unwrap();
    let cluster = Cluster::start::<Store>(1, &Settings { tokens: Some(tokens), ..open_to_all() });
    let status = |token: &str, what: &str, body: &str| {
        let token = format!("Bearer {token}");
        // A browser with a token can come from any site.
        let headers = [("Authorization", &*token), ("Origin", "http://shop.example")];
        cluster.ask(0, what, &headers, body).status
    };

    let description: serde_json::Value = include_str!("../openapi.json").parse().unwrap();
    for path in description["paths"].as_object().unwrap().keys() {
        for method in ["GET", "PUT", "POST", "DELETE"] {
            let what = format!("{method} {}", path.replace("/v1/", "").replace("{key}", "door"));
            assert_eq!(cluster.ask(0, &what, &[], "").status, 401, "{what}");
        }
    }
    assert_eq!(status("0123456789abcdeg", "GET kv/door", ""), 401);
    assert_eq!(status("0123456789abcdef", "PUT kv/prices/1", "5"), 200);
    let shop = |what, body: &str| status("fedcba9876543210", what, body);
    assert_eq!(shop("GET kv/prices/1", ""), 200);
    assert_eq!(shop("PUT kv/carts/1", "apple"), 200);
    assert_eq!(shop("PUT kv/prices/1", "0"), 403);
    assert_eq!(shop("GET kv?prefix=carts/", ""), 200);
    assert_eq!(shop("GET kv", ""), 403);
    assert_eq!(shop("GET kv/carts/%ff", ""), 400);
    for token in ["Bearer 0123456789abcdef", "bearer fedcba9876543210"] {
        let session = cluster.ask(0, "GET kv/carts/3", &[("Authorization", token)], "").session;
        let headers =
            [("Authorization", token), ("Idempotency-Key", "same"), ("Chinwag-Session", &session)];
        assert_eq!(cluster.ask(0, "PUT kv/carts/3", &headers, token).status, 200, "{token}");
    }
    let put = |key: &str| json!({ "put": { "key": key, "value": "" } }).to_string();
    assert_eq!(shop("POST update", &put("carts/2")), 200);
    assert_eq!(shop("POST update", &put("doors/2")), 403);
    assert_eq!(shop("POST query", r#"{"keys":{}}"#), 403);
}

#[test]
fn other_machines_need_tokens() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let serve = |settings| {
        let api = Api::new(
            ServiceVTable::for_service::<Store>(),
            cluster.configs[0].clone(),
            &settings,
            None,
        )?;
        api.listen(([0, 0, 0, 0], 0).into()).map(drop)
    };
    let everywhere = open_to_all();
    let refused = serve(everywhere.clone()).unwrap_err().to_string();
    assert!(refused.contains("Name a file of tokens in `api_tokens`"), "{refused}");

    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.toml");
    replace_file(&tokens, b"tokens = [{ name = 'short', token = '1' }]").unwrap();
    let refused = serve(Settings { tokens: Some(tokens.clone()), ..everywhere.clone() });
    assert!(
        refused.unwrap_err().to_string().contains("line 1: the token has fewer than 16 characters")
    );
    fs::write(&tokens, TOKENS).unwrap();
    assert!(serve(Settings { tokens: Some(tokens), ..everywhere }).is_ok());
}

/// Starts a replica with a certificate, and connects to its API.
#[expect(deprecated, reason = "the server has the same provider")]
fn encrypted() -> (Cluster, StreamOwned<ClientConnection, TcpStream>) {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, private_key] =
        ["cert.pem", "key.pem"].map(|name| directory.path().join(name));
    let made = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    fs::write(&certificate, made.cert.pem()).unwrap();
    replace_file(&private_key, made.signing_key.serialize_pem().as_bytes()).unwrap();
    let settings = Settings {
        certificate: Some(certificate),
        private_key: Some(private_key),
        ..open_to_all()
    };
    let cluster = Cluster::start::<Store>(1, &settings);
    let address = cluster.urls[0].strip_prefix("https://").unwrap().strip_suffix("/v1").unwrap();

    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let tls = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let stream = StreamOwned::new(tls, TcpStream::connect(address).unwrap());
    (cluster, stream)
}

/// Closing a socket with unread input resets the connection, so that the client fails before it reads.
#[test]
fn early_error_reaches_a_client_with_tls() {
    let (_cluster, mut stream) = encrypted();
    let body = "bad\n".repeat(2 << 20);
    let head = "POST /v1/update HTTP/1.1\r\nHost: localhost\r\nContent-Length";

    write!(stream, "{head}: {}\r\n\r\n{body}", body.len()).unwrap();

    let status = BufReader::new(stream).lines().next().unwrap().unwrap();
    assert_eq!(status, "HTTP/1.1 413 Payload Too Large");
}

#[test]
fn connection_can_be_encrypted() {
    let (_cluster, mut stream) = encrypted();
    let request = "GET /v1/kv HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut start = [0; 15];
    stream.read_exact(&mut start).unwrap();
    assert_eq!(&start, b"HTTP/1.1 200 OK");
    let mut head = BufReader::new(stream).lines().skip(1).map(Result::unwrap);
    let cookie = head.find(|line| line.starts_with("set-cookie") || line.is_empty()).unwrap();
    assert!(cookie.ends_with("; Secure"), "{cookie}");
}
