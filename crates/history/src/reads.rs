//! Finds the source of each read. Reads without a possible source violate every level, independent of the
//! order of the other transactions.

use super::{
    record::{History, NONE, Writer},
    violation::Pattern,
};
use hashbrown::HashMap;

/// A read of a write by another transaction, or of the initial value. With the key
/// [`History::session_order`], it is the order of two transactions of one session.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    pub txn: u32,
    pub op: u32,
    pub key: u32,
    /// The transaction that wrote it; [`NONE`] for the initial value.
    pub source: u32,
}

/// A read that nothing explains.
#[derive(Clone, Copy, Debug)]
pub struct BadRead {
    pub pattern: Pattern,
    pub txn: u32,
    pub op: u32,
    /// The transaction that is shown beside it, if there is one.
    pub writer: Option<u32>,
}

impl BadRead {
    /// The transaction whose value the read returned: [`NONE`] for the initial value, nothing if no
    /// transaction that took place wrote it.
    fn source(self, history: &History) -> Option<(u32, u32)> {
        let read = history.ops[self.op as usize];
        match history.writers.get(&(read.key, read.value)) {
            _ if read.value == NONE => Some((NONE, NONE)),
            Some(Writer::Of(source, op)) => Some((*source, *op)),
            Some(Writer::Failed) | None => None,
        }
    }

    /// The read, if it returned the initial value. Any other impossible value has no certain age.
    pub fn of_initial(self, history: &History) -> Option<Read> {
        let key = history.ops[self.op as usize].key;
        let is_initial = self.source(history) == Some((NONE, NONE));
        is_initial.then_some(Read { txn: self.txn, op: self.op, key, source: NONE })
    }

    /// Did the read return an older value than its own transaction had written before? `is_before` knows the
    /// order of transactions, as far as there is one.
    pub fn misses_own_write(self, history: &History, is_before: impl Fn(u32, u32) -> bool) -> bool {
        self.pattern == Pattern::InternalRead
            && self.source(history).is_some_and(|(source, op)| match source {
                NONE => true,
                source if source == self.txn => op < self.op,
                source => is_before(source, self.txn),
            })
    }
}

/// Resolves all reads, in the order of their transactions.
///
/// Transactions are atomic: a read sees its own transaction's last write of the key, if there is one, and of
/// another transaction only the last.
pub fn resolve(history: &History) -> (Vec<Read>, Vec<BadRead>) {
    let mut reads = Vec::new();
    let mut faults = Vec::new();
    let mut own = HashMap::new();
    for (number, txn) in history.txns.iter().enumerate() {
        own.clear();
        if txn.after != NONE {
            let key = history.session_order().expect("a transaction has a session of its own");
            reads.push(Read { txn: number as u32, op: txn.first, key, source: txn.after });
        }
        for op in txn.ops() {
            let said = history.ops[op];
            let txn = number as u32;
            let op = op as u32;
            let key = said.key;
            if said.is_write {
                own.insert(key, op);
                continue;
            }
            if !history.txns[number].reads {
                continue;
            }
            match source(history, txn, op, own.get(&key).copied()) {
                Ok(Some(source)) => reads.push(Read { txn, op, key, source }),
                Ok(None) => {}
                Err((pattern, writer)) => faults.push(BadRead { pattern, txn, op, writer }),
            }
        }
    }
    (reads, faults)
}

/// The transaction that a read comes from, none if from its own.
fn source(
    history: &History,
    txn: u32,
    op: u32,
    own: Option<u32>,
) -> Result<Option<u32>, (Pattern, Option<u32>)> {
    let read = history.ops[op as usize];
    if read.value == NONE {
        return if own.is_none() {
            Ok(Some(NONE))
        } else {
            Err((Pattern::InternalRead, Some(txn)))
        };
    }
    match history.writers.get(&(read.key, read.value)) {
        None => Err((Pattern::ThinAirRead, None)),
        Some(Writer::Failed) => Err((Pattern::AbortedRead, None)),
        Some(Writer::Of(source, _)) if *source == txn && own.is_none() => {
            Err((Pattern::FutureRead, Some(txn)))
        }
        Some(Writer::Of(_, written)) if own.is_some_and(|own| own != *written) => {
            Err((Pattern::InternalRead, Some(txn)))
        }
        Some(Writer::Of(source, _)) if *source == txn => Ok(None),
        Some(Writer::Of(source, written)) if is_overwritten(history, *source, *written) => {
            Err((Pattern::IntermediateRead, Some(*source)))
        }
        Some(Writer::Of(source, _)) => Ok(Some(*source)),
    }
}

/// Does its own transaction write the key again?
fn is_overwritten(history: &History, txn: u32, op: u32) -> bool {
    let key = history.ops[op as usize].key;
    let rest = op as usize + 1..history.txns[txn as usize].ops().end;
    history.ops[rest].iter().any(|later| later.is_write && later.key == key)
}
