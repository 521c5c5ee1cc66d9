//! Texts of the steps of a model, and the steps that follow by themselves.

use chinwag_catalogue::{
    engine::{Envelope, Receivers, System as _},
    system::{NodeEvent, System},
};
use chinwag_proto::Timer;
use chinwag_runs::explain::{self, Action, Snapshot};

/// Describes an action in one line.
pub fn describe(system: &System, action: &Action) -> String {
    let names: Vec<_> = (0..system.nodes()).map(|node| system.node_name(node)).collect();
    let way = |envelope: &Envelope<_>| explain::describe_envelope(envelope, &names);
    match action {
        Action::Deliver { envelope, node } => {
            way(&Envelope { to: Receivers::Node(*node), ..envelope.clone() })
        }
        Action::Fire { node, event: NodeEvent::Timer(Timer::Gossip { to }) } => {
            format!("{} gossips to {to:?}", names[*node])
        }
        Action::Fire { node, event: NodeEvent::Timer(Timer::Retry { number }) } => {
            format!("{} repeats #{number}", names[*node])
        }
        Action::Fire { node, event: NodeEvent::Crash } => format!("{} crashes", names[*node]),
        Action::Fire {
            node,
            event: event @ (NodeEvent::Membership(_) | NodeEvent::Timer(Timer::Order)),
        } => {
            format!("{} {}", names[*node], explain::describe_event(event))
        }
        Action::Drop(envelope) => format!("lost: {}", way(envelope)),
        Action::LoseAll => "everything under way is lost".to_owned(),
    }
}

/// Returns whether this is the delivery of a message that arrives at once in this state.
pub fn is_eager(system: &System, state: &Snapshot, action: &Action) -> bool {
    match action {
        Action::Deliver { envelope, node } if system.rules().eager => {
            system.is_eager(*node, &state.locals[*node], envelope.src, &envelope.message)
        }
        _ => false,
    }
}
