//! Tests the program's commands, messages and exit codes, including the JSON output for scripts.

use crate::common::processes::{Cluster, Process, TIMEOUT, wait_until};
use chinwag_node::{config::Config, protocol::ServiceVTable, transport::Transport, wire::Packet};
use chinwag_proto::{causal::ReplicaId, service::Service};
use chinwag_runtime::{
    quic::{ClientOptions, ClientTransport, ReplicaTransport},
    settings,
};
use chinwag_service::{
    demos::{BulletinBoard, Counter, OrSet},
    store::Store,
};
use serde_json::{Value, json};
use std::{
    fs,
    io::Write,
    net::SocketAddr,
    path::PathBuf,
    process::{Output, Stdio},
    thread,
};

/// A cluster of one replica, with its files.
struct One(Cluster);

impl One {
    /// Writes the config file without starting the replica.
    fn absent<S: Service>() -> Self {
        let cluster = Cluster::on_free_ports::<S>(1);
        cluster.configure(|_| {});
        Self(cluster)
    }

    fn serving<S: Service>() -> Self {
        Self(Cluster::start::<S>(1, 0))
    }

    /// Starts a relay in front of the replica that forwards status requests but drops every update. Returns
    /// the path of a config file that points to the relay.
    fn config_with_lossy_relay(&self) -> String {
        let config = Config::read(self.0.path(0)).unwrap();
        let replica: SocketAddr = config.replicas[0].parse().unwrap();
        let options = settings::replica_options(&config, ReplicaId(0)).unwrap();
        let mut relay = ReplicaTransport::bind(([127, 0, 0, 1], 0).into(), options).unwrap();
        let mut onward = ClientTransport::open_unshared(ClientOptions::default()).unwrap();

        let path = self.path("lossy.toml");
        let address = relay.address();
        fs::write(
            &path,
            format!("cluster = 'test'\nservice = 'counter'\nreplicas = ['{address}']"),
        )
        .unwrap();

        thread::spawn(move || {
            let codec = config.codec(ServiceVTable::for_service::<Counter>()).with_types();
            while let Ok(Some((client, bytes))) = relay.receive(TIMEOUT) {
                if let Ok((_, Packet::StatusRequest { .. })) = codec.decode(&bytes) {
                    onward.send(replica.into(), bytes).unwrap();
                    let Ok(Some((_, status))) = onward.receive(TIMEOUT) else { return };
                    relay.send(client, status).unwrap();
                }
            }
        });
        path
    }

    fn path(&self, name: &str) -> String {
        self.0.file(name).to_str().unwrap().to_owned()
    }

    /// Runs a command. Returns its exit code, its output and its errors.
    fn says(&self, words: &[&str]) -> (i32, String, String) {
        let Output { status, stdout, stderr } = self.0.call(words);
        let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_string();
        (status.code().unwrap(), text(stdout), text(stderr))
    }
}

#[test]
fn options_may_follow_words_and_numbers_may_be_negative() {
    let one = One::serving::<Counter>();

    let (code, _, said) = one.says(&["update", "add", "-5", "--timeout-ms", "60000"]);
    assert_eq!((code, said.as_str()), (0, ""));
    assert_eq!(one.says(&["query", "value"]), (0, "-5".into(), "".into()));
}

#[test]
fn number_out_of_range_is_rejected_with_the_limits() {
    let one = One::absent::<Counter>();

    let (code, _, said) = one.says(&["update", "add", "9223372036854775808"]);

    assert_eq!(code, 2);
    let limits = "-9223372036854775808 to 9223372036854775807";
    assert!(said.contains("\"9223372036854775808\" is not a whole number"), "{said}");
    assert!(said.contains(limits), "{said}");
}

#[test]
fn absent_key_differs_from_an_empty_value() {
    let one = One::serving::<Store>();
    assert_eq!(one.says(&["update", "put", "empty", ""]).0, 0);

    let nothing = "chinwag: no value found";
    assert_eq!(one.says(&["query", "get", "empty"]), (0, "".into(), "".into()));
    assert_eq!(one.says(&["query", "get", "absent"]), (0, "".into(), nothing.into()));
}

#[test]
fn update_without_session_replaces_the_value() {
    let kv = One::serving::<Store>();
    for value in ["open", "closed"] {
        assert_eq!(kv.says(&["update", "put", "door", value]).0, 0);
    }
    assert_eq!(kv.says(&["query", "get", "door"]).1, "closed");
    assert_eq!(kv.says(&["update", "delete", "door"]).0, 0);
    assert_eq!(kv.says(&["query", "keys"]).1, "");

    let set = One::serving::<OrSet>();
    assert_eq!(set.says(&["update", "add", "milk"]).0, 0);
    assert_eq!(set.says(&["update", "remove", "milk"]).0, 0);
    assert_eq!(set.says(&["query", "elements"]).1, "");
}

#[test]
fn dash_stands_for_standard_input() {
    let one = One::serving::<Store>();
    let text = "open\nwide".repeat(20_000);
    let mut put = one.0.command(&["update", "put", "door", "-"]);
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    put.stdin.take().unwrap().write_all(format!("{text}\n").as_bytes()).unwrap();
    assert!(put.wait().unwrap().success());

    assert!(one.says(&["query", "get", "door"]).1 == text);
}

#[test]
fn parallel_calls_with_one_session_wait_for_each_other() {
    let one = One::serving::<Counter>();
    let session = one.path("ann");
    let add = || {
        one.0.command(&["update", "add", "1", "--session", &session]).stdout(Stdio::null()).spawn()
    };
    let calls: Vec<_> = (0..10).map(|_| add().unwrap()).collect();
    for mut call in calls {
        assert!(call.wait().unwrap().success());
    }

    assert_eq!(one.says(&["query", "value", "--session", &session]).1, "10");
}

#[test]
fn reply_to_an_unknown_post_is_reported() {
    let one = One::serving::<BulletinBoard>();
    let session = one.0.file("ann");
    let session = session.to_str().unwrap();
    assert_eq!(one.says(&["update", "--session", session, "post", "Lost: my dog"]).0, 0);
    let (_, shown, _) = one.says(&["query", "--session", session]);
    let (_, id) = shown.rsplit_once('(').unwrap();

    let (code, _, said) = one.says(&["update", "reply", "1.0.0", "Where?"]);
    assert_eq!(code, 0);
    assert!(said.contains("does not have post 1.0.0 yet"), "{said}");
    let known = id.trim_end_matches(')');
    let (code, _, said) = one.says(&["update", "reply", known, "Here", "--session", session]);
    assert_eq!((code, said.as_str()), (0, ""));
    let (code, _, said) = one.says(&["update", "reply", "nonsense", "Where?"]);
    assert_eq!(code, 2);
    assert!(said.contains("\"nonsense\" names no post"), "{said}");
}

#[test]
fn exit_code_distinguishes_failure_from_unknown_outcome() {
    let mut one = One::serving::<Counter>();
    let session = one.path("ann");
    assert_eq!(one.says(&["update", "add", "1", "--session", &session]).0, 0);
    let lossy = one.config_with_lossy_relay();

    let again = ["update", "add", "1", "--timeout-ms", "3000", "--session", &session];
    let (code, _, said) = one.says(&[&again[..], &["--config", &lossy]].concat());
    assert_eq!(code, 3, "an update without a reply may or may not take effect: {said}");
    one.0.kill(0);
    let (code, _, said) =
        one.says(&["update", "add", "1", "--timeout-ms", "100", "--session", &session]);
    assert_eq!(code, 1, "no replica has verified the session, so no update was sent: {said}");
    let (code, _, said) = one.says(&["update", "add", "1", "--timeout-ms", "100"]);
    assert_eq!(code, 1, "no replica was there, so no update was sent: {said}");
    let (code, _, said) = one.says(&["query", "value", "--timeout-ms", "100"]);
    assert_eq!(code, 1, "a query has no effect: {said}");
    let (code, _, said) = one.says(&["status", "--timeout-ms", "50"]);
    assert_eq!(code, 1, "{said}");
    let (code, _, said) = one.says(&["query", "wrong"]);
    assert_eq!(code, 2, "{said}");
    let (code, _, said) = one.says(&["update", "add", "1", "--replica", "1"]);
    assert_eq!(code, 2, "{said}");
    assert_eq!(one.says(&["no-such-command"]).0, 2);
    assert_eq!(one.says(&["members", "--timeout-ms", "50"]).0, 1);
}

#[test]
fn name_without_address_is_named_at_once() {
    let one = One::absent::<Store>();
    // This label is too long for DNS, so the lookup fails without contacting a name server.
    let name = format!("{}.invalid:7400", "x".repeat(64));
    let text = format!("cluster = 'cli'\nservice = 'kv'\nreplicas = ['{name}']\n");
    fs::write(one.0.path(0), text).unwrap();

    for words in [vec!["update", "put", "k", "v"], vec!["query", "keys"]] {
        let (code, _, said) = one.says(&words);
        assert!(code == 1 && said.contains(&name), "{code} {said}");
    }
}

#[test]
fn doctor_names_an_unreachable_replica_and_a_remedy() {
    let sick = One::absent::<Store>();
    let (code, found, said) = sick.says(&["doctor", "--timeout-ms", "50"]);
    assert_eq!((code, said.as_str()), (1, "chinwag: 1 problem"));
    assert!(found.contains("does not answer") && found.contains("chinwag serve"), "{found}");

    let (code, found, said) = One::serving::<Store>().says(&["doctor"]);
    assert_eq!((code, said.as_str()), (0, ""));
    assert!(found.contains("is healthy"), "{found}");
}

#[test]
fn program_prints_completions_and_manual_pages() {
    let one = One::absent::<Store>();
    for shell in ["bash", "zsh", "fish"] {
        let (code, script, _) = one.says(&["completions", shell]);
        assert!(code == 0 && script.contains("doctor"), "{shell}");
    }

    let pages = one.0.directory.path().to_str().unwrap();
    assert_eq!(one.says(&["man", pages]).0, 0);
    let page = fs::read_to_string(one.0.file("chinwag.1")).unwrap();
    assert!(page.contains("Exit codes:"), "{page}");
    for page in ["update", "cluster", "keygen", "keys-add", "bench-update", "verify"] {
        let path = one.0.file(&format!("chinwag-{page}.1"));
        let page = fs::read_to_string(path).unwrap();
        assert!(page.contains("\\-\\-json"), "{page}");
    }
}

/// Runs a command that must succeed. Returns the JSON object in each line of its output.
fn objects(one: &One, words: &[&str]) -> Vec<Value> {
    let (code, printed, said) = one.says(words);
    assert_eq!(code, 0, "{words:?}: {said}");
    let read =
        |line: &str| serde_json::from_str(line).unwrap_or_else(|_| panic!("{words:?}: {line}"));
    printed.lines().map(read).collect()
}

/// Returns the names of the object's fields.
fn fields(object: &Value) -> Vec<&str> {
    object.as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn query_and_watch_say_that_more_follow() {
    let one = One::serving::<Store>();
    for (key, element) in [("a", "x"), ("a", "y"), ("b", "x")] {
        one.says(&["update", "insert", key, element]);
    }

    let (_, keys, after_keys) = one.says(&["query", "keys", "--limit", "1"]);
    let (_, _, after_all) = one.says(&["query", "keys", "--limit", "2"]);
    let (_, _, after_elements) = one.says(&["query", "elements", "a", "--limit", "1"]);
    let page = objects(&one, &["query", "keys", "--limit", "1", "--json"]).remove(0);
    let log = one.0.file("watch.log");
    let mut watch = one.0.command(&["watch", "elements", "a", "--limit", "1"]);
    let _watch = Process::spawn(watch.stderr(fs::File::create(&log).unwrap()));

    assert_eq!((keys.trim(), &page["next"], after_all.trim()), ("a", &json!("a"), ""));
    assert!(after_keys.contains("--after='a'"), "{after_keys}");
    assert!(after_elements.contains("--after='set:x'"), "{after_elements}");
    wait_until("the watch has said that more follow", || {
        fs::read_to_string(&log).unwrap().contains("more elements follow")
    });
}

#[test]
fn shell_reads_the_printed_cursor_unchanged() {
    let one = One::serving::<Store>();
    let names = ["a $HOME `b` \"c\" \\", "b'\t\u{1b}\"ü", "हिंदी"];
    for name in names.iter().chain(&["\u{10ffff}"]) {
        one.says(&["update", "insert", "s", name]);
    }

    for (limit, name) in ["1", "2", "3"].into_iter().zip(names) {
        let (_, _, hint) = one.says(&["query", "elements", "s", "--limit", limit]);
        let word = hint.trim_end().split_once("--after=").unwrap().1;
        let shell =
            std::process::Command::new("bash").args(["-c", &format!("printf %s {word}")]).output();

        assert_eq!(String::from_utf8(shell.unwrap().stdout).unwrap(), format!("set:{name}"));
        assert!(!word.contains(char::is_control), "{word:?}");
    }
}

#[test]
fn printed_cursor_is_a_valid_argument() {
    let one = One::serving::<Store>();
    for key in ["-a", r"b\u0000", "c"] {
        one.says(&["update", &format!(r#"{{"put":{{"key":"{key}","value":"v"}}}}"#)]);
    }

    let (_, _, first) = one.says(&["query", "keys", "--limit", "1"]);
    let after = first.trim_end().rsplit_once(' ').unwrap().1.replace('\'', "");
    let (_, _, second) = one.says(&["query", "keys", "--limit", "1", &after]);

    assert!(second.contains("change --limit") && !second.contains("--after"), "{second}");
}

#[test]
fn every_command_prints_its_result_as_json() {
    let mut one = One::serving::<Store>();
    let put = ["update", "put", "k", "v", "--json"];
    let updated = objects(&one, &put).remove(0);
    assert_eq!(fields(&updated), ["id", "outcome", "position", "remark", "token", "ts"]);
    assert_eq!(updated["ts"], json!([1]));
    let token = updated["token"].as_str().unwrap();
    let [answer] = &objects(&one, &["query", "get", "k", "--token", token, "--json"])[..] else {
        panic!()
    };
    assert_eq!(
        answer,
        &json!({ "answer": { "value": { "text": "v" } }, "context": "0.1", "token": token })
    );
    let several = format!("{token}, {token}");
    assert_eq!(one.says(&["query", "get", "k", "--token", &several]).0, 0);
    let (code, _, said) = one.says(&["query", "get", "k", "--token", "nonsense"]);
    assert!(code == 2 && said.contains("--token: not a session token"), "{said}");

    for (words, expected) in [
        (vec!["status"], vec!["address", "name", "replica", "status"]),
        (
            vec!["members"],
            vec!["address", "answers", "epoch", "name", "replica", "state", "waits_for"],
        ),
    ] {
        let found = objects(&one, &[words.as_slice(), &["--json"]].concat());
        assert_eq!(fields(&found[0]), expected, "{words:?}");
    }
    let reason = "no other replica is available";
    let alone = json!({ "values": "not compared", "replicas": [0], "reason": reason });
    assert_eq!(objects(&one, &["doctor", "--json"]), [alone], "all is well");
    let load = ["bench", "update", "--clients", "1", "--seconds", "0.1", "--json"];
    if cfg!(feature = "bench") {
        assert!(fields(&objects(&one, &load)[0]).contains(&"per_second"));
    }

    one.0.kill(0);
    let data = one.0.file("rm0");
    let verified = objects(&one, &["verify", data.to_str().unwrap(), "--json"]);
    assert_eq!(verified.iter().map(fields).collect::<Vec<_>>(), [["directory"], ["replica"]]);
    let dumped = objects(&one, &["dump", data.to_str().unwrap(), "--json"]);
    assert!(dumped.iter().any(|line| fields(line) == ["batch"]), "{dumped:?}");
    let (code, found, _) = one.says(&["doctor", "--json", "--timeout-ms", "50"]);
    assert_eq!(code, 1);
    let problem = found.lines().next().unwrap();
    assert_eq!(fields(&serde_json::from_str(problem).unwrap()), ["of", "problem"]);
}

#[test]
fn keys_are_printed_as_json_without_secrets() {
    let one = One::absent::<Store>();
    let file = |name| one.0.file(name).to_str().unwrap().to_owned();
    let ring = file("ring");
    let clients = file("clients");
    let key = |id: u16, primary: bool| json!({ "id": id, "primary": primary });
    let made = objects(&one, &["keygen", &ring, "--json"]);
    assert_eq!(made, [key(1, true)]);

    assert_eq!(objects(&one, &["keys", "add", &ring, "--json"]), [key(2, false)]);
    let all = objects(&one, &["keys", "activate", &ring, "2", "--json"]);
    assert_eq!(all, [key(1, false), key(2, true)]);
    let left = objects(&one, &["keys", "remove", &ring, "1", "--json"]);
    assert_eq!(left, objects(&one, &["keys", "--json", "list", &ring]));
    let given = objects(&one, &["keys", "for-clients", &ring, &clients, "--json"]);
    assert_eq!(given, [key(2, true)]);
    assert_eq!(one.says(&["keys", "for-clients", &ring, &ring]).0, 2, "the ring would be lost");
    fs::write(&clients, "no key").unwrap();
    assert_eq!(one.says(&["keys", "for-clients", &ring, &clients]).0, 2, "the file would be lost");
}

/// Runs `chinwag cluster` in this directory, calls `meanwhile`, and stops the cluster.
fn with_cluster(one: &One, dir: &str, meanwhile: impl FnOnce(&Value)) {
    let mut command = one.0.command(&["cluster", "--replicas", "2", "--json", "--dir", dir]);
    let (cluster, started) = Process::spawn_json(&mut command);
    meanwhile(&started);
    assert!(cluster.terminate().success());
}

#[test]
fn cluster_prints_its_addresses_as_json() {
    let one = One::absent::<Store>();
    with_cluster(&one, one.0.file("c").to_str().unwrap(), |started| {
        assert_eq!(fields(started), ["config", "replicas"]);
        assert!(PathBuf::from(started["config"].as_str().unwrap()).exists());
        let replicas = started["replicas"].as_array().unwrap();
        assert_eq!(replicas.len(), 2);
        assert_eq!(fields(&replicas[1]), ["address", "api", "http", "pid", "replica"]);
    });
}

#[test]
fn sessions_of_a_deleted_cluster_are_refused() {
    let one = One::absent::<Store>();
    let dir = one.0.file("demo");
    let demo = dir.to_str().unwrap();
    let config = dir.join("cluster.toml");
    let [inside, outside] = [dir.join("ann"), one.0.file("ann")];
    let put = |session: &PathBuf| {
        let files = ["--config", config.to_str().unwrap(), "--session", session.to_str().unwrap()];
        one.says(&[&["update"], &files[..], &["put", "door", "open"]].concat())
    };
    let serve = |expected: [i32; 2]| {
        with_cluster(&one, demo, |_| {
            let said = [&inside, &outside].map(put);
            assert_eq!(said.clone().map(|(code, ..)| code), expected, "{said:?}");
            assert!(expected[1] == 0 || said[1].2.contains("delete its file"), "{said:?}");
        });
    };

    serve([0, 0]);
    serve([0, 0]);
    fs::remove_dir_all(&dir).unwrap();
    serve([0, 2]);
}

#[test]
fn help_lists_only_the_commands_requests_and_options() {
    let one = One::absent::<Store>();
    let texts = ["put KEY TEXT", "deposit NUMBER", "get KEY", "--fresh", "--prefix", "--limit"];

    let listed = |command| {
        let (_, help, _) = one.says(&[command, "--help"]);
        texts.into_iter().filter(|text| help.contains(text)).collect::<Vec<_>>()
    };

    assert_eq!(listed("update"), texts[..2]);
    assert_eq!(listed("query"), texts[2..]);
    assert_eq!(listed("watch"), texts[2..]);
}

#[test]
fn copies_of_a_session_file_lose_no_update() {
    let one = One::serving::<Store>();
    let add = |file| one.says(&["update", "--session", &one.path(file), "add", "visits", "1"]).0;
    assert_eq!(add("first"), 0);
    fs::copy(one.path("first"), one.path("copy")).unwrap();

    assert_eq!([add("first"), add("copy")], [0, 0]);

    assert_eq!(one.says(&["query", "get", "visits"]).1, "3");
}
