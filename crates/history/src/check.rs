//! Asks all questions of a history, in an order that answers the cheap ones first.

use super::{
    causal::{CONSTRAINTS_MAX, Conflicts, causal, convergence},
    explain::Explainer,
    guarantees::{GUARANTEES, guarantees},
    memory::{MEMORY_TRANSACTIONS_MAX, MemoryVerdict, memory},
    order::{CLOCK_BYTES_MAX, Links, Order, clock_bytes},
    paths::{Graph, PathSearch, shortest_cycle},
    reads::{BadRead, Read, resolve},
    record::History,
    violation::Violation,
};

/// A question about a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConsistencyModel {
    /// Causal consistency, CC: each transaction is explained by some order of its causal past.
    Causal,
    /// Causal memory, CM: as CC, and one order explains all transactions of a session.
    CausalMemory,
    /// Causal convergence, CCv: as CC, and one order explains all transactions of all sessions. For
    /// transactional stores, this is also called transactional causal consistency.
    CausalConvergence,
    /// A session reads its own writes, or newer ones.
    ReadYourWrites,
    /// A session never reads older values than before.
    MonotonicReads,
    /// A session that has read a write reads no value older than the earlier writes of its writer.
    MonotonicWrites,
    /// A session that has read a write reads no value older than those that its writer had read.
    WritesFollowReads,
}

impl ConsistencyModel {
    /// All, in the order in which they are answered.
    pub const ALL: [ConsistencyModel; 7] = [
        ConsistencyModel::Causal,
        ConsistencyModel::CausalMemory,
        ConsistencyModel::CausalConvergence,
        ConsistencyModel::ReadYourWrites,
        ConsistencyModel::MonotonicReads,
        ConsistencyModel::MonotonicWrites,
        ConsistencyModel::WritesFollowReads,
    ];

    /// Returns the readable name.
    pub fn name(self) -> &'static str {
        match self {
            ConsistencyModel::Causal => "causal consistency (CC)",
            ConsistencyModel::CausalMemory => "causal memory (CM)",
            ConsistencyModel::CausalConvergence => "causal convergence (CCv)",
            ConsistencyModel::ReadYourWrites => "read your writes",
            ConsistencyModel::MonotonicReads => "monotonic reads",
            ConsistencyModel::MonotonicWrites => "monotonic writes",
            ConsistencyModel::WritesFollowReads => "writes follow reads",
        }
    }
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The property holds. This result is exact.
    Holds,
    /// The property is violated, with this evidence.
    Violated(Box<Violation>),
    /// The check reached the named limit before a decision.
    Undecided(String),
}

/// The answers, in the order of the questions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Question and answer.
    pub answers: Vec<(ConsistencyModel, Verdict)>,
}

impl Report {
    /// Is anything violated?
    pub fn is_violated(&self) -> bool {
        self.answers.iter().any(|(_, verdict)| matches!(verdict, Verdict::Violated(_)))
    }

    /// Was everything decided?
    pub fn is_decided(&self) -> bool {
        !self.answers.iter().any(|(_, verdict)| matches!(verdict, Verdict::Undecided(_)))
    }

    /// The answer to a question, if it was asked.
    pub fn verdict(&self, model: ConsistencyModel) -> Option<&Verdict> {
        self.answers.iter().find(|(asked, _)| *asked == model).map(|(_, verdict)| verdict)
    }
}

/// Answers questions about a history exactly, or reports the limit that prevents an answer.
pub fn check(history: &History, models: &[ConsistencyModel]) -> Report {
    let (reads, faults) = resolve(history);
    let links = Links::of(history, &reads);
    let explain = |fault: &BadRead| Explainer::new(history, &reads).fault(*fault);
    let fault = faults.first().map(explain);
    let answers = match links.sorted(history, &reads) {
        Err(cyclic) => {
            let cycle = causal_cycle(history, &reads, &links, &cyclic);
            let missed = faults.iter().find(|fault| fault.misses_own_write(history, |_, _| false));
            let missed = missed.map(explain);
            let cycle = fault.as_ref().unwrap_or(&cycle);
            all(models, |model| if_cyclic(model, cycle, missed.as_ref()))
        }
        Ok(_) if clock_bytes(history) > CLOCK_BYTES_MAX => {
            let reason = format!(
                "the clocks would take {} MiB, and at most {} are taken: fewer transactions, or \
                 fewer sessions that write",
                clock_bytes(history) >> 20,
                CLOCK_BYTES_MAX >> 20
            );
            all(models, |_| Verdict::Undecided(reason.clone()))
        }
        Ok(sorted) => {
            let order = Order::new(history, &reads, links, &sorted);
            drop(sorted);
            ordered(&order, &faults, models)
        }
    };
    Report { answers }
}

fn all(
    models: &[ConsistencyModel],
    mut answer: impl FnMut(ConsistencyModel) -> Verdict,
) -> Vec<(ConsistencyModel, Verdict)> {
    models.iter().map(|model| (*model, answer(*model))).collect()
}

/// Without an order, only a read of an older value than its own transaction wrote breaks a guarantee.
fn if_cyclic(model: ConsistencyModel, cycle: &Violation, missed: Option<&Violation>) -> Verdict {
    match (model, missed) {
        (ConsistencyModel::ReadYourWrites, Some(missed)) => {
            Verdict::Violated(Box::new(missed.clone()))
        }
        _ if GUARANTEES.contains(&model) => Verdict::Undecided(
            "the causal order has a cycle, so no value is older than another".to_owned(),
        ),
        _ => Verdict::Violated(Box::new(cycle.clone())),
    }
}

fn causal_cycle(history: &History, reads: &[Read], links: &Links, cyclic: &[u32]) -> Violation {
    let graph = Graph { history, reads, links, constraints: None };
    let cycle = shortest_cycle(&mut PathSearch::on(graph), cyclic);
    let (cycle, is_shortest) = cycle.expect("an unsortable graph has a cycle");
    Explainer::new(history, reads).plain_cycle(&cycle, is_shortest)
}

fn ordered(
    order: &Order<'_>,
    faults: &[BadRead],
    models: &[ConsistencyModel],
) -> Vec<(ConsistencyModel, Verdict)> {
    let explain = |fault: &BadRead| Explainer::new(order.history, order.reads).fault(*fault);
    let asked = |wanted: &[ConsistencyModel]| models.iter().any(|model| wanted.contains(model));
    let conflicts = Conflicts::of(order);
    let broken = faults.first().map(explain).or_else(|| causal(order, &conflicts));
    let initial: Vec<Read> = faults.iter().filter_map(|f| f.of_initial(order.history)).collect();
    let (mut sessions, complete) = if asked(&GUARANTEES) {
        guarantees(order, &conflicts, &initial)
    } else {
        ([None, None, None, None], true)
    };
    let is_before = |first, second| order.is_before(first, second);
    let missed = faults.iter().find(|fault| fault.misses_own_write(order.history, is_before));
    sessions[0] = missed.map(explain).or_else(|| sessions[0].take());
    let ageless = faults.iter().find(|fault| fault.of_initial(order.history).is_none());
    let mut sessions = GUARANTEES.into_iter().zip(sessions);
    let violated = |violation| Verdict::Violated(Box::new(violation));
    all(models, |model| match (model, &broken) {
        (ConsistencyModel::Causal, None) => Verdict::Holds,
        (
            ConsistencyModel::Causal
            | ConsistencyModel::CausalMemory
            | ConsistencyModel::CausalConvergence,
            Some(violation),
        ) => violated(violation.clone()),
        (ConsistencyModel::CausalMemory, None) => causal_memory(order),
        (ConsistencyModel::CausalConvergence, None) if conflicts.too_many => {
            Verdict::Undecided(format!("reads order more than {CONSTRAINTS_MAX} pairs of writes"))
        }
        (ConsistencyModel::CausalConvergence, None) => {
            convergence(order, &conflicts).map_or(Verdict::Holds, violated)
        }
        _ => match sessions.find(|(asked, _)| *asked == model).and_then(|(_, found)| found) {
            Some(violation) => violated(violation),
            None if !complete => {
                Verdict::Undecided("too many stale reads to look at them all".to_owned())
            }
            None => ageless.map_or(Verdict::Holds, |fault| {
                let meaning = fault.pattern.meaning();
                Verdict::Undecided(format!("{meaning}, so it is unknown how old that value is"))
            }),
        },
    })
}

fn causal_memory(order: &Order<'_>) -> Verdict {
    let n = order.history.transactions();
    if n > MEMORY_TRANSACTIONS_MAX {
        return Verdict::Undecided(format!(
            "{n} transactions, and at most {MEMORY_TRANSACTIONS_MAX} are judged for it"
        ));
    }
    match memory(order) {
        MemoryVerdict::Holds => Verdict::Holds,
        MemoryVerdict::Violated(violation) => Verdict::Violated(violation),
        MemoryVerdict::GivenUp => Verdict::Undecided("it took too many steps".to_owned()),
    }
}
