//! The decisions of the holder of a lease: its requests, their times, and the meaning of the replies.
//! The caller sends, waits and reads the clock: the `Lease` of the runtime, or the simulator.

use crate::session::{Acknowledged, ClientError, REQUEST_TIMEOUT};
use chinwag_proto::{Refusal, Service};
use chinwag_services::{Condition, Store, StoreAnswer, StoreOp, StoreValue};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The holder renews this many times within the time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// The pause after a request that has failed without a decision.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The pause after the queue has declined a client, because it is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_secs(1);

/// Maximum time to live of a waiting place, in milliseconds. A waiter that dies delays the others so long.
const WAITING_TTL_MS_MAX: u64 = 10_000;

/// The time for an attempt, however short the wait is. It allows for an election.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(4);

/// How often a reply may come after the end of its own lease, before the client gives up.
const LATE_REPLIES_MAX: u32 = 3;

/// The reason why the lock with this key was not acquired, or did not last until its release.
#[derive(Debug)]
pub enum Failure {
    /// Another client was first in the queue during the whole wait.
    Taken(String),
    /// The lease has ended before its release.
    Lost(String),
    /// The confirmations keep arriving after the end of their leases.
    TooShort(String),
    /// A replica with a later version of the store could not tell the fencing number.
    OtherVersion(String),
    /// The last attempt got no decision.
    NoMajority(String),
    /// No majority has confirmed the release, for this reason.
    Unconfirmed(String, Box<ClientError>),
    /// A request has failed.
    Request(ClientError),
}

/// The wait for a lock. The client joins the queue, watches it, and renews its place until it is first.
pub struct Acquisition {
    terms: Terms,
    deadline: Option<Instant>,
    /// When the last attempt was sent.
    sent: Instant,
    stage: Stage,
    /// Whether an attempt before the last one may have joined the queue.
    may_have_joined: bool,
    late_replies: u32,
    /// Whether the client has renewed the first place, because most of its time was over.
    has_refreshed: bool,
}

/// The result of the last attempt.
#[derive(Clone, Copy)]
enum Stage {
    New,
    Undecided,
    Declined { retry_at: Instant },
    Queued { fence: u64, renew_at: Instant },
}

/// The next task of a client that wants a lock.
pub enum Next {
    /// Renew the lease.
    Hold(Arc<Holding>),
    /// Make the next attempt.
    Retry,
    /// Pass the next answer for the key to [`Acquisition::on_queue`], or make the next attempt at this time.
    /// The answer must reflect the last attempt, because an earlier place can have been the first one.
    Watch(Instant),
}

/// An update of a lease.
pub struct Request {
    /// The update.
    pub op: StoreOp,
    /// The time after which a reply is of no use.
    pub timeout: Duration,
}

impl Acquisition {
    /// Begins to take a lock. `holder` is a text that no other lease has. With a `wait` of `None`, the
    /// attempts never end.
    pub fn new(
        now: Instant,
        key: &str,
        holder: String,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Self {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let terms = Terms { key: key.into(), holder, ttl_ms };
        let deadline = wait.and_then(|wait| now.checked_add(wait));
        Self {
            terms,
            deadline,
            sent: now,
            stage: Stage::New,
            may_have_joined: false,
            late_replies: 0,
            has_refreshed: false,
        }
    }

    /// Returns the update that joins the queue or renews the place, unless the wait is over.
    pub fn attempt(&mut self, now: Instant) -> Result<Request, Failure> {
        let rest = self.deadline.map_or(Duration::MAX, |end| end.saturating_duration_since(now));
        let key = self.terms.key.clone();
        match self.stage {
            Stage::Undecided if rest.is_zero() => Err(Failure::NoMajority(key)),
            Stage::Declined { .. } | Stage::Queued { .. } if rest.is_zero() => {
                Err(Failure::Taken(key))
            }
            Stage::New | Stage::Undecided | Stage::Declined { .. } | Stage::Queued { .. } => {
                self.sent = now;
                self.stage = Stage::Undecided;
                let timeout = rest.clamp(ATTEMPT_TIMEOUT_MIN, REQUEST_TIMEOUT);
                Ok(Request { op: self.terms.lock(None), timeout })
            }
        }
    }

    /// Handles the result of the last attempt.
    pub fn on_reply(
        &mut self,
        now: Instant,
        result: Result<Acknowledged<StoreOp>, ClientError>,
    ) -> Result<Next, Failure> {
        let rest = self.end().saturating_duration_since(now);
        let may_have_joined = std::mem::replace(&mut self.may_have_joined, true);

        match result {
            Ok(Acknowledged { ts, outcome, .. }) if !rest.is_zero() => {
                let fence = match outcome {
                    Some(StoreOp::Lock { fence: Some(fence), .. }) => fence,
                    // The position of a renewal would exceed the numbers of clients that wait behind it.
                    None if may_have_joined => {
                        return Err(Failure::OtherVersion(self.terms.key.clone()));
                    }
                    _ => ts.ordered(),
                };
                let renew_at = now + rest / RENEWALS_PER_TTL;
                self.stage = Stage::Queued { fence, renew_at };
                self.late_replies = 0;
                // Even a client that does not want to wait must see the queue once.
                Ok(Next::Watch(renew_at))
            }
            Ok(_) if self.late_replies == LATE_REPLIES_MAX => {
                Err(Failure::TooShort(self.terms.key.clone()))
            }
            Ok(_) => {
                self.late_replies += 1;
                Ok(Next::Retry)
            }
            Err(ClientError::Declined(_)) => {
                let retry_at = now + FULL_QUEUE_PAUSE;
                self.stage = Stage::Declined { retry_at };
                Ok(self.watch_until(retry_at))
            }
            Err(
                ClientError::OutcomeUnknown { .. }
                | ClientError::EarlierUpdatePending
                | ClientError::Refused(Refusal::NoMajority | Refusal::ReadOnly)
                | ClientError::TimedOut { .. },
            ) => Ok(Next::Retry),
            Err(error) => Err(Failure::Request(error)),
        }
    }

    /// Handles an answer with the values of the key.
    pub fn on_queue(&mut self, now: Instant, answer: &StoreAnswer) -> Next {
        let StoreAnswer::Values(values) = answer else { return Next::Retry };
        let own = StoreValue::from(&self.terms.holder);
        let is_half_over =
            now + Duration::from_millis(self.terms.waiting_ttl_ms() / 2) > self.end();
        match (self.stage, values.iter().position(|value| *value == own)) {
            // The confirmation was late, so the lease could end before its first renewal. One further attempt
            // is allowed even after the wait.
            (Stage::Queued { .. }, Some(0)) if is_half_over && !self.has_refreshed => {
                self.has_refreshed = true;
                self.stage = Stage::New;
                Next::Retry
            }
            (Stage::Queued { fence, .. }, Some(0)) if now < self.end() => {
                Next::Hold(Arc::new(Holding::new(self.terms.clone(), fence, self.end())))
            }
            (Stage::Queued { renew_at, .. }, Some(_)) => self.watch_until(renew_at),
            (Stage::Declined { retry_at }, _) => self.watch_until(retry_at),
            (Stage::Queued { .. }, None) | (Stage::New | Stage::Undecided, _) => Next::Retry,
        }
    }

    /// Returns the update with which a client that gives up leaves the queue, if it is known to have a place.
    /// Any other place expires.
    pub fn leave(&self) -> Option<Request> {
        let request = Request { op: self.terms.unlock(), timeout: ATTEMPT_TIMEOUT_MIN };
        matches!(self.stage, Stage::Queued { .. }).then_some(request)
    }

    /// Returns the time until which the place of the last attempt is certain to last.
    fn end(&self) -> Instant {
        self.sent + Duration::from_millis(self.terms.waiting_ttl_ms())
    }

    fn watch_until(&self, time: Instant) -> Next {
        Next::Watch(self.deadline.map_or(time, |deadline| deadline.min(time)))
    }
}

/// A lock that was taken. Its holder shares this value with the thread or task that renews the lease.
pub struct Holding {
    terms: Terms,
    fence: u64,
    validity: Mutex<Validity>,
}

struct Validity {
    /// The end of the lease by this process's clock, or `None` once it is lost.
    ///
    /// The end counts from the moment at which a request was sent, because the store counts from a later one.
    end: Option<Instant>,
    pause_min: Duration,
}

impl Holding {
    fn new(terms: Terms, fence: u64, end: Instant) -> Self {
        let validity = Validity { end: Some(end), pause_min: Duration::ZERO };
        Self { terms, fence, validity: Mutex::new(validity) }
    }

    /// Returns the fencing number: the position of the update that has joined the queue.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Returns whether the lease is certain to last. Once it is false, it stays false.
    pub fn is_held(&self, now: Instant) -> bool {
        self.validity(now).end.is_some()
    }

    /// Returns how long the lease is certain to last, or `None` if it is lost.
    pub fn remaining(&self, now: Instant) -> Option<Duration> {
        Some(self.validity(now).end?.saturating_duration_since(now))
    }

    /// Returns the time until the next renewal, or `None` if the lease is lost.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        let Validity { end, pause_min } = *self.validity(now);
        let margin = self.terms.ttl() - self.terms.ttl() / RENEWALS_PER_TTL;
        Some(end?.saturating_duration_since(now).saturating_sub(margin).max(pause_min))
    }

    /// Returns the renewal to send now, or `None` if the lease is lost.
    pub fn renewal(&self, now: Instant) -> Option<Request> {
        Some(Request { op: self.terms.lock(Some(self.fence)), timeout: self.remaining(now)? })
    }

    /// Handles the result of the renewal that was sent at `sent`.
    pub fn on_renewal(&self, now: Instant, sent: Instant, result: Result<(), ClientError>) {
        let mut validity = self.validity(now);
        validity.pause_min = if result.is_ok() { Duration::ZERO } else { RETRY_PAUSE };
        match result {
            Ok(()) => validity.end = validity.end.and(Some(sent + self.terms.ttl())),
            Err(ClientError::Declined(_)) => validity.end = None,
            Err(_) => {}
        }
    }

    /// Ends the lease, because its holder may no longer see the writes of earlier holders.
    pub(crate) fn on_session_lost(&self) {
        self.validity.lock().unwrap_or_else(PoisonError::into_inner).end = None;
    }

    /// Returns the condition of a guarded write.
    pub fn guard(&self) -> Condition {
        Condition::Holder { key: self.terms.key.clone(), holder: self.terms.holder.clone() }
    }

    /// Returns an update that takes effect only while the lock is held. Errors: the lease is lost.
    pub fn guarded(&self, now: Instant, op: StoreOp) -> Result<StoreOp, Failure> {
        if !self.is_held(now) {
            return Err(Failure::Lost(self.terms.key.clone()));
        }
        Ok(op.only_if(self.guard()))
    }

    /// Handles the error of a guarded write.
    pub fn on_guarded_error(&self, now: Instant, error: ClientError) -> Failure {
        if !is_declined_by(&error, &self.guard()) {
            return Failure::Request(error);
        }
        self.validity(now).end = None;
        Failure::Lost(self.terms.key.clone())
    }

    /// Returns the update that frees the lock.
    pub fn release(&self) -> Request {
        Request { op: self.terms.unlock(), timeout: self.terms.ttl().min(REQUEST_TIMEOUT) }
    }

    /// Handles the result of the release. `was_held` is [`Holding::is_held`] at the end of the holder's work.
    pub fn on_release(
        &self,
        was_held: bool,
        result: Result<(), ClientError>,
    ) -> Result<(), Failure> {
        if !was_held || matches!(result, Err(ClientError::Declined(_))) {
            return Err(Failure::Lost(self.terms.key.clone()));
        }
        result.map_err(|cause| Failure::Unconfirmed(self.terms.key.clone(), cause.into()))
    }

    /// Finishes the `Debug` output of a type that wraps this one.
    pub fn describe(&self, mut fields: fmt::DebugStruct<'_, '_>) -> fmt::Result {
        fields.field("key", &self.terms.key).field("fence", &self.fence).finish_non_exhaustive()
    }

    fn validity(&self, now: Instant) -> MutexGuard<'_, Validity> {
        let mut validity = self.validity.lock().unwrap_or_else(PoisonError::into_inner);
        validity.end.take_if(|end| now >= *end);
        validity
    }
}

/// Returns whether this condition is the reason for the error of an update.
pub fn is_declined_by(error: &ClientError, condition: &Condition) -> bool {
    let expected = Store::refusal(&StoreOp::Unexpected(condition.key().into()));
    matches!(error, ClientError::Declined(reason) if Some(reason) == expected.as_ref())
}

#[derive(Clone)]
struct Terms {
    key: String,
    /// The value of the key, which no other lease has.
    holder: String,
    ttl_ms: u64,
}

impl Terms {
    fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    fn waiting_ttl_ms(&self) -> u64 {
        self.ttl_ms.min(WAITING_TTL_MS_MAX)
    }

    /// Only the holder names its fencing number.
    fn lock(&self, fence: Option<u64>) -> StoreOp {
        let Self { key, holder, ttl_ms } = self.clone();
        let ttl_ms = if fence.is_some() { ttl_ms } else { self.waiting_ttl_ms() };
        StoreOp::Lock { key, holder, ttl_ms, fence }
    }

    fn unlock(&self) -> StoreOp {
        StoreOp::Unlock { key: self.key.clone(), holder: self.holder.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::{RequestId, Timestamp};

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a client with a place of ten seconds whose confirmation took one, and the time of its request.
    fn queued(outcome: Option<StoreOp>) -> (Acquisition, Instant) {
        let start = Instant::now();
        let mut acquisition = Acquisition::new(start, "k", "ann".into(), 10 * SECOND, None);
        acquisition.on_reply(start + SECOND, Ok(confirmation(outcome))).unwrap();
        (acquisition, start)
    }

    fn confirmation(outcome: Option<StoreOp>) -> Acknowledged<StoreOp> {
        Acknowledged { id: RequestId::in_model(0, 0), ts: Timestamp::zero(1), outcome }
    }

    fn queue(holders: &[&str]) -> StoreAnswer {
        StoreAnswer::Values(holders.iter().map(|holder| (*holder).into()).collect())
    }

    fn holding() -> (Arc<Holding>, Instant) {
        let renewal =
            StoreOp::Lock { key: "k".into(), holder: "ann".into(), ttl_ms: 1, fence: Some(7) };
        let (mut acquisition, start) = queued(Some(renewal));
        let Next::Hold(holding) = acquisition.on_queue(start + SECOND, &queue(&["ann", "bob"]))
        else {
            panic!("not held")
        };
        assert_eq!(holding.fence(), 7);
        (holding, start)
    }

    #[test]
    fn only_the_first_place_holds_and_only_while_it_lasts() {
        let (mut acquisition, start) = queued(None);
        acquisition.has_refreshed = true;

        let next =
            [(2, &["bob", "ann"][..]), (2, &["bob"]), (10, &["ann"])].map(|(seconds, holders)| {
                acquisition.on_queue(start + seconds * SECOND, &queue(holders))
            });

        assert!(matches!(next, [Next::Watch(_), Next::Retry, Next::Watch(_)]));
    }

    #[test]
    fn late_confirmation_is_renewed_once_before_the_work_begins() {
        let mut now = Instant::now();
        let mut acquisition = Acquisition::new(now, "k", "ann".into(), 10 * SECOND, Some(SECOND));

        let next = [(); 2].map(|()| {
            let request = acquisition.attempt(now).unwrap();
            now += 6 * SECOND;
            acquisition.on_reply(now, Ok(confirmation(Some(request.op)))).unwrap();
            acquisition.on_queue(now, &queue(&["ann"]))
        });

        assert!(matches!(next, [Next::Retry, Next::Hold(_)]));
    }

    #[test]
    fn renewal_without_its_outcome_gives_no_fencing_number() {
        let (mut acquisition, start) = queued(None);
        acquisition.attempt(start + 4 * SECOND).unwrap();

        let next = acquisition.on_reply(start + 5 * SECOND, Ok(confirmation(None)));

        assert!(matches!(next, Err(Failure::OtherVersion(_))));
    }

    #[test]
    fn long_lease_begins_with_the_short_time_of_a_waiter() {
        let start = Instant::now();
        let mut acquisition = Acquisition::new(start, "k", "ann".into(), 3_600 * SECOND, None);

        let join = acquisition.attempt(start).unwrap().op;

        assert!(matches!(join, StoreOp::Lock { ttl_ms: 10_000, .. }), "{join:?}");
        assert_eq!(acquisition.end(), start + 10 * SECOND);
    }

    #[test]
    fn first_lease_counts_from_its_sending() {
        let (holding, start) = holding();

        assert_eq!([9, 10].map(|seconds| holding.is_held(start + seconds * SECOND)), [true, false]);
    }

    #[test]
    fn renewal_counts_from_its_sending() {
        let (holding, start) = holding();
        let sent = start + 5 * SECOND;

        holding.on_renewal(sent + SECOND, sent, Ok(()));

        assert_eq!([9, 10].map(|seconds| holding.is_held(sent + seconds * SECOND)), [true, false]);
    }

    #[test]
    fn late_renewal_does_not_revive_a_lease() {
        let (holding, start) = holding();
        let end = start + 10 * SECOND;

        holding.on_renewal(end, end - SECOND, Ok(()));

        assert!(!holding.is_held(end));
    }

    #[test]
    fn only_its_own_condition_ends_the_lease_of_a_guarded_write() {
        let (holding, start) = holding();

        let is_held = ["other", "k"].map(|key| {
            let reason = Store::refusal(&StoreOp::Unexpected(key.into())).unwrap();
            holding.on_guarded_error(start, ClientError::Declined(reason));
            holding.guarded(start, StoreOp::DeleteAll).is_ok()
        });

        assert_eq!(is_held, [true, false]);
    }
}
