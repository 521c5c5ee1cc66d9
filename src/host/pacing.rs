//! Omits records from gossip that are probably still in flight.
//!
//! A replica repeats in every gossip message all records that a peer has not acknowledged, and forwards the
//! records of others. The peer already has most of them, or receives them from their origin. So some records
//! are omitted for a while. Such a message looks like one whose first fragments were lost. The models contain
//! this case, and the receiver draws no wrong conclusion from it. Records that were really lost are repeated
//! when they are overdue, or when the peer asks for them. A peer that sees a gap asks at once.
//!
//! A peer that does not answer gets only a few records at a time. If it is reachable, it asks for the others
//! as soon as it hears of them, or when it starts. If only its answers are lost, the few records still bring
//! it up to date.

use super::Host;
use crate::{
    host::Observer,
    protocol::{Gossip, LogRecord, Message, RecordKey, ReplicaId, Sender, Service, Timestamp},
    storage::Storage,
};
use std::{sync::Arc, time::Duration};

/// How long a peer may leave gossip unanswered before it counts as silent, besides four intervals of gossip.
pub const SILENT_AFTER: Duration = Duration::from_secs(2);

/// How often a silent peer gets gossip, unless the gossip interval is longer.
pub const TELL_SILENT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of records in each message to a silent peer.
pub const SILENT_RECORDS_MAX: usize = 16;

/// The recent gossip to each peer.
#[derive(Debug)]
pub(super) struct Pacing {
    me: ReplicaId,
    /// Gossip without an acknowledgement is overdue after one to two of these periods. The acknowledgement
    /// arrives with the peer's next timer, which takes less than one period.
    period: Duration,
    silent_after: Duration,
    peers: Vec<Sent>,
}

#[derive(Clone, Debug)]
struct Sent {
    /// The records that were sent so far.
    upto: Timestamp,
    /// The records that were sent before the current period.
    before: Timestamp,
    /// The records that were sent before the previous period.
    overdue: Timestamp,
    /// The records that the peer has, according to its latest message.
    held: Timestamp,
    period_ends: Duration,
    /// The peer has requested its missing records.
    asked: bool,
    /// When the oldest unanswered gossip was sent.
    unanswered: Option<Duration>,
    /// When gossip was sent last.
    told: Duration,
    /// The last record that was sent while the peer was silent. The next message starts after it.
    last: Option<RecordKey>,
}

impl Pacing {
    pub fn new(me: ReplicaId, replicas: u16, zero: &Timestamp, gossip_interval: Duration) -> Self {
        let sent = Sent {
            upto: zero.clone(),
            before: zero.clone(),
            overdue: zero.clone(),
            held: zero.clone(),
            period_ends: Duration::ZERO,
            asked: false,
            unanswered: None,
            told: Duration::ZERO,
            last: None,
        };
        let period = gossip_interval * 3 / 2;
        let silent_after = SILENT_AFTER + gossip_interval * 4;
        Self { me, period, silent_after, peers: vec![sent; replicas.into()] }
    }

    /// Removes records from the message that are in flight or will come from another replica. Returns false
    /// if the message is unnecessary because the peer is silent.
    pub fn trim<S: Service>(
        &mut self,
        peer: ReplicaId,
        gossip: &mut Gossip<S>,
        now: Duration,
    ) -> bool {
        let is_silent = self.is_silent(peer, now);
        let rests = self.rests(peer, now);
        let sent = &mut self.peers[peer.index()];
        if rests {
            return false;
        }
        sent.told = now;
        if gossip.asks {
            sent.unanswered.get_or_insert(now);
        }
        if is_silent {
            sent.continue_after_last(&mut gossip.log);
            return true;
        }
        sent.pass(now, self.period);
        let within = |ts: &Timestamp, origin, seq| ts.get(origin) >= seq;
        let overdue = |sent: &Sent| {
            let mut keys = gossip.log.iter().map(|record| record.key());
            keys.any(|key| within(&sent.overdue, key.origin, key.seq))
        };
        if sent.asked || overdue(sent) {
            // The peer accepts no record after a gap, so all later records are sent again.
            sent.repeat_from(&Timestamp::zero(gossip.ts.len()));
        } else {
            gossip.log.retain(|record| {
                let key = record.key();
                key.origin == self.me && !within(&sent.upto, key.origin, key.seq)
            });
        }
        sent.asked = false;
        sent.upto.merge(&gossip.ts);
        true
    }

    /// Records that a datagram arrived from this peer.
    pub fn heard(&mut self, peer: ReplicaId) {
        self.peers[peer.index()].unanswered = None;
    }

    /// Has the peer left gossip unanswered for so long that it is probably absent?
    pub fn is_silent(&self, peer: ReplicaId, now: Duration) -> bool {
        let since = self.peers[peer.index()].unanswered;
        since.is_some_and(|since| now >= since + self.silent_after)
    }

    /// Returns whether the peer is silent and has got gossip recently.
    pub fn rests(&self, peer: ReplicaId, now: Duration) -> bool {
        let told = self.peers[peer.index()].told;
        self.is_silent(peer, now) && now < told + TELL_SILENT_INTERVAL
    }

    /// Returns the records that the peer has, according to its latest message.
    pub fn held_by(&self, peer: ReplicaId) -> &Timestamp {
        &self.peers[peer.index()].held
    }

    fn asked(&mut self, peer: ReplicaId) {
        self.peers[peer.index()].asked = true;
    }
}

impl Sent {
    /// Keeps only the next few records, and starts again after the last one.
    fn continue_after_last<S: Service>(&mut self, log: &mut Vec<Arc<LogRecord<S>>>) {
        let first = log.iter().position(|record| Some(record.key()) > self.last).unwrap_or(0);
        log.drain(..first);
        log.truncate(SILENT_RECORDS_MAX);
        self.last = log.last().map(|record| record.key());
    }

    fn pass(&mut self, now: Duration, period: Duration) {
        for _ in 0..2 {
            if now >= self.period_ends {
                self.overdue = self.before.clone();
                self.before = self.upto.clone();
                self.period_ends += period;
            }
        }
        if now >= self.period_ends {
            self.period_ends = now + period;
        }
    }

    fn repeat_from(&mut self, held: &Timestamp) {
        let all = [&mut self.upto, &mut self.before, &mut self.overdue];
        for sent in all {
            sent.meet(held);
        }
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Notes which records a peer has. If it requests the others, the answer contains all of them.
    pub(super) fn note_pull(&mut self, from: Sender, message: &Message<S>) {
        let Sender::Replica(peer) = from else { return };
        if let Message::Pull { replica_ts: ts }
        | Message::Gossip(Gossip { ts, complete: true, .. }) = message
        {
            self.pacing.peers[peer.index()].held.clone_from(ts);
        }
        if let Message::Pull { replica_ts } = message
            && !replica_ts.covers(self.state.replica.replica_ts())
        {
            self.pacing.asked(peer);
        }
    }
}
