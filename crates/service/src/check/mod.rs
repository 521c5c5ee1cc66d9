//! Finds mistakes in a service by applying sample updates in all orders that the protocol allows, and
//! comparing the results.
//!
//! The search does not run the protocol, which has its own models and proofs. It assumes their guarantees:
//! each replica applies each update once and after its dependencies, all replicas apply *forced* updates in
//! the same order, and an *immediate* update is ordered against all other updates.
//!
//! The *samples* are the operations, queries and properties that the service's author provides. A *record* is
//! an update with its timestamps, and a *history* is the records of one execution. A *script* is a short
//! history that is enumerated exhaustively, either from the samples or from a *model*, which fixes the
//! requests of each client. A *run* is the sequence of events at one replica. The service is *type-erased*,
//! so that the search is compiled only once.
//!
//! | Module | Task |
//! |---|---|
//! | `history` | records and their timestamps |
//! | `scripts` | the records that can come next, and the results of `Service::decide` |
//! | `random`, `shrink` | random histories, and a shorter one with the same mistake |
//! | `values` | the values after each set of records, and their comparison |
//! | `properties` | the properties of the samples |
//! | `replay`, `watchdog` | the calls of the service, and those that hang |
//! | `environment` | tests with a later clock and a larger cluster |
//! | `time_limits` | the pauses at which the service behaves differently |
//! | `variant_coverage` | the enum variants that were never exercised |
//! | `counterexample`, `diagnosis` | the kind of a mistake, its description and its remedy |

mod counterexample;
mod diagnosis;
mod environment;
mod history;
mod properties;
mod random;
mod replay;
mod scripts;
mod shrink;
mod time_limits;
mod values;
mod variant_coverage;
mod watchdog;

pub use counterexample::{Counterexample, Mistake, wrapped};

use self::{
    counterexample::short_debug,
    history::{History, RECORDS_MAX},
    properties::NamedProperty,
    random::Generator,
    replay::Subject,
    scripts::{DUPLICATES_MAX, Decisions, Scripts},
    values::{Findings, Mode, Values},
    variant_coverage::VariantCoverage,
};
use crate::dynamic::erased::{ErasedOp, ErasedService, Migration, ServiceVTable, erase_samples};
use chinwag_proto::{
    service::{Model, Order, Property, Samples, SearchSettings, Service, validate},
    storage::encoding::check_request,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fmt,
    io::{self, Write},
    process,
    time::{Duration, Instant},
};

/// The number of replicas, unless a model specifies it.
const REPLICAS: u16 = 3;

/// All scripts with up to this many updates are searched, unless the samples specify a length.
const UPDATES_MIN: usize = 3;

/// The search goes on to the next length only if it expects at most this many histories of that length.
const HISTORIES_WANTED_MAX: usize = 100_000;

/// The number of updates at which the search stops by default, even if there are few scripts.
const UPDATES_WANTED_MAX: usize = 6;

/// Maximum number of histories in the frontier of the breadth-first search. Each takes about 500 bytes.
const KEPT_HISTORIES_MAX: usize = 2_000_000;

/// The number of random histories, unless the samples specify it.
const RANDOM_HISTORIES: u64 = 1_000;

/// The number of updates per script in a quick first pass, which catches simple mistakes in a migration
/// before the long searches start.
const FIRST_PASS_UPDATES: usize = 2;

/// The exit code with which Rust's test harness reports a failure.
const FAILED_TEST_EXIT_CODE: i32 = 101;

/// Everything that a check has covered without finding a mistake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The searches, in their order.
    pub searches: Vec<Searched>,
    /// Observations that deserve a look, but are not necessarily mistakes.
    pub notes: Vec<String>,
    /// The things that the check has not tried.
    pub untried: Vec<String>,
}

/// The statistics of one finished search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Searched {
    /// The subject of the search, such as `model two-editors`.
    pub name: String,
    /// The number of updates in the longest history, including duplicates.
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
    /// Some enum variants of the operations or queries were never exercised.
    #[error(
        "no run has had the variants {}{version_suffix}. Add operations and queries that lead to them, or \
         exclude them with `.excluding({variants:?})` in the samples{version_suffix}",
        variants.join(", ")
    )]
    Untried {
        /// The names of the variants.
        variants: Vec<String>,
        /// A phrase such as ` of version 2` if the variants belong to an earlier version, and otherwise
        /// empty.
        version_suffix: String,
    },
    /// The search stopped early at a limit of time or size, which the text names.
    #[error("{0}")]
    CutOff(String),
}

/// A callback that receives each finished search with its duration.
pub type Progress<'a> = &'a mut dyn FnMut(&Searched, Duration);

/// A callback that reports a hanging call of the service. It runs on the watchdog's thread, and can stop the
/// call only by ending the process.
pub type OnHang<'a> = &'a (dyn Fn(Counterexample) + Sync);

/// The deadline and the callbacks of a check.
#[derive(Default)]
pub struct Options<'a> {
    /// When to give up.
    pub deadline: Option<Instant>,
    /// Called after each search.
    pub on_searched: Option<Progress<'a>>,
    /// Called if the service hangs. The default prints the counterexample, and exits like a failed test.
    pub on_hang: Option<OnHang<'a>>,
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
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// #     pub mod testing { pub use chinwag_proto::service::Samples; pub use chinwag_service::check::*; }
/// # }
/// use chinwag::{services::Counter, testing::{Check, Samples}};
///
/// Samples::<Counter>::new().operations(|_| vec![1, -2]).queries([()]).updates(3).check();
/// ```
pub trait Check<S: Service>: Sized {
    /// Runs the search, and returns what it has covered.
    ///
    /// # Panics
    ///
    /// Panics with a counterexample if the service has a mistake. Also panics if the samples are too weak to
    /// show any mistake, or leave out an enum variant. If a call of the service hangs, the process prints the
    /// counterexample and exits.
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
        ServiceVTable::for_service::<S>().scope(|| check(erase_samples(self), Options::default()))
    }
}

/// Searches all orders of the updates of this model. The queries of [`Service::samples`] apply too, as do
/// their `always` and `finally` properties.
impl<S: Service> Check<S> for Model<S> {
    fn find_mistake(self) -> Result<Coverage, Failure> {
        Samples { models: vec![self], ..only_models(S::samples()) }.find_mistake()
    }
}

/// Returns samples for which only the models are searched.
pub fn only_models<S: Service>(mut samples: Samples<S>) -> Samples<S> {
    samples.operations = None;
    samples.properties.retain(|(_, property)| !matches!(property, Property::Sometimes(_)));
    samples.excluding_others()
}

/// Runs all searches: the generated scripts, random histories, the models, and each upgrade. Call it inside
/// the `scope` of the service's [`ServiceVTable`], which tells the erased types which service they stand for.
pub fn check(samples: Samples<ErasedService>, options: Options<'_>) -> Result<Coverage, Failure> {
    let exit = |found: Counterexample| {
        // The test harness would keep the output of `eprintln!` until the test ends.
        let _ = writeln!(io::stderr(), "{found}");
        process::exit(FAILED_TEST_EXIT_CODE)
    };
    watchdog::guard(options.on_hang.unwrap_or(&exit), options.deadline, || {
        let mut search =
            Search { options, settings: samples.settings.clone(), ..Search::default() };
        match (search.run(&samples), search.divergence.take()) {
            (Err(Failure::Mistake(found)), _) | (_, Some(found)) => return Err(found.into()),
            (result, None) => result?,
        }

        let untried = search.untried(&samples)?;
        Ok(Coverage {
            searches: search.searches,
            notes: search.notes.into_iter().collect(),
            untried,
        })
    })
}

/// The accumulated results of all searches so far.
#[derive(Default)]
struct Search<'a> {
    options: Options<'a>,
    settings: SearchSettings,
    searches: Vec<Searched>,
    notes: BTreeSet<String>,
    /// The first example of replicas that store different data. It is reported only if no other mistake is
    /// found, because a wrong answer says more about the cause.
    divergence: Option<Counterexample>,
    /// The names of the `sometimes` properties that have held at least once.
    reached: BTreeSet<String>,
    decisions: Decisions,
    /// The operations in the runs, by the version of the service to which they belong.
    used: BTreeMap<u32, Vec<ErasedOp>>,
    /// The time limits of the service that the search has found, or that the samples name.
    time_limits_ms: BTreeSet<u64>,
    /// Whether any update has changed any answer.
    has_seen_effect: bool,
    /// Whether an audit was skipped because [`Service::comparable`] has returned `None`.
    has_opted_out: bool,
}

impl Search<'_> {
    /// Runs all searches in turn, and stops at the first failure.
    fn run(&mut self, samples: &Samples<ErasedService>) -> Result<(), Failure> {
        let models: Vec<_> =
            samples.models.iter().map(|model| samples.complete(model.clone())).collect();
        if let Some(problem) =
            find_problem_in(samples).or_else(|| models.iter().find_map(Model::problem))
        {
            return Err(Failure::Description(problem));
        }

        let began = Instant::now();
        // The first values of each search, to be replayed at the end when the clock has advanced.
        let mut early = Vec::new();
        if samples.operations.is_some() {
            let subject = Subject { queries: samples.queries.clone(), migration: None };
            let values = || Values::new(subject.clone(), samples.properties.clone());
            let scripts = || Scripts::from_samples(values(), samples.clone(), None);

            if Migration::last(ServiceVTable::current()).is_some() {
                let updates = FIRST_PASS_UPDATES.min(self.settings.updates.unwrap_or(usize::MAX));
                let settings = SearchSettings {
                    updates: Some(updates),
                    random_histories: Some(0),
                    ..SearchSettings::default()
                };
                let mut first_pass = Search { settings, ..Search::default() };
                first_pass.search_all("all scripts", scripts(), REPLICAS, Some(updates))?;
                first_pass.search_upgrades(samples, /* includes_models */ false)?;
            }

            let findings =
                self.search_all("all scripts", scripts(), REPLICAS, self.settings.updates)?;

            // Search again with each pause at which the service changes its behaviour.
            self.time_limits_ms =
                time_limits::find(&subject, findings.early.iter().map(|(path, _)| path));
            for duration in &self.settings.durations {
                let limit_ms =
                    duration.as_millis().clamp(1, time_limits::PAUSE_MS_MAX.into()) as u64;
                self.time_limits_ms.extend([limit_ms - 1, limit_ms, limit_ms + 1]);
            }
            let size = self.settings.updates.unwrap_or(UPDATES_MIN);
            for pause_ms in self.time_limits_ms.clone() {
                let name =
                    format!("scripts with pauses of {}", diagnosis::format_duration(pause_ms));
                self.search_all(
                    &name,
                    scripts().with_pause(pause_ms, &findings),
                    REPLICAS,
                    Some(size),
                )?;
            }

            early.push((subject.clone(), findings.early));
            self.search_random("random histories", scripts())?;
        }

        for (model, own) in models.iter().zip(&samples.models) {
            let subject = Subject { queries: model.all_queries(), migration: None };
            let scripts =
                Scripts::from_model(Values::new(subject.clone(), model.properties.clone()), model);
            let name = format!("model {}", model.name);
            let findings =
                self.search_all(&name, scripts, model.replicas.unwrap_or(REPLICAS), None)?;
            require_reached(&own.properties, &findings.reached)?;
            early.push((subject, findings.early));
        }

        require_reached(&samples.properties, &self.reached)?;
        self.check_decisions(samples)?;
        if !self.has_seen_effect {
            let problem = "no operation changes the answer to any query, so there is nothing to compare. \
                           Add queries that show the data of the operations";
            return Err(Failure::Description(problem.into()));
        }

        self.search_upgrades(samples, /* includes_models */ true)?;
        for (subject, values) in &early {
            environment::test_early_values(subject, values, began)?;
        }
        Ok(())
    }

    /// Searches histories with clients and replicas of two versions, for this migration and all earlier ones.
    fn search_upgrades(
        &mut self,
        samples: &Samples<ErasedService>,
        includes_models: bool,
    ) -> Result<(), Failure> {
        let Some(migration) = Migration::last(ServiceVTable::current()) else { return Ok(()) };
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

        let values = || {
            let subject = Subject { queries: samples.queries.clone(), migration: Some(migration) };
            let mut values = Values::new(subject, samples.properties.clone());
            values.old_queries.clone_from(&old.queries);
            values
        };
        let scripts = || Scripts::from_samples(values(), samples.clone(), Some(old.clone()));

        let name = format!("upgrade from version {version}");
        let size = self.settings.updates.unwrap_or(UPDATES_MIN);
        self.search_all(&name, scripts(), REPLICAS, Some(size))?;
        if self.used.get(&version).is_none_or(Vec::is_empty) {
            return Err(Failure::Description(format!(
                "the samples of version {version} have no operation for a client that sees the initial \
                 value, so its migration cannot be tested"
            )));
        }
        self.search_random(&format!("{name}, random"), scripts())?;

        if includes_models {
            for model in &old.models {
                let scripts = Scripts::from_model(values(), model);
                let replicas = model.replicas.unwrap_or(REPLICAS);
                self.search_all(&format!("{name}, {}", model.name), scripts, replicas, None)?;
            }
        }

        migration.old.scope(|| self.search_upgrades(&old, includes_models))
    }

    /// Lists what the searches have not covered. Fails if they have missed an enum variant that the samples
    /// do not explicitly exclude.
    fn untried(&self, samples: &Samples<ErasedService>) -> Result<Vec<String>, Failure> {
        let mut untried = Vec::new();
        let mut service = Some(ServiceVTable::current());
        // Earlier versions count too, because a migration must handle all of their variants.
        while let Some(table) = service.filter(|table| self.used.contains_key(&table.version)) {
            let is_current = table == ServiceVTable::current();
            let samples = if is_current { samples.clone() } else { table.samples() };
            let queries = samples.models.iter().flat_map(Model::all_queries).chain(samples.queries);
            let mut variants = VariantCoverage::new(table);
            variants.add(self.used[&table.version].iter(), queries);

            let version_suffix =
                if is_current { String::new() } else { format!(" of version {}", table.version) };
            let missing = variants.missing();
            let is_forgotten = |name: &&String| !samples.settings.excluded.contains(name);
            let forgotten: Vec<_> = missing.iter().filter(is_forgotten).cloned().collect();
            if !forgotten.is_empty() && !samples.settings.is_partial && !self.settings.is_partial {
                return Err(Failure::Untried { variants: forgotten, version_suffix });
            }

            if !missing.is_empty() {
                untried.push(format!("the variants {}{version_suffix}", missing.join(", ")));
            }
            if !variants.words.is_empty() {
                untried.push(
                    "whether the runs had all variants: JSON cannot express some samples".into(),
                );
            }

            service = Migration::last(table).map(|migration| migration.old);
        }

        untried.push(self.untried_histories(samples));

        for (kind, (op, _)) in &self.decisions.declined {
            if !self.decisions.accepted_kinds.contains(kind) {
                let op = short_debug(op);
                untried.push(format!(
                    "the effect of updates like {op}: `decide` has declined them all"
                ));
            }
        }

        if !judges_answers(&samples.properties) {
            if !samples.models.iter().any(|model| judges_answers(&model.properties)) {
                untried.push(
                    "whether the answers are right: the samples have no property and no reference"
                        .into(),
                );
            } else if samples.operations.is_some() {
                untried.push(
                    "whether the answers are right outside the models that have a property".into(),
                );
            }
        }

        if self.has_opted_out {
            untried
                .push("whether replicas store the same data: `comparable` returns `None`".into());
        }

        let ServiceVTable { version, compatible_since, .. } = ServiceVTable::current();
        if compatible_since < version {
            untried.push(format!(
                "whether version {compatible_since} is compatible: the program has no copy of it"
            ));
        }
        if samples.operations.is_none() && Migration::last(ServiceVTable::current()).is_some() {
            untried.push("the migration".into());
        }
        Ok(untried)
    }

    /// Describes the histories that lie beyond the searches.
    fn untried_histories(&self, samples: &Samples<ErasedService>) -> String {
        let (Some(_), Some(scripts)) = (&samples.operations, self.searches.first()) else {
            let names: Vec<_> = samples.models.iter().map(|model| model.name.as_str()).collect();
            return format!("any history outside these models: {}", names.join(", "));
        };

        let longer = format!("histories of more than {} updates", scripts.updates);
        if self.settings.random_histories == Some(0) {
            return longer;
        }
        format!("{longer}, except for random ones (seed {})", self.settings.seed)
    }

    /// Searches all histories breadth first, so that the first counterexample is a shortest one. `size`
    /// limits the number of records. Without it, the search stops when the next length would have too many
    /// histories.
    fn search_all(
        &mut self,
        name: &str,
        mut scripts: Scripts,
        replicas: u16,
        size: Option<usize>,
    ) -> Result<Findings, Failure> {
        let began = Instant::now();
        let planned = scripts.planned_updates();
        let size = planned.map(|updates| updates + DUPLICATES_MAX).or(size);
        if size.is_some_and(|size| size == 0 || size > RECORDS_MAX) {
            return Err(Failure::Description(format!(
                "{name}: use 1 to {} updates",
                RECORDS_MAX - 1
            )));
        }

        let mut frontier = vec![History::new(replicas)];
        scripts.check(&frontier[0], /* is_complete */ false)?;
        let mut histories = 0;
        let mut length = 0;
        let mut has_complete_run = false;
        while !frontier.is_empty() {
            let is_last = length + 1 == size.unwrap_or(UPDATES_WANTED_MAX);
            let mut keys = HashSet::new();
            let mut next_frontier = Vec::new();
            for history in &frontier {
                self.check_limits(name, next_frontier.len())?;
                for record in scripts.next_records(history)? {
                    let history = history.with(record);
                    if !keys.insert(history.canonical_hash()) {
                        continue;
                    }

                    let is_complete =
                        planned.is_none_or(|updates| history.updates().count() == updates);
                    scripts.check(&history, is_complete)?;
                    has_complete_run |= is_complete;

                    // Estimate the histories of the next length, whose growth factor is about twice the
                    // current one.
                    let expected = 2 * keys.len() * keys.len() / frontier.len();
                    let is_wanted = size.is_some()
                        || length + 1 < UPDATES_MIN
                        || expected <= HISTORIES_WANTED_MAX;
                    if is_wanted && !is_last {
                        next_frontier.push(history);
                    } else {
                        next_frontier.clear();
                    }
                }
            }

            histories += keys.len() as u64;
            length += usize::from(!keys.is_empty());
            frontier = next_frontier;
        }

        if planned.is_some() && !has_complete_run {
            let problem = "no run comes to its end, because a `then_update` never has an operation";
            return Err(Failure::Description(format!("{name}: {problem}")));
        }
        if histories == 0 {
            let problem = "the samples have no operation for a client that sees the initial value";
            return Err(Failure::Description(problem.into()));
        }

        Ok(self.finish(name, scripts, length, histories, began))
    }

    /// Searches longer, random histories, each in a few orders. The same seed gives the same histories.
    fn search_random(&mut self, name: &str, mut scripts: Scripts) -> Result<(), Failure> {
        let began = Instant::now();
        let SearchSettings { random_histories, seed, .. } = &self.settings;
        let histories = random_histories.unwrap_or(RANDOM_HISTORIES);
        let kinds = self.decisions.sent_kinds.iter().cloned().collect();
        let mut generator =
            Generator::new(*seed, self.time_limits_ms.iter().copied().collect(), kinds);

        let mut longest = 0;
        for _ in 0..histories {
            self.check_limits(name, 0)?;
            // Random histories share no values, because their identifiers differ.
            scripts.values.reset(Mode::Random);
            let mut history = History::new(REPLICAS);
            match generator.fill(&mut history, &mut scripts) {
                Err(Failure::Mistake(found)) => {
                    return Err(shrink::shrink(&mut scripts, history, found, &self.options).into());
                }
                result => result?,
            }
            longest = history.len().max(longest);
        }

        self.finish(name, scripts, longest, histories, began);
        Ok(())
    }

    /// Fails if the deadline has passed, or if the frontier, which has `kept` histories, is too large.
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

    /// Adds the results of one search to the totals, and reports the progress.
    fn finish(
        &mut self,
        name: &str,
        scripts: Scripts,
        updates: usize,
        histories: u64,
        began: Instant,
    ) -> Findings {
        let Decisions { sent_kinds, sendable, declined, accepted_kinds } = scripts.decisions;
        let migration = scripts.values.subject.migration;
        let version = migration.map_or(ServiceVTable::current(), |migration| migration.old).version;
        let used = scripts.used.values().flat_map(BTreeMap::values);
        let used = used.filter_map(|used| {
            if migration.is_some() { used.unmigrated.clone() } else { Some(used.op.clone()) }
        });
        self.used.entry(version).or_default().extend(used);

        // Skip the operations of an earlier version: their variants have other names, and a migration may
        // turn them into operations that only `decide` produces now.
        if migration.is_none() {
            self.decisions.sent_kinds.extend(sent_kinds);
            for (kind, path) in sendable {
                self.decisions.sendable.entry(kind).or_insert(path);
            }
            for (kind, example) in declined {
                self.decisions.declined.entry(kind).or_insert(example);
            }
            self.decisions.accepted_kinds.extend(accepted_kinds);
        }

        let mut findings = scripts.values.findings;
        self.divergence = self.divergence.take().or(findings.divergence.take());
        self.notes.extend(findings.notes.iter().map(|note| (*note).to_owned()));
        for (cause, (_, example)) in &findings.dependencies {
            self.notes.insert(format!(
                "Even without concurrency, the answers depend on {cause}. Make sure that you intend this. \
                 {example}"
            ));
        }
        self.reached.extend(findings.reached.iter().cloned());
        self.has_seen_effect |= findings.has_seen_effect;
        self.has_opted_out |= findings.has_opted_out;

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

    /// Fails if a client could send a result of `decide` directly, or if every ordered update was declined.
    fn check_decisions(&self, samples: &Samples<ErasedService>) -> Result<(), Failure> {
        // Skip this if only models were searched, because a model may leave out operations, or have all of
        // its updates declined on purpose.
        if samples.operations.is_none() {
            return Ok(());
        }

        let Decisions { sent_kinds, sendable, declined, accepted_kinds } = &self.decisions;
        if let Some((kind, path)) = sendable.iter().find(|(kind, _)| !sent_kinds.contains(*kind)) {
            let observation = format!(
                "The samples have no operation `{kind}`, but replicas accept one from a client."
            );
            return Err(Counterexample::new(
                Mistake::SendableDecision,
                &path.events(),
                vec![observation],
            )
            .into());
        }

        match declined.values().next() {
            Some((_, path)) if accepted_kinds.is_empty() => {
                Err(Counterexample::new(Mistake::NothingAccepted, &path.events(), Vec::new())
                    .into())
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the reason why these samples are invalid or cannot show any mistake, if there is one.
fn find_problem_in(samples: &Samples<ErasedService>) -> Option<String> {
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

    let of_models = samples.models.iter().map(|model| &model.properties[..]);
    for own in of_models.chain([&[][..]]) {
        if let Some(name) = find_repeated_name(samples.properties.iter().chain(own)) {
            return Some(format!("two `sometimes` properties have the name {name:?}. Rename one"));
        }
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

/// Returns a name that two `sometimes` properties share. The search remembers them by name, so one would
/// count as reached as soon as the other one is.
fn find_repeated_name<'a>(properties: impl Iterator<Item = &'a NamedProperty>) -> Option<&'a str> {
    let mut names = BTreeSet::new();
    for (name, property) in properties {
        if matches!(property, Property::Sometimes(_)) && !names.insert(name) {
            return Some(name);
        }
    }
    None
}

/// Returns whether any of these properties can reveal an answer that is wrong at all replicas.
fn judges_answers(properties: &[NamedProperty]) -> bool {
    properties.iter().any(|(_, property)| !matches!(property, Property::Sometimes(_)))
}

/// Fails if a `sometimes` property has never held.
fn require_reached(
    properties: &[NamedProperty],
    reached: &BTreeSet<String>,
) -> Result<(), Failure> {
    for (name, property) in properties {
        if matches!(property, Property::Sometimes(_)) && !reached.contains(name) {
            let observation = format!("No value has the property {name:?}.");
            return Err(Counterexample::new(Mistake::Sometimes, &[], vec![observation]).into());
        }
    }
    Ok(())
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Searched { name, updates, histories, .. } in &self.searches {
            writeln!(f, "{name}: {histories} histories of up to {updates} updates")?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "Note: {note}"))?;
        self.untried.iter().try_for_each(|untried| writeln!(f, "Not tried: {untried}"))
    }
}
