//! The commands that `GossipActor` gives to stateright. A model can pass without some of them, because it
//! then only explores fewer runs. The tests of `check` cover the searches and UDP.

use crate::common::{Transcript, rm, ts};
use chinwag_proto::{
    Effects, Event, Message, Timer,
    actor::{ActorState, GossipActor, Line, Sortable, Stored},
    causal::{ClientId, ReplicaId, RequestId, Update},
    node::{Input, ReplicaNode, ReplicaState, Steps},
    service::{Request, ServicePanic},
};
use stateright::actor::{Actor, Command, Id, Out};
use std::{assert_matches, borrow::Cow, sync::Arc};

/// The address of the first client. The three replicas come before it.
const CLIENT: usize = 3;

/// An actor with its state, and the commands of its last step.
struct Running {
    actor: GossipActor<Transcript>,
    state: Cow<'static, ActorState<Transcript>>,
    out: Out<GossipActor<Transcript>>,
}

impl Running {
    fn start(actor: GossipActor<Transcript>, stored: Option<Stored<Transcript>>) -> Self {
        let mut out = Out::new();
        let state = Cow::Owned(actor.on_start(Id::from(0), &stored, &mut out));
        Self { actor, state, out }
    }

    fn replica() -> Self {
        Self::start(GossipActor::cluster(3, vec![Vec::new()]).swap_remove(0), None)
    }

    fn client(script: Vec<Line<Transcript>>) -> Self {
        Self::start(GossipActor::cluster(3, vec![script, Vec::new()]).swap_remove(CLIENT), None)
    }

    fn receive(&mut self, from: usize, message: Message<Transcript>) {
        self.out = Out::new();
        let message = Sortable(message);
        self.actor.on_msg(Id::from(0), &mut self.state, Id::from(from), message, &mut self.out);
    }

    fn fire(&mut self, timer: Timer) {
        self.out = Out::new();
        self.actor.on_timeout(Id::from(0), &mut self.state, &timer, &mut self.out);
    }

    /// Returns the receiver and the kind of each message of the last step.
    fn sent(&self) -> Vec<(usize, &'static str)> {
        let sent = self.out.iter().filter_map(|command| match command {
            Command::Send(to, message) => Some((usize::from(*to), message.0.kind())),
            _ => None,
        });
        sent.collect()
    }

    fn contact(&self) -> ReplicaId {
        let ActorState::Client(client) = &*self.state else { panic!("this is a replica") };
        client.front_end.contact
    }

    fn saved(&self) -> Option<Stored<Transcript>> {
        self.out.iter().find_map(|command| match command {
            Command::Save(stored) => Some(stored.clone()),
            _ => None,
        })
    }
}

fn update(number: u64) -> Message<Transcript> {
    let id = RequestId::in_model(0, number);
    Message::Update(Update::new(
        number.to_string(),
        ts([0, 0, 0]),
        id,
        id.serial,
        Default::default(),
    ))
}

fn reply(number: u64) -> Message<Transcript> {
    Message::UpdateReply { id: RequestId::in_model(0, number), ts: ts([1, 0, 0]), decided: None }
}

fn write_at(replica: u16) -> Line<Transcript> {
    Line::Send { request: Request::Update("a".into()), to: Some(rm(replica)) }
}

#[test]
fn replica_recovers_what_it_has_saved() {
    let mut replica = Running::replica();
    replica.receive(CLIENT, update(0));

    let recovered = Running::start(replica.actor.clone(), replica.saved());

    assert_eq!(recovered.state.replica(), replica.state.replica());
    assert_eq!(recovered.state.replica().unwrap().value().0, ["0"]);
}

#[test]
fn replica_saves_only_changes_and_only_with_storage() {
    let mut replica = Running::replica();

    replica.fire(Timer::Gossip { to: rm(1) });
    let without_change = replica.saved();
    replica.actor.uses_storage = false;
    replica.receive(CLIENT, update(0));

    assert_eq!([without_change, replica.saved()], [None, None]);
}

#[test]
fn long_gossip_travels_in_fragments() {
    let mut replica = Running::replica();
    replica.actor.fragment_records = 2;

    let fragments = [0, 1, 2, 3, 4].map(|number| {
        replica.receive(CLIENT, update(number));
        replica.fire(Timer::Gossip { to: rm(1) });
        replica.sent().len()
    });

    assert_eq!(fragments, [1, 1, 2, 2, 3]);
}

#[test]
fn restart_waits_for_the_reply_and_keeps_the_timestamp() {
    let mut client = Running::client(vec![write_at(0), Line::Restart, write_at(2)]);
    let at_start = client.sent();

    client.receive(0, reply(0));

    let Some(Command::Send(to, Sortable(Message::Update(second)))) =
        client.out.iter().find(|command| matches!(command, Command::Send(..)))
    else {
        panic!("the client has sent no update")
    };
    assert_eq!(at_start, [(0, "update")]);
    assert_eq!((usize::from(*to), &second.prev), (2, &ts([1, 0, 0])));
    assert_eq!(format!("{:?}", second.id), "fe0#1.0");
}

#[test]
fn message_of_a_client_does_not_skip_a_restart() {
    let mut client = Running::client(vec![write_at(0), Line::Restart, write_at(2)]);

    client.receive(CLIENT + 1, Message::Tell { ts: ts([0, 0, 0]), body: Vec::new() });

    let ActorState::Client(state) = &*client.state else { panic!("this is a replica") };
    assert_eq!((state.restarts, state.next_line), (0, 2));
}

#[test]
fn next_line_does_not_redirect_the_open_request() {
    let mut client = Running::client(vec![write_at(0), write_at(2)]);

    client.receive(0, reply(7));
    client.fire(Timer::Retry { number: 0 });

    assert_eq!(client.contact(), rm(1));
}

#[test]
fn reply_cancels_the_timer_and_releases_the_next_line() {
    let mut client = Running::client(vec![write_at(0), write_at(2)]);

    client.receive(0, reply(0));

    assert_eq!((client.sent(), client.contact()), (vec![(2, "update")], rm(2)));
    assert_matches!(client.out.last(), Some(Command::CancelTimer(Timer::Retry { number: 0 })));
}

#[test]
fn client_continues_once_it_is_told() {
    let tell = Line::Send { request: Request::Tell { to: ClientId(1), body: vec![] }, to: None };
    let mut client = Running::client(vec![tell, Line::Listen, write_at(1)]);
    let at_start = client.sent();

    client.receive(CLIENT + 1, Message::Tell { ts: ts([0, 0, 0]), body: vec![] });

    assert_eq!([at_start, client.sent()], [[(CLIENT + 1, "tell")], [(1, "update")]]);
}

/// Stateright keeps the messages in a sorted set, which would drop one of two that compare as equal.
#[test]
fn different_messages_are_ordered() {
    assert!(Sortable(update(0)) < Sortable(update(1)));
}

/// A handler only reports that the service has panicked, so the search would go on without noticing.
#[test]
#[should_panic(expected = "the service panicked in `answer`")]
fn panic_of_the_service_fails_the_step() {
    struct Panicking;
    impl Steps<Transcript> for Panicking {
        fn replica(
            &self,
            _: &ReplicaNode,
            _: &mut ReplicaState<Transcript>,
            _: Input<Transcript>,
        ) -> Effects<Transcript> {
            let panic = ServicePanic::catch("answer", &(), || panic!("a bug")).unwrap_err();
            Effects { events: vec![Event::Panicked(panic)], ..Effects::default() }
        }
    }
    let mut replica = Running::replica();
    replica.actor.steps = Arc::new(Panicking);

    replica.receive(CLIENT, update(0));
}
