//! Studies the seeded bugs: each must be found by the property that its row names.

use crate::{
    Complaint, Ended, Exit,
    cli::Common,
    console::{Console, Ink, count, plural, seconds},
    json,
    lab::{self, Lab, Panicked, Wanted, Way},
    matrix, names, report, show,
};
use chinwag_models::{
    catalogue::{self, CATALOGUE},
    engine::{End, Finding, Report},
    model::{ExpectedVerdict, Model},
    mutants::{Expected, MUTANTS, Mutant},
};
use std::time::Instant;

/// The result for one seeded bug.
#[derive(Debug)]
pub struct Studied {
    /// The mutant.
    pub mutant: &'static Mutant,
    /// The model in which the bug was studied, or all models if it should survive.
    pub model: &'static str,
    /// The property that should find the bug, or `None` if it should survive.
    pub named: Option<&'static str>,
    /// The properties that found the bug, each with the length of its shortest counterexample.
    pub killers: Vec<(&'static str, usize)>,
    /// The difference from the expected result.
    pub problem: Option<String>,
    /// A bound on time or memory was met.
    pub cut: bool,
    /// States visited.
    pub states: u64,
    /// Time taken.
    pub seconds: f64,
}

impl Studied {
    /// Returns the exit code for this result.
    pub fn exit(&self) -> Exit {
        match (&self.problem, self.cut) {
            (Some(_), _) => Exit::Violation,
            (None, true) => Exit::CutOff,
            (None, false) => Exit::AsExpected,
        }
    }

    pub fn note(&mut self, report: &Report) {
        self.states += report.unique;
        let bounded = !report.is_exhaustive() && report.violations().next().is_none();
        self.cut |= bounded && report.end != End::States;
        let killers = report.violations();
        self.killers.extend(killers.map(|f: &Finding| (f.property.name, f.depth.unwrap_or(0))));
    }
}

/// Models with more states than this are not tried on mutants that should survive.
const SURVIVAL_STATES_MAX: u64 = 300_000;

/// Studies all seeded bugs and prints the kill matrix.
pub fn all(wanted: Wanted, common: &Common, console: &Console) -> Ended {
    let lab = Lab::open(common);
    matrix::heading(console);
    let mut all = Vec::new();
    let mut written = 0;
    for mutant in MUTANTS.iter() {
        let one = study(&lab, mutant, wanted);
        matrix::line(console, &one);
        if common.trace_dir.is_some() {
            written += trace(&lab, &one, common)?;
        }
        all.push(one);
    }
    if let Some(dir) = &common.trace_dir {
        console.say(&format!("\nwrote {} to {}", plural(written, "file"), dir.display()));
    }
    let kills = matrix::kills(&all);
    matrix::promises(console, &all, &kills);
    let (exit, verdict) = matrix::verdict(&lab, &all, &kills);
    verdict.print(console);
    report::write(common, report::MUTANTS, || report::studied(&all, &kills, &verdict))?;
    json::write(common, || json::studied(&lab, &all, &kills, exit))?;
    Ok(exit)
}

/// Writes the counterexample for the property that finds a seeded bug. Returns the number of files.
fn trace(lab: &Lab, one: &Studied, common: &Common) -> Result<usize, Complaint> {
    let killer = one.killers.iter().find(|(sentence, _)| Some(*sentence) == one.named);
    let killer = killer.or(one.killers.first());
    let (Some((sentence, _)), Some(model)) = (killer, catalogue::find(one.model)) else {
        return Ok(0);
    };
    let tables = lab::tables(model, Some(one.mutant));
    let property = names::property(tables.system(), sentence)?;
    match show::counterexample(lab, &tables, Some(one.mutant), &property)? {
        Way::Found(shown) => Ok(shown.write(common)?.1.len()),
        Way::None | Way::Cut(_) => Ok(0),
    }
}

/// Shows how one seeded bug is found, or that it survives.
pub fn one(name: &str, common: &Common, console: &Console) -> Ended {
    let mutant = names::mutant(name)?;
    match mutant.expected {
        Expected::Killed { model, by } => {
            let shown = show::show(model, Some(by), Some(mutant.name), common, console)?;
            Ok(match shown {
                Exit::Violation => Exit::AsExpected, // The bug is expected to be found.
                Exit::AsExpected => Exit::Violation,
                other => other,
            })
        }
        Expected::Equivalent(argument) => {
            let lab = Lab::open(common);
            let one = study(&lab, mutant, Wanted::default());
            console.paragraph(&format!("\"{}\" ({})", mutant.name, mutant.assumption));
            console.paragraph(&format!("This change is harmless: {argument}"));
            let found = format!("{} states in {}", count(one.states), seconds(one.seconds));
            let (ink, words) = match (&one.problem, one.cut) {
                (Some(problem), _) => (Ink::Bad, problem.as_str()),
                (None, true) => (Ink::Warn, "CUT OFF before it was studied in every model"),
                (None, false) => (Ink::Good, "survives, as expected"),
            };
            console.say(&format!("{}: {found} ({})", console.ink(ink, words), one.model));
            Ok(one.exit())
        }
    }
}

fn study(lab: &Lab, mutant: &'static Mutant, wanted: Wanted) -> Studied {
    let started = Instant::now();
    let blank = Studied {
        mutant,
        model: "every model",
        named: None,
        killers: Vec::new(),
        problem: None,
        cut: lab.is_over(),
        states: 0,
        seconds: 0.0,
    };
    let mut one = match mutant.expected {
        _ if blank.cut => blank,
        Expected::Killed { model, by } => {
            let one = Studied { model, named: Some(by), ..blank };
            match catalogue::find(model) {
                Some(model) => dies(lab, one, model, by, wanted),
                None => Studied { problem: Some(format!("there is no model \"{model}\"")), ..one },
            }
        }
        Expected::Equivalent(_) => survives(lab, blank),
    };
    one.seconds = started.elapsed().as_secs_f64();
    one
}

fn dies(lab: &Lab, mut one: Studied, model: &Model, by: &str, wanted: Wanted) -> Studied {
    let tables = lab::tables(model, Some(one.mutant));
    match lab.search(&tables, one.mutant.name, wanted) {
        Ok(report) => {
            one.note(&report);
            if one.cut || one.killers.iter().any(|(sentence, _)| *sentence == by) {
                return one;
            }
        }
        Err(Panicked(text)) => return Studied { problem: Some(text), ..one },
    }
    // Another property was violated first. The expected one may be violated at a greater depth.
    let Ok(property) = names::property(tables.system(), by) else {
        return Studied { problem: Some(format!("there is no property \"{by}\"")), ..one };
    };
    match lab.shortest(&tables, &property, wanted.states_max) {
        Ok(Way::Found(trace)) => one.killers.push((property.name, trace.depth())),
        Ok(Way::None) => one.problem = Some(format!("SURVIVES \"{by}\"")),
        Ok(Way::Cut(End::States)) => {
            let states = count(wanted.states_max.unwrap_or_default());
            one.problem = Some(format!("SURVIVES \"{by}\" in the first {states} states"));
        }
        Ok(Way::Cut(_)) => one.cut = true,
        Err(Panicked(text)) => one.problem = Some(text),
    }
    one
}

/// Checks that no property finds the bug in any small model that is expected to hold.
fn survives(lab: &Lab, mut one: Studied) -> Studied {
    let small = |m: &&Model| !m.deep && m.expected_size.0 <= SURVIVAL_STATES_MAX;
    for model in CATALOGUE.iter().filter(small).filter(|m| m.expected == ExpectedVerdict::Holds) {
        let tables = lab::tables(model, Some(one.mutant));
        let wanted = Wanted { keep_going: false, states_max: Some(2 * SURVIVAL_STATES_MAX) };
        match lab.search(&tables, one.mutant.name, wanted) {
            Ok(report) => {
                one.note(&report);
                if let Some((sentence, depth)) = one.killers.first() {
                    let problem =
                        format!("DIES by \"{sentence}\" in {}, {depth} steps", model.name);
                    return Studied { problem: Some(problem), ..one };
                }
                if one.cut {
                    return one;
                }
            }
            Err(Panicked(text)) => return Studied { problem: Some(text), ..one },
        }
    }
    one
}
