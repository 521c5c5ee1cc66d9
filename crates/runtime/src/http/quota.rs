//! Limits the use of a resource, in total and for each access token.
//!
//! The concurrency limit of `tower` does not fit here, because it knows neither tokens nor sizes, and
//! releases its permit before the response is sent.

use axum::body::Bytes;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// A limit on a resource, such as memory. One access token can hold at most three quarters of the total.
pub struct Quota {
    total: Arc<Semaphore>,
    token_max: usize,
    /// The share of each token. The map is bounded, because its keys are names from the token file.
    tokens: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// A part of a [`Quota`], which is free again when this value is dropped.
pub struct Permit {
    total: OwnedSemaphorePermit,
    token: OwnedSemaphorePermit,
}

impl Quota {
    pub fn new(total: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            token_max: total - total / 4,
            tokens: Mutex::default(),
        }
    }

    /// Takes an amount for the access token with this name. Returns `None` if it does not become free in
    /// time.
    pub async fn acquire(&self, name: &str, amount: usize, wait: Duration) -> Option<Permit> {
        let amount = u32::try_from(amount).ok()?;

        let acquire = async {
            // Take the token's share first, so that its excess requests never queue ahead of other tokens.
            let token = self.semaphore(name).acquire_many_owned(amount).await.ok()?;
            let total = Arc::clone(&self.total).acquire_many_owned(amount).await.ok()?;
            Some(Permit { total, token })
        };
        timeout(wait, acquire).await.ok()?
    }

    /// Takes an amount for the access token with this name, if it is free now.
    pub fn try_acquire(&self, name: &str, amount: usize) -> Option<Permit> {
        let amount = u32::try_from(amount).ok()?;

        let token = self.semaphore(name).try_acquire_many_owned(amount).ok()?;
        let total = Arc::clone(&self.total).try_acquire_many_owned(amount).ok()?;
        Some(Permit { total, token })
    }

    /// Returns `held` if it covers the amount. Otherwise, it exchanges it for a permit that does, if that
    /// much is free now.
    pub fn try_extend(&self, name: &str, held: Option<Permit>, amount: usize) -> Option<Permit> {
        let held = held.filter(|held| held.total.num_permits() >= amount);
        held.or_else(|| self.try_acquire(name, amount))
    }

    fn semaphore(&self, name: &str) -> Arc<Semaphore> {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = tokens.get(name) {
            return Arc::clone(known);
        }

        let new = || Arc::new(Semaphore::new(self.token_max));
        Arc::clone(tokens.entry(name.to_owned()).or_insert_with(new))
    }
}

impl Permit {
    /// Ties this permit to the bytes, so that it is released when they have been sent or dropped. The part
    /// that exceeds their size is released now.
    pub fn attach(mut self, bytes: Bytes) -> Bytes {
        let excess = self.total.num_permits().saturating_sub(bytes.len());
        drop((self.total.split(excess), self.token.split(excess)));

        Bytes::from_owner(CountedBytes { bytes, _permit: self })
    }
}

struct CountedBytes {
    bytes: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
