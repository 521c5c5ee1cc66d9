//! Replaces the data that Coq does not model by natural numbers. `translate.rs` converts everything else.
//!
//! This loses nothing, because the proved functions only compare identifiers, and only pass operations,
//! values and timeouts on to the service.

use crate::{
    coq::{Id, Ts},
    error::Error,
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
    membership::{MEMBERS_MAX, Period},
};
use std::cell::{Cell, RefCell};

/// Numbers items in the order of their first occurrence. Equal items get equal numbers.
pub(crate) struct Numbering<T>(RefCell<Vec<T>>);

impl<T> Default for Numbering<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: Clone + PartialEq> Numbering<T> {
    pub fn number(&self, item: &T) -> u64 {
        let mut items = self.0.borrow_mut();
        let index = items.iter().position(|known| known == item).unwrap_or_else(|| {
            items.push(item.clone());
            items.len() - 1
        });
        index as u64
    }

    pub fn item(&self, number: u64) -> Result<T, Error> {
        let item = self.0.borrow().get(number as usize).cloned();
        item.ok_or_else(|| Error::Shape { expected: "a known number", found: number.to_string() })
    }
}

/// Numbers clients and serial numbers by their rank, because the proved functions compare them. A rank is
/// final only when all identifiers of a step have been seen.
///
/// The leader is an exception, because the proved functions make its identifiers themselves: it is client 0,
/// and its serial numbers are positions.
#[derive(Default)]
pub(crate) struct Identifiers(RefCell<Vec<(ClientId, Vec<Serial>)>>);

impl Identifiers {
    pub fn id(&self, client: ClientId, period: Period, serial: Serial) -> Id {
        let mut clients = self.0.borrow_mut();
        let row =
            clients.binary_search_by_key(&client, |(known, _)| *known).unwrap_or_else(|row| {
                // Rank 0 must mean that no request is finished.
                clients.insert(row, (client, vec![Serial::default()]));
                row
            });
        let serials = &mut clients[row].1;
        let rank = serials.binary_search(&serial).unwrap_or_else(|rank| {
            serials.insert(rank, serial);
            rank
        });

        // Some tests forge requests with the leader's number, but never with its incarnation.
        if client == ClientId::LEADER && serials.iter().all(|serial| { serial.incarnation } == 0) {
            return Id { client: 0, period: period.into(), serial: serial.number };
        }
        Id { client: row as u64 + 1, period: period.into(), serial: rank as u64 }
    }

    pub fn request_id(&self, id: Id) -> Result<RequestId, Error> {
        let Some(row) = id.client.checked_sub(1) else {
            let serial = Serial { incarnation: 0, number: id.serial };
            return Ok(RequestId { client: ClientId::LEADER, serial });
        };

        let found = self.0.borrow().get(row as usize).and_then(|(client, serials)| {
            Some(RequestId { client: *client, serial: *serials.get(id.serial as usize)? })
        });
        found.ok_or_else(|| Error::Shape { expected: "a known request", found: format!("{id:?}") })
    }
}

/// Numbers the entries of timestamps. In Coq, the sequencer follows the entries of all possible members, so
/// its number is final only when all timestamps of a step have been seen.
#[derive(Default)]
pub(crate) struct Entries(Cell<usize>);

impl Entries {
    /// Returns `members_max` for Coq. It leaves room for one join, because each further entry would only slow
    /// the evaluation down.
    pub fn members_max(&self) -> u64 {
        (self.0.get() as u64 + 1).min(MEMBERS_MAX.into())
    }

    pub fn reserve(&self, entries: usize) {
        self.0.set(self.0.get().max(entries));
    }

    pub fn entry(&self, id: ReplicaId) -> u64 {
        if id == ReplicaId::SEQUENCER || id == ReplicaId::READ_REPLICA {
            return self.members_max();
        }
        self.reserve(id.index() + 1);
        id.0.into()
    }

    pub fn ts(&self, ts: &Timestamp) -> Ts {
        self.reserve(ts.len());
        let counts = (0..self.members_max() as u16).map(|entry| ts.get(ReplicaId(entry)));
        Ts::new(counts.chain([ts.ordered()]))
    }

    pub fn timestamp(&self, ts: &Ts) -> Timestamp {
        let mut timestamp = Timestamp::zero(self.0.get());
        for (entry, count) in (0..).zip(ts.items()).filter(|(_, count)| **count > 0) {
            let is_sequencer = u64::from(entry) == self.members_max();
            timestamp
                .set(if is_sequencer { ReplicaId::SEQUENCER } else { ReplicaId(entry) }, *count);
        }
        timestamp
    }
}
