//! Finds the mistakes of a service, by a search of all orders that the protocol allows.
//!
//! The search does not run the protocol, which has its own models and proofs. It uses their result: each
//! replica applies each update once and after its dependencies, forced updates have one order, and an
//! immediate update has one place among all updates.
//!
//! | Module | Task |
//! |---|---|
//! | `history` | records and their timestamps |
//! | `scripts` | the records that can come next, and decisions |
//! | `values` | the values after each set of records, and their comparison |
//! | `replay` | the calls of the service |
//! | `surroundings` | tests with a later clock and a larger cluster |
//! | `shrink` | a shorter history with the mistake of a random one |
//! | `counterexample` | the kind of a mistake, and its description |

mod counterexample;
mod history;
mod replay;
mod scripts;
mod shrink;
mod surroundings;
mod values;

pub use counterexample::{Counterexample, Mistake};

use self::{
    history::{History, RECORDS_MAX, Record, View, merged},
    replay::Subject,
    scripts::{Decisions, Scripts},
    values::{Findings, Mode, Values},
};
use chinwag_proto::{Model, Order, Property, Samples, Service, encoding::check_request, validate};
use chinwag_reflect::erased::{ErasedService, Migration, ServiceTable, erase_samples};
use quickcheck::Gen;
use std::{
    collections::{BTreeSet, HashSet},
    fmt,
    time::{Duration, Instant},
};

/// The number of replicas, unless a model has another one.
const REPLICAS: u16 = 3;

/// All scripts up to this number of updates are searched, unless the samples have another one.
const UPDATES_MIN: usize = 3;

/// Longer scripts are searched if there are probably no more than this number of them.
const HISTORIES_WANTED_MAX: usize = 100_000;

/// The size at which the search ends even if there are few scripts.
const UPDATES_WANTED_MAX: usize = 6;

/// Maximum number of histories of one length that are kept to continue them. Each takes about 500 bytes.
const KEPT_HISTORIES_MAX: usize = 2_000_000;

/// The number of random histories, unless the samples have another one.
const RANDOM_HISTORIES: u64 = 300;

/// The number of records in a random history, and how many of them can be repetitions.
const RANDOM_RECORDS: usize = 12;
const RANDOM_REPETITIONS_MAX: usize = 3;

/// One random history in this number has all kinds of operations. The others are shorter and have two or
/// three kinds, which then meet more often.
const ALL_KINDS_ONE_IN: u64 = 6;
const FEW_KINDS_RECORDS: usize = 8;

/// Everything that a check has tried without finding a mistake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The searches, in their order.
    pub searches: Vec<Searched>,
    /// Observations that deserve a look, but are no certain mistakes.
    pub notes: Vec<String>,
}

/// The size of one search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Searched {
    /// The subject of the search, such as `model two-editors`.
    pub name: String,
    /// The number of updates in the longest history, with repetitions.
    pub updates: usize,
    /// The number of histories. They differ in their operations, dependencies and replicas.
    pub histories: u64,
    /// The number of sets of updates whose values were compared.
    pub values: u64,
    /// How many of these values were also stored and read again.
    pub stored_values: u64,
}

/// The reason why a check has not passed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The samples cannot show any mistake, or have an invalid part.
    #[error("{0}")]
    Description(String),
    /// The service has a mistake.
    #[error("{0}")]
    Mistake(Counterexample),
    /// The search has met a limit, which the text names.
    #[error("{0}")]
    CutOff(String),
}

/// Gets each finished search with its duration.
pub type Progress<'a> = &'a mut dyn FnMut(&Searched, Duration);

/// The limits of a check, and its progress.
#[derive(Default)]
pub struct Options<'a> {
    /// When to give up.
    pub deadline: Option<Instant>,
    /// The receiver of the progress.
    pub on_searched: Option<Progress<'a>>,
}

impl Options<'_> {
    fn is_time_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

impl From<Counterexample> for Failure {
    fn from(counterexample: Counterexample) -> Self {
        Self::Mistake(counterexample)
    }
}

/// Searches for mistakes in a service, as the command `check` of its program does. Needs the feature
/// `testing`.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::*;
/// #     pub use chinwag_services::{self as services, *};
/// #     pub mod testing { pub use chinwag_proto::*; pub use chinwag_search::*; }
/// # }
/// use chinwag::{services::Counter, testing::{Check, Samples}};
///
/// Samples::<Counter>::new().operations(|_| vec![1, -2]).queries([()]).updates(3).check();
/// ```
pub trait Check<S: Service>: Sized {
    /// Runs the search, and returns its extent.
    ///
    /// # Panics
    ///
    /// With a counterexample, or if the samples could not show any mistake.
    #[track_caller]
    fn check(self) -> Coverage {
        match self.find_mistake() {
            Ok(coverage) => coverage,
            Err(failure) => panic!("{}: {failure}", S::name()),
        }
    }

    /// Does the same as [`Check::check`], but returns the failure.
    #[doc(hidden)]
    fn find_mistake(self) -> Result<Coverage, Failure>;
}

impl<S: Service> Check<S> for Samples<S> {
    fn find_mistake(self) -> Result<Coverage, Failure> {
        ServiceTable::of::<S>().scope(|| check(erase_samples(self), Options::default()))
    }
}

/// Searches all orders of the updates of this model. The queries of [`Service::samples`] and their properties
/// with `always` and `finally` apply too.
impl<S: Service> Check<S> for Model<S> {
    fn find_mistake(self) -> Result<Coverage, Failure> {
        Samples { models: vec![self], ..only_models(S::samples()) }.find_mistake()
    }
}

/// Returns samples for which only the models are searched.
pub fn only_models<S: Service>(mut samples: Samples<S>) -> Samples<S> {
    samples.operations = None;
    samples.properties.retain(|(_, property)| !matches!(property, Property::Sometimes(_)));
    samples
}

/// Runs all searches for the service that erased data stand for: the generated scripts, random histories, the
/// models, and each upgrade.
pub fn check(samples: Samples<ErasedService>, options: Options<'_>) -> Result<Coverage, Failure> {
    let mut check = Search { options, ..Search::default() };
    check.run(&samples)?;
    let Search { searches, notes, .. } = check;
    Ok(Coverage { searches, notes: notes.into_iter().map(str::to_owned).collect() })
}

/// The knowledge of all searches so far.
#[derive(Default)]
struct Search<'a> {
    options: Options<'a>,
    searches: Vec<Searched>,
    notes: BTreeSet<&'static str>,
    reached: BTreeSet<String>,
    decisions: Decisions,
    has_seen_effect: bool,
}

impl Search<'_> {
    fn run(&mut self, samples: &Samples<ErasedService>) -> Result<(), Failure> {
        let models: Vec<_> =
            samples.models.iter().map(|model| samples.complete(model.clone())).collect();
        if let Some(problem) =
            problem_of(samples).or_else(|| models.iter().find_map(Model::problem))
        {
            return Err(Failure::Description(problem));
        }
        let began = Instant::now();
        let mut early = Vec::new();
        if samples.operations.is_some() {
            let subject = Subject { queries: samples.queries.clone(), migration: None };
            let values = || Values::new(subject.clone(), samples.properties.clone());
            let scripts = || Scripts::generated(values(), samples.clone(), None);
            let findings =
                self.search_all("all scripts", scripts(), (REPLICAS, samples.updates))?;
            early.push((subject.clone(), findings.early));
            self.search_some(scripts(), samples.random_histories.unwrap_or(RANDOM_HISTORIES))?;
        }
        for (model, own) in models.iter().zip(&samples.models) {
            let subject = Subject { queries: model.all_queries(), migration: None };
            let scripts =
                Scripts::fixed(Values::new(subject.clone(), model.properties.clone()), model)?;
            let size = (model.replicas.unwrap_or(REPLICAS), None);
            let findings = self.search_all(&format!("model {}", model.name), scripts, size)?;
            require_reached(&own.properties, &findings.reached)?;
            early.push((subject, findings.early));
        }
        require_reached(&samples.properties, &self.reached)?;
        self.judge_decisions(samples)?;
        if !self.has_seen_effect {
            let problem = "no operation changes the answer to any query, so there is nothing to compare. \
                           Add queries that show the data of the operations";
            return Err(Failure::Description(problem.into()));
        }
        self.search_upgrades(samples)?;
        early
            .iter()
            .try_for_each(|(subject, early)| surroundings::test_early_values(subject, early, began))
    }

    /// Searches histories with clients and replicas of two versions, for this migration and all earlier ones.
    fn search_upgrades(&mut self, samples: &Samples<ErasedService>) -> Result<(), Failure> {
        let Some(migration) = Migration::last(ServiceTable::current()) else { return Ok(()) };
        if samples.operations.is_none() {
            return Ok(());
        }
        let version = migration.old.version;
        let old = migration.old.samples();
        if old.operations.is_none() || old.queries.is_empty() {
            return Err(Failure::Description(format!(
                "version {version} has no samples, so its migration cannot be tested. Keep `samples` with \
                 operations and queries in the module of that version"
            )));
        }
        let subject = Subject { queries: samples.queries.clone(), migration: Some(migration) };
        let mut values = Values::new(subject, samples.properties.clone());
        values.old_queries.clone_from(&old.queries);
        let scripts = Scripts::generated(values, samples.clone(), Some(old.clone()));
        let size = (REPLICAS, Some(samples.updates.unwrap_or(UPDATES_MIN)));
        self.search_all(&format!("upgrade from version {version}"), scripts, size)?;
        migration.old.scope(|| self.search_upgrades(&old))
    }

    /// Searches all histories, the shortest first.
    fn search_all(
        &mut self,
        name: &str,
        mut scripts: Scripts,
        (replicas, size): (u16, Option<usize>),
    ) -> Result<Findings, Failure> {
        let began = Instant::now();
        let planned = scripts.planned_updates();
        let size = planned.map(|updates| updates + scripts.repetitions_max).or(size);
        if size.is_some_and(|size| size == 0 || size > RECORDS_MAX) {
            return Err(Failure::Description(format!(
                "{name}: use 1 to {} updates",
                RECORDS_MAX - 1
            )));
        }
        let mut shorter = vec![History::new(replicas)];
        scripts.values.judge(&shorter[0], false)?;
        let mut histories = 0;
        let mut length = 0;
        while !shorter.is_empty() {
            let is_last = length + 1 == size.unwrap_or(UPDATES_WANTED_MAX);
            let mut keys = HashSet::new();
            let mut longer = Vec::new();
            for history in &shorter {
                self.check_limits(name, longer.len())?;
                for record in scripts.next_records(history, &history.views())? {
                    let history = history.with(record);
                    if !keys.insert(history.key()) {
                        continue;
                    }
                    let is_complete =
                        planned.is_none_or(|updates| history.updates().count() == updates);
                    scripts.values.judge(&history, is_complete)?;
                    // The next length has about twice the growth of this one.
                    let expected = 2 * keys.len() * keys.len() / shorter.len();
                    let is_wanted = size.is_some()
                        || length + 1 < UPDATES_MIN
                        || expected <= HISTORIES_WANTED_MAX;
                    if is_wanted && !is_last {
                        longer.push(history);
                    } else {
                        longer.clear();
                    }
                }
            }
            histories += keys.len() as u64;
            length += usize::from(!keys.is_empty());
            shorter = longer;
        }
        if histories == 0 {
            let problem = "the samples have no operation for a client that sees the initial value";
            return Err(Failure::Description(problem.into()));
        }
        Ok(self.finish(name, scripts, length, histories, began))
    }

    /// Searches some orders of longer histories. They are the same in every check.
    fn search_some(&mut self, mut scripts: Scripts, histories: u64) -> Result<(), Failure> {
        let began = Instant::now();
        scripts.values.restart(Mode::Random);
        scripts.repetitions_max = RANDOM_REPETITIONS_MAX;
        let name = "random histories";
        let mut random = Gen::from_size_and_seed(RANDOM_RECORDS, 0);
        let all_kinds: Vec<_> = self.decisions.sent_kinds.iter().cloned().collect();
        for number in 0..histories {
            self.check_limits(name, 0)?;
            // A kind that only a long history allows is not known yet, and so is never avoided.
            let mut avoided = BTreeSet::new();
            let mut length = RANDOM_RECORDS;
            if number % ALL_KINDS_ONE_IN != 0 {
                let chosen: Vec<_> = (0..3).filter_map(|_| random.choose(&all_kinds)).collect();
                avoided.extend(all_kinds.iter().filter(|kind| !chosen.contains(kind)));
                length = FEW_KINDS_RECORDS;
            }
            let mut history = History::new(REPLICAS);
            match extend_randomly(&mut history, length, &avoided, &mut scripts, &mut random) {
                Err(Failure::Mistake(found)) => {
                    return Err(shrink::shrink(&mut scripts, history, found, &self.options).into());
                }
                result => result?,
            }
        }
        self.finish(name, scripts, RANDOM_RECORDS, histories, began);
        Ok(())
    }

    fn check_limits(&self, name: &str, kept: usize) -> Result<(), Failure> {
        let limit = if self.options.is_time_over() {
            "the time is over".to_owned()
        } else if kept > KEPT_HISTORIES_MAX {
            format!("it has more than {KEPT_HISTORIES_MAX} histories of one length")
        } else {
            return Ok(());
        };
        Err(Failure::CutOff(format!("{name}: {limit}. Use fewer updates or fewer operations")))
    }

    fn finish(
        &mut self,
        name: &str,
        scripts: Scripts,
        updates: usize,
        histories: u64,
        began: Instant,
    ) -> Findings {
        let Decisions { sent_kinds, sendable, declined, has_accepted } = scripts.decisions;
        // Old operations have other names, and a migration can turn them into decisions.
        if scripts.values.subject.migration.is_none() {
            self.decisions.sent_kinds.extend(sent_kinds);
            for (kind, path) in sendable {
                self.decisions.sendable.entry(kind).or_insert(path);
            }
        }
        self.decisions.declined = self.decisions.declined.take().or(declined);
        self.decisions.has_accepted |= has_accepted;
        let findings = scripts.values.findings;
        self.notes.extend(&findings.notes);
        self.reached.extend(findings.reached.iter().cloned());
        self.has_seen_effect |= findings.has_seen_effect;
        let searched = Searched {
            name: name.to_owned(),
            updates,
            histories,
            values: findings.nodes,
            stored_values: findings.thorough_nodes,
        };
        if let Some(report) = &mut self.options.on_searched {
            report(&searched, began.elapsed());
        }
        self.searches.push(searched);
        findings
    }

    fn judge_decisions(&self, samples: &Samples<ErasedService>) -> Result<(), Failure> {
        // A single model can have only declined updates on purpose, and need not have all operations.
        if samples.operations.is_none() {
            return Ok(());
        }
        let Decisions { sent_kinds, sendable, declined, has_accepted } = &self.decisions;
        if let Some((kind, path)) = sendable.iter().find(|(kind, _)| !sent_kinds.contains(*kind)) {
            let seen = format!(
                "The samples have no operation `{kind}`, but replicas accept one from a client."
            );
            return Err(
                Counterexample::new(Mistake::SendableDecision, &path.events(), vec![seen]).into()
            );
        }
        match declined {
            Some(path) if !has_accepted => {
                Err(Counterexample::new(Mistake::NothingAccepted, &path.events(), Vec::new())
                    .into())
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the reason why these samples cannot show any mistake.
fn problem_of(samples: &Samples<ErasedService>) -> Option<String> {
    if samples.operations.is_none() && samples.models.is_empty() {
        return Some(format!(
            "the service {} has no samples. List a few operations and queries in `Service::samples`",
            ErasedService::name()
        ));
    }
    if samples.operations.is_some() && samples.queries.is_empty() {
        return Some(
            "the samples have no query, so no values can be compared. Add `.queries([…])`".into(),
        );
    }
    if let Some(fence) = ErasedService::fence() {
        if let Err(reason) = validate::<ErasedService>(&fence) {
            return Some(format!("no client can send the fence {fence:?}: {reason}"));
        }
        if ErasedService::order(&fence) == Order::Causal {
            return Some(format!(
                "the fence {fence:?} is causal. Return `Order::Forced` for it from `Service::order`"
            ));
        }
    }
    samples.queries.iter().find_map(|query| {
        let reason = check_request::<ErasedService, _>(query).err()?;
        Some(format!("the query {query:?} cannot be sent: {reason}"))
    })
}

fn require_reached(
    properties: &[values::Named],
    reached: &BTreeSet<String>,
) -> Result<(), Failure> {
    for (name, property) in properties {
        if matches!(property, Property::Sometimes(_)) && !reached.contains(name) {
            let seen = format!("No value has the property {name:?}.");
            return Err(Counterexample::new(Mistake::Sometimes, &[], vec![seen]).into());
        }
    }
    Ok(())
}

/// Adds random records to a history until it has this length, and judges it after each one.
fn extend_randomly(
    history: &mut History,
    length: usize,
    avoided: &BTreeSet<&String>,
    scripts: &mut Scripts,
    random: &mut Gen,
) -> Result<(), Failure> {
    while history.len() < length {
        let records = scripts.next_records(history, &some_views(history, random))?;
        let Some(record) = any_record(history, records, avoided, random) else { break };
        *history = history.with(record);
        scripts.values.judge(history, true)?;
    }
    Ok(())
}

/// Chooses the next record of a random history: sometimes a repetition, and otherwise an operation whose
/// kind is not avoided, if there is any.
fn any_record(
    history: &History,
    records: Vec<Record>,
    avoided: &BTreeSet<&String>,
    random: &mut Gen,
) -> Option<Record> {
    let (repeated, new): (Vec<_>, Vec<_>) =
        records.iter().partition(|record| history.has_update(history.all(), record.id));
    if !repeated.is_empty() && random.choose(&[0, 1, 2, 3, 4, 5]) == Some(&0) {
        return random.choose(&repeated).copied().cloned();
    }
    let possible: BTreeSet<_> = new.iter().map(|record| &record.sent.kind).collect();
    let mut wanted: Vec<_> = possible.difference(avoided).collect();
    if wanted.is_empty() {
        wanted.extend(&possible);
    }
    let kind = random.choose(&wanted)?;
    let of_kind: Vec<_> =
        new.iter().copied().filter(|record| record.sent.kind == ***kind).collect();
    random.choose(&of_kind).copied().cloned()
}

/// Returns the whole history, and two random parts of it.
fn some_views(history: &History, random: &mut Gen) -> Vec<View> {
    let stamps: Vec<_> =
        history.records().map(|record| record.ts.clone()).chain([history.zero()]).collect();
    let mut any = || random.choose(&stamps).expect("the zero timestamp is there").clone();
    let all = [history.timestamp_of(history.all()), any(), merged(&any(), &any())];
    all.into_iter().map(|ts| history.view_from(ts)).collect()
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Searched { name, updates, histories, .. } in &self.searches {
            writeln!(f, "{name}: {histories} histories of up to {updates} updates")?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "Note: {note}"))
    }
}
