//! Tests when a session sends a checked update, and how it continues after a refusal or a timeout.
//!
//! A checked update saves the status request that normally precedes a write. The replica instead checks that
//! the session has seen the values to replace (see `client/requests/checked_updates.rs`).

use super::*;
use chinwag_service::store::{Blob, Condition, Store, StoreOp};

const MS: Duration = Duration::from_millis(1);

/// A message that the session has sent. For an update, the number says how many updates it depends on.
#[derive(Debug, PartialEq)]
enum Sent {
    StatusRequest,
    Checked(u64),
    Unchecked(u64),
}

struct Client {
    session: Session,
    now: Duration,
    round: u32,
    update: Option<RequestId>,
}

impl Client {
    /// Returns a client of the store whose first put has just ended, at a replica with 5 updates.
    fn busy(update_copies: u16) -> Self {
        let codec =
            Codec::new(ClusterId(7), Membership::new(1), ServiceVTable::for_service::<Store>());
        let setup = ClientSetup {
            codec,
            update_copies,
            replaces_latest: codec.service.store_hooks.replaces_latest,
            ..setup(Some(1))
        };
        let session = Session::new(setup, Membership::new(1).zero());
        let mut client = Self { session, now: START, round: 0, update: None };

        assert_eq!(client.call(put(None)), Some(Sent::StatusRequest));
        let status = Status { recovering: false, ..empty_status() };
        let status = Packet::Status(client.round, Box::new(status));
        let bytes = codec.encode(Sender::Replica(ReplicaId(0)), &status).unwrap();
        client.session.handle_message(START, None, &bytes);

        assert_eq!(client.sent(), Some(Sent::Unchecked(0)));
        client.acknowledge();
        client
    }

    fn call(&mut self, op: StoreOp) -> Option<Sent> {
        self.session.submit(self.now, Operation::Update(ErasedOp::new::<Store>(op))).unwrap();
        self.sent()
    }

    fn acknowledge(&mut self) {
        let id = self.update.unwrap();
        self.reply(Message::UpdateReply { id, ts: Timestamp::from_iter([1]), decided: None }, 5);
        self.session.poll_completion().unwrap().result.unwrap();
    }

    /// Refuses the last update as a replica that has applied 9 updates. Returns what the session sends next.
    fn refuse(&mut self, reason: Refusal) -> Option<Sent> {
        self.reply(Message::Refused { id: self.update.unwrap(), reason }, 9);
        self.sent()
    }

    fn time_out(&mut self) -> Option<Sent> {
        self.now += self.session.setup.retry_after;
        self.session.handle_timeout(self.now);
        self.sent()
    }

    fn reply(&mut self, reply: Message, applied: u64) {
        let sender = Sender::Replica(ReplicaId(0));
        let value_ts = Timestamp::from_iter([applied]);
        let bytes = self.session.setup.codec.encode_with_value_ts(sender, &reply, &value_ts);
        self.session.handle_message(self.now, None, &bytes.unwrap());
    }

    fn sent(&mut self) -> Option<Sent> {
        let first = transmits(&mut self.session).into_iter().next()?;
        match self.session.setup.codec.decode_with_header(&first.bytes).unwrap() {
            (header, Packet::Message(Message::Update(update))) => {
                self.update = Some(update.id);
                let seen = update.prev.get(ReplicaId(0));
                Some(if header.is_checked { Sent::Checked(seen) } else { Sent::Unchecked(seen) })
            }
            (_, Packet::StatusRequest { round, .. }) => {
                self.round = round;
                Some(Sent::StatusRequest)
            }
            (_, other) => panic!("{other:?}"),
        }
    }
}

fn put(ttl_ms: Option<u64>) -> StoreOp {
    StoreOp::Write { key: "door".into(), value: Blob::Text("open".into()), ttl_ms }
}

#[test]
fn only_a_plain_write_of_a_busy_session_is_checked() {
    let conditional = put(None).only_if(Condition::Absent("door".into()));

    for (copies, pause_ms, op, expected) in [
        (1, 99, put(None), Sent::Checked(5)),
        (1, 100, put(None), Sent::StatusRequest),
        (1, 0, put(Some(1_000)), Sent::StatusRequest),
        (1, 0, conditional, Sent::StatusRequest),
        (2, 0, put(None), Sent::StatusRequest),
    ] {
        let mut client = Client::busy(copies);
        client.now += MS * pause_ms;

        assert_eq!(client.call(op.clone()), Some(expected), "{copies}, {pause_ms}, {op:?}");
    }
}

/// The replica has passed the gap of a removed member, so the session must ask for the losses. Its new update
/// is in another entry, and is not applied yet.
#[test]
fn token_stays_signed_when_a_reply_reveals_a_gap() {
    let mut client = Client::busy(1);
    client.call(put(None));
    let codec = Codec { secret: Some(secret()), ..client.session.setup.codec };
    let id = client.update.unwrap();
    let reply = Message::UpdateReply { id, ts: Timestamp::from_iter([5, 1]), decided: None };
    let value_ts = Timestamp::from_iter([5 + GAP_NUMBERS, 0]);

    let bytes = codec.encode_with_value_ts(Sender::Replica(ReplicaId(0)), &reply, &value_ts);
    client.session.handle_message(START, None, &bytes.unwrap());

    let claims = client.session.token().claims(codec).unwrap();
    assert_eq!(Claim::merged(&claims, 2), Timestamp::from_iter([5 + GAP_NUMBERS, 1]));
    assert!(claims.iter().all(Claim::is_signed), "{claims:?}");
}

#[test]
fn busy_session_catches_up_once_a_second() {
    let mut client = Client::busy(1);

    while client.now < TIMEOUT && client.call(put(None)) == Some(Sent::Checked(5)) {
        client.acknowledge();
        client.now += MS * 50;
    }

    assert_eq!(client.now, Duration::from_secs(1));
}

#[test]
fn failed_check_costs_one_further_round_trip() {
    let mut client = Client::busy(1);
    client.call(put(None));

    assert_eq!(client.refuse(Refusal::Outdated), Some(Sent::Unchecked(9)));
    client.refuse(Refusal::Invalid);
    assert!(error(&mut client.session).had_no_effect());
}

#[test]
fn update_stays_the_same_after_a_timeout() {
    let mut client = Client::busy(1);
    client.call(put(None));

    assert_eq!(client.time_out(), Some(Sent::Unchecked(5)));
    assert_eq!(client.refuse(Refusal::Outdated), None);
}

#[test]
fn update_is_checked_again_after_another_refusal() {
    let mut client = Client::busy(1);
    client.call(put(None));

    client.refuse(Refusal::Overloaded);

    assert_eq!(client.time_out(), Some(Sent::Checked(5)));
}

#[test]
fn next_user_of_a_pooled_session_catches_up() {
    let mut client = Client::busy(1);

    client.session.restart(START, ClientId(1));

    assert_eq!(client.call(put(None)), Some(Sent::StatusRequest));
}

#[test]
fn session_catches_up_when_its_replica_loses_preference() {
    let changes: [fn(&mut Session); 2] = [
        |session| session.prefer(ReplicaId(0)),
        |session| session.replicas.avoid_silent(|_| false),
    ];

    for change in changes {
        let mut client = Client::busy(1);

        change(&mut client.session);

        assert_eq!(client.call(put(None)), Some(Sent::StatusRequest));
    }
}

#[test]
fn keyed_update_needs_a_time_and_one_copy() {
    let op = ErasedOp::new::<Store>(put(None));

    for (copies, ms, is_checked, expected) in
        [(1, 7, true, true), (1, 0, false, false), (2, 7, true, false), (2, 7, false, true)]
    {
        let setup = ClientSetup { update_copies: copies, ..setup(Some(1)) };
        let mut session = Session::new(setup, Membership::new(1).zero());
        let claim = Claim::new(&Membership::new(1).zero())
            .with_time(TokenTime { ms, is_for_update: false });
        let claim = claim.signed(Some(ClusterSecret::new([1; 24])));

        session.merge_token(&SessionToken::from_claims(ClusterId(7), &[claim])).unwrap();

        let reuse = Some(TokenReuse { age_ms: 0, is_checked });
        assert_eq!(session.has_token_for(&op, reuse), expected, "{copies}, {ms}, {is_checked}");
    }
}
