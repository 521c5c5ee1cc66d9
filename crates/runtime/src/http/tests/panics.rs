//! A service that panics or refuses an operation, over HTTP.

use super::common::{Cluster, begin, open_to_all, read_until};
use crate::http::Settings;
use chinwag_proto::{AppliedUpdate, Order, Service};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{thread, time::Duration};

/// An amount whose update takes long.
const SLOW: u8 = 255;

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
        if *update.op == SLOW {
            // This stands for the reload of a large value.
            thread::sleep(Duration::from_millis(1_500));
        }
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
    assert!(read_until(&mut later, "data:").contains("started"));

    assert_eq!(cluster.ask(0, "POST update", &[], "1").status, 200);

    for failed in [&mut at_once, &mut later] {
        assert_eq!(read_until(failed, "event:"), "event: failed");
        assert!(read_until(failed, "data:").contains("service_failed"));
    }
    assert_ne!(read_until(&mut other, "\"answer\":33"), "");
}

#[test]
fn slow_panic_delays_only_its_own_client() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.toml");
    let entry =
        |name| format!("[[tokens]]\nname = '{name}'\ntoken = '{name:x<16}'\nwrite = ['']\n");
    std::fs::write(&tokens, entry("ann") + &entry("bob")).unwrap();
    let settings = Settings { tokens: Some(tokens), ..open_to_all() };
    let cluster = Cluster::start::<Stock>(1, &settings);
    let add = |name: &str, amount: u8| {
        let token = format!("Bearer {name:x<16}");
        cluster.ask(0, "POST update", &[("Authorization", &token)], &amount.to_string())
    };
    assert_eq!(add("ann", 1).status, 200);

    assert_eq!(add("ann", SLOW).body["code"], "service_failed");

    let refused = add("ann", 1).body;
    assert_eq!(
        (&refused["code"], &refused["may_take_effect"]),
        (&json!("overloaded"), &json!(false))
    );
    assert_eq!(add("bob", 1).status, 200);
}
