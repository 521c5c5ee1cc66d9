//! Draws a run for the terminal: the sequence diagram at the left, and the effects of each step at the
//! right.
//!
//! `canvas.rs` draws the diagram, with one *lane* for each participant. This file adds all text around it.

use crate::{
    Change, Run, RunOutcome, RunStep, StepKind,
    canvas::{Canvas, Span, Style},
    width::{one_line, shorten, width, wrap},
};

/// How a run is drawn for a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TextStyle {
    /// The width of the terminal in columns. Values below 60 count as 60. Only the replay command and a
    /// diagram with many lanes can exceed it.
    pub width: usize,
    /// Whether to use ANSI colours. It is up to the caller to check `NO_COLOR` and whether the output is a
    /// terminal.
    pub colour: bool,
    /// Whether to draw with ASCII characters alone. Labels stay as they are.
    pub ascii: bool,
}

impl TextStyle {
    /// Unicode without colours.
    pub fn plain(width: usize) -> Self {
        TextStyle { width, colour: false, ascii: false }
    }
}

/// Columns of the step number and the space after it.
const NUMBER_WIDTH: usize = 5;

/// The number of rows after which the names of the lanes are printed again, before the next step.
const HEADING_INTERVAL: usize = 45;

/// Values wider than this many columns are truncated. The JSON format contains them in full.
const VALUE_WIDTH_MAX: usize = 160;

/// Renders a run as a sequence diagram with one column per lane, and notes beside each step.
///
/// Only changes appear under each step. The last line is the command that replays the run, without line
/// breaks.
pub fn text(run: &Run, style: &TextStyle) -> String {
    let style = TextStyle { width: style.width.max(60), ..*style };
    let mut page = Page { style, text: String::new() };

    preamble(&mut page, run);
    diagram(&mut page, run);
    legend(&mut page, run);

    if !run.notation.is_empty() {
        page.field("Notation", Style::Dim, "", &run.notation);
        page.line(&[]);
    }
    if !run.replay.is_empty() {
        page.line(&[(Style::Bold, "Replay".to_owned())]);
        page.line(&[(Style::Plain, format!("  {}", one_line(&run.replay)))]);
    }
    page.text
}

/// The output buffer, and the style in which lines are appended to it.
struct Page {
    style: TextStyle,
    text: String,
}

impl Page {
    fn line(&mut self, spans: &[Span]) {
        let mut line = String::new();
        for same_style in spans.chunk_by(|(one, _), (other, _)| one == other) {
            let style = same_style[0].0;
            let text: String = same_style.iter().map(|(_, text)| text.as_str()).collect();
            let code = match style {
                _ if !self.style.colour || text.trim().is_empty() => None,
                Style::Plain => None,
                Style::Bold => Some("1"),
                Style::Dim => Some("2"),
                Style::Arrow => Some("36"),
                Style::Bad => Some("1;31"),
                Style::Warn => Some("33"),
                Style::Good => Some("32"),
            };
            match code {
                Some(code) => line += &format!("\x1b[{code}m{text}\x1b[0m"),
                None => line += &text,
            }
        }

        self.text += line.trim_end();
        self.text.push('\n');
    }

    /// Appends `name` with the wrapped `text` beside it, unless the text is empty. `mark` is a bullet or
    /// symbol before the first line.
    fn field(&mut self, name: &str, style: Style, mark: &str, text: &str) {
        let hanging = " ".repeat(width(mark));
        for (row, line) in wrap(text, self.style.width - 9 - width(mark)).into_iter().enumerate() {
            let (name, mark) = if row == 0 { (name, mark) } else { ("", hanging.as_str()) };
            self.line(&[(Style::Dim, format!("{name:<9}")), (style, format!("{mark}{line}"))]);
        }
    }

    fn symbol(&self, unicode: &'static str, ascii: &'static str) -> &'static str {
        if self.style.ascii { ascii } else { unicode }
    }
}

fn preamble(page: &mut Page, run: &Run) {
    for line in wrap(&run.title, page.style.width) {
        page.line(&[(Style::Bold, line)]);
    }
    page.field("Model", Style::Plain, "", &run.model);
    page.field("Property", Style::Plain, "", &run.claim);

    let (mark, style) = match run.outcome {
        RunOutcome::Violated => (page.symbol("✖ ", "! "), Style::Bad),
        RunOutcome::Witnessed => (page.symbol("✔ ", ""), Style::Good),
        RunOutcome::Recorded => ("", Style::Plain),
    };
    page.field("Verdict", style, mark, &run.verdict);
    let bullet = page.symbol("• ", "- ");
    for (index, reason) in run.explain.iter().enumerate() {
        page.field(if index == 0 { "Why" } else { "" }, Style::Plain, bullet, reason);
    }

    if !page.text.is_empty() {
        page.line(&[]);
    }
}

fn diagram(page: &mut Page, run: &Run) {
    if run.lanes.is_empty() || run.steps.is_empty() {
        page.line(&[(Style::Dim, "This run has no steps.".to_owned())]);
        page.line(&[]);
        return;
    }

    let spacing =
        (page.style.width.saturating_sub(NUMBER_WIDTH + 45) / run.lanes.len()).clamp(5, 10);
    let mut canvas = Canvas::new(run, spacing, page.style.ascii);
    let notes_width = page.style.width.saturating_sub(canvas.width() + 1 + NUMBER_WIDTH).max(25);

    let mut rows_since_heading = HEADING_INTERVAL;
    for (index, step) in run.steps.iter().enumerate() {
        if rows_since_heading >= HEADING_INTERVAL {
            page.line(&heading(run, &canvas, spacing));
            rows_since_heading = 0;
        }

        let mut notes = separator(run, index, notes_width);
        let mut rows = vec![canvas.quiet_row(); notes.len()];
        rows.extend(canvas.step_rows(index));
        notes.extend(step_notes(page, run, &canvas, index, step, notes_width));
        while rows.len() < notes.len() {
            rows.push(canvas.quiet_row());
        }
        notes.resize(rows.len(), Vec::new());

        rows_since_heading += rows.len();
        for (mut row, note) in rows.into_iter().zip(notes) {
            row.push((Style::Plain, " ".to_owned()));
            row.extend(note);
            page.line(&row);
        }
    }
    page.line(&canvas.quiet_row());
    page.line(&[]);
}

/// The names of the lanes above their lifelines.
fn heading(run: &Run, canvas: &Canvas, spacing: usize) -> Vec<Span> {
    let mut line = String::new();
    for (index, lane) in run.lanes.iter().enumerate() {
        let name = shorten(&one_line(&lane.name), spacing - 1);
        let start = canvas.column(index) - (width(&name).saturating_sub(1) / 2).min(2);
        line += &" ".repeat(start.saturating_sub(width(&line)));
        line += &name;
    }
    vec![(Style::Bold, line)]
}

/// Returns the lines before a step: a caption if it begins the run's fault-free end or its endless loop, and
/// otherwise one empty line.
fn separator(run: &Run, index: usize, columns: usize) -> Vec<Vec<Span>> {
    match run.part_beginning_at(index) {
        Some(part) => indent(wrap(&format!("{part}:"), columns), Style::Warn),
        None => vec![Vec::new()],
    }
}

/// Returns the lines at the right of a step: its action, changes, messages and violations.
fn step_notes(
    page: &Page,
    run: &Run,
    canvas: &Canvas,
    index: usize,
    step: &RunStep,
    columns: usize,
) -> Vec<Vec<Span>> {
    let mut notes = action(run, canvas, index, step, columns);
    let names = step.changes.iter().map(|change| width(change.display_name()));
    let name_width = names.max().unwrap_or(0).min((columns / 2).max(18));
    for change in &step.changes {
        notes.extend(change_lines(page, change, name_width, columns));
    }

    for sends in sends(run, canvas, index) {
        notes.extend(indent(wrap(&sends, columns), Style::Arrow));
    }
    if let Some(violates) = &step.violates {
        let mark = page.symbol("✖", "!!");
        notes.extend(indent(wrap(&format!("{mark} VIOLATED: {violates}"), columns), Style::Bad));
    }
    notes
}

fn action(
    run: &Run,
    canvas: &Canvas,
    index: usize,
    step: &RunStep,
    columns: usize,
) -> Vec<Vec<Span>> {
    let style = match step.kind {
        StepKind::Action | StepKind::Start => Style::Bold,
        StepKind::Fault => Style::Warn,
        StepKind::Loss => Style::Bad,
    };

    let sent_at = canvas.received_by(index).and_then(|message_path| message_path.sent_at);
    let from = match sent_at.filter(|sent| sent + 1 != index) {
        Some(sent) => format!(" (sent at step {})", run.step_number(sent)),
        None => String::new(),
    };
    // Actions of the network belong to no lane.
    let subject = if step.kind == StepKind::Loss { "" } else { run.lane_name(step.lane) };
    let lines = wrap(&format!("{subject} {}{from}", step.action), columns);

    let number = |row: usize| match row {
        0 => format!("{:>3}  ", run.step_number(index)),
        _ => " ".repeat(NUMBER_WIDTH),
    };
    let line = |(row, line): (usize, String)| vec![(Style::Bold, number(row)), (style, line)];
    lines.into_iter().enumerate().map(line).collect()
}

fn change_lines(page: &Page, change: &Change, name_width: usize, columns: usize) -> Vec<Vec<Span>> {
    let arrow = page.symbol("→", "->");
    let value = |value: &str| shorten(&one_line(value), VALUE_WIDTH_MAX);
    let description = match (&change.before, &change.after) {
        (Some(before), Some(after)) => format!("{} {arrow} {}", value(before), value(after)),
        (None, Some(after)) => format!("+ {}", value(after)),
        (Some(before), None) => format!("- {}", value(before)),
        (None, None) => "changes".to_owned(),
    };

    let name = shorten(&one_line(change.display_name()), name_width.max(1));
    let name = format!("{name}{}  ", " ".repeat(name_width.saturating_sub(width(&name))));
    let lines = wrap(&description, columns.saturating_sub(width(&name)).max(12));
    let line = |(row, line): (usize, String)| {
        let name = if row == 0 { name.clone() } else { " ".repeat(width(&name)) };
        vec![(Style::Plain, " ".repeat(NUMBER_WIDTH)), (Style::Dim, name), (Style::Good, line)]
    };
    lines.into_iter().enumerate().map(line).collect()
}

/// Returns one line per distinct message: "sends LABEL to rm1 (received at step 4), rm2 (does not arrive)".
fn sends(run: &Run, canvas: &Canvas, index: usize) -> Vec<String> {
    let mut sends: Vec<(&str, Vec<String>)> = Vec::new();
    for message_path in canvas.sent_by(index) {
        let to = message_path.to.map_or("any replica", |lane| run.lane_name(lane));
        let to = format!("{to} ({})", message_path.describe_end(run));
        match sends.iter_mut().find(|(label, _)| *label == message_path.label) {
            Some((_, addressees)) => addressees.push(to),
            None => sends.push((&message_path.label, vec![to])),
        }
    }
    sends.into_iter().map(|(label, to)| format!("sends {label} to {}", to.join(", "))).collect()
}

fn indent(lines: Vec<String>, style: Style) -> Vec<Vec<Span>> {
    let line = |line| vec![(Style::Plain, " ".repeat(NUMBER_WIDTH)), (style, line)];
    lines.into_iter().map(line).collect()
}

/// Explains the symbols that occur.
fn legend(page: &mut Page, run: &Run) {
    let message_paths = crate::message_paths::message_paths(run);
    let any = |kind| run.steps.iter().any(|step| step.kind == kind);
    let unreceived = || message_paths.iter().filter(|message_path| message_path.ends.is_empty());
    let entries = [
        (!message_paths.is_empty(), page.symbol("╰─▶ message on its way", "+-> message")),
        (any(StepKind::Loss), page.symbol("× lost", "x lost")),
        (unreceived().any(|one| one.is_in_flight), page.symbol("▷ in flight", "> in flight")),
        (
            unreceived().any(|one| !one.is_in_flight),
            page.symbol("▷ does not arrive", "> does not arrive"),
        ),
        (any(StepKind::Fault), page.symbol("◆ fault", "# fault")),
        (
            run.steps.iter().any(|step| step.violates.is_some()),
            page.symbol("✖ violation", "! violation"),
        ),
    ];
    let shown: Vec<&str> =
        entries.iter().filter(|(occurs, _)| *occurs).map(|(_, text)| *text).collect();

    let mut line = String::new();
    for entry in shown {
        if !line.is_empty() && width(&line) + 3 + width(entry) > page.style.width {
            page.line(&[(Style::Dim, std::mem::take(&mut line))]);
        }
        line += if line.is_empty() { "" } else { "   " };
        line += entry;
    }
    if !line.is_empty() {
        page.line(&[(Style::Dim, line)]);
        page.line(&[]);
    }
}
