//! Tests that slow disks and many clients make the cluster slow, and do no other harm.
#![cfg(target_env = "gnu")]

use super::{
    deployment::{Deployment, FULL_TOKEN},
    seeds::seed,
};
use crate::{changes::failing_calls::compile_library, common::processes::TIMEOUT};
use std::{fs, thread, time::Instant};
use ureq::Agent;

/// The time that each sync of a journal takes.
const SYNC_MS: u64 = 500;

/// The number of clients, which are spread over two members.
const CLIENTS: usize = 256;

/// The number of writes of each client. Together they wait longer than a peer may stay silent.
const PUTS: usize = 3;

/// A write needs a status request and an update. The rest is for retries on a machine that is itself
/// overloaded.
const REQUESTS_PER_PUT_MAX: f64 = 5.0;

#[test]
fn slow_disks_cause_no_retries_or_lost_members() {
    let disks = tempfile::tempdir().unwrap();
    compile_library(disks.path());
    let slow = disks.path().join("slow");
    let environment = vec![
        ("LD_PRELOAD", disks.path().join("library").into()),
        ("SLOW_WHILE", slow.clone().into()),
        ("SLOW_MS", SYNC_MS.to_string().into()),
    ];
    let mut deployment = Deployment::start_with(seed(), environment);
    let urls = deployment.present_urls().lock().unwrap().clone();
    let token = put(&new_agent(), &urls[0], "first", None);
    deployment.wait_until_settled();
    deployment.new_logs();

    fs::write(&slow, "").unwrap();
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let url = &urls[client % 2];
            let mut token = token.clone();
            scope.spawn(move || {
                let agent = new_agent();
                for number in 0..PUTS {
                    token = put(&agent, url, &format!("{client}/{number}"), Some(&token));
                }
            });
        }
    });
    fs::remove_file(&slow).unwrap();

    let logs = deployment.new_logs();
    let lost: Vec<_> = logs.lines().filter(|line| line.contains("no contact with")).collect();
    assert_eq!(lost, [""; 0]);
    let requests_per_put = count_requests(&deployment) / (CLIENTS * PUTS) as f64;
    assert!(requests_per_put <= REQUESTS_PER_PUT_MAX, "{requests_per_put} requests for each put");
    for data in deployment.read_replicas() {
        assert_eq!(data.len(), 1 + CLIENTS * PUTS);
    }
}

/// Returns how many updates and status requests the members have received, from clients and from each other.
fn count_requests(deployment: &Deployment) -> f64 {
    let mut count = 0.0;
    for machine in deployment.replicas() {
        let metrics = deployment.metrics(machine);
        for kind in ["update", "status_request"] {
            let name = format!("chinwag_messages_received_total{{kind=\"{kind}\"}}");
            count += metrics.get(&name).unwrap_or(&0.0);
        }
    }
    count
}

fn new_agent() -> Agent {
    Agent::config_builder().timeout_global(Some(TIMEOUT)).proxy(None).build().new_agent()
}

/// Writes a key, and returns the session token. Retries after a timeout of the server, because a busy machine
/// may be too slow for it.
fn put(agent: &Agent, url: &str, key: &str, token: Option<&str>) -> String {
    let end = Instant::now() + TIMEOUT;
    loop {
        let mut request = agent
            .put(format!("{url}/v1/kv/{key}"))
            .header("Authorization", format!("Bearer {FULL_TOKEN}"));
        if let Some(token) = token {
            request = request.header("Chinwag-Session", token);
        }

        match request.send("value") {
            Ok(mut response) => {
                response.body_mut().read_to_string().unwrap();
                return response.headers()["Chinwag-Session"].to_str().unwrap().into();
            }
            Err(ureq::Error::StatusCode(429 | 503 | 504)) if Instant::now() < end => {}
            Err(error) => panic!("cannot put {key} at {url}: {error}"),
        }
    }
}
