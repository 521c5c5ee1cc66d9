//! `GET /v1/watch`: the changes of a query's answer, as server-sent events.
//!
//! Each event has a *cursor*, from which a client can resume. The events come from the replica
//! in this process, or over the network if this is a *gateway*, which has no replica. A replica is *isolated*
//! while it has no contact with a quorum, so that its answers may be stale.

use crate::{
    client::AsyncConnection,
    http::{
        access::Rights,
        bodies::{self, Empty, PrefixEvent},
        connections::lock,
        middleware::{BODY_BYTES_FREE, HeadMemory},
        problem::Problem,
        quota::Permit,
        routes::ANSWER_COPIES,
        session_tokens::SessionTokens,
        sessions::{Api, KEY_OVERHEAD_BYTES, Session, Sessions},
        store::{downcast_store, erase_store},
        versions::{self, ClientVersion},
    },
    telemetry::OpenWatch,
};
use axum::{
    Extension,
    body::{Body, Bytes},
    extract::{Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use chinwag_node::{
    client::{ClientError, Operation},
    protocol::{ErasedQuery, ErasedService, ServiceVTable},
    replica::{Subscription, Subscriptions},
    wire::{MESSAGE_BYTES_MAX, Notification, NotificationKind, SeenUpdate, Since, SubscribeError},
};
use chinwag_proto::{Refusal, service::Service};
use chinwag_service::{dynamic::json, store::StoreQuery};
use futures_util::{StreamExt, stream::unfold};
use std::{
    convert::Infallible,
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
    time::Duration,
};
use tokio::time::timeout;
use tracing::debug;

/// A response without events gets a comment at this interval, so that proxies keep it open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How long an event waits for memory before the server closes the stream.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(40);

/// How many copies of its query a watch keeps: its own, that of its subscription, that of the replica, and
/// the prefixes whose rights it follows.
const QUERY_COPIES: usize = 4;

/// The headers of the response. Without the last one, nginx holds the events back.
const HEADERS: [(&str, &str); 2] =
    [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];

/// The header in which a browser repeats the cursor of the last event, when it connects again.
const LAST_EVENT_ID: &str = "last-event-id";

/// The parameters in their order. `strict.rs` has refused unknown ones, and duplicates of all but `key`.
type Parameters = Vec<(String, String)>;

/// Builds the watched query from the parameters. The caller has already removed `since`.
fn parse_query(
    version: &ClientVersion,
    mut parameters: Parameters,
) -> Result<ErasedQuery, Problem> {
    let service = version.table();
    parameters.retain(|(name, _)| name != versions::PARAMETER);
    let (names, mut values): (Vec<_>, Vec<_>) = parameters.into_iter().unzip();
    let names: Vec<_> = names.iter().map(String::as_str).collect();

    let query = match names[..] {
        ["query"] => {
            let query =
                json::parse_data(service, values[0].as_bytes()).map_err(Problem::invalid)?;
            let query = version.query(query)?;
            ErasedService::validate_subscription(&query).map_err(Problem::invalid)?;
            return Ok(query);
        }
        ["key"] => StoreQuery::Lookup(values.remove(0)),
        ["key", ..] if names.iter().all(|name| *name == "key") => {
            StoreQuery::check_keys(&values).map_err(Problem::invalid)?;
            StoreQuery::Read(values)
        }
        ["prefix"] => StoreQuery::Changes(values.remove(0)),
        _ => return Err(Problem::invalid("name one of `query`, `key` and `prefix`")),
    };
    erase_store(service, query)
}

/// Sends an event for the current answer, and then for every later change.
pub async fn watch(
    State(api): Api,
    rights: Rights,
    Extension(version): Extension<ClientVersion>,
    Extension(local): Extension<Option<Arc<LocalSubscriptions>>>,
    head_memory: Option<Extension<HeadMemory>>,
    parameters: Result<Query<Parameters>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(mut parameters) = parameters.map_err(|error| Problem::invalid(error.body_text()))?;
    let since = parameters.extract_if(.., |(name, _)| name == "since").next().map(|(_, text)| text);
    let last = headers.get(LAST_EVENT_ID).and_then(|value| value.to_str().ok());

    // Charge the query before anything waits, because a waiting request keeps it too.
    let query = parse_query(&version, parameters)?;
    rights.check_read(&ErasedService::keys_of_query(&query))?;
    let query_memory = api.charge_parsed(rights.token_name(), memory_of_query(&query))?;

    let mut is_new_session = false;
    let since = match last.or(since.as_deref()) {
        Some(cursor) => {
            let cursor = cursor.parse();
            Since::Cursor(cursor.map_err(|error| Problem::invalid(format!("since: {error}")))?)
        }
        None => {
            let mut session = api.begin(&rights).await?;
            let seen = SessionTokens::from_headers(&headers, &session, api.cluster())?;
            session = seen.complete(session).await?;
            is_new_session = seen.is_empty();
            if is_new_session {
                session = session.share_catch_up(None).await?;
            }
            Since::Session(session.token())
        }
    };

    // Test the starting point with a query, because a gateway cannot validate it locally. A replica can, but
    // would wait forever for unreachable updates, so on a replica the test fails only for unreachable
    // updates.
    if local.is_none() || !is_new_session {
        let merge = |session: &Session| Ok(merge_start(session, &since));
        let checked = match api.begin_with_tokens(&rights, /* needs_quorum */ false, merge).await? {
            (session, Ok(())) => check_start(session, &query, &since).await,
            (_, Err(problem)) => Err(problem),
        };
        if let Err(problem) = checked
            && (local.is_none() || problem.is_unreachable())
        {
            return Err(problem);
        }
    }

    let source = match local {
        Some(local) => Source::Replica(
            local
                .subscriptions
                .subscribe(query.clone(), since.clone())
                .map_err(subscribe_problem)?,
            local,
        ),
        None => {
            let client = api.connect().await.map_err(|error| {
                let reason = format!("the gateway has no connection to its cluster: {error}");
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", reason)
            })?;
            client.subscribe(&query, since.clone()).map_err(subscribe_problem)?;
            Source::Cluster(Box::new(client))
        }
    };

    let prefixes =
        ErasedService::keys_of_query(&query).iter().map(|keys| keys.prefix().into()).collect();
    let revoked = api.credentials().revoked(rights.clone(), prefixes);
    let replica = api.local_replica().clone();
    let watcher = Watcher {
        _open: api.metrics().open_watch(),
        _head_memory: head_memory.map(|Extension(memory)| memory),
        _query_memory: query_memory,
        source,
        version,
        query,
        since,
        rights,
        api,
        is_isolated: false,
    };

    let events = unfold(Some(Box::new(watcher)), |watcher| async {
        let mut watcher = watcher?;
        Some(match watcher.next().await {
            Ok(event) => (event, Some(watcher)),
            Err(end) => {
                let can_resume = matches!(end, End::Interrupted(_));
                debug!(
                    token_name = watcher.rights.token_name(),
                    can_resume, "ending an HTTP watch"
                );
                (end.text().into(), None)
            }
        })
    });
    // A watch must not stay silently stale. Its client can resume at another server.
    let events = events.take_until(async move { replica.wait_for_hang().await });
    let body = Body::from_stream(events.take_until(revoked).map(Ok::<_, Infallible>));
    Ok((HEADERS, body).into_response())
}

/// Estimates the memory that a watch needs for its query, in bytes.
fn memory_of_query(query: &ErasedQuery) -> usize {
    // A query that cannot be encoded never gets a subscription.
    let encoded_bytes = query.size().unwrap_or(0);
    QUERY_COPIES * (encoded_bytes + KEY_OVERHEAD_BYTES * ErasedService::keys_of_query(query).len())
}

/// The subscriptions of the replica in this process.
pub struct LocalSubscriptions {
    subscriptions: Subscriptions,
    /// A cache of the last encoded event. One entry is enough, because subscribers of the same query get a
    /// notification one after the other.
    last: Mutex<Option<(Arc<Notification>, Bytes)>>,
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

impl LocalSubscriptions {
    pub fn new(subscriptions: Subscriptions) -> Arc<Self> {
        Arc::new(Self { subscriptions, last: Mutex::default(), conversions: Mutex::default() })
    }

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

    fn encode_event(
        &self,
        service: &'static ServiceVTable,
        notification: Arc<Notification>,
        query: &ErasedQuery,
    ) -> Option<Bytes> {
        let last = || self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, event)) = &*last()
            && Arc::ptr_eq(known, &notification)
        {
            return Some(event.clone());
        }

        let event = encode_event(service, &notification, query)?;
        *last() = Some((notification, event.clone()));
        Some(event)
    }
}

/// Encodes a notification as a server-sent event. Returns `None` if it cannot be written as JSON.
fn encode_event(
    service: &'static ServiceVTable,
    notification: &Notification,
    query: &ErasedQuery,
) -> Option<Bytes> {
    let named =
        |name| Some(format!("event: {name}\ndata: {}\n\n", serde_json::json!(Empty {})).into());
    match notification.kind {
        NotificationKind::Isolated => return named("isolated"),
        NotificationKind::Connected => return named("connected"),
        NotificationKind::Started
        | NotificationKind::Changed
        | NotificationKind::TooOld
        | NotificationKind::Progress => {}
    }

    let head = format!("id: {}\ndata: ", notification.cursor);
    let event = |data: Vec<u8>| [head.as_bytes(), &data, b"\n\n"].concat().into();
    if let Some(StoreQuery::Changes(_)) = downcast_store(query) {
        return json::write_data(service, &PrefixEvent::from_notification(notification))
            .ok()
            .map(event);
    }

    let update = |seen: &SeenUpdate| bodies::Update { id: seen.id, op: Arc::clone(&seen.op) };
    let data = bodies::Notification {
        kind: notification.kind,
        updates: notification.updates.iter().map(update).collect(),
        answer: notification.answer.clone(),
        cursor: notification.cursor.to_string(),
    };
    json::write_data(service, &data).ok().map(event)
}

/// The origin of the notifications for one connection.
enum Source {
    /// The replica in this process.
    Replica(Subscription, Arc<LocalSubscriptions>),
    /// Any replica, over a dedicated connection, because long-lived watches would exhaust the session pool.
    Cluster(Box<AsyncConnection>),
}

/// Makes a session depend on the updates from which a watch starts.
fn merge_start(session: &Session, since: &Since) -> Result<(), Problem> {
    match since {
        Since::Now => {}
        Since::Session(token) => session.merge_token(token)?,
        Since::Cursor(cursor) => session.merge_token(cursor.session())?,
    }
    Ok(())
}

/// Sends a query to check that the cluster has issued the session token in `since`, and has all of its
/// dependencies. The session must have merged that token.
async fn check_start(
    mut client: Session,
    query: &ErasedQuery,
    since: &Since,
) -> Result<(), Problem> {
    client.send_query(Operation::Query(query.clone())).await?;
    match client.subscribe(query, since.clone()) {
        Err(SubscribeError::Token(error)) => Err(error.into()),
        _ => Ok(()),
    }
}

fn subscribe_problem(error: SubscribeError) -> Problem {
    match error {
        SubscribeError::Token(error) => error.into(),
        SubscribeError::Invalid(_)
        | SubscribeError::QueryTooLarge
        | SubscribeError::Encoding(_) => Problem::invalid(error.to_string()),
        SubscribeError::TooMany => {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", error.to_string())
        }
    }
}

/// The reason to end a response.
enum End {
    /// The client can continue at its cursor, here or at another server.
    Interrupted(String),
    /// The service has panicked on the query or has another version, or the answer is too large. The client
    /// must not try again.
    Failed(Problem),
}

impl End {
    fn text(&self) -> String {
        match self {
            Self::Interrupted(reason) => format!(": {}\n\n", reason.replace(['\r', '\n'], " ")),
            Self::Failed(problem) => {
                format!("event: failed\ndata: {}\n\n", serde_json::json!(problem))
            }
        }
    }
}

impl From<String> for End {
    fn from(reason: String) -> Self {
        Self::Interrupted(reason)
    }
}

/// A session whose updates have become unreachable only interrupts the watch. The client gets that error as a
/// status when it reconnects.
impl From<ClientError> for End {
    fn from(error: ClientError) -> Self {
        if matches!(
            error,
            ClientError::Refused(Refusal::ServiceFailed | Refusal::OtherVersion { .. })
                | ClientError::AnswerTooLarge { .. }
        ) {
            Self::Failed(error.into())
        } else {
            Self::Interrupted(error.to_string())
        }
    }
}

/// The result of an attempt to encode a notification.
enum Encoded {
    Event(Bytes),
    /// The quota has no room. The watch must wait for this number of bytes.
    NeedsMemory(usize),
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
    /// Returns the next event, or a keep-alive comment if none arrives in time. An error ends the response.
    async fn next(&mut self) -> Result<Bytes, End> {
        let mut reserved: Option<Permit> = None;
        loop {
            let Ok(next) = timeout(KEEP_ALIVE_INTERVAL, self.receive()).await else {
                return Ok(Bytes::from_static(b":\n\n"));
            };
            let (notification, bytes) = next?;
            let after = Since::Cursor(notification.cursor.clone());

            let needed = match self.encode_within_quota(notification, bytes, reserved).await? {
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
            reserved = Some(self.wait_for_memory(needed).await?);
            self.resume().map_err(|error| error.to_string())?;
        }
    }

    /// Encodes a notification of this size in bytes, and charges the event to the access token. `reserved` is
    /// the memory for which the watch has waited.
    async fn encode_within_quota(
        &mut self,
        notification: Arc<Notification>,
        bytes: usize,
        mut reserved: Option<Permit>,
    ) -> Result<Encoded, End> {
        let name = self.rights.token_name();
        let memory = self.api.response_memory();
        let (service, query) = (self.version.table(), &self.query);
        let local = match &self.source {
            Source::Replica(_, local) => Some(&**local),
            Source::Cluster(_) => None,
        };
        let encode = || match local {
            Some(local) => local.encode_event(service, Arc::clone(&notification), query),
            None => encode_event(service, &notification, query),
        };

        let event = if bytes <= BODY_BYTES_FREE {
            encode()
        } else {
            // Reserve the memory first, or clients that never read would keep us busy with events that we
            // drop. A watch that has waited keeps its place, even if its notification has grown a little.
            let enough = if reserved.is_some() { bytes } else { ANSWER_COPIES * bytes };
            let conversion =
                match local.and_then(|local| local.find_conversion(name, &notification)) {
                    Some(conversion) => conversion,
                    None => {
                        let Some(permit) = memory.try_extend(name, reserved.take(), enough) else {
                            return Ok(Encoded::NeedsMemory(ANSWER_COPIES * bytes));
                        };
                        let conversion = Arc::new(Conversion {
                            token_name: name.to_owned(),
                            notification: Arc::clone(&notification),
                            event: OnceLock::new(),
                            memory: permit,
                        });
                        if let Some(local) = local {
                            local.add_conversion(&conversion);
                        }
                        conversion
                    }
                };

            let event = self
                .api
                .convert(name, bytes, || conversion.event.get_or_init(encode).clone())
                .await;
            // The last watch takes over the reservation for its event.
            if let Some(conversion) = Arc::into_inner(conversion) {
                reserved = reserved.or(Some(conversion.memory));
            }
            event
        };
        let event = event.ok_or_else(|| "the notification cannot be written as JSON".to_owned())?;

        if event.len() <= BODY_BYTES_FREE {
            return Ok(Encoded::Event(event));
        }
        Ok(match memory.try_extend(name, reserved, event.len()) {
            Some(permit) => Encoded::Event(permit.attach(event)),
            None => Encoded::NeedsMemory(event.len().max(ANSWER_COPIES * bytes)),
        })
    }

    /// Returns the next notification with its encoded size in bytes. Dropping the future loses none.
    async fn receive(&mut self) -> Result<(Arc<Notification>, usize), End> {
        let next = match &mut self.source {
            Source::Replica(subscription, _) => {
                match (subscription.next().await, subscription.failure()) {
                    (None, Some(reason)) => return Err(ClientError::Refused(reason).into()),
                    (next, _) => next,
                }
            }
            Source::Cluster(client) => client.next_notification().await?.map(Arc::new),
        };

        let next = self.filter_readable(next.ok_or_else(|| "the replica has stopped".to_owned())?);
        let next = self.version.notification(next).map_err(End::Failed)?;
        if matches!(next.kind, NotificationKind::Isolated | NotificationKind::Connected) {
            self.is_isolated = next.kind == NotificationKind::Isolated;
        }

        // A replica does not limit the answers for its own process. Beyond this size, the store leaves out
        // even plain texts, and relies on the query to fail.
        let bytes = next.answer.as_ref().and_then(|answer| answer.size().ok()).unwrap_or(0);
        if bytes > MESSAGE_BYTES_MAX {
            return Err(ClientError::AnswerTooLarge { bytes: bytes as u64 }.into());
        }

        let update_bytes: usize = next.updates.iter().map(|seen| seen.op.size().unwrap_or(0)).sum();
        Ok((next, bytes + update_bytes))
    }

    /// Removes the updates of keys that the client may not read. A service that does not implement
    /// `Service::concerns` reports all updates that were applied together, even those of other keys.
    fn filter_readable(&self, notification: Arc<Notification>) -> Arc<Notification> {
        let Some(tokens) = self.api.credentials().tokens() else { return notification };
        let may_read = |update: &SeenUpdate| {
            let written = ErasedService::keys_of_update(&update.op);
            let tested = ErasedService::keys_of_condition(&update.op);
            let keys = [written, tested].concat();
            keys.iter().all(|keys| tokens.may_still_read(&self.rights, keys.prefix()))
        };
        if notification.updates.iter().all(may_read) {
            return notification;
        }

        let mut copy = Notification::clone(&notification);
        copy.updates.retain(may_read);
        Arc::new(copy)
    }

    async fn wait_for_memory(&mut self, bytes: usize) -> Result<Permit, String> {
        let memory = self.api.response_memory();
        let permit = memory.acquire(self.rights.token_name(), bytes, MEMORY_TIMEOUT).await;
        permit.ok_or_else(|| format!("the server has no memory for an event of {bytes} bytes"))
    }

    /// Subscribes again, from the cursor of the last event that was sent.
    fn resume(&mut self) -> Result<(), SubscribeError> {
        match &mut self.source {
            Source::Replica(subscription, local) => {
                *subscription =
                    local.subscriptions.subscribe(self.query.clone(), self.since.clone())?;
                Ok(())
            }
            Source::Cluster(client) => client.subscribe(&self.query, self.since.clone()),
        }
    }
}
