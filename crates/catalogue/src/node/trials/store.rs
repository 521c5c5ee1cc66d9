//! Trials of the store and of its time: each step is compared with the plain store, and is tried with other
//! stopwatches.

use super::{Outcome, Trial, visit};
use crate::{
    application::Payload,
    node::vote_step::open,
    properties::store::{is_tick, operation, store},
    store::plain::PlainStore,
};
use chinwag_proto::{
    AppliedUpdate, Input, Message, OrderedRequest, Phase, Service, Stopwatch, TICK_INTERVAL_MS,
    TICK_MS_MAX, Timestamp, Update,
};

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

    /// Tries a step with a stopwatch that is due or not, and valid or older than the last position. Then
    /// tries it with a waiting client, and at replicas that must not lead.
    pub(super) fn try_stopwatches(&self) -> Outcome {
        let is_timed =
            matches!(self.input, Input::Clock(_) | Input::Message(_, Message::Sequencing(_)));
        if self.ghost.clock.is_none() || !is_timed {
            return Ok(());
        }
        self.check_stopwatch()?;
        let ordered = self.before.replica.replica_ts().ordered();
        for position in ordered.saturating_sub(1)..=ordered {
            for elapsed_ms in [TICK_INTERVAL_MS / 2, TICK_MS_MAX] {
                let is_due = elapsed_ms >= TICK_INTERVAL_MS;
                let stopwatch = Stopwatch { position, elapsed_ms, is_running: true, is_due };
                self.again(|state| state.sequencer.stopwatch = Some(stopwatch))
                    .check_stopwatch()?;
            }
        }
        let update = visit(Payload::Ordered, self.before.replica.period(), Timestamp::zero(1));
        let due = Stopwatch {
            position: ordered,
            elapsed_ms: TICK_MS_MAX,
            is_running: true,
            is_due: true,
        };
        let busy = self.again(|state| {
            state.sequencer.stopwatch = Some(due);
            state.sequencer.requests.insert(update.id, OrderedRequest { update, replies: true });
        });
        busy.check_stopwatch()?;

        let reader = self.reader();
        let mut state = self.after.clone();
        reader.on_clock(&mut state, TICK_MS_MAX, &mut Default::default());
        ensure!(!reader.needs_clock(&state), "measures time although it must not lead");
        Ok(())
    }

    /// Each measured millisecond enters one tick. Only a position of another leader, which can be a tick with
    /// the same time, drops it.
    fn check_stopwatch(&self) -> Outcome {
        let [before, after] = [&self.before, &self.after];
        let is_clock = matches!(self.input, Input::Clock(_));
        // The first proposal of a view can be that of an earlier leader.
        let own =
            self.accepted().filter(|p| p.ballot.view.leader == self.node.id && p.ballot.count > 1);
        let own_positions: u64 = own.map(|proposal| proposal.records.len() as u64).sum();
        let [first, last] = [before, after].map(|state| state.replica.replica_ts().ordered());
        let valid = before
            .sequencer
            .stopwatch
            .filter(|old| old.position == first && first + own_positions == last);
        let measured_ms = match (valid, &self.input) {
            (Some(old), Input::Clock(ms)) if old.is_running => {
                (old.elapsed_ms + ms).min(TICK_MS_MAX)
            }
            _ => valid.map_or(0, |old| old.elapsed_ms),
        };

        let value = after.replica.value();
        let kept = after.sequencer.stopwatch.filter(|new| new.position == last);
        let follows_tick = after
            .replica
            .votes()
            .accepted
            .iter()
            .any(|last| last.records.iter().any(|r| is_tick(r)));
        let must_yield = follows_tick
            && after.sequencer.requests.len() > self.node.stalled_requests(after).count();
        if let Some(tick) = self.decided().into_iter().find(|record| is_tick(record)) {
            self.plain_store().check_tick(measured_ms, operation(tick))?;
            let restarted = Stopwatch { is_running: is_clock, ..Stopwatch::at(last) };
            ensure!(kept == Some(restarted), "keeps {kept:?} after its tick");
            let is_needed = measured_ms >= TICK_INTERVAL_MS
                || value.tick_interval_ms() == 0
                || valid.is_some_and(|old| old.is_due);
            ensure!(is_needed && !must_yield, "ticks too early, or twice while a client waits");
        } else if value.tick(0).is_some() {
            let kept_ms = kept.map_or(0, |new| new.elapsed_ms);
            ensure!(
                kept_ms == measured_ms,
                "has measured {measured_ms} ms, and keeps {kept_ms} ms"
            );
            let is_due =
                measured_ms >= TICK_INTERVAL_MS || is_clock && value.tick_interval_ms() == 0;
            let is_idle = matches!(after.sequencer.phase, Phase::Leader { barrier: None, .. })
                && open(after).is_none();
            let had_turn =
                !self.decided().is_empty() && measured_ms >= TICK_INTERVAL_MS && !must_yield;
            let becomes_due = is_clock && valid.is_none_or(|old| !old.is_due);
            ensure!(!(had_turn || is_due && becomes_due && is_idle), "omits a tick that is due");
        } else if before.sequencer.stopwatch.is_none() {
            ensure!(!self.node.needs_clock(after), "begins to measure time without a deadline");
        } else if is_clock
            && valid.is_some_and(|old| !old.is_due)
            && measured_ms >= TICK_INTERVAL_MS
        {
            ensure!(kept.is_none(), "measures time without a deadline");
        }
        Ok(())
    }
}
