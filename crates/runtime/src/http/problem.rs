//! The errors of the HTTP API, with their status codes and their JSON bodies.

use crate::http::strict::DESCRIPTION;
use axum::{
    http::{
        HeaderValue, StatusCode,
        header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE},
    },
    response::{IntoResponse, Response},
};
use chinwag_node::{
    client::ClientError,
    protocol::ServiceVTable,
    wire::{Cause, SessionError},
};
use chinwag_proto::Refusal;
use chinwag_service::dynamic::json;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use tracing::{debug, level_filters::LevelFilter};

/// How long a client should wait after the error `overloaded`, in seconds.
const RETRY_AFTER_S: u16 = 1;

const DEPENDENCY_UNREACHABLE: &str = "dependency_unreachable";

/// An error: `{"status":504,"code":"outcome_unknown","message":"…","may_take_effect":true}`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Problem {
    /// The status code of the response.
    pub(super) status: u16,
    /// The kind of the error, for programs.
    code: Cow<'static, str>,
    /// The cause that the replica has named. `code` says what to do, also to a client that does not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<Cause>,
    /// The error and its remedy, for people.
    pub(super) message: String,
    /// Whether the update of this request may take effect, now or later.
    pub(super) may_take_effect: bool,
    /// Whether this cluster has not issued the request's token or cursor, so that no server accepts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    not_issued: bool,
}

/// The response extension that passes the code of a [`Problem`] to the request log.
#[derive(Clone)]
pub struct ErrorCode(pub Cow<'static, str>);

impl Problem {
    /// Creates the error for a request that has had no effect. The OpenAPI description must list `code`.
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        debug_assert!(DESCRIPTION.contains(&format!("| `{code}` |")), "{code} is not documented");

        Self {
            status: status.as_u16(),
            code: code.into(),
            cause: None,
            message: message.into(),
            may_take_effect: false,
            not_issued: false,
        }
    }

    /// Returns the error for a session token or watch cursor that can never continue.
    pub fn session_lost(message: impl Into<String>) -> Self {
        Self::new(StatusCode::GONE, "session_lost", message)
    }

    /// Returns the error for a session token whose dependencies this server cannot get. Another server may
    /// have them, so only the client can decide to abandon the session.
    fn unreachable(may_take_effect: bool) -> Self {
        let reason = "the session has seen updates that this server cannot get, because their replica is \
                      down or cut off. Try another server, wait, or begin a new session without the token";
        if may_take_effect {
            return Self::outcome_unknown(reason);
        }
        Self::new(StatusCode::SERVICE_UNAVAILABLE, DEPENDENCY_UNREACHABLE, reason)
    }

    /// Returns the error for an update that may take effect, now or later.
    pub fn outcome_unknown(reason: &str) -> Self {
        let problem = Self::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", reason);
        Self { may_take_effect: true, ..problem }
    }

    /// Returns whether the session token of the request needs updates that this server cannot get.
    pub fn is_unreachable(&self) -> bool {
        self.code == DEPENDENCY_UNREACHABLE
    }

    /// Logs and returns the error for an exhausted quota. `what` names the resource: "open connections".
    pub fn overloaded(token_name: &str, what: &str) -> Self {
        debug!("refusing an HTTP request of the token {token_name:?}: too many {what}");
        let reason = format!("this token or the whole server has too many {what}. Try again later");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", reason)
    }

    /// Returns the error for a body that exceeds its limit.
    pub fn body_too_large(bytes_max: usize) -> Self {
        let reason = format!("the body has more than {bytes_max} bytes");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "request_too_large", reason)
    }

    /// Replaces a message that tells something about data which the client may not read.
    pub fn without_data(self) -> Self {
        let message = "refused, without effect, because of the stored data. A token that may read all keys \
                       of this update is told the cause";
        Self { message: message.into(), ..self }
    }

    /// Adds the header, parameter or key that caused the error.
    pub fn at(self, place: &str) -> Self {
        Self { message: format!("{place}: {}", self.message), ..self }
    }

    /// Returns the error for an invalid request.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_request", message)
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        let (status, code) = match &error {
            ClientError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "request_too_large"),
            ClientError::UnencodableRequest(_) | ClientError::UnreadableAnswer(_) => {
                (StatusCode::UNPROCESSABLE_ENTITY, "encoding")
            }
            ClientError::AnswerTooLarge { .. } => {
                (StatusCode::UNPROCESSABLE_ENTITY, "answer_too_large")
            }
            ClientError::Refused(reason) | ClientError::Unavailable { refusal: reason, .. } => {
                match reason {
                    Refusal::NotPermitted => (StatusCode::FORBIDDEN, "forbidden"),
                    Refusal::Encoding => (StatusCode::UNPROCESSABLE_ENTITY, "encoding"),
                    Refusal::Invalid => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_operation"),
                    Refusal::ServiceFailed | Refusal::DecisionFailed => {
                        (StatusCode::INTERNAL_SERVER_ERROR, "service_failed")
                    }
                    Refusal::DependencyFailed => (unavailable, "dependency_failed"),
                    Refusal::Damaged => (unavailable, "damaged"),
                    Refusal::ReadOnly => (unavailable, "read_only"),
                    Refusal::NoQuorum => (unavailable, "no_quorum"),
                    Refusal::MissingDependency => (unavailable, "dependency_unavailable"),
                    Refusal::Overloaded => (unavailable, "overloaded"),
                    Refusal::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "disk_full"),
                    Refusal::Restored | Refusal::UnknownSession => {
                        (StatusCode::GONE, "session_lost")
                    }
                    Refusal::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "key_reused"),
                    Refusal::Outdated => (StatusCode::PRECONDITION_REQUIRED, "token_outdated"),
                    Refusal::OutsideWindow { .. } => {
                        (StatusCode::PRECONDITION_REQUIRED, "token_expired")
                    }
                    Refusal::OtherVersion { .. } => (unavailable, "other_version"),
                }
            }
            ClientError::Invalid(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_operation"),
            ClientError::Declined(_) => (StatusCode::CONFLICT, "declined"),
            ClientError::OtherWireVersion { .. } => (unavailable, "other_version"),
            // Neither should occur: the server never calls `post`, and its sessions do not outlive its
            // runtime.
            ClientError::PostFailed { .. } | ClientError::Stopped => (unavailable, "no_cluster"),
            ClientError::QueueFull => (unavailable, "overloaded"),
            ClientError::NoFence => (StatusCode::UNPROCESSABLE_ENTITY, "no_fence"),
            ClientError::NoAddress(_) | ClientError::NoSuchReplica(_) => {
                (unavailable, "no_address")
            }
            ClientError::EarlierUpdatePending
            | ClientError::TimedOut { .. }
            | ClientError::NoQuorum => (StatusCode::GATEWAY_TIMEOUT, "timeout"),
            ClientError::DependencyUnavailable(_) => (unavailable, "dependency_unavailable"),
            ClientError::SessionLost { may_take_effect } => {
                return Self::unreachable(*may_take_effect);
            }
            ClientError::OutcomeUnknown { refused: Some(reason), .. } if reason.ends_session() => {
                (StatusCode::GONE, "session_lost")
            }
            // Clients retry after `outcome_unknown`, and the service would panic again on each retry.
            ClientError::OutcomeUnknown { refused: Some(Refusal::ServiceFailed), .. } => {
                (StatusCode::INTERNAL_SERVER_ERROR, "service_failed")
            }
            ClientError::OutcomeUnknown { .. } => (StatusCode::GATEWAY_TIMEOUT, "outcome_unknown"),
        };

        let may_take_effect = !error.had_no_effect();
        let not_issued = matches!(error, ClientError::Refused(Refusal::UnknownSession));
        let cause =
            if let ClientError::Unavailable { cause, .. } = error { Some(cause) } else { None };
        Self { cause, may_take_effect, not_issued, ..Self::new(status, code, error.to_string()) }
    }
}

impl From<SessionError> for Problem {
    fn from(error: SessionError) -> Self {
        let reason = error.to_string();
        match error {
            SessionError::Foreign => SessionError::NotIssued.into(),
            SessionError::NotIssued => Self { not_issued: true, ..Self::session_lost(reason) },
            SessionError::Lost | SessionError::OtherFormat => Self::session_lost(reason),
            SessionError::Unverified => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", reason)
            }
            SessionError::NotAToken
            | SessionError::NotACursor
            | SessionError::Malformed(_)
            | SessionError::TooMany => Self::invalid(reason),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).expect("it was made from a status code");
        let mut text = json::write(&self).expect("text and numbers can be written");
        text.push(b'\n');

        let mut response = (status, [(CONTENT_TYPE, "application/json")], text).into_response();
        if self.code == "overloaded" {
            response.headers_mut().insert(RETRY_AFTER, RETRY_AFTER_S.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        // An extension costs an allocation, so it is added only if the log can use it.
        if is_debug_enabled() {
            response.extensions_mut().insert(ErrorCode(self.code));
        }
        response
    }
}

/// Returns whether any target logs at the debug level. The check costs one atomic load.
pub fn is_debug_enabled() -> bool {
    LevelFilter::current() >= LevelFilter::DEBUG
}

/// Returns the error for a key-value request to a service other than the store.
pub fn no_store(service: &ServiceVTable) -> Problem {
    let reason =
        format!("the service {} has no keys: use /v1/update and /v1/query", service.name());
    Problem::new(StatusCode::NOT_FOUND, "no_store", reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client that follows the book fails its call at a code that it does not know.
    #[test]
    fn cause_stands_beside_the_code_of_its_refusal() {
        let error = ClientError::from_refusal(Refusal::Overloaded, Some(&Cause::Overdue.into()));

        let problem = serde_json::json!(Problem::from(error));

        assert_eq!([&problem["code"], &problem["cause"]], ["overloaded", "overdue"]);
    }
}
