//! Simulates a user of the HTTP API. As `docs/use/http.md` advises, it keeps its session tokens, and retries
//! *keyed* updates, which have an idempotency key. After the faults, it sends a *probe*: a last request that
//! must succeed.
//!
//! All tokens in this file are session tokens. A *gateway* is a server of the HTTP API (`gateway.rs`), and
//! the *oracle* (`oracle/mod.rs`) checks each response. A *fresh read* must reflect all acknowledged ordered
//! updates.

use super::{
    Replicas,
    gateway::{Body, Gateway, Request, Response},
    oracle::{Before, LastRead, OWN_RESULT, Oracle, applied_everywhere},
};
use crate::{
    end_to_end::ledger::{First, Tags},
    outcome::Feature,
    plan::{Action, Plan},
    random::Random,
};
use chinwag_node::{
    client::{ClientError, Output, TokenReuse},
    wire::{SessionError, SessionToken},
};
use chinwag_proto::Refusal;
use chinwag_service::store::ReadContext;
use std::collections::VecDeque;

/// How often a user sends an update with an idempotency key before it gives up.
const ATTEMPTS_MAX: u32 = 5;

/// The share of the responses to keyed updates that their user never gets, in thousandths.
const LOST_PERMILLE: u64 = 250;

/// The pause before a retry, in microseconds.
const RETRY_PAUSE: u64 = 20_000;

/// The tokens of a user, and the updates that it knows from the responses with these tokens.
#[derive(Clone, Default)]
pub(super) struct UserSession {
    tokens: Vec<String>,
    known: Tags,
    read: LastRead,
}

/// A user that sends one request after the other.
pub(super) struct User {
    number: u16,
    random: Random,
    session: UserSession,
    queue: VecDeque<Action>,
    /// Whether the last request, which must succeed, is still to be sent.
    has_probe: bool,
    call: Option<Call>,
    /// The number in the last idempotency key.
    key_number: u64,
    /// The index of the gateway that the user currently talks to.
    gateway: usize,
}

/// A request, across all its retries.
struct Call {
    request: Request,
    /// The updates that an answer must reflect.
    required: Tags,
    /// The ordered updates of all users that were acknowledged before the call.
    ordered: Tags,
    purpose: Purpose,
    attempts: u32,
    is_sent: bool,
    /// The time at which the user sends the request. Once it is sent, the time at which the user gives up
    /// waiting.
    deadline: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Ordinary,
    /// Sends an edited session token.
    Forgery,
    /// Shows that the cluster accepts updates after the faults. The user retries until it does.
    Probe,
}

impl User {
    pub fn new(number: u16, plan: &Plan) -> Self {
        Self {
            number,
            random: Random::from_seeds(&[plan.seed, number.into(), 0x05e2]),
            session: UserSession::default(),
            queue: VecDeque::new(),
            has_probe: false,
            call: None,
            key_number: 0,
            gateway: usize::from(number) % plan.settings.gateways as usize,
        }
    }

    pub fn session(&self) -> &UserSession {
        &self.session
    }

    /// Merges another session into this user's own.
    pub fn merge_session(&mut self, other: &UserSession) {
        self.session.tokens.extend(other.tokens.iter().cloned());
        self.session.tokens.sort_unstable();
        self.session.tokens.dedup();
        self.session.known.merge(&other.known);
    }

    pub fn enqueue(&mut self, action: Action) {
        self.queue.push_back(action);
    }

    pub fn enqueue_probe(&mut self) {
        self.has_probe = true;
    }

    /// Returns the number of requests without a result.
    pub fn pending_count(&self) -> usize {
        self.queue.len() + usize::from(self.has_probe) + usize::from(self.call.is_some())
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.call.as_ref().map(|call| call.deadline)
    }

    /// Gives up a request that has timed out, and sends the next request or retry if one is due.
    pub fn poll(&mut self, cluster: &mut Replicas, gateways: &mut [Gateway], oracle: &mut Oracle) {
        let now = cluster.now;
        if self.call.as_ref().is_some_and(|call| call.is_sent && call.deadline <= now) {
            gateways[self.gateway].disconnect(cluster, self.number);
            self.on_response(cluster, oracle, Response::Reset);
        }

        while self.call.is_none() {
            if let Some(action) = self.queue.pop_front() {
                self.call = self.prepare(action, Purpose::Ordinary, cluster, oracle);
            } else if std::mem::take(&mut self.has_probe) {
                // Begin a new session, because the old one may depend on lost updates.
                self.session = UserSession::default();
                self.call = self.prepare(self.probe(), Purpose::Probe, cluster, oracle);
            } else {
                return;
            }
        }

        let Some(call) = self.call.as_mut().filter(|call| !call.is_sent && call.deadline <= now)
        else {
            return;
        };
        if call.attempts > 0 || self.random.chance(200) {
            self.gateway = (self.gateway + 1) % gateways.len();
        }

        let round_trip_ms = 2 * cluster.plan.settings.delay_ms;
        // The gateway needs up to two round trips to catch up with the replicas, and a third for the request.
        // A fresh read adds one for its ordered update, and one for consensus.
        let round_trips = if matches!(call.request.body, Body::Query { .. }) { 5 } else { 3 };
        let timeout_ms = match call.purpose {
            // Connections keep their delays after the faults.
            Purpose::Probe if cluster.network.has_connections() => {
                2_000 + round_trips * round_trip_ms
            }
            Purpose::Probe => 2_000,
            _ => self.random.pick(&[round_trip_ms, 3 * round_trip_ms + 250, 2_000, 2_000, 30_000]),
        };

        call.attempts += 1;
        call.is_sent = true;
        call.deadline = now + timeout_ms * 1_000;
        cluster.log(|| {
            format!("user {} asks gateway {}: {:?}", self.number, self.gateway, call.request)
        });
        gateways[self.gateway].accept(cluster, self.number, &call.request);
    }

    /// Returns the action of the probe. One user makes a fresh read, which needs an ordered update and so
    /// shows that consensus works.
    fn probe(&self) -> Action {
        if self.number == 1 { Action::FreshQuery } else { Action::KeyedUpdate }
    }

    /// Builds the request for an action. Returns `None` if there is nothing to send.
    fn prepare(
        &mut self,
        action: Action,
        mut purpose: Purpose,
        cluster: &Replicas,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        let mut tokens = self.session.tokens.clone();
        let required = self.session.known.clone();
        let mut before =
            Before { known: &required, latest: Tags::default(), read: &self.session.read };

        let body = match action {
            Action::Update | Action::Independent => {
                // The gateway catches up only for an update without a key. A keyed update must have the same
                // dependencies in each retry.
                before.latest = applied_everywhere(cluster);
                Body::Update { entry: oracle.new_update(self.number, &before), key: None }
            }
            Action::KeyedUpdate | Action::ReusedKey => {
                self.key_number += u64::from(action == Action::KeyedUpdate);
                let key = format!("user-{};n={}", self.number, self.key_number);
                // A probe writes nothing, because it could replace the very values in which replicas differ.
                let entry = if purpose == Purpose::Probe {
                    oracle.new_empty_update()
                } else {
                    oracle.new_update(self.number, &before)
                };
                Body::Update { entry, key: Some(key) }
            }
            Action::ForgedUpdate => {
                forge(tokens.first_mut()?);
                purpose = Purpose::Forgery;
                Body::Update { entry: oracle.new_update(self.number, &before), key: None }
            }
            Action::Query => Body::Query { query: oracle.new_query(), is_fresh: false },
            Action::FreshQuery => Body::Query { query: oracle.new_query(), is_fresh: true },
            Action::NewSession => {
                self.session = UserSession::default();
                return None;
            }
            Action::Tell(_) => return None,
        };

        // Every second user sends checked updates, as the clients for Python and JavaScript do. A replica
        // refuses such an update if its token is outdated.
        let is_checked = action == Action::KeyedUpdate && self.number % 2 == 1;
        let reuse = is_checked.then_some(TokenReuse { age_ms: 1, is_checked });
        let request = Request { tokens, reuse, body };
        let ordered = oracle.acknowledged_ordered_updates();
        Some(Call { request, required, ordered, purpose, attempts: 0, is_sent: false, deadline: 0 })
    }

    /// Reports a response to the oracle, and schedules a retry if one is needed.
    pub fn on_response(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, response: Response) {
        cluster.log(|| format!("user {} gets {response:?}", self.number));
        let mut call = self.call.take().expect("a response follows a request");
        let has_key = matches!(call.request.body, Body::Update { key: Some(_), .. });
        let is_lost = has_key && !cluster.network.is_healed && self.random.chance(LOST_PERMILLE);
        let response = if is_lost { Response::Reset } else { response };

        let is_refused = matches!(
            response,
            Response::Refused(..) | Response::InvalidToken(SessionError::NotIssued)
        );
        if let Response::Completed(Err(error), None) | Response::Refused(error, _) = &response
            && let Body::Update { entry, key: None } = &call.request.body
            && error.had_no_effect()
        {
            oracle.on_refused(entry.tag);
        }

        if let Some(reuse) = &mut call.request.reuse {
            reuse.is_checked = false;
        }
        match response {
            Response::Completed(Err(ClientError::Refused(Refusal::Outdated)), Some(token)) => {
                cluster.counts.add(Feature::OutdatedToken);
                call.request.tokens = vec![token.to_string()];
                call.request.reuse = None;
            }
            Response::Completed(result, Some(token)) => {
                return self.on_result(cluster, oracle, &call, result.ok(), &token);
            }
            _ if is_refused && call.purpose == Purpose::Forgery => {
                cluster.counts.add(Feature::ForgedToken);
            }
            _ if is_refused => {
                oracle.on_session_refused(cluster, &dependencies(&call.request, response));
                cluster.counts.add(Feature::LostSession);
                self.session = UserSession::default();
                self.has_probe |= call.purpose == Purpose::Probe;
                return;
            }
            // A user whose session is lost may either keep waiting or begin a new session, so try both.
            Response::Completed(Err(ClientError::SessionLost { .. }), _)
                if self.random.chance(500) =>
            {
                self.session = UserSession::default();
                self.has_probe |= call.purpose == Purpose::Probe;
                return;
            }
            Response::SessionRequired(token) => {
                cluster.counts.add(Feature::SessionRequired);
                call.request.tokens = vec![token.to_string()];
                call.request.reuse = None;
            }
            Response::Completed(..)
            | Response::Refused(..)
            | Response::InvalidToken(_)
            | Response::Reset => {}
        }

        if has_key && call.attempts < ATTEMPTS_MAX {
            self.call = Some(Call { is_sent: false, deadline: cluster.now + RETRY_PAUSE, ..call });
        } else {
            self.has_probe |= call.purpose == Purpose::Probe;
        }
    }

    /// Handles a response with a session token. `output` is `None` if the service has declined the update.
    fn on_result(
        &mut self,
        cluster: &mut Replicas,
        oracle: &mut Oracle,
        call: &Call,
        output: Option<Output>,
        token: &SessionToken,
    ) {
        let mut known = Tags::default();
        match (&call.request.body, output) {
            (Body::Update { entry, .. }, Some(Output::Acknowledged(_))) => {
                oracle.on_acknowledged(&mut cluster.counts, entry);
                known.add(entry.tag);
                if call.attempts > 2 || call.attempts == 2 && !self.session.tokens.is_empty() {
                    cluster.counts.add(Feature::RetriedKey);
                }
            }
            (Body::Query { query, is_fresh }, Some(Output::Answer { answer, ts, .. })) => {
                let answer = answer.into_typed::<First>();
                oracle.check_answer(*query, &answer, &call.required);
                if *is_fresh {
                    oracle.check_fresh(&answer, &call.ordered);
                    cluster.counts.add(Feature::FreshRead);
                }
                known = answer.applied;
                self.session.read =
                    LastRead { context: ReadContext::from_timestamp(ts), applied: known.clone() };
            }
            (Body::Update { .. }, None) => {}
            _ => oracle.expect(false, OWN_RESULT),
        }

        if call.purpose != Purpose::Forgery {
            self.session.tokens.retain(|old| !call.request.tokens.contains(old));
            self.merge_session(&UserSession {
                tokens: vec![token.to_string()],
                known,
                ..UserSession::default()
            });
        }
    }
}

/// Returns the tokens of all updates on which a refused request may depend.
fn dependencies(request: &Request, response: Response) -> Vec<SessionToken> {
    // An ordinary query with a token depends on nothing else. For other requests, the gateway may catch up
    // first, and so add updates that are lost a moment later.
    let may_catch_up =
        request.tokens.is_empty() || !matches!(request.body, Body::Query { is_fresh: false, .. });

    match response {
        Response::Refused(_, token) if may_catch_up => vec![token],
        _ => request
            .tokens
            .iter()
            .map(|token| token.parse().expect("the token is genuine"))
            .collect(),
    }
}

/// Forges a token by raising the last count of its timestamp. The text ends with that count's highest byte.
fn forge(token: &mut String) {
    token.replace_range(token.len() - 2.., "7f");
}
