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
    response::{IntoResponse, Response},
};
use chinwag_node::{
    client::pool::{Preparation, TokenSource},
    wire::{SessionError, SessionToken},
};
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
        let all = |name| headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        let mut is_empty = true;
        let mut merge = |token: &str| {
            let merged = token.parse().and_then(|token: SessionToken| session.merge_token(&token));
            is_empty &= merged.is_err();
            merged
        };

        let (mut source, mut follows_burst) = (TokenSource::Header, false);
        if headers.contains_key(SESSION) {
            let tokens = all(SESSION).flat_map(|value| value.split(',')).map(str::trim);
            for token in tokens.filter(|token| !token.is_empty()) {
                merge(token).map_err(|error| Problem::from(error).at("Chinwag-Session"))?;
            }
        } else {
            let (tokens, is_marked) = cookies::tokens(headers, cluster);
            (source, follows_burst) = (TokenSource::Cookie, is_marked);
            for token in tokens {
                // Every invalid cookie gets status 410, because only that status deletes the cookies.
                merge(token).map_err(|_| Problem::from(SessionError::NotIssued).at("Cookie"))?;
            }
        }

        let source = if is_empty { TokenSource::None } else { source };
        Ok(Self { source, follows_burst, token: None, context: ReadContext::default() })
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
        Self {
            context: ReadContext::from_timestamp(session.seen()),
            ..self.with_token(session.dated_token())
        }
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
        let mut body = body.into();
        // A final line break, for people at a terminal.
        body.push(b'\n');

        let headers = [(CONTENT_TYPE, HeaderValue::from_static("application/json"))];
        self.attach((headers, Body::from(body)).into_response())
    }

    /// Adds the token to a response. `middleware.rs` copies it into a cookie.
    pub fn attach(self, mut response: Response) -> Response {
        if let Some(token) = self.token {
            let token = HeaderValue::try_from(token.to_string()).expect("a token is plain text");
            response.headers_mut().insert(SESSION, token);
        }
        response
    }
}
