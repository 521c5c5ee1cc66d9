//! Carries messages that are longer than a datagram. `chunks.rs` decides which pieces to request, and when.
//!
//! The sender keeps the message and sends an offer in its place. The receiver requests the pieces, and then
//! handles the message like a datagram. To the protocol, a transfer is a slow datagram, and a failed transfer
//! is a lost one.
//!
//! Only an offer begins a transfer, so a message arrives at most once for each offer. A client relies on this
//! when it reports that a refused update has no effect.

use crate::{
    protocol::Sender,
    wire::{
        Chunk, ChunkRequest, IncomingTransfer, OutgoingTransfer, TRANSFER_ID_BYTES,
        TRANSFER_IDLE_TIMEOUT, TransferId,
    },
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

/// Maximum number of long messages that a process sends at once, and that it receives at once. A replica
/// counts peers and clients separately, so that clients cannot stop gossip.
pub const TRANSFERS_MAX: usize = 1_024;

/// Maximum total size of the messages that count towards [`TRANSFERS_MAX`], in bytes.
pub const TRANSFERS_BYTES_MAX: u64 = 64 << 20;

/// After this time without progress, a new transfer may take the place of an old one.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Pieces in flight that all incoming transfers share. They fit into the buffer of the socket.
const SHARED_WINDOW: usize = 128;

/// The smallest share of [`SHARED_WINDOW`] for one transfer.
const SHARE_MIN: usize = 2;

/// One datagram of the transfer of a long message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Transfer {
    /// The sender has a message for the receiver.
    Offer(TransferOffer),
    /// The receiver requests pieces.
    Request(ChunkRequest),
    /// A piece of the message.
    Chunk(Chunk),
    /// One side has completed or abandoned the message with this digest, so the other side can free it.
    End([u8; TRANSFER_ID_BYTES]),
}

/// The announcement of a long message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransferOffer {
    /// The digest of the message.
    pub digest: [u8; TRANSFER_ID_BYTES],
    /// The length of the message, in bytes.
    pub total: u64,
    /// The purpose of the message.
    pub topic: Topic,
    /// Whether the first pieces follow without a request.
    pub is_eager: bool,
}

/// The purpose of a long message, so that the timers that wait for it can allow more time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Topic {
    /// The request of a client with this number, or its reply.
    Request(u64),
    /// Gossip.
    Gossip,
    /// The vote on ordered updates.
    Vote,
    /// Any other message.
    Other,
    /// The reply to the poll with this number.
    Poll(u64),
}

/// The effect of one datagram of a transfer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    None,
    /// An offer was dropped, because too many transfers are in progress.
    NoRoom,
    Advanced(Topic),
    Complete(Vec<u8>),
}

/// The long messages that a process sends and receives.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    outgoing: Table<OutgoingTransfer>,
    incoming: Table<IncomingTransfer>,
    outbox: Vec<(Sender, Transfer)>,
}

/// The other side of a transfer. Its address, if any, decides about its share of the room.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remote(Sender, Option<SocketAddr>);

impl From<Sender> for Remote {
    fn from(sender: Sender) -> Self {
        Self(sender, None)
    }
}

/// Only clients have shares, because replicas trust each other.
impl From<(Sender, SocketAddr)> for Remote {
    fn from((sender, address): (Sender, SocketAddr)) -> Self {
        Self(sender, matches!(sender, Sender::FrontEnd(_)).then_some(address))
    }
}

/// Transfers by the other side and the digest of the message.
type Table<T> = BTreeMap<(Sender, TransferId), Entry<T>>;

#[derive(Debug)]
struct Entry<T> {
    offer: TransferOffer,
    content: T,
    address: Option<SocketAddr>,
    active_at: Duration,
    /// Whether the receiver has accepted the offer.
    is_accepted: bool,
}

impl Transfers {
    /// Offers a message. A repeated message continues its transfer. Returns false if there is no room.
    pub fn send(
        &mut self,
        now: Duration,
        to: impl Into<Remote>,
        topic: Topic,
        message: Vec<u8>,
    ) -> bool {
        let Remote(to, address) = to.into();
        let total = message.len() as u64;
        let same = self.outgoing.values().find(|entry| entry.content.holds(&message));
        let mut content =
            same.map_or_else(|| OutgoingTransfer::new(message, now), |e| e.content.clone());
        let digest = content.name();
        if let Some(entry) = self.outgoing.get_mut(&(to, digest)) {
            entry.active_at = now;
            self.outbox.push((to, Transfer::Offer(entry.offer)));
            return true;
        }
        if !make_room(&mut self.outgoing, now, address, total) {
            return false;
        }
        let offer = TransferOffer { digest, total, topic, is_eager: false };
        // This saves a round trip. A replica has many senders, so it must request every piece itself.
        let is_eager = matches!(to, Sender::FrontEnd(_));
        self.outbox.push((to, Transfer::Offer(TransferOffer { is_eager, ..offer })));
        if is_eager && let Some(first) = IncomingTransfer::of(digest, total).ask(now) {
            let pieces = content.answer(now, first).into_iter();
            self.outbox.extend(pieces.map(|piece| (to, Transfer::Chunk(piece))));
        }
        let entry = Entry { offer, content, address, active_at: now, is_accepted: false };
        self.outgoing.insert((to, digest), entry);
        true
    }

    /// Repeats the offer of an unfinished message with this topic. Returns whether there is one.
    pub fn offer_again(&mut self, to: Sender, topic: Topic) -> bool {
        let mut offers = self.outgoing.iter().map(|((to, _), entry)| (*to, entry.offer));
        let found = offers.find(|(other, offer)| *other == to && offer.topic == topic);
        self.outbox.extend(found.map(|(to, offer)| (to, Transfer::Offer(offer))));
        found.is_some()
    }

    /// Handles a datagram of a transfer.
    pub fn take(&mut self, now: Duration, from: impl Into<Remote>, transfer: Transfer) -> Progress {
        let remote @ Remote(from, _) = from.into();
        match transfer {
            Transfer::Offer(offer) => self.on_offer(now, remote, offer),
            Transfer::Request(wanted) => self.on_request(now, from, wanted),
            Transfer::Chunk(piece) => self.on_chunk(now, from, &piece),
            Transfer::End(digest) => {
                self.outgoing.remove(&(from, digest));
                self.incoming.remove(&(from, digest));
                Progress::None
            }
        }
    }

    /// Abandons all transfers whose topic is not needed any more.
    pub fn retain(&mut self, is_needed: &dyn Fn(Topic) -> bool) {
        self.outgoing.retain(|_, entry| is_needed(entry.offer.topic));
        let ended = self.incoming.extract_if(.., |_, entry| !is_needed(entry.offer.topic));
        self.outbox.extend(ended.map(|((from, digest), _)| (from, Transfer::End(digest))));
    }

    /// Returns whether [`Transfers::poll`] has nothing to do.
    pub fn is_idle(&self) -> bool {
        self.outgoing.is_empty() && self.incoming.is_empty() && self.outbox.is_empty()
    }

    /// Returns the datagrams to send now, and frees the transfers whose other side is silent.
    pub fn poll(&mut self, now: Duration) -> Vec<(Sender, Transfer)> {
        self.outgoing.retain(|_, entry| now < entry.active_at + TRANSFER_IDLE_TIMEOUT);
        self.incoming.retain(|_, entry| now < entry.active_at + TRANSFER_IDLE_TIMEOUT);
        let active = self.incoming.values().filter(|entry| !entry.is_stalled(now)).count();
        for ((from, _), entry) in &mut self.incoming {
            entry.content.limit_window((SHARED_WINDOW / active.max(1)).max(SHARE_MIN));
            while let Some(wanted) = entry.content.ask(now) {
                self.outbox.push((*from, Transfer::Request(wanted)));
            }
        }
        std::mem::take(&mut self.outbox)
    }

    /// When to call [`Transfers::poll`] at the latest.
    pub fn wake_at(&self) -> Option<Duration> {
        self.incoming.values().map(|entry| entry.content.ask_at()).min()
    }

    fn on_offer(
        &mut self,
        now: Duration,
        Remote(from, address): Remote,
        offer: TransferOffer,
    ) -> Progress {
        if self.incoming.contains_key(&(from, offer.digest)) {
            return Progress::None;
        }
        if !make_room(&mut self.incoming, now, address, offer.total) {
            return Progress::NoRoom;
        }
        let mut content = IncomingTransfer::of(offer.digest, offer.total);
        if offer.is_eager {
            content.expect_first(now);
        }
        let entry = Entry { offer, content, address, active_at: now, is_accepted: true };
        self.incoming.insert((from, offer.digest), entry);
        Progress::Advanced(offer.topic)
    }

    fn on_request(&mut self, now: Duration, from: Sender, wanted: ChunkRequest) -> Progress {
        let Some(entry) = self.outgoing.get_mut(&(from, wanted.digest)) else {
            self.outbox.push((from, Transfer::End(wanted.digest)));
            return Progress::None;
        };
        entry.active_at = now;
        entry.is_accepted = true;
        let pieces = entry.content.answer(now, wanted).into_iter();
        self.outbox.extend(pieces.map(|piece| (from, Transfer::Chunk(piece))));
        Progress::Advanced(entry.offer.topic)
    }

    fn on_chunk(&mut self, now: Duration, from: Sender, piece: &Chunk) -> Progress {
        let key = (from, piece.digest);
        let Some(entry) = self.incoming.get_mut(&key) else { return Progress::None };
        if !entry.content.add(now, piece) {
            return Progress::None;
        }
        entry.active_at = now;
        if !entry.content.is_complete() {
            return Progress::Advanced(entry.offer.topic);
        }
        self.outbox.push((from, Transfer::End(piece.digest)));
        let message = self.incoming.remove(&key).and_then(|entry| entry.content.finish());
        message.map_or(Progress::None, Progress::Complete)
    }
}

impl<T> Entry<T> {
    fn is_stalled(&self, now: Duration) -> bool {
        now >= self.active_at + STALLED_AFTER
    }
}

/// Drops transfers until a message of this length fits: stalled ones, those of a client with a much larger
/// share, or the client's own offers without a response. Other transfers stay, because otherwise none would
/// finish under overload.
fn make_room<T>(
    table: &mut Table<T>,
    now: Duration,
    address: Option<SocketAddr>,
    total: u64,
) -> bool {
    let ip = |address: Option<SocketAddr>| address.map(|address| address.ip());
    let mut bytes = total + table.values().map(|entry| entry.offer.total).sum::<u64>();
    while table.len() >= TRANSFERS_MAX || bytes > TRANSFERS_BYTES_MAX {
        let all = || table.values().map(|entry| (entry.address, entry.offer.total));
        let machine = greediest(all().map(|(at, total)| (ip(at), total)), ip(address), total);
        let socket = greediest(all().filter(|(at, _)| ip(*at) == ip(address)), address, total);
        let dispensable = table.iter().filter(|(_, entry)| {
            entry.is_stalled(now)
                || machine == Some(ip(entry.address))
                || socket == Some(entry.address)
                || !entry.is_accepted && entry.address == address
        });
        let Some((&key, oldest)) = dispensable.min_by_key(|(_, entry)| entry.active_at) else {
            return false;
        };
        bytes -= oldest.offer.total;
        table.remove(&key);
    }
    true
}

/// Returns the client with the most room, if it has several transfers and more than twice the room that
/// `own` would have with a message of `total` bytes.
fn greediest<K: Ord>(transfers: impl Iterator<Item = (K, u64)>, own: K, total: u64) -> Option<K> {
    let room = |total: u64| total.max(TRANSFERS_BYTES_MAX / TRANSFERS_MAX as u64);
    let mut held = BTreeMap::<K, (u64, usize)>::new();
    for (client, total) in transfers {
        let (bytes, count) = held.entry(client).or_default();
        *bytes += room(total);
        *count += 1;
    }
    let wanted = held.get(&own).map_or(0, |(bytes, _)| *bytes) + room(total);
    let greedy = held.into_iter().filter(|(_, (bytes, count))| *count > 1 && *bytes > 2 * wanted);
    greedy.max_by_key(|(_, held)| *held).map(|(client, _)| client)
}
