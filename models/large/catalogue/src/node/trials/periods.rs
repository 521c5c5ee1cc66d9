//! Trials of duplicate detection. A *trial* tries further inputs on a clone of a replica: see `mod.rs`.
//!
//! Each update names a *period*, a counter that lets replicas drop old identifiers from the executed
//! operation table. A member accepts only updates in its *window*: its own period and the two next to it. An
//! update gets a second record if its client retries at another replica. A record is *blocked* while it waits
//! for its dependencies.

use super::{
    Outcome, Trial, UNKNOWN_REPLICA, consensus_input, missing_dependency, next_record, request,
    trial_update,
};
use crate::{application::Payload, view::Record};
use chinwag_proto::{
    Message, Refusal,
    causal::{ReplicaId, RequestId, Timestamp, Update},
    membership::{MemberState, Period},
    ordered::{ConsensusMessage, OrderedRequest},
};

impl Trial<'_> {
    pub(super) fn try_periods(&self) -> Outcome {
        self.try_blocked_duplicates()?;
        if self.is_member() && self.entered_epoch() {
            self.try_ordered_retries()?;
        }

        for period in 0..=self.after.durable.period() + 2 {
            if self.is_member() && self.after.durable.leave_request().is_none() {
                self.try_update_in_period(period)?;
            }
            if self.entered_epoch() {
                self.try_period_expiry(period)?;
            }
        }
        Ok(())
    }

    /// A member accepts exactly the updates in its window, and accepting one does not make it forget an
    /// earlier update.
    fn try_update_in_period(&self, period: Period) -> Outcome {
        let replica = &self.after.durable;
        let own = self.node.configuration(replica).entries[self.node.id.index()].period;
        // Use the id of one of the model's clients, so that this client has identifiers in two periods.
        let id = RequestId::in_model(0, u64::MAX);
        let next = self.then(request(Update {
            id,
            ..trial_update(Payload::Noop, period, Timestamp::zero(1))
        }));
        let later = &next.after.durable;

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

    /// An identifier stays in the executed operation table while a second record of its update is blocked.
    fn try_blocked_duplicates(&self) -> Outcome {
        let [before, after] = [&self.before.durable, &self.after.durable];
        for first in self.ghost.records().map(|record| &record.update) {
            if !before.has_executed(first.id) || after.has_executed(first.id) {
                continue;
            }

            let second = Update { prev: missing_dependency(), ..first.clone() };
            let step = self
                .rerun_with(|state| self.add_record(&mut state.durable, UNKNOWN_REPLICA, second));

            let replica = &step.after.durable;
            let is_kept = replica.has_executed(first.id)
                && replica.decided(first.id) == before.decided(first.id);
            ensure!(is_kept, "forgets {:?} although a second record of it is blocked", first.id);
        }
        Ok(())
    }

    /// A retry of an ordered update gets the original outcome, even if its record is blocked, or is void
    /// because the service has panicked.
    fn try_ordered_retries(&self) -> Outcome {
        for (prev, is_void) in [
            (missing_dependency(), false),
            (missing_dependency(), true),
            (Timestamp::zero(1), true),
        ] {
            let mut state = self.after.clone();
            let update = trial_update(Payload::Ordered, state.durable.period(), prev);
            let record = Record {
                is_void,
                ..next_record(&state.durable, ReplicaId::SEQUENCER, update.clone())
            };
            self.append(&mut state.durable, record);

            let forwarded = self.run(
                state.clone(),
                consensus_input(UNKNOWN_REPLICA, ConsensusMessage::Forward(update.clone())),
            );
            ensure!(forwarded.has_no_effect(), "seeks a second position for an ordered update");

            let step = self.run(state, request(update));
            let is_right = step.sent().any(|sent| match sent {
                Message::UpdateReply { decided, .. } => decided.is_some() && !is_void,
                Message::Refused { .. } => is_void,
                _ => false,
            });
            ensure!(is_right, "answers a retried ordered update with {:?}", step.fx.sends);
        }
        Ok(())
    }

    /// When a new configuration no longer needs a period, the replica forgets that period's identifiers and
    /// drops its waiting ordered updates.
    fn try_period_expiry(&self, period: Period) -> Outcome {
        let configuration = self.node.configuration(&self.after.durable);
        let windows =
            configuration.entries.iter().filter(|member| member.state != MemberState::Free);
        let mut window_centres = windows.flat_map(|member| [member.period, member.previous_period]);
        let is_needed = period + 1 >= configuration.period
            || window_centres.any(|centre| centre.abs_diff(period) <= 1);
        let update = trial_update(Payload::Ordered, period, Timestamp::zero(1));
        let id = update.id;

        let mut replica = self.before.durable.clone();
        self.add_record(&mut replica, UNKNOWN_REPLICA, update.clone());
        for change in &self.fx.journal {
            self.driver.commit(&mut replica, self.node.rules(), change);
        }

        let is_kept = replica.has_executed(id);
        ensure!(
            is_kept == is_needed,
            "forgets period {period} too early, or keeps it for too long"
        );
        let is_counted =
            replica.recently_executed_count() > self.after.durable.recently_executed_count();
        ensure!(
            is_counted == (period + 1 >= configuration.period),
            "miscounts the identifiers of period {period}"
        );
        if is_needed {
            return Ok(());
        }

        let request = OrderedRequest { update, replies: true };
        let mut state = self.after.clone();
        state.consensus.requests.insert(id, request.clone());
        let is_stalled = self.node.stalled_requests(&state).any(|stalled| stalled == id);
        ensure!(is_stalled, "would order an update of period {period}, which it has forgotten");

        let step = self.rerun_with(|state| state.consensus.requests.extend([(id, request)]));
        let is_dropped = !step.after.consensus.requests.contains_key(&id);
        ensure!(is_dropped, "keeps a request of period {period}, which no leader can order");
        Ok(())
    }
}
