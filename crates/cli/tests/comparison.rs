//! Tests that `doctor` finds replicas whose values have diverged. The service in this file can make the usual
//! mistakes, such as reading the clock or having updates that do not commute.

use crate::common::processes::{self, chinwag, wait_until};
use chinwag_node::{client::Route, config::Config, replica::CHECKPOINT_BYTES_MIN};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::{AppliedUpdate, MigrateFrom, Migrations, Service},
};
use chinwag_runtime::{client::blocking::Client, net, server::Server};
use chinwag_service::{dynamic::erased, store::Store};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Stock<const VERSION: u32> {
    level: i64,
    list: Vec<u128>,
    tags: HashMap<u8, HashSet<u32>>,
    tombstones: BTreeMap<u32, Timestamp>,
    #[serde(skip)]
    deliveries: i64,
}

/// Equality ignores `deliveries`, because the replica would otherwise refuse every checkpoint.
impl<const VERSION: u32> PartialEq for Stock<VERSION> {
    fn eq(&self, other: &Self) -> bool {
        (self.level, &self.list, &self.tags) == (other.level, &other.list, &other.tags)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Op {
    Add(i64),
    Tag(u32),
    Bury(u32),
    // The remaining operations are deliberate mistakes.
    Assign(i64),
    Append(u128),
    AppendTime,
    AppendAll(HashSet<u128>),
    Deliver(String),
}

impl<const VERSION: u32> Service for Stock<VERSION> {
    const NAME: &str = "stock";
    const VERSION: u32 = VERSION;
    type Op = Op;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match update.op {
            Op::Add(amount) => self.level += amount,
            Op::Tag(tag) => self.tags.entry(*tag as u8 % 8).or_default().extend(*tag..tag + 20),
            Op::Bury(key) => drop(self.tombstones.insert(*key, update.ts.clone())),
            Op::Assign(level) => self.level = *level,
            Op::Append(number) => self.list.push(*number),
            Op::AppendTime => self.list.push(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos()),
            Op::AppendAll(numbers) => self.list.extend(numbers),
            Op::Deliver(_) => {
                self.deliveries += 1;
                self.level += self.deliveries;
            }
        }
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.tombstones.retain(|_, ts| !everywhere.covers(ts));
    }

    fn answer(&self, (): &()) -> i64 {
        self.level
    }

    fn migrations() -> Migrations<Self> {
        Migrations::new(
            erased::migrations_from::<Stock<1>, Stock<2>>().last.filter(|_| VERSION > 1),
        )
    }
}

/// This migration is deliberately wrong: it scales the value, but not the operations.
impl MigrateFrom<Stock<1>> for Stock<2> {
    fn migrate_value(old: Stock<1>) -> Self {
        Self { level: old.level * 100, ..Self::default() }
    }

    fn migrate_op(old: Op) -> Op {
        old
    }
}

/// Three replicas in threads of this process.
struct Site {
    directory: tempfile::TempDir,
    running: BTreeMap<u16, (Arc<AtomicBool>, JoinHandle<()>)>,
}

impl Site {
    fn new() -> Self {
        let mut site = Self { directory: tempfile::tempdir().unwrap(), running: BTreeMap::new() };
        let addresses = net::free_addresses(3).unwrap();
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        for id in 0..3 {
            let text = format!(
                "cluster = 'test'\nservice = 'stock'\nreplicas = {addresses:?}\n\
                 [replica]\nid = {id}\ndata_dir = 'rm{id}'\ngossip_interval_ms = 20"
            );
            fs::write(site.config(id), text).unwrap();
        }

        crate::common::processes::create::<Stock<1>>((0..3).map(|id| site.config(id)));
        for id in 0..3 {
            site.run(id, Server::<Stock<1>>::open(site.config(id)).unwrap());
        }

        for id in 0..3 {
            site.update(id, Op::Add(0));
        }
        site.verdict_of_all();
        site
    }

    fn config(&self, id: u16) -> PathBuf {
        self.directory.path().join(format!("rm{id}.toml"))
    }

    fn run<S: Service>(&mut self, id: u16, server: Server<S>) {
        self.running.insert(id, (server.stop_flag(), thread::spawn(|| server.run().unwrap())));
    }

    fn start<const VERSION: u32>(&mut self, id: u16) {
        self.run(id, processes::reopen::<Stock<VERSION>>(&self.config(id)));
    }

    fn stop(&mut self, id: u16) {
        let (stop, thread) = self.running.remove(&id).unwrap();
        stop.store(true, Ordering::Relaxed);
        thread.join().unwrap();
    }

    /// Sends an update without dependencies, as soon as the replica accepts updates.
    fn update(&self, id: u16, op: Op) {
        let config = Config::read(self.config(id)).unwrap();
        let client = processes::connect::<Stock<1>>(&config, processes::TIMEOUT);
        wait_until("the replica is ready", || {
            client
                .status(ReplicaId(id), Duration::from_secs(1))
                .is_some_and(|status| !status.recovering)
        });
        client.set_route(Route::Only(ReplicaId(id)));
        client.update(op).unwrap();
    }

    /// Lets rm2 apply one update first, and the others another one.
    fn update_concurrently(&mut self, first: Op, second: Op) {
        self.stop(2);
        self.update(0, first);
        self.stop(1);
        self.stop(0);
        self.start::<1>(2);
        self.update(2, second);
        self.start::<1>(0);
        self.start::<1>(1);
    }

    fn doctor(&self, options: &[&str]) -> (Option<i32>, String) {
        let mut command = chinwag();
        let output = command.arg("doctor").args(options).env("CHINWAG_CONFIG", self.config(0));
        let output = output.output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    fn verdicts(&self) -> Vec<Value> {
        let (_, lines) = self.doctor(&["--json"]);
        let objects = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        objects.filter(|object| object.get("values").is_some()).collect()
    }

    /// Waits until all replicas have all updates, and until `doctor` has compared them.
    fn verdict_of_all(&self) -> Value {
        let client = Client::<Stock<1>>::connect(&Config::read(self.config(0)).unwrap()).unwrap();
        wait_until("all replicas have the same updates", || {
            let statuses = client.statuses(Duration::from_secs(1));
            let applied: Vec<_> = statuses.into_iter().flatten().map(|s| s.value_ts).collect();
            applied.len() == 3 && applied.iter().all(|ts| *ts == applied[0])
        });
        let mut verdicts = Vec::new();
        wait_until("all replicas are compared", || {
            verdicts = self.verdicts();
            verdicts.iter().all(|verdict| verdict["values"] != "not compared")
        });
        assert_eq!(verdicts.len(), 1, "{verdicts:?}");
        verdicts.remove(0)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (stop, thread) in std::mem::take(&mut self.running).into_values() {
            stop.store(true, Ordering::Relaxed);
            let _ = thread.join();
        }
    }
}

fn equal(replicas: &[u16]) -> Value {
    json!({ "values": "equal", "replicas": replicas })
}

#[test]
fn correct_service_is_equal_also_under_traffic() {
    let mut site = Site::new();
    site.update_concurrently(Op::Tag(0), Op::Tag(8));
    let is_over = AtomicBool::new(false);

    let mut verdicts = Vec::new();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 0..30_000 {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                site.update(number as u16 % 3, Op::Tag(number));
                site.update(0, Op::Bury(number));
            }
        });
        while !verdicts.contains(&equal(&[0, 1, 2])) && !writer.is_finished() {
            verdicts.extend(site.verdicts());
        }
        is_over.store(true, Ordering::Relaxed);
    });

    assert!(verdicts.iter().all(|verdict| verdict["values"] != "different"), "{verdicts:?}");
    assert!(verdicts.contains(&equal(&[0, 1, 2])), "{verdicts:?}");
}

/// rm0 drops the tombstone, because it has heard from both peers. rm1 keeps it, because rm2 is down.
#[test]
fn tombstones_and_absent_replicas_raise_no_alarm() {
    let mut site = Site::new();
    site.stop(1);
    site.update(2, Op::Bury(1));
    wait_until("rm0 has the tombstone", || site.verdicts().contains(&equal(&[0, 2])));
    site.stop(2);

    site.start::<1>(1);

    let absent = json!({ "values": "not compared", "replicas": [2], "reason": "no answer" });
    wait_until("rm0 and rm1 are compared", || {
        let verdicts = site.verdicts();
        assert!(verdicts.iter().all(|verdict| verdict["values"] != "different"), "{verdicts:?}");
        verdicts == [equal(&[0, 1]), absent.clone()]
    });
}

#[test]
fn updates_that_do_not_commute_are_found() {
    for [first, second] in [[Op::Assign(1), Op::Assign(2)], [Op::Append(1), Op::Append(2)]] {
        let mut site = Site::new();

        site.update_concurrently(first, second);

        assert_eq!(site.verdict_of_all()["values"], "different");
    }
}

#[test]
fn clock_and_hash_order_are_found() {
    for op in [Op::AppendTime, Op::AppendAll((0..50).collect())] {
        let site = Site::new();

        site.update(0, op);

        assert_eq!(site.verdict_of_all()["groups"], json!([[0], [1], [2]]));
        let (code, said) = site.doctor(&[]);
        assert_eq!(code, Some(1));
        assert!(said.contains("one value on rm0; another on rm1; another on rm2"), "{said}");
    }
}

#[test]
fn skipped_field_is_found_when_it_changes_stored_data() {
    let mut site = Site::new();
    for _ in 0..9 {
        site.update(1, Op::Deliver("x".repeat(CHECKPOINT_BYTES_MIN / 8)));
    }
    site.verdict_of_all();

    site.stop(1);
    site.start::<1>(1);
    site.update(1, Op::Deliver(String::new()));

    assert_eq!(site.verdict_of_all()["groups"], json!([[0, 2], [1]]));
}

#[test]
fn wrong_migration_is_found_after_the_upgrade() {
    let mut site = Site::new();
    site.stop(2);
    site.update(0, Op::Add(1));
    wait_until("rm1 has the update", || site.verdicts().contains(&equal(&[0, 1])));

    site.start::<2>(2);
    let reason = "the versions of the service do not match";
    let newer = json!({ "values": "not compared", "replicas": [2], "reason": reason });
    wait_until("rm2 is not compared", || site.verdicts() == [equal(&[0, 1]), newer.clone()]);
    for id in [0, 1] {
        site.stop(id);
        site.start::<2>(id);
    }

    assert_eq!(site.verdict_of_all()["groups"], json!([[0, 1], [2]]));
}

#[test]
fn store_is_compared_with_keys_and_with_read_replicas() {
    let cluster = processes::Cluster::start_with_keys::<Store>(2);
    let with_read_replica = processes::Cluster::start::<Store>(2, 1);

    for (cluster, names) in [(cluster, "rm0, rm1"), (with_read_replica, "rm0, rm1, rm2")] {
        processes::text(&cluster.call(&["update", "put", "door", "open"]));

        wait_until("all replicas are compared", || {
            let said = String::from_utf8(cluster.call(&["doctor"]).stdout).unwrap();
            said.ends_with(&format!("values: equal on {names}\n"))
        });
        let said =
            String::from_utf8(cluster.call(&["doctor", "--compare-ms", "0"]).stdout).unwrap();
        assert!(said.ends_with(&format!("not compared on {names}: --compare-ms is 0\n")), "{said}");
    }
}
