//! Keeps the session tokens of a browser in cookies. `session_tokens.rs` merges and issues the tokens.
//!
//! Concurrent responses arrive in any order, so each needs a cookie of its own. But proxies refuse large
//! headers, so the cookies must stay few. A name therefore has a *generation*, which exceeds those of the
//! request's cookies, and a *slot*, of which a server has a few that it uses in turn. A response deletes only
//! the cookies of its request, which its token covers.

use axum::{
    extract::Request,
    http::{
        HeaderMap, HeaderValue,
        header::{COOKIE, SET_COOKIE, USER_AGENT},
    },
};
use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering},
    },
};

/// How many concurrent responses of one server get different cookies. A browser has six connections for
/// HTTP/1.1. A generation at three servers takes 2 KiB of the 8 that nginx allows for a header.
pub const SLOTS: u8 = 6;

/// How many cookies one response deletes, so that its head fits into the 4 KiB of nginx.
const DELETIONS_MAX: usize = 24;

/// The attributes of all cookies. Scripts do not read them, and other sites do not send them.
const RULES: &str = "Path=/; HttpOnly; SameSite=Strict";

/// The number of counters for slots. Browsers that share one skip some slots.
const COUNTERS: usize = 1 << 14;

/// The next slot of each browser and generation, by their hash.
static NEXT_SLOTS: [AtomicU32; COUNTERS] = [const { AtomicU32::new(0) }; COUNTERS];

/// A random hash function, which also gives this server the part of the names that differs from others'.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The session cookies of one request.
pub struct Cookies {
    prefix: String,
    names: Vec<String>,
    /// A hash of the headers in which browsers differ.
    browser: u64,
    is_secure: bool,
}

impl Cookies {
    /// Finds the cookies of a request. `has_tls` says whether this server has decrypted it.
    pub fn from_request(request: &Request, cluster: &str, has_tls: bool) -> Self {
        let headers = request.headers();
        let prefix = prefix(cluster);
        let names = find(headers, &prefix).map(|(name, _)| name.to_owned()).collect();
        let browser = HASHER.hash_one((headers.get(USER_AGENT), headers.get("x-forwarded-for")));
        Self { prefix, names, browser, is_secure: has_tls || was_encrypted(request) }
    }

    /// Tells the browser to delete these cookies, because scripts cannot.
    pub fn delete(&self, response: &mut HeaderMap) {
        for name in self.names.iter().take(DELETIONS_MAX) {
            self.append(response, &format!("{name}=; Max-Age=0"));
        }
    }

    /// Tells the browser to replace these cookies by one with a token that covers them.
    pub fn replace(&self, response: &mut HeaderMap, token: &str) {
        let latest = self.names.iter().filter_map(|name| self.generation_of(name)).max();
        let generation = latest.map_or(0, |latest| latest.wrapping_add(1));
        let counter = HASHER.hash_one((self.browser, generation)) as usize % COUNTERS;
        let slot = NEXT_SLOTS[counter].fetch_add(1, Ordering::Relaxed) % u32::from(SLOTS);
        let server = HASHER.hash_one(()) as u16;

        self.delete(response);
        self.append(response, &format!("{}{generation}.{server:x}.{slot}={token}", self.prefix));
    }

    fn generation_of(&self, name: &str) -> Option<u64> {
        name.strip_prefix(&self.prefix)?.split_once('.')?.0.parse().ok()
    }

    fn append(&self, response: &mut HeaderMap, cookie: &str) {
        let secure = if self.is_secure { "; Secure" } else { "" };
        let value = HeaderValue::try_from(format!("{cookie}; {RULES}{secure}"));
        response.append(SET_COOKIE, value.expect("the name and the token were in headers"));
    }
}

/// Returns the session tokens in the cookies of a request.
pub fn tokens<'a>(headers: &'a HeaderMap, cluster: &str) -> Vec<&'a str> {
    find(headers, &prefix(cluster)).map(|(_, token)| token).collect()
}

/// Returns the prefix of the names. It has the cluster, because browsers send cookies to all ports of a host.
fn prefix(cluster: &str) -> String {
    format!("chinwag-{cluster}-")
}

/// Returns the names and tokens of the session cookies. Cookies of other programs can contain any bytes.
fn find<'a>(headers: &'a HeaderMap, prefix: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let lines = headers.get_all(COOKIE).into_iter();
    let pairs = lines.flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    // The name of another cluster can begin with the name of this one.
    pairs.filter(move |(name, _)| name.strip_prefix(prefix).is_some_and(|rest| !rest.contains('-')))
}

/// Returns whether a proxy or an outer server reports that the client has used TLS. The report is not
/// verified, because a forged one harms only its sender.
fn was_encrypted(request: &Request) -> bool {
    let reported = request.headers().get("x-forwarded-proto").and_then(|value| value.to_str().ok());
    let scheme = reported.and_then(|all| all.split(',').next()).or(request.uri().scheme_str());
    scheme.is_some_and(|scheme| scheme.trim().eq_ignore_ascii_case("https"))
}
