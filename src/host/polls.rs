//! Holds the polls of subscribers in other processes until there is a notification for them. `clerk.rs` makes
//! the notifications, and `subscribers.rs` serves the subscribers in this process.

use super::{
    Host,
    clerk::{Clerk, Due},
};
use crate::{
    encoding,
    host::{DropReason, HostError, Observer, Shares},
    protocol::{ClientId, Refusal, RequestId, Sender, Service, ServiceTypes, Timestamp},
    storage::Storage,
    wire::{
        Cursor, DATAGRAM_BYTES_MAX, DecodeError, Notification, NotificationKind, POLL_HELD_FOR,
        Packet, Poll, PollError, PollResult, Reader, Topic, payload,
    },
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Maximum number of subscribers in other processes. It is below
/// [`SENDERS_MAX`](crate::net::SENDERS_MAX), so that they leave room for other clients.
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
    held: BTreeMap<ClientId, Held<S>>,
    /// The number of held polls, by IP address and port.
    shares: Shares<IpAddr, u16>,
    /// The polls that may be due, in the order in which they are checked. Exactly these have `is_queued`.
    queue: VecDeque<ClientId>,
    /// Every poll that is not queued was checked at this value timestamp.
    checked: Option<Timestamp>,
    expire_at: Duration,
    /// The encoded results that leave with the next commit.
    replies: Vec<(SocketAddr, RequestId, Vec<u8>)>,
}

struct Held<S: Service> {
    id: RequestId,
    address: SocketAddr,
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
    pub fn wake_at(&self, now: Duration) -> Option<Duration> {
        (!self.is_empty()).then_some(if self.queue.is_empty() { self.expire_at } else { now })
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Prepares the replies that are due.
    pub fn reply(&mut self, now: Duration, clerk: &mut Clerk<'_, S>) {
        if self.is_empty() {
            return;
        }
        self.enqueue(now, clerk.feed.reached());
        let limit = clerk.codec.answer_bytes_max() - REPLY_OVERHEAD;
        while !clerk.must_pause()
            && let Some(client) = self.queue.pop_front()
        {
            let held = self.held.get_mut(&client).expect("a queued poll is held");
            held.is_queued = false;
            let reply = match clerk.due(&held.query, &held.from) {
                Due::Wait if now < held.until => continue,
                Due::Nothing(place) if now < held.until => {
                    held.from = Cursor::Place(place);
                    continue;
                }
                // This replica is behind the subscriber, which turns to another one if it gets no reply.
                Due::Wait => None,
                Due::Nothing(place) => Some(encode(&clerk.progress(&place).notification, limit)),
                Due::News(news, _) => Some(encode(&news.notification, limit)),
                Due::Failed => Some(encode_error(PollError::Refused(Refusal::ServiceFailed))),
            };
            self.replies.extend(reply.map(|reply| (held.address, held.id, reply)));
            self.shares.release(&(held.address.ip(), held.address.port()), 1);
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

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    pub(super) fn on_poll(
        &mut self,
        now: Duration,
        (address, bytes): (SocketAddr, &[u8]),
        poll: &Poll,
    ) -> Result<(), HostError> {
        let id = poll.id;
        let client = poll.id.front_end;
        let is_unknown = self.is_foreign(Sender::FrontEnd(client), bytes)
            || !poll.is_issued_with(self.config.codec.secret);
        if self.ignores(Sender::FrontEnd(client)) || is_unknown && self.founding.is_some() {
            return self.drop(DropReason::Starting);
        }
        let polls = &mut self.subscribers.polls;
        let mut refuse =
            |reason| polls.replies.push((address, id, encode_error(PollError::Refused(reason))));
        if is_unknown || self.state.replica.has_lost(&poll.ts) {
            refuse(if is_unknown { Refusal::UnknownSession } else { Refusal::Restored });
            return self.drop(DropReason::MissingDependency);
        }
        // A service migrates answers to an earlier version, but not the operations in a notification.
        let replica = ServiceTypes { version: S::version(), fingerprint: self.config.codec.types };
        if poll.types.version != replica.version || !poll.types.fits(replica) {
            refuse(Refusal::OtherVersion { client: poll.types, replica });
            return self.drop(DropReason::Undecodable(DecodeError::ServiceVersion));
        }
        let mut reader = Reader::new(&poll.query, self.config.codec.membership);
        reader.limit_nesting();
        let (Ok(query), Ok(())) = (reader.query::<S>(), reader.end()) else {
            refuse(Refusal::Encoding);
            return self.drop(DropReason::Undecodable(DecodeError::Data));
        };
        let earlier = polls.held.get(&client).map(|held| held.address);
        if earlier != Some(address) {
            if !polls.shares.take(&(address.ip(), address.port()), 1) {
                refuse(Refusal::Overloaded);
                return self.drop(DropReason::Busy);
            }
            if let Some(earlier) = earlier {
                polls.shares.release(&(earlier.ip(), earlier.port()), 1);
            }
        }
        let from = poll.start();
        let until = now + POLL_HELD_FOR;
        let held = Held { id, address, query, from, until, is_queued: true };
        if !polls.held.insert(client, held).is_some_and(|earlier| earlier.is_queued) {
            polls.queue.push_back(client);
        }
        Ok(())
    }

    pub(super) fn release_poll_replies(
        &mut self,
        now: Duration,
        datagrams: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        for (to, id, result) in std::mem::take(&mut self.subscribers.polls.replies) {
            let packet = Packet::<S>::PollReply { id, result };
            let Ok(bytes) = self.config.codec.encode_long(self.me(), &packet) else { continue };
            if bytes.len() <= DATAGRAM_BYTES_MAX {
                self.observer.left(payload::name(&packet), bytes.len());
                datagrams.push((to, bytes));
                continue;
            }
            self.front_ends.heard(id.front_end, (to, S::version()));
            let client = Sender::FrontEnd(id.front_end);
            let topic = Topic::Poll(id.serial.number);
            if !self.client_transfers.send(now, (client, to), topic, bytes) {
                self.record_drop(DropReason::TransfersFull);
            }
        }
    }
}

/// Encodes a notification, without its updates if it would be too long.
fn encode<S: Service>(news: &Notification<S>, limit: usize) -> Vec<u8> {
    let mut bytes = encode_result(Ok(()));
    if encoding::append::<S, _>(news, &mut bytes).is_err() {
        return encode_error(PollError::Refused(Refusal::Encoding));
    }
    if bytes.len() <= limit {
        return bytes;
    }
    if news.updates.is_empty() {
        return encode_error(PollError::AnswerTooLarge { bytes: bytes.len() as u64 });
    }
    encode(
        &Notification { kind: NotificationKind::TooOld, updates: Vec::new(), ..news.clone() },
        limit,
    )
}

fn encode_error(error: PollError) -> Vec<u8> {
    encode_result(Err(error))
}

fn encode_result(result: PollResult) -> Vec<u8> {
    postcard::to_allocvec(&result).expect("numbers can be encoded")
}
