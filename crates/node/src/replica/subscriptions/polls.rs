//! Serves subscribers in other processes by long polling. `builder.rs` builds the notifications, and `mod.rs`
//! serves the subscribers in this process.
//!
//! A *poll* asks for the next notification after the subscriber's cursor. The replica holds it until a
//! relevant update enters the *feed*, its buffer of recently applied updates, or until the poll expires.
//!
//! A poll expires after [`POLL_HELD_FOR`]. `client/subscription.rs` is the subscriber's side.

use super::{
    builder::{Due, NotificationBuilder},
    pauses::{Pauses, Recipient},
    schedule::{Prefix, Schedule, WaitState},
};
use crate::{
    protocol::{DurableState, ErasedQuery, ErasedService},
    replica::{
        DropReason, Envelope, Observer, authorization, durability::outbox::Outbox,
        membership::startup::Lifecycle,
    },
    transport::{Address, SenderKey},
    wire::{
        Codec, Cursor, DecodeError, Explanation, Notification, NotificationKind, POLL_HELD_FOR,
        Packet, Poll, PollError, PollResult, Reader,
    },
};
use chinwag_proto::{
    Refusal,
    causal::{ClientId, RequestId, Timestamp},
    service::{Keys, ServicePanic, ServiceTypes},
    storage::encoding,
};
use chinwag_service::dynamic::erased::EarlierVersion;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of subscribers in other processes.
pub const POLLS_MAX: usize = 12_000;

/// Room for the header of a reply, the identifier of its poll and the length of its result, in bytes.
const REPLY_OVERHEAD: usize = 120;

/// How often an idle replica looks for polls that it has held long enough.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(20);

/// The polls that a replica holds, one for each client.
pub(super) struct Polls {
    held: Schedule<ClientId, HeldPoll>,
    /// The number of held polls for each key that has ever sent one. A key ring has a limited number of keys.
    held_by_key: BTreeMap<SenderKey, usize>,
    /// The held polls, ordered by deadline. A poll leaves this set when it expires or is answered.
    expiries: BTreeSet<(Duration, ClientId)>,
    expire_at: Duration,
    /// Polls with a deadline up to this time are answered immediately, even if nothing has changed for them.
    released_until: Duration,
    /// The encoded results that leave with the next commit.
    replies: Vec<(Address, RequestId, Vec<u8>)>,
    /// The causes of the refusals among these results.
    explanations: BTreeMap<RequestId, Explanation>,
}

struct HeldPoll {
    id: RequestId,
    address: Address,
    query: ErasedQuery,
    /// The subscriber's types of the service.
    types: ServiceTypes,
    deadline: Duration,
}

impl Polls {
    pub fn new() -> Self {
        let (held_by_key, expiries, replies, explanations) = Default::default();
        let (expire_at, released_until) = Default::default();
        Self {
            held: Schedule::new(),
            held_by_key,
            expiries,
            expire_at,
            released_until,
            replies,
            explanations,
        }
    }

    /// Returns when to call [`Polls::reply`] again, or `None` if no poll is held.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        (!self.is_empty()).then_some(if self.held.has_queued() { now } else { self.expire_at })
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Queues the polls that updates of these keys can concern. `reached` is the end of the feed before them.
    pub fn wake_for(&mut self, keys: &[Keys<'_>], reached: &Timestamp) {
        self.held.wake_for(keys, reached);
    }

    /// Queues all polls, because any key may have changed. `reached` is the end of the feed before the
    /// change.
    pub fn wake_all(&mut self, reached: &Timestamp) {
        self.held.wake_all(reached);
    }

    /// Answers the polls that are held now, even if they have no notification. The feed ends at `reached`.
    pub fn answer_all(&mut self, now: Duration, reached: &Timestamp) {
        self.released_until = now + POLL_HELD_FOR;
        self.held.wake_all(reached);
    }

    /// Holds a poll, or refuses it. Returns the reason if the poll is not held.
    pub fn on_poll(
        &mut self,
        envelope: Envelope<'_>,
        poll: &Poll,
        codec: &Codec,
        replica: &DurableState,
        lifecycle: &Lifecycle,
        panics: &mut Vec<ServicePanic>,
    ) -> Option<DropReason> {
        let is_unknown =
            codec.names_other_cluster(envelope.header) || !poll.is_issued_with(codec.secret);
        if lifecycle.awaits_data() {
            return Some(DropReason::Starting);
        }

        let held = if is_unknown {
            Err(Refusal::UnknownSession)
        } else {
            self.hold(envelope, poll, codec, replica, panics)
        };

        let reason = held.err()?;
        tracing::debug!(id = %poll.id, ?reason, "refused a poll");
        self.replies.push((envelope.from, poll.id, encode_error(PollError::Refused(reason))));
        Some(reason.into())
    }

    fn hold(
        &mut self,
        envelope: Envelope<'_>,
        poll: &Poll,
        codec: &Codec,
        replica: &DurableState,
        panics: &mut Vec<ServicePanic>,
    ) -> Result<(), Refusal> {
        if codec.depends_on_lost(envelope.header, &poll.ts, replica) {
            return Err(Refusal::Restored);
        }

        let query = read_query(poll, codec)?;

        let client = poll.id.client;
        let address = envelope.from;
        let earlier = self.held.get(client);
        if self.held.len() >= POLLS_MAX && earlier.is_none() {
            return Err(Refusal::Overloaded);
        }

        let key = address.key;
        let is_retry = earlier.is_some_and(|earlier| earlier.address.key == key);
        let taken = self.held_by_key.get(&key).copied().unwrap_or(0);
        if taken >= authorization::share_max(key, POLLS_MAX) && !is_retry {
            return Err(Refusal::Overloaded);
        }

        let deadline = envelope.now + POLL_HELD_FOR;
        if let Some(earlier) = earlier {
            self.expiries.remove(&(earlier.deadline, client));
            *self.held_by_key.entry(earlier.address.key).or_default() -= 1;
        }
        self.expiries.insert((deadline, client));
        *self.held_by_key.entry(key).or_default() += 1;

        let prefix = Prefix::from_query(&query, panics);
        let held = HeldPoll { id: poll.id, address, query, types: poll.types, deadline };
        self.held.enqueue(client, held, poll.start(), prefix);
        Ok(())
    }

    /// Sends the replies that [`Polls::reply`] and [`Polls::on_poll`] have prepared.
    pub fn release(&mut self, outbox: &mut Outbox, observer: &mut dyn Observer) {
        for (to, id, result) in std::mem::take(&mut self.replies) {
            if let Some(explanation) = self.explanations.remove(&id) {
                outbox.release_to_client(to, &Packet::Explanation(id, explanation), observer);
            }
            outbox.release_to_client(to, &Packet::PollReply { id, result }, observer);
        }
    }

    /// Prepares the replies that are due.
    pub fn reply(
        &mut self,
        now: Duration,
        is_isolated: bool,
        pauses: &mut Pauses,
        builder: &mut NotificationBuilder<'_>,
    ) {
        if self.is_empty() {
            return;
        }

        self.wake_expired(now, builder.feed.reached());
        self.held.end_pauses(now, builder.feed.reached());
        let result = if is_isolated { PollResult::ServedInIsolation } else { PollResult::Served };

        while self.held.has_queued() && !builder.must_pause() {
            self.held.serve_next(|held, from| {
                let recipient = Recipient::Client(held.id.client);
                let may_hold = now.max(self.released_until) < held.deadline;

                let due = match (pauses.end(&recipient, now), &*from) {
                    (Some(end), Cursor::ResumePoint(_)) if may_hold => {
                        return Some(WaitState::Paused(end));
                    }
                    (Some(_), Cursor::ResumePoint(point)) if point.last_key.is_none() => {
                        // Without a reply, the subscriber would take this replica for failed. It gets its own
                        // cursor back, and polls again.
                        Due::Nothing(point.clone())
                    }
                    _ => {
                        let due = builder.due(&held.query, from);
                        pauses.on_answer(recipient, builder.built_bytes, now);
                        due
                    }
                };

                let encode = |notification: &Notification| {
                    encode_for(held.types, &builder.codec, result, notification)
                };
                let reply = match due {
                    Due::Wait if now < held.deadline => return Some(WaitState::Ahead),
                    Due::Nothing(point) if may_hold => {
                        *from = Cursor::ResumePoint(point);
                        return Some(WaitState::Idle);
                    }
                    // This replica is behind the subscriber, which turns to another one if it gets no reply.
                    Due::Wait => None,
                    Due::Nothing(point) => Some(encode(&builder.progress(&point).notification)),
                    Due::Notify(built, _) => Some(encode(&built.notification)),
                    Due::Failed(reason, explanation) => {
                        tracing::debug!(id = %held.id, ?reason, "refused a held poll");
                        if let Some(explanation) = explanation {
                            self.explanations.insert(held.id, explanation);
                        }
                        Some(encode_error(PollError::Refused(reason)))
                    }
                };

                self.replies.extend(reply.map(|reply| (held.address, held.id, reply)));
                self.expiries.remove(&(held.deadline, held.id.client));
                *self.held_by_key.entry(held.address.key).or_default() -= 1;
                None
            });
        }
    }

    /// Checks the limit on the held polls, and that their indexes agree with them in size.
    pub fn assert_invariants(&self) {
        assert!(self.held.len() <= POLLS_MAX, "too many polls are held");
        assert!(self.expiries.len() <= self.held.len(), "a deadline belongs to no held poll");
        debug_assert_eq!(
            self.held_by_key.values().sum::<usize>(),
            self.held.len(),
            "the polls of a key are miscounted"
        );
    }

    /// Queues the polls that were held long enough.
    fn wake_expired(&mut self, now: Duration, reached: &Timestamp) {
        if now >= self.expire_at {
            self.expire_at = now + EXPIRE_INTERVAL;
        }

        while let Some(&(deadline, client)) = self.expiries.first()
            && deadline <= now
        {
            self.expiries.pop_first();
            self.held.wake(client, reached);
        }
    }
}

/// Decodes the query of a poll, and migrates it if the subscriber has an earlier version of the service.
fn read_query(poll: &Poll, codec: &Codec) -> Result<ErasedQuery, Refusal> {
    let own = codec.named_types();
    let is_changed = poll.types.version == own.version && !poll.types.fits(own);

    let mut reader = Reader::new(&poll.query, codec.membership, codec.service);
    reader.set_types(poll.types, is_changed);
    reader.limit_nesting();
    match (reader.query(), reader.end()) {
        (Ok(query), Ok(())) => Ok(query),
        (Err(DecodeError::ServiceVersion), _) => {
            Err(Refusal::OtherVersion { client: poll.types, replica: own })
        }
        (Err(_), _) | (_, Err(_)) => Err(Refusal::Encoding),
    }
}

/// Encodes a notification for a subscriber with these types of the service.
fn encode_for(
    subscriber: ServiceTypes,
    codec: &Codec,
    result: PollResult,
    notification: &Notification,
) -> Vec<u8> {
    let limit = codec.answer_bytes_max() - REPLY_OVERHEAD;
    let earlier = match EarlierVersion::find(codec.service, subscriber.version) {
        Some(earlier) if earlier.vtable() != codec.service => earlier,
        // A subscriber with a compatible version reads our types, unless it meets a variant that it lacks.
        Some(_) | None => return encode(result, notification, limit),
    };

    let Some(migrated) = notification.for_earlier_version(&earlier) else {
        let reason = Refusal::OtherVersion { client: subscriber, replica: codec.named_types() };
        return encode_error(PollError::Refused(reason));
    };
    earlier.vtable().scope(|| encode(result, &migrated, limit))
}

/// Encodes a notification, without its updates if it would be too long.
fn encode(result: PollResult, notification: &Notification, limit: usize) -> Vec<u8> {
    let mut bytes = encode_result(result);
    if encoding::append::<ErasedService, _>(notification, &mut bytes).is_err() {
        return encode_error(PollError::Refused(Refusal::Encoding));
    }

    if bytes.len() <= limit {
        return bytes;
    }
    if notification.updates.is_empty() {
        return encode_error(PollError::AnswerTooLarge { bytes: bytes.len() as u64 });
    }

    let kind = NotificationKind::TooOld;
    let answer_only = Notification { kind, updates: Vec::new(), ..notification.clone() };
    encode(result, &answer_only, limit)
}

fn encode_error(error: PollError) -> Vec<u8> {
    encode_result(PollResult::Failed(error))
}

fn encode_result(result: PollResult) -> Vec<u8> {
    postcard::to_vec(&result).expect("numbers can be encoded")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{Change, ServiceVTable, empty_replica},
        replica::subscriptions::tests::{ANSWER_BYTES, CALLS, Counted, TestReplica as Harness},
    };
    use chinwag_proto::{
        Sender,
        causal::{ReplicaId, Serial},
        membership::{Configuration, Gap},
        rules::STANDARD,
    };
    use std::net::SocketAddr;

    /// Sends the poll of a client that watches its own number, and has seen this many updates.
    fn poll(replica: &mut Harness, client: u64, seen: u64) {
        poll_at(replica, client, Timestamp::from_iter([seen]));
    }

    fn poll_at(replica: &mut Harness, client: u64, ts: Timestamp) {
        let id =
            RequestId { client: ClientId(client), serial: Serial { incarnation: 0, number: 1 } };
        let types = ServiceTypes { version: 1, fingerprint: 0 };
        let query = encoding::encode::<Counted, _>(&client.to_string()).unwrap();
        let poll = Poll {
            id,
            types,
            ts,
            answer: Some(0),
            proof: Default::default(),
            query,
            last_key: None,
        };

        let from = SocketAddr::from(([10, 0, 0, 1], 1)).into();
        let sender = Sender::FrontEnd(id.client);
        let envelope = Envelope {
            now: replica.now,
            header: crate::replica::fixtures::header(sender),
            from,
            bytes: &[],
            waited_for: None,
        };

        let polls = &mut replica.subscribers.polls;
        polls
            .hold(
                envelope,
                &poll,
                &replica.codec,
                &empty_replica(ServiceVTable::for_service::<Counted>(), 1),
                &mut Vec::new(),
            )
            .unwrap();
        replica.publish();
    }

    /// Returns the clients that get a reply, each with the kind of its notification.
    fn replies(replica: &mut Harness) -> Vec<(u64, NotificationKind)> {
        let kind = |bytes: &[u8]| {
            let bytes = &bytes[encode_result(PollResult::Served).len()..];
            encoding::decode::<Counted, Notification<Counted>>(bytes).unwrap().kind
        };
        let all = replica.subscribers.polls.replies.drain(..);
        all.map(|(_, id, bytes)| (id.client.0, kind(&bytes))).collect()
    }

    #[track_caller]
    fn assert_only_refused(replica: &Harness, client: u64) {
        let [(_, id, bytes)] = &replica.subscribers.polls.replies[..] else { panic!("one reply") };
        assert_eq!(
            (id.client.0, bytes),
            (client, &encode_error(PollError::Refused(Refusal::Restored)))
        );
    }

    #[test]
    fn update_skips_polls_of_other_keys() {
        let mut replica = Harness::new();
        for client in 100..200 {
            poll(&mut replica, client, 0);
        }
        CALLS.set(0);

        for key in [200, 1, 300, 150] {
            replica.put(key, 1);
        }

        assert_eq!(CALLS.get(), 2, "one call of `concerns` and one of `answer`");
        assert_eq!(replies(&mut replica), [(150, NotificationKind::Changed)]);
    }

    #[test]
    fn poll_after_a_large_answer_waits_without_losing_updates() {
        let mut replica = Harness::new();
        ANSWER_BYTES.set(3_000_000);
        poll(&mut replica, 7, 0);
        replica.put(7, 1);
        replica.put(7, 1);
        replies(&mut replica);

        let mut kinds = Vec::new();
        while !kinds.contains(&NotificationKind::Changed) {
            poll(&mut replica, 7, 1);
            while replica.subscribers.polls.replies.is_empty() {
                replica.wait();
            }
            kinds.push(replies(&mut replica)[0].1);
        }

        assert_eq!(kinds[0], NotificationKind::Progress, "the poll expires during the pause");
        assert_eq!(replica.now.as_millis() / 100, 12);
    }

    #[test]
    fn poll_ahead_of_the_replica_keeps_its_cursor() {
        let mut replica = Harness::new();
        poll(&mut replica, 7, 2);

        replica.put(7, 1);
        replica.put(7, 1);
        let seen_before = replies(&mut replica);
        replica.put(7, 1);

        assert_eq!(seen_before, []);
        assert_eq!(replies(&mut replica), [(7, NotificationKind::Changed)]);
    }

    #[test]
    fn poll_that_waits_for_a_lost_update_is_refused() {
        let mut replica = Harness::new();
        poll(&mut replica, 7, 1);
        poll(&mut replica, 8, 0);

        let mut state = empty_replica(ServiceVTable::for_service::<Counted>(), 1);
        let gap = Gap { origin: ReplicaId(0), last: 0, end: 100 };
        state.commit(&STANDARD, &Change::PassGap { gap });
        replica.subscribers.on_gap(&state);
        replica.publish();

        assert_only_refused(&replica, 7);
    }

    #[test]
    fn poll_with_a_lost_entry_is_refused() {
        let mut replica = Harness::new();
        poll_at(&mut replica, 7, Timestamp::from_iter([0, 1]));
        poll_at(&mut replica, 8, Timestamp::from_iter([0, 101]));

        let mut state = empty_replica(ServiceVTable::for_service::<Counted>(), 1);
        let founders = Configuration::founding(replica.codec.membership, &["rm0:7400".into()]);
        let mut configuration = Configuration { epoch: 1, ..founders };
        configuration.timelines.current.start = 100;
        let enter = Change::EnterEpoch { configuration: configuration.into(), is_member: true };
        replica.codec.service.scope(|| state.commit(&STANDARD, &enter));
        replica.subscribers.on_gap(&state);
        replica.publish();

        assert_only_refused(&replica, 7);
    }

    #[test]
    fn retried_poll_expires_once_at_its_later_time() {
        let mut replica = Harness::new();
        poll(&mut replica, 7, 0);
        replica.now = POLL_HELD_FOR / 2;
        poll(&mut replica, 7, 0);

        let found = [2, 3, 4].map(|halves| {
            replica.now = POLL_HELD_FOR / 2 * halves;
            replica.put(8, 1);
            replies(&mut replica)
        });

        assert_eq!(found, [vec![], vec![(7, NotificationKind::Progress)], vec![]]);
        assert!(replica.subscribers.polls.expiries.is_empty());
    }
}
