//! Keeps a session in its timeline while a majority of that one works. `trust.rs` decides whether the session
//! can continue after a change.
//!
//! A machine that was restored by mistake answers at the address of a member. So a session ignores the
//! replies from another timeline, and asks its members. It changes only if none of them has a majority.

use super::{Contact, Context, Issuer};
use crate::wire::{Conflict, Status};
use chinwag_proto::Timeline;
use std::{collections::BTreeSet, time::Duration};

/// How long the members of a session have to show their majority, beside two round trips.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);

/// How often they are asked at least. Time alone proves nothing, because an idle session reads no replies.
const QUESTIONS_MIN: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct TimelineGuard {
    /// The timeline of the session until its first reply.
    expected: Option<Timeline>,
    /// The other timeline that has answered last.
    last_foreign: Option<Timeline>,
    /// A timeline that the members of the session have refused. Their silence is no reason to change to it,
    /// because a short outage would then move the session there for good.
    refused: Option<Timeline>,
    search: Option<Search>,
    /// The earliest time for the next question to the members.
    ask_at: Duration,
}

/// The search for a majority in the timeline `own`, since the first reply from another one.
#[derive(Debug)]
struct Search {
    own: Option<Timeline>,
    since: Duration,
    questions: u32,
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
        cx: &mut Context<'_>,
        sender: Contact,
        issuer: Issuer,
        status: Option<&Status>,
    ) -> bool {
        // A member passes on nothing from another timeline.
        if cx.replicas.directory().relay().is_some() {
            return true;
        }
        let own = match cx.trust.issuer() {
            Some(known) if known.secret != issuer.secret => return true,
            Some(known) => Some(known.timeline),
            None => self.expected.or(cx.trust.claimed_timeline()),
        };
        self.search.take_if(|search| search.own != own);

        if own == Some(issuer.timeline) {
            if status.is_some_and(refuses_timeline) {
                self.merge_refused(self.last_foreign);
            }
            // Against the address of a removed member, one present member is enough.
            let is_member = |contact: &Contact| cx.replicas.directory().is_member(*contact);
            self.search.take_if(|search| status.is_some() && !search.foreign.iter().any(is_member));
            if status.is_some_and(|status| cx.replicas.has_majority(status)) {
                self.search = None;
            }
            return true;
        }

        self.last_foreign = Some(issuer.timeline);

        // A new session takes the first timeline that answers, unless nobody has joined that one yet.
        let is_alone = status.is_some_and(|status| status.links.is_empty());
        let is_just_restored = is_alone && issuer.timeline != Timeline::FIRST;
        own.is_none() && !is_just_restored || self.search_fails(cx, sender, own)
    }

    /// Continues the search after a reply from another timeline. Returns whether it has found no majority.
    fn search_fails(
        &mut self,
        cx: &mut Context<'_>,
        sender: Contact,
        own: Option<Timeline>,
    ) -> bool {
        let new = Search { own, since: cx.now, questions: 0, foreign: BTreeSet::new() };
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

        let distance = cx.replicas.longest_round_trip() * 2;
        let has_waited = match own {
            Some(_) => {
                search.questions >= QUESTIONS_MIN
                    && cx.now >= search.since + MAJORITY_TIMEOUT + distance
            }
            None => search.questions > 0,
        };
        if !has_waited {
            search.questions += 1;
            self.ask_at = cx.now + cx.setup.retry_after + distance;
            others.into_iter().for_each(|member| cx.replicas.request_status(member));
        }
        has_waited
    }
}

/// Returns whether a member has heard a majority since the restore, even if a peer is restarting now.
fn refuses_timeline(status: &Status) -> bool {
    status.conflicts.iter().any(|(_, conflict)| *conflict == Conflict::OtherTimeline)
}
