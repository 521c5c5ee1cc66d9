//! Converts messages and states between their two forms. Hosts and sessions use *erased* types, which hide
//! the service behind a vtable. The models and the proved functions need the service's concrete types.

use chinwag_node::protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService};
use chinwag_proto::{
    Event, Message,
    causal::{FrontEndState, InFlight, LogRecord, Update, VolatileState, WaitingQuery},
    node::{Change, Input, ReplicaState},
    ordered::{ConsensusState, OrderedRequest, Phase, Proposal},
    service::{Converter, Request, Service},
};
use std::sync::Arc;

/// Converts from the service `A` to the service `B`.
pub struct Conversion<A: Service, B: Service> {
    value: fn(A) -> B,
    op: fn(&A::Op) -> B::Op,
    query: fn(&A::Query) -> B::Query,
    answer: fn(&A::Answer) -> B::Answer,
}

/// Returns the conversion from erased types to those of `S`. It panics on data of another service.
pub fn typed<S: Service>() -> Conversion<ErasedService, S> {
    Conversion {
        value: ErasedService::into_typed::<S>,
        op: |op| op.get::<S>().clone(),
        query: |query| query.get::<S>().clone(),
        answer: |answer| answer.get::<S>().clone(),
    }
}

/// Returns the conversion from the types of `S` to erased ones.
pub fn erased<S: Service>() -> Conversion<S, ErasedService> {
    Conversion {
        value: ErasedService::new::<S>,
        op: |op| ErasedOp::new::<S>(op.clone()),
        query: |query| ErasedQuery::new::<S>(query.clone()),
        answer: |answer| ErasedAnswer::new::<S>(answer.clone()),
    }
}

impl<A: Service, B: Service> Conversion<A, B> {
    /// Converts a message.
    pub fn message(&self, message: &Message<A>) -> Message<B> {
        let mut converter = Converter::<A, B, _, !> {
            context: self,
            op: |own, op| Ok((own.op)(op)),
            query: |own, query| Ok((own.query)(query)),
            answer: |own, answer| Ok((own.answer)(answer)),
            records: |own, log| Ok(own.records(log)),
        };
        let Ok(converted) = converter.message(message);
        converted
    }

    /// Converts messages, each with its sender or its destination.
    pub fn messages<Party: Copy>(&self, all: &[(Party, Message<A>)]) -> Vec<(Party, Message<B>)> {
        all.iter().map(|(party, message)| (*party, self.message(message))).collect()
    }

    /// Converts an entry of the journal.
    pub fn change(&self, change: &Change<A>) -> Change<B> {
        match change.clone() {
            Change::Log { replica_ts, records } => {
                Change::Log { replica_ts, records: self.records(&records) }
            }
            Change::Discard { upto } => Change::Discard { upto },
            Change::JoinView { view } => Change::JoinView { view },
            Change::Accept { proposal } => Change::Accept { proposal: self.proposal(&proposal) },
            Change::RaiseBarrier { position } => Change::RaiseBarrier { position },
            Change::PassGap { gap } => Change::PassGap { gap },
            Change::EnterEpoch { configuration, is_member } => {
                Change::EnterEpoch { configuration, is_member }
            }
            Change::Leave { command } => Change::Leave { command },
            Change::Trim { upto } => Change::Trim { upto },
        }
    }

    /// Converts the input of a step.
    pub fn input(&self, input: &Input<A>) -> Input<B> {
        match input.clone() {
            Input::Message(sender, message) => Input::Message(sender, self.message(&message)),
            Input::Timer(timer) => Input::Timer(timer),
            Input::Request(request) => Input::Request(self.request(&request)),
            Input::Cancel(cancel) => Input::Cancel(cancel),
            Input::Trim(upto) => Input::Trim(upto),
            Input::Clock(time_ms) => Input::Clock(time_ms),
            Input::Expiry(op) => Input::Expiry((self.op)(&op)),
        }
    }

    /// Converts the request of a program.
    pub fn request(&self, request: &Request<A>) -> Request<B> {
        match request {
            Request::Update(op) => Request::Update((self.op)(op)),
            Request::Independent(op) => Request::Independent((self.op)(op)),
            Request::Query(query) => Request::Query((self.query)(query)),
            Request::Tell { to, body } => Request::Tell { to: *to, body: body.clone() },
        }
    }

    /// Converts an event.
    pub fn event(&self, event: Event<A>) -> Event<B> {
        match event {
            Event::Acknowledged { id, ts, decided } => {
                Event::Acknowledged { id, ts, decided: decided.as_ref().map(self.op) }
            }
            Event::Answered { id, answer, ts } => {
                Event::Answered { id, answer: (self.answer)(&answer), ts }
            }
            Event::Told { body } => Event::Told { body },
            Event::StateLost { known, remembered } => Event::StateLost { known, remembered },
            Event::Panicked(panic) => Event::Panicked(panic),
            Event::QueryRefused { id, reason } => Event::QueryRefused { id, reason },
        }
    }

    /// Converts the state of a client.
    pub fn front_end(&self, state: &FrontEndState<A>) -> FrontEndState<B> {
        let FrontEndState { ts, next, outbox, in_flight, contact, label } = state.clone();
        let outbox = outbox.iter().map(|request| self.request(request)).collect();
        let in_flight = in_flight.into_iter().map(|(number, sent)| {
            let InFlight { request, prev, acknowledged, label } = sent;
            (number, InFlight { request: self.request(&request), prev, acknowledged, label })
        });
        FrontEndState { ts, next, outbox, in_flight: in_flight.collect(), contact, label }
    }

    /// Converts the state of a replica. This reads its whole log.
    pub fn replica_state(&self, state: &ReplicaState<A>) -> ReplicaState<B> {
        let state = state.clone();
        let op = self.op;
        let waiting = state.causal.waiting.into_iter().map(|(id, WaitingQuery { prev, query })| {
            (id, WaitingQuery { prev, query: (self.query)(&query) })
        });

        ReplicaState {
            durable: state.durable.map(self.value, move |own| op(&own)),
            causal: VolatileState {
                timestamp_table: state.causal.timestamp_table,
                waiting: waiting.collect(),
                pending_acks: state.causal.pending_acks,
                unsent: state.causal.unsent,
            },
            epoch_by_peer: state.epoch_by_peer,
            leaving_peers: state.leaving_peers,
            consensus: self.consensus(state.consensus),
            claimed: state.claimed,
        }
    }

    fn consensus(&self, state: ConsensusState<A>) -> ConsensusState<B> {
        let ConsensusState { phase, requests, deferred_proposal, command, stopwatch } = state;
        let optional = |proposal: Option<Arc<Proposal<A>>>| proposal.map(|own| self.proposal(&own));

        let phase = match phase {
            Phase::Follower => Phase::Follower,
            Phase::Candidate { joined } => Phase::Candidate {
                joined: joined.into_iter().map(|(id, accepted)| (id, optional(accepted))).collect(),
            },
            Phase::Leader { count, proposal, accepted_by, barrier } => {
                Phase::Leader { count, proposal: optional(proposal), accepted_by, barrier }
            }
        };
        let requests = requests.into_iter().map(|(id, OrderedRequest { update, replies })| {
            (id, OrderedRequest { update: self.update(&update), replies })
        });

        ConsensusState {
            phase,
            requests: requests.collect(),
            deferred_proposal: optional(deferred_proposal),
            command,
            stopwatch,
        }
    }

    fn update(&self, update: &Update<A>) -> Update<B> {
        update.with_op((self.op)(&update.op))
    }

    fn records(&self, records: &[Arc<LogRecord<A>>]) -> Vec<Arc<LogRecord<B>>> {
        records
            .iter()
            .map(|record| Arc::new(record.with_op((self.op)(&record.update.op))))
            .collect()
    }

    fn proposal(&self, proposal: &Proposal<A>) -> Arc<Proposal<B>> {
        proposal.map(|update| (self.op)(&update.op))
    }
}
