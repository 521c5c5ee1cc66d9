//! The interface of the checkers. `full` checks every property with the model checker's view.
//! End-to-end runs and scripted tests make their own checks, and use [`Unchecked`].

pub mod full;

use crate::{
    driver::Driver,
    node::{ClusterConfig, Messages},
    plan::{Action, Plan},
};
use chinwag_node::{
    protocol::{Change, ErasedOp, ManagerState, ServiceTable},
    session::ClientSetup,
};
use chinwag_proto::{ClientId, ReplicaId, Service};
use std::{marker::PhantomData, time::Duration};

/// A client of a run: a deployed session, and notes about its requests and observations.
pub trait Workload {
    /// Returns its session.
    fn driver(&mut self) -> &mut Driver;

    /// Processes the results of its session.
    fn poll(&mut self, now: Duration);

    /// Starts a request, or a message to another client.
    fn ask(&mut self, now: Duration, action: Action);

    /// Receives a message from another client, which is encoded in these bytes.
    fn hear(&mut self, now: Duration, from: ClientId, body: &[u8], bytes: &[u8]);

    /// Ends the client's process. Another one continues the session, and outstanding requests are abandoned.
    fn renew(&mut self, now: Duration, setup: ClientSetup);

    /// Returns the number of requests that the client has not sent, or that have no result.
    fn left(&self) -> usize;

    /// Returns whether all requests have a result.
    fn is_idle(&self) -> bool {
        self.left() == 0
    }
}

/// The step of a host for a batch of inputs.
pub struct HostStep<'a> {
    /// The replica.
    pub me: ReplicaId,
    /// The replica's state after the step.
    pub state: &'a ManagerState,
    /// The replica's inputs and messages.
    pub messages: &'a Messages,
    /// The changes for its storage.
    pub written: &'a [Vec<Change>],
    /// Whether the disk has reported all written data as synced.
    pub synced: bool,
    /// Whether the written data is really synced.
    pub truly_synced: bool,
    /// Whether it stopped with an error. Then it sends nothing, and any part of the written data can remain.
    pub stopped: bool,
}

/// The recovered state after power loss or the end of a process.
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
pub enum Phase {
    /// After an event.
    Any,
    /// When all replicas should be equal, although some links are severed.
    Converged,
    /// When all replicas should be equal, with no work left.
    End,
}

/// Checks a run by the properties of the protocol. By default, it checks nothing.
pub trait Checker {
    /// The replicated service.
    const SERVICE: &'static ServiceTable;
    /// The type of the clients.
    type Workload: Workload;

    /// Creates a checker before the first event.
    fn new(plan: &Plan, config: &ClusterConfig) -> Self;

    /// Creates this client before its first request.
    fn workload(&self, client: u16, driver: Driver) -> Self::Workload;

    /// The operation of a client that claims false dependencies. The replicas reject it, so it is never
    /// applied.
    fn any_op(&self) -> Option<ErasedOp> {
        None
    }

    /// Processes a step of a host.
    fn on_step(&mut self, _step: HostStep<'_>) {}

    /// Compares the state with which a host was started with the states that it could have had.
    fn check_recovery(&mut self, _me: ReplicaId, _state: &ManagerState) -> Recovery {
        Recovery::Complete
    }

    /// Returns the violated property, if any. `vanished` clients need no answer. `checked` omits replicas
    /// that may have lost state, and contains all replicas at the end.
    fn violation(
        &mut self,
        _callers: &[Self::Workload],
        _vanished: &[bool],
        _judged: &[bool],
        _moment: Phase,
    ) -> Option<String> {
        None
    }

    /// Returns the number of checks.
    fn checks(&self) -> u64 {
        0
    }
}

/// Leaves all checks to the owner of the cluster, and has no clients of a plan.
pub struct Unchecked<S>(PhantomData<S>);

/// The client of a cluster without clients.
pub enum NoWorkload {}

impl<S: Service> Checker for Unchecked<S> {
    const SERVICE: &'static ServiceTable = ServiceTable::of::<S>();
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

    fn ask(&mut self, _: Duration, _: Action) {}

    fn hear(&mut self, _: Duration, _: ClientId, _: &[u8], _: &[u8]) {}

    fn renew(&mut self, _: Duration, _: ClientSetup) {}

    fn left(&self) -> usize {
        0
    }
}
