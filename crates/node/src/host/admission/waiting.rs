//! Gives each address a share of the memory for queries and ordered updates that wait. The protocol holds
//! these requests, and limits only their total number.

use crate::{
    protocol::{ErasedService, ManagerState, Message},
    transport::{Address, Shares},
};
use chinwag_proto::{Order, RequestId, Service, WAITING_QUERIES_MAX};
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

/// Maximum total size of the waiting requests, in bytes.
const WAITING_BYTES_MAX: usize = 128 << 20;

/// A shorter request counts with this size, so that a share of the bytes is also a share of the places.
const REQUEST_BYTES_MIN: usize = WAITING_BYTES_MAX / WAITING_QUERIES_MAX;

/// An IP address can hold this multiple of the free memory, which is three quarters of all.
const ADDRESS_FACTOR: usize = 3;

/// The interval between searches for ended requests during a series of refusals.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

/// The origins and sizes of the requests that may still wait.
#[derive(Debug)]
pub(super) struct WaitingRequests {
    requests: BTreeMap<RequestId, ((IpAddr, Address), usize)>,
    shares: Shares<IpAddr, Address>,
    sweep_from: Duration,
}

impl Default for WaitingRequests {
    fn default() -> Self {
        let shares = Shares::new(WAITING_BYTES_MAX, ADDRESS_FACTOR);
        Self { requests: BTreeMap::new(), shares, sweep_from: Duration::ZERO }
    }
}

impl WaitingRequests {
    /// Counts a message of this size if it has to wait. Returns false if it exceeds the share of its address.
    pub fn try_reserve(
        &mut self,
        now: Duration,
        state: &ManagerState,
        from: Address,
        message: &Message,
        bytes: usize,
    ) -> bool {
        let Some(id) = must_wait(state, message) else { return true };
        let client = (from.machine(), from);
        let bytes = bytes.max(REQUEST_BYTES_MIN);
        if self.requests.get(&id).is_some_and(|(_, counted)| *counted >= bytes) {
            return true;
        }
        if !self.shares.take(&client, bytes) {
            self.sweep(now, state);
            if !self.shares.take(&client, bytes) {
                return false;
            }
        }
        self.sweep_from = now;
        if let Some((earlier, bytes)) = self.requests.insert(id, (client, bytes)) {
            self.shares.release(&earlier, bytes);
        }
        true
    }

    fn sweep(&mut self, now: Duration, state: &ManagerState) {
        if now < self.sweep_from {
            return;
        }
        self.sweep_from = now + SWEEP_INTERVAL;
        let waits = |id: &RequestId| {
            state.causal.waiting.contains_key(id) || state.sequencer.requests.contains_key(id)
        };
        for (_, (client, bytes)) in self.requests.extract_if(.., |id, _| !waits(id)) {
            self.shares.release(&client, bytes);
        }
    }
}

fn must_wait(state: &ManagerState, message: &Message) -> Option<RequestId> {
    if let Message::Query { id, prev, .. } = message {
        return (!state.replica.value_ts().covers(prev)).then_some(*id);
    }
    let Message::Update(update) = message else { return None };
    if ErasedService::order(&update.op) == Order::Causal {
        return None;
    }
    // A refusal promises that the update has no effect, so a known update is never refused.
    let is_known = state.replica.timestamp_of(update.id).is_some()
        || state.sequencer.requests.get(&update.id).is_some_and(|known| known.update == *update);
    (!is_known).then_some(update.id)
}
