//! The faults that a plan can contain, including the actions of the operator. Each fault is one line in the
//! plan's text, so a failing run can be reduced by deleting lines.
//!
//! To add a kind, list it in [`Fault`], give it a text form in `plan/text.rs`, inject it in
//! `cluster/faults.rs` (or in `end_to_end/operator.rs` if it is the operator's action), and let
//! `plan/generate/` choose it.

use std::fmt;
use strum::{EnumDiscriminants, IntoStaticStr, VariantArray};

/// A fault of a machine, a link or a client, or an action of the operator.
///
/// A fault lasts `for_ms` milliseconds, and a machine that it stops restarts after `down_ms`. Some faults
/// stop a machine only later, such as a crash at its next write. It then stays down for the time in its
/// latest fault, which is why even a checkpoint has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumDiscriminants)]
#[strum_discriminants(
    name(Kind),
    doc = "The kind of a [`Fault`], without its fields.",
    derive(PartialOrd, Ord, Hash, IntoStaticStr, VariantArray),
    strum(serialize_all = "kebab-case")
)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum Fault {
    /// The machine loses power at its disk operation number `at_operation` from now, or immediately if that
    /// is 0.
    Crash { machine: u16, at_operation: u64, down_ms: u64 },
    /// The process is killed between two steps, and its disk loses nothing.
    Kill { machine: u16, down_ms: u64 },
    /// The replica sends its records to its peers, and stops cleanly.
    Stop { machine: u16, down_ms: u64 },
    /// The next sync of the disk fails, and the system discards the unwritten data.
    SyncFails { machine: u16, down_ms: u64 },
    /// The disk reports success for syncs that it does not perform.
    Lie { machine: u16, for_ms: u64 },
    /// The disk has room for only `free_bytes` more bytes.
    Full { machine: u16, free_bytes: u64, for_ms: u64 },
    /// The machine does nothing, and then continues.
    Pause { machine: u16, for_ms: u64 },
    /// Each step of the replica takes `step_ms`.
    Slow { machine: u16, step_ms: u64, for_ms: u64 },
    /// The machine's monotonic clock jumps forward.
    Jump { machine: u16, by_ms: u64, down_ms: u64 },
    /// From now on, the machine's monotonic clock runs at `speed_permille` thousandths of the true speed.
    Drift { machine: u16, speed_permille: u64, down_ms: u64 },
    /// The machines in `side` are partitioned from all others, unless `machine` is down.
    Partition { machine: u16, side: Machines, for_ms: u64 },
    /// Messages from the machine to `to` are lost. The other direction still works.
    OneWay { machine: u16, to: u16, for_ms: u64 },
    /// Messages from the machine to `to` are held back, and then arrive together.
    Clog { machine: u16, to: u16, for_ms: u64 },
    /// All connections of the machine break, and lose their messages.
    Disconnect { machine: u16 },
    /// The replica takes a checkpoint.
    Checkpoint { machine: u16, down_ms: u64 },
    /// A copy of the machine's disk is saved.
    CopyDisk { machine: u16, down_ms: u64 },
    /// The machine loses power, and restarts with the saved copy of its disk. It gets its own disk back after
    /// it has detected the loss.
    SwapDisk { machine: u16, down_ms: u64 },
    /// A [`Fault::SwapDisk`] with a copy from the creation of the cluster, which has no updates.
    Wipe { machine: u16, down_ms: u64 },
    /// The machine and `peer` cannot reach each other until all other faults have ended and the replicas have
    /// converged.
    Sever { machine: u16, peer: u16 },
    /// The client changes its address.
    Roam { client: u16 },
    /// The client stops without notice, and stays away unless a [`Fault::Return`] follows.
    Vanish { client: u16 },
    /// The client continues its session, if it had vanished.
    Return { client: u16 },
    /// The machine loses power now, and again at its disk operation number `at_operation` after the restart.
    /// A small number interrupts its recovery.
    CrashStart { machine: u16, at_operation: u64, down_ms: u64 },
    /// A client sends the replica an update that claims to depend on updates which that replica has not made.
    /// The claim exceeds the highest possible count by `excess`.
    FalseDependencies { machine: u16, excess: u64, down_ms: u64 },
    /// The client restarts: a new process continues its session, and the outstanding requests are abandoned.
    Renew { client: u16 },
    /// A [`Fault::Crash`] of the present consensus leader.
    CrashLeader { at_operation: u64, down_ms: u64 },
    /// The machine and those in `with` reach each other and all clients, but no other machine.
    Isolate { machine: u16, with: Machines, for_ms: u64 },
    /// A [`Fault::Isolate`] of the present leader.
    IsolateLeader { with: Machines, for_ms: u64 },
    /// A [`Fault::Pause`] of the present leader.
    PauseLeader { for_ms: u64 },
    /// A [`Fault::Pause`] during which the monotonic clock stands still.
    Sleep { machine: u16, for_ms: u64 },
    /// The machine's wall clock is set ahead, and later back to the true time.
    ClockAhead { machine: u16, by_ms: u64, for_ms: u64 },
    /// The wall clock is set behind, until the fault ends or the replica restarts. A member that starts alone
    /// cannot know that its clock is behind.
    ClockBehind { machine: u16, by_ms: u64, for_ms: u64 },
    /// The wall clock runs at `speed_permille` thousandths of the true speed, and is then set right.
    Slew { machine: u16, speed_permille: u64, for_ms: u64 },

    // Only end-to-end runs have the kinds from here on. `Kind::is_end_to_end` relies on this order.
    /// The replica restarts with the saved copy of its disk. Unlike with [`Fault::SwapDisk`], all faults
    /// continue, so the copy can accept updates before it meets a peer.
    OldCopy { machine: u16 },
    /// The operator takes a backup of the member over the network.
    Backup { machine: u16 },
    /// All replicas stop, and start from the latest backup.
    Restore { within_ms: u64 },
    /// The replica stops, and starts with the next version of the service.
    Upgrade { machine: u16, down_ms: u64 },
    /// The HTTP server is killed, and starts again with an empty pool of sessions.
    KillGateway { gateway: u16 },
    /// The process of the subscriber ends, and another one resumes from its cursor.
    Resubscribe { subscriber: u16, after_ms: u64 },
    /// A client sends the replica an update that depends on updates which another replica never makes.
    BlockedUpdate { machine: u16 },
    /// The machine loses power, and stays off.
    Off { machine: u16 },
    /// The machine starts again with its data directory, even if its member was removed.
    On { machine: u16 },
    /// A new read replica starts on the machine.
    Follow { machine: u16 },
    /// A new replica on the machine joins. If it `is_misplaced`, it names an address at which nobody listens.
    Join { machine: u16, is_misplaced: bool },
    /// A new replica on the machine joins, and the operator removes the member on the machine `old`. If both
    /// machines are the same, the old data directory is deleted.
    Replace { machine: u16, old: u16 },
    /// The operator runs `chinwag remove` for the member, and accepts no loss.
    Leave { machine: u16 },
    /// The operator runs `chinwag remove --yes` for the member.
    RemoveLost { machine: u16 },
    /// All members go off, except this one and `other_survivors`. Later, the operator restores the directory
    /// that `chinwag doctor` names.
    LoseQuorum { machine: u16, other_survivors: Machines, restore_after_ms: u64 },
    /// The replica's value changes without an update, as if its service were not deterministic.
    WrongValue { machine: u16 },
    /// The first version of the service panics on the next update of a user. An upgrade corrects it.
    Poison,
    /// The member restarts with a new key of its own. From now on, replicas join with such keys.
    NewKey { machine: u16 },
    /// The operator runs `chinwag set ack_replicas`, with the plan's own setting plus `extra_acks`.
    Set { extra_acks: u64 },
    /// The member stops, and starts on the machine `to`. A member there moves the other way.
    Move { machine: u16, to: u16, down_ms: u64 },
    /// This many thousandths of the replica's rows become unreadable. If the damage `is_hidden`, no
    /// background scan finds it before the faults end.
    Damage { machine: u16, permille: u64, is_hidden: bool },
    /// The replica stops cleanly, loses its journal, and starts again.
    LoseJournal { machine: u16, down_ms: u64 },
}

impl Fault {
    /// Returns the kind, without the fields.
    pub fn kind(self) -> Kind {
        self.into()
    }

    /// Returns this fault as a part of a plan, in which it begins at the given time.
    pub fn at(self, at_ms: u64) -> PlannedFault {
        PlannedFault { at_ms, fault: self }
    }

    /// Returns the machine that the fault affects, if it names one.
    pub fn machine(self) -> Option<u16> {
        use Fault::*;
        match self {
            Crash { machine, .. }
            | Kill { machine, .. }
            | Stop { machine, .. }
            | SyncFails { machine, .. }
            | Lie { machine, .. }
            | Full { machine, .. }
            | Pause { machine, .. }
            | Sleep { machine, .. }
            | ClockAhead { machine, .. }
            | ClockBehind { machine, .. }
            | Slew { machine, .. }
            | Slow { machine, .. }
            | Jump { machine, .. }
            | Drift { machine, .. }
            | Partition { machine, .. }
            | OneWay { machine, .. }
            | Clog { machine, .. }
            | Disconnect { machine }
            | Checkpoint { machine, .. }
            | CopyDisk { machine, .. }
            | SwapDisk { machine, .. }
            | Wipe { machine, .. }
            | Sever { machine, .. }
            | CrashStart { machine, .. }
            | FalseDependencies { machine, .. }
            | Isolate { machine, .. }
            | OldCopy { machine }
            | Backup { machine }
            | Upgrade { machine, .. }
            | BlockedUpdate { machine }
            | Off { machine }
            | On { machine }
            | Follow { machine }
            | Join { machine, .. }
            | Replace { machine, .. }
            | Leave { machine }
            | RemoveLost { machine }
            | LoseQuorum { machine, .. }
            | WrongValue { machine }
            | NewKey { machine }
            | Move { machine, .. }
            | Damage { machine, .. }
            | LoseJournal { machine, .. } => Some(machine),
            Roam { .. }
            | Vanish { .. }
            | Return { .. }
            | Renew { .. }
            | CrashLeader { .. }
            | IsolateLeader { .. }
            | PauseLeader { .. }
            | Restore { .. }
            | KillGateway { .. }
            | Resubscribe { .. }
            | Poison
            | Set { .. } => None,
        }
    }

    /// Returns the field `down_ms` or `for_ms`, or 0 if the fault has neither.
    pub(crate) fn duration_ms(self) -> u64 {
        use Fault::*;
        match self {
            Crash { down_ms, .. }
            | Kill { down_ms, .. }
            | Stop { down_ms, .. }
            | SyncFails { down_ms, .. }
            | Jump { down_ms, .. }
            | Drift { down_ms, .. }
            | Checkpoint { down_ms, .. }
            | CopyDisk { down_ms, .. }
            | SwapDisk { down_ms, .. }
            | Wipe { down_ms, .. }
            | CrashStart { down_ms, .. }
            | FalseDependencies { down_ms, .. }
            | CrashLeader { down_ms, .. }
            | Upgrade { down_ms, .. }
            | Move { down_ms, .. }
            | LoseJournal { down_ms, .. } => down_ms,
            Lie { for_ms, .. }
            | Full { for_ms, .. }
            | Pause { for_ms, .. }
            | Sleep { for_ms, .. }
            | ClockAhead { for_ms, .. }
            | ClockBehind { for_ms, .. }
            | Slew { for_ms, .. }
            | Slow { for_ms, .. }
            | Partition { for_ms, .. }
            | OneWay { for_ms, .. }
            | Clog { for_ms, .. }
            | Isolate { for_ms, .. }
            | IsolateLeader { for_ms, .. }
            | PauseLeader { for_ms } => for_ms,
            _ => 0,
        }
    }

    /// Returns the client that the fault affects, if it names one.
    pub fn client(mut self) -> Option<u16> {
        self.client_mut().copied()
    }

    /// Returns the number of the affected client for renumbering, if the fault names one.
    pub(crate) fn client_mut(&mut self) -> Option<&mut u16> {
        use Fault::*;
        match self {
            Roam { client } | Vanish { client } | Return { client } | Renew { client } => {
                Some(client)
            }
            _ => None,
        }
    }
}

impl Kind {
    /// Returns the name in plans and reports.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns whether the fault affects a client and not a replica.
    pub fn targets_client(self) -> bool {
        matches!(self, Kind::Roam | Kind::Vanish | Kind::Return | Kind::Renew)
    }

    /// Returns whether the fault makes a wall clock wrong, or the readings of other clocks.
    pub fn disturbs_time_of_day(self) -> bool {
        matches!(self, Kind::Sleep | Kind::ClockAhead | Kind::ClockBehind | Kind::Slew)
    }

    /// Returns whether only end-to-end runs have the fault.
    pub fn is_end_to_end(self) -> bool {
        self >= Kind::OldCopy
    }

    /// Returns whether the fault needs a checker that follows the state of every replica and client.
    pub fn needs_checker(self) -> bool {
        use Kind::*;
        self.targets_client() || matches!(self, Lie | SwapDisk | Wipe | Sever | FalseDependencies)
    }
}

/// A fault with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// The time at which the fault begins, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The fault.
    pub fault: Fault,
}

impl PlannedFault {
    /// Returns the kind of the fault.
    pub fn kind(self) -> Kind {
        self.fault.kind()
    }
}

/// A set of machines, with one bit for each of the first 16. The bits repeat for further machines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Machines(pub(super) u64);

impl Machines {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Returns this set with one more machine.
    pub fn and(self, machine: u16) -> Self {
        Self(self.0 | 1 << (machine % 16))
    }

    /// Returns whether the machine is in the set.
    pub fn contains(self, machine: u16) -> bool {
        self.0 >> (machine % 16) & 1 == 1
    }
}

impl<const N: usize> From<[u16; N]> for Machines {
    fn from(machines: [u16; N]) -> Self {
        machines.into_iter().fold(Self::NONE, Self::and)
    }
}

impl fmt::Debug for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries((0..16).filter(|machine| self.contains(*machine))).finish()
    }
}
