//! Keeps the session tokens of a browser in cookies. `session_tokens.rs` merges and issues the tokens.
//!
//! Concurrent responses arrive in any order, so a token is safe only in a cookie with a *unique* name. Its
//! response deletes the unique cookies of the request, which the token covers. But proxies refuse large
//! headers, so a server leaves only a few of these with each browser.
//!
//! The further responses of a *burst* take turns with a few *shared* names, which are never deleted. A late
//! one can overwrite a newer token there. So they also set a short-lived mark, and a request with that mark
//! catches up with the site.

use crate::http::connections::lock;
use axum::{
    extract::ConnectInfo,
    http::{
        HeaderMap, HeaderValue,
        header::{COOKIE, SET_COOKIE, USER_AGENT},
        request::Parts,
    },
};
use chinwag_proto::causal::ReplicaId;
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    net::{IpAddr, SocketAddr},
    sync::Mutex,
    time::{Duration, Instant},
};

/// How many unique cookies of one server a browser has at most. Those of ten servers and the shared ones fit
/// into the 8 KiB that nginx allows for a header.
const UNIQUE_MAX: usize = 2;

/// After this time, a unique cookie no longer counts. Another server may have deleted it.
const UNIQUE_COUNTS_FOR: Duration = Duration::from_secs(60);

/// The number of shared names in a group. With the unique ones, each of a browser's six connections for
/// HTTP/1.1 has a name, unless another server has just deleted those.
const SHARED_NAMES: usize = 4;

/// The number of groups of shared names. Members use different groups as far as possible, because in a
/// partition, the token of one does not cover the updates of another.
const GROUPS: u64 = 5;

/// The mark of a burst, after the prefix. The shared names add their group and a number to it.
const BURST: &str = "burst";

/// How long the mark lasts, in seconds. By then, gossip has spread the burst's updates within the site.
const BURST_MARKED_FOR_S: u64 = 10;

/// How many cookies one response deletes, so that its head fits into the 4 KiB of nginx.
const DELETIONS_MAX: usize = 24;

/// How many browsers a server tells apart. Those that it takes for one use the shared names sooner.
const BROWSERS: u64 = 1 << 14;

/// The attributes of all cookies. Scripts do not read them, and other sites do not send them.
const RULES: &str = "Path=/; HttpOnly; SameSite=Strict";

/// The cookies that a server has left with browsers.
pub struct IssuedCookies {
    hasher: RandomState,
    group: u64,
    browsers: Mutex<BTreeMap<u64, Browser>>,
}

#[derive(Default)]
struct Browser {
    /// The unique names that no later response has deleted, and when each was issued.
    unique: Vec<(String, Instant)>,
    /// The number of the shared name that was used last.
    shared: usize,
}

/// The session cookies of one request.
pub struct Cookies<'a> {
    issued: &'a IssuedCookies,
    browser: u64,
    prefix: String,
    /// The names, without their prefix.
    names: Vec<String>,
    is_secure: bool,
}

impl IssuedCookies {
    /// Creates the state of a server that runs this member, if any.
    pub fn new(member: Option<ReplicaId>) -> Self {
        let hasher = RandomState::new();
        let group = member.map_or_else(|| hasher.hash_one(()), |id| id.0.into()) % GROUPS;
        Self { hasher, group, browsers: Mutex::default() }
    }

    /// Finds the cookies of a request. `has_tls` says whether this server has decrypted it.
    pub fn of_request(&self, request: &Parts, cluster: &str, has_tls: bool) -> Cookies<'_> {
        let headers = &request.headers;
        let traits = (client_address(request), headers.get(USER_AGENT));

        let prefix = prefix(cluster);
        Cookies {
            issued: self,
            browser: self.hasher.hash_one(traits) % BROWSERS,
            names: find(headers, &prefix).map(|(name, _)| name.to_owned()).collect(),
            prefix,
            is_secure: has_tls || was_encrypted(request),
        }
    }
}

impl Cookies<'_> {
    /// Tells the browser to delete these cookies, because scripts cannot.
    pub fn delete(&self, response: &mut HeaderMap) {
        for name in self.names.iter().take(DELETIONS_MAX) {
            self.append(response, &format!("{name}=; Max-Age=0"));
        }
    }

    /// Tells the browser to keep a token that covers these cookies.
    pub fn replace(mut self, response: &mut HeaderMap, token: &str) {
        let now = Instant::now();
        let mut browsers = lock(&self.issued.browsers);
        let browser = browsers.entry(self.browser).or_default();

        // If there are too many to delete, begin with our own, so that we can issue another.
        self.names.retain(|name| !name.starts_with(BURST));
        self.names.sort_by_key(|name| browser.unique.iter().all(|(own, _)| own != name));
        browser
            .unique
            .retain(|(name, at)| !self.names.contains(name) && now < *at + UNIQUE_COUNTS_FOR);

        if browser.unique.len() < UNIQUE_MAX {
            let name = format!("{:016x}", RandomState::new().hash_one(()));
            self.delete(response);
            self.append(response, &format!("{name}={token}"));
            browser.unique.push((name, now));
        } else {
            browser.shared = (browser.shared + 1) % SHARED_NAMES;
            self.append(
                response,
                &format!("{BURST}{}{}={token}", self.issued.group, browser.shared),
            );
            self.append(response, &format!("{BURST}={token}; Max-Age={BURST_MARKED_FOR_S}"));
        }
    }

    fn append(&self, response: &mut HeaderMap, cookie: &str) {
        let secure = if self.is_secure { "; Secure" } else { "" };
        let value = HeaderValue::try_from(format!("{}{cookie}; {RULES}{secure}", self.prefix));
        response.append(SET_COOKIE, value.expect("the name and the token were in headers"));
    }
}

/// Returns the session tokens in the cookies of a request, and whether it has the mark of a burst.
pub fn tokens<'a>(headers: &'a HeaderMap, cluster: &str) -> (Vec<&'a str>, bool) {
    let (names, tokens): (Vec<_>, _) = find(headers, &prefix(cluster)).unzip();
    (tokens, names.contains(&BURST))
}

/// Returns the prefix of the names. It has the cluster, because browsers send cookies to all ports of a host.
fn prefix(cluster: &str) -> String {
    format!("chinwag-{cluster}-")
}

/// Returns the names after the prefix, and the tokens, of the session cookies. Others can contain any bytes.
fn find<'a>(headers: &'a HeaderMap, prefix: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let lines = headers.get_all(COOKIE).into_iter();
    let pairs = lines.flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    let own = pairs.filter_map(move |(name, token)| Some((name.strip_prefix(prefix)?, token)));
    // The name of another cluster can begin with the name of this one.
    own.filter(|(name, _)| !name.contains('-'))
}

/// Returns the address of the browser, as far as the first proxy tells. Some proxies add its port, which
/// varies.
fn client_address(request: &Parts) -> Option<IpAddr> {
    let Some(forwarded) = request.headers.get("x-forwarded-for") else {
        return request.extensions.get::<ConnectInfo<SocketAddr>>().map(|from| from.ip());
    };
    let first = forwarded.to_str().ok()?.split(',').next()?.trim();
    first.parse().ok().or_else(|| first.parse().ok().as_ref().map(SocketAddr::ip))
}

/// Returns whether a proxy or an outer server reports that the client has used TLS. The report is not
/// verified, because a forged one harms only its sender.
fn was_encrypted(request: &Parts) -> bool {
    let reported = request.headers.get("x-forwarded-proto").and_then(|value| value.to_str().ok());
    let scheme = reported.and_then(|all| all.split(',').next()).or(request.uri.scheme_str());
    scheme.is_some_and(|scheme| scheme.trim().eq_ignore_ascii_case("https"))
}
