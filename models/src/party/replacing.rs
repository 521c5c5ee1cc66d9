//! A replica that loses its state, and the one that takes its place.
//!
//! Three messages stand for the runtime's own datagrams (`src/host/joining.rs`, `copy.rs`): a
//! member has recorded the replacement, the new replica requests a copy, and the whole copy. The tests of the
//! runtime cover its transfer in pieces.

use super::{
    Manager, ManagerLocal, Sent, broken,
    life::{Life, Part},
};
use crate::application::Application;
use chinwag::{
    ReplicaId, RequestId, Service,
    protocol::{
        Destination, Input, LogRecord, Message, RecordKey, Replica, ReplicaManager, Sender,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// An event in the life of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Turn {
    /// A copy of its directory is made.
    BackedUp,
    /// That copy is put back; an empty directory, if none was made.
    Restored,
    /// The replica is gone.
    Lost,
    /// The replica starts with the configuration that contains the replacement.
    Records,
    /// The new replica asks the others again whether they have recorded the replacement.
    Asks,
    /// The new replica asks this member for a copy.
    Copies(ReplicaId),
}

/// The copy for a new replica: the data, and the ghost state of its source.
#[derive(Serialize, Deserialize)]
struct Copy {
    replica: Replica<Application>,
    received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    forgotten: BTreeSet<RequestId>,
}

const RECORDED: &[u8] = b"recorded";
const ASKS: &[u8] = b"recorded?";
const COPY: &[u8] = b"copy, please";

impl Manager {
    /// Returns the current settings of the replica.
    pub fn node_of(&self, local: &ManagerLocal) -> &ReplicaManager {
        match (&self.part, local.life) {
            (Part::Stays(after), Life::Recorded) => after,
            _ => &self.node,
        }
    }

    /// Returns the possible events.
    pub fn turns(&self, local: &ManagerLocal) -> Vec<Turn> {
        match (&self.part, local.life) {
            (Part::Old, Life::Up) => {
                let backup = local.backup.is_none().then_some(Turn::BackedUp);
                [Turn::Restored, Turn::Lost].into_iter().chain(backup).collect()
            }
            (Part::Old, Life::Restored) => vec![Turn::Lost],
            (Part::Stays(_), Life::Up) => vec![Turn::Records],
            (Part::New, Life::Waits { confirmed, asked: false }) => {
                let peers = self.node.membership.members().filter(|peer| *peer != self.node.id);
                let peers: Vec<_> = peers.collect();
                let confirmed = confirmed.count_ones() as usize;
                if self.node.rules().may_copy(confirmed, peers.len()) {
                    peers.into_iter().map(Turn::Copies).collect()
                } else {
                    Vec::new()
                }
            }
            _ => Vec::new(),
        }
    }

    /// Returns the events that must happen in the end: the lost replica is stopped and replaced.
    pub fn fair_turns(&self, local: &ManagerLocal) -> Vec<Turn> {
        let mut turns = self.turns(local);
        if let Life::Waits { confirmed, .. } = local.life {
            turns = self.turns(&ManagerLocal {
                life: Life::Waits { confirmed, asked: false },
                ..local.clone()
            });
            turns.push(Turn::Asks);
        }
        turns.retain(|turn| !matches!(turn, Turn::BackedUp | Turn::Restored));
        turns.truncate(1);
        turns
    }

    /// Applies a change in the life cycle of the replica.
    pub fn turn(&self, local: &ManagerLocal, turn: Turn) -> (ManagerLocal, Vec<Sent>) {
        let mut next = local.clone();
        match turn {
            Turn::BackedUp => next.backup = Some(Box::new(local.disk.clone())),
            Turn::Restored => {
                let empty = || Replica::empty(self.node.membership.writable.into());
                next.disk = next.backup.take().map_or_else(empty, |backup| *backup);
                self.reboot(&mut next);
                next.life = Life::Restored;
                next.said = 0;
            }
            Turn::Lost => {
                next.life = Life::Lost;
                next.backup = None;
            }
            Turn::Records => {
                next.life = Life::Recorded;
                next.said = 0;
                let starts_epoch =
                    self.node_of(&next).membership.epoch == self.node.membership.epoch + 1;
                if self.duties && !(starts_epoch && widens_faithfully(&local.disk)) {
                    next.broken |= broken::UNSOUND;
                }
                self.reboot(&mut next);
                let newcomers = self.node_of(&next).membership;
                let newcomer = newcomers.members().filter(|peer| newcomers.is_newcomer(*peer));
                return (next, newcomer.map(|to| self.says(to, RECORDED.to_vec())).collect());
            }
            Turn::Asks => {
                let peers = self.node.membership.members().filter(|peer| *peer != self.node.id);
                return (next, peers.map(|to| self.says(to, ASKS.to_vec())).collect());
            }
            Turn::Copies(from) => {
                let Life::Waits { confirmed, .. } = local.life else { unreachable!("it waits") };
                next.life = Life::Waits { confirmed, asked: true };
                return (next, vec![self.says(from, COPY.to_vec())]);
            }
        }
        (next, Vec::new())
    }

    /// Handles messages of the replacement, and messages to a replica that is not a member. Returns `None`
    /// for all others.
    pub(super) fn apart(
        &self,
        local: &ManagerLocal,
        input: &Input<Application>,
    ) -> Option<(ManagerLocal, Vec<Sent>)> {
        let ignored = || Some((local.clone(), Vec::new()));
        match (local.life, input) {
            (Life::Lost, _) | (Life::Restored, Input::Message(_, Message::Update(_))) => ignored(),
            (
                Life::Waits { confirmed, asked },
                Input::Message(Sender::Replica(from), Message::Tell { body, .. }),
            ) => {
                let mut next = local.clone();
                match body.as_slice() {
                    RECORDED => {
                        next.life = Life::Waits { confirmed: confirmed | 1 << from.0, asked };
                    }
                    copy => self.install(&mut next, copy),
                }
                Some((next, Vec::new()))
            }
            (Life::Waits { .. }, _) => ignored(),
            (Life::Recorded, Input::Message(Sender::Replica(from), Message::Tell { body, .. }))
                if body == COPY =>
            {
                let ManagerLocal { disk, received, forgotten, .. } = local.clone();
                let copy = Copy { replica: disk, received, forgotten };
                let body = postcard::to_allocvec(&copy).expect("a replica can be encoded");
                Some((local.clone(), vec![self.says(*from, body)]))
            }
            (Life::Recorded, Input::Message(Sender::Replica(from), Message::Tell { body, .. }))
                if body == ASKS =>
            {
                Some((local.clone(), vec![self.says(*from, RECORDED.to_vec())]))
            }
            _ => None,
        }
    }

    /// Installs the copy, which is durable before any further message is sent.
    fn install(&self, next: &mut ManagerLocal, copy: &[u8]) {
        let Copy { replica, received, forgotten } =
            postcard::from_bytes(copy).expect("only copies and confirmations are sent to it");
        next.disk = replica;
        next.received = received;
        next.forgotten = forgotten;
        next.life = Life::Recorded;
        self.reboot(next);
    }

    /// Starts the replica from its disk in its present role.
    fn reboot(&self, next: &mut ManagerLocal) {
        let (state, broken) = self.boot(self.node_of(next), next.disk.clone());
        next.state = state;
        next.broken |= broken;
    }

    fn says(&self, to: ReplicaId, body: Vec<u8>) -> Sent {
        let ts = self.node.membership.zero();
        (Destination::Replica(to), Message::Tell { ts, body })
    }
}

impl ManagerLocal {
    /// Returns whether the replica has left the cluster.
    pub fn is_lost(&self) -> bool {
        matches!(self.life, Life::Restored | Life::Lost)
    }

    /// Returns whether the replica still waits for its copy of the data.
    pub fn waits_for_copy(&self) -> bool {
        matches!(self.life, Life::Waits { .. })
    }

    /// Returns whether the replica sends messages without being asked.
    pub fn speaks(&self) -> bool {
        !self.waits_for_copy() && !self.is_lost()
    }
}

/// Returns whether a further entry in the timestamps of a replica adds only zeros. In the models, the entry
/// exists from the start. A deployed replica adds it when it records a replacement.
fn widens_faithfully(replica: &Replica<Application>) -> bool {
    let entries = replica.replica_ts().len() + 1;
    let wide = replica.widened(entries);
    let mut value = replica.value().clone();
    value.resize_timestamps(entries);
    let records = replica.log().zip(wide.log()).all(|(was, is)| {
        let ts = was.ts.widened(entries);
        let prev = was.update.prev.widened(entries);
        (is.key(), &is.ts, &is.update.prev) == (was.key(), &ts, &prev)
    });
    let executed = replica.executed().iter().map(|(id, ts)| (*id, ts.widened(entries)));
    let waiting = |replica: &Replica<_>| replica.pending().map(|r| r.key()).collect::<Vec<_>>();
    records
        && replica.log().len() == wide.log().len()
        && executed.eq(wide.executed().iter().map(|(id, ts)| (*id, ts.clone())))
        && waiting(replica) == waiting(&wide)
        && *wide.value() == value
        && wide.watermarks() == replica.watermarks()
        && *wide.value_ts() == replica.value_ts().widened(entries)
        && *wide.replica_ts() == replica.replica_ts().widened(entries)
        && *wide.discarded() == replica.discarded().widened(entries)
}

/// Returns the printed name of a message of the replacement.
pub fn word(body: &[u8]) -> &'static str {
    match body {
        RECORDED => "the replacement that it has recorded",
        ASKS => "its question whether it is recorded",
        COPY => "its want of a copy",
        _ => "its whole replica",
    }
}
