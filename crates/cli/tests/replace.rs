//! Real processes: a replica loses its data directory, and a new replica replaces it.

use crate::common::processes::{
    Cluster, TIMEOUT, chinwag, copy_directory, text, toml_of, wait_until,
};
use chinwag::{
    Config, ReplicaId, Route, net,
    services::{OrSet, OrSetOp},
};

mod restoring;
mod tables;

use std::{
    collections::BTreeSet, fs, os::unix::fs::PermissionsExt, process::Output, time::Duration,
};

/// The number of the new replica in these clusters.
const NEWCOMER: u16 = 3;

fn said(output: &Output) -> (Option<i32>, String) {
    let all = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8(all).unwrap())
}

/// Runs a command in the directory with the configuration files.
fn run(cluster: &Cluster, words: &[&str]) -> Output {
    chinwag().args(words).current_dir(cluster.directory.path()).output().unwrap()
}

/// Runs a replica that must stop by itself. Returns its exit code and output.
fn ends(cluster: &Cluster, file: &str, init: bool) -> (Option<i32>, String) {
    let words = ["serve", "--config", file, "--init"];
    said(&run(cluster, &words[..words.len() - usize::from(!init)]))
}

fn add(cluster: &Cluster, session: &str, file: &str, at: &str, element: &str) {
    let words = ["update", "--config", file, "--session", session, "--replica", at, "add", element];
    text(&run(cluster, &words));
}

fn elements(cluster: &Cluster, session: &str, file: &str, at: &str) -> BTreeSet<String> {
    let words = ["query", "--config", file, "--session", session, "--replica", at];
    text(&run(cluster, &words)).lines().map(String::from).collect()
}

/// Adds the new replica to the configuration of the clients.
fn take_in(cluster: &mut Cluster) {
    let config = Config::read(cluster.path(NEWCOMER)).unwrap();
    cluster.config = Config { replica: None, ..config };
}

fn wait_until_members_agree(cluster: &Cluster) {
    wait_until("all members hold and reflect the same, and keep nothing", || {
        let statuses: Option<Vec<_>> =
            [1, 2, NEWCOMER].into_iter().map(|id| cluster.status::<OrSet>(id)).collect();
        statuses.is_some_and(|all| {
            let is_done = |s: &chinwag::wire::Status| {
                s.replica_ts == all[0].replica_ts && s.value_ts == s.replica_ts && s.log == 0
            };
            all.iter().all(is_done)
        })
    });
}

#[test]
fn replacement_keeps_all_updates_that_peers_hold() {
    let mut cluster = Cluster::start::<OrSet>(3, 0);
    let before = replaced(&mut cluster);
    let status = run(&cluster, &["status", "--config", "rm3.toml"]);
    assert!(status.status.success(), "only members count: {status:?}");
    // A replaced replica that starts with its old configuration gets an explanation.
    let (code, why) = ends(&cluster, &before, false);
    assert!(code == Some(5) && why.contains("replaced"), "{why}");
}

#[test]
fn replacement_works_with_encryption() {
    replaced(&mut Cluster::start_with_keys::<OrSet>(3));
}

#[test]
fn replaced_replica_that_still_runs_exits() {
    let mut cluster = Cluster::start::<OrSet>(3, 0);
    // Otherwise, it would first ask its peers whether it has lost state, and would learn of its replacement
    // before it sends gossip.
    wait_until("it takes updates", || {
        cluster.status::<OrSet>(0).is_some_and(|status| !status.recovering)
    });
    fs::copy(cluster.path(0), cluster.directory.path().join("before.toml")).unwrap();
    let by = net::free_addresses(1).unwrap()[0].to_string();
    let words = ["replace", "0", "--with", &by, "rm1.toml", "rm2.toml", "--new-config", "rm3.toml"];
    text(&run(&cluster, &[&words[..], &["--force"]].concat()));
    take_in(&mut cluster);
    for id in [1, 2].iter() {
        restart(&mut cluster, *id);
    }

    // The replica now has an update to send, but its peers ignore it.
    add(&cluster, "ann", "before.toml", "0", "unheard");
    assert_eq!(cluster.exit(0).code(), Some(5));
    cluster.run(NEWCOMER, true);
    wait_until_members_agree(&cluster);

    // A client that has seen a lost update gets an error, and starts a new session.
    let words = ["query", "--config", "rm3.toml", "--session", "ann", "--timeout-ms", "1000"];
    let (code, why) = said(&run(&cluster, &words));
    assert_eq!(code, Some(6), "{why}");
    assert_eq!(elements(&cluster, "bob", "rm3.toml", "3"), BTreeSet::new());
}

/// Ann's second update depends on her first one, which is lost with rm0.
#[test]
fn update_that_is_blocked_forever_stops_no_other() {
    let mut cluster = Cluster::start::<OrSet>(3, 0);
    fs::copy(cluster.path(0), cluster.directory.path().join("before.toml")).unwrap();
    add(&cluster, "bob", "before.toml", "0", "early");
    cluster.wait_until_all_agree::<OrSet>();
    for id in [1, 2].iter() {
        cluster.kill(*id);
    }
    add(&cluster, "ann", "before.toml", "0", "lost");
    cluster.kill(0);
    for id in [1, 2] {
        let mut config = Config::read(cluster.path(id)).unwrap();
        config.replica.as_mut().unwrap().log_records_max = 50.try_into().ok();
        fs::write(cluster.path(id), toml_of(&config)).unwrap();
        cluster.run(id, false);
    }
    add(&cluster, "ann", "before.toml", "1", "blocked");
    let by = net::free_addresses(1).unwrap()[0].to_string();
    let words = ["replace", "0", "--with", &by, "rm1.toml", "rm2.toml", "--new-config", "rm3.toml"];
    text(&run(&cluster, &words));
    take_in(&mut cluster);
    for id in [1, 2].iter() {
        restart(&mut cluster, *id);
    }
    cluster.run(NEWCOMER, true);
    let keep_one_record = || {
        let is_done =
            |id| cluster.status::<OrSet>(id).is_some_and(|s| (s.log, s.pending) == (1, 1));
        wait_until("only the blocked record is left", || [1, 2, NEWCOMER].into_iter().all(is_done));
    };

    let mut client = cluster.client::<OrSet>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(1)));
    for round in 0..8 {
        keep_one_record();
        for number in 0..20 {
            client.update(OrSetOp::Add(format!("{round} {number}"))).unwrap();
        }
    }

    keep_one_record();
    assert_eq!(elements(&cluster, "carl", "rm3.toml", "3").len(), 161);
    let (_, doctor) = said(&run(&cluster, &["doctor", "--config", "rm3.toml"]));
    assert!(doctor.contains("1 updates are blocked, and no replica has"), "{doctor}");
    assert!(!doctor.contains("lacks") && !doctor.contains("contact"), "{doctor}");
}

/// Loses the first of three replicas, and replaces it. Returns the name of the earlier configuration file.
fn replaced(cluster: &mut Cluster) -> String {
    let at = |name: &str| cluster.directory.path().join(name);
    let directory = at("rm0");
    let backup = at("backup");
    fs::copy(at("rm0.toml"), at("before.toml")).unwrap();
    let by = net::free_addresses(1).unwrap()[0].to_string();
    let replace =
        ["replace", "0", "--with", &by, "rm1.toml", "rm2.toml", "--new-config", "rm3.toml"];

    // Ann writes to the replica that will be lost. Every acknowledged update is on all replicas.
    add(cluster, "ann", "before.toml", "0", "early");
    cluster.wait_until_all_agree::<OrSet>();
    let (code, why) = said(&run(cluster, &replace));
    assert!(code == Some(1) && why.contains("rm0 answers, so nothing was changed"), "{why}");
    cluster.kill(0);
    copy_directory(&directory, &backup);
    cluster.run(0, false);
    cluster.wait_for::<OrSet>(0);
    add(cluster, "ann", "before.toml", "0", "late");
    cluster.wait_until_all_agree::<OrSet>();
    cluster.kill(0);

    // The directory is empty or an old copy: the peers detect this, and the error names the remedy.
    for init in [true, false] {
        fs::remove_dir_all(&directory).unwrap();
        if !init {
            copy_directory(&backup, &directory);
        }
        let (code, why) = ends(cluster, "rm0.toml", init);
        assert!(code == Some(5) && why.contains("chinwag replace"), "{why}");
    }

    let before = fs::read(cluster.path(1)).unwrap();
    let dry = text(&run(cluster, &[&replace[..], &["--dry-run"]].concat()));
    assert!(dry.contains("rm1.toml: would be changed"), "{dry}");
    assert_eq!((fs::read(cluster.path(1)).unwrap(), cluster.path(3).exists()), (before, false));
    text(&run(cluster, &replace));
    take_in(cluster);

    // The new replica starts early, and waits until all others have recorded the replacement.
    cluster.run(NEWCOMER, true);
    add(cluster, "ann", "before.toml", "1", "meanwhile");
    restart(cluster, 1);
    std::thread::sleep(Duration::from_millis(300));
    assert!(cluster.status::<OrSet>(NEWCOMER).is_none_or(|status| status.recovering));
    restart(cluster, 2);
    wait_until("the new replica takes updates", || {
        cluster.status::<OrSet>(NEWCOMER).is_some_and(|status| !status.recovering)
    });

    // Ann's session continues at the new replica.
    add(cluster, "ann", "rm3.toml", "3", "after");
    let all = ["after", "early", "late", "meanwhile"].map(String::from).into();
    assert_eq!(elements(cluster, "ann", "rm3.toml", "3"), all);
    wait_until_members_agree(cluster);
    for at in ["1", "2", "3"] {
        assert_eq!(elements(cluster, &format!("new{at}"), "rm3.toml", at), all, "rm{at}");
    }

    let top = text(&run(cluster, &["top", "--once", "--config", "rm3.toml"]));
    assert!(top.contains("3 of 3") && !top.contains("rm0  "), "{top}");

    // The new replica now has its own data, so it restarts like any other.
    cluster.kill(NEWCOMER);
    let words = ["serve", "--config", "rm3.toml", "--record", "trace"];
    let (code, why) = said(&run(cluster, &words));
    assert!(code == Some(2) && why.contains("not after a replacement"), "{why}");
    cluster.run(NEWCOMER, false);
    let mut client = cluster.client::<OrSet>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(NEWCOMER)));
    client.update(OrSetOp::Remove("early".into())).unwrap();
    wait_until_members_agree(cluster);

    // The lost replica does not start with the new configuration.
    let own = Config::read(cluster.path(NEWCOMER)).unwrap();
    let replica = own.replica.map(|replica| chinwag::config::ReplicaConfig { id: 0, ..replica });
    fs::write(cluster.path(0), toml_of(&Config { replica, ..cluster.config.clone() })).unwrap();
    let (code, why) = ends(cluster, "rm0.toml", false);
    assert!(code == Some(2) && why.contains("rm0 was replaced by rm3"), "{why}");
    "before.toml".into()
}

fn restart(cluster: &mut Cluster, id: u16) {
    assert_eq!(cluster.terminate(id).code(), Some(0));
    cluster.run(id, false);
}

#[test]
fn failed_replacement_changes_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let good =
        "# ours\ncluster = 'c'\nservice = 'set'\nreplicas = ['127.0.0.1:1', '127.0.0.1:2']\n";
    let sixteen: Vec<_> = (2..=16).map(|port| format!("'127.0.0.1:{port}'")).collect();
    let files = [
        ("good.toml", good.to_string()),
        ("own.toml", format!("{good}[replica]\nid = 0\ndata_dir = 'x'\n")),
        ("other.toml", good.replace("'c'", "'d'")),
        ("reader.toml", good.replace("service", "writable_replicas = 1\nservice")),
        (
            "newer.toml",
            good.replace("'127.0.0.1:2'", "'127.0.0.1:2', '127.0.0.1:3'") + "replaced = [1]\n",
        ),
        ("alone.toml", good.replace(", '127.0.0.1:2'", "")),
        ("sixteen.toml", good.replace("'127.0.0.1:2'", &sixteen.join(", "))),
    ];
    for (name, text) in &files {
        fs::write(at(name), text).unwrap();
    }
    fs::set_permissions(at("good.toml"), fs::Permissions::from_mode(0o640)).unwrap();
    let cases: [(&[&str], i32, &str); 9] = [
        (&["0", "--with", "127.0.0.1:99", "alone.toml"], 2, "replaced: leaves no replica"),
        (
            &["0", "--with", "127.0.0.1:99", "sixteen.toml"],
            2,
            "sixteen.toml: writable_replicas: use 1 to 16",
        ),
        (
            &["2", "--with", "127.0.0.1:9", "good.toml"],
            2,
            "good.toml: 2: no member; the members are 0, 1",
        ),
        (
            &["1", "--with", "127.0.0.1:9", "newer.toml"],
            2,
            "newer.toml: 1: no member; the members are 0, 2",
        ),
        (&["1", "--with", "127.0.0.1:1", "good.toml"], 2, "127.0.0.1:1 is listed twice"),
        (&["1", "--with", "nowhere", "good.toml"], 2, "is not `host:port`"),
        (
            &["0", "--with", "127.0.0.1:9", "own.toml"],
            2,
            "own.toml: is the configuration of the replaced",
        ),
        (
            &["0", "--with", "127.0.0.1:9", "good.toml", "other.toml"],
            2,
            "other.toml: not the cluster of",
        ),
        (
            &["1", "--with", "127.0.0.1:9", "reader.toml"],
            2,
            "replaced: not in a cluster with read-only",
        ),
    ];
    for (words, code, expected) in cases {
        let output = chinwag().arg("replace").args(words).current_dir(directory.path()).output();
        let (found, why) = said(&output.unwrap());
        assert!(found == Some(code) && why.contains(expected), "{words:?}: {found:?}: {why}");
    }
    for (name, text) in &files {
        assert_eq!(fs::read_to_string(at(name)).unwrap(), *text, "{name} was changed");
    }

    // The file keeps its comments, and a second call changes nothing.
    let words =
        ["replace", "1", "--with", "127.0.0.1:9", "good.toml", "--timeout-ms", "50", "--json"];
    let run = || text(&chinwag().args(words).current_dir(directory.path()).output().unwrap());
    assert!(run().contains("\"changed\":true"));
    let mode = fs::metadata(at("good.toml")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o640, "the permissions are unchanged");
    let changed = fs::read_to_string(at("good.toml")).unwrap();
    let expected = good.replace("'127.0.0.1:2'", "'127.0.0.1:2', \"127.0.0.1:9\"");
    assert_eq!(changed, format!("{expected}replaced = [1]\n"));
    assert!(run().contains("\"changed\":false"));
    assert_eq!(fs::read_to_string(at("good.toml")).unwrap(), changed);
}
