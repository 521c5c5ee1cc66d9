//! Carries messages that are longer than a datagram. `pieces.rs` decides which pieces to request, and when.
//!
//! The sender keeps the message and sends an offer in its place. The receiver requests the pieces, and then
//! handles the message like a datagram. To the protocol, a transfer is a slow datagram, and a failed transfer
//! is a lost one.
//!
//! Only an offer begins a transfer, so a message arrives at most once for each offer. A client relies on this
//! when it reports that a refused update has no effect.

use crate::Sender;
use crate::runtime::{
    COPY_DIGEST_BYTES, COPY_KEEP, CopyPart, Wanted,
    wire::pieces::{Given, Name, Pieces},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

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
    Request(Wanted),
    /// A piece of the message.
    Piece(CopyPart),
    /// One side has completed or abandoned the message with this digest, so the other side can free it.
    End([u8; COPY_DIGEST_BYTES]),
}

/// The announcement of a long message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransferOffer {
    /// The digest of the message.
    pub digest: [u8; COPY_DIGEST_BYTES],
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
pub(in crate::runtime) enum Progress {
    None,
    /// An offer was dropped, because too many transfers are in progress.
    NoRoom,
    Advanced(Topic),
    Complete(Vec<u8>),
}

/// The long messages that a process sends and receives.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Transfers {
    outgoing: Table<Given>,
    incoming: Table<Pieces>,
    outbox: Vec<(Sender, Transfer)>,
}

/// Transfers by the other side and the digest of the message.
type Table<T> = BTreeMap<(Sender, Name), Entry<T>>;

#[derive(Debug)]
struct Entry<T> {
    offer: TransferOffer,
    content: T,
    active_at: Duration,
    /// Whether the receiver has accepted the offer.
    is_accepted: bool,
}

impl Transfers {
    /// Offers a message. A repeated message continues its transfer. Returns false if there is no room.
    pub fn send(&mut self, now: Duration, to: Sender, topic: Topic, message: Vec<u8>) -> bool {
        let total = message.len() as u64;
        let same = self.outgoing.values().find(|entry| entry.content.holds(&message));
        let mut content = same.map_or_else(|| Given::new(message, now), |e| e.content.clone());
        let digest = content.name();
        if let Some(entry) = self.outgoing.get_mut(&(to, digest)) {
            entry.active_at = now;
            self.outbox.push((to, Transfer::Offer(entry.offer)));
            return true;
        }
        if !make_room(&mut self.outgoing, now, total) {
            return false;
        }
        let offer = TransferOffer { digest, total, topic, is_eager: false };
        // This saves a round trip. A replica has many senders, so it must request every piece itself.
        let is_eager = matches!(to, Sender::FrontEnd(_));
        self.outbox.push((to, Transfer::Offer(TransferOffer { is_eager, ..offer })));
        if is_eager && let Some(first) = Pieces::of(digest, total).ask(now) {
            let pieces = content.answer(now, first).into_iter();
            self.outbox.extend(pieces.map(|piece| (to, Transfer::Piece(piece))));
        }
        let entry = Entry { offer, content, active_at: now, is_accepted: false };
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
    pub fn take(&mut self, now: Duration, from: Sender, transfer: Transfer) -> Progress {
        match transfer {
            Transfer::Offer(offer) => self.on_offer(now, from, offer),
            Transfer::Request(wanted) => self.on_request(now, from, wanted),
            Transfer::Piece(piece) => self.on_piece(now, from, &piece),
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
        self.outgoing.retain(|_, entry| now < entry.active_at + COPY_KEEP);
        self.incoming.retain(|_, entry| now < entry.active_at + COPY_KEEP);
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

    fn on_offer(&mut self, now: Duration, from: Sender, offer: TransferOffer) -> Progress {
        if self.incoming.contains_key(&(from, offer.digest)) {
            return Progress::None;
        }
        if !make_room(&mut self.incoming, now, offer.total) {
            return Progress::NoRoom;
        }
        let mut content = Pieces::of(offer.digest, offer.total);
        if offer.is_eager {
            content.expect_first(now);
        }
        let entry = Entry { offer, content, active_at: now, is_accepted: true };
        self.incoming.insert((from, offer.digest), entry);
        Progress::Advanced(offer.topic)
    }

    fn on_request(&mut self, now: Duration, from: Sender, wanted: Wanted) -> Progress {
        let Some(entry) = self.outgoing.get_mut(&(from, wanted.digest)) else {
            self.outbox.push((from, Transfer::End(wanted.digest)));
            return Progress::None;
        };
        (entry.active_at, entry.is_accepted) = (now, true);
        let pieces = entry.content.answer(now, wanted).into_iter();
        self.outbox.extend(pieces.map(|piece| (from, Transfer::Piece(piece))));
        Progress::Advanced(entry.offer.topic)
    }

    fn on_piece(&mut self, now: Duration, from: Sender, piece: &CopyPart) -> Progress {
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

/// Drops the oldest transfers until a message of this length fits. Transfers that make progress stay, because
/// otherwise none would finish under overload.
fn make_room<T>(table: &mut Table<T>, now: Duration, total: u64) -> bool {
    let mut bytes = total + table.values().map(|entry| entry.offer.total).sum::<u64>();
    while table.len() >= TRANSFERS_MAX || bytes > TRANSFERS_BYTES_MAX {
        let idle = table.iter().filter(|(_, entry)| !entry.is_accepted || entry.is_stalled(now));
        let Some((&key, oldest)) = idle.min_by_key(|(_, entry)| entry.active_at) else {
            return false;
        };
        bytes -= oldest.offer.total;
        table.remove(&key);
    }
    true
}
