//! The client's side of a distributed lock, without I/O. The runtime's `Lease` and the simulator send the
//! requests, wait, and read the clock.
//!
//! A lock is a key of the store whose values form a queue. Each client has a *place* in the queue, which
//! expires unless the client renews it. The client in the first place holds the lock, as a *lease*.
//! [`Acquisition`] waits for that place, and [`HeldLease`] keeps it. Each holder has a higher fencing token
//! than the ones before it.

use crate::client::{Acknowledged, ClientError, REQUEST_TIMEOUT};
use chinwag_proto::Refusal;
use chinwag_service::store::{Condition, StoreAnswer, StoreOp, StoreValue};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tracing::debug;

/// The holder renews this many times within the time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// The backoff after a request that was neither confirmed nor declined.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A waiting client doubles its backoff with each such request in a row, up to this limit. A holder does not,
/// because its lease would expire meanwhile.
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The backoff after the store has declined a client because the queue is full.
const FULL_QUEUE_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum time to live of a waiting client's place, in milliseconds. This bounds how long a crashed
/// waiter delays those behind it.
const WAITING_TTL_MS_MAX: u64 = 10_000;

/// How many confirmations in a row may arrive after the place that they confirm has expired, before the
/// client gives up.
const LATE_REPLIES_MAX: u32 = 3;

/// The reason why a lock was not acquired, or did not last until its release. Each `String` is the lock's
/// key.
#[derive(Debug)]
pub enum LeaseFailure {
    /// Another client was first in the queue during the whole wait.
    Taken(String),
    /// The lease has ended before its release.
    Lost(String),
    /// The time to live is too short: the lease keeps expiring before its confirmation arrives.
    TooShort(String),
    /// A replica with an incompatible version of the store has not reported the fencing token.
    OtherVersion(String),
    /// The wait is over, and the replicas have not shown in time who holds the lock.
    NoQuorum(String),
    /// No quorum has confirmed the release, for this reason.
    Unconfirmed(String, Box<ClientError>),
    /// A request has failed.
    Request(ClientError),
}

/// The wait for a lock. The client joins the queue, watches it, and renews its place until it is first.
pub struct Acquisition {
    params: LeaseParams,
    deadline: Option<Instant>,
    /// When the last attempt was sent.
    sent: Instant,
    stage: Stage,
    /// Whether an attempt that has ended may have joined the queue.
    may_have_joined: bool,
    /// Whether another client was first when this one last saw the queue.
    is_taken: bool,
    /// How many confirmations in a row have arrived after their place had expired.
    late_replies: u32,
    /// Whether the client has made its one extra renewal, because it reached the first place with less than
    /// half of its time to live left.
    has_refreshed: bool,
    /// The pause before the next attempt.
    backoff: Duration,
}

/// The result of the last attempt.
#[derive(Clone, Copy)]
enum Stage {
    /// The client has made no attempt yet, or is owed another one, even if the caller's wait is over.
    New,
    /// The attempt was sent, and has been neither confirmed nor declined.
    Undecided,
    /// The store has declined the attempt, for example because the queue is full.
    Declined { retry_at: Instant },
    /// The client has a place in the queue, with this fencing token.
    Queued { fence: u64, renew_at: Instant },
}

/// The next task of a client that wants a lock.
pub enum AcquisitionStep {
    /// The lock is acquired. Keep renewing this lease.
    Hold(Arc<HeldLease>),
    /// Make the next attempt, after [`Acquisition::backoff`].
    Retry,
    /// Watch the lock's key, and pass the next answer to [`Acquisition::on_queue`]. If none arrives by this
    /// time, make the next attempt.
    ///
    /// The answer must reflect the last attempt, because an older one could show the client first in a place
    /// that has since expired.
    Watch(Instant),
}

/// An update that the caller must send to acquire, renew or release a lock.
pub struct LeaseRequest {
    /// The update.
    pub op: StoreOp,
    /// The time after which a reply is of no use.
    pub timeout: Duration,
}

impl Acquisition {
    /// Begins to acquire the lock `key`. `holder` must be unique among all leases. `ttl` is how long the
    /// lease lasts without a renewal.
    ///
    /// `wait` limits the time in the queue, and `None` means forever. It shortens no request, so a client
    /// that does not want to wait still gets a free lock from slow replicas.
    pub fn new(
        now: Instant,
        key: &str,
        holder: String,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Self {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let params = LeaseParams { key: key.into(), holder, ttl_ms };
        let deadline = wait.and_then(|wait| now.checked_add(wait));

        Self {
            params,
            deadline,
            sent: now,
            stage: Stage::New,
            may_have_joined: false,
            is_taken: false,
            late_replies: 0,
            has_refreshed: false,
            backoff: RETRY_BACKOFF,
        }
    }

    /// Returns the update that joins the queue or renews the place, unless the wait is over.
    pub fn attempt(&mut self, now: Instant) -> Result<LeaseRequest, LeaseFailure> {
        if self.is_over(now) {
            let key = self.params.key.clone();
            match self.stage {
                // The wait limits only the time in the queue, so even a client that does not want to wait
                // gets a free lock.
                Stage::New => {}
                Stage::Declined { .. } => return Err(LeaseFailure::Taken(key)),
                Stage::Queued { .. } if self.is_taken => return Err(LeaseFailure::Taken(key)),
                // No answer shows that another client holds the lock, so we must not report that.
                Stage::Undecided | Stage::Queued { .. } => return Err(LeaseFailure::NoQuorum(key)),
            }
        }

        self.sent = now;
        self.stage = Stage::Undecided;
        Ok(LeaseRequest { op: self.params.lock(None), timeout: REQUEST_TIMEOUT })
    }

    /// Handles the result of the last attempt.
    pub fn on_reply(
        &mut self,
        now: Instant,
        result: Result<Acknowledged<StoreOp>, ClientError>,
    ) -> Result<AcquisitionStep, LeaseFailure> {
        // Only an unbroken series of failures lengthens the backoff.
        let last_backoff = self.backoff;
        self.backoff = RETRY_BACKOFF;

        let may_be_renewal = self.may_have_joined;
        let had_no_effect = result.as_ref().is_err_and(ClientError::had_no_effect);
        if !had_no_effect {
            self.may_have_joined = true;
        }

        match result {
            Ok(_) if now >= self.place_end() => self.on_late_confirmation(),
            Ok(Acknowledged { ts, outcome, .. }) => {
                let fence = match outcome {
                    // The update has renewed a place, which keeps its fencing token.
                    Some(StoreOp::Lock { fence: Some(fence), .. }) => fence,
                    // A replica of an incompatible version reports no outcome. We cannot use the position of
                    // this update instead: that of a renewal would exceed the fencing tokens of the clients
                    // behind us.
                    None if may_be_renewal => {
                        return Err(LeaseFailure::OtherVersion(self.params.key.clone()));
                    }
                    // The update has joined the queue, so its position in the total order is the token.
                    Some(_) | None => ts.ordered(),
                };
                Ok(self.on_queued(now, fence))
            }
            Err(ClientError::Declined(_)) => {
                let retry_at = now + FULL_QUEUE_BACKOFF;
                self.stage = Stage::Declined { retry_at };
                Ok(self.watch_until(retry_at))
            }
            // These failures can be temporary. Another attempt is safe even if this one takes effect, because
            // the store treats it as a renewal of the same place.
            Err(
                ClientError::OutcomeUnknown { .. }
                | ClientError::EarlierUpdatePending
                | ClientError::Refused(Refusal::NoQuorum | Refusal::ReadOnly)
                | ClientError::Unavailable { refusal: Refusal::ReadOnly, .. }
                | ClientError::TimedOut { .. },
            ) => {
                self.backoff = (last_backoff * 2).min(RETRY_BACKOFF_MAX);
                Ok(AcquisitionStep::Retry)
            }
            Err(error) => Err(LeaseFailure::Request(error)),
        }
    }

    /// Handles the current queue, which is the answer to a query for the lock's key.
    pub fn on_queue(&mut self, now: Instant, answer: &StoreAnswer) -> AcquisitionStep {
        let StoreAnswer::Values(values) = answer else { return AcquisitionStep::Retry };
        let own = StoreValue::from(&self.params.holder);
        let place = values.iter().position(|value| *value == own);
        self.is_taken = values.first().is_some_and(|first| *first != own);

        match self.stage {
            Stage::New | Stage::Undecided => AcquisitionStep::Retry,
            Stage::Declined { retry_at } => self.watch_until(retry_at),
            Stage::Queued { fence, renew_at } => match place {
                Some(0) => self.on_first_place(now, fence, renew_at),
                Some(_) => self.watch_until(renew_at),
                // The answer reflects our last attempt, so the place is gone, and we must join again.
                None => AcquisitionStep::Retry,
            },
        }
    }

    /// Returns how long to pause before the next attempt, at most until the end of the caller's wait.
    pub fn backoff(&self, now: Instant) -> Duration {
        match self.deadline {
            Some(deadline) => self.backoff.min(deadline.saturating_duration_since(now)),
            None => self.backoff,
        }
    }

    /// Returns the update that leaves the queue, for a client that gives up. Returns `None` if no attempt can
    /// have joined it. An attempt whose outcome is unknown counts, because it may have taken the lock.
    pub fn leave(&self) -> Option<LeaseRequest> {
        if !self.may_have_joined {
            return None;
        }
        Some(LeaseRequest { op: self.params.unlock(), timeout: REQUEST_TIMEOUT })
    }

    /// Handles the confirmation of a place that still lasts.
    fn on_queued(&mut self, now: Instant, fence: u64) -> AcquisitionStep {
        let remaining = self.place_end().saturating_duration_since(now);
        let renew_at = now + remaining / RENEWALS_PER_TTL;
        self.stage = Stage::Queued { fence, renew_at };
        self.late_replies = 0;

        if self.is_over(renew_at) {
            // Even a client that does not want to wait must see the queue once. No renewal will follow, so
            // that answer is useful for as long as the place lasts.
            return AcquisitionStep::Watch(self.place_end());
        }
        AcquisitionStep::Watch(renew_at)
    }

    /// Handles the confirmation of a place that may already have expired.
    fn on_late_confirmation(&mut self) -> Result<AcquisitionStep, LeaseFailure> {
        assert!(
            self.late_replies <= LATE_REPLIES_MAX,
            "the client has missed its limit of late replies"
        );
        if self.late_replies == LATE_REPLIES_MAX {
            return Err(LeaseFailure::TooShort(self.params.key.clone()));
        }

        // A quorum has answered, so the client tries again even after the caller's deadline.
        self.stage = Stage::New;
        self.late_replies += 1;
        Ok(AcquisitionStep::Retry)
    }

    /// Handles an answer that shows this client first in the queue.
    fn on_first_place(&mut self, now: Instant, fence: u64, renew_at: Instant) -> AcquisitionStep {
        let end = self.place_end();
        let half_ttl = Duration::from_millis(self.params.waiting_ttl_ms() / 2);

        let is_half_over = now + half_ttl > end;
        if is_half_over && !self.has_refreshed {
            // The confirmation was late, so the lease could end before its first renewal. One further attempt
            // is allowed even after the caller's deadline.
            self.has_refreshed = true;
            self.stage = Stage::New;
            return AcquisitionStep::Retry;
        }

        if now >= end {
            // The place may have expired since the replica answered, so it must be renewed first.
            return self.watch_until(renew_at);
        }

        debug!(position = fence, "acquired a lock");
        AcquisitionStep::Hold(Arc::new(HeldLease::new(self.params.clone(), fence, end)))
    }

    /// Returns whether the caller's wait is over at this time.
    fn is_over(&self, time: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= time)
    }

    /// Returns the time until which the place that the last attempt has taken or renewed is certain to last.
    fn place_end(&self) -> Instant {
        self.sent + Duration::from_millis(self.params.waiting_ttl_ms())
    }

    /// Returns the step that watches the queue until `time`, or until the caller's wait is over.
    fn watch_until(&self, time: Instant) -> AcquisitionStep {
        match self.deadline {
            Some(deadline) => AcquisitionStep::Watch(deadline.min(time)),
            None => AcquisitionStep::Watch(time),
        }
    }
}

/// A lock that was taken. Its holder shares this value with the thread or task that renews the lease.
pub struct HeldLease {
    params: LeaseParams,
    fence: u64,
    validity: Mutex<Validity>,
}

/// The part of a [`HeldLease`] that changes with each renewal.
struct Validity {
    /// The end of the lease by this process's clock, or `None` once it is lost.
    ///
    /// The time to live counts from when the request was sent. The store starts counting later, so the holder
    /// considers the lease lost before the store does.
    end: Option<Instant>,
    /// The minimum time until the next renewal, which is non-zero after a failed one.
    backoff: Duration,
}

impl HeldLease {
    fn new(params: LeaseParams, fence: u64, end: Instant) -> Self {
        let validity = Validity { end: Some(end), backoff: Duration::ZERO };
        Self { params, fence, validity: Mutex::new(validity) }
    }

    /// Returns the fencing token: the position, among all ordered updates, of the update with which the
    /// holder joined the queue.
    pub fn fencing_token(&self) -> u64 {
        self.fence
    }

    /// Returns whether the lease is certainly still valid at `now`. Once this is false, it stays false.
    pub fn is_held(&self, now: Instant) -> bool {
        self.validity(now).end.is_some()
    }

    /// Returns how long the lease is certain to last, or `None` if it is lost.
    pub fn remaining(&self, now: Instant) -> Option<Duration> {
        let end = self.validity(now).end?;
        Some(end.saturating_duration_since(now))
    }

    /// Returns the time until the next renewal, or `None` if the lease is lost.
    pub fn time_until_renewal(&self, now: Instant) -> Option<Duration> {
        let Validity { end, backoff } = *self.validity(now);
        let remaining = end?.saturating_duration_since(now);

        // A renewal is due when only this much of the lease is left, which leaves time for retries.
        let margin = self.params.ttl() - self.params.ttl() / RENEWALS_PER_TTL;
        Some(remaining.saturating_sub(margin).max(backoff))
    }

    /// Returns the renewal to send now, or `None` if the lease is lost.
    pub fn renewal(&self, now: Instant) -> Option<LeaseRequest> {
        let timeout = self.remaining(now)?;
        Some(LeaseRequest { op: self.params.lock(Some(self.fence)), timeout })
    }

    /// Handles the result of the renewal that was sent at `sent`.
    pub fn on_renewal(&self, now: Instant, sent: Instant, result: Result<(), ClientError>) {
        let mut validity = self.validity(now);
        validity.backoff = if result.is_ok() { Duration::ZERO } else { RETRY_BACKOFF };

        match result {
            // A lost lease stays lost, because its holder may already have been told.
            Ok(()) if validity.end.is_none() => {}
            Ok(()) => validity.end = Some(sent + self.params.ttl()),
            Err(ClientError::Declined(_)) => {
                debug!(position = self.fence, "lost a lease, because its renewal was declined");
                validity.end = None;
            }
            // The lease still lasts until its previous end, and a retry may extend it.
            Err(_) => {}
        }
    }

    /// Ends the lease, because its holder may no longer see the writes of earlier holders.
    pub(crate) fn on_session_lost(&self) {
        self.validity.lock().unwrap_or_else(PoisonError::into_inner).end = None;
    }

    /// Returns the condition that this client holds the lock. A write with this condition is a *guarded*
    /// write.
    pub fn guard(&self) -> Condition {
        Condition::Holder { key: self.params.key.clone(), holder: self.params.holder.clone() }
    }

    /// Wraps `op` so that it takes effect only while the lock is held. Fails if the lease is already lost.
    pub fn guarded(&self, now: Instant, op: StoreOp) -> Result<StoreOp, LeaseFailure> {
        if !self.is_held(now) {
            return Err(LeaseFailure::Lost(self.params.key.clone()));
        }
        Ok(op.only_if(self.guard()))
    }

    /// Converts the error of a guarded write, and ends the lease if the store says that we no longer hold the
    /// lock.
    pub fn on_guarded_error(&self, now: Instant, error: ClientError) -> LeaseFailure {
        if !is_declined_by(&error, &self.guard()) {
            return LeaseFailure::Request(error);
        }

        debug!(position = self.fence, "lost a lease, because a guarded write was declined");
        self.validity(now).end = None;
        LeaseFailure::Lost(self.params.key.clone())
    }

    /// Returns the update that frees the lock.
    pub fn release(&self) -> LeaseRequest {
        LeaseRequest { op: self.params.unlock(), timeout: self.params.ttl().min(REQUEST_TIMEOUT) }
    }

    /// Handles the result of the release. `was_held` is [`HeldLease::is_held`] at the end of the holder's
    /// work.
    pub fn on_release(
        &self,
        was_held: bool,
        result: Result<(), ClientError>,
    ) -> Result<(), LeaseFailure> {
        let key = self.params.key.clone();
        if !was_held {
            return Err(LeaseFailure::Lost(key));
        }

        match result {
            Ok(()) => Ok(()),
            // The store declines a release if the client no longer has a place in the queue.
            Err(ClientError::Declined(_)) => Err(LeaseFailure::Lost(key)),
            Err(cause) => Err(LeaseFailure::Unconfirmed(key, Box::new(cause))),
        }
    }

    /// Finishes the `Debug` output of a type that wraps this one.
    pub fn describe(&self, mut fields: fmt::DebugStruct<'_, '_>) -> fmt::Result {
        fields.field("key", &self.params.key).field("fence", &self.fence).finish_non_exhaustive()
    }

    /// Locks the validity, and marks the lease as lost if it has expired.
    fn validity(&self, now: Instant) -> MutexGuard<'_, Validity> {
        let mut validity = self.validity.lock().unwrap_or_else(PoisonError::into_inner);
        if validity.end.is_some_and(|end| now >= end) {
            validity.end = None;
            debug!(position = self.fence, "a lease expired");
        }
        validity
    }
}

/// Returns whether this condition is the reason for the error of an update.
pub fn is_declined_by(error: &ClientError, condition: &Condition) -> bool {
    matches!(error, ClientError::Declined(decline) if decline.key() == Some(condition.key()))
}

/// The parameters that all updates of one lease share.
#[derive(Clone)]
struct LeaseParams {
    key: String,
    /// The unique value that represents this client in the queue.
    holder: String,
    ttl_ms: u64,
}

impl LeaseParams {
    fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// Returns the time to live of the client's place while it waits for the lock.
    fn waiting_ttl_ms(&self) -> u64 {
        self.ttl_ms.min(WAITING_TTL_MS_MAX)
    }

    /// Returns the update that joins the queue or renews a place. Only the holder passes its fencing token,
    /// and gets the full time to live.
    fn lock(&self, fence: Option<u64>) -> StoreOp {
        let Self { key, holder, ttl_ms } = self.clone();
        let ttl_ms = if fence.is_some() { ttl_ms } else { self.waiting_ttl_ms() };
        StoreOp::Lock { key, holder, ttl_ms, fence }
    }

    /// Returns the update that releases the lock or leaves the queue.
    fn unlock(&self) -> StoreOp {
        StoreOp::Unlock { key: self.key.clone(), holder: self.holder.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::causal::{RequestId, Timestamp};

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a queued client and the time of its request. Its place lasts ten seconds, and was confirmed
    /// after one.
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

    fn holding() -> (Arc<HeldLease>, Instant) {
        let renewal =
            StoreOp::Lock { key: "k".into(), holder: "ann".into(), ttl_ms: 1, fence: Some(7) };
        let (mut acquisition, start) = queued(Some(renewal));
        let AcquisitionStep::Hold(holding) =
            acquisition.on_queue(start + SECOND, &queue(&["ann", "bob"]))
        else {
            panic!("not held")
        };
        assert_eq!(holding.fencing_token(), 7);
        (holding, start)
    }

    #[test]
    fn waiter_backs_off_until_an_attempt_is_confirmed() {
        let (mut acquisition, now) = queued(None);
        let refused = || Err(ClientError::Refused(Refusal::NoQuorum));
        let renewal =
            StoreOp::Lock { key: "k".into(), holder: "ann".into(), ttl_ms: 1, fence: Some(7) };
        let results =
            std::iter::repeat_with(refused).take(5).chain([Ok(confirmation(Some(renewal)))]);

        let pauses_ms = results.map(|result| {
            acquisition.on_reply(now, result).unwrap();
            acquisition.backoff(now).as_millis()
        });

        assert_eq!(pauses_ms.collect::<Vec<_>>(), [100, 200, 400, 800, 1_000, 50]);
    }

    #[test]
    fn only_the_first_place_holds_and_only_while_it_lasts() {
        let (mut acquisition, start) = queued(None);
        acquisition.has_refreshed = true;

        let next =
            [(2, &["bob", "ann"][..]), (2, &["bob"]), (10, &["ann"])].map(|(seconds, holders)| {
                acquisition.on_queue(start + seconds * SECOND, &queue(holders))
            });

        assert!(matches!(
            next,
            [AcquisitionStep::Watch(_), AcquisitionStep::Retry, AcquisitionStep::Watch(_)]
        ));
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

        assert!(matches!(next, [AcquisitionStep::Retry, AcquisitionStep::Hold(_)]));
    }

    /// Returns a client that does not want to wait, and the time at which it has sent its attempt.
    fn impatient() -> (Acquisition, Instant) {
        let start = Instant::now();
        let mut acquisition =
            Acquisition::new(start, "k", "ann".into(), 10 * SECOND, Some(Duration::ZERO));
        assert_eq!(acquisition.attempt(start).unwrap().timeout, REQUEST_TIMEOUT);
        (acquisition, start)
    }

    #[test]
    fn wait_shortens_neither_attempt_nor_look_at_queue() {
        let (mut acquisition, start) = impatient();

        let next = acquisition.on_reply(start + SECOND, Ok(confirmation(None)));

        assert!(matches!(next, Ok(AcquisitionStep::Watch(until)) if until == start + 10 * SECOND));
    }

    #[test]
    fn lock_is_taken_only_if_the_queue_shows_it() {
        let (mut acquisition, start) = impatient();
        acquisition.on_reply(start, Ok(confirmation(None))).unwrap();

        let unseen = acquisition.attempt(start).err();
        acquisition.on_queue(start, &queue(&["bob", "ann"]));
        let seen = acquisition.attempt(start).err();

        assert!(matches!(unseen, Some(LeaseFailure::NoQuorum(_))), "{unseen:?}");
        assert!(matches!(seen, Some(LeaseFailure::Taken(_))), "{seen:?}");
    }

    #[test]
    fn late_confirmation_is_retried_after_the_wait() {
        let (mut acquisition, start) = impatient();
        let end = start + 10 * SECOND;

        acquisition.on_reply(end, Ok(confirmation(None))).unwrap();

        assert!(acquisition.attempt(end).is_ok());
    }

    #[test]
    fn client_leaves_a_queue_that_it_may_have_joined() {
        let errors = [
            ClientError::Refused(Refusal::NoQuorum),
            ClientError::SessionLost { may_take_effect: true },
        ];

        let leaves = errors.map(|error| {
            let (mut acquisition, start) = impatient();
            let _ = acquisition.on_reply(start, Err(error));
            acquisition.leave().is_some()
        });

        assert_eq!(leaves, [false, true]);
    }

    #[test]
    fn renewal_without_its_outcome_gives_no_fencing_token() {
        let (mut acquisition, start) = queued(None);
        acquisition.attempt(start + 4 * SECOND).unwrap();

        let next = acquisition.on_reply(start + 5 * SECOND, Ok(confirmation(None)));

        assert!(matches!(next, Err(LeaseFailure::OtherVersion(_))));
    }

    #[test]
    fn long_lease_begins_with_the_short_time_of_a_waiter() {
        let start = Instant::now();
        let mut acquisition = Acquisition::new(start, "k", "ann".into(), 3_600 * SECOND, None);

        let join = acquisition.attempt(start).unwrap().op;

        assert!(matches!(join, StoreOp::Lock { ttl_ms: 10_000, .. }), "{join:?}");
        assert_eq!(acquisition.place_end(), start + 10 * SECOND);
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
            let decline =
                crate::client::Decline { reason: "any text".into(), key: Some(key.into()) };
            holding.on_guarded_error(start, ClientError::Declined(decline));
            holding.guarded(start, StoreOp::DeleteAll).is_ok()
        });

        assert_eq!(is_held, [true, false]);
    }
}
