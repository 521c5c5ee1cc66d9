//! Connects a production session to the simulated network. Every client process of an end-to-end run reaches
//! the cluster this way.

use super::Replicas;
use crate::{
    cluster::{clients::ClientProcess, node_address},
    machine::{ClusterConfig, Node},
    plan::STORE,
};
use chinwag_model_catalogue::model::ServiceKind;
use chinwag_node::{
    client::{
        ClientError, ClientSetup, Operation, OperationId, Output, Session,
        pool::{ANSWER_TIMEOUT, Reusable},
    },
    protocol::ServiceVTable,
    wire::{Codec, Packet, SessionToken},
};
use chinwag_proto::{
    Message,
    causal::{ClientId, ReplicaId, RequestId},
    membership::Membership,
};
use std::{net::SocketAddr, time::Duration};

/// The result of an operation of a session.
pub(super) type Completed = Result<Output, ClientError>;

/// A session that runs one operation at a time. Like the session of a real program, it reads its socket and
/// its clock only during an operation.
pub(super) struct Connection {
    pub session: Session,
    id: ClientId,
    address: SocketAddr,
    /// The operation in progress.
    running: Option<OperationId>,
    /// The error of an operation that could not begin.
    rejected: Option<ClientError>,
    /// The time of the last input.
    now: Duration,
    attempts: UpdateAttempts,
    codec: Codec,
}

/// The attempts to send the session's latest update, as observed at its socket.
#[derive(Clone, Copy, Default)]
pub(super) struct UpdateAttempts {
    id: Option<RequestId>,
    pub sent: u32,
    refused: u32,
    /// Whether an attempt was a checked update, which a replica refuses if the session has missed a value
    /// that the update should replace.
    pub is_checked: bool,
    /// Whether an attempt began although an earlier one had not been refused, as happens after a timeout.
    pub have_overlapped: bool,
}

impl UpdateAttempts {
    /// Notes a message that the session sends or receives.
    fn note(&mut self, codec: &Codec, bytes: &[u8]) {
        let Ok((header, Packet::Message(message))) = codec.decode_with_header(bytes) else {
            return;
        };

        match message {
            Message::Update(update) => {
                if self.id != Some(update.id) {
                    *self = Self { id: Some(update.id), ..Self::default() };
                }
                self.is_checked |= header.is_checked;
                self.have_overlapped |= self.refused < self.sent;
                self.sent += 1;
            }
            Message::Refused { id, .. } if self.id == Some(id) => self.refused += 1,
            _ => {}
        }
    }
}

impl Connection {
    /// Opens a new session on this machine.
    pub fn open(cluster: &mut Replicas, machine: u16) -> Self {
        Self::open_with(cluster, machine, cluster.config.service)
    }

    /// Opens a new session for a program that was built with this version of the service.
    pub fn open_with(
        cluster: &mut Replicas,
        machine: u16,
        service: &'static ServiceVTable,
    ) -> Self {
        // The clients' config file lists the founding members. The operator updates it only when none of them
        // is a running member any more.
        let mut listed: Vec<_> = cluster.config.membership.members().collect();
        if !listed.iter().any(|id| is_running_member(cluster, &cluster.nodes[id.index()])) {
            listed = cluster
                .configuration
                .members()
                .map(|(_, member)| cluster.node_of(member).id)
                .collect();
        }
        let membership = Membership::new(listed.len() as u16);

        // The file also lists the running read replicas.
        for node in &cluster.nodes {
            if node.is_on
                && node.name.is_none()
                && !node.is_applying()
                && !listed.contains(&node.id)
            {
                listed.push(node.id);
            }
        }

        let config = ClusterConfig { service, membership, ..cluster.config };
        Self::with_list(cluster, machine, config, listed)
    }

    /// Opens a new session that reaches the cluster only through the member on this machine.
    pub fn open_in_member(cluster: &mut Replicas, machine: u16, member: ReplicaId) -> Self {
        let count = cluster.config.membership.replicas.max(member.0 + 1);
        let listed = vec![ReplicaId(machine); count.into()];
        let config = ClusterConfig { membership: Membership::new(count), ..cluster.config };
        let mut connection = Self::with_list(cluster, machine, config, listed);
        connection.session.bind_to_member(member);
        connection
    }

    /// Opens a session on `machine` whose config file lists the replicas on the machines `listed`.
    fn with_list(
        cluster: &mut Replicas,
        machine: u16,
        config: ClusterConfig,
        listed: Vec<ReplicaId>,
    ) -> Self {
        let (id, address) = cluster.open_socket(machine);
        let setup = ClientSetup {
            client: id,
            give_up_after: ANSWER_TIMEOUT,
            replicas: listed.into_iter().map(|id| Some(node_address(id))).collect(),
            ..ClientProcess::new(machine).setup(&cluster.plan, &config)
        };

        let mut session = Session::new(setup, config.membership.zero());
        // Fetch the latest timestamp before the first update. Only the store and the registers also need that
        // before later updates.
        session.build_on_latest(true);
        session.begin_at_nearest();
        if ![STORE, ServiceKind::Registers].contains(&cluster.plan.service) {
            session.replace_only_seen();
        }

        let now = Duration::from_micros(cluster.now);
        Self {
            session,
            id,
            address,
            running: None,
            rejected: None,
            now,
            attempts: UpdateAttempts::default(),
            codec: config.codec(),
        }
    }

    /// Begins an operation, whose result comes from [`Connection::poll`].
    pub fn submit(&mut self, cluster: &mut Replicas, operation: Operation) {
        self.now = Duration::from_micros(cluster.now);
        if matches!(operation, Operation::CatchUp(..) | Operation::Synchronize)
            || self.session.expects_messages()
        {
            self.receive(cluster);
        }

        match self.session.submit(self.now, operation) {
            Ok(id) => self.running = Some(id),
            Err(error) => self.rejected = Some(error),
        }
    }

    /// Handles the messages and timers, and returns the result of the operation if it has ended.
    pub fn poll(&mut self, cluster: &mut Replicas) -> Option<Completed> {
        if let Some(error) = self.rejected.take() {
            return Some(Err(error));
        }
        let running = self.running?;

        self.receive(cluster);
        if self.session.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.session.measure_links(cluster.links_of(self.address));
            self.session.handle_timeout(self.now);
        }
        while let Some(transmit) = self.session.poll_transmit() {
            self.attempts.note(&self.codec, &transmit.bytes);
            cluster.send(self.address, transmit.to, transmit.bytes);
        }

        let completion = self.session.poll_completion()?;
        assert_eq!(completion.id, running, "a session completes only the submitted operation");
        self.running = None;
        Some(completion.result)
    }

    /// Handles the messages that wait in the socket.
    fn receive(&mut self, cluster: &mut Replicas) {
        self.now = Duration::from_micros(cluster.now);
        while let Some((from, bytes)) = cluster.receive(self.address) {
            self.attempts.note(&self.codec, &bytes);
            self.session.handle_message_from(self.now, from, &bytes);
        }
    }

    /// Gives up the running operation, as dropping its future does.
    pub fn cancel(&mut self, cluster: &Replicas) {
        self.now = Duration::from_micros(cluster.now);
        self.rejected = None;
        if let Some(running) = self.running.take() {
            self.session.cancel(self.now, running);
            self.session.poll_completion().expect("a cancelled operation ends immediately");
        }
    }

    /// Returns whether the session knows no address of a present member, so that it cannot find the cluster.
    pub fn is_stranded(&self, cluster: &Replicas) -> bool {
        let known = self.session.known_replicas();
        let is_known = |address: &String| known.iter().any(|one| one.address == *address);
        !cluster.configuration.members().any(|(_, member)| is_known(&member.address))
    }

    /// Returns the session's token if the cluster has refused the session for good with this result.
    pub fn refused_token(&self, result: &Completed) -> Option<SessionToken> {
        let (Err(ClientError::Refused(reason))
        | Err(ClientError::OutcomeUnknown { refused: Some(reason), .. })) = result
        else {
            return None;
        };
        reason.ends_session().then(|| self.session.token())
    }

    pub fn update_attempts(&self) -> UpdateAttempts {
        self.attempts
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_none() && self.rejected.is_none()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let deadline = self.running.and(self.session.next_deadline())?;
        u64::try_from(deadline.as_nanos().div_ceil(1_000)).ok()
    }

    pub fn close(self, cluster: &mut Replicas) {
        cluster.external_clients.remove(&self.address);
    }
}

impl Reusable for Connection {
    fn restart(&mut self) {
        self.session.restart(self.now, self.id);
    }
}

fn is_running_member(cluster: &Replicas, node: &Node) -> bool {
    node.is_on && node.name_in(&cluster.configuration).is_some()
}
