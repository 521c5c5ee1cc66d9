//! The types that a subscriber to a query sees: where its subscription starts, its notifications, and its
//! errors. `replica/subscriptions/mod.rs` decides what a subscriber gets.
//!
//! A *cursor* ([`WatchCursor`]) records how far a subscriber has read.

use crate::{
    protocol::{ErasedService, ServiceVTable},
    wire::{POLL_QUERY_BYTES_MAX, SessionError, SessionToken, WatchCursor},
};
use chinwag_proto::{
    causal::RequestId,
    service::{Encoding, Service},
    storage::encoding::{self, DataError, Origin},
};
use chinwag_service::dynamic::erased::{EarlierVersion, Erased, Part};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::sync::Arc;

/// A subscriber is told its new cursor after at least this number of updates that do not concern it.
pub(crate) const PROGRESS_INTERVAL_MIN: u64 = 1_000;

/// Where a subscription begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Since {
    /// Start with the current answer, and then every later change.
    #[default]
    Now,
    /// Start with an answer that reflects everything that this session has seen, and then every later change.
    Session(SessionToken),
    /// Resume after the notification with this cursor, which may have come from another replica.
    Cursor(WatchCursor),
}

/// A message to a subscriber.
///
/// In JSON:
/// `{"kind":"changed","updates":[{"id":"7a59e1c4.0.3","op":{"Put":…}}],"answer":…,"cursor":"cw…"}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Notification<S: Service = ErasedService> {
    /// The reason for the message.
    pub kind: NotificationKind,
    /// The updates since the previous notification that can have changed the answer, in causal order.
    /// Only for [`NotificationKind::Changed`], unless the subscriber keeps a copy of the store's keys.
    pub updates: Vec<SeenUpdate<S>>,
    /// The answer now. It reflects all updates that were reported so far. `None` only for
    /// [`NotificationKind::Progress`], [`NotificationKind::Isolated`] and [`NotificationKind::Connected`].
    pub answer: Option<S::Answer>,
    /// The cursor from which to resume after this notification, at any replica: see [`Since::Cursor`].
    pub cursor: WatchCursor,
}

/// The reason for a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationKind {
    /// The subscription begins. Later changes follow.
    Started,
    /// Updates were applied.
    Changed,
    /// The updates since the given cursor are no longer available, or do not fit into one message. The
    /// notification has the current answer instead, and later changes follow.
    TooOld,
    /// The answer is unchanged, and only the cursor advances, so that it stays recent enough to resume from.
    /// This is sent after a long time without relevant updates, and after an error if nothing has changed.
    Progress,
    /// The replica has lost contact with a quorum, so the last answer can be out of date. The subscription
    /// continues, and gets the missing updates when the contact returns.
    Isolated,
    /// After [`NotificationKind::Isolated`], a replica with contact to a quorum serves the subscription.
    Connected,
}

impl Notification {
    /// Returns the notification with the types of its service. Panics if `S` is another service.
    #[doc(hidden)]
    pub fn typed<S: Service>(&self) -> Notification<S> {
        let typed = |SeenUpdate { id, op }: &SeenUpdate| SeenUpdate {
            id: *id,
            op: Arc::new(op.get::<S>().clone()),
        };
        Notification {
            kind: self.kind,
            updates: self.updates.iter().map(typed).collect(),
            answer: self.answer.as_ref().map(|answer| answer.get::<S>().clone()),
            cursor: self.cursor.clone(),
        }
    }

    /// Migrates the notification for a subscriber of an earlier version. Returns `None` if that version has
    /// no such answer.
    ///
    /// Updates cannot be migrated backwards, so they are left out, and the kind `TooOld` says so.
    #[doc(hidden)]
    pub fn for_earlier_version(&self, earlier: &EarlierVersion) -> Option<Self> {
        let kind = if self.updates.is_empty() { self.kind } else { NotificationKind::TooOld };
        let answer = match &self.answer {
            Some(answer) => Some(earlier.migrate_answer(answer.clone())?),
            None => None,
        };
        Some(Self { kind, updates: Vec::new(), answer, cursor: self.cursor.clone() })
    }

    /// Decodes the notification from a replica with this version of the service. No input can overflow the
    /// stack.
    pub(crate) fn decode(
        service: &'static ServiceVTable,
        version: u32,
        bytes: &[u8],
    ) -> Result<Self, DataError> {
        if service.encoding == Encoding::SelfDescribing {
            let origin =
                if version > service.version { Origin::LaterVersion } else { Origin::Replica };
            return whole(service.scope(|| encoding::take::<ErasedService, _>(bytes, origin))?);
        }

        // In the compact encoding, the operations and the answer are byte strings. Their `Deserialize` does
        // not limit the nesting, because it also reads checkpoints, so decode them in a second step.
        type Fields = (NotificationKind, Vec<(RequestId, ByteBuf)>, Option<ByteBuf>, WatchCursor);
        let (kind, encoded_updates, answer, cursor) =
            service.scope(|| encoding::decode::<ErasedService, Fields>(bytes))?;

        let mut updates = Vec::new();
        for (id, op) in encoded_updates {
            updates.push(SeenUpdate { id, op: Arc::new(decode_part(service, &op)?) });
        }
        let answer = answer.map(|answer| decode_part(service, &answer)).transpose()?;
        Ok(Self { kind, updates, answer, cursor })
    }

    /// Returns the notification that the replica has lost or regained contact with a quorum.
    pub(crate) fn contact_changed(is_isolated: bool, cursor: WatchCursor) -> Self {
        let kind =
            if is_isolated { NotificationKind::Isolated } else { NotificationKind::Connected };
        Self { kind, updates: Vec::new(), answer: None, cursor }
    }
}

/// An update in a notification.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct SeenUpdate<S: Service = ErasedService> {
    /// The identifier of the update, the same at every replica.
    pub id: RequestId,
    /// The operation.
    pub op: Arc<S::Op>,
}

/// Maximum number of subscribers in the process of a replica.
pub const SUBSCRIBERS_MAX: usize = 20_000;

/// The reason why a subscription did not begin.
#[derive(Debug, thiserror::Error)]
pub enum SubscribeError {
    /// The session token or cursor cannot be used in this cluster.
    #[error(transparent)]
    Token(SessionError),
    /// The replica has 20,000 subscribers already.
    #[error(
        "this replica has {SUBSCRIBERS_MAX} subscribers, the maximum; subscribe at another replica"
    )]
    TooMany,
    /// The query of a subscriber in another process is too large. The message names the limit.
    #[error(
        "the query of a subscription can have at most {POLL_QUERY_BYTES_MAX} bytes: watch fewer keys, or a \
         prefix"
    )]
    QueryTooLarge,
    /// The service allows no subscription to this query. The text gives the reason and a remedy.
    #[error("{0}")]
    Invalid(String),
    /// The query cannot be encoded and decoded again.
    #[error("the query cannot be encoded: {0}")]
    Encoding(DataError),
}

/// Decodes an operation or an answer, with the nesting limit of a request.
fn decode_part<P: Part>(
    service: &'static ServiceVTable,
    bytes: &[u8],
) -> Result<Erased<P>, DataError> {
    whole(service.take(bytes, Origin::Client)?)
}

/// Returns decoded data, unless they have left some bytes over.
fn whole<T>((data, rest): (T, &[u8])) -> Result<T, DataError> {
    if rest.is_empty() { Ok(data) } else { Err(DataError::new("extra bytes follow the data")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{ClusterId, Codec, ResumePoint};
    use chinwag_proto::{causal::ClientId, membership::Membership};
    use chinwag_service::store::{Store, StoreOp};

    #[test]
    fn deeply_nested_notification_is_refused() {
        let service = ServiceVTable::for_service::<Store>();
        let batch = |changes| StoreOp::Batch { conditions: Vec::new(), changes };
        let two_levels = encoding::encode::<Store, _>(&batch(vec![batch(Vec::new())])).unwrap();
        let (level, innermost) = two_levels.split_at(two_levels.len() / 2);
        let id = RequestId { client: ClientId(1), serial: Default::default() };
        let codec = Codec::new(ClusterId(7), Membership::new(1), service);
        let point = ResumePoint { ts: codec.membership.zero(), answer: 0, last_key: None };
        let cursor = WatchCursor::new(codec, &point);

        let is_read = |levels| {
            let op = ByteBuf::from([&level.repeat(levels), innermost].concat());
            let fields = (NotificationKind::Changed, vec![(id, op)], None::<ByteBuf>, &cursor);
            Notification::decode(service, service.version, &postcard::to_vec(&fields).unwrap())
                .is_ok()
        };

        assert_eq!([3, 100_000].map(is_read), [true, false]);
    }
}
