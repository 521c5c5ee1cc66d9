//! Tests that another program can embed a replica and a client, and start each of them with a single call.

use crate::mistakes::{Inventory, Op};
use chinwag::{Config, Server, blocking::Client};
use chinwag_runtime::net;
use std::{
    fs,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

#[test]
fn a_replica_and_a_client_take_one_call_each() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rm0.toml");
    let address = net::free_addresses(1).unwrap()[0];
    let text = format!(
        "cluster = 'embedded'\nservice = 'Inventory'\nreplicas = ['{address}']\n\
         [replica]\nid = 0\ndata_dir = 'rm0'"
    );
    fs::write(&path, text).unwrap();

    assert!(Server::<Inventory>::open(&path).is_err(), "it has no data directory yet");
    let server = Server::<Inventory>::create(&path).unwrap();
    let stop = server.stop_flag();
    let serving = thread::spawn(|| server.run());

    let client = Client::<Inventory>::connect(&Config::read(&path).unwrap()).unwrap();
    client.update(Op::Restock(1)).unwrap();
    let posted: Vec<_> = (0..100).map(|_| client.post(Op::Restock(1)).unwrap()).collect();
    assert!(posted.is_sorted_by(|a, b| a < b));
    client.flush().unwrap();
    assert_eq!(client.query(()).unwrap().0[0], 101);

    let touch = || {
        client.post(Op::Touch).unwrap();
        client.flush().unwrap();
        client.query(()).unwrap().0[4]
    };
    let first_ms = touch();
    let touched_at = Instant::now();
    while touched_at.elapsed() < Duration::from_millis(3) {
        client.query(()).unwrap();
    }
    assert!(touch() > first_ms, "a posted update has the time of its call");

    // Dropping the client flushes its posted updates.
    for _ in 0..100 {
        client.post(Op::Restock(1)).unwrap();
    }
    drop(client);
    assert_eq!(
        Client::<Inventory>::connect(&Config::read(&path).unwrap()).unwrap().query(()).unwrap().0
            [0],
        201
    );

    stop.store(true, Ordering::Relaxed);
    serving.join().unwrap().unwrap();
    assert!(Server::<Inventory>::open(&path).is_ok());
}
