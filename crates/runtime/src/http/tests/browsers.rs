//! Tests cross-origin requests (CORS), and cookies behind a proxy.

use super::common::{Cluster, open_to_all, send};
use crate::http::Settings;
use chinwag_service::store::Store;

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
        assert_eq!(put.body["message"], "the body is incomplete, or has more than 2097152 bytes");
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
    std::fs::write(&tokens, super::access::TOKENS).unwrap();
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
