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

use crate::protocol::{Gossip, LogRecord, Message, RecordKey, ReplicaId, Service, Timestamp};
use std::{sync::Arc, time::Duration};

/// How long a peer may leave gossip unanswered before it counts as silent, besides four intervals of gossip.
pub const SILENT_AFTER: Duration = Duration::from_secs(2);

/// How often a silent peer gets gossip, unless the gossip interval is longer.
pub const SILENT_GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of records in each message to a silent peer.
pub const SILENT_RECORDS_MAX: usize = 16;

/// The recent gossip to one peer.
#[derive(Debug)]
pub(super) struct Pacing {
    /// Gossip without an acknowledgement is overdue after one to two of these periods. The acknowledgement
    /// arrives with the peer's next timer, which takes less than one period.
    period: Duration,
    silent_after: Duration,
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
    sent_at: Duration,
    /// The last record that was sent while the peer was silent. The next message starts after it.
    last: Option<RecordKey>,
}

impl Pacing {
    pub fn new(zero: &Timestamp, gossip_interval: Duration) -> Self {
        Self {
            period: gossip_interval * 3 / 2,
            silent_after: SILENT_AFTER + gossip_interval * 4,
            upto: zero.clone(),
            before: zero.clone(),
            overdue: zero.clone(),
            held: zero.clone(),
            period_ends: Duration::ZERO,
            asked: false,
            unanswered: None,
            sent_at: Duration::ZERO,
            last: None,
        }
    }

    /// Removes records from the gossip of replica `me` that are in flight or will come from another replica.
    /// Returns false if the message is unnecessary because the peer is silent.
    pub fn trim<S: Service>(
        &mut self,
        me: ReplicaId,
        gossip: &mut Gossip<S>,
        now: Duration,
    ) -> bool {
        let is_silent = self.is_silent(now);
        if self.is_throttled(now) {
            return false;
        }
        self.sent_at = now;
        if gossip.asks {
            self.unanswered.get_or_insert(now);
        }
        if is_silent {
            self.continue_after_last(&mut gossip.log);
            return true;
        }
        self.pass(now, self.period);
        let within = |ts: &Timestamp, key: RecordKey| ts.get(key.origin) >= key.seq;
        if self.asked || gossip.log.iter().any(|record| within(&self.overdue, record.key())) {
            // The peer accepts no record after a gap, so all later records are sent again.
            self.repeat_from(&Timestamp::zero(gossip.ts.len()));
        } else {
            gossip
                .log
                .retain(|record| record.key().origin == me && !within(&self.upto, record.key()));
        }
        self.asked = false;
        self.upto.merge(&gossip.ts);
        true
    }

    /// Records that a datagram arrived from the peer.
    pub fn on_datagram(&mut self) {
        self.unanswered = None;
    }

    /// Notes which records the peer has. If it requests others of those in `own`, the answer contains all.
    pub fn on_message<S: Service>(&mut self, message: &Message<S>, own: &Timestamp) {
        if let Message::Pull { replica_ts: ts }
        | Message::Gossip(Gossip { ts, complete: true, .. }) = message
        {
            self.held.clone_from(ts);
        }
        if let Message::Pull { replica_ts } = message
            && !replica_ts.covers(own)
        {
            self.asked = true;
        }
    }

    /// Has the peer left gossip unanswered for so long that it is probably absent?
    pub fn is_silent(&self, now: Duration) -> bool {
        self.unanswered.is_some_and(|since| now >= since + self.silent_after)
    }

    /// Returns whether the peer is silent and has got gossip recently.
    pub fn is_throttled(&self, now: Duration) -> bool {
        self.is_silent(now) && now < self.sent_at + SILENT_GOSSIP_INTERVAL
    }

    /// Returns the records that the peer has, according to its latest message.
    pub fn held(&self) -> &Timestamp {
        &self.held
    }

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
