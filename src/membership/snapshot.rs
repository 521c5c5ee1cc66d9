//! Installs a peer's snapshot at a member that cannot catch up by gossip, because its peers have trimmed
//! records that it lacks, or because its value is damaged. The runtime transfers the snapshot, and makes the
//! result durable atomically.
//!
//! The member's own value is replaced and never merged, so deleted data cannot return. Its own log is added
//! to the snapshot as if it were gossip, so each update that it has acknowledged takes effect once.
//!
//! `trimming.rs` explains trimming, and `configuration.rs` defines epochs and gaps.

use crate::{
    Rules,
    causal::ReplicaId,
    membership::MemberName,
    node::{Change, DurableState},
    service::Service,
};

/// The reason why a member cannot continue with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotRefusal {
    /// The snapshot belongs to another cluster, or to another restore.
    #[error("it has another history")]
    OtherHistory,
    /// The snapshot lacks a configuration, a gap or a discarded record that the member has.
    #[error("it is older than the data of this replica")]
    Older,
    /// The configuration of the snapshot does not list this member.
    #[error("this replica was removed")]
    Removed,
}

impl<S: Service> DurableState<S> {
    /// Turns this snapshot into the next state of the member `id`, whose current state is `own`. Returns the
    /// change that added the records of `own`. After an error, the snapshot is unchanged.
    pub(crate) fn continue_as(
        &mut self,
        rules: &Rules,
        id: ReplicaId,
        own: &Self,
    ) -> Result<Change<S>, SnapshotRefusal> {
        if self.history.secret != own.history.secret || self.timeline() != own.timeline() {
            return Err(SnapshotRefusal::OtherHistory);
        }
        if self.epoch() < own.epoch()
            || !self.has_gaps_of(own)
            || !rules.may_install(self.replica_ts(), own.discarded())
        {
            return Err(SnapshotRefusal::Older);
        }
        let name = MemberName { id, generation: own.member_epoch().generation };
        if self.configuration().is_some_and(|configuration| configuration.name_of(id) != Some(name))
        {
            return Err(SnapshotRefusal::Removed);
        }

        self.membership_state.adopt_identity(&own.membership_state);
        // An acceptor must keep its own promises, so those in the snapshot are dropped.
        self.acceptor = own.acceptor.clone();

        let replay = self.add_records_of(rules, own);
        if let Some(configuration) =
            self.configuration().filter(|configuration| configuration.epoch > own.epoch()).cloned()
        {
            self.enter_epoch(rules, &configuration, /* is_member */ true);
        }
        Ok(replay)
    }

    /// Returns whether this state has skipped all lost sequence numbers that `other` has skipped.
    fn has_gaps_of(&self, other: &Self) -> bool {
        other.gaps().iter().all(|gap| gap.end <= self.replica_ts().get(gap.origin))
    }

    /// Appends the records that only `other` has, and returns that change.
    fn add_records_of(&mut self, rules: &Rules, other: &Self) -> Change<S> {
        let mut replica_ts = self.replica_ts().clone();
        let mut records = Vec::new();
        for (origin, _) in other.replica_ts().entries() {
            records.extend(other.records_after(origin, replica_ts.get(origin)));
        }
        records.sort_unstable_by_key(|record| record.key());

        replica_ts.merge(other.replica_ts());
        let replay = Change::Log { replica_ts, records };
        self.commit(rules, &replay);
        replay
    }
}
