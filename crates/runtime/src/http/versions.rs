//! The version of the service in which a client writes requests and reads responses. `chinwag-service` has
//! the migrations.

use crate::http::{problem::Problem, routes::Result};
use axum::http::{HeaderName, HeaderValue, StatusCode, request::Parts};
use chinwag_node::{
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ServiceVTable},
    wire::Notification,
};
use chinwag_service::{dynamic::erased::EarlierVersion, store::Store};
use std::{borrow::Cow, sync::Arc};

/// The header with the version of a request or a response.
pub const SERVICE_VERSION: HeaderName = HeaderName::from_static("chinwag-service-version");

/// The parameter that takes the place of the header in a watch, because `EventSource` cannot send headers.
pub const PARAMETER: &str = "service_version";

/// The version that clients of the store name. It is fixed, because the store's JSON is part of `/v1`, and
/// its version number only tracks binary formats. It is not a number, so that other services refuse a client
/// library whose user has left it at this default.
const STORE: &str = "kv";

/// Returns the version of a service as requests and responses name it.
pub fn name(service: &ServiceVTable) -> Cow<'static, str> {
    if service.is::<Store>() { STORE.into() } else { service.version.to_string().into() }
}

/// Returns [`name`] as the value of a header.
pub fn header(service: &ServiceVTable) -> HeaderValue {
    if service.is::<Store>() { HeaderValue::from_static(STORE) } else { service.version.into() }
}

/// The version of a client, with the migrations between it and the version of the server.
#[derive(Clone)]
pub struct ClientVersion {
    service: &'static ServiceVTable,
    number: u32,
    /// `None` if the client uses the same version as the server.
    earlier: Option<Arc<EarlierVersion>>,
}

impl ClientVersion {
    /// Reads the version of a request. Fails with status 400 if the version is ambiguous, is required but
    /// missing, or cannot be migrated to the version of the server.
    pub fn from_request(service: &'static ServiceVTable, head: &Parts) -> Result<Self> {
        let headers = head.headers.get_all(SERVICE_VERSION).iter();
        let pairs = head.uri.query().unwrap_or_default().split('&');
        let mut all = headers
            .map(|value| value.to_str().unwrap_or_default())
            .chain(pairs.filter_map(|pair| pair.strip_prefix(PARAMETER)?.strip_prefix('=')));
        let named = match all.next() {
            Some(named) if all.all(|other| other == named) => named,
            Some(_) => return Err(Problem::invalid("name only one version of the service")),
            None => {
                default_version(service).ok_or_else(|| version_required(service, "no version"))?
            }
        };

        if named.trim_start_matches('0') == name(service) {
            return Ok(Self { service, number: service.version, earlier: None });
        }
        let (Ok(number), false) = (named.parse(), service.is::<Store>()) else {
            return Err(version_required(service, &format!("the version {named:?}")));
        };

        let version =
            Self { service, number, earlier: EarlierVersion::find(service, number).map(Arc::new) };
        match version.earlier {
            Some(_) => Ok(version),
            None if number > service.version => {
                Err(version.refusal("is older", "Upgrade the replicas and the gateways first"))
            }
            None => Err(version.refusal("has no migration from there", "Upgrade the client")),
        }
    }

    /// Returns the number of the version, unless the service is the store, whose clients name none.
    pub fn number(&self) -> Option<u32> {
        (!self.service.is::<Store>()).then_some(self.number)
    }

    /// Returns the service version whose types read the requests of the client, and write its responses.
    pub fn table(&self) -> &'static ServiceVTable {
        self.earlier.as_deref().map_or(self.service, EarlierVersion::vtable)
    }

    /// Whether the client can read the operations of the server. Operations cannot be migrated to earlier
    /// versions.
    pub fn reads_operations(&self) -> bool {
        self.table().version == self.service.version
    }

    /// Migrates an operation of the client.
    pub fn op(&self, op: ErasedOp) -> Result<ErasedOp> {
        let Some(earlier) = &self.earlier else { return Ok(op) };
        earlier.migrate_op(op).map_err(|error| {
            self.refusal(&format!("cannot migrate this operation: {error}"), "Upgrade the client")
        })
    }

    /// Migrates a query of the client.
    pub fn query(&self, query: ErasedQuery) -> Result<ErasedQuery> {
        let Some(earlier) = &self.earlier else { return Ok(query) };
        let remedy = "Upgrade the client, or write `migrate_query`";
        let query = earlier.migrate_query(query).ok().flatten();
        query.ok_or_else(|| self.refusal("cannot migrate this query", remedy))
    }

    /// Migrates an answer for the client.
    pub fn answer(&self, answer: ErasedAnswer) -> Result<ErasedAnswer> {
        let Some(earlier) = &self.earlier else { return Ok(answer) };
        earlier.migrate_answer(answer).ok_or_else(|| self.answer_refusal())
    }

    /// Migrates a notification for the client.
    pub fn notification(&self, notification: Arc<Notification>) -> Result<Arc<Notification>> {
        match &self.earlier {
            Some(earlier) if !self.reads_operations() => {
                let migrated = notification.for_earlier_version(earlier);
                migrated.map(Arc::new).ok_or_else(|| self.answer_refusal())
            }
            Some(_) | None => Ok(notification),
        }
    }

    fn answer_refusal(&self) -> Problem {
        self.refusal("cannot migrate the answer", "Upgrade the client, or write `migrate_answer`")
    }

    fn refusal(&self, cause: &str, remedy: &str) -> Problem {
        let reason = format!(
            "this request has version {} of the service {}, and the server has version {}, which {cause}. \
             {remedy}",
            self.number,
            self.service.name(),
            self.service.version
        );
        Problem::new(StatusCode::BAD_REQUEST, "other_version", reason)
    }
}

/// Returns the default for a request without a version. Only the store and services that are still compatible
/// with version 1 have one.
fn default_version(service: &ServiceVTable) -> Option<&'static str> {
    if service.is::<Store>() { Some(STORE) } else { (service.compatible_since == 1).then_some("1") }
}

fn version_required(service: &ServiceVTable, found: &str) -> Problem {
    let reason = if service.is::<Store>() {
        format!(
            "this request names {found}, but the service is the store, whose clients name none. Leave out \
             the header `Chinwag-Service-Version`, or `{PARAMETER}` or `serviceVersion`"
        )
    } else {
        format!(
            "this request names {found}, and the server has version {} of the service {}. In the header \
             `Chinwag-Service-Version`, name the version for which the client was written, which can be an \
             earlier one. A watch and the client for Python also take `{PARAMETER}`, and the client for \
             JavaScript `serviceVersion`",
            service.version,
            service.name()
        )
    };
    Problem::new(StatusCode::BAD_REQUEST, "version_required", reason)
}
