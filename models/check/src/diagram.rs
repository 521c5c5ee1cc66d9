//! Draws the sequence diagram of a run for the explorer. `page.rs` writes the text below it.
//!
//! Stateright's own diagram leaves out lost messages, scrolls the names of the actors away, and would take
//! the text of an operation for markup.

use chinwag_models::{
    Checked,
    counterexample::Step,
    model::{Action, ClusterModel, Packet, State, in_flight},
};
use stateright::{Model, actor::Id};

/// The distances between two actors and between two steps, in pixels.
const COLUMN: usize = 70;
const ROW: usize = 22;

/// The width of a character of the labels, in pixels. It is rounded up, because the font is the browser's.
const CHARACTER: usize = 9;

/// A place in the diagram, in pixels.
#[derive(Clone, Copy)]
struct Point {
    x: usize,
    y: usize,
}

impl Point {
    /// Returns the place of an actor after this number of steps.
    fn of(actor: Id, steps: usize) -> Self {
        Self { x: COLUMN / 2 + COLUMN * usize::from(actor), y: ROW / 4 + ROW * steps }
    }
}

/// Returns the diagram as HTML: a line of names that stays in view, and below it a row for each step.
pub fn draw<S: Checked>(model: &ClusterModel<S>, initial: &State<S>, steps: &[Step<S>]) -> String {
    let actors = initial.actor_states.len();
    let height = ROW * (steps.len() + 1);

    let mut names = String::new();
    let mut rows = String::new();
    for actor in (0..actors).map(Id::from) {
        let Point { x, .. } = Point::of(actor, 0);
        names +=
            &format!("<text x='{x}' y='15' class='svg-actor-label'>{}</text>", model.name(actor));
        rows += &format!("<line x1='{x}' x2='{x}' y2='{height}' class='svg-actor-timeline'/>");
    }

    let mut width = COLUMN * actors;
    for (index, step) in steps.iter().enumerate() {
        rows += &mark(&step.action, initial, &steps[..index]);

        let label = format!("{}. {}", index + 1, model.format_action(&step.action));
        let Point { y, .. } = Point::of(Id::from(0), index + 1);
        let x = COLUMN * actors;
        rows += &format!("<text x='{x}' y='{y}' class='svg-event-label'>{}</text>", escape(&label));
        width = width.max(x + CHARACTER * label.chars().count());
    }

    format!(
        "<div class='diagram'><div><svg class='names' width='{width}' height='{ROW}'>{names}</svg>\
         <svg width='{width}' height='{height}'><marker id='arrow' class='svg-event-shape' markerWidth='6' \
         markerHeight='6' refX='6' refY='3' orient='auto'><polygon points='0 0, 6 3, 0 6'/></marker>\
         {rows}</svg></div></div>"
    )
}

/// Returns text as it must be written in HTML.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// Draws the action that follows the `earlier` steps: an arrow, a broken line with a cross, or a dot.
fn mark<S: Checked>(action: &Action<S>, initial: &State<S>, earlier: &[Step<S>]) -> String {
    let now = earlier.len() + 1;
    let line = |from: Point, to: Point, style: &str| {
        format!("<line x1='{}' y1='{}' x2='{}' y2='{}' {style}/>", from.x, from.y, to.x, to.y)
    };

    match action {
        Action::Deliver { src, dst, msg } => {
            let packet = Packet { src: *src, dst: *dst, msg: msg.clone() };
            let from = Point::of(*src, sent_in(&packet, initial, earlier));
            line(from, Point::of(*dst, now), "class='svg-event-line' marker-end='url(#arrow)'")
        }
        Action::Drop(packet) => {
            let from = Point::of(packet.src, sent_in(packet, initial, earlier));
            let Point { x, y } = Point::of(packet.dst, now);

            // The line ends a little before the receiver.
            let x = if from.x < x { x - COLUMN / 3 } else { x + COLUMN / 3 };
            let cross = format!("<text x='{x}' y='{y}' class='lost'>✕</text>");
            line(from, Point { x, y }, "class='lost'") + &cross
        }
        Action::Timeout(actor, _)
        | Action::Crash(actor)
        | Action::Recover(actor)
        | Action::SelectRandom { actor, .. } => {
            let Point { x, y } = Point::of(*actor, now);
            format!("<circle cx='{x}' cy='{y}' r='5' class='svg-event-shape'/>")
        }
    }
}

/// Returns the number of the last step that has sent a packet, or 0 if its sender has done so at the start.
fn sent_in<S: Checked>(packet: &Packet<S>, initial: &State<S>, steps: &[Step<S>]) -> usize {
    let copies_after = |number: usize| {
        let state = steps[..number].last().map_or(initial, |step| &step.state);
        in_flight(state).filter(|other| *other == packet).count()
    };
    (1..=steps.len()).rfind(|&number| copies_after(number) > copies_after(number - 1)).unwrap_or(0)
}
