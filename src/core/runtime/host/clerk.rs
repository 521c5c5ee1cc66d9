//! Finds the changes that a subscriber must get, and writes the notification.

use crate::runtime::{
    Codec, Notification, NotificationKind, Position, SeenUpdate,
    subscription::{From, Place, digest},
};
use crate::{Feed, Rules, Service, Timestamp, Unseen};
use std::{rc::Rc, sync::Arc};

/// Maximum number of queries that are answered for subscribers before the replica handles further requests.
pub(super) const ANSWERS_AT_ONCE: usize = 1_000;

/// Writes notifications in one state of the replica.
pub(super) struct Clerk<'a, S: Service> {
    pub feed: &'a Feed<S>,
    rules: &'a Rules,
    pub codec: Codec,
    value: &'a S,
    /// The number of queries that it has answered.
    pub answers: usize,
    /// The updates after the last position that was asked for, because most subscribers have the same one.
    after: Option<(Timestamp, Rc<After<S>>)>,
}

/// The changes after a position.
enum After<S: Service> {
    NotYet,
    TooOld,
    Updates(Vec<SeenUpdate<S>>),
}

/// The notification for a subscriber, and its position afterwards.
pub(super) enum Due<S: Service> {
    /// Nothing before the replica has applied more updates.
    Wait,
    /// Nothing, because no later update concerns the query.
    Nothing(Place),
    /// This notification.
    News(Arc<Notification<S>>, Place),
}

impl<'a, S: Service> Clerk<'a, S> {
    pub fn new(feed: &'a Feed<S>, rules: &'a Rules, codec: Codec, value: &'a S) -> Self {
        Self { feed, rules, codec, value, answers: 0, after: None }
    }

    /// Returns the notification for a subscriber.
    pub fn due(&mut self, query: &S::Query, from: &From) -> Due<S> {
        let place = match from {
            From::Session(ts) if !self.rules.may_continue(ts, self.feed.reached()) => {
                return Due::Wait;
            }
            From::Session(_) => return self.state(NotificationKind::Started, query),
            From::Place(place) => place,
        };
        let after = self.after(&place.ts);
        let all = match &*after {
            After::NotYet => return Due::Wait,
            After::TooOld => return self.state(NotificationKind::TooOld, query),
            After::Updates(all) => all,
        };
        let (mut updates, mut is_certain) = (Vec::new(), false);
        for update in all {
            let concerns = S::concerns(&update.op, query);
            is_certain |= concerns == Some(true);
            updates.extend((concerns != Some(false)).then(|| update.clone()));
        }
        let reached = || self.feed.reached().clone();
        if updates.is_empty() {
            return Due::Nothing(Place { ts: reached(), answer: place.answer });
        }
        let answer = self.answer(query);
        let now = Place { ts: self.feed.reached().clone(), answer: digest::<S>(&answer) };
        match is_certain || now.answer != place.answer {
            true => self.news(NotificationKind::Changed, updates, Some(answer), now),
            false => Due::Nothing(now),
        }
    }

    /// Returns the notification of a new position.
    pub fn progress(&self, place: &Place) -> Arc<Notification<S>> {
        let (kind, position) = (NotificationKind::Progress, Position::new(self.codec, place));
        Arc::new(Notification { kind, updates: Vec::new(), answer: None, position })
    }

    fn state(&mut self, kind: NotificationKind, query: &S::Query) -> Due<S> {
        let answer = self.answer(query);
        let place = Place { ts: self.feed.reached().clone(), answer: digest::<S>(&answer) };
        self.news(kind, Vec::new(), Some(answer), place)
    }

    fn news(
        &self,
        kind: NotificationKind,
        updates: Vec<SeenUpdate<S>>,
        answer: Option<S::Answer>,
        place: Place,
    ) -> Due<S> {
        let position = Position::new(self.codec, &place);
        Due::News(Arc::new(Notification { kind, updates, answer, position }), place)
    }

    fn answer(&mut self, query: &S::Query) -> S::Answer {
        self.answers += 1;
        self.value.answer(query)
    }

    fn after(&mut self, position: &Timestamp) -> Rc<After<S>> {
        if let Some((last, after)) = &self.after
            && last == position
        {
            return Rc::clone(after);
        }
        let seen = |(id, op)| SeenUpdate { id, op: Arc::new(op) };
        let after = Rc::new(match self.feed.unseen(self.rules, position) {
            Unseen::NotYet => After::NotYet,
            Unseen::TooOld => After::TooOld,
            Unseen::Updates(all) => After::Updates(all.into_iter().map(seen).collect()),
        });
        self.after = Some((position.clone(), Rc::clone(&after)));
        after
    }
}
