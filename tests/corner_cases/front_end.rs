//! A front end without replicas: its queue, its timers, and the replies that it must ignore.

use crate::common::*;
use chinwag_proto::{
    Destination, Effects, Message, Refusal, Sender, Timer,
    causal::{Cancel, ClientId, FrontEnd, FrontEndState, RequestId, Routing, Serial},
    membership::Membership,
    node::Input,
    service::Request,
};

struct Client {
    front_end: FrontEnd,
    state: FrontEndState<Transcript>,
}

impl Client {
    /// Creates fe0, which turns first to rm0 of three.
    fn new() -> Self {
        let front_end = FrontEnd::new(ClientId(0), 0, Membership::new(3), Routing::Home(rm(0)));
        let state = front_end.start(ts([0, 0, 0]));
        Self { front_end, state }
    }

    fn handle(&mut self, input: Input<Transcript>) -> Effects<Transcript> {
        let mut fx = Effects::default();
        self.front_end.handle(&mut self.state, input, &mut fx);
        fx
    }

    fn request(&mut self, request: Request<Transcript>) -> Effects<Transcript> {
        self.handle(Input::Request(request))
    }

    fn update(&mut self, text: &str) -> Effects<Transcript> {
        self.request(Request::Update(text.into()))
    }

    fn receive(&mut self, message: Message<Transcript>) -> Effects<Transcript> {
        self.handle(Input::Message(Sender::Replica(rm(0)), message))
    }
}

/// Returns the receiver of each request that was sent, with the text of the update or "query".
fn sent(fx: &Effects<Transcript>) -> Vec<(u16, &str)> {
    let requests = fx.sends.iter().map(|send| match send {
        (Destination::Replica(to), Message::Update(update)) => (to.0, update.op.as_str()),
        (Destination::Replica(to), Message::Query { .. }) => (to.0, "query"),
        other => panic!("{other:?} is no request"),
    });
    requests.collect()
}

const FIRST: RequestId =
    RequestId { client: ClientId(0), serial: Serial { incarnation: 0, number: 0 } };

fn reply(id: RequestId) -> Message<Transcript> {
    Message::UpdateReply { id, ts: ts([1, 0, 0]), decided: None }
}

fn answer(id: RequestId) -> Message<Transcript> {
    Message::QueryReply { id, ts: ts([0, 1, 0]), answer: Vec::new() }
}

#[test]
fn answer_releases_the_oldest_queued_request() {
    let mut client = Client::new();
    client.request(Request::Query(()));
    client.update("a");
    client.update("b");

    let fx = client.receive(answer(FIRST));

    assert_eq!(sent(&fx), [(0, "a")]);
}

#[test]
fn shared_front_end_waits_only_at_its_limit() {
    let mut client = Client::new();
    client.front_end.is_shared = true;
    client.front_end.limits.in_flight = 2;

    let [a, b, c] = ["a", "b", "c"].map(|text| client.update(text));
    let after_reply = client.receive(reply(FIRST));

    assert_eq!([sent(&a), sent(&b), sent(&c)], [vec![(0, "a")], vec![(0, "b")], vec![]]);
    assert_eq!(sent(&after_reply), [(0, "c")]);
}

#[test]
fn only_updates_go_to_several_replicas() {
    let [update, query] = [Request::Update("a".into()), Request::Query(())].map(|request| {
        let mut client = Client::new();
        client.front_end.copies = 2;
        client.request(request)
    });

    assert_eq!(sent(&update), [(0, "a"), (1, "a")]);
    assert_eq!(sent(&query), [(0, "query")]);
}

#[test]
fn only_queries_may_go_to_a_read_replica() {
    let destinations = [Request::Update("a".into()), Request::Query(())].map(|request| {
        let mut client = Client::new();
        client.front_end.routing = Routing::Any;
        client.request(request).sends[0].0
    });

    assert_eq!(destinations, [Destination::AnyMember, Destination::AnyReplica]);
}

#[test]
fn retry_timer_runs_until_the_reply() {
    let mut client = Client::new();
    let timer = Timer::Retry { number: 0 };

    let request = client.update("a");
    let retry = client.handle(Input::Timer(timer));
    let end = client.receive(reply(FIRST));
    let late = client.handle(Input::Timer(timer));

    assert_eq!([request.start_timers, retry.start_timers, end.cancel_timers], [[timer]; 3]);
    assert_eq!(late, Effects::default());
}

#[test]
fn program_sees_only_the_first_reply() {
    let requests = [Request::Update("a".into()), Request::Query(())];
    for (request, response) in requests.into_iter().zip([reply(FIRST), answer(FIRST)]) {
        let mut client = Client::new();
        client.request(request);

        let events = [response.clone(), response].map(|copy| client.receive(copy).events.len());

        assert_eq!(events, [1, 0]);
    }
}

#[test]
fn responses_for_other_clients_and_incarnations_are_ignored() {
    let other_client = RequestId { client: ClientId(1), ..FIRST };
    let other_incarnation = RequestId { serial: Serial { incarnation: 1, number: 0 }, ..FIRST };
    let mut client = Client::new();
    client.update("a");
    let before = client.state.clone();

    for id in [other_client, other_incarnation] {
        let refusals = [Refusal::ReadOnly, Refusal::OutsideWindow { period: 3 }];
        let refusals = refusals.map(|reason| Message::Refused { id, reason });
        for message in [reply(id), answer(id)].into_iter().chain(refusals) {
            let fx = client.receive(message.clone());

            assert_eq!((&client.state, fx), (&before, Effects::default()), "{message:?}");
        }
    }
}

#[test]
fn refusal_of_a_read_replica_causes_one_retry() {
    let mut client = Client::new();
    client.front_end.copies = 2;
    client.update("a");

    let fx = client.receive(Message::Refused { id: FIRST, reason: Refusal::ReadOnly });

    assert_eq!(sent(&fx), [(1, "a")]);
}

#[test]
fn cancelled_requests_make_way_for_the_next() {
    let mut client = Client::new();
    for text in ["a", "b", "c"] {
        client.update(text);
    }

    let queued = client.handle(Input::Cancel(Cancel::Queued { index: 0 }));
    let in_flight = client.handle(Input::Cancel(Cancel::InFlight { number: 0 }));

    assert_eq!(queued, Effects::default());
    assert_eq!(sent(&in_flight), [(0, "c")]);
}
