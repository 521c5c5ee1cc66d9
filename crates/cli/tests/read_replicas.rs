//! Tests read replicas (`serve --follow`) with real processes.

use crate::common::processes::{
    Cluster, Process, TIMEOUT, chinwag, connect, text, toml_of, wait_until,
};
use chinwag_node::{
    client::{ClientError, Route},
    config::Config,
};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::{client::blocking::Client, net};
use chinwag_service::store::{Store, StoreOp, StoreQuery};
use std::{
    fs,
    net::SocketAddr,
    process::{Command, Output, Stdio},
};

/// A cluster of three members, and the address of one read replica.
struct Site {
    cluster: Cluster,
    address: SocketAddr,
}

impl Site {
    fn new(cluster: Cluster) -> Self {
        Self { cluster, address: net::free_addresses(1).unwrap()[0] }
    }

    fn program(&self) -> Command {
        let mut command = chinwag();
        command.current_dir(self.cluster.directory.path());
        command.env("TMPDIR", self.cluster.directory.path());
        command
    }

    fn run(&self, words: &[&str]) -> Output {
        self.program().args(words).output().unwrap()
    }

    /// Starts the read replica, which follows rm1.
    fn follow(&self, options: &[&str]) -> Process {
        let mut command = self.program();
        command.args(["serve", "--follow", &self.cluster.config.replicas[1]]);
        command.args(["--listen", &self.address.to_string()]).args(options);
        Process::spawn(command.stderr(Stdio::null()))
    }

    /// Returns the settings of clients that know the read replica.
    fn config(&self) -> Config {
        Config { read_replicas: vec![self.address.to_string()], ..self.cluster.config.clone() }
    }

    fn read_replica_route(&self) -> Route {
        Route::Only(ReplicaId(self.cluster.config.membership().replicas))
    }

    fn client(&self) -> Client<Store> {
        connect(&self.config(), TIMEOUT)
    }

    /// Writes at a member, and reads at the read replica in the same session.
    fn assert_read_replica_shows_update_of(&self, member: u16, key: &str) {
        let client = self.client();
        client.set_route(Route::Only(ReplicaId(member)));
        put(&client, key, "new").unwrap();
        client.set_route(self.read_replica_route());
        assert_eq!(get(&client, key).unwrap(), ["new"]);
    }

    /// Queries the read replica without a session.
    fn read(&self, key: &str) -> Result<Vec<String>, ClientError> {
        let client = connect(&self.config(), TIMEOUT);
        client.set_route(self.read_replica_route());
        get(&client, key)
    }
}

fn put(client: &Client<Store>, key: &str, value: &str) -> Result<(), ClientError> {
    client.update(StoreOp::Put { key: key.into(), value: value.into() }).map(drop)
}

fn get(client: &Client<Store>, key: &str) -> Result<Vec<String>, ClientError> {
    let answer = client.query(StoreQuery::Lookup(key.into()))?;
    Ok(answer.texts().iter().map(|value| value.to_string()).collect())
}

#[test]
fn read_replica_needs_only_an_address_and_the_key_ring() {
    let site = Site::new(Cluster::start_with_keys::<Store>(3));
    let large = "x".repeat(30_000);
    let client = site.cluster.client::<Store>(TIMEOUT);
    for key in 0..100 {
        put(&client, &format!("old{key}"), &large).unwrap();
    }
    site.cluster.wait_until_all_agree::<Store>();

    let read_replica = site.follow(&["--keys", "ring"]);

    site.assert_read_replica_shows_update_of(2, "a");
    assert_eq!(site.read("old99").unwrap(), [large]);
    fs::write(site.cluster.file("clients.toml"), toml_of(&site.config())).unwrap();
    let status = text(&site.run(&["status", "--config", "clients.toml"]));
    assert!(status.contains(&site.address.to_string()), "{status}");
    let backup = text(&site.run(&["backup", "monday", "--config", "clients.toml"]));
    assert!(!backup.contains("rm3"), "a read replica can have old data: {backup}");
    assert!(read_replica.terminate().success());
    let mut files = fs::read_dir(site.cluster.directory.path()).unwrap();
    assert!(
        !files.any(|file| file.unwrap().file_name().to_string_lossy().contains("read-replica"))
    );
}

#[test]
fn read_replica_outlives_its_members() {
    let mut site = Site::new(Cluster::start::<Store>(3, 0));
    let options = ["--config", "clients.toml", "--data-dir", "copy"];
    fs::write(site.cluster.file("clients.toml"), toml_of(&site.cluster.config)).unwrap();
    let read_replica = site.follow(&options);
    site.assert_read_replica_shows_update_of(1, "a");

    site.cluster.kill(1);
    site.assert_read_replica_shows_update_of(0, "b");
    site.cluster.kill(0);
    site.cluster.kill(2);
    drop(read_replica);
    let _read_replica = site.follow(&options);

    wait_until("the read replica answers", || site.read("b").is_ok());
    assert_eq!(site.read("b").unwrap(), ["new"]);
}

#[test]
fn update_that_only_a_read_replica_has_costs_one_session() {
    let mut site = Site::new(Cluster::start::<Store>(2, 0));
    let _read_replica = site.follow(&[]);
    site.cluster.kill(0);
    site.assert_read_replica_shows_update_of(1, "stranded");
    site.cluster.kill(1);
    site.cluster.run(0);
    site.cluster.wait_until_ready::<Store>(0);
    let client = site.client();
    client.connection().with_session(|session| session.prefer(ReplicaId(2)));
    wait_until("the client has read at the read replica", || {
        get(&client, "stranded").unwrap() == ["new"]
    });

    wait_until("the session is lost", || {
        matches!(put(&client, "door", "open"), Err(ClientError::SessionLost { .. }))
    });

    for value in ["closed", "locked"] {
        assert!(get(&client, "stranded").unwrap().is_empty());
        put(&client, "window", value).unwrap();
    }
}

#[test]
fn read_replica_keeps_an_update_that_a_restore_has_lost() {
    let mut site = Site::new(Cluster::start::<Store>(3, 0));
    let read_replica = site.follow(&["--data-dir", "copy"]);
    site.assert_read_replica_shows_update_of(0, "kept");
    text(&site.run(&["backup", "monday", "--config", "rm0.toml", "--replica", "0"]));
    site.assert_read_replica_shows_update_of(0, "lost");

    for id in site.cluster.ids() {
        site.cluster.kill(id);
        fs::rename(site.cluster.file(&format!("rm{id}")), site.cluster.file(&format!("old{id}")))
            .unwrap();
    }
    let first = Config::read(site.cluster.path(0)).unwrap();
    let first = Config { read_replicas: site.config().read_replicas, ..first };
    fs::write(site.cluster.file("first.toml"), toml_of(&first)).unwrap();
    wait_until("the restore hears the read replica, and reports its update", || {
        let _ = fs::remove_dir_all(site.cluster.file("trial"));
        let output =
            site.run(&["restore", "monday", "--config", "first.toml", "--data-dir", "trial"]);
        String::from_utf8_lossy(&output.stderr).contains("has further updates")
    });
    text(&site.run(&["restore", "monday", "--config", "rm0.toml", "rm1.toml", "rm2.toml"]));
    for id in site.cluster.ids() {
        site.cluster.run(id);
    }

    assert_eq!(read_replica.wait().code(), Some(5));

    for id in site.cluster.ids() {
        site.cluster.kill(id);
        fs::remove_dir_all(site.cluster.file(&format!("rm{id}"))).unwrap();
    }
    text(&site.run(&["restore", "copy", "--config", "rm0.toml", "rm1.toml", "rm2.toml"]));
    for id in site.cluster.ids() {
        site.cluster.run(id);
    }
    let client = connect(&site.cluster.config, TIMEOUT);
    assert_eq!(get(&client, "lost").unwrap(), ["new"]);
}

#[test]
fn read_replica_continues_after_the_removal_of_its_member() {
    let mut site = Site::new(Cluster::start::<Store>(3, 0));
    let _read_replica = site.follow(&["--data-dir", "copy"]);
    site.assert_read_replica_shows_update_of(1, "a");

    site.cluster.kill(1);
    text(&site.run(&["remove", "rm1", "--yes", "--config", "rm0.toml"]));

    site.assert_read_replica_shows_update_of(2, "b");
    assert_eq!(site.read("a").unwrap(), ["new"]);
}

#[test]
fn wrong_arguments_of_a_read_replica_are_explained() {
    let mut site = Site::new(Cluster::start::<Store>(3, 0));
    let _read_replica = site.follow(&[]);
    site.assert_read_replica_shows_update_of(0, "a");
    site.cluster.kill(0);
    let member = &site.cluster.config.replicas[1];
    let read_replica = &site.address.to_string();
    let listen = &format!("--listen={}", net::free_addresses(1).unwrap()[0]);

    for (words, expected) in [
        (&[member.as_str()][..], "--listen: missing"),
        (&[read_replica, listen], "it is a read replica. Name one of the members"),
        (&["192.0.2.1:7000", listen], "--keys"),
        (&["nowhere", listen], "port"),
        (&[member, listen, "--config", "rm0.toml"], "a read replica has no number"),
        (&[member, listen, "--data-dir", "rm0"], "rm0"),
    ] {
        let output = site.run(&[&["serve", "--follow"], words].concat());
        let reason = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && reason.contains(expected),
            "{words:?}: {output:?}"
        );
    }
}
