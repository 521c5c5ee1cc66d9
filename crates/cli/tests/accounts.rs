//! Tests what another account of the machine gets at the ports of a cluster. Only `root` can run these tests.

use crate::common::{
    namespaces::may,
    processes::{Cluster, Process, chinwag, program, text, wait_until},
};
use chinwag_runtime::{disk::replace_file, net::free_addresses};
use chinwag_service::store::Store;
use serde_json::Value;
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

/// The beginnings of a command that runs under this account, and under `nobody`.
const OWNER: &[&str] = &["env"];
const OTHER: &[&str] = &["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];

const TOKEN: &str = "0123456789abcdef";

/// Sends a request such as `GET /state`, with [`TOKEN`], to the server of a URL or an address. Returns the
/// status code, or an empty text if the port is closed.
fn status(account: &[&str], at: &str, request: &str) -> String {
    let at = at.trim_start_matches("http://").split('/').next().unwrap();
    let headers = format!("Host: {at}\r\nOrigin: http://{at}\r\nAuthorization: Bearer {TOKEN}");
    let script = r#"exec 3<>"/dev/tcp/${0/://}" && printf %s "$1" >&3 && head -n 1 <&3"#;

    let mut command = Command::new(account[0]);
    command.args(&account[1..]).args(["bash", "-c", script, at]);
    let output = command.arg(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n")).output().unwrap();
    String::from_utf8_lossy(&output.stdout).split(' ').nth(1).unwrap_or_default().to_owned()
}

fn start(directory: &Path, options: &[&str]) -> (Process, Value) {
    let words = ["cluster", "--replicas", "1", "--json", "--dir"];
    Process::spawn_json(chinwag().args(words).arg(directory).args(options))
}

#[test]
fn local_cluster_gives_other_accounts_no_data() {
    if !may(OTHER, "requests of another account") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (cluster, started) = start(directory.path(), &["--watch", "--read-replicas", "1"]);

    let mut requests = vec![(&started["watch"], "GET /state", "403")];
    for replica in started["replicas"].as_array().unwrap() {
        requests.extend([
            (&replica["api"], "GET /v1/kv", "403"),
            (&replica["api"], "DELETE /v1/kv/a", "403"),
            (&replica["api"], "GET /v1/watch?key=a", "403"),
            (&replica["api"], "GET /readyz", "200"),
            (&replica["http"], "GET /state", "403"),
            (&replica["http"], "GET /metrics", "200"),
        ]);
    }

    for (at, request, expected) in requests {
        let at = at.as_str().unwrap();
        wait_until(request, || status(OWNER, at, request) == "200");
        assert_eq!(status(OTHER, at, request), expected, "{request} at {at}");
    }
    assert!(cluster.terminate().success());
}

/// The other tests run their clusters as `root`, which is admitted in any case.
#[test]
fn cluster_of_an_ordinary_account_serves_its_owner() {
    if !may(OTHER, "requests of another account") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(&directory, Some(65_534), None).unwrap();
    // The program may be in a directory that only `root` can enter.
    let copy = directory.path().join("chinwag");
    text(&Command::new("install").arg(program()).arg(&copy).output().unwrap());
    let mut command = Command::new(OTHER[0]);
    command.args(&OTHER[1..]).arg(copy).args(["cluster", "--replicas", "1", "--json", "--api"]);
    let (cluster, started) =
        Process::spawn_json(command.current_dir(&directory).stdin(Stdio::null()));
    let api = started["replicas"][0]["api"].as_str().unwrap();
    wait_until("the API answers `root`", || status(OWNER, api, "GET /v1/kv") == "200");

    let third = &["setpriv", "--reuid=65533"][..];
    let statuses = [OTHER, third].map(|account| status(account, api, "GET /v1/kv"));

    assert!(cluster.terminate().success());
    assert_eq!(statuses, ["200", "403"]);
}

/// Linux hides the open files of such a program from its children.
#[test]
fn lock_works_if_its_program_is_not_readable() {
    if !may(OTHER, "requests of another account") {
        return;
    }
    let cluster = Cluster::start::<Store>(1, 0);
    let directory = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(&directory, Some(65_534), None).unwrap();
    for (mode, file, name) in
        [("711", program().into(), "chinwag"), ("644", cluster.path(0), "config")]
    {
        let copy = directory.path().join(name);
        text(&Command::new("install").args(["-m", mode]).arg(file).arg(copy).output().unwrap());
    }

    let mut command = Command::new(OTHER[0]);
    command.args(&OTHER[1..]).args([
        "./chinwag",
        "lock",
        "--config",
        "config",
        "job",
        "--",
        "echo",
        "held",
    ]);

    assert_eq!(text(&command.current_dir(&directory).output().unwrap()), "held");
}

#[test]
fn replica_started_by_hand_stays_private_until_it_has_tokens() {
    if !may(OTHER, "requests of another account") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (cluster, started) = start(directory.path(), &["--api"]);
    assert!(cluster.terminate().success());
    let config = directory.path().join("rm0.toml");
    let api = started["replicas"][0]["api"].as_str().unwrap();
    let status_for_others = || {
        let mut command = chinwag();
        let _replica =
            Process::spawn(command.args(["serve", "--config"]).arg(&config).stderr(Stdio::null()));
        wait_until("the API answers", || status(OWNER, api, "GET /v1/kv") == "200");
        status(OTHER, api, "GET /v1/kv")
    };

    let without_tokens = status_for_others();
    let tokens = format!("tokens = [{{ name = 'a', token = '{TOKEN}', read = [''] }}]");
    replace_file(&directory.path().join("tokens"), tokens.as_bytes()).unwrap();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("[replica]\n", "[replica]\napi_tokens = 'tokens'\n")).unwrap();

    assert_eq!([without_tokens, status_for_others()], ["403", "200"]);
}

#[test]
fn api_that_was_edited_by_hand_serves_all_accounts() {
    if !may(OTHER, "requests of another account") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    assert!(start(directory.path(), &[]).0.terminate().success());
    let port = free_addresses(1).unwrap()[0].port().to_string();
    let config = directory.path().join("rm0.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("[replica]\n", &format!("[replica]\napi = '{port}'\n")))
        .unwrap();

    let statuses_for_others = [&[][..], &["--watch"], &["--api", &port]].map(|options| {
        let (cluster, started) = start(directory.path(), options);
        let statuses = [("api", "GET /v1/kv"), ("http", "GET /state")].map(|(name, request)| {
            let at = started["replicas"][0][name].as_str().unwrap();
            wait_until(request, || status(OWNER, at, request) == "200");
            status(OTHER, at, request)
        });
        assert!(cluster.terminate().success());
        statuses
    });

    assert_eq!(statuses_for_others, [["200", "403"], ["200", "403"], ["403", "403"]]);
}

#[test]
fn api_of_an_operator_serves_all_accounts() {
    if !may(OTHER, "requests of another account") {
        return;
    }
    let api = free_addresses(1).unwrap()[0].to_string();

    let _cluster = Cluster::on_free_ports::<Store>(1)
        .launch::<Store>(|replica| replica.api = Some(api.clone()));

    wait_until("the API answers", || status(OWNER, &api, "GET /v1/kv") == "200");
    assert_eq!(status(OTHER, &api, "GET /v1/kv"), "200");
}
