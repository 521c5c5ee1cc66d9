//! Reports measurements as text, JSON, CSV and diagrams.
//!
//! A *case* is one measurement with fixed options. R is the number of replicas, and G the number of updates
//! per gossip message.

use super::{
    chart::{Scale, Series, chart},
    gossip::{GossipReport, formula},
    load::{Load, Measurement},
};
use serde::Serialize;
use std::{fmt::Write as _, path::Path};

/// The number of straight pieces in the curve of a formula.
const CURVE_STEPS: u32 = 100;

/// The results of one case. Latencies are in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The name of the case.
    pub case: String,
    /// Requests that could be in flight at a time.
    pub clients: usize,
    /// The offered load in requests per second, or `None` in a closed loop.
    pub rate: Option<f64>,
    /// The throughput in answered requests per second.
    pub per_second: f64,
    /// Requests answered.
    pub answered: u64,
    /// The number of retries.
    pub retried: u64,
    /// The number of requests still unanswered at the end. Each counts with its latency up to then.
    pub open: u64,
    /// The median latency.
    pub p50_us: u64,
    /// The 90th percentile.
    pub p90_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The 99.9th percentile.
    pub p999_us: u64,
    /// The maximum latency.
    pub max_us: u64,
}

impl Row {
    /// Summarizes a measurement.
    pub fn new(case: &str, load: Load, measured: &Measurement) -> Self {
        let at = |quantile| measured.latency.value_at_quantile(quantile);
        Self {
            case: case.into(),
            clients: load.clients,
            rate: load.rate,
            per_second: measured.per_second(),
            answered: measured.answered,
            retried: measured.retried,
            open: measured.open,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: measured.latency.max(),
        }
    }
}

/// The header above the rows that [`line()`] formats.
pub const HEADER: &str = "case             clients  asked/s  answered/s   p50 us   p90 us   p99 us \
 p99.9 us   max us   retried  open";

/// Formats one row of the latency table.
pub fn line(row: &Row) -> String {
    let rate = row.rate.map_or("-".into(), |rate| format!("{rate:.0}"));
    format!(
        "{:16} {:7} {rate:>8} {:11.0} {:8} {:8} {:8} {:8} {:8} {:9} {:5}",
        row.case,
        row.clients,
        row.per_second,
        row.p50_us,
        row.p90_us,
        row.p99_us,
        row.p999_us,
        row.max_us,
        row.retried,
        row.open
    )
}

/// Formats all rows as comma-separated values, with a header.
pub fn csv(rows: &[Row]) -> String {
    let mut text = String::from(
        "case,clients,rate,per_second,answered,retried,open,p50_us,p90_us,p99_us,p999_us,max_us\n",
    );
    for row in rows {
        let rate = row.rate.map_or(String::new(), |rate| rate.to_string());
        let Row { case, clients, per_second, answered, retried, open, .. } = row;
        let Row { p50_us, p90_us, p99_us, p999_us, max_us, .. } = row;
        let _ = writeln!(
            text,
            "{case},{clients},{rate},{per_second:.1},{answered},{retried},{open},\
             {p50_us},{p90_us},{p99_us},{p999_us},{max_us}"
        );
    }
    text
}

/// Draws latency over throughput: a line for each of three percentiles, a point for each row.
pub fn plot(rows: &[Row], path: &Path) -> Result<(), String> {
    let mut rows: Vec<_> = rows.iter().filter(|row| row.answered > 0).collect();
    if rows.is_empty() {
        return Err("there is nothing to draw: no request was answered".into());
    }
    rows.sort_by(|a, b| a.per_second.total_cmp(&b.per_second));

    type Percentile = fn(&Row) -> u64;
    let lines: [(&str, Percentile); 3] =
        [("p50", |row| row.p50_us), ("p99", |row| row.p99_us), ("p99.9", |row| row.p999_us)];
    let series = (0..).zip(lines).map(|(colour, (name, latency))| {
        let points = rows.iter().map(|row| (row.per_second, latency(row) as f64)).collect();
        Series { name: name.into(), points, dots: false, colour }
    });
    let series: Vec<_> = series.collect();

    let axes = ["requests answered a second", "latency, microseconds"];
    let svg = chart(axes[0], axes[1], Scale::Logarithmic, &series)?;
    std::fs::write(path, svg).map_err(|error| format!("{}: {error}", path.display()))
}

/// The header above the rows that [`gossip_line`] formats.
pub const GOSSIP_HEADER: &str = concat!(
    "           messages per update  bytes per update   visible, us  backlog  idle messages\n",
    " R     G  measured  2+(R-1)/G       and receiver    p50    p99       ms      per round",
);

/// Formats one row of the gossip table.
pub fn gossip_line(row: &GossipReport) -> String {
    format!(
        "{:2} {:5} {:9.2} {:>10} {:18.0} {:6} {:6} {:8.0} {:14.1}",
        row.replicas,
        row.batch,
        row.messages_per_update,
        row.formula.map_or("-".into(), |formula| format!("{formula:.2}")),
        row.bytes_per_update_and_receiver,
        row.visible_p50_us,
        row.visible_p99_us,
        row.converged_ms,
        row.idle_messages_per_round
    )
}

/// Draws messages per update over G: for each number of replicas, the formula as a line and the measurements
/// as dots.
pub fn plot_cost(rows: &[GossipReport], path: &Path) -> Result<(), String> {
    let rows: Vec<_> = rows.iter().filter(|row| row.batch > 0).collect();
    let batches = || rows.iter().map(|row| row.batch);
    let Some((first, last)) = batches().min().zip(batches().max()) else {
        return Err("there is nothing to draw: use a --batch above 0".into());
    };

    let mut series = Vec::new();
    for (colour, rows) in rows.chunk_by(|a, b| a.replicas == b.replicas).enumerate() {
        let replicas = rows[0].replicas;
        let steps = (0..=CURVE_STEPS).map(|step| f64::from(step) / f64::from(CURVE_STEPS));
        let batches = steps.map(|share| f64::from(first) + f64::from(last - first) * share);
        let points = batches.map(|batch| (batch, formula(replicas, batch))).collect();
        let name = format!("R = {replicas}: 2 + (R - 1)/G");
        series.push(Series { name, points, dots: false, colour });

        let points = rows.iter().map(|row| (row.batch.into(), row.messages_per_update)).collect();
        series.push(Series {
            name: format!("R = {replicas}: measured"),
            points,
            dots: true,
            colour,
        });
    }

    let svg =
        chart("G, updates per gossip message", "messages per update", Scale::Linear, &series)?;
    std::fs::write(path, svg).map_err(|error| format!("{}: {error}", path.display()))
}
