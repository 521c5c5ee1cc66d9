//! Replays one replica of a trace: the handlers compute each step, and the result is compared with the
//! recorded one.

use super::{Difference, instrumented::Instrumented, validate};
use chinwag::{
    Service,
    protocol::{
        Change, Destination, Effects, Input, ManagerState, Message, Replica, ReplicaManager,
        Sender, Timer, Update,
    },
    telemetry::{Digest, TraceInput, TraceState, TraceStep},
    wire::Codec,
};
use std::fmt::Debug;

/// Why a step is refused.
#[derive(Clone, Debug, Default)]
pub struct StepMismatch {
    /// The explanation.
    pub why: String,
    /// The differences.
    pub differences: Vec<Difference>,
}

impl StepMismatch {
    /// Creates an objection without a list of differences.
    pub fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), differences: Vec::new() }
    }
}

/// A replica in a replay.
pub struct Replayer<S: Service> {
    /// The settings of the replica.
    pub node: ReplicaManager,
    codec: Codec,
    /// The state, or `None` before the first start.
    pub state: Option<ManagerState<Instrumented<S>>>,
    /// The summary of `state`.
    summary: Option<TraceState>,
    /// The replica before a batch that was lost in a crash.
    kept: Option<Replica<Instrumented<S>>>,
}

impl<S: Service> Replayer<S> {
    /// Creates a replica that has not started.
    pub fn new(node: ReplicaManager, codec: Codec) -> Self {
        Self { node, codec, state: None, summary: None, kept: None }
    }

    /// The bytes of a message that arrives.
    pub fn bytes_of(
        &self,
        from: Sender,
        message: &Message<Instrumented<S>>,
    ) -> Result<Vec<u8>, StepMismatch> {
        let why = |why| StepMismatch::new(format!("such a message cannot arrive: {why}"));
        validate::bytes_of(&self.codec, from, message).map_err(why)
    }

    /// Saves the replica for the next start, because the following steps did not reach the journal.
    pub fn keep(&mut self) {
        if self.kept.is_none() {
            let empty = || Replica::empty(self.node.membership.writable.into());
            let replica = self.state.as_ref().map_or_else(empty, |state| state.replica.clone());
            self.kept = Some(replica);
        }
    }

    /// Replays a step. Fails if the result differs from the recorded one.
    pub fn step(
        &mut self,
        step: &TraceStep<Instrumented<S>>,
    ) -> Result<Effects<Instrumented<S>>, StepMismatch> {
        let mut fx = Effects::default();
        if let TraceInput::Start { replica } = &step.input {
            self.start(*replica, &mut fx)?;
        } else {
            self.handle(&step.input, &mut fx)?;
        }
        let state = self.state.as_ref().expect("it has started");
        let unchanged = self.summary.as_ref().filter(|_| fx.journal.is_empty());
        let summary = TraceState::of(state, unchanged);
        let mut differences = Vec::new();
        compare_lists("journalled", (&step.journal, &fx.journal), journalled, &mut differences);
        compare_lists("sent", (&step.sends, &fx.sends), sent, &mut differences);
        compare("timers started", &step.start_timers, &fx.start_timers, &mut differences);
        compare("timers stopped", &step.cancel_timers, &fx.cancel_timers, &mut differences);
        compare_states(&step.after, &summary, &mut differences);
        if !differences.is_empty() {
            let why =
                "the handlers compute a different result from the same state and input".into();
            return Err(StepMismatch { why, differences });
        }
        self.summary = Some(summary);
        Ok(fx)
    }

    /// Recovers the state from the journal alone.
    fn start(
        &mut self,
        recovered: Digest,
        fx: &mut Effects<Instrumented<S>>,
    ) -> Result<(), StepMismatch> {
        let empty = || Replica::empty(self.node.membership.writable.into());
        let now = self.state.take().map(|state| state.replica);
        let replica = self.kept.take().or(now).unwrap_or_else(empty);
        let found = Digest::of(&replica);
        if found != recovered {
            let mut differences = Vec::new();
            compare("recovered replica", &recovered, &found, &mut differences);
            let is_new = recovered == Digest::of(&empty());
            let why = if is_new {
                "the replica starts empty, although it had written a journal: its data \
                         directory was wiped, or these are the records of two clusters"
                    .into()
            } else {
                "the replica starts with a state that differs from its journal".into()
            };
            return Err(StepMismatch { why, differences });
        }
        self.summary = None;
        let pull = Message::Pull { replica_ts: replica.replica_ts().clone() };
        let me = self.node.id;
        let peers = self.node.membership.members().filter(|peer| *peer != me);
        // This is a request of the driver, not of the protocol: it asks all peers for missing updates.
        fx.sends.extend(peers.map(|peer| (Destination::Replica(peer), pull.clone())));
        self.state = Some(self.node.start(replica, fx));
        Ok(())
    }

    fn handle(
        &mut self,
        input: &TraceInput<Instrumented<S>>,
        fx: &mut Effects<Instrumented<S>>,
    ) -> Result<(), StepMismatch> {
        let Some(state) = &mut self.state else {
            return Err(StepMismatch::new("it has not started"));
        };
        match input {
            TraceInput::Start { .. } => unreachable!("a start is not a step of a handler"),
            TraceInput::Message { from, message } => {
                self.node.handle(state, Input::Message(*from, message.clone()), fx);
            }
            TraceInput::Timer(Timer::Gossip { to })
                if to.0 < self.node.membership.replicas && *to != self.node.id =>
            {
                self.node.handle(state, Input::Timer(Timer::Gossip { to: *to }), fx);
            }
            TraceInput::Timer(Timer::Order) => {
                self.node.handle(state, Input::Timer(Timer::Order), fx);
            }
            TraceInput::Timer(timer) => {
                return Err(StepMismatch::new(format!("it has no timer {timer:?}")));
            }
            TraceInput::Refused {
                message: Message::Update(Update { id, .. }) | Message::Query { id, .. },
                reason,
                ..
            } => {
                let refused = Message::Refused { id: *id, reason: *reason };
                fx.sends.push((Destination::FrontEnd(id.front_end), refused));
            }
            TraceInput::Refused { .. } => {
                return Err(StepMismatch::new("only requests are refused with a reply"));
            }
            TraceInput::GiveUp { queries } => {
                let gone = queries.iter().all(|id| state.give_up(*id));
                if !gone || queries.is_empty() {
                    return Err(StepMismatch::new("no such query waits"));
                }
            }
        }
        Ok(())
    }
}

fn compare<T: PartialEq + Debug>(
    what: &str,
    recorded: &T,
    computed: &T,
    differences: &mut Vec<Difference>,
) {
    if recorded != computed {
        differences.push(Difference {
            what: what.into(),
            recorded: format!("{recorded:?}"),
            computed: format!("{computed:?}"),
        });
    }
}

/// Describes a change in the journal.
fn journalled<S: Service>(change: &Change<Instrumented<S>>) -> String {
    match change {
        Change::Trim { upto } => format!("trims all up to {upto:?}"),
        Change::Discard { upto } => format!("discards all up to {upto:?}"),
        Change::Join { view } => format!("joins {view:?}"),
        Change::Accept { proposal } => format!("accepts {proposal:?}"),
        Change::RaiseBarrier { position } => format!("raises its barrier to {position}"),
        Change::PassGap { gap } => {
            format!("skips the numbers of {:?} up to {}", gap.origin, gap.end)
        }
        Change::Enter { group, .. } => format!("enters {group}"),
        Change::Leave { .. } => "stops recording updates".to_owned(),
        Change::Log { replica_ts, records } => format!("holds {replica_ts:?} with {records:?}"),
    }
}

/// A message that is sent, for people.
fn sent<S: Service>((to, message): &(Destination, Message<Instrumented<S>>)) -> String {
    let to = match to {
        Destination::Replica(id) => format!("{id:?}"),
        Destination::FrontEnd(id) => format!("{id:?}"),
        Destination::AnyReplica | Destination::AnyWritable => "any".to_owned(),
    };
    format!("{message:?} to {to}")
}

/// Lists the elements that only one side has, or all elements if only the order differs.
fn compare_lists<T: PartialEq>(
    what: &str,
    (recorded, computed): (&[T], &[T]),
    format_value: impl Fn(&T) -> String,
    differences: &mut Vec<Difference>,
) {
    if recorded == computed {
        return;
    }
    let without = |these: &[T], others: &[T]| {
        let mut others: Vec<_> = others.iter().collect();
        let is_left = |one: &&T| match others.iter().position(|other| other == one) {
            Some(place) => {
                others.swap_remove(place);
                false
            }
            None => true,
        };
        these.iter().filter(is_left).map(&format_value).collect::<Vec<_>>()
    };
    let [mut only, mut other] = [without(recorded, computed), without(computed, recorded)];
    if only.is_empty() && other.is_empty() {
        [only, other] = [recorded, computed].map(|all| all.iter().map(&format_value).collect());
    }
    let told = |list: Vec<String>, all: &[T]| match (list.is_empty(), all.is_empty()) {
        (true, true) => "nothing".to_owned(),
        (true, false) => "only the common entries".to_owned(),
        (false, _) => list.join("; "),
    };
    let recorded = told(only, recorded);
    let computed = told(other, computed);
    differences.push(Difference { what: what.into(), recorded, computed });
}

fn compare_states(was: &TraceState, is: &TraceState, differences: &mut Vec<Difference>) {
    let mut timestamps = |what, a, b| compare(what, a, b, differences);
    timestamps("replica timestamp", &was.replica_ts, &is.replica_ts);
    timestamps("value timestamp", &was.value_ts, &is.value_ts);
    timestamps("discarded up to", &was.discarded, &is.discarded);
    let mut counts = |what, a, b| compare(what, a, b, differences);
    counts("records in the log", &was.log, &is.log);
    counts("blocked records", &was.pending, &is.pending);
    counts("deduplication table", &was.dedup_entries, &is.dedup_entries);
    counts("blocked queries", &was.waiting, &is.waiting);
    compare("timestamp table", &was.known_by_peer, &is.known_by_peer, differences);
    compare("pending acknowledgements", &was.pending_acks, &is.pending_acks, differences);
    compare("updates since the last batch", &was.unsent, &is.unsent, differences);
    compare("digest of the blocked queries", &was.queries, &is.queries, differences);
    if differences.is_empty() {
        // After any other difference, the digest differs too and adds no information.
        compare("digest of the stored state", &was.replica, &is.replica, differences);
    }
}
