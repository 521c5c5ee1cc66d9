//! [`Lease`]: a lock in the store that its holder renews. `chinwag_node::client::lease` makes the decisions.

use super::{Client, ClientClock, ConnectError};
use chinwag_node::{
    client::{
        Acknowledged, ClientError, ClientSetup, Scope,
        lease::{Acquisition, AcquisitionStep, HeldLease, LeaseFailure, LeaseRequest},
    },
    config::Config,
    wire::{SessionError, Since},
};
use chinwag_proto::service::Order;
use chinwag_service::store::{Condition, Store, StoreOp, StoreQuery};
use std::{fmt, io, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot::{self, Receiver, Sender},
    task::JoinHandle,
    time::{sleep, timeout},
};

/// A lock on a key of the [`Store`], which expires by itself if its holder crashes.
///
/// A task renews the lease, so work that blocks the runtime can lose the lock. When the lease is dropped, the
/// task frees the lock, unless the runtime ends first. All of this needs a quorum.
///
/// A process can pause between [`Lease::is_held`] and its work. So write to the store with [`Lease::update`],
/// and let any other resource check the [fencing token](Lease::fence).
///
/// ```no_run
/// use chinwag::{Client, Config, Lease, services::StoreOp};
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::read("cluster.toml")?;
/// let client = Client::connect(&config).await?;
/// let lease = Lease::acquire(&config, &client, "printer", Duration::from_secs(10), None).await?;
/// println!("printing with fencing token {}", lease.fence());
/// lease.update(&client, StoreOp::Add { key: "pages".into(), amount: 3, ttl_ms: None }).await?;
/// lease.release(&client).await?;
/// # Ok(())
/// # }
/// ```
pub struct Lease {
    holding: Arc<HeldLease>,
    clock: ClientClock,
    /// The separate client through which the task renews and releases the lease.
    renewer: Client<Store>,
    /// Dropping the sender lets the task free the lock.
    stop: Sender<()>,
    task: JoinHandle<Result<(), ClientError>>,
}

/// The reason why a [`Lease`] was not acquired, or did not last until its release.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// Another client was first in the queue during the whole wait.
    #[error("the lock {0:?} has another holder. Wait longer, or query the key to see the holder")]
    Taken(String),
    /// The lease has ended before its release, so another client may have held the lock since.
    #[error(
        "the lease on {0:?} is lost: no renewal succeeded in time, somebody changed the key, or the session \
         of its client was lost"
    )]
    Lost(String),
    /// The replicas need longer for an ordered update than the lease lasts.
    #[error("the lease on {0:?} ended before its confirmation arrived. Use a longer time to live")]
    TooShort(String),
    /// A replica has a later, incompatible version of the store, whose replies do not tell this client its
    /// fencing token.
    #[error("cannot wait for the lock {0:?} at a replica of a later version. Upgrade this program")]
    OtherVersion(String),
    /// The wait is over, and the replicas have not shown in time who holds the lock.
    #[error(
        "no quorum confirmed the lock {0:?} in time; `chinwag doctor` shows which replicas answer. If the \
         request takes effect later, its lease ends after the time to live"
    )]
    NoQuorum(String),
    /// No quorum has confirmed the release.
    #[error(
        "the release of the lock {0:?} is not confirmed, so the next holder can miss the writes that were \
         not guarded. The lock stays until its lease ends. Cause: {1}"
    )]
    Unconfirmed(String, Box<ClientError>),
    /// A request has failed. If it has taken the lock, the lease ends after its time to live.
    #[error(transparent)]
    Request(#[from] ClientError),
    /// The connection for the renewals cannot be made.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The client belongs to another cluster than the config file describes.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The operating system gives no random number, or the runtime of the lease has ended.
    #[error("cannot run the renewals of the lease: {0}")]
    System(#[from] io::Error),
}

impl From<LeaseFailure> for LeaseError {
    fn from(failure: LeaseFailure) -> Self {
        match failure {
            LeaseFailure::Taken(key) => Self::Taken(key),
            LeaseFailure::Lost(key) => Self::Lost(key),
            LeaseFailure::TooShort(key) => Self::TooShort(key),
            LeaseFailure::OtherVersion(key) => Self::OtherVersion(key),
            LeaseFailure::NoQuorum(key) => Self::NoQuorum(key),
            LeaseFailure::Unconfirmed(key, cause) => Self::Unconfirmed(key, cause),
            LeaseFailure::Request(error) => Self::Request(error),
        }
    }
}

impl Lease {
    /// Acquires the lock on a key, with a lease that expires `ttl` after its last renewal.
    ///
    /// `wait` limits the time in the queue, and `None` means forever. It shortens no request, so even a wait
    /// of zero takes a free lock from slow replicas, and the call can last longer than `wait`.
    ///
    /// Afterwards `client` sees everything that earlier holders had seen when they released the lock. The
    /// lease has its own connection, so that slow requests of `client` delay no renewal. Waiting clients get
    /// the lock in the order of their arrival.
    ///
    /// If the future is dropped, its place in the queue stays for up to ten seconds.
    pub async fn acquire(
        config: &Config,
        client: &Client<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        client.check_session()?;
        let loss_count = client.connection.loss_count();
        let result = Self::take(config, client, key, ttl, wait).await;

        // The lease's session started from the client's token, so both depend on the same updates. If those
        // have become unreachable (`SessionLost`), the client's session must start over too.
        let is_lost = matches!(result, Err(LeaseError::Request(ClientError::SessionLost { .. })));
        if is_lost && client.connection.loss_count() == loss_count {
            client.connection.start_over();
        }
        if client.connection.loss_count() != loss_count {
            client.mark_reported(Err(ClientError::SessionLost { may_take_effect: true }))?;
        }
        result
    }

    /// Opens the lease's own client, waits for the lock, and starts the task that renews the lease.
    async fn take(
        config: &Config,
        client: &Client<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        let kind = client.connection.with_session(|session| session.kind());
        let builder = Client::builder(config);
        let builder = builder.adapt_setup(move |setup| ClientSetup { kind, ..setup.for_lease() });
        let renewer = builder.connect().await?;
        continue_after(&renewer, client)?;

        // Contact the cluster first, or a wrong config file would look like a lock that is never free.
        renewer.connection.catch_up(Some(Order::Forced), Scope::Nearest).await?;

        let clock = ClientClock::from_config(config);
        let mut acquisition = new_acquisition(&clock, key, ttl, wait)?;
        let turn = wait_for_turn(&clock, &renewer, &mut acquisition, key).await;
        if let (Err(_), Some(request)) = (&turn, acquisition.leave()) {
            // If this request fails, our place in the queue expires by itself.
            let _ = send(&renewer, request).await;
        }

        let holding = turn?;
        continue_after(client, &renewer)?;
        client.connection.with_session(|session| session.add_lease(&holding));

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(renew_until_stopped(
            clock.clone(),
            Arc::clone(&holding),
            renewer.clone(),
            stopped,
        ));
        Ok(Self { holding, clock, renewer, stop, task })
    }

    /// Returns the fencing token, which is greater than that of every earlier holder. A protected resource
    /// should refuse any request whose fencing token is below the highest that it has seen.
    pub fn fence(&self) -> u64 {
        self.holding.fencing_token()
    }

    /// Returns whether the lease is guaranteed to be valid right now. Once false, the result stays false.
    pub fn is_held(&self) -> bool {
        self.holding.is_held(self.clock.instant())
    }

    /// Returns how long the lease is certain to last without a further renewal, or `None` if it is lost.
    pub fn remaining(&self) -> Option<Duration> {
        self.holding.remaining(self.clock.instant())
    }

    /// Returns the condition that [`Lease::update`] adds, for other clients that write in the holder's name.
    pub fn guard(&self) -> Condition {
        self.holding.guard()
    }

    /// Sends a *guarded write*: an ordered update that takes effect only while this lease holds the lock.
    /// Every later holder sees it, even if the release fails.
    ///
    /// Errors: [`LeaseError::Lost`], after which the update has no effect, or those of [`Client::update`].
    pub async fn update(
        &self,
        client: &Client<Store>,
        op: StoreOp,
    ) -> Result<Acknowledged<StoreOp>, LeaseError> {
        let result = client.update(self.holding.guarded(self.clock.instant(), op)?).await;
        result.map_err(|error| self.holding.on_guarded_error(self.clock.instant(), error).into())
    }

    /// Releases the lock. The next holder sees everything that `client` has seen. If you drop the lease
    /// instead, the next holder is only guaranteed to see the guarded writes.
    ///
    /// Errors: the lease was lost before, or the release is not confirmed.
    pub async fn release(self, client: &Client<Store>) -> Result<(), LeaseError> {
        let Self { holding, clock, renewer, stop, task } = self;
        let was_held = holding.is_held(clock.instant());

        // Posted updates belong to the holder's work too.
        let flushed = client.flush().await;
        continue_after(&renewer, client)?;

        drop(stop);
        // A release in a new session would not pass on the updates of the lost one.
        let released = task.await.map_err(io::Error::from)?.and(renewer.check_session());
        holding.on_release(was_held, released.and(flushed))?;
        Ok(continue_after(client, &renewer)?)
    }

    /// Frees the lock as a drop does, and waits for the end of that attempt.
    pub(super) async fn close(self) {
        drop(self.stop);
        // If the release fails, the lease expires by itself.
        let _ = self.task.await;
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holding.describe(f.debug_struct("Lease"))
    }
}

/// Makes `client` see everything that `other` has seen. Both belong to the same lock holder.
fn continue_after(client: &Client<Store>, other: &Client<Store>) -> Result<(), SessionError> {
    let token = other.token();
    client.connection.with_session(|session| session.merge_own_token(&token))
}

/// Renews the lease while it lasts, and frees the lock when the channel closes.
async fn renew_until_stopped(
    clock: ClientClock,
    holding: Arc<HeldLease>,
    client: Client<Store>,
    mut stopped: Receiver<()>,
) -> Result<(), ClientError> {
    loop {
        let pause = holding.time_until_renewal(clock.instant()).unwrap_or(Duration::MAX);
        let is_stopped = timeout(pause, &mut stopped).await.is_ok();
        if is_stopped {
            break;
        }

        let sent = clock.instant();
        if let Some(renewal) = holding.renewal(sent) {
            let result = send(&client, renewal).await.map(drop);
            holding.on_renewal(clock.instant(), sent, result);
        }
    }

    send(&client, holding.release()).await.map(drop)
}

/// Requests the lock until it is granted, and watches the lock's queue between attempts.
async fn wait_for_turn(
    clock: &ClientClock,
    client: &Client<Store>,
    acquisition: &mut Acquisition,
    key: &str,
) -> Result<Arc<HeldLease>, LeaseFailure> {
    loop {
        let result = send(client, acquisition.attempt(clock.instant())?).await;
        let mut next = acquisition.on_reply(clock.instant(), result)?;

        let is_subscribed = client.subscribe(&StoreQuery::Lookup(key.into()), Since::Now).is_ok();
        while is_subscribed
            && let AcquisitionStep::Watch(until) = next
            && let left = until.saturating_duration_since(clock.instant())
            && let Ok(Ok(Some(notification))) = timeout(left, client.next_notification()).await
        {
            if let Some(answer) = notification.answer {
                next = acquisition.on_queue(clock.instant(), &answer);
            }
        }

        if let AcquisitionStep::Hold(holding) = next {
            return Ok(holding);
        }
        sleep(acquisition.backoff(clock.instant())).await;
    }
}

async fn send(
    client: &Client<Store>,
    request: LeaseRequest,
) -> Result<Acknowledged<StoreOp>, ClientError> {
    client.set_timeout(request.timeout);
    client.update(request.op).await
}

/// Begins the attempts to take a lock, under a name that no other holder has.
fn new_acquisition(
    clock: &ClientClock,
    key: &str,
    ttl: Duration,
    wait: Option<Duration>,
) -> io::Result<Acquisition> {
    // Leave out the process ID in a test cluster, so that its runs are deterministic.
    let process = if clock.network.is_some() { 0 } else { std::process::id() };
    let holder = format!("process {process} ({:016x})", clock.new_id()?.0);
    Ok(Acquisition::new(clock.instant(), key, holder, ttl, wait))
}
