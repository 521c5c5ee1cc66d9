//! Faults and their times. Each fault is one line of text, so that faults can be removed from the list of a
//! run.

/// The kind of a fault. Each kind documents the numbers of [`Fault`] that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// `who` loses power at the `much`-th step of its disk from now, or at once if `much` is 0. It restarts
    /// after `for_ms`.
    Crash,
    /// The process of `who` is killed between two steps, and its disk loses nothing. It restarts after
    /// `for_ms`.
    Kill,
    /// The next sync of `who`'s disk fails, and the system discards the unwritten data.
    SyncFails,
    /// `who`'s disk reports success for syncs that it does not perform, for `for_ms`.
    Lie,
    /// `who`'s disk has room for `much` more bytes, for `for_ms`.
    Full,
    /// `who` does nothing for `for_ms`, and then continues.
    Pause,
    /// Each step of `who` takes `much` milliseconds, for `for_ms`.
    Slow,
    /// `who`'s clock jumps forward by `much` milliseconds.
    Jump,
    /// `who`'s clock runs at `much` thousandths of the true speed from now on.
    Drift,
    /// The nodes in the set `much` (one bit for each) and the others cannot reach each other, for `for_ms`.
    Partition,
    /// Node `much` receives nothing from `who`, for `for_ms`. The other direction still works.
    OneWay,
    /// Messages from `who` to node `much` are delayed, and arrive together after `for_ms`.
    Clog,
    /// `who` takes a checkpoint.
    Checkpoint,
    /// A copy of `who`'s disk is saved.
    Backup,
    /// `who` loses power, and restarts with the saved copy of its disk. It gets its own disk back after it
    /// has detected the loss.
    Restore,
    /// `who` loses power, and restarts with an empty disk. It gets its own disk back after it has detected
    /// the loss.
    Wipe,
    /// `who` and node `much` cannot reach each other until all other faults have ended and the replicas have
    /// converged.
    Sever,
    /// Client `who` changes its address.
    Roam,
    /// Client `who` stops without notice, unless it returns.
    Vanish,
    /// Client `who` continues its session, if it had vanished.
    Return,
    /// `who` loses power now, and again at the `much`-th step of its disk after the restart. This is during
    /// the recovery if that takes as many steps. It restarts after `for_ms`, both times.
    CrashStart,
    /// A client sends `who` an update with false dependencies: `much` more updates of `who` than can exist
    /// when the update arrives.
    Boast,
    /// The process of client `who` ends, and another one continues the session with the next incarnation. The
    /// outstanding requests are abandoned.
    Renew,
    /// `who` is lost permanently and replaced by a new replica with the highest number: within `for_ms`,
    /// every process restarts with the changed configuration. If `much` is odd, the old replica continues
    /// until it learns of its replacement. Half of `much`, if not zero, is the step of the disk at which
    /// power is lost while each one records it.
    Replace,
    /// A [`Kind::Crash`] of the replica that leads the vote on ordered updates at this moment.
    CrashLeader,
}

/// Kinds that were added later. They are drawn after all others, so that the other faults of a seed do not
/// change.
pub const LATER: [Kind; 6] =
    [Kind::Return, Kind::CrashStart, Kind::Boast, Kind::Renew, Kind::Replace, Kind::CrashLeader];

/// All kinds, by name.
pub const KINDS: &[(Kind, &str)] = &[
    (Kind::Crash, "crash"),
    (Kind::Kill, "kill"),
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
    (Kind::Checkpoint, "checkpoint"),
    (Kind::Backup, "backup"),
    (Kind::Restore, "restore"),
    (Kind::Wipe, "wipe"),
    (Kind::Sever, "sever"),
    (Kind::Roam, "roam"),
    (Kind::Vanish, "vanish"),
    (Kind::Return, "return"),
    (Kind::CrashStart, "crash-start"),
    (Kind::Boast, "boast"),
    (Kind::Renew, "renew"),
    (Kind::Replace, "replace"),
    (Kind::CrashLeader, "crash-leader"),
];

impl Kind {
    /// Returns the name in plans and reports.
    pub fn name(self) -> &'static str {
        KINDS.iter().find(|(kind, _)| *kind == self).expect("all kinds are there").1
    }

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<Self> {
        KINDS.iter().find(|(_, known)| *known == name).map(|(kind, _)| *kind)
    }

    /// Returns whether the fault affects a client and not a replica.
    pub fn is_clients(self) -> bool {
        matches!(self, Kind::Roam | Kind::Vanish | Kind::Return | Kind::Renew)
    }
}

/// A fault with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// When, in milliseconds.
    pub at_ms: u64,
    /// The kind.
    pub kind: Kind,
    /// The affected replica or client.
    pub who: u16,
    /// An amount, or a second replica.
    pub much: u64,
    /// The duration, in milliseconds.
    pub for_ms: u64,
}
