//! Keeps a session in its timeline as long as that timeline has a working quorum. `token_verifier.rs` decides
//! whether the session can continue after a switch.
//!
//! A *timeline* is one history of the cluster, and each restore from a backup begins a new one. If an
//! operator restores one machine by mistake, it answers from a new timeline at a member's address. So the
//! session at first ignores such replies and asks the other members. It switches only if none of them reaches
//! a quorum.

use super::{SessionParts, directory::Contact, replicas::Replicas, token_verifier::Issuer};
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
    /// The search that a reply from another timeline has started, until the members have answered it.
    search: Option<QuorumSearch>,
    /// The earliest time at which the members may be asked for their status again.
    ask_at: Duration,
}

/// The search for a quorum in the timeline `own`, since the first reply from another one.
#[derive(Debug)]
struct QuorumSearch {
    /// `None` if the session has no timeline yet.
    own: Option<Timeline>,
    since: Duration,
    /// How many times the members were asked for their status.
    status_rounds: u32,
    /// The addresses that have answered from other timelines.
    foreign: BTreeSet<Contact>,
}

/// The state of a [`QuorumSearch`] after a reply from another timeline.
enum SearchOutcome {
    /// The session stays in its timeline for now, and ignores the reply.
    Pending,
    /// The session gives up its timeline, and handles the reply.
    NoQuorum,
}

impl TimelineGuard {
    /// Sets the timeline that counts as the session's own until its first reply.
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
            // The reply comes from another cluster altogether, which is for the token verifier to judge.
            Some(known) if known.secret != issuer.secret => return true,
            Some(known) => Some(known.timeline),
            // No replica has answered yet, but the caller or a token may have named a timeline.
            None => self.expected.or_else(|| cx.verifier.claimed_timeline(issuer.secret)),
        };

        // A search says nothing about a timeline that the session has entered since it began.
        if self.search.as_ref().is_some_and(|search| search.own != own) {
            self.search = None;
        }

        if own == Some(issuer.timeline) {
            if let Some(status) = status {
                self.on_own_status(cx.replicas, status);
            }
            return true;
        }

        self.last_foreign = Some(issuer.timeline);

        // A new session accepts the first timeline that answers, unless that is a freshly restored replica
        // which no peer has joined yet.
        let is_alone = status.is_some_and(|status| status.links.is_empty());
        let is_just_restored = is_alone && issuer.timeline != Timeline::FIRST;
        if own.is_none() && !is_just_restored {
            return true;
        }

        match self.continue_search(cx, sender, own) {
            SearchOutcome::Pending => false,
            SearchOutcome::NoQuorum => true,
        }
    }

    /// Handles the status of a member in the session's own timeline, which can end the search for a quorum.
    fn on_own_status(&mut self, replicas: &Replicas, status: &Status) {
        // The status does not name the timeline that the member refuses, so we take the last one that we met.
        if refuses_timeline(status) {
            self.merge_refused(self.last_foreign);
        }

        let Some(search) = &self.search else { return };

        // A restore at the address of a removed member has replaced no current member. Any member's status
        // then ends the search, even without a quorum.
        let directory = replicas.directory();
        let is_member_replaced = search.foreign.iter().any(|contact| directory.is_member(*contact));
        if !is_member_replaced || replicas.has_quorum(status) {
            self.search = None;
        }
    }

    /// Begins or continues the search for a quorum in the timeline `own`, after `sender` has answered from
    /// another one.
    fn continue_search(
        &mut self,
        cx: &mut SessionParts<'_>,
        sender: Contact,
        own: Option<Timeline>,
    ) -> SearchOutcome {
        let new = QuorumSearch { own, since: cx.now, status_rounds: 0, foreign: BTreeSet::new() };
        let search = self.search.get_or_insert(new);
        assert_eq!(search.own, own, "a search has outlived a change of the session's timeline");
        search.foreign.insert(sender);

        // If most members' addresses answer from other timelines, the rest cannot form a quorum.
        let (foreign, others): (Vec<_>, Vec<_>) =
            cx.replicas.directory().members().partition(|member| search.foreign.contains(member));
        if foreign.len() > others.len() {
            return SearchOutcome::NoQuorum;
        }

        // The members still have time to answer the last status requests.
        if cx.now < self.ask_at {
            return SearchOutcome::Pending;
        }

        // The members have refused this timeline before, so their silence may be just an outage.
        if self.refused == self.last_foreign {
            return SearchOutcome::Pending;
        }

        let network_delay = cx.replicas.longest_round_trip() * 2;
        if search.has_timed_out(cx.now, network_delay) {
            return SearchOutcome::NoQuorum;
        }

        search.status_rounds += 1;
        self.ask_at = cx.now + cx.setup.retry_after + network_delay;
        for member in others {
            cx.replicas.request_status(member);
        }
        SearchOutcome::Pending
    }
}

impl QuorumSearch {
    /// Returns whether the members have had enough requests and enough time to show a quorum.
    fn has_timed_out(&self, now: Duration, network_delay: Duration) -> bool {
        // A new session has no timeline to lose, so it asks only once.
        if self.own.is_none() {
            return self.status_rounds > 0;
        }

        self.status_rounds >= STATUS_ROUNDS_MIN
            && now >= self.since + QUORUM_TIMEOUT + network_delay
    }
}

/// Returns whether a member refuses to follow another timeline. It does so if it has heard from a quorum
/// since the restore, even if it has no quorum right now.
fn refuses_timeline(status: &Status) -> bool {
    status.conflicts.iter().any(|(_, conflict)| *conflict == Conflict::OtherTimeline)
}
