//! Runs one step of a Rust front end and the same step of the proved function `handle_client`, and compares
//! the results. `translate.rs` converts the timestamps.

use crate::{
    coq::{self, ClientMessage, Effect, Id},
    error::Mismatch,
    oracle::{Oracle, compare_fields, ensure_equal},
    service::params,
    translate::{Translated, Translator, proved_refusal, unexpected},
    value::CoqValue,
};
use chinwag_proto::{
    Destination, Effects, Event, Message, Sender, Timer,
    causal::{Cancel, FrontEnd, FrontEndState, RequestId, Routing, Serial, Timestamp, Update},
    membership::Period,
    node::{Input, Steps},
    service::{Hashable, Request},
};

/// A call of a front end.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every step has an input")]
pub enum ClientInput<S: Hashable> {
    /// The input of [`FrontEnd::handle`].
    Handle(Input<S>),
    /// The argument of [`FrontEnd::on_period`].
    LearnPeriod(Period),
    /// The number of the request for [`FrontEnd::renew`]. Its message is addressed to any member.
    Relabel(u64),
    /// A restart with [`FrontEnd::resume`], which keeps the timestamp and the next number.
    Resume,
}

impl Oracle {
    /// Starts a session that has seen `ts`, and compares its state with the proved one.
    pub fn start_client<S: Hashable>(
        &self,
        front_end: &FrontEnd,
        ts: &Timestamp,
    ) -> Result<FrontEndState<S>, Mismatch> {
        let state = front_end.start(ts.clone());

        let (_, (ts, rust)) =
            Translator::run(|this| Ok((this.ts(ts), this.client_state(&state)?)))?;
        let arguments = [constants(front_end)?.encode(), ts.encode(), 0_u64.encode()];
        compare_states(&rust, &self.call("resume", arguments)?).map(|()| state)
    }

    /// Passes an input to a front end, and compares the step with the proved one. Returns the state after the
    /// step and its effects.
    pub fn client_step<S: Hashable>(
        &self,
        front_end: &FrontEnd,
        before: &FrontEndState<S>,
        input: &ClientInput<S>,
    ) -> Result<(FrontEndState<S>, Effects<S>), Mismatch> {
        let mut after = before.clone();
        let mut fx = Effects::default();
        match input {
            ClientInput::Handle(input) => {
                fx = self.driver.get().client(front_end, &mut after, input.clone());
            }
            ClientInput::LearnPeriod(period) => front_end.on_period(&mut after, *period),
            ClientInput::Relabel(number) => {
                let message = front_end.renew(&mut after, *number);
                fx.sends.extend(message.map(|message| (Destination::AnyMember, message)));
            }
            ClientInput::Resume => after = front_end.resume(after.ts, after.next),
        }

        let (translator, (state, given, rust)) = Translator::run(|this| {
            let rust = coq::Reaction {
                state: this.client_state(&after)?,
                events: this.client_events(&fx)?,
                effects: this.client_effects(&fx)?,
            };
            Ok((this.client_state(before)?, this.client_input(before, input)?, rust))
        })?;
        let mut proved = match given {
            Some(given) => {
                let constants = constants(front_end)?.encode();
                let arguments = [params(&translator), constants, state.encode(), given.encode()];
                self.call("handle_client", arguments)?
            }
            None => coq::Reaction { state, events: Vec::new(), effects: Vec::new() },
        };

        // Rust has a list for each kind of effect, and its runtime addresses a relabelled update.
        proved.effects.retain(|effect| !matches!(effect, Effect::Begins(..)));
        proved.effects.sort_by_key(|effect| {
            (matches!(effect, Effect::CancelTimer(_)), matches!(effect, Effect::StartTimer(_)))
        });
        if let (ClientInput::Relabel(_), [Effect::Send(to, _)]) = (input, &mut proved.effects[..]) {
            *to = coq::Destination::AnyMember;
        }

        compare_states(&rust.state, &proved.state)?;
        compare_fields!(Reaction, &rust, proved, {
            events: "results", effects: "messages and timers"
        }, except state);
        Ok((after, fx))
    }
}

fn compare_states(rust: &coq::ClientState, proved: &coq::ClientState) -> Result<(), Mismatch> {
    compare_fields!(ClientState, rust, proved, {
        ts: "timestamp", next: "next number", outbox: "queued requests", open: "requests in flight",
        contact: "contact", label: "period"
    }, except);
    Ok(())
}

impl<S: Hashable> Translator<S> {
    /// Translates an input. Returns `None` if the front end must treat it like a lost message.
    fn client_input(
        &self,
        state: &FrontEndState<S>,
        input: &ClientInput<S>,
    ) -> Translated<Option<coq::ClientInput>> {
        use coq::ClientInput as Proved;

        let input = match input {
            ClientInput::Handle(input) => input,
            ClientInput::LearnPeriod(period) => {
                return Ok(Some(Proved::LearnPeriod((*period).into())));
            }
            ClientInput::Relabel(number) => return Ok(Some(Proved::Relabel(*number))),
            ClientInput::Resume => return Ok(Some(Proved::Resume)),
        };
        Ok(Some(match input {
            Input::Request(request) => Proved::Request(self.request(request, state.label.time_ms)),
            Input::Cancel(Cancel::Queued { index }) => Proved::CancelQueued(*index as u64),
            Input::Cancel(Cancel::InFlight { number }) => Proved::CancelInFlight(*number),
            Input::Timer(Timer::Retry { number }) => Proved::RetryTimer(*number),
            Input::Message(Sender::Replica(_), Message::UpdateReply { id, ts, .. }) => {
                Proved::UpdateReply(request_id(*id, 0)?, self.ts(ts))
            }
            Input::Message(Sender::Replica(_), Message::QueryReply { id, ts, answer }) => {
                Proved::QueryReply(request_id(*id, 0)?, self.answers.number(answer), self.ts(ts))
            }
            Input::Message(Sender::Replica(_), Message::Refused { id, reason }) => {
                let Some(reason) = proved_refusal(*reason) else { return Ok(None) };
                Proved::Refused(request_id(*id, 0)?, reason)
            }
            Input::Message(Sender::FrontEnd(_), Message::Tell { ts, body }) => {
                Proved::Tell(self.ts(ts), self.bodies.number(body))
            }
            Input::Message(..)
            | Input::Timer(Timer::Gossip { .. } | Timer::Order)
            | Input::Trim(_)
            | Input::Clock(_)
            | Input::Expiry(_) => return Ok(None),
        }))
    }

    fn client_state(&self, state: &FrontEndState<S>) -> Translated<coq::ClientState> {
        let FrontEndState { ts, next, outbox, in_flight, contact, label } = state;
        let open = in_flight.iter().map(|(number, sent)| {
            let flight = coq::Flight {
                request: self.request(&sent.request, sent.label.time_ms),
                prev: self.ts(&sent.prev),
                acknowledged: serial(sent.acknowledged)?,
                period: sent.label.period.into(),
            };
            Ok((*number, flight))
        });

        Ok(coq::ClientState {
            ts: self.ts(ts),
            next: *next,
            outbox: outbox.iter().map(|request| self.request(request, label.time_ms)).collect(),
            open: open.collect::<Translated<_>>()?,
            contact: contact.0.into(),
            label: label.period.into(),
        })
    }

    fn request(&self, request: &Request<S>, time_ms: u64) -> coq::Request {
        let number = |op: &S::Op| self.ops.number(&(op.clone(), time_ms));
        match request {
            Request::Update(op) => coq::Request::RequestUpdate(number(op)),
            Request::Independent(op) => coq::Request::RequestIndependent(number(op)),
            Request::Query(_) => coq::Request::RequestQuery,
            Request::Tell { to, body } => coq::Request::RequestTell(to.0, self.bodies.number(body)),
        }
    }

    fn client_events(&self, fx: &Effects<S>) -> Translated<Vec<coq::ClientEvent>> {
        let event = |event: &Event<S>| match event {
            Event::Acknowledged { id, ts, .. } => {
                Ok(coq::ClientEvent::Acknowledged(request_id(*id, 0)?, self.ts(ts)))
            }
            Event::Answered { id, answer, ts } => {
                let answer = self.answers.number(answer);
                Ok(coq::ClientEvent::Answered(request_id(*id, 0)?, answer, self.ts(ts)))
            }
            Event::Told { body } => Ok(coq::ClientEvent::Told(self.bodies.number(body))),
            Event::StateLost { .. } | Event::Panicked(_) | Event::QueryRefused { .. } => {
                Err(unexpected(format!("{event:?}")))
            }
        };
        fx.events.iter().map(event).collect()
    }

    /// Translates the messages of a step, followed by the timers that it starts, and those that it stops.
    fn client_effects(&self, fx: &Effects<S>) -> Translated<Vec<Effect>> {
        let number = |timer: &Timer| match timer {
            Timer::Retry { number } => Ok(*number),
            Timer::Gossip { .. } | Timer::Order => Err(unexpected(format!("{timer:?}"))),
        };
        let sent = fx.sends.iter().map(|(to, message)| self.client_message(*to, message));
        let started = fx.start_timers.iter().map(|timer| number(timer).map(Effect::StartTimer));
        let stopped = fx.cancel_timers.iter().map(|timer| number(timer).map(Effect::CancelTimer));
        sent.chain(started).chain(stopped).collect()
    }

    fn client_message(&self, to: Destination, message: &Message<S>) -> Translated<Effect> {
        let unexpected = || unexpected(format!("{message:?} to {to:?}"));
        let to = match (to, message) {
            (Destination::FrontEnd(to), Message::Tell { ts, body }) => {
                return Ok(Effect::SendTell(to.0, self.ts(ts), self.bodies.number(body)));
            }
            (Destination::FrontEnd(_), _) => return Err(unexpected()),
            (Destination::Replica(to), _) => coq::Destination::ToReplica(to.0.into()),
            (Destination::AnyMember, _) => coq::Destination::AnyMember,
            (Destination::AnyReplica, _) => coq::Destination::AnyReplica,
        };

        let message = match message {
            Message::Update(Update { id, period, time_ms, acknowledged, prev, op }) => {
                ClientMessage::UpdateMessage(coq::Update {
                    id: request_id(*id, *period)?,
                    ack: serial(*acknowledged)?,
                    prev: self.ts(prev),
                    op: self.ops.number(&(op.clone(), *time_ms)),
                })
            }
            Message::Query { id, prev, .. } => {
                ClientMessage::QueryMessage(request_id(*id, 0)?, self.ts(prev))
            }
            _ => return Err(unexpected()),
        };
        Ok(Effect::Send(to, message))
    }
}

fn constants(front_end: &FrontEnd) -> Translated<coq::FrontEnd> {
    let FrontEnd { id, incarnation, membership, routing, copies, is_shared, limits } = *front_end;
    Ok(coq::FrontEnd {
        id: id.0,
        incarnation: serial(Serial { incarnation, number: 0 })?,
        replica_count: membership.replicas.into(),
        members: membership.members().map(|member| member.0.into()).collect(),
        home: match routing {
            Routing::Home(replica) => Some(replica.0.into()),
            Routing::Any => None,
        },
        copies: copies.into(),
        is_shared,
        in_flight_max: limits.in_flight as u64,
    })
}

fn request_id(id: RequestId, period: Period) -> Translated<Id> {
    Ok(Id { client: id.client.0, period: period.into(), serial: serial(id.serial)? })
}

/// Returns `incarnation * 2^48 + number`. A rank would not do, because the proved front end computes with
/// serial numbers.
fn serial(Serial { incarnation, number }: Serial) -> Translated<u64> {
    if incarnation >> 16 > 0 || number >> 48 > 0 {
        return Err(Mismatch::Unproved("idempotency keys, or serial numbers of this size"));
    }
    Ok((incarnation as u64) << 48 | number)
}
