//! Sessions that a test drives itself, for the operations that the blocking client does not offer.

use chinwag_harness::blocking::{SharedCluster, Socket};
use chinwag_node::{
    client::{ClientError, ClientSetup, Operation, Output, REQUEST_TIMEOUT, Session},
    transport::{Clock, Transport},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::Service,
};
use chinwag_simulator::cluster::node_address;
use std::time::Duration;

/// Returns a session that is bound to rm1 in a cluster of three, like a session of that member's HTTP API.
pub fn bound_session<S: Service>(cluster: &SharedCluster<S>) -> (Session, Socket<S>) {
    let (mut setup, socket) = cluster.socket(0);
    setup.replicas.fill(Some(node_address(ReplicaId(1))));
    let mut session = Session::new(setup.for_pool(Some(ReplicaId(1))), Timestamp::zero(3));
    session.set_timeout(REQUEST_TIMEOUT);
    (session, socket)
}

/// Returns a session that is configured like that of an application's `Client`, apart from its exact timeout.
pub fn own_session<S: Service>(cluster: &SharedCluster<S>) -> (Session, Socket<S>) {
    let (setup, socket) = cluster.socket(0);
    let zero = setup.codec.membership.zero();
    let setup = ClientSetup::new(setup.client, setup.codec, setup.replicas);
    let mut session = Session::new(setup, zero);
    session.set_timeout(REQUEST_TIMEOUT);
    (session, socket)
}

/// Submits an operation, and drives the session until the operation completes.
pub fn run<S: Service>(
    cluster: &SharedCluster<S>,
    session: &mut Session,
    socket: &mut Socket<S>,
    operation: Operation,
) -> Result<Output, ClientError> {
    session.submit(cluster.now(), operation)?;

    loop {
        send(session, socket);
        if let Some(completion) = session.poll_completion() {
            return completion.result;
        }
        receive(cluster, session, socket);
    }
}

/// Sends the messages that the session has queued.
pub fn send<S: Service>(session: &mut Session, socket: &mut Socket<S>) {
    while let Some(transmit) = session.poll_transmit() {
        socket.send(transmit.to.into(), transmit.bytes).unwrap();
    }
}

/// Passes the next message to the session, or checks its timers after 10 ms without one.
pub fn receive<S: Service>(
    cluster: &SharedCluster<S>,
    session: &mut Session,
    socket: &mut Socket<S>,
) {
    session.measure_links(|to| socket.link(to));
    match socket.receive(Duration::from_millis(10)).unwrap() {
        Some((from, bytes)) => {
            session.handle_message(cluster.now(), Some(from.socket.into()), &bytes)
        }
        None => session.handle_timeout(cluster.now()),
    }
}
