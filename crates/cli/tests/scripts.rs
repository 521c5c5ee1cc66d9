//! Tests what scripts rely on: exit codes, pipes, literal words, and files as people save them.

use crate::common::processes::{Cluster, Process, chinwag};
use chinwag_service::store::Store;
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::TcpStream,
    process::Output,
};

/// Runs a command with these bytes as its input.
fn with_input(cluster: &Cluster, words: &[&str], input: &[u8]) -> Output {
    let path = cluster.file("input");
    fs::write(&path, input).unwrap();
    cluster.command(words).stdin(File::open(path).unwrap()).output().unwrap()
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn printed(cluster: &Cluster, words: &[&str]) -> String {
    String::from_utf8(cluster.call(words).stdout).unwrap()
}

#[test]
fn lost_output_never_looks_like_no_effect() {
    let cluster = Cluster::start::<Store>(1, 0);

    for words in [
        &["update", "add", "n", "1"][..],
        &["query", "get", "n"],
        &["watch", "get", "n"],
        &["export"],
        &["backup", "-"],
    ] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let command = Process::spawn(cluster.command(words).stdout(full));

        assert_eq!(command.wait().code(), Some(4), "{words:?}");
    }
    assert_eq!(printed(&cluster, &["query", "get", "n"]), "1\n");
}

#[test]
fn watch_ends_with_its_reader() {
    let cluster = Cluster::start::<Store>(1, 0);
    cluster.call(&["update", "put", "state", "ready"]);
    let (reader, writer) = io::pipe().unwrap();
    let watch = Process::spawn(cluster.command(&["watch", "get", "state"]).stdout(writer));

    let first = BufReader::new(reader).lines().next().unwrap().unwrap();

    assert_eq!((first.as_str(), watch.wait().code()), ("ready", Some(0)));
}

#[test]
fn words_after_two_dashes_are_literal() {
    let cluster = Cluster::start::<Store>(1, 0);

    with_input(&cluster, &["update", "put", "--", "--limit", "-"], b"unread");
    with_input(&cluster, &["update", "put", "-", "--", "-"], b"piped\n");

    assert_eq!(printed(&cluster, &["query", "entries"]), "--limit: -\npiped: -\n");
    for prefix in ["-", "--limit"] {
        assert_eq!(printed(&cluster, &["query", "keys", "--", prefix]), "--limit\n");
    }
    assert!(printed(&cluster, &["query", "read", "--", "--limit"]).starts_with("--limit: -"));
    assert!(errors(&cluster.call(&["import", "--", "-"])).contains("-: No such file"));
}

#[test]
fn page_option_that_would_be_ignored_is_refused() {
    let cluster = Cluster::start::<Store>(1, 0);

    for words in
        ["get a --limit 1", "keys a --prefix b", "elements a --prefix b", "changes a --after b"]
    {
        let words: Vec<_> = ["query"].into_iter().chain(words.split(' ')).collect();

        assert_eq!(cluster.call(&words).status.code(), Some(2), "{words:?}");
    }
}

#[test]
fn text_from_windows_reads_like_any_other() {
    let cluster = Cluster::start::<Store>(1, 0);
    let saved = |text: &str| format!("\u{feff}{text}\r\n").into_bytes();

    with_input(&cluster, &["import", "-"], &saved(r#"{"key":"a","values":[{"text":"1"}]}"#));
    with_input(&cluster, &["update", "-"], &saved(r#"{"put":{"key":"b","value":"2"}}"#));
    with_input(&cluster, &["update", "put", "c", "-"], &saved("3"));

    assert_eq!(printed(&cluster, &["query", "entries"]), "a: 1\nb: 2\nc: 3\n");
}

#[test]
fn unreadable_import_gets_a_remedy() {
    let cluster = Cluster::start::<Store>(1, 0);

    for (input, remedy) in [(&b"sku;name\n"[..], r#"such as {"key""#), (b"\xff\xfe{\0", "as UTF-8")]
    {
        let said = errors(&with_input(&cluster, &["import", "-"], input));

        assert!(said.contains("line 1: ") && said.contains(remedy), "{said}");
    }
}

#[test]
fn empty_session_file_is_a_new_session() {
    let cluster = Cluster::start::<Store>(1, 0);
    let path = cluster.file("session");
    fs::write(&path, "").unwrap();

    let update = cluster.call(&["update", "--session", path.to_str().unwrap(), "put", "a", "1"]);

    assert!(update.status.success(), "{}", errors(&update));
}

#[test]
fn each_wrong_setting_gets_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rm0.toml");

    for (setting, reason) in [
        ("api_origins = ['https://app.example/']", "without a final slash"),
        ("api_origins = 'https://app.example'", "expected a sequence"),
        ("gossip_interval_ms = '100'", "expected"),
    ] {
        let head = "cluster = 'a'\nservice = 'kv'\nreplicas = ['127.0.0.1:1']\n[replica]";
        fs::write(&path, format!("{head}\n{setting}")).unwrap();

        let said = errors(&chinwag().args(["status", "--config"]).arg(&path).output().unwrap());

        assert!(said.contains("line 5: ") && said.contains(reason), "{said}");
    }
}

#[test]
fn cluster_serves_the_api_only_if_asked() {
    let directory = tempfile::tempdir().unwrap();
    let mut address = None;

    let is_open = [&[][..], &["--api"], &[], &["--watch"]].map(|options| {
        let mut command = chinwag();
        command
            .args(["cluster", "--replicas", "1", "--json"])
            .args(options)
            .current_dir(&directory);
        let (cluster, started) = Process::spawn_json(&mut command);
        let api = started["replicas"][0]["api"].as_str();
        address = api.map(|url| url.split('/').nth(2).unwrap().to_owned()).or(address.take());

        let accepts = address.as_ref().is_some_and(|at| TcpStream::connect(at).is_ok());
        assert!(cluster.terminate().success());
        [api.is_some(), accepts]
    });

    assert_eq!(is_open, [[false; 2], [true; 2], [false; 2], [true; 2]]);
}
