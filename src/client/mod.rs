//! The blocking client. It runs the same protocol code as the model checker.
//!
//! The decisions are in `session/mod.rs`, without sockets and clocks. Here, a thread waits for replies and
//! timers.

mod connect;

pub(crate) use connect::client_setup;
pub use connect::{Name, REQUEST_TIMEOUT, UdpClient, connect, random_client_id, session};

#[cfg(feature = "tokio")]
mod async_client;
mod backup;
mod poster;
mod subscriber;
mod value_reports;

use self::poster::Poster;
use crate::session::{CatchUp, Ticket};

use crate::{
    config::Config,
    net::{Clock, Found, Lookups, Process, Transport},
    protocol::{Event, Order, ReplicaId, RequestId, Service, Timestamp, reason_to_decline},
    wire::{DATAGRAM_BYTES_MAX, Since, Status, SubscribeError},
};
use crate::{
    session::{ClientError, ClientSetup, Route, Session},
    wire::{SessionError, SessionToken},
};
use std::time::Duration;

/// Maximum number of received datagrams to handle before a request begins.
pub(crate) const MAIL_MAX: usize = 64;

/// A client of a cluster: one session.
pub struct Client<S: Service, T, C> {
    core: Session<S>,
    transport: T,
    clock: C,
    lookups: Lookups,
    process: Process,
    /// The configuration from which the first `post` starts the poster.
    config: Option<Box<Config>>,
    poster: Option<Poster<S>>,
}

/// The confirmation that a replica has stored an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    /// The identifier of the update, which the service gets as
    /// [`AppliedUpdate::id`](crate::protocol::AppliedUpdate::id).
    pub id: RequestId,
    /// The timestamp of the update.
    pub ts: Timestamp,
}

/// The service may decline a fence, because it changes nothing anyway.
fn after_fence(end: Result<Acknowledged, ClientError>) -> Result<(), ClientError> {
    match end {
        Ok(_) | Err(ClientError::Declined(_)) => Ok(()),
        // A fence has no effect, whether it is applied later or not.
        Err(ClientError::OutcomeUnknown { .. }) => Err(ClientError::NoMajority),
        Err(error) => Err(error),
    }
}

impl<S: Service> Session<S> {
    /// Returns the result of the update that has just ended with this event. Errors: the service declined it.
    ///
    /// # Panics
    ///
    /// If the event is not [`Event::Acknowledged`].
    pub fn outcome(&mut self, end: Event<S>) -> Result<Acknowledged, ClientError> {
        let Event::Acknowledged { id, ts, decided } = end else {
            panic!("an update ends with its acknowledgement")
        };
        let told = self.declined.take_if(|(of, _)| *of == id).map(|(_, reason)| reason);
        let reason = told.or_else(|| reason_to_decline::<S>(&decided?));
        reason.map_or(Ok(Acknowledged { id, ts }), |reason| Err(ClientError::Declined(reason)))
    }
}

/// How many updates of [`Client::post`] may be without an acknowledgement.
pub const POSTED_MAX: usize = 1_024;

/// The methods that do not wait, and are the same for threads and for tokio.
macro_rules! session_methods {
    () => {
        /// Selects the replicas for all further requests.
        pub fn set_route(&mut self, route: Route) {
            self.core.set_route(route);
            if let Some(poster) = &mut self.poster {
                poster.configure(&self.core);
            }
        }

        /// Lets [`Route::Fastest`] choose this replica while it answers, whatever its response time.
        pub fn prefer(&mut self, replica: $crate::ReplicaId) {
            self.core.nearest.preferred = Some(replica);
        }

        /// Sets whether the first update of a session that has seen nothing depends on the existing updates.
        ///
        /// With `true`, the first update replaces all values that a reader sees, which costs one round trip.
        /// With `false`, a `put` leaves existing values beside the new one.
        /// Sessions made by `connect` and `AsyncClient::connect` begin with `true`, those made by
        /// `Client::new` with `false`.
        pub fn build_on_latest(&mut self, builds_on_latest: bool) {
            self.core.builds_on_latest = builds_on_latest;
        }

        /// Sets the total time after which the client gives up a request.
        pub fn set_timeout(&mut self, give_up_after: Duration) {
            self.core.setup.give_up_after = give_up_after;
            if let Some(poster) = &mut self.poster {
                poster.configure(&self.core);
            }
        }

        /// Subscribes to the answer of a query, in the place of an earlier subscription of this client.
        ///
        /// [`Self::next_notification`] contacts the replicas and returns the notifications. The session sees
        /// each of them, so its later requests depend on the reported updates.
        pub fn subscribe(&mut self, query: &S::Query, since: Since) -> Result<(), SubscribeError> {
            self.core.subscribe(query, since)
        }

        /// Returns the timestamp of everything that the client has seen.
        pub fn seen(&self) -> &Timestamp {
            &self.core.state.ts
        }

        /// Returns a token with which another process can continue from the updates that this client has
        /// seen.
        pub fn token(&self) -> SessionToken {
            self.core.token()
        }

        /// Continues after another session: from now on, this session sees everything that the other one has
        /// seen.
        ///
        /// Errors: the cluster has not issued the token. A session that has seen no updates may find this out
        /// only with the next reply. All its requests then fail with
        /// [`Refusal::UnknownSession`](crate::protocol::Refusal::UnknownSession), and none of them is sent.
        pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
            self.core.merge_token(token)
        }

        /// Queues an update for the poster. Returns the operation if its caller must wait for the reply.
        fn queue(&mut self, op: S::Op) -> Result<RequestId, S::Op> {
            // The poster believes the timestamps that it gets.
            if S::order(&op) != Order::Causal || !self.core.trust.is_verified() {
                return Err(op);
            }
            if let (None, Some(config)) = (&self.poster, &self.config) {
                self.poster = Poster::start(config, &self.core).ok();
            }
            let Some(poster) = &mut self.poster else { return Err(op) };
            Ok(poster.post(&mut self.core, op))
        }

        fn check_process(&self) -> Result<(), ClientError> {
            if self.process.is_current() { Ok(()) } else { Err(ClientError::Forked) }
        }

        /// Checks that the replies so far have confirmed all tokens of this session. Sends nothing.
        pub fn check_tokens(&self) -> Result<(), SessionError> {
            self.core.check_tokens()
        }
    };
}
#[cfg(feature = "tokio")]
pub(crate) use session_methods;

impl<S: Service, T: Transport, C: Clock> Client<S, T, C> {
    /// Creates a client whose session has seen no updates.
    pub fn new(setup: ClientSetup, transport: T, clock: C) -> Self {
        let seen = setup.codec.membership.zero();
        Self::resume(setup, seen, transport, clock)
    }

    /// Creates a client whose session has seen `seen`.
    pub fn resume(setup: ClientSetup, seen: Timestamp, transport: T, clock: C) -> Self {
        Self {
            core: Session::new(setup, seen),
            transport,
            clock,
            lookups: Lookups::none(),
            process: Process::current(),
            config: None,
            poster: None,
        }
    }

    /// Looks names up again while a replica does not answer. `found` are the results so far.
    pub(crate) fn continue_lookups(&mut self, lookups: Lookups, found: Vec<Found>) {
        self.lookups = lookups;
        for found in found {
            self.core.found(self.clock.now(), found);
        }
    }

    /// Lets [`Client::post`] open a further socket to the cluster with this configuration.
    pub(crate) fn post_in_background(&mut self, config: &Config) {
        self.config = Some(Box::new(config.clone()));
    }

    session_methods!();

    /// Changes the value, and waits until a replica has stored the update.
    pub fn update(&mut self, op: S::Op) -> Result<Acknowledged, ClientError> {
        self.wait_for_posted(0).map_err(ClientError::for_later_request)?;
        self.take_mail();
        let start = self.core.prepare(self.clock.now(), &op)?;
        let start = self.finish(start)?;
        let ticket = self.core.begin_update(self.clock.now(), op, &start);
        let end = self.wait(ticket)?;
        self.core.outcome(end)
    }

    /// Changes the value without waiting for the acknowledgement. [`Client::flush`] waits for all.
    ///
    /// A thread of this client sends and repeats the updates in order. Later updates and queries wait for
    /// them, so the session still reads its own writes. If [`POSTED_MAX`] updates have no acknowledgement
    /// yet, this method waits for one. After an error, this update was not queued.
    ///
    /// Dropping the client waits for the posted updates as `flush` does, and logs those that fail.
    ///
    /// An ordered update waits for its reply, because the service can decline it. So does every update of a
    /// client with a transport of your own, or without the resources for a thread.
    pub fn post(&mut self, op: S::Op) -> Result<RequestId, ClientError> {
        self.wait_for_posted(POSTED_MAX - 1).map_err(ClientError::for_later_request)?;
        if self.core.open() > 0 {
            self.wait_for_first().map_err(ClientError::for_later_request)?;
        }
        let start = self.core.prepare(self.clock.now(), &op)?;
        if self.poster.as_ref().is_none_or(|poster| poster.open() == 0) {
            self.finish(start)?;
        }
        match self.queue(op) {
            Ok(id) => Ok(id),
            Err(op) => self.update(op).map(|done| done.id),
        }
    }

    /// Waits until at most `open_max` posted updates have no result. Every request begins with this.
    fn wait_for_posted(&mut self, open_max: usize) -> Result<(), ClientError> {
        self.check_process()?;
        let Some(poster) = &self.poster else { return Ok(()) };
        poster.wait(open_max);
        poster.collect(&mut self.core, open_max)
    }

    /// Waits until a replica has stored every update of [`Client::post`].
    ///
    /// Errors: an update was not acknowledged in time, and later ones may not have been either. They
    /// stay in progress. [`ClientError::PostFailed`] reports updates that the replicas refused.
    pub fn flush(&mut self) -> Result<(), ClientError> {
        self.wait_for_posted(0)?;
        while self.core.open() > 0 {
            self.wait_for_first()?;
        }
        Ok(())
    }

    fn wait_for_first(&mut self) -> Result<(), ClientError> {
        let ticket = self.core.first_open(self.clock.now());
        self.wait(ticket).map(drop)
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    ///
    /// Costs one round trip. The first update of a new session does this by itself. Errors: no replica
    /// answered.
    pub fn catch_up(&mut self) -> Result<(), ClientError> {
        let start = self.core.prepare_query(self.clock.now());
        self.finish(start).map(drop)
    }

    /// Makes the session see every ordered update that was acknowledged before, and all other updates that
    /// the reachable replicas hold now.
    ///
    /// The next query is then linearizable with regard to ordered updates. This needs a majority of the
    /// replicas, and a service with a [`fence`](Service::fence). Errors: [`ClientError::NoFence`], and those
    /// of an update, except that a missing reply is [`ClientError::NoMajority`].
    pub fn synchronize(&mut self) -> Result<(), ClientError> {
        self.catch_up()?;
        let Some(fence) = self.core.fence()? else { return Ok(()) };
        after_fence(self.update(fence))
    }

    fn finish(&mut self, mut start: CatchUp) -> Result<CatchUp, ClientError> {
        self.check_process()?;
        while !self.core.is_caught_up(self.clock.now(), &mut start)? {
            self.advance(start.wake_at());
        }
        Ok(start)
    }

    /// Sends a query and waits for the answer, which reflects all updates that the session has seen.
    pub fn query(&mut self, query: S::Query) -> Result<S::Answer, ClientError> {
        self.wait_for_posted(0).map_err(ClientError::for_later_request)?;
        self.take_mail();
        let ticket = self.core.begin_query(self.clock.now(), query)?;
        match self.wait(ticket)? {
            Event::Answered { answer, .. } => Ok(answer),
            _ => unreachable!("a query ends with its answer"),
        }
    }

    /// Handles datagrams that arrived after the last request ended.
    fn take_mail(&mut self) {
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        for _ in 0..MAIL_MAX {
            if !self.core.may_have_mail() {
                return;
            }
            let received = self.transport.receive(&mut buffer, Duration::ZERO);
            let Ok(Some((length, _))) = received else { return };
            self.core.handle_datagram(self.clock.now(), &buffer[..length]);
        }
    }

    /// Drives the session until the request is answered, or it is certain that it will not be in time.
    fn wait(&mut self, ticket: Ticket) -> Result<Event<S>, ClientError> {
        loop {
            match self.core.poll(self.clock.now(), ticket) {
                Some(Err(ClientError::OutcomeUnknown { .. }))
                    if self
                        .core
                        .addresses(ticket)
                        .is_some_and(|to| self.transport.take_back(&to)) =>
                {
                    return Err(self.core.retract(ticket));
                }
                Some(Ok(event)) => {
                    // The replica keeps a long answer until it hears that the transfer has ended.
                    self.send_datagrams();
                    return Ok(event);
                }
                Some(result) => return result,
                None => {}
            }
            self.advance(Session::<S>::end_of(ticket));
        }
    }

    fn send_datagrams(&mut self) {
        for (to, bytes) in self.core.take_datagrams() {
            // A datagram that cannot be sent counts as lost, because timers repeat it.
            let _ = self.transport.send(to, &bytes);
        }
    }

    /// Handles due timers, then waits for one datagram, at most until `end`.
    fn advance(&mut self, end: Duration) {
        let now = self.clock.now();
        self.core.look_up(now, &mut self.lookups);
        self.core.handle_time(now);
        self.send_datagrams();
        let wake_at = self.core.wake_by(end);
        let wake_at = self.core.look_up_at(now, &self.lookups, wake_at);
        let wait = wake_at.saturating_sub(now);
        let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
        if wait.is_zero() {
            return;
        }
        if let Ok(Some((length, _))) = self.transport.receive(&mut buffer, wait) {
            self.core.handle_datagram(self.clock.now(), &buffer[..length]);
        }
    }

    /// Returns the status of one replica, or `None` if it does not answer in time.
    pub fn status(&mut self, replica: ReplicaId, wait: Duration) -> Option<Status> {
        self.core.setup.replicas[replica.index()]?;
        self.ask_statuses(&[replica], wait);
        self.core.statuses()[replica.index()].clone()
    }

    /// Returns the status of each replica, or `None` for those that do not answer in time.
    pub fn statuses(&mut self, wait: Duration) -> Vec<Option<Status>> {
        self.ask_statuses(&self.core.everyone(), wait);
        self.core.statuses().to_vec()
    }

    fn ask_statuses(&mut self, of: &[ReplicaId], wait: Duration) {
        let end = self.clock.now() + wait;
        let mut again = self.clock.now();
        self.core.forget_statuses();
        while self.clock.now() < end && self.core.any_silent(of) {
            if self.clock.now() >= again {
                self.core.ask_silent(of);
                again = self.clock.now() + self.core.setup.retry_after;
            }
            self.advance(again.min(end));
        }
    }
}

#[cfg(test)]
mod tests;
#[cfg(feature = "tokio")]
pub use async_client::{AsyncClient, Latest};
