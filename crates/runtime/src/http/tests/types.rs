//! Tests that ordinary serde types pass unchanged through the updates, queries and answers of a user-defined
//! service.

use super::common::{Cluster, open_to_all};
use chinwag_proto::service::{AppliedUpdate, Service};
use chrono::{DateTime, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use uuid::Uuid;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Events(Vec<Event>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Event {
    Paid {
        #[serde(flatten)]
        payment: Payment,
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    },
    Measured {
        values: Vec<Measurement>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Payment {
    id: Uuid,
    at: DateTime<Utc>,
    price: Decimal,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Measurement {
    Count(u64),
    Fraction(f64),
    Text(String),
}

impl Service for Events {
    const NAME: &'static str = "events";
    type Op = Event;
    type Query = Event;
    type Answer = Vec<Event>;

    fn apply(&mut self, update: AppliedUpdate<'_, Event>) {
        self.0.push(update.op.clone());
    }

    fn answer(&self, wanted: &Event) -> Vec<Event> {
        self.0.iter().filter(|event| *event == wanted).cloned().collect()
    }
}

#[test]
fn ordinary_types_come_back_unchanged() {
    let cluster = Cluster::start::<Events>(2, &open_to_all());
    let paid = json!({
        "kind": "Paid",
        "id": Uuid::max(),
        "at": "2024-02-29T23:59:59.000000001Z",
        "price": "12345678901234567890.10",
        "other": { "list": [1, -1, 1.0, "1", null] },
    });
    let measured = json!({ "kind": "Measured", "values": [7, 1.0 / 11.0, "7"] });

    for event in [paid, measured] {
        let done = cluster.ask(0, "POST update", &[], &event.to_string());
        let session = [("Chinwag-Session", &*done.session)];
        let found = cluster.ask(1, "POST query", &session, &event.to_string());

        assert_eq!(found.body, json!({ "answer": [event] }), "{done:?}");
    }
}
