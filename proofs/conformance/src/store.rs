//! Compares the key-value store with the functions of `proofs/claim/StoreClaim.v`. The translation only
//! changes the form of operations and answers: Coq decides which items survive, and in which order.

use crate::{
    coq::{self, Address, Bytes, Edit, Id, Kind, Ts},
    error::{Error, Mismatch},
    oracle::{Oracle, ensure_equal},
    value::{CoqValue, Value},
};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{AppliedUpdate, Service},
    storage,
};
use chinwag_service::{
    crdt::Place,
    store::{Blob, Expired, Fold, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
};
use serde_json::{Value as Json, from_value, json};
use std::collections::BTreeSet;

/// The first number of a binary content. No text begins with it, because it is not a byte.
const BINARY: u64 = 256;

/// Compared updates have earlier times than this. The store marks the places of a lock with later ones.
const TIME_MS_MAX: u64 = 1 << 63;

/// The updates that have items in a store, each with the deadline and the timestamps of such an item.
type Authors = BTreeSet<(Id, Option<u64>, BTreeSet<Ts>)>;

/// A value of the proved store. The incarnation in the identifier of each update must be 0.
///
/// Each method fails if a proved function cannot be evaluated.
pub struct ProvedStore<'a> {
    oracle: &'a Oracle,
    members: u16,
    entries: Value,
}

impl<'a> ProvedStore<'a> {
    /// Creates an empty store for a cluster with this many members.
    pub fn new(oracle: &'a Oracle, members: u16) -> Self {
        Self { oracle, members, entries: Vec::<coq::StoreEntry>::new().encode() }
    }

    /// Applies the first record of an update.
    pub fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) -> Result<(), Mismatch> {
        let arguments = vec![
            u64::from(self.members).encode(),
            id(update.id).encode(),
            self.operation(update)?.encode(),
            self.ts(update.prev).encode(),
            self.ts(update.ts).encode(),
        ];
        self.entries = self.call("apply_op", arguments)?;
        Ok(())
    }

    /// Merges a further record of an update that is already applied.
    pub fn merge_duplicate(&mut self, update: AppliedUpdate<'_, StoreOp>) -> Result<(), Mismatch> {
        let arguments = vec![id(update.id).encode(), self.ts(update.ts).encode()];
        self.entries = self.call("stamp_again", arguments)?;
        Ok(())
    }

    /// Compares the answers to `lookup` and `get` for these keys. Also compares the deadlines and timestamps
    /// that remain after garbage collection, because a wrong one may affect an answer only much later.
    pub fn compare(&self, store: &Store, keys: &[&str]) -> Result<(), Mismatch> {
        let shown = self.call("shown", Vec::new())?;
        for &key in keys {
            let arguments = [bytes(key).encode(), shown.clone()];

            let proved: Vec<_> = self.oracle.call("lookup", arguments.clone())?;
            let proved = proved.into_iter().map(added_up).collect();
            let rust = answer(store, StoreQuery::Lookup(key.into()))?;
            ensure_equal("lookup", &(key, rust), &(key, proved))?;

            let proved: Option<_> = self.oracle.call("get_value", arguments)?;
            let rust = answer(store, StoreQuery::Get(key.into()))?.pop();
            ensure_equal("get", &(key, rust), &(key, proved.map(added_up)))?;
        }

        let mut collected = store.clone();
        while collected.collect_garbage() {}

        let mut proved = Authors::new();
        for entry in Vec::<coq::StoreEntry>::decode(&self.entries)? {
            let deadline = match entry.item.lasts {
                coq::Lifetime::Until(deadline) => Some(deadline),
                coq::Lifetime::Forever | coq::Lifetime::Lease(_) => None,
            };
            proved.insert((entry.author, deadline, entry.stamps.into_iter().collect()));
        }
        ensure_equal("stored items", &self.authors(&json!(collected)), &proved)
    }

    /// Calls a proved function with the entries as its last argument.
    fn call(&self, name: &str, mut arguments: Vec<Value>) -> Result<Value, Error> {
        arguments.push(self.entries.clone());
        let program = &self.oracle.program;
        program.call(program.find(name)?, arguments, self.oracle.depth_max)
    }

    fn operation(&self, update: AppliedUpdate<'_, StoreOp>) -> Result<coq::StoreOp, Mismatch> {
        Ok(match update.op {
            StoreOp::Expire(expiry) => {
                coq::StoreOp::Expire(expiry.now_ms, expiry.expired.iter().map(overdue).collect())
            }
            StoreOp::Fold(fold) => coq::StoreOp::Fold(self.fold(fold)),
            StoreOp::Lock { key, holder, fence, .. } => {
                coq::StoreOp::Lock(bytes(key), bytes(holder), *fence)
            }
            StoreOp::Unlock { key, holder } => coq::StoreOp::Unlock(bytes(key), bytes(holder)),
            StoreOp::Evict(evictions) => {
                let leases = evictions.iter().map(|lease| (bytes(&lease.key), lease.position));
                coq::StoreOp::Evict(leases.collect())
            }
            StoreOp::WithContext { context, .. } => {
                coq::StoreOp::Batch(update.time_ms, Some(self.ts(context.ts())), edits(update)?)
            }
            _ => coq::StoreOp::Batch(update.time_ms, None, edits(update)?),
        })
    }

    /// Translates a fold by way of its JSON, because its fields are private.
    fn fold(&self, fold: &Fold) -> coq::Fold {
        let fields = json!(fold);
        let old = from_value(fields["old"].clone()).expect("a fold has a timestamp");
        let witnesses = fields["witnesses"].as_array().expect("a fold has witnesses");

        coq::Fold {
            key: bytes(fold.key()),
            first: addition_name(0, parse_id(&fields["first"])),
            last: addition_name(0, parse_id(&fields["last"])),
            old: self.ts(&old),
            witnesses: witnesses.iter().map(parse_id).collect(),
            sum: bytes(fields["sum"]["total"].to_string()),
        }
    }

    /// Finds all items in the JSON of a store.
    fn authors(&self, json: &Json) -> Authors {
        match json {
            Json::Object(item) if item.contains_key("stamps") => {
                let stamps: Vec<Timestamp> =
                    from_value(item["stamps"].clone()).expect("an item has a list of timestamps");
                let stamps = stamps.iter().map(|ts| self.ts(ts)).collect();
                Authors::from([(parse_id(&item["id"]), deadline(json), stamps)])
            }
            Json::Object(fields) => fields.values().flat_map(|part| self.authors(part)).collect(),
            Json::Array(parts) => parts.iter().flat_map(|part| self.authors(part)).collect(),
            _ => Authors::new(),
        }
    }

    fn ts(&self, ts: &Timestamp) -> Ts {
        let counts = (0..self.members).map(|entry| ts.get(ReplicaId(entry)));
        Ts::new(counts.chain([ts.ordered()]))
    }
}

fn edits(update: AppliedUpdate<'_, StoreOp>) -> Result<Vec<Edit>, Mismatch> {
    (0..update.op.changes().len()).map(|index| edit(update, index)).collect()
}

/// Translates the change with this index.
fn edit(update: AppliedUpdate<'_, StoreOp>, index: usize) -> Result<Edit, Mismatch> {
    let change = &update.op.changes()[index];
    let address = |kind, name| Address { key: bytes(change.key()), kind, name };
    let write = |kind, name, content| Edit::Write(address(kind, name), content, change.ttl_ms());

    Ok(match change {
        StoreOp::Put { value, .. }
        | StoreOp::Write { value: Blob::Text(value), .. }
        | StoreOp::CompareAndSet { value: Some(value), .. } => {
            write(Kind::Text, Vec::new(), bytes(value))
        }
        StoreOp::Write { value: Blob::Bytes(value), .. } => {
            write(Kind::Text, Vec::new(), binary(value))
        }
        StoreOp::Add { amount, ttl_ms, .. } => {
            let name = addition_name(ttl_ms.unwrap_or(0), id(update.id));
            write(Kind::Addition, name, bytes(amount.to_string()))
        }
        StoreOp::Insert { element, .. } => write(Kind::Element, bytes(element), Vec::new()),
        StoreOp::SetField { field, value, .. } => write(Kind::Field, bytes(field), bytes(value)),
        StoreOp::Push { value, .. } | StoreOp::PushBetween { value, .. } => {
            write(Kind::Place, pushed_place(update, index)?, bytes(value))
        }
        StoreOp::Remove { element, .. } => Edit::Remove(address(Kind::Element, bytes(element))),
        StoreOp::DeleteField { field, .. } => Edit::Remove(address(Kind::Field, bytes(field))),
        StoreOp::Pull { place, .. } => Edit::Remove(address(Kind::Place, place_name(place))),
        StoreOp::Delete(key) | StoreOp::CompareAndSet { key, value: None, .. } => {
            Edit::Delete(bytes(key))
        }
        StoreOp::DeletePrefix(prefix) => Edit::DeletePrefix(bytes(prefix)),
        StoreOp::DeleteAll => Edit::DeletePrefix(Vec::new()),
        StoreOp::Batch { .. }
        | StoreOp::WithContext { .. }
        | StoreOp::Lock { .. }
        | StoreOp::Unlock { .. }
        | StoreOp::Expire(_)
        | StoreOp::Evict(_)
        | StoreOp::BeginFolds
        | StoreOp::Fold(_)
        | StoreOp::Unexpected(_) => return Err(Mismatch::Unproved("invalid batches")),
    })
}

/// Returns the place that the push with this index gets in an empty store. Coq does not choose places, but
/// the comparison fails if Rust's choice depends on anything other than the update.
fn pushed_place(update: AppliedUpdate<'_, StoreOp>, index: usize) -> Result<Bytes, Mismatch> {
    let changes = update.op.changes();
    let places_after = |first: &[StoreOp]| -> Result<Vec<_>, Mismatch> {
        let batch = StoreOp::Batch { conditions: Vec::new(), changes: first.to_vec() };
        let mut store = Store::default();
        store.apply(update.with_op(&batch));

        match answer(&store, StoreQuery::Get(changes[index].key().into()))?.pop() {
            Some(coq::StoreValue::Collection(Kind::Place, items)) => Ok(items),
            _ => Ok(Vec::new()),
        }
    };

    let before = places_after(&changes[..index])?;
    let new = places_after(&changes[..=index])?.into_iter().find(|item| !before.contains(item));
    let (place, _) = new.ok_or(Mismatch::Unproved("push that adds no element"))?;
    if let StoreOp::PushBetween { after, before, .. } = &changes[index] {
        let is_between = after.iter().all(|after| place_name(after) < place)
            && before.iter().all(|before| place < place_name(before));
        if !is_between {
            return Err(Mismatch::Unproved("push that is not between its neighbours"));
        }
    }
    Ok(place)
}

/// Translates a part of an expiry by way of its JSON, because the part is private.
fn overdue(expired: &Expired) -> Address {
    let part = &json!(expired)["part"];
    let (kind, name) = if let Some(ttl_ms) = part["addition"][0].as_u64() {
        (Kind::Addition, addition_name(ttl_ms, parse_id(&part["addition"][1])))
    } else if let Some(element) = part["element"].as_str() {
        (Kind::Element, bytes(element))
    } else if let Some(field) = part["field"].as_str() {
        (Kind::Field, bytes(field))
    } else if let Ok(place) = from_value(part["place"].clone()) {
        (Kind::Place, place_name(&place))
    } else {
        (Kind::Text, Vec::new())
    };

    Address { key: bytes(&expired.key), kind, name }
}

/// Returns the deadline of an item in the JSON of a store.
fn deadline(item: &Json) -> Option<u64> {
    let time_ms = item["time_ms"].as_u64().filter(|time_ms| *time_ms < TIME_MS_MAX)?;
    Some(time_ms + item["value"]["ttl_ms"].as_u64()?)
}

fn answer(store: &Store, query: StoreQuery) -> Result<Vec<coq::StoreValue>, Mismatch> {
    match store.answer(&query) {
        StoreAnswer::Value(latest) => latest.iter().map(value).collect(),
        StoreAnswer::Values(all) => all.iter().map(value).collect(),
        _ => Err(Mismatch::Unproved("pages")),
    }
}

fn value(value: &StoreValue) -> Result<coq::StoreValue, Mismatch> {
    use coq::StoreValue::{Collection, Single, SumOf};

    Ok(match value {
        StoreValue::Text(text) => Single(bytes(text)),
        StoreValue::Bytes(content) => Single(binary(content)),
        StoreValue::Counter(sum) => SumOf(vec![bytes(sum.to_string())]),
        StoreValue::Set(set) => {
            let items = set.iter().map(|element| (bytes(element), Vec::new()));
            Collection(Kind::Element, items.collect())
        }
        StoreValue::Map(map) => {
            let items = map.iter().map(|(field, text)| (bytes(field), bytes(text)));
            Collection(Kind::Field, items.collect())
        }
        StoreValue::List(list) => {
            let items = list.iter().map(|(place, text)| (place_name(place), bytes(text)));
            Collection(Kind::Place, items.collect())
        }
        StoreValue::TooLarge(_) => return Err(Mismatch::Unproved("limits in bytes")),
    })
}

/// Replaces the amounts of a counter by their sum. In Coq, they are decimal texts.
fn added_up(value: coq::StoreValue) -> coq::StoreValue {
    let coq::StoreValue::SumOf(amounts) = value else { return value };

    let mut sum = 0;
    for amount in amounts {
        let digits: String = amount.iter().map(|&byte| char::from(byte as u8)).collect();
        sum += digits.parse::<i128>().expect("each amount was translated from a number");
    }
    coq::StoreValue::SumOf(vec![bytes(sum.to_string())])
}

fn id(id: RequestId) -> Id {
    Id { client: id.client.0, period: 0, serial: id.serial.number }
}

fn parse_id(json: &Json) -> Id {
    id(from_value(json.clone()).expect("the store has written an identifier here"))
}

fn addition_name(ttl_ms: u64, id: Id) -> Bytes {
    vec![ttl_ms, id.client, id.serial]
}

/// Encodes a place as in the key of a table, which keeps the order of places.
fn place_name(place: &Place) -> Bytes {
    let mut encoded = Vec::<u8>::new();
    storage::Key::encode(place, &mut encoded);
    bytes(encoded)
}

fn binary(content: &[u8]) -> Bytes {
    [vec![BINARY], bytes(content)].concat()
}

fn bytes(content: impl AsRef<[u8]>) -> Bytes {
    content.as_ref().iter().copied().map(u64::from).collect()
}
