//! A replica and a client inside another program. Each takes one call.

use chinwag::{Client, Config, Server, net, services::Counter};
use std::{fs, sync::atomic::Ordering, thread};

#[test]
fn a_replica_and_a_client_take_one_call_each() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rm0.toml");
    let address = net::free_addresses(1).unwrap()[0];
    let text = format!(
        "cluster = 'embedded'\nservice = 'counter'\nreplicas = ['{address}']\n\
         [replica]\nid = 0\ndata_dir = 'rm0'"
    );
    fs::write(&path, text).unwrap();
    assert!(Server::<Counter>::open(&path).is_err(), "it has no data directory yet");
    let server = Server::<Counter>::create(&path).unwrap();
    let stop = server.stop_flag();
    let serving = thread::spawn(|| server.run());

    let mut client = Client::<Counter>::connect(&Config::read(&path).unwrap()).unwrap();
    client.update(1).unwrap();
    let posted: Vec<_> = (0..100).map(|_| client.post(1).unwrap()).collect();
    assert!(posted.is_sorted_by(|a, b| a < b));
    client.flush().unwrap();
    assert_eq!(client.query(()).unwrap(), 101);
    for _ in 0..100 {
        client.post(1).unwrap();
    }
    drop(client);
    assert_eq!(
        Client::<Counter>::connect(&Config::read(&path).unwrap()).unwrap().query(()).unwrap(),
        201
    );

    stop.store(true, Ordering::Relaxed);
    serving.join().unwrap().unwrap();
    assert!(Server::<Counter>::open(&path).is_ok());
}
