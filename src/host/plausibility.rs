//! Refuses valid messages: implausible claims, updates with missing dependencies, and updates that do not
//! fit into the log.

use super::{Host, QUERY_TIMEOUT};
use crate::{
    config::MissingDependencies,
    host::{DropReason, HostError, Observer, StepInput},
    protocol::{
        Destination, Effects, Message, Order, Refusal, RequestId, Sender, Service, ServicePanic,
    },
    storage::Storage,
};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

/// Maximum number of updates from one client that are blocked on missing dependencies. Further ones are
/// refused.
///
/// An update can depend on one that does not exist. It is then blocked forever. Without this limit, one
/// client could use up [`PENDING_UPDATES_MAX`](crate::protocol::PENDING_UPDATES_MAX).
pub const WAITING_UPDATES_MAX: usize = 64;

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Returns whether the message contains a false claim about the updates of this replica.
    ///
    /// Gossip is not checked here, because such a claim by a peer means that this replica has lost data and
    /// must stop.
    pub(super) fn impossible(&self, from: Sender, message: &Message<S>) -> Option<DropReason> {
        let me = self.config.node.id;
        let claimed = match (from, message) {
            (Sender::Replica(_), Message::Pull { replica_ts }) => replica_ts,
            _ => return None,
        };
        let issued = self.state.replica.count_of(me);
        let too_much = self.config.node.membership.is_writable(me) && claimed.get(me) > issued;
        too_much.then_some(DropReason::Impossible)
    }

    /// Returns whether a request names the random identity of a cluster that this replica does not have.
    pub(super) fn is_foreign(&self, sender: Sender, request: &[u8]) -> bool {
        let codec = &self.config.codec;
        let is_other = |identity| codec.secret.is_none_or(|own| own.identity != identity);
        matches!(sender, Sender::FrontEnd(_))
            && codec.evidence_in(request).identity.is_some_and(is_other)
    }

    /// Refuses the request of another cluster's session, unless the own identity is not known yet.
    pub(super) fn refuse_foreign(&mut self, message: &Message<S>) -> Result<(), HostError> {
        let id = match message {
            _ if self.founding.is_some() => return self.drop(DropReason::Starting),
            Message::Update(update) => update.id,
            Message::Query { id, .. } => *id,
            _ => return self.drop(DropReason::Useless),
        };
        let refused = Message::Refused { id, reason: Refusal::UnknownSession };
        self.queued.sends.push((Destination::FrontEnd(id.front_end), refused));
        self.drop(DropReason::MissingDependency)
    }

    /// Returns the request if it depends on updates that a restore has lost, unless the request itself was in
    /// the backup.
    pub(super) fn builds_on_lost(&self, message: &Message<S>) -> Option<RequestId> {
        let (id, prev) = match message {
            Message::Update(update) => (update.id, &update.prev),
            Message::Query { id, prev, .. } => (*id, prev),
            _ => return None,
        };
        (self.state.replica.has_lost(prev) && !self.is_duplicate(id)).then_some(id)
    }

    /// Returns the reason to refuse this message, if any: missing dependencies or a full log.
    pub(super) fn refusal(
        &self,
        now: Duration,
        from: SocketAddr,
        message: &Message<S>,
    ) -> Option<Refusal> {
        let Message::Update(update) = message else { return None };
        // The host needs the order before the handler validates the operation.
        if ServicePanic::catch("order", &update.op, || S::order(&update.op)).is_err() {
            return Some(Refusal::Invalid);
        }
        if self.panics.refuses(now, from) && !self.is_duplicate(update.id) {
            return Some(Refusal::Overloaded);
        }
        let replica = &self.state.replica;
        let me = self.config.node.id;
        // The protocol refuses these by itself, and says why.
        let read_only = !self.config.node.membership.is_writable(me);
        if read_only || update.prev.get(me) > replica.count_of(me) {
            return None;
        }
        // Our clients do not send this. The leader could not decline it, so one absent replica would stop all
        // updates.
        if S::order(&update.op) == Order::Immediate && S::declined(&update.op).is_none() {
            return Some(Refusal::Invalid);
        }
        if let Some(same) = update.id.same_key() {
            let executed = replica.executed().range(same.clone()).map(|(id, _)| *id);
            let waiting = replica.waiting_of(update.id.front_end).filter(|id| same.contains(id));
            let mut known = executed.chain(waiting).peekable();
            // After a partition, a key can have several updates. Each of them can still be repeated.
            if known.peek().is_some() && known.all(|id| id != update.id) {
                return Some(Refusal::KeyReused);
            }
        }
        let is_welcome = !self.room.is_log_full && replica.value_ts().covers(&update.prev);
        if is_welcome || self.is_duplicate(update.id) {
            return None;
        }
        if self.room.is_log_full {
            return Some(Refusal::LogFull);
        }
        let unknown = !replica.replica_ts().covers(&update.prev);
        let waiting = replica.waiting_of(update.id.front_end).take(WAITING_UPDATES_MAX).count();
        let refused = self.config.missing_dependencies == MissingDependencies::Reject && unknown
            || waiting == WAITING_UPDATES_MAX
            || S::order(&update.op) == Order::Causal && !self.has_room_for_blocked();
        refused.then_some(Refusal::Overloaded)
    }

    /// Refuses an update and requests its dependencies, so that a repetition is accepted.
    pub(super) fn refuse(
        &mut self,
        message: &Message<S>,
        reason: Refusal,
    ) -> Result<(), HostError> {
        let Message::Update(update) = message else { return Ok(()) };
        let id = update.id;
        let refused = Message::Refused { id, reason };
        self.queued.sends.push((Destination::FrontEnd(id.front_end), refused));
        self.config.node.pull_for(&self.state, &update.prev, &mut self.queued);
        self.drop(match reason {
            Refusal::LogFull => DropReason::LogFull,
            _ => DropReason::MissingDependency,
        })
    }

    /// Drops queries and ordered updates that have been blocked for too long. Clients can disappear or claim
    /// false dependencies, and their requests would use up the limits.
    pub(super) fn drop_old_requests(&mut self, now: Duration) {
        let mut blocked: BTreeSet<_> = self.state.waiting.keys().copied().collect();
        blocked.extend(self.config.node.stalled_requests(&self.state));
        let dropped: Vec<_> = blocked.intersection(&self.held_back).copied().collect();
        for id in &dropped {
            self.state.give_up(*id);
            blocked.remove(id);
        }
        if !dropped.is_empty() {
            self.tell_of(StepInput::GaveUp(&dropped), &Effects::default());
        }
        self.held_back = blocked;
        self.look_at = now + QUERY_TIMEOUT;
    }
}
