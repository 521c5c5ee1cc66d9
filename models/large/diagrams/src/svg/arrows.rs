//! Draws the arrows of messages, along the points that `routes.rs` has computed.

use std::fmt::Write;

use super::{
    elements::{FAINT, TEXT_COLOUR, VIOLATION, escape, label},
    layout::{Arrow, ArrowEnd, NOTE_SIZE},
};
use crate::width::{width, wrap, wrap_at_most};

/// The radius of an arrow's rounded corners, in pixels.
const CORNER_RADIUS: f64 = 14.0;

/// Draws the line of an arrow, without its head.
pub fn draw_line(out: &mut String, arrow: &Arrow) {
    let dashes = match arrow.end {
        ArrowEnd::Received => "",
        ArrowEnd::Lost => " stroke-dasharray=\"7 4\"",
        ArrowEnd::InFlight => " stroke-dasharray=\"3 3\"",
    };
    let _ = writeln!(
        out,
        "<path d=\"{}\" fill=\"none\" stroke=\"{}\" stroke-width=\"1.8\"{dashes}>\
         <title>{}</title></path>",
        rounded_path(&arrow.points),
        colour(arrow.end),
        escape(&arrow.label)
    );
}

/// Draws the arrowhead and the label, which lie in front of the steps' boxes.
pub fn draw_head_and_label(out: &mut String, arrow: &Arrow) {
    let colour = colour(arrow.end);
    let head = match arrow.end {
        ArrowEnd::Received => format!("<path d=\"M0 0 L-11 -4.5 L-11 4.5 z\" fill=\"{colour}\"/>"),
        ArrowEnd::Lost => {
            format!(
                "<path d=\"M-7 -7 L7 7 M-7 7 L7 -7\" stroke=\"{colour}\" stroke-width=\"3.5\"/>"
            )
        }
        ArrowEnd::InFlight => format!(
            "<path d=\"M0 0 L-9 -4.5 L-9 4.5 z\" fill=\"#ffffff\" stroke=\"{colour}\" \
             stroke-width=\"1.5\"/>"
        ),
    };

    let (x, y, angle) = tip(arrow);
    let _ =
        writeln!(out, "<g transform=\"translate({x:.1} {y:.1}) rotate({angle:.1})\">{head}</g>");
    if arrow.end != ArrowEnd::InFlight {
        draw_label(out, arrow);
    }
}

fn colour(end: ArrowEnd) -> &'static str {
    match end {
        ArrowEnd::Received => TEXT_COLOUR,
        ArrowEnd::Lost => VIOLATION,
        ArrowEnd::InFlight => FAINT,
    }
}

/// Returns the SVG path through `points`, with rounded corners.
fn rounded_path(points: &[(f64, f64)]) -> String {
    let mut path = String::new();
    let towards = |from: (f64, f64), to: (f64, f64)| {
        let length = (to.0 - from.0).hypot(to.1 - from.1).max(0.1);
        let fraction = (CORNER_RADIUS / length).min(0.5);
        (from.0 + (to.0 - from.0) * fraction, from.1 + (to.1 - from.1) * fraction)
    };

    for (index, (x, y)) in points.iter().enumerate() {
        let at = (*x, *y);
        match (index.checked_sub(1).map(|before| points[before]), points.get(index + 1)) {
            (None, _) => path = format!("M{x:.1} {y:.1}"),
            (Some(_), None) => path += &format!(" L{x:.1} {y:.1}"),
            (Some(before), Some(after)) => {
                let start = towards(at, before);
                let end = towards(at, *after);
                let _ = write!(
                    path,
                    " L{:.1} {:.1} Q{x:.1} {y:.1} {:.1} {:.1}",
                    start.0, start.1, end.0, end.1
                );
            }
        }
    }
    path
}

/// Draws the label along the arrow's last segment. The layout keeps a horizontal band above the receiving
/// step free for it.
fn draw_label(out: &mut String, arrow: &Arrow) {
    let [.., before, last] = arrow.points.as_slice() else { return };
    let length = (last.0 - before.0).hypot(last.1 - before.1);
    let steep = last.1 - before.1 > 70.0;
    let straight = arrow.points.len() == 2;

    // A straight arrow starts at its sender's box, so only a part of its length is free for the label.
    let columns = (length * if straight { 0.72 } else { 1.0 } - 14.0) / (NOTE_SIZE * 0.58);
    // The band has room for two lines. Use the narrowest width that fits, so that they are balanced.
    let text = &arrow.label;
    let columns = columns.max(6.0) as usize;
    let narrow = (width(text) / 2..columns).find(|narrow| wrap(text, *narrow).len() <= 2);
    let columns = if width(text) > columns { narrow.unwrap_or(columns) } else { columns };
    let lines = wrap_at_most(text, columns, 2);

    let half_width =
        lines.iter().map(|line| width(line)).max().unwrap_or(0) as f64 * NOTE_SIZE * 0.29;
    let centre = if straight && steep {
        // Near the end of the arrow, the label is alone in its band.
        (1.0 - (half_width + 24.0) / length).max(0.62)
    } else if straight {
        0.62
    } else {
        0.5
    };
    let (_, _, angle) = tip(arrow);
    // Flip the label of an arrow that points left, so that the text is not upside down.
    let angle = if angle.abs() > 90.0 { angle - 180.0 * angle.signum() } else { angle };
    let between = |from: f64, to: f64| from + (to - from) * centre;
    let x = between(before.0, last.0);
    let y = between(before.1, last.1);

    let colour = colour(arrow.end);
    let _ = write!(out, "<g transform=\"translate({x:.1} {y:.1}) rotate({angle:.1})\">");
    let halo = format!(
        "fill=\"{colour}\" text-anchor=\"middle\" stroke=\"#ffffff\" stroke-width=\"4\" \
         stroke-linejoin=\"round\" paint-order=\"stroke\""
    );
    for (below, line) in lines.iter().rev().enumerate() {
        label(out, (0.0, -6.0 - 12.0 * below as f64), NOTE_SIZE, &halo, line);
    }
    out.push_str("</g>\n");
}

/// Returns the x and y of an arrow's tip, and its direction in degrees.
fn tip(arrow: &Arrow) -> (f64, f64, f64) {
    match arrow.points.as_slice() {
        [.., (x0, y0), (x, y)] => (*x, *y, (y - y0).atan2(x - x0).to_degrees()),
        _ => (0.0, 0.0, 0.0),
    }
}
