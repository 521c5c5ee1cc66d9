//! Decides which subscribers get a notification, and when.
//!
//! A subscriber is a query, a position and a mailbox. The replica forgets a subscriber whose mailbox is
//! full. That subscriber resumes from its position when it has room, and gets all later updates in one
//! notification. If the feed has forgotten some of them by then, it gets the current state. `clerk.rs` makes
//! the notifications.

use super::{
    clerk::{Clerk, Due},
    polls::Polls,
};
use crate::{
    host::{Desk, Mailbox, Newcomer},
    protocol::{Feed, ProcessedRecord, Rules, Service, ServicePanic, Timestamp},
    wire::{Codec, Cursor, PROGRESS_EVERY_MIN, Place},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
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
    desk: Arc<Desk<S>>,
    /// Subscribers by the encoding of their query, which needs no order itself. They have got all earlier
    /// notifications, so they get the next ones together.
    groups: BTreeMap<Vec<u8>, QueryGroup<S>>,
    /// Every group gets all news up to here before any group gets later ones.
    round: Timestamp,
    /// Subscribers that wait for their first notification, in the order in which they are served.
    others: VecDeque<Newcomer<S>>,
    /// The subscribers in other processes.
    pub polls: Polls<S>,
    /// The panics that have ended subscriptions since [`Subscribers::take_panics`].
    panics: Vec<ServicePanic>,
}

struct QueryGroup<S: Service> {
    query: S::Query,
    place: Place,
    /// [`Subscribers::applied`] at the last notification.
    told_at: u64,
    mailboxes: Vec<Arc<Mailbox<S>>>,
}

impl<S: Service> std::fmt::Debug for Subscribers<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "subscribers of {} queries, and {} others", self.groups.len(), self.others.len())
    }
}

impl<S: Service> Subscribers<S> {
    /// No subscribers yet, at a replica with these recent updates.
    pub fn new(feed: Feed<S>, desk: Desk<S>) -> Self {
        let round = feed.reached().clone();
        let unsynced = Vec::new();
        let others = VecDeque::new();
        let groups = BTreeMap::new();
        let polls = Polls::new();
        Self {
            feed,
            unsynced,
            applied: 0,
            desk: Arc::new(desk),
            groups,
            round,
            others,
            polls,
            panics: Vec::new(),
        }
    }

    /// Returns a handle for subscribers in this process.
    pub fn handle(&self, waker: std::task::Waker) -> super::Subscriptions<S> {
        super::Subscriptions { desk: Arc::clone(&self.desk), waker }
    }

    /// Lets the desk check tokens and positions against the secret and the restores of this replica.
    pub fn set_issuer(&self, replica: &crate::protocol::Replica<S>) {
        {
            let desk = &self.desk;
            desk.set_issuer(replica);
        }
    }

    /// Continues with another state of the replica, whose earlier updates are not known one by one.
    pub fn restart(&mut self, rules: &Rules, value_ts: &Timestamp) {
        self.feed = Feed::starting_at(rules, value_ts);
        self.unsynced = Vec::new();
    }

    /// Adds the records that a step has processed.
    pub fn note(&mut self, mut processed: Vec<ProcessedRecord<S>>) {
        self.unsynced.append(&mut processed);
    }

    /// Returns whether there are subscribers. They get notifications only while the journal is synced.
    pub fn wait_for_sync(&self) -> bool {
        !self.polls.is_empty() || self.desk.has_subscribers()
    }

    /// Adds the noted records to the feed, because they are durable now, and sends notifications. Returns
    /// whether more are due at once.
    pub fn publish(&mut self, now: Duration, rules: &Rules, codec: Codec, value: &S) -> bool {
        let processed = std::mem::take(&mut self.unsynced);
        self.applied += processed.iter().filter(|record| record.is_first).count() as u64;
        self.feed.note_within_limit(rules, &processed);
        let mut clerk = Clerk::new(&self.feed, rules, codec, value);
        self.polls.reply(now, &mut clerk);
        self.panics.append(&mut clerk.panics);
        let desk = Arc::clone(&self.desk);
        self.others.extend(desk.take());
        if desk.must_sweep() {
            self.sweep();
        }
        let Self { feed, groups, round, others, applied, panics, .. } = self;
        let mut clerk = Clerk::new(feed, rules, codec, value);
        for _ in 0..2 {
            groups.retain(|_, group| {
                if !clerk.must_pause() && !group.place.ts.covers(round) {
                    group.tell(&mut clerk, &desk, *applied);
                }
                !group.mailboxes.is_empty()
            });
            if clerk.must_pause() {
                break;
            }
            round.clone_from(feed.reached());
        }
        let mut is_unfinished = clerk.must_pause();
        panics.append(&mut clerk.panics);
        // New subscribers have their own allowance of work, because busy groups would starve them.
        let mut clerk = Clerk::new(feed, rules, codec, value);
        for _ in 0..others.len() {
            if clerk.must_pause() {
                is_unfinished = true;
                break;
            }
            let Some(other) = others.pop_front().filter(|other| !other.mailbox.is_closed()) else {
                continue;
            };
            let place = match clerk.due(&other.query, &other.from) {
                Due::Wait => {
                    others.push_back(other);
                    continue;
                }
                Due::Failed => {
                    other.mailbox.fail();
                    continue;
                }
                Due::Nothing(place) => place,
                Due::News(news, place) => {
                    other.mailbox.offer(&news.notification, &Arc::new(other.from));
                    desk.keep(news.notification, news.bytes);
                    place
                }
            };
            // A query that cannot be encoded cannot have arrived either.
            let key = crate::encoding::encode::<S, _>(&other.query).unwrap_or_default();
            let new = || QueryGroup {
                query: other.query,
                place,
                told_at: *applied,
                mailboxes: Vec::new(),
            };
            let group = groups.entry(key).or_insert_with(new);
            // Otherwise, the new member would get updates that it has already.
            if !group.place.ts.covers(feed.reached()) {
                group.tell(&mut clerk, &desk, *applied);
            }
            group.mailboxes.push(other.mailbox);
        }
        panics.append(&mut clerk.panics);
        is_unfinished
    }

    /// Returns the panics of the service since the last call.
    pub fn take_panics(&mut self) -> Vec<ServicePanic> {
        std::mem::take(&mut self.panics)
    }

    /// Removes the subscribers that have left.
    fn sweep(&mut self) {
        self.others.retain(|other| !other.mailbox.is_closed());
        self.groups.retain(|_, group| {
            group.mailboxes.retain(|mailbox| !mailbox.is_closed());
            !group.mailboxes.is_empty()
        });
    }
}

impl<S: Service> QueryGroup<S> {
    /// Sends all due notifications, and forgets the subscribers without room for them.
    fn tell(&mut self, clerk: &mut Clerk<'_, S>, desk: &Desk<S>, applied: u64) {
        let from = Cursor::Place(self.place.clone());
        let news = match clerk.due(&self.query, &from) {
            Due::Wait => return,
            Due::Failed => {
                for mailbox in self.mailboxes.drain(..) {
                    mailbox.fail();
                }
                return;
            }
            Due::Nothing(place) => {
                self.place = place;
                let every = PROGRESS_EVERY_MIN.max(clerk.feed.len() as u64 / 4);
                if applied - self.told_at < every {
                    return;
                }
                clerk.progress(&self.place)
            }
            Due::News(news, place) => {
                self.place = place;
                news
            }
        };
        self.told_at = applied;
        let from = Arc::new(from);
        self.mailboxes.retain(|mailbox| mailbox.offer(&news.notification, &from));
        desk.keep(news.notification, news.bytes);
    }
}

impl<S: Service> Drop for Subscribers<S> {
    fn drop(&mut self) {
        let arrived = self.desk.close();
        let others = self.others.drain(..).chain(arrived).map(|other| other.mailbox);
        let groups = std::mem::take(&mut self.groups).into_values();
        for mailbox in others.chain(groups.flat_map(|group| group.mailboxes)) {
            mailbox.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        host::{MAILBOX_MAX, Subscription, Subscriptions},
        protocol::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Update, rules::STANDARD},
        services::{Store, StoreOp, StoreQuery},
        wire::{ClusterId, Since},
    };

    /// The subscribers of a replica whose steps the test makes.
    struct Replica {
        subscribers: Subscribers<Store>,
        desk: Subscriptions<Store>,
        codec: Codec,
    }

    impl Replica {
        fn new() -> Self {
            let codec = Codec::new(ClusterId(7), crate::protocol::Membership::of(1));
            let feed = Feed::starting_at(&STANDARD, &codec.membership.zero());
            let subscribers = Subscribers::new(feed, Desk::new(codec, Vec::new()));
            let desk = subscribers.handle(std::task::Waker::noop().clone());
            Self { subscribers, desk, codec }
        }

        fn publish(&mut self) {
            while self.subscribers.publish(Duration::ZERO, &STANDARD, self.codec, &Store::default())
            {
            }
        }

        fn subscribe(&mut self, key: usize) -> Subscription<Store> {
            let mut subscription =
                self.desk.subscribe(StoreQuery::Get(key.to_string()), Since::Now).unwrap();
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
            self.subscribers.note(vec![ProcessedRecord { record, is_first: true }]);
            self.publish();
        }
    }

    /// Returns the numbers of the updates that a subscriber gets without a further step of the replica.
    fn read(subscription: &mut Subscription<Store>) -> Vec<u64> {
        let all = std::iter::from_fn(|| subscription.wait(Duration::ZERO));
        all.flat_map(|news| news.updates.clone()).map(|update| update.id.serial.number).collect()
    }

    #[test]
    fn replica_forgets_a_subscriber_until_it_reads() {
        let mut replica = Replica::new();
        let mut slow = replica.subscribe(0);

        for _ in 0..MAILBOX_MAX + 2 {
            replica.put(0, 1);
        }

        assert!(replica.subscribers.groups.is_empty() && replica.subscribers.others.is_empty());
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
