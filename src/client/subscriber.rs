//! The subscription of a session: polls for one notification after the other, and changes the replica when a
//! reply is missing. `wire/poll.rs` has the messages.

use super::Client;
use crate::{
    encoding,
    net::{Clock, Transport},
    protocol::{Refusal, ReplicaId, RequestId, Service, ServiceTypes},
    session::{ClientError, Route, Session, Subscriber},
    wire::{
        Notification, NotificationKind, POLL_HELD_FOR, POLL_QUERY_BYTES_MAX, PROGRESS_EVERY_MIN,
        Packet, Poll, PollError, PollResult, SessionError, Since, SubscribeError,
    },
};
use std::{ops::ControlFlow, time::Duration};

/// A caller waits at least this long, because a client with a timeout of zero would not read its socket.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// The time for a reply after [`POLL_HELD_FOR`] is at least this, because replicas release polls in batches.
const REPLY_WITHIN_MIN: Duration = Duration::from_millis(100);

/// A notification, or `None` if the caller's time is over.
type Next<S> = Result<Option<Notification<S>>, ClientError>;

impl<S: Service, T: Transport, C: Clock> Client<S, T, C> {
    /// Waits for the next notification of [`Client::subscribe`]. Returns `None` after `at_most`, and without
    /// a subscription.
    ///
    /// Errors: no replica has served the subscription within the client's timeout, or the answer is too
    /// large. The subscription keeps its position, so the next call continues without a loss.
    pub fn next_notification(
        &mut self,
        at_most: Duration,
    ) -> Result<Option<Notification<S>>, ClientError> {
        self.check_process()?;
        let end = self.clock.now().saturating_add(at_most);
        // The first round always runs, so that a caller with a timeout of zero makes progress.
        let mut until = Duration::MAX;
        loop {
            match self.core.follow(self.clock.now(), until) {
                ControlFlow::Break(next) => return next,
                ControlFlow::Continue(at) => {
                    self.advance(at.min(end.max(self.clock.now() + WAIT_MIN)))
                }
            }
            until = end;
        }
    }

    /// Returns the notifications of [`Client::subscribe`] as an iterator that waits for each.
    pub fn notifications(&mut self) -> impl Iterator<Item = Result<Notification<S>, ClientError>> {
        std::iter::from_fn(|| self.next_notification(Duration::MAX).transpose())
    }
}

impl<S: Service> Session<S> {
    pub(crate) fn subscribe(
        &mut self,
        query: &S::Query,
        since: Since,
    ) -> Result<(), SubscribeError> {
        let query = encoding::encode_checked::<S, _>(query).map_err(SubscribeError::Encoding)?;
        if query.len() > POLL_QUERY_BYTES_MAX {
            return Err(SubscribeError::QueryTooLarge);
        }
        let start = match since {
            Since::Now => Ok((self.state.ts.clone(), None, 0)),
            Since::Session(token) => {
                self.merge_token(&token).map(|()| (self.state.ts.clone(), None, 0))
            }
            Since::Position(position) => {
                let place = position.open(self.setup.codec, &self.setup.earlier);
                let (place, proof) = place.map_err(SubscribeError::Token)?;
                // A session that has seen nothing may know an outdated secret, so the replica decides.
                let secret = self
                    .trust
                    .secret()
                    .filter(|_| self.trust.is_verified() && self.state.ts.weight() > 0);
                if secret.is_some() && !place.is_issued_with(secret, proof) {
                    return Err(SubscribeError::Token(SessionError::NotIssued));
                }
                Ok((place.ts, Some(place.answer), proof))
            }
        };
        let (ts, answer, proof) = start.map_err(SubscribeError::Token)?;
        let types = ServiceTypes { version: S::version(), fingerprint: self.setup.codec.types };
        let poll = Poll { id: self.next_poll_id(), types, ts, answer, proof, query };
        let told = poll.ts.weight();
        self.subscriber =
            Some(Subscriber { poll, asked: None, reply: None, failures: 0, refused: None, told });
        Ok(())
    }

    /// Returns the result for a caller that waits until `end`, or the time at which to call again.
    pub(crate) fn follow(
        &mut self,
        now: Duration,
        end: Duration,
    ) -> ControlFlow<Next<S>, Duration> {
        let Some(mut subscriber) = self.subscriber.take() else {
            return ControlFlow::Break(Ok(None));
        };
        let flow = match self.read_reply(&mut subscriber) {
            Ok(None) if now < end => self.send_poll(now, &mut subscriber),
            next => ControlFlow::Break(next),
        };
        self.subscriber = Some(subscriber);
        flow
    }

    fn read_reply(&mut self, subscriber: &mut Subscriber) -> Next<S> {
        let Some((replica, bytes)) = subscriber.reply.take() else { return Ok(None) };
        let Ok((result, rest)) = postcard::take_from_bytes::<PollResult>(&bytes) else {
            return Ok(None);
        };
        let news: Notification<S> = match result {
            Ok(()) => encoding::decode::<S, _>(rest).map_err(ClientError::UnreadableAnswer)?,
            Err(PollError::Refused(reason @ (Refusal::Encoding | Refusal::ServiceFailed))) => {
                return Err(ClientError::Refused(reason));
            }
            Err(PollError::AnswerTooLarge { bytes }) => {
                return Err(ClientError::AnswerTooLarge { bytes });
            }
            Err(PollError::Refused(reason)) if reason.ends_session() => {
                return Err(ClientError::Refused(reason));
            }
            Err(PollError::Refused(reason)) => {
                subscriber.refused = Some(reason);
                return Ok(None);
            }
        };
        let Ok((place, proof)) = news.position.open(self.setup.codec, &[]) else { return Ok(None) };
        let merged = self.merge_token(news.position.session());
        merged.map_err(|_| ClientError::Refused(Refusal::UnknownSession))?;
        subscriber.poll.proof = proof;
        self.nearest.answered(replica, None);
        self.must_look_up = false;
        let Subscriber { poll, asked, failures, refused, told, .. } = subscriber;
        poll.id = self.next_poll_id();
        poll.ts = place.ts;
        poll.answer = Some(place.answer);
        *asked = None;
        *failures = 0;
        *refused = None;
        let is_near = poll.ts.weight() < *told + u128::from(PROGRESS_EVERY_MIN);
        if news.kind == NotificationKind::Progress && is_near {
            return Ok(None);
        }
        *told = poll.ts.weight();
        Ok(Some(news))
    }

    /// Sends the poll, unless a replica still has time to reply.
    fn send_poll(
        &mut self,
        now: Duration,
        subscriber: &mut Subscriber,
    ) -> ControlFlow<Next<S>, Duration> {
        if self.trust.is_refuted() && !self.trust.is_verified() {
            return ControlFlow::Break(Err(ClientError::Refused(Refusal::UnknownSession)));
        }
        let patience = POLL_HELD_FOR + self.setup.retry_after.max(REPLY_WITHIN_MIN);
        if let Some((replica, at)) = subscriber.asked {
            if now < at + patience {
                return ControlFlow::Continue(at + patience);
            }
            if let Some(replica) = replica {
                self.nearest.silent(replica);
            }
            self.must_look_up = true;
            // The first failure does not count, because the caller may not have waited for the reply.
            if patience * subscriber.failures > self.setup.give_up_after {
                subscriber.asked = None;
                subscriber.failures = 0;
                let error =
                    subscriber.refused.take().map(ClientError::Refused).or(self.no_address());
                return ControlFlow::Break(Err(error.unwrap_or(ClientError::TimedOut)));
            }
            subscriber.failures += 1;
        }
        // A poll has no effect, so it need not wait for the verification of its dependencies.
        if !self.trust.is_verified() {
            self.ask_for_secret();
        }
        let address = |replica: ReplicaId| self.setup.replicas[replica.index()];
        let replica = match self.route {
            Route::Only(only) => Some(only),
            Route::Fastest => {
                let members = self.setup.codec.membership.members();
                self.nearest.among(members.filter(|replica| address(*replica).is_some()))
            }
        };
        let bytes =
            self.request_codec().encode(self.me(), &Packet::<S>::Poll(subscriber.poll.clone()));
        self.outgoing.extend(replica.and_then(address).zip(bytes.ok()));
        subscriber.asked = Some((replica, now));
        ControlFlow::Continue(now + patience)
    }

    fn next_poll_id(&mut self) -> RequestId {
        self.polls += 1;
        self.id(self.polls)
    }
}
