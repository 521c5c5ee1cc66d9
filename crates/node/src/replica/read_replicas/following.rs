//! Keeps a read replica up to date: chooses the member to poll for records, and fetches a snapshot when the
//! records that it needs are no longer available.
//!
//! The read replica long-polls one member, its *source*. It also *probes* the others with polls that ask for
//! no records, so that they retain their latest records and can take over without a snapshot. While a
//! snapshot is transferred, the read replica serves its old state, and queues new records in a [`Spool`].
//!
//! A *timeline* is one history of the cluster. Each restore from a backup begins a new one.
//!
//! `serving.rs` is the member's side, and `replica/snapshot/installer/` downloads and installs the snapshot.

use super::{READ_REPLICA_POLL_HELD_FOR, spool::Spool};
use crate::{
    protocol::{Gossip, ReadReplicaReply},
    replica::{
        Envelope, HostConfig, HostParts, LOST_AFTER, Observer,
        durability::{journal::Journal, outbox::Outbox},
        health::{CATCH_UP_PATIENCE, Progress},
        snapshot::installer::{SnapshotInstaller, SnapshotReason},
    },
    transport::{Address, Link, canonical},
    wire::{LinkError, LostPeer, Pace, Packet, PeerLink, ReadReplicaAnswer, ReadReplicaPoll},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{Configuration, MemberName, ReadReplicaProgress},
};
use std::{net::SocketAddr, time::Duration};
use tracing::{debug, info};

/// How long to wait for the source's answer. The time for which it may hold a poll and [`Link::allowance`]
/// are added.
pub const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a read replica probes the members that it does not poll.
pub const PROBE_MEMBERS_INTERVAL: Duration = Duration::from_secs(10);

/// A read replica abandons its timeline only after all answers have come from other timelines for this long.
/// That is enough for its poll to time out, and for it to ask all other members.
const TIMELINE_KEPT_FOR: Duration = LOST_AFTER;

/// The pause after an answer that the read replica could not use, for example because its disk is full.
const BACKOFF: Duration = Duration::from_secs(1);

/// The state with which a read replica follows the members.
#[derive(Debug)]
pub(in crate::replica) struct Following {
    members: Vec<Member>,
    /// The index in `members` of the source that the operator prefers.
    preferred: usize,
    /// The index in `members` of the current source.
    source: usize,
    /// The last poll and its time, until it is answered.
    asked: Option<(ReadReplicaPoll, Duration)>,
    /// The earliest time for the next poll.
    poll_from: Duration,
    probe_at: Duration,
    /// The records of the source according to its last answer, and the time of that answer.
    target: Timestamp,
    answered_at: Duration,
    /// Whether the source had no contact with a quorum at its last answer.
    is_source_isolated: bool,
    /// The value of `target` after the first answer, or `None` before that.
    first_target: Option<Timestamp>,
    /// Since when all answers have come from other timelines.
    other_timeline_since: Option<Duration>,
    /// Whether the last answer had records that the read replica should hold by now.
    expects_progress: bool,
    /// How often the source was switched since a member first answered `TooOld` (it no longer has the needed
    /// records), or `None` if none has. Once all members have been tried, the read replica fetches a
    /// snapshot.
    switches_since_too_old: Option<usize>,
    has_data: bool,
    spool: Option<Spool>,
    reported_lost: Option<LostPeer>,
}

#[derive(Debug)]
struct Member {
    id: ReplicaId,
    generation: u32,
    /// The address in use, which is either `recorded` or `heard`.
    address: Option<SocketAddr>,
    /// The address in the cluster configuration.
    recorded: Option<SocketAddr>,
    /// The last address from which the member was heard while it seemed to have moved.
    heard: Option<SocketAddr>,
    link: Link,
    error: Option<LinkError>,
    /// The replica timestamps of the member and of this read replica at the last answered probe.
    probed: Option<(Timestamp, Timestamp)>,
}

impl Following {
    pub fn new(
        config: &HostConfig,
        configuration: &Configuration,
        now: Duration,
        has_data: bool,
    ) -> Self {
        let membership = config.node.membership;
        let members: Vec<_> = configuration.members().map(|(name, _)| Member::new(name)).collect();
        let preferred =
            members.iter().position(|member| member.id == config.first_source).unwrap_or(0);

        Self {
            members,
            preferred,
            source: preferred,
            asked: None,
            poll_from: now,
            probe_at: now,
            target: membership.zero(),
            answered_at: now,
            is_source_isolated: false,
            first_target: None,
            other_timeline_since: None,
            expects_progress: false,
            switches_since_too_old: None,
            has_data,
            spool: None,
            reported_lost: None,
        }
    }

    /// Switches to the members of a new configuration. A snapshot transfer is abandoned only if its source is
    /// no longer a member.
    pub fn set_configuration(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        configuration: &Configuration,
    ) {
        let [preferred, source] =
            [self.preferred, self.source].map(|index| self.members[index].name());

        let mut known = std::mem::take(&mut self.members);
        let mut member = |name| {
            known.extract_if(.., |old| old.name() == name).next().unwrap_or(Member::new(name))
        };
        self.members = configuration.members().map(|(name, _)| member(name)).collect();

        let index = |name| self.members.iter().position(|member| member.name() == name);
        let source = index(source);
        self.preferred = index(preferred).or(source).unwrap_or(0);
        match source {
            Some(source) => self.source = source,
            None => self.switch_source(cx, installer, self.preferred, cx.now),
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

    /// Remembers the address from which a member has sent a message, if the configured addresses seem to be
    /// wrong. We cannot wait for a configuration with the new address, because choosing it may need the vote
    /// of this replica, which is still joining.
    pub fn on_heard(&mut self, id: ReplicaId, envelope: Envelope<'_>) {
        // Members that have swapped addresses answer the probes meant for each other, so contact never counts
        // as lost. Detect that case by the sender's address.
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

    /// Refreshes the link statistics from the transport. The timeout of the poll restarts while a long
    /// message from the source is still arriving.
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
        self.members.iter().filter_map(|member| PeerLink::from_link(member.id, member.link, 0))
    }

    pub fn on_link_error(&mut self, address: SocketAddr, error: LinkError) {
        for member in &mut self.members {
            if member.address.map(canonical) == Some(canonical(address)) {
                member.error = Some(error);
            }
        }
    }

    /// Reports the preferred source as lost while no member at all answers a poll.
    pub fn report_lost(&mut self, cx: &mut HostParts, installer: &SnapshotInstaller) {
        let Member { id, generation, address, error, link, .. } = self.members[self.preferred];
        let waited = cx.now.saturating_sub(self.answered_at);
        let is_lost = waited >= LOST_AFTER + link.round_trip * 2 && !installer.is_installing();
        let silence = if address.is_some() { LinkError::Silent } else { LinkError::NoAddress };
        let lost = is_lost.then(|| LostPeer {
            peer: id,
            generation,
            seconds: u32::try_from(waited.as_secs()).unwrap_or(u32::MAX),
            link_error: link.reason_for_delay().or(error).unwrap_or(silence),
        });

        if std::mem::replace(&mut self.reported_lost, lost) != lost {
            cx.observer.peers_lost(lost.as_slice());
        }
    }

    /// Returns whether no member answers, as of the last call of [`Following::report_lost`].
    pub fn is_lost(&self) -> bool {
        self.reported_lost.is_some()
    }

    /// Returns whether the read replica may miss updates, because it or its source is cut off.
    pub fn is_isolated(&self) -> bool {
        self.is_lost() || self.is_source_isolated
    }

    /// Compares this read replica's records with those that its first source had. A later source may have
    /// fewer, and then only these count.
    pub fn progress_since_start(&self, now: Duration, replica_ts: &Timestamp) -> Progress {
        let has_reached = |first| replica_ts.covers(first) || replica_ts.covers(&self.target);
        let is_patient = self.first_target.is_some() && now < self.answered_at + CATCH_UP_PATIENCE;
        if self.first_target.as_ref().is_some_and(has_reached) {
            Progress::CaughtUp
        } else if self.is_lost() && !is_patient {
            Progress::Unknown
        } else {
            Progress::Behind
        }
    }

    // ---- polls ----

    /// Returns whether this read replica is up to date: its source has answered recently, and `replica_ts`
    /// covers all records that the source had then.
    pub fn is_current(&self, now: Duration, replica_ts: &Timestamp) -> bool {
        let is_settled = self.has_data && self.spool.is_none();
        is_settled
            && self.first_target.is_some()
            && now < self.answered_at + LOST_AFTER
            && replica_ts.covers(&self.target)
    }

    /// Queues the polls, probes and requests for chunks that are due.
    pub fn send_requests(&mut self, cx: &mut HostParts, installer: &mut SnapshotInstaller) {
        let now = cx.now;
        if let Some(request) = installer.next_request(cx) {
            self.send_to_source(&request, &mut cx.outbox);
        }
        if installer.has_failed() {
            self.try_next_source(cx, installer, now);
        }

        if self.answer_due_at().is_some_and(|at| now >= at) {
            self.members[self.source].try_other_address();
            self.try_next_source(cx, installer, now);
            // Probe immediately. The source may have failed with updates that only this read replica has, and
            // the other members must learn of them.
            self.probe_at = now;
            // Forget the earlier probe results, which could make us switch back to the silent member.
            self.members.iter_mut().for_each(|member| member.probed = None);
        }

        let own = ReadReplicaProgress::new(cx.machine.durable());
        if now >= self.probe_at {
            self.probe(cx, installer, &own);
        }

        // Do not poll while the journal is behind, because new records would pile up in memory until the
        // running checkpoint ends.
        if now < self.poll_from || !self.may_poll(installer) || cx.journal.is_behind() {
            return;
        }

        let progress = self.spool.as_ref().map_or(own, |spool| spool.reached.clone());
        let has_waiting_queries =
            self.spool.is_none() && !cx.machine.state().causal.waiting.is_empty();
        let pace = if !self.has_data && !installer.is_active() {
            Pace::Probe
        } else if has_waiting_queries || !progress.replica_ts.covers(&self.target) {
            Pace::Urgent
        } else {
            Pace::Round
        };

        let must_hurry =
            |(asked, _): &(ReadReplicaPoll, _)| asked.pace == Pace::Round && has_waiting_queries;
        if self.asked.as_ref().is_none_or(must_hurry) {
            let poll = ReadReplicaPoll { progress, pace };
            self.members[self.source].send(&Packet::ReadReplicaPoll(poll.clone()), &mut cx.outbox);
            self.asked = Some((poll, self.asked.as_ref().map_or(now, |(_, since)| *since)));
        }
    }

    /// Returns when to call [`Following::send_requests`] and [`Following::take_spooled`].
    pub fn deadline(&self, cx: &HostParts, installer: &SnapshotInstaller) -> Duration {
        // No deadline is needed while a checkpoint runs, because the host itself checks for its end.
        let has_room = !cx.journal.is_behind();
        let deadlines = [
            self.answer_due_at(),
            (self.asked.is_none() && self.may_poll(installer) && has_room)
                .then_some(self.poll_from),
            (!installer.is_active() && self.spool.is_some() && has_room).then_some(cx.now),
        ];
        deadlines.into_iter().flatten().fold(self.probe_at, Duration::min)
    }

    /// Handles the answer of a member. Returns the gossip for the protocol, unless it must wait for a
    /// snapshot.
    pub fn on_answer(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        from: ReplicaId,
        envelope: Envelope<'_>,
        answer: ReadReplicaAnswer,
    ) -> Option<Gossip> {
        let now = cx.now;
        let is_same_cluster = answer.secret == cx.machine.secret();
        let source = &mut self.members[self.source];
        if !is_same_cluster || answer.member.timeline == cx.machine.durable().timeline() {
            self.other_timeline_since = None;
        } else if now < *self.other_timeline_since.get_or_insert(now) + TIMELINE_KEPT_FOR {
            return None;
        } else if source.address.map(canonical) == Some(canonical(envelope.from.socket)) {
            // After a restore, the member at this address can have a different replica id.
            source.id = from;
        }

        let index = if source.id == from {
            self.source
        } else {
            self.members.iter().position(|member| member.id == from)?
        };
        self.members[index].error = None;

        let is_answered = |(poll, _): &mut (ReadReplicaPoll, _)| {
            poll.progress.replica_ts == answer.asked
                && (poll.pace == Pace::Probe) == answer.reply.is_none()
        };
        if index != self.source || self.asked.take_if(is_answered).is_none() {
            if answer.reply.is_none() {
                self.members[index].probed = Some((answer.member.replica_ts, answer.asked));
            }
            return None;
        }

        self.answered_at = now;
        self.is_source_isolated = envelope.header.is_from_isolated_member();
        self.target = answer.member.replica_ts.clone();
        self.first_target.get_or_insert_with(|| self.target.clone());

        match (&answer.reply, &mut self.spool) {
            (Some(ReadReplicaReply::Records(gossip)), Some(spool)) => {
                spool.reached.discarded = answer.member.discarded.clone();
                spool.reached.epoch = answer.member.epoch;
                for record in &gossip.log {
                    spool.reached.replica_ts.set(record.origin, record.key().seq);
                }

                let disk = cx.journal.storage_mut().scratch();
                if spool.push(envelope.from, envelope.bytes, disk).is_err() {
                    self.try_next_source(cx, installer, now + BACKOFF);
                }
            }
            (Some(ReadReplicaReply::TooOld) | None, Some(_)) => {
                self.try_next_source(cx, installer, now)
            }
            (None, None) => self.begin_snapshot(now, installer, answer.member, "it has no data"),
            (Some(_), None) => return self.check_answer(cx, installer, answer),
        }
        None
    }

    /// Backs off if the records of an answer have not entered the log, because polling again immediately
    /// would only fetch the same records.
    pub fn on_handled(&mut self, now: Duration, has_advanced: bool) {
        if std::mem::take(&mut self.expects_progress) && !has_advanced {
            self.poll_from = now + BACKOFF;
        }
    }

    /// Returns the gossip in an answer if it continues this read replica's history. Otherwise tries another
    /// member, or begins to fetch a snapshot.
    pub fn check_answer(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        answer: ReadReplicaAnswer,
    ) -> Option<Gossip> {
        let now = cx.now;
        let ReadReplicaAnswer { secret, member, digests, reply, .. } = answer;
        let reason = match reply? {
            _ if secret != cx.machine.secret() => "the cluster was created again",
            _ if member.timeline != cx.machine.durable().timeline() => "the cluster was restored",
            ReadReplicaReply::Records(gossip)
                if cx.machine.digests().differences(digests, &gossip.log).is_empty() =>
            {
                installer.on_up_to_date();
                self.switches_since_too_old = None;
                self.expects_progress = !gossip.log.is_empty() && self.spool.is_none();
                return Some(gossip);
            }
            ReadReplicaReply::Records(_) => "it has other updates under the same numbers",
            ReadReplicaReply::TooOld
                if *self.switches_since_too_old.get_or_insert(0) < self.members.len() =>
            {
                self.try_next_source(cx, installer, now);
                return None;
            }
            ReadReplicaReply::TooOld => "no member has the updates that it lacks",
        };

        // A spooled answer is too old to be the starting point of another snapshot, so poll again first.
        if self.spool.is_some() {
            self.switch_source(cx, installer, self.source, now);
        } else {
            self.begin_snapshot(now, installer, member, reason);
        }
        None
    }

    fn may_poll(&self, installer: &SnapshotInstaller) -> bool {
        !installer.is_active() || self.spool.is_some()
    }

    fn answer_due_at(&self) -> Option<Duration> {
        let (poll, since) = self.asked.as_ref()?;
        let held_for =
            if poll.pace == Pace::Probe { Duration::ZERO } else { READ_REPLICA_POLL_HELD_FOR };
        Some(*since + held_for + SOURCE_TIMEOUT + self.members[self.source].link.allowance())
    }

    // ---- the source ----

    /// Picks the best source from the results of the last probes, and then probes again.
    ///
    /// If a member reported records that have still not arrived, the source is probably cut off from it, so
    /// we switch to that member. Otherwise we return to the preferred source if it is up to date.
    fn probe(
        &mut self,
        cx: &mut HostParts,
        installer: &SnapshotInstaller,
        own: &ReadReplicaProgress,
    ) {
        self.probe_at = cx.now + PROBE_MEMBERS_INTERVAL;
        let probed: Vec<_> = self.members.iter_mut().map(|member| member.probed.take()).collect();

        let is_ahead = |probed: &Option<(Timestamp, _)>| {
            probed.as_ref().is_some_and(|(member_ts, _)| !own.replica_ts.covers(member_ts))
        };
        let is_back = probed[self.preferred]
            .as_ref()
            .is_some_and(|(member_ts, own_ts)| member_ts.covers(own_ts));
        let better = probed.iter().position(is_ahead).or(is_back.then_some(self.preferred));

        let is_settled =
            !installer.is_active() && self.spool.is_none() && own.replica_ts.covers(&self.target);
        if is_settled && let Some(better) = better {
            if better != self.source {
                debug!(peer = ?self.members[better].id, "read replica found a better source");
            }
            self.source = better;
            self.asked = None;
        }

        let probe =
            Packet::ReadReplicaPoll(ReadReplicaPoll { progress: own.clone(), pace: Pace::Probe });
        for (index, member) in self.members.iter().enumerate() {
            if index != self.source {
                member.send(&probe, &mut cx.outbox);
            }
        }
    }

    fn try_next_source(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        from: Duration,
    ) {
        self.switches_since_too_old = self.switches_since_too_old.map(|switches| switches + 1);
        self.switch_source(cx, installer, (self.source + 1) % self.members.len(), from);
    }

    /// Makes the member at index `source` the source, and polls it from the time `from` on. An incomplete
    /// snapshot is dropped, but a complete one is still installed.
    fn switch_source(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        source: usize,
        from: Duration,
    ) {
        self.source = source;
        self.asked = None;
        self.poll_from = from;
        debug!(peer = ?self.members[source].id, "read replica chose a source");
        installer.cancel();
        self.end_spool(&mut cx.journal);
    }

    // ---- snapshots ----

    /// Begins to fetch a snapshot from the source. The source creates it after reporting `progress`, so the
    /// snapshot covers at least those records, and spooling can start there.
    fn begin_snapshot(
        &mut self,
        now: Duration,
        installer: &mut SnapshotInstaller,
        progress: ReadReplicaProgress,
        reason: &str,
    ) {
        let source = self.members[self.source].name();
        if !installer.begin(now, source.id, SnapshotReason::ReadReplica) {
            // Keep polling during the pause, so that the members do not count as lost.
            self.poll_from = now + BACKOFF;
            return;
        }

        info!("this replica fetches a snapshot from {source:?}, because {reason}");
        self.spool = Some(Spool::new(progress));
    }

    /// Handles damage to the local data by fetching a snapshot, as if the read replica were empty.
    pub fn on_damage(&mut self, cx: &mut HostParts, installer: &mut SnapshotInstaller) {
        self.has_data = false;
        self.switch_source(cx, installer, self.source, cx.now);
    }

    /// Notes that a snapshot has replaced the state.
    pub fn on_installed(&mut self, now: Duration) {
        self.has_data = true;
        self.switches_since_too_old = None;
        self.answered_at = now;
    }

    /// Returns the next answer that has waited for the snapshot, with its sender.
    pub fn take_spooled(
        &mut self,
        cx: &mut HostParts,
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

    /// Alternates between the configured and the last heard address, because a member that moved may have
    /// moved back.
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
