//! The folded form alone. In a normal search, the compact form runs first, and would hide its wrong passes.

use crate::compact::small_clusters;
use chinwag_models::{
    Transcript,
    clusters::{CLUSTERS, Cluster},
    folded::{Doubt, count_covered_states},
    model::{ClusterModel, Form},
    own_properties::Property,
    search::{Obstacle, Outcome, search, search_workload},
    seeded_bugs::{
        Variant,
        causal::{BUGS, Effect},
    },
    witnesses::SERVED_REQUEST,
};
use chinwag_proto::{
    Destination, Effects, Message, Sender, Timer,
    causal::WaitingQuery,
    node::{Handlers, Input, ReplicaNode, ReplicaState, Steps},
};
use std::sync::Arc;

const THREE_REPLICAS: Cluster = Cluster {
    name: "test",
    witness: SERVED_REQUEST,
    replicas: 3,
    clients: &["write:1@rm0"],
    gossip_in_flight: 1,
    retries: 0,
    features: &[],
};

/// Returns a model that is searched only in the folded form, with the limit of the program `check`.
pub fn folded(cluster: Cluster, variant: Variant) -> ClusterModel {
    ClusterModel {
        form: Form::Folded,
        steps_max: 10_000_000,
        ..ClusterModel::new(cluster, variant)
    }
}

fn doubt(model: &ClusterModel) -> Option<Doubt> {
    match search(model).outcome {
        Outcome::Holds => None,
        Outcome::Unfinished(Obstacle::Doubt(doubt)) => Some(doubt),
        _ => panic!("the folded form either passes or has a doubt"),
    }
}

#[test]
fn correct_protocol_passes() {
    small_clusters().iter().for_each(assert_passes_and_covers);
}

#[test]
#[ignore = "slow: repeats the search of all models"]
fn correct_protocol_passes_in_all_models() {
    CLUSTERS.iter().for_each(assert_passes_and_covers);
}

/// The folded form passes, and each state of the compact form lies inside one of its clouds.
fn assert_passes_and_covers(cluster: &Cluster) {
    assert_eq!(doubt(&folded(*cluster, Variant::CORRECT)), None, "{}", cluster.name);

    let [all, covered] = count_covered_states(&folded(*cluster, Variant::CORRECT));
    assert!(all > 0 && covered == all, "{}: {covered} of {all}", cluster.name);
}

#[test]
fn no_harmful_bug_passes() {
    for (bug, effect) in BUGS {
        let Effect::FailsIn(name) = effect else { continue };

        let doubt = doubt(&folded(Cluster::find(name).unwrap(), Variant::with_bug(bug)));

        assert!(doubt.is_some(), "{bug}");
    }
}

#[test]
fn property_of_a_reader_is_not_passed() {
    let mut model = folded(THREE_REPLICAS, Variant::CORRECT);
    model.own_properties.push(Property::always("false", |_, _| false));

    assert!(matches!(doubt(&model), Some(Doubt::Unsupported(_))));
}

/// From each state, some order of gossip converges, but the order of a continuation does not.
#[test]
fn timer_that_clears_another_acknowledgement_is_not_passed() {
    let model = edited(Edit::ClearsOtherAcknowledgements);

    let compact = search(&ClusterModel { form: Form::Compact, ..model.clone() });

    assert!(matches!(compact.outcome, Outcome::Violated(_)));
    assert_eq!(doubt(&model), Some(Doubt::Suspicion));
}

#[test]
fn bug_that_needs_overtaken_gossip_is_not_passed() {
    let model = edited(Edit::PanicsAtOvertakenGossip);

    let compact = search(&ClusterModel { form: Form::Compact, ..model.clone() });

    assert!(matches!(compact.outcome, Outcome::Holds), "one message in flight is never overtaken");
    assert_eq!(doubt(&model), Some(Doubt::Suspicion));
}

#[test]
fn weaker_search_after_a_doubt_is_no_pass() {
    let fastest = || ClusterModel { form: Form::Fastest, ..edited(Edit::PanicsAtOvertakenGossip) };
    let mut with_property = fastest();
    with_property.own_properties.push(Property::always("needs the plain form", |_, _| true));
    let mut wider = fastest();
    wider.cluster.gossip_in_flight = 2;

    let outcomes = [search(&fastest()), search(&with_property), search_workload(&fastest())]
        .map(|report| report.outcome);

    for outcome in outcomes {
        assert!(matches!(outcome, Outcome::Unfinished(Obstacle::Doubt(Doubt::Suspicion))));
    }
    assert!(matches!(search_workload(&wider).outcome, Outcome::Violated(_)));
}

/// The violation ends with the delivery of the answer, which belongs to the same step of the folded form.
#[test]
fn state_before_an_urgent_delivery_is_judged() {
    let cluster = Cluster { replicas: 1, clients: &["read"], ..THREE_REPLICAS };

    assert_eq!(doubt(&edited_in(cluster, Edit::KeepsAnsweredQueries)), Some(Doubt::Suspicion));
}

#[test]
fn steps_outside_the_arguments_are_not_passed() {
    assert!(matches!(doubt(&edited(Edit::RepliesAtEachTimer)), Some(Doubt::Unsupported(_))));
}

#[test]
fn unusual_timers_are_judged_without_rounds() {
    assert_eq!(doubt(&edited(Edit::StopsItsTimer)), Some(Doubt::Suspicion));
    assert_eq!(doubt(&edited(Edit::GossipsToAllAtEachTimer)), None);
}

fn edited(edit: Edit) -> ClusterModel {
    edited_in(Cluster { clients: &["write:1@rm0 write:2@rm0"], ..THREE_REPLICAS }, edit)
}

fn edited_in(cluster: Cluster, edit: Edit) -> ClusterModel {
    let mut model = folded(cluster, Variant::CORRECT);
    for actor in &mut model.system.actors {
        actor.steps = Arc::new(edit);
    }
    model
}

#[derive(Clone, Copy, Debug)]
enum Edit {
    ClearsOtherAcknowledgements,
    PanicsAtOvertakenGossip,
    KeepsAnsweredQueries,
    StopsItsTimer,
    GossipsToAllAtEachTimer,
    RepliesAtEachTimer,
}

impl Steps<Transcript> for Edit {
    fn replica(
        &self,
        node: &ReplicaNode,
        state: &mut ReplicaState<Transcript>,
        input: Input<Transcript>,
    ) -> Effects<Transcript> {
        let mut fx = Handlers.replica(node, state, input.clone());

        match (self, input) {
            (Self::ClearsOtherAcknowledgements, Input::Timer(Timer::Gossip { .. })) => {
                state.causal.pending_acks.fill(false);
            }
            (
                Self::PanicsAtOvertakenGossip,
                Input::Message(Sender::Replica(from), Message::Gossip(gossip)),
            ) => {
                assert!(
                    gossip.ts.covers(&state.causal.timestamp_table[from.index()]),
                    "on purpose"
                );
            }
            (Self::KeepsAnsweredQueries, Input::Message(_, Message::Query { id, prev, query })) => {
                state.causal.waiting.insert(id, WaitingQuery { prev, query });
            }
            (Self::StopsItsTimer, Input::Timer(_)) => fx.start_timers.clear(),
            (Self::GossipsToAllAtEachTimer, Input::Timer(Timer::Gossip { to: first })) => {
                for &to in node.partners.iter().filter(|to| **to != first) {
                    fx.sends.extend(
                        Handlers.replica(node, state, Input::Timer(Timer::Gossip { to })).sends,
                    );
                }
            }
            (Self::RepliesAtEachTimer, Input::Timer(_)) => {
                for (id, _) in state.durable.executed() {
                    let ts = state.durable.value_ts().clone();
                    let reply = Message::UpdateReply { id, ts, decided: None };
                    fx.sends.push((Destination::FrontEnd(id.client), reply));
                }
            }
            _ => {}
        }
        fx
    }
}
