//! Checks histories of any store, from files.

use crate::{
    CliError, CommandResult, Exit,
    cli::{Common, ConsistencyArg, HistoryArgs},
    console::{Console, Style, count, plural, seconds},
    input::{InputKind, stem},
    json,
};
use chinwag_history::{
    ConsistencyModel, History, Report, Verdict, Violation, check,
    formats::{self, FILE_BYTES_MAX, Format},
};
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

/// Checks each file: exit 0 if all that was asked holds, 1 if something is violated, 2 if a file cannot be
/// read, 3 if a limit prevented an answer.
pub fn history(args: &HistoryArgs, common: &Common, console: &Console) -> CommandResult {
    let mut all = Vec::new();
    let mut exits = Vec::new();
    let mut stems: Vec<String> = Vec::new();
    for file in &args.files {
        let mut name = stem(file);
        while stems.contains(&name) {
            name.push('+'); // Another input file has the same name.
        }
        if args.files.len() > 1 {
            console.print_line(&format!(
                "{}{}:",
                if all.is_empty() { "" } else { "\n" },
                file.display()
            ));
        }
        match check_file(file, &name, args, common, console) {
            Ok((exit, told)) => {
                exits.push(exit);
                all.push(told);
            }
            Err(cli_error) if args.files.len() == 1 => return Err(cli_error),
            Err(CliError(reason)) => {
                console.error(&reason);
                exits.push(Exit::Usage);
            }
        }
        stems.push(name);
    }
    let worst =
        [Exit::Violation, Exit::Usage, Exit::CutOff].into_iter().find(|e| exits.contains(e));
    json::write(common, || if args.files.len() == 1 { all.remove(0) } else { all.into() })?;
    Ok(worst.unwrap_or(Exit::AsExpected))
}

fn check_file(
    path: &Path,
    stem: &str,
    args: &HistoryArgs,
    common: &Common,
    console: &Console,
) -> Result<(Exit, Value), CliError> {
    let file = path.display().to_string();
    let complain = |what: String| CliError(format!("{file}: {what}"));
    let started = Instant::now();
    let text = HISTORY.read(path).map_err(complain)?;
    let format = args.format.or_else(|| Format::guess(&text)).ok_or_else(|| {
        let all = Format::ALL.map(|(name, _)| name).join(", ");
        complain(format!(
            "its beginning fits none of the formats {all}; crates/history/tests/histories/README.md \
             describes them"
        ))
    })?;
    let history = formats::read(&text, format, args.initial.as_deref())
        .map_err(|mistake| complain(format!("read as {}: {mistake}", format.name())))?;
    drop(text);
    let read = started.elapsed().as_secs_f64();
    let started = Instant::now();
    let judgement = check(&history, &consistency_models(&args.ask));
    let judged = started.elapsed().as_secs_f64();
    print_size(&history, format, read, judged, console);
    print_answers(&judgement, console);
    let written = write(&judgement, stem, common)?;
    for path in written.iter() {
        console.print_line(&format!("wrote {}", path.display()));
    }
    let exit = match (judgement.is_violated(), judgement.is_decided()) {
        (true, _) => Exit::Violation,
        (false, false) => Exit::CutOff,
        (false, true) => Exit::AsExpected,
    };
    Ok((exit, to_json(&file, &history, &judgement, format, judged, exit)))
}

const HISTORY: InputKind = InputKind {
    what: "a history",
    remedy: "crates/history/tests/histories has some, and its README.md the formats",
    bytes_max: FILE_BYTES_MAX,
};

fn consistency_models(asked: &[ConsistencyArg]) -> Vec<ConsistencyModel> {
    if asked.is_empty() {
        return ConsistencyModel::ALL.to_vec();
    }
    let of = |asked: &ConsistencyArg| match asked {
        ConsistencyArg::Cc => &ConsistencyModel::ALL[..1],
        ConsistencyArg::Cm => &ConsistencyModel::ALL[1..2],
        ConsistencyArg::Ccv => &ConsistencyModel::ALL[2..3],
        ConsistencyArg::Sessions => &ConsistencyModel::ALL[3..],
    };
    let is_asked =
        |question: &ConsistencyModel| asked.iter().any(|asked| of(asked).contains(question));
    ConsistencyModel::ALL.into_iter().filter(is_asked).collect()
}

fn print_size(history: &History, format: Format, read: f64, judged: f64, console: &Console) {
    console.print_line(&format!(
        "{} in {}, {}, {}; read as {} in {}, judged in {}",
        plural(history.operations(), "operation"),
        plural(history.transactions(), "transaction"),
        plural(history.sessions(), "session"),
        plural(history.keys(), "key"),
        format.name(),
        seconds(read),
        seconds(judged),
    ));
    for note in history.notes().iter() {
        console.print_line(&format!("not judged: {note}"));
    }
    console.print_line("");
}

fn print_answers(judgement: &Report, console: &Console) {
    let mut shown: Vec<&Violation> = Vec::new();
    for (question, verdict) in &judgement.answers {
        let text = match verdict {
            Verdict::Holds => console.style(Style::Good, "holds"),
            Verdict::Undecided(reason) => {
                console.style(Style::Warn, &format!("NOT DECIDED: {reason}"))
            }
            Verdict::Violated(violation) => {
                let known = shown.iter().position(|known| known.shows_the_same(violation));
                let number = known.unwrap_or_else(|| {
                    shown.push(violation);
                    shown.len() - 1
                });
                let text = format!("VIOLATED, see {}: {:?}", number + 1, violation.pattern);
                console.style(Style::Bad, &text)
            }
        };
        console.print_line(&format!("{:26} {text}", question.name()));
    }
    if console.quiet {
        return;
    }
    for (number, violation) in (1..).zip(shown) {
        console.print_line(&format!("\n{}. {}", count(number), violation.to_string().trim_end()));
    }
}

/// Each different violation as text and as SVG.
fn write(judgement: &Report, stem: &str, common: &Common) -> Result<Vec<PathBuf>, CliError> {
    let Some(dir) = &common.trace_dir else { return Ok(Vec::new()) };
    fs::create_dir_all(dir).map_err(|error| CliError(format!("{}: {error}", dir.display())))?;
    let mut seen: Vec<&Violation> = Vec::new();
    let mut paths: Vec<PathBuf> = Vec::new();
    for (question, verdict) in &judgement.answers {
        let Verdict::Violated(violation) = verdict else { continue };
        if seen.iter().any(|known| known.shows_the_same(violation)) {
            continue;
        }
        seen.push(violation);
        let title = format!("Violated: {}", question.name());
        let texts = [("txt", violation.to_string()), ("svg", violation.svg(&title))];
        for (extension, text) in texts {
            let path = dir.join(format!("{stem}.{}.{extension}", seen.len()));
            fs::write(&path, text)
                .map_err(|error| CliError(format!("{}: {error}", path.display())))?;
            paths.push(path);
        }
    }
    Ok(paths)
}

fn to_json(
    file: &str,
    history: &History,
    judgement: &Report,
    format: Format,
    seconds: f64,
    exit: Exit,
) -> Value {
    let answers = judgement.answers.iter().map(|(question, verdict)| match verdict {
        Verdict::Holds => json!({ "question": question.name(), "verdict": "holds" }),
        Verdict::Undecided(reason) => {
            json!({ "question": question.name(), "verdict": "undecided", "why": reason })
        }
        Verdict::Violated(violation) => json!({
            "question": question.name(),
            "verdict": "violated",
            "pattern": format!("{:?}", violation.pattern),
            "operations": violation.operations.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "cycle": violation.cycle.iter().map(|link| {
                json!([link.from, link.to, violation.because(link)])
            }).collect::<Vec<_>>(),
            "shortest": violation.is_shortest,
        }),
    });
    json!({
        "format": json::FORMAT,
        "command": "history",
        "exit": exit as u8,
        "file": file,
        "read_as": format.name(),
        "operations": history.operations(),
        "transactions": history.transactions(),
        "sessions": history.sessions(),
        "keys": history.keys(),
        "not_judged": history.notes(),
        "seconds": seconds,
        "answers": answers.collect::<Vec<_>>(),
    })
}
