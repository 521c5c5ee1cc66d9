//! Tests `/readyz`, pings and the metrics, at replicas and gateways.

use super::common::{Cluster, begin, open_to_all, read_until, send, wait_until};
use crate::{
    http::{Api, Settings, local_replica::LocalReplica},
    net::SystemClock,
    telemetry::{DiskWatch, Metrics, pages::Pages},
};
use chinwag_node::{protocol::ServiceVTable, replica::STALL_MAX};
use chinwag_service::store::Store;
use std::{future::pending, io::BufRead, net::Ipv4Addr, sync::Arc, time::Duration};

fn readiness(cluster: &Cluster, at: usize) -> u16 {
    send(&format!("GET {}", cluster.urls[at].replace("/v1", "/readyz")), &[], b"").status
}

#[test]
fn gateway_is_ready_while_a_replica_answers() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&tokens, "tokens = []").unwrap();
    let mut cluster = Cluster::start::<Store>(1, &open_to_all());
    let gateway = cluster
        .add_gateway::<Store>(&Settings { tokens: Some(tokens.path().into()), ..open_to_all() });
    wait_until("the gateway is ready", || readiness(&cluster, gateway) == 200);

    cluster.stop(0);

    wait_until("the gateway is not ready", || readiness(&cluster, gateway) == 503);
}

/// Clients send this request to tell a silent server from a slow call.
#[test]
fn ping_needs_no_replica() {
    let mut cluster = Cluster::start::<Store>(1, &open_to_all());
    let gateway = cluster.add_gateway::<Store>(&open_to_all());
    cluster.stop(0);

    let ping = send(&format!("HEAD {}/openapi.json", cluster.urls[gateway]), &[], b"");

    assert_eq!(ping.status, 200);
}

fn pages() -> Pages {
    Pages { metrics: Metrics::default(), health: Arc::default(), clock: SystemClock::default() }
}

/// Starts a replica whose API sees a recovering replica with this disk.
fn cluster_with_disk() -> (Cluster, DiskWatch) {
    let pages = pages();
    let disk = pages.metrics.disk.watch.clone();
    (Cluster::start::<Store>(1, &Settings { pages: Some(pages), ..open_to_all() }), disk)
}

#[test]
fn api_of_a_recovering_replica_is_not_ready() {
    let (cluster, _) = cluster_with_disk();

    assert_eq!(readiness(&cluster, 0), 503);
}

#[test]
fn hanging_disk_ends_watches_and_refuses_requests() {
    let (cluster, disk) = cluster_with_disk();
    disk.set_wait(STALL_MAX, STALL_MAX);
    assert_eq!(cluster.ask(0, "PUT kv/a", &[], "1").status, 200, "this disk is only slow");
    let mut watch = begin(&cluster.urls[0], "GET watch?key=a", "", "");
    read_until(&mut watch, "started");

    disk.set_wait(STALL_MAX, Duration::ZERO);
    let refusal = cluster.ask(0, "PUT kv/a", &[], "2");

    assert_eq!((refusal.status, &refusal.body["may_take_effect"]), (503, &false.into()));
    assert_eq!(refusal.header("Chinwag-Service-Version"), "");
    // The last chunk of the response is empty.
    assert!(watch.lines().any(|line| line.unwrap() == "0"));
}

#[tokio::test]
async fn update_that_meets_a_hanging_disk_has_an_unknown_outcome() {
    let pages = pages();
    let hang = async {
        pages.metrics.disk.watch.set_wait(STALL_MAX, Duration::ZERO);
        pending::<()>().await
    };

    let result = LocalReplica::new(&pages).run_unless_hanging(/* is_update */ true, hang).await;

    assert!(result.unwrap_err().may_take_effect);
}

#[test]
fn metrics_count_requests_and_open_watches_without_keys() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let api = Api::new(
        ServiceVTable::for_service::<Store>(),
        cluster.configs[0].clone(),
        &open_to_all(),
        None,
    )
    .unwrap();
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    let servers = [api.listen(any_port).unwrap(), api.serve_metrics(any_port).unwrap()];
    let url = format!("http://{}/v1", servers[0].address());
    let metrics = || send(&format!("GET http://{}/metrics", servers[1].address()), &[], b"");

    for what in ["PUT kv/secret1", "PUT kv/secret2", "GET kv/secret3", "SECRET secret4"] {
        send(&what.replace(' ', &format!(" {url}/")), &[], b"");
    }
    let mut watch = begin(&url, "GET watch?key=secret1", "", "");
    read_until(&mut watch, "started");

    let found = metrics();
    for line in [
        r#"chinwag_api_requests_total{method="PUT",route="/v1/kv/{key}",status="200"} 2"#,
        r#"chinwag_api_requests_total{method="GET",route="/v1/kv/{key}",status="404"} 1"#,
        r#"chinwag_api_requests_total{method="other",route="other",status="404"} 1"#,
        r#"chinwag_api_request_seconds_count{method="PUT",route="/v1/kv/{key}"} 2"#,
        "chinwag_api_watches 1",
    ] {
        assert!(found.text().lines().any(|other| other == line), "{line}: {}", found.text());
    }
    assert!(!found.text().to_lowercase().contains("secret"));
    drop(watch);
    wait_until("the watch has ended", || metrics().text().contains("chinwag_api_watches 0"));
}
