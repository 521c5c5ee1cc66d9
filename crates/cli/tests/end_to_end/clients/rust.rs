//! The blocking and the asynchronous client of the library.

use super::{Client, Reply, Request};
use crate::{common::processes::TIMEOUT, end_to_end::seeds::TestRng};
use chinwag_node::{client::ClientError, config::Config};
use chinwag_proto::Refusal;
use chinwag_runtime::client::{self, blocking};
use chinwag_service::store::Store;
use rand::RngExt;
use std::{path::Path, time::Duration};
use tokio::runtime::{Builder, Runtime};

/// A blocking client, which sends some updates with `post` and `flush`.
pub struct Blocking {
    client: blocking::Client<Store>,
    rng: TestRng,
}

impl Blocking {
    pub fn new(config: &Path, rng: TestRng) -> Self {
        let client = blocking::Client::connect(&Config::read(config).unwrap()).unwrap();
        // The history has one session for each client, so the session must be a named one.
        client.merge_token(&client.token()).unwrap();
        Self { client, rng }
    }

    fn call(&mut self, request: Request) -> Result<Reply, ClientError> {
        match request {
            Request::Update(op) if self.rng.random_bool(0.3) => {
                self.client.post(op)?;
                // An error of `flush` can concern an earlier update.
                let unknown = |error: ClientError| Reply::Unknown(error.to_string());
                Ok(self.client.flush().map_or_else(unknown, |()| Reply::Acknowledged))
            }
            Request::Update(op) => self.client.update(op).map(|_| Reply::Acknowledged),
            Request::Query { query, fresh } => {
                if fresh {
                    self.client.synchronize()?;
                }
                self.client.query(query).map(Reply::Answer)
            }
        }
    }
}

impl Client for Blocking {
    fn send(&mut self, request: &Request, timeout: Duration) -> Reply {
        self.client.set_timeout(timeout);
        self.call(request.clone()).unwrap_or_else(failure)
    }
}

/// An asynchronous client, which sends each update to two replicas and cancels some requests.
pub struct Async {
    client: client::Client<Store>,
    runtime: Runtime,
    rng: TestRng,
}

impl Async {
    pub fn new(config: &Path, rng: TestRng) -> Self {
        let mut config = Config::read(config).unwrap();
        config.client.update_copies = 2;
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let connecting = client::Client::builder(&config).timeout(TIMEOUT).connect();
        let client = runtime.block_on(connecting).unwrap();
        client.merge_token(&client.token()).unwrap();
        Self { client, runtime, rng }
    }
}

impl Client for Async {
    fn send(&mut self, request: &Request, timeout: Duration) -> Reply {
        let Self { client, runtime, rng } = self;
        client.set_timeout(timeout);

        let call = async {
            match request.clone() {
                Request::Update(op) => client.update(op).await.map(|_| Reply::Acknowledged),
                Request::Query { query, fresh } => {
                    if fresh {
                        client.synchronize().await?;
                    }
                    client.query(query).await.map(Reply::Answer)
                }
            }
        };

        let cancel_after = if rng.random_bool(0.2) {
            Duration::from_millis(rng.random_range(0..=20))
        } else {
            TIMEOUT
        };
        match runtime.block_on(async { tokio::time::timeout(cancel_after, call).await }) {
            Ok(result) => result.unwrap_or_else(failure),
            Err(_) => Reply::Unknown("cancelled".into()),
        }
    }
}

fn failure(error: ClientError) -> Reply {
    let text = error.to_string();
    match error {
        ClientError::OutcomeUnknown { .. } => Reply::Unknown(text),
        ClientError::TimedOut { .. }
        | ClientError::NoQuorum
        | ClientError::EarlierUpdatePending
        | ClientError::Declined(_)
        | ClientError::DependencyUnavailable(_)
        | ClientError::Unavailable { refusal: Refusal::Overloaded | Refusal::ReadOnly, .. }
        | ClientError::Refused(
            Refusal::Overloaded
            | Refusal::MissingDependency
            | Refusal::NoQuorum
            | Refusal::ReadOnly,
        ) => Reply::NoEffect(text),
        _ => Reply::Unexpected(text),
    }
}
