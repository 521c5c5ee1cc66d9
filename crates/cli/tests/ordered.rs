//! Tests ordered updates, which go through consensus, with real replicas whose leader is killed repeatedly.

use crate::common::processes::{Cluster, TIMEOUT, text, wait_until};
use chinwag_node::{
    client::{ClientError, Route},
    config::Config,
};
use chinwag_proto::{
    causal::ReplicaId,
    service::{AppliedUpdate, Order, Service},
};
use chinwag_runtime::{client::blocking::Client, net, server::Server};
use chinwag_service::{
    demos::{BankAccount, BankOp},
    store::{Store, StoreOp, StoreQuery},
};
use serde::{Deserialize, Serialize};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use std::{assert_matches, sync::Mutex, thread, time::Duration};

const CLIENTS: usize = 3;

fn kills() -> usize {
    if crate::common::processes::is_program_optimised() { 100 } else { 4 }
}

/// The number of ordered updates that each client sends per killed leader.
const TURNS: usize = 12;

/// The sequential specification: an unreplicated balance, and the number of operations on it.
#[derive(Clone, Copy, Debug, Default)]
struct Number {
    value: u32,
    position: u64,
}

impl SequentialSpec for Number {
    /// The amount of a withdrawal.
    type Op = u32;
    /// Whether the operation is granted, and its position.
    type Ret = (bool, u64);

    fn invoke(&mut self, amount: &u32) -> Self::Ret {
        let next = self.value.checked_sub(*amount);
        self.value = next.unwrap_or(self.value);
        self.position += 1;
        (next.is_some(), self.position)
    }
}

struct Load {
    cluster: Cluster,
    clients: [Client<BankAccount>; CLIENTS],
    expected: Number,
    granted: u64,
}

impl Load {
    fn on(cluster: Cluster) -> Self {
        let clients = [(); CLIENTS].map(|()| cluster.client(TIMEOUT));
        Self { cluster, clients, expected: Number::default(), granted: 0 }
    }

    /// Kills the leader while all clients withdraw money. Each update must get a reply, and the
    /// history must be linearizable.
    fn round(&mut self, round: usize) {
        let history = Mutex::new(LinearizabilityTester::new(self.expected));
        let cluster = Mutex::new(&mut self.cluster);

        let work = |number: usize, client: &Client<BankAccount>| {
            for turn in 0..TURNS {
                if (number, turn) == (round % CLIENTS, 1 + round % 4) {
                    kill_leader(&mut cluster.lock().unwrap(), round);
                }
                assert!(client.query(()).unwrap() >= 0, "the account is overdrawn");

                let amount = 3 + number as u32;
                history.lock().unwrap().on_invoke(number, amount).unwrap();
                let result = client.update(BankOp::Withdraw(amount));
                assert_matches!(result, Ok(_) | Err(ClientError::Declined(_)));
                let reply = (result.is_ok(), client.connection().seen().ordered());
                history.lock().unwrap().on_return(number, reply).unwrap();
            }
        };

        thread::scope(|scope| {
            for (number, client) in self.clients.iter().enumerate() {
                scope.spawn(move || work(number, client));
            }
        });

        let history = history.into_inner().unwrap();
        let Some(order) = history.serialized_history() else {
            panic!("not linearizable: {history:?}")
        };
        self.granted += order.iter().filter(|(op, _)| self.expected.invoke(op).0).count() as u64;
    }

    fn report(&self) {
        let all = self.expected.position;
        let granted = self.granted;
        println!("{} leaders killed, {all} ordered updates, {granted} granted", kills());
        assert!(0 < granted && granted < all);
    }
}

/// Sends SIGKILL to the leader, and restarts it: at once, or after the others had time to replace it.
fn kill_leader(cluster: &mut Cluster, round: usize) {
    let mut leader = None;
    wait_until("a replica leads", || {
        leader =
            (0..3).find(|id| cluster.status::<BankAccount>(*id).is_some_and(|status| status.leads));
        leader.is_some()
    });
    cluster.kill(leader.unwrap());
    thread::sleep(Duration::from_millis(if round % 4 == 1 { 700 } else { 0 }));
    cluster.run(leader.unwrap());
}

#[test]
fn withdrawals_are_linearizable_while_leaders_are_killed() {
    let mut load = Load::on(Cluster::start::<BankAccount>(3, 0));
    for round in 0..kills() {
        load.clients[0].update(BankOp::Deposit(100)).unwrap();
        load.expected.value += 100;
        let token = load.clients[0].token();
        for client in &load.clients {
            client.merge_token(&token).unwrap();
        }

        load.round(round);
    }

    load.cluster.wait_until_all_agree::<BankAccount>();
    assert_eq!(load.cluster.answers::<BankAccount>(&()), [i64::from(load.expected.value); 3]);
    load.report();
}

#[test]
fn exactly_one_client_gets_a_lock() {
    let cluster = Cluster::start::<Store>(3, 0);
    let change = |expected: Option<&str>, value: Option<&str>| StoreOp::CompareAndSet {
        key: "printer".into(),
        expected: expected.map(Into::into),
        value: value.map(Into::into),
    };
    let lock = |holder: &str| {
        let client = cluster.client::<Store>(TIMEOUT);
        match client.update(change(None, Some(holder))) {
            Ok(done) => Some((holder.to_owned(), done.ts.ordered())),
            Err(ClientError::Declined(_)) => None,
            Err(error) => panic!("{error}"),
        }
    };
    let mut last = 0;
    for _ in 0..5 {
        let holders = thread::scope(|scope| {
            let all = ["ann", "bob", "eve"].map(|holder| scope.spawn(move || lock(holder)));
            all.map(|thread| thread.join().unwrap()).into_iter().flatten().collect::<Vec<_>>()
        });
        let [(holder, position)] = &holders[..] else { panic!("{holders:?}") };
        assert!(*position > last, "a fencing number is higher than all before");
        last = *position;

        let client = cluster.client::<Store>(TIMEOUT);
        for id in 0..3 {
            client.set_route(Route::Fastest);
            client.synchronize().unwrap();
            client.set_route(Route::Only(ReplicaId(id)));
            let answer = client.query(StoreQuery::Lookup("printer".into())).unwrap();
            assert_eq!(answer.texts(), [holder]);
        }
        client.set_route(Route::Fastest);
        assert_matches!(client.post(change(None, None)), Err(ClientError::Declined(_)));
        client.update(change(Some(holder), None)).unwrap();
    }
}

#[test]
fn read_replica_reads_fresh_and_blocks_no_immediate_update() {
    let mut cluster = Cluster::start::<BankAccount>(1, 1);
    let client = cluster.client::<BankAccount>(TIMEOUT);
    client.update(BankOp::Deposit(100)).unwrap();

    cluster.kill(1);
    client.update(BankOp::Interest(10)).unwrap();
    cluster.run(1);

    assert_eq!(text(&cluster.call(&["query", "--fresh", "--replica", "1", "balance"])), "110");
}

#[test]
fn fresh_read_and_doctor_name_the_missing_quorum() {
    let mut cluster = Cluster::start::<BankAccount>(2, 0);
    cluster.client::<BankAccount>(TIMEOUT).synchronize().unwrap();
    cluster.wait_until_all_agree::<BankAccount>();

    cluster.kill(1);

    let says = |words: &[&str], text| format!("{:?}", cluster.call(words)).contains(text);
    let fresh = ["query", "--fresh", "--timeout-ms", "500", "balance"];
    wait_until("the read names the cause", || says(&fresh, "quorum"));
    wait_until("doctor names the cause", || says(&["doctor"], "need 2 of the 2 members"));
}

/// A faulty service whose fence, the no-op that a fresh read sends through consensus, is a causal update and
/// so orders nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Unfenced;

impl Service for Unfenced {
    const NAME: &'static str = "unfenced";
    type Op = usize;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, usize>) {}

    fn answer(&self, (): &()) {}

    fn order(op: &usize) -> Order {
        [Order::Causal, Order::Forced, Order::Immediate][*op]
    }

    fn fence() -> Option<usize> {
        Some(0)
    }
}

#[test]
fn fresh_reads_and_immediate_updates_need_a_fence() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rm0.toml");
    let address = net::free_addresses(1).unwrap()[0];
    let cluster = format!("cluster = 'c'\nservice = 'unfenced'\nreplicas = ['{address}']");
    std::fs::write(&path, cluster + "\n[replica]\nid = 0\ndata_dir = 'rm0'").unwrap();
    let server = Server::<Unfenced>::create(&path).unwrap();
    let stop = server.stop_flag();
    let serving = thread::spawn(|| server.run());
    let client = Client::<Unfenced>::connect(&Config::read(&path).unwrap()).unwrap();
    client.synchronize().expect("no ordered update exists");

    client.update(1).unwrap();

    assert_matches!(client.synchronize(), Err(ClientError::NoFence));
    assert_matches!(client.update(2), Err(ClientError::NoFence));
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    serving.join().unwrap().unwrap();
}
