//! The order in which a replica handles the messages that wait for it. The owners of a queue limit its size.

use super::Address;
use crate::wire::payload::is_gossip;
use std::{borrow::Borrow, collections::VecDeque, net::SocketAddr, time::Duration};

/// The messages that keep their order, and share one part of the receiver's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// All messages of replicas apart from gossip, such as heartbeats and votes.
    Replicas,
    /// The requests of all clients.
    Clients,
    /// The gossip of the peer at this address. Each peer has its own lane, because a vote or a query may need
    /// one record of a peer while another peer sends its backlog.
    Gossip(SocketAddr),
}

impl Lane {
    /// Returns the lane of an encoded message from this sender.
    pub fn of(from: Address, message: &[u8]) -> Self {
        // Only clients have a nonzero channel.
        if from.channel != 0 {
            Self::Clients
        } else if is_gossip(message) {
            Self::Gossip(from.socket)
        } else {
            Self::Replicas
        }
    }
}

/// A message in a [`FairQueue`].
#[derive(Debug)]
pub struct Queued {
    /// The sender.
    pub from: Address,
    /// The encoded message.
    pub bytes: Vec<u8>,
    /// When the message entered the queue, on the clock of the queue's owner.
    pub since: Duration,
}

/// Gives each [`Lane`] with waiting messages an equal share of the bytes, so that no message waits for the
/// backlog of another lane. `T` is a message, with anything else that the queue's owner keeps about it.
#[derive(Debug)]
pub struct FairQueue<T = Queued> {
    lanes: Vec<LaneQueue<T>>,
}

#[derive(Debug)]
struct LaneQueue<T> {
    lane: Lane,
    messages: VecDeque<T>,
    /// By how many bytes this lane is ahead of the one that was served least.
    lead_bytes: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { lanes: Vec::new() }
    }
}

impl<T: Borrow<Queued>> FairQueue<T> {
    /// Adds a message to the end of its lane.
    pub fn push(&mut self, message: T) {
        let Queued { from, bytes, .. } = message.borrow();
        let lane = Lane::of(*from, bytes);
        if let Some(queue) = self.lanes.iter_mut().find(|queue| queue.lane == lane) {
            return queue.messages.push_back(message);
        }

        // The addresses of peers change, so their lanes would pile up.
        self.lanes
            .retain(|queue| !queue.messages.is_empty() || !matches!(queue.lane, Lane::Gossip(_)));
        self.lanes.push(LaneQueue { lane, messages: [message].into(), lead_bytes: 0 });
    }

    /// Takes the oldest message of the lane that has been served the fewest bytes.
    pub fn pop(&mut self) -> Option<T> {
        let waiting = self.lanes.iter_mut().filter(|queue| !queue.messages.is_empty());
        let next = waiting.min_by_key(|queue| queue.lead_bytes)?;
        let message = next.messages.pop_front()?;

        // An empty lane saves up no share, because its lead never falls below zero.
        let least = next.lead_bytes;
        next.lead_bytes += message.borrow().bytes.len();
        for queue in &mut self.lanes {
            queue.lead_bytes = queue.lead_bytes.saturating_sub(least);
        }
        Some(message)
    }

    /// Takes a replica's message of at most this many bytes out of turn, and does not count it towards its
    /// lane's share. Each lane keeps its order, and gossip comes last.
    pub fn pop_from_peer(&mut self, bytes_max: usize) -> Option<T> {
        let fits = |message: &T| message.borrow().bytes.len() <= bytes_max;
        let candidates = self.lanes.iter_mut().filter(|queue| {
            queue.lane != Lane::Clients && queue.messages.front().is_some_and(fits)
        });
        let rank =
            |queue: &LaneQueue<T>| (queue.lane != Lane::Replicas, queue.messages[0].borrow().since);
        candidates.min_by_key(|queue| rank(queue))?.messages.pop_front()
    }

    /// Returns the messages of a lane, oldest first.
    pub fn lane(&self, lane: Lane) -> impl Iterator<Item = &Queued> {
        let queues = self.lanes.iter().filter(move |queue| queue.lane == lane);
        queues.flat_map(|queue| &queue.messages).map(T::borrow)
    }

    /// Takes the message with this index in its lane out of turn, and does not count it towards the lane's
    /// share.
    pub fn remove(&mut self, lane: Lane, index: usize) -> Option<T> {
        self.lanes.iter_mut().find(|queue| queue.lane == lane)?.messages.remove(index)
    }

    /// Returns the number of messages in all lanes.
    pub fn len(&self) -> usize {
        self.lanes.iter().map(|queue| queue.messages.len()).sum()
    }

    /// Returns whether no message waits.
    pub fn is_empty(&self) -> bool {
        self.lanes.iter().all(|queue| queue.messages.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{replica::fixtures::address, wire::payload::Kind};

    fn message(port: u16, channel: u64, kind: Kind, length: usize) -> Queued {
        let from = Address { channel, ..address(port).into() };
        Queued { from, bytes: vec![kind as u8; length], since: Duration::ZERO }
    }

    fn lanes_in_order(queue: &mut FairQueue, count: usize) -> Vec<Lane> {
        let messages = std::iter::from_fn(|| queue.pop()).take(count);
        messages.map(|message| Lane::of(message.from, &message.bytes)).collect()
    }

    #[test]
    fn backlog_of_gossip_delays_no_other_lane() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|_| queue.push(message(1, 0, Kind::Gossip, 1_000)));
        queue.pop();

        queue.push(message(1, 0, Kind::ToPeer, 10));
        queue.push(message(2, 0, Kind::Gossip, 10));
        queue.push(message(3, 1, Kind::ToReplica, 10));

        let [backlog, other] = [1, 2].map(|port| Lane::Gossip(address(port)));
        assert_eq!(lanes_in_order(&mut queue, 4), [Lane::Replicas, other, Lane::Clients, backlog]);
    }

    #[test]
    fn only_short_messages_of_peers_are_taken_out_of_turn() {
        let mut queue = FairQueue::default();
        queue.push(message(3, 1, Kind::ToReplica, 10));
        queue.push(message(1, 0, Kind::Gossip, 101));
        queue.push(message(1, 0, Kind::Gossip, 20));
        queue.push(message(2, 0, Kind::Gossip, 100));
        queue.push(message(1, 0, Kind::ToPeer, 30));

        let taken = std::iter::from_fn(|| queue.pop_from_peer(100));

        assert_eq!(taken.map(|message| message.bytes.len()).collect::<Vec<_>>(), [30, 100]);
    }

    #[test]
    fn idle_lane_saves_up_no_share() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|_| queue.push(message(1, 0, Kind::Gossip, 1_000)));
        lanes_in_order(&mut queue, 50);

        (0..100).for_each(|_| queue.push(message(3, 1, Kind::ToReplica, 100)));

        let lanes = lanes_in_order(&mut queue, 44);
        assert_eq!(lanes.iter().filter(|lane| **lane == Lane::Clients).count(), 40);
    }
}
