//! Requests that a blocking or an asynchronous client waits for, one at a time, and the status of replicas.

use crate::{
    protocol::{Event, Refusal, ReplicaId, Request, RequestId, Service},
    session::{CatchUp, ClientError, Route, Session},
    wire::Status,
};
use std::{net::SocketAddr, time::Duration};

/// A request that is waited for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    /// The number that the request has, or will get.
    number: u64,
    /// When the wait is over.
    end: Duration,
}

impl<S: Service> Session<S> {
    /// Begins the update for which [`Session::prepare`] has prepared the session.
    pub(crate) fn begin_update(&mut self, now: Duration, op: S::Op, prepared: &CatchUp) -> Ticket {
        self.begin();
        let id = self.request(now, Request::Update(op));
        Ticket { number: id.serial.number, end: prepared.end }
    }

    /// Begins an update that the client waits for until it is stored or finally refused.
    pub(crate) fn begin_without_timeout(&mut self, now: Duration, op: S::Op) -> Ticket {
        self.begin();
        let id = self.request(now, Request::Update(op));
        Ticket { number: id.serial.number, end: Duration::MAX }
    }

    /// Begins a query that the client waits for. Errors: nothing was sent.
    pub(crate) fn begin_query(
        &mut self,
        now: Duration,
        query: S::Query,
    ) -> Result<Ticket, ClientError> {
        self.begin();
        let id = self.query(now, query)?;
        Ok(Ticket { number: id.serial.number, end: now + self.setup.give_up_after })
    }

    /// The client waits for a result from now on.
    fn begin(&mut self) {
        self.is_idle = false;
        self.too_large = None;
        self.events = Vec::new();
        self.forget_statuses();
        self.asks_all = false;
    }

    /// The number of requests that have no reply yet.
    pub(crate) fn open(&self) -> usize {
        self.state.in_flight.len() + self.state.outbox.len()
    }

    /// Begins to wait for the oldest request without a reply.
    pub(crate) fn first_open(&mut self, now: Duration) -> Ticket {
        let number = self.state.in_flight.keys().next().copied().unwrap_or(self.state.next);
        self.is_idle = false;
        self.too_large = None;
        self.events = Vec::new();
        Ticket { number, end: now + self.setup.give_up_after }
    }

    /// Returns the result of the request, if it has ended.
    pub(crate) fn poll(
        &mut self,
        now: Duration,
        ticket: Ticket,
    ) -> Option<Result<Event<S>, ClientError>> {
        let id = Some(self.id(ticket.number));
        if let Some(event) = self.take_events().into_iter().find(|event| request_of(event) == id) {
            self.is_idle = true;
            return Some(Ok(event));
        }
        if let Some(error) = self.no_address() {
            self.give_up(ticket);
            return Some(Err(error));
        }
        let over = now >= ticket.end || self.is_hopeless(now, ticket.number);
        over.then(|| Err(self.give_up(ticket)))
    }

    /// Returns whether waiting is useless: the only allowed replica refuses, the answer is unobtainable, or
    /// all logs are full.
    fn is_hopeless(&self, now: Duration, number: u64) -> bool {
        let attempts = self.attempts.get(&number);
        let refused = attempts.is_some_and(|a| a.refused > 0);
        let is_final =
            [Some(Refusal::Restored), Some(Refusal::UnknownSession), Some(Refusal::KeyReused)];
        let lost = attempts.is_some_and(|a| is_final.contains(&a.reason));
        let membership = self.setup.codec.membership;
        if attempts.is_some_and(|a| a.fails_in_service(membership)) {
            return true;
        }
        let no_room = attempts
            .is_some_and(|a| (a.no_room || a.is_room_late(now)) && !a.may_be_recorded(membership));
        let only = matches!(self.route, Route::Only(_));
        self.too_large.is_some() || lost || no_room || refused && only
    }

    /// Gives up waiting. A query and an unsent update are dropped. An update that was sent stays in
    /// progress, and the session continues to repeat it.
    pub(crate) fn give_up(&mut self, ticket: Ticket) -> ClientError {
        self.is_idle = true;
        if self.state.next <= ticket.number {
            self.state.outbox.pop_back();
            if self.trust.is_refuted() {
                return ClientError::Refused(Refusal::UnknownSession);
            }
            return ClientError::EarlierUpdatePending;
        }
        if self.is_query(ticket.number) {
            self.failed_query(ticket.number)
        } else {
            self.failed_update(ticket.number)
        }
    }

    fn failed_update(&mut self, number: u64) -> ClientError {
        let membership = self.setup.codec.membership;
        let attempts = self.attempts.get_mut(&number);
        let refused = attempts.as_ref().and_then(|a| a.reason);
        let is_final =
            |reason: &Refusal| reason.ends_session() || *reason == Refusal::DecisionFailed;
        if let Some(reason) = refused.filter(is_final) {
            // Every replica refuses this update permanently, so no copy of it can take effect.
            self.forget(number);
            return ClientError::Refused(reason);
        }
        if let Some(attempts) = attempts.filter(|a| a.may_be_recorded(membership)) {
            attempts.abandoned = true;
            let missing = self.missing(number);
            // Repetitions would fail forever, and block all later requests of the session.
            if refused.is_some_and(Refusal::is_of_service) {
                self.forget(number);
            }
            return ClientError::OutcomeUnknown { id: self.id(number), refused, missing };
        }
        let missing = self.missing(number);
        self.forget(number);
        match (missing, refused) {
            (Some(missing), _) => ClientError::DependencyUnavailable(missing),
            (None, Some(reason)) => ClientError::Refused(reason),
            (None, None) => ClientError::TimedOut,
        }
    }

    /// Returns the addresses to which a request went, or `None` if the session has forgotten the request.
    pub(crate) fn addresses(&self, ticket: Ticket) -> Option<Vec<SocketAddr>> {
        Some(self.attempts.get(&ticket.number)?.addresses.iter().copied().collect())
    }

    /// Forgets a request that never left this process.
    pub(crate) fn retract(&mut self, ticket: Ticket) -> ClientError {
        self.forget(ticket.number);
        ClientError::TimedOut
    }

    fn failed_query(&mut self, number: u64) -> ClientError {
        if let Some(problem) = self.attempts.get_mut(&number).and_then(|a| a.unreadable.take()) {
            self.forget(number);
            return ClientError::UnreadableAnswer(problem);
        }
        let refused = self.attempts.get(&number).and_then(|a| a.reason);
        let missing = self.missing(number);
        // The request has no effect, so dropping it is safe. A late answer is ignored.
        self.forget(number);
        match (self.too_large, missing, refused) {
            (Some(bytes), _, _) => ClientError::AnswerTooLarge { bytes },
            (None, _, Some(reason)) if reason.ends_session() => ClientError::Refused(reason),
            (None, Some(missing), _) => ClientError::DependencyUnavailable(missing),
            (None, None, Some(reason)) => ClientError::Refused(reason),
            (None, None, None) => ClientError::TimedOut,
        }
    }

    fn forget(&mut self, number: u64) {
        self.state.in_flight.remove(&number);
        self.timers.remove(&number);
        self.attempts.remove(&number);
        self.drop_ended_transfers();
    }

    /// When to call [`Session::handle_time`] and [`Session::poll`] at the latest, if nothing arrives.
    pub(crate) fn wake_by(&self, end: Duration) -> Duration {
        self.wake_at().map_or(end, |at| at.min(end))
    }

    /// When the wait for a request is over.
    pub(crate) fn end_of(ticket: Ticket) -> Duration {
        ticket.end
    }

    /// Returns the status of each replica since [`Session::forget_statuses`].
    pub(crate) fn statuses(&self) -> &[Option<Status>] {
        &self.statuses
    }

    /// All replicas.
    pub(crate) fn everyone(&self) -> Vec<ReplicaId> {
        self.setup.codec.membership.members().collect()
    }

    /// Returns whether the status of any of these replicas is missing.
    pub(crate) fn any_silent(&self, of: &[ReplicaId]) -> bool {
        of.iter().any(|replica| self.statuses[replica.index()].is_none())
    }

    /// Asks each of these replicas whose status is missing.
    pub(crate) fn ask_silent(&mut self, of: &[ReplicaId]) {
        self.must_look_up |= self.asks_all;
        self.asks_all = true;
        for replica in of {
            if self.statuses[replica.index()].is_none() {
                self.ask_status(*replica);
            }
        }
    }

    pub(crate) fn forget_statuses(&mut self) {
        self.statuses.fill(None);
        self.status_round = self.status_round.wrapping_add(1);
    }
}

/// The request that ended with this event.
fn request_of<S: Service>(event: &Event<S>) -> Option<RequestId> {
    match event {
        Event::Acknowledged { id, .. } | Event::Answered { id, .. } => Some(*id),
        Event::Told { .. } | Event::StateLost { .. } | Event::Panicked(_) => None,
    }
}
