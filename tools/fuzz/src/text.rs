//! Fuzz targets for text that users supply: config files, key rings, API tokens, idempotency keys and
//! simulation plans.

use super::bounded;
use chinwag::{
    Config, RequestId,
    services::{Store, StoreOp},
};
use chinwag_node::{
    client::pool::parse_idempotency_key,
    protocol::{ErasedOp, ServiceVTable},
    transport::KeyRole,
};
use chinwag_runtime::{http::Tokens, tls::KeyRing};
use chinwag_simulator::Plan;
use std::{fs, path::Path};
use tempfile::NamedTempFile;

pub fn config(bytes: &[u8]) -> bool {
    let parse = |text: &str| Config::parse(Path::new("rm0.toml"), text).map_err(|e| e.to_string());
    let Some(config) = decode(bytes, |text| parse(text).ok()) else { return false };
    assert_eq!(config.codec(ServiceVTable::for_service::<Store>()).membership, config.membership());
    assert_eq!(parse(&toml::to_string(&config).unwrap()), Ok(config));
    true
}

pub fn config_seeds() -> Vec<Vec<u8>> {
    let text = "cluster = 'c'\nservice = 'kv'\nreplicas = ['127.0.0.1:1', '[::1]:2', 'rm2:3']\n\
        value_bytes_max = 20000\nkey_file = 'ring'\n\
        [replica]\nid = 0\ndata_dir = 'rm0'\nhttp_listen = '9100'\ngossip_interval_ms = 100\n\
        durability = { ack_replicas = 1 }\n\
        [client]\nretry_after_ms = 200\nupdate_copies = 1\n";
    vec![text.into()]
}

pub fn key_ring(bytes: &[u8]) -> bool {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let Ok(ring) = bounded(bytes, || KeyRing::read(file.path())) else { return false };
    ring.write(file.path()).unwrap();
    assert_eq!(KeyRing::read(file.path()).unwrap(), ring);
    true
}

pub fn key_ring_seeds() -> Vec<Vec<u8>> {
    let mut ring = KeyRing::generate().unwrap();
    let named = ring.issue("ann", KeyRole::Client).unwrap();
    ring.add().and_then(|id| ring.make_primary(id)).unwrap();
    let rotated = ring.issue("paris", KeyRole::Member).unwrap();

    let file = NamedTempFile::new().unwrap();
    let written = |ring: KeyRing| ring.write(file.path()).map(|()| fs::read(&file).unwrap());
    [ring, named, rotated].map(|ring| written(ring).unwrap()).into()
}

pub fn api_tokens(bytes: &[u8]) -> bool {
    decode(bytes, |text| Tokens::parse(text).ok()).is_some()
}

pub fn api_token_seeds() -> Vec<Vec<u8>> {
    vec![
        "[[tokens]]\nname = 'ann'\ntoken = 'not-a-secret-at-all'\nread = ['']\nwrite = ['a/']\n"
            .into(),
    ]
}

pub fn idempotency_key(bytes: &[u8]) -> bool {
    let op = ErasedOp::new::<Store>(StoreOp::Delete("door".into()));
    let Some(key) = decode(bytes, |text| parse_idempotency_key(text, "ann", &op, None).ok()) else {
        return false;
    };
    assert!(key.name.starts_with("ann\n") && key.number <= RequestId::KEY_NUMBER_MAX);
    true
}

pub fn idempotency_key_seeds() -> Vec<Vec<u8>> {
    vec!["order-7".into(), "till;n=12".into()]
}

pub fn plan(bytes: &[u8]) -> bool {
    let Some(plan) = decode(bytes, |text| Plan::parse(text).ok()) else { return false };
    assert_eq!(Plan::parse(&plan.to_string()), Ok(plan));
    true
}

pub fn plan_seeds() -> Vec<Vec<u8>> {
    (0..8).map(|seed| Plan::from_seed(seed).to_string().into_bytes()).collect()
}

fn decode<T>(bytes: &[u8], parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
    bounded(bytes, || parse(str::from_utf8(bytes).ok()?))
}
