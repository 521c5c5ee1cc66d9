//! The actions of operators and the faults of a run with changes, and the operator's work after the faults.

use super::{
    ProcessState, World,
    world::{COMMANDS, Scheduled, address_of},
};
use chinwag_node::{
    host::Applicant,
    wire::{GroupReply, GroupRequest, Packet},
};
use chinwag_proto::{
    ChangeRefusal, GroupAction, GroupCommand, MemberName, ReplicaId, Sender, Timestamp,
};
use std::net::SocketAddr;

/// How long an operator repeats a command that is refused, in microseconds.
const PATIENCE: u64 = 9_000_000;

/// With this number of waiting replicas, the operator starts no further ones.
const APPLICANTS_MAX: usize = 2;

/// An action of an operator, or a fault. Processes are named by their place in [`World::processes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A reader starts.
    Follow,
    /// A new replica joins.
    Join,
    /// A new replica wants to join with an address at which nobody listens.
    JoinWithWrongAddress,
    /// A new replica has this member removed as lost, and joins.
    Replace(usize),
    /// The machine of this member goes off, and a new replica replaces it at the same address.
    ReplaceInPlace(usize),
    /// An operator asks this member to leave.
    Leave(usize),
    /// An operator asks any member to remove this one as lost.
    RemoveLost(usize),
    /// The machine of this process goes off.
    Vanish(usize),
    /// An absent or ended process starts again with its data directory.
    Return(usize),
    /// The process exchanges messages only with clients, for this number of milliseconds.
    Isolate(usize, u64),
    /// The link from one process to another loses all messages, for this number of milliseconds.
    Cut(usize, usize, u64),
    /// The process is killed, and restarts after this number of milliseconds.
    Kill(usize, u64),
    /// The process does nothing for this number of milliseconds.
    Pause(usize, u64),
    /// The disk of the process is full for this number of milliseconds.
    Fill(usize, u64),
    /// The process loses power after this number of steps of its disk.
    Crash(usize, u64),
}

/// A running `chinwag remove`.
pub(super) struct Command {
    target: usize,
    name: MemberName,
    is_leave: bool,
    /// After this time, a refusal ends the command.
    patient_until: u64,
    pub is_finished: bool,
}

impl World {
    /// Performs an action now. A new process gets the next place in [`World::processes`].
    pub fn act(&mut self, action: Action) {
        let next = self.processes.len();
        self.log(|| format!("{action:?}, with {next} processes so far"));
        let now = self.now;
        match action {
            Action::Follow => drop(self.add_process(None)),
            Action::Join => self.add_applicant(None, None),
            Action::JoinWithWrongAddress => {
                self.add_applicant(None, None);
                if let Some(applicant) = &mut self.processes[next].applicant {
                    let (_, port) =
                        applicant.address.rsplit_once(':').expect("an address has a port");
                    applicant.address = format!("10.9.9.9:{port}");
                }
            }
            Action::Replace(old) => self.add_applicant(None, self.name_of(old)),
            Action::ReplaceInPlace(old) => {
                self.act(Action::Vanish(old));
                self.add_applicant(Some(self.processes[old].address), self.name_of(old));
            }
            Action::Leave(target) | Action::RemoveLost(target) => {
                let Some(name) = self.name_of(target) else { return };
                let is_leave = matches!(action, Action::Leave(_));
                let patient_until = now + PATIENCE;
                self.after(0, Scheduled::Command(self.commands.len()));
                self.commands.push(Command {
                    target,
                    name,
                    is_leave,
                    patient_until,
                    is_finished: false,
                });
            }
            Action::Vanish(index) if self.processes[index].state == ProcessState::Supervised => {
                self.processes[index].state = ProcessState::Absent;
                self.lose_power(index);
            }
            Action::Return(index) if self.processes[index].state != ProcessState::Supervised => {
                self.processes[index].state = ProcessState::Supervised;
                self.restart(index, 0);
            }
            Action::Vanish(_) | Action::Return(_) => {}
            Action::Isolate(index, ms) => self.processes[index].isolated_until = now + ms * 1_000,
            Action::Cut(from, to, ms) => {
                let [from, to] = [from, to].map(|index| self.processes[index].address.port() - 1);
                self.network.cut((from, to), now + ms * 1_000);
            }
            Action::Kill(index, ms) => self.restart(index, ms),
            Action::Pause(index, ms) => self.processes[index].paused_until = now + ms * 1_000,
            Action::Fill(index, ms) if self.processes[index].host.is_some() => {
                self.processes[index].disk().fill(0);
                self.after(ms, Scheduled::DiskHasRoom(index));
            }
            Action::Fill(..) => {}
            Action::Crash(index, steps) => {
                self.processes[index].down_ms = self.random.pick(&[10, 300, 2_000]);
                let disk = &mut self.processes[index].disk().disk;
                disk.fails_at = Some(disk.steps() + steps);
            }
        }
    }

    fn add_applicant(&mut self, address: Option<SocketAddr>, replacing: Option<MemberName>) {
        let index = self.add_process(address);
        let process = &mut self.processes[index];
        process.applicant = Some(Applicant {
            address: process.address.to_string(),
            directory: process.directory,
            replacing: replacing.map(|name| name.to_string()),
        });
    }

    // ---- commands ----

    pub(super) fn repeat_command(&mut self, index: usize) {
        let Command { target, name, is_leave, is_finished, .. } = self.commands[index];
        if is_finished || self.name_of(target) != Some(name) {
            return self.commands[index].is_finished = true;
        }
        self.after(200, Scheduled::Command(index));
        let Some((member, group)) = self.ask_any_member() else { return };
        if is_leave && self.processes[target].state == ProcessState::Absent {
            return self.commands[index].is_finished = true;
        }
        if group.name_of(name.id) != Some(name) {
            return;
        }
        let (to, action) = if is_leave {
            (target, GroupAction::Leave { id: name.id, replica_ts: Timestamp::zero(1) })
        } else {
            (member, GroupAction::RemoveLost { id: name.id })
        };
        let request = GroupRequest::Submit(GroupCommand { changes: group.changes, action });
        let packet = Packet::GroupRequest(request);
        let bytes = self.codec.encode(Sender::Replica(ReplicaId::READER), &packet);
        let from = address_of(COMMANDS + index as u16);
        self.send(from, self.processes[to].address, bytes.expect("a command is short"));
    }

    pub(super) fn on_reply_to_command(&mut self, index: usize, bytes: &[u8]) {
        let Ok((_, Packet::GroupReply(reply))) = self.codec.decode(bytes) else {
            return self.fail("a command gets only its reply".into());
        };
        let command = &mut self.commands[index];
        let is_refused =
            matches!(reply, GroupReply::Refused(reason) if reason != ChangeRefusal::Changed);
        if is_refused && self.now >= command.patient_until && !command.is_finished {
            command.is_finished = true;
            let name = command.name;
            self.log(|| format!("the command for {name} ends: {reply:?}"));
            self.count("commands refused");
        }
    }

    // ---- chance ----

    /// Schedules the changes of the settings, and faults between them.
    pub(super) fn plan_at_random(&mut self) {
        let length = self.settings.faults_end_ms.max(1);
        for _ in 0..self.settings.changes {
            let at = self.random.below(length * 9 / 10 + 1);
            self.after(at, Scheduled::RandomChange);
        }
        for _ in 0..self.settings.changes * self.random.pick(&[0, 1, 3]) {
            let at = self.random.below(length);
            self.after(at, Scheduled::RandomFault);
        }
        for _ in 0..if self.settings.backlog > 0 { 1 + self.settings.changes / 4 } else { 0 } {
            let at = self.random.below(length * 2 / 3 + 1);
            self.after(at, Scheduled::RandomAbsence);
        }
    }

    /// Returns whether promotions lose power by chance.
    pub(super) fn has_power_losses(&self) -> bool {
        self.healed_at.is_none() && self.settings.changes > 0
    }

    pub(super) fn change_at_random(&mut self) {
        let members = self.members();
        let member = self.random.pick(&members);
        let newcomer = self.processes.len();
        let supervised = self.in_state(ProcessState::Supervised);
        let applicants = supervised.iter().filter(|index| self.is_applying(**index)).count();
        let grows = self.random.below(3) + 3 > (members.len() + applicants) as u64;
        let is_absent = |index: &&usize| self.processes[**index].state == ProcessState::Absent;
        let absent: Vec<_> = members.iter().filter(is_absent).copied().collect();
        match self.random.below(10) {
            // No change is possible without a majority.
            _ if 2 * absent.len() >= members.len() => {
                let index = self.random.pick(&absent);
                self.bring_back(index);
            }
            _ if applicants >= APPLICANTS_MAX => return self.end_needless_replacements(),
            0 if supervised.len() < members.len() + 3 => self.act(Action::Follow),
            1 if self.random.chance(300) => self.act(Action::JoinWithWrongAddress),
            _ if grows => self.act(Action::Join),
            0..4 => self.act(Action::Leave(member)),
            4 => self.act(Action::ReplaceInPlace(member)),
            _ => self.lose_at_random(member),
        }
        // A second operator acts at nearly the same time.
        if self.random.chance(250) {
            let other = self.random.pick(&members);
            let action =
                self.random.pick(&[Action::Leave(other), Action::RemoveLost(other), Action::Join]);
            let after = self.random.below(3 * self.settings.delay_ms);
            self.after(after, Scheduled::Action(action));
        }
        // Faults are most dangerous during the copy and the vote.
        if self.random.chance(400) {
            let is_new = newcomer < self.processes.len() && self.random.chance(500);
            let victim = if is_new { newcomer } else { self.random.pick(&members) };
            let fault = self.fault_of(victim);
            let after = self.random.below(200 + 10 * self.settings.delay_ms);
            self.after(after, Scheduled::Action(fault));
        }
    }

    /// Makes a member unreachable, and has it removed. Before that, only some others get its records.
    fn lose_at_random(&mut self, member: usize) {
        for other in self.members() {
            if self.random.chance(500) {
                self.act(Action::Cut(member, other, 4_000));
            }
        }
        let after = self.random.below(1_000);
        let ms = self.random.between(4_000, 15_000);
        let loss = self.random.pick(&[Action::Isolate(member, ms), Action::Vanish(member)]);
        self.after(after, Scheduled::Action(loss));
        let removal = self.random.pick(&[Action::RemoveLost(member), Action::Replace(member)]);
        self.after(after, Scheduled::Action(removal));
        if self.random.chance(500) {
            self.after(after + ms, Scheduled::Action(Action::Return(member)));
        }
    }

    pub(super) fn fault_at_random(&mut self) {
        let victims = self.in_state(ProcessState::Supervised);
        if !victims.is_empty() {
            let victim = self.random.pick(&victims);
            let fault = self.fault_of(victim);
            self.act(fault);
        }
    }

    /// Keeps a member away for so long that the others trim their logs, and end several periods.
    pub(super) fn absence_at_random(&mut self) {
        let member = self.random.pick(&self.members());
        let ms = self.random.between(6_000, 14_000);
        let absence = self.random.pick(&[Action::Isolate(member, ms), Action::Kill(member, ms)]);
        self.act(absence);
        // The source or the receiver fails during the copy.
        if self.random.chance(400) {
            let other = self.random.pick(&self.members());
            let victim = self.random.pick(&[member, other]);
            let fault = self.fault_of(victim);
            let after = ms + 1_000 + self.random.below(1_500 + 10 * self.settings.delay_ms);
            self.after(after, Scheduled::Action(fault));
        }
    }

    fn fault_of(&mut self, victim: usize) -> Action {
        let ms = self.random.pick(&[200, 1_000, 3_000, 8_000]);
        let ms = self.random.between(1, ms);
        match self.random.below(10) {
            0..3 => Action::Crash(victim, self.random.pick(&[1, 1, 2, 3, 5, 8, 13, 21])),
            3 | 4 => Action::Kill(victim, ms),
            5 | 6 => Action::Isolate(victim, ms),
            7 => Action::Cut(victim, self.random.pick(&self.members()), ms),
            8 => Action::Pause(victim, ms),
            _ => Action::Fill(victim, ms),
        }
    }

    // ---- after the faults ----

    pub(super) fn in_state(&self, state: ProcessState) -> Vec<usize> {
        (0..self.processes.len()).filter(|index| self.processes[*index].state == state).collect()
    }

    /// Repairs the network and the disks. Half of the absent processes return.
    pub(super) fn end_faults(&mut self) {
        self.log(|| "the faults end".into());
        self.healed_at = Some(self.now);
        self.network.heal();
        for process in &mut self.processes {
            process.isolated_until = 0;
            process.disk().disk.fails_at = None;
            process.disk().disk.space = None;
        }
        for index in self.in_state(ProcessState::Absent) {
            if self.random.chance(500) && !self.has_successor(index) {
                self.act(Action::Return(index));
            }
        }
    }

    /// Does the work that the design leaves to an operator.
    pub(super) fn look_after_cluster(&mut self) {
        let members = self.members();
        let is_absent = |index: &usize| self.processes[*index].state == ProcessState::Absent;
        let absent: Vec<_> = members.iter().copied().filter(is_absent).collect();
        let epoch = self.group().epoch;
        let knows_group =
            |index: &usize| !is_absent(index) && self.oracle.epoch_of(*index) == epoch;
        // A removal needs a majority, and a member that has the newest group.
        // A founding member that restarts without any record waits for all others, and has no vote.
        let is_empty = |index: &&usize| {
            let replica = self.processes[**index].replica();
            replica
                .is_some_and(|replica| replica.replica_ts().weight() == 0 && replica.epoch() == 0)
        };
        let is_stuck = 2 * (absent.len() + members.iter().filter(is_empty).count())
            >= members.len()
            || !(0..self.processes.len()).any(|index| knows_group(&index));
        for index in if is_stuck { self.in_state(ProcessState::Absent) } else { Vec::new() } {
            if self.is_member(index) || self.oracle.epoch_of(index) == epoch {
                self.bring_back(index);
            }
        }
        self.end_needless_replacements();
        let supervised = self.in_state(ProcessState::Supervised);
        let replacing = self.replacements();
        if !is_stuck {
            for index in absent {
                let is_running = |c: &Command| c.target == index && !c.is_leave && !c.is_finished;
                if !self.commands.iter().any(is_running)
                    && replacing.iter().all(|(_, old)| *old != index)
                {
                    self.act(Action::RemoveLost(index));
                }
            }
        }
        let joins = |index: &usize| self.is_applying(*index);
        if (members.len() as u64) < self.settings.ack_replicas && !supervised.iter().any(joins) {
            self.act(Action::Join);
        }
        for index in supervised {
            self.look_after_stranded(index);
        }
    }

    /// Returns each process that waits to replace a member, with this member.
    fn replacements(&self) -> Vec<(usize, usize)> {
        let replaced = |index: usize| {
            let name = self.processes[index].applicant.as_ref()?.replacing.as_ref()?;
            Some((index, self.process_of(self.group(), self.group().find(name)?)?))
        };
        self.in_state(ProcessState::Supervised).into_iter().filter_map(replaced).collect()
    }

    fn end_needless_replacements(&mut self) {
        for (applicant, old) in self.replacements() {
            let old = &self.processes[old];
            if old.state != ProcessState::Absent && old.isolated_until <= self.now {
                self.end(applicant, "replacements of members that have returned");
            }
        }
    }

    /// Restarts a reader, or ends a former member, that knows too few of the present members.
    fn look_after_stranded(&mut self, index: usize) {
        let process = &self.processes[index];
        let Some(host) = &process.host else { return };
        let is_present = |name: MemberName| self.group().name_of(name.id) == Some(name);
        let others =
            host.group().members().filter(|(_, member)| member.directory != process.directory);
        let known = others.filter(|(name, _)| is_present(*name)).count();
        let has_left = host.state().replica.leave().is_some();
        let needed = if has_left { self.members().len() / 2 + 1 } else { 1 };
        if known < needed && process.name.is_none() {
            self.count("readers restarted that knew no present member");
            self.act(Action::Kill(index, 1_000));
        } else if known < needed && !self.is_member(index) {
            self.end(index, "former members that knew too few present ones");
        }
    }

    fn has_successor(&self, index: usize) -> bool {
        let address = self.processes[index].address;
        self.processes[index + 1..].iter().any(|later| later.address == address)
    }

    /// Starts an absent process, in place of any other at its address.
    fn bring_back(&mut self, index: usize) {
        for other in self.in_state(ProcessState::Supervised) {
            if self.processes[other].address == self.processes[index].address
                && !self.is_member(other)
            {
                self.end(other, "replacements of members that have returned");
            }
        }
        self.act(Action::Return(index));
    }

    pub(super) fn is_applying(&self, index: usize) -> bool {
        let process = &self.processes[index];
        process.applicant.is_some() && process.name.is_none()
    }
}
