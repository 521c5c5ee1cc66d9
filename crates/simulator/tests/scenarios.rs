//! The scenarios of `models/scenarios` on simulated hosts, beside the model.

use chinwag_proto::{
    Destination, Effects, Input, Membership, Message, Replica, ReplicaId, ReplicaManager, Timer,
};
use chinwag_runs::scenario::{PROTOCOL, SCENARIOS, Script, StopReason, SystemUnderTest};
use chinwag_simulator::{mutations::StorageMutation, scenario::Followers};
use std::{collections::BTreeMap, fs, path::Path};

/// Scenarios in which a replica with data crashes once.
const CRASHES: [&str; 3] = [
    "c17_counter_survives_a_crash",
    "c17b_gossip_is_journalled",
    "c19_dependency_on_a_lost_update",
];

fn scenarios() -> BTreeMap<String, Script> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models/scenarios");
    let files = fs::read_dir(directory).expect("the scenarios can be read");
    let paths = files.map(|file| file.expect("the scenarios can be read").path());
    let texts = paths.filter(|path| path.extension().is_some_and(|e| e == "txt"));
    let read = |path: std::path::PathBuf| {
        let name = path.file_stem().expect("it is a file").to_string_lossy().into_owned();
        let text = fs::read_to_string(&path).expect("scenarios are text");
        let script = Script::read(&text).unwrap_or_else(|reason| panic!("{name}: {reason}"));
        (name, script)
    };
    texts.map(read).collect()
}

/// Returns the difference between the simulated hosts and the model, if any.
fn difference(script: &Script, hosts: &mut Followers) -> Option<String> {
    match script.run(PROTOCOL, hosts) {
        Ok((_, Some(StopReason::Diverged(reason)))) | Err(reason) => Some(reason),
        Ok(_) => None,
    }
}

#[test]
fn every_scenario_runs_alike_on_simulated_hosts() {
    let mut complaints = Vec::new();
    let mut power_losses = 0;
    let scenarios = scenarios();
    for (name, script) in &scenarios {
        let mut hosts = Followers::default();
        let reason = difference(script, &mut hosts);
        let silent = (hosts.messages == 0).then(|| "no message".to_owned());
        complaints.extend(reason.or(silent).map(|reason| format!("{name}: {reason}")));
        power_losses += hosts.power_losses;
    }
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n\n"));
    assert_eq!(power_losses, CRASHES.len());
    assert_eq!(scenarios.len(), SCENARIOS.len(), "a file is missing in the list of scenarios");
}

#[test]
fn crashes_reveal_a_host_that_never_syncs() {
    let mut found = Vec::new();
    for (name, script) in scenarios() {
        let mut hosts = Followers::with_mutation(StorageMutation::NeverSyncs);
        if difference(&script, &mut hosts).is_some() {
            found.push(name);
        }
    }
    // A backup contains only synced data.
    let [counter, gossip, phantom] = CRASHES;
    assert_eq!(found, [counter, gossip, "c18_restored_from_a_backup", phantom]);
}

#[test]
fn host_that_differs_from_the_model_is_found() {
    let manager = ReplicaManager::new(ReplicaId(0), Membership::of(2));
    let empty = || manager.start(Replica::empty(2), &mut Effects::default());
    let mut hosts = Followers::default();
    let input = Input::Timer(Timer::Gossip { to: ReplicaId(1) });
    let mut host = &mut hosts;
    host.begin(&manager).expect("a simulated host starts");
    assert_eq!(host.step(manager.id, &input, &[], &empty()), Ok(()));

    let told = Message::Tell { ts: manager.membership.zero(), body: Vec::new() };
    let sends = [(Destination::Replica(ReplicaId(1)), told)];
    let reason = host.step(manager.id, &input, &sends, &empty()).expect_err("it sent nothing");
    assert!(reason.starts_with("the host of rm0 sent [], and the model ["), "{reason}");

    let mut other = empty();
    other.causal.pending_acks[1] = true;
    let reason = host.restart(manager.id, &other).expect_err("it owes nothing");
    assert!(reason.starts_with("rm0 is ManagerState"), "{reason}");
}
