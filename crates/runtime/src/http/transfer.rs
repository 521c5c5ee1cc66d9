//! `GET /v1/export` and `POST /v1/import`: the waiting, the rights and the memory. `client/export.rs` and
//! `client/import.rs` make the decisions.
//!
//! Each query and each update borrows a session of its own, so that a slow client holds none.

use crate::{
    client::{
        export::Export,
        import::{Import, Step},
    },
    http::{
        access::Rights,
        admission::BODY_BYTES_FREE,
        bodies::Imported,
        budget::Lease,
        problem::{Problem, no_store},
        routes::{BODY_TIMEOUT, Result, ask, begin, written},
        seen::Seen,
        sessions::{Api, Sessions},
        store::{Parameters, of_store, valid},
    },
};
use axum::{
    body::{Body, BodyDataStream, Bytes},
    extract::{Request, State},
    http::{HeaderMap, StatusCode, Version},
    response::IntoResponse,
};
use bytes::Buf;
use chinwag_node::{pool::ANSWER_TIMEOUT, session::Operation, wire::SessionToken};
use chinwag_proto::Order;
use chinwag_reflect::json;
use chinwag_services::{Store, StoreOp, StoreQuery};
use futures_util::{
    StreamExt,
    stream::{iter, unfold},
};
use serde::Deserialize;
use std::{io, num::NonZeroU64, sync::Arc};
use tokio::{task, time::timeout};

/// The headers of an export.
const HEADERS: [(&str, &str); 2] =
    [("content-type", "application/x-ndjson"), ("cache-control", "no-store")];

/// The memory for each byte in a line of an import: the line, and its texts.
const LINE_COPIES: usize = 2;

/// Selects the keys of an export.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    #[serde(default)]
    prefix: String,
}

/// Sends the keys as JSON lines. It reads the next page only when the connection has room.
pub async fn export(
    State(api): Api,
    rights: Rights,
    selection: Parameters<Selection>,
    version: Version,
    headers: HeaderMap,
) -> Result {
    if version < Version::HTTP_11 {
        return Err(Problem::invalid(
            "an export needs HTTP/1.1, because a broken response looks complete in HTTP/1.0. For nginx, set \
             `proxy_http_version 1.1`",
        ));
    }
    let export = Export::new(&valid(selection)?.prefix);
    let query = export.query().expect("an export begins with a query");
    let mut download = Box::new(Download { api, rights, headers, export });
    let (first, seen) = download.page(query).await?;
    let rest = unfold(Some(download), |download| async {
        let Some(mut download) = download else {
            // The pause lets the server send the reason, before the error ends the connection.
            task::yield_now().await;
            return Some((Err(io::Error::other("the export is incomplete")), None));
        };
        let query = download.export.query()?;
        Some(match download.page(query).await {
            Ok((lines, _)) => (Ok(lines), Some(download)),
            Err(problem) => (Ok(problem.to_line().into()), None),
        })
    });
    Ok(seen.mark((HEADERS, Body::from_stream(iter([Ok(first)]).chain(rest))).into_response()))
}

/// The parameters of an import.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    from_line: Option<NonZeroU64>,
}

/// Stores the lines of the body while they arrive.
pub async fn import(
    State(api): Api,
    rights: Rights,
    start: Parameters<Start>,
    request: Request,
) -> Result {
    if !api.service().is::<Store>() {
        return Err(no_store(api.service()));
    }
    let first_line = valid(start)?.from_line.map_or(1, NonZeroU64::get);
    let (head, body) = request.into_parts();
    // Also with a token, because an import replaces the values that its client has not seen.
    let (session, seen) = begin(&api, &rights, &head.headers, false).await?;
    session.catch_up(Some(Order::Causal)).await?;
    session.with_session(|session| session.check_tokens())?;
    let mut seen = seen.after(&session);
    drop(session);

    let mut import = Import::new(api.codec(), first_line);
    let mut upload = Upload::new(body);
    let mut has_stored = false;
    let admit = |key: &str| present(&api, &rights)?.check_write(key);
    let (line, problem) = loop {
        match import.step(admit) {
            Step::Read => {
                if let Err(problem) = upload.read(&api, &rights, &mut import).await {
                    import.stop(problem);
                }
            }
            Step::Send { line, op } => match send(&api, &rights, &seen, op).await {
                Ok(token) => {
                    seen = seen.with_token(token);
                    has_stored = true;
                }
                Err(problem) => break (line, problem),
            },
            Step::Done { keys } => {
                return Ok(seen.respond(written(json::write(&Imported { keys }))?));
            }
            Step::Failed { line, problem } => break (line, problem),
        }
    };
    let response = problem.in_import(line, has_stored).into_response();
    // A lost session must not get a new token.
    Ok(if response.status() == StatusCode::GONE { response } else { seen.mark(response) })
}

/// The state of an export between two pages.
struct Download {
    api: Arc<Sessions>,
    rights: Rights,
    /// The headers of the request, and later the token of the last page.
    headers: HeaderMap,
    export: Export,
}

impl Download {
    /// Returns the lines for the next query. They keep a lease on their memory until they are sent.
    async fn page(&mut self, query: StoreQuery) -> Result<(Bytes, Seen)> {
        let memory = self.api.memory();
        let mut reserved: Option<Lease> = None;
        loop {
            let rights = present(&self.api, &self.rights)?;
            let query = of_store(self.api.service(), query.clone())?;
            let answered = ask(&self.api, &rights, &self.headers, query).await;
            let (answer, seen) = answered.map_err(|problem| match self.export.key() {
                Some(key) => problem.at(&format!("key {key:?}")),
                None => problem,
            })?;
            self.headers = seen.next_headers();
            let mut export = self.export.clone();
            let lines = export.on_answer(answer.into_typed::<Store>()).into_boxed_slice();
            let bytes = lines.len();
            let lease = reserved.take().filter(|lease| lease.amount() >= bytes);
            if let Some(lease) = lease.or_else(|| memory.try_take(rights.client(), bytes)) {
                self.export = export;
                return Ok((lease.attach(lines.into()), seen));
            }
            // Wait without the page, and read it again afterwards.
            drop(lines);
            let lease = timeout(ANSWER_TIMEOUT, memory.take(rights.client(), bytes)).await;
            reserved = Some(lease.map_err(|_| Problem::no_memory())?);
        }
    }
}

/// The body of an import.
struct Upload {
    parts: BodyDataStream,
    unread: Bytes,
    /// The memory for the present line, and its amount.
    leases: Vec<Lease>,
    leased_bytes: usize,
}

impl Upload {
    fn new(body: Body) -> Self {
        let parts = body.into_data_stream();
        Self { parts, unread: Bytes::new(), leases: Vec::new(), leased_bytes: 0 }
    }

    /// Passes the next bytes to the import, and leases the memory for its line. It does not wait for memory,
    /// because two imports with half a line each would wait for each other.
    async fn read(
        &mut self,
        api: &Sessions,
        rights: &Rights,
        import: &mut Import<Problem>,
    ) -> Result<()> {
        if import.text().is_empty() {
            self.leases.clear();
            self.leased_bytes = 0;
        }
        self.fill().await?;
        // Otherwise a revoked token could keep its connection and its memory by sending lines without a key.
        present(api, rights)?;
        let taken = import.on_input(Ok(&self.unread));
        self.unread.advance(taken);
        let is_parsed = import.has_line() && !import.is_skipping();
        let structure = if is_parsed { json::tree_bytes(import.text()) } else { 0 };
        let missing =
            (LINE_COPIES * import.text().len() + structure).saturating_sub(self.leased_bytes);
        if missing > BODY_BYTES_FREE {
            let lease = api.memory().try_take(rights.client(), missing);
            self.leases.push(lease.ok_or_else(Problem::no_memory)?);
            self.leased_bytes += missing;
        }
        Ok(())
    }

    /// Waits for unread bytes, or for the end of the body.
    async fn fill(&mut self) -> Result<()> {
        while self.unread.is_empty() {
            let Ok(part) = timeout(BODY_TIMEOUT, self.parts.next()).await else {
                let reason = format!("no part of the body has arrived for {BODY_TIMEOUT:?}");
                return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout", reason));
            };
            let Some(part) = part else { break };
            self.unread = part.map_err(|_| Problem::invalid("the body is incomplete"))?;
        }
        Ok(())
    }
}

/// Sends an update of an import, and returns the token for the next one.
async fn send(
    api: &Arc<Sessions>,
    rights: &Rights,
    seen: &Seen,
    op: StoreOp,
) -> Result<SessionToken> {
    let op = of_store(api.service(), op)?;
    present(api, rights)?.check_update(&op)?;
    let (session, _) = begin(api, rights, &seen.next_headers(), false).await?;
    let (session, result) =
        session.send_update(rights.client().clone(), Operation::Update(op)).await?;
    result?;
    api.note_served(&session);
    Ok(session.dated_token())
}

fn present(api: &Sessions, rights: &Rights) -> Result<Rights> {
    rights.renewed(api.credentials().tokens().as_deref())
}
