//! Tests what HTTP clients see when a service panics or refuses an operation.

use super::common::{Cluster, begin, open_to_all, read_until};
use chinwag_proto::service::{AppliedUpdate, Order, Service};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// A sum that overflows above 255. A query divides it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Stock(u8);

impl Service for Stock {
    type Op = u8;
    type Query = u8;
    type Answer = u8;

    fn validate(amount: &u8) -> Result<(), String> {
        if *amount == 0 { Err("the amount is zero".into()) } else { Ok(()) }
    }

    fn order(amount: &u8) -> Order {
        assert_ne!(*amount, 13);
        Order::Causal
    }

    fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
        self.0 = self.0.checked_add(*update.op).expect("a secret");
    }

    fn answer(&self, divisor: &u8) -> u8 {
        100 / (self.0 ^ divisor)
    }
}

#[test]
fn failing_requests_get_definite_errors() {
    let cluster = Cluster::start::<Stock>(1, &open_to_all());
    assert_eq!(cluster.ask(0, "POST update", &[], "200").status, 200);

    for (what, body, status, code) in [
        ("POST update", "0", 422, "invalid_operation"),
        ("POST update", "13", 422, "invalid_operation"),
        ("POST update", "100", 500, "service_failed"),
        ("POST query", "200", 500, "service_failed"),
    ] {
        let reply = cluster.ask(0, what, &[], body);

        assert_eq!((reply.status, &reply.body["code"]), (status, &json!(code)));
        assert!(!reply.body.to_string().contains("secret"), "the message can quote other data");
    }
    assert_eq!(cluster.ask(0, "POST query", &[], "201").body, json!({ "answer": 100 }));
}

#[test]
fn watch_ends_with_an_error_after_a_panic() {
    let cluster = Cluster::start::<Stock>(1, &open_to_all());
    let watch = |query| begin(&cluster.urls[0], &format!("GET watch?query={query}"), "", "");
    let [mut at_once, mut later, mut other] = [0, 1, 2].map(watch);
    // After the update, the first query would no longer fail.
    assert_eq!(read_until(&mut at_once, "event:"), "event: failed");
    assert!(read_until(&mut later, "data:").contains("started"));

    assert_eq!(cluster.ask(0, "POST update", &[], "1").status, 200);

    assert_eq!(read_until(&mut later, "event:"), "event: failed");
    for failed in [&mut at_once, &mut later] {
        assert!(read_until(failed, "data:").contains("service_failed"));
    }
    assert_ne!(read_until(&mut other, "\"answer\":33"), "");
}
