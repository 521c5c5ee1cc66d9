//! Runs the program on the files of each release, and on files that claim to come from a later one.
//!
//! A folder of samples has one archive for each service. It holds the files of a cluster with one member:
//! config file, keys, data directory, backup and session, and the answer that the release gave to a query.

use super::RELEASES;
use crate::common::processes::{Cluster, text, toml_of, wait_until};
use chinwag_node::{
    config::Config,
    storage::{with_checksum, without_checksum},
    wire::Versions,
};
use chinwag_proto::{causal::ReplicaId, service::Service};
use chinwag_runtime::{net, telemetry::Metrics, tls::KeyRing};
use chinwag_service::{
    demos::{BankAccount, BulletinBoard, Counter, OrSet},
    store::Store,
};
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

/// The requests for one service, as words of the command line.
struct Sample {
    cluster: fn(u16) -> Cluster,
    /// The first update is sent again after the checkpoint, and by the program that reads the files.
    updates: &'static [&'static str],
    query: &'static str,
}

/// The keys that expire are outside the query, so that its answer never changes.
const STORE: Sample = Sample {
    cluster: Cluster::on_free_ports::<Store>,
    updates: &[
        "batch add k/counter -5 and insert k/set a and set k/map a b and push k/list a and put k/gone a",
        "create k/text ü",
        "put-file k/bytes large",
        "delete-prefix k/gone",
        "put expiring a --ttl 1h",
        "insert expiring-set a --ttl 1h",
        r#"{"lock":{"key":"lock","holder":"ann","ttl_ms":60000}}"#,
    ],
    query: "read k/counter k/set k/map k/list k/gone k/text k/bytes",
};

const SAMPLES: [Sample; 5] = [
    STORE,
    Sample { cluster: Cluster::on_free_ports::<Counter>, updates: &["add 5"], query: "value" },
    Sample {
        cluster: Cluster::on_free_ports::<OrSet>,
        updates: &["add a", "add b", "remove a"],
        query: "elements",
    },
    Sample {
        cluster: Cluster::on_free_ports::<BulletinBoard>,
        updates: &["post hello"],
        query: "posts",
    },
    Sample {
        cluster: Cluster::on_free_ports::<BankAccount>,
        updates: &["deposit 100", "withdraw 30", "interest 10"],
        query: "balance",
    },
];

const ROLES: [&str; 3] = ["client", "read-replica", "member"];

#[test]
fn backups_of_all_releases_are_restored() {
    for release in RELEASES.iter() {
        for sample in SAMPLES {
            let mut cluster = sample.unpack(release);

            restore(&mut cluster);

            sample.assert_continues(&cluster);
        }
    }
}

#[test]
fn directories_of_all_releases_are_served() {
    for release in RELEASES.iter() {
        for sample in SAMPLES {
            let mut cluster = sample.unpack(release);

            run(&cluster, "verify rm0");
            start(&mut cluster);

            sample.assert_continues(&cluster);
        }
    }
}

#[test]
fn config_files_keys_and_exports_stay_readable() {
    for release in RELEASES.iter() {
        let mut cluster = STORE.unpack(release);
        restore(&mut cluster);

        run(&cluster, "update delete-all");
        run(&cluster, "import export");

        assert_eq!(run(&cluster, "export"), fs::read_to_string(cluster.file("export")).unwrap());
        Config::read(cluster.file("config.toml")).unwrap();
        for role in ROLES {
            assert_eq!(
                KeyRing::read(&cluster.file(role)).unwrap().sender_key().role.to_string(),
                role
            );
        }
    }
}

#[test]
fn program_status_and_metrics_show_the_versions() {
    let mut cluster = STORE.unpack(&RELEASES[0]);
    start(&mut cluster);
    let versions = Versions::current();

    let json: Value = run(&cluster, "status --json").parse().unwrap();

    assert_eq!(json["status"]["versions"], json!(versions));
    for command in ["--version", "status"] {
        assert!(
            run(&cluster, command).contains(&format!("{versions}, with kv {}", Store::VERSION))
        );
    }
    let labels =
        format!("version=\"{}\",wire_format=\"{}\"", versions.chinwag, versions.wire_format);
    assert!(Metrics::default().text().contains(&format!("chinwag_build_info{{{labels}")));
}

#[test]
fn newer_directory_is_refused_untouched() {
    let both = &["identity", "identity.copy"][..];
    let cases = [
        ("format = ", both, "A newer version"),
        // The newer program has crashed while it converted the directory.
        ("format = ", &["identity.next"], "A newer version"),
        ("service_version = ", both, "written by kv 9"),
    ];

    for (field, files, reason) in cases {
        let cluster = STORE.unpack(&RELEASES[0]);
        let directory = cluster.file("rm0");
        let identity = fs::read_to_string(directory.join("identity")).unwrap();
        let newer = without_checksum(&identity).unwrap().replacen(field, &format!("{field}9"), 1);
        for file in files {
            fs::write(directory.join(file), with_checksum(&newer)).unwrap();
        }
        // Not even a repair may happen.
        for copy in ["cluster.toml.copy", "starts.toml.copy"] {
            fs::remove_file(directory.join(copy)).unwrap();
        }

        let join = format!(
            "serve --stop-on-eof --join 127.0.0.1:1 --listen {} --data-dir rm0",
            cluster.config.replicas[0]
        );
        for command in [
            "serve --stop-on-eof",
            &join,
            "verify rm0",
            "dump rm0",
            "salvage rm0 --to new",
            "restore rm0 --data-dir new",
        ] {
            assert_refuses(&cluster, command, "rm0", reason);
        }
        for command in ["init", "restore backup"] {
            assert_refuses(&cluster, command, "rm0", "Nothing was changed");
        }
    }
}

#[test]
fn directory_of_another_role_is_refused_untouched() {
    let cluster = STORE.unpack(&RELEASES[0]);
    fs::write(cluster.file("shared.toml"), toml_of(&cluster.config)).unwrap();
    let follow = format!(
        "serve --stop-on-eof --config shared.toml --keys read-replica --listen {} --data-dir rm0",
        net::free_addresses(1).unwrap()[0]
    );
    assert_refuses(&cluster, &follow, "rm0", "belongs to a member");

    let path = cluster.file("rm0/identity");
    let identity = fs::read_to_string(&path).unwrap();
    let read_replica = format!("replica = {}", ReplicaId::READ_REPLICA.0);
    let identity = without_checksum(&identity).unwrap().replacen("replica = 0", &read_replica, 1);
    fs::write(path, with_checksum(&identity)).unwrap();

    assert_refuses(&cluster, "serve --stop-on-eof", "rm0", "belongs to a read replica");
    assert_refuses(&cluster, "serve --stop-on-eof --keys read-replica", "rm0", "can only follow");
}

#[test]
fn start_repairs_the_copies_of_small_files() {
    let mut cluster = STORE.unpack(&RELEASES[0]);
    let directory = cluster.file("rm0");
    fs::write(directory.join("join.copy"), with_checksum("members = []\n")).unwrap();
    let names = ["identity", "cluster.toml", "starts.toml", "join"];
    for name in names {
        fs::write(directory.join(name), "damaged").unwrap();
    }

    start(&mut cluster);

    for name in names {
        let text = fs::read_to_string(directory.join(name)).unwrap();
        assert!(without_checksum(&text).is_some(), "{name}");
    }
}

#[test]
fn settings_without_an_intact_copy_can_be_deleted() {
    let mut cluster = STORE.unpack(&RELEASES[0]);
    let files = ["rm0/starts.toml", "rm0/starts.toml.copy"].map(|name| cluster.file(name));
    for file in &files {
        fs::write(file, "damaged").unwrap();
    }
    assert_refuses(&cluster, "serve --stop-on-eof", "rm0", "delete both");

    for file in files {
        fs::remove_file(file).unwrap();
    }
    start(&mut cluster);

    STORE.assert_continues(&cluster);
}

#[test]
fn newer_backup_and_session_are_refused_untouched() {
    let cluster = STORE.unpack(&RELEASES[0]);
    let mut session = fs::read_to_string(cluster.file("session")).unwrap();
    fs::write(cluster.file("backup"), "chinwag backup\nformat = 999\n\n").unwrap();
    fs::write(cluster.file("new-field"), format!("{session}more = 1\n")).unwrap();
    let kind = session.find("cw").unwrap() + 3;
    session.replace_range(kind..=kind, "f");
    fs::write(cluster.file("new-token"), session).unwrap();

    for command in ["verify backup", "dump backup", "restore backup --data-dir new"] {
        assert_refuses(&cluster, command, "backup", "newer version");
    }
    for file in ["new-field", "new-token"] {
        assert_refuses(&cluster, &format!("query get a --session {file}"), file, "newer version");
    }
}

/// Writes the archives of this program into a new folder of samples.
pub fn write(release: &Path) {
    for sample in SAMPLES {
        let mut cluster = (sample.cluster)(1).with_keys();
        cluster.config.key_file = Some("ring".into());
        cluster.configure(|_| {});
        // The storage engine keeps a value of this size in a separate file.
        fs::write(cluster.file("large"), [0xff; 5_000]).unwrap();
        run(&cluster, "init");
        start(&mut cluster);
        for update in sample.updates {
            run(&cluster, &format!("update --session session {update}"));
        }

        // A restore moves the data into a checkpoint. The next update is then only in the journal.
        run(&cluster, "backup backup");
        cluster.kill(0);
        restore(&mut cluster);
        run(&cluster, &format!("update --session session {}", sample.updates[0]));

        fs::remove_file(cluster.file("backup")).unwrap();
        run(&cluster, "backup backup");
        fs::write(cluster.file("answer"), sample.answer(&cluster).to_string()).unwrap();
        if cluster.config.service == Store::NAME {
            fs::write(cluster.file("export"), run(&cluster, "export --prefix k/")).unwrap();
            for role in ROLES {
                run(&cluster, &format!("keys issue ring {role} {role} --role {role}"));
            }
        }

        cluster.kill(0);
        fs::rename(cluster.path(0), cluster.file("config.toml")).unwrap();
        let archive = release.join(format!("{}.tar.gz", cluster.config.service));
        text(
            &tar(&cluster)
                .arg("-czf")
                .arg(archive)
                .args(["--exclude=reserve", "."])
                .output()
                .unwrap(),
        );
    }
}

impl Sample {
    /// Returns a stopped cluster with the files of a release, and with a new config file for a free port.
    fn unpack(&self, release: &Path) -> Cluster {
        let mut cluster = (self.cluster)(1);
        let archive = release.join(format!("{}.tar.gz", cluster.config.service));
        text(&tar(&cluster).arg("-xzf").arg(archive).output().unwrap());

        cluster.config.key_file = Some(cluster.file("ring"));
        cluster.configure(|_| {});
        cluster
    }

    /// Asserts that the stored session gets the stored answer, and can write.
    fn assert_continues(&self, cluster: &Cluster) {
        let stored: Value = fs::read_to_string(cluster.file("answer")).unwrap().parse().unwrap();
        assert_eq!(self.answer(cluster), stored);
        run(cluster, &format!("update --session session {}", self.updates[0]));
    }

    fn answer(&self, cluster: &Cluster) -> Value {
        let reply = run(cluster, &format!("query --json --session session {}", self.query));
        reply.parse::<Value>().unwrap().get("answer").unwrap().clone()
    }
}

fn start(cluster: &mut Cluster) {
    cluster.run(0);
    wait_until("the replica answers", || call(cluster, "status").status.success());
}

fn restore(cluster: &mut Cluster) {
    fs::remove_dir_all(cluster.file("rm0")).unwrap();
    run(cluster, "restore backup");
    start(cluster);
}

/// Asserts that a command fails for this reason, does not change `path`, and does not create the path `new`.
fn assert_refuses(cluster: &Cluster, command: &str, path: &str, reason: &str) {
    let content = || tar(cluster).args(["-cf", "-", path]).output().unwrap().stdout;
    let before = content();

    let output = call(cluster, command);

    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && error.contains(reason), "{command}: {output:?}");
    assert!(content() == before && !cluster.file("new").exists(), "{command} has written");
}

fn run(cluster: &Cluster, command: &str) -> String {
    text(&call(cluster, command))
}

fn call(cluster: &Cluster, command: &str) -> Output {
    let words: Vec<_> = command.split(' ').collect();
    cluster.command(&words).current_dir(&cluster.directory).output().unwrap()
}

fn tar(cluster: &Cluster) -> Command {
    let mut command = Command::new("tar");
    command.current_dir(&cluster.directory);
    command
}
