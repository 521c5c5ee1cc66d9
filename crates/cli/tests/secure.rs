//! Tests that replica processes with keys reject processes that have wrong keys or none, also across key
//! rotation and revocation.

use crate::common::processes::{Cluster, TIMEOUT, chinwag, config, connect, text, wait_until};
use chinwag_node::{client::ClientError, config::Config, transport::KeyRole, wire::Status};
use chinwag_proto::{Refusal, causal::ReplicaId};
use chinwag_runtime::{client::blocking::Client, net};
use chinwag_service::demos::Counter;
use rustix::process::Signal;
use std::{
    assert_matches, fs,
    net::{Ipv6Addr, UdpSocket},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::PathBuf,
    process::Output,
    thread,
    time::Duration,
};

/// Runs `chinwag WORDS RING MORE`.
fn keys(cluster: &Cluster, words: &[&str], more: &[&str]) -> Output {
    cluster.command(words).arg(cluster.file("ring")).args(more).output().unwrap()
}

fn client_with(cluster: &Cluster, key_file: Option<PathBuf>, timeout: Duration) -> Client<Counter> {
    connect(&Config { key_file, ..cluster.config.clone() }, timeout)
}

fn status(cluster: &Cluster, id: u16) -> Status {
    cluster.client::<Counter>(TIMEOUT).status(ReplicaId(id), TIMEOUT).unwrap()
}

fn reload(cluster: &Cluster) {
    for id in cluster.ids() {
        cluster.process(id).signal(Signal::HUP);
    }
    // Each replica checks for the signal at least twenty times a second, but does not report it.
    thread::sleep(Duration::from_millis(500));
}

#[test]
fn clients_need_a_key_and_keys_rotate_under_load() {
    let cluster = Cluster::start_with_keys::<Counter>(3);
    let for_clients = cluster.directory.path().join("clients");
    let file = for_clients.to_str().unwrap();
    assert!(keys(&cluster, &["keys", "for-clients"], &[file]).status.success());
    let client = client_with(&cluster, Some(for_clients.clone()), TIMEOUT);
    client.update(1).unwrap();
    assert_eq!(client.query(()).unwrap(), 1);

    let before = status(&cluster, 0).dropped;
    let stranger = client_with(&cluster, None, Duration::from_millis(300));
    stranger.update(100).unwrap_err();
    wait_until("a replica drops its datagrams", || {
        status(&cluster, 0).dropped > before || status(&cluster, 1).dropped > 0
    });

    // A rotation has three steps. Clients that started before the last step have both keys.
    text(&keys(&cluster, &["keys", "add"], &[]));
    reload(&cluster);
    let early = cluster.client::<Counter>(TIMEOUT);
    early.update(1).unwrap();
    text(&keys(&cluster, &["keys", "activate"], &["2"]));
    reload(&cluster);
    early.update(1).unwrap();
    client.update(1).unwrap();
    text(&keys(&cluster, &["keys", "remove"], &["1"]));
    reload(&cluster);
    let late = cluster.client::<Counter>(TIMEOUT);
    late.update(1).unwrap();
    client.set_timeout(Duration::from_millis(300));
    client.query(()).unwrap_err();

    // The number of records can be higher, because a client retries a slow update at another replica.
    wait_until("all updates are applied", || cluster.answers::<Counter>(&()) == [5; 3]);
    assert_eq!(late.query(()).unwrap(), 5);
}

#[test]
fn revoking_a_name_excludes_only_that_client() {
    let cluster = Cluster::start_with_keys::<Counter>(3);
    let [alice, bob] = ["alice", "bob"].map(|name| {
        let file = cluster.directory.path().join(name);
        assert!(
            keys(&cluster, &["keys", "issue"], &[name, file.to_str().unwrap()]).status.success()
        );
        client_with(&cluster, Some(file), TIMEOUT)
    });
    alice.update(1).unwrap();

    let revoked = keys(&cluster, &["keys", "revoke"], &["alice"]);

    assert_eq!(text(&revoked), "client alice, revoked");
    assert_matches!(alice.query(()), Err(ClientError::Refused(Refusal::NotPermitted)));
    let revoked_file = cluster.file("alice").display().to_string();
    for command in ["status", "doctor"] {
        wait_until("the command names the cause", || {
            let said = cluster.call(&[command, "--keys", &revoked_file]).stdout;
            String::from_utf8(said).unwrap().contains("refuses the key")
        });
    }
    bob.merge_token(&alice.token()).unwrap();
    bob.update(2).unwrap();
    assert_eq!(bob.query(()).unwrap(), 3);
}

#[test]
fn key_of_a_member_changes_no_cluster_and_ends_with_its_removal() {
    let mut cluster = Cluster::on_free_ports::<Counter>(4);
    cluster.config.read_replicas = cluster.config.replicas.split_off(3);
    cluster.config.key_file = Some(cluster.file("ring"));
    let own = [0, 1, 2, 3].map(|id| cluster.file(&format!("ring.{id}")).display().to_string());
    text(&keys(&cluster, &["keygen"], &["--members", "0,1,2"]));
    text(&keys(&cluster, &["keys", "issue"], &["3", &own[3], "--role", "read-replica"]));
    // In a rotation, the key is issued again, and keeps its role.
    let again = text(&keys(&cluster, &["keys", "issue"], &["3", &own[3]]));
    assert!(again.starts_with("read-replica"), "{again}");
    cluster.configure(|_| {});
    cluster.create::<Counter>();
    let start = |cluster: &mut Cluster, id: u16| {
        cluster.run_with(id, |serve| {
            serve.args(["--keys", &own[usize::from(id)]]);
        })
    };
    let works = |cluster: &Cluster, id: usize, command: &str, words: &[&str]| {
        cluster.call(&[&[command, "--keys", &own[id]], words].concat()).status.success()
    };
    (0..4).for_each(|id| start(&mut cluster, id));
    wait_until("each member has announced its key", || {
        cluster.call(&["members"]).stdout.starts_with(b"epoch 3")
    });
    assert!(
        works(&cluster, 2, "update", &["add", "1"]) && !works(&cluster, 3, "update", &["add", "2"])
    );
    assert!(!works(&cluster, 2, "remove", &["rm1"]));
    wait_until("the read replica follows", || cluster.answers::<Counter>(&()) == [1; 4]);

    cluster.kill(2);
    text(&cluster.call(&["remove", "rm2", "--yes"]));

    assert!(!works(&cluster, 2, "backup", &["-"]) && works(&cluster, 1, "backup", &["-"]));
    start(&mut cluster, 2);
    assert_eq!(cluster.exit(2).code(), Some(5), "it still learns of its removal");
    assert!(text(&keys(&cluster, &["keys", "list"], &[])).contains("member 2, revoked"));

    text(&keys(&cluster, &["keys", "revoke"], &["3"]));
    assert_eq!(cluster.exit(3).code(), Some(2), "a revoked read replica would serve old data");
    cluster.kill(1);
    for wrong in [0, 2] {
        cluster.run_with(1, |serve| {
            serve.args(["--keys", &own[wrong]]);
        });
        assert_eq!(cluster.exit(1).code(), Some(2));
    }
}

/// As after the restore of an older backup, only the ring knows that the first keys are revoked.
#[test]
fn old_key_is_revoked_although_its_name_is_reused() {
    let mut cluster = Cluster::on_free_ports::<Counter>(1).with_keys();
    let mut ring = chinwag_runtime::tls::KeyRing::read(&cluster.file("ring")).unwrap();
    for (name, role) in [("tokyo", KeyRole::Member), ("shop", KeyRole::Client)] {
        let old = ring.issue(name, role).unwrap();
        old.write(&cluster.file(&format!("old-{name}"))).unwrap();
        ring.mark_revoked(&[old.sender_key().id].into());
        ring.issue(name, role).unwrap().write(&cluster.file(name)).unwrap();
    }
    ring.write(&cluster.file("ring")).unwrap();
    cluster.configure(|_| {});
    cluster.create::<Counter>();
    let own = cluster.file("tokyo");
    cluster.run_with(0, |serve| {
        serve.arg("--keys").arg(&own);
    });
    wait_until("the member has announced its key", || {
        cluster.call(&["members"]).stdout.starts_with(b"epoch 1")
    });

    text(&keys(&cluster, &["keys", "revoke"], &["tokyo"]));
    text(&keys(&cluster, &["keys", "revoke"], &["shop", "--again"]));

    let update = |file: &str| client_with(&cluster, Some(cluster.file(file)), TIMEOUT).update(1);
    for name in ["tokyo", "shop"] {
        let old = update(&format!("old-{name}"));
        assert_matches!(old, Err(ClientError::Refused(Refusal::NotPermitted)));
        update(name).unwrap();
    }
    assert_eq!(keys(&cluster, &["keys", "revoke"], &["tokyo"]).status.code(), Some(1));
}

/// The operator forgot the key ring of rm2 in a rotation.
#[test]
fn doctor_names_a_peer_with_an_unknown_key() {
    let cluster = Cluster::start_with_keys::<Counter>(3);
    for words in [&["keys", "add"][..], &["keys", "activate", "2"], &["keys", "remove", "1"]] {
        assert!(keys(&cluster, &words[..2], &words[2..]).status.success());
    }
    for id in 0..2 {
        cluster.process(id).signal(Signal::HUP);
    }

    let doctor = || {
        let output = cluster.call(&["doctor"]);
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    wait_until("doctor names the cause", || {
        let (code, said) = doctor();
        code == Some(1)
            && said.contains("no contact with rm2")
            && said.contains("not in the key ring here")
    });
}

#[test]
fn unsafe_key_rings_and_addresses_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    assert!(chinwag().arg("keygen").arg(path("ring")).status().unwrap().success());
    assert!(!chinwag().arg("keygen").arg(path("ring")).status().unwrap().success());
    let text = "cluster = 'c'\nservice = 'kv'\nreplicas = ['127.0.0.1:9']\n";
    let replica =
        "[replica]\nid = 0\ndata_dir = 'd'\nlisten = '0.0.0.0:0'\n".replace(":0'", ":40999'");
    let refused = |config: String| {
        fs::write(path("c.toml"), config).unwrap();
        let output = chinwag().args(["serve", "--config"]).arg(path("c.toml")).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8(output.stderr).unwrap()
    };
    let reason = refused(format!("{text}{replica}"));
    assert!(reason.contains("replica.listen") && reason.contains("chinwag keygen"), "{reason}");

    fs::set_permissions(path("ring"), fs::Permissions::from_mode(0o644)).unwrap();
    let reason = refused(format!(
        "{text}key_file = 'ring'\n{}",
        replica.replace("0.0.0.0:40999", "127.0.0.1:40999")
    ));
    assert!(reason.contains("mode 644") && reason.contains("chmod 600"), "{reason}");

    fs::write(path("c.toml"), text.replace("127.0.0.1:9", "192.0.2.1:9")).unwrap();
    let output =
        chinwag().args(["query", "--config"]).arg(path("c.toml")).arg("keys").output().unwrap();
    let reason = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(2) && reason.contains("no key ring"), "{reason}");
}

#[test]
fn private_key_ring_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let ring = directory.path().join("ring");
    assert!(chinwag().arg("keygen").arg(&ring).status().unwrap().success());
    let is_roots = fs::metadata(&ring).unwrap().uid() == 0;
    let elsewhere = tempfile::tempdir().unwrap();
    // Each case gives a file mode and says whether it is accepted in three situations: normally, when root
    // owns the file, and when the file is a systemd credential.
    let cases = [
        (0o600, [true, true, true]),
        (0o400, [true, true, true]),
        (0o440, [false, true, true]),
        (0o640, [false, true, true]),
        (0o660, [false, false, false]),
        (0o444, [false, false, false]),
        (0o604, [false, false, false]),
    ];
    for (mode, [always, of_root, as_credential]) in cases {
        fs::set_permissions(&ring, fs::Permissions::from_mode(mode)).unwrap();
        let accepts = |credentials: &tempfile::TempDir| {
            let mut command = chinwag();
            command
                .args(["keys", "list"])
                .arg(&ring)
                .env("CREDENTIALS_DIRECTORY", credentials.path());
            command.output().unwrap().status.success()
        };
        assert_eq!(accepts(&elsewhere), always || is_roots && of_root, "{mode:o}");
        assert_eq!(accepts(&directory), as_credential, "{mode:o}");
    }

    // After a change of the ring, the service can still read it.
    fs::set_permissions(&ring, fs::Permissions::from_mode(0o600)).unwrap();
    let group = if is_roots { Some(12_345) } else { None };
    std::os::unix::fs::chown(&ring, None, group).unwrap();
    fs::set_permissions(&ring, fs::Permissions::from_mode(if is_roots { 0o640 } else { 0o600 }))
        .unwrap();
    let access = || fs::metadata(&ring).map(|ring| (ring.uid(), ring.gid(), ring.mode())).unwrap();
    let before = access();
    assert!(chinwag().args(["keys", "add"]).arg(&ring).status().unwrap().success());
    assert_eq!(access(), before);
}

#[test]
fn session_moves_between_clients_over_ipv6() {
    if UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        eprintln!("SKIPPED: this machine has no IPv6");
        return;
    }
    let ports = net::free_addresses(3).unwrap();
    let addresses: Vec<_> = ports.iter().map(|a| (Ipv6Addr::LOCALHOST, a.port()).into()).collect();
    let cluster = Cluster::new(config::<Counter>(&addresses)).with_keys().launch::<Counter>(|_| {});

    let first = cluster.client::<Counter>(TIMEOUT);
    first.update(1).unwrap();
    let client = cluster.client::<Counter>(TIMEOUT);
    client.merge_token(&first.token()).unwrap();
    client.update(2).unwrap();
    let later = cluster.client::<Counter>(TIMEOUT);
    later.merge_token(&client.token()).unwrap();
    assert_eq!(later.query(()).unwrap(), 3);

    client_with(&cluster, None, Duration::from_millis(300)).update(100).unwrap_err();
    assert_eq!(later.query(()).unwrap(), 3);
}
