//! Tests a rolling upgrade of the to-do list in `examples/`, while clients keep writing.

use crate::common::processes::{Process, wait_until};
use chinwag_node::config::{Config, ReplicaConfig};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

const REPLICAS: usize = 3;

/// Returns an example program. `cargo test` builds the examples in a directory beside the program.
pub fn program(name: &str) -> Command {
    let path = Path::new(env!("CARGO_BIN_EXE_chinwag")).with_file_name("examples").join(name);
    assert!(path.exists(), "{}: run `cargo build --workspace --examples`", path.display());
    Command::new(path)
}

fn serve(name: &str, directory: &Path, id: usize) -> Process {
    let log = File::options().create(true).append(true).open(directory.join("log")).unwrap();
    let config = directory.join(format!("rm{id}.toml"));
    Process::spawn(program(name).args(["serve", "--config"]).arg(config).stderr(log))
}

fn run(name: &str, directory: &Path, words: &[&str]) -> Output {
    let mut command = program(name);
    command.args(words).arg("--config").arg(directory.join("cluster.toml"));
    command.output().unwrap()
}

/// Returns the texts that one replica shows to clients of this version.
fn shown(name: &str, directory: &Path, at: usize) -> BTreeSet<String> {
    let done =
        run(name, directory, &["query", "--replica", &at.to_string(), "--timeout-ms", "3000"]);
    let items: Vec<(serde_json::Value, String, bool)> =
        serde_json::from_slice(&done.stdout).unwrap_or_default();
    items.into_iter().map(|(_, text, _)| text).collect()
}

/// Sends a request as an HTTP client of version 1, and returns the JSON of a successful response.
fn post(directory: &Path, at: usize, path: &str, body: &str) -> Option<serde_json::Value> {
    let url = format!("http://{}/v1/{path}", settings(directory, at).api_address()?);
    let mut response = ureq::post(url).header("Chinwag-Service-Version", "1").send(body).ok()?;
    assert_eq!(response.headers()["Chinwag-Service-Version"], "1");
    serde_json::from_slice(&response.body_mut().read_to_vec().ok()?).ok()
}

fn settings(directory: &Path, at: usize) -> ReplicaConfig {
    Config::read(directory.join(format!("rm{at}.toml"))).unwrap().replica.unwrap()
}

/// Waits for a replica with the command that the book prints.
fn wait_as_printed(directory: &Path, at: usize) {
    let page = include_str!("../../../docs/operate/deployment.md");
    let (_, section) = page.split_once("\n## Upgrades").unwrap();
    let line = section.lines().find(|line| line.starts_with("$ until ")).unwrap();
    let line = line[2..].replace("localhost:9464", &settings(directory, at).http_listen.unwrap());

    let mut shell = Command::new("sh");
    assert!(Process::spawn(shell.args(["-c", &line]).stdout(Stdio::null())).wait().success());
}

/// Returns the number of records in the log of each replica that answers.
fn log_lengths(directory: &Path) -> impl Iterator<Item = u64> {
    let output = run("todo", directory, &["status", "--json"]).stdout;
    let lines = serde_json::Deserializer::from_reader(io::Cursor::new(output));
    lines
        .into_iter::<serde_json::Value>()
        .filter_map(|line| line.unwrap()["status"]["log"].as_u64())
}

/// Makes the directories of a cluster of version 1, which keeps only a short backlog.
fn create(parent: &Path, options: &[&str]) -> PathBuf {
    let path = parent.join("cluster");
    let mut cluster = program("todo_v1");
    cluster
        .args(["cluster", "--api", "--json", "--replicas", &REPLICAS.to_string(), "--dir"])
        .arg(&path);
    let cluster = Process::spawn(cluster.args(options).stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the cluster is made", || is_well(&path));
    assert!(run("todo_v1", &path, &["set", "backlog_records_max", "20"]).status.success());
    assert!(cluster.terminate().success());
    path
}

fn is_well(directory: &Path) -> bool {
    run("todo", directory, &["doctor"]).status.success()
}

#[test]
fn rolling_upgrade_works_while_clients_write() {
    upgrade_while_writing(1);
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_works_with_concurrent_clients() {
    upgrade_while_writing(2);
}

fn upgrade_while_writing(clients: usize) {
    let directory = tempfile::tempdir().unwrap();
    let path = create(directory.path(), &[]);

    let start = |id| serve("todo_v1", &path, id);
    let mut running: Vec<_> = (0..REPLICAS).map(start).map(Some).collect();
    wait_until("version 1 serves", || is_well(&path));
    let acknowledged = Mutex::new(BTreeSet::new());
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for client in 0..clients {
            let path = &path;
            let acknowledged = &acknowledged;
            let stop = &stop;
            scope.spawn(move || {
                let session = path.join(format!("client{client}"));
                let session = session.to_str().unwrap();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let text = format!("{client}-{number}");
                    let op = format!("{{\"Add\":\"{text}\"}}");
                    let done = run("todo_v1", path, &["update", "--session", session, &op]);
                    if done.status.success() {
                        acknowledged.lock().unwrap().insert(text);
                    }
                }
            });
        }
        for (id, replica) in running.iter_mut().enumerate() {
            let before = acknowledged.lock().unwrap().len();
            assert!(replica.take().unwrap().terminate().success());
            *replica = Some(serve("todo", &path, id));
            wait_as_printed(&path, id);
            wait_until("clients of version 1 go on", || {
                acknowledged.lock().unwrap().len() > before + 4
            });
            let op = format!("{{\"Add\":\"http-{id}\"}}");
            wait_until("HTTP clients go on", || post(&path, id, "update", &op).is_some());
            acknowledged.lock().unwrap().insert(format!("http-{id}"));
        }
        stop.store(true, Ordering::Relaxed);
    });
    wait_until("all is well", || is_well(&path));
    let acknowledged = acknowledged.into_inner().unwrap();
    for id in 0..REPLICAS {
        for version in ["todo_v1", "todo"] {
            wait_until("every acknowledged item is shown", || {
                shown(version, &path, id).is_superset(&acknowledged)
            });
        }
        let answer = post(&path, id, "query", "null").unwrap()["answer"].to_string();
        assert!(acknowledged.iter().all(|text| answer.contains(text)), "{answer}");
    }
    let log = fs::read_to_string(path.join("log")).unwrap();
    assert_eq!(log.matches("migrated its data from todo 1 to 2").count(), REPLICAS, "{log}");
}

#[test]
fn offline_member_needs_only_its_own_upgrade() {
    upgrade_after_absence(0);
}

#[test]
#[ignore = "slow"]
fn offline_replicas_need_only_their_own_upgrade() {
    upgrade_after_absence(1);
}

/// The last member and all read replicas are offline while the others are upgraded.
fn upgrade_after_absence(read_replicas: usize) {
    const MEMBER: usize = REPLICAS - 1;
    let offline = MEMBER..REPLICAS + read_replicas;
    let directory = tempfile::tempdir().unwrap();
    let path = create(directory.path(), &["--read-replicas", &read_replicas.to_string()]);
    let add =
        |at, text: &str| post(&path, at, "update", &format!("{{\"Add\":\"{text}\"}}")).is_some();
    let log = || fs::read_to_string(path.join("log")).unwrap();

    let member = serve("todo_v1", &path, MEMBER);
    wait_until("the member serves alone", || add(MEMBER, "offline"));
    assert!(member.terminate().success());
    let _upgraded = [0, 1].map(|id| serve("todo", &path, id));
    for _ in 0..120 {
        wait_until("the others take an update", || add(0, "online"));
    }
    wait_until("the others have trimmed their logs", || {
        add(0, "online") && log_lengths(&path).filter(|length| *length < 100).count() == 2
    });

    // Each returns alone, because the read replica would otherwise follow the old member.
    for id in offline.clone().rev() {
        fs::write(path.join("log"), "").unwrap();
        let _old = serve("todo_v1", &path, id);
        wait_until("it backs off", || log().contains("version 2. It tries again in 12 s"));

        let report = String::from_utf8(run("todo", &path, &["doctor"]).stdout).unwrap();
        assert_eq!(log().matches("fetches a snapshot").count(), 2, "{}", log());
        assert!(report.contains("it cannot use the snapshot of"), "{report}");
        assert!(!report.contains("salvage") && !log().contains("salvage"), "{report}");
    }

    let _all_upgraded: Vec<_> = offline.clone().map(|id| serve("todo", &path, id)).collect();
    wait_as_printed(&path, MEMBER);
    wait_until("all is well", || is_well(&path));
    for id in 0..offline.end {
        wait_until("both sides are shown", || {
            shown("todo", &path, id) == ["offline".into(), "online".into()].into()
        });
    }
}

#[test]
fn newer_client_gets_a_version_error() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("cluster");
    let mut cluster = program("todo_v1");
    cluster.args(["cluster", "--replicas", "1", "--dir"]).arg(&path);
    let _cluster = Process::spawn(cluster.stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the cluster is made", || is_well(&path));
    let done = run("todo", &path, &["update", "{\"Add\":\"milk\"}", "--timeout-ms", "2000"]);
    let reason = String::from_utf8(done.stderr).unwrap();
    assert!(!done.status.success() && reason.contains("has version 2"), "{reason}");
}
