//! Generates the tasks of the operator in an end-to-end run, such as joins, removals and restores, together
//! with the faults that make them necessary or risky. All probabilities are in thousandths.
//!
//! `plan/fault.rs` describes each kind of task, and `end_to_end/operator.rs` carries them out.

use crate::{
    plan::{
        Settings,
        fault::{Fault, Kind, Machines, PlannedFault},
    },
    random::Random,
};

/// The number of machines beside those of the founding members.
const SPARES: u64 = 3;

/// The time after which members consider a silent peer lost, plus a margin, in milliseconds.
const LOST_AFTER_MS: u64 = 6_500;

/// Adds one task of the operator to a schedule.
type Task = fn(&mut Schedule<'_>);

/// The tasks that are planned so far. The schedule assumes that each one succeeds. If one fails in the run,
/// later tasks that no longer apply are skipped.
pub(super) struct Schedule<'a> {
    random: &'a mut Random,
    settings: &'a mut Settings,
    faults: Vec<PlannedFault>,
    now_ms: u64,
    /// The machines of the members.
    members: Vec<u16>,
    /// The machines without a process, in the order in which they became free.
    free: Vec<u16>,
    /// A member that is kept away from its peers, and the time in milliseconds at which its absence began.
    absent: Option<(u16, u64)>,
    has_backup: bool,
}

impl Schedule<'_> {
    /// Chooses a subset of the kinds of tasks, and then the tasks. Adapts the settings to them.
    pub fn generate(random: &mut Random, settings: &mut Settings) -> Vec<PlannedFault> {
        let all: [(Task, u64); 8] = [
            (|schedule| schedule.join(), 700),
            (|schedule| schedule.leave(), 500),
            (|schedule| schedule.lose_member(), 500),
            (|schedule| schedule.add_read_replica(), 300),
            (|schedule| schedule.toggle_absence(), 400),
            (|schedule| schedule.lose_quorum(), 300),
            (|schedule| schedule.restore(), 300),
            (|schedule| schedule.wrong_value(), 250),
        ];
        let tasks: Vec<_> = all.iter().filter(|(_, permille)| random.chance(*permille)).collect();
        if tasks.is_empty() || random.chance(250) {
            return Vec::new();
        }

        settings.spares = SPARES;
        let mut schedule = Schedule {
            members: (0..settings.replicas as u16).collect(),
            free: (settings.replicas as u16..settings.machines() as u16).collect(),
            now_ms: 2_500 + 4 * settings.delay_ms,
            faults: Vec::new(),
            absent: None,
            has_backup: false,
            random,
            settings,
        };

        for _ in 0..schedule.random.pick(&[2, 3, 4, 6, 6, 9]) {
            let (task, _) = schedule.random.pick(&tasks);
            task(&mut schedule);
            schedule.pause();
            // This choice has its own generator, so that it does not change the plans in which no member
            // moves.
            if Random::from_seeds(&[schedule.now_ms]).chance(80) {
                schedule.relocate();
                schedule.pause();
            }
        }

        schedule.end_absence();
        schedule.configure();
        schedule.settings.faults_end_ms =
            schedule.settings.faults_end_ms.max(schedule.now_ms + 2_000);
        schedule.faults
    }

    /// Adds new keys and settings at any time, because they do not depend on the other tasks.
    fn configure(&mut self) {
        let mut random = Random::from_seeds(&[self.now_ms]);
        for (kind, most) in [(Kind::NewKey, 6), (Kind::Set, 2)] {
            for _ in 0..random.pick(&[0, 0, most]) {
                let machine = random.below(self.settings.replicas) as u16;
                let at_ms = random.between(1_000, self.now_ms);
                let extra_acks = random.below(2);
                let fault = if kind == Kind::Set {
                    Fault::Set { extra_acks }
                } else {
                    Fault::NewKey { machine }
                };
                self.faults.push(fault.at(at_ms));
            }
        }
    }

    fn join(&mut self) {
        if self.free.is_empty() {
            return;
        }
        let is_misplaced = self.random.chance(50);
        let machine = self.free.remove(0);
        self.add(Fault::Join { machine, is_misplaced });
        if !is_misplaced {
            self.members.push(machine);
            self.disturb(machine);
        }
    }

    fn add_read_replica(&mut self) {
        if self.free.len() > 1 {
            let machine = self.free.remove(0);
            self.add(Fault::Follow { machine });
        }
    }

    /// Moves one member, or several concurrently. Each goes to a free machine, or swaps machines with another
    /// member.
    fn relocate(&mut self) {
        for _ in 0..self.random.pick(&[1, 1, 3]) {
            let from = self.any_member();
            let mut to = self.any_member();
            if !self.free.is_empty() && (from == to || self.random.chance(700)) {
                to = self.free.remove(0);
                self.members.push(to);
                self.remove(from);
            }

            let down_ms = self.random.between(1, 2_000);
            self.add(Fault::Move { machine: from, to, down_ms });
            self.disturb(to);
        }
    }

    /// Lets a member leave cleanly, often with a fault while it does so.
    fn leave(&mut self) {
        let machine = self.any_member();
        self.add(Fault::Leave { machine });
        if self.members.len() as u64 <= self.settings.ack_replicas {
            return;
        }

        // Isolate the member just as it asks to leave, so that another reconfiguration can overtake its
        // request.
        if self.members.len() > 2 && self.random.chance(300) {
            self.add(Fault::Isolate { machine, with: Machines::NONE, for_ms: 3_000 });
            return if self.random.chance(500) { self.join() } else { self.remove(machine) };
        }

        self.remove(machine);
        if self.members.len() < 3 || self.random.chance(500) {
            return self.disturb(machine);
        }

        // Cut the member and a neighbour off during the consensus round, and then lose the neighbour.
        let neighbour = self.any_member();
        self.wait(2 * self.settings.delay_ms, 4 * self.settings.delay_ms);
        self.add(Fault::Isolate { machine, with: [neighbour].into(), for_ms: 4_000 });
        self.wait(2_000, 4_000);
        self.add(Fault::Off { machine: neighbour });
        self.remove_lost(neighbour);
        // The cluster promises to keep the updates of the lost neighbour only if `ack_replicas` is at least
        // 2.
        if self.random.chance(700) {
            self.settings.ack_replicas = self.settings.replicas.min(2);
        }
    }

    /// Makes a member unreachable, and has it removed. Some of its links fail first, so that only some peers
    /// have its last records.
    fn lose_member(&mut self) {
        if self.members.len() < 3 {
            return self.join();
        }

        let machine = self.any_member();
        let permille = self.random.pick(&[500, 1_000]);
        for other in self.members.clone() {
            if self.random.chance(permille) {
                self.add(Fault::OneWay { machine, to: other, for_ms: 4_000 });
            }
        }
        self.wait(0, 3_000);

        let is_off = self.random.pick(&[true, true, false]);
        let for_ms = self.random.between(4_000, 15_000);
        if is_off {
            self.add(Fault::Off { machine });
        } else {
            self.add(Fault::Isolate { machine, with: Machines::NONE, for_ms });
        }
        // A plain removal as lost needs a machine that is off, because `chinwag remove` asks a member that
        // still answers to leave cleanly.
        if is_off && self.random.chance(500) {
            return self.remove_lost(machine);
        }

        self.remove(machine);
        let place = self.random.pick(&[0, self.free.len() - 1]);
        let successor = self.free.remove(place);
        self.members.push(successor);
        self.add(Fault::Replace { machine: successor, old: machine });
        self.wait(5_000, LOST_AFTER_MS);
        self.disturb(successor);
        self.return_later(machine);
    }

    fn remove_lost(&mut self, machine: u16) {
        self.add(Fault::RemoveLost { machine });
        self.remove(machine);
        self.wait(5_000, LOST_AFTER_MS);
        self.disturb(machine);
        self.return_later(machine);
    }

    /// Begins or ends the absence of a member, during which it misses reconfigurations, or falls so far
    /// behind that it needs a snapshot.
    fn toggle_absence(&mut self) {
        if let Some(machine) = self.end_absence() {
            self.wait(1_000, 2_500);
            self.disturb(machine);
        } else if self.members.len() > 2 {
            self.absent = Some((self.any_member(), self.now_ms));
            self.wait(0, if self.settings.backlog > 0 { 12_000 } else { 0 });
        }
    }

    /// Adds the fault that has kept the absent member away until now, and returns that member's machine.
    fn end_absence(&mut self) -> Option<u16> {
        let (machine, at_ms) = self.absent.take()?;
        let for_ms = self.now_ms - at_ms;
        let isolate = Fault::Isolate { machine, with: Machines::NONE, for_ms };
        let fault = self.random.pick(&[isolate, isolate, Fault::Kill { machine, down_ms: for_ms }]);
        self.faults.push(fault.at(at_ms));
        Some(machine)
    }

    /// Switches off so many members that no quorum remains. Sometimes the survivor has missed
    /// reconfigurations, which is the hardest case.
    fn lose_quorum(&mut self) {
        if self.members.len() < 2 {
            return self.join();
        }

        if self.members.len() > 2 && self.absent.is_none() && self.random.chance(400) {
            self.toggle_absence();
            if self.members.len() > 3 {
                let machine = self.any_member();
                self.add(Fault::Leave { machine });
                self.remove(machine);
                self.pause();
            }
            self.join();
            // The sessions need time to find the new member.
            self.now_ms += 6_000;
            self.pause();
        }

        let survivor = self.end_absence().unwrap_or_else(|| self.any_member());
        let second_survivor = if self.members.len() > 3 { self.any_member() } else { survivor };
        self.add(Fault::LoseQuorum {
            machine: survivor,
            other_survivors: [second_survivor].into(),
            restore_after_ms: 3_000,
        });
        self.wait(LOST_AFTER_MS, LOST_AFTER_MS + 3_000);

        let mut lost = self.members.clone();
        lost.retain(|machine| ![survivor, second_survivor].contains(machine));
        lost.iter().for_each(|machine| self.remove(*machine));
        if self.random.chance(500) {
            self.join();
        }
        let machine = self.random.pick(&lost);
        self.return_later(machine);
    }

    fn restore(&mut self) {
        if !std::mem::replace(&mut self.has_backup, true) || self.random.chance(500) {
            let source = self.any_member();
            self.add(Fault::Backup { machine: source });
            self.wait(200, 4_000);
        }

        self.end_absence();
        let within_ms = self.random.pick(&[10, 300, 2_000]);
        self.add(Fault::Restore { within_ms });
        self.wait(0, 2 * within_ms);

        self.free.append(&mut self.members);
        self.members.extend(0..self.settings.replicas as u16);
        self.free.retain(|machine| !self.members.contains(machine));
    }

    /// Corrupts the value of a member. The operator replaces that member either soon or only after the
    /// faults.
    fn wrong_value(&mut self) {
        self.settings.audit_s = 1;
        let machine = self.any_member();
        self.add(Fault::WrongValue { machine });
        self.wait(1_000, 4_000);

        if self.random.chance(600) && self.members.len() > 2 {
            self.add(Fault::Leave { machine });
            self.remove(machine);
            self.pause();
            self.join();
        }
    }

    /// Sometimes adds a fault or a second operator's command just after a task has begun, because they are
    /// most dangerous during a snapshot transfer or a consensus round.
    fn disturb(&mut self, machine: u16) {
        use Kind::{Crash, Full, Isolate, Kill, Leave, Pause, RemoveLost};
        if self.random.chance(500) {
            return;
        }

        let other = self.any_member();
        let kind = self
            .random
            .pick(&[Crash, Crash, Crash, Kill, Isolate, Pause, Full, Leave, Leave, RemoveLost]);
        let longest_ms = self.random.pick(&[200, 1_000, 3_000, 8_000]);
        let delay_ms = self.random.below(10 * self.settings.delay_ms);
        let delay_ms = if kind == Leave { delay_ms / 4 } else { delay_ms };

        let machine = self.random.pick(&[machine, other]);
        let at_operation =
            if kind == Crash { self.random.pick(&[1, 1, 2, 3, 5, 8, 13, 21]) } else { 0 };
        let for_ms = self.random.between(1, longest_ms);
        let fault = match kind {
            Crash => Fault::Crash { machine, at_operation, down_ms: for_ms },
            Kill => Fault::Kill { machine, down_ms: for_ms },
            Isolate => Fault::Isolate { machine, with: Machines::NONE, for_ms },
            Pause => Fault::Pause { machine, for_ms },
            Full => Fault::Full { machine, free_bytes: 0, for_ms },
            Leave => Fault::Leave { machine },
            RemoveLost => Fault::RemoveLost { machine },
            _ => unreachable!("{kind:?} is not in the list above"),
        };
        self.faults.push(fault.at(self.now_ms + delay_ms));
    }

    /// Sometimes starts a removed member again with its old data directory.
    fn return_later(&mut self, machine: u16) {
        if self.random.chance(400) {
            let at_ms = self.now_ms + self.random.below(5_000);
            self.faults.push(Fault::On { machine }.at(at_ms));
        }
    }

    /// Returns a member that is not absent, if there is one.
    fn any_member(&mut self) -> u16 {
        if self.members.len() == 1 {
            self.end_absence();
        }
        let mut present = self.members.clone();
        present.retain(|machine| self.absent.is_none_or(|(absent, _)| absent != *machine));
        self.random.pick(&present)
    }

    /// Notes that a machine no longer has a member. This adds no task.
    fn remove(&mut self, machine: u16) {
        self.members.retain(|other| *other != machine);
        self.free.push(machine);
    }

    fn add(&mut self, fault: Fault) {
        self.faults.push(fault.at(self.now_ms));
    }

    /// Lets the time between two tasks pass.
    fn pause(&mut self) {
        self.wait(500, 3_000 + 10 * self.settings.delay_ms);
    }

    fn wait(&mut self, least_ms: u64, most_ms: u64) {
        self.now_ms += self.random.between(least_ms, most_ms);
    }
}
