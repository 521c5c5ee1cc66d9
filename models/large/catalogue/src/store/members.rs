//! Searches all the ways in which members can admit a few updates of the real store, fold its counter and
//! exchange their records. Each member must show the value of a reference store that never folds, and in
//! which a collection write removes nothing.
//!
//! The models of the protocol cannot afford the six to ten updates that a fold needs. So this search has no
//! messages: gossip and consensus are single steps. It has no clock either, so any step can be late.

use super::{StoreBug, reference::ReferenceStore};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{Admittance, AppliedUpdate, Order, Service},
    storage::encoding,
};
use chinwag_service::store::{Condition, ReadContext, Store, StoreAnswer, StoreOp, StoreQuery};
use std::{
    collections::{HashSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
};

/// The key that all updates of a scope change.
pub const KEY: &str = "a";

const LEADER: usize = 0;

/// The updates and the events of one search.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The number of members from the start.
    pub members: usize,
    /// The updates of one client, in their order. Each is sent to the given member, or else to any.
    pub writes: Vec<(StoreOp, Option<usize>)>,
    /// Whether these updates depend on each other. Otherwise each depends on what its member has applied.
    pub is_session: bool,
    /// An update of another client, who reads at any member, and sends it to any member at any later time.
    pub late: Option<StoreOp>,
    /// The number of times that the leader raises the floor.
    pub floors: usize,
    /// The number of rows beyond which a counter is long.
    pub counter_rows: u64,
    /// An event that can happen once, at any time.
    pub event: Option<Event>,
    /// The steps that lead to the state in which the search begins.
    pub first_steps: Vec<Step>,
}

/// Something that befalls a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// It loads its value again.
    Restart,
    /// It installs the snapshot of a peer, and applies its own records to that.
    Snapshot,
    /// It joins the cluster with the snapshot of a peer.
    Join,
    /// It gets the retry of an update that it does not know.
    Retry,
    /// It frees the rows behind its tombstones.
    CollectGarbage,
    /// It gets a write of another key, on which the late update then depends.
    Detour,
}

/// An action of the search. `at` is the number of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the scope")]
pub enum Step {
    Write { at: usize },
    Read { at: usize },
    SendLate { at: usize, has_context: bool },
    Gossip { from: usize, to: usize },
    RaiseFloor,
    Fold,
    Event { at: usize, from: usize },
}

#[derive(Clone, Hash)]
struct Record {
    origin: ReplicaId,
    ts: Timestamp,
    id: RequestId,
    prev: Timestamp,
    op: StoreOp,
}

#[derive(Clone)]
struct Member {
    /// The records that the member has, and those that it has applied.
    received: Timestamp,
    applied: Timestamp,
    /// At the leader, the timestamp of the last floor that each peer is known to have.
    table: Vec<Timestamp>,
    store: Store,
    reference: ReferenceStore,
    /// The records that are applied, each as its origin and its timestamp's entry for that origin.
    done: Vec<(ReplicaId, u64)>,
    /// The timestamps of the floors that it has applied since its last load, for the seeded bugs.
    floors: Vec<Timestamp>,
}

#[derive(Clone)]
struct State {
    /// All records, sorted by origin.
    log: Vec<Rc<Record>>,
    members: Vec<Rc<Member>>,
    /// The number of [`Scope::writes`] so far, and the timestamp of their session.
    written: usize,
    session: Timestamp,
    late: Late,
    has_had_event: bool,
    /// The steps that have led here.
    path: Vec<Step>,
}

/// The progress of [`Scope::late`].
#[derive(Clone, Hash)]
enum Late {
    Unread,
    Read(Timestamp),
    Sent,
}

struct Search<'a> {
    scope: &'a Scope,
    bug: Option<StoreBug>,
}

/// What a search has met.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    /// The number of distinct states.
    pub states: usize,
    /// How often a member refuses an update.
    pub refusals: usize,
    /// The number of states in which the leader can issue a fold.
    pub folds: usize,
}

/// A session writes a text, and then tries a counter and a set, while another client deletes what it has
/// read.
pub fn kinds(event: Option<Event>) -> Scope {
    let put = StoreOp::Put { key: KEY.into(), value: "x".into() };
    let insert = StoreOp::Insert { key: KEY.into(), element: "e".into(), ttl_ms: None };
    Scope {
        members: 2,
        writes: [put, add(1), insert].map(|op| (op, None)).into(),
        is_session: true,
        late: Some(StoreOp::DeletePrefix(KEY.into())),
        floors: 0,
        counter_rows: 1,
        event,
        first_steps: Vec::new(),
    }
}

/// These members each take an addition, while another client deletes what it has read.
pub fn counter(receivers: &[usize], event: Option<Event>) -> Scope {
    Scope {
        members: receivers.iter().fold(2, |members, at| members.max(at + 1)),
        writes: (0..).zip(receivers).map(|(bit, at)| (add(1 << bit), Some(*at))).collect(),
        is_session: false,
        late: Some(StoreOp::Delete(KEY.into())),
        floors: 2,
        counter_rows: 1,
        event,
        first_steps: Vec::new(),
    }
}

fn add(amount: i64) -> StoreOp {
    StoreOp::Add { key: KEY.into(), amount, ttl_ms: None }
}

/// Searches a scope exhaustively, with a seeded bug if one is given.
///
/// # Errors
///
/// Describes the first wrong value or refusal, and the steps that lead to it.
pub fn check(scope: &Scope, bug: Option<StoreBug>) -> Result<Coverage, String> {
    let search = Search { scope, bug };
    let mut coverage = Coverage::default();
    let mut visited = HashSet::new();

    let start = scope.first_steps.iter().try_fold(search.start(), |state, first| {
        let next =
            search.successors(&state, &mut coverage).into_iter().find(|(step, _)| step == first);
        next.map(|(_, next)| next).ok_or_else(|| format!("{first:?} is not possible"))
    })?;
    let mut queue = VecDeque::from([start]);

    while let Some(state) = queue.pop_front() {
        coverage.states += 1;
        search.check(&state).map_err(|mistake| format!("{mistake} after {:?}", state.path))?;

        for (step, mut next) in search.successors(&state, &mut coverage) {
            if visited.insert(next.fingerprint()) {
                next.path.push(step);
                queue.push_back(next);
            }
        }
    }
    Ok(coverage)
}

impl Search<'_> {
    fn start(&self) -> State {
        let zero = Timestamp::zero(3);
        let mut member = Member {
            received: zero.clone(),
            applied: zero.clone(),
            table: vec![zero.clone(); 3],
            store: Store::default(),
            reference: ReferenceStore::default(),
            done: Vec::new(),
            floors: Vec::new(),
        };
        let members = (0..self.scope.members).map(|at| {
            self.load(&mut member, at);
            Rc::new(member.clone())
        });

        State {
            log: Vec::new(),
            members: members.collect(),
            written: 0,
            session: zero,
            late: Late::Unread,
            has_had_event: false,
            path: Vec::new(),
        }
    }

    fn check(&self, state: &State) -> Result<(), String> {
        for (at, member) in state.members.iter().enumerate() {
            // A member that lacks a deletion of another kind can see the next write remove that value early.
            let is_judged = self.scope.floors > 0 || member.done.len() == state.log.len();
            let found = member.store.answer(&StoreQuery::Lookup(KEY.into()));
            let expected = StoreAnswer::Values(member.reference.values(KEY));
            ensure!(
                !is_judged || found == expected,
                "rm{at} has {found:?} in place of {expected:?}"
            );

            let deletion = StoreOp::DeletePrefix(KEY.into());
            ensure!(
                self.admits(member, &deletion, &member.applied),
                "rm{at} refuses a fresh deletion"
            );

            let ordered = add(1).only_if(Condition::Absent(KEY.into()));
            ensure!(
                self.admits(member, &ordered, &state.session),
                "rm{at} judges an ordered update in place of the leader"
            );
        }
        Ok(())
    }

    fn successors(&self, state: &State, coverage: &mut Coverage) -> Vec<(Step, State)> {
        let mut all = Vec::new();
        for at in 0..state.members.len() {
            for (step, record, mut next) in self.requests(state, at) {
                if self.admits(&state.members[at], &record.op, &record.prev) {
                    let ts = self.accept(&mut next, at, record);
                    match step {
                        Step::Write { .. } if self.scope.is_session => next.session = ts,
                        Step::Event { .. } if self.scope.event == Some(Event::Detour) => {
                            next.late = Late::Read(ts)
                        }
                        _ => {}
                    }
                    all.push((step, next));
                } else {
                    coverage.refusals += 1;
                }
            }

            if self.scope.late.is_some() && matches!(state.late, Late::Unread) {
                let late = Late::Read(state.members[at].applied.clone());
                all.push((Step::Read { at }, State { late, ..state.clone() }));
            }
            for from in 0..state.members.len() {
                all.extend(
                    self.gossip(state, from, at).map(|next| (Step::Gossip { from, to: at }, next)),
                );
                all.extend(
                    self.event(state, from, at).map(|next| (Step::Event { at, from }, next)),
                );
            }
        }

        let leader = &state.members[LEADER];
        let mut due = leader.store.timeouts();
        due.retain(|timeout| timeout.after_ms == 0);
        let fold = leader.store.tick(&due).map(|fold| (Step::Fold, fold));
        coverage.folds += usize::from(fold.is_some());

        // Other counters can be long, so the floor can rise at any time.
        let may_raise = state.floors().count() < self.scope.floors;
        for (step, op) in
            may_raise.then_some((Step::RaiseFloor, StoreOp::BeginFolds)).into_iter().chain(fold)
        {
            let id = RequestId::in_model(2, leader.applied.ordered());
            let mut next = state.clone();
            self.accept(&mut next, LEADER, Record::unsent(id, leader.applied.clone(), op));
            all.push((step, next));
        }
        all
    }

    /// Returns the updates that can arrive at a member, each with the state of the clients after its reply.
    fn requests(&self, state: &State, at: usize) -> Vec<(Step, Record, State)> {
        let member = &state.members[at];
        let mut all = Vec::new();

        if let Some((op, receiver)) = self.scope.writes.get(state.written)
            && receiver.is_none_or(|receiver| receiver == at)
        {
            let prev = if self.scope.is_session { &state.session } else { &member.applied };
            let record = Record::unsent(
                RequestId::in_model(0, state.written as u64),
                prev.clone(),
                op.clone(),
            );
            all.push((
                Step::Write { at },
                record,
                State { written: state.written + 1, ..state.clone() },
            ));
        }

        if let (Some(op), Late::Read(seen)) = (&self.scope.late, &state.late) {
            let mut caught_up = seen.clone();
            caught_up.merge(&member.applied);
            let in_context = op.clone().with_context(ReadContext::from_timestamp(seen.clone()));

            for (has_context, prev, op) in
                [(false, seen.clone(), op.clone()), (true, caught_up, in_context)]
            {
                let record = Record::unsent(RequestId::in_model(1, 0), prev, op);
                all.push((
                    Step::SendLate { at, has_context },
                    record,
                    State { late: Late::Sent, ..state.clone() },
                ));
            }
        }

        if let (Some(Event::Detour), Late::Read(seen)) = (self.scope.event, &state.late)
            && !state.has_had_event
        {
            let put = StoreOp::Put { key: "other".into(), value: "x".into() };
            let record = Record::unsent(RequestId::in_model(1, 1), seen.clone(), put);
            let next = State { has_had_event: true, ..state.clone() };
            all.push((Step::Event { at, from: at }, record, next));
        }

        if self.scope.event == Some(Event::Retry) && !state.has_had_event {
            let is_known =
                |id| state.log.iter().any(|record| record.id == id && member.has(record));
            let unknown = state
                .log
                .iter()
                .filter(|record| record.origin != ReplicaId::SEQUENCER && !is_known(record.id));
            for record in unknown {
                let next = State { has_had_event: true, ..state.clone() };
                all.push((
                    Step::Event { at, from: record.origin.index() },
                    Record::clone(record),
                    next,
                ));
            }
        }
        all
    }

    /// Returns whether a member records an update now.
    fn admits(&self, member: &Member, op: &StoreOp, prev: &Timestamp) -> bool {
        let ask = |applied| (Store::STORE_HOOKS.admits)(&member.store, op, prev, applied);
        match (self.bug, ask(&member.applied)) {
            (_, Admittance::Yes) | (Some(StoreBug::AdmitsEverything), _) => true,
            (Some(StoreBug::AdmitsBeforeDependencies), Admittance::Wait) => {
                ask(prev) == Admittance::Yes
            }
            (Some(StoreBug::ForgetsFloor), Admittance::No(_)) => member.floors.len() < 2,
            // Only a long counter has timeouts.
            (Some(StoreBug::GuardsOnlyLongCounters), Admittance::No(_)) => {
                member.store.timeouts().is_empty()
            }
            (_, Admittance::No(_) | Admittance::Wait) => false,
        }
    }

    /// Gives an update a record at a member, and returns the record's timestamp.
    fn accept(&self, state: &mut State, at: usize, mut record: Record) -> Timestamp {
        let is_causal = Store::order(&record.op) == Order::Causal;
        record.origin = if is_causal { ReplicaId(at as u16) } else { ReplicaId::SEQUENCER };
        let member = Rc::make_mut(&mut state.members[at]);
        let seq = member.received.get(record.origin) + 1;
        record.ts = record.prev.with(record.origin, seq);
        member.received.set(record.origin, seq);

        let ts = record.ts.clone();
        state.log.insert(
            state.log.partition_point(|other| other.origin <= record.origin),
            record.into(),
        );
        self.advance(state, at);
        ts
    }

    /// Returns the state after a member has got all records of a peer, unless it learns nothing from that.
    fn gossip(&self, state: &State, from: usize, to: usize) -> Option<State> {
        let sent = &state.members[from].received;
        let receiver = &state.members[to];

        // Only the leader needs its table, and only the floors in it.
        let floor = state.floors().filter(|ts| sent.covers(ts)).last();
        let row = floor.filter(|floor| to == LEADER && receiver.table[from] != **floor);
        if from == to || (row.is_none() && receiver.received.covers(sent)) {
            return None;
        }

        let mut next = state.clone();
        let member = Rc::make_mut(&mut next.members[to]);
        member.received.merge(sent);
        if let Some(row) = row {
            member.table[from] = row.clone();
        }
        self.advance(&mut next, to);
        Some(next)
    }

    /// Returns the state after the scope's event, if it can befall the member `at` with the peer `from`.
    fn event(&self, state: &State, from: usize, mut at: usize) -> Option<State> {
        let event = self.scope.event.filter(|_| !state.has_had_event)?;
        let source = &state.members[from];
        let mut next = State { has_had_event: true, ..state.clone() };

        match event {
            Event::Restart if from == at => self.load(Rc::make_mut(&mut next.members[at]), at),
            Event::CollectGarbage if from == at => {
                while Rc::make_mut(&mut next.members[at]).store.collect_garbage() {}
            }
            Event::Snapshot if from != at => {
                let mut member = Member::clone(source);
                member.received.merge(&state.members[at].received);
                self.load(&mut member, at);
                next.members[at] = member.into();
            }
            // A join is an ordered update too, so the new member has applied all earlier ones.
            Event::Join
                if from == at
                    && source.applied.ordered() == state.members[LEADER].applied.ordered() =>
            {
                at = state.members.len();
                let mut member = Member::clone(source);
                self.load(&mut member, at);
                next.members.push(member.into());
            }
            _ => return None,
        }

        self.advance(&mut next, at);
        Some(next)
    }

    /// Drops all that a member has only in memory.
    fn load(&self, member: &mut Member, at: usize) {
        let bytes = encoding::encode::<Store, _>(&member.store).expect("a store can be encoded");
        member.store = encoding::decode::<Store, _>(&bytes).expect("and decoded again");

        let folds_short = self.bug == Some(StoreBug::FoldsShortCounters) && at == LEADER;
        member.store.set_limits(0, if folds_short { 0 } else { self.scope.counter_rows });
        member.table.fill(Timestamp::zero(3));
        member.floors.clear();
    }

    /// Lets a member apply all that it can, and tells the leader's store what is settled.
    fn advance(&self, state: &mut State, at: usize) {
        let member_count = state.members.len();
        let member = Rc::make_mut(&mut state.members[at]);
        while let Some(record) = state.log.iter().find(|record| member.is_ready_for(record)) {
            member.apply(record, &state.log);
        }

        let has_blocked =
            state.log.iter().any(|record| member.has(record) && !member.is_done(record));
        if at != LEADER || (has_blocked && self.bug != Some(StoreBug::SettlesBesideBlocked)) {
            return;
        }

        let mut settled = member.applied.clone();
        for row in &member.table[1..member_count] {
            settled.meet(row);
        }
        let has_floor = member.floors.iter().nth_back(1).is_some_and(|floor| settled.covers(floor));
        let is_hasty = match self.bug {
            Some(StoreBug::SettlesWithoutAbsent) => true,
            Some(StoreBug::FoldsBeforePromises) => has_floor,
            _ => false,
        };
        member.store.settled(if is_hasty { &member.applied } else { &settled });
    }
}

impl Record {
    /// Returns a record whose origin and timestamp are still to be set.
    fn unsent(id: RequestId, prev: Timestamp, op: StoreOp) -> Self {
        Self { origin: ReplicaId(0), ts: prev.clone(), id, prev, op }
    }

    fn key(&self) -> (ReplicaId, u64) {
        (self.origin, self.ts.get(self.origin))
    }
}

impl Member {
    fn has(&self, record: &Record) -> bool {
        self.received.get(record.origin) >= record.key().1
    }

    fn is_done(&self, record: &Record) -> bool {
        self.done.contains(&record.key())
    }

    fn is_ready_for(&self, record: &Record) -> bool {
        self.has(record) && !self.is_done(record) && self.applied.covers(&record.prev)
    }

    fn apply(&mut self, record: &Record, log: &[Rc<Record>]) {
        let Record { id, ref op, ref prev, ref ts, .. } = *record;
        let update = AppliedUpdate { op, id, prev, ts, time_ms: 0 };

        if log.iter().any(|other| other.id == id && self.is_done(other)) {
            self.store.merge_duplicate(update);
            self.reference.add_record(id, ts);
        } else if matches!(op, StoreOp::Add { .. } | StoreOp::Insert { .. }) {
            self.store.apply(update);
            self.reference.apply(update.with_op(&op.clone().with_context(ReadContext::default())));
        } else {
            self.store.apply(update);
            self.reference.apply(update);
        }

        if *op == StoreOp::BeginFolds {
            self.floors.push(ts.clone());
        }
        self.applied.merge(ts);
        self.done.push(record.key());
    }
}

impl State {
    /// Returns the timestamps of the updates that have raised the floor, in their order.
    fn floors(&self) -> impl Iterator<Item = &Timestamp> {
        self.log.iter().filter(|record| record.op == StoreOp::BeginFolds).map(|record| &record.ts)
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.log, self.written, &self.session, &self.late, self.has_had_event).hash(&mut hasher);
        for member in &self.members {
            (&member.received, &member.table, &member.store, member.floors.len()).hash(&mut hasher);
            member.store.hash_folds(&mut hasher);
        }
        hasher.finish()
    }
}
