//! `If-Match` and `If-None-Match`, as RFC 9110 defines them. The entity tag of a key is its version.
//!
//! The server tests the conditions of a read itself. The conditions of a write become part of its operation,
//! a conditional `StoreOp::Batch`, because only the consensus leader can test them and change the key in one
//! step.

use crate::http::problem::Problem;
use axum::{
    http::{
        HeaderMap, HeaderName, HeaderValue, StatusCode,
        header::{IF_MATCH, IF_NONE_MATCH},
    },
    response::{IntoResponse, Response},
};
use chinwag_service::store::{Condition, StoreOp, Version};

/// The conditions in the headers of a request.
pub struct Preconditions {
    if_match: Option<Versions>,
    if_none_match: Option<Versions>,
}

/// The versions that match a header.
#[derive(Debug, PartialEq)]
enum Versions {
    Any,
    /// The listed versions. Tags that are not valid versions are left out, because they match nothing.
    Listed(Vec<Version>),
}

impl Preconditions {
    /// Parses both headers. Fails with status 400 if one is malformed.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            if_match: Versions::from_headers(headers, &IF_MATCH)?,
            if_none_match: Versions::from_headers(headers, &IF_NONE_MATCH)?,
        })
    }

    /// Returns an operation that makes this change of one key only if the conditions hold.
    pub fn guard(self, change: StoreOp) -> StoreOp {
        let key = || change.key().to_owned();
        let required = self.if_match.map(|versions| match versions {
            Versions::Any => Condition::Present(key()),
            Versions::Listed(any_of) => Condition::Version { key: key(), any_of },
        });
        let excluded = self.if_none_match.map(|versions| match versions {
            Versions::Any => Condition::Absent(key()),
            Versions::Listed(any_of) => Condition::NotVersion { key: key(), any_of },
        });

        let conditions: Vec<_> = required.into_iter().chain(excluded).collect();
        if conditions.is_empty() {
            change
        } else {
            StoreOp::Batch { conditions, changes: vec![change] }
        }
    }

    /// Tests the conditions of a read against this version. If one fails, returns the response with status
    /// 412 or 304 to send instead of the value.
    pub fn instead_of_read(&self, version: Version) -> Option<Response> {
        if self.if_match.as_ref().is_some_and(|versions| !versions.contains(version)) {
            return Some(failed().into_response());
        }

        let is_known =
            self.if_none_match.as_ref().is_some_and(|versions| versions.contains(version));
        is_known.then(|| StatusCode::NOT_MODIFIED.into_response())
    }
}

/// Returns whether a request has conditions in its headers.
pub fn has_preconditions(headers: &HeaderMap) -> bool {
    headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH)
}

/// Returns the error for a condition that does not hold.
pub fn failed() -> Problem {
    let reason =
        "the key does not meet `If-Match` or `If-None-Match`. Read it again for its current `ETag`";
    Problem::new(StatusCode::PRECONDITION_FAILED, "precondition_failed", reason)
}

/// Returns the value of the header `ETag`.
pub fn tag(version: Version) -> HeaderValue {
    format!("\"{version}\"").try_into().expect("a version is plain text")
}

impl Versions {
    fn from_headers(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        if !headers.contains_key(name) {
            return Ok(None);
        }

        let lines =
            headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let text = lines.collect::<Vec<_>>().join(",");
        Self::parse(&text, name).map(Some).ok_or_else(|| {
            Problem::invalid(format!(
                "header `{name}`: use `*`, or values of `ETag` in quotation marks, separated by commas"
            ))
        })
    }

    /// Parses `*` or a list of entity tags. An empty list is invalid, because an unset variable in a script
    /// must not turn a condition off.
    fn parse(text: &str, name: &HeaderName) -> Option<Self> {
        if text.trim() == "*" {
            return Some(Self::Any);
        }

        let separators = [',', ' ', '\t'];
        let mut rest = text.trim_start_matches(separators);
        let mut versions = Vec::new();
        loop {
            let weak = rest.strip_prefix("W/");
            let (tag, after) = weak.unwrap_or(rest).strip_prefix('"')?.split_once('"')?;
            // `If-Match` uses the strong comparison, in which a weak tag matches nothing.
            if weak.is_none() || name == IF_NONE_MATCH {
                versions.extend(tag.parse::<Version>());
            }

            rest = after.trim_start_matches(separators);
            if rest.is_empty() {
                return Some(Self::Listed(versions));
            }
            if !after.trim_start().starts_with(',') {
                return None;
            }
        }
    }

    fn contains(&self, version: Version) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(all) => all.contains(&version),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_quoted_tags_with_any_content() {
        let [a, b] = ["000000000000000a", "000000000000000b"].map(|text| text.parse().unwrap());
        let text = format!(r#", "{a}" ,"x,y",, W/"{b}""#);

        assert_eq!(Versions::parse(&text, &IF_MATCH), Some(Versions::Listed(vec![a])));
        assert_eq!(Versions::parse(&text, &IF_NONE_MATCH), Some(Versions::Listed(vec![a, b])));
        for text in ["", ",", "a", r#""a"#, r#""a" "b""#, r#"*, "a""#, r#"w/"a""#] {
            assert_eq!(Versions::parse(text, &IF_MATCH), None, "{text}");
        }
    }
}
