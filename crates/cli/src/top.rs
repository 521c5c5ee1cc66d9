//! `chinwag top`: a continuously updated table of all replicas.

use crate::{
    CliError, config_with,
    status::{client, describe_durability, with_replicas},
    stop_flag,
};
use chinwag_node::{config::Config, session::KnownReplica, transport::Clock, wire::Status};
use chinwag_runtime::{client::QuicConnection, net::SystemClock};
use clap::Args;
use crossterm::{
    cursor::{Hide, MoveTo, Show},
    event::{self, Event, KeyCode, KeyEvent, KeyModifiers},
    execute, queue,
    style::Print,
    terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen},
};
use std::{
    io::{self, IsTerminal, Write},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// How long a replica may take to answer before it is shown as down.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// Width of the table if the terminal does not report its size.
const COLUMNS: usize = 80;

/// Options of `chinwag top`.
#[derive(Args)]
pub struct TopArgs {
    /// The configuration of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of the configuration's.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// Time between two updates of the table, in milliseconds.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..=60_000))]
    interval_ms: u64,
    /// Print one table and exit, with code 1 if a replica does not answer.
    #[arg(long)]
    once: bool,
    /// Print one JSON object and exit.
    #[arg(long)]
    json: bool,
}

/// Shows the table until the user quits.
pub fn run(args: &TopArgs) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let interval = Duration::from_millis(args.interval_ms);
    let mut poll = Poller { client: client(&config, ANSWER_TIMEOUT)?, last: None };
    poll.poll();
    if args.once || args.json {
        std::thread::sleep(interval);
        let rows = poll.poll();
        if args.json {
            println!("{}", json(&config, &rows));
        } else {
            for line in lines(&config, &rows, COLUMNS, usize::MAX).iter() {
                println!("{line}");
            }
        }
        return match rows.iter().filter(|row| row.status.is_none()).count() {
            0 => Ok(()),
            n => Err(CliError::new(1, format!("{n} of {} are down", rows.len()))),
        };
    }
    if !io::stdout().is_terminal() {
        return Err(CliError::usage("top: not a terminal; add --once or --json"));
    }
    let stop = stop_flag()?;
    let screen = Screen::open().map_err(|error| CliError::new(1, error))?;
    let watched = watch(&config, &mut poll, interval, &stop);
    drop(screen);
    watched.map_err(|error| CliError::new(1, error))
}

/// A row of the table.
struct Row {
    replica: KnownReplica,
    status: Option<Status>,
    /// Updates and queries per second, if the replica answered twice and did not restart in between.
    rates: Option<(f64, f64)>,
}

type Answer = (KnownReplica, Option<Status>);

struct Poller {
    client: QuicConnection,
    last: Option<(Duration, Vec<Answer>)>,
}

impl Poller {
    fn poll(&mut self) -> Vec<Row> {
        thread_local!(static CLOCK: SystemClock = SystemClock::default());
        let statuses = self.client.statuses(ANSWER_TIMEOUT);
        let statuses = with_replicas(&mut self.client, &statuses);
        let now = CLOCK.with(Clock::now);
        let last = self.last.replace((now, statuses.clone()));
        let row = |(replica, status): Answer| {
            let before = last.as_ref().and_then(|(at, all)| {
                let (_, status) = all.iter().find(|(earlier, _)| *earlier == replica)?;
                Some((*at, status.as_ref()?))
            });
            let rates = before.zip(status.as_ref()).and_then(|((at, before), status)| {
                let seconds = now.saturating_sub(at).as_secs_f64().max(1e-3);
                let updates = status.updates.checked_sub(before.updates)?;
                let queries = status.queries.checked_sub(before.queries)?;
                Some((updates as f64 / seconds, queries as f64 / seconds))
            });
            Row { replica, status, rates }
        };
        statuses.into_iter().map(row).collect()
    }
}

fn json(config: &Config, rows: &[Row]) -> serde_json::Value {
    let replicas = rows.iter().map(|row| {
        let state = row.status.as_ref().map_or("down", |status| status.readiness().word());
        serde_json::json!({
            "replica": row.replica.name.id.0,
            "name": row.replica.name.to_string(),
            "address": row.replica.address,
            "state": state,
            "updates_per_second": row.rates.map(|(updates, _)| updates),
            "queries_per_second": row.rates.map(|(_, queries)| queries),
            "status": row.status,
        })
    });
    serde_json::json!({ "cluster": config.cluster, "replicas": replicas.collect::<Vec<_>>() })
}

const HEAD: &str = "     state     upd/s  qry/s    log   pend    ids  held  durable    lag";

const LEGEND: [&str; 3] = [
    "pend, held: updates and queries that are blocked on missing dependencies",
    "lag: its updates that rm0, rm1, .. have not confirmed, or the largest count",
    "ids: identifiers in the deduplication table",
];

/// The table, cut to this size.
fn lines(config: &Config, rows: &[Row], columns: usize, height: usize) -> Vec<String> {
    let up = rows.iter().filter(|row| row.status.is_some()).count();
    let cluster = &config.cluster;
    let service = &config.service;
    let count = rows.len();
    let mut lines = vec![
        format!("cluster {cluster}, service {service}: {up} of {count} replicas answer"),
        String::new(),
        HEAD.to_string(),
    ];
    // Reserve one line for the omitted replicas and one for the key bindings.
    let room = height.saturating_sub(lines.len() + LEGEND.len() + 2).max(1);
    let all = rows.iter().take(room);
    lines.extend(all.map(|row| line(row, columns)));
    match rows.len().saturating_sub(room) {
        0 => lines.push(String::new()),
        hidden => lines.push(format!("and {hidden} more, for which there is no room")),
    }
    lines.extend(LEGEND.map(String::from));
    for line in lines.iter_mut() {
        *line = line.chars().take(columns).collect();
    }
    lines
}

fn line(row: &Row, columns: usize) -> String {
    let KnownReplica { name, address, .. } = &row.replica;
    let i = name.id.index();
    let name = format!("{name} ");
    let Some(status) = &row.status else { return format!("{name:<5}DOWN     {address}") };
    let rate = |rate: Option<f64>| rate.map_or("-".into(), |rate| abbreviate(rate.round() as u64));
    let start = format!(
        "{:<15}{:>5}{:>7}{:>7}{:>7}{:>7}{:>6}  {:<10} ",
        format!("{name:<5}{}", status.readiness().word()),
        rate(row.rates.map(|(updates, _)| updates)),
        rate(row.rates.map(|(_, queries)| queries)),
        abbreviate(status.log),
        abbreviate(status.pending),
        abbreviate(status.dedup_entries),
        abbreviate(status.waiting),
        describe_durability(status).replace(" of ", "/"),
    );
    let lag = |(peer, lag): (usize, &u32)| {
        if peer == i { "-".to_string() } else { abbreviate((*lag).into()) }
    };
    let all: Vec<_> = status.lag.iter().enumerate().map(lag).collect();
    let all = all.join(" ");
    if start.len() + all.len() <= columns {
        start + &all
    } else {
        // The slowest replica determines the length of the log.
        let most = status.lag.iter().enumerate().max_by_key(|(_, lag)| **lag);
        let worst = most.map(|(peer, lag)| format!("rm{peer}:{}", abbreviate((*lag).into())));
        start + &worst.unwrap_or_default()
    }
}

/// Formats a count in at most six characters.
fn abbreviate(count: u64) -> String {
    match count {
        0..100_000 => count.to_string(),
        100_000..10_000_000 => format!("{}k", count / 1_000),
        10_000_000..10_000_000_000 => format!("{}M", count / 1_000_000),
        _ => format!("{}G", count / 1_000_000_000),
    }
}

/// Restores the terminal when it is dropped.
struct Screen;

impl Screen {
    fn open() -> io::Result<Self> {
        terminal::enable_raw_mode()?;
        execute!(io::stdout(), EnterAlternateScreen, Hide)?;
        Ok(Self)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // There is no remedy if restoring the terminal fails.
        let _ = execute!(io::stdout(), Show, LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}

fn watch(
    config: &Config,
    poll: &mut Poller,
    interval: Duration,
    stop: &AtomicBool,
) -> io::Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let rows = poll.poll();
        let (columns, height) = terminal::size()?;
        let mut lines = lines(config, &rows, columns.into(), height.into());
        lines.push("q ends".into());
        let mut out = io::stdout();
        queue!(out, Clear(ClearType::All))?;
        for (row, line) in (0..height).zip(&lines) {
            queue!(out, MoveTo(0, row), Print(line))?;
        }
        out.flush()?;
        if event::poll(interval)? && is_quit_key(&event::read()?) {
            break;
        }
    }
    Ok(())
}

fn is_quit_key(event: &Event) -> bool {
    let Event::Key(KeyEvent { code, modifiers, .. }) = event else { return false };
    match code {
        KeyCode::Char('q') | KeyCode::Esc => true,
        KeyCode::Char('c') => modifiers.contains(KeyModifiers::CONTROL),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_node::wire::DurabilityLevel;
    use chinwag_proto::{MemberName, ReplicaId, Timestamp};

    fn config() -> Config {
        let text = "cluster = 'c'\nservice = 'kv'\nreplicas = ['10.0.0.0:4001']";
        Config::parse("c.toml".as_ref(), text).unwrap()
    }

    fn replica(id: u16) -> KnownReplica {
        let name = MemberName { id: ReplicaId(id), generation: 0 };
        KnownReplica { name, address: format!("10.0.0.{id}:4001"), is_reader: false }
    }

    fn row(place: u16, lag: Vec<u32>) -> Row {
        let zero = Timestamp::zero(2);
        let status = Status {
            leads: false,
            leader_changes: 0,
            divergence: None,
            links: Vec::new(),
            replica_ts: zero.clone(),
            value_ts: zero.clone(),
            discarded: zero,
            log: 99_999,
            pending: 123_456,
            waiting: 10_000,
            dedup_entries: 98_765_432,
            other_versions: 0,
            dropped: 0,
            durability: DurabilityLevel::Interval,
            ack_replicas: 3,
            full: true,
            log_full: false,
            was_full: false,
            needs_copy: false,
            cannot_acknowledge: false,
            recovering: false,
            updates: 0,
            queries: 0,
            lag,
            data_problem: None,
            panic: None,
            service_version: 1,
            lost: Vec::new(),
            conflicts: Vec::new(),
        };
        Row { replica: replica(place), status: Some(status), rates: Some((1_234_567.0, 0.4)) }
    }

    #[test]
    fn three_replicas_fit_eighty_columns_with_each_lag() {
        let down = Row { replica: replica(2), status: None, rates: None };
        let rows = [row(0, vec![0, 12_345, 99_999]), row(1, vec![1, 0, 2]), down];
        let found = lines(&config(), &rows, 80, 24);
        let expected = [
            "cluster c, service kv: 2 of 3 replicas answer",
            "",
            "     state     upd/s  qry/s    log   pend    ids  held  durable    lag",
            "rm0  full      1234k      0  99999   123k    98M 10000  interval/3 - 12345 99999",
            "rm1  full      1234k      0  99999   123k    98M 10000  interval/3 1 - 2",
            "rm2  DOWN     10.0.0.2:4001",
            "",
        ];
        assert_eq!(found[..7], expected);
        assert_eq!(found[3].len(), 80);
    }

    #[test]
    fn large_table_is_truncated_and_shows_the_maximum_lag() {
        let rows: Vec<_> = (0..40).map(|place| row(place, (0..40).collect())).collect();
        let found = lines(&config(), &rows, 80, 24);
        assert_eq!(found.len(), 23, "and a line for the keys");
        assert!(found[3].ends_with(" rm39:39"), "{}", found[3]);
        assert_eq!(found[19], "and 24 more, for which there is no room");
    }
}
