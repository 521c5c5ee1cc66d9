//! The decisions of the HTTP server about its sessions, without I/O: which session serves a request, how it
//! is prepared, and which operation it runs. The simulator drives this code too.
//!
//! The HTTP API in `chinwag-runtime` adds the waiting, and the limits for each client.

mod idempotency;

use crate::protocol::{ErasedOp, ErasedQuery, ErasedService};
pub use idempotency::{KEY_LENGTH_MAX, parse_idempotency_key};

use crate::session::{
    CausalContext, ClientError, IdempotencyKey, Operation, REQUEST_TIMEOUT, TokenReuse,
};
use chinwag_proto::{Order, Refusal, Service, Timestamp};
use std::time::Duration;

/// A connection whose session can begin again.
pub trait Reusable {
    /// Begins a session that has seen nothing, and that no reply to an earlier one reaches.
    fn restart(&mut self);
}

/// The idle sessions of a server. They are reused, because each session costs a row at every replica.
#[derive(Debug)]
pub struct Pool<C> {
    idle: Vec<C>,
    /// The merged timestamps of all successful requests.
    served: Timestamp,
}

impl<C: Reusable> Pool<C> {
    /// Creates an empty pool for a cluster with this zero timestamp.
    pub fn new(zero: Timestamp) -> Self {
        Self { idle: Vec::new(), served: zero }
    }

    /// Returns an idle session that carries nothing of its earlier users. With `None`, the caller opens one.
    pub fn lend(&mut self) -> Option<C> {
        let mut connection = self.idle.pop()?;
        connection.restart();
        Some(connection)
    }

    /// Takes a session back, however its request has ended.
    pub fn give_back(&mut self, connection: C) {
        self.idle.push(connection);
    }

    /// Notes that the cluster has answered a session that has seen these updates.
    pub fn note_served(&mut self, seen: &Timestamp) {
        self.served.merge(seen);
    }

    /// Returns whether earlier responses covered these dependencies, so that a request will hardly wait.
    pub fn has_served(&self, seen: &Timestamp) -> bool {
        self.served.covers(seen)
    }
}

/// The last catch-up of a server for one kind of request. Only one runs at a time, and the others wait.
#[derive(Debug, Default)]
pub struct SharedCatchUp(Option<(Duration, Result<CausalContext, ClientError>)>);

impl SharedCatchUp {
    /// The number of kinds: queries, and the updates of each order.
    pub const KINDS: usize = 4;

    /// Returns the kind of an update of this order, or with `None` of a query.
    pub fn index(order: Option<Order>) -> usize {
        order.map_or(0, |order| 1 + order as usize)
    }

    /// Returns the result for a request that arrived at this time. A catch-up that began earlier can miss an
    /// update that was acknowledged before the request.
    pub fn result_for(&self, arrived: Duration) -> Option<Result<CausalContext, ClientError>> {
        self.0.as_ref().filter(|(begun, _)| *begun > arrived).map(|(_, result)| result.clone())
    }

    /// Keeps the result of a catch-up that began at this time.
    pub fn record(&mut self, begun: Duration, result: Result<CausalContext, ClientError>) {
        self.0 = Some((begun, result));
    }
}

/// Where a request has its session tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// The request has no token.
    None,
    /// A browser changes its cookies between two repetitions.
    Cookie,
    /// The header is the same in every repetition.
    Header,
}

/// An update or a query of the API, whose session has merged its tokens.
#[derive(Debug)]
pub enum ApiRequest {
    /// Changes the value.
    Update {
        /// The operation of the service.
        op: ErasedOp,
        /// The key under which the client can repeat the update.
        key: Option<IdempotencyKey>,
        /// `Some` if the client of a keyed update has not asked for a new token first.
        reuse: Option<TokenReuse>,
        /// The place of the tokens.
        tokens: TokenSource,
    },
    /// Reads the value.
    Query {
        /// The query of the service.
        query: ErasedQuery,
        /// Whether the answer must reflect every ordered update that was acknowledged before.
        is_fresh: bool,
        /// The place of the tokens.
        tokens: TokenSource,
    },
}

/// The work of a session before it sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// [`Operation::CatchUp`] with the site, or the result of a [`SharedCatchUp`].
    CatchUp(Option<Order>),
    /// [`Operation::Synchronize`].
    Synchronize,
}

impl ApiRequest {
    /// Returns the work that must succeed first.
    ///
    /// Without a token, a request builds on all that its site holds. Otherwise, an update would replace
    /// nothing, and a query directly after an update could miss it.
    pub fn preparation(&self) -> Option<Preparation> {
        match self {
            Self::Query { is_fresh: true, .. } => Some(Preparation::Synchronize),
            Self::Query { tokens: TokenSource::None, .. } => Some(Preparation::CatchUp(None)),
            Self::Update { op, tokens: TokenSource::None, .. } => {
                Some(Preparation::CatchUp(Some(ErasedService::order(op))))
            }
            Self::Query { .. } | Self::Update { .. } => None,
        }
    }

    /// Returns the operation for the prepared session.
    ///
    /// Returns `None` for a key without a token in the header. The token fixes the dependencies of the
    /// update. If each server chose them, a repetition would be another update.
    pub fn into_operation(self) -> Option<Operation> {
        match self {
            Self::Query { query, .. } => Some(Operation::Query(query)),
            Self::Update { op, key: None, .. } => Some(Operation::Update(op)),
            Self::Update { op, key: Some(key), reuse, tokens } => {
                let is_repeatable = tokens == TokenSource::Header;
                #[cfg(feature = "mutants")]
                let is_repeatable =
                    is_repeatable || crate::seeded::SeededBug::KeyOmitsDependencies.is_active();
                let reuse = reuse.unwrap_or_default();
                is_repeatable.then_some(Operation::Keyed { key, op, reuse })
            }
        }
    }
}

/// Returns whether a result tells the client about the data, so that the response needs the session's token.
/// The decision on a declined update and a failed check do so as an answer does.
pub fn reveals_data<T>(result: &Result<T, ClientError>) -> bool {
    matches!(
        result,
        Ok(_) | Err(ClientError::Declined(_) | ClientError::Refused(Refusal::Outdated))
    )
}

/// How long a request waits for its turn, and then for the cluster, beside its round trips.
pub const ANSWER_TIMEOUT: Duration = REQUEST_TIMEOUT;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_up_serves_only_requests_that_arrived_before_it() {
        let mut shared = SharedCatchUp::default();

        shared.record(Duration::from_secs(2), Err(ClientError::TimedOut { tried: Vec::new() }));

        let is_served =
            [1, 2, 3].map(|arrived| shared.result_for(Duration::from_secs(arrived)).is_some());
        assert_eq!(is_served, [true, false, false]);
    }
}
