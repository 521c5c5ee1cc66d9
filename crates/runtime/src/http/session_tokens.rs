//! Reads the session tokens of a request from its header or cookies, and adds a new token to the response.
//!
//! Concurrent requests return several tokens, each of which lacks updates of the others. The client sends all
//! of them, and the token of each response replaces those that its request carried.
//!
//! A session token records the updates that a client has seen. It grants no rights, unlike an access token
//! (`access.rs`).

use crate::http::{cookies, problem::Problem, sessions::Session};
use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_TYPE},
    response::Response,
};
use chinwag_node::{
    client::pool::{Preparation, TokenSource},
    wire::{SessionError, SessionToken},
};
use chinwag_proto::causal::Timestamp;
use chinwag_service::store::ReadContext;

/// The header with the session tokens, separated by commas.
pub const SESSION: HeaderName = HeaderName::from_static("chinwag-session");

/// The session state of one request: where its tokens came from, and which token its response gets.
pub struct SessionTokens {
    source: TokenSource,
    /// Whether the browser may have lost a token: see `cookies.rs`.
    follows_burst: bool,
    /// The token for the response.
    token: Option<SessionToken>,
    /// The updates that the response reflects.
    context: ReadContext,
}

impl SessionTokens {
    /// Merges the tokens of a request into the session, so that it depends on everything that the client has
    /// seen. The header takes precedence over cookies. Fails if a token is invalid.
    pub fn from_headers(
        headers: &HeaderMap,
        session: &Session,
        cluster: &str,
    ) -> Result<Self, Problem> {
        let (tokens, seen) = Self::find(headers, cluster);
        for token in tokens {
            let merged = token.parse().and_then(|token: SessionToken| session.merge_token(&token));
            match merged {
                Ok(()) => {}
                // Every invalid cookie gets status 410, because only that status deletes the cookies.
                Err(_) if seen.source == TokenSource::Cookie => {
                    return Err(Problem::from(SessionError::NotIssued).at("Cookie"));
                }
                Err(error) => return Err(Problem::from(error).at("Chinwag-Session")),
            }
        }
        Ok(seen)
    }

    /// Returns the unverified tokens of a request. Returns `None` if one is malformed, or if the request must
    /// catch up with the site.
    pub fn for_first_try(headers: &HeaderMap, cluster: &str) -> Option<(Vec<SessionToken>, Self)> {
        let (tokens, seen) = Self::find(headers, cluster);
        if seen.is_empty() || seen.follows_burst {
            return None;
        }

        let tokens = tokens.into_iter().map(|token| token.parse().ok());
        Some((tokens.collect::<Option<_>>()?, seen))
    }

    /// Returns the texts of the tokens in the header, or else in the cookies.
    fn find<'a>(headers: &'a HeaderMap, cluster: &str) -> (Vec<&'a str>, Self) {
        let mut values = headers.get_all(SESSION).into_iter().peekable();
        let (tokens, source, follows_burst) = if values.peek().is_some() {
            let tokens = values.filter_map(|value| value.to_str().ok()).flat_map(split_tokens);
            (tokens.collect(), TokenSource::Header, false)
        } else {
            let (tokens, is_marked) = cookies::tokens(headers, cluster);
            (tokens, TokenSource::Cookie, is_marked)
        };

        let source = if tokens.is_empty() { TokenSource::None } else { source };
        (tokens, Self { source, follows_burst, token: None, context: ReadContext::default() })
    }

    /// Makes up for a token that the browser may have lost, by a catch-up with the site.
    pub async fn complete(&self, session: Session) -> Result<Session, Problem> {
        Ok(session.prepare(self.follows_burst.then_some(Preparation::OwnCatchUp(None))).await?)
    }

    /// Returns whether the request had no valid session token.
    pub fn is_empty(&self) -> bool {
        self.source == TokenSource::None
    }

    /// Returns where the request had its tokens.
    pub fn source(&self) -> TokenSource {
        self.source
    }

    /// Adds the token of the session, which covers the updates that the client sees with this response.
    pub fn after(self, session: &Session) -> Self {
        self.with_context(session.seen()).with_token(session.dated_token())
    }

    /// Sets the updates that the response reflects.
    pub fn with_context(self, seen: Timestamp) -> Self {
        Self { context: ReadContext::from_timestamp(seen), ..self }
    }

    /// Returns the timestamp of the answer, with which a later write can replace exactly the values read.
    pub fn context(&self) -> &ReadContext {
        &self.context
    }

    /// Adds the token for this response.
    pub fn with_token(self, token: SessionToken) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Makes a response with this JSON.
    pub fn respond(self, body: impl Into<Vec<u8>>) -> Response {
        self.attach(json_response(body.into()))
    }

    /// Adds the token to a response. `middleware.rs` copies it into a cookie.
    pub fn attach(self, mut response: Response) -> Response {
        if let Some(token) = self.token {
            let token = HeaderValue::try_from(String::from(token)).expect("a token is plain text");
            response.headers_mut().insert(SESSION, token);
        }
        response
    }
}

/// Makes a response with this JSON, and without a token.
pub fn json_response(mut body: Vec<u8>) -> Response {
    // A final line break, for people at a terminal.
    body.push(b'\n');

    let mut response = Response::new(Body::from(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Parses tokens that are separated by commas. Returns `None` if one of them is malformed.
pub fn parse_tokens(text: &str) -> Option<Vec<SessionToken>> {
    split_tokens(text).map(|token| token.parse().ok()).collect()
}

fn split_tokens(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim_ascii).filter(|token| !token.is_empty())
}
