//! Audits detect replicas that have diverged, for example because the service is not deterministic: the
//! members regularly compare digests of their values. `comparison.rs` has the steps of one comparison, and
//! `digests.rs` answers its requests.
//!
//! Any difference raises an alarm in the status. A member is *outvoted* if a majority agrees on another value
//! than its own. Until an audit clears it, only a backup reads its value: see `outvoted.rs`.
//!
//! Audits need no leader. A member starts one when its value has not been compared for the audit interval.
//! The member with the lowest id is due first, and the outcome of its audit resets the timers of the others.

mod comparison;
mod digests;
mod outvoted;

pub use comparison::{Comparison, Verdict};
pub use digests::{CAPTURE_BYTES_MAX, CAPTURE_IDLE_TIMEOUT, VALUE_DIGEST_BACKOFF_FACTOR};

use super::{
    CHECKPOINT_RETRY_INTERVAL, HostConfig, HostError, HostParts, Observer,
    durability::outbox::Outbox, membership::startup::Lifecycle, peers::Peers,
    state_machine::StateMachine,
};
use crate::{
    protocol::ProcessedRecord,
    transport::Address,
    wire::{AuditMessage, Divergence, Packet},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{MEMBERS_MAX, Membership},
};
use chinwag_service::dynamic::{DigestComparison, ValueDigest};
use digests::ValueDigests;
use std::{collections::BTreeSet, mem, time::Duration};
use tracing::debug;

/// The time from the start of a member to its first audit, unless the audit interval is shorter. A member
/// that is not outvoted forgets its alarm when it restarts, so it must be compared again soon.
pub const FIRST_AUDIT_AFTER: Duration = Duration::from_secs(60);

/// How often an audit retries its requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// How long an audit waits for all members to capture their values, plus three round trips. It is short
/// because the members that have done so must keep all later records in memory.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an audit waits until the members have applied each other's updates.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The audits of one replica, and its answers to the comparisons of clients.
#[derive(Debug)]
pub(super) struct Audits {
    me: ReplicaId,
    /// Clients and members use separate *captures* (clones of the value), so that clients cannot starve the
    /// audits.
    for_clients: ValueDigests,
    for_members: ValueDigests,
    /// The inputs since the last commit.
    client_requests: Vec<(Address, u32, Option<Timestamp>)>,
    messages: Vec<(ReplicaId, AuditMessage)>,
    /// `None` if this replica begins no regular audits.
    interval: Option<Duration>,
    /// The time for the next audit, or for the next requests of the running one.
    due_at: Option<Duration>,
    /// The pause after an audit that has not compared this member. It doubles up to the interval.
    retry_after: Duration,
    /// The audit that this member is running.
    running: Option<Comparison>,
    /// The number of that audit. Replies echo it, so that late replies to an earlier audit are ignored.
    round: u32,
    /// The members that had another value when they were last compared with this one.
    differing: BTreeSet<ReplicaId>,
    /// The members of a majority that has agreed on another value. This verdict outlasts restarts and changes
    /// of the members, because a wrong value could otherwise reach new members and become the majority.
    outvoted_by: Vec<ReplicaId>,
    /// The earliest time for the next attempt to store the verdict.
    store_from: Duration,
}

impl Audits {
    pub fn new(config: &HostConfig, now: Duration, outvoted_by: &[ReplicaId]) -> Self {
        let interval = if config.node.is_read_replica() { None } else { config.audit_interval };
        let mut audits = Self {
            me: config.node.id,
            for_clients: ValueDigests::new(config.background),
            for_members: ValueDigests::new(config.background),
            client_requests: Vec::new(),
            messages: Vec::new(),
            interval,
            due_at: None,
            retry_after: FIRST_AUDIT_AFTER,
            running: None,
            // Replies to an earlier process must not count.
            round: u32::from(config.process_id) << 16,
            differing: outvoted_by.iter().copied().collect(),
            outvoted_by: outvoted_by.to_vec(),
            store_from: now,
        };

        audits.due_at = audits.next_audit_at(now, FIRST_AUDIT_AFTER);
        audits
    }

    pub fn on_client_request(&mut self, from: Address, round: u32, at: Option<Timestamp>) {
        self.client_requests.push((from, round, at));
    }

    pub fn on_message(&mut self, from: ReplicaId, message: AuditMessage) {
        self.messages.push((from, message));
    }

    pub fn on_processed(&mut self, step: &[ProcessedRecord]) {
        self.for_clients.on_processed(step);
        self.for_members.on_processed(step);
    }

    /// Ends the alarm about former members.
    pub fn on_configuration(&mut self, membership: Membership) {
        self.differing.retain(|peer| membership.is_member(*peer));
        // The only remaining member has nobody to differ from. `chinwag remove` refuses to leave an outvoted
        // member alone in this way.
        if membership.members().eq([self.me]) {
            self.outvoted_by.clear();
        }
    }

    /// Makes a changed verdict durable. The journal must have no queued changes.
    pub fn store_verdict(&mut self, cx: &mut HostParts) -> Result<(), HostError> {
        if self.outvoted_by == cx.machine.durable().history.outvoted_by || cx.now < self.store_from
        {
            return Ok(());
        }

        let verdict = self.outvoted_by.clone();
        if !cx.machine.store_verdict(verdict, &mut cx.journal, &mut cx.observer)? {
            self.store_from = cx.now + CHECKPOINT_RETRY_INTERVAL;
        }
        Ok(())
    }

    /// Schedules an audit immediately after a snapshot has replaced the value, because only an audit can
    /// clear the alarm.
    pub fn on_repair(&mut self, now: Duration) {
        self.running = None;
        self.due_at = Some(now);
        self.retry_after = CAPTURE_TIMEOUT;
    }

    pub fn is_outvoted(&self) -> bool {
        !self.outvoted_by.is_empty()
    }

    pub fn divergence(&self) -> Option<Divergence> {
        let mut peers: Vec<_> = self.differing.iter().copied().collect();
        if peers.is_empty() {
            peers.clone_from(&self.outvoted_by);
        }
        (!peers.is_empty()).then_some(Divergence { peers, is_outvoted: self.is_outvoted() })
    }

    /// Returns whether a digest is being computed in the background.
    pub fn is_busy(&self) -> bool {
        self.for_clients.is_busy() || self.for_members.is_busy()
    }

    pub fn deadline(&self) -> Option<Duration> {
        let all = [self.due_at, self.for_clients.deadline(), self.for_members.deadline()];
        all.into_iter().flatten().min()
    }

    /// Handles the inputs since the last commit, and queues the replies and the requests that are due.
    pub fn advance(
        &mut self,
        cx: &mut HostParts,
        lifecycle: &Lifecycle,
        peers: &Peers,
    ) -> Result<(), HostError> {
        let now = cx.now;
        self.for_clients.advance(now, &cx.machine)?;
        self.for_members.advance(now, &cx.machine)?;

        let awaits_data = lifecycle.awaits_data();
        for (to, round, at) in mem::take(&mut self.client_requests) {
            let report = self.for_clients.answer(now, at.as_ref(), &mut cx.machine, awaits_data)?;
            cx.outbox.queue_addressed(to, &Packet::ValueReport(round, report));
        }
        self.handle_messages(cx, awaits_data)?;

        if self.due_at.is_some_and(|due_at| now >= due_at) {
            if self.running.is_none() && lifecycle.is_serving() {
                self.begin(now, cx.machine.node().membership, peers);
            }
            self.ask(now, &mut cx.outbox);
            self.handle_messages(cx, awaits_data)?;
        }
        Ok(())
    }

    fn begin(&mut self, now: Duration, membership: Membership, peers: &Peers) {
        let answers = |id: &ReplicaId| *id == self.me || peers.is_responsive(*id, now);
        let members: Vec<_> = membership.members().filter(answers).collect();
        if members.len() > 1 && membership.is_member(self.me) {
            debug!(?members, "audit started");
            let captured_by = now + CAPTURE_TIMEOUT + peers.longest_round_trip() * 3;
            self.running =
                Some(Comparison::new(members.into_iter(), captured_by, CATCH_UP_TIMEOUT));
            self.round = self.round.wrapping_add(1);
        }
    }

    /// Sends the next requests of the running audit. If no requests remain, sends its outcome to the members.
    fn ask(&mut self, now: Duration, outbox: &mut Outbox) {
        let requests = self.running.as_mut().map(|audit| audit.requests(now)).unwrap_or_default();
        if !requests.is_empty() {
            self.due_at = Some(now + REQUEST_INTERVAL);
            for (to, at) in requests {
                self.send(to, AuditMessage::Request(self.round, at), outbox);
            }
            return;
        }

        // Schedule a retry. If the audit has compared this member, `on_outcome` postpones it to the full
        // interval.
        self.due_at = self.next_audit_at(now, self.retry_after);
        self.retry_after = self.retry_after.saturating_mul(2);
        for digests in self.running.take().map(|audit| audit.digests()).unwrap_or_default() {
            for (to, _) in &digests {
                self.send(*to, AuditMessage::Outcome(digests.clone()), outbox);
            }
        }
    }

    fn send(&mut self, to: ReplicaId, message: AuditMessage, outbox: &mut Outbox) {
        if to == self.me {
            self.messages.push((to, message));
        } else {
            outbox.queue_packet(to, Packet::Audit(message));
        }
    }

    fn handle_messages(&mut self, cx: &mut HostParts, awaits_data: bool) -> Result<(), HostError> {
        let now = cx.now;
        while !self.messages.is_empty() {
            match self.messages.remove(0) {
                (from, AuditMessage::Request(round, at)) => {
                    let report =
                        self.for_members.answer(now, at.as_ref(), &mut cx.machine, awaits_data)?;
                    self.send(from, AuditMessage::Report(round, report), &mut cx.outbox);
                    if self.running.is_none() {
                        // Postpone this member's own audit, which would use up the captures of the peer's.
                        self.due_at =
                            self.due_at.max(self.next_audit_at(now, CAPTURE_IDLE_TIMEOUT));
                    }
                }
                (from, AuditMessage::Report(round, report)) => {
                    if round == self.round
                        && let Some(audit) = &mut self.running
                    {
                        audit.on_report(now, from, report);
                    }
                }
                (_, AuditMessage::Outcome(digests)) => {
                    self.on_outcome(now, digests, &cx.machine, &mut cx.observer)
                }
            }
        }
        Ok(())
    }

    /// Compares this member's digest with the others of a finished audit, and raises or clears the alarm.
    fn on_outcome(
        &mut self,
        now: Duration,
        mut digests: Vec<(ReplicaId, ValueDigest)>,
        machine: &StateMachine,
        observer: &mut dyn Observer,
    ) {
        // Ignore an outcome without this member's latest digest, because it may predate a repair.
        let Some(own) = self.for_members.last().filter(|own| digests.contains(&(self.me, *own)))
        else {
            return;
        };

        let rules = machine.node().rules();
        let membership = machine.node().membership;
        digests.retain(|(id, _)| *id != self.me && membership.is_member(*id));
        let mut compared = Vec::new();
        for (peer, digest) in &digests {
            match own.compare(digest) {
                DigestComparison::Equal => drop(self.differing.remove(peer)),
                DigestComparison::Different => {
                    self.differing.insert(*peer);
                    let agreeing = digests.iter().filter(|(_, other)| other == digest);
                    let agreeing: Vec<_> = agreeing.map(|(id, _)| *id).collect();
                    if rules.is_quorum(agreeing.len(), membership.members().count()) {
                        self.outvoted_by = agreeing;
                    }
                }
                DigestComparison::Reordered => continue,
            }
            compared.push(*peer);
        }

        // A majority alone does not clear the verdict, because two members with the same wrong value can
        // become a majority after others have left. In addition, either nobody may differ any more, or one of
        // the members that outvoted this one must now agree with it.
        let equal: Vec<_> = compared.iter().filter(|peer| !self.differing.contains(peer)).collect();
        let is_confirmed =
            self.differing.is_empty() || equal.iter().any(|peer| self.outvoted_by.contains(peer));
        if is_confirmed && rules.is_quorum(equal.len() + 1, membership.members().count()) {
            self.outvoted_by.clear();
        }

        observer.audited(&compared, self.divergence().as_ref());
        if self.running.is_none() {
            self.due_at = self.next_audit_at(now, Duration::MAX);
        }
        self.retry_after = FIRST_AUDIT_AFTER;
    }

    /// Returns when to start an audit after `pause`, which is capped at the audit interval. Members with
    /// higher ids wait a little longer. Returns `None` if regular audits are off.
    fn next_audit_at(&self, now: Duration, pause: Duration) -> Option<Duration> {
        let interval = self.interval?;
        let step = interval.min(FIRST_AUDIT_AFTER) / u32::from(MEMBERS_MAX);
        Some(now + pause.min(interval) + step * u32::from(self.me.0))
    }
}
