//! Reads and writes the text form of a plan. `mod.rs` checks that the lines fit together.
//!
//! Each line is a setting such as `replicas 3`, an operation (`do TIME_MS CLIENT ACTION`) or a fault (`fault
//! TIME_MS KIND TARGET AMOUNT DURATION_MS`). A `#` begins a comment.

use crate::plan::{
    Action, BANK, CLIENTS_MAX, INTEREST, LINES_MAX, MILLISECONDS_MAX, Operation, PLAN_BEGINS, Plan,
    STORE, Settings,
    fault::{Fault, KINDS},
};
use chinwag_model_catalogue::model::ServiceKind;
use std::fmt;

const SERVICES: &[(ServiceKind, &str)] = &[
    (ServiceKind::Transcript, "transcript"),
    (ServiceKind::Counter, "counter"),
    (ServiceKind::Set, "set"),
    (ServiceKind::Registers, "registers"),
    (ServiceKind::Board, "board"),
    (BANK, "bank"),
    (INTEREST, "interest"),
    (STORE, "store"),
];

/// The actions without an argument.
const ACTIONS: &[(Action, &str)] = &[
    (Action::Update, "update"),
    (Action::Independent, "independent"),
    (Action::Query, "query"),
    (Action::KeyedUpdate, "keyed-update"),
    (Action::ReusedKey, "reused-key"),
    (Action::ForgedUpdate, "forged-update"),
    (Action::FreshQuery, "fresh-query"),
    (Action::NewSession, "new-session"),
];

impl Plan {
    /// Parses the text form. Settings that it omits default to three replicas, one client and a perfect
    /// network. An error names the bad line, or the settings that conflict.
    pub fn parse(text: &str) -> Result<Self, String> {
        let settings = Settings {
            replicas: 3,
            clients: 1,
            copies: 1,
            ack_replicas: 1,
            faults_end_ms: 12_000,
            late_ms: 240_000,
            delay_ms: 1,
            ..Settings::default()
        };
        let mut plan = Self {
            seed: 0,
            settings,
            service: ServiceKind::Transcript,
            operations: Vec::new(),
            faults: Vec::new(),
        };

        if text.lines().count() > LINES_MAX {
            return Err(format!("more than {LINES_MAX} lines: leave some out"));
        }
        let begins = text.lines().position(|line| line.starts_with(PLAN_BEGINS));
        let lines = (1..).zip(text.lines()).skip(begins.unwrap_or(0));
        if lines.clone().all(|(_, line)| strip_comment(line).trim().is_empty()) {
            return Err("there is no plan in it".into());
        }

        for (number, line) in lines {
            let words: Vec<_> = strip_comment(line).split_whitespace().collect();
            plan.parse_line(&words).map_err(|reason| format!("line {number}: {reason}"))?;
        }
        plan.validate().map(|()| plan)
    }

    fn parse_line(&mut self, words: &[&str]) -> Result<(), String> {
        match words {
            [] => {}
            ["service", name] => self.service = parse_name(SERVICES, name)?,
            ["seed", value] => self.seed = parse_number(value, u64::MAX)?,
            ["do", at, client, rest @ ..] => {
                let action = match rest {
                    [name] => parse_name(ACTIONS, name)?,
                    ["tell", to] => {
                        Action::Tell(parse_number(to, u64::from(CLIENTS_MAX) - 1)? as u16)
                    }
                    _ => return Err("an operation is one word, or `tell N`".into()),
                };
                let client = parse_number(client, u64::from(CLIENTS_MAX) - 1)? as u16;
                self.operations.push(Operation {
                    at_ms: parse_number(at, MILLISECONDS_MAX)?,
                    client,
                    action,
                });
            }
            ["fault", at, kind, target, amount, length] => self.faults.push(Fault {
                at_ms: parse_number(at, MILLISECONDS_MAX)?,
                kind: parse_name(KINDS, kind)?,
                target: parse_number(target, u64::from(CLIENTS_MAX) - 1)? as u16,
                amount: parse_number(amount, MILLISECONDS_MAX)?,
                duration_ms: parse_number(length, MILLISECONDS_MAX)?,
            }),
            ["fault", ..] => {
                return Err("write `fault TIME_MS KIND TARGET AMOUNT DURATION_MS`".into());
            }
            [name, value] => {
                let at = Settings::NAMES.iter().position(|(known, ..)| known == name);
                let at = at.ok_or(format!("unknown name `{name}`"))?;
                let (_, least, most) = Settings::NAMES[at];
                let value = parse_number(value, most)?;
                if value < least {
                    return Err(format!("`{name}` must be at least {least}"));
                }
                *self.settings.all()[at] = value;
            }
            _ => return Err(format!("cannot parse `{}`", words.join(" "))),
        }
        Ok(())
    }
}

fn strip_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default()
}

fn parse_name<T: Copy>(all: &[(T, &str)], name: &str) -> Result<T, String> {
    let found = all.iter().find(|(_, known)| *known == name);
    let names = || all.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ");
    found.map(|(value, _)| *value).ok_or_else(|| format!("`{name}` is none of {}", names()))
}

fn parse_number(text: &str, most: u64) -> Result<u64, String> {
    let number = text.parse().ok().filter(|number| *number <= most);
    number.ok_or_else(|| format!("`{text}` is not a number up to {most}"))
}

/// The text that [`Plan::parse`] reads.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |service| SERVICES.iter().find(|(known, _)| *known == service).map(|(_, n)| *n);
        writeln!(f, "seed {}", self.seed)?;
        writeln!(f, "service {}", name(self.service).unwrap_or("transcript"))?;
        let mut settings = self.settings;
        for ((name, ..), value) in Settings::NAMES.iter().zip(settings.all()) {
            writeln!(f, "{name} {value}")?;
        }

        for Operation { at_ms, client, action } in &self.operations {
            let action = match action {
                Action::Tell(to) => format!("tell {to}"),
                action => ACTIONS
                    .iter()
                    .find(|(known, _)| known == action)
                    .expect("`ACTIONS` lists every action without an argument")
                    .1
                    .into(),
            };
            writeln!(f, "do {at_ms} {client} {action}")?;
        }

        for Fault { at_ms, kind, target, amount, duration_ms } in &self.faults {
            writeln!(f, "fault {at_ms} {} {target} {amount} {duration_ms}", kind.name())?;
        }
        Ok(())
    }
}
