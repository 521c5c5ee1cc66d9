//! The proved checker accepts a recorded run. It rejects the run if one event is missing, altered, or
//! exchanged with the next one.

use crate::support::{alterations::alterations, comparison};
use chinwag_conformance::{Oracle, TraceEvent, TraceRejection};
use chinwag_models::{
    Transcript,
    seeded_bugs::Variant,
    test_cluster::{Setting, Step},
};
use chinwag_proto::{membership::Membership, node::ReplicaNode};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

type Trace = Vec<(ReplicaNode, Vec<TraceEvent<Transcript>>)>;

const MEMBERSHIP: Membership = Membership::new(3);

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

/// Records a run of three replicas and two clients, with crashes and with lost, duplicated and
/// fragmented messages.
fn recorded(oracle: &Oracle) -> Trace {
    let setting = Setting {
        replicas: 3,
        clients: 2,
        copies: 2,
        batch: 2,
        pulls: true,
        ring: false,
        relays: false,
        first_count: 0,
    };
    let mut cluster = comparison::cluster::<Transcript>(oracle, &setting, Variant::CORRECT);
    cluster.hook.tape = Some(MEMBERSHIP.members().map(|_| Vec::new()).collect());

    let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
    for round in 0..6 {
        for _ in 0..6 {
            cluster
                .play(&Step::Any(rng.random_range(0..1 << 30)))
                .expect("the steps are the proved ones");
        }

        let at = round as u16;
        let steps = [
            Step::Post(round, at),
            Step::GossipBackwards(at % 3, (at + 1) % 3),
            Step::Gossip((at + 1) % 3, (at + 2) % 3),
            Step::Gossip((at + 2) % 3, at % 3),
            Step::Read(round + 1, at + 1),
            Step::Restart(at),
        ];
        steps
            .iter()
            .try_for_each(|step| cluster.play(step))
            .expect("the steps are the proved ones");
    }

    let tape = cluster.hook.tape.take().expect("it was put in");
    cluster.replicas.into_iter().map(|replica| replica.node).zip(tape).collect()
}

/// Returns the places of some events that wrote to the journal. The last event of a replica is never among
/// them.
fn journalling(trace: &Trace) -> Vec<(usize, usize)> {
    let select = |(m, (_, events)): (usize, &(_, Vec<TraceEvent<Transcript>>))| {
        let early = events.iter().enumerate().take(events.len().saturating_sub(1));
        let found = early.filter(|(_, event)| !event.effects.journal.is_empty());
        found.map(|(n, _)| (m, n)).collect::<Vec<_>>()
    };
    trace.iter().enumerate().flat_map(select).step_by(4).collect()
}

fn is_stuck(oracle: &Oracle, trace: &Trace) -> bool {
    matches!(oracle.check_trace(MEMBERSHIP, trace), Err(TraceRejection::Stuck(_)))
}

#[test]
fn a_recorded_run_is_accepted() {
    let oracle = oracle();
    let trace = recorded(&oracle);
    let events: usize = trace.iter().map(|(_, events)| events.len()).sum();

    // The trace has 106 events of replicas. The checker also counts the four updates that clients sent.
    assert_eq!((events, oracle.check_trace(MEMBERSHIP, &trace)), (106, Ok(110)));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn run_with_a_missing_or_exchanged_event_is_rejected() {
    let oracle = oracle();
    let mut trace = recorded(&oracle);
    let places = journalling(&trace);
    assert!(places.len() > 4, "{places:?}");

    for (replica, event) in places {
        let left_out = trace[replica].1.remove(event);
        assert!(is_stuck(&oracle, &trace), "without event {event} of rm{replica}");
        trace[replica].1.insert(event, left_out);

        trace[replica].1.swap(event, event + 1);
        assert!(is_stuck(&oracle, &trace), "event {event} of rm{replica} comes later");
        trace[replica].1.swap(event, event + 1);
    }
}

#[test]
fn run_with_an_altered_event_is_rejected() {
    let oracle = oracle();
    for (what, alter) in alterations() {
        let mut trace = recorded(&oracle);
        let mut events = trace.iter_mut().flat_map(|(_, events)| events);
        assert!(events.any(alter), "{what}: there is no such event");

        let result = oracle.check_trace(MEMBERSHIP, &trace);
        let refused =
            matches!(result, Err(TraceRejection::Stuck(_) | TraceRejection::Answer { .. }));
        assert!(refused, "{what}: {result:?}");
    }
}
