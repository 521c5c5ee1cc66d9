//! The interface through which a simulated cluster reports its steps and has them checked.
//!
//! [`full`] checks every property of the models. End-to-end runs and scripted tests make their own checks,
//! and so use [`Unchecked`].

pub mod full;

use crate::{
    driver::Driver,
    machine::{ClusterConfig, Messages},
    plan::{Action, Plan},
};
use chinwag_node::{
    client::ClientSetup,
    protocol::{Change, ErasedOp, ReplicaState, ServiceVTable},
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId},
    service::Service,
};
use std::{marker::PhantomData, time::Duration};

/// A simulated client: a production session, and a record of what it has requested and observed.
pub trait Workload {
    /// Returns the simulated application (see `driver.rs`), which owns the client's session.
    fn driver(&mut self) -> &mut Driver;

    /// Processes the results that the client's session has produced since the last call.
    fn poll(&mut self, now: Duration);

    /// Starts a request, or a message to another client.
    fn start_action(&mut self, now: Duration, action: Action);

    /// Receives a message from another client. `bytes` is the whole encoded message, and `body` its content.
    fn on_client_message(&mut self, now: Duration, from: ClientId, body: &[u8], bytes: &[u8]);

    /// Ends the client's process. Another one continues the session, and outstanding requests are abandoned.
    fn restart(&mut self, now: Duration, setup: ClientSetup);

    /// Returns the number of requests that the client has not sent, or that have no result.
    fn pending_count(&self) -> usize;

    /// Returns whether all requests have a result.
    fn is_idle(&self) -> bool {
        self.pending_count() == 0
    }
}

/// Describes how a host, which runs one replica, has handled one batch of inputs.
pub struct HostStep<'a> {
    /// The replica.
    pub me: ReplicaId,
    /// The replica's state after the step.
    pub state: &'a ReplicaState,
    /// The messages that the replica received and sent.
    pub messages: &'a Messages,
    /// The batches of journal entries that the host passed to its storage.
    pub written: &'a [Vec<Change>],
    /// Whether the disk has reported all written data as synced.
    pub synced: bool,
    /// Whether the written data is really synced. This differs from `synced` if the disk fakes its syncs.
    pub truly_synced: bool,
    /// Whether the host stopped with an error. If so, it sent nothing, and any part of `written` may be on
    /// disk.
    pub stopped: bool,
}

/// The verdict on the state that a replica has recovered after a power loss or the end of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The state contains all updates that the replica has mentioned to others.
    Complete,
    /// The state lacks updates that the replica has mentioned to others.
    Incomplete,
    /// The replica never had this state.
    Unknown,
}

/// The moment at which a run is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckPhase {
    /// After an event.
    Any,
    /// When all replicas should be equal, although some links are severed.
    Converged,
    /// When all replicas should be equal, with no work left.
    End,
}

/// Checks a run against the properties of the protocol. The default methods check nothing.
pub trait Checker {
    /// The replicated service.
    const SERVICE: &'static ServiceVTable;
    /// The type of the clients.
    type Workload: Workload;

    /// Creates a checker before the first event.
    fn new(plan: &Plan, config: &ClusterConfig) -> Self;

    /// Creates this client before its first request.
    fn workload(&self, client: u16, driver: Driver) -> Self::Workload;

    /// Returns an arbitrary operation for an update with false dependencies. The replicas reject such an
    /// update, so the operation is never applied.
    fn any_op(&self) -> Option<ErasedOp> {
        None
    }

    /// Processes a step of a host.
    fn on_step(&mut self, _step: HostStep<'_>) {}

    /// Compares the state with which a host was started with the states that it could have had.
    fn check_recovery(&mut self, _me: ReplicaId, _state: &ReplicaState) -> Recovery {
        Recovery::Complete
    }

    /// Returns the violated property, if any.
    ///
    /// `vanished` marks the clients that have gone away, and so need no answer. `checked` marks the replicas
    /// to check: it is false for those that may have lost state, and true for all at the end of a run.
    fn violation(
        &mut self,
        _workloads: &[Self::Workload],
        _vanished: &[bool],
        _checked: &[bool],
        _phase: CheckPhase,
    ) -> Option<String> {
        None
    }

    /// Returns the number of checks.
    fn checks(&self) -> u64 {
        0
    }
}

/// A checker that checks nothing, for callers that bring their own clients and checks.
pub struct Unchecked<S>(PhantomData<S>);

/// The uninhabited client type of [`Unchecked`].
pub enum NoWorkload {}

impl<S: Service> Checker for Unchecked<S> {
    const SERVICE: &'static ServiceVTable = ServiceVTable::for_service::<S>();
    type Workload = NoWorkload;

    fn new(_: &Plan, _: &ClusterConfig) -> Self {
        Self(PhantomData)
    }

    fn workload(&self, _: u16, _: Driver) -> NoWorkload {
        unreachable!("the plan has no clients")
    }
}

impl Workload for NoWorkload {
    fn driver(&mut self) -> &mut Driver {
        match *self {}
    }

    fn poll(&mut self, _: Duration) {}

    fn start_action(&mut self, _: Duration, _: Action) {}

    fn on_client_message(&mut self, _: Duration, _: ClientId, _: &[u8], _: &[u8]) {}

    fn restart(&mut self, _: Duration, _: ClientSetup) {}

    fn pending_count(&self) -> usize {
        0
    }
}
