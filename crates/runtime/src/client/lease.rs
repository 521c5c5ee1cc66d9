//! [`Lease`]: a lock in the store that its holder renews. The store decides who holds it, and the ticks of
//! the leader end it.

use super::{Client, ClientClock, ConnectError};
use chinwag_node::{
    config::Config,
    lease::{Acquisition, Failure, Holding, Next, RETRY_PAUSE, Request},
    session::{Acknowledged, ClientError},
    wire::{SessionError, Since},
};
use chinwag_services::{Condition, Store, StoreOp, StoreQuery};
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

/// A lock on a key of the [`Store`], which ends by itself if its holder crashes.
///
/// A thread renews the lease until it is released or dropped. All of this needs a majority of the replicas.
/// A process can pause between [`Lease::is_held`] and its work. So write to the store with [`Lease::update`],
/// and let any other resource check the [fencing number](Lease::fence).
///
/// ```no_run
/// use chinwag::{Client, Config, Lease, services::StoreOp};
/// use std::time::Duration;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::read("cluster.toml")?;
/// let mut client = Client::connect(&config)?;
/// let lease = Lease::acquire(&config, &mut client, "printer", Duration::from_secs(10), None)?;
/// println!("printing with fencing number {}", lease.fence());
/// lease.update(&mut client, StoreOp::Add { key: "pages".into(), amount: 3 })?;
/// lease.release(&mut client)?;
/// # Ok(())
/// # }
/// ```
pub struct Lease {
    holding: Arc<Holding>,
    clock: ClientClock,
    /// The flag stops the thread, which returns its client.
    renewer: Option<(Arc<AtomicBool>, JoinHandle<Client<Store>>)>,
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
        "the lease on {0:?} is lost: no renewal succeeded in time, or somebody changed the key"
    )]
    Lost(String),
    /// The replicas need longer for an ordered update than the lease lasts.
    #[error("the lease on {0:?} ended before its confirmation arrived. Use a longer time to live")]
    TooShort(String),
    /// The last attempt got no decision.
    #[error(
        "no majority of the replicas confirmed the lock {0:?} in time; `chinwag doctor` shows which replicas \
         answer. If the request takes effect later, its lease ends after the time to live"
    )]
    NoMajority(String),
    /// No majority has confirmed the release.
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
    /// The client belongs to another cluster than the configuration.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The operating system gives no random number or no thread.
    #[error("cannot prepare the renewals of the lease: {0}")]
    System(#[from] io::Error),
}

impl From<Failure> for LeaseError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Taken(key) => Self::Taken(key),
            Failure::Lost(key) => Self::Lost(key),
            Failure::TooShort(key) => Self::TooShort(key),
            Failure::NoMajority(key) => Self::NoMajority(key),
            Failure::Unconfirmed(key, cause) => Self::Unconfirmed(key, cause),
            Failure::Request(error) => Self::Request(error),
        }
    }
}

impl Lease {
    /// Takes the lock on a key. It waits for the present holder at most for `wait`, or without end for
    /// `None`.
    ///
    /// Afterwards `client` sees everything that earlier holders had seen when they released the lock. The
    /// lease has its own connection, so that slow requests of `client` delay no renewal. Waiting clients get
    /// the lock in the order of their arrival.
    pub fn acquire(
        config: &Config,
        client: &mut Client<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        let mut own = Client::connect(config)?;
        own.connection.session.replace_only_seen();
        own.merge_token(&client.token())?;
        // Otherwise a wrong configuration would look like a lock that is never free.
        own.catch_up_nearest()?;
        let clock = own.connection.clock.clone();
        let mut acquisition = begin(&clock, key, ttl, wait)?;
        let holding = wait_for_turn(&clock, &mut own, &mut acquisition, key).inspect_err(|_| {
            // After an error, the place expires.
            let _ = acquisition.leave().map(|request| send(&mut own, request));
        })?;
        client.merge_token(&own.token())?;

        let stop = Arc::default();
        let (shared, stopped) = (Arc::clone(&holding), Arc::clone(&stop));
        let thread = clock.spawn("lease", move || {
            renew(&shared, &mut own, &stopped);
            own
        })?;
        Ok(Self { holding, clock, renewer: Some((stop, thread)) })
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

    /// Returns the condition that [`Lease::update`] adds, for other clients that write in the holder's name.
    pub fn guard(&self) -> Condition {
        self.holding.guard()
    }

    /// Sends a *guarded write*: an ordered update that takes effect only while this lease holds the lock.
    /// Every later holder sees it, even if the release fails.
    ///
    /// Errors: [`LeaseError::Lost`], after which the update has no effect, or those of [`Client::update`].
    pub fn update(
        &self,
        client: &mut Client<Store>,
        op: StoreOp,
    ) -> Result<Acknowledged<StoreOp>, LeaseError> {
        let result = client.update(self.holding.guarded(self.clock.instant(), op)?);
        result.map_err(|error| self.holding.on_guarded_error(self.clock.instant(), error).into())
    }

    /// Frees the lock. The next holder sees everything that `client` has seen.
    ///
    /// Errors: the lease was lost before, or the release is not confirmed.
    pub fn release(mut self, client: &mut Client<Store>) -> Result<(), LeaseError> {
        let was_held = self.is_held();
        let mut own = self.stop().expect("only `release` and `drop` stop the thread");
        // Posted updates belong to the holder's work too.
        let flushed = client.flush();
        own.merge_token(&client.token())?;
        let released = send(&mut own, self.holding.release()).map(drop);
        self.holding.on_release(was_held, released.and(flushed))?;
        Ok(client.merge_token(&own.token())?)
    }

    fn stop(&mut self) -> Option<Client<Store>> {
        let (stop, thread) = self.renewer.take()?;
        stop.store(true, Ordering::Relaxed);
        thread.thread().unpark();
        self.clock.let_finish(&thread);
        Some(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

/// Frees the lock. After an error, the lease ends by itself. Unlike [`Lease::release`], this hands only the
/// guarded writes on to the next holder.
impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(mut own) = self.stop() {
            let _ = send(&mut own, self.holding.release());
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holding.describe(f.debug_struct("Lease"))
    }
}

/// Begins the attempts to take a lock, under a name that no other holder has.
pub(super) fn begin(
    clock: &ClientClock,
    key: &str,
    ttl: Duration,
    wait: Option<Duration>,
) -> io::Result<Acquisition> {
    // Every run of a test has the same values.
    let process = if clock.network.is_some() { 0 } else { std::process::id() };
    let holder = format!("process {process} ({:016x})", clock.new_id()?.0);
    Ok(Acquisition::new(clock.instant(), key, holder, ttl, wait))
}

/// Renews the lease until it is lost, or until the flag is set.
fn renew(holding: &Holding, client: &mut Client<Store>, stopped: &Arc<AtomicBool>) {
    let clock = client.connection.clock.clone();
    while let Some(pause) = holding.pause(clock.instant()) {
        let flag = Arc::clone(stopped);
        clock.park(pause, move || flag.load(Ordering::Relaxed));
        if stopped.load(Ordering::Relaxed) {
            return;
        }
        let sent = clock.instant();
        let Some(renewal) = holding.renewal(sent) else { return };
        let result = send(client, renewal).map(drop);
        holding.on_renewal(clock.instant(), sent, result);
    }
}

fn wait_for_turn(
    clock: &ClientClock,
    client: &mut Client<Store>,
    acquisition: &mut Acquisition,
    key: &str,
) -> Result<Arc<Holding>, Failure> {
    loop {
        let result = send(client, acquisition.attempt(clock.instant())?);
        let mut next = acquisition.on_reply(clock.instant(), result)?;
        let is_subscribed =
            client.subscribe(&StoreQuery::Get(key.into()), Since::Session(client.token())).is_ok();
        while is_subscribed
            && let Next::Watch(until) = next
            && let Some(left) = until.checked_duration_since(clock.instant())
            && let Ok(news) = client.next_notification(left)
        {
            if let Some(answer) = news.and_then(|news| news.answer) {
                next = acquisition.on_queue(clock.instant(), &answer);
            }
        }
        if let Next::Hold(holding) = next {
            return Ok(holding);
        }
        clock.park(RETRY_PAUSE, || false);
    }
}

fn send(
    client: &mut Client<Store>,
    request: Request,
) -> Result<Acknowledged<StoreOp>, ClientError> {
    client.set_timeout(request.timeout);
    client.update(request.op)
}
