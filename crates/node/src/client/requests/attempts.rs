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
    wire::Header,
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

/// The interval between retries doubles until it reaches this multiple of the first interval.
const BACKOFF_FACTOR_MAX: u32 = 16;

/// The retry state of one request in flight.
#[derive(Debug)]
pub(super) struct Attempts {
    /// The encoded request. Each retry sends the same bytes, apart from the flag for `check`.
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
    /// The replicas that were selected since the last timeout, and have not refused.
    round: Vec<Contact>,
    /// The number of rounds so far, which determines the backoff.
    rounds: u32,
    refusals: u32,
    last_refusal: Option<Refusal>,
    /// Why the caller cannot get the reply: it is too large, or does not fit the types of this program.
    bad_reply: Option<ClientError>,
    /// The caller has given up. Later replies say nothing about response times, because they may have
    /// waited in the socket.
    is_abandoned: bool,
    /// Whether the request or its reply is so large that the response time says nothing about the replica.
    is_large: bool,
    first_sent_at: Duration,
    retry_at: Option<Duration>,
    /// The allowance for network latency that `retry_at` already includes.
    allowance: Duration,
    /// When to check next whether a replica has the dependencies of the request.
    dependency_check_at: Duration,
    /// After a refusal by an isolated replica: until when the update waits for a member with a quorum.
    quorum_awaited_until: Option<Duration>,
    id: RequestId,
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
    pub fn new(
        id: RequestId,
        bytes: Vec<u8>,
        period: Option<Period>,
        now: Duration,
        dependency_check_at: Duration,
    ) -> Self {
        Self {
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
            bad_reply: None,
            is_abandoned: false,
            is_large: false,
            first_sent_at: now,
            retry_at: None,
            allowance: Duration::ZERO,
            dependency_check_at,
            quorum_awaited_until: None,
            id,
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

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().copied().collect()
    }

    pub fn receivers(&self) -> impl Iterator<Item = Contact> {
        self.sent.keys().copied()
    }

    pub fn is_unsent(&self) -> bool {
        self.sent.is_empty()
    }

    /// Ends the round early if the request is unsent, or none of its receivers can serve it any more. Returns
    /// true if the caller should retry now.
    pub fn end_useless_round(&mut self, is_useful: impl Fn(Contact) -> bool) -> bool {
        let is_useless = matches!(self.last_refusal, None | Some(Refusal::ReadOnly))
            && (self.is_unsent() || !self.round.iter().copied().any(is_useful));
        if is_useless {
            self.round.clear();
            // Reset the backoff, because the next receiver has not been slow.
            self.rounds = self.rounds.min(1);
        }
        is_useless
    }

    /// Remembers the replica that was selected for a request which cannot be sent yet.
    pub fn hold_for(&mut self, replica: Contact) {
        debug!(id = %self.id, "a request waits for a status before it is sent");
        self.round.push(replica);
    }

    /// Returns the replicas that [`Attempts::hold_for`] has remembered, and restarts the retry timer.
    pub fn release(&mut self, retry_at: Duration) -> Vec<Contact> {
        self.retry_at = Some(retry_at);
        self.allowance = Duration::ZERO;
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

    pub fn check_mut(&mut self) -> &mut CheckState {
        &mut self.check
    }

    /// Replaces an update that has failed its check at this replica, and restarts the retry timer.
    pub fn replace_outdated(&mut self, replica: Contact, bytes: Vec<u8>, retry_at: Duration) {
        self.sent.remove(&replica);
        self.bytes = bytes;
        self.release(retry_at);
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
        matches!(self.last_refusal, Some(Refusal::OutsideWindow { period }) if Some(period) > self.period)
    }

    /// Returns whether the update can move to this other period, because no copy of it can take effect.
    pub fn may_renew(&self, period: Period) -> bool {
        self.is_renewable() && self.period != Some(period) && !self.may_be_recorded()
    }

    /// Replaces the update by the same one in another period.
    pub fn renew(&mut self, bytes: Vec<u8>, period: Period) {
        debug!(id = %self.id, period, "moved an update to another period");
        self.bytes = bytes;
        self.period = Some(period);
        self.forget_refusals();
    }

    // ---- timers ----

    pub fn deadline(&self) -> Duration {
        self.retry_at.map_or(self.dependency_check_at, |at| at.min(self.dependency_check_at))
    }

    /// Starts the timer for the next retry.
    pub fn start_round(&mut self, now: Duration, retry_after: Duration) {
        let factor = 1u32.checked_shl(self.rounds).unwrap_or(BACKOFF_FACTOR_MAX);
        self.retry_at = Some(now + retry_after * factor.min(BACKOFF_FACTOR_MAX));
        self.allowance = Duration::ZERO;
        self.rounds += 1;
    }

    /// Ends the round if its time is over, and returns the replicas that were silent in it.
    pub fn poll_retry(&mut self, now: Duration) -> Option<Vec<Contact>> {
        self.retry_at.take_if(|at| *at <= now)?;
        debug!(id = %self.id, round = self.rounds, "retrying a request after a timeout");
        Some(std::mem::take(&mut self.round))
    }

    /// Returns whether it is time to check whether any replica has the request's dependencies. The interval
    /// between these checks doubles each time.
    pub fn poll_dependency_check(&mut self, now: Duration, retry_after: Duration) -> bool {
        let is_due = self.dependency_check_at <= now;
        if is_due {
            self.dependency_check_at =
                now + now.saturating_sub(self.first_sent_at).max(retry_after);
        }
        is_due
    }

    /// Postpones the retry by the time that the network needs for the request.
    ///
    /// This covers a handshake and a round trip to the receiver, plus `consensus_time` for messages between
    /// replicas. While a large request or reply is in transit, the retry is postponed further, because a
    /// duplicate would slow the transfer down.
    pub fn allow_for_network(&mut self, cx: &SessionParts<'_>, consensus_time: Duration) {
        let links = || self.round.iter().map(|replica| cx.replicas.link(*replica));
        let allowance =
            links().map(|link| link.round_trip * 2).max().unwrap_or_default() + consensus_time;

        let mut retry_at = self.retry_at.map(|at| at + allowance.saturating_sub(self.allowance));
        if links().any(|link| link.is_transferring()) {
            self.is_large = true;
            retry_at = retry_at.map(|at| at.max(cx.now + cx.setup.retry_after * 2 + allowance));
        }

        self.retry_at = retry_at;
        self.allowance = self.allowance.max(allowance);
    }

    /// Postpones all timers if the request is waiting for its turn at a busy replica, and returns whether it
    /// is. `queues` is the number of times that the request waits like a causal update.
    ///
    /// Retries and dependency checks would multiply the load just when the replica has too much, so that a
    /// short backlog could last forever.
    pub fn wait_if_queued(&mut self, cx: &SessionParts<'_>, queues: u32) -> bool {
        let is_queued = self.round.iter().any(|replica| match self.sent.get(replica) {
            Some(copies) => {
                let waited = cx.now.saturating_sub(copies.last_sent_at);
                cx.replicas.is_queued_at(*replica, waited / queues)
            }
            None => cx.replicas.is_status_queued(cx.now, *replica),
        });

        if is_queued {
            // Look again soon, because the replica may die or catch up meanwhile.
            let at = cx.now + cx.setup.retry_after;
            self.retry_at = self.retry_at.map(|retry_at| retry_at.max(at));
            self.dependency_check_at = self.dependency_check_at.max(at);
        }
        is_queued
    }

    // ---- replies ----

    /// Updates the response time of the sender, and of the replicas that have not answered yet.
    pub fn on_answer(&self, now: Duration, sender: Contact, replicas: &mut Replicas) {
        if self.is_abandoned {
            return;
        }
        if self.is_large {
            return replicas.on_answer(sender, None);
        }

        for (&replica, copies) in &self.sent {
            let elapsed = now.saturating_sub(copies.last_sent_at);
            if replica == sender {
                // The reply to a retried request may belong to either copy (Karn's algorithm).
                let is_usable = copies.sent == 1 || !replicas.is_measured(sender);
                replicas.on_answer(sender, is_usable.then_some(elapsed));
            } else {
                replicas.on_slower_than(replica, elapsed);
            }
        }
    }

    pub fn on_refusal(&mut self, replica: Contact, reason: Refusal) {
        self.check.on_refusal();
        self.refusals += 1;
        self.last_refusal = Some(reason);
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
    }

    pub fn on_unreadable_reply(&mut self, problem: DataError) {
        self.bad_reply = Some(ClientError::UnreadableAnswer(problem));
    }

    pub fn on_oversized_reply(&mut self, bytes: u64) {
        self.bad_reply.get_or_insert(ClientError::AnswerTooLarge { bytes });
    }

    pub fn refusals(&self) -> u32 {
        self.refusals
    }

    /// Returns whether the last refusal came from a replica that cannot get the dependencies.
    pub fn lacks_dependencies(&self) -> bool {
        self.last_refusal == Some(Refusal::MissingDependency)
    }

    pub fn last_refusal(&self) -> Option<Refusal> {
        self.last_refusal
    }

    // ---- errors ----

    /// Returns whether the request has a refusal or an unusable reply. Without one, [`Attempts::is_hopeless`]
    /// is always false.
    pub fn has_failure(&self) -> bool {
        self.refusals > 0 || self.last_refusal.is_some() || self.bad_reply.is_some()
    }

    /// Returns whether the request should fail before its deadline, because retries would be refused too, or
    /// the reply is unusable.
    pub fn is_hopeless(&self, directory: &ReplicaDirectory) -> bool {
        let has_refused =
            |replica| self.sent.get(&replica).is_some_and(|copies| copies.refused > 0);
        let all_refuse = || directory.members().all(has_refused);

        let is_refused = match self.last_refusal {
            Some(Refusal::Encoding | Refusal::NotPermitted | Refusal::KeyReused) => true,
            Some(Refusal::DependencyFailed | Refusal::Damaged) => all_refuse(),
            // Wait for outstanding copies, because the update can be renewed if they are refused too. But
            // stop once most members have refused, so that a dead member cannot keep the session waiting.
            Some(Refusal::OutsideWindow { .. }) if self.has_expired() => {
                let refusing = directory.members().filter(|member| has_refused(*member)).count();
                !self.may_be_recorded() || 2 * refusing > directory.members().count()
            }
            Some(Refusal::OutsideWindow { .. }) => all_refuse(),
            // One replica with changed types must not stop the clients of the others.
            Some(Refusal::OtherVersion { client, replica }) => {
                client.version == replica.version && all_refuse()
            }
            _ => self.is_refused_permanently(),
        };

        is_refused || self.bad_reply.is_some()
    }

    /// Returns whether retries would fail forever, and block all later requests of the session.
    pub fn is_refused_permanently(&self) -> bool {
        self.last_refusal.is_some_and(|reason| reason.ends_session() || reason.is_from_service())
    }

    /// Returns whether a copy of the update was sent and not refused. It may be recorded, now or later.
    ///
    /// A refused copy is not recorded later, because a connection delivers each message at most once.
    pub fn may_be_recorded(&self) -> bool {
        self.sent.values().any(|copies| copies.may_record && copies.refused < copies.sent)
    }

    /// Returns whether the session has to retry the update after its caller has given up.
    pub fn must_retry(&self) -> bool {
        self.may_be_recorded() && !self.is_refused_permanently() && !self.has_expired()
    }

    pub fn abandon(&mut self) {
        self.is_abandoned = true;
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
                missing: self.blame(missing),
            },
            _ => self.error_without_effect(missing),
        }
    }

    /// Returns the error of a query that ends now.
    pub fn query_error(&self, missing: Option<UnavailableDependencies>) -> ClientError {
        self.bad_reply.clone().unwrap_or_else(|| self.error_without_effect(missing))
    }

    fn error_without_effect(&self, missing: Option<UnavailableDependencies>) -> ClientError {
        match (self.blame(missing), self.last_refusal) {
            (Some(missing), _) => ClientError::DependencyUnavailable(missing),
            (None, Some(reason)) => ClientError::Refused(reason),
            (None, None) => ClientError::TimedOut { tried: Vec::new() },
        }
    }

    /// Returns the missing dependencies if they explain the failure, or `None` if the last refusal explains
    /// it better.
    fn blame(&self, missing: Option<UnavailableDependencies>) -> Option<UnavailableDependencies> {
        let is_refusal = self.is_refused_permanently()
            || matches!(self.last_refusal, Some(Refusal::DependencyFailed | Refusal::NoQuorum));
        // A replica often lags a little, so its lag does not explain a refusal such as that of a full disk.
        let may_have_waited = matches!(
            self.last_refusal,
            None | Some(Refusal::Overloaded | Refusal::MissingDependency)
        );

        missing.filter(|missing| !is_refusal && (missing.waiting_at.is_none() || may_have_waited))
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
            attempts.on_refusal(Contact(replica), Refusal::Overloaded);
            has_no_effect(&attempts)
        });

        assert_eq!(verdicts, [false, false, true]);
    }

    #[test]
    fn refusal_from_another_timeline_leaves_other_copies_open() {
        let mut attempts = sent_to(&[0, 1]);

        attempts.on_refusal(Contact(1), Refusal::Restored);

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
