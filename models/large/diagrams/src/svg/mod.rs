//! Draws a run as an SVG sequence diagram for slides and documents.
//!
//! The picture needs no external files, style sheets or scripts. Colour is never the only carrier of
//! information. The palette is the colour-blind-safe one of Okabe and Ito, darkened behind white text.
//!
//! `layout.rs` places the boxes of the steps, and `routes.rs` leads the arrows around them. `arrows.rs` draws
//! the arrows, and this file everything else, with the shapes and colours of `elements.rs`.

mod arrows;
mod elements;
mod layout;
mod routes;

use std::fmt::Write;

use elements::{
    ADDED, CLIENT, FAINT, FAULT, FAULT_BACKGROUND, LIFELINE, OTHER, REPLICA, SANS, TEXT_COLOUR,
    VIOLATION, VIOLATION_BACKGROUND, escape, label, mono, rect,
};
use layout::{ACTION_SIZE, BADGE, Layout, LineKind, MARGIN, NOTE_SIZE, PAD, PART_BAND, StepBox};
use serde::Serialize;

use crate::{
    LaneKind, Run, RunOutcome, RunStep, StepKind,
    width::{one_line, shorten, width, wrap},
};

/// The height of the strip with the participants' names, in pixels.
const NAMES_HEIGHT: f64 = 48.0;

/// A diagram in two pictures of the same width, so that a page can keep the names in view while it scrolls.
#[derive(Clone, Debug, Serialize)]
pub struct SvgParts {
    /// The names of the participants.
    pub names: String,
    /// The steps and the messages, which belong directly below the names.
    pub steps: String,
}

/// Renders a run as a self-contained SVG file that is at least 860 pixels wide.
pub fn svg(run: &Run) -> String {
    let mut body = String::new();
    let width = Layout::new(run, 0.0).width;
    let below_preamble = preamble(&mut body, run, width);
    let layout = Layout::new(run, below_preamble + 50.0);

    part_backgrounds(&mut body, run, &layout);
    for lane in 0..run.lanes.len() {
        lifeline(&mut body, &layout, lane);
        lane_name(&mut body, run, &layout, lane);
    }
    steps(&mut body, run, &layout);
    let height = footer(&mut body, run, &layout);

    picture(&run.title, &format!("{} {}", run.claim, run.verdict), (width, height), &body)
}

/// Renders the diagram of a run without the texts around it.
pub fn svg_parts(run: &Run) -> SvgParts {
    let mut names = String::new();
    let strip = Layout::new(&Run { lanes: run.lanes.clone(), ..Run::default() }, NAMES_HEIGHT);
    let mut body = String::new();
    let layout = Layout::new(run, 0.0);

    part_backgrounds(&mut body, run, &layout);
    for lane in 0..run.lanes.len() {
        lane_name(&mut names, run, &strip, lane);
        lifeline(&mut body, &layout, lane);
    }
    steps(&mut body, run, &layout);

    SvgParts {
        names: picture("", "The participants", (layout.width, NAMES_HEIGHT), &names),
        steps: picture("", &run.verdict, (layout.width, layout.bottom), &body),
    }
}

/// Wraps SVG elements in a picture with a white background.
fn picture(title: &str, description: &str, (width, height): (f64, f64), body: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" \
         width=\"{width:.0}\" height=\"{height:.0}\" role=\"img\" font-family=\"{SANS}\">\n\
         <title>{}</title>\n<desc>{}</desc>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n{body}</svg>\n",
        escape(title),
        escape(description),
    )
}

/// Draws the boxes of the steps, and the arrows between them.
fn steps(out: &mut String, run: &Run, layout: &Layout) {
    // Draw the lines first, so that a box stays readable where an arrow crosses it.
    for arrow in &layout.arrows {
        arrows::draw_line(out, arrow);
    }
    for (index, (placed, step)) in layout.boxes.iter().zip(&run.steps).enumerate() {
        step_box(out, run, layout, index, placed, step);
    }
    for arrow in &layout.arrows {
        arrows::draw_head_and_label(out, arrow);
    }
}

/// Draws the title, claim, model, verdict and explanation. Returns the y coordinate below them.
fn preamble(out: &mut String, run: &Run, page_width: f64) -> f64 {
    let mut y = MARGIN + 14.0;
    let columns = |size: f64| ((page_width - 2.0 * MARGIN) / (size * 0.56)) as usize;
    let mut paragraph = |text: &str, size: f64, attributes: &str| {
        for line in wrap(text, columns(size)) {
            label(out, (MARGIN, y), size, attributes, &line);
            y += size * 1.45;
        }
    };
    paragraph(&run.title, 24.0, "font-weight=\"700\"");
    paragraph(&run.claim, 15.0, "");
    paragraph(&run.model, 12.0, &format!("fill=\"{FAINT}\""));

    let mut y = y + 6.0;
    if !run.verdict.is_empty() {
        let colour = match run.outcome {
            RunOutcome::Violated => VIOLATION,
            RunOutcome::Witnessed => CLIENT,
            RunOutcome::Recorded => OTHER,
        };
        let verdict = shorten(&one_line(&run.verdict), columns(14.0) - 4);
        let pill_width = 24.0 + width(&verdict) as f64 * 14.0 * 0.62;
        rect(out, (MARGIN, y - 8.0, pill_width, 26.0), 4.0, colour, "");
        let attributes = "fill=\"#ffffff\" font-weight=\"700\" text-anchor=\"middle\"";
        label(out, (MARGIN + pill_width / 2.0, y + 10.0), 14.0, attributes, &verdict);
        y += 38.0;
    }

    for reason in &run.explain {
        for (row, line) in wrap(reason, columns(13.0) - 3).iter().enumerate() {
            if row == 0 {
                let _ = writeln!(
                    out,
                    "<circle cx=\"{}\" cy=\"{}\" r=\"2.5\" fill=\"{FAINT}\"/>",
                    MARGIN + 4.0,
                    y - 4.5
                );
            }
            label(out, (MARGIN + 16.0, y), 13.0, "", line);
            y += 20.0;
        }
    }
    y
}

fn lifeline(out: &mut String, layout: &Layout, lane: usize) {
    let x = layout.x(lane);
    let _ = writeln!(
        out,
        "<line x1=\"{x:.1}\" y1=\"{:.1}\" x2=\"{x:.1}\" y2=\"{:.1}\" stroke=\"{LIFELINE}\" \
         stroke-width=\"2\"/>",
        layout.top, layout.bottom
    );
}

/// Draws the name above a lifeline, in a square box for a replica and in a rounded one for a client.
fn lane_name(out: &mut String, run: &Run, layout: &Layout, lane: usize) {
    let x = layout.x(lane);
    let y = layout.top;
    let (colour, radius, kind) = lane_style(run.lanes[lane].kind);
    let box_width = layout.box_width.min(150.0);
    rect(out, (x - box_width / 2.0, y - 40.0, box_width, 40.0), radius, colour, "");

    let name = shorten(&one_line(&run.lanes[lane].name), (box_width / 10.0) as usize);
    let attributes = "fill=\"#ffffff\" font-weight=\"700\" text-anchor=\"middle\"";
    label(out, (x, y - 21.0), 15.0, attributes, &name);
    let attributes = "fill=\"#ffffff\" text-anchor=\"middle\"";
    label(out, (x, y - 7.0), 10.0, attributes, kind);
}

/// Returns the colour, corner radius and caption for a kind of lane.
fn lane_style(kind: LaneKind) -> (&'static str, f64, &'static str) {
    match kind {
        LaneKind::Manager => (REPLICA, 3.0, "replica"),
        LaneKind::FrontEnd => (CLIENT, 20.0, "client"),
        LaneKind::Other => (OTHER, 0.0, ""),
    }
}

/// Draws a background behind the fault-free end of a run, and behind steps that repeat forever.
fn part_backgrounds(out: &mut String, run: &Run, layout: &Layout) {
    for (index, placed) in layout.boxes.iter().enumerate() {
        let Some(part) = run.part_beginning_at(index) else { continue };
        let top = placed.top - PART_BAND + 10.0;
        let area = (8.0, top, layout.width - 16.0, layout.bottom - top - 8.0);
        let attributes = format!("stroke=\"{FAINT}\" stroke-dasharray=\"2 4\"");
        rect(out, area, 6.0, "#f4f6f8", &attributes);
        let attributes = format!("fill=\"{FAINT}\" font-weight=\"700\"");
        label(out, (18.0, top + 17.0), 12.0, &attributes, &part);
    }
}

fn step_box(
    out: &mut String,
    run: &Run,
    layout: &Layout,
    index: usize,
    placed: &StepBox,
    step: &RunStep,
) {
    let colour = run.lanes.get(step.lane).map_or(OTHER, |lane| lane_style(lane.kind).0);
    let left = placed.x - layout.box_width / 2.0;
    let box_width = layout.box_width;

    let (badge, background, (stroke, stroke_width)) = match step.kind {
        _ if step.violates.is_some() => (VIOLATION, VIOLATION_BACKGROUND, (VIOLATION, 3.0)),
        StepKind::Fault => (TEXT_COLOUR, FAULT_BACKGROUND, (FAULT, 2.5)),
        StepKind::Loss => (VIOLATION, "#ffffff", (VIOLATION, 1.5)),
        StepKind::Action | StepKind::Start => (colour, "#ffffff", (colour, 1.5)),
    };
    let is_dashed = step.kind == StepKind::Loss && step.violates.is_none();
    let dashes = if is_dashed { " stroke-dasharray=\"6 4\"" } else { "" };
    let attributes = format!("stroke=\"{stroke}\" stroke-width=\"{stroke_width}\"{dashes}");
    rect(out, (left, placed.top, box_width, placed.height), 6.0, background, &attributes);
    violation_banner(out, placed, left, box_width);

    let cx = left + PAD + 8.0;
    let cy = placed.top + 20.0;
    let _ = writeln!(out, "<circle cx=\"{cx:.1}\" cy=\"{cy:.1}\" r=\"10\" fill=\"{badge}\"/>");
    let number = "fill=\"#ffffff\" font-weight=\"700\" text-anchor=\"middle\"";
    label(out, (cx, cy + 4.0), 11.0, number, &run.step_number(index).to_string());
    if step.kind == StepKind::Fault {
        fault_icon(out, left + box_width - 22.0, placed.top + 8.0);
    }

    for line in &placed.lines {
        let at = |indent: f64| (left + PAD + indent, placed.top + line.y);
        match line.kind {
            LineKind::Action => {
                label(out, at(BADGE), ACTION_SIZE, "font-weight=\"700\"", &line.text)
            }
            LineKind::Change => {
                let (name, value) = line.text.split_at(line.name_len);
                let spans = [(FAINT, name), (ADDED, value)];
                elements::mono_spans(out, at(0.0), &spans);
            }
            LineKind::InFlight => mono(out, at(0.0), FAINT, &line.text),
            LineKind::Violation => {
                label(out, at(0.0), NOTE_SIZE, "fill=\"#ffffff\" font-weight=\"700\"", &line.text);
            }
        }
    }
}

/// The coloured background of the lines that describe the violation.
fn violation_banner(out: &mut String, placed: &StepBox, left: f64, box_width: f64) {
    if let Some(first) = placed.lines.iter().find(|line| line.kind == LineKind::Violation) {
        let top = placed.top + first.y - NOTE_SIZE - 6.0;
        let height = placed.top + placed.height - top;
        rect(out, (left, top, box_width, height), 4.0, VIOLATION, "");
    }
}

/// Draws the lightning bolt that marks a fault.
fn fault_icon(out: &mut String, x: f64, y: f64) {
    let path = "m8 0 -8 11 h5 l-2 9 8 -12 h-5 z";
    let _ = writeln!(
        out,
        "<path transform=\"translate({x:.1} {y:.1})\" d=\"{path}\" fill=\"{FAULT}\" \
         stroke=\"{TEXT_COLOUR}\" stroke-width=\"1\"/>"
    );
}

/// Draws the legend for abbreviations and the replay command. Returns the height of the whole picture.
fn footer(out: &mut String, run: &Run, layout: &Layout) -> f64 {
    let mut y = layout.bottom + 16.0;
    if run.steps.is_empty() {
        label(out, (MARGIN, y), 13.0, &format!("fill=\"{FAINT}\""), "This run has no steps.");
        y += 24.0;
    }

    let columns = ((layout.width - 2.0 * MARGIN) / (12.0 * 0.56)) as usize;
    for line in wrap(&run.notation, columns) {
        label(out, (MARGIN, y), 12.0, &format!("fill=\"{FAINT}\""), &line);
        y += 17.0;
    }

    if !run.replay.is_empty() {
        let area = (MARGIN, y, layout.width - 2.0 * MARGIN, 30.0);
        rect(out, area, 4.0, "#eef1f4", "");
        let columns = ((layout.width - 2.0 * MARGIN - 24.0) / (NOTE_SIZE * 0.605)) as usize;
        let command = format!("$ {}", one_line(&run.replay));
        mono(out, (MARGIN + 12.0, y + 19.0), TEXT_COLOUR, &shorten(&command, columns));
        y += 46.0;
    }
    y + 8.0
}
