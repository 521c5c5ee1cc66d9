//! A test client that sends plain HTTP requests, as `docs/use/http.md` describes them.
//!
//! The client ignores some responses to updates, as if they were lost, and retries the update at another
//! server with the same idempotency key.

use super::{Client, Reply, Request};
use crate::{end_to_end::deployment::PresentUrls, end_to_end::seeds::TestRng};
use chinwag_service::store::StoreOp;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    thread,
    time::{Duration, Instant},
};
use ureq::Agent;

const SESSION: &str = "Chinwag-Session";

const KEY: &str = "Idempotency-Key";

type Headers = BTreeMap<&'static str, String>;

pub struct Http {
    name: String,
    present_urls: PresentUrls,
    /// The servers for the last request.
    urls: Vec<String>,
    access_token: &'static str,
    agent: Agent,
    rng: TestRng,
    keeps_session: bool,
    session: Option<String>,
    updates: u64,
    /// The servers that have acknowledged the last update.
    acknowledged_by: BTreeSet<usize>,
}

struct Response {
    /// The status, or 0 if the server did not answer.
    status: u16,
    session: Option<String>,
    body: Value,
}

impl Http {
    pub fn new(
        name: String,
        present_urls: PresentUrls,
        access_token: &'static str,
        rng: TestRng,
    ) -> Self {
        let agent =
            Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
        Self {
            name,
            present_urls,
            urls: Vec::new(),
            access_token,
            agent,
            rng,
            keeps_session: true,
            session: None,
            updates: 0,
            acknowledged_by: BTreeSet::new(),
        }
    }

    /// Makes the client begin each request without a session token.
    pub fn without_session(self) -> Self {
        Self { keeps_session: false, ..self }
    }

    fn headers(&mut self, request: &Request) -> Headers {
        let mut headers =
            Headers::from([("Authorization", format!("Bearer {}", self.access_token))]);
        headers.extend(self.session.clone().map(|token| (SESSION, token)));

        match request {
            Request::Update(_) => {
                self.updates += 1;
                // Choose among a numbered idempotency key, a single-use key and no key.
                if let Some(separator) = *[Some(";n="), Some(";n="), Some("-"), Some("-"), None]
                    .choose(&mut self.rng)
                    .unwrap()
                {
                    headers.insert(KEY, format!("{}{separator}{}", self.name, self.updates));
                }
            }
            Request::Query { fresh, .. } => {
                headers.extend(fresh.then(|| ("Chinwag-Fresh", "true".into())))
            }
        }
        headers
    }

    fn exchange(
        &self,
        server: usize,
        request: &Request,
        headers: &Headers,
        timeout: Duration,
    ) -> Result<Response, ureq::Error> {
        let url = |path: &str| format!("{}/v1/{path}", self.urls[server]);
        let (mut builder, body) = match request {
            Request::Update(StoreOp::Put { key, value }) => {
                (self.agent.put(url(&format!("kv/{key}"))), value.clone())
            }
            Request::Update(op) => (self.agent.post(url("update")), json!(op).to_string()),
            Request::Query { query, .. } => {
                (self.agent.post(url("query")), json!(query).to_string())
            }
        };
        for (name, value) in headers {
            builder = builder.header(*name, value);
        }

        let mut response = builder.config().timeout_global(Some(timeout)).build().send(body)?;
        let text = response.body_mut().read_to_string()?;
        Ok(Response {
            status: response.status().as_u16(),
            session: response.headers().get(SESSION).map(|token| token.to_str().unwrap().into()),
            body: serde_json::from_str(&text).unwrap_or_else(|_| json!({ "no JSON": text })),
        })
    }

    /// Sends a request to one server. If the server demands a session token (status 428), this attempt and
    /// all later ones use the token that it offers.
    fn attempt(
        &self,
        server: usize,
        request: &Request,
        headers: &mut Headers,
        timeout: Duration,
    ) -> Response {
        match self.exchange(server, request, headers, timeout) {
            Ok(Response { status: 428, session: Some(token), body })
                if body["code"] == "session_required" =>
            {
                headers.insert(SESSION, token);
                self.attempt(server, request, headers, timeout)
            }
            Ok(response) => response,
            Err(error) => {
                let body =
                    json!({ "status": 0, "message": error.to_string(), "may_take_effect": true });
                Response { status: 0, session: None, body }
            }
        }
    }
}

impl Client for Http {
    fn send(&mut self, request: &Request, timeout: Duration) -> Reply {
        let end = Instant::now() + timeout;
        self.urls.clone_from(&self.present_urls.lock().unwrap());
        let gateway = self.urls.len() - 1;
        let mut headers = self.headers(request);
        let has_key = headers.contains_key(KEY);
        let may_retry = has_key || matches!(request, Request::Query { .. });

        // A retry with a different session token breaks the API's rules. It may be refused or applied twice,
        // which is harmless for a text, but it must not make the replicas diverge.
        let is_put = matches!(request, Request::Update(StoreOp::Put { .. }));
        let forgets_token = is_put && !self.keeps_session && self.rng.random_bool(0.5);

        // The gateway gets most queries, because all its datagrams cross the network.
        let at_gateway = matches!(request, Request::Query { .. }) && self.rng.random_bool(0.6);
        let mut server = if at_gateway { gateway } else { self.rng.random_range(0..=gateway) };
        let mut may_take_effect = false;
        self.acknowledged_by.clear();

        loop {
            let wait = if self.rng.random_bool(0.2) { timeout / 10 } else { timeout };
            let Response { status, session, mut body } =
                self.attempt(server, request, &mut headers, wait);
            if status == 200 && has_key {
                self.acknowledged_by.insert(server);
            }
            if forgets_token && body["code"] == "key_reused" {
                return Reply::Unknown(body.to_string());
            }

            may_take_effect |= status == 200 || body["may_take_effect"] == true;
            let is_lost = has_key && self.rng.random_bool(0.6);
            let has_failed = is_lost || matches!(status, 0 | 429 | 503 | 504);
            if !(has_failed && may_retry && Instant::now() < end) {
                if self.keeps_session && session.is_some() {
                    self.session = session;
                }
                body["may_take_effect"] = may_take_effect.into();
                return Reply::from_json(body);
            }

            if forgets_token {
                headers.remove(SESSION);
            }
            server = (server + self.rng.random_range(1..=gateway)) % self.urls.len();
            thread::sleep(Duration::from_millis(self.rng.random_range(0..=100)));
        }
    }

    fn continued_session(&self) -> bool {
        self.keeps_session
    }

    fn retried_elsewhere(&self) -> bool {
        self.acknowledged_by.len() > 1
    }
}
