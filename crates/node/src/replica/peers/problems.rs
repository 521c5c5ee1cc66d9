//! Reports conflicts, lost contacts and unreadable data, to the observer and in the status.
//! `verification.rs` detects the conflicts, and `liveness.rs` the lost contacts.

use super::{Peer, Peers};
use crate::{
    replica::{DropReason, Observer},
    wire::{Conflict, LAGS_MAX, LinkError, LostPeer},
};
use chinwag_proto::causal::ReplicaId;
use std::{collections::BTreeMap, fmt::Display, net::SocketAddr, time::Duration};
use tracing::error;

/// The minimum time for which the status shows a conflict or unreadable data after it last occurred.
const PROBLEM_SHOWN_FOR: Duration = Duration::from_secs(60);

/// How often old conflicts are forgotten.
const CONFLICT_SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// How often the duration of a lost contact is reported to the observer.
const LOST_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The problems that belong to no single peer, and the timers for all problems.
#[derive(Debug)]
pub(super) struct Problems {
    sweep_conflicts_at: Duration,
    /// When to repeat the report of the lost contacts, if there are any.
    report_lost_at: Option<Duration>,
    /// Why data of a peer were unreadable, and the time at which to forget it.
    unreadable: Option<(String, Duration)>,
}

/// The problems with one peer.
#[derive(Debug, Default)]
pub(super) struct PeerProblems {
    /// The conflicts with the peer, each with the time at which it was noticed last.
    conflicts: BTreeMap<Conflict, Duration>,
    /// Whether [`Peers::report_lost`] last reported the peer as lost.
    was_lost: bool,
}

impl Problems {
    pub fn new(now: Duration) -> Self {
        Self {
            sweep_conflicts_at: now + CONFLICT_SWEEP_INTERVAL,
            report_lost_at: None,
            unreadable: None,
        }
    }

    /// Makes the report of lost contacts due, because a lost peer may no longer be a member.
    pub fn on_configuration(&mut self, now: Duration) {
        if let Some(at) = &mut self.report_lost_at {
            *at = now;
        }
    }
}

impl PeerProblems {
    pub fn has_conflict(&self, conflict: Conflict) -> bool {
        self.conflicts.contains_key(&conflict)
    }

    pub fn has_any_conflict(&self) -> bool {
        !self.conflicts.is_empty()
    }

    pub fn forget_conflicts(&mut self) {
        self.conflicts.clear();
    }
}

impl Peers {
    /// Reports the peers without contact: when a contact is lost or found, and regularly while one is lost.
    pub fn report_lost(&mut self, now: Duration, observer: &mut dyn Observer) {
        let mut is_due = self.problems.report_lost_at.is_some_and(|at| now >= at);
        for peer in self.active_mut() {
            if peer.liveness.is_lost(now) {
                peer.replication.reset_stall_timer(now);
            }

            let is_lost = peer.lost(now).is_some();
            if is_lost != peer.problems.was_lost {
                peer.problems.was_lost = is_lost;
                is_due = true;
            }
        }
        if !is_due {
            return;
        }

        let mut all_lost = Vec::new();
        for peer in self.active() {
            if let Some(lost) = peer.lost(now) {
                all_lost.push(self.blame_load(lost));
            }
        }

        self.problems.report_lost_at =
            if all_lost.is_empty() { None } else { Some(now + LOST_REPORT_INTERVAL) };
        observer.peers_lost(&all_lost);
    }

    /// Returns up to [`LAGS_MAX`] recent conflicts.
    pub fn conflicts(&self) -> Vec<(ReplicaId, Conflict)> {
        let mut all = Vec::new();
        for peer in &self.all {
            for conflict in peer.problems.conflicts.keys() {
                all.push((peer.id, *conflict));
            }
        }

        all.truncate(LAGS_MAX.into());
        all
    }

    /// Reports that this program cannot decode the data of a peer.
    pub fn on_unreadable(&mut self, now: Duration, peer: ReplicaId, error: &dyn Display) {
        let peer = match self.all.get(peer.index()) {
            Some(known) => known.name(),
            None => peer.into(),
        };
        let text =
            format!("it cannot read data from {peer:?}, so both need the same program: {error}");

        if self.problems.unreadable.is_none() {
            error!("this replica has a problem: {text}");
        }
        self.problems.unreadable = Some((text, now + PROBLEM_SHOWN_FOR));
    }

    pub fn unreadable_data(&self) -> Option<&str> {
        let (text, _) = self.problems.unreadable.as_ref()?;
        Some(text)
    }

    /// Forgets the problems that have not recurred.
    pub fn expire_problems(&mut self, now: Duration) {
        self.problems.unreadable.take_if(|(_, until)| now >= *until);

        if now >= self.problems.sweep_conflicts_at {
            self.problems.sweep_conflicts_at = now + CONFLICT_SWEEP_INTERVAL;
            for peer in &mut self.all {
                peer.problems.conflicts.retain(|_, noticed| now < *noticed + PROBLEM_SHOWN_FOR);
            }
        }
    }
}

impl Peer {
    /// Reports a conflict with the process at this address, and returns the reason to drop its packet.
    pub(super) fn record_conflict(
        &mut self,
        now: Duration,
        at: SocketAddr,
        conflict: Conflict,
        observer: &mut dyn Observer,
    ) -> DropReason {
        self.problems.conflicts.insert(conflict, now);
        observer.conflict(self.id, at, conflict);
        DropReason::Conflict(conflict)
    }

    /// Describes the peer if it does not answer, or if gossip does not reach it.
    fn lost(&self, now: Duration) -> Option<LostPeer> {
        if let Some(lost) = self.liveness.lost(now, self.name(), self.addresses.configured()) {
            return Some(lost);
        }

        // A conflict is reported by itself, and explains why gossip has no effect.
        if self.problems.has_any_conflict() {
            return None;
        }

        let waited = self.replication.stalled_for(now)?;
        let seconds = u32::try_from(waited.as_secs()).unwrap_or(u32::MAX);
        Some(LostPeer {
            peer: self.id,
            generation: self.generation,
            seconds,
            link_error: LinkError::Stalled,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MEMBERS, Parts, SECOND, config};

    #[test]
    fn lost_contact_is_reported_every_second() {
        struct Reports(Vec<u32>);
        impl Observer for Reports {
            fn peers_lost(&mut self, peers: &[crate::wire::LostPeer]) {
                self.0.extend(peers.iter().map(|lost| lost.seconds));
            }
        }
        let mut parts = Parts::new(&config());
        let mut peers = Peers::new(&config(), 0, Duration::ZERO);
        let mut reports = Reports(Vec::new());

        for now in (0..80).map(|tick| SECOND / 10 * tick) {
            peers.send_heartbeats(now, &[], &MEMBERS.zero(), &mut parts.outbox);
            peers.report_lost(now, &mut reports);
        }

        assert_eq!(reports.0, [5, 6, 7]);
    }
}
