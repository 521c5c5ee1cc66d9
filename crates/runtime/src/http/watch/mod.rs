//! `GET /v1/watch`: the changes of a query's answer, as server-sent events. This file takes a watch through
//! its steps, and leaves each of them to a neighbour:
//!
//! | File | Responsibility |
//! |---|---|
//! | `parameters.rs` | reads the query from the parameters |
//! | `start.rs` | chooses the point from which the watch starts, and checks it |
//! | `source.rs` | subscribes, in this process or over the network |
//! | `gateway.rs` | keeps a gateway's watch and its requests on one side of a partition |
//! | `rights.rs` | keeps from the client what it may not read |
//! | `memory.rs` | charges the query and the events to the access token |
//! | `events.rs` | writes the events |
//!
//! Each event has a *cursor*, from which a client can resume. The events come from the replica
//! in this process, or over the network if this is a *gateway*, which has no replica. A replica is *isolated*
//! while it has no contact with a quorum, so that its answers may be stale.

pub(super) mod events;
pub(super) mod gateway;
pub(super) mod memory;
mod parameters;
mod rights;
pub(super) mod source;
mod start;

use crate::{
    http::{
        access::Rights, middleware::HeadMemory, problem::Problem, quota::Permit, router::Call,
        sessions::Sessions, store, versions::ClientVersion,
    },
    telemetry::OpenWatch,
};
use axum::{
    body::{Body, Bytes},
    response::{IntoResponse, Response},
};
use chinwag_node::{
    client::ClientError,
    protocol::{ErasedQuery, ErasedService},
    wire::{MESSAGE_BYTES_MAX, Notification, NotificationKind, Since},
};
use chinwag_proto::service::Service;
use events::{End, KEEP_ALIVE};
use futures_util::{StreamExt, stream::unfold};
use memory::{Encoded, EventEncoder, memory_of_query, wait_for_memory};
use parameters::{Parameters, parse_query, take_since};
use rights::{filter_readable, prefixes_of};
use source::{LocalSubscriptions, Source};
use start::choose_start;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use tracing::debug;

/// A response without events gets a comment at this interval, so that proxies keep it open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The headers of the response. Without the last one, nginx holds the events back.
const HEADERS: [(&str, &str); 2] =
    [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];

/// Sends an event for the current answer, and then for every later change.
pub async fn watch(
    Call { api, rights, head }: Call<'_>,
    version: ClientVersion,
    local: Option<Arc<LocalSubscriptions>>,
) -> Result<Response, Problem> {
    let mut parameters: Parameters = store::parameters(head)?;
    let since = take_since(&mut parameters);

    // Charge the query before anything waits, because a waiting request keeps it too.
    let query = parse_query(&version, parameters)?;
    rights.check_read(&ErasedService::keys_of_query(&query))?;
    let query_memory = api.charge_parsed(rights.token_name(), memory_of_query(&query))?;

    let is_gateway = local.is_none();
    let start =
        choose_start(api, rights, &head.headers, since.as_deref(), &query, is_gateway).await?;
    let source = Source::subscribe(api, local, &query, &start).await?;

    let revoked = api.credentials().revoked(rights.clone(), prefixes_of(&query));
    let replica = api.local_replica().clone();
    let watcher = Watcher {
        _open: api.metrics().open_watch(),
        _head_memory: head.extensions.get().cloned(),
        _query_memory: query_memory,
        source,
        version,
        query,
        since: start.since,
        rights: rights.clone(),
        api: Arc::clone(api),
        is_isolated: false,
    };

    let events = unfold(Some(Box::new(watcher)), |watcher| async { watcher?.advance().await });
    // A watch must not stay silently stale. Its client can resume at another server.
    let events = events.take_until(async move { replica.wait_for_hang().await });
    let body = Body::from_stream(events.take_until(revoked).map(Ok::<_, !>));
    Ok((HEADERS, body).into_response())
}

/// The subscription of one connection.
struct Watcher {
    source: Source,
    version: ClientVersion,
    query: ErasedQuery,
    /// The cursor of the last event that was sent.
    since: Since,
    rights: Rights,
    api: Arc<Sessions>,
    /// Whether the client was last told that the replica is isolated.
    is_isolated: bool,
    _open: OpenWatch,
    _head_memory: Option<HeadMemory>,
    _query_memory: Option<Permit>,
}

impl Watcher {
    /// Returns the next part of the response, and the watcher itself unless that part is the last one.
    async fn advance(mut self: Box<Self>) -> Option<(Bytes, Option<Box<Self>>)> {
        match self.next().await {
            Ok(event) => Some((event, Some(self))),
            Err(end) => {
                let can_resume = matches!(end, End::Interrupted(_));
                debug!(token_name = self.rights.token_name(), can_resume, "ending an HTTP watch");
                Some((end.text().into(), None))
            }
        }
    }

    /// Returns the next event, or a keep-alive comment if none arrives in time. An error ends the response.
    async fn next(&mut self) -> Result<Bytes, End> {
        let mut reserved: Option<Permit> = None;
        loop {
            let Ok(next) = timeout(KEEP_ALIVE_INTERVAL, self.receive()).await else {
                return Ok(Bytes::from_static(KEEP_ALIVE));
            };
            let (notification, bytes) = next?;
            self.source.admit(&self.api, &notification).await?;
            let after = Since::Cursor(notification.cursor.clone());

            let encoder = EventEncoder::new(
                &self.api,
                self.rights.token_name(),
                self.version.table(),
                &self.query,
                self.source.shared_events(),
            );
            let needed = match encoder.encode_within_quota(notification, bytes, reserved).await? {
                Encoded::Event(event) => {
                    self.since = after;
                    return Ok(event);
                }
                Encoded::NeedsMemory(needed) => needed,
            };

            // A new subscription would not report the end of this isolation.
            if self.is_isolated {
                let reason = "the server has no memory for the next event";
                return Err(End::Interrupted(reason.to_owned()));
            }

            // The notification is freed while we wait for memory. Resubscribing delivers its updates again.
            reserved = Some(wait_for_memory(&self.api, self.rights.token_name(), needed).await?);
            if let Err(error) = self.source.resume(&self.query, &self.since) {
                return Err(End::Interrupted(error.to_string()));
            }
        }
    }

    /// Returns the next notification with its encoded size in bytes. Dropping the future loses none.
    async fn receive(&mut self) -> Result<(Arc<Notification>, usize), End> {
        let Some(next) = self.source.next().await? else {
            return Err(End::Interrupted("the replica has stopped".to_owned()));
        };

        let next = filter_readable(&self.api, &self.rights, next);
        let next = self.version.notification(next).map_err(End::Failed)?;
        if matches!(next.kind, NotificationKind::Isolated | NotificationKind::Connected) {
            self.is_isolated = next.kind == NotificationKind::Isolated;
        }

        // A replica does not limit the answers for its own process. Beyond this size, the store leaves out
        // even plain texts, and relies on the query to fail.
        let bytes = match &next.answer {
            Some(answer) => answer.size().unwrap_or(0),
            None => 0,
        };
        if bytes > MESSAGE_BYTES_MAX {
            return Err(ClientError::AnswerTooLarge { bytes: bytes as u64 }.into());
        }

        let update_bytes: usize = next.updates.iter().map(|seen| seen.op.size().unwrap_or(0)).sum();
        Ok((next, bytes + update_bytes))
    }
}
