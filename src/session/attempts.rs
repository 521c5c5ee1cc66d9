//! The attempts to send a request.

use crate::{
    encoding::DataError,
    protocol::{Membership, Refusal, ReplicaId},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

/// At most one request in this number is sent to a second replica because its answer is late.
pub const HEDGE_ONE_IN: u32 = 10;

/// Maximum number of such requests in a row.
pub const HEDGES_AT_ONCE: u32 = 10;

/// The attempts to send a request.
#[derive(Clone, Debug)]
pub(crate) struct Attempts {
    /// The encoded request. Each repetition sends the same bytes.
    pub datagrams: Vec<Vec<u8>>,
    /// The replicas that got the request.
    pub asked: BTreeMap<ReplicaId, Asked>,
    /// The addresses to which the request was sent.
    pub addresses: BTreeSet<SocketAddr>,
    /// The replicas that got the request since the last timeout.
    pub round: Vec<ReplicaId>,
    pub rounds: u32,
    pub refused: u32,
    pub reason: Option<Refusal>,
    /// Why a reply could not be decoded.
    pub unreadable: Option<DataError>,
    /// After a refusal because of a full log: the deadline for another replica to report that it accepts
    /// updates.
    pub room_by: Option<Duration>,
    /// Whether `room_by` has passed without such a report.
    pub no_room: bool,
    /// The caller has given up. Later replies say nothing about response times, because they may have
    /// waited in the socket.
    pub abandoned: bool,
    /// The request or its reply needs a transfer, so its duration says nothing about the replica.
    pub is_long: bool,
    /// When the request was first sent.
    pub since: Duration,
    /// When to send the request to one more replica.
    pub hedge_at: Option<Duration>,
    /// When to check next whether a replica has the dependencies of the request.
    pub look_at: Duration,
}

/// When a replica was asked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub last: Duration,
    pub times: u32,
    /// How often the replica has refused the request.
    pub refused: u32,
}

impl Attempts {
    pub fn new(datagrams: Vec<Vec<u8>>, now: Duration, look_at: Duration) -> Self {
        Self {
            datagrams,
            asked: BTreeMap::new(),
            addresses: BTreeSet::new(),
            round: Vec::new(),
            rounds: 0,
            refused: 0,
            reason: None,
            unreadable: None,
            room_by: None,
            no_room: false,
            abandoned: false,
            is_long: false,
            since: now,
            hedge_at: None,
            look_at,
        }
    }

    /// Has no replica said in time that it takes updates?
    pub fn is_room_late(&self, now: Duration) -> bool {
        self.room_by.is_some_and(|by| by <= now)
    }

    /// Returns whether a copy of the update was sent and not refused. It may be recorded, now or later.
    ///
    /// A refused copy is not recorded later, because an encrypted datagram is accepted only once, and
    /// unencrypted ones are limited to loopback.
    pub fn may_be_recorded(&self, membership: Membership) -> bool {
        let mut asked = self.asked.iter().filter(|(replica, _)| membership.is_writable(**replica));
        asked.any(|(_, asked)| asked.refused < asked.times)
    }

    pub fn asks(&mut self, replica: ReplicaId, address: SocketAddr, now: Duration) {
        self.addresses.insert(address);
        let asked = self.asked.entry(replica).or_insert(Asked { last: now, times: 0, refused: 0 });
        asked.last = now;
        asked.times = asked.times + 1;
        self.round.push(replica);
    }

    /// Returns whether the request fails because of the service, so that no repetition can succeed.
    pub fn fails_in_service(&self, membership: Membership) -> bool {
        let has_refused = |replica| self.asked.get(&replica).is_some_and(|asked| asked.refused > 0);
        match self.reason {
            Some(Refusal::Encoding) => true,
            Some(reason) if reason.is_of_service() => true,
            Some(Refusal::DependencyFailed) => membership
                .members()
                .filter(|replica| membership.is_writable(*replica))
                .all(has_refused),
            // One replica with changed types must not stop the clients of the others.
            Some(Refusal::OtherVersion { client, replica })
                if client.version == replica.version =>
            {
                membership
                    .members()
                    .filter(|replica| membership.is_writable(*replica))
                    .all(has_refused)
            }
            _ => self.unreadable.is_some(),
        }
    }
}
