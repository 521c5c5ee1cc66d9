//! Formats states, actions and traces as text.

use crate::{
    system::{Envelope, Receivers, System},
    trace::{Action, Stage, SystemState, Trace},
};
use std::fmt::{self, Write};

impl Receivers {
    fn describe<S: System>(self, system: &S) -> String {
        match self {
            Receivers::Node(node) => system.node_name(node),
            Receivers::Any { first, end } => {
                format!("any of {} to {}", system.node_name(first), system.node_name(end - 1))
            }
        }
    }
}

impl<M: fmt::Debug> Envelope<M> {
    /// The message with its sender and receiver, on one line.
    pub fn describe<S: System<Message = M>>(&self, system: &S) -> String {
        let src = system.node_name(self.src);
        let to = self.to.describe(system);
        format!("{src} -> {to}: {:?}", self.message)
    }
}

impl<M: fmt::Debug, E: fmt::Debug> Action<M, E> {
    /// The action on one line.
    pub fn describe<S: System<Message = M, Event = E>>(&self, system: &S) -> String {
        match self {
            Action::Deliver { envelope, node } => {
                let src = system.node_name(envelope.src);
                let receiver = system.node_name(*node);
                format!("{src} -> {receiver}: {:?}", envelope.message)
            }
            Action::Fire { node, event } => format!("{}: {event:?}", system.node_name(*node)),
            Action::Drop(envelope) => format!("lost: {}", envelope.describe(system)),
            Action::LoseAll => "everything in flight is lost".to_owned(),
        }
    }
}

impl<S: System> SystemState<S> {
    /// Writes a line for each node and each message in flight.
    pub fn write(&self, system: &S, out: &mut impl Write) -> fmt::Result {
        for (node, local) in self.locals.iter().enumerate() {
            writeln!(out, "{}: {local:?}", system.node_name(node))?;
        }
        for envelope in &self.in_flight {
            writeln!(out, "in flight: {}", envelope.describe(system))?;
        }
        Ok(())
    }

    /// Describes the differences in `after`, with a line for each node and message.
    pub fn difference(&self, after: &SystemState<S>, system: &S) -> String {
        let mut lines = Vec::new();
        for (node, (old, new)) in self.locals.iter().zip(&after.locals).enumerate() {
            if old != new {
                let name = system.node_name(node);
                lines.push(format!("{name} was {old:?}\n{name} is  {new:?}"));
            }
        }

        let mut sent: Vec<_> = after.in_flight.iter().collect();
        for envelope in &self.in_flight {
            match sent.iter().position(|new| *new == envelope) {
                Some(at) => drop(sent.swap_remove(at)),
                None => lines.push(format!("gone: {}", envelope.describe(system))),
            }
        }
        lines.extend(sent.iter().map(|new| format!("sent: {}", new.describe(system))));

        lines.join("\n")
    }
}

impl<S: System> Trace<S> {
    /// Describes the whole trace: each action on a line, followed by its changes.
    pub fn describe(&self, system: &S) -> String {
        let mut text = String::new();
        let mut number = 0;
        for step in &self.steps {
            number += usize::from(step.stage == Stage::Chosen);
            let label = match step.stage {
                Stage::Chosen => format!("{number}."),
                Stage::Eager => "at once:".to_owned(),
                Stage::Fair => "fair:".to_owned(),
            };
            let action = match &step.action {
                // The message was ignored, not lost, because a fair continuation delivers every message once.
                Action::Drop(envelope) if step.stage == Stage::Fair => {
                    format!("ignored: {}", envelope.describe(system))
                }
                action => action.describe(system),
            };

            text.push_str(&format!("{label} {action}\n"));
            for line in step.before.difference(&step.after, system).lines() {
                text.push_str(&format!("     {line}\n"));
            }
        }

        if self.is_endless {
            text.push_str("and so on, forever\n");
        }
        text
    }
}
