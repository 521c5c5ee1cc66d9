//! Tests cross-origin requests (CORS), cookies and caching.

use super::common::{Cluster, Reply, open_to_all, send};
use crate::http::Settings;
use chinwag_service::store::Store;
use std::collections::BTreeMap;

const APP: &str = "https://app.example";

fn for_the_app() -> Settings {
    Settings { origins: vec![APP.parse().unwrap()], ..open_to_all() }
}

#[test]
fn only_listed_origin_uses_an_api_without_tokens() {
    let cluster = Cluster::start::<Store>(1, &for_the_app());
    let put = |origin| cluster.ask(0, "PUT kv/door", &[("Origin", origin)], "open");

    let [listed, other] = [APP, "https://app.example.evil.example"].map(put);

    assert_eq!((listed.status, listed.header("access-control-allow-origin")), (200, APP));
    assert_eq!(
        listed.header("access-control-expose-headers"),
        "chinwag-session,chinwag-service-version,chinwag-context,etag,retry-after,chinwag-slow"
    );
    assert_eq!((other.status, other.header("access-control-allow-origin")), (403, ""));
    assert_eq!(
        [listed.header("vary"), other.header("vary")],
        ["origin, access-control-request-headers"; 2]
    );
}

#[test]
fn other_site_can_link_only_the_data_page() {
    let cluster = Cluster::start::<Store>(1, &for_the_app());
    cluster.ask(0, "PUT kv/door", &[], "open");
    let statuses = |headers: &[(&str, &str)]| {
        let root = cluster.urls[0].strip_suffix("v1").unwrap();
        ["", "v1/kv/door", "v1/kv/absent"]
            .map(|path| send(&format!("GET {root}{path}"), headers, b"").status)
    };

    let found = ["cross-site", "same-site", "same-origin", "none"]
        .map(|site| statuses(&[("Sec-Fetch-Site", site)]));
    let listed = statuses(&[("Sec-Fetch-Site", "cross-site"), ("Origin", APP)]);

    let (refused, served) = ([200, 403, 403], [200, 200, 404]);
    assert_eq!((found, listed), ([refused, refused, served, served], served));
}

#[test]
fn preflight_needs_no_token_and_gives_no_rights() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&tokens, "tokens = []").unwrap();
    let settings = Settings { tokens: Some(tokens.path().into()), ..for_the_app() };
    let cluster = Cluster::start::<Store>(1, &settings);
    let preflight = |origin| {
        let headers = [
            ("Origin", origin),
            ("Access-Control-Request-Method", "PUT"),
            ("Access-Control-Request-Headers", "authorization,if-match"),
        ];
        send(&format!("OPTIONS {}/kv/door?ttl_ms=5", cluster.urls[0]), &headers, b"")
    };

    let [listed, other] = [APP, "https://evil.example"].map(preflight);
    let put = cluster.ask(0, "PUT kv/door", &[("Origin", APP)], "open");

    let allowed = ["origin", "methods", "headers", "credentials"]
        .map(|name| listed.header(&format!("access-control-allow-{name}")));
    assert_eq!(allowed, [APP, "GET,HEAD,POST,PUT,DELETE", "authorization,if-match", ""]);
    assert_eq!((listed.status, other.header("access-control-allow-origin")), (200, ""));
    assert_eq!((put.status, put.header("access-control-allow-origin")), (401, APP));
}

#[test]
fn page_can_read_the_refusal_of_a_large_body() {
    let cluster = Cluster::start::<Store>(1, &for_the_app());
    let body = "v".repeat((2 << 20) + 1);

    for framing in [("Content-Length", &*body.len().to_string()), ("Transfer-Encoding", "chunked")]
    {
        let put = cluster.ask(0, "PUT kv/door", &[("Origin", APP), framing], &body);

        assert_eq!((put.status, put.header("access-control-allow-origin")), (413, APP));
        assert_eq!(put.body["message"], "the body has more than 2097152 bytes");
    }
}

#[test]
fn proxy_needs_a_server_with_tokens() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());

    for name in [
        "Forwarded",
        "Via",
        "X-Forwarded-For",
        "X-Forwarded-Port",
        "X-Forwarded-Proto",
        "X-Real-IP",
    ] {
        let reply = cluster.ask(0, "PUT kv/door", &[(name, "any")], "open");

        assert!(
            reply.status == 403 && reply.body["message"].to_string().contains("api_tokens"),
            "{name}"
        );
    }
    assert_eq!(cluster.ask(0, "GET kv/door", &[], "").status, 404);
}

#[test]
fn cookies_are_secure_behind_an_encrypting_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.toml");
    crate::disk::replace_file(&tokens, super::access::TOKENS.as_bytes()).unwrap();
    let cluster = Cluster::start::<Store>(1, &Settings { tokens: Some(tokens), ..open_to_all() });
    let bearer = ("Authorization", "Bearer 0123456789abcdef");
    let old = cluster.ask(0, "PUT kv/door", &[bearer], "open").cookies.remove(0);

    let found = ["https", "HTTPS, http", "http"].map(|scheme| {
        let headers = [("X-Forwarded-Proto", scheme), ("Cookie", &old), bearer];
        let cookies = cluster.ask(0, "GET kv/door", &headers, "").cookies;
        cookies.iter().map(|cookie| cookie.ends_with("; Secure")).collect::<Vec<_>>()
    });

    assert_eq!(found, [[true; 2], [true; 2], [false; 2]]);
}

/// The cookies of a browser.
#[derive(Default)]
struct Jar(BTreeMap<String, String>);

impl Jar {
    fn header(&self) -> String {
        self.0.iter().map(|(name, token)| format!("{name}={token}")).collect::<Vec<_>>().join("; ")
    }

    fn take(&mut self, reply: &Reply) {
        for cookie in &reply.cookies {
            let (name, token) = cookie.split_once(';').unwrap().0.split_once('=').unwrap();
            self.0.insert(name.into(), token.into());
        }
        self.0.retain(|_, token| !token.is_empty());
    }

    /// Sends a write with the present cookies, but does not take its response.
    fn put(&self, cluster: &Cluster, at: usize) -> Reply {
        cluster.ask(at, "PUT kv/door", &[("Cookie", &self.header())], "open")
    }

    /// Sends writes to all servers in turn, and takes their responses in reverse. Returns the tokens.
    fn burst(&mut self, cluster: &Cluster, count: usize) -> Vec<String> {
        let replies: Vec<_> =
            (0..count).map(|n| self.put(cluster, n % cluster.urls.len())).collect();
        replies.iter().rev().for_each(|reply| self.take(reply));
        replies.into_iter().map(|reply| reply.session).collect()
    }
}

#[test]
fn small_burst_keeps_each_token() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let mut jar = Jar::default();

    for (count, cookies) in [(1, 1), (2, 2), (1, 1), (6, 7), (6, 7), (1, 6)] {
        let tokens = jar.burst(&cluster, count);

        assert_eq!(jar.0.len(), cookies);
        assert!(tokens.iter().all(|token| jar.0.values().any(|own| own == token)));
    }
}

#[test]
fn burst_at_one_member_overwrites_no_token_of_another() {
    let cluster = Cluster::start::<Store>(2, &open_to_all());
    let mut jar = Jar::default();
    let few: Vec<_> = (0..4).map(|_| jar.put(&cluster, 0)).collect();
    let many: Vec<_> = (0..12).map(|_| jar.put(&cluster, 1)).collect();

    few.iter().chain(&many).for_each(|reply| jar.take(reply));

    assert!(few.iter().all(|reply| jar.0.values().any(|token| *token == reply.session)));
}

#[test]
fn cookies_stay_few_at_many_servers_and_with_late_responses() {
    let mut cluster = Cluster::start::<Store>(1, &open_to_all());
    for _ in 0..4 {
        cluster.add_gateway::<Store>(&open_to_all());
    }
    let mut jar = Jar::default();
    let mut late = Vec::new();

    for _ in 0..6 {
        jar.burst(&cluster, 25);
        late.extend((0..5).map(|at| jar.put(&cluster, at)));
    }
    late.iter().for_each(|reply| jar.take(reply));

    assert!(jar.0.len() <= 5 * (2 + 4) + 1, "{}", jar.header());
}

#[test]
fn request_after_a_burst_catches_up_with_the_site() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let [kept, _lost] =
        ["a", "b"].map(|key| cluster.ask(0, &format!("PUT kv/{key}"), &[], "1").session);

    let count_after = |name| {
        let cookie = format!("chinwag-api-{name}={kept}");
        let token = cluster.ask(0, "GET replicas", &[("Cookie", &cookie)], "").session;
        token[token.len() - 2..].to_owned()
    };

    assert_eq!(["burst1", "burst"].map(count_after), ["01", "02"]);
}

#[test]
fn response_deletes_only_some_of_many_cookies() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let token = cluster.ask(0, "PUT kv/door", &[], "open").session;
    let mut jar = Jar((0..60).map(|n| (format!("chinwag-api-{n:016x}"), token.clone())).collect());

    let counts = [(); 3].map(|()| {
        jar.take(&cluster.ask(0, "GET kv/door", &[("Cookie", &jar.header())], ""));
        jar.0.len()
    });

    assert_eq!(counts, [37, 14, 1]);
}

#[test]
fn no_response_of_the_api_may_be_shared_or_reused() {
    let files = super::credentials::Files::new(&[("a", "")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let bearer = super::credentials::bearer("a");
    let known = ("Authorization", bearer.as_str());
    let description: serde_json::Value =
        serde_json::from_str(crate::http::strict::DESCRIPTION).unwrap();
    let paths = description["paths"].as_object().unwrap().keys().map(String::as_str);
    let mut statuses = std::collections::BTreeSet::new();

    for path in paths.chain(["/v1/unknown", "/readyz"]) {
        for method in ["PUT", "GET", "POST", "DELETE"] {
            for headers in [&[][..], &[known], &[known, ("Cookie", "chinwag-api-1=damaged")]] {
                let root = cluster.urls[0].strip_suffix("/v1").unwrap();
                let what = format!("{method} {root}{}", path.replace("{key}", "door"));
                let reply = send(&what, headers, b"");

                let rule = reply.header("cache-control");
                let is_revalidated = rule == "private, no-cache" && reply.status == 200;
                assert!(rule == "no-store" || is_revalidated, "{what}: {} {rule}", reply.status);
                assert_eq!(reply.header("www-authenticate") == "Bearer", reply.status == 401);
                statuses.insert(reply.status);
            }
        }
    }

    assert_eq!(statuses, [200, 400, 401, 404, 405, 410, 422].into());
}

#[test]
fn only_a_read_ignores_ranges_and_dates() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    cluster.ask(0, "PUT kv/song", &[], "la");

    for header in [("Range", "bytes=0-"), ("If-Modified-Since", "Sun, 06 Nov 1994 08:49:37 GMT")] {
        let statuses = ["GET", "PUT"]
            .map(|method| cluster.ask(0, &format!("{method} kv/song"), &[header], "").status);

        assert_eq!(statuses, [200, 400]);
    }
}
