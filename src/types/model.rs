//! Builds a [`Model`]: a small cluster for the model checker, described in terms of a service.

use crate::types::{ClientId, Model, Request, RequestId, Serial, Service};
use std::{fmt, sync::Arc};

/// Begins the description of a small cluster for the model checker.
pub fn model<S: Service>(name: impl Into<String>) -> Model<S> {
    Model {
        name: name.into(),
        replicas: 2,
        clients: Vec::new(),
        properties: Vec::new(),
        crashes: false,
        losses: false,
    }
}

impl<S: Service> Model<S> {
    /// Adds a client with these requests.
    pub fn client(mut self, requests: impl IntoIterator<Item = Request<S>>) -> Self {
        self.clients.push(requests.into_iter().collect());
        self
    }

    /// Sets the number of replicas.
    pub fn replicas(mut self, replicas: u16) -> Self {
        self.replicas = replicas;
        self
    }

    /// Adds a property that the value of every replica must have at every moment, such as "a removed item
    /// stays removed".
    pub fn always(
        mut self,
        name: impl Into<String>,
        holds: impl Fn(&S) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.properties.push((name.into(), Arc::new(holds)));
        self
    }

    /// Lets any replica crash at any point, any number of times.
    pub fn crashes(mut self) -> Self {
        self.crashes = true;
        self
    }

    /// Lets any message get lost.
    pub fn losses(mut self) -> Self {
        self.losses = true;
        self
    }
}

impl<S: Service> fmt::Debug for Model<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, replicas, clients, .. } = self;
        write!(f, "{name:?}: {replicas} replicas, clients {clients:?}")
    }
}

impl RequestId {
    /// Returns the identifier of a request in a [`Model`]: `client` and `request` count from 0.
    ///
    /// A client counts updates and queries together. For example, if the first client adds an item and then
    /// reads, the item has the identifier `RequestId::in_model(0, 0)`.
    pub fn in_model(client: u64, request: u64) -> Self {
        let serial = Serial { incarnation: 0, number: request };
        Self { front_end: ClientId(client), serial }
    }
}
