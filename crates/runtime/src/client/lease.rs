//! [`Lease`]: a lock in the store that its holder renews. The store decides who holds it, and the ticks of
//! the leader end it.

use super::{Client, ConnectError, random_client_id};
use chinwag_node::{
    config::Config,
    lease::{Acquisition, Failure, Holding, Next, RETRY_PAUSE, Renewal, is_free},
    session::ClientError,
    wire::{SessionError, Since},
};
use chinwag_services::{Store, StoreQuery};
use std::{
    fmt, io,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// A lock on a key of the [`Store`], which ends by itself if its holder crashes.
///
/// A thread renews the lease until it is released or dropped. All of this needs a majority of the replicas.
/// A process can pause between [`Lease::is_held`] and its work, so the protected resource must check the
/// [fencing number](Lease::fence).
///
/// ```no_run
/// use chinwag::{Client, Config, Lease};
/// use std::time::Duration;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::read("cluster.toml")?;
/// let mut client = Client::connect(&config)?;
/// let lease = Lease::acquire(&config, &mut client, "printer", Duration::from_secs(10), None)?;
/// println!("printing with fencing number {}", lease.fence());
/// lease.release(&mut client)?;
/// # Ok(())
/// # }
/// ```
pub struct Lease {
    holding: Arc<Holding>,
    /// Dropping the sender stops the thread, which returns its client.
    renewer: Option<(Sender<()>, JoinHandle<Client<Store>>)>,
}

/// The reason why a [`Lease`] was not acquired, or did not last until its release.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The key had a value during the whole wait.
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
    /// the lock in no particular order.
    pub fn acquire(
        config: &Config,
        client: &mut Client<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        let mut own = Client::connect(config)?;
        own.merge_token(&client.token())?;
        // Otherwise a wrong configuration would look like a lock that is never free.
        own.catch_up_nearest()?;
        let mut acquisition = begin(key, ttl, wait)?;
        let holding = loop {
            let result = own.update(acquisition.attempt(Instant::now()));
            match acquisition.on_reply(Instant::now(), result.map(|done| done.ts))? {
                Next::Hold(holding) => break holding,
                Next::Retry => {}
                Next::Wait(until) => {
                    let is_free = wait_until_free(&mut own, key, until);
                    acquisition.on_wait(Instant::now(), is_free)?;
                }
            }
        };
        client.merge_token(&own.token())?;

        let (stop, stopped) = mpsc::channel();
        let shared = Arc::clone(&holding);
        let thread = thread::Builder::new().name("lease".into()).spawn(move || {
            renew(&shared, &mut own, &stopped);
            own
        })?;
        Ok(Self { holding, renewer: Some((stop, thread)) })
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
    pub fn release(mut self, client: &mut Client<Store>) -> Result<(), LeaseError> {
        let was_held = self.is_held();
        let mut own = self.stop().expect("only `release` and `drop` stop the thread");
        own.merge_token(&client.token())?;
        self.holding.on_release(was_held, own.update(self.holding.release()).map(drop))?;
        Ok(client.merge_token(&own.token())?)
    }

    fn stop(&mut self) -> Option<Client<Store>> {
        let (stop, thread) = self.renewer.take()?;
        drop(stop);
        let mut own = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        own.set_timeout(self.holding.release_timeout());
        Some(own)
    }
}

/// Frees the lock. After an error, the lease ends by itself.
impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(mut own) = self.stop() {
            let _ = own.update(self.holding.release());
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holding.describe(f.debug_struct("Lease"))
    }
}

/// Begins the attempts to take a lock, under a name that no other holder has.
pub(super) fn begin(key: &str, ttl: Duration, wait: Option<Duration>) -> io::Result<Acquisition> {
    let holder = format!("process {} ({:016x})", std::process::id(), random_client_id()?.0);
    Ok(Acquisition::new(Instant::now(), key, holder, ttl, wait))
}

/// Renews the lease until it is lost, or until the channel closes.
fn renew(holding: &Holding, client: &mut Client<Store>, stopped: &Receiver<()>) {
    while let Some(pause) = holding.pause(Instant::now())
        && stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
        && let Some(Renewal { op, sent, timeout }) = holding.renewal(Instant::now())
    {
        client.set_timeout(timeout);
        let result = client.update(op).map(drop);
        holding.on_renewal(Instant::now(), sent, result);
    }
}

/// Returns whether the key has lost its value before this time.
fn wait_until_free(client: &mut Client<Store>, key: &str, until: Instant) -> bool {
    if client.subscribe(&StoreQuery::Get(key.into()), Since::Session(client.token())).is_ok() {
        while let Some(left) = until.checked_duration_since(Instant::now())
            && let Ok(news) = client.next_notification(left)
        {
            if news.as_ref().is_some_and(is_free) {
                return true;
            }
        }
    }
    thread::sleep(RETRY_PAUSE);
    false
}
