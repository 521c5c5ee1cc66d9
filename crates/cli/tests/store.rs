//! The commands that only the store has, with real processes: locks, expiry, versions, export and import.

use crate::common::processes::{Cluster, Process, TIMEOUT, text, wait_until};
use chinwag_node::session::Route;
use chinwag_proto::ReplicaId;
use chinwag_runtime::client::{AsyncClient, AsyncLease, Client, Lease, LeaseError};
use chinwag_services::{Store, StoreOp, StoreQuery};
use rustix::process::Signal;
use serde::Deserialize;
use std::{
    fs,
    io::Write,
    process::{Output, Stdio},
    time::{Duration, Instant},
};

fn run(cluster: &Cluster, line: &str) -> Output {
    cluster.call(&line.split(' ').collect::<Vec<_>>())
}

fn error(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Starts a holder of the lock `printer`, and returns it with its fencing number.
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
    assert!(
        matches!(error(&third), (Some(75), reason) if reason.contains("another holder")),
        "{third:?}"
    );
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
fn lease_is_renewed_until_its_release() {
    let cluster = Cluster::start::<Store>(3, 0);
    let [mut ann, mut bob] = [(); 2].map(|()| cluster.client::<Store>(TIMEOUT));
    let ttl = Duration::from_secs(9);
    let lease = Lease::acquire(&cluster.config, &mut ann, "printer", ttl, None).unwrap();
    let end = || Instant::now() + lease.remaining().unwrap();
    let first = end();

    wait_until("the lease is renewed", || end() > first + ttl / 4);
    let taken = Lease::acquire(&cluster.config, &mut bob, "printer", ttl, Some(Duration::ZERO));
    lease.release(&mut ann).unwrap();
    let next = Lease::acquire(&cluster.config, &mut bob, "printer", ttl, None).unwrap();

    assert!(matches!(taken, Err(LeaseError::Taken(_))), "{taken:?}");
    assert!(next.is_held());
}

const HOUR: Duration = Duration::from_secs(3_600);

fn block_on(test: impl Future<Output = ()> + Send) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(5 * TIMEOUT, test).await.unwrap() });
}

/// Starts replicas without regular gossip, so that the leader learns of a write only as a dependency.
fn quiet_cluster() -> Cluster {
    Cluster::of::<Store>(3).launch::<Store>(|replica| replica.gossip_interval_ms = 3_600_000)
}

/// Writes at each replica, because any of them can lead. Returns a client that has seen the writes.
fn write_everywhere(cluster: &Cluster) -> Client<Store> {
    let mut all = cluster.client::<Store>(TIMEOUT);
    for id in cluster.ids() {
        let mut writer = cluster.client::<Store>(TIMEOUT);
        writer.set_route(Route::Only(ReplicaId(id)));
        writer.connection().build_on_latest(false);
        writer.update(StoreOp::Put { key: "page".into(), value: id.to_string() }).unwrap();
        all.merge_token(&writer.token()).unwrap();
    }
    all
}

#[test]
fn release_passes_on_the_session() {
    let cluster = quiet_cluster();
    let [mut ann, mut bob] = [(); 2].map(|()| cluster.client::<Store>(TIMEOUT));
    let lease = Lease::acquire(&cluster.config, &mut ann, "printer", HOUR, None).unwrap();
    ann.merge_token(&write_everywhere(&cluster).token()).unwrap();
    for _ in 0..50 {
        ann.post(StoreOp::Add { key: "pages".into(), amount: 1 }).unwrap();
    }

    lease.release(&mut ann).unwrap();
    let _next = Lease::acquire(&cluster.config, &mut bob, "printer", HOUR, None).unwrap();

    ann.flush().unwrap();
    assert!(
        bob.connection().seen().covers(ann.connection().seen()),
        "{:?} {:?}",
        bob.connection().seen(),
        ann.connection().seen()
    );
}

#[test]
fn guarded_deletion_removes_a_value_that_the_leader_lacks() {
    let cluster = quiet_cluster();
    let mut holder = cluster.client::<Store>(TIMEOUT);
    let lease = Lease::acquire(&cluster.config, &mut holder, "printer", HOUR, None).unwrap();
    for id in cluster.ids() {
        let mut writer = cluster.client::<Store>(TIMEOUT);
        for client in [&mut writer, &mut holder] {
            client.set_route(Route::Only(ReplicaId(id)));
        }
        writer.update(StoreOp::Put { key: "login".into(), value: "ann".into() }).unwrap();

        lease.update(&mut holder, StoreOp::Delete("login".into())).unwrap();

        assert_eq!(
            holder.query(StoreQuery::Get("login".into())).unwrap().texts(),
            [""; 0],
            "rm{id}"
        );
    }
}

#[test]
fn async_release_passes_on_the_session() {
    let cluster = quiet_cluster();
    let config = &cluster.config;
    block_on(async {
        let ann = AsyncClient::connect(config).await.unwrap();
        let bob = AsyncClient::connect(config).await.unwrap();
        let lease = AsyncLease::acquire(config, &ann, "printer", HOUR, None).await.unwrap();
        ann.merge_token(&write_everywhere(&cluster).token()).unwrap();

        lease.release(&ann).await.unwrap();
        let _next = AsyncLease::acquire(config, &bob, "printer", HOUR, None).await.unwrap();

        assert!(
            bob.connection().seen().covers(&ann.connection().seen()),
            "{:?} {:?}",
            bob.connection().seen(),
            ann.connection().seen()
        );
    });
}

#[test]
fn async_lease_excludes_others_until_it_is_dropped() {
    let cluster = Cluster::start::<Store>(1, 0);
    block_on(async {
        let client = AsyncClient::connect(&cluster.config).await.unwrap();
        let acquire = |wait| AsyncLease::acquire(&cluster.config, &client, "printer", HOUR, wait);
        let first = acquire(None).await.unwrap();
        let fence = first.fence();

        let taken = acquire(Some(Duration::ZERO)).await;
        drop(first);
        let next = acquire(Some(TIMEOUT)).await.unwrap();

        assert!(matches!(taken, Err(LeaseError::Taken(_))), "{taken:?}");
        assert!(next.fence() > fence);
    });
}

#[test]
fn async_lease_is_renewed_until_it_is_lost() {
    let cluster = Cluster::start::<Store>(1, 0);
    block_on(async {
        let client = AsyncClient::connect(&cluster.config).await.unwrap();
        let ttl = Duration::from_secs(9);
        let lease = AsyncLease::acquire(&cluster.config, &client, "k", ttl, None).await.unwrap();
        let end = || Instant::now() + lease.remaining().unwrap();
        let pause = || tokio::time::sleep(Duration::from_millis(20));
        let first = end();

        while end() < first + ttl / 4 {
            pause().await;
        }
        assert!(lease.is_held());
        while lease.is_held() {
            client.update(StoreOp::Delete("k".into())).await.unwrap();
            pause().await;
        }

        assert!(matches!(lease.release(&client).await, Err(LeaseError::Lost(_))));
    });
}

#[test]
fn imports_replace_values_that_their_session_has_not_seen() {
    let cluster = Cluster::start::<Store>(1, 0);
    let line = "{\"key\":\"a\",\"values\":[{\"counter\":\"1\"}]}\n";
    let mut blocking = cluster.client::<Store>(TIMEOUT);
    block_on(async {
        let client = AsyncClient::<Store>::connect(&cluster.config).await.unwrap();
        let mut output = Vec::new();

        client.import(line.as_bytes(), 1).await.unwrap();
        blocking.import(line.as_bytes(), 1).unwrap();
        let error = client.import(format!("{line}bad").as_bytes(), 1).await.unwrap_err();
        let after_async = text(&run(&cluster, "export"));
        blocking.import(line.as_bytes(), 1).unwrap();
        let keys = client.export("", &mut output).await.unwrap();

        assert_eq!((error.line, keys), (2, 1));
        assert_eq!([after_async + "\n", String::from_utf8(output).unwrap()], [line; 2]);
    });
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
    let counter = run(&cluster, "update add c 1 --ttl 1s");
    text(&run(&cluster, "update replace b 2 3 --ttl 1ms"));

    assert_eq!([first.status.code(), second.status.code()], [Some(0), Some(1)]);
    assert_eq!(error(&counter), (Some(2), "chinwag: --ttl: only texts and bytes expire\n".into()));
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

#[test]
fn import_continues_after_a_bad_line_and_equals_the_export() {
    let cluster = Cluster::start::<Store>(1, 0);
    let lines = [
        r#"{"key":"a","values":[{"text":"x"}],"ttl_ms":"3600000"}"#,
        r#"{"key":"b","values":[{"bytes":"AP8="}]}"#,
        r#"{"key":"c","values":[{"counter":"-18446744073709551616"}]}"#,
        r#"{"key":"l","values":[{"list":["z","a","z"]}]}"#,
        r#"{"key":"m","values":[{"map":{"f":"1"}}]}"#,
        r#"{"key":"s","values":[{"set":["p","q"]}]}"#,
    ];
    let import = |lines: String, from: &str| {
        fs::write(cluster.file("lines"), lines).unwrap();
        cluster
            .command(&["import", "--from-line", from])
            .arg(cluster.file("lines"))
            .output()
            .unwrap()
    };
    text(&run(&cluster, "update insert s old"));

    let (code, reason) = error(&import(lines.join("\n").replace("counter", "count"), "1"));
    let before = text(&run(&cluster, "query keys"));
    let rest = import(lines.join("\n").replace(r#""x""#, "skipped"), "3");

    assert!(code == Some(2) && reason.contains("line 3: unknown variant `count`"), "{reason}");
    assert_eq!([before, text(&rest)], ["a\nb\ns", "imported 4 keys"]);
    assert_eq!(text(&run(&cluster, "export")), lines.join("\n"));
}

#[test]
fn collection_beyond_one_answer_is_exported_in_several_lines() {
    let mut cluster = Cluster::of::<Store>(1);
    cluster.config.value_bytes_max = Some(32 << 10);
    let cluster = cluster.launch::<Store>(|_| {});
    let mut client = cluster.client::<Store>(TIMEOUT);
    let items: Vec<_> = (0..200).map(|number| format!("{number:01000}")).collect();
    let line = serde_json::json!({ "key": "l", "values": [{ "list": items }] }).to_string();
    let mut export_of = |input: &[u8]| {
        let mut output = Vec::new();
        assert_eq!(
            (client.import(input, 1).unwrap(), client.export("", &mut output).unwrap()),
            (1, 1)
        );
        String::from_utf8(output).unwrap()
    };

    let exported = export_of(line.as_bytes());
    let again = export_of(exported.as_bytes());

    let elements = |export: &str| -> Vec<String> {
        let lines = export.lines().map(|line| line.parse::<serde_json::Value>().unwrap());
        lines
            .flat_map(|line| Vec::<String>::deserialize(&line["values"][0]["list"]).unwrap())
            .collect()
    };
    assert!(exported.lines().count() > 1);
    assert_eq!([elements(&exported), elements(&again)], [items.clone(), items]);
}

/// Each line fills an update. The second one is stored, but no second replica confirms it.
#[test]
fn import_with_an_unknown_outcome_warns_of_duplicates() {
    let mut cluster = Cluster::start::<Store>(2, 0);
    text(&run(&cluster, "set ack_replicas 2"));
    let line = serde_json::json!({ "key": "a", "values": [{ "text": "x".repeat(40_000) }] });
    let mut command = cluster.command(&["import", "-"]);
    let import = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = import.stdin.as_ref().unwrap();
    writeln!(input, "{line}").unwrap();
    wait_until("the first line is stored", || text(&run(&cluster, "query keys")) == "a");

    cluster.kill(0);
    writeln!(input, "{line}").unwrap();

    let (code, reason) = error(&import.wait_with_output().unwrap());
    assert!(code == Some(3) && reason.contains("until all replicas answer"), "{reason}");
}
