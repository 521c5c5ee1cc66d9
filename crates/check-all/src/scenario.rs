//! Runs scenarios in the model, and compares their output with the expected one.

use crate::{
    CliError, CommandResult, Exit,
    cli::{Common, ScenarioArgs},
    console::{Console, Style, plural},
    input::{InputKind, stem},
    json, names, show,
};
use chinwag_models::mutants::Mutant;
use chinwag_render as render;
use chinwag_runs::{
    recording::Verdict,
    scenario::{DiffSide, Mismatch, PROTOCOL, ProtocolVariant, ScenarioResult, Script},
};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const SCENARIO: InputKind = InputKind {
    what: "a scenario",
    remedy: "`check mutants NAME --trace-dir DIR` writes one, and models/scenarios/README.md describes the \
             language",
    bytes_max: 4 << 20,
};

/// A scenario that was played.
struct ScenarioOutcome<'a> {
    file: &'a Path,
    played: ScenarioResult,
}

/// Runs all scenarios. The exit code is 0 if each has the expected output and violates no other property.
pub fn scenarios(args: &ScenarioArgs, common: &Common, console: &Console) -> CommandResult {
    let mutant = names::optional_mutant(args.mutant.as_deref())?;
    // Read all files first, to report errors at once.
    let read = |file: &PathBuf| Ok((file.clone(), read(file)?.1));
    let scripts: Vec<_> = args.files.iter().map(read).collect::<Result<_, CliError>>()?;
    let mut all = Vec::new();
    for (file, script) in &scripts {
        let played = play(file, script, mutant)?;
        print_line(file, &played, console);
        write(file, &played, common, console)?;
        all.push(ScenarioOutcome { file, played });
    }
    let bad = all.iter().filter(|done| !is_good(&done.played)).count();
    let exit = if bad == 0 { Exit::AsExpected } else { Exit::Violation };
    let total = plural(all.len(), "scenario");
    console.print_line("");
    console.print_line(&match bad {
        0 => console.style(Style::Good, &format!("AS EXPECTED: {total}.")),
        _ => console.style(Style::Bad, &format!("NOT AS EXPECTED: {bad} of {total}.")),
    });
    json::write(common, || {
        json!({
            "format": json::FORMAT,
            "command": "scenario",
            "exit": exit as u8,
            "scenarios": all.iter().map(to_json).collect::<Vec<_>>(),
        })
    })?;
    Ok(exit)
}

/// A scenario's title and text. Errors name the file.
pub fn read(file: &Path) -> Result<(String, Script), CliError> {
    let complain = |reason: String| CliError(format!("{}: {reason}", file.display()));
    let text = SCENARIO.read(file).map_err(complain)?;
    let hint = if is_simulator_scenario(&text) { SIMULATED } else { "" };
    let script = Script::read(&text).map_err(|reason| complain(format!("{reason}{hint}")))?;
    if !hint.is_empty() {
        return Err(complain(format!("it is not a scenario of models/scenarios{hint}")));
    }
    if script.has_no_command() {
        return Err(complain("there is no command in it, only comments".to_owned()));
    }
    Ok((stem(file), script))
}

const SIMULATED: &str = ": it is one of `simulate`, which has another language: `simulate --plan FILE \
                         --story` shows it";

/// Does the text have lines that only scenarios of the simulator have?
fn is_simulator_scenario(text: &str) -> bool {
    let number = |word: &str| word.parse::<u64>().is_ok();
    text.lines().any(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["seed", n] | ["do" | "fault", n, ..] => number(n),
        ["durability", _] => true,
        _ => false,
    })
}

fn play(
    file: &Path,
    script: &Script,
    mutant: Option<&'static Mutant>,
) -> Result<ScenarioResult, CliError> {
    let complain = |reason: String| CliError(format!("{}: {reason}", file.display()));
    if mutant.is_some() && script.enables_bug() {
        let reason = "the scenario already names a seeded bug: leave out --mutant";
        return Err(complain(reason.to_owned()));
    }
    script.evaluate(mutant.map_or(PROTOCOL, ProtocolVariant::from), &stem(file)).map_err(complain)
}

fn is_good(played: &ScenarioResult) -> bool {
    played.recording.verdict == Verdict::AsExpected
}

fn print_line(file: &Path, played: &ScenarioResult, console: &Console) {
    let recording = &played.recording;
    let style = if is_good(played) { Style::Good } else { Style::Bad };
    console.print_line(&format!(
        "{}: {}",
        file.display(),
        console.style(style, &recording.headline)
    ));
    if console.quiet || is_good(played) {
        return;
    }
    if played.violated.is_empty() {
        for mismatch in &played.mismatches {
            print_difference(mismatch, console);
        }
    } else {
        console.print_line("");
        console.draw(&recording.run);
    }
}

/// Prints the expected and the actual output, line by line.
fn print_difference(mismatch: &Mismatch, console: &Console) {
    console.print_line(&format!("\n  line {}: {}", mismatch.line, mismatch.command));
    for (whose, line) in mismatch.lines() {
        console.print_line(&match whose {
            DiffSide::Both => console.style(Style::Dim, &format!("      {line}")),
            DiffSide::Expected => console.style(Style::Bad, &format!("    - {line}")),
            DiffSide::Printed => console.style(Style::Good, &format!("    + {line}")),
        });
    }
    console.print_line(&console.style(Style::Dim, "    (- expected, + printed)"));
}

/// Writes the diagrams of a scenario that has failed, or that expects its violation.
fn write(
    file: &Path,
    played: &ScenarioResult,
    common: &Common,
    console: &Console,
) -> Result<(), CliError> {
    let Some(dir) = &common.trace_dir else { return Ok(()) };
    if is_good(played) && played.violated.is_empty() {
        console.print_line(
            &console.style(Style::Dim, "wrote no file, because the scenario violates nothing"),
        );
        return Ok(());
    }
    let in_dir = |error| CliError(format!("--trace-dir {}: {error}", dir.display()));
    let stem = show::slug(&stem(file));
    let written = render::write_all(dir, &stem, &played.recording.run).map_err(in_dir)?;
    for path in written {
        console.print_line(&console.style(Style::Dim, &format!("wrote {}", path.display())));
    }
    Ok(())
}

fn to_json(ScenarioOutcome { file, played }: &ScenarioOutcome<'_>) -> Value {
    let ScenarioResult { recording, mismatches, violated: broken } = played;
    let differs = mismatches.iter().map(|m| {
        json!({
            "line": m.line, "command": m.command, "expected": m.expected, "printed": m.printed,
        })
    });
    json!({
        "file": file.display().to_string(),
        "as_expected": is_good(played),
        "verdict": recording.headline,
        "steps": recording.frames.len(),
        "violated": broken,
        "why": recording.reasons,
        "differs": differs.collect::<Vec<_>>(),
    })
}
