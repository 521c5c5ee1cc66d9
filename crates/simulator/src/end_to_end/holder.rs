//! A program that takes the lock again and again. The deployed holder of a lease makes every decision, and
//! this module only waits where `Lease` blocks.

use super::{Replicas, connection::Connection, oracle::Oracle, worker::Worker};
use crate::{
    ledger::{Entry, Ledger},
    outcome::Feature,
    plan::{GATEWAYS_MAX, Plan},
    random::Random,
};
use chinwag_catalogue::store::LOCK;
use chinwag_node::{
    lease::{Acquisition, Holding, Next, Request},
    protocol::Replica,
    session::{Acknowledged, ClientError, Operation, Output},
};
use chinwag_proto::Service;
use chinwag_services::{Condition, StoreOp, StoreQuery};
use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

/// The longest pause before an attempt, in microseconds.
const PAUSE_MAX: u64 = 1_500_000;

/// The longest time until a waiting program sees the queue again, in microseconds.
const NOTIFICATION_DELAY_MAX: u64 = 200_000;

/// How long a program tries to get the lock, before the next one starts.
const PATIENCE: Duration = Duration::from_secs(3);

/// The start of every run. Only differences to it have a meaning.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(super) struct Holder {
    number: u16,
    random: Random,
    lease: Option<Lease>,
    /// The workers of this lease and of earlier ones.
    workers: Vec<Worker>,
    /// The time of the next request, unless one is running.
    due: u64,
    /// The number of further programs.
    left: u64,
}

/// One program, from its first attempt to its release.
struct Lease {
    connection: Connection,
    stage: Stage,
    request: Option<Entry>,
}

enum Stage {
    /// `watch_until` is the time of the next attempt, while the program watches the queue.
    Acquiring {
        acquisition: Acquisition,
        before: Past,
        watch_until: Option<Instant>,
    },
    Holding {
        holding: Arc<Holding>,
        work_ends_at: u64,
        renewed: Instant,
    },
    Releasing,
}

/// The facts at the time when an attempt was sent.
#[derive(Clone, Copy, Default)]
struct Past {
    fence: u64,
    disasters: u64,
}

/// The leases of all programs.
#[derive(Default)]
pub(super) struct Grants {
    /// The highest fencing number, as a protected resource keeps it.
    fence: u64,
    /// The leases on which their programs still rely.
    held: Vec<(Arc<Holding>, Past)>,
}

impl Grants {
    /// Returns whether a program still relies on the lease with this guard, and no disaster can have lost it.
    pub fn is_held(&self, cluster: &Replicas, guard: &Condition, disasters: u64) -> bool {
        self.held.iter().any(|(holding, past)| {
            holding.guard() == *guard
                && holding.is_held(instant(cluster))
                && past.disasters == disasters
        })
    }
}

impl Holder {
    pub fn new(number: u16, plan: &Plan) -> Self {
        let mut random = Random::of(&[plan.seed, number.into(), 0x10cc]);
        Self {
            number,
            lease: None,
            workers: Vec::new(),
            due: random.below(PAUSE_MAX),
            left: u64::MAX,
            random,
        }
    }

    /// Lets only one further program start.
    pub fn stop(&mut self) {
        self.left = 1;
    }

    pub fn is_busy(&self) -> bool {
        self.lease.is_some() || self.left > 0 || !self.workers.is_empty()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let own = match &self.lease {
            Some(Lease { connection, request: Some(_), .. }) => connection.next_deadline(),
            Some(_) => Some(self.due),
            None => (self.left > 0).then_some(self.due),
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
            let result = result.map(|output| match output {
                Output::Acknowledged(Acknowledged { id, ts, outcome }) => {
                    let outcome = outcome.and_then(|op| Entry::of(&op).store_op().cloned());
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

    fn start(&mut self, cluster: &mut Replicas) -> Option<Lease> {
        if self.left == 0 || cluster.now < self.due {
            return None;
        }
        self.left -= 1;
        let name = format!("holder {} since {}", self.number, cluster.now);
        let ttl = Duration::from_millis(cluster.plan.settings.lease_ms);
        let acquisition = Acquisition::new(instant(cluster), LOCK, name, ttl, Some(PATIENCE));
        let mut connection = Connection::open(cluster, self.number % GATEWAYS_MAX);
        connection.session.replace_only_seen();
        let stage = Stage::Acquiring { acquisition, before: Past::default(), watch_until: None };
        Some(Lease { connection, stage, request: None })
    }

    /// Shows a waiting program the queue at any replica that could notify it, because the answers here do not
    /// show the key. Returns whether the program has no request to send now.
    fn watch(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, lease: &mut Lease) -> bool {
        let now = instant(cluster);
        let Stage::Acquiring { acquisition, before, watch_until } = &mut lease.stage else {
            return false;
        };
        let Some(until) = watch_until.take().filter(|until| now < *until) else { return false };
        let node = &cluster.nodes[self.random.below(cluster.nodes.len() as u64) as usize];
        let has_seen = |replica: &&Replica| {
            replica.value_ts().covers(lease.connection.session.seen()) && !node.has_only_summary()
        };
        let replica = node
            .replica()
            .filter(has_seen)
            .filter(|_| before.disasters == oracle.members.disasters());
        let ledger = replica.map(|replica| Ledger::of(replica.value()));
        let store = ledger.and_then(Ledger::store);
        let answer = store.map(|store| store.answer(&StoreQuery::Lookup(LOCK.into())));
        match answer.map_or(Next::Watch(until), |answer| acquisition.on_queue(now, &answer)) {
            Next::Retry => return false,
            Next::Watch(until) => {
                *watch_until = Some(until);
                self.due = cluster.now + 1 + self.random.below(NOTIFICATION_DELAY_MAX);
            }
            Next::Hold(holding) => {
                let seen = ledger.expect("a replica has shown the queue").applied();
                let turn = oracle.on_grant(holding.fence(), seen);
                let connection = Connection::open(cluster, self.number % GATEWAYS_MAX);
                let sends_at = cluster.now + self.random.below(2 * PAUSE_MAX);
                self.workers.push(Worker::new(connection, holding.guard(), turn, sends_at));

                cluster.counts.add(Feature::Lock);
                check_grant(oracle, now, &holding, *before);
                oracle.grants.held.push((Arc::clone(&holding), *before));
                self.due = cluster.now + holding.pause(now).unwrap_or_default().as_micros() as u64;
                let work_ends_at = cluster.now + self.random.below(2 * PAUSE_MAX);
                lease.stage = Stage::Holding { holding, work_ends_at, renewed: now };
            }
        }
        true
    }

    /// Sends the next request. Returns whether the program continues.
    fn send(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, lease: &mut Lease) -> bool {
        let now = instant(cluster);
        let Request { op, timeout } = match &mut lease.stage {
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
                // The process hangs, and may wake up at any time until its lease ends.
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
            *before = Past { fence: oracle.grants.fence, disasters: oracle.members.disasters() };
        }
        lease.connection.session.set_timeout(timeout);
        let entry = lease.request.insert(oracle.new_lock_update(op));
        lease.connection.submit(cluster, Operation::Update(entry.clone().erased()));
        true
    }

    /// Returns whether the program continues.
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
                    Ok(Next::Watch(until)) => *watch_until = Some(until),
                    Ok(Next::Retry) => {}
                    Ok(Next::Hold(_)) => unreachable!("only the queue shows the holder"),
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
            self.due += holding.pause(now).unwrap_or_default().as_micros() as u64;
        }
        true
    }
}

/// A restore can lose a grant, so only the fencing number protects a resource across it.
fn check_grant(oracle: &mut Oracle, now: Instant, holding: &Holding, before: Past) {
    let disasters = oracle.members.disasters();
    let Grants { fence, held } = &mut oracle.grants;
    *fence = holding.fence().max(*fence);
    held.retain(|(other, past)| other.is_held(now) && past.disasters == disasters);
    let is_alone = held.is_empty() || before.disasters < disasters;
    oracle.expect(is_alone, "two programs never hold the lock at the same time");
    oracle.expect(holding.fence() > before.fence, "fencing numbers never fall");
}

fn instant(cluster: &Replicas) -> Instant {
    *START + Duration::from_micros(cluster.now)
}
