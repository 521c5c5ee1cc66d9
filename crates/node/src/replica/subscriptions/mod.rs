//! Decides which subscribers get a notification, and when.
//!
//! The *feed* is a bounded buffer of the updates that the replica has applied recently. A subscriber has a
//! query, a mailbox, and a *cursor* that says which updates it has seen. Subscribers with the same query form
//! a *group*, for which each notification is built only once.
//!
//! The replica forgets a subscriber whose mailbox is full. That subscriber resumes from its cursor when it
//! has room, and gets all later updates in one notification. If the feed has dropped some of them by then, it
//! gets the current answer instead.
//!
//! A group that no update concerns gets an occasional *progress notification*. It carries only a newer
//! cursor, so that the subscribers' cursors do not fall out of the feed.
//!
//! - `local.rs` has the mailboxes, which serve subscribers in this process.
//! - `polls.rs` serves subscribers in other processes by long polling: it *holds* each poll until there is
//!   news.
//! - `builder.rs` builds the notifications, and limits the work for them in each call of `Host::commit`.
//! - `pauses.rs` makes subscribers wait after a large answer.
//! - `schedule.rs` finds the subscribers that an update can affect.

mod builder;
mod local;
mod pauses;
mod polls;
mod schedule;

use crate::protocol::{ErasedQuery, ErasedService};
pub use local::{MAILBOX_MAX, Subscription, Subscriptions};
pub use polls::POLLS_MAX;

use super::{
    DropReason, Envelope, Observer, durability::outbox::Outbox, membership::startup::Lifecycle,
};
use crate::{
    protocol::{DurableState, Event, Feed, ProcessedRecord},
    wire::{Codec, Cursor, PROGRESS_INTERVAL_MIN, Poll},
};
use builder::{Due, NotificationBuilder};
use chinwag_proto::{Rules, causal::Timestamp, membership::Gap, service::ServicePanic};
use local::{Mailbox, PendingSubscriber, SharedState};
use pauses::{Pauses, Recipient};
use polls::Polls;
use schedule::{Prefix, Schedule, WaitState, changed_keys};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    task::Waker,
    time::Duration,
};

/// The replica sends on average at most one progress notification per this many updates, so that the cost of
/// an update does not grow with the number of subscribers.
const UPDATES_PER_PROGRESS: u64 = 4;

/// An update leaves the feed after one to two times this duration. With only a limit on the feed's size, the
/// memory of a lightly loaded replica would grow for hours.
const FEED_KEPT_FOR: Duration = Duration::from_secs(300);

/// This many updates stay in the feed regardless of their age, because the cursor of an idle subscriber
/// advances only with a progress notification.
const FEED_UPDATES_MIN: u64 = 4 * PROGRESS_INTERVAL_MIN;

/// How often a replica that keeps overdue values looks for the subscribers that have them.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The subscribers of a replica.
pub(super) struct Subscribers {
    feed: Feed,
    /// Processed records that are not durable yet. Subscribers must not see them, because after a crash the
    /// replica could reuse their sequence numbers for other updates.
    unsynced: Vec<ProcessedRecord>,
    /// The number of updates that were ever added to the feed.
    applied: u64,
    /// When old updates were last evicted from the feed, and `applied` at that time.
    last_eviction: Option<(Duration, u64)>,
    shared: Arc<SharedState>,
    /// The subscribers of each query. All subscribers in a group share one cursor.
    groups: Schedule<GroupId, QueryGroup>,
    /// The identifier of each group in `groups`. The key is the encoded query, because queries need not be
    /// `Ord`.
    group_ids: BTreeMap<Arc<[u8]>, GroupId>,
    last_group_id: GroupId,
    /// The group that was last considered for a progress notification.
    last_progress_group: GroupId,
    /// Each applied update adds one unit to a budget for progress notifications. This counts the units spent,
    /// so `applied - progress_budget_spent` are left.
    progress_budget_spent: u64,
    /// Subscribers that wait for their first notification, in the order in which they are served.
    pending: VecDeque<PendingSubscriber>,
    /// The subscribers in other processes.
    polls: Polls,
    pauses: Pauses,
    /// The earliest time at which the pause of a subscriber in `pending` ends.
    pending_pause_end: Option<Duration>,
    /// The panics of the service since [`Subscribers::release`].
    panics: Vec<ServicePanic>,
    /// Whether the last call of [`Subscribers::publish`] has left notifications that are due, or new pauses.
    has_backlog: bool,
    /// The value timestamp and the list of gaps from [`Subscribers::on_gap`], until they are passed to the
    /// feed.
    after_gap: Option<(Timestamp, Vec<Gap>)>,
    check_overdue_at: Duration,
}

type GroupId = u64;

struct QueryGroup {
    query: ErasedQuery,
    encoded_query: Arc<[u8]>,
    /// [`Subscribers::applied`] at the last notification.
    notified_at: u64,
    /// Whether the group gets a progress notification in its next turn if no update concerns it.
    needs_progress: bool,
    mailboxes: Vec<Arc<Mailbox>>,
}

impl std::fmt::Debug for Subscribers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "subscribers of {} queries, and {} pending",
            self.groups.len(),
            self.pending.len()
        )
    }
}

impl Subscribers {
    /// Creates the state for a replica without subscribers. `codec` is used to decode session tokens and
    /// cursors.
    pub fn new(feed: Feed, replica: &DurableState, codec: Codec) -> Self {
        let shared = SharedState::new(codec);
        shared.set_issuer(replica);
        Self {
            feed,
            unsynced: Vec::new(),
            applied: 0,
            last_eviction: None,
            shared: Arc::new(shared),
            groups: Schedule::new(),
            group_ids: BTreeMap::new(),
            last_group_id: 0,
            last_progress_group: 0,
            progress_budget_spent: 0,
            pending: VecDeque::new(),
            polls: Polls::new(),
            pauses: Pauses::default(),
            pending_pause_end: None,
            panics: Vec::new(),
            has_backlog: false,
            after_gap: None,
            check_overdue_at: Duration::ZERO,
        }
    }

    /// Returns a handle for subscribers in this process.
    pub fn handle(&self, waker: Waker) -> Subscriptions {
        Subscriptions { shared: Arc::clone(&self.shared), waker }
    }

    /// Copies the cluster's secret and its list of lost updates from `replica`. They are needed to validate
    /// the session tokens and cursors of new subscriptions.
    pub fn set_issuer(&self, replica: &DurableState) {
        self.shared.set_issuer(replica);
    }

    /// Starts an empty feed after the replica's state was replaced, for example by a snapshot, which does not
    /// list its individual updates.
    pub fn on_state_replaced(&mut self, rules: &Rules, replica: &DurableState) {
        self.replace_feed(Feed::starting_at(rules, replica.value_ts()));
        self.set_issuer(replica);
    }

    /// Notes that the value timestamp has jumped over a *gap*: a range of sequence numbers that the cluster
    /// skips because their updates may be lost. The feed must be told, because no record marks the jump.
    pub fn on_gap(&mut self, replica: &DurableState) {
        self.after_gap = Some((replica.value_ts().clone(), replica.gaps().to_vec()));
        self.set_issuer(replica);
    }

    /// Answers all held polls, so that remote subscribers learn of a new cluster configuration. This replica
    /// may be the only member that they know, and may leave before their polls expire.
    pub fn on_epoch(&mut self, now: Duration) {
        self.polls.answer_all(now, self.feed.reached());
    }

    /// Sets whether the replica lacks contact with a quorum. Subscribers in this process learn of a change at
    /// once, and the others with the next reply to their poll.
    pub fn set_isolated(&mut self, is_isolated: bool) {
        if !self.shared.set_isolated(is_isolated) {
            return;
        }

        tracing::debug!(is_isolated, "contact with a quorum has changed for subscribers");
        for subscriber in &self.pending {
            subscriber.mailbox.wake();
        }
        self.groups.retain(|group| {
            for mailbox in &group.mailboxes {
                mailbox.wake();
            }
            true
        });
    }

    /// Sets whether an audit has outvoted this member. If so, each subscriber is refused in its next turn.
    pub fn set_outvoted(&mut self, is_outvoted: bool) {
        if self.shared.set_outvoted(is_outvoted) {
            self.groups.wake_all(self.feed.reached());
            self.polls.wake_all(self.feed.reached());
        }
    }

    /// Sets the time by which the replica has overdue values that it should have removed, if it has any, and
    /// whether nobody seems to remove them.
    pub fn set_overdue(&mut self, now: Duration, overdue_ms: Option<u64>, is_stuck: bool) {
        self.shared.set_overdue(overdue_ms, is_stuck);

        // No update tells a group that its answer has expired. A poll is checked whenever it is renewed.
        if overdue_ms.is_some() && self.shared.keeps_overdue() && now >= self.check_overdue_at {
            self.check_overdue_at = now + OVERDUE_CHECK_INTERVAL;
            self.groups.wake_all(self.feed.reached());
        }
    }

    /// Takes the records that a protocol handler has *processed*: either applied, or skipped as duplicates.
    pub fn on_processed(&mut self, processed: &mut Vec<ProcessedRecord>) {
        self.unsynced.append(processed);
    }

    /// Handles the poll of a subscriber in another process. Returns the reason if the poll is not held.
    pub fn on_poll(
        &mut self,
        envelope: Envelope<'_>,
        poll: &Poll,
        codec: &Codec,
        replica: &DurableState,
        lifecycle: &Lifecycle,
    ) -> Option<DropReason> {
        self.polls.on_poll(envelope, poll, codec, replica, lifecycle, &mut self.panics)
    }

    /// Returns when to call [`Subscribers::publish`] again.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        if self.has_backlog {
            return Some(now);
        }
        let all = [self.polls.deadline(now), self.groups.first_pause_end(), self.pending_pause_end];
        all.into_iter().flatten().min()
    }

    /// Adds the processed records to the feed, because they are durable now, and sends notifications.
    pub fn publish(&mut self, now: Duration, rules: &Rules, codec: Codec, value: &ErasedService) {
        self.pauses.restart_new(now);
        self.extend_feed(rules);
        self.evict_old_updates(now, rules);
        if let Some((value_ts, gaps)) = self.after_gap.take() {
            self.groups.wake_all(self.feed.reached());
            self.polls.wake_all(self.feed.reached());
            self.feed.pass_gaps(&value_ts, gaps);
        }

        let mut builder = NotificationBuilder::new(&self.feed, &self.shared, rules, codec, value);
        self.polls.reply(now, self.shared.is_isolated(), &mut self.pauses, &mut builder);
        self.panics.append(&mut builder.panics);

        for mut subscriber in self.shared.take_arrived() {
            subscriber.paused_until = self.pause_end(&subscriber, now);
            self.pending.push_back(subscriber);
        }
        if self.shared.must_sweep() {
            self.sweep();
        }

        self.schedule_progress();
        self.groups.end_pauses(now, self.feed.reached());
        self.serve_groups(now, rules, codec, value);
        self.has_backlog = self.groups.has_queued();
        self.serve_pending(now, rules, codec, value);
        self.has_backlog |= self.pauses.has_new();
    }

    /// Releases the replies to polls, and reports the panics of the service.
    pub fn release(&mut self, outbox: &mut Outbox, observer: &mut dyn Observer) {
        for panic in self.panics.drain(..) {
            observer.event(&Event::Panicked(panic));
        }
        self.polls.release(outbox, observer);
    }

    /// Checks that the indexes of the groups and the polls agree with them in size.
    pub fn assert_invariants(&self) {
        assert_eq!(self.group_ids.len(), self.groups.len(), "groups and their identifiers differ");
        self.polls.assert_invariants();
    }

    /// Continues with another feed. All subscribers are queued, because any key can have changed.
    fn replace_feed(&mut self, feed: Feed) {
        self.groups.wake_all(self.feed.reached());
        self.polls.wake_all(self.feed.reached());
        self.feed = feed;
        self.unsynced.clear();
        self.after_gap = None;
    }

    /// Adds the processed records to the feed, and queues the subscribers that they can concern.
    fn extend_feed(&mut self, rules: &Rules) {
        let processed = std::mem::take(&mut self.unsynced);
        if processed.is_empty() {
            return;
        }

        if !self.groups.is_empty() || !self.polls.is_empty() {
            let keys = changed_keys(&processed, &mut self.panics);
            self.groups.wake_for(&keys, self.feed.reached());
            self.polls.wake_for(&keys, self.feed.reached());
        }

        // An update can have several records. Only the first is applied, and the others are duplicates.
        self.applied += processed.iter().filter(|record| record.is_first).count() as u64;
        self.feed.append_within_limit(rules, &processed);
    }

    /// Periodically evicts the updates that were already in the feed at the previous eviction.
    fn evict_old_updates(&mut self, now: Duration, rules: &Rules) {
        let (evicted_at, applied_then) = *self.last_eviction.get_or_insert((now, self.applied));
        if now < evicted_at + FEED_KEPT_FOR {
            return;
        }

        let kept = FEED_UPDATES_MIN.max(self.applied - applied_then);
        self.feed.evict_while(rules, |feed| feed.len() as u64 > kept);
        self.last_eviction = Some((now, self.applied));
    }

    /// Schedules progress notifications, round-robin, for groups that have not been notified recently.
    /// Otherwise their cursors would fall out of the feed, and their subscribers could not resume from them.
    fn schedule_progress(&mut self) {
        let interval = PROGRESS_INTERVAL_MIN.max(self.feed.len() as u64 / 4);
        // Cap the unspent budget at `interval`, so that a long time without subscribers does not allow an
        // unbounded burst.
        self.progress_budget_spent =
            self.progress_budget_spent.max(self.applied.saturating_sub(interval));

        for _ in 0..self.groups.len() {
            if self.progress_budget_spent >= self.applied {
                return;
            }

            let (id, group) =
                self.groups.next_after(self.last_progress_group).expect("a group exists");
            self.last_progress_group = id;
            if self.applied - group.notified_at < interval {
                self.progress_budget_spent += UPDATES_PER_PROGRESS;
                continue;
            }

            self.progress_budget_spent += UPDATES_PER_PROGRESS * group.mailboxes.len() as u64;
            group.needs_progress = true;
            self.groups.wake(id, self.feed.reached());
        }
    }

    /// Notifies the queued groups, until the work allowance for this commit is used up.
    fn serve_groups(&mut self, now: Duration, rules: &Rules, codec: Codec, value: &ErasedService) {
        let mut builder = NotificationBuilder::new(&self.feed, &self.shared, rules, codec, value);
        while self.groups.has_queued() && !builder.must_pause() {
            self.groups.serve_next(|group, from| {
                let recipient = Recipient::Group(Arc::clone(&group.encoded_query));
                if let Some(end) = self.pauses.end(&recipient, now) {
                    return Some(WaitState::Paused(end));
                }

                let state = group.notify(from, &mut builder, &self.shared, self.applied);
                self.pauses.on_answer(recipient, builder.built_bytes, now);
                if group.mailboxes.is_empty() {
                    self.group_ids.remove(&group.encoded_query);
                    return None;
                }
                Some(state)
            });
        }

        self.panics.append(&mut builder.panics);
    }

    /// Sends new subscribers their first notification, and adds them to their groups. They have their own
    /// allowance of work, because busy groups would starve them.
    fn serve_pending(&mut self, now: Duration, rules: &Rules, codec: Codec, value: &ErasedService) {
        let mut builder = NotificationBuilder::new(&self.feed, &self.shared, rules, codec, value);
        self.pending_pause_end = None;
        for _ in 0..self.pending.len() {
            if builder.must_pause() {
                self.has_backlog = true;
                break;
            }
            let Some(subscriber) =
                self.pending.pop_front().filter(|subscriber| !subscriber.mailbox.is_closed())
            else {
                continue;
            };

            if let Some(end) = subscriber.paused_until.filter(|end| now < *end) {
                self.pending_pause_end = Some(self.pending_pause_end.unwrap_or(end).min(end));
                self.pending.push_back(subscriber);
                continue;
            }

            let point = match builder.due(&subscriber.query, &subscriber.from) {
                Due::Wait => {
                    self.pending.push_back(subscriber);
                    continue;
                }
                Due::Failed(reason, explanation) => {
                    subscriber.mailbox.fail(reason, explanation);
                    continue;
                }
                Due::Nothing(point) => point,
                Due::Notify(built, point) => {
                    subscriber.mailbox.offer(&built.notification, &Arc::new(subscriber.from));
                    self.shared.keep_unread(built.notification, built.bytes);
                    if point.last_key.is_some() {
                        let query = subscriber.query.encode().unwrap_or_default().into();
                        self.pauses.on_answer(Recipient::Loaders(query), builder.built_bytes, now);
                        subscriber.mailbox.pause(&Arc::new(Cursor::ResumePoint(point)));
                        continue;
                    }
                    point
                }
            };

            let PendingSubscriber { query, mailbox, .. } = subscriber;
            // Encoding cannot fail here, because `subscribe` has already checked the query.
            let encoded: Arc<[u8]> = query.encode().unwrap_or_default().into();
            self.pauses.on_answer(Recipient::Group(Arc::clone(&encoded)), builder.built_bytes, now);

            let id = *self.group_ids.entry(Arc::clone(&encoded)).or_insert_with(|| {
                self.last_group_id += 1;
                let prefix = Prefix::from_query(&query, &mut self.panics);
                let group = QueryGroup::new(query, encoded, self.applied);
                self.groups.insert_idle(
                    self.last_group_id,
                    group,
                    Cursor::ResumePoint(point),
                    prefix,
                );
                self.last_group_id
            });

            let (group, queued) = self.groups.get_mut(id).expect("every identifier has a group");
            // Bring the group up to date first, or the new subscriber would get updates that it already has.
            if let Some(from) = queued {
                group.notify(from, &mut builder, &self.shared, self.applied);
            }
            group.mailboxes.push(mailbox);
        }

        self.panics.append(&mut builder.panics);
    }

    /// Returns until when a subscriber that resumes from a cursor waits for the present pause of its query.
    /// It ignores later pauses, because a busy group begins them without a gap, and the subscriber would
    /// starve.
    fn pause_end(&self, subscriber: &PendingSubscriber, now: Duration) -> Option<Duration> {
        let Cursor::ResumePoint(point) = &subscriber.from else { return None };

        let query = subscriber.query.encode().ok()?.into();
        if point.last_key.is_some() {
            self.pauses.end(&Recipient::Loaders(query), now)
        } else {
            self.pauses.end(&Recipient::Group(query), now)
        }
    }

    /// Removes the subscribers that have left.
    fn sweep(&mut self) {
        self.pending.retain(|subscriber| !subscriber.mailbox.is_closed());
        self.groups.retain(|group| {
            group.mailboxes.retain(|mailbox| !mailbox.is_closed());
            if group.mailboxes.is_empty() {
                self.group_ids.remove(&group.encoded_query);
            }
            !group.mailboxes.is_empty()
        });
    }
}

impl QueryGroup {
    fn new(query: ErasedQuery, encoded_query: Arc<[u8]>, notified_at: u64) -> Self {
        Self { query, encoded_query, notified_at, needs_progress: false, mailboxes: Vec::new() }
    }

    /// Sends the group the notification that follows the cursor `from`, and advances the cursor. Forgets the
    /// subscribers whose mailboxes are full. Returns what the group waits for next.
    fn notify(
        &mut self,
        from: &mut Cursor,
        builder: &mut NotificationBuilder<'_>,
        shared: &SharedState,
        applied: u64,
    ) -> WaitState {
        let (built, mut point) = match builder.due(&self.query, from) {
            Due::Wait => return WaitState::Ahead,
            Due::Failed(reason, explanation) => {
                for mailbox in self.mailboxes.drain(..) {
                    mailbox.fail(reason, explanation.clone());
                }
                return WaitState::Queued;
            }
            Due::Nothing(point) if !self.needs_progress => {
                *from = Cursor::ResumePoint(point);
                return WaitState::Idle;
            }
            Due::Nothing(point) => (builder.progress(&point), point),
            Due::Notify(built, point) => (built, point),
        };

        self.notified_at = applied;
        self.needs_progress = false;

        // An answer that is too large for one notification can be split into pages, and `last_key` is set if
        // more follow. The subscribers then leave the group, fetch the rest at their own pace, and rejoin it.
        let next_page =
            point.last_key.is_some().then(|| Arc::new(Cursor::ResumePoint(point.clone())));
        point.last_key = None;

        let before = Arc::new(std::mem::replace(from, Cursor::ResumePoint(point)));
        self.mailboxes.retain(|mailbox| mailbox.offer(&built.notification, &before));
        shared.keep_unread(built.notification, built.bytes);

        if let Some(next_page) = next_page {
            self.mailboxes.drain(..).for_each(|mailbox| mailbox.pause(&next_page));
        }
        WaitState::Idle
    }
}

impl Drop for Subscribers {
    fn drop(&mut self) {
        let arrived = self.shared.close();
        for subscriber in self.pending.drain(..).chain(arrived) {
            subscriber.mailbox.close();
        }
        self.groups.retain(|group| {
            for mailbox in &group.mailboxes {
                mailbox.close();
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{Change, ErasedOp, LogRecord, ServiceVTable, Update, empty_replica},
        replica::fixtures::total,
        wire::{Claim, ClusterId, NotificationKind, SessionToken, Since},
    };
    use chinwag_proto::service::{Refresh, StoreHooks};
    use chinwag_proto::{
        Refusal,
        causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
        membership::ClusterSecret,
        rules::STANDARD,
        service::AppliedUpdate,
    };
    use chinwag_service::store::StoreOp;
    use serde::{Deserialize, Serialize};
    use std::cell::Cell;

    thread_local! {
        /// The number of calls of `concerns` and `answer`.
        pub(super) static CALLS: Cell<usize> = const { Cell::new(0) };
        /// The size of every answer.
        pub(super) static ANSWER_BYTES: Cell<usize> = const { Cell::new(0) };
    }

    /// The copy of this prefix never gets beyond its first page.
    const STALLED: &str = "stalled";

    /// The service panics when it is asked for this key or prefix.
    const PANICS: &str = "666";

    /// A service without data, in which a query watches all keys with a prefix.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    pub(super) struct Counted;

    impl chinwag_proto::service::Service for Counted {
        const STORE_HOOKS: StoreHooks<Self> = StoreHooks {
            refresh: |value, query, _| {
                let page =
                    || Refresh { answer: value.answer(query), last_key: Some(query.clone()) };
                (query == STALLED).then(page)
            },
            shortened: |_| Some(String::new()),
            ..StoreHooks::NONE
        };
        type Op = StoreOp;
        type Query = String;
        type Answer = String;

        fn apply(&mut self, _: AppliedUpdate<'_, StoreOp>) {}

        fn answer(&self, _: &String) -> String {
            CALLS.set(CALLS.get() + 1);
            "v".repeat(ANSWER_BYTES.get())
        }

        fn concerns(op: &StoreOp, prefix: &String) -> Option<bool> {
            CALLS.set(CALLS.get() + 1);
            Some(op.key().is_empty() || op.key().starts_with(prefix))
        }

        fn keys_of_update(op: &StoreOp) -> Vec<chinwag_proto::service::Keys<'_>> {
            assert_ne!(op.key(), PANICS);
            vec![if op.key().is_empty() {
                chinwag_proto::service::Keys::ALL
            } else {
                chinwag_proto::service::Keys::One(op.key())
            }]
        }

        fn keys_of_query(prefix: &String) -> Vec<chinwag_proto::service::Keys<'_>> {
            assert_ne!(prefix, PANICS);
            vec![chinwag_proto::service::Keys::Prefix(prefix)]
        }
    }

    /// A test harness that plays the replica's part towards its subscribers.
    pub(super) struct TestReplica {
        pub subscribers: Subscribers,
        local: Subscriptions,
        pub codec: Codec,
        pub now: Duration,
    }

    impl TestReplica {
        pub fn new() -> Self {
            let codec = Codec::new(
                ClusterId(7),
                chinwag_proto::membership::Membership::new(1),
                ServiceVTable::for_service::<Counted>(),
            );
            let feed = Feed::starting_at(&STANDARD, &codec.membership.zero());
            let subscribers = Subscribers::new(feed, &empty_replica(codec.service, 1), codec);
            let local = subscribers.handle(std::task::Waker::noop().clone());
            Self { subscribers, local, codec, now: Duration::ZERO }
        }

        pub fn publish(&mut self) {
            self.subscribers.has_backlog = true;
            while self.subscribers.has_backlog {
                let value = ErasedService::new::<Counted>(Counted);
                self.codec
                    .service
                    .scope(|| self.subscribers.publish(self.now, &STANDARD, self.codec, &value));
            }
        }

        /// Lets the time pass until the subscribers' deadline.
        pub fn wait(&mut self) {
            self.now = self.subscribers.deadline(self.now).expect("a subscriber waits");
            self.publish();
        }

        fn subscribe(&mut self, key: impl ToString) -> Subscription {
            let mut subscription = self
                .local
                .subscribe(ErasedQuery::new::<Counted>(key.to_string()), Since::Now)
                .unwrap();
            self.publish();
            subscription.try_next().unwrap();
            subscription
        }

        pub fn put(&mut self, key: impl ToString, bytes: usize) {
            let number = self.subscribers.applied + 1;
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { client: ClientId(0), serial };
            let op = StoreOp::Put { key: key.to_string(), value: "v".repeat(bytes) };
            let op = ErasedOp::new::<Counted>(op);
            let prev = self.codec.membership.zero();
            let update = Update::new(op, prev, id, serial, Default::default());
            let record =
                Arc::new(LogRecord::new(ReplicaId(0), Timestamp::from_iter([number]), update));

            self.subscribers.on_processed(&mut vec![ProcessedRecord { record, is_first: true }]);
            self.publish();
        }
    }

    /// Returns the numbers of the updates that a subscriber gets without a further step of the replica.
    fn read(subscription: &mut Subscription) -> Vec<u64> {
        let all = std::iter::from_fn(|| subscription.try_next());
        all.flat_map(|built| built.updates.clone()).map(|update| update.id.serial.number).collect()
    }

    #[test]
    fn replica_forgets_a_subscriber_until_it_reads() {
        let mut replica = TestReplica::new();
        let mut slow = replica.subscribe(0);

        for _ in 0..MAILBOX_MAX + 2 {
            replica.put(0, 1);
        }

        assert!(replica.subscribers.groups.is_empty() && replica.subscribers.pending.is_empty());
        assert_eq!(read(&mut slow), [1, 2, 3, 4, 5, 6, 7, 8]);
        replica.publish();
        assert_eq!(read(&mut slow), [9, 10]);
    }

    #[test]
    fn dropping_unread_notifications_loses_no_update() {
        let mut replica = TestReplica::new();
        let mut slow: Vec<_> = (0..10).map(|key| replica.subscribe(key)).collect();

        for key in (0..10).chain([0]) {
            replica.put(key, 1_900_000);
        }

        assert!(read(&mut slow[0]).is_empty());
        replica.publish();
        assert_eq!(read(&mut slow[0]), [1, 11]);
    }

    /// The replica sends only a placeholder for the last size.
    #[test]
    fn large_answer_delays_the_next_in_proportion() {
        for (bytes, pause_ms) in [(100_000, 40), (1_000_000, 400), (5_000_000, 2_000)] {
            let mut replica = TestReplica::new();
            ANSWER_BYTES.set(bytes);
            let mut large = replica.subscribe(0);

            for updates in [[1, 2], [3, 4]] {
                let start = replica.now;
                replica.put(0, 1);
                replica.put(0, 1);
                assert!(read(&mut large).is_empty());
                replica.wait();

                assert_eq!((replica.now - start).as_millis(), pause_ms);
                assert_eq!(read(&mut large), updates);
            }
        }
    }

    #[test]
    fn pause_begins_after_the_answer_is_built() {
        let mut replica = TestReplica::new();
        ANSWER_BYTES.set(1_000_000);
        let query = ErasedQuery::new::<Counted>("0".into());
        let _large = replica.local.subscribe(query, Since::Now).unwrap();
        let value = ErasedService::new::<Counted>(Counted);
        let TestReplica { subscribers, codec, now, .. } = &mut replica;
        codec.service.scope(|| subscribers.publish(*now, &STANDARD, *codec, &value));
        assert_eq!(subscribers.deadline(*now), Some(*now));

        replica.now = Duration::from_secs(1);
        replica.put(0, 1);
        replica.wait();

        assert_eq!(replica.now.as_millis(), 1_400);
    }

    #[test]
    fn pages_without_progress_pause() {
        let mut replica = TestReplica::new();
        ANSWER_BYTES.set(1_000_000);
        let mut stalled = replica.subscribe(STALLED);

        let mut pages = 0;
        for _ in 0..5 {
            pages += kinds(&mut stalled).len();
            replica.publish();
        }

        assert_eq!(pages, 1);
        assert_eq!(replica.subscribers.deadline(replica.now).map(|end| end.as_millis()), Some(400));
    }

    #[test]
    fn small_answers_pass_a_paused_subscriber() {
        let mut replica = TestReplica::new();
        ANSWER_BYTES.set(1_000_000);
        let _large = replica.subscribe("");
        ANSWER_BYTES.set(60_000);
        let mut small = replica.subscribe(0);

        replica.put(0, 1);
        replica.put(0, 1);

        assert_eq!(read(&mut small), [1, 2]);
    }

    #[test]
    fn large_answers_of_different_queries_share_the_time() {
        let mut replica = TestReplica::new();
        ANSWER_BYTES.set(1_000_000);
        let _all = [0, 1, 2].map(|key| replica.subscribe(key));

        replica.put(2, 1);
        replica.wait();

        assert_eq!(replica.now.as_millis(), 3 * 400);
    }

    #[test]
    fn resumed_subscriber_waits_for_one_pause() {
        let mut replica = TestReplica::new();
        ANSWER_BYTES.set(1_000_000);
        let query = ErasedQuery::new::<Counted>("0".into());
        let mut first = replica.local.subscribe(query.clone(), Since::Now).unwrap();
        replica.publish();
        let since = Since::Cursor(first.try_next().unwrap().cursor.clone());

        let mut resumed = replica.local.subscribe(query, since).unwrap();
        replica.put(0, 1);
        let early = read(&mut resumed);
        replica.wait();

        assert_eq!([early, read(&mut resumed), read(&mut first)], [vec![], vec![1], vec![1]]);
    }

    #[test]
    fn newcomer_to_a_paused_group_gets_no_duplicate() {
        let mut replica = TestReplica::new();
        ANSWER_BYTES.set(1_000_000);
        let mut first = replica.subscribe(0);
        replica.put(0, 1);

        let mut second = replica.subscribe(0);
        replica.put(0, 1);
        while replica.subscribers.deadline(replica.now).is_some() {
            replica.wait();
        }

        assert_eq!([read(&mut first), read(&mut second)], [vec![1, 2], vec![2]]);
    }

    fn kinds(subscription: &mut Subscription) -> Vec<NotificationKind> {
        std::iter::from_fn(|| subscription.try_next()).map(|built| built.kind).collect()
    }

    #[test]
    fn update_skips_subscribers_of_other_keys() {
        let mut replica = TestReplica::new();
        let mut all: Vec<_> = (100..200).map(|key| replica.subscribe(key)).collect();
        CALLS.set(0);

        for key in [200, 1, 300, 150] {
            replica.put(key, 1);
        }

        assert_eq!(CALLS.get(), 2, "one call of `concerns` and one of `answer`");
        assert_eq!(read(&mut all[50]), [4]);
    }

    #[test]
    fn update_reaches_every_prefix_of_its_key() {
        let long = "ä".repeat(200);
        let mut replica = TestReplica::new();
        let mut all = ["", "a", "ab", "abc", "b", &long].map(|prefix| replica.subscribe(prefix));

        for key in ["ab", "", "abcd", &long] {
            replica.put(key, 1);
        }

        let expected: [&[u64]; 6] = [&[1, 2, 3, 4], &[1, 2, 3], &[1, 2, 3], &[2, 3], &[2], &[2, 4]];
        assert_eq!(all.each_mut().map(read), expected);
    }

    #[test]
    fn feed_evicts_old_updates_down_to_a_minimum() {
        let mut replica = TestReplica::new();
        replica.publish();

        let lengths = [FEED_UPDATES_MIN + 2, FEED_UPDATES_MIN + 1, 0].map(|updates| {
            for _ in 0..updates {
                replica.put(0, 1);
            }
            replica.now += FEED_KEPT_FOR;
            replica.publish();
            replica.subscribers.feed.len() as u64
        });

        assert_eq!(lengths, [FEED_UPDATES_MIN + 2, FEED_UPDATES_MIN + 1, FEED_UPDATES_MIN]);
    }

    #[test]
    fn idle_subscriber_outlasts_the_feed() {
        let mut replica = TestReplica::new();
        let mut idle = replica.subscribe(0);
        replica.put(1, 1);
        replica.subscribers.feed.evict_while(&STANDARD, |_| true);

        replica.put(0, 1);

        assert_eq!(read(&mut idle), [2]);
    }

    #[test]
    fn idle_subscriber_learns_of_a_replaced_state() {
        let mut replica = TestReplica::new();
        let mut idle = replica.subscribe(0);
        let feed = Feed::starting_at(&STANDARD, &Timestamp::from_iter([5]));

        replica.subscribers.replace_feed(feed);
        replica.publish();

        assert_eq!(kinds(&mut idle), [NotificationKind::TooOld]);
    }

    #[test]
    fn session_that_waits_for_a_lost_update_fails() {
        for is_snapshot in [false, true] {
            let mut replica = TestReplica::new();
            let mut state = empty_replica(ServiceVTable::for_service::<Counted>(), 1);
            state.history.secret = Some(ClusterSecret::new([1; 24]));
            replica.subscribers.set_issuer(&state);
            let claim = Claim::new(&Timestamp::from_iter([1])).signed(state.history.secret);
            let since = Since::Session(SessionToken::from_claims(replica.codec.cluster, &[claim]));
            let mut waiting = replica.local.subscribe(total(), since).unwrap();
            replica.publish();

            let gap = Gap { origin: ReplicaId(0), last: 0, end: 100 };
            state.commit(&STANDARD, &Change::PassGap { gap });
            if is_snapshot {
                replica.subscribers.on_state_replaced(&STANDARD, &state);
            } else {
                replica.subscribers.on_gap(&state);
            }
            replica.publish();

            assert_eq!((kinds(&mut waiting), waiting.failure()), (vec![], Some(Refusal::Restored)));
        }
    }

    #[test]
    fn panic_for_a_key_loses_no_update() {
        let mut replica = TestReplica::new();
        let mut all = ["6", PANICS].map(|prefix| replica.subscribe(prefix));

        replica.put(PANICS, 1);
        replica.put(6667, 1);

        assert_eq!(all.each_mut().map(read), [[1, 2], [1, 2]]);
        let methods: Vec<_> =
            replica.subscribers.panics.iter().map(|panic| &panic.method).collect();
        assert_eq!(methods, ["keys_of_query", "keys_of_update"]);
    }

    #[test]
    fn progress_reaches_all_at_a_limited_rate() {
        let mut replica = TestReplica::new();
        let mut all: Vec<_> = (0..300).map(|key| replica.subscribe(key)).collect();
        let mut sent_during = |updates| {
            for _ in 0..updates {
                replica.put("other", 1);
            }
            all.iter_mut().map(kinds).collect::<Vec<_>>()
        };

        let early = sent_during(PROGRESS_INTERVAL_MIN - 1);
        let round = sent_during(300 * UPDATES_PER_PROGRESS);
        let next = sent_during(10 * UPDATES_PER_PROGRESS);

        assert_eq!(early.concat(), []);
        assert_eq!(round, vec![[NotificationKind::Progress]; 300]);
        assert_eq!(next.concat().len(), 10);
    }

    #[test]
    fn departed_subscribers_leave_the_index() {
        let mut replica = TestReplica::new();
        drop((0..300).map(|key| replica.subscribe(key)).collect::<Vec<_>>());
        let mut again = replica.subscribe(7);

        replica.put(77, 1);

        assert_eq!(read(&mut again), [1]);
        assert_eq!([replica.subscribers.groups.len(), replica.subscribers.group_ids.len()], [1, 1]);
    }

    #[test]
    fn large_query_is_freed_when_its_subscriber_leaves() {
        let replica = TestReplica::new();
        let query = ErasedQuery::new::<Counted>("0".repeat(40_000));

        drop(replica.local.subscribe(query, Since::Now).unwrap());

        assert!(replica.local.shared.must_sweep());
    }
}
