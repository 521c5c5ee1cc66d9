//! Checks a recorded run with the proved checker (`check1` of `proofs/causal/TraceChecker.v`). Every run that
//! the checker accepts is a run of the proved system.
//!
//! The recording need not order the events of different replicas. The checker advances each replica until it
//! needs a message that has not been sent yet, and then turns to the next replica. No event of one replica
//! can disable an event of another, so any order that consumes all events is as good as the real one.

use crate::{
    coq_types::{Id, Out, Work},
    error::Error,
    oracle::Oracle,
    translate::{self, Translator, replay, ts},
    value::{CoqValue, Tag, Value},
};
use chinwag_proto::{
    Effects, Message, Sender, Timer,
    causal::{ReplicaId, RequestId, Timestamp, Update},
    membership::Membership,
    node::{DurableState, Input, ReplicaNode},
    service::Hashable,
};
use std::collections::BTreeMap;

/// An event of one replica.
#[derive(Debug)]
pub struct TraceEvent<S: Hashable> {
    /// The cause of the event.
    pub kind: TraceEventKind<S>,
    /// The requested effects. The checker compares the journal, messages and events, but not the timers.
    pub effects: Effects<S>,
    /// Timestamps after the event: of the replica, of the value, and of the discarded records.
    pub after: [Timestamp; 3],
}

/// The cause of an event.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "only tests keep traces")]
pub enum TraceEventKind<S: Hashable> {
    /// The replica started, for the first time or after a crash.
    Start,
    /// An input arrived.
    Input(Input<S>),
    /// The replica dropped queries that had waited for too long.
    GiveUp(Vec<RequestId>),
}

/// The reason why a trace is not a run of the proved system.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TraceRejection {
    /// No replica could continue. Lists the replicas with remaining events, each with the number of its next
    /// event.
    #[error("no replica's next event can have happened:{}", list_events(.0))]
    Stuck(Vec<(u16, usize)>),
    /// An answer differs from the answer that the proved value gives.
    #[error("event {event} of rm{replica}: the answer is not that of the value")]
    Answer {
        /// The replica.
        replica: u16,
        /// The number of its event.
        event: usize,
    },
    /// An event has an input or an output that the proved system lacks. Contains the number of the replica,
    /// and that of the event.
    #[error("event {1} of rm{0} is none of a replica")]
    Impossible(u16, usize),
    /// The proved checker could not be evaluated.
    #[error(transparent)]
    Failed(#[from] Error),
}

fn list_events(events: &[(u16, usize)]) -> String {
    events.iter().map(|(replica, event)| format!(" event {event} of rm{replica};")).collect()
}

impl Oracle {
    /// Checks that `trace`, which lists each replica with its events in order, is a run of the proved system.
    /// Returns the number of checked events, including one for each update that a client sent.
    ///
    /// # Errors
    ///
    /// If it is not such a run, or the checker cannot be evaluated.
    pub fn check_trace<S: Hashable>(
        &self,
        membership: Membership,
        trace: &[(ReplicaNode, Vec<TraceEvent<S>>)],
    ) -> Result<usize, TraceRejection> {
        let mut checker = Checker::new(self, membership, trace)?;
        let mut next = vec![0; trace.len()];

        loop {
            let mut has_advanced = false;
            for ((node, events), next) in trace.iter().zip(&mut next) {
                while *next < events.len() && checker.step(node, *next, &events[*next])? {
                    has_advanced = true;
                    *next += 1;
                }
            }

            let unfinished =
                trace.iter().zip(&next).filter(|((_, events), next)| **next < events.len());
            let unfinished: Vec<_> =
                unfinished.map(|((node, _), next)| (node.id.0, *next)).collect();
            if unfinished.is_empty() {
                return Ok(checker.checked);
            }
            if !has_advanced {
                return Err(TraceRejection::Stuck(unfinished));
            }
        }
    }
}

struct Checker<'a, S: Hashable> {
    oracle: &'a Oracle,
    membership: Membership,
    params: Value,
    /// The Coq function that tests two operations for equality.
    same_op: Value,
    translator: Translator<S>,
    queries: BTreeMap<RequestId, &'a S::Query>,
    /// The state of the checker in Coq, which Rust only passes on.
    state: Value,
    checked: usize,
}

impl<'a, S: Hashable> Checker<'a, S> {
    fn new(
        oracle: &'a Oracle,
        membership: Membership,
        trace: &'a [(ReplicaNode, Vec<TraceEvent<S>>)],
    ) -> Result<Self, Error> {
        let inputs = || {
            trace.iter().flat_map(|(_, events)| events).filter_map(|e| match &e.kind {
                TraceEventKind::Input(input) => Some(input),
                _ => None,
            })
        };
        let nothing = DurableState::empty(membership.replicas.into());
        let translator = Translator::from_inputs(&nothing, std::iter::empty(), inputs());
        let queries = inputs().filter_map(|input| match input {
            Input::Message(_, Message::Query { id, query, .. }) => Some((*id, query)),
            _ => None,
        });

        let params = oracle.params(membership);
        let call = |function, arguments| oracle.program.call(function, arguments, oracle.depth_max);
        let state = call(oracle.trace_start, vec![params.clone()])?;
        let same_op = call(oracle.same_op, Vec::new())?;
        let queries = queries.collect();
        let mut checker =
            Self { oracle, membership, params, same_op, translator, queries, state, checked: 0 };

        // Clients are not recorded, so reconstruct their submissions: each update once, in the order of the
        // serial numbers, even if it was retried.
        let mut issued: BTreeMap<RequestId, &Update<S>> = BTreeMap::new();
        for input in inputs() {
            if let Input::Message(_, Message::Update(update)) = input {
                issued.entry(update.id).or_insert(update);
            }
        }

        for update in issued.values() {
            let request = checker.translator.request(update).encode();
            let input = Value::construct(Tag::ISSUED, [request]);
            let config = translate::config(&ReplicaNode::new(ReplicaId(0), membership));
            let nothing = Vec::<u64>::new().encode();
            let none = || nothing.clone();
            let event =
                [0_u64.encode(), config.encode(), input, none(), none(), none(), none(), none()];
            if checker.check(Value::construct(Tag::EVENT, event))?.is_none() {
                let found = format!("{:?}", update.id);
                return Err(Error::Shape { expected: "ascending serials", found });
            }
        }

        Ok(checker)
    }

    /// Passes an event to the checker of Coq. Returns the step of the proved handler if the checker accepts
    /// the event.
    fn check(&mut self, event: Value) -> Result<Option<Work>, Error> {
        let arguments = vec![self.params.clone(), self.same_op.clone(), self.state.clone(), event];
        let Oracle { program, trace_step, depth_max, .. } = self.oracle;
        let result = program.call(*trace_step, arguments, *depth_max)?;

        let Ok([accepted]) = result.fields::<1>(Tag::SOME) else { return Ok(None) };
        let [state, work] = accepted.fields(Tag::PAIR)?;
        self.state = state.clone();
        self.checked += 1;
        Work::decode(work).map(Some)
    }

    /// Returns whether the event is possible now, and performs it if so.
    fn step(
        &mut self,
        node: &ReplicaNode,
        number: usize,
        event: &TraceEvent<S>,
    ) -> Result<bool, TraceRejection> {
        let me = node.id.0;
        let impossible = TraceRejection::Impossible(me, number);
        let input = self.encode_input(me, &event.kind).ok_or(impossible.clone())?;

        let sends = event.effects.sends.iter();
        let sends = sends.map(|(to, message)| self.translator.sent(me.into(), *to, message));
        let lost = event.effects.events.iter().map(|event| self.translator.event(event));
        // Rust has separate lists of events and messages. Coq has one list, in which `StateLost` comes first.
        let outs: Vec<_> = lost.chain(sends).collect();
        if outs.iter().any(|out| matches!(out, Out::Other(_))) {
            return Err(impossible);
        }

        let journal = event.effects.journal.iter().map(|change| self.translator.change(change));
        let [replica_ts, value_ts, discarded] = &event.after;
        let fields = [
            u64::from(me).encode(),
            translate::config(node).encode(),
            input,
            outs.encode(),
            journal.collect::<Vec<_>>().encode(),
            ts(replica_ts).encode(),
            ts(value_ts).encode(),
            ts(discarded).encode(),
        ];

        let Some(work) = self.check(Value::construct(Tag::EVENT, fields))? else {
            return Ok(false);
        };
        if !self.answers_agree(&event.effects, work.sends)? {
            return Err(TraceRejection::Answer { replica: me, event: number });
        }
        Ok(true)
    }

    /// Translates the cause of an event, or returns `None` if the proved system has no such input.
    fn encode_input(&self, me: u16, kind: &TraceEventKind<S>) -> Option<Value> {
        let input = match kind {
            TraceEventKind::Start => return Some(Value::construct(Tag::STARTS, [])),
            TraceEventKind::GiveUp(ids) => {
                let ids: Vec<Id> = ids.iter().map(|id| self.translator.id(*id)).collect();
                return Some(Value::construct(Tag::GIVES_UP, [ids.encode()]));
            }
            TraceEventKind::Input(input) => input,
        };

        Some(match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                Value::construct(Tag::UPDATE, [self.translator.request(update).encode()])
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                Value::construct(Tag::QUERY, [self.translator.id(*id).encode(), ts(prev).encode()])
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                let gossip = self.translator.gossip(from.0.into(), me.into(), gossip);
                Value::construct(Tag::GOSSIP_IN, [gossip.encode()])
            }
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                let from = u64::from(from.0);
                Value::construct(Tag::PULL_IN, [from.encode(), ts(replica_ts).encode()])
            }
            Input::Timer(Timer::Gossip { to }) => {
                Value::construct(Tag::TIMER, [u64::from(to.0).encode()])
            }
            Input::Message(..)
            | Input::Timer(Timer::Retry { .. } | Timer::Order)
            | Input::Request(_)
            | Input::Trim(_)
            | Input::Clock(_)
            | Input::Expiry(_)
            | Input::Cancel(_) => {
                return None;
            }
        })
    }

    /// Compares the answers in Rust, because the checker of Coq does not evaluate queries.
    fn answers_agree(&self, recorded: &Effects<S>, proved: Vec<Out>) -> Result<bool, Error> {
        let mut answers = recorded.sends.iter().filter_map(|(_, message)| match message {
            Message::QueryReply { id, answer, .. } => Some((id, answer)),
            _ => None,
        });

        for out in proved {
            let Out::Answer { value: history, .. } = out else { continue };
            let value = replay(&self.translator, self.membership, S::default(), &history)?;
            let same = answers.next().is_some_and(|(id, answer)| {
                self.queries.get(id).is_some_and(|query| value.answer(query) == *answer)
            });
            if !same {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
