//! Computes the pixel positions of the boxes and arrows in the SVG diagram. The other modules draw them.
//!
//! Each step is a box on its participant's lifeline, and time runs downwards. Two kinds of space stay free
//! for arrows: a horizontal *band* above each step that receives a message, and the gaps between the lanes.

use crate::{
    Change, Run, RunStep,
    message_paths::{MessagePath, message_paths},
    width::{one_line, shorten, wrap_at_most},
};

/// Space around the picture.
pub const MARGIN: f64 = 32.0;
/// Font size of notes, which are monospaced, and the height of their lines.
pub const NOTE_SIZE: f64 = 11.0;
const NOTE_LINE: f64 = 15.0;
/// Font size of actions and the height of their lines.
pub const ACTION_SIZE: f64 = 12.5;
const ACTION_LINE: f64 = 16.0;
/// Estimated character widths as fractions of the font size, for the monospaced and the bold sans-serif font.
const MONO_CHAR_WIDTH: f64 = 0.605;
const SANS_CHAR_WIDTH: f64 = 0.66;
/// Inner margin of a box.
pub const PAD: f64 = 10.0;
/// Space that the number of a step takes from the first line of its action.
pub const BADGE: f64 = 24.0;
/// Maximum number of changes listed in one box. The rest are summarised by their count.
const CHANGES_MAX: usize = 8;
/// Height of the band above a step that receives a message.
const BAND: f64 = 46.0;
/// Height of the band above a step that begins the run's fault-free end or its endless loop.
pub const PART_BAND: f64 = 62.0;

/// The route of one message.
pub struct Arrow {
    pub points: Vec<(f64, f64)>,
    pub label: String,
    pub end: ArrowEnd,
}

/// How an arrow ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ArrowEnd {
    /// The message was received.
    Received,
    /// The message was lost, so the arrow stops short of the receiver.
    Lost,
    /// The message is still in flight when the run ends.
    InFlight,
}

/// The positions of all parts of a diagram, in pixels.
pub struct Layout {
    lanes: usize,
    pub width: f64,
    /// Distance of two lifelines.
    pub spacing: f64,
    pub box_width: f64,
    /// The top of the lifelines.
    pub top: f64,
    /// The lower end of the lifelines.
    pub bottom: f64,
    pub boxes: Vec<StepBox>,
    pub arrows: Vec<Arrow>,
}

/// The box of one step.
pub struct StepBox {
    /// The horizontal centre.
    pub x: f64,
    pub top: f64,
    pub height: f64,
    pub lines: Vec<Line>,
}

/// A line of text in a box.
pub struct Line {
    /// Offset of its base line from the top of the box.
    pub y: f64,
    pub kind: LineKind,
    /// The number of bytes at the start of `text` that name the changed field. They get their own colour.
    pub name_len: usize,
    pub text: String,
}

/// The content of a line in a box.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LineKind {
    Action,
    Change,
    InFlight,
    Violation,
}

impl Layout {
    /// Places the steps of `run` below `top`.
    pub fn new(run: &Run, top: f64) -> Self {
        let lanes = run.lanes.len().max(1) as f64;
        let spacing = (1216.0 / lanes).clamp(240.0, 360.0);
        let mut layout = Layout {
            lanes: run.lanes.len(),
            width: (2.0 * MARGIN + lanes * spacing).max(860.0),
            spacing,
            box_width: spacing - 64.0,
            top,
            bottom: top,
            boxes: Vec::new(),
            arrows: Vec::new(),
        };

        let message_paths = message_paths(run);
        for (index, step) in run.steps.iter().enumerate() {
            let y = layout.next_top(run, index);
            let sent =
                message_paths.iter().filter(|message_path| message_path.sent_at == Some(index));
            let placed = layout.place(run, step, y, sent);
            layout.bottom = layout.bottom.max(y + placed.height);
            layout.boxes.push(placed);
        }
        layout.bottom += 30.0;

        let arrows = message_paths
            .iter()
            .flat_map(|message_path| layout.arrows_for(run, message_path, &message_paths));
        layout.arrows = arrows.collect();
        layout
    }

    /// Returns the x coordinate of a lane's lifeline.
    ///
    /// A lane that does not exist stands at the right edge.
    pub fn x(&self, lane: usize) -> f64 {
        MARGIN + self.spacing * (lane.min(self.lanes) as f64 + 0.5)
    }

    /// Returns the position of the next step: below all others if it receives a message, otherwise beside
    /// the previous steps of other participants.
    fn next_top(&self, run: &Run, index: usize) -> f64 {
        let step = &run.steps[index];
        if run.part_beginning_at(index).is_some() {
            return self.bottom + PART_BAND;
        }

        let x = self.x(step.lane);
        let bottoms_in_lane = self
            .boxes
            .iter()
            .filter(|placed| placed.x == x)
            .map(|placed| placed.top + placed.height);
        match self.boxes.last() {
            Some(_) if step.received.is_some() => self.bottom + BAND,
            None => self.top + if step.received.is_some() { BAND } else { 20.0 },
            Some(last) => {
                bottoms_in_lane.fold(last.top + 36.0, |lowest, bottom| lowest.max(bottom + 20.0))
            }
        }
    }

    /// Lays out the box of one step. `sent` are the messages that the step sends.
    fn place<'f>(
        &self,
        run: &Run,
        step: &RunStep,
        top: f64,
        sent: impl Iterator<Item = &'f MessagePath>,
    ) -> StepBox {
        let columns = |size: f64, width: f64, reserved: f64| {
            ((self.box_width - 2.0 * PAD - reserved) / (size * width)).max(8.0) as usize
        };
        let note_columns = columns(NOTE_SIZE, MONO_CHAR_WIDTH, 0.0);

        let mut lines = Lines { y: PAD - 3.0, lines: Vec::new() };
        let action = wrap_at_most(&step.action, columns(ACTION_SIZE, SANS_CHAR_WIDTH, BADGE), 4);
        lines.extend(LineKind::Action, ACTION_LINE, action);
        lines.y += 3.0;

        for change in step.changes.iter().take(CHANGES_MAX) {
            lines.change(change, note_columns);
        }
        if step.changes.len() > CHANGES_MAX {
            let more = format!("and {} more changes", step.changes.len() - CHANGES_MAX);
            lines.extend(LineKind::Change, NOTE_LINE, vec![more]);
        }

        for message_path in sent.filter(|message_path| message_path.ends.is_empty()) {
            let to = message_path.to.map_or("any replica", |lane| run.lane_name(lane));
            let text =
                format!("{} to {to}: {}", message_path.label, message_path.describe_end(run));
            lines.extend(LineKind::InFlight, NOTE_LINE, wrap_at_most(&text, note_columns, 4));
        }

        if let Some(violates) = &step.violates {
            lines.y += 9.0;
            let text = format!("VIOLATED: {violates}");
            let wrapped = wrap_at_most(&text, columns(NOTE_SIZE, SANS_CHAR_WIDTH + 0.02, 0.0), 6);
            lines.extend(LineKind::Violation, NOTE_LINE, wrapped);
        }

        StepBox { x: self.x(step.lane), top, height: lines.y + PAD, lines: lines.lines }
    }
}

/// Collects the lines of a box from top to bottom. `y` is the baseline of the last one.
struct Lines {
    y: f64,
    lines: Vec<Line>,
}

impl Lines {
    fn extend(&mut self, kind: LineKind, height: f64, texts: Vec<String>) {
        for text in texts {
            self.y += height;
            self.lines.push(Line { y: self.y, kind, name_len: 0, text });
        }
    }

    fn change(&mut self, change: &Change, columns: usize) {
        let name = shorten(&one_line(change.display_name()), columns);
        let first = self.lines.len();
        self.extend(LineKind::Change, NOTE_LINE, change_lines(&name, change, columns));
        if let Some(line) = self.lines.get_mut(first).filter(|line| line.text.starts_with(&name)) {
            line.name_len = name.len();
        }
    }
}

fn change_lines(name: &str, change: &Change, columns: usize) -> Vec<String> {
    let what = match (&change.before, &change.after) {
        (Some(before), Some(after)) => format!("{before} → {after}"),
        (None, Some(after)) => format!("+ {after}"),
        (Some(before), None) => format!("− {before}"),
        (None, None) => "changes".to_owned(),
    };
    wrap_at_most(&format!("{name} {what}"), columns, 3)
}
