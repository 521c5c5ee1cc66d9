//! Connects a production session to the simulated network. Every client process of an end-to-end run reaches
//! the cluster this way.

use super::Replicas;
use crate::{
    cluster::node_address,
    machine::{ClusterConfig, Node},
    plan::STORE,
};
use chinwag_model_catalogue::model::ServiceKind;
use chinwag_node::{
    client::{
        ClientError, ClientSetup, Completion, Operation, OperationId, Output, Session, SessionKind,
        pool::Reusable,
    },
    protocol::ServiceVTable,
    wire::{Codec, Packet, SessionToken},
};
use chinwag_proto::{
    Message, Refusal,
    causal::{ClientId, ReplicaId, RequestId},
    membership::Membership,
};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

/// Returns the kind of session for the subscriber or lock holder with this number. The second one keeps its
/// dependencies, like a program that has passed a token, so that the oracle sees why it is refused.
pub(super) fn session_kind(number: u16) -> SessionKind {
    if number == 1 { SessionKind::Named } else { SessionKind::Own }
}

/// The result of an operation of a session.
pub(super) type Completed = Result<Output, ClientError>;

/// A session and its socket. Like the session of a real program, it reads its socket and its clock only
/// during an operation.
pub(super) struct Connection {
    pub session: Session,
    id: ClientId,
    address: SocketAddr,
    /// The operations in progress.
    open: BTreeSet<OperationId>,
    /// The error of an operation that could not begin.
    rejected: Option<ClientError>,
    /// The time of the last input.
    now: Duration,
    attempts: UpdateAttempts,
    /// The requests that a replica has refused for a reason that ends their retries.
    refused_finally: BTreeSet<RequestId>,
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

impl Connection {
    /// Opens a new session on this machine, with the settings that a program gets by default.
    pub fn open(cluster: &mut Replicas, machine: u16) -> Self {
        Self::open_with(cluster, machine, cluster.config.service, |setup| setup)
    }

    /// Opens a new session for a program that was built with this version of the service, and that changes
    /// the default settings with `adapt`.
    pub fn open_with(
        cluster: &mut Replicas,
        machine: u16,
        service: &'static ServiceVTable,
        adapt: impl FnOnce(ClientSetup) -> ClientSetup,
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
        Self::with_list(cluster, machine, config, listed, adapt)
    }

    /// Opens a new session that reaches the cluster only through the member on this machine.
    pub fn open_in_member(cluster: &mut Replicas, machine: u16, member: ReplicaId) -> Self {
        let count = cluster.config.membership.replicas.max(member.0 + 1);
        let listed = vec![ReplicaId(machine); count.into()];
        let config = ClusterConfig { membership: Membership::new(count), ..cluster.config };
        Self::with_list(cluster, machine, config, listed, |setup| setup.for_pool(Some(member)))
    }

    /// Opens a session on `machine` whose config file lists the replicas on the machines `listed`.
    fn with_list(
        cluster: &mut Replicas,
        machine: u16,
        config: ClusterConfig,
        listed: Vec<ReplicaId>,
        adapt: impl FnOnce(ClientSetup) -> ClientSetup,
    ) -> Self {
        let (id, address) = cluster.open_socket(machine);
        let replicas = listed.into_iter().map(|id| Some(node_address(id))).collect();
        let setup = ClientSetup {
            update_copies: cluster.plan.settings.copies as u16,
            // The ledger cannot pass on this constant of the service that it wraps.
            replaces_latest: [STORE, ServiceKind::Registers].contains(&cluster.plan.service),
            ..ClientSetup::new(id, config.codec(), replicas)
        };
        let session = Session::new(adapt(setup), config.membership.zero());

        let now = Duration::from_micros(cluster.now);
        Self {
            session,
            id,
            address,
            open: BTreeSet::new(),
            rejected: None,
            now,
            attempts: UpdateAttempts::default(),
            refused_finally: BTreeSet::new(),
            codec: config.codec(),
        }
    }

    /// Begins the only operation, whose result comes from [`Connection::poll`].
    pub fn submit(&mut self, cluster: &mut Replicas, operation: Operation) {
        self.rejected = self.begin(cluster, operation).err();
    }

    /// Handles the messages and timers, and returns the result of the only operation if it has ended.
    pub fn poll(&mut self, cluster: &mut Replicas) -> Option<Completed> {
        if let Some(error) = self.rejected.take() {
            return Some(Err(error));
        }
        Some(self.poll_completion(cluster)?.result)
    }

    /// Gives up the only operation, and ignores its result.
    pub fn cancel(&mut self, cluster: &Replicas) {
        self.rejected = None;
        self.now = Duration::from_micros(cluster.now);
        if let Some(id) = self.open.pop_first() {
            self.cancel_operation(cluster, id);
            self.session.poll_completion().expect("a cancelled operation ends immediately");
        }
    }

    /// Begins an operation beside the open ones. Its result comes from [`Connection::poll_completion`].
    pub fn begin(
        &mut self,
        cluster: &mut Replicas,
        operation: Operation,
    ) -> Result<OperationId, ClientError> {
        self.now = Duration::from_micros(cluster.now);
        if matches!(operation, Operation::CatchUp(..) | Operation::Synchronize)
            || self.session.expects_messages()
        {
            self.receive(cluster);
        }

        let id = self.session.submit(self.now, operation)?;
        self.open.insert(id);
        Ok(id)
    }

    /// Handles the messages and timers, and returns the next operation that has ended.
    pub fn poll_completion(&mut self, cluster: &mut Replicas) -> Option<Completion> {
        if self.open.is_empty() {
            return None;
        }

        self.receive(cluster);
        if self.session.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.session.measure_links(cluster.links_of(self.address));
            self.session.handle_timeout(self.now);
        }
        while let Some(transmit) = self.session.poll_transmit() {
            self.note(&transmit.bytes);
            cluster.send(self.address, transmit.to, transmit.bytes);
        }

        let completion = self.session.poll_completion()?;
        assert!(self.open.remove(&completion.id), "a session completes only open operations");
        Some(completion)
    }

    /// Gives up an operation, as dropping its future does.
    pub fn cancel_operation(&mut self, cluster: &Replicas, id: OperationId) {
        self.now = Duration::from_micros(cluster.now);
        self.session.cancel(self.now, id);
    }

    /// Handles the messages that wait in the socket.
    fn receive(&mut self, cluster: &mut Replicas) {
        self.now = Duration::from_micros(cluster.now);
        while let Some((from, bytes)) = cluster.receive(self.address) {
            self.note(&bytes);
            self.session.handle_message(self.now, Some(from.into()), &bytes);
        }
    }

    /// Notes a message that the session sends or receives.
    fn note(&mut self, bytes: &[u8]) {
        let Ok((header, Packet::Message(message))) = self.codec.decode_with_header(bytes) else {
            return;
        };

        let attempts = &mut self.attempts;
        match message {
            Message::Update(update) => {
                if attempts.id != Some(update.id) {
                    *attempts = UpdateAttempts { id: Some(update.id), ..UpdateAttempts::default() };
                }
                attempts.is_checked |= header.is_checked;
                attempts.have_overlapped |= attempts.refused < attempts.sent;
                attempts.sent += 1;
            }
            Message::Refused { id, reason } => {
                attempts.refused += u32::from(attempts.id == Some(id));
                if matches!(
                    reason,
                    Refusal::ServiceFailed | Refusal::Invalid | Refusal::OutsideWindow { .. }
                ) {
                    self.refused_finally.insert(id);
                }
            }
            _ => {}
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

    /// Returns whether later requests may overtake this update, because it has got one of the refusals that
    /// [`ClientError::OutcomeUnknown`] lists. If another copy was lost, no retry could ever show that the
    /// update has no effect, so the session would wait forever.
    pub fn may_overtake(&self, id: RequestId) -> bool {
        self.refused_finally.contains(&id)
    }

    pub fn is_idle(&self) -> bool {
        self.open.is_empty() && self.rejected.is_none()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        if self.open.is_empty() {
            return None;
        }
        let deadline = self.session.next_deadline()?;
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
