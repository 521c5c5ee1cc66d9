//! The senders that have proved their key and address. Their number is limited.

use super::{
    cipher::{Cipher, Class, CookieKey},
    window::Window,
};
use crate::net::canonical;
use std::{collections::BTreeMap, net::SocketAddr};

/// Maximum number of senders to remember. When there are more, the half that has been silent longest is
/// forgotten, and all senders must validate their address again, so that old datagrams cannot be replayed.
pub const SENDERS_MAX: usize = 16_384;

/// A boot of a process, with the key and the class that it uses.
pub(super) type Name = (u16, Class, u64);

struct Sender {
    cipher: Cipher,
    window: Window,
    address: SocketAddr,
    cookie: u64,
    last_seen: u64,
}

/// Where a reply goes.
#[derive(Clone, Copy)]
pub(super) struct Receiver {
    pub key: u16,
    pub boot: u64,
}

pub(super) struct Senders {
    secret: CookieKey,
    /// Increased to invalidate all earlier proofs.
    generation: u64,
    known: BTreeMap<Name, Sender>,
    clients: BTreeMap<SocketAddr, Receiver>,
    clock: u64,
}

impl Senders {
    pub fn new(secret: CookieKey) -> Self {
        Self { secret, generation: 0, known: BTreeMap::new(), clients: BTreeMap::new(), clock: 0 }
    }

    pub fn is_duplicate(&self, name: Name, number: u64) -> bool {
        self.known.get(&name).is_some_and(|sender| !sender.window.is_new(number))
    }

    pub fn cipher(&self, name: Name) -> Option<&Cipher> {
        self.known.get(&name).map(|sender| &sender.cipher)
    }

    /// Returns the proof that this sender receives datagrams at this address.
    pub fn cookie(&self, name: Name, from: SocketAddr) -> u64 {
        match self.known.get(&name) {
            Some(sender) if sender.address == from && sender.cookie != 0 => sender.cookie,
            _ => self.secret.cookie(self.generation, name.2, canonical(from)),
        }
    }

    /// Records an authentic and fresh datagram. `new` is its cipher, if the sender was not known.
    pub fn record_arrival(
        &mut self,
        name: Name,
        number: u64,
        from: SocketAddr,
        cookie: u64,
        new: Option<Cipher>,
    ) {
        if let Some(cipher) = new {
            if self.known.len() >= SENDERS_MAX {
                self.evict_half();
            }
            let window = Window::default();
            self.known.insert(name, Sender { cipher, window, address: from, cookie, last_seen: 0 });
        }
        self.clock += 1;
        if let Some(sender) = self.known.get_mut(&name) {
            sender.window.mark(number);
            sender.address = from;
            sender.cookie = cookie;
            sender.last_seen = self.clock;
        }
        let (key, class, boot) = name;
        if class == Class::Request {
            self.clients.insert(canonical(from), Receiver { key, boot });
            // Some clients have changed their address, so there are stale entries.
            if self.clients.len() > 2 * SENDERS_MAX {
                self.keep_clients();
            }
        }
    }

    pub fn receiver(&self, to: SocketAddr) -> Option<Receiver> {
        self.clients.get(&canonical(to)).copied()
    }

    /// Returns the number of remembered senders and of client addresses.
    #[cfg(test)]
    pub fn len(&self) -> (usize, usize) {
        (self.known.len(), self.clients.len())
    }

    /// Forgets the senders that use removed keys.
    pub fn forget_keys(&mut self, gone: &[u16]) {
        if !gone.is_empty() {
            self.known.retain(|(key, ..), _| !gone.contains(key));
            self.invalidate_cookies();
        }
    }

    fn evict_half(&mut self) {
        let mut last_seen: Vec<_> = self.known.values().map(|sender| sender.last_seen).collect();
        last_seen.sort_unstable();
        let middle = last_seen[last_seen.len() / 2];
        self.known.retain(|_, sender| sender.last_seen >= middle);
        self.invalidate_cookies();
    }

    fn invalidate_cookies(&mut self) {
        self.generation += 1;
        for sender in self.known.values_mut() {
            sender.cookie = 0;
        }
        self.keep_clients();
    }

    fn keep_clients(&mut self) {
        let known = &self.known;
        self.clients.retain(|address, Receiver { key, boot }| {
            let sender = known.get(&(*key, Class::Request, *boot));
            sender.is_some_and(|sender| canonical(sender.address) == *address)
        });
    }
}
