//! Turns the copy of a peer into the state of a member that lacks trimmed records, or has a damaged value.
//! The runtime transfers the copy, and makes the result durable in one step.
//!
//! The member's own value is replaced and never merged, so deleted data cannot return. Its own log is added
//! to the copy as if it were gossip, so each update that it has acknowledged takes effect once.

use super::{Change, Replica};
use crate::{MemberName, ReplicaId, Rules, Service};

/// The reason why a member cannot continue with a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyRefusal {
    /// The copy belongs to another cluster, or to another restore.
    #[error("it has another history")]
    OtherHistory,
    /// The copy lacks a group record, a gap or a discarded record that the member has.
    #[error("it is older than the data of this replica")]
    Older,
    /// The group of the copy does not have this member.
    #[error("this replica was removed")]
    Removed,
}

impl<S: Service> Replica<S> {
    /// Turns this copy into the next state of the member `id`, whose present state is `own`. Returns the
    /// change that has added the records of `own`. After an error, the copy is unchanged.
    pub(crate) fn continue_as(
        &mut self,
        rules: &Rules,
        id: ReplicaId,
        own: &Self,
    ) -> Result<Change<S>, CopyRefusal> {
        if self.history.secret != own.history.secret || self.timeline() != own.timeline() {
            return Err(CopyRefusal::OtherHistory);
        }
        if self.epoch() < own.epoch()
            || !self.has_gaps_of(own)
            || !rules.may_install(self.replica_ts(), own.discarded())
        {
            return Err(CopyRefusal::Older);
        }
        let name = MemberName { id, generation: own.member_epoch().generation };
        if self.group().is_some_and(|group| group.name_of(id) != Some(name)) {
            return Err(CopyRefusal::Removed);
        }

        self.membership_state.take_place_of(&own.membership_state);
        // A member keeps its own promises in the vote, and never takes over those in a copy.
        self.votes = own.votes.clone();
        let replay = self.add_records_of(rules, own);
        if let Some(group) = self.group().filter(|group| group.epoch > own.epoch()).cloned() {
            self.enter(rules, &group, true);
        }
        Ok(replay)
    }

    fn has_gaps_of(&self, other: &Self) -> bool {
        other.gaps().iter().all(|gap| gap.end <= self.replica_ts().get(gap.origin))
    }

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
