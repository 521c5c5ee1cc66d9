//! Answers the queries of this process between two commits, without encoding them.
//!
//! Such a *first try* passes the same admission and the same handler as a query from the network. But it
//! never waits, and has no errors: it gets an answer or nothing. After nothing, the caller uses an ordinary
//! session, which waits, retries, and explains its errors.

use super::{Envelope, Host, HostError, Observer, admission::Decision, snapshot::damage::guard};
use crate::{
    protocol::{ErasedAnswer, ErasedQuery, Input as NodeInput, Message, check_request},
    transport::Address,
    wire::{Header, SessionToken, TokenTime, payload::Kind},
};
use chinwag_proto::{
    Destination, Sender,
    causal::{ClientId, RequestId, Serial, Timestamp},
    service::Datum,
};
use chinwag_service::store::Store;
use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

/// The identifier of all first tries. They can share one, because none of them waits.
const ID: RequestId =
    RequestId { client: ClientId(1 << 40), serial: Serial { incarnation: 0, number: 0 } };

/// The access of one session to a host whose value is durable, and covers the session's tokens.
pub struct FirstTry<'a> {
    host: &'a mut Host,
    /// The header with which the session would send its queries.
    header: Header,
    /// The updates in the session's tokens.
    prev: Timestamp,
    /// The timestamp of all answers.
    value_ts: Timestamp,
    /// The members' time, in milliseconds since 1970.
    time_ms: u64,
}

impl Host {
    /// Begins the first try of the session with these tokens. Returns `None` if it needs an ordinary session.
    ///
    /// If [`Host::needs_commit`] is true after a first try, the driver must commit. It then gets any error
    /// that the first try has met.
    pub fn first_try(&mut self, now: Duration, tokens: &[SessionToken]) -> Option<FirstTry<'_>> {
        self.set_time(now);
        // A session without tokens must first catch up with the other members of its site.
        if tokens.is_empty() || !self.takes_first_tries() {
            return None;
        }

        // Clients count their deadlines from the time in a token, so it must be as good as that in a status.
        let node = self.cx.machine.node();
        if self.clock.compares_until(now, node).is_some() {
            return None;
        }
        let time_ms = self.clock.time(now, node)?.latest_ms;

        let codec = *self.cx.outbox.codec();
        let value_ts = self.cx.machine.durable().value_ts().clone();
        let prev = self.local_tokens.verify(codec, tokens, &value_ts)?;
        let request_codec = self.local_tokens.request_codec(codec, &prev);
        let header = request_codec.header(Sender::FrontEnd(ID.client), Kind::Read);
        Some(FirstTry { host: self, header, prev, value_ts, time_ms })
    }

    /// Fails with the error of a first try, unless that is damage from which the replica can recover.
    pub(super) fn handle_first_try_error(&mut self) -> Result<(), HostError> {
        match self.first_try_error.take() {
            Some(error) => self.surviving_damage(|_| Err(error)),
            None => Ok(()),
        }
    }

    fn takes_first_tries(&self) -> bool {
        // Until the commit, the value can have updates that a crash would undo.
        let is_durable = !self.needs_commit();
        #[cfg(feature = "seeded-bugs")]
        let is_durable =
            is_durable || crate::seeded_bugs::RuntimeSwitch::AnswersBeforeCommit.is_active();

        // The API of a read replica also talks to the members, and may have to avoid its own replica.
        let is_serving_member =
            self.exit.is_none() && self.role.is_member() && self.lifecycle.is_serving();
        // An urgent sweep must come first, and only the driver's thread may wait for its writes.
        is_durable && is_serving_member && !self.expiry.is_urgent(self.cx.now)
    }
}

impl FirstTry<'_> {
    /// Returns the answer to a query with its encoded size in bytes, or `None` if it needs an ordinary
    /// session.
    pub fn answer(&mut self, query: &ErasedQuery) -> Option<(ErasedAnswer, usize)> {
        let codec = *self.host.cx.outbox.codec();
        let is_sendable = codec.admit(query).is_ok() && self.survives_encoding(query);
        if !is_sendable || !self.host.takes_first_tries() {
            return None;
        }

        let reply = match guard(codec.service, || self.handle(query)) {
            Ok(reply) => reply?,
            Err(error) => {
                self.host.first_try_error = Some(error);
                return None;
            }
        };
        let Message::QueryReply { ts, answer, .. } = &reply else { return None };

        // An answer with more than one value of the largest size may have to be shortened.
        let bytes = answer.size().ok()?;
        let fits = bytes <= codec.request_bytes_max() && self.survives_encoding(answer);
        if !fits || *ts != self.value_ts {
            return None;
        }

        let answer = answer.clone();
        self.host.cx.observer.sent(Destination::FrontEnd(ID.client), &reply, 1);
        Some((answer, bytes))
    }

    /// Returns the updates that the host has applied.
    pub fn value_ts(&self) -> &Timestamp {
        &self.value_ts
    }

    /// Ends the first try, and returns the timestamp of its answers with the token for that.
    pub fn finish(self) -> (Timestamp, SessionToken) {
        let token = self.issue(&self.value_ts, /* is_for_update */ false);
        (self.value_ts, token)
    }

    /// Returns the token for a client that is about to send an update with an idempotency key. It equals that
    /// of a session which has just asked this member for its status.
    pub fn token_for_update(self) -> SessionToken {
        // Only an update that must replace the latest values depends on more than its session has seen.
        let replaces_latest = self.host.service().store_hooks.replaces_latest;
        let seen = if replaces_latest { &self.value_ts } else { &self.prev };
        self.issue(seen, /* is_for_update */ true)
    }

    fn issue(&self, seen: &Timestamp, is_for_update: bool) -> SessionToken {
        let time = TokenTime { ms: self.time_ms, is_for_update };
        self.host.local_tokens.issue(*self.host.cx.outbox.codec(), seen, time)
    }

    /// Passes a query through the admission and the protocol, and takes its reply out of the outbox.
    fn handle(&mut self, query: &ErasedQuery) -> Result<Option<Message>, HostError> {
        let Self { host, header, prev, .. } = self;
        let now = host.cx.now;
        let from = Address::from(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let envelope = Envelope { now, header, from, bytes: &[], waited_for: None };
        let message = Message::Query { id: ID, prev: prev.clone(), query: query.clone() };

        // A refusal is neither queued nor counted, because the ordinary call will get it too.
        if host.decide(envelope, &message)? != Decision::Accept {
            return Ok(None);
        }
        host.step(NodeInput::Message(header.sender, message))?;

        let reply = host.cx.outbox.messages_mut().pop_if(|(_, message)| {
            matches!(message, Message::QueryReply { id: ID, .. } | Message::Refused { id: ID, .. })
        });
        match reply {
            Some((to, reply)) if host.lifecycle.may_send(now, to, &reply) => Ok(Some(reply)),
            Some(_) | None => Ok(None),
        }
    }

    /// Returns whether a query or an answer could also cross the network, so that a first try accepts no
    /// more than an ordinary call. That limits their nesting too. The store's JSON has the same limits.
    fn survives_encoding(&self, data: &impl Datum) -> bool {
        let service = self.host.service();
        service.is::<Store>() || check_request(service, data).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replica::{
            Input,
            audit::Audits,
            fixtures::{MEMBERS, MS, PEER, SECOND, TestStorage, address, config, total, update},
        },
        wire::Claim,
    };
    use chinwag_proto::{
        causal::ReplicaId,
        membership::{ClusterSecret, GAP_NUMBERS, Timeline},
    };
    use chinwag_service::demos::Counter;
    use std::assert_matches;

    fn secret() -> Option<ClusterSecret> {
        Some(ClusterSecret::new([1; 24]))
    }

    /// Returns a member that serves, and has applied one update of its own.
    fn host() -> Host {
        let mut host = Host::open(config(), TestStorage::default(), (), Duration::ZERO).unwrap();
        host.set_time_of_day(MS, 1_000_000);
        host.handle(MS, Input::Tick).unwrap();
        receive_update(&mut host, 1);
        host.commit(MS).unwrap();
        host.cx.outbox.set_issuer(secret(), Timeline::FIRST);
        host
    }

    fn receive_update(host: &mut Host, client: u64) {
        let message = Message::Update(update(client, 0));
        let bytes = config().codec.encode_message(Sender::FrontEnd(ClientId(client)), &message);
        let input = Input::Message { from: address(9).into(), bytes: &bytes.unwrap() };
        host.handle_input(MS, input).unwrap();
    }

    fn own_update() -> Claim {
        Claim::new(&MEMBERS.zero().with(ReplicaId(0), 1))
    }

    fn answer(host: &mut Host, now: Duration, claim: Claim) -> Option<i128> {
        let token = SessionToken::from_claims(config().codec.cluster, &[claim.signed(secret())]);
        let (answer, _) = host.first_try(now, &[token])?.answer(&total())?;
        Some(answer.into_typed::<Counter>())
    }

    #[test]
    fn update_is_shown_only_after_its_commit() {
        let mut host = host();

        receive_update(&mut host, 2);
        let before = answer(&mut host, MS, own_update());
        host.commit(MS).unwrap();

        assert_eq!((before, answer(&mut host, MS, own_update())), (None, Some(2)));
        assert!(!host.needs_commit());
    }

    #[test]
    fn token_that_needs_waiting_gets_nothing() {
        let mut host = host();
        let missing = Claim::new(&MEMBERS.zero().with(PEER, 1));
        let restored = own_update().in_timeline(Timeline { start: 7, random: 0 });

        let found = [missing, restored, own_update()].map(|claim| answer(&mut host, MS, claim));

        assert_eq!(found, [None, None, Some(1)]);
        assert!(!host.needs_commit() && host.state().causal.waiting.is_empty());
    }

    /// The token's update may have been lost with a removed member, whose numbers continue far above it.
    #[test]
    fn token_from_before_a_gap_gets_nothing() {
        let mut host = host();
        let codec = *host.cx.outbox.codec();
        let tokens = [SessionToken::from_claims(codec.cluster, &[own_update().signed(secret())])];

        let is_verified = [2, GAP_NUMBERS + 2].map(|count| {
            let value_ts = MEMBERS.zero().with(ReplicaId(0), count);
            host.local_tokens.verify(codec, &tokens, &value_ts).is_some()
        });

        assert_eq!(is_verified, [true, false]);
    }

    #[test]
    fn outvoted_member_answers_nothing() {
        let mut host = host();

        host.audits = Audits::new(&config(), MS, &[PEER]);

        assert_eq!((answer(&mut host, MS, own_update()), host.needs_commit()), (None, false));
    }

    #[test]
    fn update_of_a_counter_depends_only_on_its_session() {
        let mut host = host();
        receive_update(&mut host, 2);
        host.commit(MS).unwrap();
        let codec = config().codec;
        let token = SessionToken::from_claims(codec.cluster, &[own_update().signed(secret())]);

        let issued = host.first_try(MS, &[token]).unwrap().token_for_update();

        let time = TokenTime { ms: 1_000_000, is_for_update: true };
        assert_eq!(issued.claims(codec).unwrap(), [own_update().with_time(time).signed(secret())]);
    }

    /// Values may have expired while the process did not run.
    #[test]
    fn late_sweep_comes_first() {
        let mut host = host();

        let before = answer(&mut host, 5 * SECOND, own_update());
        host.handle(5 * SECOND, Input::Tick).unwrap();

        assert_eq!((before, answer(&mut host, 5 * SECOND, own_update())), (None, Some(1)));
    }

    /// A token has the time, from which clients count their deadlines.
    #[test]
    fn clock_that_has_jumped_is_compared_first() {
        let mut host = host();
        host.clock.set_peers(MS, host.cx.machine.node(), &[PEER]);
        let before = answer(&mut host, MS, own_update());

        host.clock.set_own(MS, 9_000_000);

        assert_eq!((before, answer(&mut host, MS, own_update())), (Some(1), None));
    }

    #[test]
    fn error_reaches_the_driver() {
        let mut host = host();

        host.first_try_error = Some(HostError::KeyRevoked);

        assert_eq!((host.needs_commit(), answer(&mut host, MS, own_update())), (true, None));
        assert_matches!(host.handle_input(MS, Input::Tick), Err(HostError::KeyRevoked));
    }
}
