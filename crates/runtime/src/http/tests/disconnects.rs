//! Tests what happens to a request whose client disconnects. Hyper then drops the future of the request.

use super::common::open_to_all;
use crate::{
    http::{
        access::Rights,
        credentials::Credentials,
        middleware::BodyMemory,
        quota::Quota,
        sessions::{Session, Sessions},
    },
    telemetry::ApiMetrics,
};
use axum::http::{HeaderMap, header::HOST};
use chinwag_node::{
    client::Operation,
    config::Config,
    protocol::{ErasedOp, ErasedQuery, ServiceVTable},
};
use chinwag_proto::causal::ClientId;
use chinwag_service::store::{Store, StoreOp, StoreQuery};
use futures_util::FutureExt;
use std::{fs, sync::Arc};

/// Returns the pool of a gateway whose cluster never answers.
fn pool() -> Arc<Sessions> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "cluster = 'api'\nservice = 'kv'\nreplicas = ['127.0.0.1:1']").unwrap();
    let config = Config::read(file.path()).unwrap();
    let credentials = Arc::new(Credentials::read(&open_to_all(), None).unwrap());
    let service = ServiceVTable::for_service::<Store>();
    Arc::new(Sessions::new(
        service,
        config,
        credentials,
        None,
        Default::default(),
        ApiMetrics::default(),
    ))
}

async fn borrow(pool: &Arc<Sessions>) -> (Session, ClientId) {
    let headers = HeaderMap::from_iter([(HOST, "localhost".parse().unwrap())]);
    let rights = Rights::authenticate(&headers, None, &[], Some([127, 0, 0, 1].into())).unwrap();
    let session = pool.begin(&rights).await.unwrap();
    let id = session.with_session(|session| session.setup().client);
    (session, id)
}

/// In the pool, it would keep a large answer in memory until its next use.
#[tokio::test]
async fn session_of_a_cancelled_query_is_closed() {
    let pool = pool();
    let (_, first) = borrow(&pool).await;
    let (mut session, second) = borrow(&pool).await;
    let query = ErasedQuery::new::<Store>(StoreQuery::Lookup("door".into()));

    assert!(session.send_query(Operation::Query(query)).now_or_never().is_none());
    drop(session);

    let (_, third) = borrow(&pool).await;
    assert_eq!([second == first, third == first], [true, false]);
}

#[tokio::test]
async fn shared_catch_up_continues_without_its_request() {
    let pool = pool();
    let (session, first) = borrow(&pool).await;

    assert!(session.share_catch_up(None).now_or_never().is_none());

    let (_, second) = borrow(&pool).await;
    assert_ne!(second, first, "the catch-up has ended, and has returned its session");
}

#[tokio::test]
async fn update_keeps_the_memory_of_its_body() {
    let (session, _) = borrow(&pool()).await;
    let quota = Quota::new(4);
    let memory = BodyMemory { _permit: Arc::new(quota.try_acquire("shop", 3).unwrap()) };
    let update = Operation::Update(ErasedOp::new::<Store>(StoreOp::Delete("door".into())));

    assert!(session.send_update(update, Some(memory)).now_or_never().is_none());

    assert!(quota.try_acquire("shop", 1).is_none());
}
