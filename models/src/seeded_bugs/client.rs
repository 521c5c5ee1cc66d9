//! Seeded bugs of a front end, which is the client's side of the protocol. Each changes the input before the
//! real step, or the state and the effects after it, so the protocol needs no switch for them.
//!
//! The table `BUGS` in `mod.rs` describes each bug.

use chinwag_proto::{
    Destination, Effects, Event, Message, Timer,
    causal::{FrontEnd, FrontEndState, ReplicaId, Timestamp},
    node::Input,
    service::{Request, Service},
};

/// A seeded bug of a front end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table `BUGS` describes each one")]
pub enum ClientBug {
    DoesNotWait,
    IgnoresReplies,
    IgnoresAnswers,
    IgnoresOtherClients,
    IgnoresPositions,
    IgnoresIncarnations,
    OverwritesWithReply,
    OverwritesWithOtherClient,
    AcknowledgesOpenRequests,
    NeverAcknowledges,
    RetriesWithNewNumber,
    RetriesWithNextNumber,
    RetriesInLaterPeriod,
    RetriesWithNewDependencies,
    UpdatesAtFirstReplica,
    NeverFailsOver,
    IgnoresLimit,
    AllowsOneRequest,
}

impl ClientBug {
    /// Runs one step of a front end with this bug. `fx` must be empty.
    pub(super) fn step<S: Service>(
        self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<S>,
        mut input: Input<S>,
        fx: &mut Effects<S>,
    ) {
        let mut front_end = front_end.clone();
        let zero = Timestamp::zero(state.ts.len());
        let is_retry = matches!(input, Input::Timer(Timer::Retry { .. }));
        let mut hidden_requests = Default::default();
        let mut hidden_ts = None;

        // Tamper with what the handler will see.
        match (self, &mut input) {
            (Self::DoesNotWait, Input::Request(Request::Update(op))) => {
                input = Input::Request(Request::Independent(op.clone()));
            }
            (Self::DoesNotWait, Input::Request(Request::Query(_) | Request::Tell { .. }))
                if state.outbox.is_empty() =>
            {
                hidden_requests = std::mem::take(&mut state.in_flight);
            }
            (Self::IgnoresReplies, Input::Message(_, Message::UpdateReply { ts, .. }))
            | (Self::IgnoresAnswers, Input::Message(_, Message::QueryReply { ts, .. }))
            | (Self::IgnoresOtherClients, Input::Message(_, Message::Tell { ts, .. })) => {
                hidden_ts = Some(std::mem::replace(ts, zero));
            }
            (Self::IgnoresPositions, Input::Message(_, Message::UpdateReply { ts, .. })) => {
                hidden_ts = Some(ts.clone());
                ts.set(ReplicaId::SEQUENCER, 0);
            }
            (
                Self::IgnoresIncarnations,
                Input::Message(_, Message::UpdateReply { id, .. } | Message::QueryReply { id, .. }),
            ) => id.serial.incarnation = front_end.incarnation,
            (Self::OverwritesWithReply, Input::Message(_, Message::UpdateReply { .. }))
            | (Self::OverwritesWithOtherClient, Input::Message(_, Message::Tell { .. })) => {
                state.ts = zero;
            }
            (Self::NeverFailsOver, Input::Timer(Timer::Retry { .. })) => {
                // The handler moves on by one, and so arrives at the same replica.
                let members = front_end.membership;
                state.contact = members.after(state.contact, members.replicas - 1);
            }
            (Self::IgnoresLimit, _) => front_end.limits.in_flight = usize::MAX,
            (Self::AllowsOneRequest, _) => front_end.limits.in_flight = 1,
            _ => {}
        }

        front_end.handle(state, input, fx);

        // Restore what was only hidden from the handler.
        state.in_flight.append(&mut hidden_requests);
        if let Some(hidden_ts) = hidden_ts
            && let Some(Event::Acknowledged { ts, .. } | Event::Answered { ts, .. }) =
                fx.events.first_mut()
        {
            *ts = hidden_ts;
        }

        if self == Self::NeverAcknowledges {
            for request in state.in_flight.values_mut() {
                request.acknowledged.number = 0;
            }
        }

        // Tamper with the outgoing requests.
        let unused_number = state.next;
        for (to, message) in &mut fx.sends {
            let id = match message {
                Message::Update(update) => {
                    match self {
                        Self::AcknowledgesOpenRequests => {
                            update.acknowledged.number = update.id.serial.number + 1;
                        }
                        Self::NeverAcknowledges => update.acknowledged.number = 0,
                        Self::UpdatesAtFirstReplica => *to = Destination::Replica(ReplicaId(0)),
                        Self::RetriesInLaterPeriod => update.period = state.label.period,
                        Self::RetriesWithNewDependencies => update.prev = state.ts.clone(),
                        _ => {}
                    }
                    &mut update.id
                }
                Message::Query { id, .. } => id,
                _ => continue,
            };
            match self {
                Self::RetriesWithNewNumber if is_retry => id.serial.number = unused_number,
                Self::RetriesWithNextNumber if is_retry => id.serial.number += 1,
                _ => {}
            }
            state.next = state.next.max(id.serial.number + 1);
        }
    }
}
