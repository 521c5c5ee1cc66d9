//! Tests that a session follows the periods of its cluster, and never lets one update take effect in two of
//! them.
//!
//! A *period* is a counter in each update. Replicas forget the identifiers of old periods, and refuse updates
//! from them, because they could no longer detect duplicates.

use super::*;
use crate::replica::fixtures::add;
use chinwag_proto::{
    membership::Period,
    service::{AppliedUpdate, Service},
};
use serde::{Deserialize, Serialize};
use std::assert_matches;

fn refuse(session: &mut Session, id: RequestId, period: Period) {
    reply(session, Message::Refused { id, reason: Refusal::OutsideWindow { period } });
}

fn periods(updates: &[Update]) -> Vec<Period> {
    updates.iter().map(|update| update.period).collect()
}

/// Delivers a packet from a replica that is in this period.
fn deliver(session: &mut Session, now: Duration, period: Period, packet: &Packet) {
    let codec = Codec { period, secret: Some(ClusterSecret::new([7; 24])), ..session.setup.codec };
    session.handle_message(
        now,
        None,
        &codec.encode(Sender::Replica(ReplicaId(0)), packet).unwrap(),
    );
}

/// Returns a session whose first update was acknowledged in this period.
fn session_in(period: Period) -> Session {
    let mut session = session(Some(1));
    session.submit(START, Operation::Update(add(1))).unwrap();
    let id = sent_updates(&mut session)[0].id;
    let reply = Message::UpdateReply { id, ts: Timestamp::from_iter([1]), decided: None };
    deliver(&mut session, START, period, &Packet::Message(reply));
    session.poll_completion().unwrap().result.unwrap();
    session
}

#[test]
fn refused_update_continues_in_the_period_of_its_replica() {
    for period in [2, 40] {
        let mut session = session_in(7);
        session.submit(START, Operation::Update(add(1))).unwrap();
        let mut sent = sent_updates(&mut session);

        refuse(&mut session, sent[0].id, period);
        sent.extend(sent_updates(&mut session));
        acknowledge(&mut session, sent[0].id);

        assert_eq!(periods(&sent), [7, period]);
        assert!(session.poll_completion().unwrap().result.is_ok());
    }
}

/// An expired update must not make its session unusable. Compare tigerbeetle/tigerbeetle#2153.
#[test]
fn unanswered_update_expires_and_its_session_continues() {
    let mut session = session_in(7);
    session.submit(START, Operation::Update(add(1))).unwrap();
    session.handle_timeout(session.setup.retry_after);
    let mut sent = sent_updates(&mut session);

    refuse(&mut session, sent[0].id, 40);
    let outcome = error(&mut session);
    session.submit(START, Operation::Update(add(2))).unwrap();
    sent.extend(sent_updates(&mut session));

    assert_matches!(outcome, ClientError::OutcomeUnknown { .. });
    let sent: Vec<_> = sent.iter().map(|update| (update.op.clone(), update.period)).collect();
    assert_eq!(sent, [(add(1), 7), (add(1), 7), (add(2), 40)]);
}

#[test]
fn flush_reports_an_abandoned_update_that_has_expired() {
    let mut session = session_in(7);
    let operation = session.submit(START, Operation::Update(add(1))).unwrap();
    session.cancel(START, operation);
    let ClientError::OutcomeUnknown { id, .. } = error(&mut session) else { panic!("it was sent") };

    let keeps_retrying = [2, 40].map(|period| {
        refuse(&mut session, id, period);
        !session.state().in_flight.is_empty()
    });
    let flushed = [(); 2].map(|()| {
        session.submit(START, Operation::Flush).unwrap();
        session.poll_completion().unwrap().result.is_ok()
    });

    assert_eq!((keeps_retrying, flushed), ([true, false], [false, true]));
}

#[test]
fn idle_session_asks_for_the_period_first() {
    let later = Duration::from_secs(3_600);
    let mut session = session_in(0);

    session.submit(later, Operation::Update(add(1))).unwrap();
    let before = sent_updates(&mut session);
    deliver(&mut session, later, 40, &Packet::Status(0, empty_status().into()));

    assert_eq!([periods(&before), periods(&sent_updates(&mut session))], [vec![], vec![40]]);
}

#[test]
fn keyed_update_has_the_period_of_its_token() {
    let token = session_in(7).token();
    let key = IdempotencyKey { name: "order".into(), number: 0, operation: [1; 32], version: None };
    let mut session = session_in(40);
    session.restart(START, ClientId(1));
    session.merge_token(&token).unwrap();

    session.submit(START, Operation::Keyed { key, op: add(1), reuse: Default::default() }).unwrap();
    let mut sent = sent_updates(&mut session);
    refuse(&mut session, sent[0].id, 41);
    sent.extend(sent_updates(&mut session));

    assert_eq!(periods(&sent), [7]);
    assert_matches!(error(&mut session), ClientError::Refused(Refusal::OutsideWindow { .. }));
    assert_eq!(session.token(), session_in(41).token());
}

#[test]
fn identifier_changes_only_with_an_incompatible_version() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Version<const NUMBER: u32, const SINCE: u32>;

    impl<const NUMBER: u32, const SINCE: u32> Service for Version<NUMBER, SINCE> {
        const VERSION: u32 = NUMBER;
        const COMPATIBLE_SINCE: u32 = SINCE;
        type Op = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

        fn answer(&self, (): &()) {}
    }

    let identifier = |op: ErasedOp| {
        let key =
            IdempotencyKey { name: "order".into(), number: 0, operation: [1; 32], version: None };
        let mut session = session_in(7);
        session.setup.codec.service = op.service();
        session.submit(START, Operation::Keyed { key, op, reuse: Default::default() }).unwrap();
        sent_updates(&mut session)[0].id
    };
    let first = identifier(ErasedOp::new::<Version<8, 8>>(()));

    assert_eq!(identifier(ErasedOp::new::<Version<9, 8>>(())), first);
    assert_ne!(identifier(ErasedOp::new::<Version<9, 9>>(())), first);
}
