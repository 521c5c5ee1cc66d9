//! Runs one step of a Rust replica and the same step of the proved function `handle`, and compares the
//! results. `translate.rs` converts the states and messages.

use crate::{
    coq::{self, Id, Output},
    error::{Error, Mismatch},
    eval::DEPTH_MAX,
    program::Program,
    service::{forcing, params, settings},
    translate::{Translated, Translator},
    value::{CoqValue, Value},
};
use chinwag_models::seeded_bugs::{DriverBug, SnapshotBug};
use chinwag_proto::{
    Effects, Gossip, Message,
    causal::{ClientId, LogRecord, ReplicaId, RequestId},
    membership::{ReadReplicaProgress, ReadReplicaReply, RecentRecords},
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    service::Hashable,
};
use std::{cell::Cell, fmt::Debug, rc::Rc, sync::Arc};

/// The extracted functions in the repository.
const EXTRACTED: &str = include_str!("../../extracted/core.json");

/// The test oracle: evaluates the proved functions, and compares steps of a Rust replica with them.
///
/// Each comparison fails with a [`Mismatch`] if the states, messages or journal entries differ, if the step
/// is beyond the proofs, or if the proved function cannot be evaluated.
pub struct Oracle {
    pub(crate) program: Program,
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
    /// If the handlers are missing.
    pub fn from_program(program: Program) -> Result<Oracle, Error> {
        let program = program.with_native_arithmetic()?;
        program.find("handle")?;
        Ok(Oracle { program, depth_max: DEPTH_MAX, driver: Cell::default() })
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

    /// Passes an input to a replica, and compares the step with the proved one. Returns the state after the
    /// step and its effects.
    pub fn step<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Result<(ReplicaState<S>, Effects<S>), Mismatch> {
        let mut after = before.clone();
        let fx = self.driver.get().replica(node, &mut after, input.clone());

        let (translator, (state, given, rust)) = Translator::run(|this| {
            let rust = coq::Work {
                state: this.node(node, &after)?,
                sent: this.outputs(node.id, &fx)?,
                journal: this.journal(&fx.journal, before.durable.epoch())?,
            };
            Ok((this.node(node, before)?, this.input(node, before, input)?, rust))
        })?;
        let mut proved = match given {
            Some(given) => self.handle(&translator, node, before, &state, &given)?,
            None => without_effects(state),
        };

        // The proved state has only the identifier and the dependencies of a query.
        let query = |wanted| match input {
            Input::Message(_, Message::Query { id, query, .. }) if *id == wanted => Some(query),
            _ => before.causal.waiting.get(&wanted).map(|waiting| &waiting.query),
        };
        proved.sent = as_rust_sends(&translator, node.id, proved.sent, query)?;
        compare(&translator, &rust, &proved)?;
        for (id, waiting) in &after.causal.waiting {
            ensure_equal("a waiting query", &Some(&waiting.query), &query(*id))?;
        }
        Ok((after, fx))
    }

    /// Starts a replica from its durable state, and compares the result with the proved one.
    pub fn start<S: Hashable>(
        &self,
        node: &ReplicaNode,
        saved: DurableState<S>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        let mut stopped = node.start(saved, &mut Effects::default());
        stopped.causal.timestamp_table.clear();
        self.restart(node, &stopped)
    }

    /// Restarts a replica from the durable part of its state, and compares the result with the proved one.
    pub fn restart<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        let after = self.started(node, before.durable.clone());
        self.compare_silent_step(node, before, after, |_| Ok(coq::Input::Restart))
    }

    /// Drops a request that has waited too long, and compares the result with the proved one.
    pub fn give_up<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        id: RequestId,
    ) -> Result<ReplicaState<S>, Mismatch> {
        let mut after = before.clone();
        after.give_up(id);

        let period = before.consensus.requests.get(&id).map_or(0, |request| request.update.period);
        self.compare_silent_step(node, before, after, |this| {
            Ok(coq::Input::GiveUp(this.id(id, period)))
        })
    }

    /// Offers a snapshot to a member or read replica, and compares the result with the proved one. The
    /// replica restarts if it takes the snapshot.
    pub fn install<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        snapshot: &DurableState<S>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        let after = match self.installed(node, &before.durable, snapshot) {
            Some(installed) => self.started(node, installed),
            None => before.clone(),
        };
        self.compare_silent_step(node, before, after, |this| {
            this.durable(node, snapshot).map(coq::Input::Install)
        })
    }

    /// Lets the read replica in this directory check whether its join is complete, and compares the result
    /// with the proved one. `reply` is the last one of the member `from`. Returns the new member, if any.
    pub fn promote<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        directory: u32,
        (from, reply): (ReplicaId, &Gossip<S>),
    ) -> Result<Option<(ReplicaNode, ReplicaState<S>)>, Mismatch> {
        let member = node.joins_as(&before.durable, reply, directory).map(|name| {
            let mut promoted = before.durable.clone();
            node.promote(&mut promoted, name);
            let mut node = node.clone();
            node.id = name.id;
            let state = self.started(&node, promoted);
            (node, state)
        });

        let (translator, (state, reply, rust)) = Translator::run(|this| {
            // In Coq, a read replica has its future name from the beginning.
            let mut state = this.node(node, before)?;
            if let Some(name) = before.durable.configuration().and_then(|c| c.owner_of(directory)) {
                state.disk.own_name = (this.entries.entry(name.id), name.generation.into());
            }
            let rust = match &member {
                Some((node, after)) => this.node(node, after)?,
                None => state.clone(),
            };
            Ok((state, this.gossip(from, reply)?, without_effects(rust)))
        })?;
        let proved = self.handle(&translator, node, before, &state, &coq::Input::Promote(reply))?;
        compare(&translator, &rust, &proved).map(|()| member)
    }

    /// Lets a member reply to the poll of a read replica, and compares the reply with the proved one.
    /// `recent` are the latest records of the member.
    pub fn poll<S: Hashable>(
        &self,
        node: &ReplicaNode,
        member: &ReplicaState<S>,
        recent: &[Arc<LogRecord<S>>],
        poll: &ReadReplicaProgress,
    ) -> Result<ReadReplicaReply<S>, Mismatch> {
        let mut buffer = RecentRecords::default();
        let replica_ts = member.durable.replica_ts().clone();
        buffer.append(&[Change::Log { replica_ts, records: recent.to_vec() }], usize::MAX);
        let reply = node.reply_to_read_replica(member, &buffer, &self.received(member, poll));

        let (translator, (input, rust)) = Translator::run(|this| {
            let mut rust = without_effects(this.node(node, member)?);
            if let ReadReplicaReply::Records(gossip) = &reply {
                rust.sent.push(Output::SendPollReply(this.gossip(node.id, gossip)?));
            }
            Ok((
                coq::Input::Poll(this.ts(&poll.replica_ts), poll.epoch, this.records(recent)?),
                rust,
            ))
        })?;
        let proved = self.handle(&translator, node, member, &rust.state, &input)?;
        compare(&translator, &rust, &proved).map(|()| reply)
    }

    /// Recovers a replica from a checkpoint and the journal after it, and compares the result with the proved
    /// one.
    pub fn recover<S: Hashable>(
        &self,
        node: &ReplicaNode,
        checkpoint: &DurableState<S>,
        journal: &[Change<S>],
    ) -> Result<DurableState<S>, Mismatch> {
        let mut recovered = checkpoint.clone();
        for change in journal {
            self.driver.get().commit(&mut recovered, node.rules(), change);
        }

        let (translator, (before, changes, rust)) = Translator::run(|this| {
            let changes = this.journal(journal, checkpoint.epoch())?;
            Ok((this.durable(node, checkpoint)?, changes, this.durable(node, &recovered)?))
        })?;
        let arguments =
            [params(&translator), forcing(&translator), before.encode(), changes.encode()];
        let proved = self.call("replay_journal", arguments)?;
        compare_durable(&translator, &rust, &proved).map(|()| recovered)
    }

    /// Checks that `pieces` are the fragments that the proved function makes of `whole`, given the same
    /// fragment sizes.
    pub fn check_fragments<S: Hashable>(
        &self,
        whole: &Gossip<S>,
        pieces: &[Gossip<S>],
    ) -> Result<(), Mismatch> {
        let (translator, (whole, rust)) = Translator::run(|this| {
            let gossip = |gossip| this.gossip(ReplicaId(0), gossip);
            Ok((gossip(whole)?, pieces.iter().map(gossip).collect::<Translated<Vec<_>>>()?))
        })?;

        // The last fragment gets the remaining records.
        let mut sizes: Vec<_> = pieces.iter().map(|piece| piece.log.len() as u64).collect();
        sizes.pop();
        let proved =
            self.call("fragments", [params(&translator), sizes.encode(), whole.encode()])?;
        ensure_equal("fragments", &rust, &proved)
    }

    // ---- the Rust side ----

    fn started<S: Hashable>(&self, node: &ReplicaNode, saved: DurableState<S>) -> ReplicaState<S> {
        self.driver.get().start(node, saved, &mut Effects::default())
    }

    /// Returns a poll as the member reads it.
    fn received<S: Hashable>(
        &self,
        member: &ReplicaState<S>,
        poll: &ReadReplicaProgress,
    ) -> ReadReplicaProgress {
        let mut received = poll.clone();
        if self.driver.get() == DriverBug::Snapshot(SnapshotBug::ReadReplicaKeepsLost) {
            for gap in member.durable.gaps().iter().filter(|gap| gap.has_lost(&poll.replica_ts)) {
                received.replica_ts.set(gap.origin, gap.last);
            }
        }
        received
    }

    /// Returns the durable state of a replica after a snapshot, unless it refuses the snapshot.
    fn installed<S: Hashable>(
        &self,
        node: &ReplicaNode,
        own: &DurableState<S>,
        snapshot: &DurableState<S>,
    ) -> Option<DurableState<S>> {
        let has_bug = |bug| self.driver.get() == DriverBug::Snapshot(bug);
        let mut next = snapshot.clone();
        if !node.is_read_replica() {
            node.install_snapshot(&mut next, own).ok()?;
        } else if !has_bug(SnapshotBug::ReadReplicaTakesPromises) {
            node.adopt_snapshot(&mut next);
        }

        if has_bug(SnapshotBug::DropsOwnLog) {
            next.causal = snapshot.causal.clone();
        }
        if has_bug(SnapshotBug::TakesBarrier) && !node.is_read_replica() {
            next.commit(
                node.rules(),
                &Change::RaiseBarrier { position: snapshot.acceptor().barrier },
            );
        }
        Some(next)
    }

    // ---- the proved side ----

    /// Compares a step that has no messages and no journal entries. Returns the state after it.
    fn compare_silent_step<S: Hashable>(
        &self,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        after: ReplicaState<S>,
        input: impl Fn(&Translator<S>) -> Translated<coq::Input>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        let (translator, (state, input, rust)) = Translator::run(|this| {
            Ok((this.node(node, before)?, input(this)?, without_effects(this.node(node, &after)?)))
        })?;
        let proved = self.handle(&translator, node, before, &state, &input)?;
        compare(&translator, &rust, &proved).map(|()| after)
    }

    fn handle<S: Hashable>(
        &self,
        translator: &Rc<Translator<S>>,
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        state: &coq::Node,
        input: &coq::Input,
    ) -> Result<coq::Work, Error> {
        let settings = settings(node, &before.durable);
        let arguments =
            [params(translator), forcing(translator), settings, state.encode(), input.encode()];
        self.call("handle", arguments)
    }

    pub(crate) fn call<T: CoqValue>(
        &self,
        name: &str,
        arguments: impl Into<Vec<Value>>,
    ) -> Result<T, Error> {
        T::decode(&self.program.call(self.program.find(name)?, arguments.into(), self.depth_max)?)
    }
}

fn without_effects(state: coq::Node) -> coq::Work {
    coq::Work { state, sent: Vec::new(), journal: Vec::new() }
}

/// Brings the proved outputs into the form of [`Translator::outputs`]: computes each answer from its value,
/// removes the periods, and moves the events to the end. Drops the reply to the replica's own expiry.
fn as_rust_sends<'a, S: Hashable>(
    translator: &Translator<S>,
    me: ReplicaId,
    outputs: Vec<Output>,
    query: impl Fn(RequestId) -> Option<&'a S::Query>,
) -> Result<Vec<Output>, Error> {
    let mut sends = Vec::new();
    for mut output in outputs {
        if let Output::Answer(id, value, _) = &mut output {
            let unknown = || Error::Shape { expected: "a known query", found: format!("{id:?}") };
            let query = query(translator.ids.request_id(*id)?).ok_or_else(unknown)?;
            *value = translator.answers.number(&translator.values.item(*value)?.answer(query));
        }
        if let Output::Reply(id, _) | Output::Refusal(id, _) = &mut output {
            *id = Id { period: 0, ..*id };
            if translator.ids.request_id(*id)?.client == ClientId::for_member(me) {
                continue;
            }
        }
        sends.push(output);
    }

    sends.sort_by_key(|output| matches!(output, Output::StateLost(..)));
    Ok(sends)
}

/// Compares the listed fields of two structs. The list must be complete, or the code does not compile.
macro_rules! compare_fields {
    (
        $type:ident, $rust:expr, $proved:expr,
        { $($field:ident: $part:literal),* }, except $($other:ident),*
    ) => {
        let coq::$type { $($field,)* $($other: _),* } = $rust;
        $(ensure_equal($part, $field, &$proved.$field)?;)*
    };
}
pub(crate) use compare_fields;

fn compare<S: Hashable>(
    translator: &Translator<S>,
    rust: &coq::Work,
    proved: &coq::Work,
) -> Result<(), Mismatch> {
    compare_durable(translator, &rust.state.disk, &proved.state.disk)?;
    compare_fields!(Node, &rust.state, proved.state, {
        waiting: "waiting queries", pending_acks: "pending acknowledgements", unsent: "unsent updates",
        confirmed: "confirmed epochs", role: "role in consensus", requests: "waiting forced updates",
        deferred: "deferred proposal", pending_command: "pending command", due: "due timeouts"
    }, except disk);
    compare_fields!(Work, rust, proved, { journal: "journal", sent: "sent messages" }, except state);
    Ok(())
}

fn compare_durable<S: Hashable>(
    translator: &Translator<S>,
    rust: &coq::Durable,
    proved: &coq::Durable,
) -> Result<(), Mismatch> {
    // Only the theorems have a history. The value is compared last, because the other parts say more.
    compare_fields!(Replica, &rust.data, proved.data, {
        replica_ts: "replica timestamp", value_ts: "value timestamp", blocked: "waiting records",
        applied: "executed records in the log", executed: "executed operation table",
        watermarks: "watermarks", everywhere: "records that all members have", discarded: "discarded",
        table: "timestamp table", gaps: "gaps"
    }, except value, history);
    compare_fields!(Durable, rust, proved, {
        own_name: "name", started: "membership", config: "configuration", leave_request: "request to leave",
        joined: "view", accepted: "accepted proposal", barrier: "barrier"
    }, except data);

    let value = |durable: &coq::Durable| translator.values.item(durable.data.value);
    ensure_equal("value", &value(rust)?, &value(proved)?)
}

pub(crate) fn ensure_equal<T: Debug + PartialEq>(
    part: &'static str,
    rust: &T,
    proved: &T,
) -> Result<(), Mismatch> {
    if rust == proved {
        return Ok(());
    }
    Err(Mismatch::Differs { part, rust: format!("{rust:?}"), proved: format!("{proved:?}") })
}
