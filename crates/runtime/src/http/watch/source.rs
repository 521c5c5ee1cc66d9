//! The subscription behind a watch, at the replica in this process or over the network. `events.rs`
//! writes its notifications.

use crate::{
    client::AsyncConnection,
    http::{problem::Problem, sessions::Sessions, watch::memory::SharedEvents},
};
use axum::http::StatusCode;
use chinwag_node::{
    client::ClientError,
    protocol::ErasedQuery,
    replica::{Subscription, Subscriptions},
    wire::{Notification, Since, SubscribeError},
};
use std::sync::Arc;

/// The subscriptions of the replica in this process.
pub struct LocalSubscriptions {
    subscriptions: Subscriptions,
    events: SharedEvents,
}

impl LocalSubscriptions {
    pub fn new(subscriptions: Subscriptions) -> Arc<Self> {
        Arc::new(Self { subscriptions, events: SharedEvents::default() })
    }
}

/// The origin of the notifications for one connection.
pub enum Source {
    /// The replica in this process.
    Replica(Subscription, Arc<LocalSubscriptions>),
    /// Any replica, over a dedicated connection, because long-lived watches would exhaust the session pool.
    Cluster(Box<AsyncConnection>),
}

impl Source {
    /// Subscribes at the replica in this process, or over the network if there is no `local` one.
    pub async fn subscribe(
        api: &Sessions,
        local: Option<Arc<LocalSubscriptions>>,
        query: &ErasedQuery,
        since: &Since,
    ) -> Result<Self, Problem> {
        if let Some(local) = local {
            let subscription = local.subscriptions.subscribe(query.clone(), since.clone());
            return Ok(Self::Replica(subscription.map_err(subscribe_problem)?, local));
        }

        let client = api.connect_for_watch().await.map_err(|error| {
            let reason = format!("the gateway has no connection to its cluster: {error}");
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", reason)
        })?;
        client.subscribe(query, since.clone()).map_err(subscribe_problem)?;
        Ok(Self::Cluster(Box::new(client)))
    }

    /// Returns the next notification, or `None` if the replica has stopped. Dropping the future loses none.
    pub async fn next(&mut self) -> Result<Option<Arc<Notification>>, ClientError> {
        match self {
            Self::Replica(subscription, _) => {
                match (subscription.next().await, subscription.failure()) {
                    (None, Some(reason)) => {
                        Err(ClientError::from_refusal(reason, subscription.explanation().as_ref()))
                    }
                    (next, _) => Ok(next),
                }
            }
            Self::Cluster(client) => Ok(client.next_notification().await?.map(Arc::new)),
        }
    }

    /// Subscribes again. `since` is the cursor of the last event that was sent.
    pub fn resume(&mut self, query: &ErasedQuery, since: &Since) -> Result<(), SubscribeError> {
        match self {
            Self::Replica(subscription, local) => {
                *subscription = local.subscriptions.subscribe(query.clone(), since.clone())?;
                Ok(())
            }
            Self::Cluster(client) => client.subscribe(query, since.clone()),
        }
    }

    /// Returns the events that this watch shares with others. A gateway's watches share none, because each
    /// gets its own notifications.
    pub fn shared_events(&self) -> Option<&SharedEvents> {
        match self {
            Self::Replica(_, local) => Some(&local.events),
            Self::Cluster(_) => None,
        }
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
