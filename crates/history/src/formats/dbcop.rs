//! Histories of dbcop: JSON, with or without its wrapper, the events of version 0.1, and its text.

use super::{check_size, json_line, json_reason, line_error, lines::Name};
use crate::record::{HistoryError, Outcome, Recorder};
use serde::Deserialize;

/// Of the whole file only the sessions matter.
#[derive(Deserialize)]
struct File {
    data: Vec<Vec<Transaction>>,
}

#[derive(Deserialize)]
struct Transaction {
    events: Vec<DbcopEvent>,
    #[serde(alias = "success")]
    committed: bool,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "an event must be {\"Read\": {\"variable\": .., \"version\": ..}}, {\"Write\": ..}, \
                 [\"r\", variable, version] or [\"w\", ..]"
)]
enum DbcopEvent {
    Read {
        #[serde(rename = "Read")]
        read: Content,
    },
    Write {
        #[serde(rename = "Write")]
        write: Content,
    },
    /// The format of version 0.1.
    Flat {
        write: bool,
        variable: Name,
        value: Name,
        success: bool,
    },
    Compact(Letter, Name, Option<Name>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    variable: Name,
    version: Option<Name>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Letter {
    R,
    W,
}

/// Reads a text. Version 0 is the initial one, as null is, unless it is written.
pub fn read(text: &str) -> Result<Recorder, HistoryError> {
    let text = text.trim_start();
    let first = text.trim_start_matches(|c: char| c.is_whitespace() || c == '[');
    if !first.starts_with(['{', ']']) {
        return read_text(text);
    }
    let sessions = if text.starts_with('[') {
        serde_json::from_str(text)
    } else {
        serde_json::from_str(text).map(|File { data }| data)
    };
    let sessions: Vec<Vec<Transaction>> =
        sessions.map_err(|error| line_error(json_line(&error), json_reason(&error)))?;
    let mut recorder = Recorder::new().initial_is("0");
    for (session, transactions) in (1..).zip(sessions) {
        for Transaction { events, committed } in transactions {
            record(&mut recorder, session, events, committed, 0)?;
        }
    }
    Ok(recorder)
}

fn record(
    recorder: &mut Recorder,
    session: usize,
    events: Vec<DbcopEvent>,
    committed: bool,
    line: usize,
) -> Result<(), HistoryError> {
    let session = format!("session {session}");
    let (took_place, failed): (Vec<_>, Vec<_>) = events
        .into_iter()
        .partition(|event| !matches!(event, DbcopEvent::Flat { success: false, .. }));
    let outcome = if committed { Outcome::Committed } else { Outcome::Failed };
    for (outcome, events) in [(outcome, took_place), (Outcome::Failed, failed)] {
        if events.is_empty() {
            continue;
        }
        recorder.begin(&session, outcome, line);
        for event in events {
            let (is_write, key, value) = match event {
                DbcopEvent::Read { read } => (false, read.variable, read.version),
                DbcopEvent::Write { write } => (true, write.variable, write.version),
                DbcopEvent::Flat { write, variable, value, .. } => (write, variable, Some(value)),
                DbcopEvent::Compact(letter, variable, version) => {
                    (letter == Letter::W, variable, version)
                }
            };
            match value {
                None if is_write => {
                    return Err(line_error(line, format!("a write of `{}` has no version", key.0)));
                }
                Some(value) if is_write => recorder.write(&key.0, &value.0),
                value => recorder.read(&key.0, value.as_ref().map(|value| &*value.0)),
            };
        }
    }
    check_size(recorder, line)
}

/// `[x:=1 y==2]`, with `!` after it if it was not committed; `---` between sessions; `//` before comments.
fn read_text(text: &str) -> Result<Recorder, HistoryError> {
    let mut recorder = Recorder::new().initial_is("0");
    let mut session = 1;
    for (number, line) in super::lines_of(text).filter(|(_, line)| !line.starts_with("//")) {
        if line.bytes().all(|byte| byte == b'-') {
            session += 1;
            continue;
        }
        let refuse = || {
            let what = "a line must be `---` or have transactions such as [x:=1 y==2 z==?]";
            line_error(number, what)
        };
        let mut rest = line;
        while !rest.is_empty() {
            let (inside, after) =
                rest.strip_prefix('[').and_then(|s| s.split_once(']')).ok_or_else(refuse)?;
            let event = |word: &str| {
                let name = |text: &str| (!text.is_empty()).then(|| Name(text.to_owned()));
                let (letter, (key, value)) = match word.split_once(":=") {
                    Some(parts) => (Letter::W, parts),
                    None => (Letter::R, word.split_once("==")?),
                };
                let value = if value == "?" { None } else { Some(name(value)?) };
                Some(DbcopEvent::Compact(letter, name(key)?, value))
            };
            let events: Option<Vec<_>> = inside.split_whitespace().map(event).collect();
            let failed = after.strip_prefix('!');
            record(&mut recorder, session, events.ok_or_else(refuse)?, failed.is_none(), number)?;
            rest = failed.unwrap_or(after).trim_start();
        }
    }
    Ok(recorder)
}
