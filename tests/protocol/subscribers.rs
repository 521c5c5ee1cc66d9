//! A model of a subscriber that changes between replicas: it never loses or repeats an update.
//!
//! The model runs the handlers of the protocol and the real [`Feed`] in all orders of updates, gossip with
//! log collection, polls, and one crash or full feed. Gossip arrives at once. A lost reply to a poll needs no
//! action, because a poll changes nothing at the replica.

use chinwag::{
    ReplicaId, RequestId, Service, Timestamp,
    protocol::{
        ClientId, Effects, Feed, Input, ManagerState, Membership, Message, Replica, ReplicaManager,
        Rules, Sender, Serial, Timer, Unseen, Update, rules::STANDARD,
    },
    services::Counter,
};
use chinwag_models::mutants::rules_of;
use stateright::{Checker, HasDiscoveries, Model, Property};

/// Each update adds another bit, so that a number stands for a set of updates.
const CAUSE: i64 = 1;
const EFFECT: i64 = 2;
const OTHER: i64 = 4;

/// Updates and their replicas. `CAUSE` gets two records, and `OTHER` can overtake a blocked `EFFECT`.
const REQUESTS: [(i64, u16); 4] = [(CAUSE, 0), (CAUSE, 1), (EFFECT, 1), (OTHER, 1)];

const PROMISE: &str = "the subscriber gets every update once, in causal order";

struct Subscribing(Membership, Rules);

#[derive(Clone, Debug, PartialEq, Hash)]
struct State {
    replicas: Vec<(ManagerState<Counter>, Feed<Counter>)>,
    sent: [bool; REQUESTS.len()],
    /// The timestamp in the first reply to `CAUSE`, on which `EFFECT` depends.
    cause: Option<Timestamp>,
    had_fault: bool,
    position: Timestamp,
    told: i64,
    is_wrong: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Send(usize),
    Gossip(ReplicaId, ReplicaId),
    Poll(ReplicaId),
    CrashAfterCheckpoint(ReplicaId),
    KeepNewest(ReplicaId, usize),
}

impl Subscribing {
    fn start(
        &self,
        id: ReplicaId,
        saved: Replica<Counter>,
    ) -> (ManagerState<Counter>, Feed<Counter>) {
        let feed = Feed::starting_at(&self.1, saved.value_ts());
        (ReplicaManager::new(id, self.0).start(saved, &mut Effects::default()), feed)
    }

    /// Handles an input, and returns the messages that the replica sends.
    fn step(
        &self,
        state: &mut State,
        at: ReplicaId,
        input: Input<Counter>,
    ) -> Vec<Message<Counter>> {
        let (replica, feed) = &mut state.replicas[at.index()];
        let mut fx = Effects::default();
        ReplicaManager::new(at, self.0).handle(replica, input, &mut fx);
        feed.note(&fx.processed);
        fx.sends.into_iter().map(|(_, message)| message).collect()
    }

    fn send(&self, state: &mut State, request: usize) -> Option<()> {
        let (op, at) = REQUESTS[request];
        let prev = if op == EFFECT { state.cause.clone()? } else { self.0.zero() };
        let id = RequestId { front_end: ClientId(op as u64), serial: Serial::default() };
        let update = Message::Update(Update { id, acknowledged: id.serial, prev, op });
        let input = Input::Message(Sender::FrontEnd(id.front_end), update);
        for message in self.step(state, ReplicaId(at), input) {
            if let (CAUSE, Message::UpdateReply { ts, .. }) = (op, message) {
                state.cause.get_or_insert(ts);
            }
        }
        state.sent[request] = true;
        Some(())
    }

    fn poll(&self, state: &mut State, at: ReplicaId) -> Option<()> {
        let (replica, feed) = &state.replicas[at.index()];
        let applied = replica.replica.value().answer(&()) as i64;
        match feed.unseen(&self.1, &state.position) {
            Unseen::NotYet => return None,
            Unseen::TooOld => {
                state.is_wrong |= !state.had_fault;
                state.told |= applied;
            }
            Unseen::Updates(updates) => {
                for (_, op) in updates {
                    let is_repeated = state.told & op != 0;
                    let is_early = op == EFFECT && state.told & CAUSE == 0;
                    state.is_wrong |= is_repeated || is_early;
                    state.told |= op;
                }
            }
        }
        state.is_wrong |= state.told != applied;
        state.position = feed.reached().clone();
        Some(())
    }
}

impl Model for Subscribing {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let start = |id| self.start(id, Replica::empty(self.0.writable.into()));
        let replicas = self.0.members().map(start).collect();
        let position = self.0.zero();
        let (sent, cause, had_fault, told, is_wrong) = Default::default();
        vec![State { replicas, sent, cause, had_fault, position, told, is_wrong }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((0..REQUESTS.len()).filter(|i| !state.sent[*i]).map(Action::Send));
        for (at, (_, feed)) in self.0.members().zip(&state.replicas) {
            actions.push(Action::Poll(at));
            actions
                .extend(self.0.members().filter(|to| *to != at).map(|to| Action::Gossip(at, to)));
            if !state.had_fault {
                actions.push(Action::CrashAfterCheckpoint(at));
                actions.extend((0..feed.len()).map(|count| Action::KeepNewest(at, count)));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Send(request) => self.send(&mut state, request)?,
            Action::Poll(at) => self.poll(&mut state, at)?,
            Action::Gossip(from, to) => {
                for message in self.step(&mut state, from, Input::Timer(Timer::Gossip { to })) {
                    self.step(&mut state, to, Input::Message(Sender::Replica(from), message));
                }
            }
            Action::CrashAfterCheckpoint(at) => {
                let replica = &mut state.replicas[at.index()];
                *replica = self.start(at, replica.0.replica.clone());
                state.had_fault = true;
            }
            Action::KeepNewest(at, count) => {
                state.replicas[at.index()].1.forget_while(&self.1, |feed| feed.len() > count);
                state.had_fault = true;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let is_collected = |_: &Self, state: &State| {
            let mut logs = state.replicas.iter().map(|(replica, _)| replica.replica.log());
            state.told == CAUSE | EFFECT | OTHER && logs.all(|log| log.len() == 0)
        };
        vec![
            Property::always(PROMISE, |_, state: &State| !state.is_wrong),
            Property::sometimes("all updates are reported, and the logs are empty", is_collected),
        ]
    }
}

#[test]
fn subscriber_never_loses_or_repeats_an_update() {
    let search = Subscribing(Membership::of(2), STANDARD).checker().spawn_bfs().join();

    println!("{} states", search.unique_state_count());
    search.assert_properties();
}

#[test]
fn model_finds_each_seeded_bug_of_subscriptions() {
    let bugs = [
        "continues a subscription at any replica",
        "resumes a subscription from any position",
        "ignores other records of an update",
        "compares only the origin's entry",
        "never raises the feed's floor",
        "starts the feed at zero",
    ];

    for bug in bugs {
        let checker = Subscribing(Membership::of(2), *rules_of(bug)).checker();
        let search = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        assert!(search.discovery(PROMISE).is_some(), "{bug}: not found");
    }
}

/// The operations have 1 to 9 bytes, and go around the feed's ring buffer many times.
#[test]
fn feed_returns_operations_of_different_sizes() {
    let mut feed = Feed::<Counter>::starting_at(&STANDARD, &Timestamp::zero(1));
    let zero = Timestamp::zero(1);
    let origin = ReplicaId(0);
    let ts = |seq| zero.with(ReplicaId(0), seq);
    let request = |seq| {
        (RequestId { front_end: ClientId(seq), serial: Serial::default() }, 1 << (seq * 11 % 61))
    };

    for seq in 1..500_u64 {
        let (id, op) = request(seq);
        let update = Update { id, acknowledged: id.serial, prev: zero.clone(), op };
        let record = chinwag::protocol::LogRecord::new(origin, ts(seq), update).into();
        feed.note(&[chinwag::protocol::ProcessedRecord { record, is_first: true }]);
        feed.forget_while(&STANDARD, |feed| feed.len() > 7);

        let seen = seq.saturating_sub(7);
        assert_eq!(
            feed.unseen(&STANDARD, &ts(seen)),
            Unseen::Updates((seen + 1..=seq).map(request).collect())
        );
    }
    assert!(feed.bytes() < 3_000, "forgotten operations still use memory: {}", feed.bytes());
}
