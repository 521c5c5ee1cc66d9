//! Keeps a session in its timeline as long as that timeline has a working quorum. `token_verifier.rs` decides
//! whether the session can continue after a switch.
//!
//! A *timeline* is one history of the cluster, and each restore from a backup begins a new one. If an
//! operator restores one machine by mistake, it answers from a new timeline at a member's address. So the
//! session at first ignores such replies and asks the other members. It switches only if none of them reaches
//! a quorum.

use super::{Contact, Issuer, SessionParts};
use crate::wire::{Conflict, Status};
use chinwag_proto::membership::Timeline;
use std::{collections::BTreeSet, time::Duration};

/// How long the session waits for a member that reaches a quorum, in addition to two round trips.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum number of times that the session asks the members before it switches. A timeout alone proves
/// nothing, because an idle session reads no replies.
const STATUS_ROUNDS_MIN: u32 = 3;

/// Filters out replies from other timelines, until the session's own timeline has proved dead.
#[derive(Debug, Default)]
pub(super) struct TimelineGuard {
    /// The timeline of the session until its first reply.
    expected: Option<Timeline>,
    /// The timeline of the latest reply that was not from the session's own timeline.
    last_foreign: Option<Timeline>,
    /// A timeline that the members have refused to follow. The session does not switch to it just because
    /// they are silent, since a short outage would then move the session there permanently.
    refused: Option<Timeline>,
    search: Option<QuorumSearch>,
    /// The earliest time at which the members may be asked for their status again.
    ask_at: Duration,
}

/// The search for a quorum in the timeline `own`, since the first reply from another one.
#[derive(Debug)]
struct QuorumSearch {
    own: Option<Timeline>,
    since: Duration,
    status_rounds: u32,
    /// The addresses that have answered from other timelines.
    foreign: BTreeSet<Contact>,
}

impl TimelineGuard {
    pub fn expect(&mut self, timeline: Timeline) {
        self.expected = Some(timeline);
    }

    /// Adds a timeline that another session knows to be refused, and returns the latest refused one.
    pub fn merge_refused(&mut self, timeline: Option<Timeline>) -> Option<Timeline> {
        self.refused = self.refused.max(timeline);
        self.refused
    }

    /// Returns whether the session may handle a reply. `status` is its content, if it is a member's status.
    pub fn admits(
        &mut self,
        cx: &mut SessionParts<'_>,
        sender: Contact,
        issuer: Issuer,
        status: Option<&Status>,
    ) -> bool {
        // A member that relays for the session already drops everything from other timelines.
        if cx.replicas.directory().relay().is_some() {
            return true;
        }

        let own = match cx.verifier.issuer() {
            Some(known) if known.secret != issuer.secret => return true,
            Some(known) => Some(known.timeline),
            None => self.expected.or_else(|| cx.verifier.claimed_timeline(issuer.secret)),
        };
        self.search.take_if(|search| search.own != own);

        if own == Some(issuer.timeline) {
            if status.is_some_and(refuses_timeline) {
                self.merge_refused(self.last_foreign);
            }

            // If the foreign replies came only from addresses of non-members, any member's status ends the
            // search, even without a quorum.
            let is_member = |contact: &Contact| cx.replicas.directory().is_member(*contact);
            self.search.take_if(|search| status.is_some() && !search.foreign.iter().any(is_member));
            if status.is_some_and(|status| cx.replicas.has_quorum(status)) {
                self.search = None;
            }
            return true;
        }

        self.last_foreign = Some(issuer.timeline);

        // A new session accepts the first timeline that answers, unless that is a freshly restored replica
        // which no peer has joined yet.
        let is_alone = status.is_some_and(|status| status.links.is_empty());
        let is_just_restored = is_alone && issuer.timeline != Timeline::FIRST;
        own.is_none() && !is_just_restored || self.search_fails(cx, sender, own)
    }

    /// Continues the search for a quorum after a reply from another timeline. Returns true if the search has
    /// failed, so that the session should switch.
    fn search_fails(
        &mut self,
        cx: &mut SessionParts<'_>,
        sender: Contact,
        own: Option<Timeline>,
    ) -> bool {
        let new = QuorumSearch { own, since: cx.now, status_rounds: 0, foreign: BTreeSet::new() };
        let search = self.search.get_or_insert(new);
        search.foreign.insert(sender);

        let (foreign, others): (Vec<_>, Vec<_>) =
            cx.replicas.directory().members().partition(|member| search.foreign.contains(member));
        if foreign.len() > others.len() {
            return true;
        }
        if cx.now < self.ask_at || self.refused == self.last_foreign {
            return false;
        }

        let network_delay = cx.replicas.longest_round_trip() * 2;
        let has_waited = match own {
            Some(_) => {
                search.status_rounds >= STATUS_ROUNDS_MIN
                    && cx.now >= search.since + QUORUM_TIMEOUT + network_delay
            }
            None => search.status_rounds > 0,
        };

        if !has_waited {
            search.status_rounds += 1;
            self.ask_at = cx.now + cx.setup.retry_after + network_delay;
            for member in others {
                cx.replicas.request_status(member);
            }
        }
        has_waited
    }
}

/// Returns whether a member refuses to follow another timeline. It does so if it has heard from a quorum
/// since the restore, even if it has no quorum right now.
fn refuses_timeline(status: &Status) -> bool {
    status.conflicts.iter().any(|(_, conflict)| *conflict == Conflict::OtherTimeline)
}
