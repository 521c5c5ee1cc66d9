//! Delivers notifications to subscribers inside the replica's process, such as the connections of the HTTP
//! API. `polls.rs` serves the subscribers in other processes.
//!
//! Each subscriber has a bounded [`Mailbox`], which the replica's thread fills without waiting for room. A
//! subscriber that falls behind registers again with its *cursor*, which says which updates it has seen. It
//! then catches up from the *feed*, the replica's buffer of recently applied updates.

use crate::{
    client::may_have_gap_between,
    protocol::{DurableState, ErasedQuery, ErasedService},
    wire::{
        Claim, Codec, Cursor, Explanation, Notification, SUBSCRIBERS_MAX, SessionError, Signer,
        Since, SubscribeError, WatchCursor,
    },
};
use chinwag_proto::{
    Refusal,
    causal::Timestamp,
    membership::{ClusterSecret, Configuration, Gap},
    service::Service,
};
use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

/// Maximum number of notifications that wait for one subscriber. Later updates are combined into one
/// notification when there is room again.
pub const MAILBOX_MAX: usize = 8;

/// Maximum encoded size of all unread notifications, in bytes. Beyond it, the oldest are dropped, and their
/// subscribers catch up from the feed when they read again.
const UNREAD_BYTES_MAX: usize = 16 << 20;

/// The replica *sweeps* (removes the subscribers that have left) only when more than this many have left.
const DEPARTED_MAX: usize = 256;

/// A subscriber that leaves counts once more for each this many bytes of its encoded query. The replica keeps
/// that query until the next sweep, although no quota of the HTTP API covers it any longer.
const DEPARTED_QUERY_BYTES: usize = 128;

/// Accepts subscribers inside the process of a replica.
#[derive(Clone)]
pub struct Subscriptions {
    pub(super) shared: Arc<SharedState>,
    /// Wakes the thread of the replica.
    pub(super) waker: Waker,
}

/// A subscriber's end of a subscription. Dropping it ends the subscription.
pub struct Subscription {
    query: ErasedQuery,
    mailbox: Arc<Mailbox>,
    source: Subscriptions,
    /// The cursor of the last notification, or the one from which the subscriber has resumed.
    cursor: Option<WatchCursor>,
    /// Whether the subscriber was last told that the replica is isolated.
    is_isolated: bool,
}

/// The state that the subscribers' threads share with the replica's thread: new subscribers, unread
/// notifications, and the facts needed to validate a subscription.
pub(super) struct SharedState {
    codec: Codec,
    issuer: Mutex<Issuer>,
    /// The subscribers that the replica's thread has not taken yet. `None` after the replica has stopped.
    arrived: Mutex<Option<Vec<PendingSubscriber>>>,
    unread: Mutex<Unread>,
    /// The number of open subscriptions.
    count: AtomicUsize,
    /// The number of departed subscribers that the replica has not removed yet. Those with large queries
    /// count several times.
    departed: AtomicUsize,
    /// Whether the replica lacks contact with a quorum.
    is_isolated: AtomicBool,
    /// Whether a majority of the members agrees on another value than this replica's.
    is_outvoted: AtomicBool,
    /// A time by which the replica has overdue values that it should have removed, or zero.
    overdue_ms: AtomicU64,
    /// Whether nobody seems to remove these values.
    is_stuck: AtomicBool,
}

/// Owns the notifications to which mailboxes refer, so that a slow subscriber holds no memory.
struct Unread {
    /// The notifications with their sizes, oldest first.
    queue: VecDeque<(Arc<Notification>, usize)>,
    bytes: usize,
}

/// A subscriber that is new, or that continues after it fell behind.
pub(super) struct PendingSubscriber {
    pub query: ErasedQuery,
    pub from: Cursor,
    pub mailbox: Arc<Mailbox>,
    /// The end of the pause that its query had when it arrived, if any.
    pub paused_until: Option<Duration>,
}

impl SharedState {
    pub fn new(codec: Codec) -> Self {
        let arrived = Mutex::new(Some(Vec::new()));
        Self {
            codec,
            issuer: Mutex::default(),
            arrived,
            unread: Mutex::new(Unread { queue: VecDeque::new(), bytes: 0 }),
            count: AtomicUsize::new(0),
            departed: AtomicUsize::new(0),
            is_isolated: AtomicBool::new(false),
            is_outvoted: AtomicBool::new(false),
            overdue_ms: AtomicU64::new(0),
            is_stuck: AtomicBool::new(false),
        }
    }

    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Ordering::Relaxed)
    }

    /// Sets whether the replica lacks a quorum. Returns true if that has changed, in which case the caller
    /// must wake all mailboxes.
    pub fn set_isolated(&self, is_isolated: bool) -> bool {
        self.is_isolated.swap(is_isolated, Ordering::Relaxed) != is_isolated
    }

    pub fn is_outvoted(&self) -> bool {
        self.is_outvoted.load(Ordering::Relaxed)
    }

    /// Sets whether the replica is outvoted. Returns true if that has changed.
    pub fn set_outvoted(&self, is_outvoted: bool) -> bool {
        self.is_outvoted.swap(is_outvoted, Ordering::Relaxed) != is_outvoted
    }

    pub fn overdue_ms(&self) -> Option<u64> {
        Some(self.overdue_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0)
    }

    /// Returns whether overdue values may stay for long. Otherwise their removal is on its way.
    pub fn keeps_overdue(&self) -> bool {
        self.is_isolated() || self.is_stuck.load(Ordering::Relaxed)
    }

    pub fn set_overdue(&self, overdue_ms: Option<u64>, is_stuck: bool) {
        self.is_stuck.store(is_stuck, Ordering::Relaxed);
        self.overdue_ms.store(overdue_ms.unwrap_or(0), Ordering::Relaxed);
    }

    /// Refreshes the [`Issuer`], against which session tokens and cursors are validated.
    pub fn set_issuer(&self, replica: &DurableState) {
        *self.issuer.lock().unwrap_or_else(PoisonError::into_inner) = Issuer::from_replica(replica);
    }

    /// Returns whether a timestamp counts an update that a restore or the loss of a member has removed.
    pub fn has_lost(&self, ts: &Timestamp) -> bool {
        self.issuer.lock().unwrap_or_else(PoisonError::into_inner).check_kept(ts).is_err()
    }

    fn arrived(&self) -> MutexGuard<'_, Option<Vec<PendingSubscriber>>> {
        self.arrived.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the subscribers that have arrived since the last call.
    pub fn take_arrived(&self) -> Vec<PendingSubscriber> {
        self.arrived().as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Accepts no further subscribers, and returns those that have arrived since the last call.
    pub fn close(&self) -> Vec<PendingSubscriber> {
        self.arrived().take().unwrap_or_default()
    }

    /// Returns whether enough subscribers have left to make a sweep worthwhile, and if so, resets their
    /// count.
    pub fn must_sweep(&self) -> bool {
        let threshold = DEPARTED_MAX.max(self.count.load(Ordering::Relaxed) / 4);
        let is_due = self.departed.load(Ordering::Relaxed) > threshold;
        if is_due {
            self.departed.store(0, Ordering::Relaxed);
        }
        is_due
    }

    /// Keeps a notification that was offered to mailboxes, and frees those that were read or are too old.
    pub fn keep_unread(&self, notification: Arc<Notification>, bytes: usize) {
        let mut unread = self.unread.lock().unwrap_or_else(PoisonError::into_inner);
        unread.queue.push_back((notification, bytes));
        unread.bytes += bytes;

        // The oldest notification does not count towards the limit, so that one of any size can be delivered.
        while let Some(&(ref oldest, bytes)) = unread.queue.front()
            && (Arc::weak_count(oldest) == 0 || unread.bytes - bytes > UNREAD_BYTES_MAX)
        {
            unread.queue.pop_front();
            unread.bytes -= bytes;
        }
    }

    /// Asks the replica for the notifications after `from`, and returns their mailbox.
    fn register(&self, query: ErasedQuery, from: Cursor) -> Arc<Mailbox> {
        let mailbox = Arc::new(Mailbox::default());
        let subscriber =
            PendingSubscriber { query, from, mailbox: Arc::clone(&mailbox), paused_until: None };
        match self.arrived().as_mut() {
            Some(arrived) => arrived.push(subscriber),
            None => mailbox.close(),
        }
        mailbox
    }

    fn deregister(&self, mailbox: &Mailbox, query: &ErasedQuery) {
        let weight = 1 + query.size().unwrap_or(0) / DEPARTED_QUERY_BYTES;

        let mut inner = mailbox.lock();
        inner.is_closed = true;
        inner.entries.clear();
        inner.waker = None;
        self.departed.fetch_add(weight, Ordering::Relaxed);
    }
}

impl Subscriptions {
    /// Subscribes to the answer of a query.
    ///
    /// The first notification comes as soon as the replica has applied everything that `since` refers to.
    /// Fails if the query or `since` is invalid, or if the replica has too many subscribers.
    pub fn subscribe(
        &self,
        query: ErasedQuery,
        since: Since,
    ) -> Result<Subscription, SubscribeError> {
        (ErasedService::STORE_HOOKS.validate_subscription)(&query)
            .map_err(SubscribeError::Invalid)?;
        // The replica groups its subscribers by their encoded queries.
        query.encode_checked().map_err(SubscribeError::Encoding)?;

        let SharedState { codec, issuer, .. } = &*self.shared;
        let from = issuer.lock().unwrap_or_else(PoisonError::into_inner).open(&since, *codec);
        let from = from.map_err(SubscribeError::Token)?;

        if self.shared.count.fetch_add(1, Ordering::Relaxed) >= SUBSCRIBERS_MAX {
            self.shared.count.fetch_sub(1, Ordering::Relaxed);
            tracing::debug!("refused a subscription, because there are too many subscribers");
            return Err(SubscribeError::TooMany);
        }

        let mailbox = self.register(query.clone(), from);
        let cursor = match since {
            Since::Now | Since::Session(_) => None,
            Since::Cursor(cursor) => Some(cursor),
        };
        Ok(Subscription { query, mailbox, source: self.clone(), cursor, is_isolated: false })
    }

    fn register(&self, query: ErasedQuery, from: Cursor) -> Arc<Mailbox> {
        let mailbox = self.shared.register(query, from);
        self.waker.wake_by_ref();
        mailbox
    }
}

impl Subscription {
    /// Waits for the next notification. Returns `None` when the replica has stopped or the subscription
    /// [has failed](Subscription::failure). Works with every asynchronous runtime.
    pub async fn next(&mut self) -> Option<Arc<Notification>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Returns the next notification if there is one, without waiting.
    pub fn try_next(&mut self) -> Option<Arc<Notification>> {
        match self.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        }
    }

    /// Returns the reason if the replica has ended the subscription: [`Refusal::ServiceFailed`] after a panic
    /// of the service on its query, [`Refusal::Restored`] if its session has waited for a lost update, or any
    /// refusal that the query would get.
    pub fn failure(&self) -> Option<Refusal> {
        self.mailbox.lock().failure
    }

    /// Returns the cause of the [failure](Subscription::failure), if that does not name it.
    pub fn explanation(&self) -> Option<Explanation> {
        self.mailbox.lock().explanation.clone()
    }

    /// Returns the next notification, or arranges that the task is woken when there is one.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arc<Notification>>> {
        loop {
            let mut inner = self.mailbox.lock();

            // Check for isolation under the lock, so that no wake-up is lost before the waker is stored.
            if let Some(cursor) = &self.cursor
                && self.is_isolated != self.source.shared.is_isolated()
            {
                self.is_isolated = !self.is_isolated;
                let notification = Notification::contact_changed(self.is_isolated, cursor.clone());
                return Poll::Ready(Some(Arc::new(notification)));
            }

            let Some(Entry { notification, from }) = inner.entries.pop_front() else {
                if inner.is_closed {
                    return Poll::Ready(None);
                }
                inner.waker = Some(context.waker().clone());
                return Poll::Pending;
            };
            drop(inner);

            if let Some(notification) = notification.upgrade() {
                self.cursor = Some(notification.cursor.clone());
                return Poll::Ready(Some(notification));
            }

            // This notification was dropped. Delivering later ones would skip updates, so the subscriber
            // registers again with an empty mailbox.
            self.source.shared.deregister(&self.mailbox, &self.query);
            self.mailbox = self.source.register(self.query.clone(), Arc::unwrap_or_clone(from));
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.source.shared.deregister(&self.mailbox, &self.query);
        self.source.shared.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The notifications that a subscriber has not taken yet.
#[derive(Default)]
pub(super) struct Mailbox(Mutex<MailboxState>);

struct Entry {
    /// The notification. It cannot be upgraded if the mailbox was full or paused, or if
    /// [`SharedState::keep_unread`] has dropped it to free memory.
    notification: Weak<Notification>,
    /// The cursor of the subscriber before this notification.
    from: Arc<Cursor>,
}

#[derive(Default)]
struct MailboxState {
    entries: VecDeque<Entry>,
    waker: Option<Waker>,
    /// The subscriber or the replica is gone.
    is_closed: bool,
    failure: Option<Refusal>,
    explanation: Option<Explanation>,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, MailboxState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the subscription has ended.
    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Delivers the notification that follows `from`. Returns false if the replica must forget the mailbox:
    /// its subscriber has left, or is too slow and registers again when it has read the rest.
    pub fn offer(&self, notification: &Arc<Notification>, from: &Arc<Cursor>) -> bool {
        self.push(Arc::downgrade(notification), from)
    }

    /// Makes the subscriber register again at `from` once it has emptied its mailbox. If an answer is split
    /// over several notifications, this lets the subscriber fetch them at its own pace.
    pub fn pause(&self, from: &Arc<Cursor>) {
        self.push(Weak::new(), from);
    }

    fn push(&self, notification: Weak<Notification>, from: &Arc<Cursor>) -> bool {
        let mut inner = self.lock();
        if inner.is_closed {
            return false;
        }

        debug_assert!(inner.entries.len() <= MAILBOX_MAX, "a full mailbox was not forgotten");
        let has_room = inner.entries.len() < MAILBOX_MAX;
        let notification = if has_room { notification } else { Weak::new() };
        inner.entries.push_back(Entry { notification, from: Arc::clone(from) });
        let waker = inner.waker.take();

        // Release the lock before waking, because the woken thread needs it immediately.
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        has_room
    }

    /// Makes a waiting subscriber look for a notification again.
    pub fn wake(&self) {
        let waker = self.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends the subscription for this reason.
    pub fn fail(&self, reason: Refusal, explanation: Option<Explanation>) {
        tracing::debug!(?reason, "ended a subscription");
        self.lock().explanation = explanation;
        self.lock().failure = Some(reason);
        self.close();
    }

    /// Tells the subscriber that the replica has stopped.
    pub fn close(&self) {
        let mut inner = self.lock();
        inner.is_closed = true;
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
    }
}

/// The cluster as the issuer of session tokens and cursors: the secret that signs them, and the updates that
/// it has lost, which make them invalid.
#[derive(Default)]
struct Issuer {
    secret: Option<ClusterSecret>,
    gaps: Vec<Gap>,
    configuration: Option<Arc<Configuration>>,
}

impl Issuer {
    fn from_replica(replica: &DurableState) -> Self {
        Self {
            secret: replica.history.secret,
            gaps: replica.gaps().to_vec(),
            configuration: replica.configuration().cloned(),
        }
    }

    /// Converts `since` to a cursor. Fails unless this cluster has issued it and still has all its updates.
    fn open(&self, since: &Since, codec: Codec) -> Result<Cursor, SessionError> {
        match since {
            Since::Now => Ok(Cursor::Session(codec.membership.zero())),
            Since::Session(token) => {
                let claims = token.claims(codec)?;
                let merged = Claim::merged(&claims, codec.membership.replicas.into());
                for claim in &claims {
                    let secret = self.secret.ok_or(SessionError::Unverified)?;
                    claim.verify(&Signer::default(), secret)?;
                    self.check_claim(claim)?;
                }

                if claims.iter().any(|claim| self.may_hide_loss(claim.ts(), &merged)) {
                    return Err(SessionError::Unverified);
                }
                Ok(Cursor::Session(merged))
            }
            Since::Cursor(cursor) => {
                let (point, proof) = cursor.open(codec)?;
                if !point.is_issued_with(self.secret, proof) {
                    return Err(match self.secret {
                        Some(_) => SessionError::NotIssued,
                        None => SessionError::Unverified,
                    });
                }

                for claim in cursor.session().claims(codec)? {
                    self.check_claim(&claim)?;
                }
                Ok(Cursor::ResumePoint(point))
            }
        }
    }

    /// Fails if a signed timestamp from a session token counts an update that the cluster has lost.
    fn check_claim(&self, claim: &Claim) -> Result<(), SessionError> {
        let timelines = self
            .configuration
            .as_ref()
            .map(|configuration| configuration.timelines.clone())
            .unwrap_or_default();
        if !timelines.keeps(claim.timeline(), claim.ts()) {
            return Err(SessionError::Lost);
        }
        self.check_kept(claim.ts())
    }

    /// Returns whether `merged` may lie beyond a gap in which `part` has a lost update, and which this
    /// replica has not passed yet. When it does, it checks only the merged timestamp.
    fn may_hide_loss(&self, part: &Timestamp, merged: &Timestamp) -> bool {
        part.entries().any(|(origin, count)| {
            let passed = self.gaps.iter().filter(|gap| gap.origin == origin).map(|gap| gap.end);
            count > 0 && may_have_gap_between(passed.fold(count, u64::max), merged.get(origin))
        })
    }

    fn check_kept(&self, ts: &Timestamp) -> Result<(), SessionError> {
        if self.gaps.iter().any(|gap| gap.has_lost(ts))
            || self
                .configuration
                .as_ref()
                .is_some_and(|configuration| configuration.has_lost_entry(ts))
        {
            Err(SessionError::Lost)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replica::fixtures::COUNTER,
        wire::{ClusterId, SessionToken},
    };
    use chinwag_proto::membership::Membership;
    use std::assert_matches;

    #[test]
    fn newer_claim_does_not_hide_a_lost_one() {
        let codec = Codec::new(ClusterId(7), Membership::new(1), COUNTER);
        let secret = Some(ClusterSecret::new([1; 24]));
        let gaps = vec![Gap { origin: chinwag_proto::causal::ReplicaId(0), last: 5, end: 1_000 }];
        let claims =
            [6, 1_001].map(|count| Claim::new(&Timestamp::from_iter([count])).signed(secret));
        let since = Since::Session(SessionToken::from_claims(codec.cluster, &claims));

        let opened = Issuer { secret, gaps, ..Issuer::default() }.open(&since, codec);

        assert_matches!(opened, Err(SessionError::Lost));
    }
}
