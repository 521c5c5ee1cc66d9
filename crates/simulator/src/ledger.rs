//! The service of runs with thousands of updates: one of the shipped services, with a list of the applied
//! updates.

use chinwag::{
    AppliedUpdate, Encoding, Order, RequestId, Service, Timestamp,
    protocol::ClientId,
    services::{OrSetOp, Post, StoreOp},
};
use chinwag_models::{
    application::{Application, Op, Operations, Payload, name},
    model::ServiceKind,
};
use serde::{Deserialize, Serialize};

/// The history checker sees at most this many updates of each answer.
pub const SHOWN: u32 = 24;

/// A set of updates.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tags(Vec<u8>);

impl Tags {
    /// Adds an update. Returns whether it was new.
    pub fn add(&mut self, tag: u32) -> bool {
        let byte = tag as usize / 8;
        let bit = 1 << (tag % 8);
        if self.0.len() <= byte {
            self.0.resize(byte + 1, 0);
        }
        let is_new = self.0[byte] & bit == 0;
        self.0[byte] |= bit;
        is_new
    }

    /// Removes an update.
    pub fn remove(&mut self, tag: u32) {
        if let Some(byte) = self.0.get_mut(tag as usize / 8) {
            *byte &= !(1 << (tag % 8));
        }
    }

    /// Returns whether the update is in the set.
    pub fn has(&self, tag: u32) -> bool {
        self.0.get(tag as usize / 8).is_some_and(|byte| byte >> (tag % 8) & 1 == 1)
    }

    /// Adds all updates of the other set.
    pub fn merge(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        for (byte, more) in self.0.iter_mut().zip(&other.0) {
            *byte |= more;
        }
    }

    /// Returns the updates that are in both sets.
    pub fn meet(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(a, b)| a & b).collect())
    }

    /// Returns whether all updates are in the other set.
    pub fn within(&self, other: &Self) -> bool {
        self.0.iter().enumerate().all(|(i, byte)| byte & !other.0.get(i).unwrap_or(&0) == 0)
    }

    /// Returns the set as bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Reads a set from bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }
}

/// An update, with its number among all updates of the run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The number of the update.
    pub tag: u32,
    /// The operation. The tag inside has no meaning.
    pub op: Op,
}

/// The value of the service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ledger {
    /// The applied updates, in order.
    pub ran: Vec<u32>,
    /// The value of the shipped service.
    pub value: Application,
}

/// The tag of a leader's empty update.
const FENCE: u32 = u32::MAX;

impl Service for Ledger {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = Entry;
    type Query = ();
    type Answer = Tags;

    fn apply(&mut self, update: AppliedUpdate<'_, Entry>) {
        let AppliedUpdate { op: Entry { tag, op }, id, prev, ts } = update;
        self.ran.extend(Some(*tag).filter(|tag| *tag != FENCE));
        self.value.apply(AppliedUpdate { op, id, prev, ts });
        self.value.order.clear();
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Entry>) {
        let AppliedUpdate { op: Entry { op, .. }, id, prev, ts } = update;
        self.value.merge_duplicate(AppliedUpdate { op, id, prev, ts });
    }

    fn resize_timestamps(&mut self, entries: usize) {
        self.value.resize_timestamps(entries);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.value.settled(everywhere);
    }

    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        let mut ran = self.ran.clone();
        ran.sort_unstable();
        Some((ran, self.value.comparable(applied)?))
    }

    fn order(entry: &Entry) -> Order {
        Application::order(&entry.op)
    }

    fn decide(&self, so_far: &[Entry], entry: &Entry) -> Entry {
        let so_far: Vec<_> = so_far.iter().map(|entry| entry.op.clone()).collect();
        Entry { tag: entry.tag, op: self.value.decide(&so_far, &entry.op) }
    }

    fn fence() -> Option<Entry> {
        Some(Entry { tag: FENCE, op: Application::fence()? })
    }

    fn declined(entry: &Entry) -> Option<Entry> {
        Some(Entry { tag: entry.tag, op: Application::declined(&entry.op)? })
    }

    fn answer(&self, (): &()) -> Tags {
        let mut tags = Tags::default();
        for tag in &self.ran {
            tags.add(*tag);
        }
        tags
    }
}

/// Returns the update with this tag.
pub fn entry(serves: ServiceKind, tag: u32) -> Entry {
    let word = |tag: u32| format!("{}{}", name((tag % 26) as u8), tag % 50);
    let act = match serves {
        ServiceKind::Transcript | ServiceKind::NaiveBank => Payload::Noop,
        ServiceKind::Bank(letters) => Operations::Bank(letters).get(tag as u8).payload,
        ServiceKind::Counter => Payload::Count(i64::from(tag) + 1),
        ServiceKind::Set if tag % 3 == 2 => Payload::Set(OrSetOp::Remove(word(tag - 1))),
        ServiceKind::Set => Payload::Set(OrSetOp::Add(word(tag))),
        ServiceKind::Registers => {
            let key = if tag.is_multiple_of(9) { "x".to_owned() } else { word(tag) };
            Payload::Register(StoreOp::Put { key, value: tag.to_string() })
        }
        ServiceKind::User(all) => Payload::User(all[tag as usize % all.len()]),
        ServiceKind::Board => {
            let first = RequestId { front_end: ClientId(0), serial: Default::default() };
            let text = tag.to_string();
            Payload::Post(if tag.is_multiple_of(2) {
                Post::new(text)
            } else {
                Post::reply(first, text)
            })
        }
    };
    Entry { tag, op: Op { tag: 0, payload: act } }
}

/// Returns a hash of a text.
pub fn fingerprint(text: &str) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, mix)
}
