//! Tests that connections to the HTTP API cannot use up the file descriptors of a replica process.

use crate::common::processes::{Process, TIMEOUT, program};
use chinwag_node::replica::CHECKPOINT_BYTES_MIN;
use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::Command,
};

#[test]
fn idle_connections_leave_descriptors_for_checkpoints() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"ulimit -n 100; exec "$0" cluster --replicas 1 --api --json --dir "$1""#;
    let mut command = Command::new("sh");
    command.args(["-c", script, program()]).arg(directory.path());
    let (_cluster, started) = Process::spawn_json(&mut command);
    let address = started["replicas"][0]["api"].as_str().unwrap().split('/').nth(2).unwrap();
    let writer = TcpStream::connect(address).unwrap();
    writer.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut lines = BufReader::new(&writer).lines().map_while(Result::ok);
    let mut put = |bytes| {
        let head = format!("PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}");
        write!(&writer, "{head}\r\n\r\n{}", "v".repeat(bytes)).is_ok()
            && lines.find(|line| line.starts_with("HTTP/")).is_some_and(|line| line.contains("200"))
    };

    let first = put(1);
    let _idle: Vec<_> = (0..110).map(|_| TcpStream::connect(address).unwrap()).collect();
    let stored = (0..20).take_while(|_| put(CHECKPOINT_BYTES_MIN / 16)).count();

    assert_eq!((first, stored), (true, 20));
}
