//! Runs one step of a Rust replica and the same step of the proved Coq function, and compares the results.
//! This file covers causal updates, and `ordered.rs` adds consensus.
//!
//! The Coq functions are generic in the service. The oracle gives them a service whose value is its
//! *history*: the list of calls that it has received. To compare values, it replays this history on the real
//! service.

use crate::{
    coq_types::{self, Change, Id, Manager, Out, Record, Ts, Work},
    error::{Error, Mismatch},
    eval::DEPTH_MAX,
    program::{Program, Term},
    translate::{self, APPLY, Translator, replay, ts},
    value::{Closure, CoqValue, Tag, TermId, Value},
};
use chinwag_models::seeded_bugs::DriverBug;
use chinwag_proto::{
    Effects, Message, Sender, Timer,
    causal::{RequestId, Timestamp},
    membership::Membership,
    node::{DurableState, Input, ReplicaNode, ReplicaState, Steps},
    service::Hashable,
};
use std::{cell::Cell, fmt::Debug, rc::Rc};

/// The extracted functions in the repository.
const EXTRACTED: &str = include_str!("../../extracted/core.json");

/// Marks a call of Coq's `also` (`Service::merge_duplicate` in Rust) in the history of a value.
const ALSO: u64 = 1;

/// The test oracle: evaluates the proved functions, and compares steps of a Rust replica with them.
pub struct Oracle {
    pub(crate) program: Program,
    // The indices of the extracted functions in `program`.
    on_start: usize,
    on_update: usize,
    on_query: usize,
    hear: usize,
    on_pull: usize,
    on_gossip_timer: usize,
    pub(crate) replay_journal: usize,
    pub(crate) fragments: usize,
    pub(crate) handle: usize,
    /// The bodies of the service's two functions, `apply` and `also`: see [`add_call_recorder`].
    apply: TermId,
    also: TermId,
    pub(crate) depth_max: u64,
    /// Runs the Rust side of each step, with the seeded bug if one is set.
    pub(crate) driver: Cell<DriverBug>,
}

impl Oracle {
    /// Loads the extracted functions of the repository.
    ///
    /// # Errors
    ///
    /// See [`Oracle::from_program`].
    pub fn new() -> Result<Oracle, Error> {
        Oracle::from_program(Program::parse(EXTRACTED)?)
    }

    /// Creates an oracle from a parsed program, for example one that a test has altered.
    ///
    /// # Errors
    ///
    /// If a handler is missing.
    pub fn from_program(program: Program) -> Result<Oracle, Error> {
        let mut program = program.with_native_arithmetic()?;
        let apply = add_call_recorder(&mut program, APPLY)?;
        let also = add_call_recorder(&mut program, ALSO)?;

        Ok(Oracle {
            on_start: program.find("on_start")?,
            on_update: program.find("on_update")?,
            on_query: program.find("on_query_message")?,
            hear: program.find("hear")?,
            on_pull: program.find("on_pull")?,
            on_gossip_timer: program.find("on_gossip_timer")?,
            replay_journal: program.find("replay_journal")?,
            fragments: program.find("fragments")?,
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

    /// Enables a seeded bug on the Rust side of all later comparisons, to test that they can fail.
    pub fn set_seeded_bug(&self, driver: DriverBug) {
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
        node: &ReplicaNode,
        saved: DurableState<S>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        self.compare_start(node, saved, &[])
    }

    /// Restarts a replica from the durable part of `state`, and compares the result with the proved function.
    /// Both sides must forget the volatile state, such as their knowledge about peers.
    ///
    /// # Errors
    ///
    /// If the two states differ, or the proved function cannot be evaluated.
    pub fn restart<S: Hashable>(
        &self,
        node: &ReplicaNode,
        state: &ReplicaState<S>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        self.compare_start(node, state.durable.clone(), &state.causal.timestamp_table)
    }

    fn compare_start<S: Hashable>(
        &self,
        node: &ReplicaNode,
        saved: DurableState<S>,
        table: &[Timestamp],
    ) -> Result<ReplicaState<S>, Mismatch> {
        let translator = Translator::from_inputs(&saved, std::iter::empty(), None);
        let before = translator.replica(node.id.0.into(), &saved, table).encode();
        let arguments =
            vec![self.params(node.membership), translate::config(node).encode(), before];
        let proved =
            Manager::decode(&self.program.call(self.on_start, arguments, self.depth_max)?)?;

        let value = saved.value().clone();
        let after = self.driver.get().start(node, saved, &mut Effects::default());

        compare_state(&translator.manager(node.id.0.into(), &after), proved)?;
        ensure_equal("value", after.durable.value(), &value)?;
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
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Result<(ReplicaState<S>, Effects<S>), Mismatch> {
        let mut after = before.clone();
        let fx = self.driver.get().replica(node, &mut after, input.clone());

        let translator = Translator::from_inputs(
            &before.durable,
            before.causal.waiting.keys().copied(),
            Some(input),
        );
        let Some((function, arguments)) = self.proved_call(node, before, input, &translator) else {
            // Replicas ignore this input, so there is no proved function for it.
            ensure_equal("state after an input that is none", &after, before)?;
            ensure_equal("effects of an input that is none", &fx, &Effects::default())?;
            return Ok((after, fx));
        };

        let proved = Work::decode(&self.program.call(function, arguments, self.depth_max)?)?;
        let step = ComparedStep { node, translator: &translator, before, input };
        step.compare(&after, translator.manager(step.me(), &after), &fx, proved)?;
        Ok((after, fx))
    }

    /// Returns the proved function for this input, with its arguments.
    fn proved_call<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        input: &Input<S>,
        translator: &Translator<S>,
    ) -> Option<(usize, Vec<Value>)> {
        let me = u64::from(node.id.0);
        let (function, rest) = match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                (self.on_update, vec![translator.request(update).encode()])
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
                (self.on_query, vec![translator.id(*id).encode(), ts(prev).encode()])
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                let sender_epoch = gossip.configuration.sender.epoch.encode();
                (
                    self.hear,
                    vec![sender_epoch, translator.gossip(from.0.into(), me, gossip).encode()],
                )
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

        let state = translator.manager(me, before).encode();
        let mut arguments =
            vec![self.params(node.membership), translate::config(node).encode(), state];
        arguments.extend(rest);
        Some((function, arguments))
    }

    /// Returns the first argument of the proved handlers (`Build_Params` in Coq): the size of the cluster,
    /// and a service whose value is the list of its calls, latest first.
    pub(crate) fn params(&self, membership: Membership) -> Value {
        let recorder = |body| {
            Value::Function(Rc::new(Closure { arity: 5, body, scope: None, given: Vec::new() }))
        };
        // Coq represents the timestamp entry of ordered updates as one more replica, which is absent.
        let members = (u64::from(membership.replicas) + 1).encode();
        // The proofs also allow read-only members, but the compared clusters have none.
        let read_only = 0_u64.encode();
        let empty_history = Vec::<u64>::new().encode();
        let apply = recorder(self.apply);
        let also = recorder(self.also);

        Value::construct(Tag::PARAMS, [members, read_only, apply, also, empty_history])
    }
}

/// Adds a function that prepends its arguments to the history, and returns its body. In Coq's notation, it is
/// `fun id op prev ts value => Cons (Mkrec call_kind ts id 0 prev op) value`.
fn add_call_recorder(program: &mut Program, call_kind: u64) -> Result<TermId, Error> {
    let [id, op, prev, ts, value] = [4, 3, 2, 1, 0].map(|index| program.add(Term::Variable(index)));
    let zero = program.add(Term::Zero)?;
    let mut origin = zero;
    for _ in 0..call_kind {
        origin = program.add(Term::Successor(origin))?;
    }

    let record = Box::new([origin, ts?, id?, zero, prev?, op?]);
    let record = program.add(Term::Make(Tag::RECORD, record))?;
    program.add(Term::Make(Tag::CONS, Box::new([record, value?])))
}

/// The starting point of a step, which the comparison needs to compute the expected value and answers.
pub(crate) struct ComparedStep<'a, S: Hashable> {
    pub node: &'a ReplicaNode,
    pub translator: &'a Translator<S>,
    pub before: &'a ReplicaState<S>,
    pub input: &'a Input<S>,
}

impl<S: Hashable> ComparedStep<'_, S> {
    pub fn me(&self) -> u64 {
        self.node.id.0.into()
    }

    /// Compares the outcome of the Rust step with the `proved` one. `translated` is the state `after` in
    /// Coq's types.
    pub fn compare(
        &self,
        after: &ReplicaState<S>,
        translated: Manager,
        fx: &Effects<S>,
        mut proved: Work,
    ) -> Result<(), Mismatch> {
        let history = std::mem::take(&mut proved.manager.replica.value);

        compare_state(&translated, proved.manager)?;
        ensure_equal("value", after.durable.value(), &self.value_after(&history)?)?;

        // A check of the proved side alone: the value's history must list exactly the executed updates,
        // because the comparison of values relies on it.
        ensure_equal(
            "applied updates, by the value's history",
            &ids_and_timestamps(history.iter().rev()),
            &ids_and_timestamps(&proved.executed),
        )?;

        self.compare_waiting_queries(after)?;
        self.compare_journal(fx, &proved.journal)?;
        self.compare_sends(fx, proved.sends)
    }

    /// Returns the value from before the step, with the calls in `history` applied to it.
    fn value_after(&self, history: &[Record]) -> Result<S, Error> {
        let value = self.before.durable.value().clone();
        replay(self.translator, self.node.membership, value, history)
    }

    /// Checks that each waiting query is unchanged. The proved state has only its identifier and its
    /// dependencies, so comparing the states does not cover this.
    fn compare_waiting_queries(&self, after: &ReplicaState<S>) -> Result<(), Mismatch> {
        for (id, waiting) in &after.causal.waiting {
            ensure_equal("a waiting query", &Some(&waiting.query), &self.find_query(*id))?;
        }
        Ok(())
    }

    fn find_query(&self, request_id: RequestId) -> Option<&S::Query> {
        match self.input {
            Input::Message(_, Message::Query { id, query, .. }) if *id == request_id => Some(query),
            _ => self.before.causal.waiting.get(&request_id).map(|waiting| &waiting.query),
        }
    }

    fn compare_journal(&self, fx: &Effects<S>, proved: &[Change]) -> Result<(), Mismatch> {
        let journal: Vec<_> =
            fx.journal.iter().map(|change| self.translator.change(change)).collect();
        ensure_equal("journal", &journal[..], proved)
    }

    fn compare_sends(&self, fx: &Effects<S>, proved: Vec<Out>) -> Result<(), Mismatch> {
        for (_, message) in &fx.sends {
            if let Message::Gossip(gossip) = message {
                ensure_equal("configuration", &gossip.configuration, &Default::default())?;
            }
        }

        let sent = fx.sends.iter().map(|(to, message)| {
            let answer = match message {
                Message::QueryReply { answer, .. } => Some(answer.clone()),
                _ => None,
            };
            (self.translator.sent(self.me(), *to, &self.with_extra_row(message)), answer)
        });
        let events: Vec<_> = fx.events.iter().map(|event| self.translator.event(event)).collect();

        let (lost, outs) = proved.into_iter().partition(|out| matches!(out, Out::Lost { .. }));
        let answered =
            Vec::into_iter(outs).map(|out| self.with_answer(out)).collect::<Result<_, _>>();

        ensure_equal::<Vec<_>>("sent messages", &sent.collect(), &answered?)?;
        ensure_equal::<Vec<_>>("events", &events, &lost)
    }

    /// Adds the row of ordered updates to a relayed timestamp table. Only Coq has it, and it must stay empty.
    fn with_extra_row(&self, message: &Message<S>) -> Message<S> {
        let mut message = message.clone();
        if let Message::Gossip(gossip) = &mut message
            && !gossip.table.is_empty()
        {
            gossip.table.push(self.node.membership.zero());
        }
        message
    }

    /// Computes an answer from the history of the proved value.
    fn with_answer(&self, out: Out) -> Result<(Out, Option<S::Answer>), Error> {
        let Out::Answer { id, value: history, ts } = out else { return Ok((out, None)) };
        let value = self.value_after(&history)?;
        let query = self.translator.request_id(id).and_then(|id| self.find_query(id));
        let answer = query.map(|query| value.answer(query));
        Ok((Out::Answer { id, value: Vec::new(), ts }, answer))
    }
}

fn ids_and_timestamps<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<(Id, &'a Ts)> {
    records.into_iter().map(|record| (record.id, &record.ts)).collect()
}

pub(crate) fn compare_state(rust: &Manager, proved: Manager) -> Result<(), Mismatch> {
    let proved = proved.sorted();
    compare_durable_state(&rust.replica, &proved.replica)?;
    ensure_equal("waiting queries", &rust.queries, &proved.queries)?;
    ensure_equal("pending acknowledgements", &rust.owed, &proved.owed)?;
    ensure_equal("unsent updates", &rust.unsent, &proved.unsent)
}

pub(crate) fn compare_durable_state(
    a: &coq_types::Replica,
    b: &coq_types::Replica,
) -> Result<(), Mismatch> {
    ensure_equal("number of the replica", &a.me, &b.me)?;
    ensure_equal("replica timestamp", &a.replica_ts, &b.replica_ts)?;
    ensure_equal("value timestamp", &a.value_ts, &b.value_ts)?;
    ensure_equal("waiting records", &a.waiting, &b.waiting)?;
    ensure_equal("executed records in the log", &a.ran, &b.ran)?;
    ensure_equal("executed operation table", &a.executed, &b.executed)?;
    ensure_equal("watermarks", &a.finished, &b.finished)?;
    ensure_equal("discarded", &a.discarded, &b.discarded)?;
    ensure_equal("timestamp table", &a.table, &b.table)
}

pub(crate) fn ensure_equal<T: Debug + PartialEq + ?Sized>(
    part: &'static str,
    rust: &T,
    proved: &T,
) -> Result<(), Mismatch> {
    if rust == proved {
        return Ok(());
    }
    Err(Mismatch::Differs { part, rust: format!("{rust:?}"), proved: format!("{proved:?}") })
}
