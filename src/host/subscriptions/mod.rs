//! Decides which subscribers get a notification, and when.
//!
//! A subscriber is a query, a position and a mailbox. The replica forgets a subscriber whose mailbox is
//! full. That subscriber resumes from its position when it has room, and gets all later updates in one
//! notification. If the feed has forgotten some of them by then, it gets the current state. `builder.rs`
//! makes the notifications.

mod builder;
mod local;
mod polls;

pub use local::{MAILBOX_MAX, Subscription, Subscriptions};
pub use polls::POLLS_MAX;

use super::{DropReason, Envelope, Observer, lifecycle::Lifecycle, outbox::Outbox};
use crate::{
    protocol::{Event, Feed, ProcessedRecord, Replica, Rules, Service, ServicePanic, Timestamp},
    wire::{Codec, Cursor, PROGRESS_INTERVAL_MIN, Poll, ResumePoint},
};
use builder::{Due, NotificationBuilder};
use local::{Mailbox, PendingSubscriber, SubscriberQueue};
use polls::Polls;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    task::Waker,
    time::Duration,
};

/// The subscribers of a replica.
pub(super) struct Subscribers<S: Service> {
    feed: Feed<S>,
    /// Processed records that are not durable yet. Subscribers do not get them, because a replica that loses
    /// them uses their numbers again.
    unsynced: Vec<ProcessedRecord<S>>,
    /// The number of updates that were ever added to the feed.
    applied: u64,
    queue: Arc<SubscriberQueue<S>>,
    /// Subscribers by the encoding of their query, which needs no order itself. They have got all earlier
    /// notifications, so they get the next ones together.
    groups: BTreeMap<Vec<u8>, QueryGroup<S>>,
    /// Every group gets all notifications up to here before any group gets later ones.
    round: Timestamp,
    /// Subscribers that wait for their first notification, in the order in which they are served.
    pending: VecDeque<PendingSubscriber<S>>,
    /// The subscribers in other processes.
    polls: Polls<S>,
    /// The panics that have ended subscriptions since [`Subscribers::release`].
    panics: Vec<ServicePanic>,
    /// Whether the last call of [`Subscribers::publish`] has left notifications that are due.
    has_backlog: bool,
}

struct QueryGroup<S: Service> {
    query: S::Query,
    place: ResumePoint,
    /// [`Subscribers::applied`] at the last notification.
    notified_at: u64,
    mailboxes: Vec<Arc<Mailbox<S>>>,
}

impl<S: Service> std::fmt::Debug for Subscribers<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "subscribers of {} queries, and {} pending",
            self.groups.len(),
            self.pending.len()
        )
    }
}

impl<S: Service> Subscribers<S> {
    /// No subscribers yet, at a replica with these recent updates. The codecs read tokens and positions.
    pub fn new(
        feed: Feed<S>,
        replica: &Replica<S>,
        codec: Codec,
        earlier_codecs: Vec<Codec>,
    ) -> Self {
        let queue = SubscriberQueue::new(codec, earlier_codecs);
        queue.set_issuer(replica);
        Self {
            round: feed.reached().clone(),
            feed,
            unsynced: Vec::new(),
            applied: 0,
            queue: Arc::new(queue),
            groups: BTreeMap::new(),
            pending: VecDeque::new(),
            polls: Polls::new(),
            panics: Vec::new(),
            has_backlog: false,
        }
    }

    /// Returns a handle for subscribers in this process.
    pub fn handle(&self, waker: Waker) -> Subscriptions<S> {
        Subscriptions { queue: Arc::clone(&self.queue), waker }
    }

    /// Checks further tokens and positions against the secret and the restores of this replica.
    pub fn set_issuer(&self, replica: &Replica<S>) {
        self.queue.set_issuer(replica);
    }

    /// Continues with another state of the replica, whose earlier updates are not known one by one.
    pub fn follow(&mut self, rules: &Rules, replica: &Replica<S>) {
        self.feed = Feed::starting_at(rules, replica.value_ts());
        self.unsynced.clear();
        self.set_issuer(replica);
    }

    /// Takes the records that a step has processed.
    pub fn on_processed(&mut self, processed: &mut Vec<ProcessedRecord<S>>) {
        self.unsynced.append(processed);
    }

    /// Handles the poll of a subscriber in another process. Returns the reason if the poll is not held.
    pub fn on_poll(
        &mut self,
        envelope: Envelope<'_>,
        poll: &Poll,
        codec: &Codec,
        replica: &Replica<S>,
        lifecycle: &Lifecycle<S>,
    ) -> Option<DropReason> {
        self.polls.on_poll(envelope, poll, codec, replica, lifecycle)
    }

    /// Returns when to call [`Subscribers::publish`] again.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        if self.has_backlog { Some(now) } else { self.polls.deadline(now) }
    }

    /// Returns whether there are subscribers. They get notifications only while the journal is synced.
    pub fn wait_for_sync(&self) -> bool {
        !self.polls.is_empty() || self.queue.has_subscribers()
    }

    /// Adds the processed records to the feed, because they are durable now, and sends notifications.
    pub fn publish(&mut self, now: Duration, rules: &Rules, codec: Codec, value: &S) {
        let processed = std::mem::take(&mut self.unsynced);
        self.applied += processed.iter().filter(|record| record.is_first).count() as u64;
        self.feed.note_within_limit(rules, &processed);
        let mut builder = NotificationBuilder::new(&self.feed, rules, codec, value);
        self.polls.reply(now, &mut builder);
        self.panics.append(&mut builder.panics);
        let queue = Arc::clone(&self.queue);
        self.pending.extend(queue.take());
        if queue.must_sweep() {
            self.sweep();
        }
        let Self { feed, groups, round, pending, applied, panics, .. } = self;
        let mut builder = NotificationBuilder::new(feed, rules, codec, value);
        for _ in 0..2 {
            groups.retain(|_, group| {
                if !builder.must_pause() && !group.place.ts.covers(round) {
                    group.notify(&mut builder, &queue, *applied);
                }
                !group.mailboxes.is_empty()
            });
            if builder.must_pause() {
                break;
            }
            round.clone_from(feed.reached());
        }
        let mut is_unfinished = builder.must_pause();
        panics.append(&mut builder.panics);
        // New subscribers have their own allowance of work, because busy groups would starve them.
        let mut builder = NotificationBuilder::new(feed, rules, codec, value);
        for _ in 0..pending.len() {
            if builder.must_pause() {
                is_unfinished = true;
                break;
            }
            let Some(subscriber) =
                pending.pop_front().filter(|subscriber| !subscriber.mailbox.is_closed())
            else {
                continue;
            };
            let place = match builder.due(&subscriber.query, &subscriber.from) {
                Due::Wait => {
                    pending.push_back(subscriber);
                    continue;
                }
                Due::Failed => {
                    subscriber.mailbox.fail();
                    continue;
                }
                Due::Nothing(place) => place,
                Due::Notify(built, place) => {
                    subscriber.mailbox.offer(&built.notification, &Arc::new(subscriber.from));
                    queue.keep(built.notification, built.bytes);
                    place
                }
            };
            // A query that cannot be encoded cannot have arrived either.
            let key = crate::encoding::encode::<S, _>(&subscriber.query).unwrap_or_default();
            let new = || QueryGroup {
                query: subscriber.query,
                place,
                notified_at: *applied,
                mailboxes: Vec::new(),
            };
            let group = groups.entry(key).or_insert_with(new);
            // Otherwise, the new member would get updates that it has already.
            if !group.place.ts.covers(feed.reached()) {
                group.notify(&mut builder, &queue, *applied);
            }
            group.mailboxes.push(subscriber.mailbox);
        }
        panics.append(&mut builder.panics);
        self.has_backlog = is_unfinished;
    }

    /// Releases the replies to polls, and reports the panics that have ended subscriptions.
    pub fn release(&mut self, outbox: &mut Outbox<S>, observer: &mut impl Observer<S>) {
        for panic in self.panics.drain(..) {
            observer.event(&Event::Panicked(panic));
        }
        self.polls.release(outbox, observer);
    }

    /// Removes the subscribers that have left.
    fn sweep(&mut self) {
        self.pending.retain(|subscriber| !subscriber.mailbox.is_closed());
        self.groups.retain(|_, group| {
            group.mailboxes.retain(|mailbox| !mailbox.is_closed());
            !group.mailboxes.is_empty()
        });
    }
}

impl<S: Service> QueryGroup<S> {
    /// Sends all due notifications, and forgets the subscribers without room for them.
    fn notify(
        &mut self,
        builder: &mut NotificationBuilder<'_, S>,
        queue: &SubscriberQueue<S>,
        applied: u64,
    ) {
        let from = Cursor::ResumePoint(self.place.clone());
        let built = match builder.due(&self.query, &from) {
            Due::Wait => return,
            Due::Failed => {
                for mailbox in self.mailboxes.drain(..) {
                    mailbox.fail();
                }
                return;
            }
            Due::Nothing(place) => {
                self.place = place;
                let every = PROGRESS_INTERVAL_MIN.max(builder.feed.len() as u64 / 4);
                if applied - self.notified_at < every {
                    return;
                }
                builder.progress(&self.place)
            }
            Due::Notify(built, place) => {
                self.place = place;
                built
            }
        };
        self.notified_at = applied;
        let from = Arc::new(from);
        self.mailboxes.retain(|mailbox| mailbox.offer(&built.notification, &from));
        queue.keep(built.notification, built.bytes);
    }
}

impl<S: Service> Drop for Subscribers<S> {
    fn drop(&mut self) {
        let arrived = self.queue.close();
        let pending = self.pending.drain(..).chain(arrived).map(|subscriber| subscriber.mailbox);
        let groups = std::mem::take(&mut self.groups).into_values();
        for mailbox in pending.chain(groups.flat_map(|group| group.mailboxes)) {
            mailbox.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Update, rules::STANDARD},
        services::{Store, StoreOp, StoreQuery},
        wire::{ClusterId, Since},
    };

    /// The subscribers of a replica whose steps the test makes.
    struct Replica {
        subscribers: Subscribers<Store>,
        queue: Subscriptions<Store>,
        codec: Codec,
    }

    impl Replica {
        fn new() -> Self {
            let codec = Codec::new(ClusterId(7), crate::protocol::Membership::of(1));
            let feed = Feed::starting_at(&STANDARD, &codec.membership.zero());
            let subscribers =
                Subscribers::new(feed, &crate::protocol::Replica::empty(1), codec, Vec::new());
            let queue = subscribers.handle(std::task::Waker::noop().clone());
            Self { subscribers, queue, codec }
        }

        fn publish(&mut self) {
            self.subscribers.has_backlog = true;
            while self.subscribers.has_backlog {
                self.subscribers.publish(Duration::ZERO, &STANDARD, self.codec, &Store::default());
            }
        }

        fn subscribe(&mut self, key: usize) -> Subscription<Store> {
            let mut subscription =
                self.queue.subscribe(StoreQuery::Get(key.to_string()), Since::Now).unwrap();
            self.publish();
            subscription.wait(Duration::ZERO).unwrap();
            subscription
        }

        fn put(&mut self, key: usize, bytes: usize) {
            let number = self.subscribers.applied + 1;
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { front_end: ClientId(0), serial };
            let op = StoreOp::Put { key: key.to_string(), value: "v".repeat(bytes) };
            let update =
                Update { id, acknowledged: serial, prev: self.codec.membership.zero(), op };
            let record =
                Arc::new(LogRecord::new(ReplicaId(0), Timestamp::from_iter([number]), update));
            self.subscribers.on_processed(&mut vec![ProcessedRecord { record, is_first: true }]);
            self.publish();
        }
    }

    /// Returns the numbers of the updates that a subscriber gets without a further step of the replica.
    fn read(subscription: &mut Subscription<Store>) -> Vec<u64> {
        let all = std::iter::from_fn(|| subscription.wait(Duration::ZERO));
        all.flat_map(|built| built.updates.clone()).map(|update| update.id.serial.number).collect()
    }

    #[test]
    fn replica_forgets_a_subscriber_until_it_reads() {
        let mut replica = Replica::new();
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
    fn unread_notifications_are_dropped_without_a_loss() {
        let mut replica = Replica::new();
        let mut slow: Vec<_> = (0..10).map(|key| replica.subscribe(key)).collect();

        for key in (0..10).chain([0]) {
            replica.put(key, 1_900_000);
        }

        assert!(read(&mut slow[0]).is_empty());
        replica.publish();
        assert_eq!(read(&mut slow[0]), [1, 11]);
    }
}
