//! Tests the live view of real processes over HTTP. `scripts/browser.sh` tests the page itself.

use crate::common::processes::{Cluster, Process, TIMEOUT, chinwag, text, toml_of, wait_until};
use chinwag_runtime::net;
use chinwag_service::store::Store;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

/// A cluster of `chinwag cluster --watch`, which ends when this value is dropped.
struct Watched {
    process: Process,
    started: Value,
    directory: tempfile::TempDir,
}

impl Drop for Watched {
    fn drop(&mut self) {
        // A paused replica would not notice the end of its parent.
        for i in 0..3 {
            self.signal(i, Signal::CONT);
        }
        self.process.signal(Signal::TERM);
        wait_until("the cluster ends", || self.process.status().is_some());
    }
}

impl Watched {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let words = ["cluster", "--replicas", "3", "--watch", "--json", "--dir"];
        let (process, started) = Process::spawn_json(chinwag().args(words).arg(directory.path()));
        Self { process, started, directory }
    }

    /// Returns the address of the page.
    fn at(&self) -> &str {
        let page = self.started["watch"].as_str().unwrap();
        page.strip_prefix("http://").unwrap().trim_end_matches('/')
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn signal(&self, replica: usize, signal: Signal) {
        let pid = self.started["replicas"][replica]["pid"].as_i64().unwrap();
        // This fails if the process has ended already.
        let _ = kill_process(Pid::from_raw(pid as i32).unwrap(), signal);
    }

    fn start_again(&self, replica: usize) -> Process {
        let config = self.file(&format!("rm{replica}.toml"));
        Process::spawn(chinwag().args(["serve", "--config"]).arg(config).stderr(Stdio::null()))
    }

    /// Returns a command in the session of Ann.
    fn command(&self, words: &[&str]) -> Command {
        let mut command = chinwag();
        command.args(&words[..1]).arg("--config").arg(self.file("cluster.toml"));
        command.arg("--session").arg(self.file("ann")).args(&words[1..]);
        command
    }

    fn put(&self, at: &str, value: &str) {
        let done = self
            .command(&["update", "--replica", at, "put", "secret-key", value])
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
    }

    /// Runs a command such as `chinwag cluster cut`.
    fn change(&self, words: &[&str]) -> Output {
        chinwag()
            .arg("cluster")
            .args(words)
            .arg("--dir")
            .arg(self.directory.path())
            .output()
            .unwrap()
    }

    /// Reads the state repeatedly until the condition holds.
    fn until(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        let end = Instant::now() + TIMEOUT;
        loop {
            let (_, body) = get(self.at(), "/state", self.at());
            let all: Value = serde_json::from_str(&body).unwrap();
            if is_so(&all) {
                return all;
            }
            assert!(Instant::now() < end, "not within {TIMEOUT:?}: {what}\n{all:#}");
            thread::sleep(Duration::from_millis(20));
        }
    }
}

fn get(at: &str, path: &str, host: &str) -> (String, String) {
    send(at, &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n"))
}

/// Returns the status code and the body of the response.
fn send(at: &str, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(at).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().to_string(), body.to_string())
}

fn state(all: &Value, replica: usize) -> &Value {
    &all["replicas"][replica]["live"]["state"]
}

/// Returns the entry about gossip with this peer.
fn gossip<'a>(all: &'a Value, replica: usize, peer: &str) -> &'a Value {
    let rows = state(all, replica)["gossip"].as_array();
    rows.and_then(|rows| rows.iter().find(|row| row["peer"] == peer)).unwrap_or(&Value::Null)
}

#[test]
fn live_page_shows_gossip_lag_and_blocked_queries() {
    let cluster = Watched::start();
    cluster.put("0", "secret-one");
    let all = cluster.until("all hold the update, and know it of each other", |all| {
        (0..3).all(|i| {
            let state = state(all, i);
            let equal = |row: &Value| row["lag"] == 0 && row["received"].as_u64() > Some(0);
            let row = |peer: usize| gossip(all, i, &format!("rm{peer}"));
            state["value_ts"] == json!([1, 0, 0])
                && (0..3).all(|peer| peer == i || equal(row(peer)))
        })
    });
    assert!(all["cluster"].as_str().unwrap().starts_with("local-"), "{}", all["cluster"]);
    assert_eq!(all["service"], "kv");
    for i in 0..3 {
        assert_eq!(all["replicas"][i]["name"], format!("rm{i}"));
        let fields = [
            ("replica_ts", json!([1, 0, 0])),
            ("queries", json!([])),
            ("waiting_updates", json!(0)),
        ];
        for (field, value) in fields.iter() {
            assert_eq!(&state(&all, i)[field], value, "{field}");
        }
        assert_eq!(state(&all, i)["executed_operations"][0]["ts"], json!([1, 0, 0]));
    }

    // Ann writes to rm0 while rm1 is down, so the others know that rm1 lacks the update.
    cluster.signal(1, Signal::KILL);
    cluster.put("0", "secret-two");
    cluster.put("0", "secret-three");
    let all = cluster.until("rm1 is silent and lacks two updates", |all| {
        all["replicas"][1]["why"] == "does not answer"
            && gossip(all, 0, "rm1")["lag"] == 2
            && gossip(all, 2, "rm1")["lag"] == 2
            && gossip(all, 0, "rm2")["lag"] == 0
    });
    assert_eq!(all["replicas"][1]["live"], Value::Null);
    let heard = |all: &Value| gossip(all, 0, "rm1")["heard_ago_ms"].as_u64();
    let before = heard(&all);
    cluster
        .until("the last word of rm1 is longer ago", |all| heard(all) > before.map(|ms| ms + 300));

    // Now rm1 is running and the others are paused. Ann's query is blocked at rm1, because only the others
    // have its dependency.
    cluster.signal(0, Signal::STOP);
    cluster.signal(2, Signal::STOP);
    let _restarted = cluster.start_again(1);
    let query = ["query", "--timeout-ms", "60000", "--replica", "1", "get", "secret-key"];
    let query = cluster.command(&query).stdout(Stdio::piped()).spawn().unwrap();
    let all = cluster.until("rm1 holds back a query", |all| state(all, 1)["held_queries"] == 1);
    let held = &state(&all, 1)["queries"][0];
    assert_eq!((&held["prev"], &held["waits_for"]), (&json!([3, 0, 0]), &json!("rm0:3")));
    assert!(held["held_ms"].is_u64(), "{held}");

    cluster.signal(0, Signal::CONT);
    cluster.signal(2, Signal::CONT);
    assert_eq!(text(&query.wait_with_output().unwrap()), "secret-three");
    let all = cluster.until("nothing is held back", |all| state(all, 1)["held_queries"] == 0);
    // A plain `chinwag serve` has started rm1, as in production, so it reveals no keys and values.
    assert!(!state(&all, 1).to_string().contains("secret"), "{all}");
}

#[test]
fn live_page_shows_the_beginning_of_each_value() {
    let cluster = Watched::start();
    text(&cluster.change(&["cut", "rm2"]));

    cluster.put("0", &"x".repeat(10_000));

    let expected = format!("secret-key: {}…", "x".repeat(588));
    cluster.until("only one side has the value", |all| {
        state(all, 1)["value_text"] == expected && state(all, 2)["value_text"] == ""
    });
}

/// Reads or writes a key through an API, and returns the session token of the response.
fn use_key(api: &str, key: &str, value: Option<&str>, token: &str) -> String {
    let url = format!("{api}/kv/{key}");
    let response = match value {
        Some(value) => ureq::put(url).header("Chinwag-Session", token).send(value),
        None => ureq::get(url).header("Chinwag-Session", token).call(),
    };
    response.unwrap().headers()["Chinwag-Session"].to_str().unwrap().to_owned()
}

/// Opens a watch, and returns the cursors of its events.
fn cursors(url: String, token: &str) -> impl Iterator<Item = String> + use<> {
    let request = ureq::get(url).header("Chinwag-Session", token);
    let response = request.config().timeout_global(Some(TIMEOUT)).build().call().unwrap();
    let lines = BufReader::new(response.into_body().into_reader()).lines();
    lines.filter_map(|line| Some(line.unwrap().strip_prefix("id: ")?.to_owned()))
}

/// Starts a gateway, and returns it with the URL of its API.
fn start_gateway(config: &Path) -> (Process, String) {
    let at = net::free_addresses(1).unwrap()[0].to_string();
    let mut command = chinwag();
    command.args(["gateway", "--listen", &at, "--config"]).arg(config);
    let gateway = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));

    wait_until("the gateway listens", || TcpStream::connect(&at).is_ok());
    (gateway, format!("http://{at}/v1"))
}

/// The session of the requests is idle during the pause, so by itself it has no reason to move.
#[test]
fn gateway_sends_updates_to_the_replica_of_its_watch() {
    let cluster = Cluster::start_with_patient_clients::<Store>(3);
    fs::write(cluster.file("gateway.toml"), toml_of(&cluster.config)).unwrap();
    let (_process, gateway) = start_gateway(&cluster.file("gateway.toml"));
    let token = use_key(&gateway, "flag", Some("old"), "");
    let mut watch = cursors(format!("{gateway}/watch?key=flag"), &token);
    watch.next().unwrap();
    let write = || cluster.accepting::<Store>(|| _ = use_key(&gateway, "own", Some("1"), &token));
    let first = write()[0];
    cluster.wait_until_all_agree::<Store>();

    cluster.while_paused::<Store>(first, || {
        let other = ((first + 1) % 3).to_string();
        text(&cluster.call(&["update", "--replica", &other, "put", "flag", "new"]));
        watch.next().unwrap();
    });

    assert!(!write().contains(&first));
}

/// The watch can begin at any replica, so each one has a client that the watch may belong to.
#[test]
fn gateway_resumes_a_watch_on_the_side_of_its_client() {
    let cluster = Watched::start();
    let (_process, gateway) = start_gateway(&cluster.file("cluster.toml"));
    let apis = [0, 1, 2].map(|id| cluster.started["replicas"][id]["api"].as_str().unwrap());
    let first = use_key(&gateway, "flag", Some("old"), "");
    for api in apis {
        use_key(api, "flag", None, &first);
    }
    let mut watch = cursors(format!("{gateway}/watch?key=flag"), &first);
    let started = watch.next().unwrap();

    for member in ["rm0", "rm1"] {
        text(&cluster.change(&["cut", member]));
    }
    let tokens =
        apis.map(|api| use_key(&gateway, "own", None, &use_key(api, "own", Some("1"), &first)));
    for api in apis {
        use_key(api, "flag", Some("new"), &first);
    }

    assert_eq!(watch.next(), None);
    for token in tokens {
        let cursor =
            cursors(format!("{gateway}/watch?key=flag&since={started}"), &token).next().unwrap();
        let (seen, _) = cursor.split_once('-').unwrap();
        use_key(&gateway, "flag", None, &format!("{token},{seen}"));
    }
}

#[test]
fn backup_during_a_partition_reports_what_it_lacks() {
    let cluster = Watched::start();
    text(&cluster.change(&["cut", "rm2"]));
    let run = |words: &str| {
        let mut command = chinwag();
        command.current_dir(cluster.directory.path()).env("CHINWAG_CONFIG", "cluster.toml");
        command.args(words.split(' ')).output().unwrap()
    };
    for replica in [2, 2, 0] {
        text(&run(&format!("update --replica {replica} put door open")));
    }
    cluster.until("rm1 has the update of rm0", |all| state(all, 1)["value_text"] == "door: open");

    let chosen: Value = text(&run("backup chosen --json")).parse().unwrap();
    let isolated = run("backup isolated --replica 2");

    assert_eq!(chosen["backup"]["holds"], json!([1, 0, 0]));
    assert!(chosen["warnings"].to_string().contains("rm2 at"), "{chosen}");
    let said = String::from_utf8_lossy(&isolated.stderr);
    assert!(isolated.status.code() == Some(3) && said.contains("incomplete"), "{said}");
    text(&run("verify isolated"));
}

#[test]
fn doctor_reports_running_members_without_a_quorum() {
    let cluster = Watched::start();

    for member in ["rm1", "rm2"] {
        text(&cluster.change(&["cut", member]));
    }

    wait_until("doctor misses the quorum", || {
        let doctor =
            chinwag().args(["doctor", "--config"]).arg(cluster.file("cluster.toml")).output();
        String::from_utf8_lossy(&doctor.unwrap().stdout).contains("a quorum is running, but")
    });
}

#[test]
fn doctor_only_notes_an_update_that_waits_for_gossip() {
    let cluster = Watched::start();
    let put_at = |replica| {
        let mut put = cluster.command(&["update", "--replica", replica, "put", "n", "1"]);
        put.output().unwrap().status.success()
    };
    // Once rm1 has noticed the cut, it refuses such an update, so a slow machine needs another attempt.
    wait_until("rm1 has an update without its dependency", || {
        text(&cluster.change(&["heal"]));
        put_at("1")
            && cluster.change(&["cut", "rm1"]).status.success()
            && put_at("0")
            && put_at("1")
    });

    let mut doctor = chinwag();
    doctor.args(["doctor", "--compare-ms", "0", "--config"]).arg(cluster.file("cluster.toml"));

    wait_until("doctor notes the update", || {
        let said = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
        assert!(!said.contains("are blocked"), "{said}");
        said.lines()
            .any(|line| line.starts_with("rm1: note: ") && line.contains("wait for earlier"))
    });
}

#[test]
fn live_page_follows_the_members() {
    let cluster = Watched::start();
    cluster.until("all answer", |all| (0..3).all(|i| state(all, i).is_object()));

    let own = net::free_addresses(1).unwrap()[0].to_string();
    let member = cluster.started["replicas"][1]["address"].as_str().unwrap();
    let mut join = chinwag();
    join.current_dir(cluster.directory.path()).args(["serve", "--join", member, "--listen", &own]);
    let _new = Process::spawn(
        join.args(["--data-dir", "new", "--keys", "keys.pem"]).stderr(Stdio::null()),
    );
    cluster.until("rm3 has joined", |all| all["replicas"][3]["name"] == "rm3");
    let mut remove = chinwag();
    remove.args(["remove", "rm0", "--config"]).arg(cluster.file("cluster.toml"));
    wait_until("rm0 leaves", || remove.output().unwrap().status.success());

    let all = cluster.until("rm0 is gone", |all| all["replicas"][0]["name"] != "rm0");
    let names: Vec<_> =
        all["replicas"].as_array().unwrap().iter().map(|one| &one["name"]).collect();
    assert_eq!(names, ["rm1", "rm2", "rm3"]);
    assert_eq!(all["replicas"][2]["why"], format!("runs outside of this command, at {own}"));

    fs::write(cluster.file("cluster.toml"), "nonsense").unwrap();
    let all = cluster.until("the configuration cannot be read", |all| !all["problem"].is_null());
    assert!(all["problem"].as_str().unwrap().contains("cluster.toml"), "{all}");
}

#[test]
fn live_page_is_served_only_to_this_machine() {
    let cluster = Watched::start();
    let at = cluster.at();
    let pages = [
        ("/", "chinwag"),
        ("/page.css", "--paper"),
        ("/live.css", "#ring"),
        ("/cards.js", "card"),
        ("/links.js", "ring"),
        ("/live.js", "fetch"),
    ];
    for (path, part) in pages {
        let (status, body) = get(at, path, at);
        assert!(status == "200" && body.contains(part), "{path}: {status}");
    }
    assert_eq!(get(at, "/nothing", at).0, "404");

    cluster.until("rm0 answers", |all| state(all, 0).is_object());
    let node = cluster.started["replicas"][0]["http"].as_str().unwrap();
    assert_eq!(get(node, "/state", node).0, "200");
    for (server, path) in [(at, "/state"), (at, "/"), (node, "/state")] {
        for host in ["evil.example", "127.0.0.1", &format!("{server}.evil.example")] {
            assert_eq!(get(server, path, host).0, "403", "{path} for {host}");
        }
    }
}

/// This test checks only which links change. The README's example, which CI runs, shows the effects of
/// cutting a link.
#[test]
fn commands_change_only_the_named_links() {
    let cluster = Watched::start();
    let cases: [(&[&str], _); 4] = [
        (&["cut", "rm0,rm1"], "up cut cut"),
        (&["delay", "300", "rm2", "1"], "up cut 300"),
        (&["heal", "rm0"], "up up 300"),
        (&["cut"], "cut cut cut"),
    ];
    for (words, expected) in cases {
        let links = text(&cluster.change(words)).replace(" ms", "");
        let states: Vec<_> = links.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(states.join(" "), expected, "{words:?}");
    }

    let links: Value = text(&cluster.change(&["delay", "5", "--json"])).parse().unwrap();
    assert_eq!(links["links"][0], serde_json::json!({ "ends": ["rm0", "rm1"], "delay_ms": 5 }));

    let mistakes = [
        ("--replicas 2 cut", "only --dir"),
        ("cut rm3", "rm0 to rm2"),
        ("cut 0,1,2", "fewer"),
        ("delay 1001", "at most 1s"),
    ];
    for (words, remedy) in mistakes {
        let output = cluster.change(&words.split(' ').collect::<Vec<_>>());
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(remedy), "{words}: {said}");
    }
}

#[test]
fn subscriber_behind_a_cut_learns_what_is_missing() {
    let cluster = Watched::start();
    text(&cluster.change(&["cut", "rm2"]));
    cluster.put("0", "open");

    let watch = ["watch", "--timeout-ms", "3000", "--replica", "2", "get", "secret-key"];
    let output = cluster.command(&watch).output().unwrap();

    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("rm2 has not received rm0's update 1"), "{said}");
}

#[test]
fn delayed_update_arrives_no_earlier_than_its_delay() {
    let cluster = Watched::start();
    text(&cluster.change(&["delay", "1000", "rm2"]));
    let start = Instant::now();

    cluster.put("0", "late");
    let query = ["query", "--timeout-ms", "60000", "--replica", "2", "get", "secret-key"];

    assert_eq!(text(&cluster.command(&query).output().unwrap()), "late");
    assert!(start.elapsed() >= Duration::from_secs(1));
}

#[test]
fn other_origins_cannot_change_links() {
    let cluster = Watched::start();
    let at = cluster.at();
    let name = cluster.until("it answers", |_| true)["cluster"].as_str().unwrap().to_owned();
    let post = |name: &str, host: &str, origin: &str| {
        let head = format!("POST /links/{name} HTTP/1.1\r\nHost: {host}\r\n{origin}");
        send(at, &format!("{head}Content-Length: 10\r\n\r\n{{\"cut\":{{}}}}")).0
    };
    let ours = format!("Origin: http://{at}\r\n");

    for origin in ["", "Origin: null\r\n", "Origin: http://127.0.0.1:1\r\n"] {
        assert_eq!(post(&name, at, origin), "403", "{origin}");
    }
    assert_eq!(post(&name, "evil.example", "Origin: http://evil.example\r\n"), "403");
    assert_eq!(post("another", at, &ours), "405");
    assert!(!text(&cluster.change(&["heal", "rm0"])).contains("cut"));
    assert_eq!(post(&name, at, &ours), "200");
}
