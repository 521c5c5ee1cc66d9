//! Ordered updates of real replicas, which are killed while clients deposit and withdraw.

use crate::processes::{Cluster, PATIENCE, wait_until};
use chinwag::{
    ReplicaId,
    runtime::{ClientError, Route},
    services::{BankAccount, BankOp, Store, StoreOp, StoreQuery},
};
use std::{
    sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst},
    thread,
    time::Duration,
};

/// The operations of the clients. Each client repeats one of them.
const CLIENTS: [BankOp; 5] = [
    BankOp::Deposit(5),
    BankOp::Withdraw(3),
    BankOp::Withdraw(3),
    BankOp::Withdraw(4),
    BankOp::Withdraw(4),
];

/// The number of times that a replica is killed.
const KILLS: usize = 9;

#[test]
fn no_account_is_overdrawn_while_leaders_are_killed() {
    let mut cluster = Cluster::start::<BankAccount>(3, 0);
    let is_over = AtomicBool::new(false);
    let [balance, unclear] = [0; 2].map(AtomicI64::new);
    thread::scope(|scope| {
        for op in CLIENTS {
            let mut client = cluster.client::<BankAccount>(PATIENCE);
            let (is_over, balance, unclear) = (&is_over, &balance, &unclear);
            scope.spawn(move || {
                let change = match op {
                    BankOp::Deposit(amount) => i64::from(amount),
                    BankOp::Withdraw(amount) => -i64::from(amount),
                    BankOp::Refused(_) | BankOp::Interest(_) => 0,
                };
                while !is_over.load(SeqCst) {
                    match client.update(op.clone()) {
                        Ok(_) => balance.fetch_add(change, SeqCst),
                        Err(ClientError::Declined(_)) => 0,
                        Err(_) => unclear.fetch_add(change.abs(), SeqCst),
                    };
                }
            });
        }
        for id in (0..3).cycle().take(KILLS) {
            thread::sleep(Duration::from_millis(200));
            cluster.kill(id);
            cluster.run(id, false);
        }
        is_over.store(true, SeqCst);
    });

    let (expected, unclear) = (balance.load(SeqCst), unclear.load(SeqCst));
    let mut client = cluster.client::<BankAccount>(PATIENCE);
    let all = client.update(BankOp::Withdraw(u32::MAX));
    assert!(matches!(all, Err(ClientError::Declined(_))), "{all:?}");
    for id in 0..3 {
        client.set_route(Route::Only(ReplicaId(id)));
        wait_until("the replica has every update", || {
            client.query(()).is_ok_and(|balance| {
                assert!(balance >= 0, "rm{id} is overdrawn: {balance}");
                (balance - expected).abs() <= unclear
            })
        });
    }
}

#[test]
fn one_of_several_clients_gets_a_lock_and_a_fresh_read_shows_it() {
    let cluster = Cluster::start::<Store>(3, 0);
    let change = |expected: Option<&str>, value: Option<&str>| StoreOp::CompareAndSet {
        key: "printer".into(),
        expected: expected.map(Into::into),
        value: value.map(Into::into),
    };
    let lock = |holder: &str| {
        let mut client = cluster.client::<Store>(PATIENCE);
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

        let mut client = cluster.client::<Store>(PATIENCE);
        for id in 0..3 {
            client.set_route(Route::Fastest);
            client.synchronize().unwrap();
            client.set_route(Route::Only(ReplicaId(id)));
            let answer = client.query(StoreQuery::Get("printer".into())).unwrap();
            assert_eq!(answer.texts(), [holder]);
        }
        client.set_route(Route::Fastest);
        client.update(change(Some(holder), None)).unwrap();
    }
}
