//! The diagrams of the report: the shape of each search, and the cost of the protocol.

use super::{
    measure::{self, Topology},
    page::{escape, section},
};
use crate::{
    console::{count, plural},
    verify::ModelResult,
};
use chinwag_render::{Scale, Series, bar_chart, chart};

/// The largest batch and interval that are drawn.
const VALUE_MAX: u32 = 20;

/// States by depth, for each model that was searched.
pub fn levels(all: &[ModelResult]) -> String {
    let figure = |one: &ModelResult| {
        let report = one.report.as_ref()?;
        let name = one.model.name;
        let cut = if one.is_cut_off() { "CUT OFF: " } else { "" };
        let words = format!(
            "{cut}{} in {} levels, {} in the widest",
            plural(report.unique as usize, "state"),
            report.levels.len(),
            count(report.widest())
        );
        let bars = bars(&format!("{name}: states by depth"), &report.levels);
        let name = escape(name);
        let words = escape(&words);
        Some(format!(
            "<figure><h3>{name}</h3>{bars}<figcaption class=\"legend\">{words}</figcaption></figure>"
        ))
    };
    let figures: String = all.iter().filter_map(figure).collect();
    section(
        "States by depth",
        "Distinct states 0, 1, 2 ... steps from the start, from left to right. Each has its own scale.",
        &format!("<div class=\"plots small\">{figures}</div>"),
    )
}

/// Three diagrams that are measured for each report, on simulated clusters.
pub fn protocol() -> String {
    let figure =
        |title: &str, plot: String| format!("<figure><h3>{}</h3>{plot}</figure>", escape(title));
    let figures = [
        figure("Messages per update, against G", cost()),
        figure("Latency, against G", latency()),
        figure("Staleness, against the gossip interval", staleness()),
    ];
    section(
        "Cost and benefit of gossip",
        "Measured when this page was made, by the protocol itself, on small clusters in memory that lose \
         nothing and take no time: these are examples, not proofs, and say nothing about milliseconds.",
        &format!("<div class=\"plots\">{}</div>", figures.concat()),
    )
}

fn cost() -> String {
    let one = |(colour, replicas): (usize, u16)| {
        let of = |f: fn(u16, u32) -> f64| {
            (1..=VALUE_MAX).map(|batch| (f64::from(batch), f(replicas, batch))).collect()
        };
        let measured = Series {
            name: format!("R = {replicas}, measured"),
            points: of(measure::messages_per_update),
            dots: true,
            colour,
        };
        let formula = Series {
            name: format!("R = {replicas}, 2 + (R - 1) / G"),
            points: of(measure::messages_by_formula),
            dots: false,
            colour,
        };
        [formula, measured]
    };
    let series: Vec<_> = [2, 3, 5, 10].into_iter().enumerate().flat_map(one).collect();
    let y = "messages: request, reply, a share of gossip";
    lines("G, updates in a batch", y, &series)
}

fn latency() -> String {
    let points = (1..=VALUE_MAX).map(|batch| (f64::from(batch), measure::latency(batch))).collect();
    let per = measure::UPDATES_PER_INTERVAL;
    let name = format!("R = 3, {per} updates in an interval, measured");
    let series = [Series { name, points, dots: true, colour: 0 }];
    let y = "gossip intervals until the others have an update, on average";
    lines("G, updates in a batch", y, &series)
}

fn staleness() -> String {
    let one = |(colour, shape, words): (usize, Topology, &str)| {
        let at = |interval: u32| (interval.into(), measure::staleness(shape, interval as usize));
        let name = format!("{words}, measured");
        Series { name, points: (1..=VALUE_MAX).map(at).collect(), dots: true, colour }
    };
    let shapes = [
        (0, Topology::Mesh, "R = 4, each gossips to each"),
        (1, Topology::Ring, "R = 4, each to the next: the third hop"),
    ];
    let series = shapes.map(one);
    let y = "updates that the last replica lacks, on average";
    lines("interval, in updates of the first replica", y, &series)
}

fn lines(x_name: &str, y_name: &str, series: &[Series]) -> String {
    inline(chart(x_name, y_name, Scale::Linear, series))
}

/// Draws one bar for each depth. `label` describes the picture to screen readers.
fn bars(label: &str, numbers: &[u64]) -> String {
    inline(bar_chart(numbers)).replacen(
        "<svg ",
        &format!("<svg role=\"img\" aria-label=\"{}\" ", escape(label)),
        1,
    )
}

/// Returns a chart, or the reason for its absence, as a part of an HTML page.
fn inline(chart: Result<String, String>) -> String {
    let svg = chart.unwrap_or_else(|reason| escape(&reason));
    // Only a standalone SVG file needs the namespace.
    svg.replace(" xmlns=\"http://www.w3.org/2000/svg\"", "")
}
