//! The table of results, with one line for each model or for each family of models.
//!
//! A *family* is a group of models with the same subject.

use crate::{
    output::{
        console::{Console, Style, count, plural, seconds},
        progress,
    },
    verify::ModelResult,
};
use chinwag_model_catalogue::{
    catalogue,
    model::{ExpectedVerdict, Model},
    model_checker::{Report, SearchEnd},
};
use chinwag_models::seeded_bugs::SeededBug;

/// Prints the names of the columns.
pub fn print_heading(
    console: &Console,
    models: &[&'static Model],
    seeded_bug: Option<&SeededBug>,
    threads: usize,
    is_brief: bool,
) {
    console.print_line(&format!(
        "The model checker of chinwag {} searches {}, on {}{}",
        env!("CARGO_PKG_VERSION"),
        plural(models.len(), "model"),
        plural(threads, "thread"),
        seeded_bug.map_or_else(String::new, |m| format!(", with the seeded bug \"{}\"", m.name)),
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

/// Maximum number of failed models that are listed for one family.
const PROBLEMS_MAX: usize = 10;

/// Prints the line of one family, and the first of its models that differ from the expected result.
pub fn print_family(console: &Console, family: &[ModelResult]) {
    let reports = || family.iter().filter_map(|result| result.report.as_ref());
    let failed: Vec<_> = family.iter().filter(|result| !result.problems.is_empty()).collect();
    let cut_off = family.iter().filter(|result| result.is_cut_off()).count();
    let (style, text) = if !failed.is_empty() {
        (Style::Bad, format!("FAILED in {}", failed.len()))
    } else if cut_off > 0 {
        (Style::Warn, format!("CUT OFF in {cut_off}"))
    } else {
        (Style::Good, "passed, exhaustive".into())
    };

    console.print_line(&family_row([
        family.first().map_or("", |result| result.model.family().name()),
        &family.len().to_string(),
        &count(reports().map(|report| report.unique).sum()),
        &seconds(reports().map(|report| report.seconds).sum()),
        &console.style(style, &text),
    ]));

    for result in failed.into_iter().take(PROBLEMS_MAX) {
        for problem in &result.problems {
            let problem = console.style(Style::Bad, problem);
            console.print_line(&format!("    {}: {problem}", result.model.name));
        }
    }
}

fn family_row([family, models, states, time, verdict]: [&str; 5]) -> String {
    format!("{family:<28} {models:>6} {states:>12} {time:>8}  {verdict}")
}

/// Prints the line of one model, and differences from the expected result.
pub fn print_model(console: &Console, result: &ModelResult) {
    let name = result.model.name;
    let Some(report) = &result.report else {
        let (end, verdict) = if result.panicked {
            ("-", console.style(Style::Bad, "PANICKED"))
        } else {
            ("CUT OFF", console.style(Style::Warn, &format!("not begun: {}", stop_reason())))
        };
        console.print_line(&row([name, "", "", "", "", "", "", end, &verdict]));
        return print_problems(console, result);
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
    let (style, text) = outcome(result, report);
    let verdict = console.style(style, &text);
    console.print_line(&row([
        name,
        unique,
        generated,
        depth,
        time,
        rate,
        size,
        end_label(report.end),
        &verdict,
    ]));

    print_problems(console, result);
    if let ExpectedVerdict::Violated(property_name) = result.model.expected
        && let Some(depth) = report.finding(property_name).and_then(|found| found.depth)
    {
        let how =
            format!("    refutes \"{property_name}\" at depth {depth}: check-all show {name}");
        console.print_line(&console.style(Style::Dim, &how));
    }
}

/// Returns the reason why no further search starts.
fn stop_reason() -> &'static str {
    describe_limit(if progress::is_interrupted() { SearchEnd::Stopped } else { SearchEnd::Time })
}

/// Returns the entry of the column "search", which says how the search ended.
fn end_label(end: SearchEnd) -> &'static str {
    match end {
        SearchEnd::Exhaustive => "exhaustive",
        SearchEnd::Violation => "stopped",
        SearchEnd::States | SearchEnd::Time | SearchEnd::Memory | SearchEnd::Stopped => "CUT OFF",
    }
}

/// Describes the limit that cut a search off.
pub fn describe_limit(end: SearchEnd) -> &'static str {
    match end {
        SearchEnd::Time => "no time left",
        SearchEnd::Memory => "no memory left",
        SearchEnd::Stopped => "interrupted",
        SearchEnd::States | SearchEnd::Exhaustive | SearchEnd::Violation => "bound met",
    }
}

/// Describes the result of a search.
fn outcome(result: &ModelResult, report: &Report) -> (Style, String) {
    if !result.problems.is_empty() {
        return (Style::Bad, "FAILED".into());
    }
    if result.is_cut_off() {
        return (Style::Warn, format!("nothing found before: {}", describe_limit(report.end)));
    }

    let text = match result.model.expected {
        ExpectedVerdict::Holds => "holds",
        ExpectedVerdict::Violated(_) => "refuted, as expected",
    };
    match result.model.expected_size {
        (0, 0) if catalogue::find(result.model.name).is_some() => {
            (Style::Warn, format!("{text} (no expected count)"))
        }
        _ => (Style::Good, text.into()),
    }
}

fn print_problems(console: &Console, result: &ModelResult) {
    for problem in &result.problems {
        console.print_line(&format!("    {}", console.style(Style::Bad, problem)));
    }
}

fn row(cells: [&str; 9]) -> String {
    let [name, unique, generated, depth, time, rate, size, end, verdict] = cells;
    let counts = format!("{name:<21} {unique:>11} {generated:>12} {depth:>5}");
    format!("{counts} {time:>7} {rate:>9} {size:>7}  {end:<10}  {verdict}")
}

/// Prints each model's number of states and depth, for updating the expectations in the catalogue.
pub fn print_expected_sizes(console: &Console, results: &[ModelResult]) {
    console.print_line("");
    for result in results.iter().filter(|result| result.model.states_max.is_none()) {
        match result.report.as_ref().filter(|report| report.is_exhaustive()) {
            Some(r) => console.print_line(&format!(
                "        name: \"{}\",  expected_size: ({}, {}),",
                result.model.name, r.unique, r.depth
            )),
            None => console.print_line(&format!(
                "        name: \"{}\",  // not exhaustive",
                result.model.name
            )),
        }
    }
}
