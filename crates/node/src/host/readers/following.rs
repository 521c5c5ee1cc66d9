//! Keeps a reader up to date: chooses the member to poll, and takes a copy when records do not suffice.
//!
//! The reader polls one member, its *source*. It also probes the others, so that they keep their latest
//! records and can take over without a copy. During a copy, the reader serves its old state.

use super::{READER_POLL_HELD_FOR, spool::Spool};
use crate::{
    host::{
        Context, Envelope, HostConfig, LOST_AFTER, Observer,
        installer::{Reason, SnapshotInstaller},
        journal::Journal,
        outbox::Outbox,
    },
    protocol::{Gossip, ReaderReply},
    transport::{Address, Link, canonical},
    wire::{LinkError, LostPeer, Pace, Packet, PeerLink, ReaderAnswer, ReaderPoll},
};
use chinwag_proto::{Group, MemberName, ReaderProgress, ReplicaId, Timestamp};
use std::{net::SocketAddr, time::Duration};
use tracing::info;

/// How long the source may take for an answer, beside the time for which it holds a poll and two round trips.
pub const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a reader probes the members that it does not poll.
pub const PROBE_MEMBERS_INTERVAL: Duration = Duration::from_secs(10);

/// How long only members of another timeline must answer, before a reader leaves its own. Meanwhile its poll
/// times out, and it asks all other members.
const TIMELINE_KEPT_FOR: Duration = LOST_AFTER;

/// The pause after an answer or a copy that the reader could not use, for example because its disk is full.
const PAUSE: Duration = Duration::from_secs(1);

/// The state of a reader.
#[derive(Debug)]
pub(in crate::host) struct Following {
    members: Vec<Member>,
    /// The places in `members` of the member that the operator has named, and of the source.
    first_choice: usize,
    source: usize,
    /// The last poll and its time, until it is answered.
    asked: Option<(ReaderPoll, Duration)>,
    poll_from: Duration,
    probe_at: Duration,
    /// The records of the source according to its last answer, and the time of that answer.
    target: Timestamp,
    answered_at: Duration,
    has_answer: bool,
    /// Since when all answers have come from other timelines.
    other_timeline_since: Option<Duration>,
    /// Whether the last answer had records that the reader should hold by now.
    expects_progress: bool,
    /// How often the source has changed since a member has lacked the next records, if one has.
    changes_since_too_old: Option<usize>,
    has_data: bool,
    spool: Option<Spool>,
    reported_lost: Option<LostPeer>,
}

#[derive(Debug)]
struct Member {
    id: ReplicaId,
    generation: u32,
    /// The address in use, which is one of the next two.
    address: Option<SocketAddr>,
    /// The address in the group record, and the last one that [`Following::on_heard`] has noted.
    recorded: Option<SocketAddr>,
    heard: Option<SocketAddr>,
    link: Link,
    error: Option<LinkError>,
    /// The records of the member according to its answer to the last probe, and those of the reader then.
    probed: Option<(Timestamp, Timestamp)>,
}

impl Following {
    pub fn new(config: &HostConfig, group: &Group, now: Duration, has_data: bool) -> Self {
        let membership = config.manager.membership;
        let members: Vec<_> = group.members().map(|(name, _)| Member::new(name)).collect();
        let first_choice =
            members.iter().position(|member| member.id == config.first_source).unwrap_or(0);
        Self {
            members,
            first_choice,
            source: first_choice,
            asked: None,
            poll_from: now,
            probe_at: now,
            target: membership.zero(),
            answered_at: now,
            has_answer: false,
            other_timeline_since: None,
            expects_progress: false,
            changes_since_too_old: None,
            has_data,
            spool: None,
            reported_lost: None,
        }
    }

    /// Continues with the members of another group. A copy ends only if its source is gone.
    pub fn set_group(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
        group: &Group,
    ) {
        let [first_choice, source] =
            [self.first_choice, self.source].map(|place| self.members[place].name());
        let mut known = std::mem::take(&mut self.members);
        let mut member = |name| {
            known.extract_if(.., |old| old.name() == name).next().unwrap_or(Member::new(name))
        };
        self.members = group.members().map(|(name, _)| member(name)).collect();
        let place = |name| self.members.iter().position(|member| member.name() == name);
        let source = place(source);
        self.first_choice = place(first_choice).or(source).unwrap_or(0);
        match source {
            Some(source) => self.source = source,
            None => self.turn_to(cx, installer, self.first_choice, cx.now),
        }
    }

    // ---- links ----

    pub fn send_to_source(&self, packet: &Packet, outbox: &mut Outbox) {
        self.members[self.source].send(packet, outbox);
    }

    pub fn send_to_all(&self, packet: &Packet, outbox: &mut Outbox) {
        for member in &self.members {
            member.send(packet, outbox);
        }
    }

    pub fn set_address(&mut self, id: ReplicaId, address: SocketAddr) {
        for member in self.members.iter_mut().filter(|member| member.id == id) {
            member.address = Some(address);
            member.recorded = member.address;
            member.heard = None;
        }
    }

    /// Notes the address from which a member speaks, while none answers at its known one. A member that has
    /// moved can need the vote of this new replica for the group record with its address.
    pub fn on_heard(&mut self, id: ReplicaId, envelope: Envelope<'_>) {
        // Members that have swapped their addresses answer each other's probes, so the reader is not lost.
        let from = Some(canonical(envelope.from.socket));
        let mut others = self.members.iter().filter(|member| member.id != id);
        if !self.is_lost() && !others.any(|other| other.recorded.map(canonical) == from) {
            return;
        }

        let name = MemberName { id, generation: envelope.header.generation };
        if let Some(member) = self.members.iter_mut().find(|member| member.name() == name) {
            // Only a timeout changes the address in use, so that the polls alternate between the two.
            member.heard = Some(envelope.from.socket);
        }
    }

    /// Takes over the measurements of the transport. The wait for an answer does not count while a long
    /// message arrives.
    pub fn measure(&mut self, now: Duration, link: impl Fn(SocketAddr) -> Option<Link>) {
        for member in &mut self.members {
            member.link = member.address.and_then(&link).unwrap_or_default();
        }
        if let Some((_, since)) = &mut self.asked
            && self.members[self.source].link.is_receiving
        {
            *since = now;
            self.answered_at = now;
        }
    }

    /// Returns the measurements for the members that were ever connected.
    pub fn links(&self) -> impl Iterator<Item = PeerLink> {
        self.members.iter().filter_map(|member| PeerLink::of(member.id, member.link, 0))
    }

    pub fn on_link_error(&mut self, address: SocketAddr, error: LinkError) {
        for member in &mut self.members {
            if member.address.map(canonical) == Some(canonical(address)) {
                member.error = Some(error);
            }
        }
    }

    /// Reports the first choice as lost while no member answers a poll.
    pub fn report_lost(&mut self, cx: &mut Context, installer: &SnapshotInstaller) {
        let Member { id, generation, address, error, link, .. } = self.members[self.first_choice];
        let waited = cx.now.saturating_sub(self.answered_at);
        let is_lost = waited >= LOST_AFTER + link.round_trip * 2 && !installer.is_installing();
        let silence = if address.is_some() { LinkError::Silent } else { LinkError::NoAddress };
        let lost = is_lost.then(|| LostPeer {
            peer: id,
            generation,
            seconds: u32::try_from(waited.as_secs()).unwrap_or(u32::MAX),
            link_error: error.unwrap_or(silence),
        });
        if std::mem::replace(&mut self.reported_lost, lost) != lost {
            cx.observer.peers_lost(lost.as_slice());
        }
    }

    /// Returns whether the last report was that no member answers.
    pub fn is_lost(&self) -> bool {
        self.reported_lost.is_some()
    }

    // ---- polls ----

    /// Returns whether a member has answered lately, and had no records then that are not in `replica_ts`.
    pub fn is_current(&self, now: Duration, replica_ts: &Timestamp) -> bool {
        let is_settled = self.has_data && self.spool.is_none();
        is_settled
            && self.has_answer
            && now < self.answered_at + LOST_AFTER
            && replica_ts.covers(&self.target)
    }

    /// Queues the polls, probes and requests for chunks that are due.
    pub fn ask(&mut self, cx: &mut Context, installer: &mut SnapshotInstaller) {
        let now = cx.now;
        if let Some(request) = installer.next_request(now) {
            self.send_to_source(&request, &mut cx.outbox);
        }
        if installer.has_failed() {
            self.turn_to_next(cx, installer, now + PAUSE);
        }
        if self.answer_due_at().is_some_and(|at| now >= at) {
            self.members[self.source].try_other_address();
            self.turn_to_next(cx, installer, now);
            // The source can be lost with updates that only this reader has, so the others must know it.
            self.probe_at = now;
            // The earlier answers could lead back to the silent member.
            self.members.iter_mut().for_each(|member| member.probed = None);
        }
        let own = ReaderProgress::of(cx.machine.replica());
        if now >= self.probe_at {
            self.probe(cx, installer, &own);
        }
        // Records would wait in memory for the running checkpoint.
        if now < self.poll_from || !self.may_poll(installer) || cx.journal.is_behind() {
            return;
        }
        let progress = self.spool.as_ref().map_or(own, |spool| spool.reached.clone());
        let is_awaited = self.spool.is_none() && !cx.machine.state().causal.waiting.is_empty();
        let pace = if !self.has_data && !installer.is_active() {
            Pace::Probe
        } else if is_awaited || !progress.replica_ts.covers(&self.target) {
            Pace::Urgent
        } else {
            Pace::Round
        };
        let must_hurry = |(asked, _): &(ReaderPoll, _)| asked.pace == Pace::Round && is_awaited;
        if self.asked.as_ref().is_none_or(must_hurry) {
            let poll = ReaderPoll { progress, pace };
            self.members[self.source].send(&Packet::ReaderPoll(poll.clone()), &mut cx.outbox);
            self.asked = Some((poll, self.asked.as_ref().map_or(now, |(_, since)| *since)));
        }
    }

    /// Returns when to call [`Following::ask`] and [`Following::take_spooled`].
    pub fn deadline(&self, cx: &Context, installer: &SnapshotInstaller) -> Duration {
        // The host looks for the end of a running checkpoint by itself.
        let has_room = !cx.journal.is_behind();
        let deadlines = [
            self.answer_due_at(),
            (self.asked.is_none() && self.may_poll(installer) && has_room)
                .then_some(self.poll_from),
            (!installer.is_active() && self.spool.is_some() && has_room).then_some(cx.now),
        ];
        deadlines.into_iter().flatten().fold(self.probe_at, Duration::min)
    }

    /// Handles the answer of a member. Returns the gossip for the protocol, unless it must wait for a copy.
    pub fn on_answer(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
        from: ReplicaId,
        envelope: Envelope<'_>,
        answer: ReaderAnswer,
    ) -> Option<Gossip> {
        let now = cx.now;
        let is_same_cluster = answer.secret == cx.machine.secret();
        let source = &mut self.members[self.source];
        if !is_same_cluster || answer.member.timeline == cx.machine.replica().timeline() {
            self.other_timeline_since = None;
        } else if now < *self.other_timeline_since.get_or_insert(now) + TIMELINE_KEPT_FOR {
            return None;
        } else if source.address.map(canonical) == Some(canonical(envelope.from.socket)) {
            // A restore can give this machine another number.
            source.id = from;
        }

        let place = if source.id == from {
            self.source
        } else {
            self.members.iter().position(|member| member.id == from)?
        };
        self.members[place].error = None;
        let is_answered = |(poll, _): &mut (ReaderPoll, _)| {
            poll.progress.replica_ts == answer.asked
                && (poll.pace == Pace::Probe) == answer.reply.is_none()
        };
        if place != self.source || self.asked.take_if(is_answered).is_none() {
            if answer.reply.is_none() {
                self.members[place].probed = Some((answer.member.replica_ts, answer.asked));
            }
            return None;
        }
        self.answered_at = now;
        self.has_answer = true;
        self.target = answer.member.replica_ts.clone();
        match (&answer.reply, &mut self.spool) {
            (Some(ReaderReply::Records(gossip)), Some(spool)) => {
                spool.reached.discarded = answer.member.discarded.clone();
                spool.reached.epoch = answer.member.epoch;
                for record in &gossip.log {
                    spool.reached.replica_ts.set(record.origin, record.key().seq);
                }
                if spool
                    .push(envelope.from, envelope.bytes, cx.journal.storage_mut().scratch())
                    .is_err()
                {
                    self.turn_to_next(cx, installer, now + PAUSE);
                }
            }
            (Some(ReaderReply::TooOld) | None, Some(_)) => self.turn_to_next(cx, installer, now),
            (None, None) => self.begin_copy(now, installer, answer.member, "it has no data"),
            (Some(_), None) => return self.judge(cx, installer, answer),
        }
        None
    }

    /// Pauses if the records of an answer have not entered the log, because the next answer would be equal.
    pub fn on_handled(&mut self, now: Duration, has_advanced: bool) {
        if std::mem::take(&mut self.expects_progress) && !has_advanced {
            self.poll_from = now + PAUSE;
        }
    }

    /// Returns the gossip in an answer if it continues the history of this reader.
    pub fn judge(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
        answer: ReaderAnswer,
    ) -> Option<Gossip> {
        let now = cx.now;
        let ReaderAnswer { secret, member, digests, reply, .. } = answer;
        let reason = match reply? {
            _ if secret != cx.machine.secret() => "the cluster was created again",
            _ if member.timeline != cx.machine.replica().timeline() => "the cluster was restored",
            ReaderReply::Records(gossip)
                if cx.machine.digests().differences(digests, &gossip.log).is_empty() =>
            {
                self.changes_since_too_old = None;
                self.expects_progress = !gossip.log.is_empty() && self.spool.is_none();
                return Some(gossip);
            }
            ReaderReply::Records(_) => "it has other updates under the same numbers",
            ReaderReply::TooOld
                if *self.changes_since_too_old.get_or_insert(0) < self.members.len() =>
            {
                self.turn_to_next(cx, installer, now);
                return None;
            }
            ReaderReply::TooOld => "no member has the updates that it lacks",
        };
        // An answer from the spool is too old to be the beginning of another one.
        if self.spool.is_some() {
            self.turn_to(cx, installer, self.source, now);
        } else {
            self.begin_copy(now, installer, member, reason);
        }
        None
    }

    fn may_poll(&self, installer: &SnapshotInstaller) -> bool {
        !installer.is_active() || self.spool.is_some()
    }

    fn answer_due_at(&self) -> Option<Duration> {
        let (poll, since) = self.asked.as_ref()?;
        let held_for = if poll.pace == Pace::Probe { Duration::ZERO } else { READER_POLL_HELD_FOR };
        Some(*since + held_for + SOURCE_TIMEOUT + self.members[self.source].link.round_trip * 2)
    }

    // ---- the source ----

    /// Changes to a member whose records of the last probe have still not arrived, because the source is cut
    /// off from it. Otherwise returns to the first choice if that is up to date. Then probes again.
    fn probe(&mut self, cx: &mut Context, installer: &SnapshotInstaller, own: &ReaderProgress) {
        self.probe_at = cx.now + PROBE_MEMBERS_INTERVAL;
        let probed: Vec<_> = self.members.iter_mut().map(|member| member.probed.take()).collect();
        let is_ahead = |probed: &Option<(Timestamp, _)>| {
            probed.as_ref().is_some_and(|(member_ts, _)| !own.replica_ts.covers(member_ts))
        };
        let is_back = probed[self.first_choice]
            .as_ref()
            .is_some_and(|(member_ts, reader_ts)| member_ts.covers(reader_ts));
        let better = probed.iter().position(is_ahead).or(is_back.then_some(self.first_choice));
        let is_settled =
            !installer.is_active() && self.spool.is_none() && own.replica_ts.covers(&self.target);
        if is_settled && let Some(better) = better {
            self.source = better;
            self.asked = None;
        }
        let probe = Packet::ReaderPoll(ReaderPoll { progress: own.clone(), pace: Pace::Probe });
        for (_, member) in
            self.members.iter().enumerate().filter(|(place, _)| *place != self.source)
        {
            member.send(&probe, &mut cx.outbox);
        }
    }

    fn turn_to_next(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
        from: Duration,
    ) {
        self.changes_since_too_old = self.changes_since_too_old.map(|changes| changes + 1);
        self.turn_to(cx, installer, (self.source + 1) % self.members.len(), from);
    }

    /// Polls this member from the given time on. A copy that is complete is still installed.
    fn turn_to(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
        source: usize,
        from: Duration,
    ) {
        self.source = source;
        self.asked = None;
        self.poll_from = from;
        installer.change_source(self.members[source].id);
        self.end_spool(&mut cx.journal);
    }

    // ---- copies ----

    /// The source makes the copy after it had this progress, so the copy has at least these records.
    fn begin_copy(
        &mut self,
        now: Duration,
        installer: &mut SnapshotInstaller,
        progress: ReaderProgress,
        reason: &str,
    ) {
        let source = self.members[self.source].name();
        info!("reader: takes a copy of {source:?}, because {reason}");
        installer.begin(now, source.id, Reason::Reader);
        self.spool = Some(Spool::new(progress));
    }

    /// Lets the reader take a copy, as if it had no data.
    pub fn on_damage(&mut self, cx: &mut Context, installer: &mut SnapshotInstaller) {
        self.has_data = false;
        self.turn_to(cx, installer, self.source, cx.now);
    }

    /// Notes that a snapshot has replaced the state.
    pub fn on_installed(&mut self, now: Duration) {
        self.has_data = true;
        self.changes_since_too_old = None;
        self.answered_at = now;
    }

    /// Returns the next answer that has waited for the copy, with its sender.
    pub fn take_spooled(
        &mut self,
        cx: &mut Context,
        installer: &SnapshotInstaller,
    ) -> Option<(Address, Vec<u8>)> {
        if installer.is_active() || cx.journal.is_behind() {
            return None;
        }
        let spool = self.spool.as_mut()?;
        let next = spool.pop(cx.journal.storage_mut().scratch());
        if next.is_none() {
            self.end_spool(&mut cx.journal);
        }
        next
    }

    fn end_spool(&mut self, journal: &mut Journal) {
        if let Some(spool) = self.spool.take() {
            spool.remove(journal.storage_mut().scratch());
        }
    }
}

impl Member {
    fn new(MemberName { id, generation }: MemberName) -> Self {
        Self {
            id,
            generation,
            address: None,
            recorded: None,
            heard: None,
            link: Link::default(),
            error: None,
            probed: None,
        }
    }

    /// A member that has moved can have moved back.
    fn try_other_address(&mut self) {
        let other = if self.address == self.recorded { self.heard } else { self.recorded };
        self.address = other.or(self.address);
    }

    fn name(&self) -> MemberName {
        MemberName { id: self.id, generation: self.generation }
    }

    fn send(&self, packet: &Packet, outbox: &mut Outbox) {
        if let Some(address) = self.address {
            outbox.queue_addressed(address.into(), packet);
        }
    }
}
