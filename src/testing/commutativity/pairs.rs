//! Concurrent updates after short histories: all pairs of them, in both orders.

use super::{
    Counterexample, Shows, compare, execute,
    history::{Operations, Record},
};
use crate::protocol::{ClientId, ReplicaId, RequestId, Serial, Service, Timestamp};
use std::{collections::BTreeSet, rc::Rc};

/// The replica that records the history, and those that record the concurrent updates.
const REPLICAS: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(1), ReplicaId(2)];

/// A history of updates that one session made, each after it had seen the ones before.
pub struct CommonPrefix<S: Service> {
    operations: Operations<S>,
    updates: Vec<Record<S::Op>>,
    value: S,
    /// For each prefix of the history, the operations of a client that has seen exactly this prefix.
    seen: Vec<Vec<S::Op>>,
}

impl<S: Service> CommonPrefix<S> {
    /// Creates an empty history.
    pub fn new(operations: Operations<S>) -> Self {
        let value = S::default();
        let first = operations(&value);
        assert!(
            !first.is_empty(),
            "there must be an operation for a client that sees the initial value"
        );
        Self { operations, updates: Vec::new(), value, seen: vec![first] }
    }

    /// All histories with one more update.
    pub fn longer(&self) -> Vec<Self> {
        let last = self.seen.last().expect("it begins with the initial value");
        let longer = last.iter().map(|op| {
            let record = self.record(0, self.updates.len(), op);
            let value = self.after(&[&record]);
            let next = (self.operations)(&value);
            Self {
                operations: Rc::clone(&self.operations),
                updates: self.updates.iter().cloned().chain([record]).collect(),
                value,
                seen: self.seen.iter().cloned().chain([next]).collect(),
            }
        });
        longer.collect()
    }

    /// About how many pairs there will be after all longer histories together.
    pub fn pairs_after_one_more(&self) -> usize {
        let last = self.seen.last().map_or(0, Vec::len);
        let updates = self.seen.iter().map(Vec::len).sum::<usize>() + last;
        last.saturating_mul(updates.saturating_mul(updates + 1) / 2)
    }

    /// Returns an update by the client and the replica with this number, after the client has seen this
    /// many updates of the history.
    fn record(&self, client: usize, seen: usize, op: &S::Op) -> Record<S::Op> {
        let prev: Timestamp = [seen as u64, 0, 0].into_iter().collect();
        let number = if client == 0 { seen as u64 + 1 } else { 1 };
        let id = RequestId {
            front_end: ClientId(client as u64),
            serial: Serial { incarnation: 0, number },
        };
        let ts = prev.with(REPLICAS[client], number);
        Record { id, op: op.clone(), prev, ts }
    }

    /// The value after further records.
    fn after(&self, records: &[&Record<S::Op>]) -> S {
        let mut value = self.value.clone();
        let mut executed = BTreeSet::new();
        for record in records.iter() {
            execute(&mut value, &mut executed, record);
        }
        value
    }

    /// All updates of a client that has seen a prefix of the history.
    fn concurrent(&self, client: usize) -> Vec<Record<S::Op>> {
        let seen = self.seen.iter().enumerate();
        seen.flat_map(|(seen, all)| all.iter().map(move |op| self.record(client, seen, op)))
            .collect()
    }

    /// Fails if two concurrent updates do not commute. Returns the number of pairs.
    pub fn commutes(&self, queries: &[S::Query]) -> Result<usize, Counterexample> {
        let firsts = self.concurrent(1);
        let seconds = self.concurrent(2);
        let mut pairs = 0;
        for (place, first) in firsts.iter().enumerate() {
            for second in &seconds[place..] {
                self.agree(queries, &[first, second], &[second, first])?;
                pairs += 1;
            }
            self.commutes_if_recorded_twice(queries, first)?;
        }
        Ok(pairs)
    }

    /// A repeated update can have records of two replicas. A client that has seen one of them makes another
    /// update, which may come before the other record.
    fn commutes_if_recorded_twice(
        &self,
        queries: &[S::Query],
        first: &Record<S::Op>,
    ) -> Result<(), Counterexample> {
        let again = Record { ts: first.prev.with(REPLICAS[2], 1), ..first.clone() };
        for op in (self.operations)(&self.after(&[first])) {
            let mut later = self.record(0, self.updates.len(), &op);
            later.prev.merge(&again.ts);
            later.ts.merge(&again.ts);
            self.agree(queries, &[first, &again, &later], &[&again, &later, first])?;
        }
        Ok(())
    }

    /// Fails if two orders lead to different answers, now or after one more update. Equal values need no
    /// query.
    fn agree(
        &self,
        queries: &[S::Query],
        one: &[&Record<S::Op>],
        other: &[&Record<S::Op>],
    ) -> Result<(), Counterexample> {
        let values = [self.after(one), self.after(other)];
        if values[0] == values[1] {
            return Ok(());
        }
        let told = |more: Option<&Record<S::Op>>| {
            let told = |order: &[&Record<S::Op>]| {
                let all = self.updates.iter().chain(order.iter().copied()).chain(more);
                all.cloned().collect()
            };
            [told(one), told(other)]
        };
        compare(queries, [&values[0], &values[1]], || told(None))?;
        for op in (self.operations)(&values[0]) {
            // A third record belongs to the session that made the history.
            let mut last = self.record(0, self.updates.len() + one.len() - 2, &op);
            for record in one {
                last.prev.merge(&record.ts);
                last.ts.merge(&record.ts);
            }
            let after = [&values[0], &values[1]].map(|value| {
                let mut value = value.clone();
                value.apply(last.applied());
                value
            });
            compare(queries, [&after[0], &after[1]], || told(Some(&last)))?;
        }
        Ok(())
    }

    /// Fails if an update concerns a query whose prefix excludes its key, because subscribers would miss it.
    pub fn respects_prefixes(&self, queries: &[S::Query]) -> Result<(), Counterexample> {
        for record in self.concurrent(1) {
            let key = S::key_of_update(&record.op);
            if key.is_empty() {
                continue;
            }
            let after = self.after(&[&record]);
            for query in queries {
                let prefix = S::prefix_of_query(query);
                let fault = if key.starts_with(prefix) {
                    continue;
                } else if S::concerns(&record.op, query) == Some(true) {
                    "`Service::concerns` returns `Some(true)` for"
                } else if after.answer(query) != self.value.answer(query) {
                    "it changes the answer to"
                } else {
                    continue;
                };
                let all = self.updates.iter().chain([&record]).map(|record| format!("{record:?}"));
                let all = all.collect::<Vec<_>>().join("\n  ");
                return Err(Counterexample(format!(
                    "the last of these updates has the key {key:?}, but {fault} {query:?}, whose prefix is \
                     {prefix:?}. Subscribers would miss it. Return a shorter prefix from \
                     `Service::prefix_of_query`, or an empty key from `Service::key_of_update`\n  {all}"
                )));
            }
        }
        Ok(())
    }

    /// Fails if a session that has seen nothing makes an update after the whole history, and no effect is
    /// seen.
    pub fn takes_effect(&self, shows: &Shows<S>) -> Result<(), Counterexample> {
        for op in self.seen.last().expect("it begins with the initial value") {
            let record = self.record(1, 0, op);
            if !shows(&self.after(&[&record]), op) {
                let all = self.updates.iter().chain([&record]).map(|record| format!("{record:?}"));
                let all = all.collect::<Vec<_>>().join("\n  ");
                return Err(Counterexample(format!(
                    "the last of these updates has no effect\n  {all}"
                )));
            }
        }
        Ok(())
    }
}
