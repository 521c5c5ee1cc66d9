//! Tests HTTP clients and servers that have different versions of a service.

use super::common::{Cluster, Reply, begin, open_to_all, read_until};
use chinwag_proto::service::{AppliedUpdate, MigrateFrom, Migrations, Order, Service};
use chinwag_service::{dynamic::erased::migrations_from, store::Store};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const VERSION: &str = "Chinwag-Service-Version";

/// A sum of money. Version 1 counts euros, and version 2 cents. Version 3 is compatible with version 1, and
/// version 4 reads no other one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Till<const VERSION: u32>(u32);

/// The leader caps amounts at this value.
const LARGE: u32 = 1000;

impl<const VERSION: u32> Service for Till<VERSION> {
    const NAME: &'static str = "till";
    const VERSION: u32 = VERSION;
    const COMPATIBLE_SINCE: u32 = if VERSION == 3 { 1 } else { VERSION };
    type Op = u32;
    /// An amount to add to the answer.
    type Query = u32;
    type Answer = u32;

    fn validate(amount: &u32) -> Result<(), String> {
        if *amount > 10 * LARGE { Err("too much".into()) } else { Ok(()) }
    }

    fn apply(&mut self, update: AppliedUpdate<'_, u32>) {
        self.0 += update.op;
    }

    fn order(amount: &u32) -> Order {
        if *amount >= LARGE { Order::Forced } else { Order::Causal }
    }

    fn decide(&self, _: &[u32], _: &u32) -> u32 {
        LARGE
    }

    fn answer(&self, more: &u32) -> u32 {
        self.0 + more
    }

    fn migrations() -> Migrations<Self> {
        Migrations::new(migrations_from::<Till<1>, Till<2>>().last.filter(|_| VERSION == 2))
    }
}

impl MigrateFrom<Till<1>> for Till<2> {
    fn migrate_value(euros: Till<1>) -> Self {
        Self(100 * euros.0)
    }

    fn migrate_op(euros: u32) -> u32 {
        100 * euros
    }

    fn migrate_query(euros: u32) -> Option<u32> {
        euros.checked_mul(100)
    }

    fn migrate_answer(cents: u32) -> Option<u32> {
        cents.is_multiple_of(100).then_some(cents / 100)
    }
}

fn till<const VERSION: u32>() -> Cluster {
    Cluster::start::<Till<VERSION>>(1, &open_to_all())
}

/// Upgrades the replica to version 2, and returns the number of a gateway with this version.
fn upgrade(cluster: &mut Cluster) -> usize {
    cluster.stop(0);
    cluster.restart::<Till<2>>(0);
    cluster.add_gateway::<Till<2>>(&open_to_all())
}

fn post(cluster: &Cluster, at: usize, path: &str, version: &str, amount: u32) -> Reply {
    cluster.ask(at, &format!("POST {path}"), &[(VERSION, version)], &amount.to_string())
}

/// Returns the status, the version, and the answer or the code of the error.
fn result(reply: &Reply) -> Value {
    let content = reply.body.get("answer").or(reply.body.get("code"));
    json!([reply.status, reply.header(VERSION), content])
}

fn next_event(watch: &mut std::io::BufReader<std::net::TcpStream>) -> Value {
    read_until(watch, "data: ").strip_prefix("data: ").unwrap().parse().unwrap()
}

#[test]
fn requests_of_an_earlier_version_are_migrated() {
    let cluster = till::<2>();

    let updates = [5, 101].map(|euros| result(&post(&cluster, 0, "update", "1", euros)));

    assert_eq!(updates, [json!([200, "1", null]), json!([422, "1", "invalid_operation"])]);
    let answers = ["1", "2"].map(|version| result(&post(&cluster, 0, "query", version, 1)));
    assert_eq!(answers, [json!([200, "1", 6]), json!([200, "2", 501])]);
}

#[test]
fn request_without_a_version_gets_no_new_meaning() {
    let (first, second) = (till::<1>(), till::<2>());
    let store = Cluster::start::<Store>(1, &open_to_all());

    let replies = [
        first.ask(0, "POST update", &[], "5"),
        store.ask(0, "PUT kv/door", &[], "open"),
        second.ask(0, "GET session", &[], ""),
        second.ask(0, "POST update", &[], "5"),
        second.ask(0, "POST query", &[], "0"),
        second.ask(0, "GET watch?query=0", &[], ""),
    ];

    let accepted = ["1", "kv", "2"].map(|version| json!([200, version, null]));
    assert_eq!(replies[..3].iter().map(result).collect::<Vec<_>>(), accepted);
    for refused in &replies[3..] {
        assert_eq!(result(refused), json!([400, "2", "version_required"]));
        assert!(refused.text().contains("for which the client was written"), "{}", refused.text());
    }
}

#[test]
fn earlier_version_needs_a_migration_or_compatibility() {
    let ask = |cluster: Cluster| {
        [&[(VERSION, "1")][..], &[]]
            .map(|headers| result(&cluster.ask(0, "POST query", headers, "7")))
    };

    let [compatible, other] = [till::<3>(), till::<4>()].map(ask);

    assert_eq!(compatible, [json!([200, "3", 7]), json!([200, "3", 7])]);
    assert_eq!(other, [json!([400, "4", "other_version"]), json!([400, "4", "version_required"])]);
}

#[test]
fn store_and_other_services_share_no_version() {
    let store = Cluster::start::<Store>(1, &open_to_all());
    let put = |version| result(&store.ask(0, "PUT kv/door", &[(VERSION, version)], "open"));

    let found = [put("kv"), put("1"), result(&post(&till::<1>(), 0, "update", "kv", 5))];

    let refused = |version| json!([400, version, "version_required"]);
    assert_eq!(found, [json!([200, "kv", null]), refused("kv"), refused("1")]);
    let message = store.ask(0, "GET kv/door", &[(VERSION, "9")], "").body["message"].to_string();
    assert!(message.contains("Leave out the header"), "{message}");
}

#[test]
fn refusal_names_both_versions() {
    let cluster = till::<2>();
    post(&cluster, 0, "update", "2", 1);

    for (path, version, amount, cause) in [
        ("update", "3", 5, "is older"),
        ("update", "0", 5, "has no migration"),
        ("query", "1", u32::MAX, "cannot migrate this query"),
        ("query", "1", 0, "cannot migrate the answer"),
    ] {
        let reply = post(&cluster, 0, path, version, amount);

        assert_eq!((reply.status, &reply.body["code"]), (400, &json!("other_version")));
        let both = format!("{version} of the service till, and the server has version 2, which");
        assert!(reply.text().contains(&format!("{both} {cause}")), "{}", reply.text());
    }
    let mixed = cluster.ask(0, "GET watch?query=0&service_version=1", &[(VERSION, "2")], "");
    assert_eq!(result(&mixed), json!([400, "2", "invalid_request"]));
}

#[test]
fn earlier_version_gets_a_success_without_the_decision() {
    let cluster = till::<2>();

    let replies =
        [("1", 20), ("2", 2000)].map(|(v, amount)| post(&cluster, 0, "update", v, amount));

    let found = replies.map(|reply| (reply.status, reply.body.get("outcome").cloned()));
    assert_eq!(found, [(200, None), (200, Some(json!(LARGE)))]);
}

#[test]
fn update_retried_across_an_upgrade_is_applied_once() {
    let mut cluster = till::<1>();
    let token = cluster.ask(0, "GET session", &[], "").session;
    let send = |cluster: &Cluster, at, version| {
        let key = ("Idempotency-Key", "sale");
        cluster.ask(at, "POST update", &[key, ("Chinwag-Session", &token), (VERSION, version)], "5")
    };
    let first = send(&cluster, 0, "1");

    let new = upgrade(&mut cluster);
    let [again, in_cents] = ["1", "2"].map(|version| send(&cluster, new, version));

    assert_eq!((again.status, again.body), (200, first.body));
    assert_eq!(result(&in_cents), json!([422, "2", "key_reused"]));
    assert_eq!(result(&post(&cluster, new, "query", "2", 0)), json!([200, "2", 500]));
}

#[test]
fn watch_continues_in_its_version_after_an_upgrade() {
    let mut cluster = till::<1>();
    let path = "GET watch?query=1&service_version=1";
    let started = next_event(&mut begin(&cluster.urls[0], path, "", ""));
    let new = upgrade(&mut cluster);
    post(&cluster, new, "update", "2", 500);

    let path = format!("{path}&since={}", started["cursor"].as_str().unwrap());
    let mut watch = begin(&cluster.urls[new], &path, "", "");
    let resumed = next_event(&mut watch);

    assert_eq!([&started["answer"], &resumed["answer"]], [1, 6]);
}

#[test]
fn watch_of_an_earlier_version_gets_no_operations() {
    let cluster = till::<2>();
    let mut watches = [1, 2].map(|version| {
        let path = format!("GET watch?query=0&service_version={version}");
        let mut watch = begin(&cluster.urls[0], &path, "", "");
        next_event(&mut watch);
        watch
    });

    post(&cluster, 0, "update", "2", 500);
    let events = watches.each_mut().map(next_event);
    post(&cluster, 0, "update", "2", 1);

    let found =
        events.map(|event| json!([event["kind"], event["updates"][0]["op"], event["answer"]]));
    assert_eq!(found, [json!(["too_old", null, 5]), json!(["changed", 500, 500])]);
    assert_eq!(read_until(&mut watches[0], "event: "), "event: failed");
    assert_eq!(next_event(&mut watches[0])["code"], "other_version");
}

#[test]
fn old_gateway_serves_requests_and_watches() {
    let mut cluster = till::<2>();
    let old = cluster.add_gateway::<Till<1>>(&open_to_all());

    cluster.ask(old, "POST update", &[], "5");
    let mut watch = begin(&cluster.urls[old], "GET watch?query=0", "", "");

    assert_eq!(result(&cluster.ask(old, "POST query", &[], "0")), json!([200, "1", 5]));
    assert_eq!(result(&post(&cluster, 0, "query", "2", 0)), json!([200, "2", 500]));
    assert_eq!(next_event(&mut watch)["answer"], 5);
}

#[test]
fn retry_at_a_compatible_version_is_applied_once() {
    let mut cluster = till::<1>();
    let token = cluster.ask(0, "GET session", &[], "").session;
    let headers = [("Idempotency-Key", "sale"), ("Chinwag-Session", &token)];
    let first = cluster.ask(0, "POST update", &headers, "5");

    cluster.stop(0);
    cluster.restart::<Till<3>>(0);
    let new = cluster.add_gateway::<Till<3>>(&open_to_all());
    let again = cluster.ask(new, "POST update", &headers, "5");

    assert_eq!((again.status, again.body), (200, first.body));
    assert_eq!(result(&post(&cluster, new, "query", "3", 0)), json!([200, "3", 5]));
}
