//! The default check of a user's service: the search of `chinwag::testing`, with its report. `verify.rs`
//! searches the protocol itself.

use crate::{
    CliError, CommandResult, Exit,
    cli::{Cli, Custom},
    console::{Console, Style, count, seconds},
    json, runner,
};
use chinwag::{
    Service,
    encoding::erased::{ErasedService, ServiceTable},
    testing::{
        Samples, Searched,
        search::{self, Failure, Mistake, Options},
    },
};
use chinwag_models::user;
use serde_json::json;
use std::time::{Duration, Instant};

/// Returns whether the command line of a service's program asks for this check.
pub fn is_wanted(cli: &Cli) -> bool {
    cli.command.is_none() && !cli.list && !cli.protocol && cli.mutant.is_none()
}

/// Searches for mistakes in the service, and prints the first one.
pub fn check(cli: &Cli, services: &[&'static ServiceTable], console: &Console) -> CommandResult {
    let [service] = services else { return Err(CliError(user::no_models(services))) };
    refuse_options_of_the_protocol(cli)?;
    service.install();
    let samples = chosen_samples(cli)?;
    let began = Instant::now();
    let mut searches = Vec::new();
    let mut print = |searched: &Searched, took: Duration| {
        if searches.is_empty() {
            console.print_line(&line([
                "search",
                "updates",
                "histories",
                "values",
                "stored",
                "time",
            ]));
        }
        let Searched { name, updates, histories, values, stored_values } = searched;
        let [a, b, c, d] = [*updates as u64, *histories, *values, *stored_values].map(count);
        console.print_line(&line([name, &a, &b, &c, &d, &seconds(took.as_secs_f64())]));
        searches.push(json!({
            "name": name, "updates": updates, "histories": histories, "values": values,
            "stored_values": stored_values,
        }));
    };
    let deadline = cli
        .common
        .timeout
        .and_then(|limit| began.checked_add(Duration::try_from_secs_f64(limit).ok()?));
    let result = search::check(samples, Options { deadline, on_searched: Some(&mut print) });
    if !searches.is_empty() {
        console.print_line("");
    }
    let took = seconds(began.elapsed().as_secs_f64());
    let (exit, details) = match result {
        Ok(coverage) => {
            for note in &coverage.notes {
                console.paragraph(&format!("Note: {note}"));
                console.print_line("");
            }
            let passed = console.style(Style::Good, "PASSED");
            console.print_line(&format!(
                "{passed} in {took}: {} has no mistake in these runs.",
                service.name()
            ));
            (Exit::AsExpected, json!({ "notes": coverage.notes }))
        }
        Err(Failure::Mistake(found)) => {
            console.print_line(&format!("{} {found}", console.style(Style::Bad, "MISTAKE:")));
            if found.mistake == Mistake::Panic {
                console
                    .print_line(&console.style(Style::Dim, &format!("({})", runner::last_panic())));
            }
            let details = json!({
                "mistake": found.mistake.title(), "updates": found.updates,
                "observations": found.observations, "remedy": found.mistake.remedy(),
            });
            (Exit::Violation, details)
        }
        Err(Failure::CutOff(why)) => {
            console.print_line(&format!("{} {why}", console.style(Style::Warn, "CUT OFF:")));
            (Exit::CutOff, json!({ "cut_off": why }))
        }
        Err(Failure::Description(why)) => return Err(CliError(why)),
    };
    json::write(&cli.common, || {
        json!({
            "format": json::FORMAT, "command": "service", "service": service.name(), "exit": exit as u8,
            "searches": searches, "result": details,
        })
    })?;
    Ok(exit)
}

fn line([name, updates, histories, values, stored, time]: [&str; 6]) -> String {
    format!("{name:<28} {updates:>7} {histories:>11} {values:>11} {stored:>7} {time:>8}")
}

/// Returns the samples of the service, or the part of them that the options select.
fn chosen_samples(cli: &Cli) -> Result<Samples<ErasedService>, CliError> {
    let mut samples = ErasedService::samples();
    samples.updates = cli.updates.or(samples.updates);
    if cli.models.is_empty() {
        return Ok(samples);
    }
    let names: Vec<_> = samples.models.iter().map(|model| model.name.clone()).collect();
    if let Some(unknown) = cli.models.iter().find(|name| !names.contains(name)) {
        return Err(CliError(format!(
            "--model {unknown}: the samples have only the models {names:?}"
        )));
    }
    samples.models.retain(|model| cli.models.contains(&model.name));
    Ok(search::only_models(samples))
}

fn refuse_options_of_the_protocol(cli: &Cli) -> Result<(), CliError> {
    let common = &cli.common;
    let options = [
        ("--deep", cli.deep),
        ("--engine", cli.engine.is_some()),
        ("--shard", cli.shard.is_some()),
        ("--print-expected", cli.print_expected),
        ("--threads", common.threads > 1),
        ("--memory-limit", common.memory_limit.is_some()),
        ("--trace-dir", common.trace_dir.is_some()),
        ("--report", common.report.is_some()),
        ("an option that defines a model", cli.custom != Custom::default()),
    ];
    match options.into_iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) => Err(CliError(format!(
            "{option} belongs to the search of the protocol: add --protocol, or leave it out"
        ))),
        None => Ok(()),
    }
}
