//! Tests the explorer's HTTP API. `scripts/browser.sh` tests the page itself in a browser.

use super::check_cli::{assert_exit, check};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    process::{Child, Command, Stdio},
};

/// The steps in which a new leader of `bank-leader-change` ignores an accepted proposal.
const TWO_LEADERS: [usize; 11] = [0, 0, 1, 1, 3, 0, 2, 2, 3, 1, 2];

/// A running explorer process.
pub struct Explorer {
    child: Child,
    port: u16,
}

impl Drop for Explorer {
    fn drop(&mut self) {
        let _ = self.child.kill(); // It may have ended by itself.
        let _ = self.child.wait();
    }
}

pub fn explorer(args: &[&str]) -> Explorer {
    let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
    command.arg("explore").args(args).args(["--port", "0"]);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = child.expect("the program was built for this test");

    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let address = lines.find_map(|line| line.ok().filter(|line| line.starts_with("http")));
    let address = address.expect("the explorer prints its URL");
    let (origin, _) = address.split_once("/#").expect("the address has a fragment");
    let port = origin.rsplit(':').next().and_then(|port| port.parse().ok());

    // Keep reading, so that the program does not get a broken pipe.
    std::thread::spawn(move || lines.count());
    Explorer { child, port: port.expect("the address has a port") }
}

impl Explorer {
    /// Sends a raw HTTP request, and returns the status and body of the response.
    fn send(&self, request: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).expect("it listens");
        stream.write_all(request.as_bytes()).expect("it reads");

        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("it answers in UTF-8");
        let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        (status.expect("the answer has a status"), body.to_owned())
    }

    fn post_raw(&self, host: &str, content_type: &str, path: &str, body: &str) -> (u16, String) {
        self.send(&format!(
            "POST {path} HTTP/1.0\r\nHost: {host}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{body}",
            body.len()
        ))
    }

    fn host(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn state(&self, location: &Value) -> Value {
        self.post("/api/state", location)
    }

    pub fn post(&self, path: &str, request: &Value) -> Value {
        let (status, body) =
            self.post_raw(&self.host(), "application/json", path, &request.to_string());
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).expect("the answer is JSON")
    }
}

/// Returns the location after the first `at` steps of [`TWO_LEADERS`].
fn two_leaders(at: usize) -> Value {
    let bug = "ignores accepted proposals";
    json!({ "model": "bank-leader-change", "seeded_bug": bug, "path": TWO_LEADERS, "at": at })
}

#[test]
fn the_explorer_answers_only_pages_of_this_host() {
    let explorer = explorer(&["monotonic-reads"]);
    let good = explorer.host();
    let body = r#"{"model":"monotonic-reads"}"#;
    let status = |host: &str, content_type: &str| {
        explorer.post_raw(host, content_type, "/api/state", body).0
    };

    assert_eq!(status(&good, "application/json"), 200);
    assert_eq!(status(&good.replace("127.0.0.1", "localhost"), "application/json"), 200);
    for host in ["evil.example", "127.0.0.1", &format!("{good}.evil.example"), ""] {
        assert_eq!(status(host, "application/json"), 403, "{host}");
    }

    let two_hosts =
        format!("GET / HTTP/1.1\r\nHost: {good}\r\nHost: evil\r\nConnection: close\r\n\r\n");
    assert_eq!(explorer.send(&two_hosts).0, 403);
    assert_eq!(status(&good, "text/plain"), 415);
    assert_eq!(status(&good, "application/x-www-form-urlencoded"), 415);
}

#[test]
fn explorer_survives_invalid_requests() {
    let explorer = explorer(&["monotonic-reads"]);
    let host = explorer.host();
    let long = format!(r#"{{"model":"monotonic-reads","path":{:?}}}"#, vec![0; 501]);
    let mut bad =
        vec!["", "[", "{}", r#"{"model":"none"}"#, r#"{"model":"monotonic-reads","path":[99]}"#];
    bad.extend([
        r#"{"model":"monotonic-reads","path":[-1]}"#,
        r#"{"model":"monotonic-reads","on":1}"#,
        &long,
    ]);

    for body in bad {
        let (status, message) = explorer.post_raw(&host, "application/json", "/api/state", body);
        assert_eq!(status, 400, "{body}: {message}");
        assert!(!message.trim().is_empty(), "{body}");
    }

    let large = " ".repeat(70_000);
    assert_eq!(explorer.post_raw(&host, "application/json", "/api/state", &large).0, 413);
    let framing = "Transfer-Encoding: chunked\r\nConnection: close\r\n\r\nno size\r\n";
    let broken = explorer.send(&format!("POST /api/state HTTP/1.1\r\nHost: {host}\r\n{framing}"));
    assert_eq!(broken.0, 400);
    assert_eq!(explorer.post_raw(&host, "application/json", "/api/none", "{}").0, 400);

    let start = explorer.state(&json!({ "model": "monotonic-reads" }));
    assert_eq!(start["at"], 0);
}

#[test]
fn path_reaches_the_same_state_in_every_process() {
    let location = json!({ "model": "two-clients", "path": [3, 0, 2, 1, 0, 2] });
    let state = explorer(&["two-clients"]).state(&location);

    assert_eq!(state["length"], 6);
    assert_eq!(explorer(&["loss"]).state(&location), state);
}

#[test]
fn card_shows_that_a_replica_is_lost() {
    let explorer = explorer(&["bank-outage"]);
    let mut path = Vec::new();
    let mut take_step = |words: &str| {
        let here = explorer.state(&json!({ "model": "bank-outage", "path": path }));
        let choices = here["choices"].as_array().expect("there are some");
        let is_match = |choice: &&Value| choice["text"].as_str().is_some_and(|t| t.contains(words));
        let choice = choices.iter().find(is_match);
        path.push(choice.unwrap_or_else(|| panic!("{words}: {choices:?}"))["number"].clone());
        explorer.state(&json!({ "model": "bank-outage", "path": path }))
    };
    let notes = |state: &Value, at: usize| state["parties"][at]["after"]["notes"].to_string();

    let lost = take_step("rm0 is lost permanently");
    assert!(notes(&lost, 0).contains("is lost: it sends"));
}

#[test]
fn link_to_an_absent_event_is_reported() {
    let explorer = explorer(&["two-clients"]);
    let note = |until: &str| {
        let location = json!({ "model": "two-clients", "path": [3, 0], "until": until });
        explorer.state(&location)["note"].clone()
    };

    let holds = "The address says that the path leads to “an update is applied at most once”; but that \
                 holds all along this path.";
    assert_eq!(note("an update is applied at most once"), holds);
    let unseen = note("a query waits");
    assert!(unseen.as_str().is_some_and(|message| message.ends_with("is not seen on this path.")));
    assert_eq!(note("an update is applied"), Value::Null);
}

#[test]
fn queued_update_is_not_seen_as_a_write() {
    let explorer = explorer(&[]);
    let start = json!({ "model": "bank-leader-change", "until": "a client writes twice" });

    let found = explorer.state(&explorer.post("/api/find", &start)["place"]);

    assert_eq!(explorer.state(&json!({ "model": "bank-leader-change" }))["seen"], json!([]));
    assert!(found["messages"].to_string().contains("update fe0#1"), "{}", found["messages"]);
}

#[test]
fn timestamps_have_one_form() {
    let state = explorer(&[]).state(&two_leaders(TWO_LEADERS.len()));

    let diagram = state["diagram"].to_string();
    assert_eq!(state["parties"][0]["after"]["value_ts"], "[0,0;1]");
    assert!(diagram.contains("[0,0] → [0,0;1]"), "{diagram}");
}

#[test]
fn message_that_can_still_arrive_is_in_flight() {
    let state = explorer(&[]).state(&two_leaders(1));

    let diagram = state["diagram"].to_string();
    assert!(diagram.contains("flight") && !diagram.contains("arrive"), "{diagram}");
}

#[test]
fn positions_have_the_numbers_of_the_diagram() {
    let state = explorer(&[]).state(&two_leaders(TWO_LEADERS.len()));

    // The diagram also counts two replies that arrive at once. The second follows the violation.
    assert_eq!(state["verdict"], "violated at step 12");
    assert_eq!([&state["numbers"][10], &state["numbers"][11]], [11, 13]);
}

#[test]
fn jump_finds_a_violation_of_liveness() {
    let explorer = explorer(&[]);
    let start = json!({ "model": "two-clients", "seeded_bug": "drops queries that must wait" });
    let mut goal = start.clone();
    goal["until"] = json!("every query is eventually answered");

    // The second request shows that the first has not used up the fair continuations.
    let jumps = [(); 2].map(|()| explorer.post("/api/nearest", &start));

    let example = explorer.state(&explorer.post("/api/find", &goal)["place"]);
    for jump in jumps {
        let state = explorer.state(&jump["place"]);
        assert_eq!([&state["found"], &state["length"]], [&goal["until"], &example["length"]]);
    }
}

#[test]
fn jump_finds_nothing_in_the_correct_protocol() {
    let jump = explorer(&[]).post("/api/nearest", &json!({ "model": "monotonic-reads" }));

    let note = "Nothing that can follow from here violates a property (all states were searched).";
    assert_eq!(jump, json!({ "note": note }));
}

#[test]
fn explorer_ends_at_its_memory_limit() {
    assert_exit(&check(&["explore", "--port", "0", "--memory-limit", "1MiB"]), 3);
}
