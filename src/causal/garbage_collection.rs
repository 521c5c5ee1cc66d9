//! Garbage collection: when records leave the update log, and identifiers leave the executed operation table.
//! Without it, both would grow with every update.
//!
//! A timestamp stands for a set of records here: `[2,1]` means the first two records of rm0 and the first one
//! of rm1. A record is *blocked* if it is in the log but not applied yet.

use crate::{
    Effects,
    causal::{Replica, ReplicaManager, Timestamp, VolatileState},
    node::Change,
    service::Service,
};

impl ReplicaManager<'_> {
    /// Discards the records that are applied here, and that every replica manager is known to have received.
    pub fn collect<S: Service>(
        &self,
        replica: &mut Replica<S>,
        state: &VolatileState<S>,
        fx: &mut Effects<S>,
    ) {
        let upto = self.pacing.discardable_part(&self.known_everywhere(replica, state), replica);

        // There is work to do if more records have reached all replica managers, or if a record that an
        // earlier call had to keep, because it was blocked, has been applied since.
        let has_nothing_to_discard = upto <= replica.everywhere && !replica.log.has_applied_late();
        if !has_nothing_to_discard {
            replica.discard(&upto);
            fx.journal.push(Change::Discard { upto });
        }
    }

    /// Returns the records that every replica manager is known to have: the minimum of each column of the
    /// timestamp table.
    pub fn known_everywhere<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &VolatileState<S>,
    ) -> Timestamp {
        let mut everywhere = replica.replica_ts.clone();
        for peer in &self.keeps_records_for {
            everywhere.meet(&state.timestamp_table[peer.index()]);
        }
        everywhere
    }
}

impl<S: Service> Replica<S> {
    /// Discards the applied records up to `upto`, which every replica manager has.
    pub fn discard(&mut self, upto: &Timestamp) {
        self.everywhere.merge(upto);
        self.remove_records(upto);
    }

    /// Removes the applied records up to `upto` from the log, along with the identifiers of the earlier
    /// requests that these records acknowledge.
    pub fn remove_records(&mut self, upto: &Timestamp) {
        // Differs from the textbook, which waits until all replica managers have *applied* a record. Gossip
        // tells only that they have received it, and that suffices if each one keeps the records that it has
        // not applied itself (`docs/learn/corner-cases.md#c13-a-log-record-is-discarded-last`).
        let mut removed = self.log.remove_applied(upto);

        // Differs from the textbook: an identifier outlives its record. Otherwise a late copy of request 1
        // would look new, and be applied twice. So request 2 says "my earlier requests are finished"
        // (`acknowledged`), and identifier 1 leaves with the record of request 2. This is safe for two
        // reasons:
        //
        // - Every replica manager has record 2, and so ignores request 1 from now on (`is_new`).
        // - If one had recorded request 1 before, that record has arrived here (`update_timestamp_table`).
        //
        // The proof is `egc_safe` in `proofs`. Ladin et al. assume a maximum message delay instead.
        //
        // Neither reason holds for a *trimmed* record, which is removed although an absent member still lacks
        // it. So only the records that every replica manager has may release identifiers.
        removed.retain(|record| record.key().seq <= self.everywhere.get(record.origin));
        self.executed.remove_if(removed.iter().map(|record| &record.update), |id, acknowledged| {
            id.serial < acknowledged && !self.log.has_blocked(id)
        });

        // The service may now drop data that it kept only to resolve concurrent updates, such as tombstones.
        // It relies on having applied all that a replica manager had accepted before it received a settled
        // update. These records have arrived here, but a blocked one may be among them.
        if self.log.blocked_count() == 0 {
            let mut settled = self.everywhere.clone();
            settled.meet(&self.value_ts);
            self.value.settle(&settled);
        }
    }
}
