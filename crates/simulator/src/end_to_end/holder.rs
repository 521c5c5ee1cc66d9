//! A program that takes the lock again and again. The deployed holder of a lease makes every decision, and
//! this module only waits where `Lease` blocks.

use super::{Replicas, connection::Connection, oracle::Oracle};
use crate::{
    ledger::Entry,
    outcome::Feature,
    plan::{GATEWAYS_MAX, Plan},
    random::Random,
};
use chinwag_models::store::LOCK;
use chinwag_node::{
    lease::{Acquisition, Holding, Next, Renewal},
    session::{ClientError, Operation, Output},
};
use chinwag_proto::Timestamp;
use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

/// The longest pause before an attempt, in microseconds.
const PAUSE_MAX: u64 = 1_500_000;

/// How long a program tries to get the lock, before the next one starts.
const PATIENCE: Duration = Duration::from_secs(3);

/// The start of every run. Only differences to it have a meaning.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(super) struct Holder {
    number: u16,
    random: Random,
    lease: Option<Lease>,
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
    Acquiring { acquisition: Acquisition, before: Past },
    Holding { holding: Arc<Holding>, work_ends_at: u64, renewed: Instant },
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
    /// The first fencing number of the last timeline that the operator has deleted, or zero.
    pub undone_from: u64,
}

impl Holder {
    pub fn new(number: u16, plan: &Plan) -> Self {
        let mut random = Random::of(&[plan.seed, number.into(), 0x10cc]);
        Self { number, lease: None, due: random.below(PAUSE_MAX), left: u64::MAX, random }
    }

    /// Lets only one further program start.
    pub fn stop(&mut self) {
        self.left = 1;
    }

    pub fn is_busy(&self) -> bool {
        self.lease.is_some() || self.left > 0
    }

    pub fn next_deadline(&self) -> Option<u64> {
        match &self.lease {
            Some(Lease { connection, request: Some(_), .. }) => connection.next_deadline(),
            _ => self.is_busy().then_some(self.due),
        }
    }

    pub fn poll(&mut self, cluster: &mut Replicas, oracle: &mut Oracle) {
        let Some(mut lease) = self.lease.take().or_else(|| self.start(cluster)) else { return };
        let mut continues = true;
        if lease.request.is_none() && self.due <= cluster.now {
            continues = self.send(cluster, oracle, &mut lease);
        }
        if let Some(result) = lease.connection.poll(cluster) {
            let entry = lease.request.take().expect("a result follows a request");
            cluster.log(|| format!("holder {} gets {result:?} for {entry:?}", self.number));
            let result = result.map(|output| match output {
                Output::Acknowledged(done) => done.ts,
                other => panic!("an update ends with {other:?}"),
            });
            if result.is_ok() {
                oracle.on_acknowledged(&mut cluster.counts, &entry);
            }
            continues = self.on_result(cluster, oracle, &mut lease.stage, result);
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
        let connection = Connection::open(cluster, self.number % GATEWAYS_MAX);
        let stage = Stage::Acquiring { acquisition, before: Past::default() };
        Some(Lease { connection, stage, request: None })
    }

    /// Sends the next request. Returns whether the program continues.
    fn send(&mut self, cluster: &mut Replicas, oracle: &mut Oracle, lease: &mut Lease) -> bool {
        let now = instant(cluster);
        let op = match &mut lease.stage {
            Stage::Acquiring { acquisition, before } => {
                *before =
                    Past { fence: oracle.grants.fence, disasters: oracle.members.disasters() };
                acquisition.attempt(now)
            }
            Stage::Holding { holding, work_ends_at, renewed } => match holding.renewal(now) {
                Some(Renewal { op, sent, timeout }) if cluster.now < *work_ends_at => {
                    lease.connection.session.set_timeout(timeout);
                    *renewed = sent;
                    op
                }
                // The process hangs, and may wake up at any time until its lease ends.
                _ if self.random.chance(300) => return false,
                _ => {
                    oracle.grants.held.retain(|(other, _)| !Arc::ptr_eq(other, holding));
                    lease.connection.session.set_timeout(holding.release_timeout());
                    let op = holding.release();
                    lease.stage = Stage::Releasing;
                    op
                }
            },
            Stage::Releasing => unreachable!("the release is the last request"),
        };
        let entry = lease.request.insert(oracle.new_lock_update(op));
        lease.connection.submit(cluster, Operation::Update(entry.clone().erased()));
        true
    }

    /// Returns whether the program continues.
    fn on_result(
        &mut self,
        cluster: &mut Replicas,
        oracle: &mut Oracle,
        stage: &mut Stage,
        result: Result<Timestamp, ClientError>,
    ) -> bool {
        let now = instant(cluster);
        self.due = cluster.now;
        match stage {
            Stage::Acquiring { acquisition, before } => match acquisition.on_reply(now, result) {
                Ok(Next::Hold(holding)) => {
                    cluster.counts.add(Feature::Lock);
                    check_grant(oracle, now, &holding, *before);
                    oracle.grants.held.push((Arc::clone(&holding), *before));
                    let work_ends_at = cluster.now + self.random.below(2 * PAUSE_MAX);
                    *stage = Stage::Holding { holding, work_ends_at, renewed: now };
                }
                Ok(Next::Retry) => {}
                // The program tries again at a random time, because the answers here do not show the key.
                Ok(Next::Wait(_)) => {
                    self.due += self.random.below(PAUSE_MAX);
                    return acquisition.on_wait(now, false).is_ok();
                }
                Err(_) => return false,
            },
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

/// A restore or a recovery can lose a grant, so only the fencing number protects a resource across them.
fn check_grant(oracle: &mut Oracle, now: Instant, holding: &Holding, before: Past) {
    let disasters = oracle.members.disasters();
    let Grants { fence, held, undone_from } = &mut oracle.grants;
    *fence = holding.fence().max(*fence);
    held.retain(|(other, past)| other.is_held(now) && past.disasters == disasters);
    let is_alone = held.is_empty() || before.disasters < disasters;
    // The old members have never heard of that timeline, so they cannot continue its numbers.
    let is_undone = holding.fence() < *undone_from && *undone_from <= before.fence;
    oracle.expect(is_alone, "two programs never hold the lock at the same time");
    oracle.expect(holding.fence() > before.fence || is_undone, "fencing numbers never fall");
}

fn instant(cluster: &Replicas) -> Instant {
    *START + Duration::from_micros(cluster.now)
}
