//! The decisions of the holder of a lease: its requests, their times, and the meaning of the replies.
//! `lease.rs` and `async_lease.rs` send and wait.

use super::{LeaseError, random_client_id};
use chinwag_node::{
    session::{Acknowledged, ClientError, REQUEST_TIMEOUT},
    wire::Notification,
};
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
    pub fn new(key: &str, ttl: Duration, wait: Option<Duration>) -> Result<Self, LeaseError> {
        let holder = format!("process {} ({:016x})", std::process::id(), random_client_id()?.0);
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let terms = Terms { key: key.into(), holder, ttl_ms };
        let now = Instant::now();
        let deadline = wait.and_then(|wait| now.checked_add(wait));
        Ok(Self { terms, deadline, sent: now, may_hold: false, late_replies: 0 })
    }

    /// Returns the update to send now.
    pub fn attempt(&mut self) -> StoreOp {
        self.sent = Instant::now();
        let is_absent = Condition::Absent(self.terms.key.clone());
        self.terms.write_if(if self.may_hold { self.terms.is_holder() } else { is_absent })
    }

    pub fn on_reply(
        &mut self,
        result: Result<Acknowledged<StoreOp>, ClientError>,
    ) -> Result<Next, LeaseError> {
        match result {
            Ok(done) if self.sent.elapsed() < self.terms.ttl() => {
                let holding = Holding::new(self.terms.clone(), done.ts.ordered(), self.sent);
                return Ok(Next::Hold(Arc::new(holding)));
            }
            Ok(_) if self.late_replies == LATE_REPLIES_MAX => {
                return Err(LeaseError::TooShort(self.terms.key.clone()));
            }
            Ok(_) => {
                self.late_replies += 1;
                self.may_hold = true;
            }
            Err(ClientError::Declined(_)) if self.may_hold => self.may_hold = false,
            Err(ClientError::Declined(_)) => {
                let until = self.deadline.into_iter().fold(Instant::now() + WAIT_MAX, Instant::min);
                return Ok(Next::Wait(until));
            }
            Err(
                ClientError::OutcomeUnknown { .. }
                | ClientError::EarlierUpdatePending
                | ClientError::TimedOut,
            ) => {
                self.check_deadline(LeaseError::NoMajority)?;
                self.may_hold = true;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(Next::Retry)
    }

    /// Handles the end of a wait. Without an error, the next attempt follows.
    pub fn on_wait(&self, is_free: bool) -> Result<(), LeaseError> {
        if is_free { Ok(()) } else { self.check_deadline(LeaseError::Taken) }
    }

    fn check_deadline(&self, failure: fn(String) -> LeaseError) -> Result<(), LeaseError> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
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
    pub op: StoreOp,
    pub sent: Instant,
    pub timeout: Duration,
}

impl Holding {
    fn new(terms: Terms, fence: u64, sent: Instant) -> Self {
        let validity = Validity { end: Some(sent + terms.ttl()), pause_min: Duration::ZERO };
        Self { terms, fence, validity: Mutex::new(validity) }
    }

    pub fn fence(&self) -> u64 {
        self.fence
    }

    pub fn is_held(&self) -> bool {
        self.validity().end.is_some()
    }

    /// Returns the time until the next renewal, or `None` if the lease is lost.
    pub fn pause(&self) -> Option<Duration> {
        let Validity { end, pause_min } = *self.validity();
        let margin = self.terms.ttl() - self.terms.ttl() / RENEWALS_PER_TTL;
        Some(end?.saturating_duration_since(Instant::now()).saturating_sub(margin).max(pause_min))
    }

    /// Returns the renewal to send now, or `None` if the lease is lost.
    pub fn renewal(&self) -> Option<Renewal> {
        let sent = Instant::now();
        let timeout = self.validity().end?.saturating_duration_since(sent);
        Some(Renewal { op: self.terms.write_if(self.terms.is_holder()), sent, timeout })
    }

    pub fn on_renewal(&self, sent: Instant, result: Result<(), ClientError>) {
        let mut validity = self.validity();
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

    pub fn release_timeout(&self) -> Duration {
        self.terms.ttl().min(REQUEST_TIMEOUT)
    }

    /// Handles the result of the release. `was_held` is [`Holding::is_held`] at the end of the holder's work.
    pub fn on_release(
        &self,
        was_held: bool,
        result: Result<(), ClientError>,
    ) -> Result<(), LeaseError> {
        if !was_held || matches!(result, Err(ClientError::Declined(_))) {
            return Err(LeaseError::Lost(self.terms.key.clone()));
        }
        Ok(result?)
    }

    pub fn describe(&self, mut fields: fmt::DebugStruct<'_, '_>) -> fmt::Result {
        fields.field("key", &self.terms.key).field("fence", &self.fence).finish_non_exhaustive()
    }

    fn validity(&self) -> MutexGuard<'_, Validity> {
        let mut validity = self.validity.lock().unwrap_or_else(PoisonError::into_inner);
        validity.end.take_if(|end| Instant::now() >= *end);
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
    use chinwag_proto::{RequestId, Service, Timestamp};

    const HOUR: Duration = Duration::from_secs(3_600);

    fn holding() -> Holding {
        Holding::new(Acquisition::new("k", HOUR, None).unwrap().terms, 1, Instant::now())
    }

    #[test]
    fn renewal_counts_from_its_sending() {
        let holding = holding();
        let Renewal { sent, .. } = holding.renewal().unwrap();

        while Instant::now() == sent {}
        holding.on_renewal(sent, Ok(()));

        assert_eq!(holding.validity().end, Some(sent + HOUR));
    }

    #[test]
    fn first_lease_counts_from_its_sending() {
        let mut acquisition = Acquisition::new("k", HOUR, None).unwrap();
        let ts = Timestamp::from_iter([0]);
        let done = Acknowledged { id: RequestId::in_model(0, 1), ts, outcome: None };

        while Instant::now() == acquisition.sent {}
        let Ok(Next::Hold(holding)) = acquisition.on_reply(Ok(done)) else { panic!("not held") };

        assert_eq!(holding.validity().end, Some(acquisition.sent + HOUR));
    }

    #[test]
    fn late_renewal_does_not_revive_a_lease() {
        let holding = holding();
        holding.validity().end = Some(Instant::now());

        holding.on_renewal(Instant::now(), Ok(()));

        assert!(!holding.is_held());
    }

    #[test]
    fn release_spares_the_lock_of_another_holder() {
        let taken = Acquisition::new("k", HOUR, None).unwrap().attempt();

        let decided = Store::default().decide(&[taken], &holding().release());

        assert_eq!(decided, StoreOp::Unexpected("k".into()));
    }
}
