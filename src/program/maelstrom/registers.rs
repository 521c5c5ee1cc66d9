//! Registers that are written many at a time, for transactions.

use chinwag::{AppliedUpdate, Encoding, RequestId, Service};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A map from keys to values, each the one that was written last.
///
/// The winner of concurrent writes is the one with the larger dependencies, or the higher identifier if
/// these are equal. All replicas use this total order, which extends causality, so concurrent writes
/// commute.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Registers(BTreeMap<String, (u128, RequestId, String)>);

impl Service for Registers {
    /// Keys and values: one transaction's writes.
    const ENCODING: Encoding = Encoding::Compact;
    type Op = Vec<(String, String)>;
    /// Keys.
    type Query = Vec<String>;
    /// The values of the keys at one moment.
    type Answer = Vec<Option<String>>;

    fn apply(&mut self, update: AppliedUpdate<'_, Self::Op>) {
        let (weight, id) = (update.prev.weight(), update.id);
        for (key, value) in update.op {
            let newer = |(w, i, _): &(u128, RequestId, String)| (*w, *i) <= (weight, id);
            if self.0.get(key).is_none_or(newer) {
                self.0.insert(key.clone(), (weight, id, value.clone()));
            }
        }
    }

    fn answer(&self, keys: &Self::Query) -> Self::Answer {
        keys.iter().map(|key| self.0.get(key).map(|(_, _, value)| value.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Registers;
    use chinwag::law::Law;

    #[test]
    fn concurrent_transactions_commute() {
        let write = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let both = vec![write("x", "1"), write("y", "1")];
        Law::<Registers>::new()
            .operations(move |_| vec![both.clone(), vec![write("x", "2")], vec![write("y", "3")]])
            .queries([vec!["x".into(), "y".into()]])
            .check();
    }
}
