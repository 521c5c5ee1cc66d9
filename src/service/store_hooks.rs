//! The functions that only the key-value store adds to [`Service`]. They are no part of the stable interface.

use crate::{
    causal::{RequestId, Timestamp},
    service::{Keys, Service},
};

/// The value of [`Service::STORE_HOOKS`].
///
/// A service that wraps the store names every field, so that the compiler reports one that it has forgotten.
#[expect(clippy::type_complexity, reason = "an alias for each signature would only hide it")]
pub struct StoreHooks<S: Service> {
    /// Whether an update depends on everything that its replica has applied when the call begins, and not
    /// only on what its session has seen. A write then also overwrites values that other clients have
    /// written.
    ///
    /// This costs a further round trip to the nearest replica. A session that has just heard from its replica
    /// is probably up to date, so it skips that round trip for a causal update that
    /// [sets no deadline](Service::may_set_deadline) and [has seen enough](Self::has_seen_enough).
    pub replaces_latest: bool,

    /// Returns whether an update with the dependencies `prev` has the same effect on this value as if its
    /// client had seen all applied updates. A put has seen enough if `prev` covers the values of its key.
    ///
    /// A replica asks only with [`Self::replaces_latest`], and only if `prev` lacks an applied update.
    /// `false` is always safe, and costs the client a second round trip.
    pub has_seen_enough: fn(value: &S, op: &S::Op, prev: &Timestamp) -> bool,

    /// Returns the updates that an operation is meant to replace. A client sends it only after its session
    /// has seen them all.
    pub context: fn(op: &S::Op) -> Option<&Timestamp>,

    /// Decides whether a member may record a new causal update with the dependencies `prev`. The value
    /// reflects the updates in `applied`.
    ///
    /// Another member can accept a retry of a refused update, so `apply` must still handle every operation.
    pub admits: fn(value: &S, op: &S::Op, prev: &Timestamp, applied: &Timestamp) -> Admittance,

    /// Returns whether [`Service::decide`] can judge `op` only after the decided operation `earlier` is
    /// applied. The leader then leaves `op` for its next proposal.
    pub must_follow: fn(op: &S::Op, earlier: &S::Op) -> bool,

    /// Returns why the leader has declined the operation `asked`, if the value shows that
    /// [`Service::refusal`] gives the wrong reason for the operation `decided`.
    pub cause_of_decline: fn(value: &S, asked: &S::Op, decided: &S::Op) -> Option<String>,

    /// Refuses a query whose answer would mislead, with a reason for the client.
    pub check_answer: fn(value: &S, query: &S::Query, answer: &S::Answer) -> Result<(), String>,

    /// Returns a replacement for an answer that is too large for a message, for example a page of results in
    /// which a placeholder stands for a large value. Without one, the client gets an error.
    pub shortened: fn(answer: &S::Answer) -> Option<S::Answer>,

    /// Checks that subscribers can follow a query. The error is a message for the user.
    pub validate_subscription: fn(query: &S::Query) -> Result<(), String>,

    /// Narrows a multi-key update to the part that the subscribers of a query should receive. With `None`,
    /// they receive the whole update.
    pub narrow: fn(op: &S::Op, query: &S::Query) -> Option<S::Op>,

    /// Returns an incremental answer for a subscriber that keeps a local copy of many keys. The subscriber
    /// then receives only the changed keys, and no updates. With `None`, it receives the whole
    /// [answer](Service::answer).
    ///
    /// Whether the result is `None` must depend only on the query.
    pub refresh: fn(value: &S, query: &S::Query, copy: StaleCopy<'_>) -> Option<Refresh<S::Answer>>,

    /// Returns whether a recent update had no visible effect on this key when this replica applied it.
    /// Subscribers of the key then need not be notified. `false` is always correct.
    pub has_left_unchanged: fn(value: &S, update: RequestId, key: &str) -> bool,
}

impl<S: Service> StoreHooks<S> {
    /// The hooks of a service that has nothing to do with the store.
    pub const NONE: Self = Self {
        replaces_latest: false,
        has_seen_enough: |_, _, _| false,
        context: |_| None,
        admits: |_, _, _, _| Admittance::Yes,
        must_follow: |_, _| false,
        cause_of_decline: |_, _, _| None,
        check_answer: |_, _, _| Ok(()),
        shortened: |_| None,
        validate_subscription: |_| Ok(()),
        narrow: |_, _| None,
        refresh: |_, _, _| None,
        has_left_unchanged: |_, _, _| false,
    };
}

/// The answer of [`StoreHooks::admits`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admittance {
    /// The member may record the update.
    Yes,
    /// The update would not have the effect that its client has asked for. The text tells the client why.
    No(String),
    /// The member must ask again after it has applied the dependencies of the update.
    Wait,
}

/// A subscriber's copy of the keys of a query, for [`StoreHooks::refresh`].
#[derive(Clone, Copy, Debug)]
pub struct StaleCopy<'a> {
    /// The keys that can have changed since the last answer: [`Keys::ALL`] for a new subscriber.
    pub changed: &'a [Keys<'a>],
    /// The [`Refresh::last_key`] of the last answer.
    pub last_key: Option<&'a str>,
    /// The size limit, in bytes. It covers the encoded answer and the subscriber's cursor, in which
    /// [`Refresh::last_key`] takes twice its length.
    pub bytes_max: usize,
}

/// The result of [`StoreHooks::refresh`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refresh<Answer> {
    /// The answer that brings the copy up to date, as far as `last_key`.
    pub answer: Answer,
    /// The key at which the copy ends, if the answer is paginated and further keys follow. It has at most
    /// [`KEY_BYTES_MAX`](crate::storage::KEY_BYTES_MAX) bytes.
    pub last_key: Option<String>,
}
