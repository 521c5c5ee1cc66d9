//! Finds the changes that a subscriber must get, and writes the notification.

use super::local::SubscriberQueue;
use crate::{
    protocol::{ErasedAnswer, ErasedQuery, ErasedService, Feed},
    wire::{
        Codec, Cursor, Notification, NotificationKind, Position, ResumePoint, SeenUpdate, digest,
    },
};
use chinwag_proto::{
    Keys, Refresh, Refusal, Rules, Service, ServicePanic, StaleCopy, Timestamp, Unseen,
};
use std::{rc::Rc, sync::Arc};

/// Maximum number of queries that are answered for subscribers before the replica handles further requests.
const ANSWERS_AT_ONCE: usize = 1_000;

/// The replica also handles further requests after it has processed this number of bytes for subscribers.
const BYTES_AT_ONCE: usize = 1 << 20;

/// The size of a notification without its updates and its answer, at most, in bytes.
const NOTIFICATION_BYTES: usize = 512;

/// The size of an update in a notification without its operation, in bytes.
const UPDATE_BYTES: usize = 24;

/// Writes notifications in one state of the replica.
pub(super) struct NotificationBuilder<'a> {
    pub feed: &'a Feed,
    queue: &'a SubscriberQueue,
    rules: &'a Rules,
    pub codec: Codec,
    value: &'a ErasedService,
    /// The number of queries that it has answered.
    answers: usize,
    /// The number of bytes that it has processed.
    work: usize,
    /// The updates after the last position that was asked for, because most subscribers have the same one.
    after: Option<(Timestamp, Rc<After>)>,
    /// The panics of the service so far.
    pub panics: Vec<ServicePanic>,
}

/// The changes after a position.
enum After {
    NotYet,
    TooOld,
    Updates {
        /// The updates, each with its size in bytes.
        all: Vec<(SeenUpdate, usize)>,
        /// Whether this replica has applied them after all updates that the subscriber has seen. Otherwise,
        /// an update without an effect here can have one for the subscriber: it can have seen a deletion that
        /// this replica has applied after a concurrent renewal.
        is_same_order: bool,
    },
}

/// A notification with its approximate encoded size.
pub(super) struct SizedNotification {
    pub notification: Arc<Notification>,
    pub bytes: usize,
}

/// The notification for a subscriber, and its position afterwards.
pub(super) enum Due {
    /// Nothing before the replica has applied more updates.
    Wait,
    /// Nothing, because no later update concerns the query.
    Nothing(ResumePoint),
    /// This notification.
    Notify(SizedNotification, ResumePoint),
    /// The subscription ends for this reason.
    Failed(Refusal),
}

impl<'a> NotificationBuilder<'a> {
    pub fn new(
        feed: &'a Feed,
        queue: &'a SubscriberQueue,
        rules: &'a Rules,
        codec: Codec,
        value: &'a ErasedService,
    ) -> Self {
        Self {
            feed,
            queue,
            rules,
            codec,
            value,
            answers: 0,
            work: 0,
            after: None,
            panics: Vec::new(),
        }
    }

    /// Returns whether the replica must handle requests before it writes further notifications.
    pub fn must_pause(&self) -> bool {
        self.answers >= ANSWERS_AT_ONCE || self.work >= BYTES_AT_ONCE
    }

    /// Returns the notification for a subscriber.
    pub fn due(&mut self, query: &ErasedQuery, from: &Cursor) -> Due {
        // The service only reads its value here, mostly in `answer`.
        let find = || ServicePanic::catch("answer", query, || self.find_due(query, from));
        let reason = match crate::storage::catch_read_failure(find) {
            Ok(Ok(due)) => return due,
            Ok(Err(panic)) => {
                self.panics.push(panic);
                Refusal::ServiceFailed
            }
            Err(_) => Refusal::Damaged,
        };
        self.answers += 1;
        Due::Failed(reason)
    }

    fn find_due(&mut self, query: &ErasedQuery, from: &Cursor) -> Due {
        let place = match from {
            // The update can have been lost after the subscriber began to wait for it.
            Cursor::Session(ts) | Cursor::ResumePoint(ResumePoint { ts, .. })
                if self.queue.has_lost(ts) =>
            {
                return Due::Failed(Refusal::Restored);
            }
            Cursor::Session(ts) if !self.rules.may_continue(ts, self.feed.reached()) => {
                return Due::Wait;
            }
            Cursor::Session(_) => return self.state(NotificationKind::Started, query),
            Cursor::ResumePoint(place) => place,
        };
        let after = self.after(&place.ts);
        let (all, is_same_order) = match &*after {
            After::NotYet => return Due::Wait,
            After::TooOld => return self.state(NotificationKind::TooOld, query),
            After::Updates { all, is_same_order } => (all, *is_same_order),
        };
        self.work += all.len();
        let mut concerning = Vec::new();
        let mut changed = Vec::new();
        let mut is_certain = false;
        for (update, size) in all {
            let concerns = ErasedService::concerns(&update.op, query);
            if concerns != Some(false)
                && let Some(keys) = self.changed_keys(update, query, is_same_order)
            {
                is_certain |= concerns == Some(true);
                concerning.push((update, size));
                changed.extend(keys);
            }
        }
        if concerning.is_empty() && place.last_key.is_none() {
            return Due::Nothing(self.reached(place.answer));
        }
        let last_key = place.last_key.as_deref();
        if let Some(due) = self.refresh(NotificationKind::Changed, query, &changed, last_key) {
            return due;
        }
        let mut updates = Vec::new();
        let mut bytes = 0;
        for (update, size) in concerning {
            let part = ErasedService::narrow(&update.op, query);
            bytes += part.as_ref().map_or(*size, |op| UPDATE_BYTES + encoded_bytes(op));
            let op = part.map_or_else(|| Arc::clone(&update.op), Arc::new);
            updates.push(SeenUpdate { id: update.id, op });
            if bytes > self.codec.answer_bytes_max() {
                self.work += bytes;
                return self.state(NotificationKind::TooOld, query);
            }
        }
        let (answer, answer_bytes) = self.answer(query);
        self.work += bytes;
        let now = self.reached(digest(&answer));
        if !is_certain && now.answer == place.answer {
            return Due::Nothing(now);
        }
        self.notify(NotificationKind::Changed, updates, Some(answer), now, bytes + answer_bytes)
    }

    /// Returns the notification of a new position.
    pub fn progress(&self, place: &ResumePoint) -> SizedNotification {
        let kind = NotificationKind::Progress;
        let position = Position::new(self.codec, place);
        let notification =
            Arc::new(Notification { kind, updates: Vec::new(), answer: None, position });
        SizedNotification { notification, bytes: NOTIFICATION_BYTES }
    }

    /// Returns the keys that an update has changed, or `None` if it has left those of the query unchanged.
    fn changed_keys<'u>(
        &self,
        update: &'u SeenUpdate,
        query: &ErasedQuery,
        is_same_order: bool,
    ) -> Option<Vec<Keys<'u>>> {
        // The replica has reported a panic of this method when the update entered the feed.
        let find = || ErasedService::keys_of_update(&update.op);
        let mut keys =
            ServicePanic::catch("keys_of_update", &update.op, find).unwrap_or(vec![Keys::ALL]);
        let count = keys.len();
        keys.retain(|keys| match keys {
            Keys::One(key) => !(is_same_order && self.value.has_left_unchanged(update.id, key)),
            Keys::Prefix(_) => true,
        });
        let is_read = |read: &Keys<'_>| keys.iter().any(|keys| read.intersection(*keys).is_some());
        (keys.len() == count || ErasedService::keys_of_query(query).iter().any(is_read))
            .then_some(keys)
    }

    /// Returns the notification for a subscriber that keeps a copy, or `None` if the query has whole answers.
    fn refresh(
        &mut self,
        kind: NotificationKind,
        query: &ErasedQuery,
        changed: &[Keys<'_>],
        last_key: Option<&str>,
    ) -> Option<Due> {
        let bytes_max = self.codec.answer_bytes_max() - NOTIFICATION_BYTES;
        let Refresh { answer, last_key } =
            self.value.refresh(query, StaleCopy { changed, last_key, bytes_max })?;
        let bytes = encoded_bytes(&answer);
        self.answers += 1;
        self.work += bytes;
        let place = ResumePoint { last_key, ..self.reached(0) };
        Some(self.notify(kind, Vec::new(), Some(answer), place, bytes))
    }

    /// Returns the place of a subscriber that has seen everything here, and the answer with this digest.
    fn reached(&self, answer: u64) -> ResumePoint {
        ResumePoint { ts: self.feed.reached().clone(), answer, last_key: None }
    }

    fn state(&mut self, kind: NotificationKind, query: &ErasedQuery) -> Due {
        if let Some(due) = self.refresh(kind, query, &[Keys::ALL], None) {
            return due;
        }
        let (answer, bytes) = self.answer(query);
        let place = self.reached(digest(&answer));
        self.notify(kind, Vec::new(), Some(answer), place, bytes)
    }

    fn notify(
        &self,
        kind: NotificationKind,
        updates: Vec<SeenUpdate>,
        answer: Option<ErasedAnswer>,
        place: ResumePoint,
        bytes: usize,
    ) -> Due {
        let position = Position::new(self.codec, &place);
        let notification = Arc::new(Notification { kind, updates, answer, position });
        Due::Notify(SizedNotification { notification, bytes: NOTIFICATION_BYTES + bytes }, place)
    }

    /// Returns the answer with its size in bytes.
    fn answer(&mut self, query: &ErasedQuery) -> (ErasedAnswer, usize) {
        self.answers += 1;
        let answer = self.value.answer(query);
        let bytes = encoded_bytes(&answer);
        self.work += bytes;
        if NOTIFICATION_BYTES + bytes > self.codec.answer_bytes_max()
            && let Some(short) = ErasedService::shortened(&answer)
        {
            let bytes = encoded_bytes(&short);
            return (short, bytes);
        }
        (answer, bytes)
    }

    fn after(&mut self, position: &Timestamp) -> Rc<After> {
        if let Some((last, after)) = &self.after
            && last == position
        {
            return Rc::clone(after);
        }
        // Only a change of the position counts as work, so that subscribers at one position share the cost.
        if let Some((_, last)) = self.after.take()
            && let After::Updates { all, .. } = &*last
        {
            self.work += all.iter().map(|(_, bytes)| bytes).sum::<usize>();
        }
        let seen = |(id, op)| {
            let bytes = UPDATE_BYTES + encoded_bytes(&op);
            (SeenUpdate { id, op: Arc::new(op) }, bytes)
        };
        let after = Rc::new(match self.feed.unseen(self.rules, position) {
            Unseen::NotYet => After::NotYet,
            Unseen::TooOld => After::TooOld,
            Unseen::Updates(all) => After::Updates {
                is_same_order: self.feed.ends_with(all.iter().map(|(id, _)| *id)),
                all: all.into_iter().map(seen).collect(),
            },
        });
        self.after = Some((position.clone(), Rc::clone(&after)));
        after
    }
}

fn encoded_bytes(value: &impl chinwag_proto::Datum) -> usize {
    chinwag_proto::encoding::size::<ErasedService, _>(value).unwrap_or(0)
}
