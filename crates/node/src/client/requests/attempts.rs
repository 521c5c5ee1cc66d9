//! Tracks the attempts to send one request: its timers, the replicas that got a copy, and their refusals.
//! These determine the error with which the request ends, and whether it can still take effect.
//!
//! A *round* lasts from sending the request until its retry timeout. An update carries a *period*, a counter
//! that lets replicas forget old identifiers. They refuse an update whose period is outside their
//! deduplication window. The session may then *renew* it with the current period, but only if no earlier copy
//! can take effect, because it could otherwise be applied twice.
//!
//! The first retry timeout is the setting `retry_after_ms` (see `config/client.rs`), and
//! [`Attempts::start_round`] doubles it in each round. `dispatcher.rs` sends the retries. No timer expires
//! while the request is only waiting for a busy replica: see [`Attempts::wait_if_queued`].

use crate::{
    client::{
        ClientError, Contact, ReplicaDirectory, Replicas, SessionParts, UnavailableDependencies,
    },
    wire::{Cause, Explanation, Header},
};
use chinwag_proto::{
    Refusal, causal::RequestId, membership::Period, node::CheckState, storage::encoding::DataError,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};
use tracing::debug;

/// How long a replica on another continent can take to open a connection and answer a query.
const DISTANT_ANSWER_MAX: Duration = Duration::from_millis(1_500);

/// The interval between retries doubles until it reaches this multiple of the first interval.
const BACKOFF_FACTOR_MAX: u32 = 16;

/// The retry state of one request in flight.
#[derive(Debug)]
pub(super) struct Attempts {
    id: RequestId,
    /// The encoded request. Each retry sends the same bytes, apart from the flag for `check`. Only a renewal
    /// or a failed check replaces them.
    bytes: Vec<u8>,
    /// Whether the next copy is sent as a checked update (see `checked_updates.rs`).
    check: CheckState,
    /// The period in `bytes`. Queries have none.
    period: Option<Period>,
    /// Whether an idempotency key fixes the period.
    has_key: bool,
    /// The replicas that got the request.
    sent: BTreeMap<Contact, Copies>,
    /// The addresses to which the request was sent.
    addresses: BTreeSet<SocketAddr>,
    /// The replicas that were selected since the last timeout, and have not refused. While the request is
    /// deferred, they have not got a copy yet.
    round: Vec<Contact>,
    /// The number of rounds so far, which determines the backoff.
    rounds: u32,
    /// The number of refusals since the last [`Attempts::forget_refusals`].
    refusals: u32,
    last_refusal: Option<Refusal>,
    /// The explanation that came with `last_refusal`.
    explanation: Option<Explanation>,
    /// Why the caller cannot get the reply: it is too large, or does not fit the types of this program.
    bad_reply: Option<ClientError>,
    /// Whether the request or its reply is so large that the response time says nothing about the replica.
    is_large: bool,
    first_sent_at: Duration,
    /// When the last replica to get the request got its first copy.
    spread_at: Duration,
    /// When the current round ends. `None` between two rounds.
    retry_at: Option<Duration>,
    /// The allowance for network latency that `retry_at` already includes.
    allowance: Duration,
    /// When to check next whether a replica has the dependencies of the request.
    dependency_check_at: Duration,
    /// After a refusal by an isolated replica: until when the update waits for a member with a quorum.
    quorum_awaited_until: Option<Duration>,
    /// After the service of a replica has refused the update: until when the other copies are awaited.
    copies_awaited_until: Option<Duration>,
}

/// The copies of a request that one replica got.
#[derive(Debug, Default)]
struct Copies {
    last_sent_at: Duration,
    sent: u32,
    refused: u32,
    /// Whether a copy may have reached a member. A read replica never records an update.
    may_record: bool,
}

impl Attempts {
    /// Creates the state of an encoded request of which no copy is sent yet. `period` is `None` for a query.
    pub fn new(
        id: RequestId,
        bytes: Vec<u8>,
        period: Option<Period>,
        now: Duration,
        dependency_check_at: Duration,
    ) -> Self {
        Self {
            id,
            bytes,
            check: CheckState::Off,
            period,
            has_key: false,
            sent: BTreeMap::new(),
            addresses: BTreeSet::new(),
            round: Vec::new(),
            rounds: 0,
            refusals: 0,
            last_refusal: None,
            explanation: None,
            bad_reply: None,
            is_large: false,
            first_sent_at: now,
            spread_at: now,
            retry_at: None,
            allowance: Duration::ZERO,
            dependency_check_at,
            quorum_awaited_until: None,
            copies_awaited_until: None,
        }
    }

    // ---- sending ----

    /// Records a further copy, and returns its bytes.
    pub fn send(
        &mut self,
        now: Duration,
        replica: Contact,
        address: SocketAddr,
        is_read_replica: bool,
    ) -> Vec<u8> {
        self.quorum_awaited_until = None;
        self.addresses.insert(address);
        self.round.push(replica);
        if !self.sent.contains_key(&replica) {
            self.spread_at = now;
        }

        let copies = self.sent.entry(replica).or_default();
        copies.last_sent_at = now;
        copies.sent += 1;
        copies.may_record |= !is_read_replica;
        debug!(id = %self.id, peer = %address, copy = copies.sent, "sent a request");

        let mut bytes = self.bytes.clone();
        if self.check.on_send() {
            Header::set_checked(&mut bytes);
        }
        bytes
    }

    /// Returns the addresses to which the request was sent.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().copied().collect()
    }

    /// Returns the replicas that got a copy, in any round.
    pub fn receivers(&self) -> impl Iterator<Item = Contact> {
        self.sent.keys().copied()
    }

    /// Returns whether no replica has got a copy.
    pub fn is_unsent(&self) -> bool {
        self.sent.is_empty()
    }

    /// Ends the round early if the request is unsent, or none of its receivers can serve it any more. Returns
    /// true if the caller should retry now. After any refusal but [`Refusal::ReadOnly`], the request waits
    /// for its timer instead.
    pub fn end_useless_round(&mut self, is_useful: impl Fn(Contact) -> bool) -> bool {
        if !matches!(self.last_refusal, None | Some(Refusal::ReadOnly)) {
            return false;
        }
        let may_get_reply = !self.is_unsent() && self.round.iter().copied().any(is_useful);
        if may_get_reply {
            return false;
        }

        self.round.clear();
        // Reset the backoff, because the next receiver has not been slow.
        self.rounds = self.rounds.min(1);
        true
    }

    /// Defers the first copy until a status has arrived, and remembers the replica that was selected for it.
    pub fn defer(&mut self, replica: Contact) {
        assert!(self.is_unsent(), "only the first copy of a request is deferred");
        debug!(id = %self.id, "a request waits for a status before it is sent");
        self.round.push(replica);
    }

    /// Takes the replicas that [`Attempts::defer`] has remembered.
    pub fn take_deferred(&mut self) -> Vec<Contact> {
        std::mem::take(&mut self.round)
    }

    /// Records why the session tokens on which this unsent request depends were rejected, or clears the
    /// reason with `None`.
    pub fn set_refutation(&mut self, reason: Option<Refusal>) {
        self.last_refusal = reason;
    }

    // ---- checks and periods ----

    /// Sets whether the update is sent as a checked update.
    pub fn with_check(self, check: CheckState) -> Self {
        Self { check, ..self }
    }

    /// Returns the state of the update's check, which the protocol changes if the check fails.
    pub fn check_mut(&mut self) -> &mut CheckState {
        &mut self.check
    }

    /// Replaces an update that has failed its check at this replica, and restarts the retry timer.
    pub fn replace_outdated(&mut self, replica: Contact, bytes: Vec<u8>, retry_at: Duration) {
        self.sent.remove(&replica);
        self.bytes = bytes;
        self.round.clear();
        self.restart_timer(retry_at);
    }

    /// Marks the update as having an idempotency key, so that its period cannot change.
    pub fn with_key(self) -> Self {
        Self { has_key: true, ..self }
    }

    /// Returns whether the request is an update whose period the session chooses.
    pub fn is_renewable(&self) -> bool {
        self.period.is_some() && !self.has_key
    }

    /// Returns whether the last refusal said that the update's period is too old. A period that is too new
    /// only means that this replica lags behind.
    pub fn has_expired(&self) -> bool {
        let Some(Refusal::OutsideWindow { period: replica_period }) = self.last_refusal else {
            return false;
        };
        self.period.is_none_or(|period| period < replica_period)
    }

    /// Returns whether the update can move to this other period, because no copy of it can take effect.
    pub fn may_renew(&self, period: Period) -> bool {
        self.is_renewable() && self.period != Some(period) && !self.may_be_recorded()
    }

    /// Replaces the update by the same one in another period.
    pub fn renew(&mut self, bytes: Vec<u8>, period: Period) {
        debug_assert!(self.may_renew(period), "the update could take effect in both periods");
        debug!(id = %self.id, period, "moved an update to another period");
        self.bytes = bytes;
        self.period = Some(period);
        self.forget_refusals();
    }

    // ---- timers ----

    /// Returns the time of the next retry or dependency check, whichever comes first.
    pub fn deadline(&self) -> Duration {
        match self.retry_at {
            Some(retry_at) => retry_at.min(self.dependency_check_at),
            None => self.dependency_check_at,
        }
    }

    /// Starts the timer for the next retry, with twice the timeout of the last round, up to a limit.
    pub fn start_round(&mut self, now: Duration, retry_after: Duration) {
        let factor = 2u32.saturating_pow(self.rounds).min(BACKOFF_FACTOR_MAX);
        self.restart_timer(now + retry_after * factor);
        self.rounds += 1;
    }

    /// Sets the end of the current round, without raising the backoff.
    pub fn restart_timer(&mut self, retry_at: Duration) {
        self.retry_at = Some(retry_at);
        self.allowance = Duration::ZERO;
    }

    /// Ends the round if its time is over, and returns the replicas that were silent in it.
    pub fn poll_retry(&mut self, now: Duration) -> Option<Vec<Contact>> {
        if now < self.retry_at? {
            return None;
        }
        if self.copies_awaited_until.is_some() {
            self.retry_at = None;
            return None;
        }

        debug!(id = %self.id, round = self.rounds, "retrying a request after a timeout");
        self.retry_at = None;
        Some(std::mem::take(&mut self.round))
    }

    /// Returns whether it is time to check whether any replica has the request's dependencies. The interval
    /// between these checks doubles each time.
    pub fn poll_dependency_check(&mut self, now: Duration, retry_after: Duration) -> bool {
        if now < self.dependency_check_at {
            return false;
        }

        let waited = now.saturating_sub(self.first_sent_at);
        self.dependency_check_at = now + waited.max(retry_after);
        true
    }

    /// Postpones the retry by the time that the network needs for the request.
    ///
    /// This covers a handshake and a round trip to the receiver, plus `consensus_time` for messages between
    /// replicas. While a large request or reply is in transit, the retry is postponed further, because a
    /// duplicate would slow the transfer down.
    pub fn allow_for_network(&mut self, cx: &SessionParts<'_>, consensus_time: Duration) {
        let mut round_trip = Duration::ZERO;
        let mut is_transferring = false;
        for &replica in &self.round {
            let link = cx.replicas.link(replica);
            round_trip = round_trip.max(link.round_trip);
            is_transferring |= link.is_transferring();
        }
        let allowance = round_trip * 2 + consensus_time;

        if let Some(retry_at) = &mut self.retry_at {
            // A round can get here several times. If each added the whole allowance, it would never end.
            *retry_at += allowance.saturating_sub(self.allowance);
            if is_transferring {
                *retry_at = (*retry_at).max(cx.now + cx.setup.retry_after * 2 + allowance);
            }
        }
        self.allowance = self.allowance.max(allowance);
        self.is_large |= is_transferring;
    }

    /// Postpones all timers if the request is waiting for its turn at a busy replica, and returns whether it
    /// is. `queues` is the number of times that the request waits like a causal update.
    ///
    /// Retries and dependency checks would multiply the load just when the replica has too much, so that a
    /// short backlog could last forever.
    pub fn wait_if_queued(&mut self, cx: &SessionParts<'_>, queues: u32) -> bool {
        if !self.round.iter().any(|replica| self.is_queued_at(cx, *replica, queues)) {
            return false;
        }

        // Look again soon, because the replica may die or catch up meanwhile.
        let look_again_at = cx.now + cx.setup.retry_after;
        if let Some(retry_at) = self.retry_at {
            self.retry_at = Some(retry_at.max(look_again_at));
        }
        self.dependency_check_at = self.dependency_check_at.max(look_again_at);
        true
    }

    /// Returns whether the load of this replica explains why it has not answered yet.
    fn is_queued_at(&self, cx: &SessionParts<'_>, replica: Contact, queues: u32) -> bool {
        let Some(copies) = self.sent.get(&replica) else {
            // The request is deferred, so it is the status that we wait for.
            return cx.replicas.is_status_queued(cx.now, replica);
        };
        let waited = cx.now.saturating_sub(copies.last_sent_at);
        cx.replicas.is_queued_at(replica, waited / queues)
    }

    // ---- replies ----

    /// Updates the response time of the sender, and of the replicas that have not answered yet.
    pub fn on_answer(&self, now: Duration, sender: Contact, replicas: &mut Replicas) {
        if self.is_large {
            // The time went into the transfer, and says nothing about the replica.
            replicas.on_answer(sender, None);
            return;
        }

        for (&replica, copies) in &self.sent {
            let elapsed = now.saturating_sub(copies.last_sent_at);
            if replica != sender {
                replicas.on_slower_than(replica, elapsed);
            } else if copies.sent == 1 || !replicas.is_measured(sender) {
                replicas.on_answer(sender, Some(elapsed));
            } else {
                // The reply to a retried request may belong to either copy (Karn's algorithm), so it must not
                // change an existing measurement.
                replicas.on_answer(sender, None);
            }
        }
    }

    /// Records that a replica has refused one copy, and stops waiting for it in this round.
    pub fn on_refusal(
        &mut self,
        replica: Contact,
        reason: Refusal,
        explanation: Option<Explanation>,
    ) {
        self.check.on_refusal();
        self.refusals += 1;
        // The refusal by the service stays the reason, whatever becomes of the other copies.
        if self.copies_awaited_until.is_none() {
            self.last_refusal = Some(reason);
            self.explanation = explanation;
        }
        self.round.retain(|selected| *selected != replica);
        if let Some(copies) = self.sent.get_mut(&replica) {
            copies.refused += 1;
        }
    }

    /// Suspends retries until this time, or until a member reports that it reaches a quorum. Sending a copy
    /// to a silent member would turn a definite refusal into an unknown outcome.
    pub fn await_quorum(&mut self, until: Duration) {
        self.quorum_awaited_until = Some(until);
        self.retry_at = Some(until);
    }

    /// Suspends retries until this time, at which the update fails. It succeeds or has no effect if the
    /// replicas that already have a copy answer earlier.
    pub fn await_other_copies(&mut self, until: Duration) {
        self.retry_at = Some(*self.copies_awaited_until.get_or_insert(until));
    }

    /// Returns whether the update waits for a member with a quorum, and this one has not refused it.
    pub fn awaits_quorum_at(&self, member: Contact) -> bool {
        self.quorum_awaited_until.is_some() && !self.sent.contains_key(&member)
    }

    /// Returns whether the wait that [`Attempts::await_quorum`] began has timed out.
    pub fn has_found_no_quorum(&self, now: Duration) -> bool {
        self.quorum_awaited_until.is_some_and(|until| now >= until)
    }

    /// Clears the refusals, so that they do not fail a renewed update, or a new caller that waits for an
    /// abandoned one.
    pub fn forget_refusals(&mut self) {
        self.refusals = 0;
        self.last_refusal = None;
        self.copies_awaited_until = None;
    }

    /// Records that the reply does not fit the types of this program.
    pub fn on_unreadable_reply(&mut self, problem: DataError) {
        self.bad_reply = Some(ClientError::UnreadableAnswer(problem));
    }

    /// Records that the answer is too large to be sent, unless an earlier reply was unusable too.
    pub fn on_oversized_reply(&mut self, bytes: u64) {
        self.bad_reply.get_or_insert(ClientError::AnswerTooLarge { bytes });
    }

    /// Returns whether [`Attempts::await_other_copies`] has ended the retries.
    pub fn awaits_other_copies(&self) -> bool {
        self.copies_awaited_until.is_some()
    }

    /// Returns the number of refusals since the last [`Attempts::forget_refusals`].
    pub fn refusals(&self) -> u32 {
        self.refusals
    }

    /// Returns whether the last refusal came from a replica that cannot get the dependencies.
    pub fn lacks_dependencies(&self) -> bool {
        self.last_refusal == Some(Refusal::MissingDependency)
    }

    /// Returns the reason of the last refusal, or the one from [`Attempts::set_refutation`].
    pub fn last_refusal(&self) -> Option<Refusal> {
        self.last_refusal
    }

    /// Returns the cause of the last refusal, if its replica has named one.
    pub fn cause(&self) -> Option<Cause> {
        let cause = self.explanation.as_ref()?.cause();
        cause.explains(self.last_refusal?).then_some(cause)
    }

    // ---- errors ----

    /// Returns whether the request has a refusal or an unusable reply. Without one, [`Attempts::is_hopeless`]
    /// is always false.
    pub fn has_failure(&self) -> bool {
        self.refusals > 0 || self.last_refusal.is_some() || self.bad_reply.is_some()
    }

    /// Returns whether the request should fail before its deadline, because retries would be refused too, or
    /// the reply is unusable.
    pub fn is_hopeless(&self, now: Duration, directory: &ReplicaDirectory) -> bool {
        if self.bad_reply.is_some() {
            return true;
        }
        // Members know different concurrent updates, so a refusal speaks only for its own copy.
        if let Some(until) = self.copies_awaited_until {
            return now >= until || !self.may_be_recorded();
        }
        let Some(refusal) = self.last_refusal else { return false };

        let members = directory.members().count();
        let refusing = directory.members().filter(|member| self.is_refused_by(*member)).count();
        let all_refuse = refusing == members;

        match refusal {
            Refusal::Encoding | Refusal::NotPermitted | Refusal::KeyReused => true,
            // These describe the state of one replica, so another one may still serve the request.
            Refusal::DependencyFailed | Refusal::Damaged => all_refuse,
            // Any other replica may have removed the value. But a partition or a wrong clock can last, so
            // wait only until each has had its chance.
            _ if self.cause() == Some(Cause::Overdue) => {
                let has_waited = now >= self.spread_at + DISTANT_ANSWER_MAX;
                directory.in_use().all(|replica| {
                    self.is_refused_by(replica) || (has_waited && self.sent.contains_key(&replica))
                })
            }
            // Wait for outstanding copies, because the update can be renewed if they are refused too. But
            // stop once most members have refused, so that a dead member cannot keep the session waiting.
            Refusal::OutsideWindow { .. } if self.has_expired() => {
                !self.may_be_recorded() || 2 * refusing > members
            }
            // The period is too new, which only means that this replica lags behind.
            Refusal::OutsideWindow { .. } => all_refuse,
            // One replica with changed types must not stop the clients of the others.
            Refusal::OtherVersion { client, replica } => {
                client.version == replica.version && all_refuse
            }
            _ => self.is_refused_permanently(),
        }
    }

    /// Returns whether retries would fail forever, and block all later requests of the session.
    pub fn is_refused_permanently(&self) -> bool {
        self.last_refusal.is_some_and(|reason| reason.ends_session() || reason.is_from_service())
    }

    /// Returns whether a copy of the update was sent to a member and not refused. It may be recorded, now or
    /// later.
    ///
    /// A refused copy is not recorded later, because a connection delivers each message at most once.
    pub fn may_be_recorded(&self) -> bool {
        self.sent.values().any(|copies| copies.may_record && copies.refused < copies.sent)
    }

    /// Returns whether the session has to retry the update after its caller has given up.
    pub fn must_retry(&self) -> bool {
        self.may_be_recorded() && !self.is_refused_permanently() && !self.has_expired()
    }

    /// Returns the error of an update that ends now. `missing` are its unavailable dependencies.
    pub fn update_error(
        &self,
        is_ordered: bool,
        missing: Option<UnavailableDependencies>,
    ) -> ClientError {
        match self.last_refusal {
            // Only this refusal proves that no replica will ever apply the update. Even a refusal that ends
            // the session does not, because a replica on the other side of a restore may have recorded a
            // copy.
            Some(reason @ Refusal::DecisionFailed) => ClientError::Refused(reason),
            refused if self.may_be_recorded() => ClientError::OutcomeUnknown {
                id: self.id,
                is_ordered,
                refused,
                cause: self.cause(),
                missing: self.blame(missing),
            },
            _ => self.error_without_effect(missing),
        }
    }

    /// Returns the error of a query that ends now.
    pub fn query_error(&self, missing: Option<UnavailableDependencies>) -> ClientError {
        match &self.bad_reply {
            Some(error) => error.clone(),
            None => self.error_without_effect(missing),
        }
    }

    /// Returns the error of a request that has not taken effect, and never will.
    fn error_without_effect(&self, missing: Option<UnavailableDependencies>) -> ClientError {
        if let Some(missing) = self.blame(missing) {
            return ClientError::DependencyUnavailable(missing);
        }
        match self.last_refusal {
            Some(reason) => ClientError::from_refusal(reason, self.explanation.as_ref()),
            None => ClientError::TimedOut { tried: Vec::new() },
        }
    }

    /// Returns the missing dependencies if they explain the failure, or `None` if the last refusal explains
    /// it better.
    fn blame(&self, missing: Option<UnavailableDependencies>) -> Option<UnavailableDependencies> {
        let missing = missing?;

        let has_other_cause = self.is_refused_permanently()
            || self.cause() == Some(Cause::Overdue)
            || matches!(self.last_refusal, Some(Refusal::DependencyFailed | Refusal::NoQuorum));
        if has_other_cause {
            return None;
        }

        // A replica often lags a little, so its lag does not explain a refusal such as that of a full disk.
        let only_lags = missing.waiting_at.is_some();
        let may_have_waited = matches!(
            self.last_refusal,
            None | Some(Refusal::Overloaded | Refusal::MissingDependency)
        );
        if only_lags && !may_have_waited {
            return None;
        }

        Some(missing)
    }

    /// Returns whether this replica has refused at least one copy.
    fn is_refused_by(&self, replica: Contact) -> bool {
        self.sent.get(&replica).is_some_and(|copies| copies.refused > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::causal::{ClientId, Serial};

    const SECOND: Duration = Duration::from_secs(1);

    fn sent_to(replicas: &[u16]) -> Attempts {
        let id = RequestId { client: ClientId(0), serial: Serial::default() };
        let mut attempts = Attempts::new(id, Vec::new(), None, Duration::ZERO, Duration::MAX);
        for replica in replicas {
            attempts.send(Duration::ZERO, Contact(*replica), ([127, 0, 0, 1], 9).into(), false);
        }
        attempts
    }

    fn has_no_effect(attempts: &Attempts) -> bool {
        attempts.update_error(false, None).had_no_effect()
    }

    #[test]
    fn outcome_is_unknown_until_every_copy_is_refused() {
        let mut attempts = sent_to(&[0, 0, 1]);

        let verdicts = [1, 0, 0].map(|replica| {
            attempts.on_refusal(Contact(replica), Refusal::Overloaded, None);
            has_no_effect(&attempts)
        });

        assert_eq!(verdicts, [false, false, true]);
    }

    #[test]
    fn refusal_from_another_timeline_leaves_other_copies_open() {
        let mut attempts = sent_to(&[0, 1]);

        attempts.on_refusal(Contact(1), Refusal::Restored, None);

        assert!(!has_no_effect(&attempts));
    }

    #[test]
    fn retry_intervals_double_up_to_a_limit() {
        let mut attempts = sent_to(&[0]);

        let intervals = [(); 6].map(|()| {
            attempts.start_round(Duration::ZERO, SECOND);
            attempts.deadline().as_secs()
        });

        assert_eq!(intervals, [1, 2, 4, 8, 16, 16]);
    }
}
