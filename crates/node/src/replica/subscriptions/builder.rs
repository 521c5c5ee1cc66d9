//! Builds the next notification for a subscriber. `mod.rs` and `polls.rs` decide when, and deliver it.
//!
//! The *feed* holds the updates that the replica has applied recently, and a subscriber's *cursor* says which
//! updates it has seen. Depending on the query, a notification carries either the unseen updates and the
//! whole answer, or only the changes to a local copy that the subscriber keeps.
//!
//! A local copy that does not fit into one message is sent in *pages*. The cursor's `last_key` then says
//! where the next page begins.

use super::{local::SharedState, pauses::SMALL_ANSWER_BYTES};
use crate::{
    protocol::{ErasedAnswer, ErasedQuery, ErasedService, Feed},
    wire::{
        Cause, Codec, Cursor, Explanation, Notification, NotificationKind, ResumePoint, SeenUpdate,
        WatchCursor, digest,
    },
};
use chinwag_proto::{
    Refusal, Rules,
    causal::Timestamp,
    node::Unseen,
    service::{Keys, Refresh, Service, ServicePanic, StaleCopy},
};
use chinwag_service::store::{Store, StoreAnswer};
use std::{rc::Rc, sync::Arc};

/// The work allowance of one builder, in answered queries. Further notifications wait for the next commit, so
/// that subscribers cannot starve requests.
const ANSWERS_MAX: usize = 1_000;

/// The work allowance of one builder, in processed bytes.
const WORK_BYTES_MAX: usize = 1 << 20;

/// The size of a notification without its updates and its answer, at most, in bytes.
const NOTIFICATION_BYTES: usize = 512;

/// The size of an update in a notification without its operation, in bytes.
const UPDATE_BYTES: usize = 24;

/// Builds notifications from the replica's current value, and counts the work that they take.
pub(super) struct NotificationBuilder<'a> {
    pub feed: &'a Feed,
    shared: &'a SharedState,
    rules: &'a Rules,
    pub codec: Codec,
    value: &'a ErasedService,
    /// The number of queries that it has answered.
    answers: usize,
    /// The number of bytes that it has processed.
    work_bytes: usize,
    /// The size of the answer that the last call of [`NotificationBuilder::due`] has built, in bytes. It
    /// includes the parts that were not sent, because they have taken time as well.
    pub built_bytes: usize,
    /// A cache of the updates after the most recently requested cursor, because most subscribers share a
    /// cursor.
    unseen_updates: Option<(Timestamp, Rc<UnseenUpdates>)>,
    /// The panics of the service so far.
    pub panics: Vec<ServicePanic>,
}

/// The updates after a cursor.
enum UnseenUpdates {
    /// The subscriber has seen updates that this replica has not applied yet.
    NotYet,
    /// The feed has dropped some of the updates.
    TooOld,
    Updates {
        /// The updates, each with its size in bytes.
        all: Vec<(SeenUpdate, usize)>,
        /// Whether this replica applied these updates after all those that the subscriber has seen. If not,
        /// an update that had no effect here may still matter to the subscriber. For example, the subscriber
        /// may have seen a deletion, which this replica applied only after a concurrent update had written
        /// the value again.
        is_same_order: bool,
    },
}

/// A notification with its approximate encoded size.
pub(super) struct SizedNotification {
    pub notification: Arc<Notification>,
    pub bytes: usize,
}

/// The notification for a subscriber, and its cursor afterwards.
pub(super) enum Due {
    /// The subscriber is ahead of this replica, and must wait until it has applied more updates.
    Wait,
    /// No new update concerns the query, so only the cursor advances.
    Nothing(ResumePoint),
    /// The subscriber gets this notification.
    Notify(SizedNotification, ResumePoint),
    /// The subscription ends for this reason.
    Failed(Refusal, Option<Explanation>),
}

impl<'a> NotificationBuilder<'a> {
    pub fn new(
        feed: &'a Feed,
        shared: &'a SharedState,
        rules: &'a Rules,
        codec: Codec,
        value: &'a ErasedService,
    ) -> Self {
        Self {
            feed,
            shared,
            rules,
            codec,
            value,
            answers: 0,
            work_bytes: 0,
            built_bytes: 0,
            unseen_updates: None,
            panics: Vec::new(),
        }
    }

    /// Returns whether this builder has used up its work allowance.
    pub fn must_pause(&self) -> bool {
        self.answers >= ANSWERS_MAX || self.work_bytes >= WORK_BYTES_MAX
    }

    /// Returns what is due for a subscriber at the cursor `from`. A panic of the service or a failed disk
    /// read ends the subscription.
    pub fn due(&mut self, query: &ErasedQuery, from: &Cursor) -> Due {
        self.built_bytes = 0;

        // It is safe to continue after a panic, because the service only reads its value here, mostly in
        // `answer`.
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
        Due::Failed(reason, None)
    }

    fn find_due(&mut self, query: &ErasedQuery, from: &Cursor) -> Due {
        let point = match from {
            _ if self.shared.is_outvoted() => {
                return Due::Failed(Refusal::Damaged, Some(Cause::Outvoted.into()));
            }
            // An update that the subscriber is waiting for may have been lost in the meantime.
            Cursor::Session(ts) | Cursor::ResumePoint(ResumePoint { ts, .. })
                if self.shared.has_lost(ts) =>
            {
                return Due::Failed(Refusal::Restored, None);
            }
            Cursor::Session(ts) if !self.rules.may_continue(ts, self.feed.reached()) => {
                return Due::Wait;
            }
            // Normally, a subscriber that has its answer will soon hear of the removal.
            _ if (matches!(from, Cursor::Session(_)) || self.shared.keeps_overdue())
                && self.reads_overdue(query) =>
            {
                return Due::Failed(Refusal::Overloaded, Some(Cause::Overdue.into()));
            }
            Cursor::Session(_) => {
                return self.notify_current_state(NotificationKind::Started, query);
            }
            Cursor::ResumePoint(point) => point,
        };

        let unseen_updates = self.unseen_updates(&point.ts);
        let (all, is_same_order) = match &*unseen_updates {
            UnseenUpdates::NotYet => return Due::Wait,
            UnseenUpdates::TooOld => {
                return self.notify_current_state(NotificationKind::TooOld, query);
            }
            UnseenUpdates::Updates { all, is_same_order } => (all, *is_same_order),
        };
        self.work_bytes += all.len();

        // Select the updates that can affect the query.
        let mut relevant = Vec::new();
        let mut changed = Vec::new();
        let mut is_certainly_affected = false;
        for (update, size) in all {
            let concerns = ErasedService::concerns(&update.op, query);
            if concerns != Some(false)
                && let Some(keys) = self.changed_keys(update, query, is_same_order)
            {
                is_certainly_affected |= concerns == Some(true);
                relevant.push((update, size));
                changed.extend(keys);
            }
        }
        if relevant.is_empty() && point.last_key.is_none() {
            return Due::Nothing(self.reached(point.answer));
        }

        let last_key = point.last_key.as_deref();
        if let Some(due) = self.refresh(NotificationKind::Changed, query, &changed, last_key) {
            // Many small values do not make a large one. A pause would only collect more of them for the next
            // notification, and so lengthen the next pause.
            let written = relevant.iter().map(|(_, size)| SMALL_ANSWER_BYTES.min(**size)).sum();
            self.built_bytes = self.built_bytes.saturating_sub(written);
            return due;
        }

        // Narrow each update to the part that the query reads. If they exceed one message, send only the
        // answer.
        let mut updates = Vec::new();
        let mut bytes = 0;
        for (update, size) in relevant {
            let part = (ErasedService::STORE_HOOKS.narrow)(&update.op, query);
            bytes += part.as_ref().map_or(*size, |op| UPDATE_BYTES + encoded_bytes(op));
            let op = part.map_or_else(|| Arc::clone(&update.op), Arc::new);
            updates.push(SeenUpdate { id: update.id, op });
            if bytes > self.codec.answer_bytes_max() {
                self.work_bytes += bytes;
                return self.notify_current_state(NotificationKind::TooOld, query);
            }
        }

        let (answer, answer_bytes) = match self.answer(query) {
            Ok(answered) => answered,
            Err(explanation) => return Due::Failed(Refusal::Invalid, Some(explanation)),
        };
        self.work_bytes += bytes;
        let new_point = self.reached(digest(&answer));
        if !is_certainly_affected && new_point.answer == point.answer {
            return Due::Nothing(new_point);
        }
        self.notify(
            NotificationKind::Changed,
            updates,
            Some(answer),
            new_point,
            bytes + answer_bytes,
        )
    }

    /// Returns whether the answer may have a value that should have expired.
    fn reads_overdue(&mut self, query: &ErasedQuery) -> bool {
        let Some(now_ms) = self.shared.overdue_ms() else { return false };
        self.answers += 1;
        self.value.reads_overdue(query, now_ms)
    }

    /// Returns a notification that only advances the subscriber's cursor.
    pub fn progress(&self, point: &ResumePoint) -> SizedNotification {
        let kind = NotificationKind::Progress;
        let cursor = WatchCursor::new(self.codec, point);
        let notification =
            Arc::new(Notification { kind, updates: Vec::new(), answer: None, cursor });
        SizedNotification { notification, bytes: NOTIFICATION_BYTES }
    }

    /// Returns the keys that an update has changed, or `None` if it has left those of the query unchanged.
    fn changed_keys<'u>(
        &self,
        update: &'u SeenUpdate,
        query: &ErasedQuery,
        is_same_order: bool,
    ) -> Option<Vec<Keys<'u>>> {
        // A panic is not reported here, because that was done when the update entered the feed.
        let find = || ErasedService::keys_of_update(&update.op);
        let mut keys =
            ServicePanic::catch("keys_of_update", &update.op, find).unwrap_or(vec![Keys::ALL]);

        let count = keys.len();
        keys.retain(|keys| match keys {
            Keys::One(key) => {
                !(is_same_order
                    && (ErasedService::STORE_HOOKS.has_left_unchanged)(self.value, update.id, key))
            }
            Keys::Prefix(_) => true,
        });

        let is_read = |read: &Keys<'_>| keys.iter().any(|keys| read.intersection(*keys).is_some());
        (keys.len() == count || ErasedService::keys_of_query(query).iter().any(is_read))
            .then_some(keys)
    }

    /// Builds the notification that refreshes a subscriber's local copy. Returns `None` if the service sends
    /// whole answers for this query.
    fn refresh(
        &mut self,
        kind: NotificationKind,
        query: &ErasedQuery,
        changed: &[Keys<'_>],
        last_key: Option<&str>,
    ) -> Option<Due> {
        let bytes_max = self.codec.answer_bytes_max() - NOTIFICATION_BYTES;
        let copy = StaleCopy { changed, last_key, bytes_max };
        let Refresh { answer, last_key } =
            (ErasedService::STORE_HOOKS.refresh)(self.value, query, copy)?;

        let bytes = encoded_bytes(&answer);
        self.answers += 1;
        self.work_bytes += bytes;

        // The pages of a new copy follow each other without a pause, as long as they make progress. They do
        // not if the values that keep changing leave no room for the next key, or do not fit at all.
        let is_stalled = copy.last_key.is_some() && last_key.as_deref() <= copy.last_key;
        if last_key.is_none() || is_stalled {
            self.built_bytes = bytes + omitted_bytes(&answer).min(bytes_max);
        }

        let point = ResumePoint { last_key, ..self.reached(0) };
        Some(self.notify(kind, Vec::new(), Some(answer), point, bytes))
    }

    /// Returns the resume point at the end of the feed. `answer` is the digest of the subscriber's last
    /// answer.
    fn reached(&self, answer: u64) -> ResumePoint {
        ResumePoint { ts: self.feed.reached().clone(), answer, last_key: None }
    }

    /// Builds a notification with the current answer and no updates, for a subscriber that starts afresh.
    fn notify_current_state(&mut self, kind: NotificationKind, query: &ErasedQuery) -> Due {
        if let Some(due) = self.refresh(kind, query, &[Keys::ALL], None) {
            return due;
        }

        let (answer, bytes) = match self.answer(query) {
            Ok(answered) => answered,
            Err(explanation) => return Due::Failed(Refusal::Invalid, Some(explanation)),
        };
        let point = self.reached(digest(&answer));
        self.notify(kind, Vec::new(), Some(answer), point, bytes)
    }

    fn notify(
        &self,
        kind: NotificationKind,
        updates: Vec<SeenUpdate>,
        answer: Option<ErasedAnswer>,
        point: ResumePoint,
        bytes: usize,
    ) -> Due {
        let cursor = WatchCursor::new(self.codec, &point);
        let notification = Arc::new(Notification { kind, updates, answer, cursor });
        Due::Notify(SizedNotification { notification, bytes: NOTIFICATION_BYTES + bytes }, point)
    }

    /// Returns the answer with its size in bytes, unless the service refuses the query.
    fn answer(&mut self, query: &ErasedQuery) -> Result<(ErasedAnswer, usize), Explanation> {
        self.answers += 1;
        let answer = self.value.answer(query);
        (ErasedService::STORE_HOOKS.check_answer)(self.value, query, &answer)
            .map_err(Explanation::from_service)?;

        let bytes = encoded_bytes(&answer);
        self.work_bytes += bytes;
        self.built_bytes = bytes;

        if NOTIFICATION_BYTES + bytes > self.codec.answer_bytes_max()
            && let Some(short) = (ErasedService::STORE_HOOKS.shortened)(&answer)
        {
            let bytes = encoded_bytes(&short);
            return Ok((short, bytes));
        }
        Ok((answer, bytes))
    }

    /// Returns the updates in the feed that a subscriber at `seen_ts` has not seen.
    fn unseen_updates(&mut self, seen_ts: &Timestamp) -> Rc<UnseenUpdates> {
        if let Some((last, unseen_updates)) = &self.unseen_updates
            && last == seen_ts
        {
            return Rc::clone(unseen_updates);
        }

        // Count the cached updates as work only when they are evicted, so that subscribers at one cursor
        // share the cost.
        if let Some((_, last)) = self.unseen_updates.take()
            && let UnseenUpdates::Updates { all, .. } = &*last
        {
            self.work_bytes += all.iter().map(|(_, bytes)| bytes).sum::<usize>();
        }

        let seen = |(id, op)| {
            let bytes = UPDATE_BYTES + encoded_bytes(&op);
            (SeenUpdate { id, op: Arc::new(op) }, bytes)
        };
        let unseen_updates = Rc::new(match self.feed.unseen(self.rules, seen_ts) {
            Unseen::NotYet => UnseenUpdates::NotYet,
            Unseen::TooOld => UnseenUpdates::TooOld,
            Unseen::Updates(all) => UnseenUpdates::Updates {
                is_same_order: self.feed.ends_with(all.iter().map(|(id, _)| *id)),
                all: all.into_iter().map(seen).collect(),
            },
        });

        self.unseen_updates = Some((seen_ts.clone(), Rc::clone(&unseen_updates)));
        unseen_updates
    }
}

/// Returns the size of the values that the store has replaced by placeholders in the changes to a copy. It
/// may have read them whole to find that they do not fit.
fn omitted_bytes(answer: &ErasedAnswer) -> usize {
    match answer.service().is::<Store>().then(|| answer.get::<Store>()) {
        Some(StoreAnswer::Changes(changes)) => changes.omitted_bytes(),
        _ => 0,
    }
}

fn encoded_bytes(value: &impl chinwag_proto::service::Datum) -> usize {
    chinwag_proto::storage::encoding::size::<ErasedService, _>(value).unwrap_or(0)
}
