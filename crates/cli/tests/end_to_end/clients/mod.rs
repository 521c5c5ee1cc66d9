//! Every way to send a request to a cluster, behind one interface. `workload.rs` chooses the requests.

mod command_line;
mod http;
mod rust;
mod script;

use super::{
    deployment::{Deployment, FULL_TOKEN, LIMITED_TOKEN},
    report::announce,
};
use crate::end_to_end::seeds::TestRng;
use chinwag_proto::service::Service;
use chinwag_service::store::{Store, StoreAnswer, StoreOp, StoreQuery};
use command_line::CommandLine;
use http::Http;
use script::{JAVASCRIPT, PYTHON, Script};
use serde_json::Value;
use std::{env, time::Duration};

/// A client of the store.
pub trait Client: Send {
    /// Sends a request, and retries it until roughly `timeout` has passed.
    fn send(&mut self, request: &Request, timeout: Duration) -> Reply;

    /// Returns whether the last request belonged to the client's long-lived session rather than a single-use
    /// one.
    fn continued_session(&self) -> bool {
        true
    }

    /// Returns whether the last update is known to have reached several servers.
    fn retried_elsewhere(&self) -> bool {
        false
    }
}

#[derive(Clone, Debug)]
pub enum Request {
    Update(StoreOp),
    Query { query: StoreQuery, fresh: bool },
}

impl Request {
    /// Returns the first key or prefix that the request names.
    pub fn key(&self) -> &str {
        let keys = match self {
            Self::Update(op) => Store::keys_of_update(op),
            Self::Query { query, .. } => Store::keys_of_query(query),
        };
        keys[0].prefix()
    }
}

/// The result of a request, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Acknowledged,
    Answer(StoreAnswer),
    /// The access token lacks a right.
    Forbidden,
    /// An error which promises that the request has no effect.
    NoEffect(String),
    /// An error after which an update may take effect.
    Unknown(String),
    /// An error that no fault explains, such as a refused session token.
    Unexpected(String),
}

impl Reply {
    /// Reads a result or an error in the JSON of the HTTP API. The status 0 means that no server answered.
    fn from_json(mut json: Value) -> Self {
        let text = json.to_string();
        if let Some(answer) = json.get_mut("answer") {
            parse_counters(answer);
            return serde_json::from_value(answer.take())
                .map_or(Self::Unexpected(text), Self::Answer);
        }

        match json["status"].as_u64() {
            None if json["id"].is_string() => Self::Acknowledged,
            Some(403) => Self::Forbidden,
            // All attempts of a forced update have one outcome, so no earlier attempt has succeeded.
            Some(409) => Self::NoEffect(text),
            Some(0 | 408 | 429 | 503 | 504) if json["may_take_effect"] == true => {
                Self::Unknown(text)
            }
            Some(0 | 408 | 429 | 503 | 504) => Self::NoEffect(text),
            _ => Self::Unexpected(text),
        }
    }
}

/// Turns counters into numbers, because the HTTP API writes them as text.
fn parse_counters(json: &mut Value) {
    if let Some(sum) = json["counter"].as_str().and_then(|text| text.parse::<i64>().ok()) {
        json["counter"] = sum.into();
    }
    match json {
        Value::Array(items) => {
            for item in items {
                parse_counters(item);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                parse_counters(field);
            }
        }
        _ => {}
    }
}

/// A kind of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    RustBlocking,
    RustAsync,
    CommandLine,
    /// Plain HTTP with session tokens and all rights.
    Http,
    /// Plain HTTP with session tokens and the limited access token.
    HttpLimited,
    /// Plain HTTP that keeps no session token from one request to the next.
    HttpWithoutSession,
    Python,
    /// A new Python client for each request.
    PythonNew,
    /// A Python client that both its process and forked children use.
    PythonForked,
    JavaScript,
}

/// Returns the kind of each client of the test, without those whose interpreter is missing.
pub fn available() -> Vec<Kind> {
    let mut kinds = vec![Kind::RustBlocking, Kind::RustAsync, Kind::CommandLine];
    // Several of each, so that requests with different rights follow each other closely at one server.
    kinds.extend([Kind::Http, Kind::HttpLimited, Kind::HttpWithoutSession].repeat(5));
    let python = [Kind::Python, Kind::PythonNew, Kind::PythonForked];
    for (language, users) in [(PYTHON, &python[..]), (JAVASCRIPT, &[Kind::JavaScript])] {
        match language.check_installed() {
            Ok(()) => kinds.extend(users),
            Err(reason) if env::var_os("CHINWAG_FAULTS_ALL_CLIENTS").is_some() => {
                panic!("{reason}")
            }
            Err(reason) => announce(&format!("NOT TRIED: the clients {users:?}; {reason}")),
        }
    }
    kinds
}

impl Kind {
    /// Creates the client with this number.
    pub fn connect(self, number: usize, deployment: &Deployment, rng: TestRng) -> Box<dyn Client> {
        use script::Mode::{Fork, New, Same};
        let config = deployment.client_config();
        let urls = deployment.present_urls();
        let name = format!("client{number}");

        match self {
            Self::RustBlocking => Box::new(rust::Blocking::new(&config, rng)),
            Self::RustAsync => Box::new(rust::Async::new(&config, rng)),
            Self::CommandLine => Box::new(CommandLine::new(config, deployment.path(&name), rng)),
            Self::Http => Box::new(Http::new(name, urls, FULL_TOKEN, rng)),
            Self::HttpLimited => Box::new(Http::new(name, urls, LIMITED_TOKEN, rng)),
            Self::HttpWithoutSession => {
                Box::new(Http::new(name, urls, FULL_TOKEN, rng).without_session())
            }
            Self::Python => Box::new(Script::start(PYTHON, &[Same], urls, rng)),
            Self::PythonNew => Box::new(Script::start(PYTHON, &[New], urls, rng)),
            Self::PythonForked => Box::new(Script::start(PYTHON, &[Same, Fork, Fork], urls, rng)),
            Self::JavaScript => Box::new(Script::start(JAVASCRIPT, &[Same, Same, New], urls, rng)),
        }
    }

    pub fn is_limited(self) -> bool {
        self == Self::HttpLimited
    }
}
