//! The settings with which a [`Session`](super::Session) begins. `config/client.rs` has those that an
//! operator can write into the config file.

use super::SessionKind;
use crate::{config::ClientConfig, wire::Codec};
use chinwag_proto::causal::{ClientId, ReplicaId};
use std::{net::SocketAddr, time::Duration};

/// The default timeout of a request. A client adds [`TIMEOUT_ROUND_TRIPS`] round trips to it.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How many round trips [`ClientSetup::allows_for_distance`] adds to a timeout. A value of 1 MiB needs about
/// ten of them, because of the slow start of a new connection.
pub const TIMEOUT_ROUND_TRIPS: u32 = 20;

/// The identity and the settings of a client. [`ClientSetup::new`] returns those that a program gets.
#[derive(Clone, Debug)]
pub struct ClientSetup {
    /// The client identifier: random, or that of a stored session.
    pub client: ClientId,
    /// Distinguishes the runs of one client, so that their request identifiers never collide. It must exceed
    /// all earlier incarnations of this client identifier.
    pub incarnation: u32,
    /// The encoding of the cluster's messages.
    pub codec: Codec,
    /// The seed addresses: one for each replica id in the membership of `codec`, followed by those of read
    /// replicas. `None` stands for a host name that is not resolved yet. The session discovers the current
    /// members by itself.
    pub replicas: Vec<Option<SocketAddr>>,
    /// If set, the session reaches the cluster only through this member, which serves all requests and asks
    /// its peers for their status. All of `replicas` must then be its address.
    pub bound_member: Option<ReplicaId>,

    /// How long to wait for a reply before asking another replica. Further retries back off exponentially.
    pub retry_after: Duration,
    /// The total time after which the client gives up a request.
    pub give_up_after: Duration,
    /// Whether `give_up_after` is extended by [`TIMEOUT_ROUND_TRIPS`] round trips to the most distant member.
    pub allows_for_distance: bool,
    /// How many replicas get each update in parallel, unless the session is bound to one.
    pub update_copies: u16,

    /// What the session does if no reachable replica can get the updates that it has seen.
    pub kind: SessionKind,
    /// Whether several callers may use the session concurrently, so that a request does not wait for the
    /// replies to earlier ones.
    ///
    /// A request still waits for an update with an unknown outcome, as long as the session retries that
    /// update. Queries and causal updates do not wait for an ordered one.
    pub is_shared: bool,
    /// Whether the session asks all replicas for their status, and sends its first request to the one that
    /// answers first. This costs one round trip to the nearest replica. Otherwise the session derives its
    /// first replica from the client identifier.
    pub begins_at_nearest: bool,
    /// Whether a session that has seen nothing catches up with the nearby members before its first update. A
    /// [`SessionKind::Own`] session then also catches up before its first query.
    ///
    /// The catch-up costs one round trip. It lets the first update replace all values that a query would
    /// return.
    pub builds_on_latest: bool,
    /// Whether each update replaces all values that its replica has, and not only those that the session has
    /// seen. The session then catches up with that replica first, or lets it check the update.
    pub replaces_latest: bool,
}

impl ClientSetup {
    /// Returns the settings of a program's client, if neither its config file nor its builder changes any.
    pub fn new(client: ClientId, codec: Codec, replicas: Vec<Option<SocketAddr>>) -> Self {
        let config = ClientConfig::default();
        Self {
            client,
            incarnation: 0,
            codec,
            replicas,
            bound_member: None,
            retry_after: Duration::from_millis(config.retry_after_ms),
            give_up_after: REQUEST_TIMEOUT,
            allows_for_distance: true,
            update_copies: config.update_copies,
            kind: SessionKind::Own,
            is_shared: true,
            begins_at_nearest: true,
            builds_on_latest: true,
            replaces_latest: codec.service.store_hooks.replaces_latest,
        }
    }

    /// Adapts the settings to a session that a server lends to one request after the other.
    pub fn for_pool(self, bound_member: Option<ReplicaId>) -> Self {
        Self { kind: SessionKind::Lent, bound_member, ..self }
    }

    /// Adapts the settings to the session that acquires and renews a lease. It never catches up by itself,
    /// because a renewal must not depend on updates that only an isolated replica has.
    pub fn for_lease(self) -> Self {
        Self { builds_on_latest: false, replaces_latest: false, ..self }
    }

    /// Adapts the settings to a session with a single caller. Each request follows the reply to the previous
    /// one, the timeout is exact, and the session never drops its dependencies. It does not search for the
    /// nearest replica, and catches up only if [`ClientSetup::replaces_latest`] requires it.
    ///
    /// Posted updates are sent by such a session, because they must take effect in their order.
    pub fn sequential(self) -> Self {
        Self {
            kind: SessionKind::Named,
            is_shared: false,
            begins_at_nearest: false,
            builds_on_latest: false,
            allows_for_distance: false,
            ..self
        }
    }
}
