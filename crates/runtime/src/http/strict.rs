//! Refuses the parameters, headers and bodies that a route would ignore. `chinwag-service` checks JSON
//! fields.
//!
//! A route exists only if `openapi.json` describes it, and accepts only the input that is listed there. So a
//! new route is strict without code of its own.

use crate::http::{
    problem::Problem, routes::read_body, session_tokens::SESSION, versions::SERVICE_VERSION,
};
use axum::{
    body::{Body, HttpBody},
    http::{
        HeaderMap, Method, StatusCode,
        header::{
            CONTENT_ENCODING, CONTENT_TYPE, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
            RANGE,
        },
        request::Parts,
    },
};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::{collections::BTreeMap, mem, sync::LazyLock};

/// The description of the API. `router.rs` has a handler for each of its paths and methods.
pub const DESCRIPTION: &str = include_str!("openapi.json");

/// The prefixes of the headers that change the meaning of a request. Other unknown headers must pass, because
/// browsers and proxies add their own.
const MEANINGFUL_HEADERS: [&str; 14] = [
    "chinwag",
    "content-digest",
    "content-md5",
    "content-range",
    "digest",
    "idempoten",
    "if",
    "last-event-id",
    "range",
    "repr-digest",
    "x-chinwag",
    "x-http-method",
    "x-idempoten",
    "x-method-override",
];

static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let api: Value = serde_json::from_str(DESCRIPTION).expect("the description is JSON");
    fields(&api["paths"]).map(|(name, path)| Route::from_openapi(&api, name, path)).collect()
});

/// One path of the description.
pub struct Route {
    template: String,
    /// The length of the template without its final `{key}`.
    prefix_bytes: usize,
    /// The input of each method, by its name in upper case.
    methods: BTreeMap<String, Accepted>,
    allowed_methods: String,
}

impl Route {
    /// Returns the route whose template matches a path.
    pub fn find(path: &str) -> Option<&'static Self> {
        ROUTES.iter().find(|route| route.key_in(path).is_some() || route.template == path)
    }

    /// Returns the path as the description has it, such as `/v1/kv/{key}`.
    pub fn template(&self) -> &str {
        &self.template
    }

    /// Returns the input that a method supports, or `None` if the path has no such method.
    pub fn accepted(&self, method: &str) -> Option<&Accepted> {
        self.methods.get(method)
    }

    /// Returns the value of the header `Allow`.
    pub fn allowed_methods(&self) -> &str {
        &self.allowed_methods
    }

    /// Returns the part of a path that matches `{key}`, which is never empty.
    pub fn key_in<'a>(&self, path: &'a str) -> Option<&'a str> {
        let (prefix, placeholder) = self.template.split_at(self.prefix_bytes);
        if placeholder.is_empty() {
            return None;
        }
        path.strip_prefix(prefix).filter(|key| !key.is_empty())
    }

    fn from_openapi(api: &Value, template: &str, path: &Value) -> Self {
        let mut methods = BTreeMap::new();
        // A path also has fields that are no methods.
        for (method, input) in fields(path).filter(|(_, field)| field["operationId"].is_string()) {
            methods.insert(method.to_uppercase(), Accepted::from_openapi(api, input));
        }

        let names: Vec<_> = methods.keys().map(String::as_str).collect();
        Self {
            template: template.to_owned(),
            prefix_bytes: template.trim_end_matches("{key}").len(),
            allowed_methods: names.join(",").replace("GET", "GET,HEAD"),
            methods,
        }
    }
}

/// The input that one route supports.
#[derive(Default)]
pub struct Accepted {
    parameters: Vec<String>,
    /// The parameters that a request can repeat.
    lists: Vec<String>,
    /// The names in lower case, each with its allowed values. An empty list allows all values.
    headers: BTreeMap<String, Vec<String>>,
    has_body: bool,
}

impl Accepted {
    /// Checks that the route supports all input of a request.
    pub async fn check(&self, head: &Parts, body: &mut Body) -> Result<(), Problem> {
        let query = head.uri.query().unwrap_or_default();
        self.check_parameters(query).map_err(Problem::invalid)?;
        self.check_headers(head).map_err(Problem::invalid)?;

        if self.has_body {
            check_encoding(&head.headers)?;
        } else if !body.is_end_stream() && read_body(mem::take(body), 0).await.is_err() {
            return Err(Problem::invalid("this request takes no body: see /v1/openapi.json"));
        }
        Ok(())
    }

    fn from_openapi(api: &Value, route: &Value) -> Self {
        let text = |value: &Value| value.as_str().expect("names and choices are text").to_string();
        let mut accepted = Self { has_body: route.get("requestBody").is_some(), ..Self::default() };

        for input in items(&route["parameters"]) {
            let shared = input["$ref"].as_str().and_then(|to| api.pointer(to.strip_prefix('#')?));
            let input = shared.unwrap_or(input);
            if input["in"] == "query" {
                accepted.parameters.push(text(&input["name"]));
                if input["schema"]["type"] == "array" {
                    accepted.lists.push(text(&input["name"]));
                }
            } else if input["in"] == "header" {
                let values = items(&input["schema"]["enum"]).map(text).collect();
                accepted.headers.insert(text(&input["name"]).to_lowercase(), values);
            }
        }
        accepted
    }

    fn check_parameters(&self, query: &str) -> Result<(), String> {
        let mut names = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !self.parameters.iter().any(|known| known == name) {
                let known = self.parameters.join(", ");
                let known = if known.is_empty() { "none" } else { &known };
                return Err(format!("unknown parameter `{name}`: this request takes {known}"));
            }

            if names.contains(&name) || percent_decode_str(value).decode_utf8().is_err() {
                return Err(format!("parameter `{name}`: send it once, as text in UTF-8"));
            }
            if !self.lists.iter().any(|list| list == name) {
                names.push(name);
            }
        }
        Ok(())
    }

    fn check_headers(&self, Parts { method, headers, .. }: &Parts) -> Result<(), String> {
        let is_read = method == Method::GET || method == Method::HEAD;
        let has_repeated = headers.len() > headers.keys_len();
        for (name, value) in headers {
            if !is_meaningful(name.as_str().as_bytes()) {
                continue;
            }
            // RFC 9110 lets a server ignore these on a read. Browsers send them for media, and caches add
            // them.
            if is_read && (name == RANGE || name == IF_RANGE || name == IF_MODIFIED_SINCE) {
                continue;
            }

            let value = value.to_str().map_err(|_| format!("header `{name}`: use only ASCII"))?;
            // Clients send these with every request. A response without data suits any session and version.
            if name == SESSION || name == SERVICE_VERSION {
                continue;
            }

            let Some(allowed) = self.headers.get(name.as_str()) else {
                let remedy = if name.as_str().starts_with("if") {
                    "/v1/kv/KEY takes `If-Match` and `If-None-Match`, and /v1/update a conditional `batch`"
                } else {
                    "/v1/openapi.json lists its headers"
                };
                return Err(format!("this request does not support the header `{name}`. {remedy}"));
            };

            let is_list = name == IF_MATCH || name == IF_NONE_MATCH;
            if has_repeated && !is_list && headers.get_all(name).iter().count() > 1 {
                return Err(format!("header `{name}`: send it once"));
            }
            if !allowed.is_empty() && !allowed.iter().any(|one| one.eq_ignore_ascii_case(value)) {
                return Err(format!(
                    "header `{name}`: use {}, not {value:?}",
                    allowed.join(" or ")
                ));
            }
        }
        Ok(())
    }
}

fn is_meaningful(name: &[u8]) -> bool {
    let mut starts = MEANINGFUL_HEADERS.iter().map(|start| start.as_bytes());
    // The first letter saves most comparisons.
    starts.any(|start| name.first() == start.first() && name.starts_with(start))
}

/// Refuses a body that is compressed, multipart, or in a character set other than UTF-8 or ASCII. Other media
/// types pass, because `curl -d` labels every body as a form.
fn check_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    // Client libraries send nothing else, so their requests need no copies in lower case.
    let is_json = headers.get_all(CONTENT_TYPE).iter().all(|kind| kind == "application/json");
    if is_json && !headers.contains_key(CONTENT_ENCODING) {
        return Ok(());
    }

    let all = |name| {
        let values = headers.get_all(name).iter();
        values.map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase())
    };
    let is_foreign = |part: &str| match part.trim().strip_prefix("charset=") {
        Some(charset) => !["utf-8", "utf8", "us-ascii"].contains(&charset.trim_matches('"')),
        None => part.starts_with("multipart/"),
    };

    let encodings = all(CONTENT_ENCODING).filter(|encoding| encoding != "identity");
    let types = all(CONTENT_TYPE).filter(|kind| kind.split(';').any(is_foreign));
    let Some(found) = encodings.chain(types).next() else { return Ok(()) };

    let reason = format!("the body is marked as {found:?}: send it uncompressed, as text in UTF-8");
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_encoding", reason))
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
