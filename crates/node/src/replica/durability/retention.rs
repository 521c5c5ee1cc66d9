//! Schedules garbage collection, so that neither the log nor the executed operation table grows forever.
//!
//! A record is *discarded* once every member has it. If a member stays away for long, the others *trim* their
//! logs: they remove records that it lacks, and it needs a snapshot when it returns. They may trim only up to
//! the *cut*, a timestamp in the cluster configuration that a replica must hold to enter that configuration.
//!
//! Time is divided into numbered *periods*, and each update carries the number of one. Ending a period lets
//! the replicas forget the identifiers of old updates, which they keep to detect duplicates.
//!
//! Advancing the cut or ending a period takes a *renewal*: a new configuration with the same members, which
//! needs a quorum. This file only decides when to act. The protocol decides whether a step is safe: see
//! `src/membership/trimming.rs` and `src/causal/executed.rs`.

use crate::{protocol::Change, replica::state_machine::StateMachine, wire::TransferId};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{ConfigurationAction, ConfigurationCommand, Period, Setting},
    node::{BACKLOG_RECORDS_MIN, STEP_RECORDS_MAX},
};
use std::{collections::BTreeMap, time::Duration};
use tracing::debug;

/// The size of the operations that a replica keeps for an absent member, in bytes.
pub const BACKLOG_BYTES_MAX: usize = 1 << 30;

/// For a member that is reachable but lags, the log may grow this many times as long as for an absent one.
const SLOW_FACTOR: u64 = 4;

/// A newer cut is worth a consensus round only if it frees more than one in this many records of the log.
const WORTH_A_CUT_ONE_IN: u64 = 4;

/// After a step of trimming, a replica serves its clients for this multiple of the time that the step took.
const TRIM_BACKOFF_FACTOR: u32 = 3;

/// After a step of discarding a backlog, a replica serves its clients for this multiple of the time that the
/// step took. Otherwise, when an absent member returns, the others would stall until their logs are empty.
const DISCARD_BACKOFF_FACTOR: u32 = 1;

/// A short log is discarded at most once in this time. Each discard needs a sync, and at low rates there
/// would be more of these than of syncs for records.
const DISCARD_INTERVAL: Duration = Duration::from_millis(500);

/// How long a member waits for a renewal before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A replica that has sent a snapshot keeps all later records while the receiver installs it. It keeps them
/// for this time plus twice the duration of the transfer, counted from the last request for a chunk.
const KEPT_AFTER_SNAPSHOT_FOR: Duration = Duration::from_secs(30);

/// The progress of trimming and of renewals at one replica.
#[derive(Debug)]
pub(crate) struct LogRetention {
    is_enabled: bool,
    /// The newest period, and when this process has learnt of it.
    period: (Period, Duration),
    /// The records to trim, until they have left the log.
    target: Option<Timestamp>,
    /// True while the replica is discarding a backlog in small steps, and more records can be discarded.
    is_discarding: bool,
    /// When the last step of trimming or discarding began, and the factor for the backoff after it. The host
    /// reads no clock, so the step's duration is known only when its caller next passes in the time.
    work: Option<(Duration, u32)>,
    backoff_until: Duration,
    /// The earliest time at which a short log is discarded again.
    discard_at: Duration,
    /// This member's last request for a renewal: the sum of the cut's entries and the period at that time,
    /// and the time itself.
    asked: Option<((u128, Period), Duration)>,
    /// The latest snapshot that each member has got from this replica.
    snapshots: BTreeMap<ReplicaId, SentSnapshot>,
}

#[derive(Debug)]
struct SentSnapshot {
    id: TransferId,
    /// The records that the snapshot includes. Its receiver needs all later ones from the log.
    replica_ts: Timestamp,
    began_at: Duration,
    asked_at: Duration,
}

impl LogRetention {
    pub fn new(is_enabled: bool, period: Period, now: Duration) -> Self {
        Self {
            is_enabled,
            period: (period, now),
            target: None,
            is_discarding: false,
            work: None,
            backoff_until: now,
            discard_at: now,
            asked: None,
            snapshots: BTreeMap::new(),
        }
    }

    /// Notes that a member has requested a chunk of a snapshot. `replica_ts` is this replica's timestamp.
    pub fn on_snapshot_request(
        &mut self,
        now: Duration,
        member: ReplicaId,
        id: TransferId,
        replica_ts: &Timestamp,
    ) {
        match self.snapshots.get_mut(&member) {
            Some(snapshot) if snapshot.id == id => snapshot.asked_at = now,
            _ => {
                let snapshot = SentSnapshot {
                    id,
                    replica_ts: replica_ts.clone(),
                    began_at: now,
                    asked_at: now,
                };
                self.snapshots.insert(member, snapshot);
            }
        }
    }

    /// Begins the backoff after a step of trimming or discarding, taking `now` as the end of that step.
    pub fn on_time(&mut self, now: Duration) {
        if let Some((began_at, factor)) = self.work.take() {
            self.backoff_until = now + now.saturating_sub(began_at) * factor;
        }
    }

    /// Returns the number of records that the next step may discard.
    pub fn discard_limit(&mut self, now: Duration, machine: &StateMachine) -> usize {
        if !self.has_backlog(machine) {
            // A gossip timer makes up for the delay, so a peer must be left even after a removal.
            let node = machine.node();
            let has_timers = !node.is_read_replica() && node.membership.members().count() > 2;
            let is_short = machine.durable().log_len() <= STEP_RECORDS_MAX;
            return if has_timers && is_short && now < self.discard_at { 0 } else { usize::MAX };
        }

        if machine.node().has_records_to_discard(machine.state()) {
            if !self.is_backoff_over(now) {
                return 0;
            }
            self.work = Some((now, DISCARD_BACKOFF_FACTOR));
            self.is_discarding = true;
        }
        STEP_RECORDS_MAX
    }

    /// Notes the changes of a step.
    pub fn on_changes(&mut self, now: Duration, changes: &[Change]) {
        if changes.iter().any(|change| matches!(change, Change::Discard { .. })) {
            self.discard_at = now + DISCARD_INTERVAL;
        }
    }

    /// Returns a peer whose gossip timer should fire now, if discarding should continue. The protocol
    /// discards records when it handles that timer, so any peer will do.
    pub fn next_discard(&mut self, now: Duration, machine: &StateMachine) -> Option<ReplicaId> {
        let node = machine.node();
        let peer = node.membership.members().find(|peer| *peer != node.id);
        self.is_discarding = self.has_backlog(machine)
            && node.has_records_to_discard(machine.state())
            && peer.is_some();

        if self.is_discarding && self.is_backoff_over(now) { peer } else { None }
    }

    /// Returns whether records must be discarded in small steps. That stays true until the whole backlog is
    /// gone, because even its last records must be read from disk.
    fn has_backlog(&self, machine: &StateMachine) -> bool {
        self.is_discarding || machine.durable().log_len() > BACKLOG_RECORDS_MIN
    }

    fn is_backoff_over(&self, now: Duration) -> bool {
        self.work.is_none() && now >= self.backoff_until
    }

    /// Returns when to call [`LogRetention::next_trim`] and [`LogRetention::next_discard`].
    pub fn deadline(&self) -> Option<Duration> {
        (self.target.is_some() || self.is_discarding).then_some(self.backoff_until)
    }

    /// Clears the deadline, because no step is possible now. [`LogRetention::next_trim`] and
    /// [`LogRetention::next_discard`] set it again.
    pub fn pause(&mut self) {
        self.target = None;
        self.is_discarding = false;
    }

    /// Returns the records to trim in the next step. `is_present` tells whether a peer answers.
    pub fn next_trim(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        is_present: &impl Fn(ReplicaId) -> bool,
    ) -> Option<Timestamp> {
        let replica = machine.durable();
        let target = self.target.take().or_else(|| self.unneeded(now, machine, is_present))?;
        let target = machine.node().trimmable(replica, &target);
        self.target = (!replica.discarded().covers(&target)).then_some(target);
        if !self.is_backoff_over(now) {
            return None;
        }

        let due = self.target.clone()?;
        self.work = Some((now, TRIM_BACKOFF_FACTOR));
        Some(due)
    }

    /// Returns the command with which this member asks for a renewal now.
    pub fn next_renewal(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        is_present: &impl Fn(ReplicaId) -> bool,
    ) -> Option<ConfigurationCommand> {
        let node = machine.node();
        let replica = machine.durable();
        let epoch = replica.epoch();
        if self.period.0 != replica.period() {
            self.period = (replica.period(), now);
        }

        // A new epoch alone is no progress, because a leader that lacks this member's records renews the
        // configuration without advancing the cut.
        let progress = (
            replica.configuration().map_or(0, |configuration| configuration.cut.weight()),
            replica.period(),
        );
        let has_asked =
            self.asked.is_some_and(|(then, at)| then == progress && now < at + ASK_AGAIN_AFTER);
        if !self.is_enabled || has_asked || node.is_read_replica() || node.is_removed(replica) {
            return None;
        }

        let settings = node.settings(replica);
        let retry_window = Duration::from_secs(settings.get(Setting::RetryWindowS));
        let ends_period = now >= self.period.1.saturating_add(retry_window)
            && replica.recently_executed_count() as u64 >= settings.get(Setting::PeriodUpdatesMin);
        let needs_cut = self.target.is_none()
            && self.unneeded(now, machine, is_present).is_some_and(|unneeded| {
                let all = replica.count_beyond(replica.discarded());
                all.saturating_sub(replica.count_beyond(&unneeded)) * WORTH_A_CUT_ONE_IN > all
            });
        if !ends_period && !needs_cut {
            return None;
        }

        self.asked = Some((progress, now));
        let configuration = node.configuration(replica);
        let action = ConfigurationAction::Renew { epoch, ends_period };
        let risk = configuration.availability_risk(&action, |id| id == node.id || is_present(id));
        debug!(ends_period, needs_cut, refusal = ?risk, "configuration renewal due");
        risk.is_none().then_some(ConfigurationCommand { changes: configuration.changes, action })
    }

    /// Returns the records that no present member needs from this replica, if its log is too long.
    fn unneeded(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        is_present: &impl Fn(ReplicaId) -> bool,
    ) -> Option<Timestamp> {
        // A member whose value has failed an audit sends no snapshots. It must keep its log, or an absent
        // member could never catch up if the other members were lost.
        if !machine.durable().history.outvoted_by.is_empty() {
            return None;
        }

        let node = machine.node();
        let replica = machine.durable();
        let backlog_max = node.settings(replica).get(Setting::BacklogRecordsMax);
        let records = replica.log_len() as u64;
        let bytes = replica.log_bytes() as u64;
        let exceeds = |factor: u64| {
            records >= backlog_max.saturating_mul(factor)
                || bytes >= BACKLOG_BYTES_MAX as u64 * factor
        };
        if !self.is_enabled || !exceeds(1) {
            return None;
        }

        let mut unneeded = replica.replica_ts().clone();
        if !exceeds(SLOW_FACTOR) && !node.is_read_replica() {
            let peers = node.membership.members().filter(|peer| *peer != node.id);
            for peer in peers.filter(|peer| is_present(*peer)) {
                unneeded.meet(&machine.state().causal.timestamp_table[peer.index()]);
            }
        }

        self.snapshots.retain(|_, snapshot| {
            now < snapshot.asked_at
                + KEPT_AFTER_SNAPSHOT_FOR
                + (snapshot.asked_at - snapshot.began_at) * 2
        });
        for snapshot in self.snapshots.values() {
            unneeded.meet(&snapshot.replica_ts);
        }
        Some(unneeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MEMBERS, MS, PEER, Parts, SECOND, config, update};

    const ME: ReplicaId = ReplicaId(0);
    const RECORDS: u64 = 2;
    const RETRY_WINDOW: Duration = Duration::from_secs(60);

    /// Returns a replica with this number of records, all of which its peer lacks.
    fn with_records(count: u64) -> (LogRetention, StateMachine) {
        let mut config = config();
        for setting in [Setting::BacklogRecordsMax, Setting::PeriodUpdatesMin] {
            config.node.settings.values.insert(setting, RECORDS.try_into().unwrap());
        }
        let mut parts = Parts::new(&config);
        for client in 1..=count {
            parts.record(update(client, 0));
        }
        (LogRetention::new(true, 0, Duration::ZERO), parts.machine)
    }

    fn among(present: &[ReplicaId]) -> impl Fn(ReplicaId) -> bool {
        move |peer| present.contains(&peer)
    }

    #[test]
    fn records_after_a_snapshot_stay_for_its_receiver() {
        let (mut retention, machine) = with_records(3);

        for (now, replica_ts) in [(Duration::ZERO, 1), (SECOND, 2)] {
            retention.on_snapshot_request(now, PEER, [1; _], &MEMBERS.zero().with(ME, replica_ts));
        }

        let end = KEPT_AFTER_SNAPSHOT_FOR + 3 * SECOND;
        let unneeded = |now| retention.unneeded(now, &machine, &among(&[])).unwrap().get(ME);
        assert_eq!([end - MS, end].map(unneeded), [1, 3]);
    }

    #[test]
    fn lagging_member_gets_a_longer_backlog() {
        let limit = RECORDS * SLOW_FACTOR;

        let unneeded = [limit - 1, limit].map(with_records).map(|(mut retention, machine)| {
            retention.unneeded(MS, &machine, &among(&[PEER])).unwrap().get(ME)
        });

        assert_eq!(unneeded, [0, limit]);
    }

    #[test]
    fn period_lasts_for_the_retry_window() {
        let (mut retention, machine) = with_records(RECORDS);

        let actions = [RETRY_WINDOW - MS, RETRY_WINDOW]
            .map(|now| Some(retention.next_renewal(now, &machine, &among(&[PEER]))?.action));

        assert_eq!(
            actions,
            [None, Some(ConfigurationAction::Renew { epoch: 0, ends_period: true })]
        );
    }
}
