//! Holds the polls of subscribers in other processes until there is a notification for them. `builder.rs`
//! makes the notifications, and `mod.rs` serves the subscribers in this process.

use super::builder::{Due, NotificationBuilder};
use crate::{
    encoding,
    host::{DropReason, Envelope, Observer, lifecycle::Lifecycle, outbox::Outbox},
    net::{Address, Shares},
    protocol::{ClientId, Refusal, Replica, RequestId, Service, ServiceTypes, Timestamp},
    wire::{
        Codec, Cursor, Notification, NotificationKind, POLL_HELD_FOR, Packet, Poll, PollError,
        PollResult, Reader,
    },
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

/// Maximum number of subscribers in other processes.
pub const POLLS_MAX: usize = 12_000;

/// Room for the header of a reply and the identifier of its poll, in bytes.
const REPLY_OVERHEAD: usize = 88;

/// An IP address can hold this multiple of the free places, which is seven eighths of all. A gateway has many
/// subscribers at one address.
const ADDRESS_FACTOR: usize = 7;

/// How often the replica looks for polls that it has held long enough.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(20);

/// The polls that a replica holds, one for each client.
pub(super) struct Polls<S: Service> {
    held: BTreeMap<ClientId, HeldPoll<S>>,
    /// The number of held polls, by IP address and session.
    shares: Shares<IpAddr, Address>,
    /// The polls that may be due, in the order in which they are checked. Exactly these have `is_queued`.
    queue: VecDeque<ClientId>,
    /// Every poll that is not queued was checked at this value timestamp.
    checked: Option<Timestamp>,
    expire_at: Duration,
    /// The encoded results that leave with the next commit.
    replies: Vec<(Address, RequestId, Vec<u8>)>,
}

struct HeldPoll<S: Service> {
    id: RequestId,
    address: Address,
    query: S::Query,
    from: Cursor,
    until: Duration,
    is_queued: bool,
}

impl<S: Service> Polls<S> {
    pub fn new() -> Self {
        let (held, queue, replies) = Default::default();
        let shares = Shares::new(POLLS_MAX, ADDRESS_FACTOR);
        Self { held, shares, queue, checked: None, expire_at: Duration::ZERO, replies }
    }

    /// Returns when to call [`Polls::reply`] again, or `None` if no poll is held.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        (!self.is_empty()).then_some(if self.queue.is_empty() { self.expire_at } else { now })
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Holds a poll, or refuses it. Returns the reason if the poll is not held.
    pub fn on_poll(
        &mut self,
        envelope: Envelope<'_>,
        poll: &Poll,
        codec: &Codec,
        replica: &Replica<S>,
        lifecycle: &Lifecycle<S>,
    ) -> Option<DropReason> {
        let is_unknown =
            codec.names_other_cluster(envelope.bytes) || !poll.is_issued_with(codec.secret);
        if !lifecycle.may_answer(replica) || is_unknown && lifecycle.awaits_secret() {
            return Some(DropReason::Starting);
        }
        let held = if is_unknown {
            Err(Refusal::UnknownSession)
        } else {
            self.hold(envelope, poll, codec, replica)
        };
        let reason = held.err()?;
        self.replies.push((envelope.from, poll.id, encode_error(PollError::Refused(reason))));
        Some(reason.into())
    }

    fn hold(
        &mut self,
        envelope: Envelope<'_>,
        poll: &Poll,
        codec: &Codec,
        replica: &Replica<S>,
    ) -> Result<(), Refusal> {
        if replica.has_lost(&poll.ts) {
            return Err(Refusal::Restored);
        }
        // A service migrates answers to an earlier version, but not the operations in a notification.
        let types = ServiceTypes { version: S::version(), fingerprint: codec.types };
        if poll.types.version != types.version || !poll.types.fits(types) {
            return Err(Refusal::OtherVersion { client: poll.types, replica: types });
        }
        let mut reader = Reader::new(&poll.query, codec.membership);
        reader.limit_nesting();
        let (Ok(query), Ok(())) = (reader.query::<S>(), reader.end()) else {
            return Err(Refusal::Encoding);
        };
        let client = poll.id.front_end;
        let address = envelope.from;
        let earlier = self.held.get(&client).map(|held| held.address);
        if earlier != Some(address) {
            if !self.shares.take(&(address.machine(), address), 1) {
                return Err(Refusal::Overloaded);
            }
            if let Some(earlier) = earlier {
                self.shares.release(&(earlier.machine(), earlier), 1);
            }
        }
        let until = envelope.now + POLL_HELD_FOR;
        let held =
            HeldPoll { id: poll.id, address, query, from: poll.start(), until, is_queued: true };
        if !self.held.insert(client, held).is_some_and(|earlier| earlier.is_queued) {
            self.queue.push_back(client);
        }
        Ok(())
    }

    /// Releases the prepared replies.
    pub fn release(&mut self, outbox: &mut Outbox<S>, observer: &mut impl Observer<S>) {
        for (to, id, result) in std::mem::take(&mut self.replies) {
            outbox.release_to_client(to, &Packet::PollReply { id, result }, observer);
        }
    }

    /// Prepares the replies that are due.
    pub fn reply(&mut self, now: Duration, builder: &mut NotificationBuilder<'_, S>) {
        if self.is_empty() {
            return;
        }
        self.enqueue(now, builder.feed.reached());
        let limit = builder.codec.answer_bytes_max() - REPLY_OVERHEAD;
        while !builder.must_pause()
            && let Some(client) = self.queue.pop_front()
        {
            let held = self.held.get_mut(&client).expect("a queued poll is held");
            held.is_queued = false;
            let reply = match builder.due(&held.query, &held.from) {
                Due::Wait if now < held.until => continue,
                Due::Nothing(place) if now < held.until => {
                    held.from = Cursor::ResumePoint(place);
                    continue;
                }
                // This replica is behind the subscriber, which turns to another one if it gets no reply.
                Due::Wait => None,
                Due::Nothing(place) => Some(encode(&builder.progress(&place).notification, limit)),
                Due::Notify(built, _) => Some(encode(&built.notification, limit)),
                Due::Failed => Some(encode_error(PollError::Refused(Refusal::ServiceFailed))),
            };
            self.replies.extend(reply.map(|reply| (held.address, held.id, reply)));
            self.shares.release(&(held.address.machine(), held.address), 1);
            self.held.remove(&client);
        }
    }

    /// Queues all polls after a change of the value, and otherwise the expired ones.
    fn enqueue(&mut self, now: Duration, reached: &Timestamp) {
        let has_changed = self.checked.as_ref() != Some(reached);
        if !has_changed && now < self.expire_at {
            return;
        }
        self.checked = Some(reached.clone());
        self.expire_at = now + EXPIRE_INTERVAL;
        for (client, held) in &mut self.held {
            if !held.is_queued && (has_changed || now >= held.until) {
                held.is_queued = true;
                self.queue.push_back(*client);
            }
        }
    }
}

/// Encodes a notification, without its updates if it would be too long.
fn encode<S: Service>(notification: &Notification<S>, limit: usize) -> Vec<u8> {
    let mut bytes = encode_result(Ok(()));
    if encoding::append::<S, _>(notification, &mut bytes).is_err() {
        return encode_error(PollError::Refused(Refusal::Encoding));
    }
    if bytes.len() <= limit {
        return bytes;
    }
    if notification.updates.is_empty() {
        return encode_error(PollError::AnswerTooLarge { bytes: bytes.len() as u64 });
    }
    encode(
        &Notification {
            kind: NotificationKind::TooOld,
            updates: Vec::new(),
            ..notification.clone()
        },
        limit,
    )
}

fn encode_error(error: PollError) -> Vec<u8> {
    encode_result(Err(error))
}

fn encode_result(result: PollResult) -> Vec<u8> {
    postcard::to_allocvec(&result).expect("numbers can be encoded")
}
