//! Writes the notifications of a watch, and its end, as server-sent events. `memory.rs` charges them to
//! the client.

use crate::http::{
    bodies::{self, Empty, PrefixEvent},
    connections::lock,
    problem::Problem,
    store::downcast_store,
};
use axum::body::Bytes;
use chinwag_node::{
    client::ClientError,
    protocol::{ErasedQuery, ServiceVTable},
    wire::{Notification, NotificationKind},
};
use chinwag_proto::Refusal;
use chinwag_service::{dynamic::json, store::StoreQuery};
use std::sync::{Arc, Mutex};

/// An empty comment, which clients ignore.
pub const KEEP_ALIVE: &[u8] = b":\n\n";

/// Encodes a notification as a server-sent event. Returns `None` if it cannot be written as JSON.
pub fn encode_event(
    service: &'static ServiceVTable,
    notification: &Notification,
    query: &ErasedQuery,
) -> Option<Bytes> {
    match notification.kind {
        NotificationKind::Isolated => return Some(empty_event("isolated")),
        NotificationKind::Connected => return Some(empty_event("connected")),
        NotificationKind::Started
        | NotificationKind::Changed
        | NotificationKind::TooOld
        | NotificationKind::Progress => {}
    }

    let data = if let Some(StoreQuery::Changes(_)) = downcast_store(query) {
        json::write_data(service, &PrefixEvent::from_notification(notification)).ok()?
    } else {
        let mut updates = Vec::with_capacity(notification.updates.len());
        for seen in &notification.updates {
            updates.push(bodies::Update { id: seen.id, op: Arc::clone(&seen.op) });
        }
        let body = bodies::Notification {
            kind: notification.kind,
            updates,
            answer: notification.answer.clone(),
            cursor: notification.cursor.to_string(),
        };
        json::write_data(service, &body).ok()?
    };

    let head = format!("id: {}\ndata: ", notification.cursor);
    Some([head.as_bytes(), &data, b"\n\n"].concat().into())
}

fn empty_event(name: &str) -> Bytes {
    format!("event: {name}\ndata: {}\n\n", serde_json::json!(Empty {})).into()
}

/// A cache of the last encoded event. One entry is enough, because subscribers of the same query get a
/// notification one after the other.
#[derive(Default)]
pub struct EventCache {
    last: Mutex<Option<(Arc<Notification>, Bytes)>>,
}

impl EventCache {
    /// Encodes a notification like [`encode_event`], unless it is the one that was encoded last.
    pub fn encode_event(
        &self,
        service: &'static ServiceVTable,
        notification: &Arc<Notification>,
        query: &ErasedQuery,
    ) -> Option<Bytes> {
        if let Some((known, event)) = &*lock(&self.last)
            && Arc::ptr_eq(known, notification)
        {
            return Some(event.clone());
        }

        let event = encode_event(service, notification, query)?;
        *lock(&self.last) = Some((Arc::clone(notification), event.clone()));
        Some(event)
    }
}

/// The reason to end a response.
pub enum End {
    /// The client can continue at its cursor, here or at another server.
    Interrupted(String),
    /// The cause stays, so the client must learn it. Its code says whether another server can help, as for a
    /// request: one can after `damaged`, but not after `answer_too_large`.
    Failed(Problem),
}

impl End {
    /// Returns the last part of the response.
    pub fn text(&self) -> String {
        match self {
            Self::Interrupted(reason) => format!(": {}\n\n", reason.replace(['\r', '\n'], " ")),
            Self::Failed(problem) => {
                format!("event: failed\ndata: {}\n\n", serde_json::json!(problem))
            }
        }
    }
}

/// A session whose updates have become unreachable only interrupts the watch. The client gets that error as a
/// status when it reconnects.
impl From<ClientError> for End {
    fn from(error: ClientError) -> Self {
        let is_lasting = matches!(
            error.refusal(),
            Some(Refusal::ServiceFailed | Refusal::Damaged | Refusal::OtherVersion { .. })
        );
        if is_lasting
            || matches!(error, ClientError::Invalid(_) | ClientError::AnswerTooLarge { .. })
        {
            Self::Failed(error.into())
        } else {
            Self::Interrupted(error.to_string())
        }
    }
}
