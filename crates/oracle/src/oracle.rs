//! Compares a step of a Rust replica with the proved step.

use crate::{
    error::{Error, Mismatch},
    eval::DEPTH_MAX,
    program::{Program, Term},
    reference::{self, Change, Id, Manager, Out, Record, Ts, Work},
    translate::{self, APPLY, Names, replay, ts},
    value::{Closure, CoqValue, Tag, TermId, Value},
};
use chinwag_models::mutants::DriverMutation;
use chinwag_proto::{
    Effects, Hashable, Input, ManagerState, Membership, Message, Replica, ReplicaManager,
    RequestId, Sender, Steps, Timer, Timestamp,
};
use std::{cell::Cell, fmt::Debug, rc::Rc};

/// The extracted functions in the repository.
const EXTRACTED: &str = include_str!("../../../proofs/extracted/core.json");

const ALSO: u64 = 1;

/// The proved functions, prepared for comparisons.
pub struct Oracle {
    pub(crate) program: Program,
    on_start: usize,
    on_update: usize,
    on_query: usize,
    hear: usize,
    on_pull: usize,
    on_gossip_timer: usize,
    pub(crate) replay_journal: usize,
    pub(crate) fragments: usize,
    pub(crate) trace_start: usize,
    pub(crate) trace_step: usize,
    pub(crate) same_op: usize,
    pub(crate) handle: usize,
    apply: TermId,
    also: TermId,
    pub(crate) depth_max: u64,
    pub(crate) driver: Cell<DriverMutation>,
}

impl Oracle {
    /// Loads the extracted functions of the repository.
    ///
    /// # Errors
    ///
    /// See [`Oracle::over`].
    pub fn new() -> Result<Oracle, Error> {
        Oracle::over(Program::parse(EXTRACTED)?)
    }

    /// Prepares the functions of this program.
    ///
    /// # Errors
    ///
    /// If a handler is missing.
    pub fn over(program: Program) -> Result<Oracle, Error> {
        let mut program = program.with_native_arithmetic()?;
        let apply = note(&mut program, APPLY)?;
        let also = note(&mut program, ALSO)?;
        Ok(Oracle {
            on_start: program.find("on_start")?,
            on_update: program.find("on_update")?,
            on_query: program.find("on_query_message")?,
            hear: program.find("hear")?,
            on_pull: program.find("on_pull")?,
            on_gossip_timer: program.find("on_gossip_timer")?,
            replay_journal: program.find("replay_journal")?,
            fragments: program.find("fragments")?,
            trace_start: program.find("t0")?,
            trace_step: program.find("check1")?,
            same_op: program.find("eqb")?,
            handle: program.find("handle")?,
            program,
            apply,
            also,
            depth_max: DEPTH_MAX,
            driver: Cell::default(),
        })
    }

    /// Replaces the limit [`DEPTH_MAX`], for a thread with a larger stack. Some functions recurse once for
    /// each element of a list.
    pub fn with_depth(self, depth_max: u64) -> Oracle {
        Oracle { depth_max, ..self }
    }

    /// Lets the Rust side of all later comparisons run with this seeded bug around its steps.
    pub fn seed(&self, driver: DriverMutation) {
        self.driver.set(driver);
    }

    /// Starts a replica from its durable state, and compares the result with the proved function. This covers
    /// the first start and a restart after a crash.
    ///
    /// # Errors
    ///
    /// If the two states differ, or the proved function cannot be evaluated.
    pub fn start<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        saved: Replica<S>,
    ) -> Result<ManagerState<S>, Mismatch> {
        self.started(manager, saved, &[])
    }

    /// Restarts a replica with these constants, and compares the result. The volatile state, such as the
    /// knowledge about peers, does not matter.
    ///
    /// # Errors
    ///
    /// If the two states differ, or the proved function cannot be evaluated.
    pub fn start_again<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        state: &ManagerState<S>,
    ) -> Result<ManagerState<S>, Mismatch> {
        self.started(manager, state.replica.clone(), &state.causal.timestamp_table)
    }

    fn started<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        saved: Replica<S>,
        table: &[Timestamp],
    ) -> Result<ManagerState<S>, Mismatch> {
        let names = Names::of(&saved, std::iter::empty(), None);
        let before = names.replica(manager.id.0.into(), &saved, table).encode();
        let arguments =
            vec![self.params(manager.membership), translate::config(manager).encode(), before];
        let proved =
            Manager::decode(&self.program.call(self.on_start, arguments, self.depth_max)?)?;
        let value = saved.value().clone();
        let after = self.driver.get().start(manager, saved, &mut Effects::default());
        same_state(&names.manager(manager.id.0.into(), &after), proved)?;
        same("value", after.replica.value(), &value)?;
        Ok(after)
    }

    /// Passes an input to a replica, and compares the step with the proved one. Returns the state after the
    /// step and its effects.
    ///
    /// # Errors
    ///
    /// If the states, messages or journal entries differ, or the proved function cannot be evaluated.
    pub fn step<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        before: &ManagerState<S>,
        input: &Input<S>,
    ) -> Result<(ManagerState<S>, Effects<S>), Mismatch> {
        let mut after = before.clone();
        let fx = self.driver.get().replica(manager, &mut after, input.clone());

        let names = Names::of(&before.replica, before.causal.waiting.keys().copied(), Some(input));
        let Some((function, arguments)) = self.proved_call(manager, before, input, &names) else {
            // Replicas ignore this input, so there is no proved function for it.
            same("state after an input that is none", &after, before)?;
            same("effects of an input that is none", &fx, &Effects::default())?;
            return Ok((after, fx));
        };
        let proved = Work::decode(&self.program.call(function, arguments, self.depth_max)?)?;
        let step = ComparedStep { manager, names: &names, before, input };
        step.same(&after, names.manager(step.me(), &after), &fx, proved)?;
        Ok((after, fx))
    }

    /// Returns the proved function for this input, with its arguments.
    fn proved_call<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        before: &ManagerState<S>,
        input: &Input<S>,
        names: &Names<S>,
    ) -> Option<(usize, Vec<Value>)> {
        let me = u64::from(manager.id.0);
        let (function, rest) = match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                (self.on_update, vec![names.request(update).encode()])
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                (self.on_query, vec![names.id(*id).encode(), ts(prev).encode()])
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                let said = gossip.group.sender.epoch.encode();
                (self.hear, vec![said, names.gossip(from.0.into(), me, gossip).encode()])
            }
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                (self.on_pull, vec![u64::from(from.0).encode(), ts(replica_ts).encode()])
            }
            Input::Timer(Timer::Gossip { to }) => {
                (self.on_gossip_timer, vec![u64::from(to.0).encode()])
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
        };
        let state = names.manager(me, before).encode();
        let mut arguments =
            vec![self.params(manager.membership), translate::config(manager).encode(), state];
        arguments.extend(rest);
        Some((function, arguments))
    }

    /// `Build_Params`: here the value of the service is the list of its calls, latest first.
    pub(crate) fn params(&self, membership: Membership) -> Value {
        let noting = |body| {
            Value::Function(Rc::new(Closure { arity: 5, body, scope: None, given: Vec::new() }))
        };
        let members = u64::from(membership.replicas).encode();
        // The proofs also allow read-only members.
        let read_only = 0_u64.encode();
        let nothing = Vec::<u64>::new().encode();
        let apply = noting(self.apply);
        let also = noting(self.also);
        Value::made(Tag::PARAMS, [members, read_only, apply, also, nothing])
    }
}

/// The body of `fun id op prev ts value => Cons (Mkrec what ts id 0 prev op) value`.
fn note(program: &mut Program, what: u64) -> Result<TermId, Error> {
    let [id, op, prev, ts, value] = [4, 3, 2, 1, 0].map(|place| program.add(Term::Variable(place)));
    let zero = program.add(Term::Zero)?;
    let mut origin = zero;
    for _ in 0..what {
        origin = program.add(Term::Successor(origin))?;
    }
    let record = Box::new([origin, ts?, id?, zero, prev?, op?]);
    let record = program.add(Term::Make(Tag::RECORD, record))?;
    program.add(Term::Make(Tag::CONS, Box::new([record, value?])))
}

/// The step, as far as the comparison of answers needs it.
pub(crate) struct ComparedStep<'a, S: Hashable> {
    pub manager: &'a ReplicaManager,
    pub names: &'a Names<S>,
    pub before: &'a ManagerState<S>,
    pub input: &'a Input<S>,
}

impl<S: Hashable> ComparedStep<'_, S> {
    pub fn me(&self) -> u64 {
        self.manager.id.0.into()
    }

    /// Compares the state `after` the step, which is also given as `translated`, and its effects.
    pub fn same(
        &self,
        after: &ManagerState<S>,
        translated: Manager,
        fx: &Effects<S>,
        mut proved: Work,
    ) -> Result<(), Mismatch> {
        let history = std::mem::take(&mut proved.manager.replica.value);
        same_state(&translated, proved.manager)?;
        same("value", after.replica.value(), &self.value(&history)?)?;
        // A check of the proved side alone: the value's history must list exactly the executed updates,
        // because the comparison of values relies on it.
        same(
            "applied updates, by the value's history",
            &steps(history.iter().rev()),
            &steps(&proved.executed),
        )?;
        self.same_questions(after)?;
        self.same_journal(fx, &proved.journal)?;
        self.same_sends(fx, proved.sends)
    }

    fn value(&self, history: &[Record]) -> Result<S, Error> {
        let value = self.before.replica.value().clone();
        replay(self.names, self.manager.membership, value, history)
    }

    /// Compares the texts of waiting queries, because the states of Coq contain only their identifiers.
    fn same_questions(&self, after: &ManagerState<S>) -> Result<(), Mismatch> {
        for (id, waiting) in &after.causal.waiting {
            same("a waiting query", &Some(&waiting.query), &self.proved_call(*id))?;
        }
        Ok(())
    }

    fn proved_call(&self, of: RequestId) -> Option<&S::Query> {
        match self.input {
            Input::Message(_, Message::Query { id, query, .. }) if *id == of => Some(query),
            _ => self.before.causal.waiting.get(&of).map(|waiting| &waiting.query),
        }
    }

    fn same_journal(&self, fx: &Effects<S>, proved: &[Change]) -> Result<(), Mismatch> {
        let journal: Vec<_> = fx.journal.iter().map(|change| self.names.change(change)).collect();
        same("journal", &journal[..], proved)
    }

    fn same_sends(&self, fx: &Effects<S>, proved: Vec<Out>) -> Result<(), Mismatch> {
        for (_, message) in &fx.sends {
            if let Message::Gossip(gossip) = message {
                same("group", &gossip.group, &Default::default())?;
            }
        }
        let sent = fx.sends.iter().map(|(to, message)| {
            let answer = match message {
                Message::QueryReply { answer, .. } => Some(answer.clone()),
                _ => None,
            };
            (self.names.sent(self.me(), *to, message), answer)
        });
        let events: Vec<_> = fx.events.iter().map(|event| self.names.event(event)).collect();
        let (lost, outs) = proved.into_iter().partition(|out| matches!(out, Out::Lost { .. }));
        let answered = Vec::into_iter(outs).map(|out| self.answered(out)).collect::<Result<_, _>>();
        same::<Vec<_>>("sent messages", &sent.collect(), &answered?)?;
        same::<Vec<_>>("events", &events, &lost)
    }

    /// Computes an answer from the history of the proved value.
    fn answered(&self, out: Out) -> Result<(Out, Option<S::Answer>), Error> {
        let Out::Answer { id, value: history, ts } = out else { return Ok((out, None)) };
        let value = self.value(&history)?;
        let query = self.names.request_id(id).and_then(|id| self.proved_call(id));
        let answer = query.map(|query| value.answer(query));
        Ok((Out::Answer { id, value: Vec::new(), ts }, answer))
    }
}

fn steps<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<(Id, &'a Ts)> {
    records.into_iter().map(|record| (record.id, &record.ts)).collect()
}

pub(crate) fn same_state(rust: &Manager, proved: Manager) -> Result<(), Mismatch> {
    let proved = proved.sorted();
    same_replica(&rust.replica, &proved.replica)?;
    same("waiting queries", &rust.queries, &proved.queries)?;
    same("pending acknowledgements", &rust.owed, &proved.owed)?;
    same("unsent updates", &rust.unsent, &proved.unsent)
}

pub(crate) fn same_replica(a: &reference::Replica, b: &reference::Replica) -> Result<(), Mismatch> {
    same("number of the replica", &a.me, &b.me)?;
    same("replica timestamp", &a.replica_ts, &b.replica_ts)?;
    same("value timestamp", &a.value_ts, &b.value_ts)?;
    same("waiting records", &a.waiting, &b.waiting)?;
    same("executed records in the log", &a.ran, &b.ran)?;
    same("deduplication table", &a.executed, &b.executed)?;
    same("watermarks", &a.finished, &b.finished)?;
    same("discarded", &a.discarded, &b.discarded)?;
    same("timestamp table", &a.table, &b.table)
}

pub(crate) fn same<T: Debug + PartialEq + ?Sized>(
    part: &'static str,
    rust: &T,
    proved: &T,
) -> Result<(), Mismatch> {
    if rust == proved {
        return Ok(());
    }
    Err(Mismatch::Differs { part, rust: format!("{rust:?}"), proved: format!("{proved:?}") })
}
