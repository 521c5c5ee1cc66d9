//! The sequential specification against which the exponential tester of the models checks histories.

use serde::Serialize;
use stateright::semantics::SequentialSpec;
use std::collections::BTreeMap;

/// A store of registers with transactions, as a sequential specification.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Store<K: Ord, V> {
    values: BTreeMap<K, V>,
}

impl<K: Ord, V> Default for Store<K, V> {
    fn default() -> Self {
        Self { values: BTreeMap::new() }
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub enum Access<K, V> {
    /// Reads a key.
    Read(K),
    /// Writes a value to a key.
    Write(K, V),
}

impl<K, V> SequentialSpec for Store<K, V>
where
    K: Clone + Ord,
    V: Clone + PartialEq,
{
    /// A transaction.
    type Op = Vec<Access<K, V>>;
    /// The results of its reads. `None` is the initial value.
    type Ret = Vec<Option<V>>;

    fn invoke(&mut self, transaction: &Self::Op) -> Self::Ret {
        let mut read = Vec::new();
        for access in transaction {
            match access {
                Access::Read(key) => read.push(self.values.get(key).cloned()),
                Access::Write(key, value) => drop(self.values.insert(key.clone(), value.clone())),
            }
        }
        read
    }
}
