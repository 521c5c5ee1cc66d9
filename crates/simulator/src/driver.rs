//! The deployed session of a simulated client, and the messages of this client to other clients.

use crate::{mutations::Mutation, node::ClusterConfig};
use chinwag::{
    Route, Service, Timestamp,
    protocol::{ClientId, Event, FrontEndState, Message, Request},
    session::{ClientSetup, Session},
};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// A session that waits for its results before it sends its timestamp to another client.
///
/// The deployed session does not know the addresses of other clients, because programs exchange its token
/// themselves.
pub struct Driver<S: Service> {
    session: Session<S>,
    /// A message to another client that waits for earlier results, and the requests after it.
    waiting: VecDeque<Request<S>>,
    told: Vec<(ClientId, Message<S>)>,
    /// Whether another client has sent a bare timestamp, which the session may be unable to sign.
    was_told: bool,
}

impl<S: Service> Driver<S> {
    /// Creates a session that has seen nothing.
    pub fn new(setup: ClientSetup, config: &ClusterConfig) -> Self {
        let zero = setup.codec.membership.zero();
        let waiting = VecDeque::new();
        let told = Vec::new();
        Self { session: open(setup, zero, config), waiting, told, was_told: false }
    }

    /// Continues the session as another process. Returns the requests without a result, oldest first.
    pub fn renew(&mut self, setup: ClientSetup, config: &ClusterConfig) -> Vec<Request<S>> {
        let FrontEndState { in_flight, outbox, .. } = self.session.state();
        let sent = in_flight.values().map(|sent| &sent.request).chain(outbox).cloned();
        let left = sent.chain(std::mem::take(&mut self.waiting)).collect();
        let token = self.session.token();
        let seen = self.session.state().ts.widened(setup.codec.membership.writable.into());
        if self.was_told {
            self.session = open(setup, seen, config);
        } else {
            self.session = open(setup, Timestamp::zero(seen.len()), config);
            self.session.merge_token(&token).expect("the token is of this cluster");
        }
        left
    }

    /// Starts a request.
    pub fn request(&mut self, now: Duration, request: Request<S>) {
        self.waiting.push_back(request);
        self.send_waiting(now);
    }

    fn send_waiting(&mut self, now: Duration) {
        while let Some(request) = self.waiting.pop_front() {
            let is_idle = self.session.state().in_flight.is_empty();
            let begun = match request {
                Request::Update(op) => self.session.update(now, op),
                Request::Independent(op) => self.session.update_independently(now, op),
                Request::Query(query) => self.session.query(now, query),
                Request::Tell { to, body } if is_idle => {
                    let ts = self.session.state().ts.clone();
                    self.told.push((to, Message::Tell { ts, body }));
                    continue;
                }
                request => return self.waiting.push_front(request),
            };
            begun.expect("every request of a run can be sent");
        }
    }

    /// Handles an arriving datagram.
    pub fn handle_datagram(&mut self, now: Duration, bytes: &[u8]) {
        self.session.handle_datagram(now, bytes);
        self.send_waiting(now);
    }

    /// Checks the timers.
    pub fn handle_time(&mut self, now: Duration) {
        self.session.handle_time(now);
    }

    /// Returns the time of the next timer.
    pub fn wake_at(&self) -> Option<Duration> {
        self.session.wake_at()
    }

    /// Selects the replicas for further requests.
    pub fn set_route(&mut self, route: Route) {
        self.session.set_route(route);
    }

    /// Returns the protocol's state of the session.
    pub fn state(&self) -> &FrontEndState<S> {
        self.session.state()
    }

    /// Returns the number of requests without a result.
    pub fn left(&self) -> usize {
        let state = self.session.state();
        state.in_flight.len() + state.outbox.len() + self.waiting.len()
    }

    /// Returns the results since the last call.
    pub fn take_events(&mut self) -> Vec<Event<S>> {
        let events = self.session.take_events();
        self.was_told |= events.iter().any(|event| matches!(event, Event::Told { .. }));
        events
    }

    /// Returns the datagrams to replicas.
    pub fn take_datagrams(&mut self) -> Vec<(SocketAddr, Vec<u8>)> {
        self.session.take_datagrams()
    }

    /// Returns the messages to other clients.
    pub fn take_told(&mut self) -> Vec<(ClientId, Message<S>)> {
        std::mem::take(&mut self.told)
    }
}

fn open<S: Service>(setup: ClientSetup, seen: Timestamp, config: &ClusterConfig) -> Session<S> {
    let session = Session::new(setup, seen);
    match config.slip {
        Some(Mutation::Rules(mutant)) => session.with_rules(mutant.rules),
        _ => session,
    }
}
