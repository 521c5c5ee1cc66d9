//! The session pool of the HTTP server, without I/O, so that the simulator can run it too.
//!
//! An HTTP client keeps its session in a *session token*, a signed timestamp of the updates that it has seen.
//! For each request, the server borrows a session from the pool and merges the token into it. Without a
//! token, the session first *catches up*: it adopts the timestamp of the nearby members (its *site*).
//!
//! The HTTP API in `chinwag-runtime` makes requests wait for a free session, and enforces the limits for each
//! client. `idempotency.rs` parses the header `Idempotency-Key`, and `knowledge.rs` passes what one session
//! has learnt about the cluster on to the others. `cursor_guard.rs` keeps a gateway's watches from
//! splitting the sessions of their clients. `local.rs` verifies the tokens of requests that need no session.

mod cursor_guard;
mod idempotency;
mod knowledge;
mod local;

pub use cursor_guard::{CursorCheck, CursorGuard};
pub use idempotency::{KEY_LENGTH_MAX, parse_idempotency_key};
pub use knowledge::SharedKnowledge;
pub(crate) use local::LocalTokens;

use crate::{
    client::{CausalContext, ClientError, IdempotencyKey, Operation, REQUEST_TIMEOUT, TokenReuse},
    protocol::{ErasedOp, ErasedQuery, ErasedService},
};
use chinwag_proto::{
    Refusal,
    causal::Timestamp,
    service::{Order, Service},
};
use std::time::Duration;

/// How long an HTTP request may wait for a session, and then again for the cluster's reply. An allowance for
/// round trips is added.
pub const ANSWER_TIMEOUT: Duration = REQUEST_TIMEOUT;

/// A connection that can be reset for another user.
pub trait Reusable {
    /// Begins a new session that has seen nothing, and ignores all replies to earlier sessions.
    fn restart(&mut self);

    /// Returns whether the connection can no longer run operations, for example because its task has ended.
    fn is_stopped(&self) -> bool {
        false
    }
}

/// The idle sessions of a server. They are reused because every replica keeps state for each client
/// identifier.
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

    /// Returns an idle session, reset so that nothing of its earlier users remains. If there is none, the
    /// caller must open a new one.
    pub fn lend(&mut self) -> Option<C> {
        while let Some(mut connection) = self.idle.pop() {
            // A stopped connection would fail this request at once, come back, and fail the next one too.
            if !connection.is_stopped() {
                connection.restart();
                return Some(connection);
            }
        }
        None
    }

    /// Takes a session back, however its request has ended.
    pub fn give_back(&mut self, connection: C) {
        self.idle.push(connection);
    }

    /// Notes that the cluster has answered a session that has seen these updates.
    pub fn record_served(&mut self, seen: &Timestamp) {
        self.served.merge(seen);
    }

    /// Forgets which updates the cluster has served, because some of them have become unreachable.
    pub fn forget_served(&mut self) {
        self.served = Timestamp::zero(self.served.len());
    }

    /// Returns whether earlier responses covered these dependencies, in which case a request is unlikely to
    /// block on them.
    pub fn has_served(&self, seen: &Timestamp) -> bool {
        self.served.covers(seen)
    }
}

/// The start time and the result of a server's latest catch-up for one kind of request. Only one catch-up
/// runs at a time, and the requests that have waited for it share its result.
///
/// Only sessions without tokens take part. A token that is forged, or comes from a site that is cut off,
/// would make all other requests wait, and then give them its error.
#[derive(Debug, Default)]
pub struct SharedCatchUp {
    latest: Option<FinishedCatchUp>,
}

#[derive(Debug)]
struct FinishedCatchUp {
    begun: Duration,
    result: Result<CausalContext, ClientError>,
}

impl SharedCatchUp {
    /// The number of kinds: queries, and the updates of each order.
    pub const KINDS: usize = 4;

    /// Returns the index, below [`Self::KINDS`], for an update of this order. `None` stands for a query.
    pub fn index(order: Option<Order>) -> usize {
        match order {
            None => 0,
            Some(Order::Causal) => 1,
            Some(Order::Forced) => 2,
            Some(Order::Immediate) => 3,
        }
    }

    /// Returns the stored result, if its catch-up began after the request `arrived`. An earlier catch-up
    /// could miss an update that was acknowledged before the request.
    pub fn result_for(&self, arrived: Duration) -> Option<Result<CausalContext, ClientError>> {
        let latest = self.latest.as_ref()?;
        if latest.begun <= arrived {
            return None;
        }
        Some(latest.result.clone())
    }

    /// Keeps the result of a catch-up that began at this time.
    pub fn record(&mut self, begun: Duration, result: Result<CausalContext, ClientError>) {
        self.latest = Some(FinishedCatchUp { begun, result });
    }
}

/// The part of an HTTP request that carries its session tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// The request has no token.
    None,
    /// The tokens are in cookies, which a browser may change between retries.
    Cookie,
    /// The tokens are in a header, which is the same in every retry.
    Header,
    /// The session has merged the tokens, but its update cannot be sent with them, and needs a new one.
    Unsuitable,
}

impl TokenSource {
    /// Returns the source for an update that needs a new token, whichever tokens it has.
    pub fn into_unsuitable(self) -> Self {
        match self {
            Self::None => Self::None,
            Self::Cookie | Self::Header | Self::Unsuitable => Self::Unsuitable,
        }
    }
}

/// An update or a query of the API, whose session has merged its tokens.
#[derive(Debug)]
pub enum ApiRequest {
    /// Changes the value.
    Update {
        /// The operation of the service.
        op: ErasedOp,
        /// The key under which the client can retry the update.
        key: Option<IdempotencyKey>,
        /// `Some` if the update has a key, and the client reuses the token of its last response instead of
        /// fetching a new one.
        reuse: Option<TokenReuse>,
        /// Where the request carries its session tokens.
        tokens: TokenSource,
    },
    /// Reads the value.
    Query {
        /// The query of the service.
        query: ErasedQuery,
        /// Whether the answer must reflect every ordered update that was acknowledged before.
        is_fresh: bool,
        /// Where the request carries its session tokens.
        tokens: TokenSource,
    },
}

/// The step that a session must complete before it sends a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// [`Operation::CatchUp`] with the site, or the result of a [`SharedCatchUp`]. The request is an update
    /// of this order, or a query for `None`.
    SharedCatchUp(Option<Order>),
    /// [`Operation::CatchUp`] with the site, for a session with tokens. No other request may wait for it.
    OwnCatchUp(Option<Order>),
    /// [`Operation::CatchUpWith`] this context, so that the token for an update with a key covers it.
    Context(Timestamp),
    /// [`Operation::Synchronize`].
    Synchronize,
}

impl ApiRequest {
    /// Returns the step that must succeed before the request is sent, if any.
    ///
    /// A request without a token first catches up with the nearby members. Otherwise, an update would replace
    /// nothing, and a query directly after an update could miss it.
    pub fn preparation(&self) -> Option<Preparation> {
        match self {
            Self::Query { is_fresh: true, .. } => Some(Preparation::Synchronize),
            Self::Query { tokens: TokenSource::None, .. } => Some(Preparation::SharedCatchUp(None)),
            Self::Update { op, key: Some(_), tokens, .. }
                if *tokens != TokenSource::Header
                    && let Some(context) = (ErasedService::STORE_HOOKS.context)(op)
                    && context.weight() > 0 =>
            {
                Some(Preparation::Context(context.clone()))
            }
            Self::Update { op, tokens: TokenSource::None, .. } => {
                Some(Preparation::SharedCatchUp(Some(ErasedService::order(op))))
            }
            Self::Update { op, tokens: TokenSource::Unsuitable, .. } => {
                Some(Preparation::OwnCatchUp(Some(ErasedService::order(op))))
            }
            Self::Query { .. } | Self::Update { .. } => None,
        }
    }

    /// Returns the operation for the prepared session.
    ///
    /// Returns `None` if an update has an idempotency key but no token in the header. The token fixes the
    /// update's dependencies. If each server chose them, a retry would count as a different update.
    pub fn into_operation(self) -> Option<Operation> {
        match self {
            Self::Query { query, .. } => Some(Operation::Query(query)),
            Self::Update { op, key: None, .. } => Some(Operation::Update(op)),
            Self::Update { op, key: Some(key), reuse, tokens } => {
                let is_retryable = tokens == TokenSource::Header;
                #[cfg(feature = "seeded-bugs")]
                let is_retryable = is_retryable
                    || crate::seeded_bugs::RuntimeSwitch::KeyOmitsDependencies.is_active();
                if !is_retryable {
                    return None;
                }

                Some(Operation::Keyed { key, op, reuse: reuse.unwrap_or_default() })
            }
        }
    }
}

/// Returns whether a result tells the client about the data, so that the response needs the session's token.
/// This includes an update that was declined or refused as outdated, because both depend on the stored
/// values.
pub fn reveals_data<T>(result: &Result<T, ClientError>) -> bool {
    matches!(
        result,
        Ok(_) | Err(ClientError::Declined(_) | ClientError::Refused(Refusal::Outdated))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_service::demos::Counter;

    #[test]
    fn catch_up_serves_only_requests_that_arrived_before_it() {
        let mut shared = SharedCatchUp::default();

        shared.record(Duration::from_secs(2), Err(ClientError::TimedOut { tried: Vec::new() }));

        let is_served =
            [1, 2, 3].map(|arrived| shared.result_for(Duration::from_secs(arrived)).is_some());
        assert_eq!(is_served, [true, false, false]);
    }

    #[test]
    fn only_sessions_without_tokens_share_a_catch_up() {
        let preparation = |source: TokenSource| {
            let (op, tokens) = (ErasedOp::new::<Counter>(1), source.into_unsuitable());
            ApiRequest::Update { op, key: None, reuse: None, tokens }.preparation()
        };

        let found = [TokenSource::None, TokenSource::Cookie, TokenSource::Header].map(preparation);

        let shared = Some(Preparation::SharedCatchUp(Some(Order::Causal)));
        let own = Some(Preparation::OwnCatchUp(Some(Order::Causal)));
        assert_eq!(found, [shared, own.clone(), own]);
    }
}
