//! Checks that Rust and Coq both reject requests when too many are blocked, and that an invalid file of
//! extracted functions gives a useful error.

use chinwag_conformance::{Error, Oracle, Program};
use chinwag_proto::{
    Effects, Message, Refusal, Sender, Timer,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Membership,
    node::{
        DurableState, Input, PENDING_UPDATES_MAX, ReplicaNode, ReplicaState, WAITING_QUERIES_MAX,
    },
};
use chinwag_service::demos::Counter;
use std::thread;

const EXTRACTED: &str = include_str!("../../extracted/core.json");

/// Stack of a thread in which evaluations recurse once for each of ten thousand blocked requests.
const STACK_BYTES: usize = 256 << 20;

/// Returns a replica with this many requests that wait for an update which never arrives.
fn waiting(count: usize, request: impl Fn(u64) -> Input<Counter>) -> Situation {
    let node = ReplicaNode::new(ReplicaId(0), Membership::new(2));
    let mut fx = Effects::default();
    let mut state = node.start(DurableState::empty(2), &mut fx);
    for number in 0..count as u64 {
        node.handle(&mut state, request(number), &mut fx);
    }
    (node, state)
}

type Situation = (ReplicaNode, ReplicaState<Counter>);

fn missing_dependency() -> Timestamp {
    [0, 1].into_iter().collect()
}

/// The blocked clients.
const MANY: ClientId = ClientId(1);

/// The client of the last request.
const LAST: ClientId = ClientId(0);

fn id(client: ClientId, number: u64) -> RequestId {
    RequestId { client, serial: Serial { incarnation: 0, number } }
}

fn query(client: ClientId, number: u64) -> Input<Counter> {
    let query = Message::Query { id: id(client, number), prev: missing_dependency(), query: () };
    Input::Message(Sender::FrontEnd(client), query)
}

fn update(client: ClientId, number: u64) -> Input<Counter> {
    let acknowledged = Serial::default();
    let prev = missing_dependency();
    let update = Update::new(1, prev, id(client, number), acknowledged, Default::default());
    Input::Message(Sender::FrontEnd(client), Message::Update(update))
}

/// Returns whether both sides reject the next request.
fn is_refused((node, state): &Situation, next: Input<Counter>) -> bool {
    let oracle = Oracle::new().expect("the checked-in functions can be read").with_depth(40_000);
    let (_, fx) = oracle.step(node, state, &next).unwrap_or_else(|differs| panic!("{differs}"));
    let refused = Refusal::Overloaded;
    fx.sends.iter().any(|(_, m)| matches!(m, Message::Refused { reason, .. } if *reason == refused))
}

fn with_large_stack(test: fn()) {
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(test);
    thread.expect("a thread").join().expect("the test holds");
}

#[test]
fn queries_are_refused_when_too_many_wait() {
    with_large_stack(|| {
        let waiting = |count| waiting(count, |number| query(MANY, number));
        let full = waiting(WAITING_QUERIES_MAX);

        assert!(is_refused(&full, query(LAST, 0)));
        assert!(!is_refused(&full, query(MANY, 7)), "it waits already");
        assert!(!is_refused(&waiting(WAITING_QUERIES_MAX - 1), query(LAST, 0)));
    });
}

#[test]
fn updates_are_refused_when_too_many_wait() {
    with_large_stack(|| {
        let full = waiting(PENDING_UPDATES_MAX, |number| update(MANY, number));

        assert!(is_refused(&full, update(LAST, 0)));
    });
}

/// Gossip of real clusters has up to 16,384 records, but the random runs reach only a few.
#[test]
fn gossip_with_120_records_equals_the_proved_one() {
    with_large_stack(|| {
        let records = 120;
        let oracle = Oracle::new().expect("the checked-in functions can be read").with_depth(4_000);
        let [sender, receiver] =
            [0, 1].map(|id| ReplicaNode::new(ReplicaId(id), Membership::new(2)));
        let start = |node: &ReplicaNode| {
            node.start(DurableState::<Counter>::empty(2), &mut Effects::default())
        };

        let mut state = start(&sender);
        for number in 0..records {
            let acknowledged = Serial::default();
            let prev = Timestamp::zero(2);
            let update =
                Update { id: id(MANY, number), period: 0, acknowledged, prev, op: 1, time_ms: 0 };
            let input = Input::Message(Sender::FrontEnd(MANY), Message::Update(update));
            sender.handle(&mut state, input, &mut Effects::default());
        }

        let timer = Input::Timer(Timer::Gossip { to: receiver.id });
        let (_, fx) = oracle.step(&sender, &state, &timer).expect("the gossip is the proved one");
        let (_, gossip) = fx.sends.into_iter().next().expect("the sender has news");
        let heard = Input::Message(Sender::Replica(sender.id), gossip);
        let (after, _) =
            oracle.step(&receiver, &start(&receiver), &heard).expect("the state is the proved one");

        assert_eq!(after.durable.replica_ts().get(sender.id), records);
    });
}

fn load_error(text: &str) -> String {
    Program::parse(text).and_then(Oracle::from_program).err().expect("it is refused").to_string()
}

#[test]
fn error_names_its_place_in_the_file() {
    assert!(load_error(&EXTRACTED[..1_000]).contains("cannot be read: EOF"));
    assert!(load_error("{}").contains("in `module`: no list `declarations`"));

    let text = EXTRACTED.replace("\"handle\"", "\"dispatch\"");
    assert!(
        load_error(&text).contains("in `handle`: there is no such function"),
        "{}",
        load_error(&text)
    );

    let text = EXTRACTED.replace("\"Mkgossip\"", "\"Mkrumour\"");
    assert!(load_error(&text).contains("in `Mkrumour`: no constructor with 9 arguments is known"));

    let text = EXTRACTED.replacen("expr:case", "expr:guess", 1);
    assert!(load_error(&text).contains("in `negb`: an expression `expr:guess` is not known"));

    let large = " ".repeat(chinwag_conformance::FILE_BYTES_MAX + 1);
    assert!(matches!(Program::parse(&large), Err(Error::File(_))));
}
