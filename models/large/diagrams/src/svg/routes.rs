//! Routes the arrows of the SVG diagram around the boxes of the steps, which `layout.rs` has placed.

use super::layout::{Arrow, ArrowEnd, Layout, StepBox};
use crate::{Run, StepKind, message_paths::MessagePath, width::one_line};

impl Layout {
    /// Returns one arrow for each time that a message was received or lost, or a stub if it is still in
    /// flight.
    pub fn arrows_for(
        &self,
        run: &Run,
        message_path: &MessagePath,
        all: &[MessagePath],
    ) -> Vec<Arrow> {
        let label = one_line(&message_path.label);
        if message_path.ends.is_empty() {
            return self.stub(run, message_path, label).into_iter().collect();
        }

        let arrow = |end: &usize| {
            let target = &self.boxes[*end];
            let mut points = match (message_path.from, message_path.sent_at) {
                (Some(from), Some(sent_at)) if self.x(from) != target.x => {
                    self.route(run, message_path, from, sent_at, *end, all)
                }
                // A message to its own sender needs no arrow, because the actions describe it.
                (Some(_), Some(_)) => return None,
                (Some(from), None) if self.x(from) != target.x => {
                    let away = (self.x(from) - target.x).signum() * (self.spacing / 2.0 + 20.0);
                    vec![(target.x + away, target.top - 44.0), (target.x, target.top)]
                }
                (None, _) | (_, None) => {
                    vec![(target.x - self.spacing * 0.4, target.top - 40.0), (target.x, target.top)]
                }
            };

            let lost = run.steps[*end].kind == StepKind::Loss;
            if lost {
                shorten_last_segment(&mut points, 0.82);
            }
            let end = if lost { ArrowEnd::Lost } else { ArrowEnd::Received };
            Some(Arrow { points, label: label.clone(), end })
        };
        message_path.ends.iter().filter_map(arrow).collect()
    }

    /// Returns a short arrow at the sender, for a message that is still in flight when the run ends.
    fn stub(&self, run: &Run, message_path: &MessagePath, label: String) -> Option<Arrow> {
        let sender = &self.boxes[message_path.sent_at?];
        let direction = if message_path.points_right(run)? { 1.0 } else { -1.0 };
        let start =
            (sender.x + direction * self.box_width / 2.0, sender.top + sender.height - 14.0);
        let points = vec![start, (start.0 + direction * 40.0, start.1 + 10.0)];
        Some(Arrow { points, label, end: ArrowEnd::InFlight })
    }

    /// Returns the points of an arrow: a straight line if no box is in the way, and otherwise a detour down
    /// the gap beside the sender's lane.
    fn route(
        &self,
        run: &Run,
        message_path: &MessagePath,
        from: usize,
        sent_at: usize,
        end: usize,
        all: &[MessagePath],
    ) -> Vec<(f64, f64)> {
        let sender = &self.boxes[sent_at];
        let target = &self.boxes[end];
        let start = (self.x(from), sender.top + sender.height);
        let goal = (target.x, target.top);
        if self.is_free(sent_at, end, start, goal) {
            return vec![start, goal];
        }

        let direction = (goal.0 - start.0).signum();
        // Messages that pass through this gap at the same time get parallel vertical tracks.
        let parallel = all.iter().take_while(|other| *other != message_path).filter(|other| {
            let same_side =
                other.destination(run).is_some_and(|to| (to > from) == (direction > 0.0));
            other.from == Some(from) && same_side && other.ends.last() > Some(&sent_at)
        });
        let track = start.0
            + direction * (self.box_width / 2.0 + 12.0 + 9.0 * (parallel.count() % 5) as f64);
        let below = start.1 + 14.0;
        vec![start, (track, below), (track, goal.1 - 38.0), goal]
    }

    /// Returns whether a straight line between two steps avoids the boxes of all other steps.
    fn is_free(&self, sent_at: usize, end: usize, start: (f64, f64), goal: (f64, f64)) -> bool {
        let others = self.boxes[..end].iter().enumerate().filter(|(index, _)| *index != sent_at);
        others.map(|(_, other)| other).all(|other| !other.intersects(start, goal, self.box_width))
    }
}

impl StepBox {
    /// Whether a line passes through the box or close by.
    fn intersects(&self, start: (f64, f64), end: (f64, f64), width: f64) -> bool {
        let top = self.top - 4.0;
        let bottom = self.top + self.height + 4.0;
        if bottom < start.1 || top > end.1 {
            return false;
        }

        let x_at = |y: f64| {
            let y = y.clamp(start.1, end.1);
            start.0 + (end.0 - start.0) * (y - start.1) / (end.1 - start.1)
        };
        let upper = x_at(top);
        let lower = x_at(bottom);
        let reach = width / 2.0 + 6.0;
        upper.min(lower) < self.x + reach && upper.max(lower) > self.x - reach
    }
}

/// Scales the last segment of a line to `fraction` of its length.
fn shorten_last_segment(points: &mut [(f64, f64)], fraction: f64) {
    if let [.., before, last] = points {
        last.0 = before.0 + (last.0 - before.0) * fraction;
        last.1 = before.1 + (last.1 - before.1) * fraction;
    }
}
