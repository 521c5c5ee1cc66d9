//! Access to the API: by a token, or from programs on this machine.

use crate::problem::Problem;
use axum::http::{
    HeaderMap, StatusCode, Uri,
    header::{AUTHORIZATION, HOST, ORIGIN},
};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::{fs, io, net::IpAddr, path::Path, sync::Arc};

/// Minimum number of characters in a token, so that it cannot be guessed.
pub const TOKEN_LENGTH_MIN: usize = 16;

/// The file with the tokens.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tokens {
    tokens: Vec<Arc<Token>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Token {
    /// Tokens with the same name share their idempotency keys.
    name: String,
    /// The token that the client sends in `Authorization: Bearer`.
    token: String,
    #[serde(default)]
    read: Vec<String>,
    #[serde(default)]
    write: Vec<String>,
}

/// The keys that a client may read and write, by their prefixes. The empty prefix matches every key.
///
/// A server without tokens allows everything. Each handler takes this argument, because extracting it refuses
/// unauthorised requests.
#[derive(Clone, Debug)]
pub struct Rights(Option<Arc<Token>>);

impl Tokens {
    /// Reads and checks the file.
    pub fn read(path: &Path) -> io::Result<Self> {
        let problem = |why: String| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{}: {why}", path.display()))
        };
        let text = fs::read_to_string(path).map_err(|error| problem(error.to_string()))?;
        let tokens: Self = toml::from_str(&text).map_err(|error| problem(error.to_string()))?;
        match tokens
            .tokens
            .iter()
            .find(|token| token.token.len() < TOKEN_LENGTH_MIN)
            .map(Arc::as_ref)
        {
            None => Ok(tokens),
            Some(Token { name, .. }) => {
                let remedy = "`openssl rand -hex 32` prints a good one";
                let why =
                    format!("the token {name:?} has fewer than {TOKEN_LENGTH_MIN} characters");
                Err(problem(format!("{why}. {remedy}")))
            }
        }
    }

    fn rights(&self, headers: &HeaderMap) -> Result<Rights, Problem> {
        let refused = |why| Err(Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", why));
        let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let parts = value.and_then(|value| value.split_once(' '));
        let Some((_, given)) = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))
        else {
            return refused("send a token in the header `Authorization: Bearer TOKEN`");
        };
        // Compare digests, so that the duration of the comparison reveals nothing about the token.
        let given = Sha256::digest(given);
        let found = self.tokens.iter().find(|token| Sha256::digest(&token.token) == given);
        let Some(token) = found else {
            return refused("the server does not know this token");
        };
        Ok(Rights(Some(Arc::clone(token))))
    }
}

impl Rights {
    /// Returns the rights of the client that sent these headers, or refuses it.
    pub fn of(headers: &HeaderMap, tokens: Option<&Tokens>) -> Result<Self, Problem> {
        match tokens {
            Some(tokens) => tokens.rights(headers),
            None => check_site(headers).map(|()| Self(None)),
        }
    }

    /// Returns the name of the token, which is empty on a server without tokens.
    pub fn owner(&self) -> &str {
        self.0.as_ref().map_or("", |token| &token.name)
    }

    /// Checks that the client may read the keys with this prefix. The empty prefix means all data.
    pub fn check_read(&self, prefix: &str) -> Result<(), Problem> {
        self.0.as_ref().map_or(Ok(()), |token| check(&token.read, prefix, "read"))
    }

    /// Checks that the client may write this key. The empty key means any data.
    pub fn check_write(&self, key: &str) -> Result<(), Problem> {
        self.0.as_ref().map_or(Ok(()), |token| check(&token.write, key, "write"))
    }
}

fn check(allowed: &[String], wanted: &str, verb: &str) -> Result<(), Problem> {
    if allowed.iter().any(|prefix| wanted.starts_with(prefix)) {
        return Ok(());
    }
    let what = if wanted.is_empty() { "everything".into() } else { format!("{wanted:?}") };
    let why = format!("this token has no right to {verb} {what}");
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", why))
}

/// Without tokens, refuses requests that a page of another site makes with a browser on this machine.
///
/// A page whose name resolves to 127.0.0.1 (DNS rebinding) sends that name as the host. Any other page sends
/// its own name as the origin.
fn check_site(headers: &HeaderMap) -> Result<(), Problem> {
    let authority = |name| {
        let uri: Option<Uri> =
            headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok());
        uri.and_then(|uri| uri.authority().cloned())
    };
    let refused = |why: &str| Err(Problem::new(StatusCode::FORBIDDEN, "other_site", why));
    let Some(host) = authority(HOST) else {
        return refused("the request has no valid header `Host`");
    };
    if !is_loopback(host.host()) {
        return refused("without tokens, use the API as `localhost` or 127.0.0.1");
    }
    match headers.contains_key(ORIGIN) && authority(ORIGIN) != Some(host) {
        true => refused("a page of another site made this request"),
        false => Ok(()),
    }
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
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
            check_site(&headers).is_ok()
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
        let token = "name = 'a'\ntoken = 'b'\nread = ['']\nwrite = ['carts/']";
        let rights = Rights(Some(toml::from_str(token).unwrap()));
        assert!(rights.check_read("").is_ok());
        assert!(rights.check_write("carts/7").is_ok());
        assert!(rights.check_write("cart").is_err());
        assert!(rights.check_write("").is_err(), "an update that can change everything");
    }
}
