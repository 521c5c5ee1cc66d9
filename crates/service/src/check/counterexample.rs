//! Turns a failed check into a report for the author of the service. It classifies the mistake, names the
//! updates `a`, `b`, `c`, and describes what each replica did and answered. `diagnosis.rs` suggests remedies,
//! and `mod.rs` defines the terms.

use super::{
    Failure,
    diagnosis::{self, Retime},
    history::Record,
    properties::{NamedProperty, find_violation},
    replay::{Event, Path, ReplayError, Subject, first_difference, is_same, map_records},
    values::ReachedValue,
};
use crate::dynamic::erased::{ErasedAnswer, ErasedService};
use chinwag_proto::service::{Order, ServicePanic};
use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

/// How often a run is replayed to detect nondeterminism. The probability that two entries of a `HashMap` keep
/// their order in all replays is less than one in a billion.
const REPLAYS: usize = 32;

/// Maximum length of an operation, a value or an answer in a counterexample, in characters.
const TEXT_MAX: usize = 200;

/// The number of equal characters that are shown on each side of the difference between two long texts.
const CONTEXT_CHARS: usize = 30;

/// Maximum number of answers that are shown for a violated property.
const ANSWERS_SHOWN_MAX: usize = 3;

/// The width of the remedy, in characters.
const COLUMNS: usize = 100;

/// The names of two replicas in a counterexample.
const REPLICA_NAMES: [&str; 2] = ["One replica", "Another one"];

/// A kind of mistake in a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Two causal orders of the same updates give different answers.
    Commutativity,
    /// A forced update does not commute with a concurrent causal update.
    ForcedCommutativity,
    /// Two replicas have recorded a retried update, and the answers depend on which record arrives first.
    Duplicate,
    /// Replicas with the same updates store different data, although no query of the samples shows it.
    Divergence,
    /// The same updates in the same order give different values.
    Determinism,
    /// Equal values give different answers.
    AnswerDeterminism,
    /// The value or an answer depends on the replica's own clock.
    Clock,
    /// Data change when they are stored and read again.
    Storage,
    /// `settled` changes an answer.
    Settled,
    /// The answers depend on when a replica is upgraded.
    Migration,
    /// A value depends on the number of entries in timestamps.
    TimestampLength,
    /// The service panics.
    Panic,
    /// A call of the service does not return.
    Hang,
    /// `decide` ignores the earlier decisions of its proposal.
    EarlierDecisions,
    /// `decide` has a rule for a causal operation, although replicas call it only for ordered ones.
    UnusedDecision,
    /// A client could bypass `decide` by sending one of its results as an operation.
    SendableDecision,
    /// Every ordered update is declined.
    NothingAccepted,
    /// A declined update changes an answer.
    DeclinedEffect,
    /// Subscribers would miss an update.
    Subscription,
    /// An `always` property is violated.
    Always,
    /// A `sometimes` property never holds.
    Sometimes,
    /// A `finally` property is violated at the end of a run.
    Finally,
    /// The answers differ from those of the sequential reference implementation in the samples.
    Reference,
}

/// A short run that shows a mistake.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The kind of the mistake.
    pub mistake: Mistake,
    /// One line for each update.
    pub updates: Vec<String>,
    /// The values and answers that show the mistake.
    pub observations: Vec<String>,
    /// The value after each step of the replicas.
    pub steps: Vec<String>,
    /// Advice on how to fix the mistake, if it matches a known cause.
    pub remedy: Option<&'static str>,
}

/// The events of one replica, and its answers afterwards.
pub(super) type Run = (Vec<Event>, Vec<ErasedAnswer>);

impl Mistake {
    /// Returns the mistake in a few words.
    pub fn title(self) -> &'static str {
        self.title_and_remedy().0
    }

    /// Returns the title and the remedy. The remedy is empty if it depends on the run: see `diagnosis.rs`.
    fn title_and_remedy(self) -> (&'static str, &'static str) {
        match self {
            Self::Commutativity => ("concurrent updates do not commute", ""),
            Self::ForcedCommutativity => (
                "a forced update does not commute with a concurrent causal one",
                "Forced updates have an order only among themselves. Return `Order::Immediate` for this \
                 operation, or let `decide` compute a change that commutes, such as a difference.",
            ),
            Self::Duplicate => (
                "an update that two replicas have recorded has different effects",
                "A retried update has several timestamps, and the value must store all of them. Name each \
                 field with a type of `chinwag::crdt` in `chinwag::data_fields!`, and keep rows of such \
                 types in a `DataTable` instead of a `Table`. If you store `update.ts`, implement \
                 `Service::merge_duplicate`.",
            ),
            Self::Divergence => (
                "replicas with the same updates store different data",
                "Audits would raise an alarm. Name each field with a type of `chinwag::crdt` in \
                 `chinwag::data_fields!`, and let concurrent updates commute in all other fields. For more \
                 precise advice, add a query that shows the difference to the samples. If no query can ever \
                 show it, leave these data out in `Service::comparable`.",
            ),
            Self::Determinism => (
                "`apply` is not deterministic",
                "It must not use a clock, random numbers, global variables, or the order in a `HashMap` or \
                 `HashSet`. Use `update.time_ms`, `update.id` and a `BTreeMap`, or put the number into the \
                 operation.",
            ),
            Self::AnswerDeterminism => (
                "`answer` is not deterministic",
                "Sort the elements that come from a `HashMap` or `HashSet`. If the answer needs the time, \
                 put it into the query.",
            ),
            Self::Clock => (
                "the value depends on the clock of the replica",
                "Replicas apply an update at different times. Use `update.time_ms`, which is the same \
                 everywhere.",
            ),
            Self::Storage => (
                "data change when they are stored and read again",
                "Replicas store the value, and send operations and answers. Remove `#[serde(skip)]`, give \
                 untagged variants different forms, and check your own `Serialize` and `Deserialize`.",
            ),
            Self::Settled => (
                "`settled` changes an answer",
                "Replicas call it at different times, and a client that has not seen a settled update can \
                 still send a concurrent one. Keep the data that such an update needs.",
            ),
            Self::Migration => (
                "the migration does not commute with the updates",
                "Replicas are upgraded at different times. An old update must have the same effect before \
                 `migrate_value` and after `migrate_op`. Compare the units and defaults of both, and pass \
                 ticks on.",
            ),
            Self::TimestampLength => (
                "the value depends on the number of entries in timestamps",
                "A new member adds an entry. Store each `Timestamp` whole, and compare it with `covers`.",
            ),
            Self::Panic => ("the service panics", ""),
            Self::Hang => ("a call of the service does not return", ""),
            Self::EarlierDecisions => (
                "`decide` ignores the earlier decisions in `so_far`",
                "The leader decides several updates before it applies them. Count the operations in `so_far` \
                 as if the value had them.",
            ),
            Self::UnusedDecision => (
                "`decide` is never called for a causal operation",
                "Return `Order::Forced` for this operation from `Service::order`. If it needs no decision, \
                 return it unchanged from `decide`.",
            ),
            Self::SendableDecision => (
                "a client can send a decision as an operation",
                "That would bypass the test in `decide`. Return `true` for it from `Service::is_decision`. \
                 If clients may send it, add it to the samples.",
            ),
            Self::NothingAccepted => (
                "`decide` declines every update",
                "Correct its condition, or add the operations that make the condition true to the samples.",
            ),
            Self::DeclinedEffect => (
                "a declined update has an effect",
                "Its client is told that it has none, so `apply` must ignore a refusal and the fence.",
            ),
            Self::Subscription => (
                "subscribers would miss an update",
                "Return more keys from `Service::keys_of_query` or `Service::keys_of_update`, \
                 or `None` from `Service::concerns`.",
            ),
            Self::Always => ("a property is violated", ""),
            Self::Sometimes => (
                "no value has a property with `sometimes`",
                "Correct the service, or add the operations that lead there. A model can have more updates \
                 than the generated scripts.",
            ),
            Self::Finally => ("a property of the end of a run is violated", ""),
            Self::Reference => {
                ("without concurrency, an answer differs from that of the reference", "")
            }
        }
    }
}

impl Counterexample {
    /// Describes a mistake that these events show.
    pub(super) fn new(mistake: Mistake, events: &[Event], observations: Vec<String>) -> Self {
        let observations: Vec<_> =
            observations.iter().map(|line| truncate(line, 2 * TEXT_MAX)).collect();
        let updates = RecordNames::from_events(events).lines(&observations);
        let remedy = Some(mistake.title_and_remedy().1).filter(|remedy| !remedy.is_empty());
        Self { mistake, updates, observations, steps: Vec::new(), remedy }
    }

    /// Describes a call of the service that has not returned. This must not call the service, which could
    /// hang again.
    pub(super) fn from_hang(path: &Path, method: &str, time: Duration) -> Self {
        let events = path.events();
        let is_last_step = events.last().is_some_and(|event| event.method() == method);
        let moment = if is_last_step { "In the last step" } else { "Then" };
        let observations = vec![
            format!("A replica {}.", RecordNames::from_events(&events).describe_events(&events)),
            format!("{moment}, `{method}` has not returned after {} s.", time.as_secs()),
        ];
        Self::new(Mistake::Hang, &events, observations)
    }

    /// Describes a run in which the service panics, or has data that cannot be stored.
    pub(super) fn from_replay_error(
        subject: &Subject,
        events: &[Event],
        failure: ReplayError,
    ) -> Failure {
        let mut observations = vec![format!(
            "A replica {}.",
            RecordNames::from_events(events).describe_events(events)
        )];
        // If the last event has failed, the value before it is of interest.
        let before = events.split_last().and_then(|(_, before)| subject.replay(before).ok());
        match (subject.replay(events), before) {
            (Ok(value), _) => observations.push(format!("Its value is {}.", short_debug(&value))),
            (Err(_), Some(value)) => observations
                .push(format!("Before the last step, its value is {}.", short_debug(&value))),
            (Err(_), None) => {}
        }

        let mut found = match failure {
            ReplayError::Panic(ServicePanic { method, input, message }) => {
                observations.push(format!("`{method}` panics for {input}: {message}"));
                let remedy = diagnosis::diagnose_panic(subject, &message, events);
                Self { remedy, ..Self::new(Mistake::Panic, events, observations) }
            }
            ReplayError::Unstorable(error) => {
                observations.push(error.to_string());
                Self::new(Mistake::Storage, events, observations)
            }
        };
        found.steps = RecordNames::from_events(events).steps(subject, "A replica", events);
        found.into()
    }

    /// Describes a run whose value violates a property.
    pub(super) fn from_violation(
        subject: &Subject,
        named: &NamedProperty,
        value: &ErasedService,
        events: &[Event],
        (mistake, description): (Mistake, String),
    ) -> Failure {
        let names = RecordNames::from_events(events);
        let mut observations = vec![format!("A replica {}.", names.describe_events(events))];
        let answers = subject.answers(value).unwrap_or_default();
        for (query, answer) in subject.queries.iter().zip(&answers).take(ANSWERS_SHOWN_MAX) {
            observations.push(format!("  {} answers {}", short_debug(query), short_debug(answer)));
        }
        observations.push(format!("  its value is {}", short_debug(value)));
        observations.push(description);

        let still_fails = |retime: Retime<'_>| {
            let events = map_records(events, retime);
            let Ok(value) = subject.replay(&events) else { return true };
            let is_violated = || find_violation(subject, named, &value, &events).is_some();
            ServicePanic::catch("a property", &named.0, is_violated).unwrap_or(true)
        };
        let (times, remedy) = diagnosis::diagnose_times(&names, &still_fails);
        observations.extend(times);
        let remedy = remedy.or_else(|| diagnosis::diagnose_property(mistake, events));

        let steps = names.steps(subject, "A replica", events);
        Self { remedy, steps, ..Self::new(mistake, events, observations) }.into()
    }

    /// Describes two runs with the same records and different answers.
    pub(super) fn from_different_answers(subject: &Subject, one: Run, other: Run) -> Failure {
        if let Some(failure) = Self::find_nondeterminism(subject, &one)
            .or_else(|| Self::find_nondeterminism(subject, &other))
        {
            return failure;
        }

        let runs = [without_needless_events(subject, one), without_needless_events(subject, other)];

        // Any restart, `settled` call or upgrade that is still in the runs affects the answers, so blame it
        // first.
        let has_event = |test: fn(&Event) -> bool| runs.iter().flat_map(|run| &run.0).any(test);
        let mistake = if has_event(|event| matches!(event, Event::Restart)) {
            Mistake::Storage
        } else if has_event(|event| matches!(event, Event::Settle(_))) {
            Mistake::Settled
        } else if has_event(|event| matches!(event, Event::Migrate)) {
            Mistake::Migration
        } else if has_event(|event| matches!(event, Event::Duplicate(_)))
            && is_order_ruled_out(&runs)
        {
            Mistake::Duplicate
        } else if has_swapped_forced_update(&runs) {
            Mistake::ForcedCommutativity
        } else {
            Mistake::Commutativity
        };
        Self::from_runs(mistake, subject, &runs)
    }

    /// Describes two values with the same records and equal answers, but different stored data.
    pub(super) fn from_divergence(subject: &Subject, pair: [&ReachedValue; 2]) -> Self {
        let runs = pair.map(|reached| reached.path.events());
        let values = differing_parts(pair.map(|reached| &reached.value));
        let names = RecordNames::from_events(&runs[0]);

        let mut observations = Vec::new();
        let mut steps = Vec::new();
        for ((who, events), value) in REPLICA_NAMES.into_iter().zip(&runs).zip(values) {
            observations.push(format!("{who} {}.", names.describe_events(events)));
            observations.push(format!("  its value is {value}"));
            steps.extend(names.steps(subject, who, events));
        }
        observations.push("No query of the samples shows this difference.".into());

        Self { steps, ..Self::new(Mistake::Divergence, &runs[0], observations) }
    }

    /// Replays a run many times. Returns a failure if the answers vary, which means that the service is not
    /// deterministic.
    pub(super) fn find_nondeterminism(subject: &Subject, run: &Run) -> Option<Failure> {
        let replay = |_| {
            let value = subject.replay(&run.0).ok()?;
            Some((subject.answers(&value).ok()?, value))
        };
        let replays: Vec<_> = (0..REPLAYS).filter_map(replay).collect();

        let differs_from = |known| {
            replays.iter().find(move |(answers, _)| first_difference(known, answers).is_some())
        };
        let (answers, value) = differs_from(&run.1)?;

        // If the replays reach equal values and still answer differently, blame `answer` and not `apply`.
        let is_in_answer = differs_from(answers).is_some()
            && replays.iter().all(|(_, other)| is_same(value, other));
        let mistake = if is_in_answer { Mistake::AnswerDeterminism } else { Mistake::Determinism };
        Some(Self::from_runs(mistake, subject, &[run.clone(), (run.0.clone(), answers.clone())]))
    }

    /// Describes two runs with different answers, once their mistake has been classified.
    fn from_runs(mistake: Mistake, subject: &Subject, runs: &[Run; 2]) -> Failure {
        let names = RecordNames::from_events(&runs[0].0);
        let index = first_difference(&runs[0].1, &runs[1].1).expect("the runs differ");
        let query = short_debug(&subject.queries[index]);
        let answers = differing_parts(runs.each_ref().map(|run| &run.1[index]));

        let mut observations = Vec::new();
        let mut steps = Vec::new();
        for ((who, (events, _)), answer) in REPLICA_NAMES.into_iter().zip(runs).zip(answers) {
            observations.push(format!("{who} {}.", names.describe_events(events)));
            observations.push(format!("  {query} answers {answer}"));
            steps.extend(names.steps(subject, who, events));
        }
        observations.extend(first_different_values(subject, runs, &names));

        let mut remedy = None;
        if matches!(
            mistake,
            Mistake::Commutativity | Mistake::ForcedCommutativity | Mistake::Duplicate
        ) {
            let still_fails = |retime: Retime<'_>| {
                let [one, other] =
                    runs.each_ref().map(|run| subject.answers_after(&map_records(&run.0, retime)));
                one.zip(other).is_none_or(|(one, other)| first_difference(&one, &other).is_some())
            };
            let (times, time_remedy) = diagnosis::diagnose_times(&names, &still_fails);
            observations.extend(times);
            remedy = time_remedy.or_else(|| diagnosis::diagnose_order(subject, runs, index));
        }

        let found = Self::new(mistake, &runs[0].0, observations);
        Self { remedy: found.remedy.or(remedy), steps, ..found }.into()
    }
}

/// With `{:#}`, the text also shows the value after each step.
impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.mistake.title())?;
        let steps = if f.alternate() { &self.steps[..] } else { &[] };
        for lines in [&self.updates, &self.observations, steps] {
            if !lines.is_empty() {
                write!(f, "\n\n  {}", lines.join("\n  "))?;
            }
        }

        if let Some(remedy) = self.remedy {
            write!(f, "\n\n{}", wrapped(&format!("Remedy: {remedy}")))?;
        }
        Ok(())
    }
}

/// Breaks a text into lines that fit a terminal.
pub fn wrapped(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

/// Simplifies a run by removing each restart, call of `settled` and upgrade that does not affect the answers.
fn without_needless_events(subject: &Subject, (mut events, answers): Run) -> Run {
    for index in (0..events.len()).rev() {
        if events[index].record().is_some() {
            continue;
        }

        let fewer = [&events[..index], &events[index + 1..]].concat();
        let new_answers = subject.answers_after(&fewer);
        if new_answers.is_some_and(|other| first_difference(&answers, &other).is_none()) {
            events = fewer;
        }
    }
    (events, answers)
}

/// Describes the first point at which two runs have the same records but different values. The cause of
/// different answers can lie before the last step.
fn first_different_values(
    subject: &Subject,
    [one, other]: &[Run; 2],
    names: &RecordNames,
) -> Vec<String> {
    let names_in = |events: &[Event]| -> BTreeSet<_> {
        events.iter().filter_map(Event::record).map(|record| names.name(record)).collect()
    };
    let is_before_record =
        |events: &[Event], end: usize| events.get(end).is_none_or(|next| next.record().is_some());

    for end in (0..=one.0.len()).filter(|end| is_before_record(&one.0, *end)) {
        let applied = names_in(&one.0[..end]);
        let Some(other_end) =
            (0..=other.0.len()).rfind(|end| names_in(&other.0[..*end]) == applied)
        else {
            continue;
        };

        let parts = [&one.0[..end], &other.0[..other_end]];
        let is_upgraded =
            |events: &[Event]| events.iter().any(|event| matches!(event, Event::Migrate));
        // A part without the upgrade would be replayed with the types of the wrong version.
        if parts.map(is_upgraded) != [&one.0[..], &other.0].map(is_upgraded) {
            continue;
        }

        if let [Ok(a), Ok(b)] = parts.map(|events| subject.replay(events))
            && !is_same(&a, &b)
        {
            let applied = applied.into_iter().collect::<Vec<_>>().join(", ");
            let [a, b] = differing_parts([&a, &b]);
            return vec![
                format!("Their values first differ after {{{applied}}}:"),
                format!("  {a}"),
                format!("  {b}"),
            ];
        }
    }
    Vec::new()
}

/// Formats two values for comparison. If they are long, most of their common prefix and suffix is omitted.
fn differing_parts(pair: [&impl fmt::Debug; 2]) -> [String; 2] {
    let [one, other] = pair.map(|data| format!("{data:?}").chars().collect::<Vec<_>>());
    let start = one.iter().zip(&other).take_while(|(a, b)| a == b).count();
    let from_end = one[start..].iter().rev().zip(other[start..].iter().rev());
    let end = from_end.take_while(|(a, b)| a == b).count();

    let is_long = one.len().max(other.len()) > COLUMNS;
    let [before, after] =
        [start, end].map(|equal| if is_long { equal.saturating_sub(CONTEXT_CHARS) } else { 0 });
    let dots = |omitted| if omitted > 0 { "..." } else { "" };
    [one, other].map(|text| {
        let part: String = text[before..text.len() - after].iter().collect();
        truncate(&format!("{}{part}{}", dots(before), dots(after)), TEXT_MAX)
    })
}

/// Returns the records that a run applies, in order and without duplicates.
fn applied(run: &Run) -> Vec<&Arc<Record>> {
    let first_records = run.0.iter().filter(|event| matches!(event, Event::Apply(_)));
    first_records.filter_map(Event::record).collect()
}

/// Returns whether the order of the updates can be ruled out as the cause of the difference. That is so if
/// both runs have the same order, or if the history is so short that the exhaustive search has already tried
/// all of its orders without the duplicate, and found no difference.
fn is_order_ruled_out([one, other]: &[Run; 2]) -> bool {
    let ids = |run| applied(run).iter().map(|record| record.id).collect::<Vec<_>>();
    ids(one).len() <= super::UPDATES_MIN || ids(one) == ids(other)
}

/// Returns whether the two runs apply an ordered update at different points.
fn has_swapped_forced_update([one, other]: &[Run; 2]) -> bool {
    let other = applied(other);
    let mut pairs = applied(one).into_iter().zip(other);
    pairs.any(|(one, other)| one.id != other.id && (one.is_ordered() || other.is_ordered()))
}

/// Names the records of a run, which it holds in causal order. An update gets a letter such as `a`, and its
/// duplicate is `a'`.
pub(super) struct RecordNames(pub Vec<Arc<Record>>);

impl RecordNames {
    fn from_events(events: &[Event]) -> Self {
        let mut records: Vec<_> = events.iter().filter_map(Event::record).cloned().collect();
        records.sort_by_key(|record| (record.prev.weight(), record.id, record.origin));
        Self(records)
    }

    /// Returns the name of a record, such as `b` or `b'`.
    pub fn name(&self, record: &Record) -> String {
        let mut ids: Vec<_> = self.0.iter().map(|other| other.id).collect();
        ids.dedup();
        let index = ids.iter().position(|id| *id == record.id).unwrap_or_default();
        let earlier =
            self.0.iter().filter(|r| r.id == record.id && r.origin < record.origin).count();

        let letter = ('a'..='z').chain('A'..='Z').nth(index).unwrap_or('?');
        format!("{letter}{}", "'".repeat(earlier))
    }

    /// Returns one line for each record. It shows an identifier or a time only if an operation or an
    /// observation mentions it.
    fn lines(&self, observations: &[String]) -> Vec<String> {
        let ops = self.0.iter().map(|record| format!("{:?}", record.decided.op));
        let texts: Vec<_> = ops.chain(observations.iter().cloned()).collect();
        let is_mentioned = |word: String| texts.iter().any(|text| text.contains(&word));

        self.0.iter().map(|record| self.describe_record(record, &is_mentioned)).collect()
    }

    fn describe_record(&self, record: &Record, is_mentioned: &dyn Fn(String) -> bool) -> String {
        let name = self.name(record);
        let is_duplicate = name.len() > 1;
        if is_duplicate {
            return format!("{name:<3}the same update, recorded by a second replica");
        }

        let mut remarks = Vec::new();
        if record.sent.unmigrated.is_some() {
            remarks.push("of the earlier version".to_owned());
        }
        match record.sent.order {
            Order::Causal => {}
            Order::Forced => remarks.push("forced".to_owned()),
            Order::Immediate => remarks.push("immediate".to_owned()),
        }
        if record.sent.bytes != record.decided.bytes {
            remarks.push(format!("decided as {}", short_debug(&record.decided.op)));
        }

        let mut same_client = self.0.iter().filter(|other| other.id.client == record.id.client);
        if let Some(earlier) = same_client.rfind(|other| other.id < record.id) {
            remarks.push(format!("by the client of {}", self.name(earlier)));
        }
        if let Some(causes) = self.direct_causes(record) {
            remarks.push(format!("after {causes}"));
        }

        if is_mentioned(format!("{:?}", record.id)) {
            remarks.push(format!("is {:?}", record.id));
        }
        if record.time_ms > 0 && is_mentioned(record.time_ms.to_string()) {
            remarks.push(format!("at {}", record.time_ms));
        }

        let op = short_debug(record.sent.unmigrated.as_ref().unwrap_or(&record.sent.op));
        format!("{name:<3}{op}   {}", remarks.join(", ")).trim_end().to_owned()
    }

    /// Names the records on which `record` depends directly, and not merely through another record.
    fn direct_causes(&self, record: &Record) -> Option<String> {
        let causes: Vec<_> = self.0.iter().filter(|other| record.prev.covers(&other.ts)).collect();
        let is_direct =
            |cause: &&&Arc<Record>| !causes.iter().any(|later| later.prev.covers(&cause.ts));
        let names: Vec<_> = causes.iter().filter(is_direct).map(|cause| self.name(cause)).collect();
        (!names.is_empty()).then(|| names.join(" and "))
    }

    /// Returns a line with the whole value after each event.
    fn steps(&self, subject: &Subject, who: &str, events: &[Event]) -> Vec<String> {
        let upgrade = events.iter().position(|event| matches!(event, Event::Migrate)).unwrap_or(0);
        let line = |last: usize| {
            let value = subject.replay(&events[..=last]).ok()?;
            Some(format!("{who} {}: {value:?}", self.describe_events(&events[last..=last])))
        };
        (upgrade..events.len()).map_while(line).collect()
    }

    /// Describes the events in words, such as `applies a, b, restarts, applies c`.
    fn describe_events(&self, events: &[Event]) -> String {
        let mut steps = Vec::new();
        let mut is_applying = false;
        for event in events {
            steps.push(match event {
                Event::Apply(record) if is_applying => self.name(record),
                Event::Apply(record) => format!("applies {}", self.name(record)),
                Event::Duplicate(record) => format!("gets {} as a duplicate", self.name(record)),
                Event::Settle(ts) => {
                    let settled = self.0.iter().filter(|record| ts.covers(&record.ts));
                    let names: Vec<_> = settled.map(|record| self.name(record)).collect();
                    format!("settles {}", names.join(" and "))
                }
                Event::Restart => "restarts".to_owned(),
                Event::Migrate => "is upgraded".to_owned(),
            });
            is_applying = matches!(event, Event::Apply(_));
        }

        if steps.is_empty() { "has its initial value".to_owned() } else { steps.join(", ") }
    }
}

/// Formats data with `Debug`, truncated to [`TEXT_MAX`] characters.
pub(super) fn short_debug(data: &impl fmt::Debug) -> String {
    truncate(&format!("{data:?}"), TEXT_MAX)
}

fn truncate(text: &str, characters_max: usize) -> String {
    match text.char_indices().nth(characters_max) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
