//! Replays one replica of a trace: the handlers compute each step, and the result is compared with the
//! recorded one.

use super::{Difference, instrumented::Instrumented, validate};
use chinwag::{
    Service,
    protocol::{
        Change, Destination, Effects, Input, ManagerState, MemberName, Message, Replica,
        ReplicaManager, Sender, Timer, Update,
    },
    telemetry::{Digest, TraceHeader, TraceInput, TraceState, TraceStep},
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
    /// The last copy, from its arrival until it replaces the state.
    copy: Option<AdoptedCopy<S>>,
    /// The member that this reader may be at its next start.
    joined: Option<MemberName>,
}

/// The state that a replica has made of a copy.
struct AdoptedCopy<S: Service> {
    replica: Replica<Instrumented<S>>,
    /// The number of updates that the sender had applied.
    inherited: usize,
}

/// The result of a step that is equal to the recorded one.
pub struct Replayed<S: Service> {
    /// The effects.
    pub fx: Effects<Instrumented<S>>,
    /// If a copy has replaced the state: the number of updates that its sender had applied.
    pub inherited: Option<usize>,
}

impl<S: Service> Replayer<S> {
    /// Creates a replica that has not started.
    pub fn new(node: ReplicaManager, codec: Codec) -> Self {
        Self { node, codec, state: None, summary: None, kept: None, copy: None, joined: None }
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
            let empty = || Replica::empty(self.node.membership.replicas.into());
            let replica = self.state.as_ref().map_or_else(empty, |state| state.replica.clone());
            self.kept = Some(replica);
        }
    }

    /// Replays a step in the file with this header. Fails if the result differs from the recorded one.
    ///
    /// The step of a copy needs the state that was copied as `original`.
    pub fn step(
        &mut self,
        (header, step): (&TraceHeader, &TraceStep<Instrumented<S>>),
        original: Option<&Replica<Instrumented<S>>>,
    ) -> Result<Replayed<S>, StepMismatch> {
        let mut fx = Effects::default();
        let mut inherited = None;
        match &step.input {
            TraceInput::Start { replica } => inherited = self.start(header, *replica, &mut fx)?,
            TraceInput::Copy { adopted, .. } => {
                self.adopt(original.expect("a copy waits for its original"), *adopted)?;
            }
            TraceInput::Install => inherited = Some(self.install(&mut fx)?),
            input => self.handle(header, input, &mut fx)?,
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
        Ok(Replayed { fx, inherited })
    }

    /// Recovers the state from the journal, or from a copy that has become durable just before a crash.
    fn start(
        &mut self,
        header: &TraceHeader,
        recovered: Digest,
        fx: &mut Effects<Instrumented<S>>,
    ) -> Result<Option<usize>, StepMismatch> {
        let empty = || Replica::empty(header.writable.into());
        let now = self.state.take().map(|state| state.replica);
        let journalled = self.kept.take().or(now).unwrap_or_else(empty);
        let (mut replica, inherited) = match self.copy.take() {
            Some(copy) if Digest::of_replica(&copy.replica) == recovered => {
                (copy.replica, Some(copy.inherited))
            }
            Some(_) | None => (journalled, None),
        };
        self.take_place(header, &mut replica)?;
        let found = Digest::of_replica(&replica);
        if found != recovered {
            let mut differences = Vec::new();
            compare("recovered replica", &recovered, &found, &mut differences);
            let is_new = recovered == Digest::of_replica(&empty());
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
        let members = self.node.members(&replica).members();
        let peers = members.filter(|peer| *peer != me && !self.node.is_reader());
        // This is a request of the driver, not of the protocol: it asks all peers for missing updates.
        fx.sends.extend(peers.map(|peer| (Destination::Replica(peer), pull.clone())));
        self.state = Some(self.node.start(replica, fx));
        Ok(inherited)
    }

    /// Takes over the settings of a start. Only a reader that has joined can start with another number.
    fn take_place(
        &mut self,
        header: &TraceHeader,
        replica: &mut Replica<Instrumented<S>>,
    ) -> Result<(), StepMismatch> {
        let node = header.manager();
        let joined = self.joined.take().filter(|name| name.id == node.id);
        if node.id != self.node.id {
            let why =
                format!("it starts as {:?}, but has not joined as this member before", node.id);
            self.node.promote(replica, joined.ok_or(StepMismatch::new(why))?);
        }
        self.node = node;
        Ok(())
    }

    fn adopt(
        &mut self,
        original: &Replica<Instrumented<S>>,
        adopted: Digest,
    ) -> Result<(), StepMismatch> {
        let mut replica = original.clone();
        match &self.state {
            Some(own) if !self.node.is_reader() => {
                let continued = self.node.continue_with_copy(&mut replica, &own.replica);
                continued.map_err(|why| {
                    StepMismatch::new(format!("it cannot use this copy, because {why}"))
                })?;
            }
            Some(_) | None => self.node.adopt_copy(&mut replica),
        }
        let mut differences = Vec::new();
        compare("state after the copy", &adopted, &Digest::of_replica(&replica), &mut differences);
        if !differences.is_empty() {
            let why = "the handlers make a different state of the same copy".into();
            return Err(StepMismatch { why, differences });
        }
        self.copy = Some(AdoptedCopy { replica, inherited: original.value().order.len() });
        Ok(())
    }

    fn install(&mut self, fx: &mut Effects<Instrumented<S>>) -> Result<usize, StepMismatch> {
        let copy = self.copy.take().ok_or(StepMismatch::new("no copy has arrived"))?;
        self.summary = None;
        self.state = Some(self.node.start(copy.replica, fx));
        Ok(copy.inherited)
    }

    fn handle(
        &mut self,
        header: &TraceHeader,
        input: &TraceInput<Instrumented<S>>,
        fx: &mut Effects<Instrumented<S>>,
    ) -> Result<(), StepMismatch> {
        let Some(state) = &mut self.state else {
            return Err(StepMismatch::new("it has not started"));
        };
        match input {
            TraceInput::Start { .. } | TraceInput::Copy { .. } | TraceInput::Install => {
                unreachable!("this is not a step of a handler")
            }
            TraceInput::Message { from, message } => {
                self.node.handle(state, Input::Message(*from, message.clone()), fx);
                if let (true, Message::Gossip(reply)) = (self.node.is_reader(), message) {
                    let name = self.node.joins_as(&state.replica, reply, header.directory);
                    self.joined = self.joined.or(name);
                }
            }
            TraceInput::Timer(Timer::Gossip { to })
                if to.0 < self.node.members(&state.replica).replicas && *to != self.node.id =>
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
            TraceInput::Clock { elapsed_ms } => {
                self.node.handle(state, Input::Clock(*elapsed_ms), fx)
            }
            TraceInput::Trim { wanted } => self.node.handle(state, Input::Trim(wanted.clone()), fx),
            TraceInput::DropCommand => {
                if state.sequencer.command.take().is_none() {
                    return Err(StepMismatch::new("it keeps no command"));
                }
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
        Destination::AnyReplica | Destination::AnyMember => "any".to_owned(),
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
    compare("confirmed epochs", &was.epoch_by_peer, &is.epoch_by_peer, differences);
    compare("pending acknowledgements", &was.pending_acks, &is.pending_acks, differences);
    compare("updates since the last batch", &was.unsent, &is.unsent, differences);
    compare("digest of the blocked queries", &was.queries, &is.queries, differences);
    if differences.is_empty() {
        // After any other difference, the digest differs too and adds no information.
        compare("digest of the stored state", &was.replica, &is.replica, differences);
    }
}
