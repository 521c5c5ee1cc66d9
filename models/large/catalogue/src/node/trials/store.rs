//! Trials of the key-value store. A *trial* tries further inputs on a clone of a replica: see `mod.rs`.
//!
//! Each step is compared with [`ReferenceStore`], a sequential reference implementation. Then enough time
//! passes for all leases to expire, and the leader must propose a *tick*, the ordered update that ends them.

use super::{Outcome, Trial, trial_update};
use crate::{
    application::Payload,
    node::consensus_step::open_proposal,
    properties::store::{is_tick, operation, store},
    store::{TTL_MS, reference::ReferenceStore},
};
use chinwag_proto::{
    causal::{Timestamp, Update},
    node::Input,
    ordered::{OrderedRequest, Phase},
    service::{AppliedUpdate, Service},
};

impl Trial<'_> {
    /// The replica's value, and the decisions that it proposes in this step, match the reference store.
    pub(super) fn compare_with_reference_store(&self) -> Outcome {
        let decided = self.decided();
        if decided.is_empty() && self.before.durable.value() == self.after.durable.value() {
            return Ok(());
        }

        let mut reference = self.reference_store();
        if let Some(store) = store(self.ghost) {
            reference.check(store)?;
        }

        let mut so_far = Vec::new();
        for record in decided {
            let request = self.after.consensus.requests.get(&record.update.id);
            let asked = request.and_then(|request| request.update.op.as_store_op());
            if let (Some(asked), Some(decided)) = (asked, operation(record)) {
                reference.after(&so_far).check_decision(&so_far, asked, decided)?;
                so_far.push(decided.clone());
            }
        }
        Ok(())
    }

    /// Builds the reference store from the updates that the replica has applied, in the same order.
    fn reference_store(&self) -> ReferenceStore {
        let mut reference = ReferenceStore::default();
        let value_ts = self.after.durable.value_ts();

        for tag in self.ghost.order() {
            let mut records =
                self.ghost.records().filter(|r| r.update.op.tag == *tag && value_ts.covers(&r.ts));
            if let Some(first) = records.next()
                && let Some(op) = operation(first)
            {
                let Update { id, ref prev, time_ms, .. } = first.update;
                reference.apply(AppliedUpdate { op, id, prev, ts: &first.ts, time_ms });
                records.for_each(|further| reference.add_record(id, &further.ts));
            }
        }
        reference
    }

    /// Lets all leases run out. An idle leader must propose a tick, but must alternate between ticks and the
    /// updates of waiting clients. A read replica must not measure time at all.
    pub(super) fn try_stopwatches(&self) -> Outcome {
        let timeouts = self.after.durable.value().timeouts();
        if self.ghost.clock.is_none() || timeouts.is_empty() {
            return Ok(());
        }

        let late = self.then(Input::Clock(0)).then(Input::Clock(TTL_MS.into()));
        let is_idle = matches!(late.before.consensus.phase, Phase::Leader { .. })
            && open_proposal(&late.before).is_none();
        let ticks = |step: &Self| step.decided().iter().any(|record| is_tick(record));
        ensure!(
            ticks(&late) == is_idle,
            "{} after {TTL_MS} ms, when the lease from position {} has run out",
            if is_idle {
                "is an idle leader, but proposes no tick"
            } else {
                "proposes a tick out of turn"
            },
            timeouts[0].position
        );

        let update =
            trial_update(Payload::Ordered, self.after.durable.period(), Timestamp::zero(1));
        let busy = late.rerun_with(|state| {
            state.consensus.requests.insert(update.id, OrderedRequest { update, replies: true });
        });
        let last = busy.before.durable.acceptor().accepted.as_ref();
        let follows_tick = last.is_some_and(|last| last.records.iter().any(|r| is_tick(r)));
        ensure!(ticks(&busy) == (is_idle && !follows_tick), "takes no turns with a waiting client");

        let read_replica = self.read_replica();
        let mut state = self.after.clone();
        read_replica.on_clock(&mut state, 0, &mut Default::default());
        ensure!(!read_replica.needs_clock(&state), "measures time although it must not lead");
        Ok(())
    }
}
