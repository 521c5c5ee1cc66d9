//! Edits that a reader makes to the properties or to the protocol, none of which may get a wrong pass.

use crate::folded::folded;
use chinwag_models::{
    Transcript,
    assumptions::Samples,
    clusters::{Cluster, Feature},
    counterexample::Counterexample,
    history::History,
    model::{ClusterModel, Form, State, in_flight, replica_state},
    own_properties::Property,
    properties::{AVAILABILITY, CONSISTENCY, FORGETTING, PROGRESS, QUIESCENCE},
    search::{Obstacle, Outcome, search},
    seeded_bugs::Variant,
    validation::validate,
    witnesses::SERVED_REQUEST,
};
use chinwag_proto::{
    Destination, Effects, Message, Refusal, Sender, Timer,
    causal::{Cancel, FrontEnd, FrontEndState, ReplicaId},
    node::{Handlers, Input, ReplicaNode, ReplicaState, Steps},
};
use stateright::{
    Expectation, Model,
    actor::{LossyNetwork, Network},
};
use std::{
    hash::{BuildHasher, Hash, Hasher, RandomState},
    sync::{Arc, atomic::Ordering::Relaxed},
};

const SESSION: Cluster = Cluster {
    name: "test",
    witness: SERVED_REQUEST,
    replicas: 2,
    clients: &["write:1@rm0 read@rm1"],
    gossip_in_flight: 1,
    retries: 0,
    features: &[],
};

/// Returns a model of the correct protocol for each form in which a search can begin.
fn each_form(cluster: Cluster) -> [ClusterModel; 2] {
    [Form::Plain, Form::Fastest]
        .map(|form| ClusterModel { form, ..ClusterModel::new(cluster, Variant::CORRECT) })
}

#[track_caller]
fn counterexample(model: &ClusterModel) -> Counterexample {
    let Outcome::Violated(run) = search(model).outcome else { panic!("no property is violated") };
    *run
}

fn value(state: &State, replica: usize) -> &[u8] {
    &replica_state(state, replica).durable.value().0
}

#[test]
fn false_property_of_a_reader_gets_its_run() {
    let false_properties = [
        Property::always("a table stays zero", |_, state| {
            replica_state(state, 0).causal.timestamp_table[1].weight() == 0
        }),
        // Only a run in which the reply arrives late violates this.
        Property::always("the reply overtakes the gossip", |_, state| {
            let is_reply = |message: &_| matches!(message, Message::UpdateReply { .. });
            value(state, 1).is_empty() || !in_flight(state).any(|sent| is_reply(&sent.msg.0))
        }),
        Property::eventually("rm1 stays empty", |_, state| value(state, 1).is_empty()),
    ];

    for property in false_properties {
        for mut model in each_form(SESSION) {
            model.own_properties.push(property.clone());

            let run = counterexample(&model);

            assert_eq!(run.property(), property.name);
            assert!(run.to_string().contains("rm1: value [1]"), "{run}");
        }
    }
}

#[test]
fn true_properties_of_a_reader_hold() {
    for mut model in each_form(SESSION) {
        model.own_properties = vec![
            Property::always("one update", |_, state| value(state, 1).len() <= 1),
            Property::eventually("it arrives", |_, state| value(state, 1) == [1]),
            Property::sometimes("it is late", |_, state| value(state, 0) != value(state, 1)),
        ];

        assert!(matches!(search(&model).outcome, Outcome::Holds));
    }
}

/// Gossip reaches rm0 only once the faults have stopped.
#[test]
fn invariant_of_a_reader_is_judged_in_continuations() {
    let cluster =
        Cluster { clients: &["write:1@rm1"], features: &[Feature::OneWayLinks], ..SESSION };

    for mut model in each_form(cluster) {
        model
            .own_properties
            .push(Property::always("rm0 is empty", |_, state| value(state, 0).is_empty()));

        assert!(counterexample(&model).to_string().ends_with("is false in this state."));
    }
}

#[test]
fn situation_of_a_reader_must_occur() {
    for mut model in each_form(SESSION) {
        model
            .own_properties
            .push(Property::sometimes("two", |_, state| value(state, 0).len() == 2));

        assert!(matches!(search(&model).outcome, Outcome::Vacuous("two")));
    }
}

#[test]
fn property_that_would_not_be_judged_is_refused() {
    let [mut misplaced, mut ambiguous] = each_form(SESSION);
    misplaced.system = misplaced.system.property(Expectation::Always, "mine", |_, _| false);
    ambiguous.own_properties.push(Property::always(SERVED_REQUEST.name, |_, _| false));

    for (model, name, remedy) in [
        (misplaced, "mine", "models/src/own_properties.rs"),
        (ambiguous, SERVED_REQUEST.name, "Give yours another one"),
    ] {
        let error = validate(&model).unwrap_err();

        assert!(error.contains(name) && error.ends_with(remedy), "{error}");
    }
}

#[test]
fn setting_that_a_form_would_ignore_is_refused() {
    let crashes = Cluster { features: &[Feature::Crashes], ..SESSION };
    let system = |cluster| ClusterModel::new(cluster, Variant::CORRECT).system;

    for (cluster, system, setting) in [
        (SESSION, system(SESSION).max_crashes(1), "max_crashes"),
        (crashes, system(crashes).max_crashes(0), "max_crashes"),
        (crashes, system(crashes).max_crashes(2), "max_crashes"),
        (SESSION, system(SESSION).lossy_network(LossyNetwork::No), "lossy_network"),
        (SESSION, system(SESSION).init_network(Network::new_ordered([])), "init_network"),
        (
            SESSION,
            system(SESSION).within_boundary(|(), state| state.network.len() < 2),
            "within_boundary",
        ),
    ] {
        let model = ClusterModel { system, ..ClusterModel::new(cluster, Variant::CORRECT) };

        let error = validate(&model).unwrap_err();

        assert!(error.starts_with(&format!("undo your change of `{setting}`")), "{error}");
    }
}

#[test]
fn hash_that_ignores_a_field_is_noticed() {
    #[derive(Clone, PartialEq)]
    struct Attempts(u8);
    impl Hash for Attempts {
        fn hash<H: Hasher>(&self, _: &mut H) {}
    }
    let samples = Samples::default();

    let collisions = [0, 0, 1].map(|count| samples.collides(&Attempts(count)));

    assert_eq!(collisions, [false, false, true]);
}

#[test]
fn incomplete_hash_gets_no_verdict() {
    for model in each_form(SESSION) {
        model.progress.assumptions.has_incomplete_hash.store(true, Relaxed);

        assert!(matches!(search(&model).outcome, Outcome::Unfinished(Obstacle::IncompleteHash)));
    }
}

#[test]
fn each_edit_breaks_its_guarantee() {
    let pulls = Cluster { features: &[Feature::Pulls], ..SESSION };
    let retries = Cluster { retries: 1, ..SESSION };
    let crashes = Cluster { features: &[Feature::Crashes], ..SESSION };
    let three_retries = Cluster { replicas: 3, clients: &["write:1@rm0"], ..retries };
    let at_home = Cluster { clients: &["write:1@rm0 read@rm0"], ..SESSION };
    let refused = Cluster { clients: &["write:1@rm1"], features: &[Feature::ReadOnly], ..SESSION };
    let two_writes = Cluster { clients: &["write:1@rm0 write:2@rm0"], ..SESSION };
    let stranger = Cluster { clients: &["write:1@rm0 write:2@rm1", "read@rm1"], ..SESSION };

    for (cluster, edit, guarantee) in [
        (SESSION, Edit::RefusesUpdates, AVAILABILITY),
        (SESSION, Edit::RefusesQueries, AVAILABILITY),
        (SESSION, Edit::AwaitsSecondReply, AVAILABILITY),
        (retries, Edit::PausesUntilSecondReply, AVAILABILITY),
        (at_home, Edit::AppliesOnceEverywhere, AVAILABILITY),
        (crashes, Edit::RetriesQueryWithoutDependencies, CONSISTENCY),
        (SESSION, Edit::AwaitsSecondAnswer, AVAILABILITY),
        (retries, Edit::SendsOnlyAtItsTimer, AVAILABILITY),
        (SESSION, Edit::AsksAgainAfterEachAnswer, QUIESCENCE),
        (pulls, Edit::ReturnsPulls, QUIESCENCE),
        (retries, Edit::RetriesOnlyAt(0), AVAILABILITY),
        (retries, Edit::RetriesOnlyAt(1), AVAILABILITY),
        (three_retries, Edit::RetriesOnlyAt(1), AVAILABILITY),
        (three_retries, Edit::NeverChooses(1), AVAILABILITY),
        (refused, Edit::InsistsAfterRefusal, PROGRESS),
        (two_writes, Edit::KeepsIdentifiersAtOne, FORGETTING),
        (stranger, Edit::AnswersWithBlockedUpdates, CONSISTENCY),
    ] {
        for model in each_form(cluster) {
            let run = counterexample(&edited(model, edit));

            assert_eq!(run.findings[0].violation.breaks, Some(guarantee), "{edit:?}: {run}");
        }
        let folded = search(&edited(folded(cluster, Variant::CORRECT), edit));
        assert!(matches!(folded.outcome, Outcome::Unfinished(_)), "{edit:?}");
    }
}

/// A message goes back and forth until other gossip arrives, which is wasteful but keeps the guarantees.
/// The folded form cannot tell that it ends.
#[test]
fn bouncing_that_a_timer_ends_is_no_violation() {
    let any_replica = Cluster { clients: &["write:1@rm1 read"], ..SESSION };
    let relays =
        Cluster { replicas: 3, clients: &["write:1@rm0"], features: &[Feature::Relays], ..SESSION };

    for (cluster, edit) in
        [(any_replica, Edit::RefusesWhileBehind), (relays, Edit::AcknowledgesAtOnce)]
    {
        let [plain, fastest] = each_form(cluster).map(|model| search(&edited(model, edit)).outcome);

        assert!(matches!(plain, Outcome::Holds), "{edit:?}");
        assert!(matches!(fastest, Outcome::Unfinished(Obstacle::Doubt(_))), "{edit:?}");
    }
}

#[test]
fn client_may_leave_a_refused_update_to_its_timer() {
    let cluster =
        Cluster { clients: &["write:1@rm1 read@rm1"], features: &[Feature::ReadOnly], ..SESSION };

    for model in each_form(cluster) {
        assert!(matches!(search(&edited(model, Edit::IgnoresRefusals)).outcome, Outcome::Holds));
    }
}

#[test]
fn large_counts_give_clients_incarnations_beyond_32_bits() {
    let cluster = Cluster { features: &[Feature::LargeCounts], ..SESSION };

    let start = ClusterModel::new(cluster, Variant::CORRECT).init_states().remove(0);

    let Message::Update(update) = &in_flight(&start).next().unwrap().msg.0 else { panic!() };
    assert!({ update.id.serial.incarnation } > u32::MAX.into());
}

#[test]
fn timer_that_only_counts_its_ticks_is_no_endless_gossip() {
    for model in each_form(SESSION) {
        assert!(matches!(
            search(&edited(model, Edit::GossipsAtEverySecondTick)).outcome,
            Outcome::Holds
        ));
    }
}

#[test]
fn random_handler_gets_no_verdict() {
    let model = edited(folded(SESSION, Variant::CORRECT), Edit::SkipsAGossipAtRandom);

    assert!(matches!(search(&model).outcome, Outcome::Unfinished(Obstacle::Nondeterminism)));
}

#[test]
fn ignored_message_is_recorded_in_the_history() {
    let [mut model, _] = each_form(Cluster { clients: &["read@rm0"], retries: 1, ..SESSION });
    model.system = model.system.record_msg_in(|(), history, arrival| {
        let is_answer = matches!(arrival.msg.0, Message::QueryReply { .. });
        let panic = (is_answer && !history.may_crash).then(|| "a second answer".to_owned());
        is_answer.then(|| History { may_crash: false, panic, ..history.clone() })
    });

    assert!(counterexample(&model).to_string().ends_with("a second answer."));
}

fn edited(mut model: ClusterModel, edit: Edit) -> ClusterModel {
    for actor in &mut model.system.actors {
        actor.steps = Arc::new(edit);
    }
    model
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Edit {
    RefusesUpdates,
    RefusesQueries,
    RefusesWhileBehind,
    /// The origin confirms an update again when it discards the record, and the front end waits for that.
    AwaitsSecondReply,
    /// The front end completes an update with the first reply, but sends nothing more until the second.
    PausesUntilSecondReply,
    /// A replica takes back the execution of an update that it has just accepted.
    AppliesOnceEverywhere,
    RetriesQueryWithoutDependencies,
    AcknowledgesAtOnce,
    AwaitsSecondAnswer,
    SendsOnlyAtItsTimer,
    AsksAgainAfterEachAnswer,
    GossipsAtEverySecondTick,
    SkipsAGossipAtRandom,
    ReturnsPulls,
    IgnoresRefusals,
    InsistsAfterRefusal,
    /// Only rm1 never discards an identifier.
    KeepsIdentifiersAtOne,
    AnswersWithBlockedUpdates,
    /// The front end retries each request at this replica.
    RetriesOnlyAt(u16),
    /// The front end retries at each replica but this one.
    NeverChooses(u16),
}

impl Steps<Transcript> for Edit {
    fn replica(
        &self,
        node: &ReplicaNode,
        state: &mut ReplicaState<Transcript>,
        input: Input<Transcript>,
    ) -> Effects<Transcript> {
        if *self == Self::KeepsIdentifiersAtOne && node.id.0 == 1 {
            return Variant::with_bug("never drops identifiers").driver.replica(node, state, input);
        }

        let mut fx = Effects::default();
        let refusal = |id: &_| Message::Refused { id: *id, reason: Refusal::ReadOnly };
        if let Input::Message(sender, message) = &input {
            let response = match (self, message) {
                (Self::RefusesUpdates, Message::Update(update)) => Some(refusal(&update.id)),
                (Self::RefusesQueries, Message::Query { id, .. }) => Some(refusal(id)),
                (Self::RefusesWhileBehind, Message::Query { id, prev, .. }) => {
                    (!state.durable.value_ts().covers(prev)).then(|| refusal(id))
                }
                (Self::ReturnsPulls, Message::Pull { .. }) => Some(message.clone()),
                _ => None,
            };
            if let Some(response) = response {
                let to = match *sender {
                    Sender::Replica(id) => Destination::Replica(id),
                    Sender::FrontEnd(id) => Destination::FrontEnd(id),
                };
                fx.sends.push((to, response));
                return fx;
            }
        }

        if let Input::Timer(timer) = input {
            // The number of unsent updates has no other use without batches.
            state.causal.unsent ^= u32::from(*self == Self::GossipsAtEverySecondTick);
            let is_unlucky = *self == Self::SkipsAGossipAtRandom
                && RandomState::new().hash_one(0).is_multiple_of(2);
            if state.causal.unsent == 1 || is_unlucky {
                fx.start_timers.push(timer);
                return fx;
            }
        }

        let log: Vec<_> = state.durable.log().collect();
        let before = state.durable.clone();
        let mut fx = Handlers.replica(node, state, input.clone());
        match (self, input) {
            (Self::AppliesOnceEverywhere, Input::Message(_, Message::Update(_))) => {
                state.durable = before;
                let record = &fx.processed[0].record;
                state.durable.causal.replica_ts = record.ts.clone();
                state.durable.causal.log.insert(Arc::clone(record));
                state.durable.causal.log.block_until(record, record.key());
            }
            (
                Self::AcknowledgesAtOnce,
                Input::Message(Sender::Replica(to), Message::Gossip(gossip)),
            ) if gossip.asks => {
                fx.sends.extend(
                    Handlers.replica(node, state, Input::Timer(Timer::Gossip { to })).sends,
                );
            }
            _ => {}
        }

        let replies_twice = matches!(self, Self::AwaitsSecondReply | Self::PausesUntilSecondReply);
        for record in log.iter().filter(|record| record.origin == node.id) {
            if replies_twice && state.durable.record(record.key()).is_none() {
                let (id, ts) = (record.update.id, record.ts.clone());
                let second = Message::UpdateReply { id, ts, decided: Some(record.update.op) };
                fx.sends.push((Destination::FrontEnd(id.client), second));
            }
        }
        if *self == Self::AnswersWithBlockedUpdates
            && let Some((_, Message::QueryReply { answer, .. })) = fx.sends.last_mut()
        {
            answer.extend(state.durable.pending().map(|record| record.update.op));
        }
        fx
    }

    fn client(
        &self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<Transcript>,
        input: Input<Transcript>,
    ) -> Effects<Transcript> {
        match (self, input) {
            (
                Self::AwaitsSecondReply,
                Input::Message(_, Message::UpdateReply { decided: None, .. }),
            ) => Effects::default(),
            (Self::IgnoresRefusals, Input::Message(_, Message::Refused { .. })) => {
                Effects::default()
            }
            (
                Self::InsistsAfterRefusal,
                input @ Input::Message(Sender::Replica(from), Message::Refused { .. }),
            ) => {
                let mut fx = Handlers.client(front_end, state, input);
                fx.sends[0].0 = Destination::Replica(from);
                fx
            }
            (Self::AwaitsSecondAnswer, Input::Message(from, Message::QueryReply { id, .. })) => {
                let refusal = Message::Refused { id, reason: Refusal::ReadOnly };
                Handlers.client(front_end, state, Input::Message(from, refusal))
            }
            (
                Self::PausesUntilSecondReply,
                input @ Input::Message(_, Message::UpdateReply { decided: None, .. }),
            ) => {
                let outbox = std::mem::take(&mut state.outbox);
                let fx = Handlers.client(front_end, state, input);
                state.outbox = outbox;
                fx
            }
            (Self::PausesUntilSecondReply, Input::Message(_, Message::UpdateReply { .. })) => {
                // Any request to cancel makes the front end send what it can.
                Handlers.client(
                    front_end,
                    state,
                    Input::Cancel(Cancel::Queued { index: usize::MAX }),
                )
            }
            (Self::RetriesQueryWithoutDependencies, input @ Input::Timer(_)) => {
                state
                    .in_flight
                    .values_mut()
                    .for_each(|open| open.prev = front_end.membership.zero());
                Handlers.client(front_end, state, input)
            }
            (
                Self::AsksAgainAfterEachAnswer,
                input @ Input::Message(_, Message::QueryReply { id, .. }),
            ) => {
                let mut fx = Handlers.client(front_end, state, input);
                let query = Message::Query { id, prev: state.ts.clone(), query: () };
                fx.sends.push((Destination::Replica(state.contact), query));
                fx
            }
            (Self::RetriesOnlyAt(replica), input @ Input::Timer(_)) => {
                let mut fx = Handlers.client(front_end, state, input);
                fx.sends[0].0 = Destination::Replica(ReplicaId(*replica));
                fx
            }
            (Self::NeverChooses(replica), input @ Input::Timer(_)) => {
                let mut fx = Handlers.client(front_end, state, input);
                if state.contact == ReplicaId(*replica) {
                    state.contact = front_end.membership.after(state.contact, 1);
                }
                fx.sends[0].0 = Destination::Replica(state.contact);
                fx
            }
            (Self::SendsOnlyAtItsTimer, input @ Input::Request(_)) => {
                let mut fx = Handlers.client(front_end, state, input);
                fx.sends.clear();
                fx
            }
            (_, input) => Handlers.client(front_end, state, input),
        }
    }
}
