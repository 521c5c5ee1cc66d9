//! Describes a violation: the operations, the cycle, and the reason for each step of the cycle, as text and
//! as a picture.

use chinwag_render::{Cycle, CycleArrow, CycleBox, cycle_svg};
use std::fmt;

/// A pattern that no history of its level can contain: the bad patterns of Bouajjani et al. (POPL 2017),
/// extended to transactions, and reads that no order of transactions explains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Pattern {
    /// A read of a value that nobody wrote.
    ThinAirRead,
    /// A read of a write by a failed transaction.
    AbortedRead,
    /// A read of a value that its transaction writes later.
    FutureRead,
    /// A read that does not return the earlier write of its own transaction.
    InternalRead,
    /// A read of a value that the writing transaction replaced itself.
    IntermediateRead,
    /// The order of sessions and of reads from writes is cyclic.
    CyclicCO,
    /// A read of the initial value although a write of the key is in its past.
    WriteCOInitRead,
    /// A read of a value that was overwritten in its past.
    WriteCORead,
    /// A transaction saw one half of another: no order of its past explains all its reads.
    FracturedRead,
    /// No one order of all writes explains all reads.
    CyclicCF,
    /// For one session, the initial value was read although a write must come before.
    WriteHBInitRead,
    /// For one session, no order of its past explains all its reads.
    CyclicHB,
}

impl Pattern {
    /// Returns the meaning as a clause.
    pub fn meaning(self) -> &'static str {
        match self {
            Pattern::ThinAirRead => "a read returned a value that no transaction wrote",
            Pattern::AbortedRead => "a read returned a value that a failed transaction wrote",
            Pattern::FutureRead => {
                "a read returned a value that its own transaction wrote only later"
            }
            Pattern::InternalRead => {
                "a read did not return the value that its own transaction had written"
            }
            Pattern::IntermediateRead => {
                "a read returned a value that the writing transaction replaced itself"
            }
            Pattern::CyclicCO => "the causal order has a cycle",
            Pattern::WriteCOInitRead => {
                "a read returned the initial value, although its causal past has a write of the key"
            }
            Pattern::WriteCORead => {
                "a read returned a value that was overwritten in its causal past"
            }
            Pattern::FracturedRead => {
                "no order of its causal past explains all reads of a transaction"
            }
            Pattern::CyclicCF => "no single order of the writes explains all reads",
            Pattern::WriteHBInitRead => {
                "a session read the initial value after it must have seen a write of the key"
            }
            Pattern::CyclicHB => "no order of the writes explains all reads of one session",
        }
    }
}

/// A violation, in names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The pattern.
    pub pattern: Pattern,
    /// The operations involved. The other fields refer to them by index.
    pub operations: Vec<Operation>,
    /// The cycle: each must come before the next, and the last before the first. Empty if one read is enough.
    pub cycle: Vec<Link>,
    /// Why a write must come before another, where neither session nor read says so.
    pub reasons: Vec<Reason>,
    /// Whether no cycle of this kind is shorter. False if the search gave up before it knew.
    pub is_shortest: bool,
}

/// An operation, or a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The session of the transaction, or `None` for the initial state.
    pub session: Option<String>,
    /// The position of the transaction in its session, from 1.
    pub number: u32,
    /// The line in the file; 0 if there is none.
    pub line: u32,
    /// Such as `writes x=1`.
    pub what: String,
}

/// One operation must come before another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The index of the earlier operation.
    pub from: usize,
    /// The index of the later operation.
    pub to: usize,
    /// The reason for this order.
    pub reason: LinkKind,
}

/// Why an operation must come before another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// The initial state comes before everything.
    Initial,
    /// Their session did them in this order.
    Session,
    /// The second transaction read this write of the first one.
    Reads(String),
    /// The order is derived from the reason with this index.
    Constraint(usize),
}

/// Why a write must come before another of the same key: someone read the second's value, and the first
/// was in its past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The write that must come before.
    pub first: usize,
    /// The write that was read; or the initial state.
    pub second: usize,
    /// The key.
    pub key: String,
    /// The reader.
    pub reader: usize,
    /// How the first came into the reader's past.
    pub past: Vec<Link>,
}

/// `A`, `B`, and beyond `Z` by number.
pub fn letter(operation: usize) -> String {
    match u8::try_from(operation).ok().filter(|n| *n < 26) {
        Some(n) => char::from(b'A' + n).to_string(),
        None => format!("#{}", operation + 1),
    }
}

impl Violation {
    /// How many operations the cycle has.
    pub fn len(&self) -> usize {
        self.cycle.len()
    }

    /// Whether there is no cycle: one read is enough.
    pub fn is_empty(&self) -> bool {
        self.cycle.is_empty()
    }

    /// Returns whether both show the same violation. Only one of them may claim to be the shortest.
    pub fn shows_the_same(&self, other: &Violation) -> bool {
        (self.pattern, &self.operations) == (other.pattern, &other.operations)
            && (&self.cycle, &self.reasons) == (&other.cycle, &other.reasons)
    }

    /// Returns a self-contained SVG file. `title` names the violated guarantee.
    pub fn svg(&self, title: &str) -> String {
        let boxes = self.operations.iter().enumerate().map(|(number, operation)| {
            let at = match operation.line {
                0 => format!("#{}: ", operation.number),
                line => format!("line {line}: "),
            };
            CycleBox {
                name: letter(number),
                session: operation.session.clone().unwrap_or_else(|| "initial state".to_owned()),
                text: if operation.session.is_some() { at } else { String::new() }
                    + &operation.what,
            }
        });
        let arrow = |link: &Link, is_in_cycle| CycleArrow {
            from: link.from,
            to: link.to,
            label: match &link.reason {
                LinkKind::Initial => "initially".to_owned(),
                LinkKind::Session => "same session".to_owned(),
                LinkKind::Reads(what) => format!("read {what}"),
                LinkKind::Constraint(reason) => {
                    let Reason { key, reader, .. } = &self.reasons[*reason];
                    format!("{} read {key} from {}", letter(*reader), letter(link.to))
                }
            },
            is_concluded: matches!(link.reason, LinkKind::Constraint(_)),
            is_in_cycle,
        };
        let in_cycle = self.cycle.iter().map(|link| arrow(link, true));
        let past = self.reasons.iter().flat_map(|reason| &reason.past);
        let others = past.filter(|link| !self.cycle.contains(link)).map(|link| arrow(link, false));
        let mut arrows: Vec<CycleArrow> = in_cycle.collect();
        for arrow in others {
            if !arrows.contains(&arrow) {
                arrows.push(arrow)
            }
        }
        let claim = format!("{:?}: {}.", self.pattern, self.pattern.meaning());
        cycle_svg(&Cycle { title: title.to_owned(), claim, boxes: boxes.collect(), arrows })
    }

    /// A link in words.
    pub fn because(&self, link: &Link) -> String {
        let from = letter(link.from);
        let to = letter(link.to);
        match &link.reason {
            LinkKind::Initial => "the initial values come first".to_owned(),
            LinkKind::Session => {
                let session = self.operations[link.from].session.as_deref().unwrap_or_default();
                format!("{session} did {from}, then {to}")
            }
            LinkKind::Reads(what) => format!("{to} read {what} from {from}"),
            LinkKind::Constraint(reason) => {
                let Reason { key, reader, .. } = &self.reasons[*reason];
                let reader = letter(*reader);
                format!("{reader} read {key} from {to} and had {from}'s write of {key} in its past")
            }
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(session) = &self.session else { return write!(f, "{}", self.what) };
        match self.line {
            0 => write!(f, "{session}, operation {}: {}", self.number, self.what),
            line => write!(f, "{session}, line {line}: {}", self.what),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}: {}.", self.pattern, self.pattern.meaning())?;
        for (number, operation) in self.operations.iter().enumerate() {
            writeln!(f, "  {}  {operation}", letter(number))?;
        }
        if self.cycle.is_empty() {
            return Ok(());
        }
        let shortest = if self.is_shortest {
            "The shortest cycle"
        } else {
            "A cycle, perhaps not the shortest"
        };
        writeln!(f, "{shortest}:")?;
        let line = |f: &mut fmt::Formatter<'_>, indent: &str, link: &Link| {
            let from = letter(link.from);
            let to = letter(link.to);
            writeln!(f, "{indent}{from} before {to}: {}", self.because(link))
        };
        for link in &self.cycle {
            line(f, "  ", link)?;
        }
        for reason in self.reasons.iter().filter(|reason| !reason.past.is_empty()) {
            writeln!(
                f,
                "How {} came into {}'s past:",
                letter(reason.first),
                letter(reason.reader)
            )?;
            for link in &reason.past {
                line(f, "  ", link)?;
            }
        }
        Ok(())
    }
}
