//! Reads the session tokens of a request from its header or cookies, and adds a new token to the response.
//!
//! Concurrent requests return several tokens, each of which lacks updates of the others. The client sends all
//! of them, and the token of each response replaces those that its request carried.
//!
//! A session token records the updates that a client has seen. It grants no rights, unlike an access token
//! (`access.rs`).

use crate::http::{problem::Problem, sessions::Session};
use axum::{
    body::Body,
    extract::Request,
    http::{
        HeaderMap, HeaderName, HeaderValue,
        header::{CONTENT_TYPE, COOKIE, SET_COOKIE},
    },
    response::{IntoResponse, Response},
};
use chinwag_node::{
    client::pool::TokenSource,
    wire::{SessionError, SessionToken},
};
use chinwag_service::store::ReadContext;
use std::hash::{BuildHasher, RandomState};

/// The header with the session tokens, separated by commas.
pub const SESSION: HeaderName = HeaderName::from_static("chinwag-session");

/// The attributes of all cookies. Scripts do not read them, and other sites do not send them.
const COOKIE_RULES: &str = "Path=/; HttpOnly; SameSite=Strict";

/// The session state of one request: where its tokens came from, and which token its response gets.
pub struct SessionTokens {
    source: TokenSource,
    /// The token for the response.
    token: Option<SessionToken>,
    /// The updates that the response reflects.
    context: ReadContext,
    /// If the client uses cookies: the prefix of their names, and the names of the cookies in the request.
    cookies: Option<(String, Vec<String>)>,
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

        let mut cookies = None;
        if headers.contains_key(SESSION) {
            let tokens = all(SESSION).flat_map(|value| value.split(',')).map(str::trim);
            for token in tokens.filter(|token| !token.is_empty()) {
                merge(token).map_err(|error| Problem::from(error).at("Chinwag-Session"))?;
            }
        } else {
            let prefix = cookie_prefix(cluster);
            let mut names = Vec::new();
            for (name, token) in session_cookies(headers.get_all(COOKIE), &prefix) {
                // Every invalid cookie gets status 410, because only that status deletes the cookies.
                merge(token).map_err(|_| Problem::from(SessionError::NotIssued).at("Cookie"))?;
                names.push(name.to_string());
            }
            cookies = Some((prefix, names));
        }

        let source = match cookies {
            _ if is_empty => TokenSource::None,
            Some(_) => TokenSource::Cookie,
            None => TokenSource::Header,
        };
        Ok(Self { source, token: None, context: ReadContext::default(), cookies })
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

    /// Adds the token to a response.
    pub fn attach(self, mut response: Response) -> Response {
        let text =
            |text: String| HeaderValue::try_from(text).expect("names and tokens are plain text");
        let Some(token) = self.token else { return response };
        let token = token.to_string();

        let headers = response.headers_mut();
        if let Some((prefix, old)) = self.cookies {
            // A random name keeps concurrent responses from overwriting each other's cookies.
            let number = RandomState::new().hash_one(());
            let old = old.iter().map(|name| expired_cookie(name));
            for cookie in old.chain([format!("{prefix}{number:016x}={token}; {COOKIE_RULES}")]) {
                headers.append(SET_COOKIE, text(cookie));
            }
        }
        headers.insert(SESSION, text(token));
        response
    }
}

/// Returns the cookies of a request, unless it has its session in the header.
pub fn cookies_in_use(headers: &HeaderMap) -> Vec<HeaderValue> {
    if headers.contains_key(SESSION) {
        return Vec::new();
    }
    headers.get_all(COOKIE).iter().cloned().collect()
}

/// Tells the browser to delete the session cookies among those of its request, because scripts cannot.
pub fn delete_cookies(response: &mut HeaderMap, cookies: &[HeaderValue], cluster: &str) {
    for (name, _) in session_cookies(cookies, &cookie_prefix(cluster)) {
        let cookie = expired_cookie(name).try_into().expect("the name was part of a header");
        response.append(SET_COOKIE, cookie);
    }
}

/// Returns whether a proxy or an outer server reports that the client has used TLS. The report is not
/// verified, because a forged one harms only its sender.
pub fn was_encrypted(request: &Request) -> bool {
    let reported = request.headers().get("x-forwarded-proto").and_then(|value| value.to_str().ok());
    let scheme = reported.and_then(|all| all.split(',').next()).or(request.uri().scheme_str());
    scheme.is_some_and(|scheme| scheme.trim().eq_ignore_ascii_case("https"))
}

/// Tells the browser to send the cookies of this response only over TLS.
pub fn secure_cookies(headers: &mut HeaderMap) {
    for (_, cookie) in headers.iter_mut().filter(|(name, _)| *name == SET_COOKIE) {
        let text = [cookie.as_bytes(), b"; Secure"].concat();
        *cookie = HeaderValue::from_bytes(&text).expect("the addition is plain text");
    }
}

/// Returns the prefix of the cookie names. It names the cluster, because browsers send cookies to all ports
/// of a host.
fn cookie_prefix(cluster: &str) -> String {
    format!("chinwag-{cluster}-")
}

/// Returns the names and tokens of the session cookies. Cookies of other programs can contain any bytes.
fn session_cookies<'a>(
    headers: impl IntoIterator<Item = &'a HeaderValue>,
    prefix: &str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let pairs = headers.into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    // The name of another cluster can begin with the name of this one.
    pairs.filter(move |(name, _)| name.strip_prefix(prefix).is_some_and(|rest| !rest.contains('-')))
}

fn expired_cookie(name: &str) -> String {
    format!("{name}=; Max-Age=0; {COOKIE_RULES}")
}
