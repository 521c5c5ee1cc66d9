//! [`AsyncLease`]: a lock in the store, for tokio. `chinwag_node::lease` makes the decisions.

use super::{AsyncClient, ClientClock, LeaseError, lease::begin};
use chinwag_node::{
    config::Config,
    lease::{Acquisition, Failure, Holding, Next, RETRY_PAUSE, Request},
    session::{Acknowledged, ClientError, Session},
    wire::Since,
};
use chinwag_services::{Store, StoreOp, StoreQuery};
use std::{fmt, io, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot::{self, Receiver, Sender},
    task::JoinHandle,
    time::{sleep, timeout},
};

/// A lock on a key of the [`Store`] for an [`AsyncClient`], with the guarantees of a
/// [`Lease`](crate::client::Lease).
///
/// A task renews the lease, so work that blocks the runtime can lose it. After a drop, the task frees the
/// lock. If the runtime ends first, the lease ends after its time to live.
pub struct AsyncLease {
    holding: Arc<Holding>,
    clock: ClientClock,
    /// The session of the task.
    own: AsyncClient<Store>,
    /// Dropping the sender lets the task free the lock.
    stop: Sender<()>,
    task: JoinHandle<Result<(), ClientError>>,
}

impl AsyncLease {
    /// Takes the lock on a key, as [`Lease::acquire`](crate::client::Lease::acquire) does. If the future is
    /// dropped, its place in the queue stays for up to ten seconds.
    pub async fn acquire(
        config: &Config,
        client: &AsyncClient<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        let own = AsyncClient::connect(config).await?;
        own.connection().with_session(Session::replace_only_seen);
        own.merge_token(&client.token())?;
        // Otherwise a wrong configuration would look like a lock that is never free.
        own.catch_up_nearest().await?;
        let clock = ClientClock::of(config);
        let mut acquisition = begin(&clock, key, ttl, wait)?;
        let turn = wait_for_turn(&clock, &own, &mut acquisition, key).await;
        if let (Err(_), Some(request)) = (&turn, acquisition.leave()) {
            // After an error, the place expires.
            let _ = send(&own, request).await;
        }
        let holding = turn?;
        client.merge_token(&own.token())?;

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(hold(clock.clone(), Arc::clone(&holding), own.clone(), stopped));
        Ok(Self { holding, clock, own, stop, task })
    }

    /// Returns the fencing number, which is greater than that of every earlier holder. A resource refuses
    /// requests with a lower number than one that it has seen.
    pub fn fence(&self) -> u64 {
        self.holding.fence()
    }

    /// Returns whether the lease is certain to last at this moment. Once it is false, it stays false.
    pub fn is_held(&self) -> bool {
        self.holding.is_held(self.clock.instant())
    }

    /// Returns how long the lease is certain to last without a further renewal, or `None` if it is lost.
    pub fn remaining(&self) -> Option<Duration> {
        self.holding.remaining(self.clock.instant())
    }

    /// Sends a guarded write, as [`Lease::update`](crate::client::Lease::update) does.
    pub async fn update(
        &self,
        client: &AsyncClient<Store>,
        op: StoreOp,
    ) -> Result<Acknowledged<StoreOp>, LeaseError> {
        let result = client.update(self.holding.guarded(self.clock.instant(), op)?).await;
        result.map_err(|error| self.holding.on_guarded_error(self.clock.instant(), error).into())
    }

    /// Frees the lock. The next holder sees everything that `client` has seen.
    ///
    /// Errors: the lease was lost before, or the release is not confirmed.
    pub async fn release(self, client: &AsyncClient<Store>) -> Result<(), LeaseError> {
        let Self { holding, clock, own, stop, task } = self;
        let was_held = holding.is_held(clock.instant());
        // Posted updates belong to the holder's work too.
        let flushed = client.flush().await;
        own.merge_token(&client.token())?;
        drop(stop);
        holding.on_release(was_held, task.await.map_err(io::Error::from)?.and(flushed))?;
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
    clock: ClientClock,
    holding: Arc<Holding>,
    client: AsyncClient<Store>,
    mut stopped: Receiver<()>,
) -> Result<(), ClientError> {
    while timeout(holding.pause(clock.instant()).unwrap_or(Duration::MAX), &mut stopped)
        .await
        .is_err()
    {
        let sent = clock.instant();
        if let Some(renewal) = holding.renewal(sent) {
            let result = send(&client, renewal).await.map(drop);
            holding.on_renewal(clock.instant(), sent, result);
        }
    }
    send(&client, holding.release()).await.map(drop)
}

async fn wait_for_turn(
    clock: &ClientClock,
    client: &AsyncClient<Store>,
    acquisition: &mut Acquisition,
    key: &str,
) -> Result<Arc<Holding>, Failure> {
    loop {
        let result = send(client, acquisition.attempt(clock.instant())?).await;
        let mut next = acquisition.on_reply(clock.instant(), result)?;
        let is_subscribed =
            client.subscribe(&StoreQuery::Get(key.into()), Since::Session(client.token())).is_ok();
        while is_subscribed
            && let Next::Watch(until) = next
            && let left = until.saturating_duration_since(clock.instant())
            && let Ok(Ok(Some(news))) = timeout(left, client.next_notification()).await
        {
            if let Some(answer) = news.answer {
                next = acquisition.on_queue(clock.instant(), &answer);
            }
        }
        if let Next::Hold(holding) = next {
            return Ok(holding);
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn send(
    client: &AsyncClient<Store>,
    request: Request,
) -> Result<Acknowledged<StoreOp>, ClientError> {
    client.set_timeout(request.timeout);
    client.update(request.op).await
}
