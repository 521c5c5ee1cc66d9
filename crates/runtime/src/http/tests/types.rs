//! Tests that ordinary serde types pass unchanged through the updates, queries and answers of a user-defined
//! service.

use super::common::{Cluster, open_to_all};
use crate::http::Api;
use axum::{body::Body, extract::ConnectInfo, http::Request};
use chinwag_node::protocol::ServiceVTable;
use chinwag_proto::service::{AppliedUpdate, Service};
use chrono::{DateTime, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{collections::BTreeMap, net::SocketAddr};
use tower::ServiceExt;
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

/// A mounted router runs on the threads of its program, which have a stack of 2 MiB, like that of this test.
#[tokio::test]
async fn deepest_json_fits_the_stack_of_a_mounted_router() {
    let cluster = Cluster::start::<Events>(1, &open_to_all());
    let service = ServiceVTable::for_service::<Events>();
    let api = Api::new(service, cluster.configs[0].clone(), &open_to_all(), None).unwrap();

    for (levels, status) in [(120, 200), (100_000, 400)] {
        let other = format!("{}0{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
        let payment = format!(r#""id":"{}","at":"2024-02-29T23:59:59Z","price":"1""#, Uuid::max());
        let event = format!(r#"{{"kind":"Paid",{payment},"other":{other}}}"#);

        for path in ["/v1/update", "/v1/query"] {
            let request = Request::post(path)
                .header("Host", "localhost")
                .extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 9))));
            let request = request.body(Body::from(event.clone())).unwrap();
            let response = api.router().oneshot(request).await.unwrap();

            assert_eq!(response.status(), status, "{path} with {levels} levels");
        }
    }
}
