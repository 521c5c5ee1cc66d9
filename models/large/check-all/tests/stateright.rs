//! Stateright's checker and explorer on the models of the catalogue.

use super::check_cli::{assert_exit, check, stdout};
use chinwag_models::seeded_bugs::{self, Expected, SEEDED_BUGS, SeededBug};
use serde_json::Value;
use std::{
    assert_matches,
    io::{BufRead, BufReader, Lines, Read, Write},
    net::TcpStream,
    process::{Child, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

/// The program `check-all` in the background.
struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(args: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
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
fn stateright_checks_liveness() {
    for bug in ["never discards records", "never acknowledges gossip"] {
        let output =
            check(&["--engine", "stateright", "--model", "monotonic-reads", "--seeded-bug", bug]);

        // If the two checkers disagreed, the output would say DIFFERENT instead.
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
            assert_matches!(self.process.child.try_wait(), Ok(None), "the explorer has ended");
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

fn has_counterexample(seeded_bug: &SeededBug) -> bool {
    let Expected::Killed { model, by } = seeded_bug.expected else { return true };
    println!("{}", seeded_bug.name);
    Explorer::open(&[model, "--seeded-bug", seeded_bug.name, "--memory-limit", "4GiB"]).finds(by)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn explorer_has_a_counterexample_for_every_seeded_bug() {
    let missed = SEEDED_BUGS.iter().filter(|seeded_bug| !has_counterexample(seeded_bug));

    assert_eq!(missed.map(|seeded_bug| seeded_bug.name).collect::<Vec<_>>(), [""; 0]);
}

/// These bugs violate the last properties in the catalogue, so they show that the list is not truncated.
#[test]
fn explorer_has_the_last_properties() {
    for name in ["renews the lease of another holder", "keeps its value before a gap"] {
        assert!(has_counterexample(seeded_bugs::find(name).expect("it exists")), "{name}");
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
fn explorer_ends_at_its_memory_limit() {
    assert_exit(&check(&["explore", "--port", "0", "--memory-limit", "1MiB"]), 3);
}
