//! Reconfigures the cluster, one change at a time, while `faults.rs` injects faults.

use super::{
    deployment::{Deployment, MACHINES, REPLICAS},
    report::Report,
    seeds::TestRng,
    workload::Round,
};
use crate::common::processes::{Process, wait_until};
use rand::seq::{IndexedRandom, SliceRandom};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// A new replica runs `serve --join` on a free machine.
    Join,
    /// The operator removes a running member with `remove`.
    Leave,
    /// A member gets SIGKILL and loses its data. The operator then runs `remove --yes`.
    RemoveLost,
    /// A member gets SIGKILL and loses its data. The operator then runs both `serve --join` and `remove
    /// --yes`.
    Replace,
}

/// A simulated operator who adds and removes members.
pub struct Operator {
    rng: TestRng,
    pending: Option<Pending>,
}

/// A change that has begun.
struct Pending {
    change: Change,
    /// The machine of the new replica, or else of the removed one.
    machine: u16,
    /// The arguments and the process of `chinwag remove`, until it has succeeded.
    removal: Option<(Vec<String>, Process)>,
}

impl Operator {
    pub fn new(rng: TestRng) -> Self {
        Self { rng, pending: None }
    }

    /// Begins a change, unless the last one is still pending. There must be no fault at this moment.
    pub fn begin_next(&mut self, deployment: &mut Deployment, round: &Round, report: &mut Report) {
        if !self.is_idle(deployment, report) {
            return;
        }

        let mut members = deployment.replicas();
        members.shuffle(&mut self.rng);
        let change = self.choose(members.len(), report);
        let (machine, removal) = match change {
            Change::Join => (self.begin_join(deployment, members[1]), None),
            Change::Leave => {
                (members[0], Some(vec![deployment.begin_leave(members[0]).to_string()]))
            }
            Change::RemoveLost => {
                let lost = round.without_requests(|| deployment.destroy(members[0]));
                (members[0], Some(vec![lost.to_string(), "--yes".into()]))
            }
            Change::Replace => {
                let lost = round.without_requests(|| deployment.destroy(members[0]));
                (
                    self.begin_join(deployment, members[1]),
                    Some(vec![lost.to_string(), "--yes".into()]),
                )
            }
        };

        let removal = removal.map(|arguments| (arguments.clone(), deployment.remove(&arguments)));
        self.pending = Some(Pending { change, machine, removal });
    }

    /// Waits for the end of the pending change.
    pub fn finish(&mut self, deployment: &mut Deployment, report: &mut Report) {
        let change = self.pending.as_ref().map(|pending| (pending.change, pending.machine));
        wait_until(&format!("{change:?} ends without faults"), || self.is_idle(deployment, report));
    }

    /// Chooses a change that keeps three to five members. Kinds that have not occurred yet come first.
    fn choose(&mut self, members: usize, report: &Report) -> Change {
        let mut possible = vec![Change::Replace];
        if members < MACHINES.into() {
            possible.extend([Change::Join; 3]);
        }
        if members > REPLICAS.into() {
            possible.extend([Change::Leave, Change::Leave, Change::RemoveLost]);
        }
        possible.shuffle(&mut self.rng);
        possible.iter().copied().find(|change| !report.has_counted(*change)).unwrap_or(possible[0])
    }

    /// Starts a new replica on any free machine, and returns this machine.
    fn begin_join(&mut self, deployment: &mut Deployment, through: u16) -> u16 {
        let taken = deployment.replicas();
        let free: Vec<_> = (0..MACHINES).filter(|machine| !taken.contains(machine)).collect();
        let machine = *free.choose(&mut self.rng).expect("a machine is free");
        deployment.begin_join(machine, through);
        machine
    }

    /// Returns whether no change is pending any more. Also counts a change that has just ended, and retries a
    /// command that failed because of a fault.
    fn is_idle(&mut self, deployment: &mut Deployment, report: &mut Report) -> bool {
        let Some(Pending { change, machine, removal }) = &mut self.pending else { return true };
        deployment.assert_running();

        if let Some((arguments, command)) = removal {
            match command.status().map(|status| status.code()) {
                None => {}
                Some(Some(0)) => *removal = None,
                // The command was refused or timed out.
                Some(Some(1 | 3)) => {
                    report.count_retried_command();
                    *command = deployment.remove(arguments);
                }
                Some(code) => panic!("`remove` with {arguments:?} has ended with {code:?}"),
            }
        }

        let has_ended = removal.is_none()
            && match change {
                Change::Join | Change::Replace => deployment.has_joined(*machine),
                Change::Leave | Change::RemoveLost => !deployment.replicas().contains(machine),
            };
        if has_ended {
            report.count_change(*change);
            self.pending = None;
        }
        has_ended
    }
}
