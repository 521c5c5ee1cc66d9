//! `GET /v1/watch`: the changes of an answer, as server-sent events.

use crate::{
    access::Rights,
    json,
    problem::{Problem, no_store},
    seen::Seen,
    sessions::Api,
};
use axum::{
    Extension,
    extract::{Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode},
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use chinwag::{
    runtime::{
        AsyncClient, Config, Notification, Since, SubscribeError, Subscription, Subscriptions,
        command::Syntax, udp,
    },
    services::{Page, StoreQuery},
};
use futures_util::{Stream, stream::unfold};
use serde::Deserialize;
use std::{
    convert::Infallible,
    io,
    sync::{Arc, Mutex, PoisonError},
};

/// The header in which a browser repeats the position of the last event, when it connects again.
const LAST_EVENT_ID: &str = "last-event-id";

/// The query to watch, and the position from which to continue.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watched {
    query: Option<String>,
    key: Option<String>,
    prefix: Option<String>,
    since: Option<String>,
}

impl Watched {
    fn query<S: Syntax>(self) -> Result<S::Query, Problem> {
        let of_store = |query| S::store_query(query).ok_or_else(no_store::<S>);
        match (self.query, self.key, self.prefix) {
            (Some(query), None, None) => json::parse(query.as_bytes()).map_err(Problem::invalid),
            (None, Some(key), None) => of_store(StoreQuery::Get(key)),
            (None, None, Some(prefix)) => {
                of_store(StoreQuery::Entries(Page { prefix, ..Page::default() }))
            }
            _ => Err(Problem::invalid("name one of `query`, `key` and `prefix`")),
        }
    }
}

/// Sends an event for the current answer, and then for every later change.
pub async fn watch<S: Syntax>(
    State(api): Api<S>,
    rights: Rights,
    Extension(local): Extension<Option<Arc<Local<S>>>>,
    watched: Result<Query<Watched>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(watched) = watched.map_err(|error| Problem::invalid(error.body_text()))?;
    let last = headers.get(LAST_EVENT_ID).and_then(|value| value.to_str().ok());
    let since = match last.or(watched.since.as_deref()) {
        Some(position) => {
            let position = position.parse();
            Since::Position(position.map_err(|error| Problem::invalid(format!("since: {error}")))?)
        }
        None => {
            let mut session = api.begin().await?;
            if Seen::of(&headers, &mut session, api.cluster())?.is_nothing() {
                api.catch_up(&mut session, None).await?;
            }
            Since::Session(session.token())
        }
    };
    let query = watched.query::<S>()?;
    rights.check_read(S::prefix_of_query(&query))?;
    let source = match local {
        Some(local) => {
            Source::Replica(local.subscriptions.subscribe(query, since).map_err(refused)?, local)
        }
        None => {
            let mut client = connect(api.config()).await.map_err(|error| {
                let why = format!("the gateway has no connection to its cluster: {error}");
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", why)
            })?;
            client.subscribe(&query, since).map_err(refused)?;
            Source::Cluster(Box::new(client))
        }
    };
    Ok(Sse::new(events(source)).keep_alive(KeepAlive::default()).into_response())
}

/// The subscriptions of the replica in this process.
pub struct Local<S: Syntax> {
    subscriptions: Subscriptions<S>,
    /// The last notification with its event. Subscribers of the same query get it one after the other.
    last: Mutex<Option<(Arc<Notification<S>>, Event)>>,
}

impl<S: Syntax> Local<S> {
    pub fn new(subscriptions: Subscriptions<S>) -> Arc<Self> {
        Arc::new(Self { subscriptions, last: Mutex::default() })
    }

    fn event(&self, notification: Arc<Notification<S>>) -> Option<Event> {
        let last = || self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, event)) = &*last()
            && Arc::ptr_eq(known, &notification)
        {
            return Some(event.clone());
        }
        let event = event(&notification)?;
        *last() = Some((notification, event.clone()));
        Some(event)
    }
}

fn event<S: Syntax>(notification: &Notification<S>) -> Option<Event> {
    let data = String::from_utf8(json::write(notification).ok()?).ok()?;
    Some(Event::default().id(notification.position.to_string()).data(data))
}

/// The origin of the notifications for one connection.
enum Source<S: Syntax> {
    /// The replica in this process.
    Replica(Subscription<S>, Arc<Local<S>>),
    /// Any replica. The client is not borrowed, because subscribers would use up the sessions for requests.
    Cluster(Box<AsyncClient<S>>),
}

async fn connect<S: Syntax>(config: &Config) -> io::Result<AsyncClient<S>> {
    let name = (udp::random_front_end()?, 0);
    AsyncClient::connect(config, name, config.group().zero(), udp::GIVE_UP_AFTER).await
}

fn refused(error: SubscribeError) -> Problem {
    match error {
        SubscribeError::Token(_) => Problem::invalid(format!("since: {error}")),
        SubscribeError::QueryTooLarge => Problem::invalid(error.to_string()),
        SubscribeError::TooMany => {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", error.to_string())
        }
    }
}

/// Ends when the replica stops, when an answer has no form in JSON, or after a comment with an error.
fn events<S: Syntax>(source: Source<S>) -> impl Stream<Item = Result<Event, Infallible>> {
    unfold(Some(source), |mut source| async {
        let event = match source.as_mut()? {
            Source::Replica(subscription, local) => local.event(subscription.next().await?)?,
            Source::Cluster(client) => match client.next_notification().await {
                Ok(next) => event(&next?)?,
                Err(error) => return Some((Ok(Event::default().comment(error.to_string())), None)),
            },
        };
        Some((Ok(event), source))
    })
}
