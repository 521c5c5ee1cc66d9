//! The table of results, with one line for each model or for each family of models.

use crate::{
    console::{Console, Style, count, plural, seconds},
    progress,
    verify::ModelResult,
};
use chinwag_catalogue::{
    catalogue,
    engine::{End, Report},
    model::{ExpectedVerdict, Model},
};
use chinwag_models::mutants::Mutant;

/// Prints the names of the columns.
pub fn heading(
    console: &Console,
    models: &[&'static Model],
    mutant: Option<&Mutant>,
    threads: usize,
    is_brief: bool,
) {
    console.print_line(&format!(
        "The engine of chinwag {} searches {}, on {}{}",
        env!("CARGO_PKG_VERSION"),
        plural(models.len(), "model"),
        plural(threads, "thread"),
        mutant.map_or_else(String::new, |m| format!(", with the seeded bug \"{}\"", m.name)),
    ));
    console.print_line("");
    if is_brief {
        let names = family_row(["family", "models", "states", "time", "verdict"]);
        return console.print_line(&console.style(Style::Bold, &names));
    }
    console.print_line(&console.style(
        Style::Bold,
        &row([
            "model",
            "unique",
            "generated",
            "depth",
            "time",
            "states/s",
            "B/state",
            "search",
            "verdict",
        ]),
    ));
}

/// Models with problems that are listed for one family.
const PROBLEMS_MAX: usize = 10;

/// Prints the line of one family, and the first of its models that differ from the expected result.
pub fn family_line(console: &Console, family: &[ModelResult]) {
    let reports = || family.iter().filter_map(|one| one.report.as_ref());
    let failed: Vec<_> = family.iter().filter(|one| !one.problems.is_empty()).collect();
    let cut = family.iter().filter(|one| one.is_cut_off()).count();
    let (style, words) = if !failed.is_empty() {
        (Style::Bad, format!("FAILED in {}", failed.len()))
    } else if cut > 0 {
        (Style::Warn, format!("CUT OFF in {cut}"))
    } else {
        (Style::Good, "passed, exhaustive".into())
    };
    console.print_line(&family_row([
        family.first().map_or("", |one| one.model.family().name()),
        &family.len().to_string(),
        &count(reports().map(|report| report.unique).sum()),
        &seconds(reports().map(|report| report.seconds).sum()),
        &console.style(style, &words),
    ]));
    for one in failed.into_iter().take(PROBLEMS_MAX) {
        for problem in &one.problems {
            let problem = console.style(Style::Bad, problem);
            console.print_line(&format!("    {}: {problem}", one.model.name));
        }
    }
}

fn family_row([family, models, states, time, verdict]: [&str; 5]) -> String {
    format!("{family:<28} {models:>6} {states:>12} {time:>8}  {verdict}")
}

/// Prints the line of one model, and differences from the expected result.
pub fn line(console: &Console, one: &ModelResult) {
    let name = one.model.name;
    let Some(report) = &one.report else {
        let (end, verdict) = if one.panicked {
            ("-", console.style(Style::Bad, "PANICKED"))
        } else {
            ("CUT OFF", console.style(Style::Warn, &format!("not begun: {}", stop_reason())))
        };
        console.print_line(&row([name, "", "", "", "", "", "", end, &verdict]));
        return problems(console, one);
    };
    let numbers = [
        count(report.unique),
        count(report.generated),
        report.depth.to_string(),
        seconds(report.seconds),
        count((report.unique as f64 / report.seconds.max(1e-3)) as u64),
        format!("{:.0}", report.bytes_per_state),
    ];
    let [unique, generated, depth, time, rate, size] = numbers.each_ref().map(String::as_str);
    let (style, words) = outcome(one, report);
    let verdict = console.style(style, &words);
    console.print_line(&row([
        name,
        unique,
        generated,
        depth,
        time,
        rate,
        size,
        end(report.end),
        &verdict,
    ]));
    problems(console, one);
    if let ExpectedVerdict::Violated(property_name) = one.model.expected
        && let Some(depth) = report.finding(property_name).and_then(|found| found.depth)
    {
        let how =
            format!("    refutes \"{property_name}\" in {depth} steps: check-all show {name}");
        console.print_line(&console.style(Style::Dim, &how));
    }
}

/// Returns the reason why no further search starts.
fn stop_reason() -> &'static str {
    bound(if progress::is_interrupted() { End::Stopped } else { End::Time })
}

/// How a search ended, in a word.
fn end(end: End) -> &'static str {
    match end {
        End::Exhaustive => "exhaustive",
        End::Violation => "stopped",
        End::States | End::Depth | End::Time | End::Memory | End::Stopped => "CUT OFF",
    }
}

/// The bound that was met.
pub fn bound(end: End) -> &'static str {
    match end {
        End::Time => "no time left",
        End::Memory => "no memory left",
        End::Stopped => "interrupted",
        End::States | End::Depth | End::Exhaustive | End::Violation => "bound met",
    }
}

/// Describes the result of a search.
fn outcome(one: &ModelResult, report: &Report) -> (Style, String) {
    if !one.problems.is_empty() {
        return (Style::Bad, "FAILED".into());
    }
    if one.is_cut_off() {
        return (Style::Warn, format!("nothing found before: {}", bound(report.end)));
    }
    let words = match one.model.expected {
        ExpectedVerdict::Holds => "holds",
        ExpectedVerdict::Violated(_) => "refuted, as expected",
    };
    match one.model.expected_size {
        (0, 0) if catalogue::find(one.model.name).is_some() => {
            (Style::Warn, format!("{words} (no expected count)"))
        }
        _ => (Style::Good, words.into()),
    }
}

fn problems(console: &Console, one: &ModelResult) {
    for problem in &one.problems {
        console.print_line(&format!("    {}", console.style(Style::Bad, problem)));
    }
}

fn row(cells: [&str; 9]) -> String {
    let [name, unique, generated, depth, time, rate, size, end, verdict] = cells;
    let counts = format!("{name:<21} {unique:>11} {generated:>12} {depth:>5}");
    format!("{counts} {time:>7} {rate:>9} {size:>7}  {end:<10}  {verdict}")
}

/// The counts to paste into the catalogue.
pub fn print_expected_sizes(console: &Console, all: &[ModelResult]) {
    console.print_line("");
    for one in all.iter().filter(|one| one.model.states_max.is_none()) {
        match one.report.as_ref().filter(|report| report.is_exhaustive()) {
            Some(r) => console.print_line(&format!(
                "        name: \"{}\",  pinned: ({}, {}),",
                one.model.name, r.unique, r.depth
            )),
            None => console
                .print_line(&format!("        name: \"{}\",  // not exhaustive", one.model.name)),
        }
    }
}
