//! Charges the query and the events of a watch to its access token. `http/quota.rs` keeps the accounts, and
//! `events.rs` writes the events.

use crate::http::{
    connections::lock,
    middleware::BODY_BYTES_FREE,
    quota::Permit,
    routes::ANSWER_COPIES,
    sessions::{KEY_OVERHEAD_BYTES, Sessions},
    watch::events::{End, EventCache, encode_event},
};
use axum::body::Bytes;
use chinwag_node::{
    protocol::{ErasedQuery, ErasedService, ServiceVTable},
    wire::Notification,
};
use chinwag_proto::service::Service;
use std::{
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

/// How long an event waits for memory before the server closes the stream.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(40);

/// How many copies of its query a watch keeps: its own, that of its subscription, that of the replica, and
/// the prefixes whose rights it follows.
const QUERY_COPIES: usize = 4;

/// Estimates the memory that a watch needs for its query, in bytes.
pub fn memory_of_query(query: &ErasedQuery) -> usize {
    // A query that cannot be encoded never gets a subscription.
    let encoded_bytes = query.size().unwrap_or(0);
    QUERY_COPIES * (encoded_bytes + KEY_OVERHEAD_BYTES * ErasedService::keys_of_query(query).len())
}

/// Waits until the access token with this name has room for an event, and reserves that memory.
pub async fn wait_for_memory(api: &Sessions, name: &str, bytes: usize) -> Result<Permit, End> {
    let Some(permit) = api.response_memory().acquire(name, bytes, MEMORY_TIMEOUT).await else {
        let reason = format!("the server has no memory for an event of {bytes} bytes");
        return Err(End::Interrupted(reason));
    };
    Ok(permit)
}

/// The result of an attempt to encode a notification.
pub enum Encoded {
    Event(Bytes),
    /// The quota has no room. The watch must wait for this number of bytes.
    NeedsMemory(usize),
}

/// Encodes the notifications of one watch, as far as the quota of its access token allows.
pub struct EventEncoder<'a> {
    api: &'a Sessions,
    token_name: &'a str,
    service: &'static ServiceVTable,
    query: &'a ErasedQuery,
    shared: Option<&'a SharedEvents>,
}

impl<'a> EventEncoder<'a> {
    pub fn new(
        api: &'a Sessions,
        token_name: &'a str,
        service: &'static ServiceVTable,
        query: &'a ErasedQuery,
        shared: Option<&'a SharedEvents>,
    ) -> Self {
        Self { api, token_name, service, query, shared }
    }

    /// Encodes a notification of this size in bytes, and charges the event to the access token. `reserved` is
    /// the memory for which the watch has waited.
    pub async fn encode_within_quota(
        &self,
        notification: Arc<Notification>,
        bytes: usize,
        mut reserved: Option<Permit>,
    ) -> Result<Encoded, End> {
        let event = if bytes <= BODY_BYTES_FREE {
            self.encode(&notification)
        } else {
            // Reserve the memory first, or clients that never read would keep us busy with events that we
            // drop.
            let Some(conversion) = self.reserve(&notification, bytes, &mut reserved) else {
                return Ok(Encoded::NeedsMemory(ANSWER_COPIES * bytes));
            };
            let event = self.convert(&conversion, bytes).await;

            // The last watch takes over the reservation for its event.
            if let Some(conversion) = Arc::into_inner(conversion)
                && reserved.is_none()
            {
                reserved = Some(conversion.memory);
            }
            event
        };
        let Some(event) = event else {
            return Err(End::Interrupted("the notification cannot be written as JSON".to_owned()));
        };

        if event.len() <= BODY_BYTES_FREE {
            return Ok(Encoded::Event(event));
        }

        // Only now is the size of the JSON known, which can exceed the reservation.
        match self.api.response_memory().try_extend(self.token_name, reserved, event.len()) {
            Some(permit) => Ok(Encoded::Event(permit.attach(event))),
            None => Ok(Encoded::NeedsMemory(event.len().max(ANSWER_COPIES * bytes))),
        }
    }

    /// Joins another watch's conversion of the notification, or begins one, which uses up `reserved`. Returns
    /// `None` if the quota has no room.
    fn reserve(
        &self,
        notification: &Arc<Notification>,
        bytes: usize,
        reserved: &mut Option<Permit>,
    ) -> Option<Arc<Conversion>> {
        if let Some(shared) = self.shared
            && let Some(conversion) = shared.find_conversion(self.token_name, notification)
        {
            return Some(conversion);
        }

        // A watch that has waited keeps its place, even if its notification has grown a little.
        let enough = if reserved.is_some() { bytes } else { ANSWER_COPIES * bytes };
        let memory =
            self.api.response_memory().try_extend(self.token_name, reserved.take(), enough)?;

        let conversion = Arc::new(Conversion {
            token_name: self.token_name.to_owned(),
            notification: Arc::clone(notification),
            event: OnceLock::new(),
            memory,
        });
        if let Some(shared) = self.shared {
            shared.add_conversion(&conversion);
        }
        Some(conversion)
    }

    /// Waits for a turn, and returns the event of a conversion. Only the first of its watches encodes it.
    async fn convert(&self, conversion: &Conversion, bytes: usize) -> Option<Bytes> {
        let event = self.api.convert(self.token_name, bytes, || {
            conversion.event.get_or_init(|| self.encode(&conversion.notification)).clone()
        });
        event.await
    }

    fn encode(&self, notification: &Arc<Notification>) -> Option<Bytes> {
        match self.shared {
            Some(shared) => shared.cache.encode_event(self.service, notification, self.query),
            None => encode_event(self.service, notification, self.query),
        }
    }
}

/// The events that the watches of the replica in this process share.
#[derive(Default)]
pub struct SharedEvents {
    cache: EventCache,
    /// The notifications that wait for their conversion. The quota for responses limits their number.
    conversions: Mutex<Vec<Weak<Conversion>>>,
}

/// A notification on its way to JSON. The watches of one access token share it, because a change with many
/// watchers would otherwise fill their quota with reservations for the same bytes.
struct Conversion {
    token_name: String,
    notification: Arc<Notification>,
    event: OnceLock<Option<Bytes>>,
    memory: Permit,
}

impl SharedEvents {
    fn find_conversion(
        &self,
        name: &str,
        notification: &Arc<Notification>,
    ) -> Option<Arc<Conversion>> {
        let conversions = lock(&self.conversions);
        conversions.iter().rev().filter_map(Weak::upgrade).find(|conversion| {
            Arc::ptr_eq(&conversion.notification, notification) && conversion.token_name == name
        })
    }

    fn add_conversion(&self, conversion: &Arc<Conversion>) {
        let mut conversions = lock(&self.conversions);
        conversions.retain(|other| other.strong_count() > 0);
        conversions.push(Arc::downgrade(conversion));
    }
}
