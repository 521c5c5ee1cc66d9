//! The subscription behind a watch, at the replica in this process or over the network. `events.rs`
//! writes its notifications.

use crate::http::{
    problem::Problem,
    sessions::Sessions,
    watch::{events::End, gateway::GatewayWatch, memory::SharedEvents, start::Start},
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
    /// Any replica, over the network.
    Cluster(Box<GatewayWatch>),
}

impl Source {
    /// Subscribes at the replica in this process, or over the network if there is no `local` one.
    pub(super) async fn subscribe(
        api: &Sessions,
        local: Option<Arc<LocalSubscriptions>>,
        query: &ErasedQuery,
        Start { since, tested }: &Start,
    ) -> Result<Self, Problem> {
        if let Some(local) = local {
            let subscription = local.subscriptions.subscribe(query.clone(), since.clone());
            return Ok(Self::Replica(subscription.map_err(subscribe_problem)?, local));
        }

        let client = api.connect().await.map_err(|error| {
            let reason = format!("the gateway has no connection to its cluster: {error}");
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", reason)
        })?;
        if let Some(tested) = tested {
            // With the client's tokens, the subscription stays on their side of a partition.
            client.merge_token(&tested.token)?;
        }
        client.subscribe(query, since.clone()).map_err(subscribe_problem)?;

        let replica = tested.as_ref().and_then(|tested| tested.replica);
        Ok(Self::Cluster(Box::new(GatewayWatch::new(client, api.join_home(), replica))))
    }

    /// Waits until the client may get the notification that [`Source::next`] has just returned.
    pub async fn admit(&mut self, api: &Sessions, notification: &Notification) -> Result<(), End> {
        match self {
            Self::Replica(..) => Ok(()),
            Self::Cluster(watch) => watch.admit(api, notification).await,
        }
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
            Self::Cluster(watch) => Ok(watch.client.next_notification().await?.map(Arc::new)),
        }
    }

    /// Subscribes again. `since` is the cursor of the last event that was sent.
    pub fn resume(&mut self, query: &ErasedQuery, since: &Since) -> Result<(), SubscribeError> {
        match self {
            Self::Replica(subscription, local) => {
                *subscription = local.subscriptions.subscribe(query.clone(), since.clone())?;
                Ok(())
            }
            Self::Cluster(watch) => watch.client.subscribe(query, since.clone()),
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
