//! `check merge`: one verdict for work that was split by `--shard`.

use crate::{
    CliError, CommandResult, Exit,
    cli::Common,
    console::{Console, Style, count, plural},
    input::InputKind,
    json,
};
use chinwag_catalogue::shard::Shard;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

const REPORT: InputKind = InputKind {
    what: "a report",
    remedy: "`--shard I/N --json FILE` writes one",
    bytes_max: 64 << 20,
};

/// The reports of one piece of work.
#[derive(Default)]
struct Work {
    shards: BTreeSet<Shard>,
    of: u64,
    exits: Vec<u64>,
    models: u64,
    states: u64,
    runs: u64,
    problems: Vec<String>,
    /// Situations that must occur in some model, and whether they did.
    reached: BTreeMap<String, bool>,
}

/// Reads the reports of all shards, and prints their common verdict.
pub fn merge(files: &[PathBuf], common: &Common, console: &Console) -> CommandResult {
    let mut all = BTreeMap::<String, Work>::new();
    for file in files {
        let complain = |reason: String| CliError(format!("{}: {reason}", file.display()));
        let text = REPORT.read(file).map_err(complain)?;
        let report: Value = serde_json::from_str(&text)
            .map_err(|error| complain(format!("{error}: it is not a report")))?;
        add(&mut all, &report).map_err(complain)?;
    }
    let mut worst = Exit::AsExpected;
    let mut told = Vec::new();
    for (name, work) in &mut all {
        work.check();
        let exit = work.exit();
        console.print_line(&format!("{name}: {}", work.summary()));
        for problem in &work.problems {
            console.print_line(&format!("    {}", console.style(Style::Bad, problem)));
        }
        told.push(json!({ "work": name, "exit": exit as u8, "problems": work.problems }));
        worst = worse(worst, exit);
    }
    let (style, head) = match worst {
        Exit::AsExpected => (Style::Good, "AS EXPECTED."),
        Exit::CutOff => (Style::Warn, "INCOMPLETE."),
        _ => (Style::Bad, "NOT AS EXPECTED."),
    };
    console.print_line(&console.style(style, head));
    json::write(
        common,
        || json!({ "format": json::FORMAT, "command": "merge", "exit": worst as u8, "work": told }),
    )?;
    Ok(worst)
}

/// A violation is worse than an error of the program, and that is worse than a limit.
fn worse(a: Exit, b: Exit) -> Exit {
    let order = [Exit::Violation, Exit::Internal, Exit::Usage, Exit::CutOff];
    order.into_iter().find(|exit| [a, b].contains(exit)).unwrap_or(Exit::AsExpected)
}

fn add(all: &mut BTreeMap<String, Work>, report: &Value) -> Result<(), String> {
    let text = |key: &str| {
        report[key].as_str().ok_or(format!("it has no `{key}`: it is not a report of --shard"))
    };
    let shard: Shard = text("shard")?.parse()?;
    let work = all.entry(text("work")?.to_owned()).or_default();
    if work.of != 0 && work.of != shard.total {
        return Err(format!("it is shard {shard}, and the others are of {}", work.of));
    }
    if !work.shards.insert(shard) {
        return Err(format!("shard {shard} is there twice"));
    }
    work.of = shard.total;
    let exit = report["exit"].as_u64().unwrap_or(Exit::Internal as u64);
    work.exits.push(exit);
    let earlier_problems = work.problems.len();
    let list = |key: &str| report[key].as_array().cloned().unwrap_or_default();
    for model in list("models") {
        work.models += 1;
        work.states += model["unique"].as_u64().unwrap_or(0);
        let name = model["name"].as_str().unwrap_or_default();
        let problems = model["problems"].as_array().into_iter().flatten().filter_map(Value::as_str);
        work.problems.extend(problems.map(|problem| format!("{name}: {problem}")));
        let is_complete = model["exhaustive"] == json!(true) || model["bounded"] == json!(true);
        if !is_complete && model["expected"] == json!("holds") {
            work.problems.push(format!("{name}: not every state was visited"));
        }
    }
    if report["must_reach"] == json!(true) {
        for witness in list("witnesses") {
            let name = witness["property"].as_str().unwrap_or_default().to_owned();
            *work.reached.entry(name).or_default() |= !witness["model"].is_null();
        }
    }
    work.runs += report["runs"].as_u64().unwrap_or(0);
    let broken = list("broken");
    let broken = broken.iter().map(|one| format!("seed {}: {}", one["seed"], one["what"]));
    work.problems.extend(broken);
    // The plain actors, for example, are not among the models of a report.
    if exit != Exit::AsExpected as u64 && work.problems.len() == earlier_problems {
        work.problems
            .push(format!("shard {shard} has ended with exit code {exit}: see its output"));
    }
    Ok(())
}

impl Work {
    /// Situations and properties that must occur in at least one shard.
    fn check(&mut self) {
        let missing = (1..=self.of).map(|number| Shard { number, total: self.of });
        let missing: Vec<_> = missing.filter(|shard| !self.shards.contains(shard)).collect();
        if !missing.is_empty() {
            let names: Vec<_> = missing.iter().take(10).map(Shard::to_string).collect();
            self.problems.push(format!(
                "{} missing: {}",
                plural(missing.len(), "shard"),
                names.join(", ")
            ));
            self.exits.push(Exit::CutOff as u64);
            return;
        }
        let unseen = self.reached.iter().filter(|(_, is_reached)| !**is_reached);
        let unseen: Vec<_> =
            unseen.map(|(name, _)| format!("NOT REACHED in any model: {name}")).collect();
        if !unseen.is_empty() {
            self.exits.push(Exit::Violation as u64);
        }
        self.problems.extend(unseen);
    }

    fn exit(&self) -> Exit {
        let exit = |code: &u64| match code {
            0 => Exit::AsExpected,
            1 => Exit::Violation,
            3 => Exit::CutOff,
            _ => Exit::Internal,
        };
        self.exits.iter().map(exit).fold(Exit::AsExpected, worse)
    }

    fn summary(&self) -> String {
        let shards = format!("{} of {} shards", self.shards.len(), self.of);
        match self.models {
            0 => format!("{shards}, {} runs", count(self.runs)),
            models => format!(
                "{shards}, {}, {} states",
                plural(models as usize, "model"),
                count(self.states)
            ),
        }
    }
}
