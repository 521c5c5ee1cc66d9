//! The faults that a plan can contain, including the actions of the operator. Each fault is one line in the
//! plan's text, so a failing run can be reduced by deleting lines. `cluster/faults.rs` injects them.
//!
//! To add a kind, list it in [`Kind`] and [`KINDS`], inject it in `cluster/faults.rs` (or in
//! `end_to_end/operator.rs` if it is the operator's action), and let `generate/` choose it.

/// The kind of a fault. `target`, `amount` and `duration_ms` below are the fields of [`Fault`]. Where
/// `amount` is a set of machines, it has one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// `target` loses power at its `amount`-th disk operation from now, or immediately if `amount` is 0. It
    /// restarts after `duration_ms`.
    Crash,
    /// The process of `target` is killed between two steps, and its disk loses nothing. It restarts after
    /// `duration_ms`.
    Kill,
    /// `target` sends its records to its peers, stops cleanly, and restarts `duration_ms` later.
    Stop,
    /// The next sync of `target`'s disk fails, and the system discards the unwritten data.
    SyncFails,
    /// `target`'s disk reports success for syncs that it does not perform, for `duration_ms`.
    Lie,
    /// `target`'s disk has room for `amount` more bytes, for `duration_ms`.
    Full,
    /// `target` does nothing for `duration_ms`, and then continues.
    Pause,
    /// Each step of `target` takes `amount` milliseconds, for `duration_ms`.
    Slow,
    /// `target`'s clock jumps forward by `amount` milliseconds.
    Jump,
    /// `target`'s clock runs at `amount` thousandths of the true speed from now on.
    Drift,
    /// The machines in the set `amount` are partitioned from all others, for `duration_ms`.
    Partition,
    /// Node `amount` receives nothing from `target`, for `duration_ms`. The other direction still works.
    OneWay,
    /// Messages from `target` to node `amount` are delayed, and arrive together after `duration_ms`.
    Clog,
    /// All connections of `target` break, and lose their messages.
    Disconnect,
    /// `target` takes a checkpoint.
    Checkpoint,
    /// A copy of `target`'s disk is saved.
    CopyDisk,
    /// `target` loses power, and restarts with the saved copy of its disk. It gets its own disk back after it
    /// has detected the loss.
    SwapDisk,
    /// A [`Kind::SwapDisk`] with a copy from the creation of the cluster, which has no updates.
    Wipe,
    /// `target` and node `amount` cannot reach each other until all other faults have ended and the replicas
    /// have converged.
    Sever,
    /// Client `target` changes its address.
    Roam,
    /// Client `target` stops without notice, and stays away unless a [`Kind::Return`] follows.
    Vanish,
    /// Client `target` continues its session, if it had vanished.
    Return,
    /// `target` loses power now, and again at its `amount`-th disk operation after the restart. For a small
    /// `amount`, this interrupts its recovery. It restarts after `duration_ms` both times.
    CrashStart,
    /// A client sends `target` an update that claims to depend on updates which `target` has not made. The
    /// claim exceeds the highest possible count by `amount`.
    FalseDependencies,
    /// Client `target` restarts: a new process continues its session, and the outstanding requests are
    /// abandoned.
    Renew,
    /// A [`Kind::Crash`] of the present consensus leader.
    CrashLeader,
    /// `target` and the machines in the set `amount` reach each other and all clients, but no other machine,
    /// for `duration_ms`.
    Isolate,
    /// A [`Kind::Isolate`] of the present leader.
    IsolateLeader,
    /// A [`Kind::Pause`] of the present leader.
    PauseLeader,

    // Only end-to-end runs have the kinds from here on. `is_end_to_end` relies on this order.
    /// `target` restarts with the saved copy of its disk. Unlike with [`Kind::SwapDisk`], all faults
    /// continue, so the copy can accept updates before it meets a peer.
    OldCopy,
    /// The operator takes a backup of `target` over the network.
    Backup,
    /// All replicas stop, and start within `duration_ms` from the latest backup.
    Restore,
    /// `target` stops, and starts after `duration_ms` with the next version of the service.
    Upgrade,
    /// The HTTP server `target` is killed, and starts again with an empty pool of sessions.
    KillGateway,
    /// The process of subscriber `target` ends. Another one resumes from its cursor after `duration_ms`.
    Resubscribe,
    /// A client sends `target` an update that depends on updates which another replica never makes.
    BlockedUpdate,
    /// The machine `target` loses power, and stays off.
    Off,
    /// The machine `target` starts again with its data directory, even if its member was removed.
    On,
    /// A new read replica starts on `target`.
    Follow,
    /// A new replica on `target` joins. If `amount` is 1, it names an address at which nobody listens.
    Join,
    /// A new replica on `target` joins, and the operator removes the member on machine `amount`. If both
    /// machines are the same, the old data directory is deleted.
    Replace,
    /// The operator runs `chinwag remove` for the member on `target`, and accepts no loss.
    Leave,
    /// The operator runs `chinwag remove --yes` for the member on `target`.
    RemoveLost,
    /// All members go off, except `target` and the set `amount`. After `duration_ms`, the operator restores
    /// the directory that `chinwag doctor` names.
    LoseQuorum,
    /// The value of `target` changes without an update, as if its service were not deterministic.
    WrongValue,
    /// The first version of the service panics on the next update of a user. An upgrade corrects it.
    Poison,
    /// The member on `target` restarts with a new key of its own. From now on, replicas join with such keys.
    NewKey,
    /// The operator runs `chinwag set ack_replicas`, with the plan's own `ack_replicas` plus `amount`.
    Set,
    /// The member on `target` stops, and starts after `duration_ms` on the machine `amount`. A member there
    /// moves the other way.
    Move,
    /// `amount` thousandths of the rows of `target` become unreadable. If `duration_ms` is 0, a background
    /// scan finds the damage immediately.
    Damage,
    /// `target` stops cleanly, loses its journal, and starts after `duration_ms`.
    LoseJournal,
}

/// All kinds, by name.
pub const KINDS: &[(Kind, &str)] = &[
    (Kind::Crash, "crash"),
    (Kind::Kill, "kill"),
    (Kind::Stop, "stop"),
    (Kind::SyncFails, "sync-fails"),
    (Kind::Lie, "lie"),
    (Kind::Full, "full"),
    (Kind::Pause, "pause"),
    (Kind::Slow, "slow"),
    (Kind::Jump, "jump"),
    (Kind::Drift, "drift"),
    (Kind::Partition, "partition"),
    (Kind::OneWay, "one-way"),
    (Kind::Clog, "clog"),
    (Kind::Disconnect, "disconnect"),
    (Kind::Checkpoint, "checkpoint"),
    (Kind::CopyDisk, "copy-disk"),
    (Kind::SwapDisk, "swap-disk"),
    (Kind::Wipe, "wipe"),
    (Kind::Sever, "sever"),
    (Kind::Roam, "roam"),
    (Kind::Vanish, "vanish"),
    (Kind::Return, "return"),
    (Kind::CrashStart, "crash-start"),
    (Kind::FalseDependencies, "false-dependencies"),
    (Kind::Renew, "renew"),
    (Kind::CrashLeader, "crash-leader"),
    (Kind::OldCopy, "old-copy"),
    (Kind::Backup, "backup"),
    (Kind::Restore, "restore"),
    (Kind::Upgrade, "upgrade"),
    (Kind::KillGateway, "kill-gateway"),
    (Kind::Resubscribe, "resubscribe"),
    (Kind::BlockedUpdate, "blocked-update"),
    (Kind::Isolate, "isolate"),
    (Kind::IsolateLeader, "isolate-leader"),
    (Kind::PauseLeader, "pause-leader"),
    (Kind::Off, "off"),
    (Kind::On, "on"),
    (Kind::Follow, "follow"),
    (Kind::Join, "join"),
    (Kind::Replace, "replace"),
    (Kind::Leave, "leave"),
    (Kind::RemoveLost, "remove-lost"),
    (Kind::LoseQuorum, "lose-quorum"),
    (Kind::WrongValue, "wrong-value"),
    (Kind::Poison, "poison"),
    (Kind::NewKey, "new-key"),
    (Kind::Set, "set"),
    (Kind::Move, "move"),
    (Kind::Damage, "damage"),
    (Kind::LoseJournal, "lose-journal"),
];

impl Kind {
    /// Returns the name in plans and reports.
    pub fn name(self) -> &'static str {
        KINDS.iter().find(|(kind, _)| *kind == self).expect("`KINDS` lists every kind").1
    }

    /// Returns whether the fault affects a client and not a replica.
    pub fn targets_client(self) -> bool {
        matches!(self, Kind::Roam | Kind::Vanish | Kind::Return | Kind::Renew)
    }

    /// Returns whether only end-to-end runs have the fault.
    pub fn is_end_to_end(self) -> bool {
        self >= Kind::OldCopy
    }

    /// Returns whether the fault affects the present leader instead of its target.
    pub fn targets_leader(self) -> bool {
        matches!(self, Kind::CrashLeader | Kind::IsolateLeader | Kind::PauseLeader)
    }

    /// Returns whether the fault needs a checker that follows the state of every replica and client.
    pub fn needs_checker(self) -> bool {
        use Kind::*;
        self.targets_client() || matches!(self, Lie | SwapDisk | Wipe | Sever | FalseDependencies)
    }
}

/// A fault with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The time at which the fault begins, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The kind.
    pub kind: Kind,
    /// The affected machine or client.
    pub target: u16,
    /// A quantity, a second machine or a set of machines, depending on the kind.
    pub amount: u64,
    /// The duration, in milliseconds.
    pub duration_ms: u64,
}
