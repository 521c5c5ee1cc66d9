//! Checks the traces of a cluster.

use crate::{
    Complaint, Ended, Exit,
    cli::Common,
    console::{Console, Ink, count, plural, seconds},
    json,
    subject::subject,
};
use chinwag_models::trace::{Conformance, Refused, Summary};
use serde_json::{Value, json};
use std::{path::Path, time::Instant};

/// Checks a directory: exit 0 if the run is one of the model's, 1 if not, 3 if the trace is incomplete.
pub fn trace(directory: &Path, common: &Common, console: &Console) -> Ended {
    let started = Instant::now();
    let verdict = chinwag_models::trace::check_directory(directory, &subject().services);
    let verdict = verdict.map_err(|error| Complaint(error.to_string()))?;
    let elapsed = started.elapsed().as_secs_f64();
    let exit = match &verdict {
        Conformance::Refused(refused) => {
            say_refused(refused, console);
            Exit::Violation
        }
        Conformance::Accepted(summary) => {
            say_accepted(summary, elapsed, console);
            if summary.missing.is_empty() { Exit::AsExpected } else { Exit::CutOff }
        }
    };
    json::write(common, || told(&verdict, elapsed, exit))?;
    Ok(exit)
}

fn say_accepted(summary: &Summary, elapsed: f64, console: &Console) {
    let Summary { steps, lost, lies, .. } = summary;
    console.say(&in_short(summary));
    if *lost > 0 {
        console.say(&format!("{} lost in a crash before any effect", plural(*lost, "step")));
    }
    if *lies > 0 {
        console.say(&format!("{} about updates that do not exist", plural(*lies, "claim")));
    }
    let judged = if summary.all_properties {
        "each step was judged by every property of nodes and pairs"
    } else {
        "too many updates for every property: only causal order, duplicates, timestamps and \
             tables were checked"
    };
    console.say(judged);
    console.say(if summary.quiescent {
        "all replicas end with the same updates, and are equal"
    } else {
        "the replicas end with different updates: convergence was not checked"
    });
    let rate = *steps as f64 / elapsed.max(1e-3);
    console.say(&format!("checked in {}, {} steps/s\n", seconds(elapsed), count(rate as u64)));
    if summary.missing.is_empty() {
        console.say(&console.ink(Ink::Good, "ACCEPTED: an execution of the model."));
        return;
    }
    for missing in &summary.missing {
        console.say(missing);
    }
    let text = "ACCEPTED AS FAR AS IT GOES: the trace is incomplete.";
    console.say(&console.ink(Ink::Warn, text));
}

/// A trace without a stop belongs to a process that was killed or is still running.
fn in_short(summary: &Summary) -> String {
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

fn say_refused(refused: &Refused, console: &Console) {
    console.say(&refused.to_string());
    console.say("");
    console.say(&console.ink(Ink::Bad, "REFUSED: not an execution of the model."));
}

fn told(verdict: &Conformance, seconds: f64, exit: Exit) -> Value {
    let mut told = json!({
        "format": json::FORMAT,
        "command": "conformance",
        "exit": exit as u8,
        "seconds": seconds,
    });
    told["trace"] = match verdict {
        Conformance::Accepted(s) => json!({
            "starts": s.boots, "killed": s.killed, "steps": s.steps, "lost": s.lost,
            "received": s.received, "repeated": s.repeated, "updates": s.updates, "lies": s.lies,
            "all_properties": s.all_properties, "quiescent": s.quiescent, "missing": s.missing,
        }),
        Conformance::Refused(r) => json!({
            "refused": {
                "file": r.file, "line": r.line, "step": r.step, "why": r.why,
                "because": r.because,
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
        assert!(in_short(&summary).starts_with(said), "{}", in_short(&summary));
    }
}
