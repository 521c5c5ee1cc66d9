//! A service in which each operation has another mistake, for `tests/service.rs`. The variable `PROPERTY`
//! selects a property in place of its invariant.

use chinwag_check::{Actor::Replica, Checked, Invariant, Property, replicas};
use chinwag_proto::{
    causal::ReplicaId,
    service::{AppliedUpdate, Order, Request, Service},
};
use serde::{Deserialize, Serialize};
use std::{env, process::ExitCode};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Register {
    text: String,
    #[serde(skip)]
    cached: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Op {
    /// This one is right.
    Max(String),
    Assign(String),
    Cache,
    Whisper(#[serde(skip)] u8),
    #[serde(skip_deserializing)]
    Mute,
    Panic,
    /// Panics for a duplicate from rm1.
    Clash,
    Invalid,
    Claim,
}

impl Service for Register {
    type Op = Op;
    type Query = ();
    type Answer = String;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match update.op {
            Op::Max(text) => self.text = text.clone().max(self.text.clone()),
            Op::Assign(text) => self.text = text.clone(),
            Op::Cache => self.cached += 1,
            Op::Panic => panic!("on purpose"),
            Op::Whisper(_) | Op::Mute | Op::Clash | Op::Invalid | Op::Claim => {}
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
        assert!(*update.op != Op::Clash || update.ts.get(ReplicaId(1)) == 0, "on purpose");
    }

    fn answer(&self, (): &()) -> String {
        self.text.clone()
    }

    fn validate(op: &Op) -> Result<(), String> {
        if *op == Op::Invalid { Err("it is never valid".into()) } else { Ok(()) }
    }

    fn order(op: &Op) -> Order {
        if *op == Op::Claim { Order::Forced } else { Order::Causal }
    }
}

impl Checked for Register {
    const REQUESTS: &str = "`max:TEXT` and others";
    const CLIENTS: &[&str] = &["max:a@rm0", "max:b@rm1"];

    fn request(word: &str) -> Option<Request<Self>> {
        let op = match word.split_once(':').unwrap_or((word, "")) {
            ("read", "") => return Some(Request::Query(())),
            ("max", text) => Op::Max(text.into()),
            ("long", bytes) => Op::Max("x".repeat(bytes.parse().ok()?)),
            ("assign", text) => Op::Assign(text.into()),
            ("cache", "") => Op::Cache,
            ("whisper", "") => Op::Whisper(1),
            ("mute", "") => Op::Mute,
            ("clash", "") => Op::Clash,
            ("panic", "") => Op::Panic,
            ("invalid", "") => Op::Invalid,
            ("claim", "") => Op::Claim,
            _ => return None,
        };
        Some(Request::Update(op))
    }

    fn invariants() -> Vec<Invariant<Self>> {
        let invariant = Invariant {
            name: "equal timestamps, <equal> values",
            holds: |a, b| {
                let (Replica(_, a), Replica(_, b)) = (a, b) else { return true };
                let (a, b) = (&a.durable, &b.durable);
                a.value_ts() != b.value_ts() || a.value() == b.value()
            },
        };
        Vec::from_iter(env::var("PROPERTY").is_err().then_some(invariant))
    }

    fn properties() -> Vec<Property<Self>> {
        let mut all: Vec<Property<Self>> = vec![
            Property::eventually("all have b", |_, state| {
                replicas(state).all(|(_, replica)| replica.value().text == "b")
            }),
            Property::sometimes("one has a", |_, state| {
                replicas(state).any(|(_, replica)| replica.value().text == "a")
            }),
            Property::always("none has c", |_, state| {
                replicas(state).all(|(_, replica)| replica.value().text != "c")
            }),
        ];
        all.retain(|property| env::var("PROPERTY").is_ok_and(|name| name == property.name));
        all
    }
}

fn main() -> ExitCode {
    chinwag_check::run_service::<Register>()
}
