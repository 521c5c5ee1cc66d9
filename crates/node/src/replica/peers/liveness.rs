//! The failure detector: finds out whether this replica and a peer hear each other, and the reason if they do
//! not.
//!
//! An idle cluster sends no gossip, so silence alone means nothing. A replica therefore sends each peer a
//! heartbeat every [`HEARTBEAT_INTERVAL`]. A reply proves that messages arrive in both directions. A report
//! in which the peer acknowledges new gossip proves the same, so it postpones the next heartbeat. Losing
//! contact with a peer affects only the requests that need this peer.
//!
//! A silent peer passes through three stages:
//!
//! 1. It is *overdue* once a heartbeat had to be retried. The replica asks its other peers about it.
//! 2. After [`AWAITED_FOR`], its updates are no longer *awaited*, so requests that need them get an error.
//! 3. After [`LOST_AFTER`], its contact is *lost*, and ordered updates no longer wait for its vote.
//!
//! As soon as any message from the peer arrives, requests wait for the peer again, even though it has not yet
//! replied to a heartbeat.

use crate::{
    transport::canonical,
    wire::{LinkError, LostPeer},
};
use chinwag_proto::membership::MemberName;
use std::{net::SocketAddr, time::Duration};

/// How often a peer that replies gets a heartbeat.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// How long acknowledgements of gossip may postpone heartbeats. An occasional heartbeat is still needed,
/// because only its reply lists all the state that the peer expects this replica to have.
const HEARTBEAT_POSTPONEMENT_MAX: Duration = Duration::from_secs(30);

/// How often a peer gets a heartbeat if it has not replied to the last one, plus one round trip.
const HEARTBEAT_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long a peer counts as heard after one of its messages, plus one round trip. This is long enough to
/// span the heartbeat retries of a peer that gets no replies, and short enough that a crashed peer soon stops
/// counting.
const HEARD_FOR: Duration = Duration::from_millis(1_500);

/// How long a peer may leave all heartbeats unanswered before its contact counts as lost, plus two round
/// trips. This covers a broken connection and its replacement.
pub const LOST_AFTER: Duration = Duration::from_secs(5);

/// How many heartbeats must go unanswered before contact counts as lost. Elapsed time alone is not enough,
/// because this process may have been suspended and sent none.
const UNANSWERED_MIN: u32 = 4;

/// After this time without a reply, requests no longer wait for the updates of an overdue peer. It is shorter
/// than [`LOST_AFTER`], because clients are waiting, and a mistake costs each of them only one error.
pub(super) const AWAITED_FOR: Duration = Duration::from_secs(3);

/// The contact with one peer.
#[derive(Debug)]
pub(super) struct Liveness {
    /// When the peer last replied to either a heartbeat or gossip.
    replied_at: Duration,
    heartbeat_replied_at: Duration,
    /// When the next heartbeat is due.
    probe_at: Duration,
    /// The number of heartbeats sent since the last reply.
    unanswered: u32,
    /// When a message of the peer arrived last, and from which address.
    heard: Option<(Duration, SocketAddr)>,
    last_error: Option<(Duration, LinkError)>,
    round_trip: Duration,
    /// Whether the peer has stopped cleanly, and has not started since.
    has_stopped: bool,
}

impl Liveness {
    pub fn new(now: Duration) -> Self {
        Self {
            replied_at: now,
            heartbeat_replied_at: now,
            probe_at: now + HEARTBEAT_INTERVAL,
            unanswered: 0,
            heard: None,
            last_error: None,
            round_trip: Duration::ZERO,
            has_stopped: false,
        }
    }

    pub fn on_message(&mut self, now: Duration, from: SocketAddr) {
        self.heard = Some((now, canonical(from)));
    }

    /// Records a heartbeat from the peer. Unless our last one was answered lately, ours is brought forward.
    /// It then shares a datagram with our reply, and we learn early if one of the two clocks has changed.
    pub fn on_heartbeat(&mut self, now: Duration) {
        self.has_stopped = false;
        if self.unanswered == 0 && now >= self.heartbeat_replied_at + HEARTBEAT_INTERVAL / 2 {
            self.probe_at = self.probe_at.min(now);
        }
    }

    /// Records the reply to a heartbeat.
    pub fn on_reply(&mut self, now: Duration) {
        self.heartbeat_replied_at = now;
        self.on_contact(now);
    }

    /// Records that the peer has acknowledged new gossip.
    pub fn on_report(&mut self, now: Duration) {
        if now < self.heartbeat_replied_at + HEARTBEAT_POSTPONEMENT_MAX {
            self.on_contact(now);
        }
    }

    /// Records that the peer has shut down cleanly. It is probably restarting, so it gets the full
    /// [`LOST_AFTER`] timeout to come back.
    pub fn on_stopped(&mut self, now: Duration) {
        self.has_stopped = true;
        self.on_contact(now);
    }

    /// Resets the failure detector, as if the peer had just replied.
    fn on_contact(&mut self, now: Duration) {
        self.replied_at = now;
        self.probe_at = now + HEARTBEAT_INTERVAL;
        self.unanswered = 0;
    }

    /// Records an error that blocked a message from or to this peer.
    pub fn on_link_error(&mut self, now: Duration, error: LinkError) {
        self.last_error = Some((now, error));
    }

    /// Returns whether to send a heartbeat now, and if so, counts it.
    pub fn probe(&mut self, now: Duration) -> bool {
        let is_due = now >= self.probe_at;
        if is_due {
            self.probe_at = now + HEARTBEAT_RETRY_INTERVAL + self.round_trip;
            self.unanswered = self.unanswered.saturating_add(1);
        }
        is_due
    }

    /// Returns the time of the next heartbeat.
    pub fn deadline(&self) -> Duration {
        self.probe_at
    }

    pub fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Describes the peer for the status if contact with it is lost. `address` is its configured address, or
    /// `None` if its host name has not been resolved.
    pub fn lost(
        &self,
        now: Duration,
        peer: MemberName,
        address: Option<SocketAddr>,
    ) -> Option<LostPeer> {
        let seconds =
            u32::try_from(now.saturating_sub(self.replied_at).as_secs()).unwrap_or(u32::MAX);
        self.is_lost(now).then(|| LostPeer {
            peer: peer.id,
            generation: peer.generation,
            seconds,
            link_error: self.diagnose(now, address),
        })
    }

    pub fn replied_at(&self) -> Duration {
        self.replied_at
    }

    pub fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Returns whether a heartbeat had to be retried, and still has no reply.
    pub fn is_overdue(&self) -> bool {
        self.unanswered > 1
    }

    /// Returns whether requests should still wait for updates from the peer.
    pub fn is_awaited(&self, now: Duration) -> bool {
        !self.is_overdue() || now < self.replied_at + AWAITED_FOR || self.heard_from(now).is_some()
    }

    pub fn is_lost(&self, now: Duration) -> bool {
        let timeout = LOST_AFTER + self.round_trip * 2;
        now.saturating_sub(self.replied_at) >= timeout && self.unanswered >= UNANSWERED_MIN
    }

    /// Returns whether ordered updates should still wait for a vote of the peer.
    pub fn may_vote(&self, now: Duration) -> bool {
        !self.is_lost(now) || self.heard_from(now).is_some()
    }

    /// Returns the address from which a message of the peer has arrived lately.
    fn heard_from(&self, now: Duration) -> Option<SocketAddr> {
        self.heard.filter(|(at, _)| now < *at + HEARD_FOR + self.round_trip).map(|(_, from)| from)
    }

    /// Returns the most likely reason why the peer does not answer.
    fn diagnose(&self, now: Duration, address: Option<SocketAddr>) -> LinkError {
        let error =
            self.last_error.filter(|(at, _)| now < *at + LOST_AFTER).map(|(_, error)| error);

        match (address.map(canonical), error, self.heard_from(now)) {
            (_, Some(error), None) => error,
            (None, ..) => LinkError::NoAddress,
            (Some(address), _, Some(from)) if from != address => LinkError::OtherAddress(from),
            (_, Some(error), _) => error,
            (_, None, Some(_)) => LinkError::OneWay,
            (_, None, None) => LinkError::Silent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{SECOND, address};

    /// The reason that is given 60 s after the start, when `event` has happened just before.
    fn reason(
        configured: Option<SocketAddr>,
        event: impl FnOnce(&mut Liveness),
    ) -> Option<LinkError> {
        let mut liveness = Liveness::new(Duration::ZERO);
        for second in 0..60 {
            liveness.probe(second * SECOND);
        }

        event(&mut liveness);
        liveness.lost(60 * SECOND, "rm1".parse().unwrap(), configured).map(|lost| lost.link_error)
    }

    #[test]
    fn requests_wait_for_a_returned_peer_before_its_first_reply() {
        let mut liveness = Liveness::new(Duration::ZERO);
        for second in 0..10 {
            liveness.probe(second * SECOND);
        }
        let now = 10 * SECOND;
        assert!(!liveness.is_awaited(now) && !liveness.may_vote(now));

        liveness.on_message(now, address(1));

        assert!(liveness.is_awaited(now) && liveness.may_vote(now));
    }

    #[test]
    fn reason_for_lost_contact_is_named() {
        let now = 59 * SECOND;
        let at = Some(address(1));

        assert_eq!(reason(at, |_| {}), Some(LinkError::Silent));
        assert_eq!(reason(None, |_| {}), Some(LinkError::NoAddress));
        assert_eq!(reason(at, |peer| peer.on_message(now, address(1))), Some(LinkError::OneWay));

        let other = LinkError::OtherAddress(address(2));
        assert_eq!(reason(at, |peer| peer.on_message(now, address(2))), Some(other));

        let unknown = LinkError::UnknownKey;
        assert_eq!(reason(at, |peer| peer.on_link_error(now, unknown)), Some(unknown));
        assert_eq!(
            reason(at, |peer| peer.on_link_error(SECOND, unknown)),
            Some(LinkError::Silent),
            "long ago"
        );
        assert_eq!(reason(at, |peer| peer.on_reply(now)), None);
    }

    #[test]
    fn suspended_replica_asks_before_it_reports() {
        let mut liveness = Liveness::new(Duration::ZERO);
        assert!(!liveness.is_lost(70 * SECOND));
        assert!(liveness.probe(70 * SECOND));
    }

    #[test]
    fn heartbeat_joins_a_reply_only_if_it_is_due_soon() {
        let joins = |now| {
            let mut liveness = Liveness::new(Duration::ZERO);
            liveness.on_heartbeat(now);
            liveness.probe(now)
        };
        assert_eq!([SECOND / 2, SECOND].map(joins), [false, true]);
    }

    #[test]
    fn reports_save_most_heartbeats_but_not_all() {
        let mut liveness = Liveness::new(Duration::ZERO);
        let is_probed = |second: &u32| {
            let now = *second * SECOND;
            liveness.on_report(now);
            let is_due = liveness.probe(now);
            if is_due {
                liveness.on_reply(now);
            }
            is_due
        };

        assert_eq!((0..70).filter(is_probed).collect::<Vec<_>>(), [31, 62]);
    }

    #[test]
    fn idle_peer_is_rarely_probed_but_reported_lost() {
        let mut liveness = Liveness::new(Duration::ZERO);

        let mut asked = 0;
        for tick in 0..100 {
            let now = SECOND / 10 * tick;
            if liveness.probe(now) {
                asked += 1;
                liveness.on_reply(now);
            }
            assert!(!liveness.is_lost(now));
        }
        assert_eq!(asked, 4, "once every 2 s");

        let reported = (100..300).find(|tick| {
            let now = SECOND / 10 * *tick;
            liveness.probe(now);
            liveness.is_lost(now)
        });
        assert_eq!(reported, Some(130), "5 s after the last answer");
    }
}
