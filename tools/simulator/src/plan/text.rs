//! Reads and writes the text form of a plan. `mod.rs` checks that the lines fit together.
//!
//! Each line is a setting such as `replicas 3`, an operation (`do TIME_MS CLIENT ACTION`) or a fault (`fault
//! TIME_MS KIND TARGET AMOUNT DURATION_MS`). A `#` begins a comment.

use crate::plan::{
    Action, BANK, CLIENTS_MAX, INTEREST, LINES_MAX, MILLISECONDS_MAX, Operation, PLAN_BEGINS, Plan,
    STORE, Settings,
    fault::{Fault, Kind, Machines, PlannedFault},
};
use chinwag_model_catalogue::model::ServiceKind;
use std::fmt;
use strum::VariantArray;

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
            ["fault", at, kind, target, amount, duration] => {
                let at_ms = parse_number(at, MILLISECONDS_MAX)?;
                let kinds: Vec<_> =
                    Kind::VARIANTS.iter().map(|kind| (*kind, kind.name())).collect();
                let kind = parse_name(&kinds, kind)?;
                let columns = Columns {
                    target: parse_number(target, u64::from(CLIENTS_MAX) - 1)? as u16,
                    amount: parse_number(amount, MILLISECONDS_MAX)?,
                    duration: parse_number(duration, MILLISECONDS_MAX)?,
                };
                self.faults.push(columns.into_fault(kind).at(at_ms));
            }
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

        for PlannedFault { at_ms, fault } in &self.faults {
            let Columns { target, amount, duration } = (*fault).into();
            writeln!(f, "fault {at_ms} {} {target} {amount} {duration}", fault.kind().name())?;
        }
        Ok(())
    }
}

/// The last three numbers in the line of a fault. They are its fields in their order: the one that it
/// affects, a quantity or further machines, and a time. A number without a field is ignored, and is written
/// as 0.
struct Columns {
    target: u16,
    amount: u64,
    duration: u64,
}

impl Columns {
    fn into_fault(self, kind: Kind) -> Fault {
        use Fault::*;
        let Self { target, amount, duration } = self;
        // `Plan::validate` rejects a machine that does not exist.
        let second = u16::try_from(amount).unwrap_or(u16::MAX);

        match kind {
            Kind::Crash => Crash { machine: target, at_operation: amount, down_ms: duration },
            Kind::Kill => Kill { machine: target, down_ms: duration },
            Kind::Stop => Stop { machine: target, down_ms: duration },
            Kind::SyncFails => SyncFails { machine: target, down_ms: duration },
            Kind::Lie => Lie { machine: target, for_ms: duration },
            Kind::Full => Full { machine: target, free_bytes: amount, for_ms: duration },
            Kind::Pause => Pause { machine: target, for_ms: duration },
            Kind::Slow => Slow { machine: target, step_ms: amount, for_ms: duration },
            Kind::Jump => Jump { machine: target, by_ms: amount, down_ms: duration },
            Kind::Drift => Drift { machine: target, speed_permille: amount, down_ms: duration },
            Kind::Partition => {
                Partition { machine: target, side: Machines(amount), for_ms: duration }
            }
            Kind::OneWay => OneWay { machine: target, to: second, for_ms: duration },
            Kind::Clog => Clog { machine: target, to: second, for_ms: duration },
            Kind::Disconnect => Disconnect { machine: target },
            Kind::Checkpoint => Checkpoint { machine: target, down_ms: duration },
            Kind::CopyDisk => CopyDisk { machine: target, down_ms: duration },
            Kind::SwapDisk => SwapDisk { machine: target, down_ms: duration },
            Kind::Wipe => Wipe { machine: target, down_ms: duration },
            Kind::Sever => Sever { machine: target, peer: second },
            Kind::Roam => Roam { client: target },
            Kind::Vanish => Vanish { client: target },
            Kind::Return => Return { client: target },
            Kind::CrashStart => {
                CrashStart { machine: target, at_operation: amount, down_ms: duration }
            }
            Kind::FalseDependencies => {
                FalseDependencies { machine: target, excess: amount, down_ms: duration }
            }
            Kind::Renew => Renew { client: target },
            Kind::CrashLeader => CrashLeader { at_operation: amount, down_ms: duration },
            Kind::Isolate => Isolate { machine: target, with: Machines(amount), for_ms: duration },
            Kind::IsolateLeader => IsolateLeader { with: Machines(amount), for_ms: duration },
            Kind::PauseLeader => PauseLeader { for_ms: duration },
            Kind::Sleep => Sleep { machine: target, for_ms: duration },
            Kind::ClockAhead => ClockAhead { machine: target, by_ms: amount, for_ms: duration },
            Kind::ClockBehind => ClockBehind { machine: target, by_ms: amount, for_ms: duration },
            Kind::Slew => Slew { machine: target, speed_permille: amount, for_ms: duration },
            Kind::OldCopy => OldCopy { machine: target },
            Kind::Backup => Backup { machine: target },
            Kind::Restore => Restore { within_ms: duration },
            Kind::Upgrade => Upgrade { machine: target, down_ms: duration },
            Kind::KillGateway => KillGateway { gateway: target },
            Kind::Resubscribe => Resubscribe { subscriber: target, after_ms: duration },
            Kind::BlockedUpdate => BlockedUpdate { machine: target },
            Kind::Off => Off { machine: target },
            Kind::On => On { machine: target },
            Kind::Follow => Follow { machine: target },
            Kind::Join => Join { machine: target, is_misplaced: amount != 0 },
            Kind::Replace => Replace { machine: target, old: second },
            Kind::Leave => Leave { machine: target },
            Kind::RemoveLost => RemoveLost { machine: target },
            Kind::LoseQuorum => LoseQuorum {
                machine: target,
                other_survivors: Machines(amount),
                restore_after_ms: duration,
            },
            Kind::WrongValue => WrongValue { machine: target },
            Kind::Poison => Poison,
            Kind::NewKey => NewKey { machine: target },
            Kind::Set => Set { extra_acks: amount },
            Kind::Move => Move { machine: target, to: second, down_ms: duration },
            Kind::Damage => Damage { machine: target, permille: amount, is_hidden: duration != 0 },
            Kind::LoseJournal => LoseJournal { machine: target, down_ms: duration },
        }
    }
}

impl From<Fault> for Columns {
    fn from(fault: Fault) -> Self {
        use Fault::*;
        let (target, amount, duration) = match fault {
            Crash { machine, at_operation, down_ms }
            | CrashStart { machine, at_operation, down_ms } => (machine, at_operation, down_ms),
            Kill { machine, down_ms }
            | Stop { machine, down_ms }
            | SyncFails { machine, down_ms }
            | Checkpoint { machine, down_ms }
            | CopyDisk { machine, down_ms }
            | SwapDisk { machine, down_ms }
            | Wipe { machine, down_ms }
            | Upgrade { machine, down_ms }
            | LoseJournal { machine, down_ms } => (machine, 0, down_ms),
            Lie { machine, for_ms } | Pause { machine, for_ms } | Sleep { machine, for_ms } => {
                (machine, 0, for_ms)
            }
            ClockAhead { machine, by_ms, for_ms } | ClockBehind { machine, by_ms, for_ms } => {
                (machine, by_ms, for_ms)
            }
            Slew { machine, speed_permille, for_ms } => (machine, speed_permille, for_ms),
            Full { machine, free_bytes, for_ms } => (machine, free_bytes, for_ms),
            Slow { machine, step_ms, for_ms } => (machine, step_ms, for_ms),
            Jump { machine, by_ms, down_ms } => (machine, by_ms, down_ms),
            Drift { machine, speed_permille, down_ms } => (machine, speed_permille, down_ms),
            Partition { machine, side, for_ms } => (machine, side.0, for_ms),
            OneWay { machine, to, for_ms } | Clog { machine, to, for_ms } => {
                (machine, to.into(), for_ms)
            }
            Disconnect { machine }
            | OldCopy { machine }
            | Backup { machine }
            | BlockedUpdate { machine }
            | Off { machine }
            | On { machine }
            | Follow { machine }
            | Leave { machine }
            | RemoveLost { machine }
            | WrongValue { machine }
            | NewKey { machine } => (machine, 0, 0),
            Sever { machine, peer } => (machine, peer.into(), 0),
            Roam { client } | Vanish { client } | Return { client } | Renew { client } => {
                (client, 0, 0)
            }
            FalseDependencies { machine, excess, down_ms } => (machine, excess, down_ms),
            CrashLeader { at_operation, down_ms } => (0, at_operation, down_ms),
            Isolate { machine, with, for_ms } => (machine, with.0, for_ms),
            IsolateLeader { with, for_ms } => (0, with.0, for_ms),
            PauseLeader { for_ms } => (0, 0, for_ms),
            Restore { within_ms } => (0, 0, within_ms),
            KillGateway { gateway } => (gateway, 0, 0),
            Resubscribe { subscriber, after_ms } => (subscriber, 0, after_ms),
            Join { machine, is_misplaced } => (machine, is_misplaced.into(), 0),
            Replace { machine, old } => (machine, old.into(), 0),
            LoseQuorum { machine, other_survivors, restore_after_ms } => {
                (machine, other_survivors.0, restore_after_ms)
            }
            Poison => (0, 0, 0),
            Set { extra_acks } => (0, extra_acks, 0),
            Move { machine, to, down_ms } => (machine, to.into(), down_ms),
            Damage { machine, permille, is_hidden } => (machine, permille, is_hidden.into()),
        };
        Self { target, amount, duration }
    }
}
