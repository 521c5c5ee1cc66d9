//! Runs the Coq version of the map of multi-value registers, for which concurrent updates were proved to
//! commute. Tests compare the store and the observed-remove set with it.

use crate::{
    coq::{self, Id, Ts},
    error::Error,
    oracle::Oracle,
    value::{CoqValue, Value},
};
use chinwag_proto::{
    causal::{ClientId, RequestId, Serial, Timestamp},
    service::AppliedUpdate,
};
use chinwag_service::store::StoreOp;

/// A value of the proved map. It is empty at first.
pub struct Registers<'a> {
    oracle: &'a Oracle,
    replicas: u64,
    value: Value,
}

/// One value of a key. A key has several siblings after concurrent writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sibling {
    /// The key of the register.
    pub key: String,
    /// The update that stored the value.
    pub id: RequestId,
    /// The stored value.
    pub value: String,
    /// The update's timestamps, without zeros at their ends.
    pub stamps: Vec<Vec<u64>>,
}

impl<'a> Registers<'a> {
    /// Creates an empty map for a cluster with this many replicas.
    pub fn new(oracle: &'a Oracle, replicas: usize) -> Registers<'a> {
        Registers { oracle, replicas: replicas as u64, value: Vec::<coq::Sibling>::new().encode() }
    }

    /// Applies an update if `is_first_record` is true. Otherwise merges a duplicate: another replica's record
    /// of an update that is already applied. The incarnation in the update's identifier must be 0.
    ///
    /// # Errors
    ///
    /// If the proved function cannot be evaluated.
    pub fn execute(
        &mut self,
        is_first_record: bool,
        update: AppliedUpdate<'_, StoreOp>,
    ) -> Result<(), Error> {
        let op = match update.op {
            StoreOp::Put { key, value } => {
                coq::RegisterOp::Put(encode_text(key), encode_text(value))
            }
            StoreOp::Delete(key) => coq::RegisterOp::Delete(encode_text(key)),
            other => {
                let expected = "an operation on a text";
                return Err(Error::Shape { expected, found: format!("{other:?}") });
            }
        };

        let id = Id { client: update.id.client.0, period: 0, serial: update.id.serial.number };
        let stamp = |timestamp: &Timestamp| Ts::new(timestamp.counts()).encode();
        let mut arguments = vec![id.encode(), op.encode(), stamp(update.prev), stamp(update.ts)];
        arguments.push(self.value.clone());

        let program = &self.oracle.program;
        let function = if is_first_record {
            arguments.insert(0, self.replicas.encode());
            program.find("put_or_delete")?
        } else {
            program.find("stamp_again")?
        };
        self.value = program.call(function, arguments, self.oracle.depth_max)?;
        Ok(())
    }

    /// Returns the values, sorted by key and by update.
    ///
    /// # Errors
    ///
    /// If the proved map does not have the form of such a list.
    pub fn siblings(&self) -> Result<Vec<Sibling>, Error> {
        let sibling = |coq::Sibling { key, id, value, stamps }: coq::Sibling| {
            let serial = Serial { incarnation: 0, number: id.serial };
            let id = RequestId { client: ClientId(id.client), serial };
            let stamps = stamps.iter().map(|ts| ts.items().to_vec()).collect();
            Ok(Sibling { key: decode_text(&key)?, id, value: decode_text(&value)?, stamps })
        };
        Vec::decode(&self.value)?.into_iter().map(sibling).collect()
    }
}

fn encode_text(text: &str) -> Vec<u64> {
    text.bytes().map(u64::from).collect()
}

fn decode_text(bytes: &[u64]) -> Result<String, Error> {
    let known: Option<Vec<u8>> = bytes.iter().map(|byte| u8::try_from(*byte).ok()).collect();
    let known = known.and_then(|bytes| String::from_utf8(bytes).ok());
    known.ok_or_else(|| Error::Shape { expected: "a string", found: format!("{bytes:?}") })
}
