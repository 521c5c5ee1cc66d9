//! Tests backup and restore with real processes: a running cluster is backed up, and a new one starts from
//! the backup.

use crate::{
    common::{
        history::{History, Outcome},
        metrics_text,
        processes::{Cluster, Process, TIMEOUT, chinwag, text, toml_of, wait_until},
    },
    wrong_value::page,
};
use chinwag_node::{
    client::{ClientError, Route},
    config::Config,
    wire::{SessionToken, Since},
};
use chinwag_proto::{Refusal, causal::ReplicaId};
use chinwag_runtime::{client::blocking::Client, net};
use chinwag_service::{
    demos::{Counter, OrSet},
    store::{Page, Store, StoreOp, StoreQuery},
};
use std::{
    assert_matches, fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::Output,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Instant,
};

const CLIENTS: usize = 6;

/// The number of operations of each client before the backup, and again after it.
const OPERATIONS: usize = 40;

/// An operation of a client, with the client's token at that time.
struct Step {
    begun: Instant,
    ended: Instant,
    key: usize,
    /// Whether the operation wrote the value, rather than read it.
    wrote: bool,
    value: Option<String>,
    seen: SessionToken,
}

fn run(cluster: &Cluster, words: &[&str]) -> Output {
    chinwag().args(words).current_dir(cluster.directory.path()).output().unwrap()
}

/// Returns the exit code and the complete output.
fn said(output: &Output) -> (Option<i32>, String) {
    let all = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8_lossy(&all).into())
}

fn lose_everything(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        fs::remove_dir_all(data_dir(cluster, id)).unwrap();
    }
}

fn data_dir(cluster: &Cluster, id: u16) -> PathBuf {
    cluster.directory.path().join(format!("rm{id}"))
}

fn start_again(cluster: &mut Cluster) {
    for id in cluster.ids() {
        // Start the replicas one after the other, so that replica `n` gets entry `n` of the vector
        // timestamps.
        cluster.run(id);
        let address = &cluster.config.replicas[usize::from(id)];
        super::wait_for_members(cluster, address, &["rm0", "rm1.1", "rm2.1"][..=usize::from(id)]);
    }
}

fn write(client: &Client<Store>, key: usize, value: &str) {
    let op = StoreOp::Put { key: format!("k{key}"), value: value.into() };
    client.update(op).unwrap();
}

fn read(client: &Client<Store>, key: usize) -> Option<String> {
    let answer = client.query(StoreQuery::Lookup(format!("k{key}"))).unwrap();
    let values = answer.texts();
    assert!(values.len() <= 1, "{values:?}: each key has one writer");
    values.first().map(|value| value.to_string())
}

/// Writes the client's own key and reads the others alternately, until `stop` is set.
fn work(client: Client<Store>, own: usize, steps: &Mutex<Vec<Step>>, stop: &AtomicBool) {
    client.set_route(Route::Only(ReplicaId(0)));
    for n in 0.. {
        let begun = Instant::now();
        let key = if n % 2 == 0 { own } else { (own + 1 + n / 2) % CLIENTS };
        let wrote = n % 2 == 0;
        let value = if wrote {
            let value = format!("{own}-{n}");
            write(&client, key, &value);
            Some(value)
        } else {
            read(&client, key)
        };

        let step = Step { begun, ended: Instant::now(), key, wrote, value, seen: client.token() };
        steps.lock().unwrap().push(step);
        if stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Makes a backup while clients work. Returns their operations, and the times at which the backup began and
/// ended.
fn back_up_under_load(cluster: &Cluster) -> (Vec<Vec<Step>>, Instant, Instant) {
    let all: Vec<_> = (0..CLIENTS).map(|_| Mutex::new(Vec::new())).collect();
    let stop = AtomicBool::new(false);
    let least = |count| all.iter().all(|steps| steps.lock().unwrap().len() >= count);
    let mut when = None;

    thread::scope(|scope| {
        for (own, steps) in all.iter().enumerate() {
            let client = cluster.client(TIMEOUT);
            let stop = &stop;
            scope.spawn(move || work(client, own, steps, stop));
        }
        wait_until("all clients have done something", || least(OPERATIONS));

        let begun = Instant::now();
        let made = run(cluster, &["backup", "monday", "--config", "rm1.toml", "--replica", "0"]);
        when = Some((begun, Instant::now()));

        let so_far = all.iter().map(|steps| steps.lock().unwrap().len()).max().unwrap();
        wait_until("all clients have gone on", || least(so_far + OPERATIONS));
        stop.store(true, Ordering::Relaxed);
        text(&made);
    });

    let (begun, ended) = when.expect("the backup was made");
    (all.into_iter().map(|steps| steps.into_inner().unwrap()).collect(), begun, ended)
}

#[test]
fn restore_keeps_all_updates_seen_before_the_backup() {
    let mut cluster = Cluster::start_with_keys::<Store>(3);
    let (sessions, begun, ended) = back_up_under_load(&cluster);
    lose_everything(&mut cluster);
    let configs = ["rm0.toml", "rm1.toml", "rm2.toml"];
    text(&run(&cluster, &["verify", "monday"]));
    text(&run(&cluster, &[&["restore", "monday", "--config"], &configs[..]].concat()));
    start_again(&mut cluster);

    let mut history = History::default();
    for (own, steps) in sessions.iter().enumerate() {
        let name = format!("session {own}");
        let mut before = None;
        for step in steps {
            let key = format!("k{}", step.key);
            let value = step.value.as_deref();
            match (step.ended <= begun, step.wrote) {
                (true, true) => history.write(&name, &key, value.unwrap(), Outcome::Committed),
                (true, false) => history.read(&name, &key, value),
                // This update may be in the backup. An update that began after the end of the backup cannot
                // be in it.
                (false, true) if step.begun < ended => {
                    history.write(&name, &key, value.unwrap(), Outcome::Unknown)
                }
                (false, _) => continue,
            }
            before = (step.ended <= begun).then(|| step.seen.clone()).or(before);
        }

        // The session continues from the token that the client had when the backup began.
        let client = cluster.client::<Store>(TIMEOUT);
        client.set_route(Route::Only(ReplicaId(own as u16 % 3)));
        client.merge_token(&before.expect("each client did something before")).unwrap();
        for key in 0..CLIENTS {
            let value = read(&client, key);
            history.read(&name, &format!("k{key}"), value.as_deref());
        }
        write(&client, own, "restored");
        history.write(&name, &format!("k{own}"), "restored", Outcome::Committed);

        // The token from after the backup contains lost updates. Neither a newer token nor a catch-up hides
        // this.
        let lost = &steps.last().unwrap().seen;
        let with_newer = cluster.client::<Store>(TIMEOUT);
        with_newer.merge_token(lost).unwrap();
        with_newer.merge_token(&client.token()).unwrap();
        let query = with_newer.query(StoreQuery::Keys(Page::default()));
        assert_matches!(query, Err(ClientError::Refused(Refusal::Restored)));
        client.merge_token(lost).unwrap();
        let caught_up = client.catch_up();
        assert_matches!(caught_up, Err(ClientError::Refused(Refusal::Restored)));

        let client = cluster.client::<Store>(TIMEOUT);
        client.merge_token(lost).unwrap();
        let query = client.query(StoreQuery::Keys(Page::default()));
        assert_matches!(query, Err(ClientError::Refused(Refusal::Restored)));
        let update = client.update(StoreOp::Delete("k0".into()));
        assert_matches!(update, Err(ClientError::Refused(Refusal::Restored)));
        client.subscribe(&StoreQuery::Lookup("k0".into()), Since::Now).unwrap();
        let next = client.next_notification(TIMEOUT);
        assert_matches!(next, Err(ClientError::Refused(Refusal::Restored)));
    }
    assert_eq!(history.check(), Ok(()));
    cluster.wait_until_all_agree::<Store>();
}

#[test]
fn second_restore_refuses_sessions_of_the_first() {
    let mut cluster = Cluster::start::<OrSet>(3, 0);
    let add = |cluster: &Cluster, session: &str, element: &str| {
        text(&run(
            cluster,
            &["update", "--config", "rm0.toml", "--session", session, "add", element],
        ))
    };
    let ask = |cluster: &Cluster, session: &str| {
        said(&run(cluster, &["query", "--config", "rm0.toml", "--session", session]))
    };
    add(&cluster, "ann", "first");
    cluster.wait_until_all_agree::<OrSet>();
    text(&run(&cluster, &["backup", "monday", "--config", "rm2.toml", "--replica", "2"]));

    for element in ["second", "third"] {
        lose_everything(&mut cluster);
        text(&run(
            &cluster,
            &["restore", "monday", "--config", "rm0.toml", "rm1.toml", "rm2.toml"],
        ));
        start_again(&mut cluster);
        // Ann has not used her session since the backup.
        fs::copy(cluster.directory.path().join("ann"), cluster.directory.path().join("again"))
            .unwrap();
        assert_eq!(ask(&cluster, "again"), (Some(0), "first\n".into()));
        add(&cluster, element, element);
    }

    assert_eq!(ask(&cluster, "third"), (Some(0), "first\nthird\n".into()));
    let (code, reason) = ask(&cluster, "second");
    assert!(
        code == Some(6) && reason.contains("restored from an older backup"),
        "{code:?}: {reason}"
    );

    // If one replica is lost again, it cannot be restored from the backup, because the others have newer
    // updates.
    cluster.wait_until_all_agree::<OrSet>();
    cluster.kill(1);
    fs::remove_dir_all(data_dir(&cluster, 1)).unwrap();
    let (code, reason) = said(&run(&cluster, &["restore", "monday", "--config", "rm1.toml"]));
    assert!(code == Some(2) && reason.contains("--join"), "{code:?}: {reason}");
}

#[test]
fn old_member_ends_and_second_restore_is_reported() {
    let mut cluster = Cluster::start::<Counter>(3, 0);
    text(&run(&cluster, &["update", "--config", "rm0.toml", "add", "7"]));
    cluster.wait_until_all_agree::<Counter>();
    text(&run(&cluster, &["backup", "monday", "--config", "rm0.toml"]));
    for id in cluster.ids() {
        cluster.kill(id);
    }

    // Each restore begins a separate history of updates, called a timeline. The config file of a restored
    // replica lists only itself, because it would not start if it noticed the other one.
    for id in [0, 1] {
        fs::remove_dir_all(data_dir(&cluster, id)).unwrap();
        let mut config = Config::read(cluster.path(id)).unwrap();
        config.replicas = vec![config.replicas.remove(id.into())];
        config.replica.as_mut().unwrap().id = 0;
        fs::write(cluster.path(id), toml_of(&config)).unwrap();
        text(&run(&cluster, &["restore", "monday", "--config", &format!("rm{id}.toml")]));
    }
    for id in cluster.ids() {
        cluster.run(id);
    }

    assert_eq!(cluster.exit(2).code(), Some(5));
    wait_until("doctor reports both", || {
        let (code, report) = said(&run(&cluster, &["doctor", "--config", "rm2.toml"]));
        code == Some(1) && report.contains("another cluster or timeline")
    });
}

#[test]
fn restored_member_starts_after_an_old_one() {
    let mut cluster = Cluster::start::<Counter>(2, 0);
    text(&run(&cluster, &["backup", "monday", "--config", "rm0.toml"]));
    cluster.kill(0);
    cluster.kill(1);
    fs::remove_dir_all(data_dir(&cluster, 0)).unwrap();
    text(&run(&cluster, &["restore", "monday", "--config", "rm0.toml"]));

    cluster.run(1);
    cluster.wait_for::<Counter>(1);
    cluster.run(0);

    assert_eq!(cluster.exit(1).code(), Some(5));
    assert!(!cluster.has_ended(0));
}

#[test]
fn metrics_do_not_count_skipped_numbers() {
    let mut cluster = Cluster::start::<Counter>(1, 0);
    text(&super::run(&cluster, &["update", "add", "1"]));
    text(&super::run(&cluster, &["backup", "monday"]));
    lose_everything(&mut cluster);
    text(&super::run(&cluster, &["restore", "monday"]));
    let pages = net::free_addresses(1).unwrap()[0];
    cluster.run_with(0, |serve| {
        serve.args(["--http", &pages.to_string()]);
    });

    text(&super::run(&cluster, &["update", "add", "1"]));

    wait_until("both updates are counted", || {
        let metrics = metrics_text::read(page(pages, "/metrics").split_once("\r\n\r\n").unwrap().1);
        let held = metrics.iter().filter(|(name, _)| name.starts_with("chinwag_updates_held"));
        let count: f64 = held.map(|(_, count)| count).sum();
        assert!(count <= 2.0, "{metrics:?}");
        count == 2.0
    });
}

#[test]
fn copy_of_a_live_directory_seeds_a_different_cluster() {
    let cluster = Cluster::start::<Counter>(3, 0);
    text(&run(&cluster, &["update", "--config", "rm0.toml", "--replica", "0", "add", "7"]));
    let copy = cluster.directory.path().join("copy");
    cluster.snapshot(0, &copy);

    let replicas = vec![net::free_addresses(1).unwrap()[0].to_string()];
    let mut own = Config::read(cluster.path(0)).unwrap();
    own.replica.as_mut().unwrap().data_dir = "staging".into();
    let config = Config { cluster: "staging".into(), replicas, ..own };
    fs::write(cluster.directory.path().join("staging.toml"), toml_of(&config)).unwrap();
    text(&run(&cluster, &["restore", "copy", "--config", "staging.toml"]));

    let mut staging = chinwag();
    staging.current_dir(cluster.directory.path()).args(["serve", "--config", "staging.toml"]);
    let _staging = Process::spawn(staging.stderr(std::process::Stdio::null()));
    let value = run(&cluster, &["query", "--config", "staging.toml"]);
    assert_eq!(text(&value), "7");
}

#[test]
fn unsuitable_backup_is_rejected() {
    let mut cluster = Cluster::start::<Counter>(1, 0);
    let root = cluster.directory.path().to_owned();
    let path = |name: &str| root.join(name);
    let back_up = ["backup", "good", "--config", "rm0.toml"];
    text(&run(&cluster, &back_up));
    assert_eq!(fs::metadata(path("good")).unwrap().permissions().mode() & 0o777, 0o600);
    let good = fs::read(path("good")).unwrap();
    let (code, reason) = said(&run(&cluster, &back_up));
    assert!(code == Some(2) && reason.contains("good: already exists"), "{reason}");
    assert_eq!(fs::read(path("good")).unwrap(), good);
    let (code, reason) = said(&run(&cluster, &["restore", "good", "--config", "rm0.toml"]));
    assert!(code == Some(2) && reason.contains("needs an empty data directory"), "{reason}");
    assert!(cluster.status::<Counter>(0).is_some(), "the replica in it goes on");
    let piped = run(&cluster, &["backup", "-", "--config", "rm0.toml"]);
    fs::write(path("piped"), &piped.stdout).unwrap();
    text(&run(&cluster, &["verify", "piped"]));

    cluster.kill(0);
    fs::remove_dir_all(data_dir(&cluster, 0)).unwrap();
    let (code, reason) = said(&run(
        &cluster,
        &["backup", "none", "--config", "rm0.toml", "--replica", "0", "--timeout-ms", "200"],
    ));
    assert!(code == Some(1) && reason.contains("rm0 cannot provide a backup"), "{reason}");
    let text_of = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let replaced = |from: &str, to: &str| {
        let at = text_of(&good).find(from).unwrap();
        [&good[..at], to.as_bytes(), &good[at + from.len()..]].concat()
    };
    let mut flipped = good.clone();
    *flipped.iter_mut().rev().nth(40).unwrap() ^= 1;
    let cases = [
        (good[..good.len() - 1].to_vec(), "its end is missing"),
        (good[..40].to_vec(), "damaged in its first lines"),
        (flipped, "damaged: the block at byte"),
        (replaced("format = 14", "format = 2"), "format 2"),
        (replaced("cluster = \"test\"", "cluster = \"tent\""), "damaged in its first lines"),
        (b"something else".to_vec(), "not a backup"),
    ];
    for (bytes, expected) in cases {
        fs::write(path("bad"), bytes).unwrap();
        let (code, reason) = said(&run(&cluster, &["restore", "bad", "--config", "rm0.toml"]));
        assert!(code == Some(2) && reason.contains(expected), "{expected}: {reason}");
        assert!(!data_dir(&cluster, 0).exists(), "{expected}");
        assert_ne!(said(&run(&cluster, &["verify", "bad"])).0, Some(0), "{expected}");
    }
    let other = fs::read_to_string(cluster.path(0)).unwrap().replace("\"counter\"", "\"kv\"");
    fs::write(path("kv.toml"), other).unwrap();
    let (code, reason) = said(&run(&cluster, &["restore", "good", "--config", "kv.toml"]));
    assert!(code == Some(2) && reason.contains("of service \"counter\""), "{reason}");
    assert!(!data_dir(&cluster, 0).exists());
}
