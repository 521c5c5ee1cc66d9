//! An in-memory cluster whose faults a test injects by hand. Random faults are left to the simulator, and
//! trying all interleavings to `Check`.

use super::{network::Network, world::World};
use chinwag_node::{
    client::Route,
    config::Config,
    protocol::{DurableState, ErasedService, ServiceVTable},
    transport::Clock,
};
use chinwag_proto::{causal::ReplicaId, service::Service, storage::encoding::Origin};
use chinwag_runtime::client::{Client, blocking};
use chinwag_service::dynamic::{DigestComparison, erased::EarlierVersion};
use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

/// The time in which a new cluster becomes ready.
const STARTUP_TIME: Duration = Duration::from_secs(1);

/// How long [`Cluster::assert_converged`] waits, and how often it checks.
const CONVERGENCE_MAX: Duration = Duration::from_secs(60);
const CONVERGENCE_POLL: Duration = Duration::from_millis(10);

/// A cluster in memory, for the tests of an application. Needs the feature `testing`.
///
/// It runs the same replicas and clients as a deployment, without sockets and files. Its time is virtual: it
/// passes only while a client waits, and in [`Cluster::advance`]. So a timeout takes no real time, and every
/// run of a test with one thread is the same, also with `post` and with a [`Lease`](crate::Lease).
///
/// ```
/// use chinwag::{services::Counter, testing::Cluster};
///
/// let cluster = Cluster::<Counter>::new(3);
/// cluster.isolate(0);
/// cluster.client_at(0).update(5)?;
/// assert_eq!(cluster.client_at(1).query(())?, 0);
/// cluster.heal();
/// cluster.assert_converged();
/// assert_eq!(cluster.client_at(1).query(())?, 5);
/// # Ok::<(), chinwag::ClientError>(())
/// ```
///
/// # Async tests
///
/// A cluster that is created inside a tokio runtime follows the clock of that runtime, and has only async
/// clients. Pause the clock with `#[tokio::test(start_paused = true)]`, or a timeout takes real time. Wait
/// with `tokio::time::sleep`, because no task runs during [`Cluster::advance`], not even the task that renews
/// a lease.
///
/// # Threads
///
/// Any thread can use the cluster and its clients. Virtual time is no faster than real time while another
/// thread does other work, for up to one second after the last request of that thread. The cluster
/// knows nothing of a thread before its first use, so wait for the updates of a new thread without a timeout.
///
/// # Panics
///
/// All methods panic if a replica's number is out of range, or if a replica stops with an error.
pub struct Cluster<S: Service>(Arc<Network>, PhantomData<fn() -> S>);

impl<S: Service> Cluster<S> {
    /// Starts a cluster with 1 to 16 replicas, and waits until it is ready.
    pub fn new(replicas: u16) -> Self {
        let world = World::new(ServiceVTable::for_service::<S>(), replicas);
        let cluster = Self(Network::start(world), PhantomData);
        cluster.advance(STARTUP_TIME);
        cluster
    }

    /// Returns the settings with which clients and leases in this process reach the cluster.
    pub fn config(&self) -> Config {
        let shared = self.0.world().nodes[0].config.shared();
        Config { network: Some(self.0.clone()), ..shared }
    }

    /// Begins a blocking session that selects its replicas itself.
    pub fn client(&self) -> blocking::Client<S> {
        blocking::Client::connect(&self.config()).expect("the client needs no socket and no key")
    }

    /// Begins a session for an [async test](Cluster#async-tests).
    pub async fn async_client(&self) -> Client<S> {
        let client = Client::connect(&self.config()).await;
        client.expect("the client needs no socket and no key")
    }

    /// Begins a blocking session that uses only this replica.
    pub fn client_at(&self, replica: u16) -> blocking::Client<S> {
        // Panic early if the replica does not exist.
        self.0.world().node(replica);
        let client = self.client();
        client.set_route(Route::Only(ReplicaId(replica)));
        client
    }

    /// Separates a replica from all others. Clients still reach it.
    pub fn isolate(&self, replica: u16) {
        self.partition(&[replica]);
    }

    /// Separates these replicas from all others, but not from each other. Clients still reach all of them.
    pub fn partition(&self, replicas: &[u16]) {
        let world = &mut self.0.world();
        let side = world.unique_number();
        for replica in replicas {
            world.node(*replica).side = side;
        }
    }

    /// Ends all partitions.
    pub fn heal(&self) {
        for node in &mut self.0.world().nodes {
            node.side = 0;
        }
    }

    /// Stops a replica immediately. It keeps the data that it has stored.
    pub fn crash(&self, replica: u16) {
        self.0.world().crash(replica);
    }

    /// Restarts a replica from its stored data. If the replica is running, it is crashed first.
    pub fn restart(&self, replica: u16) {
        let world = &mut self.0.world();
        world.crash(replica);
        world.start(replica);
    }

    /// Restarts a replica with a later version of the service, which migrates its data.
    ///
    /// Returns the same cluster with the types of that version, for its clients and values. `self` still
    /// makes clients of the earlier version.
    ///
    /// # Panics
    ///
    /// If `New` has another name, or cannot migrate the data of the replica.
    pub fn upgrade<New: Service>(&self, replica: u16) -> Cluster<New> {
        assert_eq!(New::name(), S::name(), "all versions of a service have one name");

        let world = &mut self.0.world();
        world.crash(replica);
        let migrated = world.migrate(replica, ServiceVTable::for_service::<New>());
        migrated.unwrap_or_else(|reason| panic!("rm{replica} cannot start: {reason}"));
        world.start(replica);
        Cluster(Arc::clone(&self.0), PhantomData)
    }

    /// Sets the one-way latency of future messages between replicas. The default is 1 ms. Messages to and
    /// from clients always take 1 ms.
    pub fn set_delay(&self, delay: Duration) {
        self.0.world().delay = delay;
    }

    /// Advances virtual time, which has a resolution of one millisecond.
    pub fn advance(&self, time: Duration) {
        self.0.advance(time);
    }

    /// Returns the virtual time since the start.
    pub fn now(&self) -> Duration {
        self.0.now()
    }

    /// Returns a copy of the value of a running replica. The copy is migrated if the replica has an earlier
    /// version of the service.
    ///
    /// # Panics
    ///
    /// If the replica is down, or has a later version.
    pub fn value(&self, replica: u16) -> S {
        let world = &mut self.0.world();
        world.node(replica);

        let found = world.running().find(|(id, _)| id.0 == replica);
        let (_, state) = found.unwrap_or_else(|| panic!("rm{replica} is down"));
        migrated_value(ServiceVTable::for_service::<S>(), state).into_typed::<S>()
    }

    /// Waits until all running replicas have applied the same updates, and compares them.
    ///
    /// During an upgrade, old replicas may be unable to read the updates of new ones. The method does not
    /// wait for those updates, and compares an old replica with a new one only if they have applied the same
    /// updates.
    ///
    /// # Panics
    ///
    /// If convergence takes a virtual minute, if two replicas differ in an answer to a query of
    /// [`Service::samples`], or if they differ in the data that [`Service::comparable`] selects.
    #[track_caller]
    pub fn assert_converged(&self) {
        let end = self.now() + CONVERGENCE_MAX;
        while !has_converged(&self.0.world()) {
            if self.now() >= end {
                let world = &self.0.world();
                let applied: Vec<_> =
                    world.running().map(|(id, state)| (id, state.value_ts())).collect();
                panic!(
                    "the replicas have applied different updates: {applied:?}. Call `heal` first"
                );
            }
            self.advance(CONVERGENCE_POLL);
        }

        let world = &self.0.world();
        for (one, first) in world.running() {
            let mut later = world.running().filter(|(other, _)| *other > one);
            if let Some(other) = later.find(|(_, second)| second.value_ts() == first.value_ts()) {
                assert_same((one, first), other);
            }
        }
    }
}

impl<S: Service> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("service", &S::name()).finish_non_exhaustive()
    }
}

/// Returns the version of the service that a replica runs.
fn version(replica: &DurableState) -> u32 {
    replica.value().service().version
}

/// Returns whether each running replica has all updates that it can read.
fn has_converged(world: &World) -> bool {
    let all = || world.running().map(|(_, replica)| replica);
    all().all(|one| {
        let mut readable = all().filter(|other| version(other) <= version(one));
        // At an old replica, an update may stay pending because it depends on an unreadable update from a new
        // replica.
        let may_wait = all().any(|other| version(other) > version(one));
        readable.all(|other| one.replica_ts().covers(other.replica_ts()))
            && (may_wait || one.pending_count() == 0)
    })
}

/// Returns the value of a replica with the types of this version of the service.
fn migrated_value(service: &'static ServiceVTable, replica: &DurableState) -> ErasedService {
    let found = version(replica);
    if found == service.version {
        return replica.value().clone();
    }

    let Some(earlier) = EarlierVersion::find(service, found) else {
        panic!("the replica has version {found}: use the cluster that `upgrade` has returned")
    };
    // A compatible version has its own Rust types, and reads the bytes of the earlier one.
    let stored = replica
        .value()
        .encode()
        .and_then(|bytes| earlier.vtable().take(&bytes, Origin::Replica).map(|(value, _)| value));
    let stored = stored.unwrap_or_else(|reason| panic!("version {found} cannot be read: {reason}"));

    earlier.migrations().fold(stored, |value, (migrate, _)| migrate(value))
}

/// Compares two replicas that have applied the same updates.
#[track_caller]
fn assert_same(
    (one, first): (ReplicaId, &DurableState),
    (other, second): (ReplicaId, &DurableState),
) {
    let service = std::cmp::max_by_key(first, second, |state| version(state)).value().service();
    let values = [first, second].map(|replica| migrated_value(service, replica));

    for query in service.samples().queries {
        let [a, b] = values.each_ref().map(|value| value.answer(&query));
        assert!(
            a == b || format!("{a:?}") == format!("{b:?}"),
            "after the same updates, {one:?} answers {query:?} with {a:?}, and {other:?} with {b:?}"
        );
    }

    let digests = values.each_ref().map(|value| {
        let digest = value.digest(first.value_ts());
        digest.unwrap_or_else(|error| panic!("`comparable` fails for {value:?}: {error}"))
    });
    if let [Some(a), Some(b)] = digests {
        assert!(
            a.compare(&b) != DigestComparison::Different,
            "after the same updates, {one:?} has {:?}, and {other:?} has {:?}",
            values[0],
            values[1]
        );
    }
}
