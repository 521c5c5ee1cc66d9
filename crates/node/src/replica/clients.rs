//! The clients of a replica: their addresses, their held replies, and the deadline of their blocked requests.
//! `admission` decides which requests are accepted.
//!
//! A reply is *held* until `ack_replicas` replicas have the update. To the protocol, a held reply is a
//! delayed message, and a dropped reply or request is a lost one, which the client retries.

use super::{Envelope, HostParts};
use crate::{
    protocol::{Message, ReplicaState},
    transport::Address,
};
use chinwag_proto::{
    Destination, Sender,
    causal::{ClientId, ReplicaId, RequestId, Timestamp},
    node::HeldReplies,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};
use tracing::debug;

/// How long a query or an ordered update may stay blocked. It is dropped after one to two times this timeout,
/// as if it had been lost, and a client that still wants the reply retries.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of client addresses to remember. The most recently active half is never evicted. An evicted
/// client gets its answer when it retries.
const CLIENTS_MAX: usize = 65_536;

/// The state that a host keeps for clients outside the protocol.
#[derive(Debug)]
pub(super) struct Clients {
    /// The address and the service version of each recently active client. When this map reaches half of
    /// [`CLIENTS_MAX`], it replaces `earlier` and starts empty again.
    recent: BTreeMap<ClientId, (Address, u32)>,
    /// The previous generation of `recent`.
    earlier: BTreeMap<ClientId, (Address, u32)>,
    /// Replies to updates that too few replicas are known to hold, each with the time since which it waits.
    held_replies: HeldReplies<Duration>,
    /// The requests that were blocked at the last check, and the time of the next check.
    blocked: BTreeSet<RequestId>,
    check_at: Duration,
    /// The status requests since the last commit, each with the round number that its reply must echo.
    status_requests: Vec<(Address, u32)>,
}

impl Clients {
    pub fn new(me: ReplicaId, ack_replicas: u16, now: Duration) -> Self {
        Self {
            recent: BTreeMap::new(),
            earlier: BTreeMap::new(),
            held_replies: HeldReplies::new(me, ack_replicas),
            blocked: BTreeSet::new(),
            check_at: now + QUERY_TIMEOUT,
            status_requests: Vec::new(),
        }
    }

    pub fn set_ack_replicas(&mut self, count: u16) {
        self.held_replies.set_ack_replicas(count);
    }

    /// Remembers where to send replies, if the message is from a client. Clients have no configured address.
    pub fn on_message(&mut self, envelope: Envelope<'_>) {
        if let Sender::FrontEnd(client) = envelope.header.sender {
            self.set_address(client, envelope.from, envelope.header.types.version);
        }
    }

    /// Sets the address of a client, and the version of the service that it uses.
    pub fn set_address(&mut self, client: ClientId, address: Address, version: u32) {
        if let Some(known) = self.recent.get_mut(&client) {
            *known = (address, version);
            return;
        }

        if self.recent.len() == CLIENTS_MAX / 2 {
            self.earlier = mem::take(&mut self.recent);
        }
        self.recent.insert(client, (address, version));
    }

    /// Returns the address of a client, and the version of the service that it uses.
    pub fn route(&self, id: ClientId) -> Option<(Address, u32)> {
        self.recent.get(&id).or_else(|| self.earlier.get(&id)).copied()
    }

    pub fn held_replies(&self) -> &HeldReplies<Duration> {
        &self.held_replies
    }

    /// Holds the reply to an update if too few replicas have the update. Returns whether it must wait.
    pub fn hold_reply(
        &mut self,
        now: Duration,
        id: RequestId,
        ts: &Timestamp,
        state: &ReplicaState,
    ) -> bool {
        self.held_replies.hold(id, ts, now, state)
    }

    /// Returns the replies whose updates enough replicas have by now, and drops replies for clients that
    /// have given up.
    pub fn take_acknowledged(
        &mut self,
        now: Duration,
        state: &ReplicaState,
    ) -> Vec<(Destination, Message)> {
        self.held_replies.release(state, |since| now < *since + QUERY_TIMEOUT)
    }

    /// Drops queries and ordered updates that have been blocked for too long. Clients can disappear or claim
    /// false dependencies, and their requests would use up the limits.
    pub fn expire_blocked(&mut self, cx: &mut HostParts) {
        let now = cx.now;
        if now < self.check_at {
            return;
        }

        let mut blocked: BTreeSet<_> = cx.machine.state().causal.waiting.keys().copied().collect();
        blocked.extend(cx.machine.node().stalled_requests(cx.machine.state()));
        let expired: Vec<_> = blocked.extract_if(.., |id| self.blocked.contains(id)).collect();
        if !expired.is_empty() {
            for id in &expired {
                debug!(%id, "blocked request timed out");
            }
            cx.machine.give_up(&expired, &mut cx.observer);
        }

        self.blocked = blocked;
        self.check_at = now + QUERY_TIMEOUT;
    }

    pub fn on_status_request(&mut self, from: Address, round: u32) {
        self.status_requests.push((from, round));
    }

    pub fn status_request_count(&self) -> usize {
        self.status_requests.len()
    }

    pub fn take_status_requests(&mut self) -> Vec<(Address, u32)> {
        mem::take(&mut self.status_requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::address;

    #[test]
    fn table_is_bounded_and_keeps_the_recent_half() {
        let at = |n: u64| address(u16::try_from(n % 65_536).unwrap()).into();
        let mut clients = Clients::new(ReplicaId(0), 1, Duration::ZERO);
        let half = (CLIENTS_MAX / 2) as u64;

        for n in 0..3 * half {
            clients.set_address(ClientId(n), at(n), 1);
            // An active client is never evicted, and its latest address counts.
            clients.set_address(ClientId(u64::MAX), at(n), 1);
            assert_eq!(clients.route(ClientId(u64::MAX)), Some((at(n), 1)));
        }

        let remembered = |n: &u64| clients.route(ClientId(*n)).is_some();
        let count = (0..3 * half).filter(remembered).count();
        assert!(
            (2 * half + 1..3 * half).all(|n| remembered(&n)),
            "the most recent half is never evicted"
        );
        assert!(count < CLIENTS_MAX, "{count}");
    }
}
