//! [`AsyncLease`]: a lock in the store, for tokio. `chinwag_node::lease` makes the decisions.

use super::{AsyncClient, LeaseError, lease::begin};
use chinwag_node::{
    config::Config,
    lease::{Holding, Next, RETRY_PAUSE, Renewal, is_free},
    session::ClientError,
    wire::Since,
};
use chinwag_services::{Store, StoreQuery};
use std::{
    fmt, io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::oneshot::{self, Receiver, Sender},
    task::JoinHandle,
    time::{sleep, timeout, timeout_at},
};

/// A lock on a key of the [`Store`] for an [`AsyncClient`], with the guarantees of a
/// [`Lease`](crate::client::Lease).
///
/// A task renews the lease, so work that blocks the runtime can lose it. After a drop, the task frees the
/// lock. If the runtime ends first, the lease ends after its time to live.
pub struct AsyncLease {
    holding: Arc<Holding>,
    /// The session of the task.
    own: AsyncClient<Store>,
    /// Dropping the sender lets the task free the lock.
    stop: Sender<()>,
    task: JoinHandle<Result<(), ClientError>>,
}

impl AsyncLease {
    /// Takes the lock on a key, as [`Lease::acquire`](crate::client::Lease::acquire) does. If the future is
    /// dropped, the key can stay taken for one time to live.
    pub async fn acquire(
        config: &Config,
        client: &AsyncClient<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        let own = AsyncClient::connect(config).await?;
        own.merge_token(&client.token())?;
        // Otherwise a wrong configuration would look like a lock that is never free.
        own.catch_up_nearest().await?;
        let mut acquisition = begin(key, ttl, wait)?;
        let holding = loop {
            let result = own.update(acquisition.attempt(Instant::now())).await;
            match acquisition.on_reply(Instant::now(), result.map(|done| done.ts))? {
                Next::Hold(holding) => break holding,
                Next::Retry => {}
                Next::Wait(until) => {
                    let is_free = wait_until_free(&own, key, until).await;
                    acquisition.on_wait(Instant::now(), is_free)?;
                }
            }
        };
        client.merge_token(&own.token())?;

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(hold(Arc::clone(&holding), own.clone(), stopped));
        Ok(Self { holding, own, stop, task })
    }

    /// Returns the fencing number, which is greater than that of every earlier holder. A resource refuses
    /// requests with a lower number than one that it has seen.
    pub fn fence(&self) -> u64 {
        self.holding.fence()
    }

    /// Returns whether the lease is certain to last at this moment. Once it is false, it stays false.
    pub fn is_held(&self) -> bool {
        self.holding.is_held(Instant::now())
    }

    /// Frees the lock. The next holder sees everything that `client` has seen.
    ///
    /// Errors: the lease was lost before, or the request has failed.
    pub async fn release(self, client: &AsyncClient<Store>) -> Result<(), LeaseError> {
        let Self { holding, own, stop, task } = self;
        let was_held = holding.is_held(Instant::now());
        own.merge_token(&client.token())?;
        drop(stop);
        holding.on_release(was_held, task.await.map_err(io::Error::from)?)?;
        Ok(client.merge_token(&own.token())?)
    }
}

impl fmt::Debug for AsyncLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holding.describe(f.debug_struct("AsyncLease"))
    }
}

/// Renews the lease while it lasts, and frees the lock when the channel closes.
async fn hold(
    holding: Arc<Holding>,
    client: AsyncClient<Store>,
    mut stopped: Receiver<()>,
) -> Result<(), ClientError> {
    while timeout(holding.pause(Instant::now()).unwrap_or(Duration::MAX), &mut stopped)
        .await
        .is_err()
    {
        if let Some(Renewal { op, sent, timeout }) = holding.renewal(Instant::now()) {
            client.set_timeout(timeout);
            let result = client.update(op).await.map(drop);
            holding.on_renewal(Instant::now(), sent, result);
        }
    }
    client.set_timeout(holding.release_timeout());
    client.update(holding.release()).await.map(drop)
}

/// Returns whether the key has lost its value before this time.
async fn wait_until_free(client: &AsyncClient<Store>, key: &str, until: Instant) -> bool {
    if client.subscribe(&StoreQuery::Get(key.into()), Since::Session(client.token())).is_ok() {
        while let Ok(Ok(Some(news))) = timeout_at(until.into(), client.next_notification()).await {
            if is_free(&news) {
                return true;
            }
        }
    }
    sleep(RETRY_PAUSE).await;
    false
}
