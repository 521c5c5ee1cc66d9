//! Tests reconfiguration with real processes: replicas join, replace a lost member, or are restored after the
//! loss of a quorum. `members.rs` tests the commands `remove` and `members`, and how clients follow the
//! members.

use crate::common::processes::{
    Cluster, Process, TIMEOUT, chinwag, copy_directory, text, toml_of, wait_until,
};
use chinwag_node::config::DurabilityConfig;
use chinwag_proto::membership::Configuration;
use chinwag_runtime::{net, server::Server, settings};
use chinwag_service::{demos::OrSet, store::Store};
use std::{
    collections::BTreeSet,
    fs,
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

mod busy;
mod containers;
pub mod failing_calls;
mod restoring;
mod tables;

fn said(output: &Output) -> (Option<i32>, String) {
    let all = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8(all).unwrap())
}

/// Returns a command in the directory with the config files.
fn command(cluster: &Cluster, words: &[&str]) -> Command {
    let mut command = cluster.command(words);
    command.current_dir(cluster.directory.path());
    command
}

fn run(cluster: &Cluster, words: &[&str]) -> Output {
    command(cluster, words).output().unwrap()
}

/// Starts a command, so that the test can continue while it waits.
fn begin(cluster: &Cluster, words: &[&str]) -> Child {
    command(cluster, words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn add(cluster: &Cluster, session: &str, at: &str, element: &str) {
    text(&run(cluster, &["update", "--session", session, "--replica", at, "add", element]));
}

fn elements(cluster: &Cluster, session: &str, at: &str) -> BTreeSet<String> {
    let words = ["query", "--session", session, "--replica", at];
    text(&run(cluster, &words)).lines().map(String::from).collect()
}

fn set<const N: usize>(elements: [&str; N]) -> BTreeSet<String> {
    elements.map(String::from).into()
}

/// Returns the command of a new replica with the data directory `new`, and without a config file.
fn joining(cluster: &Cluster, through: u16, address: &str) -> Command {
    let mut command = chinwag();
    command.current_dir(cluster.directory.path());
    command.args(["serve", "--join", &cluster.config.replicas[usize::from(through)]]);
    command.args(["--listen", address, "--data-dir", "new"]);
    command.args(
        cluster.config.key_file.iter().flat_map(|ring| ["--keys".as_ref(), ring.as_os_str()]),
    );
    command
}

fn spawn(command: &mut Command) -> Process {
    Process::spawn(command.stderr(Stdio::null()))
}

fn free_address() -> String {
    net::free_addresses(1).unwrap()[0].to_string()
}

/// Returns the cluster configuration that the member at this address reports, if it answers.
fn configuration_at(cluster: &Cluster, address: &str) -> Option<Configuration> {
    settings::fetch_config(address, cluster.config.key_file.as_deref(), Duration::from_millis(500))
        .ok()?
        .configuration
}

/// Waits until the member at this address reports these members, and no removal is still in progress.
fn wait_for_members(cluster: &Cluster, address: &str, names: &[&str]) {
    wait_until(&format!("{address} has the members {names:?}"), || {
        configuration_at(cluster, address).is_some_and(|configuration| {
            let found: Vec<_> = configuration.members().map(|(name, _)| name.to_string()).collect();
            found == names && configuration.membership().lost == 0
        })
    });
}

/// Starts a new replica in the place and at the address of rm0, and waits until it is the member.
fn replace_first(cluster: &Cluster) -> Process {
    let address = &cluster.config.replicas[0];
    let process = spawn(&mut joining(cluster, 1, address));
    wait_until("`doctor` names the next step", || {
        said(&run(cluster, &["doctor", "--compare-ms", "0"]))
            .1
            .contains("rm0: another replica has its address")
    });
    text(&run(cluster, &["remove", "rm0", "--yes"]));
    wait_for_members(cluster, address, &["rm0.1", "rm1", "rm2"]);
    assert_eq!(run(cluster, &["remove", address, "--yes"]).status.code(), Some(1));
    process
}

#[test]
fn new_member_starts_again_without_its_peers() {
    let mut cluster = Cluster::start_with_keys::<OrSet>(1);
    add(&cluster, "ann", "0", "early");
    let address = free_address();
    let first = spawn(&mut joining(&cluster, 0, &address));
    wait_for_members(&cluster, &address, &["rm0", "rm1"]);
    add(&cluster, "ann", "1", "late");

    cluster.kill(0);
    drop(first);
    let _second = spawn(&mut joining(&cluster, 0, &address));

    cluster.config.replicas = vec![address];
    cluster.configure(|_| {});
    assert_eq!(elements(&cluster, "ann", "1"), set(["early", "late"]));
}

#[test]
fn all_members_obey_a_shared_setting_or_refuse_their_file() {
    let durability = DurabilityConfig { ack_replicas: Some(2) };
    let mut cluster = Cluster::start_at::<OrSet>(2, 0, durability);
    let address = free_address();
    let _new = spawn(&mut joining(&cluster, 0, &address));
    let obeys = |cluster: &Cluster, id, count| {
        wait_until("it obeys", || {
            cluster.status::<OrSet>(id).is_some_and(|status| status.ack_replicas == count)
        })
    };
    wait_for_members(&cluster, &address, &["rm0", "rm1", "rm2"]);
    obeys(&cluster, 2, 2);

    assert_eq!(run(&cluster, &["set", "ack_replicas", "4"]).status.code(), Some(1));
    assert_eq!(text(&run(&cluster, &["set", "ack_replicas", "3"])), "ack_replicas = 3");
    cluster.kill(0);
    let held = run(&cluster, &["update", "--timeout-ms", "1000", "add", "x"]);
    assert!(!held.status.success(), "two members are not enough");
    cluster.run(0);
    obeys(&cluster, 0, 3);

    cluster.kill(0);
    cluster.configure(|replica| replica.durability.ack_replicas = Some(1));
    cluster.run(0);
    assert_eq!(cluster.exit(0).code(), Some(2));
}

/// The third replica joins before the second one, so their numbers differ from their places in the list.
#[test]
fn init_on_each_machine_creates_one_cluster() {
    let mut cluster = Cluster::on_free_ports::<OrSet>(3);
    cluster.configure(|_| {});
    fs::write(cluster.file("shared.toml"), toml_of(&cluster.config)).unwrap();
    let (code, reason) =
        said(&run(&cluster, &["init", "--config", "shared.toml", "--data-dir", "any"]));
    assert!(code == Some(2) && reason.contains("--id"), "{reason}");

    for (count, place) in (1..).zip([0, 2, 1]) {
        text(&run(&cluster, &["init", "--config", &format!("rm{place}.toml")]));
        cluster.run(place);
        wait_for_members(
            &cluster,
            &cluster.config.replicas[usize::from(place)],
            &["rm0", "rm1", "rm2"][..count],
        );
    }
    cluster.kill(2);
    cluster.run(2);
    add(&cluster, "ann", "1", "early");
    assert_eq!(elements(&cluster, "ann", "2"), set(["early"]));
}

#[test]
fn commands_refuse_two_clusters_with_one_name() {
    let mut cluster = Cluster::start::<OrSet>(1, 0);
    let other = Cluster::start::<OrSet>(1, 0);
    cluster.config.replicas.extend(other.config.replicas.clone());
    cluster.configure(|_| {});

    wait_until("both answer in time", || {
        said(&run(&cluster, &["remove", "rm0"])).1.contains("another cluster")
    });
}

/// Each member knows only its own new address and that of the first member. Compare rqlite/rqlite#1066.
#[test]
fn members_are_followed_when_all_move_at_once() {
    let mut cluster = Cluster::start::<Store>(5, 0);
    text(&run(&cluster, &["update", "create", "door", "ann"]));
    cluster.wait_until_all_agree::<Store>();
    (0..5).for_each(|id| cluster.kill(id));

    let mut new = [(); 5].map(|()| free_address());
    // Two of them exchange their addresses.
    new[3].clone_from(&cluster.config.replicas[4]);
    new[4].clone_from(&cluster.config.replicas[3]);
    let _members = [0, 1, 2, 3, 4].map(|id| {
        spawn(
            chinwag()
                .args(["serve", "--join", &new[0], "--listen", &new[id], "--data-dir"])
                .arg(cluster.file(&format!("rm{id}"))),
        )
    });

    wait_until("the configuration has the new addresses", || {
        configuration_at(&cluster, &new[1]).is_some_and(|configuration| {
            configuration.entries.iter().map(|member| &member.address).eq(&new)
        })
    });
    text(&run(&cluster, &["update", "replace", "door", "ann", "bob"]));
}

#[test]
fn running_client_follows_a_member_that_moves() {
    let mut cluster = Cluster::start::<Store>(2, 0);
    let client = cluster.client::<Store>(TIMEOUT);
    client.synchronize().unwrap();

    for _ in 0..2 {
        let address = free_address();
        cluster.kill(1);
        cluster.run_with(1, |serve| {
            serve.args(["--listen", &address]);
        });

        wait_until("the client reaches it", || {
            client.statuses(Duration::from_millis(300))[1].is_some()
        });
    }
}

/// A container finds its own host name in its `/etc/hosts`, even if no other member can resolve that name.
#[test]
#[cfg(target_os = "linux")]
fn name_that_only_its_owner_knows_never_joins() {
    use crate::common::{
        namespaces::{in_own_namespaces, may},
        processes::open_log,
    };

    let cluster = Cluster::start::<Store>(1, 0);
    let address = net::free_addresses(1).unwrap()[0];
    // This label is too long for DNS, so the lookup fails without contacting a name server.
    let name = "x".repeat(64);
    fs::write(cluster.file("hosts"), format!("{} {name}\n", address.ip())).unwrap();
    let mount =
        format!("mount --bind '{}' /etc/hosts && exec \"$@\"", cluster.file("hosts").display());
    let through = in_own_namespaces("-rm", &mount);
    if !may(&through, "a private host name") {
        return;
    }
    let join = joining(&cluster, 0, &address.to_string());
    let mut command = Command::new(through[0]);
    command.args(&through[1..]).arg(join.get_program()).args(join.get_args());
    command.args(["--advertise", &format!("{name}:{}", address.port())]);
    command.current_dir(cluster.directory.path());

    let _new = Process::spawn(command.stderr(open_log(cluster.directory.path(), "new")));

    wait_until("the new replica warns or joins", || {
        let log = fs::read_to_string(cluster.file("new.log")).unwrap();
        log.contains("can resolve this name") || log.contains("has joined")
    });
    assert_eq!(configuration_at(&cluster, &cluster.config.replicas[0]).unwrap().epoch, 0);
}

#[test]
fn replica_joins_under_a_host_name() {
    let cluster = Cluster::start::<Store>(1, 0);
    let address = free_address();
    let name = address.replace("127.0.0.1", "localhost");
    assert_ne!(name, address);

    let _new = spawn(joining(&cluster, 0, &address).args(["--advertise", &name]));

    wait_until("the name is that of a member", || {
        configuration_at(&cluster, &cluster.config.replicas[0])
            .is_some_and(|configuration| configuration.find(&name).is_some())
    });
}

#[test]
fn lost_member_is_replaced_with_one_command() {
    let mut cluster = Cluster::start_with_keys::<OrSet>(3);
    add(&cluster, "ann", "0", "early");
    cluster.wait_until_all_agree::<OrSet>();
    cluster.kill(0);
    copy_directory(&cluster.file("rm0"), &cluster.file("old"));
    fs::remove_dir_all(cluster.file("rm0")).unwrap();
    let (code, reason) = said(&run(&cluster, &["init"]));
    assert!(code == Some(2) && reason.contains("--join"), "{reason}");
    text(&run(&cluster, &["keygen", "wrong"]));
    for keys in ["wrong", "missing"] {
        assert!(!run(&cluster, &["init", "--keys", keys]).status.success(), "{keys}");
    }
    assert!(Server::<OrSet>::create(cluster.path(0)).is_err());

    let _successor = replace_first(&cluster);

    add(&cluster, "ann", "0", "late");
    cluster.wait_until_all_agree::<OrSet>();
    assert_eq!(elements(&cluster, "bob", "2"), set(["early", "late"]));
    // The replaced member starts again from its old directory, as in etcd-io/etcd#2676.
    let (code, reason) =
        said(&run(&cluster, &["serve", "--data-dir", "old", "--listen", &free_address()]));
    assert!(code == Some(5) && reason.contains("was removed as lost"), "{reason}");
}

#[test]
fn commands_of_doctor_restore_a_lost_quorum() {
    let mut cluster = Cluster::start_with_keys::<Store>(2);
    cluster.kill(0);
    text(&run(&cluster, &["update", "--session", "bob", "put", "window", "open"]));
    assert!(said(&run(&cluster, &["remove", "rm0"])).1.contains("chinwag restore"));
    let mut report = String::new();
    wait_until("doctor names the best directory", || {
        report = said(&run(&cluster, &["doctor", "--compare-ms", "0"])).1;
        report.contains("is that of rm1")
    });
    let report = report
        .replace("DIR", "rm1")
        .replace("FILE", "rm0.toml")
        .replace("OPERATOR_", "")
        .replace("RING", "ring");
    let arguments = |start: &str| -> Vec<_> {
        let line = report.lines().find(|line| line.trim().starts_with(start)).unwrap();
        line.split_whitespace().skip(1).collect()
    };

    cluster.kill(1);
    let moved = Command::new("mv").args(arguments("mv")).current_dir(cluster.file("")).status();
    assert!(moved.unwrap().success());
    let (code, warning) = said(&run(&cluster, &arguments("chinwag restore")));
    assert!(code == Some(0) && warning.contains("must stay stopped"), "{warning}");
    let _first = spawn(&mut command(&cluster, &arguments("chinwag serve")));
    let address = &cluster.config.replicas[0];
    let _second = spawn(&mut joining(&cluster, 1, address));

    wait_for_members(&cluster, address, &["rm0.1", "rm1"]);
    text(&run(&cluster, &["update", "--session", "bob", "create", "door", "bob"]));
    assert_eq!(text(&run(&cluster, &["query", "--session", "bob", "get", "window"])), "open");
}

/// The restored machine cannot reach the others while the command runs. Compare etcd-io/etcd#7540.
#[test]
fn restore_of_one_machine_leaves_the_quorum_running() {
    let mut cluster = Cluster::start_with_keys::<OrSet>(3);
    text(&run(&cluster, &["backup", "monday"]));
    add(&cluster, "ann", "0", "late");
    cluster.kill(2);
    let mut alone = cluster.config.clone();
    alone.replicas.drain(..2);
    fs::write(cluster.file("alone.toml"), toml_of(&alone)).unwrap();
    let place = ["--config", "alone.toml", "--id", "0", "--data-dir", "stray"];
    let restore =
        |keys| run(&cluster, &[&["restore", "monday", "--keys", keys], &place[..]].concat());

    text(&run(&cluster, &["keys", "for-clients", "ring", "clients"]));
    assert_eq!(restore("clients").status.code(), Some(2));
    text(&restore("ring"));
    let _stray = spawn(command(&cluster, &["serve"]).args(place));

    wait_until("doctor and both members report it", || {
        let (code, report) = said(&run(&cluster, &["doctor", "--compare-ms", "0"]));
        code == Some(1) && report.matches("was restored and serves another timeline").count() == 2
    });
    wait_until("commands refuse to choose a side", || {
        let (code, reason) = said(&run(&cluster, &["members"]));
        code == Some(1) && reason.contains("begun by a later restore")
    });
    assert_eq!(elements(&cluster, "ann", "1"), set(["late"]));
}
