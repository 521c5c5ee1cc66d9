//! A client connection for tests, which takes and returns a service's own types and works on any transport.

use chinwag_node::{
    client::{Acknowledged, ClientError, ClientSetup},
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery},
    transport::{Clock, Transport},
    wire::{Notification, Since, SubscribeError},
};
use chinwag_proto::service::Service;
use chinwag_runtime::client::Connection;
use std::{
    marker::PhantomData,
    ops::{Deref, DerefMut},
    time::Duration,
};

/// Wraps a [`Connection`], and converts between its type-erased data and the types of the service `S`.
pub struct TypedConnection<S, T, C>(Connection<T, C>, PhantomData<S>);

impl<S: Service, T: Transport, C: Clock> TypedConnection<S, T, C> {
    /// Connects over this transport.
    pub fn new(setup: ClientSetup, transport: T, clock: C) -> Self {
        Self(Connection::new(setup, transport, clock), PhantomData)
    }

    /// Sends an update, and waits for its reply.
    pub fn update(&mut self, op: S::Op) -> Result<Acknowledged<S::Op>, ClientError> {
        self.0.update(ErasedOp::new::<S>(op)).map(Acknowledged::typed::<S>)
    }

    /// Sends a query, and waits for its answer.
    pub fn query(&mut self, query: S::Query) -> Result<S::Answer, ClientError> {
        self.0.query(ErasedQuery::new::<S>(query)).map(ErasedAnswer::into_typed::<S>)
    }

    /// Subscribes to a query.
    pub fn subscribe(&mut self, query: &S::Query, since: Since) -> Result<(), SubscribeError> {
        self.0.subscribe(&ErasedQuery::new::<S>(query.clone()), since)
    }

    /// Waits at most this long for a notification.
    pub fn next_notification(
        &mut self,
        at_most: Duration,
    ) -> Result<Option<Notification<S>>, ClientError> {
        Ok(self.0.next_notification(at_most)?.as_ref().map(Notification::typed))
    }
}

impl<S, T, C> Deref for TypedConnection<S, T, C> {
    type Target = Connection<T, C>;

    fn deref(&self) -> &Connection<T, C> {
        &self.0
    }
}

impl<S, T, C> DerefMut for TypedConnection<S, T, C> {
    fn deref_mut(&mut self) -> &mut Connection<T, C> {
        &mut self.0
    }
}
