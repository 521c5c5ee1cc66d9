//! The attempts to send one request: its timers, the replicas that got it, and their refusals. They decide
//! which error the request ends with, and so whether it can still take effect.

use crate::session::{
    ClientError, Contact, Context, ReplicaDirectory, Replicas, UnavailableDependencies,
};
use crate::wire::Header;
use chinwag_proto::{Check, Period, Refusal, RequestId, encoding::DataError};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

/// Maximum back-off: intervals between repetitions double up to this multiple of the first one.
const BACK_OFF_MAX: u32 = 16;

#[derive(Debug)]
pub(super) struct Attempts {
    /// The encoded request. Each repetition sends the same bytes, apart from the flag for `check`.
    bytes: Vec<u8>,
    check: Check,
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
    rounds: u32,
    refusals: u32,
    last_refusal: Option<Refusal>,
    /// Why the caller cannot get the reply: it is too large, or does not fit the types of this program.
    bad_reply: Option<ClientError>,
    /// The caller has given up. Later replies say nothing about response times, because they may have
    /// waited in the socket.
    is_abandoned: bool,
    /// The request or its reply is long, so its duration says nothing about the replica.
    is_long: bool,
    first_sent_at: Duration,
    retry_at: Option<Duration>,
    /// The time for round trips that `retry_at` includes.
    allowance: Duration,
    /// When to check next whether a replica has the dependencies of the request.
    check_at: Duration,
    /// After a refusal by an isolated replica: until when the update waits for a member with a majority.
    majority_awaited_until: Option<Duration>,
}

/// The copies of a request that one replica got.
#[derive(Debug, Default)]
struct Copies {
    last_sent_at: Duration,
    sent: u32,
    refused: u32,
    /// Whether a copy went to a member, or to a replica that can have become one.
    may_record: bool,
}

impl Attempts {
    pub fn new(bytes: Vec<u8>, period: Option<Period>, now: Duration, check_at: Duration) -> Self {
        Self {
            bytes,
            check: Check::Off,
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
            is_long: false,
            first_sent_at: now,
            retry_at: None,
            allowance: Duration::ZERO,
            check_at,
            majority_awaited_until: None,
        }
    }

    // ---- sending ----

    /// Records a further copy, and returns its bytes.
    pub fn send(
        &mut self,
        now: Duration,
        replica: Contact,
        address: SocketAddr,
        is_reader: bool,
    ) -> Vec<u8> {
        self.majority_awaited_until = None;
        self.addresses.insert(address);
        self.round.push(replica);
        let copies = self.sent.entry(replica).or_default();
        copies.last_sent_at = now;
        copies.sent += 1;
        copies.may_record |= !is_reader;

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

    /// Ends the round if none of its replicas can answer any more, or none was asked. Returns whether it has.
    pub fn end_useless_round(&mut self, is_useful: impl Fn(Contact) -> bool) -> bool {
        let is_useless = matches!(self.last_refusal, None | Some(Refusal::ReadOnly))
            && (self.is_unsent() || !self.round.iter().copied().any(is_useful));
        if is_useless {
            self.round.clear();
            // The next receiver has not been slow, so it gets no back-off.
            self.rounds = self.rounds.min(1);
        }
        is_useless
    }

    /// Notes the selected replica of a request that waits for the verification of its dependencies.
    pub fn hold_for(&mut self, replica: Contact) {
        self.round.push(replica);
    }

    /// Returns the replicas of [`Attempts::hold_for`], and restarts the timer.
    pub fn release(&mut self, retry_at: Duration) -> Vec<Contact> {
        self.retry_at = Some(retry_at);
        self.allowance = Duration::ZERO;
        std::mem::take(&mut self.round)
    }

    /// Records why the last reply has refuted the tokens for which the request waits, if it has.
    pub fn set_refutation(&mut self, reason: Option<Refusal>) {
        self.last_refusal = reason;
    }

    // ---- checks and periods ----

    /// Returns the attempts of an update that may ask its replica for a check.
    pub fn with_check(self, check: Check) -> Self {
        Self { check, ..self }
    }

    pub fn check_mut(&mut self) -> &mut Check {
        &mut self.check
    }

    /// Replaces an update that has failed its check at this replica. The next copy gets a whole round.
    pub fn replace_outdated(&mut self, replica: Contact, bytes: Vec<u8>, retry_at: Duration) {
        self.sent.remove(&replica);
        self.bytes = bytes;
        self.release(retry_at);
    }

    /// Returns the attempts of an update whose period cannot change.
    pub fn with_key(self) -> Self {
        Self { has_key: true, ..self }
    }

    /// Returns whether the request is an update whose period the session chooses.
    pub fn is_renewable(&self) -> bool {
        self.period.is_some() && !self.has_key
    }

    /// Returns whether the last refusal has said that the update is too old. If it is too new, the replica
    /// lags, and the others accept it.
    pub fn has_expired(&self) -> bool {
        matches!(self.last_refusal, Some(Refusal::OutsideWindow { period }) if Some(period) > self.period)
    }

    /// Returns whether the update can move to this other period, because no copy of it can take effect.
    pub fn may_renew(&self, period: Period) -> bool {
        self.is_renewable() && self.period != Some(period) && !self.may_be_recorded()
    }

    /// Replaces the update by the same one in another period.
    pub fn renew(&mut self, bytes: Vec<u8>, period: Period) {
        self.bytes = bytes;
        self.period = Some(period);
        self.forget_refusals();
    }

    // ---- timers ----

    pub fn deadline(&self) -> Duration {
        self.retry_at.map_or(self.check_at, |at| at.min(self.check_at))
    }

    /// Starts the timer for the next repetition.
    pub fn start_round(&mut self, now: Duration, retry_after: Duration) {
        let factor = 1u32.checked_shl(self.rounds).unwrap_or(BACK_OFF_MAX);
        self.retry_at = Some(now + retry_after * factor.min(BACK_OFF_MAX));
        self.allowance = Duration::ZERO;
        self.rounds += 1;
    }

    /// Ends the round if its time is over, and returns the replicas that were silent in it.
    pub fn poll_retry(&mut self, now: Duration) -> Option<Vec<Contact>> {
        self.retry_at.take_if(|at| *at <= now)?;
        Some(std::mem::take(&mut self.round))
    }

    /// Returns whether it is time to look for the dependencies. The intervals double.
    pub fn poll_dependency_check(&mut self, now: Duration, retry_after: Duration) -> bool {
        let is_due = self.check_at <= now;
        if is_due {
            self.check_at = now + now.saturating_sub(self.first_sent_at).max(retry_after);
        }
        is_due
    }

    /// Prolongs the round by the time that the network needs for the request.
    ///
    /// That is a handshake and a round trip to the receiver, and `for_vote` between the replicas. A long
    /// request or reply is not repeated while it is on its way, because a copy would slow it down.
    pub fn allow_for_network(&mut self, cx: &Context<'_>, for_vote: Duration) {
        let links = || self.round.iter().map(|replica| cx.replicas.link(*replica));
        let allowance =
            links().map(|link| link.round_trip * 2).max().unwrap_or_default() + for_vote;
        let mut retry_at = self.retry_at.map(|at| at + allowance.saturating_sub(self.allowance));
        if links().any(|link| link.is_busy()) {
            self.is_long = true;
            retry_at = retry_at.map(|at| at.max(cx.now + cx.setup.retry_after * 2 + allowance));
        }
        self.retry_at = retry_at;
        self.allowance = self.allowance.max(allowance);
    }

    // ---- replies ----

    /// Updates the response time of the sender, and of the replicas that have not answered yet.
    pub fn on_answer(&self, now: Duration, sender: Contact, replicas: &mut Replicas) {
        if self.is_abandoned {
            return;
        }
        if self.is_long {
            return replicas.on_answer(sender, None);
        }
        for (&replica, copies) in &self.sent {
            let elapsed = now.saturating_sub(copies.last_sent_at);
            if replica == sender {
                // The reply to a repeated request may belong to either copy (Karn's algorithm).
                let is_usable = copies.sent == 1 || !replicas.is_measured(sender);
                replicas.on_answer(sender, is_usable.then_some(elapsed));
            } else {
                replicas.on_outrun(replica, elapsed);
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

    /// Sends no further copy before this time, unless a member shows a majority. A copy for a silent member
    /// would make the outcome unknown.
    pub fn await_majority(&mut self, until: Duration) {
        self.majority_awaited_until = Some(until);
        self.retry_at = Some(until);
    }

    /// Returns whether the update waits for a member with a majority, and this one has not refused it.
    pub fn awaits_majority_at(&self, member: Contact) -> bool {
        self.majority_awaited_until.is_some() && !self.sent.contains_key(&member)
    }

    pub fn has_found_no_majority(&self, now: Duration) -> bool {
        self.majority_awaited_until.is_some_and(|until| now >= until)
    }

    /// Gives an abandoned update a new chance: earlier refusals do not end the wait of another caller.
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

    /// Returns whether the request has a refusal or an unusable reply. Only then can it be hopeless.
    pub fn has_failure(&self) -> bool {
        self.refusals > 0 || self.last_refusal.is_some() || self.bad_reply.is_some()
    }

    /// Returns whether waiting is useless: the session or the service refuses for good, or the answer is
    /// unobtainable.
    pub fn is_hopeless(&self, directory: &ReplicaDirectory) -> bool {
        let has_refused =
            |replica| self.sent.get(&replica).is_some_and(|copies| copies.refused > 0);
        let all_refuse = || directory.members().all(has_refused);
        let is_refused = match self.last_refusal {
            Some(Refusal::Encoding | Refusal::NotPermitted | Refusal::KeyReused) => true,
            Some(Refusal::DependencyFailed | Refusal::Damaged) => all_refuse(),
            // An outstanding copy can still be refused, which makes a new period safe. An absent member must
            // not keep the session waiting for that.
            Some(Refusal::OutsideWindow { .. }) if self.has_expired() => {
                let refusing = directory.members().filter(|member| has_refused(*member)).count();
                !self.may_be_recorded() || 2 * refusing > directory.members().count()
            }
            Some(Refusal::OutsideWindow { .. }) => all_refuse(),
            // One replica with changed types must not stop the clients of the others.
            Some(Refusal::OtherVersion { client, replica }) => {
                client.version == replica.version && all_refuse()
            }
            _ => self.is_refused_for_good(),
        };
        is_refused || self.bad_reply.is_some()
    }

    /// Returns whether repetitions would fail forever, and block all later requests of the session.
    pub fn is_refused_for_good(&self) -> bool {
        self.last_refusal.is_some_and(|reason| reason.ends_session() || reason.is_of_service())
    }

    /// Returns whether a copy of the update was sent and not refused. It may be recorded, now or later.
    ///
    /// A refused copy is not recorded later, because a connection delivers each message at most once.
    pub fn may_be_recorded(&self) -> bool {
        self.sent.values().any(|copies| copies.may_record && copies.refused < copies.sent)
    }

    /// Returns whether the session has to repeat the update after its caller has given up.
    pub fn must_repeat(&self) -> bool {
        self.may_be_recorded() && !self.is_refused_for_good() && !self.has_expired()
    }

    pub fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    /// Returns the error of an update that ends now. `missing` are its unavailable dependencies.
    pub fn update_error(
        &self,
        id: RequestId,
        is_ordered: bool,
        missing: Option<UnavailableDependencies>,
    ) -> ClientError {
        match self.last_refusal {
            // No replica ever applies this update. The end of a session does not prove that, because a
            // replica of another timeline can have recorded a copy.
            Some(reason @ Refusal::DecisionFailed) => ClientError::Refused(reason),
            refused if self.may_be_recorded() => ClientError::OutcomeUnknown {
                id,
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

    /// Returns the missing dependencies, unless a refusal is the cause. It can arrive before the statuses.
    fn blame(&self, missing: Option<UnavailableDependencies>) -> Option<UnavailableDependencies> {
        let is_refusal = self.is_refused_for_good()
            || matches!(self.last_refusal, Some(Refusal::DependencyFailed | Refusal::NoMajority));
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
    use chinwag_proto::{ClientId, Serial};

    const SECOND: Duration = Duration::from_secs(1);

    fn sent_to(replicas: &[u16]) -> Attempts {
        let mut attempts = Attempts::new(Vec::new(), None, Duration::ZERO, Duration::MAX);
        for replica in replicas {
            attempts.send(Duration::ZERO, Contact(*replica), ([127, 0, 0, 1], 9).into(), false);
        }
        attempts
    }

    fn has_no_effect(attempts: &Attempts) -> bool {
        let id = RequestId { client: ClientId(0), serial: Serial::default() };
        attempts.update_error(id, false, None).had_no_effect()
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
    fn intervals_between_repetitions_double_up_to_a_limit() {
        let mut attempts = sent_to(&[0]);

        let intervals = [(); 6].map(|()| {
            attempts.start_round(Duration::ZERO, SECOND);
            attempts.deadline().as_secs()
        });

        assert_eq!(intervals, [1, 2, 4, 8, 16, 16]);
    }
}
