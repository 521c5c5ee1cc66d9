//! Admission control: decides whether a message reaches the protocol. [`Admission::check`] has the reasons
//! for which a host refuses a decoded and authorized request, and `Host::refuse` sends the refusal.
//!
//! **To refuse updates for a new reason, add a case to [`Admission::check_update`].** A reason that depends
//! only on the state of the protocol belongs in `ReplicaNode::on_update` instead, where the models check it.
//!
//! A long log is no reason for a refusal. It grows while a member is slow or no quorum is reachable (see
//! `replica/durability/retention.rs`), but its records are on disk, so only the disk's size limits it.
//!
//! The *host* is the layer around the protocol's handlers (`replica/mod.rs`). `replica/requests.rs` carries
//! out the decisions, and `waiting.rs` limits the memory of waiting requests. *Ordered* updates go through
//! consensus, and an *immediate* one is also ordered against all causal updates (`src/ordered/mod.rs`).

mod held;
mod waiting;

use super::{
    DropReason, Envelope, HostError, HostParts, Observer, membership::startup::Lifecycle,
    state_machine::StateMachine,
};
use crate::{
    protocol::{ConsensusMessage, DurableState, ErasedService, Message, ReplicaState, Update},
    wire::{Cause, Explanation},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::RequestId,
    node::UpdateClass,
    service::{Admittance, Order, Service, ServicePanic, Unanswered},
};
use held::HeldUpdates;
use tracing::debug;
use waiting::{WaitingQueries, WaitingUpdates};

/// Maximum number of updates from one client that are blocked on missing dependencies. Further ones are
/// refused.
///
/// An update can depend on one that does not exist. It is then blocked forever. Without this limit, one
/// client could use up [`PENDING_UPDATES_MAX`](chinwag_proto::node::PENDING_UPDATES_MAX).
pub const WAITING_UPDATES_MAX: usize = 64;

/// After the service has panicked on a record, later records pile up behind it, and their index is in memory.
/// Records from peers are dropped once the pile reaches this multiple of `limits.pending_updates`.
const BLOCKED_RECORDS_FACTOR: usize = 20;

/// The limits of a replica, and how much of them is in use.
#[derive(Debug, Default)]
pub(super) struct Admission {
    queries: WaitingQueries,
    updates: WaitingUpdates,
    pub held: HeldUpdates,
}

/// A message from a client or a verified peer.
pub(super) struct Candidate<'a> {
    pub envelope: Envelope<'a>,
    pub message: &'a Message,
    /// Whether the client's session belongs to another cluster, judging by the cluster identity that it sent.
    pub is_foreign: bool,
    /// Whether a snapshot is about to replace the state, so that any change would be lost.
    pub is_installing: bool,
    /// Whether an update depends on one that this replica lacks and cannot get.
    pub has_unreachable_dependency: bool,
    /// Whether a query may read a value which should have expired.
    pub reads_overdue: bool,
    /// Whether the replica has no contact with a quorum.
    pub is_isolated: bool,
    /// Whether the replica is shutting down gracefully.
    pub is_stopping: bool,
    /// Whether an audit has found that a majority agrees on another value than this member's.
    pub is_outvoted: bool,
    /// Whether a quorum is available for ordered updates, as far as the replica knows.
    pub can_order: bool,
}

/// Whether a message is handled, refused or dropped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// A handler gets the message, and the journal has space for its effects. The handler can still refuse
    /// it.
    Accept,
    /// The client of this request gets a refusal.
    Refuse(RequestId, Denial),
    /// The host must add the update to the [`HeldUpdates`], and pull its dependencies.
    Hold,
    /// The message counts as lost.
    Drop(DropReason),
}

/// A refusal, as the client and the operator see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Denial {
    pub reason: Refusal,
    /// The cause, if `reason` does not name it.
    pub explanation: Option<Explanation>,
    pub counted_as: DropReason,
}

impl Denial {
    /// The update would be blocked on missing dependencies. Its client should try again.
    const BLOCKED: Self = Self {
        reason: Refusal::Overloaded,
        explanation: None,
        counted_as: DropReason::MissingDependency,
    };

    pub fn because(reason: Refusal, explanation: impl Into<Explanation>) -> Self {
        Self { explanation: Some(explanation.into()), ..reason.into() }
    }

    /// The request would use the value of an outvoted member. Its client should try another replica.
    pub fn outvoted() -> Self {
        Self {
            counted_as: DropReason::Diverged,
            ..Self::because(Refusal::Damaged, Cause::Outvoted)
        }
    }

    /// The query reads an overdue value. A backlog of removals soon ends, but a partition does not, so only
    /// in the first case should a client that does not know the cause keep trying.
    fn overdue(is_isolated: bool) -> Self {
        Self::because(
            if is_isolated { Refusal::NoQuorum } else { Refusal::Overloaded },
            Cause::Overdue,
        )
    }
}

impl From<Refusal> for Denial {
    fn from(reason: Refusal) -> Self {
        Self { reason, explanation: None, counted_as: reason.into() }
    }
}

impl Admission {
    /// Decides about a message, and reserves memory and disk space for an accepted one.
    pub fn check(
        &mut self,
        cx: &mut HostParts,
        candidate: &Candidate<'_>,
        lifecycle: &Lifecycle,
    ) -> Result<Decision, HostError> {
        let Candidate { envelope, message, is_foreign, is_installing, is_stopping, .. } =
            *candidate;
        let Envelope { now, header, bytes, .. } = envelope;
        let sender = header.sender;
        let request = request_id(message);
        // Only a request has a reply. Any other message counts as lost.
        let refuse = |denial: Denial| {
            Ok(request.map_or(Decision::Drop(denial.counted_as), |id| Decision::Refuse(id, denial)))
        };

        if !lifecycle.may_handle(now, sender, message) {
            return Ok(Decision::Drop(DropReason::Starting));
        }
        if is_impossible(sender, message, &cx.machine) {
            return Ok(Decision::Drop(DropReason::Impossible));
        }
        if is_foreign {
            return refuse(Refusal::UnknownSession.into());
        }
        if is_installing && !matches!(message, Message::Query { .. }) {
            // A refusal promises that the update has no effect, so a known update is dropped instead.
            let is_new = request.is_some_and(|id| cx.machine.durable().timestamp_of(id).is_none());
            return if is_new {
                refuse(Denial::because(Refusal::Overloaded, Cause::InstallingSnapshot))
            } else {
                Ok(Decision::Drop(DropReason::Starting))
            };
        }
        // A stopping leader would never finish if peers kept forwarding updates to it. They will turn to the
        // next leader.
        if is_stopping && matches!(message, Message::Consensus(ConsensusMessage::Forward(_))) {
            return refuse(Refusal::ReadOnly.into());
        }

        if candidate.is_outvoted
            && let Some(decision) = check_outvoted(message, &cx.machine)
        {
            return Ok(decision);
        }

        cx.observer.received(sender, message);

        let is_lost = |prev| cx.outbox.codec().depends_on_lost(header, prev, cx.machine.durable());
        let mut is_duplicate = false;
        let denial = match message {
            Message::Update(update) => {
                let class = cx.machine.node().classify(cx.machine.durable(), update);
                is_duplicate = class == UpdateClass::Duplicate;
                // A duplicate has already taken effect, so it is not refused even if its dependencies were
                // lost.
                if !is_duplicate && is_lost(&update.prev) {
                    return refuse(Refusal::Restored.into());
                }
                // The update would stay blocked, and its client would keep writing values that nobody can
                // read.
                if class == UpdateClass::New && candidate.has_unreachable_dependency {
                    return refuse(Refusal::MissingDependency.into());
                }
                Self::check_update(update, class, candidate, &cx.machine)
            }
            Message::Query { prev, .. } if is_lost(prev) => Some(Refusal::Restored.into()),
            Message::Query { .. } if candidate.reads_overdue => {
                Some(Denial::overdue(candidate.is_isolated))
            }
            Message::Query { .. } => None,
            _ => is_full_after_failure(message, &cx.machine).then(|| Refusal::Overloaded.into()),
        };
        if let Some(denial) = denial {
            return refuse(denial);
        }
        if let Message::Update(update) = message
            && let Some(decision) = self.ask_service(&cx.machine, envelope, update)
        {
            return Ok(decision);
        }

        if !self.make_room(cx, envelope, message) {
            return refuse(Refusal::Overloaded.into());
        }
        // A duplicate adds nothing to the journal.
        if !cx.journal.reserve(now, cx.machine.state(), message, bytes.len())? && !is_duplicate {
            return refuse(Refusal::DiskFull.into());
        }
        Ok(Decision::Accept)
    }

    /// Asks the service whether an update may be recorded. Returns `None` if so.
    fn ask_service(
        &self,
        machine: &StateMachine,
        envelope: Envelope<'_>,
        update: &Update,
    ) -> Option<Decision> {
        let denial = match machine.node().admits(machine.durable(), update) {
            Ok(Admittance::Yes) => return None,
            Ok(Admittance::Wait) if self.held.may_hold(envelope) => {
                return Some(Decision::Hold);
            }
            Ok(Admittance::Wait) => Refusal::MissingDependency.into(),
            Ok(Admittance::No(reason)) | Err(Unanswered::Refused(reason)) => {
                Denial::because(Refusal::Invalid, Explanation::from_service(reason))
            }
            Err(Unanswered::Panicked(_)) => Refusal::Invalid.into(),
            Err(Unanswered::Unreadable) => Refusal::Damaged.into(),
        };
        Some(Decision::Refuse(update.id, denial))
    }

    /// Reserves room for a request if it has to wait. Returns false if it gets none.
    fn make_room(&mut self, cx: &mut HostParts, envelope: Envelope<'_>, message: &Message) -> bool {
        let bytes = envelope.bytes.len();
        match message {
            Message::Update(update) => self.updates.try_reserve(cx.machine.state(), update, bytes),
            Message::Query { id, prev, query } if !cx.machine.durable().value_ts().covers(prev) => {
                let key = envelope.from.key;
                let displaced = self.queries.reserve(&cx.machine, key, *id, query, bytes);
                if displaced.is_empty() {
                    return true;
                }

                cx.machine.give_up(&displaced, &mut cx.observer);
                // The new query is counted with its refusal.
                for other in displaced.iter().filter(|other| *other != id) {
                    debug!(id = %other, "blocked query displaced");
                    cx.observer.dropped(DropReason::Overloaded);
                }
                !displaced.contains(id)
            }
            _ => true,
        }
    }

    /// Returns the first reason to refuse an update.
    ///
    /// A refusal promises that the update has no effect, so only a new one may be refused for a limit.
    fn check_update(
        update: &Update,
        class: UpdateClass,
        candidate: &Candidate<'_>,
        machine: &StateMachine,
    ) -> Option<Denial> {
        let replica = machine.durable();
        let is_duplicate = class == UpdateClass::Duplicate;

        // Replicas use the reserved client ids to remove expired values. A forged update could acknowledge
        // their future requests, which would then be ignored as duplicates.
        if update.id.client.is_reserved() {
            return Some(Refusal::Invalid.into());
        }
        // The handler has not validated the operation yet, so the service may panic on it.
        let Ok(order) =
            ServicePanic::catch("order", &update.op, || ErasedService::order(&update.op))
        else {
            let reason = "the service panicked in `order`".into();
            return Some(Denial::because(Refusal::Invalid, Explanation::from_service(reason)));
        };

        if matches!(
            class,
            UpdateClass::ReadOnly | UpdateClass::OutsideWindow | UpdateClass::Implausible
        ) {
            // The protocol refuses the update by itself, and says why.
            return None;
        }

        // An immediate update blocks all others until every member has answered. If the leader could not
        // decline it, one absent member would stall the cluster. Our own clients never send such an update.
        if order == Order::Immediate && ErasedService::declined(&update.op).is_none() {
            return Some(Refusal::Invalid.into());
        }
        if reuses_key(update.id, replica) {
            return Some(Refusal::KeyReused.into());
        }
        if is_duplicate {
            return None;
        }

        if candidate.is_stopping && !is_in_consensus(update.id, machine.state()) {
            return Some(Refusal::ReadOnly.into());
        }
        if order != Order::Causal
            && !candidate.can_order
            && !is_in_consensus(update.id, machine.state())
        {
            return Some(Refusal::NoQuorum.into());
        }

        if !replica.value_ts().covers(&update.prev) && !may_block(update, replica) {
            return Some(Denial::BLOCKED);
        }

        // A *checked* update is valid only if its client has seen the values that it replaces.
        let is_checked = candidate.envelope.header.is_checked;
        #[cfg(feature = "seeded-bugs")]
        let is_checked = is_checked && !crate::seeded_bugs::RuntimeSwitch::SkipsCheck.is_active();
        if is_checked && machine.node().is_outdated(replica, update) {
            return Some(Refusal::Outdated.into());
        }
        None
    }
}

/// Returns the identifier of a message that is a client's update or query.
pub(super) fn request_id(message: &Message) -> Option<RequestId> {
    match message {
        Message::Update(Update { id, .. }) | Message::Query { id, .. } => Some(*id),
        _ => None,
    }
}

/// Decides about a message for which an outvoted member would use its value. Returns `None` for any other.
fn check_outvoted(message: &Message, machine: &StateMachine) -> Option<Decision> {
    match message {
        Message::Query { id, .. } => Some(Decision::Refuse(*id, Denial::outvoted())),
        Message::Update(update) => {
            // A refusal promises that the update has no effect. A duplicate has had its effect, and an update
            // in an accepted proposal may still be chosen.
            if machine.node().classify(machine.durable(), update) == UpdateClass::Duplicate {
                None
            } else if is_in_consensus(update.id, machine.state()) {
                Some(Decision::Drop(DropReason::Diverged))
            } else {
                Some(Decision::Refuse(update.id, Denial::outvoted()))
            }
        }
        // The peer takes the lead itself after its leader timeout.
        Message::Consensus(ConsensusMessage::Forward(_)) => {
            Some(Decision::Drop(DropReason::Diverged))
        }
        _ => None,
    }
}

/// Returns whether an ordered update is already queued here, or is part of an accepted proposal. It may then
/// still be chosen, so its retry must not be refused.
fn is_in_consensus(id: RequestId, state: &ReplicaState) -> bool {
    let mut accepted =
        state.durable.acceptor().accepted.iter().flat_map(|proposal| &proposal.records);
    state.consensus.requests.contains_key(&id) || accepted.any(|record| record.update.id == id)
}

/// Returns whether an update may wait for its dependencies. The protocol limits the total of all clients.
fn may_block(update: &Update, replica: &DurableState) -> bool {
    replica.pending_from(update.id.client).take(WAITING_UPDATES_MAX).count() < WAITING_UPDATES_MAX
}

/// Returns whether this message must be dropped, because too many records are blocked behind one on which the
/// service has panicked. The peers are not told. To them, this replica lags like an absent one.
fn is_full_after_failure(message: &Message, machine: &StateMachine) -> bool {
    let adds_records = match message {
        Message::Gossip(gossip) => !gossip.log.is_empty(),
        other => matches!(other, Message::Consensus(_)),
    };
    let replica = machine.durable();
    let blocked_max = machine.node().limits.pending_updates * BLOCKED_RECORDS_FACTOR;

    adds_records
        && replica.failed_records().next().is_some()
        && replica.pending_count() >= blocked_max
}

/// Returns whether the message contains a false claim about the updates of this replica.
///
/// Gossip is not checked here. If a peer's gossip counts more of our updates than we have, this replica has
/// lost data, and the handler must see that and stop it.
fn is_impossible(sender: Sender, message: &Message, machine: &StateMachine) -> bool {
    let (Sender::Replica(_), Message::Pull { replica_ts }) = (sender, message) else {
        return false;
    };
    let me = machine.node().id;
    machine.node().membership.has_entry(me) && replica_ts.get(me) > machine.durable().count_of(me)
}

/// Returns whether the idempotency key of an update has already been used, and only for other operations.
fn reuses_key(update: RequestId, replica: &DurableState) -> bool {
    let Some(same_key) = update.same_key() else { return false };
    let executed = replica.executed_in(same_key.clone());
    let waiting = replica.pending_from(update.client).filter(|id| same_key.contains(id));
    let mut known = executed.chain(waiting).peekable();
    // After a partition, a key can have several updates. Each of them can still be retried.
    known.peek().is_some() && known.all(|id| id != update)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::{
        HostConfig,
        fixtures::{MEMBERS, Parts, SECOND, config, from_client, update},
    };
    use chinwag_proto::causal::{ClientId, ReplicaId};
    use std::time::Duration;

    struct Fixture {
        admission: Admission,
        lifecycle: Lifecycle,
        parts: Parts,
    }

    impl Fixture {
        fn new(config: &HostConfig) -> Self {
            let parts = Parts::new(config);
            let lifecycle = Lifecycle::start(config, Duration::ZERO, &parts.machine);
            Self { admission: Admission::default(), lifecycle, parts }
        }

        /// Returns the denial of an update after one second, or `None` if it is accepted.
        fn denial(&mut self, update: Update) -> Option<Denial> {
            let envelope = from_client(SECOND, update.id.client);
            let candidate = Candidate {
                envelope,
                message: &Message::Update(update),
                is_foreign: false,
                is_installing: false,
                has_unreachable_dependency: false,
                reads_overdue: false,
                is_isolated: false,
                is_stopping: false,
                is_outvoted: false,
                can_order: true,
            };

            match self.admission.check(&mut self.parts, &candidate, &self.lifecycle).unwrap() {
                Decision::Accept => None,
                Decision::Refuse(_, denial) => Some(denial),
                other => panic!("the update got no reply: {other:?}"),
            }
        }
    }

    #[test]
    fn full_disk_refuses_new_updates_but_no_duplicates() {
        let mut host = Fixture::new(&config());
        host.parts.record(update(1, 0));

        host.parts.storage().is_full = true;

        assert_eq!(host.denial(update(2, 0)), Some(Refusal::DiskFull.into()));
        assert_eq!(host.denial(update(1, 0)), None);
    }

    #[test]
    fn client_cannot_use_the_identifiers_of_expiries() {
        let mut forged = update(1, 0);
        forged.id.client = ClientId::for_member(ReplicaId(0));

        assert_eq!(Fixture::new(&config()).denial(forged), Some(Refusal::Invalid.into()));
    }

    #[test]
    fn reused_key_is_not_counted_as_missing_dependency() {
        let keyed = |digest| Update {
            id: RequestId::from_key(ClientId(1), 0, [digest; 32]),
            ..update(1, 0)
        };
        let mut host = Fixture::new(&config());
        host.parts.record(keyed(1));

        assert_eq!(host.denial(keyed(1)), None);
        assert_eq!(
            host.denial(keyed(2)),
            Some(Denial {
                reason: Refusal::KeyReused,
                explanation: None,
                counted_as: DropReason::Refused
            })
        );
    }

    #[test]
    fn protocol_gives_its_own_reasons() {
        let mut host = Fixture::new(&config());
        let blocked = |number| Update { id: RequestId::in_model(1, number), ..update(1, 1) };
        let limit = WAITING_UPDATES_MAX as u64;
        for number in 0..limit {
            host.parts.record(blocked(number));
        }
        let implausible =
            Update { prev: MEMBERS.zero().with(ReplicaId(0), 1_000), ..blocked(limit) };

        assert_eq!(host.denial(blocked(limit)), Some(Denial::BLOCKED));
        assert_eq!(host.denial(implausible), None);
    }
}
