//! Fuzz targets for the data of a service, in both binary encodings and in the JSON of the HTTP API.

use super::{LEVELS, bounded};
use chinwag::{
    AppliedUpdate, Datum, Encoding, Service,
    services::{StoreOp, StoreQuery},
};
use chinwag_proto::storage::encoding::{self, Origin};
use chinwag_service::dynamic::json::{parse as parse_json, write as write_json};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A type with every shape of serde's data model. It has no floats, because a NaN equals nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Tree {
    Unit,
    Numbers(u8, i64, u128, bool),
    Text(char, String),
    Struct { id: u64, optional: Option<Box<Tree>> },
    Map(BTreeMap<u64, i32>),
    List(Vec<Tree>),
}

/// A service that only selects an encoding.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Encoded<const COMPACT: bool>;

impl<const COMPACT: bool> Service for Encoded<COMPACT> {
    const ENCODING: Encoding = if COMPACT { Encoding::Compact } else { Encoding::SelfDescribing };
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}
}

pub fn cbor(bytes: &[u8]) -> bool {
    binary::<Encoded<false>, Tree>(bytes) | binary::<Encoded<false>, serde_json::Value>(bytes)
}

pub fn cbor_seeds() -> Vec<Vec<u8>> {
    // The byte 0x9f opens an array.
    vec![encoding::encode::<Encoded<false>, _>(&tree()).unwrap(), vec![0x9f; LEVELS]]
}

pub fn compact(bytes: &[u8]) -> bool {
    // Only the data of members and of the disk are decoded without a limit on their nesting.
    bounded(bytes, || encoding::take::<Encoded<true>, Tree>(bytes, Origin::Client)).is_ok()
        && binary::<Encoded<true>, Tree>(bytes)
}

pub fn compact_seeds() -> Vec<Vec<u8>> {
    let encode = |tree| encoding::encode::<Encoded<true>, Tree>(&tree).unwrap();
    let mut level = encode(Tree::List(vec![Tree::Unit]));
    level.pop();
    vec![encode(tree()), level.repeat(LEVELS)]
}

fn binary<S: Service, T: Datum>(bytes: &[u8]) -> bool {
    let Ok(value) = bounded(bytes, || encoding::decode::<S, T>(bytes)) else { return false };
    let written = encoding::encode::<S, T>(&value).expect("a decoded value can be encoded");
    assert_eq!(encoding::decode::<S, T>(&written).ok(), Some(value));
    true
}

pub fn json(bytes: &[u8]) -> bool {
    strict_json::<Tree>(bytes) | strict_json::<StoreOp>(bytes) | strict_json::<StoreQuery>(bytes)
}

pub fn json_seeds() -> Vec<Vec<u8>> {
    let put = StoreOp::Put { key: "door".into(), value: "open".into() };
    let get = StoreQuery::Get("door".into());
    [serde_json::to_vec(&tree()), serde_json::to_vec(&put), serde_json::to_vec(&get)]
        .map(Result::unwrap)
        .into_iter()
        .chain([br#"{"List":["#.repeat(LEVELS)])
        .collect()
}

fn strict_json<T: Datum>(bytes: &[u8]) -> bool {
    let Ok(value) = bounded(bytes, || parse_json::<T>(bytes)) else { return false };
    // The API writes long integers as text, because a JSON number cannot hold them.
    assert_eq!(parse_json(&write_json(&value).unwrap()), Ok(value));
    true
}

fn tree() -> Tree {
    Tree::List(vec![
        Tree::Numbers(200, -1 << 40, 1 << 60, true),
        Tree::Text('ü', "open".into()),
        Tree::Struct { id: 7, optional: Some(Box::new(Tree::Unit)) },
        Tree::Map([(1, -1), (300, 2)].into()),
    ])
}
