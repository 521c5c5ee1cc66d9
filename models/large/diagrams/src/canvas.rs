//! Draws the lifelines and arrows of a sequence diagram with box-drawing characters.
//!
//! The line of a message runs from its sender through a *track*, a column beside the sender, down to the
//! row of its receipt. So the diagram shows when it was sent and when it arrived.
//!
//! Each participant has a *lane*, drawn as a vertical *lifeline*. `text.rs` adds the notes beside the
//! diagram.

use crate::{
    Run, StepKind,
    message_paths::{MessagePath, message_paths},
};

const NORTH: u8 = 1;
const EAST: u8 = 2;
const SOUTH: u8 = 4;
const WEST: u8 = 8;

/// The columns left of the first lifeline, which leave room for an arrow whose sender is unknown.
const MARGIN: usize = 2;

/// Emphasis of a piece of text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// No emphasis.
    #[default]
    Plain,
    /// Names and headings.
    Bold,
    /// Background, such as lifelines and old values.
    Dim,
    /// Messages.
    Arrow,
    /// Violations and losses.
    Bad,
    /// Faults and messages in flight.
    Warn,
    /// New values.
    Good,
}

/// A piece of text and its emphasis.
pub type Span = (Style, String);

/// One character of the diagram. `sides` is a bit set of the directions in which lines leave the cell. If
/// there is a `symbol`, it is drawn instead of the lines.
#[derive(Clone, Copy, Default)]
struct Cell {
    sides: u8,
    symbol: Option<char>,
    style: Style,
}

/// The part of the diagram that has been drawn so far.
pub struct Canvas<'a> {
    run: &'a Run,
    /// Columns from one lifeline to the next; at least 5.
    spacing: usize,
    ascii: bool,
    message_paths: Vec<MessagePath>,
    /// The message in each column, as an index into `message_paths`.
    tracks: Vec<Option<usize>>,
}

impl<'a> Canvas<'a> {
    pub fn new(run: &'a Run, spacing: usize, ascii: bool) -> Self {
        let width = MARGIN + run.lanes.len().saturating_sub(1) * spacing + 2;
        Canvas { run, spacing, ascii, message_paths: message_paths(run), tracks: vec![None; width] }
    }

    /// Returns the width of the diagram, in columns.
    pub fn width(&self) -> usize {
        self.tracks.len()
    }

    /// The column of a lifeline.
    pub fn column(&self, lane: usize) -> usize {
        MARGIN + lane * self.spacing
    }

    /// The messages that a step sent.
    pub fn sent_by(&self, step: usize) -> impl Iterator<Item = &MessagePath> {
        self.message_paths.iter().filter(move |message_path| message_path.sent_at == Some(step))
    }

    /// Returns the message that was received or lost in a step.
    pub fn received_by(&self, step: usize) -> Option<&MessagePath> {
        self.message_paths.iter().find(|message_path| message_path.ends.contains(&step))
    }

    /// A row in which nothing happens: lifelines, and messages in flight.
    pub fn quiet_row(&self) -> Vec<Span> {
        self.spans(&self.background())
    }

    /// Returns the rows of the next step: first its received message, then its sent ones. Call it for all
    /// steps in order.
    pub fn step_rows(&mut self, index: usize) -> Vec<Vec<Span>> {
        let step = &self.run.steps[index];
        let mut row = self.background();
        let received =
            self.message_paths.iter().position(|message_path| message_path.ends.contains(&index));
        if let Some(message_path) = received {
            self.draw_end(&mut row, message_path, index);
        }

        if step.lane < self.run.lanes.len() && step.kind != StepKind::Loss {
            let (symbol, style) = match step.kind {
                _ if step.violates.is_some() => ('✖', Style::Bad),
                StepKind::Fault => ('◆', Style::Warn),
                _ => ('●', Style::Bold),
            };
            row[self.column(step.lane)] = Cell { sides: 0, symbol: Some(symbol), style };
        }

        let mut rows = Vec::new();
        let sends: Vec<usize> = self.outgoing(index);
        if received.is_some() && !sends.is_empty() {
            rows.push(self.spans(&row));
            row = self.background();
        }
        for message_path in sends {
            self.draw_send(&mut row, message_path);
        }
        rows.push(self.spans(&row));
        rows
    }

    /// Returns the indices of the messages that a step sends to other lanes, latest arrival first. Tracks are
    /// assigned in this order from the sender outwards, so that arriving messages cross no other track.
    fn outgoing(&self, step: usize) -> Vec<usize> {
        let lane = self.run.steps[step].lane;
        let leaves = |message_path: &MessagePath| {
            message_path.sent_at == Some(step)
                && message_path.from.is_some()
                && message_path.destination(self.run) != Some(lane)
        };

        let mut sends: Vec<usize> = (0..self.message_paths.len())
            .filter(|message_path| leaves(&self.message_paths[*message_path]))
            .collect();
        sends.sort_by_key(|message_path| {
            std::cmp::Reverse(self.message_paths[*message_path].ends.last().copied())
        });
        sends
    }

    /// Returns a row with only the lifelines and the occupied tracks.
    fn background(&self) -> Vec<Cell> {
        let mut row: Vec<Cell> = vec![Cell::default(); self.width()];
        for lane in 0..self.run.lanes.len() {
            row[self.column(lane)] = Cell { sides: NORTH | SOUTH, symbol: None, style: Style::Dim };
        }
        for (cell, track) in row.iter_mut().zip(&self.tracks) {
            if track.is_some() {
                *cell = Cell { sides: NORTH | SOUTH, symbol: None, style: Style::Arrow };
            }
        }
        row
    }

    /// Draws how a message reaches the lane of step `at`, or is lost just before it.
    fn draw_end(&mut self, row: &mut [Cell], message_path: usize, at: usize) {
        let to = self.column(self.run.steps[at].lane);
        if to >= row.len() {
            return;
        }

        let lost = self.run.steps[at].kind == StepKind::Loss;
        let is_last_end = self.message_paths[message_path].ends.last() == Some(&at);
        let track = self.tracks.iter().position(|track| *track == Some(message_path));
        let from = match (track, self.message_paths[message_path].from) {
            (Some(track), _) => {
                row[track].sides = if is_last_end { NORTH } else { NORTH | SOUTH };
                if is_last_end {
                    self.tracks[track] = None;
                }
                track
            }
            (None, Some(lane)) => self.column(lane),
            (None, None) => to - MARGIN,
        };
        if from == to {
            return;
        }

        draw_line(row, from, to);
        let before = if from < to { to - 1 } else { to + 1 };
        let (symbol, style) = if lost {
            ('×', Style::Bad)
        } else {
            (if from < to { '▶' } else { '◀' }, Style::Arrow)
        };
        row[before] = Cell { sides: 0, symbol: Some(symbol), style };
        if lost {
            row[to].sides = NORTH | SOUTH;
            row[to].style = Style::Dim;
        }
    }

    /// Draws a message from its sender to a free track. If it never arrives or no track is free, draws only a
    /// short stub in its direction.
    fn draw_send(&mut self, row: &mut [Cell], message_path: usize) {
        let Some(sender) = self.message_paths[message_path].from else { return };
        let from = self.column(sender);
        let Some(rightwards) = self.message_paths[message_path].points_right(self.run) else {
            return;
        };

        let step_by = |offset: usize| if rightwards { from + offset } else { from - offset };
        let offsets = (2..self.spacing - 1).step_by(2).chain((3..self.spacing - 1).step_by(2));
        let free = offsets.map(step_by).find(|column| self.tracks.get(*column) == Some(&None));

        match free {
            Some(track) if !self.message_paths[message_path].ends.is_empty() => {
                draw_line(row, from, track);
                row[track].sides |= SOUTH;
                self.tracks[track] = Some(message_path);
            }
            _ => {
                let symbol = if rightwards { '▷' } else { '◁' };
                let stub = [step_by(1), step_by(2)];
                // Never overwrite the line of another message. The notes beside the diagram list all sends.
                if stub.iter().all(|column| row[*column].sides == 0) {
                    row[stub[0]] = Cell { sides: EAST | WEST, symbol: None, style: Style::Warn };
                    row[stub[1]] = Cell { sides: 0, symbol: Some(symbol), style: Style::Warn };
                    row[from].sides |= if rightwards { EAST } else { WEST };
                } else if row[stub[0]].sides == 0 {
                    row[stub[0]] = Cell { sides: 0, symbol: Some(symbol), style: Style::Warn };
                }
            }
        }
    }

    fn spans(&self, row: &[Cell]) -> Vec<Span> {
        let draw = |(column, cell): (usize, &Cell)| {
            let track = self.tracks[column].is_some() && cell.sides == NORTH | SOUTH;
            let symbol = cell.symbol.unwrap_or_else(|| line_symbol(cell.sides, track));
            (cell.style, if self.ascii { to_ascii(symbol) } else { symbol }.to_string())
        };
        row.iter().enumerate().map(draw).collect()
    }
}

/// Draws a horizontal line between two columns. Its ends keep the sides they had.
fn draw_line(row: &mut [Cell], from: usize, to: usize) {
    let left = from.min(to);
    let right = from.max(to);
    row[left].sides |= EAST;
    row[right].sides |= WEST;
    for cell in &mut row[left + 1..right] {
        cell.sides |= EAST | WEST;
    }

    for cell in &mut row[left..=right] {
        if cell.symbol.is_none() {
            cell.style = Style::Arrow;
        }
    }
}

/// The box-drawing character whose lines leave by these sides.
fn line_symbol(sides: u8, track: bool) -> char {
    const LINES: [char; 16] =
        [' ', '╵', '╶', '╰', '╷', '│', '╭', '├', '╴', '╯', '─', '┴', '╮', '┤', '┬', '┼'];
    if track { '┊' } else { LINES[usize::from(sides)] }
}

/// Returns the ASCII replacement for a symbol of the diagram.
fn to_ascii(symbol: char) -> char {
    match symbol {
        // A crossing becomes `|`, because `+` would look like a corner.
        '│' | '┼' => '|',
        '┊' => ':',
        '─' => '-',
        '▶' | '▷' => '>',
        '◀' | '◁' => '<',
        '●' => 'o',
        '◆' => '#',
        '✖' => '!',
        '×' => 'x',
        ' ' => ' ',
        _ => '+',
    }
}
