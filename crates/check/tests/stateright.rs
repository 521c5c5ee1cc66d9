//! The three uses of stateright: its checker, its explorer, and its actors over UDP.

use super::check_cli::{assert_exit, check, stdout};
use chinwag_models::mutants::{self, Expected, MUTANTS, Mutant};
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Lines, Read, Write},
    net::{TcpStream, UdpSocket},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

/// The program `check` in the background.
struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(args: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_check"));
        let mut child = command.args(args).stdout(Stdio::piped()).spawn().expect("it was built");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        Self { child, lines }
    }

    /// Waits for the next line with this text.
    fn line_with(&mut self, text: &str) -> String {
        let found = self.lines.by_ref().map_while(Result::ok).find(|line| line.contains(text));
        found.unwrap_or_else(|| panic!("the program has ended without {text:?}"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill(); // It may have ended by itself.
        let _ = self.child.wait();
    }
}

// ---- the checker ----

#[test]
fn verdict_on_the_guarantees_fits_in_six_lines() {
    let output = check(&["--model", "actors-reply", "--no-color", "--width", "100"]);

    assert_exit(&output, 0);
    let text = stdout(&output);
    assert!(text.starts_with("Stateright") && text.lines().count() <= 6, "{text}");
    assert_eq!(text.matches("HOLDS").count(), 2, "{text}");
}

#[test]
fn each_property_of_the_actors_finds_a_seeded_bug() {
    for (model, bug, property) in [
        ("actors", "answers too early", "each client gets a consistent service"),
        ("actors-reply", "ignores missing dependencies", "each update once, in causal order"),
        ("actors-faults", "applies duplicates", "each update once, in causal order"),
        ("actors-reply", "assumes that sent messages arrive", "eventually apply all updates"),
        ("actors-reply", "never acknowledges gossip", "eventually apply all updates"),
        ("actors-reply", "never starts timers", "eventually apply all updates"),
        ("actors-reply", "never discards records", "eventually apply all updates"),
    ] {
        let output = check(&["--model", model, "--mutant", bug, "--no-color"]);

        assert_exit(&output, 1);
        let text = stdout(&output);
        assert!(text.contains("FAILS") && text.contains(property), "{bug}: {text}");
    }
}

#[test]
fn search_without_time_or_memory_gives_no_verdict() {
    for limit in ["--timeout=0", "--memory-limit=1MiB"] {
        let output = check(&["--model", "actors", limit, "--no-color"]);

        assert_exit(&output, 3);
        assert!(!stdout(&output).contains("HOLDS"), "{}", stdout(&output));
    }
}

#[test]
fn actors_refuse_what_they_would_ignore() {
    for option in ["--mutant=sends before it is durable", "--shard=1/1"] {
        assert_exit(&check(&["--model", "actors", option]), 2);
    }
}

#[test]
fn stateright_judges_the_ends_of_runs() {
    for bug in ["never discards records", "never acknowledges gossip"] {
        let output =
            check(&["--engine", "stateright", "--model", "monotonic-reads", "--mutant", bug]);

        // A difference between the two checkers would have another text.
        assert_exit(&output, 1);
        assert!(stdout(&output).contains("VIOLATED"), "{bug}: {}", stdout(&output));
    }
}

// ---- the explorer ----

/// Stateright's explorer.
struct Explorer {
    process: Process,
    address: String,
}

impl Explorer {
    fn open(args: &[&str]) -> Self {
        let mut process = Process::start(&[&["explore", "--port", "0"], args].concat());
        let line = process.line_with("stateright's");
        let address = line.split('/').nth(2).expect("the line begins with a URL").to_owned();
        Self { process, address }
    }

    /// Returns the body of the response, as soon as the explorer listens.
    fn ask(&mut self, request: &str) -> String {
        let start = std::time::Instant::now();
        loop {
            assert!(start.elapsed() < Duration::from_secs(600), "the explorer does not answer");
            if let Ok(response) = self.ask_once(request) {
                return response
                    .split_once("\r\n\r\n")
                    .expect("a response has a head")
                    .1
                    .to_owned();
            }
            assert!(matches!(self.process.child.try_wait(), Ok(None)), "the explorer has ended");
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Fails if the explorer does not listen yet, or leaves this connection unanswered.
    fn ask_once(&self, request: &str) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        write!(stream, "{request} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    fn get(&mut self, path: &str) -> Value {
        serde_json::from_str(&self.ask(&format!("GET {path}"))).expect("the response is JSON")
    }

    fn properties(&mut self) -> Vec<String> {
        let status = self.get("/.status");
        let rows = status["properties"].as_array().expect("it is a list");
        rows.iter().map(|row| row[1].as_str().expect("it is a name").to_owned()).collect()
    }

    /// Presses "Run to completion". Returns whether this property gets a counterexample.
    fn finds(&mut self, property: &str) -> bool {
        let Some(row) = self.properties().iter().position(|name| name == property) else {
            return false;
        };
        self.ask("POST /.runtocompletion");
        loop {
            let status = self.get("/.status");
            let is_found = !status["properties"][row][2].is_null();
            if is_found || status["done"] == true {
                return is_found;
            }
            thread::sleep(Duration::from_millis(10));
        }
    }
}

fn has_counterexample(mutant: &Mutant) -> bool {
    let Expected::Killed { model, by } = mutant.expected else { return true };
    Explorer::open(&[model, "--mutant", mutant.name]).finds(by)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn explorer_has_a_counterexample_for_every_seeded_bug() {
    let missed = MUTANTS.iter().filter(|mutant| !has_counterexample(mutant));

    assert_eq!(missed.map(|mutant| mutant.name).collect::<Vec<_>>(), [""; 0]);
}

/// The properties of these bugs are the last ones in the table.
#[test]
fn explorer_has_the_last_properties() {
    for name in ["renews the lease of another holder", "keeps its value before a gap"] {
        assert!(has_counterexample(mutants::find(name).expect("it exists")), "{name}");
    }
}

#[test]
fn explorer_lists_only_the_properties_that_apply() {
    let listed = Explorer::open(&["lease-competing"]).properties();

    let has = |name: &str| listed.iter().any(|known| known == name);
    assert!(
        has("a lock has one holder at each position") && has("gossip terminates"),
        "{listed:?}"
    );
    assert!(!has("no balance is ever negative") && !has("a member is removed"), "{listed:?}");
}

#[test]
fn explorer_shows_the_actors_in_short() {
    let mut explorer = Explorer::open(&["actors", "--mutant", "answers too early"]);

    let first = explorer.get("/.states");

    let state = first[0]["state"].as_str().expect("it is a text");
    assert!(state.starts_with("ActorModelState") && state.lines().count() < 70, "{state}");
    assert!(explorer.finds("each client gets a consistent service"));
}

#[test]
fn explorer_ends_at_its_memory_limit() {
    assert_exit(&check(&["explore", "actors", "--port", "0", "--memory-limit", "1MiB"]), 3);
}

// ---- UDP ----

/// Returns the option for three replicas and a front end on free ports.
fn free_addresses() -> String {
    let sockets = [(); 4].map(|()| UdpSocket::bind("127.0.0.1:0").expect("there is a loopback"));
    let addresses =
        sockets.each_ref().map(|socket| socket.local_addr().expect("it is bound").to_string());
    format!("--addresses={}", addresses.join(","))
}

/// Starts a replica, and returns it with its first state.
fn replica(name: &str, addresses: &str, dir: &Path) -> (Process, String) {
    let mut process = Process::start(&["spawn", name, addresses, "--dir", &dir.to_string_lossy()]);
    let state = process.line_with("value");
    (process, state)
}

#[test]
fn write_at_one_process_is_read_at_another() {
    let addresses = free_addresses();
    let dir = tempfile::tempdir().unwrap();
    let [mut rm0, mut rm1, mut rm2] =
        ["rm0", "rm1", "rm2"].map(|name| replica(name, &addresses, dir.path()).0);

    let output = check(&["spawn", "fe0", &addresses, "write:7@rm0", "read@rm2"]);

    assert_exit(&output, 0);
    assert!(
        stdout(&output).contains("fe0 <- rm2: answer")
            && stdout(&output).contains("[7] at [1,0,0]")
    );
    rm0.line_with("rm0 <- fe0: update");
    rm2.line_with("gossip [1,0,0] +1");
    // No client asks this replica, so only a timer brings the update.
    rm1.line_with("value Transcript([7])");
}

#[test]
fn restarted_processes_lose_no_update() {
    let addresses = free_addresses();
    let dir = tempfile::tempdir().unwrap();
    let first = replica("rm0", &addresses, dir.path());
    assert_exit(&check(&["spawn", "fe0", &addresses, "write:1@rm0"]), 0);

    drop(first);
    let _second = replica("rm0", &addresses, dir.path());
    let output = check(&["spawn", "fe0", &addresses, "write:2@rm0", "read@rm0"]);

    assert!(stdout(&output).contains("[1, 2] at [2,0,0]"), "{}", stdout(&output));
}

#[test]
fn replica_does_not_start_without_its_own_file() {
    let addresses = free_addresses();
    let dir = tempfile::tempdir().unwrap();
    drop(replica("rm0", &addresses, dir.path()));
    let file = dir.path().join(format!("{}.storage", addresses.split(['=', ',']).nth(1).unwrap()));
    let dir = dir.path().to_string_lossy();
    let start =
        |replicas| check(&["spawn", "rm0", &addresses, "--dir", &dir, replicas, "--timeout=0"]);

    assert_exit(&start("--replicas=3"), 0);
    assert_exit(&start("--replicas=2"), 2);
    std::fs::write(&file, "").unwrap();
    assert_exit(&start("--replicas=3"), 2);
    std::fs::remove_file(&file).unwrap();
    assert_exit(&start("--replicas=3"), 2);
}

#[test]
fn missing_response_is_no_success() {
    assert_exit(&check(&["spawn", "fe0", &free_addresses(), "write:1@rm0", "--timeout", "0.1"]), 3);
}

#[test]
fn replica_stops_when_gossip_shows_its_lost_update() {
    let addresses = free_addresses();
    let [dir, empty] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [rm0, _rm1] = ["rm0", "rm1"].map(|name| replica(name, &addresses, dir.path()));
    assert_exit(&check(&["spawn", "fe0", &addresses, "write:1@rm0", "read@rm1"]), 0);

    // The gossip of rm1 continues, because rm2 never confirms the update.
    drop(rm0);
    let empty = empty.path().to_string_lossy();
    let output = check(&["spawn", "rm0", &addresses, "--dir", &empty, "--timeout=60"]);

    assert_exit(&output, 2);
    assert!(String::from_utf8_lossy(&output.stderr).contains("has lost updates"));
}
