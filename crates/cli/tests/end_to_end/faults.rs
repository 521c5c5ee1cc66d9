//! The faults of processes and of the network, and their schedule.

use super::{
    changes::Operator,
    deployment::{Deployment, GATEWAY},
    proxy::{CLIENTS, Counts, End, LinkFaults},
    report::Report,
    seeds::TestRng,
    workload::Round,
};
use crate::common::processes::wait_until;
use rand::{
    RngExt,
    seq::{IndexedRandom, SliceRandom},
};
use std::{thread, time::Duration};

/// The one-way delay of a slow link. Clients retry sooner than this, so they get several replies.
const LATENCY_MS: u64 = 300;

/// A fault lasts until at least this number of requests have ended, also on a slow machine.
const REQUESTS_MIN: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// One replica gets SIGKILL.
    KillReplica,
    /// The gateway and any number of replicas get SIGKILL.
    KillSeveral,
    /// One replica or the gateway gets SIGSTOP.
    Pause,
    /// All datagrams are slow.
    Delay,
    /// The datagrams to the clients and to the gateway are slow.
    SlowReplies,
    /// One replica is separated from its peers. Each client reaches one side or both.
    Partition,
    /// One replica receives datagrams, but its own are lost.
    OneWay,
    /// Datagrams are lost, duplicated and reordered.
    Loss,
}

const PROCESS_FAULTS: [Fault; 3] = [Fault::KillReplica, Fault::KillSeveral, Fault::Pause];

const NETWORK_FAULTS: [Fault; 5] =
    [Fault::Delay, Fault::SlowReplies, Fault::Partition, Fault::OneWay, Fault::Loss];

/// Causes every kind of fault, in a random order. Sometimes a process fails during a fault of the network.
///
/// Reconfigurations begin between the faults, and all have ended when this function returns.
pub fn inject_all(
    deployment: &mut Deployment,
    operator: &mut Operator,
    round: &Round,
    rng: &mut TestRng,
    report: &mut Report,
) {
    let mut schedule = [&PROCESS_FAULTS[..], &NETWORK_FAULTS].concat();
    schedule.shuffle(rng);

    // Begin no reconfiguration during the very first faults, so that they hit the initial configuration, nor
    // during the last ones, so that the pending change has time to finish.
    let with_changes = if round.is_first() { 2 } else { 0 }..schedule.len() - 2;
    for (place, first) in schedule.into_iter().enumerate() {
        if with_changes.contains(&place) {
            operator.begin_next(deployment, round, report);
        }

        let overlaps = NETWORK_FAULTS.contains(&first) && rng.random_bool(0.25);
        let second = overlaps.then(|| *PROCESS_FAULTS.choose(rng).unwrap());
        for fault in [first].into_iter().chain(second) {
            fault.begin(deployment, rng);
            let requests = round.requests();
            let before = deployment.network().counts(|_, _| true);

            thread::sleep(fault.duration(rng));
            wait_until(&format!("{fault:?} meets requests"), || {
                let now = deployment.network().counts(|_, _| true);
                round.requests() >= requests + REQUESTS_MIN && fault.had_effect(before, now)
            });
            report.count_fault(fault);
        }

        deployment.heal();
        thread::sleep(Duration::from_millis(rng.random_range(0..=400)));
    }

    operator.finish(deployment, report);
}

impl Fault {
    fn begin(self, deployment: &mut Deployment, rng: &mut TestRng) {
        let replicas = deployment.replicas();
        let replica = *replicas.choose(rng).unwrap();
        let servers = [replicas, vec![GATEWAY]].concat();
        let calm = LinkFaults::default();
        let slow = LinkFaults { latency_ms: LATENCY_MS, ..calm };
        let network = deployment.network();

        match self {
            Self::KillReplica => deployment.kill(replica),
            Self::KillSeveral => {
                for id in servers.into_iter().filter(|id| *id == GATEWAY || rng.random_bool(0.6)) {
                    deployment.kill(id);
                }
            }
            Self::Pause => deployment.pause(*servers.choose(rng).unwrap()),
            Self::Delay => network.set(|_, _| slow),
            Self::SlowReplies => {
                network.set(|_, to| if matches!(to, End::Client(_)) { slow } else { calm })
            }
            Self::Partition => {
                let clients =
                    [(); CLIENTS].map(|()| *[Some(true), Some(false), None].choose(rng).unwrap());
                let side = |end| match end {
                    End::Replica(id) => Some(id == replica),
                    End::Client(number) => clients[number],
                };
                let is_cut = |from, to| side(from).zip(side(to)).is_some_and(|(a, b)| a != b);
                network.set(|from, to| LinkFaults { cut: is_cut(from, to), ..calm });
            }
            Self::OneWay => {
                network.set(|from, _| LinkFaults { cut: from == End::Replica(replica), ..calm })
            }
            Self::Loss => network.set(|_, _| LinkFaults {
                lost: 200,
                twice: 200,
                late: 100,
                delay_ms: 60,
                ..calm
            }),
        }
    }

    fn duration(self, rng: &mut TestRng) -> Duration {
        Duration::from_millis(match self {
            Self::KillReplica | Self::KillSeveral | Self::Pause => rng.random_range(100..=1_200),
            Self::Delay | Self::OneWay | Self::Loss => rng.random_range(1_000..=2_500),
            // These faults last longer, because a fresh read needs three replies in sequence, and a retried
            // update must reach both sides of the partition.
            Self::SlowReplies | Self::Partition => rng.random_range(3_000..=4_000),
        })
    }

    /// Returns whether a network fault has affected any datagram between these two readings of the counters.
    fn had_effect(self, before: Counts, now: Counts) -> bool {
        match self {
            Self::KillReplica | Self::KillSeveral | Self::Pause => true,
            Self::Delay | Self::SlowReplies => now.passed > before.passed,
            Self::Partition | Self::OneWay => now.cut > before.cut,
            Self::Loss => now.lost > before.lost && now.twice > before.twice,
        }
    }
}
