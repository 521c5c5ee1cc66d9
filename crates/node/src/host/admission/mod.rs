//! Decides whether a message reaches the protocol. [`Admission::check`] has every reason for which a host
//! refuses a decoded request, and `Host::refuse` is the only exit.
//!
//! **To refuse updates for a new reason, add a case to [`Admission::check_update`].** A reason that depends
//! only on the state of the protocol belongs into `ReplicaManager::on_update` instead, where the models see
//! it.
//!
//! The log grows while a member is slow, or while no majority answers: see `retention.rs`.
//! Beyond a limit, updates are refused. Gossip is not, because only gossip can shorten the log.

mod penalties;
mod waiting;

use crate::protocol::ErasedService;
pub use penalties::Penalties;

use super::{
    Context, DropReason, Envelope, HostConfig, HostError, Observer, lifecycle::Lifecycle,
    state_machine::StateMachine,
};
use crate::{
    config::MissingDependencies,
    protocol::{Message, Replica, Update},
    transport::Address,
};
use chinwag_proto::{
    Order, Refusal, ReplicaId, RequestId, Sender, Service, ServicePanic, UpdateClass,
};
use penalties::ReloadPenalties;
use std::time::Duration;
use waiting::WaitingRequests;

/// Maximum number of updates from one client that are blocked on missing dependencies. Further ones are
/// refused.
///
/// An update can depend on one that does not exist. It is then blocked forever. Without this limit, one
/// client could use up [`PENDING_UPDATES_MAX`](chinwag_proto::PENDING_UPDATES_MAX).
pub const WAITING_UPDATES_MAX: usize = 64;

/// Maximum number of blocked records behind a failed one. The index of blocked records is in memory, although
/// the log is not.
const BLOCKED_RECORDS_MAX: u64 = 200_000;

/// A full log accepts updates again when an eighth of its limit is free.
const LOG_FREE_ONE_IN: u128 = 8;

/// The limits of a replica, and how much of them is in use.
#[derive(Debug)]
pub(super) struct Admission {
    missing_dependencies: MissingDependencies,
    log_records_max: u64,
    /// Whether updates are refused because of this limit, as of the last commit.
    is_log_full: bool,
    /// The share of the limit that the members which answer may use, as of the last commit.
    log_room: u64,
    waiting: WaitingRequests,
    penalties: ReloadPenalties,
}

/// A message from a client or a verified peer.
pub(super) struct Candidate<'a> {
    pub envelope: Envelope<'a>,
    pub message: &'a Message,
    /// Whether a client names the random identity of a cluster that this replica does not have.
    pub is_foreign: bool,
    /// Whether a copy is about to replace the state, so that any change would be lost.
    pub is_installing: bool,
}

/// The fate of a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// A handler gets the message, and the journal has space for its effects. The handler can still refuse
    /// it.
    Accept,
    /// The client of this request gets a refusal.
    Refuse(RequestId, Denial),
    /// The message counts as lost.
    Drop(DropReason),
}

/// A refusal, as the client and the operator see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Denial {
    pub reason: Refusal,
    pub counted_as: DropReason,
}

impl Denial {
    /// The update would be blocked on missing dependencies. Its client should try again.
    const BLOCKED: Self =
        Self { reason: Refusal::Overloaded, counted_as: DropReason::MissingDependency };
}

impl From<Refusal> for Denial {
    fn from(reason: Refusal) -> Self {
        Self { reason, counted_as: reason.into() }
    }
}

impl Admission {
    pub fn new(config: &HostConfig) -> Self {
        Self {
            missing_dependencies: config.missing_dependencies,
            log_records_max: config.log_records_max.unwrap_or(u64::MAX),
            is_log_full: false,
            log_room: u64::MAX,
            waiting: WaitingRequests::default(),
            penalties: ReloadPenalties::default(),
        }
    }

    /// Decides about a message, and reserves memory and disk space for an accepted one.
    pub fn check(
        &mut self,
        cx: &mut Context,
        candidate: &Candidate<'_>,
        lifecycle: &Lifecycle,
    ) -> Result<Decision, HostError> {
        let Candidate { envelope, message, is_foreign, is_installing } = *candidate;
        let Envelope { now, sender, from, bytes } = envelope;
        let request = match message {
            Message::Update(Update { id, .. }) | Message::Query { id, .. } => Some(*id),
            _ => None,
        };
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
            // A refusal would deny that a known update has taken effect.
            let is_new = request.is_some_and(|id| cx.machine.replica().timestamp_of(id).is_none());
            return if is_new {
                refuse(Refusal::Overloaded.into())
            } else {
                Ok(Decision::Drop(DropReason::Starting))
            };
        }
        cx.observer.received(sender, message);

        let is_lost = |prev| cx.outbox.codec().depends_on_lost(bytes, prev, cx.machine.replica());
        let mut is_duplicate = false;
        let denial = match message {
            Message::Update(update) => {
                let class = cx.machine.manager().classify(cx.machine.replica(), update);
                is_duplicate = class == UpdateClass::Duplicate;
                // A duplicate has taken effect without its lost dependencies.
                if !is_duplicate && is_lost(&update.prev) {
                    return refuse(Refusal::Restored.into());
                }
                self.check_update(envelope, update, class, &cx.machine)
            }
            Message::Query { prev, .. } => is_lost(prev).then(|| Refusal::Restored.into()),
            _ => self
                .is_full_after_failure(message, cx.machine.replica())
                .then(|| Refusal::LogFull.into()),
        };
        if let Some(denial) = denial {
            return refuse(denial);
        }
        if !self.waiting.try_reserve(now, cx.machine.state(), from, message, bytes.len()) {
            return refuse(Refusal::Overloaded.into());
        }
        // A duplicate adds nothing to the journal.
        if !cx.journal.reserve(now, cx.machine.state(), message, bytes.len())? && !is_duplicate {
            return refuse(Refusal::DiskFull.into());
        }
        Ok(Decision::Accept)
    }

    /// Returns the first reason to refuse an update.
    ///
    /// A refusal promises that the update has no effect, so only a new one may be refused for a limit.
    fn check_update(
        &self,
        envelope: Envelope<'_>,
        update: &Update,
        class: UpdateClass,
        machine: &StateMachine,
    ) -> Option<Denial> {
        let replica = machine.replica();
        let is_duplicate = class == UpdateClass::Duplicate;
        // The host needs the order before the handler validates the operation.
        let Ok(order) =
            ServicePanic::catch("order", &update.op, || ErasedService::order(&update.op))
        else {
            return Some(Refusal::Invalid.into());
        };
        if !is_duplicate && self.penalties.refuses(envelope.now, envelope.from) {
            return Some(Refusal::Overloaded.into());
        }
        if matches!(
            class,
            UpdateClass::ReadOnly | UpdateClass::OutsideWindow | UpdateClass::Implausible
        ) {
            // The protocol refuses the update by itself, and says why.
            return None;
        }
        // Our clients do not send this. The leader could not decline it, so one absent replica would stop all
        // updates.
        if order == Order::Immediate && ErasedService::declined(&update.op).is_none() {
            return Some(Refusal::Invalid.into());
        }
        if reuses_key(update.id, replica) {
            return Some(Refusal::KeyReused.into());
        }
        if is_duplicate {
            return None;
        }
        if self.is_log_full {
            return Some(Refusal::LogFull.into());
        }
        if !replica.value_ts().covers(&update.prev) && !self.may_block(update, order, machine) {
            return Some(Denial::BLOCKED);
        }
        None
    }

    /// Returns whether an update may wait for its dependencies.
    fn may_block(&self, update: &Update, order: Order, machine: &StateMachine) -> bool {
        let replica = machine.replica();
        if self.missing_dependencies == MissingDependencies::Reject
            && !replica.replica_ts().covers(&update.prev)
        {
            return false;
        }
        if replica.waiting_of(update.id.client).take(WAITING_UPDATES_MAX).count()
            == WAITING_UPDATES_MAX
        {
            return false;
        }
        // A causal update can stay blocked forever, and then never leaves the log. All replicas together
        // accept only half a log of them, so that other updates always have room.
        let members = machine.manager().membership.members().count();
        let blocked_max = self.blocked_max() / (2 * members.max(1) as u64);
        order != Order::Causal || (replica.pending_count() as u64) < blocked_max.max(1)
    }

    /// Returns whether the records behind a failed one have filled the log, so that this message must not add
    /// any. They cannot leave the log, and no peer knows that it must pause. To its peers, the replica then
    /// lags as an absent one does.
    fn is_full_after_failure(&self, message: &Message, replica: &Replica) -> bool {
        let adds_records = match message {
            Message::Gossip(gossip) => !gossip.log.is_empty(),
            other => matches!(other, Message::Sequencing(_)),
        };
        adds_records
            && replica.failed_records().next().is_some()
            && replica.pending_count() as u64 >= self.blocked_max()
    }

    // ---- the log ----

    pub fn set_log_records_max(&mut self, records: u64) {
        self.log_records_max = records;
    }

    pub fn is_log_full(&self) -> bool {
        self.is_log_full
    }

    /// Returns the length of the log at which updates are refused.
    pub fn log_room(&self) -> u64 {
        self.log_room
    }

    /// Compares the length of the log with its limit, of which the shares of silent members stay free. The
    /// result decides about updates until the next call.
    pub fn measure_log(&mut self, machine: &StateMachine, is_silent: impl Fn(ReplicaId) -> bool) {
        let membership = machine.manager().membership;
        let mut members = 0;
        let mut heard = 0;
        for member in membership.members() {
            members += 1;
            heard += u128::from(!is_silent(member));
        }
        let share = u128::from(self.log_records_max) * heard / u128::max(members, 1);
        self.log_room = u64::try_from(share).unwrap_or(u64::MAX);
        let free = if self.is_log_full { share / LOG_FREE_ONE_IN } else { 0 };
        self.is_log_full = machine.replica().log_len() as u128 >= (share - free).max(1);
    }

    fn blocked_max(&self) -> u64 {
        self.log_records_max.min(BLOCKED_RECORDS_MAX)
    }

    // ---- penalties ----

    /// Records that an update from this address has made the replica reload its value, beginning at `since`.
    pub fn on_reload(&mut self, since: Duration, client: Address) {
        self.penalties.on_reload(since, client);
    }

    /// Charges a client for its reload. The host reads no clock, so its next call tells the duration.
    pub fn on_time(&mut self, now: Duration) {
        self.penalties.on_time(now);
    }
}

/// Returns whether the message contains a false claim about the updates of this replica.
///
/// Gossip is not checked here, because such a claim by a peer means that this replica has lost data and must
/// stop.
fn is_impossible(sender: Sender, message: &Message, machine: &StateMachine) -> bool {
    let (Sender::Replica(_), Message::Pull { replica_ts }) = (sender, message) else {
        return false;
    };
    let me = machine.manager().id;
    machine.manager().membership.has_entry(me)
        && replica_ts.get(me) > machine.replica().count_of(me)
}

/// Returns whether the replica knows the idempotency key of an update only with other operations.
fn reuses_key(update: RequestId, replica: &Replica) -> bool {
    let Some(same_key) = update.same_key() else { return false };
    let executed = replica.executed_in(same_key.clone());
    let waiting = replica.waiting_of(update.client).filter(|id| same_key.contains(id));
    let mut known = executed.chain(waiting).peekable();
    // After a partition, a key can have several updates. Each of them can still be repeated.
    known.peek().is_some() && known.all(|id| id != update)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::fixtures::{MEMBERS, MS, Parts, SECOND, address, config, from_client, update};
    use chinwag_proto::{ClientId, ReplicaManager};

    struct Fixture {
        admission: Admission,
        lifecycle: Lifecycle,
        parts: Parts,
    }

    impl Fixture {
        fn new(config: &HostConfig) -> Self {
            let parts = Parts::new(config);
            let lifecycle = Lifecycle::start(config, Duration::ZERO, &parts.machine);
            Self { admission: Admission::new(config), lifecycle, parts }
        }

        /// Returns the denial of an update after one second, or `None` if it is accepted.
        fn denial(&mut self, update: Update) -> Option<Denial> {
            let envelope = from_client(SECOND, update.id.client);
            let candidate = Candidate {
                envelope,
                message: &Message::Update(update),
                is_foreign: false,
                is_installing: false,
            };

            match self.admission.check(&mut self.parts, &candidate, &self.lifecycle).unwrap() {
                Decision::Accept => None,
                Decision::Refuse(_, denial) => Some(denial),
                Decision::Drop(reason) => panic!("the update was dropped: {reason:?}"),
            }
        }
    }

    #[test]
    fn limits_refuse_new_updates_but_no_duplicates() {
        type ReachLimit = fn(&mut Fixture);
        let limits: [(Refusal, ReachLimit); 3] = [
            (Refusal::DiskFull, |host| host.parts.storage().is_full = true),
            (Refusal::LogFull, |host| {
                host.admission.set_log_records_max(1);
                host.admission.measure_log(&host.parts.machine, |_| false);
            }),
            (Refusal::Overloaded, |host| {
                host.admission.on_reload(Duration::ZERO, address(9).into());
                host.admission.on_time(500 * MS);
            }),
        ];
        for (reason, reach_limit) in limits {
            let mut host = Fixture::new(&config());
            host.parts.record(update(1, 0));

            reach_limit(&mut host);

            assert_eq!(host.denial(update(2, 0)), Some(reason.into()));
            assert_eq!(host.denial(update(1, 0)), None, "{reason:?}");
        }
    }

    #[test]
    fn share_of_a_silent_member_stays_free() {
        let mut host = Fixture::new(&HostConfig { log_records_max: Some(2), ..config() });
        host.parts.record(update(1, 0));

        host.admission.measure_log(&host.parts.machine, |_| false);
        assert!(!host.admission.is_log_full());

        host.admission.measure_log(&host.parts.machine, |member| member != ReplicaId(0));
        assert!(host.admission.is_log_full(), "half of the log is for the silent peer");
    }

    #[test]
    fn reused_key_is_not_counted_as_missing_dependency() {
        let keyed =
            |digest| Update { id: RequestId::of_key(ClientId(1), 0, [digest; 32]), ..update(1, 0) };
        let mut host = Fixture::new(&config());
        host.parts.record(keyed(1));

        assert_eq!(host.denial(keyed(1)), None);
        assert_eq!(
            host.denial(keyed(2)),
            Some(Denial { reason: Refusal::KeyReused, counted_as: DropReason::Refused })
        );
    }

    #[test]
    fn protocol_gives_its_own_reasons() {
        let rejecting =
            HostConfig { missing_dependencies: MissingDependencies::Reject, ..config() };
        let manager = ReplicaManager::new(ReplicaId::READER, MEMBERS);
        let mut reader = Fixture::new(&HostConfig { manager, ..rejecting.clone() });
        reader.lifecycle.on_data();
        let implausible = Update { prev: MEMBERS.zero().with(ReplicaId(0), 1), ..update(1, 0) };

        assert_eq!(Fixture::new(&rejecting).denial(update(1, 1)), Some(Denial::BLOCKED));
        assert_eq!(Fixture::new(&rejecting).denial(implausible), None);
        assert_eq!(reader.denial(update(1, 1)), None);
    }
}
