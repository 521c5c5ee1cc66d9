//! Generates histories of concurrent updates with valid timestamps, for testing services.
//!
//! A minimal stand-in replaces the protocol: it discards nothing, loses nothing and gossips whole logs. It
//! shares only the timestamps with the real protocol, so a failed test points to the service.

use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
    service::{AppliedUpdate, Service},
};
use std::{collections::BTreeSet, fmt, rc::Rc};

/// A function that lists the operations which a client may send after it has read a value.
pub type Operations<S> = Rc<dyn Fn(&S) -> Vec<<S as Service>::Op>>;

/// One step of a history. The numbers of sessions, replicas and operations wrap around, so every value is
/// valid.
#[derive(Clone, Debug)]
pub enum Move {
    /// A session asks for an update.
    Update {
        /// The number of the session.
        session: u8,
        /// The replica that records the update and replies.
        at: u8,
        /// Another replica that records the update. Its reply is lost.
        also: Option<u8>,
        /// Whether the session first reads from replica `at`. The read is skipped if that replica is behind
        /// the session.
        reads: bool,
        /// The index of the operation in the list.
        choice: u16,
    },
    /// One replica sends all its records to another.
    Gossip {
        /// The sender.
        from: u8,
        /// The receiver.
        to: u8,
    },
}

/// A log record: an update as one replica accepted it.
#[derive(Clone)]
pub struct Record<Op> {
    id: RequestId,
    op: Op,
    prev: Timestamp,
    ts: Timestamp,
}

impl<Op> Record<Op> {
    /// Returns the update as the service receives it.
    pub fn applied(&self) -> AppliedUpdate<'_, Op> {
        AppliedUpdate { op: &self.op, id: self.id, prev: &self.prev, ts: &self.ts, time_ms: 0 }
    }
}

impl<Op: fmt::Debug> fmt::Debug for Record<Op> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} prev {:?} ts {:?}", self.id, self.op, self.prev, self.ts)
    }
}

/// An order of execution, and the value that results from it.
#[derive(Clone)]
pub struct Replay<S> {
    /// Indices into [`HistoryGenerator::records`].
    pub order: Vec<usize>,
    /// The value after these records.
    pub value: S,
}

/// The replicas and sessions of a history.
pub struct HistoryGenerator<S: Service> {
    operations: Operations<S>,
    /// All records made, in the order of acceptance.
    pub records: Vec<Record<S::Op>>,
    replicas: Vec<GeneratedReplica<S>>,
    sessions: Vec<Session<S>>,
}

#[derive(Clone)]
struct GeneratedReplica<S> {
    /// The number of records that this replica has created.
    accepted: u64,
    /// Indexes into [`HistoryGenerator::records`].
    received: BTreeSet<usize>,
    order: Vec<usize>,
    executed: BTreeSet<RequestId>,
    value_ts: Timestamp,
    value: S,
}

#[derive(Clone)]
struct Session<S> {
    ts: Timestamp,
    updates: u64,
    /// The value that the session has read last.
    shown: S,
}

impl<S: Service> HistoryGenerator<S> {
    /// Creates replicas and sessions without any updates.
    pub fn new(replicas: usize, sessions: usize, operations: Operations<S>) -> Self {
        let ts = Timestamp::zero(replicas);
        let replica = GeneratedReplica {
            accepted: 0,
            received: BTreeSet::new(),
            order: Vec::new(),
            executed: BTreeSet::new(),
            value_ts: ts.clone(),
            value: S::default(),
        };
        let session = Session { ts, updates: 0, shown: S::default() };

        let replicas = vec![replica; replicas];
        let sessions = vec![session; sessions];
        Self { operations, records: Vec::new(), replicas, sessions }
    }

    /// Takes one step.
    pub fn step(&mut self, step: &Move) {
        let replica_index = |number: u8| usize::from(number) % self.replicas.len();
        match *step {
            Move::Update { session, at, also, reads, choice } => {
                let session = usize::from(session) % self.sessions.len();
                let at = replica_index(at);
                let also = also.map(replica_index).filter(|m| *m != at);
                if reads {
                    self.read(session, at);
                }
                self.update(session, at, also, choice);
            }
            Move::Gossip { from, to } => {
                let from = replica_index(from);
                let to = replica_index(to);
                let received = self.replicas[from].received.clone();
                self.replicas[to].received.extend(received);
                self.replicas[to].execute_all(&self.records);
            }
        }
    }

    fn read(&mut self, session: usize, at: usize) {
        let client = &mut self.sessions[session];
        let replica = &self.replicas[at];
        if !replica.value_ts.covers(&client.ts) {
            return; // The session would wait, and meanwhile read elsewhere.
        }

        client.ts = replica.value_ts.clone();
        client.shown = replica.value.clone();
    }

    fn update(&mut self, session: usize, at: usize, also: Option<usize>, choice: u16) {
        let client = &mut self.sessions[session];
        let mut operations = (self.operations)(&client.shown);
        operations.retain(|op| S::validate(op).is_ok());
        if operations.is_empty() {
            return;
        }
        let op = operations.swap_remove(usize::from(choice) % operations.len());

        client.updates += 1;
        let serial = Serial { incarnation: 0, number: client.updates };
        let id = RequestId { client: ClientId(session as u64), serial };
        let prev = client.ts.clone();

        for recorder in [Some(at), also].into_iter().flatten() {
            let replica = &mut self.replicas[recorder];
            replica.accepted += 1;
            let ts = prev.with(ReplicaId(recorder as u16), replica.accepted);
            if recorder == at {
                self.sessions[session].ts.merge(&ts);
            }

            replica.received.insert(self.records.len());
            self.records.push(Record { id, op: op.clone(), prev: prev.clone(), ts });
            self.replicas[recorder].execute_all(&self.records);
        }
    }

    /// Delivers all records to all replicas. Returns the order of execution and the value of each replica.
    pub fn finish(&mut self) -> Vec<Replay<S>> {
        for replica in &mut self.replicas {
            replica.received.extend(0..self.records.len());
            replica.execute_all(&self.records);
            assert_eq!(replica.order.len(), self.records.len(), "a dependency is missing");
        }

        let done =
            self.replicas.iter().map(|replica| (replica.order.clone(), replica.value.clone()));
        done.map(|(order, value)| Replay { order, value }).collect()
    }

    /// Executes all records in a causal order. `pick` gets the number of stable records and chooses one.
    pub fn replay(&self, mut pick: impl FnMut(usize) -> usize) -> Replay<S> {
        let mut order = Vec::new();
        while order.len() < self.records.len() {
            let stable = self.stable(&order);
            order.push(stable[pick(stable.len())]);
        }
        self.executed(order)
    }

    /// Returns the records that are not in `order` and whose dependencies are. The `prev` of a record
    /// covers its dependencies.
    fn stable(&self, order: &[usize]) -> Vec<usize> {
        let missing = |k: &usize| !order.contains(k);
        let waits = |k: usize| {
            let prev = &self.records[k].prev;
            (0..self.records.len()).filter(missing).any(|p| prev.covers(&self.records[p].ts))
        };
        (0..self.records.len()).filter(missing).filter(|k| !waits(*k)).collect()
    }

    fn executed(&self, order: Vec<usize>) -> Replay<S> {
        let value = execute_in_order(order.iter().map(|k| &self.records[*k]));
        Replay { order, value }
    }

    /// Returns the value after these records, with one more timestamp entry in the second half of them, as if
    /// a new replica had joined midway.
    pub fn value_with_replacement(&self, order: &[usize]) -> S {
        let mut records: Vec<_> = order.iter().map(|k| self.records[*k].clone()).collect();
        for record in &mut records[order.len() / 2..] {
            let entries = record.ts.len() + 1;
            record.prev = record.prev.widened(entries);
            record.ts = record.ts.widened(entries);
        }
        execute_in_order(&records)
    }
}

/// Executes a record as the protocol does: the operation only once for each update.
fn execute<S: Service>(value: &mut S, executed: &mut BTreeSet<RequestId>, record: &Record<S::Op>) {
    let update = record.applied();
    if executed.insert(update.id) { value.apply(update) } else { value.merge_duplicate(update) }
}

fn execute_in_order<'a, S: Service>(records: impl IntoIterator<Item = &'a Record<S::Op>>) -> S
where
    S::Op: 'a,
{
    let mut value = S::default();
    let mut executed = BTreeSet::new();
    for record in records {
        execute(&mut value, &mut executed, record);
    }
    value
}

impl<S: Service> GeneratedReplica<S> {
    /// Applies all stable records. Taking the one with the fewest dependencies first gives a causal order.
    fn execute_all(&mut self, records: &[Record<S::Op>]) {
        let next_stable = |replica: &Self| {
            let waiting = replica.received.iter().filter(|k| !replica.order.contains(k));
            let stable = waiting.filter(|k| replica.value_ts.covers(&records[**k].prev));
            stable.min_by_key(|k| records[**k].prev.weight()).copied()
        };

        while let Some(next) = next_stable(self) {
            execute(&mut self.value, &mut self.executed, &records[next]);
            self.value_ts.merge(&records[next].ts);
            self.order.push(next);
        }
    }
}
