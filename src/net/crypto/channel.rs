//! A transport whose datagrams are encrypted, if there are keys.

use super::SEALED_BYTES_MAX;
use super::{KeyFile, Opened, SealError, SecureChannel};
use crate::{
    net::{Process, Transport},
    protocol::ClientId,
    wire::LinkError,
};
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tracing::{info, warn};

/// Maximum number of invalid datagrams to drop in one call, so that a flood cannot delay the caller's timers.
const DROPPED_AT_ONCE: usize = 16;

/// Encrypts outgoing and decrypts incoming datagrams. Without keys, it changes nothing.
#[derive_where::derive_where(Debug; T)]
pub struct Channel<T> {
    inner: T,
    secure_channel: Option<SecureChannel>,
    dropped: BTreeMap<SealError, u64>,
    #[derive_where(skip)]
    on_drop: Option<Box<dyn FnMut(SealError) + Send + Sync>>,
    /// The reason for dropped datagrams, for each address to which this channel sends.
    link_errors: BTreeMap<SocketAddr, LinkError>,
    buffer: Vec<u8>,
    /// The only process that may use the channel of a client.
    owner: Option<Process>,
    /// The source of the keys, and the version of it that the sealer has at least.
    keys: Option<(KeyFile, u64)>,
    reload: Option<Arc<AtomicBool>>,
}

impl<T: Transport> Channel<T> {
    /// Wraps a transport, and encrypts its datagrams if there is a sealer.
    pub fn new(inner: T, secure_channel: Option<SecureChannel>) -> Self {
        let buffer = vec![0; SEALED_BYTES_MAX + 1];
        Self {
            inner,
            secure_channel,
            dropped: BTreeMap::new(),
            on_drop: None,
            link_errors: BTreeMap::new(),
            buffer,
            keys: None,
            reload: None,
            owner: None,
        }
    }

    /// Changes the keys whenever this file was read again.
    pub(crate) fn following(self, keys: KeyFile) -> Self {
        Self { keys: Some((keys, 0)), ..self }
    }

    /// Reads the file of the keys again whenever `asked` is set. If that fails, logs the reason and keeps the
    /// present keys.
    pub fn reload_when(&mut self, asked: Arc<AtomicBool>) {
        self.reload = Some(asked);
    }

    /// Begins a session of a client, and returns its identifier: see [`SecureChannel::begin_session`].
    pub fn begin_session(&mut self, seed: ClientId) -> ClientId {
        self.update_keys();
        self.secure_channel
            .as_mut()
            .map_or(seed, |secure_channel| secure_channel.begin_session(seed))
    }

    /// Makes the channel fail in other processes. The child of a `fork` would encrypt with the nonces of its
    /// parent, and take its replies.
    pub(crate) fn reserve_for(&mut self, owner: Process) {
        self.owner = Some(owner);
    }

    fn check_owner(&self) -> io::Result<()> {
        if self.owner.is_none_or(Process::is_current) {
            return Ok(());
        }
        Err(io::Error::other("the channel belongs to the process before a fork: open a new one"))
    }

    /// Calls this function for each dropped datagram, for example to count it in the metrics.
    pub fn on_drop(&mut self, notify: impl FnMut(SealError) + Send + Sync + 'static) {
        self.on_drop = Some(Box::new(notify));
    }

    /// The underlying transport.
    pub fn inner(&self) -> &T {
        &self.inner
    }

    /// Returns the underlying transport for writing.
    pub fn inner_mut(&mut self) -> &mut T {
        &mut self.inner
    }

    /// Returns the number of dropped datagrams for each reason.
    pub fn dropped(&self) -> &BTreeMap<SealError, u64> {
        &self.dropped
    }

    fn count(&mut self, why: SealError) {
        *self.dropped.entry(why).or_default() += 1;
        if let Some(notify) = &mut self.on_drop {
            notify(why);
        }
    }

    fn update_keys(&mut self) {
        let (Some((keys, used)), Some(secure_channel)) = (&mut self.keys, &mut self.secure_channel)
        else {
            return;
        };
        if self.reload.as_ref().is_some_and(|asked| asked.swap(false, Ordering::Relaxed)) {
            match keys.reload() {
                Ok(()) => info!("read the key ring again: {:?}", keys.ring().keys()),
                Err(error) => warn!("the keys stay as they were: {error}"),
            }
        }
        if *used != keys.version() {
            *used = keys.version();
            secure_channel.change_keys(keys.ring());
        }
    }
}

impl<T: Transport> Transport for Channel<T> {
    fn send(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.check_owner()?;
        let Some(secure_channel) = &mut self.secure_channel else {
            return self.inner.send(to, bytes);
        };
        match secure_channel.seal(to, bytes) {
            Ok(sealed) => self.inner.send(to, &sealed),
            Err(why) => {
                self.count(why);
                Ok(())
            }
        }
    }

    /// Can return `None` before the timeout, after a datagram that was not for the caller.
    fn receive(
        &mut self,
        buffer: &mut [u8],
        wait: Duration,
    ) -> io::Result<Option<(usize, SocketAddr)>> {
        self.check_owner()?;
        self.update_keys();
        let mut wait = wait;
        for _ in 0..DROPPED_AT_ONCE {
            let Some(secure_channel) = &mut self.secure_channel else {
                return self.inner.receive(buffer, wait);
            };
            let Some((length, from)) = self.inner.receive(&mut self.buffer, wait)? else { break };
            match secure_channel.open(from, &self.buffer[..length]) {
                Ok(Opened::Plain(plain)) => {
                    let length = plain.len().min(buffer.len());
                    buffer[..length].copy_from_slice(&plain[..length]);
                    return Ok(Some((length, from)));
                }
                Ok(Opened::Answer(answer, why)) => {
                    // If this answer is lost, the other side asks again.
                    let _ = self.inner.send(from, &answer);
                    if let Some(why) = why {
                        self.count(why);
                    }
                }
                Err(why) => {
                    // Anyone can send datagrams, so only known addresses are remembered.
                    let link_error = link_error_of(why).filter(|_| secure_channel.sends_to(from));
                    self.link_errors.extend(link_error.map(|link_error| (from, link_error)));
                    self.count(why);
                }
            }
            wait = Duration::ZERO;
        }
        Ok(None)
    }

    fn link_error(&mut self) -> Option<(SocketAddr, LinkError)> {
        self.link_errors.pop_first()
    }

    fn take_back(&mut self, from: &[SocketAddr]) -> bool {
        self.secure_channel.as_mut().is_some_and(|secure_channel| secure_channel.take_back(from))
    }

    fn refused(&self) -> u64 {
        self.dropped.values().sum()
    }
}

/// Returns the reason for lost contact that follows from a datagram with an invalid seal.
fn link_error_of(error: SealError) -> Option<LinkError> {
    match error {
        SealError::UnknownKey => Some(LinkError::UnknownKey),
        SealError::Forged => Some(LinkError::OtherKey),
        SealError::Plain => Some(LinkError::Unsealed),
        _ => None,
    }
}
