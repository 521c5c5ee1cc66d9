//! Tests the whole product under random faults: three to five members, a gateway and every kind of client, as
//! real processes.
//!
//! The test runs in rounds. In each round, the clients work on new keys while every kind of fault occurs.
//! Then the faults end, every client must succeed again, and the checks run. Old keys are deleted, so a round
//! takes the same memory and time however long the test runs. Data directories and sessions carry over to the
//! next round.
//!
//! During the faults, members join, leave, are lost and are replaced. Before the checks of the first round, a
//! quorum is lost, and then the whole cluster. In the first round and every second one after it, the network
//! simulates three distant sites.
//!
//! [`deployment`] has the processes, [`faults`] disturbs them, [`changes`] adds and removes them,
//! [`workload`] chooses requests, [`clients`] sends them, [`checks`] and [`leases`] judge the results, and
//! [`report`] counts them. The settings are in docs/contributing.md#end-to-end-test.
//! [`scenarios`] and [`slow_disks`] have shorter tests with the same processes.
#![cfg(target_os = "linux")]

mod changes;
mod checks;
mod clients;
mod deployment;
mod faults;
mod leases;
mod proxy;
mod report;
mod scenarios;
mod seeds;
mod slow_disks;
mod sockets;
mod workload;

use changes::Operator;
use deployment::Deployment;
use report::Report;
use seeds::{rng_of, seed};
use std::{
    env, fs,
    time::{Duration, Instant},
};
use workload::{Round, Workload};

/// The timeout of a request. It is near the duration of a fault, so that some outcomes stay unknown.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How many rounds the test adds to its duration while a kind of client has not succeeded under faults. Each
/// of them has a longer timeout for requests, because the machine may be slow.
const EXTRA_ROUNDS_MAX: u32 = 10;

/// The maximum number of reconfigurations that run after a round's faults, if a setting asks for additional
/// ones. They take far less time than reconfigurations during faults.
const EXTRA_CHANGES_MAX: u64 = 12;

#[test]
fn all_clients_keep_their_guarantees_under_faults() {
    let seed = seed();
    let mut deployment = Deployment::start(seed);
    let mut workload = Workload::new(seed, &deployment);
    let mut report = Report::new(seed, workload.kinds());
    let mut operator = Operator::new(rng_of([seed, 3]));
    let end = Instant::now() + Duration::from_secs(setting("CHINWAG_FAULTS_SECONDS"));
    let changes_min = setting("CHINWAG_FAULTS_CHANGES");
    let mut extra_rounds = 0;
    let mut previous = Vec::new();

    for number in 0.. {
        let round = Round::new(number, TIMEOUT * (1 + extra_rounds));
        let mut rng = rng_of([seed, 1, number]);
        deployment.network().set_distant(number % 2 == 0);
        workload.run_during(&round, || {
            faults::inject_all(&mut deployment, &mut operator, &round, &mut rng, &mut report);
            for _ in 0..changes_min.saturating_sub(report.changes()).min(EXTRA_CHANGES_MAX) {
                operator.begin_next(&mut deployment, &round, &mut report);
                operator.finish(&mut deployment, &mut report);
                report.count_undisturbed_change();
            }
        });
        report.count_requests(&round.events());
        workload.run_until_all_succeed(&round);
        deployment.network().set_distant(false);
        if round.is_first() {
            deployment.survive_disaster();
            workload.run_until_all_succeed(&round);
        }

        let events = round.events();
        let replicas = deployment.read_replicas();
        let mut violations = checks::check_answers(&events);
        violations.extend(leases::check_answers(&events));
        violations.extend(leases::check_data(&replicas[0]));
        violations.extend(checks::check_replicas(&replicas));
        violations.extend(checks::check_data(&events, &replicas[0]));
        // A late copy of an update can arrive after the checks of its round.
        violations.extend(checks::check_data(&previous, &replicas[0]));
        violations.extend(checks::check_logs(&deployment.new_logs()));
        deployment.assert_running();
        if !violations.is_empty() {
            let lines: Vec<_> = events.iter().map(|event| format!("{event:?}\n")).collect();
            fs::write(deployment.path(&format!("round-{number}.log")), lines.concat()).unwrap();
        }
        report.end_round(violations);
        deployment.delete(replicas[0].keys().filter(|key| !round.has_key(key)));
        previous = events;

        if Instant::now() >= end && report.changes() >= changes_min {
            let missing = report.missing();
            if missing.is_empty() {
                break;
            }
            extra_rounds += 1;
            assert!(extra_rounds <= EXTRA_ROUNDS_MAX, "never happened under faults: {missing:?}");
        }
    }

    assert_eq!(report.violated(), [], "the report has examples");
    let said = deployment.doctor();
    let members: Vec<_> = deployment.names().iter().map(ToString::to_string).collect();
    assert!(said.ends_with(&format!("values: equal on {}\n", members.join(", "))), "{said}");
}

/// Returns the number in an environment variable, or zero without it.
fn setting(name: &str) -> u64 {
    env::var(name)
        .map_or(0, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}
