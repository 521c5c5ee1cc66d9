//! Checks a recorded run with the proved checker (`check1` of `proofs/coq/Trace.v`). Every run that the
//! checker accepts is a run of the proved system.
//!
//! The order between events of different replicas need not be known, because a replica waits until its next
//! input was sent. No event of one replica can prevent an event of another one, so every order that reaches
//! the end is as good as the real one.

use crate::{
    error::Error,
    oracle::Oracle,
    reference::{Id, Out, Work},
    translate::{self, Names, replay, ts},
    value::{CoqValue, Tag, Value},
};
use chinwag_proto::{
    Effects, Hashable, Input, Membership, Message, Replica, ReplicaId, ReplicaManager, RequestId,
    Sender, Timer, Timestamp, Update,
};
use std::collections::BTreeMap;

/// An event of one replica.
#[derive(Debug)]
pub struct TraceEvent<S: Hashable> {
    /// The cause of the event.
    pub happened: TraceEventKind<S>,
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
pub enum Refused {
    /// No replica could continue. Lists the replicas with remaining events, each with the number of its next
    /// event.
    #[error("no replica's next event can have happened:{}", list_events(.0))]
    Stuck(Vec<(u16, usize)>),
    /// An answer differs from the answer that the proved value gives.
    #[error("event {event} of rm{manager}: the answer is not that of the value")]
    Answer {
        /// The replica.
        manager: u16,
        /// The number of its event.
        event: usize,
    },
    /// The replica with this number cannot have the event with this number.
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
    /// Checks that this is a run of the proved system. Each replica comes with its events in order. Returns
    /// the number of checked events, including one for each update that a client sent.
    ///
    /// # Errors
    ///
    /// If it is not such a run, or the checker cannot be evaluated.
    pub fn accepts<S: Hashable>(
        &self,
        membership: Membership,
        trace: &[(ReplicaManager, Vec<TraceEvent<S>>)],
    ) -> Result<usize, Refused> {
        let mut checker = Checker::new(self, membership, trace)?;
        let mut next = vec![0; trace.len()];
        loop {
            let mut went_on = false;
            for ((manager, events), next) in trace.iter().zip(&mut next) {
                while *next < events.len() && checker.step(manager, *next, &events[*next])? {
                    went_on = true;
                    *next += 1;
                }
            }
            let left = trace.iter().zip(&next).filter(|((_, events), next)| **next < events.len());
            let left: Vec<_> = left.map(|((manager, _), next)| (manager.id.0, *next)).collect();
            if left.is_empty() {
                return Ok(checker.checked);
            }
            if !went_on {
                return Err(Refused::Stuck(left));
            }
        }
    }
}

struct Checker<'a, S: Hashable> {
    oracle: &'a Oracle,
    membership: Membership,
    params: Value,
    same_op: Value,
    names: Names<S>,
    queries: BTreeMap<RequestId, &'a S::Query>,
    /// The state of the checker in Coq, which Rust only passes on.
    known: Value,
    checked: usize,
}

impl<'a, S: Hashable> Checker<'a, S> {
    fn new(
        oracle: &'a Oracle,
        membership: Membership,
        trace: &'a [(ReplicaManager, Vec<TraceEvent<S>>)],
    ) -> Result<Self, Error> {
        let inputs = || {
            trace.iter().flat_map(|(_, events)| events).filter_map(|e| match &e.happened {
                TraceEventKind::Input(input) => Some(input),
                _ => None,
            })
        };
        let nothing = Replica::empty(membership.replicas.into());
        let names = Names::of(&nothing, std::iter::empty(), inputs());
        let queries = inputs().filter_map(|input| match input {
            Input::Message(_, Message::Query { id, query, .. }) => Some((*id, query)),
            _ => None,
        });
        let params = oracle.params(membership);
        let call = |function, arguments| oracle.program.call(function, arguments, oracle.depth_max);
        let known = call(oracle.trace_start, vec![params.clone()])?;
        let same_op = call(oracle.same_op, Vec::new())?;
        let queries = queries.collect();
        let mut checker =
            Self { oracle, membership, params, same_op, names, queries, known, checked: 0 };
        // Clients send updates in the order of their serials. The checker gets each update once, even if it
        // was repeated.
        let mut issued: BTreeMap<RequestId, &Update<S>> = BTreeMap::new();
        for input in inputs() {
            if let Input::Message(_, Message::Update(update)) = input {
                issued.entry(update.id).or_insert(update);
            }
        }
        for update in issued.values() {
            let request = checker.names.request(update).encode();
            let input = Value::made(Tag::ISSUED, [request]);
            let config = translate::config(&ReplicaManager::new(ReplicaId(0), membership));
            let nothing = Vec::<u64>::new().encode();
            let none = || nothing.clone();
            let event =
                [0_u64.encode(), config.encode(), input, none(), none(), none(), none(), none()];
            if checker.check(Value::made(Tag::EVENT, event))?.is_none() {
                let found = format!("{:?}", update.id);
                return Err(Error::Shape { expected: "ascending serials", found });
            }
        }
        Ok(checker)
    }

    /// Passes an event to the checker of Coq. Returns the step of the proved handler if the checker accepts
    /// the event.
    fn check(&mut self, event: Value) -> Result<Option<Work>, Error> {
        let arguments = vec![self.params.clone(), self.same_op.clone(), self.known.clone(), event];
        let Oracle { program, trace_step, depth_max, .. } = self.oracle;
        let said = program.call(*trace_step, arguments, *depth_max)?;
        let Ok([accepted]) = said.fields::<1>(Tag::SOME) else { return Ok(None) };
        let [known, work] = accepted.fields(Tag::PAIR)?;
        self.known = known.clone();
        self.checked += 1;
        Work::decode(work).map(Some)
    }

    /// Returns whether the event is possible now, and performs it if so.
    fn step(
        &mut self,
        manager: &ReplicaManager,
        number: usize,
        event: &TraceEvent<S>,
    ) -> Result<bool, Refused> {
        let me = manager.id.0;
        let impossible = Refused::Impossible(me, number);
        let input = self.input(me, &event.happened).ok_or(impossible.clone())?;
        let sends = event.effects.sends.iter();
        let sends = sends.map(|(to, message)| self.names.sent(me.into(), *to, message));
        let lost = event.effects.events.iter().map(|event| self.names.event(event));
        // Rust has separate lists of events and messages. Coq has one list, which begins with the loss of
        // state.
        let outs: Vec<_> = lost.chain(sends).collect();
        if outs.iter().any(|out| matches!(out, Out::Other(_))) {
            return Err(impossible);
        }
        let journal = event.effects.journal.iter().map(|change| self.names.change(change));
        let [replica_ts, value_ts, discarded] = &event.after;
        let fields = [
            u64::from(me).encode(),
            translate::config(manager).encode(),
            input,
            outs.encode(),
            journal.collect::<Vec<_>>().encode(),
            ts(replica_ts).encode(),
            ts(value_ts).encode(),
            ts(discarded).encode(),
        ];
        let Some(work) = self.check(Value::made(Tag::EVENT, fields))? else { return Ok(false) };
        if !self.same_answers(&event.effects, work.sends)? {
            return Err(Refused::Answer { manager: me, event: number });
        }
        Ok(true)
    }

    fn input(&self, me: u16, happened: &TraceEventKind<S>) -> Option<Value> {
        let input = match happened {
            TraceEventKind::Start => return Some(Value::made(Tag::STARTS, [])),
            TraceEventKind::GiveUp(ids) => {
                let ids: Vec<Id> = ids.iter().map(|id| self.names.id(*id)).collect();
                return Some(Value::made(Tag::GIVES_UP, [ids.encode()]));
            }
            TraceEventKind::Input(input) => input,
        };
        Some(match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                Value::made(Tag::UPDATE, [self.names.request(update).encode()])
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                Value::made(Tag::QUERY, [self.names.id(*id).encode(), ts(prev).encode()])
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                let gossip = self.names.gossip(from.0.into(), me.into(), gossip);
                Value::made(Tag::GOSSIP_IN, [gossip.encode()])
            }
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                let from = u64::from(from.0);
                Value::made(Tag::PULL_IN, [from.encode(), ts(replica_ts).encode()])
            }
            Input::Timer(Timer::Gossip { to }) => {
                Value::made(Tag::TIMER, [u64::from(to.0).encode()])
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
    fn same_answers(&self, recorded: &Effects<S>, proved: Vec<Out>) -> Result<bool, Error> {
        let mut answers = recorded.sends.iter().filter_map(|(_, message)| match message {
            Message::QueryReply { id, answer, .. } => Some((id, answer)),
            _ => None,
        });
        for out in proved {
            let Out::Answer { value: history, .. } = out else { continue };
            let value = replay(&self.names, self.membership, S::default(), &history)?;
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
