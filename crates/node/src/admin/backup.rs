//! Chooses the member that provides a backup, and finds out which updates the backup lacks.
//!
//! During a partition, no member has all updates. An isolated member may even have the most, but only the
//! majority has the ordered ones.

use crate::{
    client::KnownReplica,
    wire::{Readiness, Status},
};
use chinwag_proto::causal::{ReplicaId, Timestamp};

/// Each replica of a cluster with its status, or with `None` if it has not answered.
type Statuses = [(KnownReplica, Option<Status>)];

/// The updates that a backup should contain, according to the replicas at its start.
#[derive(Debug)]
pub struct BackupTarget {
    /// The updates that at least one replica has reported.
    pub reported: Timestamp,
    /// The updates that a majority of the members is known to have confirmed.
    pub confirmed: Timestamp,
    /// Whether a quorum of the members has answered. If not, the others may have confirmed further updates.
    pub is_from_quorum: bool,
}

/// The member that provides a backup.
#[derive(Debug, PartialEq, Eq)]
pub struct BackupSource {
    /// The member.
    pub id: ReplicaId,
    /// Whether it is worth waiting: see [`BackupTarget::awaits_gossip`].
    pub awaits_gossip: bool,
}

impl BackupTarget {
    /// Determines the target from one round of status requests.
    pub fn new(statuses: &Statuses) -> Self {
        let mut reported = Timestamp::zero(1);
        for status in statuses.iter().filter_map(|(_, status)| status.as_ref()) {
            reported.merge(&status.replica_ts);
        }

        // An ordered update gets a record only after a majority has accepted it, so one report is enough.
        let mut confirmed = reported.clone();
        for (origin, count) in reported.entries().filter(|(id, _)| *id != ReplicaId::SEQUENCER) {
            let held =
                |(id, _)| if id == origin { count } else { known_count(statuses, id, origin) };
            let mut counts: Vec<_> = members(statuses).map(held).collect();
            counts.sort_unstable();
            counts.reverse();
            confirmed.set(origin, counts.get(counts.len() / 2).copied().unwrap_or(0));
        }

        let answers = members(statuses).filter(|(_, status)| status.is_some()).count();
        Self { reported, confirmed, is_from_quorum: 2 * answers > members(statuses).count() }
    }

    /// Returns the best member for the backup, or `None` if no member is reachable and ready. `statuses` may
    /// be more recent than the target.
    pub fn choose_source(&self, statuses: &Statuses) -> Option<BackupSource> {
        let reachable = members(statuses).filter_map(|(id, status)| Some((id, status?)));
        let ready = reachable.filter(|(_, status)| {
            !matches!(status.readiness(), Readiness::Recovering | Readiness::Diverged)
        });

        let (id, status) = ready.max_by_key(|(_, status)| {
            let has_confirmed = status.replica_ts.covers(&self.confirmed);
            let reaches_quorum = !status.unreachable.contains(&ReplicaId::SEQUENCER);
            let mut held = status.replica_ts.clone();
            held.meet(&self.reported);

            // The criteria in order of importance. A member that needs a snapshot may have damaged data.
            (!status.needs_snapshot, has_confirmed, reaches_quorum, held.weight())
        })?;

        Some(BackupSource { id, awaits_gossip: self.awaits_gossip(status) })
    }

    /// Returns whether a replica lacks reported updates that gossip can still bring.
    pub fn awaits_gossip(&self, status: &Status) -> bool {
        self.reported.entries().any(|(origin, count)| {
            count > status.replica_ts.get(origin) && !status.unreachable.contains(&origin)
        })
    }
}

fn members(statuses: &Statuses) -> impl Iterator<Item = (ReplicaId, Option<&Status>)> {
    let members = statuses.iter().filter(|(replica, _)| !replica.is_read_replica);
    members.map(|(replica, status)| (replica.name.id, status.as_ref()))
}

/// Returns how many updates of `origin` a member has at least. For a silent member, that follows from the
/// acknowledgements that its peers have received.
fn known_count(statuses: &Statuses, member: ReplicaId, origin: ReplicaId) -> u64 {
    if let Some((_, Some(status))) = members(statuses).find(|(id, _)| *id == member) {
        return status.replica_ts.get(origin);
    }

    let acknowledged = members(statuses).filter_map(|(_, peer)| {
        let lag = *peer?.lag.get(member.index())?;
        peer?.replica_ts.get(origin).checked_sub(lag.into())
    });
    acknowledged.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::tests::empty_status;
    use chinwag_proto::membership::MemberName;

    fn with_counts(counts: [u64; 3]) -> Status {
        let replica_ts = counts.into_iter().collect();
        Status { replica_ts, recovering: false, lag: Vec::new(), ..empty_status() }
    }

    fn cluster(statuses: [Option<Status>; 3]) -> Vec<(KnownReplica, Option<Status>)> {
        let member = |id| KnownReplica {
            name: MemberName { id: ReplicaId(id), generation: 0 },
            address: String::new(),
            is_read_replica: false,
        };
        (0..).map(member).zip(statuses).collect()
    }

    fn source(statuses: [Status; 3]) -> BackupSource {
        let statuses = cluster(statuses.map(Some));
        BackupTarget::new(&statuses).choose_source(&statuses).unwrap()
    }

    #[test]
    fn confirmed_updates_outweigh_a_busy_member_before_the_partition_is_noticed() {
        let chosen = source([[2, 0, 0], [1, 0, 0], [0, 0, 9]].map(with_counts));

        assert_eq!(chosen, BackupSource { id: ReplicaId(0), awaits_gossip: true });
    }

    #[test]
    fn intact_member_of_the_majority_is_preferred() {
        let connected = Status { unreachable: vec![ReplicaId(2)], ..with_counts([1, 0, 0]) };
        let damaged = Status { needs_snapshot: true, ..connected.clone() };
        let isolated = Status { unreachable: vec![ReplicaId::SEQUENCER], ..with_counts([1, 0, 9]) };

        let chosen = source([connected, damaged, isolated]);

        assert_eq!(chosen, BackupSource { id: ReplicaId(0), awaits_gossip: false });
    }

    #[test]
    fn target_needs_answers_of_a_majority() {
        let is_from_quorum = |answers: usize| {
            let statuses = cluster([0, 1, 2].map(|id| (id < answers).then(|| with_counts([0; 3]))));
            BackupTarget::new(&statuses).is_from_quorum
        };

        assert_eq!([1, 2].map(is_from_quorum), [false, true]);
    }

    #[test]
    fn silent_member_counts_for_what_it_has_acknowledged_or_recorded() {
        let mut peer = Status { lag: vec![0, 2, 9], ..with_counts([5, 3, 0]) };
        peer.replica_ts.set(ReplicaId::SEQUENCER, 1);

        let target = BackupTarget::new(&cluster([Some(peer), None, Some(with_counts([0, 0, 9]))]));

        assert_eq!(format!("{:?}", target.reported), "[5,3,9;1]");
        assert_eq!(format!("{:?}", target.confirmed), "[3,3,0;1]");
    }
}
