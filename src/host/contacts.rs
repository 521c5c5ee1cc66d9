//! Finds out whether this replica and each of its peers hear each other, and the reason if they do not.
//!
//! An idle cluster sends nothing, so silence alone means nothing. A replica therefore asks each peer a
//! question every [`ASK_INTERVAL`]. An answer proves that datagrams arrive in both directions. The lost contact
//! of a peer never stops a replica from serving: this module only reports it.

use super::Host;
use crate::{
    host::Observer,
    net::socket::canonical,
    protocol::{Membership, ReplicaId, Service},
    storage::Storage,
    wire::{LinkError, LostPeer},
};
use std::{net::SocketAddr, time::Duration};

/// How often a replica asks a peer that answers.
pub const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// How often a replica asks a peer that has not answered the last question.
pub const ASK_AGAIN_INTERVAL: Duration = Duration::from_millis(500);

/// How long a datagram proves that messages from its sender arrive. This covers the questions of a peer that
/// gets no answers, but not the last gossip before a crash.
const HEARD_FOR: Duration = Duration::from_millis(1_500);

/// How long a peer may leave all questions unanswered before its contact counts as lost. This covers seven
/// questions, so that a lossy network rarely causes a false report.
pub const LOST_AFTER: Duration = Duration::from_secs(5);

/// How many questions must be unanswered as well. A process that was suspended for a minute has asked none.
const UNANSWERED_MIN: u32 = 4;

/// How often the duration of a lost contact is reported to the observer.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Link {
    peer: ReplicaId,
    answered_at: Duration,
    ask_at: Duration,
    unanswered: u32,
    /// When a datagram of the peer arrived last, and from which address.
    heard: Option<(Duration, SocketAddr)>,
    /// The latest sign of an obstacle.
    sign: Option<(Duration, LinkError)>,
    is_lost: bool,
}

/// The contact with each peer. Empty until [`Contacts::new`] is given a group: then no peer is asked.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    links: Vec<Link>,
    report_at: Option<Duration>,
}

impl Contacts {
    pub fn new(me: ReplicaId, membership: Membership, now: Duration) -> Self {
        let link = |peer| Link {
            peer,
            answered_at: now,
            ask_at: now + ASK_INTERVAL,
            unanswered: 0,
            heard: None,
            sign: None,
            is_lost: false,
        };
        Self {
            links: membership.members().filter(|peer| *peer != me).map(link).collect(),
            report_at: None,
        }
    }

    fn link(&mut self, peer: ReplicaId) -> Option<&mut Link> {
        self.links.iter_mut().find(|link| link.peer == peer)
    }

    /// A datagram of the peer arrived from this address.
    pub fn heard(&mut self, peer: ReplicaId, from: SocketAddr, now: Duration) {
        if let Some(link) = self.link(peer) {
            link.heard = Some((now, canonical(from)));
        }
    }

    /// The peer answered a question.
    pub fn answered(&mut self, peer: ReplicaId, now: Duration) {
        if let Some(link) = self.link(peer) {
            link.answered_at = now;
            link.ask_at = now + ASK_INTERVAL;
            link.unanswered = 0;
        }
    }

    /// Records an obstacle that blocked a datagram from or to this peer.
    pub fn met(&mut self, peer: ReplicaId, link_error: LinkError, now: Duration) {
        if let Some(link) = self.link(peer) {
            link.sign = Some((now, link_error));
        }
    }

    /// Returns the peers to ask now.
    pub fn ask(&mut self, now: Duration) -> Vec<ReplicaId> {
        let due = self.links.iter_mut().filter(|link| link.ask_at <= now);
        due.map(|link| {
            link.ask_at = now + ASK_AGAIN_INTERVAL;
            link.unanswered = link.unanswered.saturating_add(1);
            link.peer
        })
        .collect()
    }

    /// When to ask next.
    pub fn ask_at(&self) -> Option<Duration> {
        self.links.iter().map(|link| link.ask_at).min()
    }

    /// Returns the peers without contact. `address` is the configured address of a peer, if its name has one.
    pub fn lost(
        &self,
        address: impl Fn(ReplicaId) -> Option<SocketAddr>,
        now: Duration,
    ) -> Vec<LostPeer> {
        let lost = self.links.iter().filter(|link| link.is_lost(now));
        let lost = lost.map(|link| LostPeer {
            peer: link.peer,
            seconds: u32::try_from(now.saturating_sub(link.answered_at).as_secs())
                .unwrap_or(u32::MAX),
            link_error: link.link_error(address(link.peer), now),
        });
        lost.collect()
    }

    /// Is a report due: because a contact was lost or found, or because time has passed while one is lost?
    pub fn must_report(&mut self, now: Duration) -> bool {
        let mut changed = false;
        for link in &mut self.links {
            let is_lost = link.is_lost(now);
            changed |= std::mem::replace(&mut link.is_lost, is_lost) != is_lost;
        }
        let due = changed || self.report_at.is_some_and(|at| now >= at);
        if due {
            let any_lost = self.links.iter().any(|link| link.is_lost);
            self.report_at = any_lost.then_some(now + REPORT_INTERVAL);
        }
        due
    }
}

impl Link {
    fn is_lost(&self, now: Duration) -> bool {
        now.saturating_sub(self.answered_at) >= LOST_AFTER && self.unanswered >= UNANSWERED_MIN
    }

    fn link_error(&self, address: Option<SocketAddr>, now: Duration) -> LinkError {
        let within = |time, at: Duration| now.saturating_sub(at) < time;
        let sign =
            self.sign.filter(|(at, _)| within(LOST_AFTER, *at)).map(|(_, link_error)| link_error);
        let heard = self.heard.filter(|(at, _)| within(HEARD_FOR, *at)).map(|(_, from)| from);
        match (address.map(canonical), sign, heard) {
            (_, Some(sign), None) => sign,
            (None, ..) => LinkError::NoAddress,
            (Some(address), _, Some(from)) if from != address => LinkError::OtherAddress(from),
            (_, Some(sign), _) => sign,
            (_, None, Some(_)) => LinkError::OneWay,
            (_, None, None) => LinkError::Silent,
        }
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Notes the reason why a datagram from or to this address did not arrive. Only addresses of peers count.
    pub fn record_link_error(&mut self, now: Duration, address: SocketAddr, link_error: LinkError) {
        let is_there = |at: &Option<SocketAddr>| at.map(canonical) == Some(canonical(address));
        let places = self.config.node.membership.places().zip(&self.peers);
        let found: Vec<_> = places.filter(|(_, at)| is_there(at)).map(|(place, _)| place).collect();
        for peer in found {
            self.contacts.met(peer, link_error, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ReplicaId = ReplicaId(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    /// The reason that is given 60 s after the start, when `event` has happened just before.
    fn reason(configured: Option<SocketAddr>, event: impl FnOnce(&mut Contacts)) -> Vec<LinkError> {
        let mut contacts = Contacts::new(ReplicaId(0), Membership::of(2), Duration::ZERO);
        for second in 0..60 {
            contacts.ask(second * SECOND);
        }
        event(&mut contacts);
        let lost = contacts.lost(|_| configured, 60 * SECOND);
        lost.into_iter().map(|lost| lost.link_error).collect()
    }

    #[test]
    fn reason_for_lost_contact_is_named() {
        let now = 59 * SECOND;
        let at = Some(address(1));
        assert_eq!(reason(at, |_| {}), [LinkError::Silent]);
        assert_eq!(reason(None, |_| {}), [LinkError::NoAddress]);
        assert_eq!(reason(at, |c| c.heard(PEER, address(1), now)), [LinkError::OneWay]);
        let other = LinkError::OtherAddress(address(2));
        assert_eq!(reason(at, |c| c.heard(PEER, address(2), now)), [other]);
        let unknown = LinkError::UnknownKey;
        assert_eq!(reason(at, |c| c.met(PEER, unknown, now)), [unknown]);
        assert_eq!(reason(at, |c| c.met(PEER, unknown, SECOND)), [LinkError::Silent], "long ago");
        assert_eq!(reason(at, |c| c.answered(PEER, now)), []);
    }

    #[test]
    fn suspended_replica_asks_before_it_reports() {
        let mut contacts = Contacts::new(ReplicaId(0), Membership::of(2), Duration::ZERO);
        assert!(!contacts.must_report(70 * SECOND));
        assert_eq!(contacts.ask(70 * SECOND), [PEER]);
    }

    #[test]
    fn idle_peer_is_rarely_probed_but_reported_lost() {
        let mut contacts = Contacts::new(ReplicaId(0), Membership::of(2), Duration::ZERO);
        let mut asked = 0;
        for tick in 0..100 {
            let now = SECOND / 10 * tick;
            if !contacts.ask(now).is_empty() {
                asked += 1;
                contacts.answered(PEER, now);
            }
            assert!(!contacts.must_report(now));
        }
        assert_eq!(asked, 4, "once every 2 s");

        let reported = (100..300).find(|tick| {
            let now = SECOND / 10 * *tick;
            contacts.ask(now);
            contacts.must_report(now)
        });
        assert_eq!(reported, Some(130), "5 s after the last answer");
    }
}
