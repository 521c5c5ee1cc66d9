//! Tests the store's own commands with real processes: locks, expiry, versions, export and import.

use crate::common::processes::{Cluster, Process, TIMEOUT, chinwag, text, toml_of, wait_until};
use chinwag_node::client::{ClientSetup, Route};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::client::{
    LeaseError,
    blocking::{Client, Lease},
};
use chinwag_service::store::{Direction, PAGE_BYTES, Page, Store, StoreOp, StoreQuery};
use rustix::process::Signal;
use serde_json::json;
use std::{
    assert_matches, fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, UdpSocket},
    process::{Output, Stdio},
    time::{Duration, Instant},
};

fn run(cluster: &Cluster, line: &str) -> Output {
    cluster.call(&line.split(' ').collect::<Vec<_>>())
}

fn error(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Starts a holder of the lock `printer`, and returns it with its fencing token.
fn holder(cluster: &Cluster, ttl: &str) -> (Process, u64) {
    let script = "echo $CHINWAG_FENCE; exec sleep 600";
    let words = ["lock", "--ttl", ttl, "printer", "--", "sh", "-c", script];
    let (process, fence) = Process::spawn_json(&mut cluster.command(&words));
    (process, fence.as_u64().unwrap())
}

#[test]
fn lock_of_a_killed_holder_goes_to_the_next() {
    let cluster = Cluster::start::<Store>(3, 0);
    let (first, first_fence) = holder(&cluster, "4s");

    first.signal(Signal::KILL);
    let (_second, second_fence) = holder(&cluster, "1h");

    let third = run(&cluster, "lock --wait 0s printer -- true");
    assert!(second_fence > first_fence);
    assert_matches!(error(&third), (Some(75), reason) if reason.contains("another holder"),
        "{third:?}");
}

#[test]
fn lock_returns_the_exit_code_and_frees_the_key() {
    let cluster = Cluster::start::<Store>(1, 0);

    let failed = cluster.call(&["lock", "--ttl", "1h", "printer", "--", "sh", "-c", "exit 9"]);
    let missing = run(&cluster, "lock --ttl 1h --wait 0s printer -- no-such-program");
    let (stopped, _) = holder(&cluster, "1h");

    assert_eq!([failed.status.code(), missing.status.code()], [Some(9), Some(2)]);
    assert_eq!(stopped.terminate().code(), Some(128 + 15));
    assert_eq!(text(&run(&cluster, "query keys")), "");
}

#[test]
fn lock_stops_its_command_after_losing_the_lease() {
    let mut cluster = Cluster::start::<Store>(1, 0);

    let (robbed, _) = holder(&cluster, "4s");
    text(&run(&cluster, "update delete printer"));
    let after_deletion = robbed.wait().code();
    let (alone, _) = holder(&cluster, "4s");
    cluster.kill(0);

    assert_eq!([after_deletion, alone.wait().code()], [Some(7); 2]);
}

/// The child holds a lock on a file for as long as it lives.
#[test]
fn child_that_ignores_sigterm_ends_before_the_next_holder_begins() {
    let cluster = Cluster::start::<Store>(1, 0);
    let child = "(trap '' TERM; exec flock \"$0\" sh -c 'echo 0; exec sleep 600') & wait";
    // `timeout` makes a process group of its own.
    let cases = [("killed", Signal::KILL, &["timeout", "600"][..]), ("paused", Signal::STOP, &[])];
    for (key, signal, wrapper) in cases {
        let mut command = cluster.command(&["lock", "--ttl", "4s", key, "--"]);
        command.args(wrapper).args(["sh", "-c", child]).arg(cluster.file(key));
        let (first, _) = Process::spawn_json(&mut command);

        first.signal(signal);

        let mut next = cluster.command(&["lock", key, "--", "flock", "--nonblock"]);
        text(&next.arg(cluster.file(key)).arg("true").output().unwrap());
    }
}

#[test]
fn updates_of_a_command_are_guarded() {
    let cluster = Cluster::start::<Store>(1, 0);
    let script =
        "$0 update put a held; env -u CHINWAG_GUARDS $0 update delete job; $0 update put b lost";

    let mut command = cluster.command(&["lock", "--ttl", "1h", "job", "--", "sh", "-c", script]);
    let program = command.get_program().to_owned();
    let (code, reason) = error(&command.arg(program).output().unwrap());

    assert!(code == Some(7) && reason.contains("does not hold the lock \"job\""), "{reason}");
    assert_eq!(text(&run(&cluster, "query entries")), "a: held");
}

#[test]
fn lock_is_not_blamed_for_an_invalid_update() {
    let cluster = Cluster::start::<Store>(1, 0);
    let mut command = cluster.command(&["lock", "job", "--"]);
    let program = command.get_program().to_owned();

    command.arg(program).args(["update", "batch", "put", "k", "100", "and", "add", "k", "1"]);
    let (_, reason) = error(&command.output().unwrap());

    assert!(reason.contains("another kind") && !reason.contains("CHINWAG_GUARDS"), "{reason}");
}

#[test]
fn lease_is_renewed_until_its_release() {
    let cluster = Cluster::start::<Store>(3, 0);
    let [ann, bob] = [(); 2].map(|()| cluster.client::<Store>(TIMEOUT));
    let ttl = Duration::from_secs(9);
    let lease = Lease::acquire(&cluster.config, &ann, "printer", ttl, None).unwrap();
    let end = || Instant::now() + lease.remaining().unwrap();
    let first = end();

    wait_until("the lease is renewed", || end() > first + ttl / 4);
    let taken = Lease::acquire(&cluster.config, &bob, "printer", ttl, Some(Duration::ZERO));
    lease.release(&ann).unwrap();
    let next = Lease::acquire(&cluster.config, &bob, "printer", ttl, None).unwrap();

    assert_matches!(taken, Err(LeaseError::Taken(_)));
    assert!(next.is_held());
}

const HOUR: Duration = Duration::from_secs(3_600);

/// Starts replicas without regular gossip, so that the leader learns of a write only as a dependency.
fn quiet_cluster() -> Cluster {
    Cluster::on_free_ports::<Store>(3)
        .launch::<Store>(|replica| replica.gossip_interval_ms = 3_600_000)
}

/// Writes at each replica, because any of them can lead. Returns a client that has seen the writes.
fn write_everywhere(cluster: &Cluster) -> Client<Store> {
    let all = cluster.client::<Store>(TIMEOUT);
    for id in cluster.ids() {
        let builder = Client::<Store>::builder(&cluster.config).timeout(TIMEOUT);
        let builder = builder.adapt_setup(|setup| ClientSetup { builds_on_latest: false, ..setup });
        let writer = builder.connect().unwrap();
        writer.set_route(Route::Only(ReplicaId(id)));
        writer.update(StoreOp::Put { key: "page".into(), value: id.to_string() }).unwrap();
        all.merge_token(&writer.token()).unwrap();
    }
    all
}

#[test]
fn terminated_replica_hands_its_updates_over() {
    let mut cluster = quiet_cluster();
    let client = cluster.client::<Store>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(0)));
    client.update(StoreOp::Put { key: "door".into(), value: "open".into() }).unwrap();

    assert!(cluster.terminate(0).success());

    client.set_route(Route::Fastest);
    assert_eq!(client.query(StoreQuery::Lookup("door".into())).unwrap().texts(), ["open"]);
}

#[test]
fn release_passes_on_the_session() {
    let cluster = quiet_cluster();
    let [ann, bob] = [(); 2].map(|()| cluster.client::<Store>(TIMEOUT));
    let lease = Lease::acquire(&cluster.config, &ann, "printer", HOUR, None).unwrap();
    ann.merge_token(&write_everywhere(&cluster).token()).unwrap();
    for _ in 0..50 {
        ann.post(StoreOp::Add { key: "pages".into(), amount: 1, ttl_ms: None }).unwrap();
    }

    lease.release(&ann).unwrap();
    let _next = Lease::acquire(&cluster.config, &bob, "printer", HOUR, None).unwrap();

    ann.flush().unwrap();
    assert!(
        bob.connection().seen().covers(&ann.connection().seen()),
        "{:?} {:?}",
        bob.connection().seen(),
        ann.connection().seen()
    );
}

#[test]
fn guarded_deletion_removes_a_value_that_the_leader_lacks() {
    let cluster = quiet_cluster();
    let holder = cluster.client::<Store>(TIMEOUT);
    let lease = Lease::acquire(&cluster.config, &holder, "printer", HOUR, None).unwrap();
    for id in cluster.ids() {
        let writer = cluster.client::<Store>(TIMEOUT);
        for client in [&writer, &holder] {
            client.set_route(Route::Only(ReplicaId(id)));
        }
        writer.update(StoreOp::Put { key: "login".into(), value: "ann".into() }).unwrap();

        lease.update(&holder, StoreOp::Delete("login".into())).unwrap();

        assert_eq!(
            holder.query(StoreQuery::Lookup("login".into())).unwrap().texts(),
            [""; 0],
            "rm{id}"
        );
    }
}

#[test]
fn update_takes_a_time_to_live_a_version_and_a_batch() {
    let cluster = Cluster::start::<Store>(1, 0);
    text(&run(&cluster, "update batch create a and and put b 2 --ttl 1h"));
    let read = text(&run(&cluster, "query read a"));
    let version =
        read.strip_prefix("a: and  (version ").unwrap().strip_suffix(", ttl 1h)").unwrap();

    let [first, second] =
        [(); 2].map(|()| run(&cluster, &format!("update put a 3 --if-version {version}")));
    let deletion = run(&cluster, "update delete c --ttl 1s");
    text(&run(&cluster, "update add c 1 --ttl 1ms"));
    text(&run(&cluster, "update replace b 2 3 --ttl 1ms"));

    assert_eq!([first.status.code(), second.status.code()], [Some(0), Some(1)]);
    assert_eq!(error(&deletion), (Some(2), "chinwag: --ttl: the update writes no value\n".into()));
    wait_until("the key expires", || text(&run(&cluster, "query entries")) == "a: 3");
}

#[test]
fn bytes_of_a_file_come_back_unchanged() {
    let cluster = Cluster::start::<Store>(1, 0);
    let bytes = [0, 255, b'\n'];
    fs::write(cluster.file("logo"), bytes).unwrap();

    text(
        &cluster
            .command(&["update", "put-file", "logo"])
            .arg(cluster.file("logo"))
            .output()
            .unwrap(),
    );

    assert_eq!(run(&cluster, "query get logo --raw").stdout, bytes);
}

/// Starts a replica with the smallest limit for values, so that short lines exceed updates and answers.
fn cluster_with_small_values() -> Cluster {
    let mut cluster = Cluster::on_free_ports::<Store>(1);
    cluster.config.value_bytes_max = Some(16 << 10);
    cluster.launch::<Store>(|_| {})
}

/// A deadline in the year 2001.
const PASSED_MS: u128 = 1_000_000_000_000;

/// Imports from a pipe, whose lines cannot be checked in advance.
fn import_piped(cluster: &Cluster, lines: &str) -> Output {
    let mut command = cluster.command(&["import", "-"]);
    let import = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The command stops reading at a bad line.
    let _ = import.stdin.as_ref().unwrap().write_all(lines.as_bytes());
    import.wait_with_output().unwrap()
}

/// Returns lines that each fill a page and an update, for keys from `k000` on.
fn large_lines(count: usize) -> String {
    let values = json!([{ "text": "x".repeat(PAGE_BYTES) }]);
    (0..count).map(|number| format!("{{\"key\":\"k{number:03}\",\"values\":{values}}}\n")).collect()
}

fn import(cluster: &Cluster, lines: &str) -> Output {
    fs::write(cluster.file("lines"), lines).unwrap();
    cluster.command(&["import"]).arg(cluster.file("lines")).output().unwrap()
}

#[test]
fn repeated_import_equals_the_export() {
    let cluster = cluster_with_small_values();
    let lines = [
        concat!(
            r#"{"key":"a","values":[{"counter":"2"},{"set":["e"]},{"text":"b"}],"ttl_ms":"3600000","#,
            r#""part":1,"more":true}"#
        ),
        r#"{"key":"a","values":[{"text":"a\u2028"},{"bytes":"AP8="}],"continued":true,"part":2}"#,
        r#"{"key":"c","values":[{"counter":"-10000000000000000000000"}]}"#,
        r#"{"key":"l","values":[{"map":{"f":"1"}},{"list":["z","a","z"]}]}"#,
        r#"{"key":"m","values":[{"map":{"e":"0","f":"beneath"}}],"part":1,"more":true}"#,
        r#"{"key":"m","values":[{"map":{"f":"shown"}}],"ttl_ms":"3600000","continued":true,"part":2}"#,
        r#"{"key":"s","values":[{"set":["p","q"]}],"part":1,"more":true}"#,
        r#"{"key":"s","values":[{"set":["r","s"]}],"ttl_ms":"3600000","continued":true,"part":2}"#,
        r#"{"key":"t","values":[{"counter":"5"}],"part":1,"more":true}"#,
        r#"{"key":"t","values":[{"counter":"1"}],"ttl_ms":"3600000","continued":true,"part":2}"#,
    ]
    .join("\n");
    text(&run(&cluster, "update insert s old"));

    let (code, reason) = error(&import(&cluster, &lines.replace("map", "mop")));
    let before = text(&run(&cluster, "query keys"));
    let repeated = import(&cluster, &lines);

    assert!(code == Some(2) && reason.contains("line 4: unknown variant `mop`"), "{reason}");
    assert_eq!([before, text(&repeated)], ["s", "imported 6 keys"]);
    let without_deadline = |line: &str| match line.split_once(r#","expires_ms":""#) {
        Some((before, after)) => [before, after.split_once('"').unwrap().1].concat(),
        None => line.to_owned(),
    };
    let exported: Vec<_> = text(&run(&cluster, "export")).lines().map(without_deadline).collect();
    assert_eq!(exported.join("\n"), lines);
}

#[test]
fn import_keeps_each_deadline_and_skips_what_has_expired() {
    let cluster = Cluster::start::<Store>(1, 0);
    let later = (std::time::UNIX_EPOCH.elapsed().unwrap() + HOUR).as_millis();
    let line = |key: &str, value, expires_ms: u128, continued: bool| {
        let line = json!({
            "key": key, "values": [value], "ttl_ms": 9_000_000, "expires_ms": expires_ms.to_string(),
            "continued": continued,
        });
        line.to_string()
    };
    let lines = [
        line("kept", json!({ "text": "old" }), PASSED_MS, false),
        line("limit", json!({ "counter": 1 }), PASSED_MS, false),
        line("limit", json!({ "counter": 2 }), later, true),
        line("limit", json!({ "counter": 4 }), later + 1, true),
        line("link", json!({ "text": "x" }), later + 2, false),
    ];
    text(&run(&cluster, "update batch put kept new and add limit 100"));

    let said = text(&import(&cluster, &lines.join("\n")));

    let exported = text(&run(&cluster, "export"));
    let deadline = |line| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()["expires_ms"]
            .as_str()
            .map(|ms| ms.parse().unwrap())
    };
    assert_eq!(
        exported.lines().map(deadline).collect::<Vec<_>>(),
        [None, Some(later), Some(later + 1), Some(later + 2)]
    );
    assert_eq!(
        [said, text(&run(&cluster, "query entries"))],
        ["imported 2 keys", "kept: new\nlimit: 6\nlink: x"]
    );
    assert_eq!(
        text(&run(&cluster, "update delete none")),
        "recorded at [3]",
        "the import is one update"
    );
}

#[test]
fn expired_line_keeps_the_other_lines_of_its_key() {
    let cluster = Cluster::start::<Store>(1, 0);
    let lines = [
        r#"{"key":"d","values":[{"set":["x"]}]}"#,
        r#"{"key":"d","values":[{"counter":9}],"expires_ms":1000000000000,"continued":true}"#,
        r#"{"key":"d","values":[{"counter":7}],"continued":true}"#,
    ];

    let output = import(&cluster, &lines.join("\n"));

    let expected = r#"{"key":"d","values":[{"counter":"7"},{"set":["x"]}]}"#;
    assert_eq!(text(&run(&cluster, "export")), expected);
    assert!(error(&output).1.contains("has passed: 1"), "{output:?}");
}

#[test]
fn reordered_or_divided_export_is_refused() {
    let cluster = Cluster::start::<Store>(1, 0);
    for (item, hours) in [("a", 1), ("c", 2), ("b", 3)] {
        text(&run(&cluster, &format!("update push l {item} --ttl {hours}h")));
    }
    let exported = text(&run(&cluster, "export"));
    let lines: Vec<_> = exported.lines().collect();

    for (order, expected) in [
        (&[0, 2, 1][..], r#"line 2: part 2 of the key "l" is missing"#),
        (&[0, 1], r#"line 3: part 3 of the key "l" is missing"#),
        (&[2], r#"line 1: the line continues the key "l""#),
    ] {
        let changed: Vec<_> = order.iter().map(|index| lines[*index]).collect();
        for import in [import, import_piped] {
            let (code, reason) = error(&import(&cluster, &changed.join("\n")));

            assert!(code == Some(2) && reason.contains(expected), "{reason}");
        }
    }
    assert_eq!(text(&run(&cluster, "export")), exported);
}

#[test]
fn exit_code_says_whether_an_import_has_written() {
    let cluster = Cluster::start::<Store>(1, 0);
    let lines = large_lines(2) + r#"{"key":"cut","val"#;

    let results = [import, import_piped]
        .map(|import| (import(&cluster, &lines).status.code(), text(&run(&cluster, "query keys"))));

    assert_eq!(results, [(Some(2), String::new()), (Some(3), "k000\nk001".into())]);
}

#[test]
fn import_explains_a_strange_value_or_deadline() {
    let cluster = Cluster::start::<Store>(1, 0);

    for (rest, code, expected) in [
        (r#"[{}]"#, 2, "exactly one of the fields"),
        (r#"[{"text":"a","set":[]}]"#, 2, "exactly one of the fields"),
        (r#"[,]"#, 2, "expected value"),
        (r#"[{"text":"a"}],"expires_ms":0"#, 2, "after the year 2000"),
        (r#"[{"text":"a"}],"expires_ms":4000000000"#, 2, "after the year 2000"),
        (r#"[{"text":"a"}],"expires_ms":4000000000000000"#, 0, "later than the store allows: 1"),
    ] {
        let said = error(&import(&cluster, &format!(r#"{{"key":"k","values":{rest}}}"#)));

        assert!(said.0 == Some(code) && said.1.contains(expected), "{rest}: {said:?}");
    }
}

#[test]
fn slow_readers_get_one_state_and_hold_nothing() {
    let mut cluster = Cluster::start::<Store>(1, 0);
    let lines = large_lines(8);
    text(&import(&cluster, &lines));

    // These are more exports than a replica serves at a time, and each fills its pipe.
    let exports = [(); 3].map(|()| {
        let (reader, writer) = std::io::pipe().unwrap();
        let export = Process::spawn(cluster.command(&["export"]).stdout(writer));
        let mut reader = BufReader::new(reader);
        reader.fill_buf().unwrap();
        (export, reader)
    });
    text(&run(&cluster, "update batch delete k007 and put a moved"));
    cluster.kill(0);

    for (export, reader) in exports {
        assert!(std::io::read_to_string(reader).unwrap() == lines && export.wait().success());
    }
}

/// The test forwards the datagrams itself, so that it can restart the replica after a few pages.
#[test]
fn export_that_begins_again_prints_only_its_last_state() {
    let mut cluster = Cluster::start::<Store>(1, 0);
    let lines = large_lines(12);
    text(&import(&cluster, &lines));
    let replica: SocketAddr = cluster.config.replicas[0].parse().unwrap();

    let relay = UdpSocket::bind("127.0.0.1:0").unwrap();
    relay.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
    let mut config = cluster.config.clone();
    config.replicas = vec![relay.local_addr().unwrap().to_string()];
    fs::write(cluster.file("relayed.toml"), toml_of(&config)).unwrap();
    let mut command = chinwag();
    command.args(["export", "--config"]).arg(cluster.file("relayed.toml")).stderr(Stdio::null());
    let mut export = Process::spawn(command.stdout(fs::File::create(cluster.file("out")).unwrap()));

    let mut client = None;
    let mut buffer = vec![0; 1 << 16];
    let mut forward_until = |bytes_max| {
        let mut received = 0;
        while received < bytes_max && export.status().is_none() {
            let Ok((length, from)) = relay.recv_from(&mut buffer) else { continue };
            if from == replica {
                received += length;
                relay.send_to(&buffer[..length], client.unwrap()).unwrap();
            } else {
                client = Some(from);
                relay.send_to(&buffer[..length], replica).unwrap();
            }
        }
    };

    forward_until(6 * PAGE_BYTES);
    text(&run(&cluster, "update delete k000"));
    cluster.terminate(0);
    cluster.run(0);
    forward_until(usize::MAX);

    assert!(export.wait().success());
    assert!(fs::read_to_string(cluster.file("out")).unwrap() == lines.split_once('\n').unwrap().1);
}

#[test]
fn read_replica_alone_serves_an_export() {
    let mut cluster = Cluster::start::<Store>(1, 1);
    let lines = large_lines(3);
    text(&import(&cluster, &lines));
    cluster.wait_until_all_agree::<Store>();

    cluster.kill(0);

    assert!(text(&run(&cluster, "export")) == lines.trim_end());
}

#[test]
fn only_a_large_export_needs_a_temporary_file() {
    let cluster = Cluster::start::<Store>(1, 0);
    let lines = large_lines(130);
    text(&import(&cluster, &lines));
    let export = |prefix, directory| {
        let mut command = cluster.command(&["export", "--prefix", prefix]);
        command.env("TMPDIR", cluster.file(directory)).output().unwrap()
    };

    let [small, failed, large] = [export("k00", "missing"), export("", "missing"), export("", "")];

    let (code, reason) = error(&failed);
    assert!(code == Some(4) && reason.contains("TMPDIR") && failed.stdout.is_empty(), "{reason}");
    assert_eq!(text(&small).lines().count(), 10);
    assert!(large.stdout == lines.as_bytes());
}

/// The second value of `a` is added beside the first. That must not carry over to `b`.
#[test]
fn key_whose_first_line_has_expired_is_replaced() {
    let cluster = Cluster::start::<Store>(1, 0);
    text(&run(&cluster, "update add b 100"));
    let lines = [
        r#"{"key":"a","values":[{"text":"x"},{"text":"y"}]}"#,
        r#"{"key":"b","values":[{"counter":1}],"expires_ms":1000000000000}"#,
        r#"{"key":"b","values":[{"counter":2}],"continued":true}"#,
    ];

    text(&import(&cluster, &lines.join("\n")));

    assert_eq!(text(&run(&cluster, "query entries")), "a: x | y\nb: 2");
}

#[test]
fn continued_lines_are_imported_in_one_update() {
    let cluster = Cluster::start::<Store>(1, 0);
    let line =
        |n| json!({ "key": "k", "values": [{ "counter": n }], "continued": n > 1 }).to_string();

    text(&import(&cluster, &[1, 2, 3].map(line).join("\n")));

    assert_eq!(text(&run(&cluster, "update delete none")), "recorded at [2]");
}

#[test]
fn commands_and_methods_read_from_the_end() {
    let cluster = Cluster::start::<Store>(1, 0);
    text(&run(
        &cluster,
        "update batch set m a 1 and set m b 2 and set m c 3 and insert s x and put t y",
    ));
    let client = cluster.client::<Store>(TIMEOUT);
    client.catch_up().unwrap();

    let printed = ["elements m --backward --limit 2", "keys --backward --after t", "length m"]
        .map(|words| text(&run(&cluster, &format!("query {words}"))));

    assert_eq!(printed, ["c=3\nb=2", "s\nm", "3"]);
    assert_eq!(client.keys(Page::default(), Direction::Backward).unwrap(), ["t", "s", "m"]);
    assert_eq!(["x", "a"].map(|name| client.contains("s", name).unwrap()), [true, false]);
    assert_eq!(
        ["x", "a"].map(|name| client.get_field("m", name).unwrap()),
        [None, Some("1".into())]
    );
}

#[test]
fn bad_line_of_an_import_changes_nothing() {
    let cluster = cluster_with_small_values();
    let line = |value| json!({ "key": "k", "values": [value] }).to_string();
    let good = line(json!({ "text": "ok" }));
    text(&import(&cluster, &good));
    let other = line(json!({ "text": "other" }));

    for bad in [
        line(json!({ "set": ["a", "x".repeat(17_000)] })),
        line(json!({ "list": ["a", "x".repeat(30_000)] })),
        line(json!({ "counter": i128::MAX.to_string() })),
        r#"{"key":"k","values":[{"text":""}],"ttl_ms":-5}"#.into(),
        r#"{"key":"k","values":[{"text":""}],"expires_ms":-5}"#.into(),
        " ".repeat(700_000),
    ] {
        let (code, reason) = error(&import(&cluster, &format!("{other}\n\n{bad}")));

        assert!(code == Some(2) && reason.contains("line 3: "), "{reason}");
        assert_eq!(text(&run(&cluster, "export")), good);
    }
}

#[test]
fn collection_beyond_one_answer_is_exported_in_several_lines() {
    let cluster = cluster_with_small_values();
    let items: Vec<_> = (0..200).map(|number| format!("{number:01000}")).collect();
    let large =
        json!({ "key": "l", "values": [{ "set": ["e"] }, { "list": items }, { "text": "t" }] });
    let later = r#"{"key":"m","values":[{"text":"u"}]}"#;
    let mut lines = format!("{large}\n{later}");

    for _ in 0..2 {
        assert_eq!(text(&import(&cluster, &lines)), "imported 2 keys");
        lines = text(&run(&cluster, "export"));

        let exported: Vec<_> = lines.split('"').filter(|text| text.len() == 1_000).collect();
        assert!(exported == items && lines.lines().count() > 3);
        for rest in [r#"{"set":["e"]}"#, r#"{"text":"t"}"#, later] {
            assert_eq!(lines.matches(rest).count(), 1, "{rest}");
        }
    }
}

#[test]
fn concurrent_values_beyond_one_answer_stay_readable() {
    let cluster = cluster_with_small_values();
    let values: Vec<_> =
        (0..9).map(|digit| json!({ "text": digit.to_string().repeat(16_000) })).collect();
    text(&import(&cluster, &json!({ "key": "b", "values": values }).to_string()));

    let [lookup, export] = ["query lookup b", "export"].map(|words| text(&run(&cluster, words)));

    let values_of = |line| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()["values"]
            .as_array()
            .unwrap()
            .clone()
    };
    assert!(lookup.starts_with("(too large") && lookup.ends_with("888"));
    assert!(export.lines().flat_map(values_of).eq(values));
}

/// Each line fills an update. The second one is sent when the input ends, but no second replica confirms it.
#[test]
fn import_with_an_unknown_outcome_warns_of_duplicates() {
    let mut cluster = Cluster::start::<Store>(2, 0);
    text(&run(&cluster, "set ack_replicas 2"));
    let line = json!({ "key": "a", "values": [{ "text": "x".repeat(40_000) }] });
    let mut command = cluster.command(&["import", "-"]);
    let import = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = import.stdin.as_ref().unwrap();
    writeln!(input, "{line}\n{line}").unwrap();
    wait_until("the first line is stored", || text(&run(&cluster, "query keys")) == "a");

    cluster.kill(0);

    let (code, reason) = error(&import.wait_with_output().unwrap());
    assert!(code == Some(3) && reason.contains("until all replicas answer"), "{reason}");
}
