//! Trials of the store and of its time: each step is compared with the plain store, and is followed by a long
//! pause.

use super::{Outcome, Trial, visit};
use crate::{
    application::Payload,
    node::vote_step::open,
    properties::store::{is_tick, operation, store},
    store::{TTL_MS, plain::PlainStore},
};
use chinwag_proto::{AppliedUpdate, Input, OrderedRequest, Phase, Service, Timestamp, Update};

impl Trial<'_> {
    /// The value and the decisions of the open proposal are those of the plain store.
    pub(super) fn compare_with_plain_store(&self) -> Outcome {
        let decided = self.decided();
        if decided.is_empty() && self.before.replica.value() == self.after.replica.value() {
            return Ok(());
        }
        let mut plain = self.plain_store();
        if let Some(store) = store(self.ghost) {
            plain.check(store)?;
        }
        let mut so_far = Vec::new();
        for record in decided {
            let request = self.after.sequencer.requests.get(&record.update.id);
            let asked = request.and_then(|request| request.update.op.of_store());
            if let (Some(asked), Some(decided)) = (asked, operation(record)) {
                plain.after(&so_far).check_decision(&so_far, asked, decided)?;
                so_far.push(decided.clone());
            }
        }
        Ok(())
    }

    fn plain_store(&self) -> PlainStore {
        let mut plain = PlainStore::default();
        let value_ts = self.after.replica.value_ts();
        for tag in self.ghost.order() {
            let mut records =
                self.ghost.records().filter(|r| r.update.op.tag == *tag && value_ts.covers(&r.ts));
            if let Some(first) = records.next()
                && let Some(op) = operation(first)
            {
                let Update { id, ref prev, time_ms, .. } = first.update;
                plain.apply(AppliedUpdate { op, id, prev, ts: &first.ts, time_ms });
                records.for_each(|further| plain.add_record(id, &further.ts));
            }
        }
        plain
    }

    /// Lets the time of all leases pass after a step, without and with a waiting client, and at a reader.
    pub(super) fn try_stopwatches(&self) -> Outcome {
        let timeouts = self.after.replica.value().timeouts();
        if self.ghost.clock.is_none() || timeouts.is_empty() {
            return Ok(());
        }

        let late = self.then(Input::Clock(0)).then(Input::Clock(TTL_MS.into()));
        let is_idle = matches!(late.before.sequencer.phase, Phase::Leader { .. })
            && open(&late.before).is_none();
        let ticks = |step: &Self| step.decided().iter().any(|record| is_tick(record));
        ensure!(ticks(&late) == is_idle, "omits a tick that is due");

        let update = visit(Payload::Ordered, self.after.replica.period(), Timestamp::zero(1));
        let busy = late.again(|state| {
            state.sequencer.requests.insert(update.id, OrderedRequest { update, replies: true });
        });
        let last = busy.before.replica.votes().accepted.as_ref();
        let follows_tick = last.is_some_and(|last| last.records.iter().any(|r| is_tick(r)));
        ensure!(ticks(&busy) == (is_idle && !follows_tick), "takes no turns with a waiting client");

        let reader = self.reader();
        let mut state = self.after.clone();
        reader.on_clock(&mut state, 0, &mut Default::default());
        ensure!(!reader.needs_clock(&state), "measures time although it must not lead");
        Ok(())
    }
}
