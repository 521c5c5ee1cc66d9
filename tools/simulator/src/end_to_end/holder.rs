//! Simulates programs that compete for one lock, and checks mutual exclusion and fencing tokens.
//!
//! Each program joins the lock's queue, watches it until its turn comes, renews its lease for a while, and
//! then releases the lock or hangs. The production lease logic makes every decision, and this module only
//! replaces its blocking calls.
//!
//! A lease's *guard* is a condition that holds only while the lease has the lock. Each grant starts a
//! *worker* (`worker.rs`), which sends one write with that guard. An `Entry` is an update of the service in
//! `ledger.rs`.

use super::{
    Replicas,
    connection::{Connection, session_kind},
    oracle::Oracle,
    worker::Worker,
};
use crate::{
    end_to_end::ledger::{Entry, Ledger},
    outcome::Feature,
    plan::{GATEWAYS_MAX, Plan},
    random::Random,
};
use chinwag_model_catalogue::store::LOCK;
use chinwag_node::{
    client::{
        Acknowledged, ClientError, ClientSetup, Operation, Output,
        lease::{Acquisition, AcquisitionStep, HeldLease, LeaseRequest},
    },
    protocol::DurableState,
};
use chinwag_proto::service::Service;
use chinwag_service::store::{Condition, StoreOp, StoreQuery};
use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

/// The longest pause before an attempt, in microseconds.
const PAUSE_MAX: u64 = 1_500_000;

/// The longest time until a waiting program sees the queue again, in microseconds.
const NOTIFICATION_DELAY_MAX: u64 = 200_000;

/// How long a program tries to get the lock, before the next one starts.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(3);

/// The `Instant` that stands for virtual time zero. Only differences from it are used, so runs stay
/// deterministic.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Runs one program after another, each of which tries to take the lock once.
pub(super) struct Holder {
    number: u16,
    random: Random,
    lease: Option<Lease>,
    /// The workers of this lease and of earlier ones.
    workers: Vec<Worker>,
    /// The time of the next request, unless one is running.
    due: u64,
    /// How many more programs may start.
    programs_left: u64,
}

/// One program, from its first attempt to its release.
struct Lease {
    connection: Connection,
    stage: Stage,
    /// The update that awaits its reply.
    request: Option<Entry>,
}

enum Stage {
    /// The program waits for the lock. If `watch_until` is set, it watches the queue until that time, and
    /// then sends its next request.
    Acquiring {
        acquisition: Acquisition,
        before: Baseline,
        watch_until: Option<Instant>,
    },
    Holding {
        holding: Arc<HeldLease>,
        work_ends_at: u64,
        renewed: Instant,
    },
    Releasing,
}

/// The highest fencing token and the number of restores at the time when a program asked for the lock.
#[derive(Clone, Copy, Default)]
struct Baseline {
    fence: u64,
    restores: u64,
}

/// The leases of all programs.
#[derive(Default)]
pub(super) struct Grants {
    /// The highest fencing token so far, which a protected resource would remember.
    fence: u64,
    /// The leases on which their programs still rely.
    held: Vec<(Arc<HeldLease>, Baseline)>,
}

impl Grants {
    /// Returns whether a program still relies on the lease with this guard, and no restore can have lost the
    /// lease. `restores` is the number of restores so far.
    pub fn is_held(&self, cluster: &Replicas, guard: &Condition, restores: u64) -> bool {
        self.held.iter().any(|(holding, baseline)| {
            holding.guard() == *guard
                && holding.is_held(instant(cluster))
                && baseline.restores == restores
        })
    }
}

impl Holder {
    pub fn new(number: u16, plan: &Plan) -> Self {
        let mut random = Random::from_seeds(&[plan.seed, number.into(), 0x10cc]);
        Self {
            number,
            lease: None,
            workers: Vec::new(),
            due: random.below(PAUSE_MAX),
            programs_left: u64::MAX,
            random,
        }
    }

    /// Lets only one further program start.
    pub fn stop(&mut self) {
        self.programs_left = 1;
    }

    pub fn is_busy(&self) -> bool {
        self.lease.is_some() || self.programs_left > 0 || !self.workers.is_empty()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let own = match &self.lease {
            Some(Lease { connection, request: Some(_), .. }) => connection.next_deadline(),
            Some(_) => Some(self.due),
            None => (self.programs_left > 0).then_some(self.due),
        };
        self.workers.iter().filter_map(Worker::next_deadline).chain(own).min()
    }

    pub fn poll(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        let workers = std::mem::take(&mut self.workers).into_iter();
        self.workers = workers.filter_map(|worker| worker.poll(cluster, oracle)).collect();

        let Some(mut lease) = self.lease.take().or_else(|| self.start(cluster)) else { return };
        let mut continues = true;
        if lease.request.is_none()
            && self.due <= cluster.now
            && !self.watch(cluster, oracle, &mut lease)
        {
            continues = self.send(cluster, oracle, &mut lease);
        }

        if let Some(result) = lease.connection.poll(cluster) {
            let entry = lease.request.take().expect("a result follows a request");
            cluster.log(|| format!("holder {} gets {result:?} for {entry:?}", self.number));
            if let Some(token) = lease.connection.refused_token(&result) {
                oracle.on_session_refused(cluster, &[token]);
            }

            let result = result.map(|output| match output {
                Output::Acknowledged(Acknowledged { id, ts, outcome }) => {
                    let outcome =
                        outcome.and_then(|op| Entry::from_erased(&op).store_op().cloned());
                    Acknowledged { id, ts, outcome }
                }
                other => panic!("an update ends with {other:?}"),
            });
            if result.is_ok() {
                oracle.on_acknowledged(&mut cluster.counts, &entry);
            }
            continues = self.on_result(cluster, &mut lease.stage, result);
        }

        if continues {
            self.lease = Some(lease);
        } else {
            lease.connection.close(cluster);
            self.due = cluster.now + self.random.below(PAUSE_MAX);
        }
    }

    /// Starts the next program, if one is due.
    fn start(&mut self, cluster: &mut Replicas) -> Option<Lease> {
        if self.programs_left == 0 || cluster.now < self.due {
            return None;
        }
        self.programs_left -= 1;

        let name = format!("holder {} since {}", self.number, cluster.now);
        let ttl = Duration::from_millis(cluster.plan.settings.lease_ms);
        let acquisition =
            Acquisition::new(instant(cluster), LOCK, name, ttl, Some(ACQUIRE_TIMEOUT));
        let adapt = |setup| ClientSetup {
            kind: session_kind(self.number),
            ..ClientSetup::for_lease(setup)
        };
        let machine = self.number % GATEWAYS_MAX;
        let connection = Connection::open_with(cluster, machine, cluster.config.service, adapt);
        let stage =
            Stage::Acquiring { acquisition, before: Baseline::default(), watch_until: None };
        Some(Lease { connection, stage, request: None })
    }

    /// Simulates a notification about the lock's queue. It reads the queue directly from a random replica
    /// that is recent enough, because the answers of the ledger service do not contain keys.
    ///
    /// Returns false if the program should send a request now.
    fn watch(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, lease: &mut Lease) -> bool {
        let now = instant(cluster);
        let Stage::Acquiring { acquisition, before, watch_until } = &mut lease.stage else {
            return false;
        };
        let Some(until) = watch_until.take().filter(|until| now < *until) else { return false };

        let node = &cluster.nodes[self.random.below(cluster.nodes.len() as u64) as usize];
        let has_seen = |replica: &&DurableState| {
            replica.value_ts().covers(lease.connection.session.seen()) && !node.has_only_summary()
        };
        let replica = node
            .replica()
            .filter(has_seen)
            .filter(|_| before.restores == oracle.members.restores());
        let ledger = replica.map(|replica| Ledger::from_erased(replica.value()));
        let store = ledger.and_then(Ledger::store);
        let answer = store.map(|store| store.answer(&StoreQuery::Lookup(LOCK.into())));

        match answer
            .map_or(AcquisitionStep::Watch(until), |answer| acquisition.on_queue(now, &answer))
        {
            AcquisitionStep::Retry => return false,
            AcquisitionStep::Watch(until) => {
                *watch_until = Some(until);
                self.due = cluster.now + 1 + self.random.below(NOTIFICATION_DELAY_MAX);
            }
            AcquisitionStep::Hold(holding) => {
                let seen = ledger.expect("a replica has shown the queue").applied();
                let turn = oracle.on_grant(holding.fencing_token(), seen);
                let connection = Connection::open(cluster, self.number % GATEWAYS_MAX);
                let sends_at = cluster.now + self.random.below(2 * PAUSE_MAX);
                self.workers.push(Worker::new(connection, holding.guard(), turn, sends_at));

                cluster.counts.add(Feature::Lock);
                check_grant(oracle, now, &holding, *before);
                oracle.grants.held.push((Arc::clone(&holding), *before));

                self.due = cluster.now
                    + holding.time_until_renewal(now).unwrap_or_default().as_micros() as u64;
                let work_ends_at = cluster.now + self.random.below(2 * PAUSE_MAX);
                lease.stage = Stage::Holding { holding, work_ends_at, renewed: now };
            }
        }
        true
    }

    /// Sends the next request. Returns whether the program continues.
    fn send(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, lease: &mut Lease) -> bool {
        let now = instant(cluster);
        let LeaseRequest { op, timeout } = match &mut lease.stage {
            Stage::Acquiring { acquisition, .. } => match acquisition.attempt(now) {
                Ok(request) => request,
                Err(_) => {
                    let Some(request) = acquisition.leave() else { return false };
                    lease.stage = Stage::Releasing;
                    request
                }
            },
            Stage::Holding { holding, work_ends_at, renewed } => match holding.renewal(now) {
                Some(request) if cluster.now < *work_ends_at => {
                    *renewed = now;
                    request
                }
                // The process hangs without releasing the lock. The lease stays in `Grants::held`, because
                // the process could wake up and rely on it until it expires.
                _ if self.random.chance(300) => return false,
                _ => {
                    oracle.grants.held.retain(|(other, _)| !Arc::ptr_eq(other, holding));
                    let request = holding.release();
                    lease.stage = Stage::Releasing;
                    request
                }
            },
            Stage::Releasing => unreachable!("the release is the last request"),
        };

        if let Stage::Acquiring { before, .. } = &mut lease.stage {
            *before = Baseline { fence: oracle.grants.fence, restores: oracle.members.restores() };
        }
        lease.connection.session.set_timeout(timeout);
        let entry = lease.request.insert(oracle.new_lock_update(op));
        lease.connection.submit(cluster, Operation::Update(entry.clone().erased()));
        true
    }

    /// Handles the result of a request. Returns whether the program continues.
    fn on_result(
        &mut self,
        cluster: &mut Replicas,
        stage: &mut Stage,
        result: Result<Acknowledged<StoreOp>, ClientError>,
    ) -> bool {
        let now = instant(cluster);
        self.due = cluster.now;

        match stage {
            Stage::Acquiring { acquisition, watch_until, .. } => {
                match acquisition.on_reply(now, result) {
                    Ok(AcquisitionStep::Watch(until)) => *watch_until = Some(until),
                    Ok(AcquisitionStep::Retry) => {
                        self.due += acquisition.backoff(now).as_micros() as u64
                    }
                    Ok(AcquisitionStep::Hold(_)) => unreachable!("only the queue shows the holder"),
                    Err(_) => return false,
                }
            }
            Stage::Holding { holding, renewed, .. } => {
                if result.is_ok() {
                    cluster.counts.add(Feature::Renewal);
                }
                holding.on_renewal(now, *renewed, result.map(drop));
            }
            Stage::Releasing => {
                if result.is_ok() {
                    cluster.counts.add(Feature::Release);
                }
                return false;
            }
        }

        if let Stage::Holding { holding, .. } = stage {
            self.due += holding.time_until_renewal(now).unwrap_or_default().as_micros() as u64;
        }
        true
    }
}

/// Checks a new grant: nobody else holds the lock, and the fencing token has grown. A restore can lose a
/// grant, so only the second guarantee holds across restores.
fn check_grant(oracle: &mut Oracle, now: Instant, holding: &HeldLease, before: Baseline) {
    let restores = oracle.members.restores();
    let Grants { fence, held } = &mut oracle.grants;
    *fence = holding.fencing_token().max(*fence);
    held.retain(|(other, baseline)| other.is_held(now) && baseline.restores == restores);

    let is_alone = held.is_empty() || before.restores < restores;
    oracle.expect(is_alone, "two programs never hold the lock at the same time");
    oracle.expect(holding.fencing_token() > before.fence, "fencing tokens never decrease");
}

/// Returns the present virtual time as an `Instant`, which the production lease logic needs.
fn instant(cluster: &Replicas) -> Instant {
    *START + Duration::from_micros(cluster.now)
}
