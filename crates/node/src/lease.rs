//! The decisions of the holder of a lease: its requests, their times, and the meaning of the replies.
//! The caller sends, waits and reads the clock: `Lease` and `AsyncLease` of the runtime, or the simulator.

use crate::{
    session::{ClientError, REQUEST_TIMEOUT},
    wire::Notification,
};
use chinwag_proto::Timestamp;
use chinwag_services::{Blob, Condition, Store, StoreAnswer, StoreOp};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The holder renews this many times within the time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// The pause after a request that has failed without a decision.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A waiting client tries again after this time, because its replica may not hear of the release.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// How often a reply may come after the end of its own lease, before the client gives up.
const LATE_REPLIES_MAX: u32 = 3;

/// The reason why the lock with this key was not acquired, or did not last until its release.
#[derive(Debug)]
pub enum Failure {
    /// The key had a value during the whole wait.
    Taken(String),
    /// The lease has ended before its release.
    Lost(String),
    /// The confirmations keep arriving after the end of their leases.
    TooShort(String),
    /// The last attempt got no decision.
    NoMajority(String),
    /// A request has failed.
    Request(ClientError),
}

/// The attempts to take a lock.
pub struct Acquisition {
    terms: Terms,
    deadline: Option<Instant>,
    /// When the last attempt was sent.
    sent: Instant,
    /// Whether an earlier attempt may have taken the lock.
    may_hold: bool,
    late_replies: u32,
}

/// The task after an attempt.
pub enum Next {
    /// Renew the lease.
    Hold(Arc<Holding>),
    /// Make the next attempt.
    Retry,
    /// Wait for the key to be free, at most until this time, and call [`Acquisition::on_wait`].
    Wait(Instant),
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
        Self { terms, deadline, sent: now, may_hold: false, late_replies: 0 }
    }

    /// Returns the update to send now.
    pub fn attempt(&mut self, now: Instant) -> StoreOp {
        self.sent = now;
        let is_absent = Condition::Absent(self.terms.key.clone());
        self.terms.write_if(if self.may_hold { self.terms.is_holder() } else { is_absent })
    }

    /// Handles the result of the last attempt: the timestamp of its update, or its error.
    pub fn on_reply(
        &mut self,
        now: Instant,
        result: Result<Timestamp, ClientError>,
    ) -> Result<Next, Failure> {
        match result {
            Ok(ts) if now - self.sent < self.terms.ttl() => {
                let holding = Holding::new(self.terms.clone(), ts.ordered(), self.sent);
                return Ok(Next::Hold(Arc::new(holding)));
            }
            Ok(_) if self.late_replies == LATE_REPLIES_MAX => {
                return Err(Failure::TooShort(self.terms.key.clone()));
            }
            Ok(_) => {
                self.late_replies += 1;
                self.may_hold = true;
            }
            Err(ClientError::Declined(_)) if self.may_hold => self.may_hold = false,
            Err(ClientError::Declined(_)) => {
                let until = self.deadline.into_iter().fold(now + WAIT_MAX, Instant::min);
                return Ok(Next::Wait(until));
            }
            Err(
                ClientError::OutcomeUnknown { .. }
                | ClientError::EarlierUpdatePending
                | ClientError::TimedOut,
            ) => {
                self.check_deadline(now, Failure::NoMajority)?;
                self.may_hold = true;
            }
            Err(error) => return Err(Failure::Request(error)),
        }
        Ok(Next::Retry)
    }

    /// Handles the end of a wait. Without an error, the next attempt follows.
    pub fn on_wait(&self, now: Instant, is_free: bool) -> Result<(), Failure> {
        if is_free { Ok(()) } else { self.check_deadline(now, Failure::Taken) }
    }

    fn check_deadline(&self, now: Instant, failure: fn(String) -> Failure) -> Result<(), Failure> {
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            return Err(failure(self.terms.key.clone()));
        }
        Ok(())
    }
}

/// Returns whether a notification about the key of a lock shows no holder.
pub fn is_free(news: &Notification<Store>) -> bool {
    news.answer == Some(StoreAnswer::Values(Vec::new()))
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

/// An update that renews a lease.
pub struct Renewal {
    /// The update.
    pub op: StoreOp,
    /// The argument for [`Holding::on_renewal`].
    pub sent: Instant,
    /// The rest of the lease, after which a reply is of no use.
    pub timeout: Duration,
}

impl Holding {
    fn new(terms: Terms, fence: u64, sent: Instant) -> Self {
        let validity = Validity { end: Some(sent + terms.ttl()), pause_min: Duration::ZERO };
        Self { terms, fence, validity: Mutex::new(validity) }
    }

    /// Returns the fencing number: the position of the update that took the lock.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Returns whether the lease is certain to last. Once it is false, it stays false.
    pub fn is_held(&self, now: Instant) -> bool {
        self.validity(now).end.is_some()
    }

    /// Returns the time until the next renewal, or `None` if the lease is lost.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        let Validity { end, pause_min } = *self.validity(now);
        let margin = self.terms.ttl() - self.terms.ttl() / RENEWALS_PER_TTL;
        Some(end?.saturating_duration_since(now).saturating_sub(margin).max(pause_min))
    }

    /// Returns the renewal to send now, or `None` if the lease is lost.
    pub fn renewal(&self, now: Instant) -> Option<Renewal> {
        let timeout = self.validity(now).end?.saturating_duration_since(now);
        Some(Renewal { op: self.terms.write_if(self.terms.is_holder()), sent: now, timeout })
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

    /// Returns the update that frees the lock.
    pub fn release(&self) -> StoreOp {
        let changes = vec![StoreOp::Delete(self.terms.key.clone())];
        StoreOp::Batch { conditions: vec![self.terms.is_holder()], changes }
    }

    /// Returns how long to wait for the result of the release.
    pub fn release_timeout(&self) -> Duration {
        self.terms.ttl().min(REQUEST_TIMEOUT)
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
        result.map_err(Failure::Request)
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

    fn is_holder(&self) -> Condition {
        Condition::Equals { key: self.key.clone(), value: self.holder.clone() }
    }

    fn write_if(&self, condition: Condition) -> StoreOp {
        let value = Blob::Text(self.holder.clone());
        let write = StoreOp::Write { key: self.key.clone(), value, ttl_ms: Some(self.ttl_ms) };
        StoreOp::Batch { conditions: vec![condition], changes: vec![write] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::Service;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns a lease of ten minutes whose confirmation took one, and the time of its request.
    fn holding() -> (Arc<Holding>, Instant) {
        let start = Instant::now();
        let mut acquisition = Acquisition::new(start, "k", "ann".into(), 10 * MINUTE, None);
        let next = acquisition.on_reply(start + MINUTE, Ok(Timestamp::zero(1)));
        let Ok(Next::Hold(holding)) = next else { panic!("not held") };
        (holding, start)
    }

    #[test]
    fn first_lease_counts_from_its_sending() {
        let (holding, start) = holding();

        assert_eq!([9, 10].map(|minutes| holding.is_held(start + minutes * MINUTE)), [true, false]);
    }

    #[test]
    fn renewal_counts_from_its_sending() {
        let (holding, start) = holding();
        let Renewal { sent, .. } = holding.renewal(start + 5 * MINUTE).unwrap();

        holding.on_renewal(sent + MINUTE, sent, Ok(()));

        assert_eq!([9, 10].map(|minutes| holding.is_held(sent + minutes * MINUTE)), [true, false]);
    }

    #[test]
    fn late_renewal_does_not_revive_a_lease() {
        let (holding, start) = holding();
        let end = start + 10 * MINUTE;

        holding.on_renewal(end, end - MINUTE, Ok(()));

        assert!(!holding.is_held(end));
    }

    #[test]
    fn release_spares_the_lock_of_another_holder() {
        let (holding, start) = holding();
        let taken = Acquisition::new(start, "k", "bob".into(), MINUTE, None).attempt(start);

        let decided = Store::default().decide(&[taken], &holding.release());

        assert_eq!(decided, StoreOp::Unexpected("k".into()));
    }
}
