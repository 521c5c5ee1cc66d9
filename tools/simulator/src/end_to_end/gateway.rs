//! Simulates a gateway, which is a server of the HTTP API, without HTTP itself. The production session pool
//! and request logic make every decision. This module replaces each `await` of the real server by a
//! [`Stage`].
//!
//! Before some requests, the session must *catch up*: it asks replicas for their latest timestamp. Concurrent
//! requests without session tokens can share one catch-up.

use super::{
    Replicas,
    connection::{Completed, Connection},
};
use crate::{
    cluster::first_tries::{Answered, FirstTry},
    end_to_end::ledger::{Entry, First},
    outcome::Feature,
    random::Random,
};
use chinwag_node::{
    client::{
        CausalContext, ClientError, Operation, Output, Scope, TokenReuse,
        pool::{
            ApiRequest, Pool, Preparation, SharedCatchUp, TokenSource, parse_idempotency_key,
            reveals_data,
        },
    },
    protocol::ErasedQuery,
    wire::{SessionError, SessionToken},
};
use chinwag_proto::{
    causal::{ReplicaId, RequestId},
    membership::{MemberName, Timeline},
    service::Order,
};
use std::time::Duration;

/// An HTTP request.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The session tokens in the header `Chinwag-Session`.
    pub tokens: Vec<String>,
    /// The headers `Chinwag-Token-Age` and `Chinwag-Checked`.
    pub reuse: Option<TokenReuse>,
    pub body: Body,
}

#[derive(Clone, Debug)]
pub(super) enum Body {
    /// An update, with the header `Idempotency-Key` if it has one.
    Update {
        entry: Entry,
        key: Option<String>,
    },
    Query {
        query: u32,
        is_fresh: bool,
    },
}

/// An HTTP response.
#[derive(Debug)]
pub(super) enum Response {
    /// The result of the operation, and the header `Chinwag-Session` if the response has one.
    Completed(Completed, Option<SessionToken>),
    /// Status 428: the update needs a session token, and the user should retry with this one.
    SessionRequired(SessionToken),
    /// Status 410: the session has ended. The token is not part of the response. It tells the oracle which
    /// updates the server's session depended on.
    Refused(ClientError, SessionToken),
    InvalidToken(SessionError),
    /// The connection ended without a response.
    Reset,
}

/// One server of the HTTP API, with its pool of sessions.
pub(super) struct Gateway {
    number: u16,
    /// The member in whose process the server runs.
    member: Option<(MemberName, Timeline)>,
    pool: Pool<Connection>,
    /// The result of the latest catch-up of each kind, for requests that can share it.
    catch_ups: [SharedCatchUp; SharedCatchUp::KINDS],
    /// The requests in progress, in the order of their arrival.
    exchanges: Vec<Exchange>,
    responses: Vec<(u16, Response)>,
}

/// A request in progress, with its borrowed session.
struct Exchange {
    /// The user, unless it has closed the connection.
    user: Option<u16>,
    connection: Connection,
    /// `None` when the request has become an operation of the session.
    request: Option<ApiRequest>,
    stage: Stage,
}

/// The point at which a request is waiting.
#[derive(Clone, Copy)]
enum Stage {
    /// Waits until no other request is catching up for the same `order`, in the hope of sharing its result.
    AwaitingCatchUp {
        order: Option<Order>,
        arrived: Duration,
    },
    CatchingUp {
        order: Option<Order>,
        begun: Duration,
    },
    /// Catches up with the request's session tokens, so no other request waits for it.
    CatchingUpAlone,
    /// Waits for the ordered update that makes a fresh read reflect all earlier ordered updates.
    Synchronizing,
    /// The request is ready to be submitted to the session.
    Prepared,
    Executing {
        is_update: bool,
    },
}

impl Gateway {
    pub fn new(number: u16, cluster: &Replicas) -> Self {
        Self {
            number,
            member: hosting_member(number, cluster),
            pool: Pool::new(cluster.config.membership.zero()),
            catch_ups: Default::default(),
            exchanges: Vec::new(),
            responses: Vec::new(),
        }
    }

    /// Begins to serve a request. Its response comes from [`Gateway::poll`].
    pub fn accept(&mut self, cluster: &mut Replicas, user: u16, request: &Request) {
        if let Some(response) = self.first_try(cluster, request) {
            return self.responses.push((user, response));
        }

        let mut connection = self.borrow(cluster);
        for token in &request.tokens {
            let merged = token.parse().and_then(|token| connection.session.merge_token(&token));
            if let Err(error) = merged {
                self.pool.give_back(connection);
                return self.responses.push((user, Response::InvalidToken(error)));
            }
        }

        let tokens =
            if request.tokens.is_empty() { TokenSource::None } else { TokenSource::Header };
        let request = match request.body.clone() {
            Body::Update { entry, key } => {
                let op = entry.erased();
                let parse = |text: String| parse_idempotency_key(&text, "", &op, None);
                let key = key.map(parse).transpose().expect("users send valid keys");
                let lacks_token = key.is_some()
                    && (!connection.session.has_token_for(&op, request.reuse)
                        || connection.session.lacks_context_of(&op));
                let tokens = if lacks_token { tokens.into_unsuitable() } else { tokens };
                ApiRequest::Update { op, key, reuse: request.reuse, tokens }
            }
            Body::Query { query, is_fresh } => {
                ApiRequest::Query { query: ErasedQuery::new::<First>(query), is_fresh, tokens }
            }
        };

        let stage = match request.preparation() {
            None => Stage::Prepared,
            Some(Preparation::SharedCatchUp(order)) => {
                Stage::AwaitingCatchUp { order, arrived: Duration::from_micros(cluster.now) }
            }
            Some(Preparation::OwnCatchUp(order)) => {
                connection.submit(cluster, Operation::CatchUp(order, Scope::Site));
                Stage::CatchingUpAlone
            }
            Some(Preparation::Context(context)) => {
                connection.submit(cluster, Operation::CatchUpWith(context));
                Stage::CatchingUpAlone
            }
            Some(Preparation::Synchronize) => {
                connection.submit(cluster, Operation::Synchronize);
                Stage::Synchronizing
            }
        };
        self.exchanges.push(Exchange {
            user: Some(user),
            connection,
            request: Some(request),
            stage,
        });
    }

    /// Returns the response to a query that the member in this process can answer at once.
    fn first_try(&self, cluster: &mut Replicas, request: &Request) -> Option<Response> {
        let (Some(_), Body::Query { query, is_fresh: false }) = (self.member, &request.body) else {
            return None;
        };

        let tokens =
            request.tokens.iter().map(|token| token.parse().ok()).collect::<Option<_>>()?;
        let first_try = FirstTry { tokens, query: ErasedQuery::new::<First>(*query) };
        let Answered { answer, ts, token } =
            cluster.first_try(ReplicaId(self.number), first_try)?;

        // Users do not see the identifier of a query.
        let output = Output::Answer { id: RequestId::in_model(0, 0), answer, ts };
        Some(Response::Completed(Ok(output), Some(token)))
    }

    /// Takes a session from the pool, or opens a new one.
    fn borrow(&mut self, cluster: &mut Replicas) -> Connection {
        let mut random = Random::from_seeds(&[cluster.now, self.number.into()]);
        while let Some(mut connection) = self.pool.lend() {
            // In runs with a `backlog` limit, request identifiers expire quickly. Close some sessions,
            // because only ended sessions leave identifiers behind that must expire.
            if cluster.plan.settings.backlog > 0 && random.chance(400) {
                connection.close(cluster);
                break;
            }
            // Drop a session that knows no address of a current member.
            if self.member.is_none() && connection.is_stranded(cluster) {
                cluster.counts.add(Feature::Stranded);
                connection.close(cluster);
                continue;
            }

            // Sometimes prefer a random replica, because read replicas, new members and removed members would
            // otherwise hardly get a request.
            if self.member.is_none() && cluster.plan.settings.spares > 0 && random.chance(300) {
                let known: Vec<_> =
                    connection.session.known_replicas().iter().map(|one| one.name.id).collect();
                connection.session.prefer(random.pick(&known));
            }
            cluster.counts.add(Feature::PooledSession);
            return connection;
        }

        let mut connection = match self.member {
            Some((name, _)) => Connection::open_in_member(cluster, self.number, name.id),
            None => {
                let service = cluster.config.service;
                Connection::open_with(cluster, self.number, service, |setup| setup.for_pool(None))
            }
        };
        // Gateways with even numbers prefer one replica, as if they ran beside it.
        if self.member.is_none() && self.number.is_multiple_of(2) {
            connection.session.prefer(ReplicaId(self.number % cluster.config.membership.replicas));
        }
        connection
    }

    /// Handles a user that closes its connection. An update that was sent continues, and other requests end.
    pub fn disconnect(&mut self, cluster: &mut Replicas, user: u16) {
        self.responses.retain(|(to, _)| *to != user);
        let Some(index) = self.exchanges.iter().position(|exchange| exchange.user == Some(user))
        else {
            return;
        };

        self.exchanges[index].user = None;
        if !matches!(self.exchanges[index].stage, Stage::Executing { is_update: true }) {
            let mut connection = self.exchanges.remove(index).connection;
            connection.cancel(cluster);
            cluster.counts.add(Feature::CancelledRequest);
            self.pool.give_back(connection);
        }
    }

    /// Kills the process, and starts another one.
    pub fn restart(&mut self, cluster: &mut Replicas) {
        let mut old = std::mem::replace(self, Self::new(self.number, cluster));
        self.responses = old.responses;
        for exchange in old.exchanges {
            self.responses.extend(exchange.user.map(|user| (user, Response::Reset)));
            exchange.connection.close(cluster);
        }
        while let Some(connection) = old.pool.lend() {
            connection.close(cluster);
        }
    }

    /// Restarts the server if its member has stopped or started.
    pub fn follow_member(&mut self, cluster: &mut Replicas) {
        if self.member != hosting_member(self.number, cluster) {
            self.restart(cluster);
        }
    }

    /// Advances all requests, and returns the responses with their users.
    pub fn poll(&mut self, cluster: &mut Replicas) -> Vec<(u16, Response)> {
        let mut index = 0;
        while index < self.exchanges.len() {
            let was_catching_up = matches!(self.exchanges[index].stage, Stage::CatchingUp { .. });
            if let Some(response) = self.advance(cluster, index) {
                let Exchange { user, connection, .. } = self.exchanges.remove(index);
                self.responses.extend(user.map(|user| (user, response)));
                self.pool.give_back(connection);
                index = 0;
            } else if was_catching_up
                && !matches!(self.exchanges[index].stage, Stage::CatchingUp { .. })
            {
                // Start over, because earlier requests may be waiting for this catch-up.
                index = 0;
            } else {
                index += 1;
            }
        }
        std::mem::take(&mut self.responses)
    }

    /// Advances one request until it has to wait. Returns its response, if it has ended.
    fn advance(&mut self, cluster: &mut Replicas, index: usize) -> Option<Response> {
        let now = Duration::from_micros(cluster.now);
        loop {
            if let Stage::AwaitingCatchUp { order, .. } = self.exchanges[index].stage
                && self.is_catching_up(order)
            {
                return None;
            }

            let Exchange { connection, request, stage, .. } = &mut self.exchanges[index];
            let prepared = match *stage {
                Stage::AwaitingCatchUp { order, arrived } => {
                    let shared = &self.catch_ups[SharedCatchUp::index(order)];
                    let Some(result) = shared.result_for(arrived) else {
                        connection.submit(cluster, Operation::CatchUp(order, Scope::Site));
                        *stage = Stage::CatchingUp { order, begun: now };
                        continue;
                    };
                    cluster.counts.add(Feature::SharedCatchUp);
                    result.map(|context| connection.session.adopt_catch_up(now, &context))
                }
                Stage::CatchingUp { order, begun } => {
                    let result = connection.poll(cluster)?.map(into_context);
                    self.catch_ups[SharedCatchUp::index(order)].record(begun, result.clone());
                    result.map(|context| connection.session.adopt_catch_up(now, &context))
                }
                Stage::CatchingUpAlone => {
                    let result = connection.poll(cluster)?.map(into_context);
                    result.map(|context| connection.session.adopt_catch_up(now, &context))
                }
                Stage::Synchronizing => connection.poll(cluster)?.map(drop),
                Stage::Prepared => {
                    let request = request.take().expect("a request is executed once");
                    let is_update = matches!(request, ApiRequest::Update { .. });
                    let Some(operation) = request.into_operation() else {
                        return Some(Response::SessionRequired(
                            connection.session.token_for_update(now),
                        ));
                    };
                    connection.submit(cluster, operation);
                    *stage = Stage::Executing { is_update };
                    continue;
                }
                Stage::Executing { .. } => {
                    let result = connection.poll(cluster)?;
                    if result.is_ok() && self.member.is_some() {
                        cluster.counts.add(Feature::MemberApi);
                    }
                    let token =
                        reveals_data(&result).then(|| connection.session.token_with_time(now));
                    return Some(respond(connection, result, token));
                }
            };

            if let Err(error) = prepared {
                return Some(respond(connection, Err(error), None));
            }
            *stage = Stage::Prepared;
        }
    }

    fn is_catching_up(&self, kind: Option<Order>) -> bool {
        let catches_up = |stage| matches!(stage, Stage::CatchingUp { order, .. } if order == kind);
        self.exchanges.iter().any(|exchange| catches_up(exchange.stage))
    }

    pub fn is_busy(&self) -> bool {
        !self.exchanges.is_empty()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.exchanges.iter().filter_map(|exchange| exchange.connection.next_deadline()).min()
    }
}

/// Returns the result of a catch-up.
fn into_context(output: Output) -> CausalContext {
    match output {
        Output::CaughtUp(context) => *context,
        other => panic!("catching up ends with {other:?}"),
    }
}

/// Returns the response to a request that has ended with `result` on this connection.
fn respond(connection: &Connection, result: Completed, token: Option<SessionToken>) -> Response {
    match (connection.refused_token(&result), result) {
        (Some(refused), Err(error)) => Response::Refused(error, refused),
        (_, result) => Response::Completed(result, token),
    }
}

/// Returns the member whose process contains the server with this number, and its timeline, which changes
/// with each restore. With `None`, the server runs as a standalone gateway.
fn hosting_member(number: u16, cluster: &Replicas) -> Option<(MemberName, Timeline)> {
    if u64::from(number) >= cluster.plan.settings.member_apis {
        return None;
    }
    let node = cluster.nodes.get(usize::from(number))?;
    Some((node.name?, node.replica()?.timeline()))
}
