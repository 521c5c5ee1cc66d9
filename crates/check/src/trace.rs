//! Checks the traces of a cluster.

use crate::{
    CliError, CommandResult, Exit,
    cli::Common,
    console::{Console, Style, count, plural, seconds},
    json,
};
use chinwag_models::trace::{Conformance, Refused, Summary};
use serde_json::{Value, json};
use std::{path::Path, time::Instant};

/// Checks a directory: exit 0 if the run is one of the model's, 1 if not, 3 if the trace is incomplete.
pub fn trace(directory: &Path, common: &Common, console: &Console) -> CommandResult {
    let started = Instant::now();
    let verdict = chinwag_models::trace::check_directory(directory, &chinwag::services::READY_MADE);
    let verdict = verdict.map_err(|error| CliError(error.to_string()))?;
    let elapsed = started.elapsed().as_secs_f64();
    let exit = match &verdict {
        Conformance::Refused(refused) => {
            print_refused(refused, console);
            Exit::Violation
        }
        Conformance::Accepted(summary) => {
            print_accepted(summary, elapsed, console);
            if summary.missing.is_empty() { Exit::AsExpected } else { Exit::CutOff }
        }
    };
    json::write(common, || to_json(&verdict, elapsed, exit))?;
    Ok(exit)
}

fn print_accepted(summary: &Summary, elapsed: f64, console: &Console) {
    let Summary { steps, lost, forged_requests: lies, .. } = summary;
    console.print_line(&describe_summary(summary));
    if *lost > 0 {
        console.print_line(&format!("{} lost in a crash before any effect", plural(*lost, "step")));
    }
    if *lies > 0 {
        console.print_line(&format!("{} about updates that do not exist", plural(*lies, "claim")));
    }
    if summary.groups > 0 {
        let groups = plural(summary.groups, "group record");
        console
            .print_line(&format!("{groups}; installed copies: {}", count(summary.copies as u64)));
    }
    let judged = if summary.all_properties {
        "each step was judged by every property of nodes and pairs"
    } else if summary.groups > 0 {
        "with group records, only groups, causal order, duplicates, timestamps and tables were checked"
    } else {
        "too many updates for every property: only causal order, duplicates, timestamps and \
             tables were checked"
    };
    console.print_line(judged);
    console.print_line(if summary.quiescent {
        "all replicas end with the same updates, and are equal"
    } else {
        "the replicas end with different updates: convergence was not checked"
    });
    let rate = *steps as f64 / elapsed.max(1e-3);
    console.print_line(&format!(
        "checked in {}, {} steps/s\n",
        seconds(elapsed),
        count(rate as u64)
    ));
    if summary.missing.is_empty() {
        console.print_line(&console.style(Style::Good, "ACCEPTED: an execution of the model."));
        return;
    }
    for missing in &summary.missing {
        console.print_line(missing);
    }
    let text = "ACCEPTED AS FAR AS IT GOES: the trace is incomplete.";
    console.print_line(&console.style(Style::Warn, text));
}

/// A trace without a stop belongs to a process that was killed or is still running.
fn describe_summary(summary: &Summary) -> String {
    let Summary { boots, killed, steps, received, repeated, updates, .. } = summary;
    format!(
        "{} in {}, {} of them without a stop (a crash, or it still runs); {} from peers, {} of them once \
         more; {}",
        plural(*steps, "step"),
        plural(*boots, "start"),
        count(*killed as u64),
        plural(*received, "message"),
        count(*repeated as u64),
        plural(*updates, "update"),
    )
}

fn print_refused(refused: &Refused, console: &Console) {
    console.print_line(&refused.to_string());
    console.print_line("");
    console.print_line(&console.style(Style::Bad, "REFUSED: not an execution of the model."));
}

fn to_json(verdict: &Conformance, seconds: f64, exit: Exit) -> Value {
    let mut told = json!({
        "format": json::FORMAT,
        "command": "conformance",
        "exit": exit as u8,
        "seconds": seconds,
    });
    told["trace"] = match verdict {
        Conformance::Accepted(s) => json!({
            "starts": s.boots, "killed": s.killed, "steps": s.steps, "lost": s.lost,
            "received": s.received, "repeated": s.repeated, "updates": s.updates, "lies": s.forged_requests,
            "groups": s.groups, "copies": s.copies,
            "all_properties": s.all_properties, "quiescent": s.quiescent, "missing": s.missing,
        }),
        Conformance::Refused(r) => json!({
            "refused": {
                "file": r.file, "line": r.line, "step": r.step, "why": r.why,
                "because": r.details,
                "accepted": r.accepted,
                "differences": r.differences.iter().map(|d| json!({
                    "what": d.what, "recorded": d.recorded, "computed": d.computed,
                })).collect::<Vec<_>>(),
            },
        }),
    };
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_cluster_is_not_reported_as_crashed() {
        let summary = Summary { boots: 3, killed: 3, steps: 7, ..Summary::default() };
        let said =
            "7 steps in 3 starts, 3 of them without a stop (a crash, or it still runs); 0 messages";
        assert!(describe_summary(&summary).starts_with(said), "{}", describe_summary(&summary));
    }
}
