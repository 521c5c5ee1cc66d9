//! The service of the tests. Its value lists the applied updates in order.

use chinwag_models::test_cluster::Numbered;
use chinwag_proto::{
    causal::Timestamp,
    service::{AppliedUpdate, Service},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The applied updates in order, and all timestamps of which the service was informed. Each update of a test
/// has a different text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Transcript(pub Vec<String>, pub BTreeSet<(String, Vec<u64>)>);

impl Transcript {
    fn note_timestamp(&mut self, AppliedUpdate { op, ts, .. }: AppliedUpdate<'_, String>) {
        let is_new = self.1.insert((op.clone(), entries(ts)));
        assert!(is_new, "told twice of {op} at {ts:?}");
    }
}

/// Returns the entries of a timestamp, because timestamps themselves have no total order.
pub fn entries(ts: &Timestamp) -> Vec<u64> {
    ts.entries().map(|(_, n)| n).collect()
}

impl Service for Transcript {
    type Op = String;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        self.0.push(update.op.clone());
        self.note_timestamp(update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, String>) {
        assert!(self.0.contains(update.op), "{} has not run", update.op);
        self.note_timestamp(update);
    }

    fn answer(&self, (): &()) -> Vec<String> {
        self.0.clone()
    }
}

impl Numbered for Transcript {
    fn op(number: u64) -> String {
        format!("u{number}")
    }

    fn query(_: u64) {}
}
