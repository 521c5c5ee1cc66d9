//! The test oracle of end-to-end runs. It checks the guarantees that users and subscribers can observe, and
//! compares the final data. It gives each update a unique number, its *tag*, and every answer lists the tags
//! that the replica has applied.
//!
//! An acknowledged update may be lost only by a decision of the operator, and is then called *excused*. A
//! restore excuses the updates after its backup. The removal of a member excuses those that no remaining
//! member holds. Starting from an old copy of a data directory excuses those that no peer holds.
//!
//! `members.rs` checks reconfigurations and durable data. `store.rs` checks expiry, conditions and batches,
//! and `replacing.rs` checks which values a write replaces. `losses.rs` decides which sessions may be
//! refused. Updates (`Entry`) and answers (`Reading`) are defined in `end_to_end/ledger.rs`.

mod losses;
mod members;
mod replacing;
mod store;

pub(super) use members::{unfinished_reconfiguration, unfinished_work};
pub(super) use replacing::{Before, LastRead};

use super::{Replicas, holder::Grants};
use crate::{
    end_to_end::ledger::{Entry, FENCE, First, Ledger, Reading, TOTAL, Tags, Versioned, entry},
    machine::Node,
    outcome::{Counts, Feature},
    plan::{Plan, STORE, Settings},
    seeded_bugs::SimulatedBug,
};
use chinwag_model_catalogue::{application::Payload, model::ServiceKind};
use chinwag_models::seeded_bugs::{DriverBug, StoreBug, Variant};
use chinwag_node::{
    protocol::DurableState,
    wire::{Notification, NotificationKind, SessionToken},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::Timeline,
    service::{Order, Service},
};
use chinwag_service::store::StoreOp;
use losses::LossOracle;
use members::MembersOracle;
use replacing::ReplacingOracle;
use store::StoreOracle;

pub(super) const OWN_RESULT: &str = "a client gets the result of its own request";

/// Creates the updates of a run, remembers what their clients were told, and checks observations against
/// that.
pub(super) struct Oracle {
    /// The true time, in microseconds.
    pub now: u64,
    pub members: MembersOracle,
    pub grants: Grants,
    turns: Vec<Turn>,
    losses: LossOracle,
    store: StoreOracle,
    replacing: ReplacingOracle,
    /// The last read of the user of each update of the counter.
    reads: Vec<LastRead>,
    has_seen_fold: bool,
    store_bug: Option<StoreBug>,
    /// Whether the service will panic on the next update of a user.
    pub poisons_next: bool,
    service: ServiceKind,
    settings: Settings,
    /// For each update, the updates that its user knew.
    dependencies: Vec<Tags>,
    /// For each update, the time at which it was first sent.
    sent_at: Vec<u64>,
    queries: u32,
    /// The updates that were acknowledged, or were in a restored backup.
    durable: Tags,
    acknowledged_ordered: Tags,
    /// The updates whose clients were told that they had no effect.
    refused: Tags,
    /// The updates with an unknown outcome that a later answer in their session did not reflect.
    overtaken: Tags,
    /// The updates that the operator may have given up.
    excused: Tags,
    /// The updates that a restore has given up. A delayed duplicate can bring one back, but nothing
    /// guarantees that it then stays.
    before_restore: Tags,
    /// The updates that were deliberately sent with dependencies that will never exist.
    blocked: Tags,
    has_old_copy: bool,
    violation: Option<&'static str>,
}

/// The time in which one program holds the lock.
struct Turn {
    /// The fencing token of the grant.
    fence: u64,
    /// The number of restores before the grant. A restore can lose grants and writes.
    restores: u64,
    /// The updates that the program's replica had when it reported the grant.
    seen: Tags,
    /// The acknowledged guarded writes, which are writes on the condition that this program holds the lock.
    written: Tags,
}

impl Oracle {
    pub fn new(plan: &Plan, bug: Option<SimulatedBug>) -> Self {
        let store_bug = match bug {
            Some(SimulatedBug::Protocol(Variant { driver: DriverBug::Store(bug), .. })) => {
                Some(bug)
            }
            _ => None,
        };

        Self {
            now: 0,
            grants: Grants::default(),
            members: MembersOracle::default(),
            turns: Vec::new(),
            losses: LossOracle::default(),
            store: StoreOracle::new(plan),
            replacing: ReplacingOracle::default(),
            reads: Vec::new(),
            has_seen_fold: false,
            store_bug,
            poisons_next: false,
            service: plan.service,
            settings: plan.settings,
            dependencies: Vec::new(),
            sent_at: Vec::new(),
            queries: 0,
            durable: Tags::default(),
            acknowledged_ordered: Tags::default(),
            refused: Tags::default(),
            overtaken: Tags::default(),
            excused: Tags::default(),
            before_restore: Tags::default(),
            blocked: Tags::default(),
            has_old_copy: false,
            violation: None,
        }
    }

    /// Returns the next update of a user.
    pub fn new_update(&mut self, user: u16, before: &Before<'_>) -> Entry {
        // Only every third user sends ordered updates, because a user makes no causal updates while it waits
        // for consensus.
        let sends_ordered = self.settings.ordered == 1 && user.is_multiple_of(3);
        let tag = self.new_tag(before.known);

        let entry = match tag % 5 {
            1 if sends_ordered => Entry::new(tag, Payload::Ordered),
            3 if sends_ordered => Entry::new(tag, Payload::Immediate),
            _ if self.service == STORE => {
                let op = match tag % 4 {
                    1..=3 if self.settings.counters == 1 => self.new_counter_op(tag, before),
                    0 => self.replacing.plain_write(tag, before),
                    1 => self.replacing.write_with_context(tag, before),
                    _ => self.store.new_op(tag, self.settings.lease_ms),
                };
                Entry::from_store_op(tag, op, self.store_bug)
            }
            // Write each register several times, to test that a write replaces those that it depends on.
            _ if self.service == ServiceKind::Registers => {
                let put = StoreOp::Put { key: (tag / 4).to_string(), value: tag.to_string() };
                Entry::new(tag, Payload::Register(put))
            }
            _ => entry(self.service, tag),
        };

        Entry { tag, is_poison: std::mem::take(&mut self.poisons_next), ..entry }
    }

    /// Returns an addition to the counter, or a write with the context of an earlier read of any user.
    fn new_counter_op(&mut self, tag: u32, before: &Before<'_>) -> StoreOp {
        self.reads.push(before.read.clone());
        let age = [0, 1, 3, 10, 30][tag as usize / 16 % 5];
        let read = &self.reads[self.reads.len().saturating_sub(1 + age)];

        match tag % 16 {
            1 | 9 => self
                .replacing
                .write_with_context(tag, &Before { read, latest: Tags::default(), ..*before }),
            7 | 15 => StoreOp::Delete(TOTAL.into()).with_context(read.context.clone()),
            _ => StoreOp::Add { key: TOTAL.into(), amount: i64::from(tag) + 1, ttl_ms: None },
        }
    }

    /// Returns the next write for `writer.rs`. It must replace the values that the updates in `latest` wrote.
    pub fn new_plain_write(&mut self, latest: Tags) -> Entry {
        let before = Before { known: &Tags::default(), latest, read: &LastRead::default() };
        let tag = self.new_tag(before.known);
        Entry::from_store_op(tag, self.replacing.plain_write(tag, &before), self.store_bug)
    }

    /// Notes that a write must replace the values of `latest`, which all replicas had when it began. This is
    /// guaranteed only if the write did not time out.
    pub fn require_replaced(&mut self, tag: u32, latest: &Tags) {
        self.replacing.require_replaced(tag, latest);
    }

    /// Returns the next update, which has no dependencies and changes no data of the service.
    pub fn new_empty_update(&mut self) -> Entry {
        Entry::new(self.new_tag(&Tags::default()), Payload::Noop)
    }

    /// Returns the next update of a program that uses the lock.
    pub fn new_lock_update(&mut self, op: StoreOp) -> Entry {
        self.store.on_sent(&op);
        Entry::from_store_op(self.new_tag(&Tags::default()), op, self.store_bug)
    }

    /// Returns the next causal update, which may stay blocked forever.
    pub fn new_blocked_update(&mut self) -> Entry {
        let tag = self.new_tag(&Tags::default());
        self.blocked.add(tag);
        // The first operation of every service is causal.
        Entry { tag, ..entry(self.service, 0) }
    }

    /// Allocates the tag for an update that depends on the updates in `known`.
    fn new_tag(&mut self, known: &Tags) -> u32 {
        self.dependencies.push(known.clone());
        self.sent_at.push(self.now);
        self.dependencies.len() as u32 - 1
    }

    /// Returns a query that no other request has.
    pub fn new_query(&mut self) -> u32 {
        self.queries += 1;
        self.queries
    }

    pub fn on_acknowledged(&mut self, counts: &mut Counts, entry: &Entry) {
        counts.add(Feature::Acknowledgement);
        if let Some(op) = entry.store_op() {
            self.store.on_granted(counts, entry.tag, op, self.sent_at[entry.tag as usize]);
            self.replacing.on_acknowledged(counts, entry.tag);
        }
        self.durable.add(entry.tag);
        if First::order(entry) != Order::Causal {
            self.acknowledged_ordered.add(entry.tag);
        }
    }

    /// Notes that a replica with the updates `seen` has shown a program its grant. Returns the number of the
    /// turn.
    pub fn on_grant(&mut self, fence: u64, seen: Tags) -> usize {
        let restores = self.members.restores();
        self.turns.push(Turn { fence, restores, seen, written: Tags::default() });
        self.check_turns();
        self.turns.len() - 1
    }

    /// Notes that a write which required the lock of this turn was acknowledged.
    pub fn on_guarded_write(&mut self, turn: usize, tag: u32) {
        // After a restore, an earlier holder can be first in the queue again.
        if self.turns[turn].restores == self.members.restores() {
            self.turns[turn].written.add(tag);
            self.check_turns();
        }
    }

    /// Checks that no guarded write has taken effect after the next turn began.
    fn check_turns(&mut self) {
        let is_seen_later = |turn: &Turn| {
            let follows =
                |other: &&Turn| other.restores == turn.restores && other.fence > turn.fence;
            self.turns.iter().filter(follows).all(|later| turn.written.is_subset(&later.seen))
        };
        self.expect(
            self.turns.iter().all(is_seen_later),
            "every later holder sees a guarded write",
        );
    }

    /// Notes that a client was told that its update had no effect.
    pub fn on_refused(&mut self, tag: u32) {
        self.refused.add(tag);
    }

    /// Notes that a query of a session was answered without these updates, which had ended with an unknown
    /// outcome before it began. The session must have learnt that they never take effect.
    pub fn on_overtaken(&mut self, updates: &Tags) {
        self.overtaken.merge(updates);
    }

    /// Checks that the cluster had a reason to refuse the session with these tokens.
    pub fn on_session_refused(&mut self, cluster: &Replicas, tokens: &[SessionToken]) {
        let claims =
            |token: &SessionToken| token.claims(cluster.codec).expect("the token is genuine");
        let has_seen_loss = self.members.has_lost()
            && tokens.iter().flat_map(claims).any(|claim| self.losses.may_be_lost(&claim));

        // An old copy may predate the secret with which the cluster signs its tokens.
        self.expect(
            has_seen_loss || self.has_old_copy,
            "only a session that has seen a lost update is refused",
        );
    }

    /// Checks the state of a machine after a step of its host.
    pub fn check_step(&mut self, cluster: &mut Replicas, id: ReplicaId) -> Result<(), String> {
        self.losses.on_step(cluster, id);
        if !self.members.check_step(cluster, id, self.has_old_copy)? {
            return Ok(());
        }
        self.excused.merge(self.members.given_up());

        let replica = cluster.nodes[id.index()].replica().expect("the host has taken a step");
        let ledger = Ledger::from_erased(replica.value());
        let applied = ledger.applied();
        if applied.iter().count() < ledger.ran.len() {
            return Err("an update is applied at most once".into());
        }

        let Some(store) = ledger.store() else { return Ok(()) };
        // A retried write can have records at two members. If a later write saw only the record that was then
        // lost, the other record counts as concurrent with it, and the old value rightly stays.
        self.replacing.check_replaced(store, &applied, &self.members.partly_lost(replica))?;
        self.replacing.check_kept(store, &applied, &self.excused)?;
        self.store.check(cluster.now, store, &applied.without(&self.excused))?;
        if !ledger.has_exact_sum() {
            return Err("a counter has the additions that no deletion has seen".into());
        }

        if ledger.has_folded && !std::mem::replace(&mut self.has_seen_fold, true) {
            cluster.counts.add(Feature::Fold);
        }
        Ok(())
    }

    /// Returns the number of acknowledged updates that this replica lacks.
    pub fn lost_count(&self, replica: &DurableState) -> u64 {
        self.durable.without(&updates_of(replica)).iter().count() as u64
    }

    /// Notes that a replica restarts from an outdated directory. `held` has the updates of the other
    /// replicas.
    pub fn on_old_copy(&mut self, held: &Tags) {
        self.has_old_copy = true;
        self.excuse_all_except(held);
    }

    /// Notes that the cluster was restored from `backup`, and continues in `timeline`.
    pub fn on_restore(&mut self, backup: &DurableState, timeline: Timeline) {
        self.members.on_restore();
        self.losses.on_restore(backup, timeline);

        let restored = &updates_of(backup);
        self.excuse_all_except(restored);
        self.before_restore = self.excused.clone();
        self.durable.merge(restored);
    }

    fn excuse_all_except(&mut self, kept: &Tags) {
        for tag in (0..self.dependencies.len() as u32).filter(|tag| !kept.contains(*tag)) {
            self.excused.add(tag);
        }
    }

    /// Returns whether the session guarantees still apply. They no longer do once a replica has started from
    /// an old copy, because that replica can reuse a sequence number that a session token already refers to.
    pub fn is_causal(&self) -> bool {
        !self.has_old_copy
    }

    /// Returns the updates that a fresh read must reflect.
    pub fn acknowledged_ordered_updates(&self) -> Tags {
        self.acknowledged_ordered.without(&self.excused)
    }

    /// Checks that a fresh read reflects the ordered updates that were acknowledged when it began.
    pub fn check_fresh(&mut self, answer: &Reading, acknowledged: &Tags) {
        let is_fresh = acknowledged.without(&self.excused).is_subset(&answer.applied);
        self.expect(
            is_fresh || !self.is_causal(),
            "a fresh read reflects all acknowledged ordered updates",
        );
    }

    /// Checks that an answer belongs to `query`, reflects the `required` updates, and is causally closed.
    pub fn check_answer(&mut self, query: u32, answer: &Reading, required: &Tags) {
        self.expect(answer.query == query, OWN_RESULT);
        if self.is_causal() {
            self.expect(
                required.without(&self.excused).is_subset(&answer.applied),
                "a read reflects everything its session has seen",
            );
            self.expect(
                required.is_subset(&answer.applied),
                "a session that has seen a lost update gets an error",
            );

            let is_closed =
                answer.applied.iter().all(|tag| self.has_dependencies(tag, &answer.applied));
            self.expect(is_closed, "an answer contains the dependencies of its updates");
        }
    }

    /// Checks a notification. `before` has the updates in the subscriber's previous answer, if there was one.
    pub fn check_notification<const VERSION: u32>(
        &mut self,
        query: u32,
        before: Option<&Tags>,
        notification: &Notification<Versioned<VERSION>>,
    ) {
        let mut seen = before.cloned().unwrap_or_default();
        let Some(answer) = &notification.answer else { return };
        if notification.kind == NotificationKind::TooOld && self.is_causal() {
            let has_all = seen.intersection(&self.excused).is_subset(&answer.applied);
            self.expect(has_all, "a subscriber that has seen a lost update gets an error");
        }
        self.check_answer(query, answer, &seen);
        if !self.is_causal() {
            return;
        }

        let is_first = notification.kind == NotificationKind::Started;
        self.expect(
            is_first == before.is_none(),
            "exactly the first notification starts a subscription",
        );
        if notification.kind != NotificationKind::Changed {
            return;
        }

        // Skip the updates that replicas make themselves, which all have the tag `FENCE`.
        let tags = notification.updates.iter().map(|update| update.op.tag);
        for tag in tags.filter(|tag| *tag != FENCE) {
            self.expect(
                self.has_dependencies(tag, &seen),
                "a subscriber gets updates in causal order",
            );
            self.expect(seen.add(tag), "a subscriber gets no update twice");
        }
        self.expect(seen.is_subset(&answer.applied), "an answer reflects all reported updates");
        self.expect(answer.applied.is_subset(&seen), "a subscriber misses no update");
    }

    fn has_dependencies(&self, tag: u32, applied: &Tags) -> bool {
        self.dependencies[tag as usize].without(&self.excused).is_subset(applied)
    }

    /// Returns the property that would be violated if the run ended with these replicas.
    pub fn check_final_data(
        &self,
        cluster: &Replicas,
        replicas: &[&DurableState],
    ) -> Option<&'static str> {
        let digest = |replica: &DurableState| replica.value().digest(replica.value_ts()).ok();
        let first = replicas[0];
        let applied = Ledger::from_erased(first.value()).applied();
        let held = updates_of(first);
        let waiting = held.without(&applied);
        // An update stays blocked if it depends on one that an old copy has lost.
        let present = if self.is_causal() { &applied } else { &held };
        let all =
            |holds: &dyn Fn(&DurableState) -> bool| replicas.iter().all(|replica| holds(replica));

        // `required` updates must be present. `promised` ones may be missing only if enough members were
        // lost.
        let mut required = self.durable.without(&self.excused);
        let mut promised = Tags::default();
        if self.is_causal() {
            required.merge(&self.durable.intersection(&self.members.kept(&cluster.configuration)));
            promised = self
                .durable
                .intersection(&self.members.updates_in_timeline(&cluster.configuration))
                .without(&self.before_restore);
        }
        let lost = promised.without(&self.blocked).without(present);
        let lost: Vec<_> = lost.iter().map(|tag| self.members.copies_of(tag)).collect();
        let ack_replicas = self.settings.ack_replicas;

        let members =
            cluster.nodes.iter().filter(|node| node.name.is_some()).filter_map(Node::replica);
        let blocked_max = members.map(DurableState::pending_count).max();

        let properties = [
            (
                all(&|r| Some(r.pending_count()) <= blocked_max),
                "a read replica applies all that the members apply",
            ),
            (all(&|r| r.value_ts() == first.value_ts()), "idle replicas are equal"),
            (
                all(&|r| digest(r) == digest(first)),
                "replicas with equal timestamps have equal data",
            ),
            (
                !self.is_causal() || waiting.is_subset(&self.blocked),
                "only updates with false dependencies stay blocked",
            ),
            (required.without(&self.blocked).is_subset(present), "no acknowledged update is lost"),
            (
                promised.intersection(&self.acknowledged_ordered).is_subset(present),
                "an ordered update survives the loss of a minority",
            ),
            (
                lost.iter().all(|copies| copies.all >= ack_replicas),
                "`ack_replicas` members store each acknowledged update",
            ),
            (
                lost.iter().all(|copies| copies.all - copies.left >= ack_replicas),
                "an update survives fewer losses than `ack_replicas`",
            ),
            (
                self.refused.intersection(&held).iter().count() == 0,
                "a refused update has no effect",
            ),
            (
                !self.is_causal() || self.overtaken.intersection(&held).iter().count() == 0,
                "a request waits for an earlier update with an unknown outcome",
            ),
            (all(&|r| r.log_len() == r.pending_count()), "only blocked records stay in the logs"),
            (
                Ledger::from_erased(first.value()).store().is_none_or(store::has_expired),
                "every deadline eventually passes",
            ),
        ];
        properties.into_iter().find(|(holds, _)| !holds).map(|(_, name)| name)
    }

    /// Records `property` as violated unless it `holds`. Only the first violation is kept.
    pub fn expect(&mut self, holds: bool, property: &'static str) {
        if !holds {
            self.violation.get_or_insert(property);
        }
    }

    pub fn take_violation(&mut self) -> Option<&'static str> {
        self.violation.take()
    }
}

/// Returns the updates that all replicas have applied. The set is empty while a member is down, because its
/// data are unknown.
pub(super) fn applied_everywhere(cluster: &Replicas) -> Tags {
    let replicas = cluster.nodes.iter().filter(|node| node.is_on || node.name.is_some());
    let applied = |node: &Node| match node.replica() {
        Some(replica) => Ledger::from_erased(replica.value()).applied(),
        None => Tags::default(),
    };
    replicas.map(applied).reduce(|all, more| all.intersection(&more)).unwrap_or_default()
}

/// Returns the updates that a replica has applied or logged.
pub(super) fn updates_of(replica: &DurableState) -> Tags {
    let mut updates = Ledger::from_erased(replica.value()).applied();
    let logged = replica.log().map(|record| Entry::from_erased(&record.update.op).tag);
    for tag in logged.filter(|tag| *tag != FENCE) {
        updates.add(tag);
    }
    updates
}
