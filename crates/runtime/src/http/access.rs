//! Authentication and authorisation. A client needs an access token, or, if the server has no tokens, must
//! run on the same machine. `credentials.rs` reloads the token file.

use crate::{
    http::{listener::OtherAccount, problem::Problem},
    telemetry::pages::INVALID_TOKENS,
    tls::{Sharing, open_secret},
};
use axum::http::{
    HeaderMap, HeaderName, StatusCode, Uri,
    header::{AUTHORIZATION, HOST, ORIGIN},
    uri::Authority,
};
use chinwag_node::{
    config::{Origin, from_secret_toml, secret_file_name},
    protocol::{ErasedOp, ErasedService},
};
use chinwag_proto::service::{Keys, Service};
use chinwag_service::text;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, fmt, io, net::IpAddr, path::Path, sync::Arc};

/// Minimum number of characters in a token, so that it cannot be guessed.
pub const TOKEN_LENGTH_MIN: usize = 16;

/// The header in which a browser says how the page that has made a request relates to the server.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The access tokens that a server accepts, each with its rights.
pub struct Tokens {
    by_secret: BTreeMap<Secret, Arc<Token>>,
    /// Whether the file could not be read again. No token is accepted then.
    is_invalid: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenFile {
    #[serde(default)]
    tokens: Vec<Arc<Token>>,
}

#[derive(Debug, Deserialize)]
/// One entry of the token file. `read` and `write` list the key prefixes that the access token allows.
#[serde(deny_unknown_fields)]
struct Token {
    /// Tokens with the same name share their idempotency keys and their limits.
    name: String,
    /// The token that the client sends in `Authorization: Bearer`.
    token: Secret,
    #[serde(default)]
    read: Vec<String>,
    #[serde(default)]
    write: Vec<String>,
}

/// The SHA-256 digest of an access token. Keeping only the digest prevents leaks through logs and timing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
struct Secret([u8; 32]);

impl Secret {
    fn from_token(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }
}

impl TryFrom<String> for Secret {
    type Error = String;

    fn try_from(token: String) -> Result<Self, String> {
        if token.len() < TOKEN_LENGTH_MIN {
            let remedy = "To make a good one, run: openssl rand -hex 32";
            return Err(format!(
                "the token has fewer than {TOKEN_LENGTH_MIN} characters. {remedy}"
            ));
        }
        if token.trim() != token || !token.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            let reason = "no header can carry this token. Use only visible ASCII characters, and no space \
                          at its ends";
            return Err(reason.into());
        }
        Ok(Self::from_token(&token))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The keys that a client may read and write, by their prefixes. The empty prefix matches every key.
///
/// A server without tokens allows everything.
#[derive(Clone, Debug)]
pub struct Rights {
    token: Option<Arc<Token>>,
}

impl Tokens {
    /// Reads and validates a token file, which must be private. Every error has the kind `InvalidInput`.
    pub fn read(path: &Path) -> io::Result<Self> {
        let problem = |reason: String| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{}: {reason}", secret_file_name(path)),
            )
        };
        let text = open_secret(path, Sharing::WithGroup)
            .and_then(text::read)
            .map_err(|error| problem(error.to_string()))?;
        Self::parse(&text).map_err(problem)
    }

    /// Returns the stand-in for a file that could not be read again. The old tokens must not stay valid,
    /// because the operator may have meant to withdraw one.
    pub(super) fn invalid() -> Self {
        Self { by_secret: BTreeMap::new(), is_invalid: true }
    }

    pub(super) fn is_invalid(&self) -> bool {
        self.is_invalid
    }

    /// Returns whether the token of an earlier request is still valid.
    pub fn contains(&self, rights: &Rights) -> bool {
        rights.token.as_ref().is_some_and(|earlier| self.by_secret.contains_key(&earlier.token))
    }

    /// Returns whether the token of an earlier request is still valid for reading this prefix.
    pub fn may_still_read(&self, rights: &Rights, prefix: &str) -> bool {
        let token = rights.token.as_ref().and_then(|earlier| self.by_secret.get(&earlier.token));
        token.is_some_and(|token| check_prefix(&token.read, prefix, "read").is_ok())
    }

    /// Parses the TOML of a token file. Fails if it is malformed, or if a token is too short or occurs twice.
    pub fn parse(text: &str) -> Result<Self, String> {
        let file: TokenFile = from_secret_toml(text)?;
        let mut tokens = BTreeMap::new();
        for (number, token) in (1..).zip(file.tokens) {
            if tokens.insert(token.token, token).is_some() {
                return Err(format!("entry {number} repeats an earlier token; give each its own"));
            }
        }
        Ok(Self { by_secret: tokens, is_invalid: false })
    }

    /// Looks up the bearer token in the `Authorization` header.
    fn find(&self, headers: &HeaderMap) -> Result<Arc<Token>, Problem> {
        // With this code, clients try their other servers. The mistake itself is not for strangers.
        if self.is_invalid {
            return Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "no_cluster",
                INVALID_TOKENS,
            ));
        }

        let refused = |reason| Err(Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", reason));
        let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let parts = value.and_then(|value| value.split_once(' '));
        let Some((_, given)) = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))
        else {
            return refused("send a token in the header `Authorization: Bearer TOKEN`");
        };

        let Some(token) = self.by_secret.get(&Secret::from_token(given.trim_start())) else {
            return refused("the server does not know this token");
        };
        Ok(Arc::clone(token))
    }
}

impl Rights {
    /// Authenticates the client that sent these headers. `from` is its address, if the HTTP server knows it.
    ///
    /// Fails with status 401 for a missing or unknown token. A server without tokens instead fails with
    /// status 403 for a request from another machine, a proxy or another web site.
    pub fn authenticate(
        headers: &HeaderMap,
        tokens: Option<&Tokens>,
        origins: &[Origin],
        from: Option<IpAddr>,
    ) -> Result<Self, Problem> {
        let token = match tokens {
            Some(tokens) => Some(tokens.find(headers)?),
            None => {
                check_address(from)?;
                check_direct(headers)?;
                check_site(headers, origins)?;
                None
            }
        };
        Ok(Self { token })
    }

    /// Returns the name of the token, which is empty on a server without tokens.
    pub fn token_name(&self) -> &str {
        self.token.as_ref().map_or("", |token| &token.name)
    }

    /// Returns whether both clients have sent the same token. Different tokens can have the same name.
    pub fn has_same_token(&self, other: &Self) -> bool {
        self.token.as_ref().map(|own| own.token) == other.token.as_ref().map(|other| other.token)
    }

    /// Checks that the client may read these keys.
    pub fn check_read(&self, keys: &[Keys<'_>]) -> Result<(), Problem> {
        let Some(token) = &self.token else { return Ok(()) };
        keys.iter().try_for_each(|keys| check_prefix(&token.read, keys.prefix(), "read"))
    }

    /// Checks that the client may send this update. A condition needs the right to read, because the outcome
    /// reveals whether it holds.
    pub fn check_update(&self, op: &ErasedOp) -> Result<(), Problem> {
        let Some(token) = &self.token else { return Ok(()) };
        let changed = ErasedService::keys_of_update(op);
        // An update without keys still takes space in the log, and its condition needs a round of consensus.
        if changed.is_empty() && token.write.is_empty() {
            return check_prefix(&token.write, "", "write");
        }

        changed.iter().try_for_each(|keys| check_prefix(&token.write, keys.prefix(), "write"))?;
        self.check_read(&ErasedService::keys_of_condition(op))
    }
}

/// Checks that `wanted` begins with an allowed prefix. `verb` names the right in the error message.
fn check_prefix(allowed: &[String], wanted: &str, verb: &str) -> Result<(), Problem> {
    if allowed.iter().any(|prefix| wanted.starts_with(prefix)) {
        return Ok(());
    }

    let what = if wanted.is_empty() { "everything".into() } else { format!("{wanted:?}") };
    let mut reason = format!("this token has no right to {verb} {what}");
    if allowed.iter().any(|prefix| prefix.ends_with('*')) {
        reason += ". In the token file, `*` is no wildcard: end the prefix before it";
    }
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", reason))
}

/// Without tokens, refuses requests from other machines. Such requests can arrive at a router that a program
/// has mounted in its own server.
fn check_address(from: Option<IpAddr>) -> Result<(), Problem> {
    let reason = match from {
        Some(from) if from.to_canonical().is_loopback() => return Ok(()),
        Some(_) => "without tokens, only this machine can use the API. Set `api_tokens`",
        None => {
            "the server does not know the address of this client. Set `api_tokens`, or serve the router \
             with `into_make_service_with_connect_info::<SocketAddr>()`"
        }
    };
    Err(Problem::new(StatusCode::FORBIDDEN, "other_site", reason))
}

/// Returns the error of a private server for a client that runs under another account.
pub fn refuse_account(OtherAccount(reason): &OtherAccount) -> Problem {
    let reason =
        format!("{reason}. To serve other accounts, name a file of tokens in `api_tokens`");
    Problem::new(StatusCode::FORBIDDEN, "other_site", reason)
}

/// Without tokens, refuses the requests of a proxy, because it makes every client look local.
fn check_direct(headers: &HeaderMap) -> Result<(), Problem> {
    if !is_proxied(headers) {
        return Ok(());
    }

    let reason = "this request has passed through a proxy, and without tokens, anybody who reaches that \
                  proxy could change the data. Name a file of tokens in `api_tokens`, or give a gateway \
                  --api-tokens";
    Err(Problem::new(StatusCode::FORBIDDEN, "other_site", reason))
}

/// Returns whether a request has a header that reveals a proxy.
pub fn is_proxied(headers: &HeaderMap) -> bool {
    headers.keys().map(|name| name.as_str()).any(|name| {
        matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-")
    })
}

/// Without tokens, refuses requests that a web page of another site makes with a browser on this machine.
///
/// A page whose name resolves to 127.0.0.1 (DNS rebinding) sends that name as the host. Any other page sends
/// its own name as the origin, which must be one of `allowed`. If it embeds or links a URL, the browser sends
/// no origin, but still tells the page whether the key exists. Only `Sec-Fetch-Site` reveals such a request.
fn check_site(headers: &HeaderMap, allowed: &[Origin]) -> Result<(), Problem> {
    let refused = |reason: &str| Err(Problem::new(StatusCode::FORBIDDEN, "other_site", reason));

    let host = headers.get(HOST).map(|value| Authority::try_from(value.as_bytes()));
    let Some(Ok(host)) = host else {
        return refused("the request has no valid header `Host`");
    };
    if !is_loopback(host.host()) {
        return refused("without tokens, use the API as `localhost` or 127.0.0.1");
    }

    // The value `none` means that the user has typed the address, or opened a bookmark.
    let site = headers.get(FETCH_SITE);
    let is_from_other_page = site.is_some_and(|site| site != "same-origin" && site != "none");
    if is_from_other_page && !headers.contains_key(ORIGIN) {
        return refused(
            "a page of another site has embedded or linked this address. Type it into the address bar, or \
             let the page use CORS, and add its origin to `api_origins`",
        );
    }

    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let is_own = Uri::try_from(origin.as_bytes()).is_ok_and(|uri| uri.authority() == Some(&host));
    if !is_own && !allowed.iter().any(|allowed| origin == allowed.as_str()) {
        refused(
            "a page of another site made this request. To allow its origin, add it to `api_origins`",
        )
    } else {
        Ok(())
    }
}

fn is_loopback(host: &str) -> bool {
    if matches!(host, "localhost" | "127.0.0.1") {
        return true;
    }
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_of_another_site_is_refused() {
        let passes = |host: &str, origin: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            origin.map(|origin| headers.insert(ORIGIN, origin.parse().unwrap()));
            check_site(&headers, &[]).is_ok()
        };
        assert!(passes("localhost:8080", None));
        assert!(passes("127.0.0.1:8080", Some("http://127.0.0.1:8080")));
        assert!(passes("[::1]:8080", None));
        assert!(
            !passes("evil.example:8080", Some("http://evil.example:8080")),
            "bound to 127.0.0.1"
        );
        assert!(!passes("localhost:8080", Some("http://evil.example")));
        assert!(!passes("localhost:8080", Some("null")), "a page from a file");
    }

    #[test]
    fn rights_depend_on_the_key_prefix() {
        let token = "name = 'a'\ntoken = '0123456789abcdef'\nread = ['']\nwrite = ['carts/']";
        let rights = Rights { token: Some(from_secret_toml(token).unwrap()) };
        let may_send =
            |op| rights.check_update(&ErasedOp::new::<chinwag_service::store::Store>(op)).is_ok();
        assert!(rights.check_read(&[Keys::ALL]).is_ok());
        assert!(may_send(chinwag_service::store::StoreOp::Delete("carts/7".into())));
        assert!(!may_send(chinwag_service::store::StoreOp::Delete("cart".into())));
        assert!(!may_send(chinwag_service::store::StoreOp::DeletePrefix(String::new())));
    }
}
