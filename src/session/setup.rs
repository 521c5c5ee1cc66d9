//! The settings of a client.

use crate::{
    protocol::{ClientId, ReplicaId},
    wire::Codec,
};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, time::Duration};

/// Maximum number of replicas that get one request at once.
pub const COPIES_MAX: u16 = 8;

/// The identity and the settings of a client.
#[derive(Clone, Debug)]
pub struct ClientSetup {
    /// The client identifier: random, or that of a stored session.
    pub front_end: ClientId,
    /// The incarnation. It must exceed all earlier ones of this client identifier.
    pub incarnation: u32,
    /// The encoding of the cluster's datagrams.
    pub codec: Codec,
    /// The encodings before each replacement, oldest first, so that older sessions can continue.
    pub earlier: Vec<Codec>,
    /// The address of each replica, or `None` if it is unknown.
    pub replicas: Vec<Option<SocketAddr>>,
    /// How long to wait for a reply before asking another replica.
    pub retry_after: Duration,
    /// The total time after which the client gives up a request.
    pub give_up_after: Duration,
    /// How many replicas to ask.
    pub sending: RequestPolicy,
}

/// The replicas that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The fastest replica, and others when it does not answer.
    Fastest,
    /// Only this replica. Other replicas can still be asked for their status.
    Only(ReplicaId),
}

/// How many replicas are asked, under [`Route::Fastest`]. All copies of a request have the same
/// identifier, so an update runs once, however many record it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestPolicy {
    /// How many replicas get each query at once: 1 to [`COPIES_MAX`]. The first answer counts.
    pub query_copies: u16,
    /// How many replicas get each update at once: 1 to [`COPIES_MAX`]. Each makes a record of it, which is
    /// gossiped and held until all have it: two copies cost twice the log.
    pub update_copies: u16,
    /// Which late requests are also sent to a second replica.
    pub hedge: Hedge,
}

impl Default for RequestPolicy {
    fn default() -> Self {
        Self { query_copies: 1, update_copies: 1, hedge: Hedge::Queries }
    }
}

/// Which requests are sent to a second replica when the first one is late. A request is late after the
/// smoothed response time plus four deviations, and at least 5 ms. At most a tenth of all requests is sent
/// again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Hedge {
    /// None. A request is repeated only after `retry_after`.
    Off,
    /// Only queries. A second copy costs only the work of answering it.
    #[default]
    Queries,
    /// Queries and updates. Both replicas may record an update: see [`RequestPolicy::update_copies`].
    All,
}
