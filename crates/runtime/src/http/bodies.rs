//! The JSON of responses and events. `description.rs` derives their schemas from `Deserialize`, and
//! `problem.rs` has the errors.
//!
//! A *watch* is a subscription over HTTP (`watch/`).

use chinwag_node::wire::{self, NotificationKind};
use chinwag_proto::causal::RequestId;
use chinwag_service::store::{Changes, Item, Store, StoreAnswer, StoreValue};
use serde::{Deserialize, Serialize};

/// The response to an update. `position` is an ordered update's number in the total order. `outcome` is the
/// operation that was applied, if it differs from the one that the client sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recorded<Op> {
    pub id: RequestId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Op>,
}

/// The response to a query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Answered<Answer> {
    pub answer: Answer,
    /// The timestamp of the read, with which a later write replaces only the values in this answer. `None`
    /// unless the service is the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// `None` unless the answer is a page of the store's keys. Otherwise as in [`Entries`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Option<String>>,
}

/// The response of `GET /v1/kv`: a page of keys with their values.
#[derive(Serialize, Deserialize)]
pub struct Entries {
    pub entries: Vec<(String, Vec<StoreValue>)>,
    /// The key after which the next page starts, or `None` if this is the last page.
    pub next: Option<String>,
}

/// The response of `/v1/session`, and the data of the events `isolated` and `connected`.
#[derive(Serialize, Deserialize)]
pub struct Empty {}

/// The response of `/v1/replicas`.
#[derive(Serialize, Deserialize)]
pub struct Replicas {
    pub replicas: Vec<ReplicaStatus>,
}

/// One entry of [`Replicas`].
#[derive(Serialize, Deserialize)]
pub struct ReplicaStatus {
    pub replica: u16,
    pub answers: bool,
    /// Whether the replica has applied all updates that the client's session has seen.
    pub has_session: bool,
}

/// The data of an ordinary event of a watch, which has no `event:` line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Notification<Op, Answer> {
    pub kind: NotificationKind,
    pub updates: Vec<Update<Op>>,
    pub answer: Option<Answer>,
    pub cursor: String,
}

/// The data of an event in the watch of a prefix: the fields of [`Changes`], and the cursor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrefixEvent {
    cleared: Vec<String>,
    absent: Vec<String>,
    items: Vec<Item>,
    /// `None` while the answer is incomplete, and continues in further events.
    cursor: Option<String>,
}

impl PrefixEvent {
    /// Returns the event for a notification of the store.
    pub fn from_notification(notification: &wire::Notification) -> Self {
        let answer = notification.answer.as_ref().map(|answer| answer.get::<Store>());
        let Changes { cleared, absent, items } = match answer {
            Some(StoreAnswer::Changes(changes)) => changes.clone(),
            _ => Changes::default(),
        };
        let cursor = &notification.cursor;
        Self { cleared, absent, items, cursor: cursor.is_complete().then(|| cursor.to_string()) }
    }
}

/// One update in a [`Notification`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Update<Op> {
    pub id: RequestId,
    pub op: Op,
}
