//! The updates that the client of a request has seen, in a header or in cookies.
//!
//! A client that sends several requests at a time gets several tokens, each of which lacks updates of the
//! others. It sends all of them, and each response replaces those that its request had.

use crate::{problem::Problem, sessions::Session};
use axum::{
    body::Body,
    http::{
        HeaderMap, HeaderName, HeaderValue,
        header::{CONTENT_TYPE, COOKIE, SET_COOKIE},
    },
    response::{IntoResponse, Response},
};
use chinwag::{Service, runtime::SessionToken};
use std::hash::{BuildHasher, RandomState};

/// The header with the session tokens, separated by commas.
pub const SESSION: HeaderName = HeaderName::from_static("chinwag-session");

/// The attributes of all cookies. Scripts do not read them, and other sites do not send them.
const COOKIE_RULES: &str = "Path=/; HttpOnly; SameSite=Strict";

/// The updates that a client has seen.
pub struct Seen {
    token: Option<SessionToken>,
    /// If the client uses cookies: the prefix of their names, and the names of the cookies in the request.
    cookies: Option<(String, Vec<String>)>,
}

impl Seen {
    /// Makes the session see everything that the client has seen.
    pub fn of<S: Service>(
        headers: &HeaderMap,
        session: &mut Session<S>,
        cluster: &str,
    ) -> Result<Self, Problem> {
        let all = |name| headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        let mut is_nothing = true;
        let mut join = |token: &str| {
            let joined = token.parse().and_then(|token: SessionToken| session.merge_token(&token));
            is_nothing &= joined.is_err();
            joined
        };
        let mut cookies = None;
        if headers.contains_key(SESSION) {
            let tokens = all(SESSION).flat_map(|value| value.split(',')).map(str::trim);
            for token in tokens.filter(|token| !token.is_empty()) {
                join(token)
                    .map_err(|error| Problem::invalid(format!("Chinwag-Session: {error}")))?;
            }
        } else {
            // Browsers send cookies to all ports of a host, so the name must distinguish the clusters.
            let prefix = format!("chinwag-{cluster}-");
            let pairs = all(COOKIE).flat_map(|value| value.split(';')).map(str::trim);
            let pairs = pairs.filter_map(|pair| pair.split_once('='));
            let mut names = Vec::new();
            for (name, token) in pairs.filter(|(name, _)| name.starts_with(&prefix)) {
                // The cookie can be older than the cluster. The response deletes it.
                let _ = join(token);
                names.push(name.to_string());
            }
            cookies = Some((prefix, names));
        }
        let token = (!is_nothing).then(|| session.token());
        Ok(Self { token, cookies })
    }

    /// Returns whether the request had no valid session token.
    pub fn is_nothing(&self) -> bool {
        self.token.is_none()
    }

    /// Adds the token of the session, which covers the updates that the client sees with this response.
    pub fn after<S: Service>(self, session: &Session<S>) -> Self {
        Self { token: Some(session.token()), ..self }
    }

    /// Makes a response with this JSON.
    pub fn respond(self, body: impl Into<Vec<u8>>) -> Response {
        let mut body = body.into();
        // A final line break, for people at a terminal.
        body.push(b'\n');
        self.mark(
            ([(CONTENT_TYPE, HeaderValue::from_static("application/json"))], Body::from(body))
                .into_response(),
        )
    }

    /// Adds the token to a response.
    pub fn mark(self, mut response: Response) -> Response {
        let text =
            |text: String| HeaderValue::try_from(text).expect("names and tokens are plain text");
        let Some(token) = self.token else { return response };
        let (token, headers) = (token.to_string(), response.headers_mut());
        if let Some((prefix, old)) = self.cookies {
            let number = RandomState::new().hash_one(());
            let old = old.iter().map(|name| format!("{name}=; Max-Age=0; {COOKIE_RULES}"));
            for cookie in old.chain([format!("{prefix}{number:016x}={token}; {COOKIE_RULES}")]) {
                headers.append(SET_COOKIE, text(cookie));
            }
        }
        headers.insert(SESSION, text(token));
        response
    }
}
