//! Describes a model's actions in one line each, and recognises eager deliveries.
//!
//! A delivery is *eager* if the model performs it immediately instead of interleaving it with other actions.
//! This reduction keeps the state space small.

use crate::counterexample::{self, Action, ModelState};
use chinwag_model_catalogue::{
    model_checker::{Envelope, Receivers, System as _},
    system::{NodeEvent, System},
};
use chinwag_proto::Timer;

/// Describes an action in one line.
pub fn describe(system: &System, action: &Action) -> String {
    let names: Vec<_> = (0..system.nodes()).map(|node| system.node_name(node)).collect();
    let describe_message =
        |envelope: &Envelope<_>| counterexample::describe_envelope(envelope, &names);

    match action {
        Action::Deliver { envelope, node } => {
            describe_message(&Envelope { to: Receivers::Node(*node), ..envelope.clone() })
        }
        Action::Fire { node, event: NodeEvent::Timer(Timer::Gossip { to }) } => {
            format!("{} gossips to {to:?}", names[*node])
        }
        Action::Fire { node, event: NodeEvent::Timer(Timer::Retry { number }) } => {
            format!("{} retries #{number}", names[*node])
        }
        Action::Fire { node, event: NodeEvent::Crash } => format!("{} crashes", names[*node]),
        Action::Fire {
            node,
            event: event @ (NodeEvent::Membership(_) | NodeEvent::Timer(Timer::Order)),
        } => {
            format!("{} {}", names[*node], counterexample::describe_event(event))
        }
        Action::Drop(envelope) => format!("lost: {}", describe_message(envelope)),
        Action::LoseAll => "everything under way is lost".to_owned(),
    }
}

/// Returns whether `action` is an eager delivery in `state`.
pub fn is_eager(system: &System, state: &ModelState, action: &Action) -> bool {
    match action {
        Action::Deliver { envelope, node } if system.model_options().eager => {
            system.is_eager(*node, &state.locals[*node], envelope.src, &envelope.message)
        }
        _ => false,
    }
}
