//! Trials of periods and of the executed operation table: updates of each period, and second records.

use super::{Outcome, STRANGER, Trial, missing_dependency, next_record, request, visit, vote};
use crate::{application::Payload, view::Record};
use chinwag_proto::{
    MemberState, Message, OrderedRequest, Period, Refusal, ReplicaId, RequestId, Sequencing,
    Timestamp, Update,
};

impl Trial<'_> {
    pub(super) fn try_periods(&self) -> Outcome {
        self.try_blocked_duplicates()?;
        if self.is_member() && self.has_entered() {
            self.try_repeated_decisions()?;
        }
        for period in 0..=self.after.replica.period() + 2 {
            if self.is_member() && self.after.replica.leave().is_none() {
                self.try_update_of(period)?;
            }
            if self.has_entered() {
                self.try_expiry_of(period)?;
            }
        }
        Ok(())
    }

    /// A member records exactly the updates of its window, and then still knows all earlier ones.
    fn try_update_of(&self, period: Period) -> Outcome {
        let replica = &self.after.replica;
        let own = self.node.group(replica).entries[self.node.id.index()].period;
        // A client of the model sends the update, so that it has identifiers in two periods.
        let id = RequestId::in_model(0, u64::MAX);
        let next =
            self.then(request(Update { id, ..visit(Payload::Noop, period, Timestamp::zero(1)) }));
        let later = &next.after.replica;
        if period.abs_diff(own) > 1 {
            let refusal = Message::Refused { id, reason: Refusal::OutsideWindow { period: own } };
            let is_refused = later == replica && next.sent().eq([&refusal]);
            ensure!(
                is_refused,
                "is in period {own}, and does not refuse an update of period {period}"
            );
            return Ok(());
        }
        ensure!(
            !later.causal.is_new(id),
            "is in period {own}, and refuses an update of period {period}"
        );
        for old in self.ghost.records().map(|record| record.update.id) {
            let is_kept = later.finished(old.client) == replica.finished(old.client)
                && (replica.known(old).finished
                    || later.has_executed(old) == replica.has_executed(old)
                        && later.timestamp_of(old) == replica.timestamp_of(old)
                        && later.decided(old) == replica.decided(old));
            ensure!(is_kept, "no longer knows {old:?} after an update of period {period}");
        }
        Ok(())
    }

    /// An identifier stays while a second record of its update is blocked.
    fn try_blocked_duplicates(&self) -> Outcome {
        let [before, after] = [&self.before.replica, &self.after.replica];
        for first in self.ghost.records().map(|record| &record.update) {
            if !before.has_executed(first.id) || after.has_executed(first.id) {
                continue;
            }
            let second = Update { prev: missing_dependency(), ..first.clone() };
            let step = self.again(|state| self.add_record(&mut state.replica, STRANGER, second));
            let replica = &step.after.replica;
            let is_kept = replica.has_executed(first.id)
                && replica.decided(first.id) == before.decided(first.id);
            ensure!(is_kept, "forgets {:?} although a second record of it is blocked", first.id);
        }
        Ok(())
    }

    /// A repeated ordered update gets its first outcome, also if its record is blocked, or is void because
    /// the service has panicked.
    fn try_repeated_decisions(&self) -> Outcome {
        for (prev, is_void) in [
            (missing_dependency(), false),
            (missing_dependency(), true),
            (Timestamp::zero(1), true),
        ] {
            let mut state = self.after.clone();
            let update = visit(Payload::Ordered, state.replica.period(), prev);
            let record = Record {
                is_void,
                ..next_record(&state.replica, ReplicaId::SEQUENCER, update.clone())
            };
            self.append(&mut state.replica, record);
            let forwarded =
                self.run(state.clone(), vote(STRANGER, Sequencing::Forward(update.clone())));
            ensure!(forwarded.has_no_effect(), "seeks a second position for an ordered update");
            let step = self.run(state, request(update));
            let is_right = step.sent().any(|sent| match sent {
                Message::UpdateReply { decided, .. } => decided.is_some() && !is_void,
                Message::Refused { .. } => is_void,
                _ => false,
            });
            ensure!(is_right, "answers a repeated ordered update with {:?}", step.fx.sends);
        }
        Ok(())
    }

    /// A new group record ends the identifiers of a period together with its waiting ordered updates.
    fn try_expiry_of(&self, period: Period) -> Outcome {
        let group = self.node.group(&self.after.replica);
        let windows = group.entries.iter().filter(|member| member.state != MemberState::Free);
        let mut middles = windows.flat_map(|member| [member.period, member.previous_period]);
        let is_needed =
            period + 1 >= group.period || middles.any(|middle| middle.abs_diff(period) <= 1);
        let update = visit(Payload::Ordered, period, Timestamp::zero(1));
        let id = update.id;

        let mut replica = self.before.replica.clone();
        self.add_record(&mut replica, STRANGER, update.clone());
        for change in &self.fx.journal {
            self.driver.commit(&mut replica, self.node.rules(), change);
        }
        let is_kept = replica.has_executed(id);
        ensure!(
            is_kept == is_needed,
            "forgets period {period} too early, or keeps it for too long"
        );
        let is_counted =
            replica.recently_executed_count() > self.after.replica.recently_executed_count();
        ensure!(
            is_counted == (period + 1 >= group.period),
            "miscounts the identifiers of period {period}"
        );
        if is_needed {
            return Ok(());
        }

        let request = OrderedRequest { update, replies: true };
        let mut state = self.after.clone();
        state.sequencer.requests.insert(id, request.clone());
        let is_stalled = self.node.stalled_requests(&state).any(|stalled| stalled == id);
        ensure!(is_stalled, "would order an update of period {period}, which it has forgotten");
        let step = self.again(|state| state.sequencer.requests.extend([(id, request)]));
        let is_dropped = !step.after.sequencer.requests.contains_key(&id);
        ensure!(is_dropped, "keeps a request of period {period}, which no leader can order");
        Ok(())
    }
}
