//! A set of numbers in which an addition wins over a concurrent removal. Copy this file to begin a type of
//! your own. `cargo run --example add_wins -- --help` explains `check`, `explore` and `spawn`.

use chinwag_check::{Actor::Replica, Checked, Invariant};
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::{AppliedUpdate, Request, Service},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

// ANCHOR: service
/// Each addition that no removal has seen, with its number and the timestamps of its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Set(BTreeMap<RequestId, (u8, Vec<Timestamp>)>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Op {
    Add(u8),
    Remove(u8),
}

impl Service for Set {
    type Op = Op;
    type Query = ();
    type Answer = BTreeSet<u8>;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match *update.op {
            Op::Add(number) => _ = self.0.insert(update.id, (number, vec![update.ts.clone()])),
            Op::Remove(removed) => self.0.retain(|_, (number, stamps)| {
                *number != removed || !stamps.iter().any(|ts| ts <= update.prev)
            }),
        }
    }

    /// After a retry, two replicas can accept the same addition, and a client may have seen either record.
    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
        if let Some((_, stamps)) = self.0.get_mut(&update.id) {
            stamps.push(update.ts.clone());
        }
    }

    fn answer(&self, (): &()) -> BTreeSet<u8> {
        self.0.values().map(|(number, _)| *number).collect()
    }
}
// ANCHOR_END: service

// ANCHOR: checked
impl Checked for Set {
    const REQUESTS: &str = "`add:N` and `remove:N`, with N from 0 to 255, and `read`";
    const CLIENTS: &[&str] = &["add:1 remove:1", "add:1 read"];

    fn request(word: &str) -> Option<Request<Self>> {
        match word.split_once(':') {
            Some(("add", number)) => Some(Request::Update(Op::Add(number.parse().ok()?))),
            Some(("remove", number)) => Some(Request::Update(Op::Remove(number.parse().ok()?))),
            _ => (word == "read").then_some(Request::Query(())),
        }
    }

    fn invariants() -> Vec<Invariant<Self>> {
        vec![Invariant {
            name: "replicas with the same updates give the same answer",
            holds: |a, b| {
                let (Replica(_, a), Replica(_, b)) = (a, b) else { return true };
                let (a, b) = (&a.durable, &b.durable);
                a.value_ts() != b.value_ts() || a.value().answer(&()) == b.value().answer(&())
            },
        }]
    }
}

fn main() -> std::process::ExitCode {
    chinwag_check::run_service::<Set>()
}
// ANCHOR_END: checked
