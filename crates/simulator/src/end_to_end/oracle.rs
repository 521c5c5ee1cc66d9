//! The guarantees that users and subscribers can observe, and the comparison of the final data.
//!
//! Only documented limits excuse a loss: a restore loses the updates after its backup, and an old copy of a
//! directory loses those that no peer holds (`docs/recovery.md`).

use crate::{
    ledger::{Entry, FENCE, First, Ledger, Reading, Tags, entry},
    plan::Plan,
};
use chinwag_models::model::ServiceKind;
use chinwag_node::{
    protocol::Replica,
    wire::{Notification, NotificationKind},
};
use chinwag_proto::{Order, Service};

pub(super) const OWN_RESULT: &str = "a client gets the result of its own request";

pub(super) struct Oracle {
    serves: ServiceKind,
    /// For each update, the updates that its user knew.
    dependencies: Vec<Tags>,
    queries: u32,
    /// The updates that were acknowledged, or were in a restored backup.
    durable: Tags,
    acknowledged_ordered: Tags,
    refused: Tags,
    /// The updates that a restore or an old copy may have lost.
    excused: Tags,
    /// The updates with false dependencies from a holder of a client key.
    blocked: Tags,
    has_restored: bool,
    has_old_copy: bool,
    violation: Option<&'static str>,
}

impl Oracle {
    pub fn new(plan: &Plan) -> Self {
        Self {
            serves: plan.serves,
            dependencies: Vec::new(),
            queries: 0,
            durable: Tags::default(),
            acknowledged_ordered: Tags::default(),
            refused: Tags::default(),
            excused: Tags::default(),
            blocked: Tags::default(),
            has_restored: false,
            has_old_copy: false,
            violation: None,
        }
    }

    /// Returns the next update of a user that knows these updates.
    pub fn new_update(&mut self, known: &Tags) -> Entry {
        self.dependencies.push(known.clone());
        let tag = self.dependencies.len() as u32 - 1;
        // Every ninth operation writes the same register. Only there do dependencies decide the value.
        let step = if self.serves == ServiceKind::Registers { 9 } else { 1 };
        Entry { tag, ..entry(self.serves, step * tag) }
    }

    /// Returns the next causal update, which may stay blocked forever.
    pub fn new_blocked_update(&mut self) -> Entry {
        let tag = self.new_update(&Tags::default()).tag;
        self.blocked.add(tag);
        // The first operation of every service is causal.
        Entry { tag, ..entry(self.serves, 0) }
    }

    /// Returns a query that no other request has.
    pub fn new_query(&mut self) -> u32 {
        self.queries += 1;
        self.queries
    }

    pub fn on_acknowledged(&mut self, entry: &Entry) {
        self.durable.add(entry.tag);
        if First::order(entry) != Order::Causal {
            self.acknowledged_ordered.add(entry.tag);
        }
    }

    pub fn on_refused(&mut self, tag: u32) {
        self.refused.add(tag);
    }

    pub fn on_session_refused(&mut self) {
        // An old copy can be from before the cluster had its secret.
        self.expect(self.has_restored || self.has_old_copy, "only a restore ends a session");
    }

    /// Notes that a directory was exchanged, while the other replicas hold these updates.
    pub fn on_old_copy(&mut self, held: &Tags) {
        self.has_old_copy = true;
        self.excuse_all_except(held);
    }

    /// Notes that the cluster continues with these updates.
    pub fn on_restore(&mut self, restored: &Tags) {
        self.has_restored = true;
        self.excuse_all_except(restored);
        self.durable.merge(restored);
    }

    fn excuse_all_except(&mut self, kept: &Tags) {
        for tag in (0..self.dependencies.len() as u32).filter(|tag| !kept.has(*tag)) {
            self.excused.add(tag);
        }
    }

    /// Returns whether sessions have their guarantees. An old copy can give the number in a token to another
    /// update.
    pub fn is_causal(&self) -> bool {
        !self.has_old_copy
    }

    /// Returns the updates that a fresh read must reflect.
    pub fn acknowledged_ordered_updates(&self) -> Tags {
        self.acknowledged_ordered.without(&self.excused)
    }

    pub fn check_answer(&mut self, query: u32, answer: &Reading, required: &Tags) {
        self.expect(answer.query == query, OWN_RESULT);
        if self.is_causal() {
            // A fresh read can have begun before a restore.
            let required = required.without(&self.acknowledged_ordered.meet(&self.excused));
            self.expect(
                required.within(&answer.applied),
                "a read reflects everything its session has seen",
            );
            let is_closed =
                answer.applied.iter().all(|tag| self.has_dependencies(tag, &answer.applied));
            self.expect(is_closed, "an answer contains the dependencies of its updates");
        }
    }

    /// Checks the notification that follows the answer `before`.
    pub fn check_notification(
        &mut self,
        query: u32,
        before: Option<&Tags>,
        notification: &Notification<First>,
    ) {
        let mut seen = before.cloned().unwrap_or_default();
        let Some(answer) = &notification.answer else { return };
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
        for tag in
            notification.updates.iter().map(|update| update.op.tag).filter(|tag| *tag != FENCE)
        {
            self.expect(
                self.has_dependencies(tag, &seen),
                "a subscriber gets updates in causal order",
            );
            self.expect(seen.add(tag), "a subscriber gets no update twice");
        }
        self.expect(seen.within(&answer.applied), "an answer reflects all reported updates");
        self.expect(answer.applied.within(&seen), "a subscriber misses no update");
    }

    fn has_dependencies(&self, tag: u32, applied: &Tags) -> bool {
        self.dependencies[tag as usize].without(&self.excused).within(applied)
    }

    /// Returns the property that would be violated if the run ended with these replicas.
    pub fn check_final_data(&self, replicas: &[&Replica]) -> Option<&'static str> {
        let digest = |replica: &Replica| replica.value().digest(&replica.applied_ts()).ok();
        let first = replicas[0];
        let applied = Ledger::of(first.value()).applied();
        let held = updates_of(first);
        let waiting = held.without(&applied);
        // An update stays blocked if it depends on one that an old copy has lost.
        let present = if self.is_causal() { &applied } else { &held };
        let all = |holds: &dyn Fn(&Replica) -> bool| replicas.iter().all(|replica| holds(replica));
        let properties = [
            (
                all(&|r| {
                    Ledger::of(r.value()).ran.len()
                        == Ledger::of(r.value()).applied().iter().count()
                }),
                "an update is applied at most once",
            ),
            (all(&|r| r.value_ts() == first.value_ts()), "idle replicas are equal"),
            (
                all(&|r| digest(r) == digest(first)),
                "replicas with equal timestamps have equal data",
            ),
            (self.durable.without(&self.excused).within(present), "no acknowledged update is lost"),
            (self.refused.meet(&held).iter().count() == 0, "a refused update has no effect"),
            (
                !self.is_causal() || waiting.within(&self.blocked),
                "only updates with false dependencies stay blocked",
            ),
            (all(&|r| r.log_len() == r.pending_count()), "only blocked records stay in the logs"),
        ];
        properties.into_iter().find(|(holds, _)| !holds).map(|(_, name)| name)
    }

    pub fn expect(&mut self, holds: bool, property: &'static str) {
        if !holds {
            self.violation.get_or_insert(property);
        }
    }

    pub fn take_violation(&mut self) -> Option<&'static str> {
        self.violation.take()
    }
}

/// Returns the updates that a replica has applied or logged.
pub(super) fn updates_of(replica: &Replica) -> Tags {
    let mut updates = Ledger::of(replica.value()).applied();
    for tag in
        replica.log().map(|record| Entry::of(&record.update.op).tag).filter(|tag| *tag != FENCE)
    {
        updates.add(tag);
    }
    updates
}
