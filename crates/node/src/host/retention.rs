//! Decides when a replica trims its log, and when a period ends, so that nothing grows with age.
//! The protocol decides whether such a step is safe: see `src/replica_manager/absences.rs` and
//! `src/components/executed.rs`.
//!
//! Both need a group record, and so a majority. A small or healthy cluster never asks for one.

use super::state_machine::StateMachine;
use crate::wire::TransferId;
use chinwag_proto::{
    BACKLOG_RECORDS_MIN, GroupAction, GroupCommand, Period, ReplicaId, STEP_RECORDS_MAX, Setting,
    Timestamp,
};
use std::{collections::BTreeMap, time::Duration};

/// The size of the operations that a replica keeps for an absent member, in bytes.
pub const BACKLOG_BYTES_MAX: usize = 1 << 30;

/// A member that answers but lags gets this multiple of the backlog of an absent one.
const SLOW_FACTOR: u64 = 4;

/// A newer cut must let this part of the log go, or the vote is not worth it.
const WORTH_A_CUT_ONE_IN: u64 = 4;

/// After a step of trimming, a replica serves its clients for this multiple of the time that the step took.
const TRIM_REST_FACTOR: u32 = 3;

/// The same factor for discarding, if that needs several steps. Without a rest, the return of a member would
/// keep the others from their clients until their logs are empty.
const DISCARD_REST_FACTOR: u32 = 1;

/// How long a member waits for a renewal before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// After the last request for a chunk, the source keeps the records that follow the copy for this time and
/// twice the time of the transfer. The receiver installs the copy meanwhile.
const KEPT_AFTER_COPY_FOR: Duration = Duration::from_secs(30);

/// The progress of trimming and of renewals at one replica.
#[derive(Debug)]
pub(super) struct LogRetention {
    is_on: bool,
    /// The newest period, and when this process has learnt of it.
    period: (Period, Duration),
    /// The records to trim, until they have left the log.
    target: Option<Timestamp>,
    /// Whether the replica is discarding a backlog, of which all members have further records.
    is_discarding: bool,
    /// When the last step of trimming or of paced discarding began, and the factor for the rest after it. A
    /// host reads no clock, so its next call tells the duration.
    work: Option<(Duration, u32)>,
    rests_until: Duration,
    /// The size of the cut and the period at the last request for a renewal, and its time.
    asked: Option<((u128, Period), Duration)>,
    /// The latest copy that each member has got from this replica.
    copies: BTreeMap<ReplicaId, SentCopy>,
}

#[derive(Debug)]
struct SentCopy {
    id: TransferId,
    /// The copy has these records. Its receiver needs all later ones from the log.
    replica_ts: Timestamp,
    began_at: Duration,
    asked_at: Duration,
}

impl LogRetention {
    pub fn new(is_on: bool, period: Period, now: Duration) -> Self {
        Self {
            is_on,
            period: (period, now),
            target: None,
            is_discarding: false,
            work: None,
            rests_until: now,
            asked: None,
            copies: BTreeMap::new(),
        }
    }

    /// Notes that a member has asked for a chunk. `replica_ts` are the records of this replica.
    pub fn on_copy_request(
        &mut self,
        now: Duration,
        member: ReplicaId,
        id: TransferId,
        replica_ts: &Timestamp,
    ) {
        match self.copies.get_mut(&member) {
            Some(copy) if copy.id == id => copy.asked_at = now,
            _ => {
                let copy =
                    SentCopy { id, replica_ts: replica_ts.clone(), began_at: now, asked_at: now };
                self.copies.insert(member, copy);
            }
        }
    }

    /// Begins the rest after the last step, whose end is now.
    pub fn on_time(&mut self, now: Duration) {
        if let Some((began_at, factor)) = self.work.take() {
            self.rests_until = now + now.saturating_sub(began_at) * factor;
        }
    }

    /// Returns the number of records that the next step may discard.
    pub fn discard_limit(&mut self, now: Duration, machine: &StateMachine) -> usize {
        if !self.has_backlog(machine) {
            return usize::MAX;
        }
        if machine.manager().has_records_to_discard(machine.state()) {
            if !self.is_rested(now) {
                return 0;
            }
            self.work = Some((now, DISCARD_REST_FACTOR));
            self.is_discarding = true;
        }
        STEP_RECORDS_MAX
    }

    /// Returns the peer whose timer for gossip should fire now, because that step continues to discard.
    pub fn next_discard(&mut self, now: Duration, machine: &StateMachine) -> Option<ReplicaId> {
        let manager = machine.manager();
        let peer = manager.membership.members().find(|peer| *peer != manager.id);
        self.is_discarding = self.has_backlog(machine)
            && manager.has_records_to_discard(machine.state())
            && peer.is_some();
        peer.filter(|_| self.is_discarding && self.is_rested(now))
    }

    /// The last records of a backlog are on disk too, so the small steps continue to its end.
    fn has_backlog(&self, machine: &StateMachine) -> bool {
        self.is_discarding || machine.replica().log_len() > BACKLOG_RECORDS_MIN
    }

    fn is_rested(&self, now: Duration) -> bool {
        self.work.is_none() && now >= self.rests_until
    }

    /// Returns when to call [`LogRetention::next_trim`] and [`LogRetention::next_discard`].
    pub fn deadline(&self) -> Option<Duration> {
        (self.target.is_some() || self.is_discarding).then_some(self.rests_until)
    }

    /// Removes the deadline until the next call of these two methods, because no step is possible now.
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
        let replica = machine.replica();
        let target = self.target.take().or_else(|| self.needless(now, machine, is_present))?;
        let target = machine.manager().trimmable(replica, &target);
        self.target = (!replica.discarded().covers(&target)).then_some(target);
        if !self.is_rested(now) {
            return None;
        }
        let due = self.target.clone()?;
        self.work = Some((now, TRIM_REST_FACTOR));
        Some(due)
    }

    /// Returns the command with which this member asks for a renewal now.
    pub fn next_renewal(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        is_present: &impl Fn(ReplicaId) -> bool,
    ) -> Option<GroupCommand> {
        let manager = machine.manager();
        let replica = machine.replica();
        let epoch = replica.epoch();
        if self.period.0 != replica.period() {
            self.period = (replica.period(), now);
        }
        // A leader that lacks the records of this member renews the group without a newer cut.
        let progress = (replica.group().map_or(0, |group| group.cut.weight()), replica.period());
        let has_asked =
            self.asked.is_some_and(|(of, at)| of == progress && now < at + ASK_AGAIN_AFTER);
        if !self.is_on || has_asked || manager.is_reader() || manager.is_removed(replica) {
            return None;
        }
        let settings = manager.settings(replica);
        let retry_window = Duration::from_secs(settings.get(Setting::RetryWindowS));
        let ends_period = now >= self.period.1.saturating_add(retry_window)
            && replica.recently_executed_count() as u64 >= settings.get(Setting::PeriodUpdatesMin);
        let needs_cut = self.target.is_none()
            && self.needless(now, machine, is_present).is_some_and(|needless| {
                let all = replica.count_beyond(replica.discarded());
                all.saturating_sub(replica.count_beyond(&needless)) * WORTH_A_CUT_ONE_IN > all
            });
        if !ends_period && !needs_cut {
            return None;
        }
        self.asked = Some((progress, now));
        let group = manager.group(replica);
        let action = GroupAction::Renew { epoch, ends_period };
        let risk = group.risk(&action, |id| id == manager.id || is_present(id));
        risk.is_none().then_some(GroupCommand { changes: group.changes, action })
    }

    /// Returns the records that no present member needs from this replica, if its log is too long.
    fn needless(
        &mut self,
        now: Duration,
        machine: &StateMachine,
        is_present: &impl Fn(ReplicaId) -> bool,
    ) -> Option<Timestamp> {
        // An outvoted member gives no copy. After the loss of the others, an absent one could never return.
        if !machine.replica().history.outvoted_by.is_empty() {
            return None;
        }
        let manager = machine.manager();
        let replica = machine.replica();
        let backlog_max = manager.settings(replica).get(Setting::BacklogRecordsMax);
        let records = replica.log_len() as u64;
        let bytes = replica.log_bytes() as u64;
        let exceeds = |factor: u64| {
            records >= backlog_max.saturating_mul(factor)
                || bytes >= BACKLOG_BYTES_MAX as u64 * factor
        };
        if !self.is_on || !exceeds(1) {
            return None;
        }
        let mut needless = replica.replica_ts().clone();
        if !exceeds(SLOW_FACTOR) && !manager.is_reader() {
            let peers = manager.membership.members().filter(|peer| *peer != manager.id);
            for peer in peers.filter(|peer| is_present(*peer)) {
                needless.meet(&machine.state().causal.timestamp_table[peer.index()]);
            }
        }
        self.copies.retain(|_, copy| {
            now < copy.asked_at + KEPT_AFTER_COPY_FOR + (copy.asked_at - copy.began_at) * 2
        });
        for copy in self.copies.values() {
            needless.meet(&copy.replica_ts);
        }
        Some(needless)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::fixtures::{MEMBERS, MS, PEER, Parts, SECOND, config, update};

    const ME: ReplicaId = ReplicaId(0);
    const RECORDS: u64 = 2;
    const RETRY_WINDOW: Duration = Duration::from_secs(60);

    /// Returns a replica with this number of records, all of which its peer lacks.
    fn with_records(count: u64) -> (LogRetention, StateMachine) {
        let mut config = config();
        for setting in [Setting::BacklogRecordsMax, Setting::PeriodUpdatesMin] {
            config.manager.settings.values.insert(setting, RECORDS.try_into().unwrap());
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
    fn records_after_a_copy_stay_for_its_receiver() {
        let (mut retention, machine) = with_records(3);

        for (now, replica_ts) in [(Duration::ZERO, 1), (SECOND, 2)] {
            retention.on_copy_request(now, PEER, [1; _], &MEMBERS.zero().with(ME, replica_ts));
        }

        let end = KEPT_AFTER_COPY_FOR + 3 * SECOND;
        let needless = |now| retention.needless(now, &machine, &among(&[])).unwrap().get(ME);
        assert_eq!([end - MS, end].map(needless), [1, 3]);
    }

    #[test]
    fn lagging_member_gets_a_longer_backlog() {
        let limit = RECORDS * SLOW_FACTOR;

        let needless = [limit - 1, limit].map(with_records).map(|(mut retention, machine)| {
            retention.needless(MS, &machine, &among(&[PEER])).unwrap().get(ME)
        });

        assert_eq!(needless, [0, limit]);
    }

    #[test]
    fn period_lasts_for_the_retry_window() {
        let (mut retention, machine) = with_records(RECORDS);

        let actions = [RETRY_WINDOW - MS, RETRY_WINDOW]
            .map(|now| Some(retention.next_renewal(now, &machine, &among(&[PEER]))?.action));

        assert_eq!(actions, [None, Some(GroupAction::Renew { epoch: 0, ends_period: true })]);
    }
}
