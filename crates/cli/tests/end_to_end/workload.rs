//! Chooses the requests of the clients, and records their results.
//!
//! Each round has four kinds of keys, both in the public and in the secret area:
//!
//! - `count/N`: counters. Each addition is another power of [`BASE`], so the digits of a counter show how
//!   often each addition took effect.
//! - `text/N`: texts, whose values depend on the dependencies of each update. All clients write one key for a
//!   moment and then leave it, because a later write would hide a difference between the replicas.
//! - `pair/N`: texts that one client writes twice, often on different sides of a fault.
//! - `chain`: a text that changes only by compare-and-set, which is a forced update.
//!
//! Every text is unique and begins with its key, so an answer shows the query that it belongs to. `leases.rs`
//! describes the further keys below `batch/`.

use super::{
    clients::{self, Client, Kind, Reply, Request},
    deployment::{Deployment, PUBLIC, SECRET},
    leases,
    seeds::{TestRng, rng_of},
};
use crate::common::processes::TIMEOUT;
use chinwag_service::store::{Page, StoreAnswer, StoreOp, StoreQuery};
use rand::{RngExt, seq::IndexedRandom};
use std::{
    panic::{self, AssertUnwindSafe},
    sync::{
        Mutex, RwLock,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

/// The base in which the digits of a counter are read.
pub const BASE: i64 = 4;

/// The number of additions to one counter. JavaScript can represent each amount exactly.
const DIGITS: u32 = 24;

/// How long the clients write the same text.
const TEXT_LIFETIME_MS: u128 = 700;

/// A request with its result. Times count from the start of the round.
#[derive(Clone, Debug)]
pub struct Event {
    pub kind: Kind,
    pub session: String,
    pub begun: Duration,
    pub ended: Duration,
    pub request: Request,
    pub reply: Reply,
    /// Whether the test sent the update to several servers with one idempotency key.
    pub repeated: bool,
}

/// The keys and the history of one round.
pub struct Round {
    number: u64,
    timeout: Duration,
    start: Instant,
    additions: AtomicU32,
    texts: AtomicU32,
    events: Mutex<Vec<Event>>,
    /// Each open request holds this lock for reading.
    open: RwLock<()>,
}

impl Round {
    pub fn new(number: u64, timeout: Duration) -> Self {
        Self {
            number,
            timeout,
            start: Instant::now(),
            additions: 0.into(),
            texts: 0.into(),
            events: Mutex::default(),
            open: RwLock::default(),
        }
    }

    pub fn is_first(&self) -> bool {
        self.number == 0
    }

    /// Waits until all open requests have ended, and holds back further ones while `action` runs.
    pub fn without_requests<T>(&self, action: impl FnOnce() -> T) -> T {
        let _closed = self.open.write().unwrap();
        action()
    }

    /// Returns the number of requests that have ended.
    pub fn requests(&self) -> usize {
        self.events.lock().unwrap().len()
    }

    /// Returns the requests so far, in the order of their ends.
    pub fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }

    pub fn has_key(&self, key: &str) -> bool {
        [PUBLIC, SECRET].iter().any(|area| key.starts_with(&self.key(area, "")))
    }

    fn key(&self, area: &str, name: &str) -> String {
        format!("{area}{}/{name}", self.number)
    }

    fn text_key(&self, area: &str) -> String {
        self.key(area, &format!("text/{}", self.start.elapsed().as_millis() / TEXT_LIFETIME_MS))
    }

    fn new_text(&self, key: &str) -> String {
        format!("{key}={}", self.texts.fetch_add(1, SeqCst))
    }

    fn new_addition(&self, area: &str) -> StoreOp {
        let number = self.additions.fetch_add(1, SeqCst);
        let key = self.key(area, &format!("count/{}", number / DIGITS));
        StoreOp::Add { key, amount: BASE.pow(number % DIGITS), ttl_ms: None }
    }
}

/// All clients.
pub struct Workload(Vec<Worker>);

impl Workload {
    pub fn new(seed: u64, deployment: &Deployment) -> Self {
        let worker = |(number, kind): (usize, Kind)| {
            let rng = |purpose| rng_of([seed, 2, number as u64, purpose]);
            let client = kind.connect(number, deployment, rng(0));
            Worker { kind, number, client, rng: rng(1) }
        };
        Self(clients::available().into_iter().enumerate().map(worker).collect())
    }

    pub fn kinds(&self) -> impl Iterator<Item = Kind> {
        self.0.iter().map(|worker| worker.kind)
    }

    /// Lets all clients send random requests while `faults` runs.
    pub fn run_during(&mut self, round: &Round, faults: impl FnOnce()) {
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            for worker in &mut self.0 {
                scope.spawn(|| worker.act_randomly(round, &stop));
            }
            let result = panic::catch_unwind(AssertUnwindSafe(faults));
            stop.store(true, SeqCst);
            result.unwrap_or_else(|cause| panic::resume_unwind(cause));
        });
    }

    /// Lets each client write and read successfully. Panics if a client does not recover from the faults.
    pub fn run_until_all_succeed(&mut self, round: &Round) {
        // Run one client at a time, because concurrent compare-and-set operations make each other fail.
        for worker in &mut self.0 {
            for action in [Action::CompareAndSet, Action::Add, Action::ReadCounters] {
                worker.insist(round, action);
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Add,
    Put,
    /// Writes a new key twice.
    Overwrite,
    /// Reads the chain, and replaces the text that it has read.
    CompareAndSet,
    ReadCounters,
    ReadText,
    ReadChain,
    /// Tries to acquire the lock, and renews it once.
    Lease,
    /// Writes a new text that expires, and lists these keys.
    Announce,
    /// Writes two keys in one batch.
    WriteTwins,
    /// Reads the version of the setting, and replaces that version.
    ReplaceVersion,
    /// Lists the lock, the texts that expire and the keys of the batches.
    ReadBatches,
}

/// The habits of a client. Probabilities are in thousandths.
struct Profile {
    /// The actions that the client chooses from half of the time. Otherwise it chooses among all actions.
    favourites: &'static [Action],
    /// The probability that a request is for the secret area.
    secret: u32,
    /// The probability that a read is fresh.
    fresh: u32,
    /// The longest pause between two actions. The pauses leave the processor to other tests.
    pause_ms_max: u64,
}

impl Action {
    const OF_SINGLE_KEYS: [Self; 7] = [
        Self::Add,
        Self::Put,
        Self::Overwrite,
        Self::CompareAndSet,
        Self::ReadCounters,
        Self::ReadText,
        Self::ReadChain,
    ];

    const OF_BATCHES: [Self; 5] =
        [Self::Lease, Self::Announce, Self::WriteTwins, Self::ReplaceVersion, Self::ReadBatches];
}

impl Profile {
    fn for_kind(kind: Kind) -> Self {
        use Action::{Add, Overwrite, ReadChain, ReadCounters};
        let usual =
            Self { favourites: &[Add, ReadCounters], secret: 500, fresh: 300, pause_ms_max: 800 };

        match kind {
            Kind::RustBlocking | Kind::RustAsync | Kind::CommandLine => usual,
            // Mixing long reads of secret keys with short reads by a restricted token reveals any state that
            // a server leaks from one request to the next.
            Kind::Http => Self { favourites: &[ReadCounters], secret: 900, fresh: 800, ..usual },
            Kind::HttpLimited => {
                Self { favourites: &[ReadChain], secret: 50, fresh: 50, pause_ms_max: 500 }
            }
            // Without a session, the servers choose the dependencies, and only texts show their choice.
            Kind::HttpWithoutSession => Self { favourites: &[Overwrite], ..usual },
            // These clients have no fresh reads.
            Kind::Python | Kind::PythonNew | Kind::PythonForked | Kind::JavaScript => {
                Self { fresh: 0, ..usual }
            }
        }
    }
}

/// One client, which sends one request after the other.
struct Worker {
    kind: Kind,
    number: usize,
    client: Box<dyn Client>,
    rng: TestRng,
}

impl Worker {
    fn act_randomly(&mut self, round: &Round, stop: &AtomicBool) {
        let profile = Profile::for_kind(self.kind);
        while !stop.load(SeqCst) {
            let is_secret = self.rng.random_ratio(profile.secret, 1_000);
            let actions = match self.rng.random_range(0..12) {
                0..6 => profile.favourites,
                6..10 => &Action::OF_SINGLE_KEYS,
                _ => &Action::OF_BATCHES,
            };
            let action = *actions.choose(&mut self.rng).unwrap();
            self.act(round, action, if is_secret { SECRET } else { PUBLIC }, round.timeout);
            thread::sleep(Duration::from_millis(self.rng.random_range(0..=profile.pause_ms_max)));
        }
    }

    fn insist(&mut self, round: &Round, action: Action) {
        let start = Instant::now();
        loop {
            // The timeout grows, because the machine may be slow.
            let waited = Duration::from_secs(start.elapsed().as_secs());
            let reply = self.act(round, action, PUBLIC, round.timeout + waited);
            if matches!(reply, Reply::Acknowledged | Reply::Answer(_) | Reply::Unexpected(_)) {
                return;
            }
            assert!(
                waited < TIMEOUT,
                "{action:?} of {:?} fails without faults: {reply:?}",
                self.kind
            );
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn act(&mut self, round: &Round, action: Action, area: &str, timeout: Duration) -> Reply {
        let fresh = self.rng.random_ratio(Profile::for_kind(self.kind).fresh, 1_000);
        let read = |query| Request::Query { query, fresh };
        let put = |key: String| Request::Update(StoreOp::Put { value: round.new_text(&key), key });

        let request = match action {
            Action::Add => Request::Update(round.new_addition(area)),
            Action::Put => put(round.text_key(area)),
            Action::Overwrite => {
                let key = round.key(area, &format!("pair/{}", round.texts.fetch_add(1, SeqCst)));
                self.send(round, put(key.clone()), timeout);
                put(key)
            }
            Action::CompareAndSet => {
                let reply = self.act(round, Action::ReadChain, area, timeout);
                let Reply::Answer(answer) = reply else { return reply };
                let key = round.key(area, "chain");
                let expected = answer.texts().first().map(|text| text.to_string());
                let value = Some(round.new_text(&key));
                Request::Update(StoreOp::CompareAndSet { key, expected, value })
            }
            Action::ReadCounters => read(StoreQuery::Entries(Page {
                prefix: round.key(area, "count/"),
                ..Page::default()
            })),
            Action::ReadText => read(StoreQuery::Lookup(round.text_key(area))),
            Action::ReadChain => read(StoreQuery::Lookup(round.key(area, "chain"))),
            Action::Lease => {
                let key = round.key(area, "batch/timed/lock");
                let holder = round.new_text(&key);
                let reply = self.send(round, Request::Update(leases::join(&key, &holder)), timeout);
                if reply != Reply::Acknowledged {
                    return reply;
                }

                self.act(round, Action::ReadBatches, area, timeout);
                self.send(round, Request::Update(leases::join(&key, &holder)), timeout);
                let reply = self.send(
                    round,
                    Request::Update(leases::guarded_write(&key, &holder)),
                    timeout,
                );
                let Reply::NoEffect(_) = reply else { return reply };
                Request::Update(StoreOp::Unlock { key, holder })
            }
            Action::Announce => {
                let key =
                    round.key(area, &format!("batch/timed/{}", round.texts.fetch_add(1, SeqCst)));
                self.send(round, Request::Update(leases::announce(&key, "here")), timeout);
                return self.act(round, Action::ReadBatches, area, timeout);
            }
            Action::WriteTwins => {
                let prefix = round.key(area, "batch/twin/");
                Request::Update(leases::write_twins(&prefix, &round.new_text(&prefix)))
            }
            Action::ReplaceVersion => {
                let key = round.key(area, "batch/setting");
                let reply = self.send(round, read(StoreQuery::Read(vec![key.clone()])), timeout);
                let Reply::Answer(StoreAnswer::Items(items)) = reply else { return reply };
                Request::Update(leases::replace(&key, items.first().map(|item| item.version)))
            }
            Action::ReadBatches => read(StoreQuery::Entries(Page {
                prefix: round.key(area, "batch/"),
                ..Page::default()
            })),
        };

        self.send(round, request, timeout)
    }

    fn send(&mut self, round: &Round, request: Request, timeout: Duration) -> Reply {
        let _open = round.open.read();
        let begun = round.start.elapsed();
        let reply = self.client.send(&request, timeout);

        let mut events = round.events.lock().unwrap();
        let mut session = format!("client {}", self.number);
        if !self.client.continued_session() {
            session += &format!(".{}", events.len());
        }
        events.push(Event {
            kind: self.kind,
            session,
            begun,
            ended: round.start.elapsed(),
            request,
            reply: reply.clone(),
            repeated: self.client.retried_elsewhere(),
        });
        reply
    }
}
