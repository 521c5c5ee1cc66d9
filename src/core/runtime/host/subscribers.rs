//! Decides which subscribers get a notification, and when.
//!
//! A subscriber is a query, a position and a mailbox. Nothing is queued for a subscriber that is slow: it
//! keeps its position in the common feed, and gets all later updates in one notification when it has room
//! again. If the feed has forgotten some of them by then, it gets the current state. `clerk.rs` makes the
//! notifications.

use super::{
    clerk::{ANSWERS_AT_ONCE, Clerk, Due},
    polls::Polls,
};
use crate::runtime::{
    Codec,
    subscription::{Desk, From, Mailbox, Newcomer, Offer, PROGRESS_EVERY_MIN, Place},
};
use crate::{Feed, ProcessedRecord, Rules, Service, Timestamp};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The memory for applied updates after which subscribers can resume, in bytes.
pub const FEED_BYTES_MAX: usize = 32 << 20;

/// The subscribers of a replica.
pub(super) struct Subscribers<S: Service> {
    feed: Feed<S>,
    /// Processed records that are not durable yet. Subscribers do not get them, because a replica that loses
    /// them uses their numbers again.
    unsynced: Vec<ProcessedRecord<S>>,
    /// The number of updates that were ever added to the feed.
    applied: u64,
    desk: Option<Arc<Desk<S>>>,
    /// Subscribers by the encoding of their query, which needs no order itself. They have got all earlier
    /// notifications, so they get the next ones together.
    groups: BTreeMap<Vec<u8>, Group<S>>,
    /// Every group gets all news up to here before any group gets later ones.
    round: Timestamp,
    /// New subscribers, and those without room for a notification.
    others: Vec<Newcomer<S>>,
    /// The subscribers in other processes.
    pub polls: Polls<S>,
}

struct Group<S: Service> {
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
    pub fn new(feed: Feed<S>) -> Self {
        let (round, unsynced, others) = (feed.reached().clone(), Vec::new(), Vec::new());
        let (groups, polls) = (BTreeMap::new(), Polls::new());
        Self { feed, unsynced, applied: 0, desk: None, groups, round, others, polls }
    }

    /// Accepts the subscribers of this desk from now on.
    pub fn serve(&mut self, desk: Arc<Desk<S>>) {
        self.desk = Some(desk);
    }

    /// Continues with another state of the replica, whose earlier updates are not known one by one.
    pub fn restart(&mut self, rules: &Rules, value_ts: &Timestamp) {
        (self.feed, self.unsynced) = (Feed::starting_at(rules, value_ts), Vec::new());
    }

    /// Adds the records that a step has processed.
    pub fn note(&mut self, mut processed: Vec<ProcessedRecord<S>>) {
        self.unsynced.append(&mut processed);
    }

    /// Returns whether there are subscribers. They get notifications only while the journal is synced.
    pub fn wait_for_sync(&self) -> bool {
        !self.polls.is_empty() || self.desk.as_ref().is_some_and(|desk| desk.has_subscribers())
    }

    /// Adds the noted records to the feed, because they are durable now, and sends notifications. Returns
    /// whether more are due at once.
    pub fn publish(&mut self, now: Duration, rules: &Rules, codec: Codec, value: &S) -> bool {
        let processed = std::mem::take(&mut self.unsynced);
        self.applied += processed.iter().filter(|record| record.is_first).count() as u64;
        add(&mut self.feed, rules, &processed);
        self.polls.reply(now, &mut Clerk::new(&self.feed, rules, codec, value));
        if let Some(desk) = &self.desk {
            self.others.append(&mut desk.take());
            if desk.must_sweep() {
                self.sweep();
            }
        }
        let Self { feed, groups, round, others, applied, .. } = self;
        let mut clerk = Clerk::new(feed, rules, codec, value);
        let is_behind = |group: &Group<S>, round: &Timestamp| !group.place.ts.covers(round);
        for _ in 0..2 {
            for group in groups.values_mut().filter(|group| is_behind(group, round)) {
                if clerk.answers >= ANSWERS_AT_ONCE {
                    return true;
                }
                group.tell(&mut clerk, others, *applied);
            }
            round.clone_from(feed.reached());
        }
        let mut left = std::mem::take(others).into_iter();
        while clerk.answers < ANSWERS_AT_ONCE
            && let Some(other) = left.next()
        {
            let (news, place) = match clerk.due(&other.query, &other.from) {
                Due::Wait => {
                    others.push(other);
                    continue;
                }
                Due::Nothing(place) => (None, place),
                Due::News(news, place) => (Some(news), place),
            };
            match news.map_or(Offer::Taken, |news| other.mailbox.offer(&news)) {
                Offer::Taken => {
                    // A query that cannot be encoded cannot have arrived either.
                    let key = postcard::to_allocvec(&other.query).unwrap_or_default();
                    let (query, told_at) = (other.query, *applied);
                    let new = || Group { query, place, told_at, mailboxes: Vec::new() };
                    groups.entry(key).or_insert_with(new).mailboxes.push(other.mailbox);
                }
                Offer::Full => others.push(other),
                Offer::Closed => {}
            }
        }
        let is_unfinished = left.len() > 0;
        others.extend(left);
        is_unfinished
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

impl<S: Service> Group<S> {
    /// Sends all due notifications. Subscribers without room for them move to `others`.
    fn tell(&mut self, clerk: &mut Clerk<'_, S>, others: &mut Vec<Newcomer<S>>, applied: u64) {
        let from = From::Place(self.place.clone());
        let news = match clerk.due(&self.query, &from) {
            Due::Wait => return,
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
        self.mailboxes.retain(|mailbox| match mailbox.offer(&news) {
            Offer::Taken => true,
            Offer::Closed => false,
            Offer::Full => {
                let (query, from) = (self.query.clone(), from.clone());
                let mailbox = Arc::clone(mailbox);
                others.push(Newcomer { query, from, mailbox });
                false
            }
        });
    }
}

impl<S: Service> Drop for Subscribers<S> {
    fn drop(&mut self) {
        let arrived = self.desk.iter().flat_map(|desk| desk.close());
        let others = self.others.drain(..).chain(arrived).map(|other| other.mailbox);
        let groups = std::mem::take(&mut self.groups).into_values();
        others.chain(groups.flat_map(|group| group.mailboxes)).for_each(|mailbox| mailbox.close());
    }
}

/// Adds processed records to a feed, within its limit.
pub(super) fn add<S: Service>(feed: &mut Feed<S>, rules: &Rules, processed: &[ProcessedRecord<S>]) {
    feed.note(processed);
    feed.forget_while(rules, |feed| feed.bytes() > FEED_BYTES_MAX);
}
