//! Sends the same requests to chinwag, Valkey or etcd, and prints their number and durations as JSON.
//! `tools/bench/run.py` starts this program and the servers, and measures the servers' costs.
//!
//! Usage: `load SYSTEM ADDRESS WORK [NAME=NUMBER]...`. The system is `chinwag`, with a config file as
//! its address, or `http` for chinwag's HTTP API, `valkey` or `etcd`. The numbers are fields of `Load`. All
//! clients are tasks of one thread. For TLS, the address of Valkey is `HOST:PORT,CERTIFICATE_FILE`.
//!
//! | Work | Requests |
//! |---|---|
//! | `fill`, `delete` | request `n` writes or deletes key `n % keys` |
//! | `put`, `get`, `add` | write, read or increment a random key |
//! | `forced` | write a new key in the total order |
//! | `ycsb` | read or write a key, of which a few are popular, as the workloads A and B of YCSB do |
//! | `insert`, `set-field`, `push` | add a random element to one set, map or list |
//! | `delete-all`, `list` | delete all keys by their prefix, or list the first of them |
//! | `lease` | write a key with a time to live of a day |
//! | `page` | read 100 elements of the set, after a random one |
//! | `check` | read a random key, and compare it with the value of `fill` |
//! | `probe` | print `ready`, and read every 5 ms until the input ends |
//! | `churn` | write and delete, and print each update before it is sent and after its acknowledgement |
//! | `read` | print the digest of each key in the input |

mod peers;

use chinwag::{
    Config, ReplicaId, Route,
    services::{Blob, ElementPage, Page, Store, StoreOp, StoreQuery},
};
use peers::Peer;
use std::{
    collections::BTreeMap,
    error::Error,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The exponent of the Zipf distribution in YCSB.
const ZIPF_EXPONENT: f64 = 0.99;

/// The clients of all systems share the processors with their servers, so they should cost little.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static HAS_INPUT_ENDED: AtomicBool = AtomicBool::new(false);

struct Load {
    system: String,
    address: String,
    work: String,
    /// The number of the first request.
    first: u64,
    /// The load ends after this number of requests, or after `ms`.
    count: u64,
    ms: u64,
    keys: u64,
    /// The length of a value, or its maximum for `churn`.
    bytes: u64,
    clients: u64,
    /// If not zero, this many requests a second arrive at random times, and the clients take turns.
    rate: u64,
    /// Whether the clients of chinwag are clones, and so share one session.
    clones: bool,
    /// Whether the load prints `ready` after connecting, and begins when its input ends.
    waits: bool,
    /// The number of commands in a pipeline of Valkey, or of puts in a transaction of etcd.
    batch: u64,
    /// The percentage of reads in `ycsb`.
    reads: u64,
    /// The replica of chinwag that gets all requests.
    replica: u16,
    /// The keys for `read`.
    input: Vec<String>,
}

enum Client {
    Chinwag(chinwag::Client<Store>),
    Peer(Peer),
}

fn main() -> Result<()> {
    let load: &Load = Box::leak(Box::new(Load::from_arguments()?));
    if load.work == "probe" {
        thread::spawn(|| {
            io::stdin().lines().count();
            HAS_INPUT_ENDED.store(true, Ordering::Relaxed);
        });
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut times, duration) = runtime.block_on(load.run())?;
    times.sort_unstable();
    let ms = |permille: usize| {
        let time = times.get(times.len().saturating_sub(1) * permille / 1000);
        time.map(|time| time.as_secs_f64() * 1e3)
    };
    let figures = serde_json::json!({
        "requests": times.len(), "per_second": times.len() as f64 / duration.as_secs_f64(),
        "p50_ms": ms(500), "p99_ms": ms(990), "p999_ms": ms(999), "slowest_ms": ms(1000),
    });
    println!("{figures}");
    Ok(())
}

impl Load {
    fn from_arguments() -> Result<Self> {
        let words: Vec<_> = std::env::args().skip(1).collect();
        let [system, address, work, options @ ..] = &words[..] else {
            return Err("usage: load SYSTEM ADDRESS WORK [NAME=NUMBER]...".into());
        };
        let mut numbers = BTreeMap::new();
        for option in options {
            let (name, number) = option.split_once('=').ok_or("an option must be NAME=NUMBER")?;
            numbers.insert(name, number.parse()?);
        }
        let number = |name, default: u64| numbers.get(name).copied().unwrap_or(default);
        let mut input = Vec::new();
        if work == "read" {
            input = io::stdin().lines().collect::<io::Result<_>>()?;
        }
        Ok(Self {
            system: system.clone(),
            address: address.clone(),
            work: work.clone(),
            first: number("first", 0),
            count: number("count", 1 << 60),
            ms: number("ms", u64::MAX),
            keys: number("keys", u64::MAX),
            bytes: number("bytes", 100),
            clients: number("clients", 1),
            rate: number("rate", 0),
            clones: number("clones", 0) > 0,
            waits: number("waits", 0) > 0,
            batch: number("batch", 1),
            reads: number("reads", 50),
            replica: number("replica", 0).try_into()?,
            input,
        })
    }

    /// Returns the duration of each request, and that of all. Connecting does not count.
    async fn run(&'static self) -> Result<(Vec<Duration>, Duration)> {
        let mut clients = Vec::new();
        for _ in 0..self.clients {
            clients.push(self.connect(clients.first()).await?);
        }

        if self.waits {
            println!("ready");
            tokio::task::spawn_blocking(|| io::stdin().lines().count()).await?;
        }

        let begun = Instant::now();
        let run = |(id, client)| self.run_client(id, client, begun);
        let mut tasks: JoinSet<_> = (0..).zip(clients).map(run).collect();
        let mut times = Vec::new();
        while let Some(of_client) = tasks.join_next().await {
            times.extend(of_client??);
        }
        Ok((times, begun.elapsed()))
    }

    async fn connect(&self, first: Option<&Client>) -> Result<Client> {
        if self.system != "chinwag" {
            let first = if let Some(Client::Peer(first)) = first { Some(first) } else { None };
            return Ok(Client::Peer(Peer::connect(&self.system, &self.address, first).await?));
        }
        if self.clones
            && let Some(Client::Chinwag(first)) = first
        {
            return Ok(Client::Chinwag(first.clone()));
        }
        let client = chinwag::Client::<Store>::connect(&Config::read(&self.address)?).await?;
        client.set_timeout(TIMEOUT);
        client.set_route(Route::Only(ReplicaId(self.replica)));
        // A probe that had seen all updates would wait for them at a replica that is behind.
        if self.work != "probe" {
            client.catch_up().await?;
        }
        Ok(Client::Chinwag(client))
    }

    async fn run_client(
        &self,
        id: u64,
        mut client: Client,
        begun: Instant,
    ) -> Result<Vec<Duration>> {
        let is_running = |_: &u64| {
            begun.elapsed() < Duration::from_millis(self.ms)
                && !HAS_INPUT_ENDED.load(Ordering::Relaxed)
        };
        let numbers = self.first + id..self.first + self.count;
        let mut numbers = numbers.step_by(self.clients as usize).take_while(is_running);
        let mut times = Vec::new();
        let mut arrivals = self.arrivals(begun).skip(id as usize).step_by(self.clients as usize);
        while let Some(n) = numbers.next() {
            if self.rate > 0 {
                tokio::time::sleep_until(arrivals.next().expect("arrivals never end").into()).await;
            }

            let sent = Instant::now();
            let key = |n| key_of(self.key_index(n));
            let batch = [n].into_iter().chain(numbers.by_ref().take(self.batch as usize - 1));
            match (&mut client, self.work_of(n)) {
                (Client::Chinwag(client), _) => self.send(client, n).await?,
                (Client::Peer(peer), "get" | "probe") => peer.get(batch.map(key).collect()).await?,
                (Client::Peer(peer), "fill" | "put" | "forced") => {
                    peer.put(batch.map(|n| (key(n), value_of(n, self.bytes))).collect()).await?;
                }
                (Client::Peer(_), work) => {
                    return Err(format!("only chinwag has the work {work}").into());
                }
            }
            self.note(&mut times, sent);
        }
        Ok(times)
    }

    /// Returns the times at which the requests are due: a Poisson process that depends only on `first`.
    fn arrivals(&self, begun: Instant) -> impl Iterator<Item = Instant> {
        (self.first..).scan(begun, |due, n| {
            let uniform = mix(!n) as f64 / u64::MAX as f64;
            *due += Duration::from_secs_f64(-uniform.ln() / self.rate as f64);
            Some(*due)
        })
    }

    fn work_of(&self, n: u64) -> &str {
        match self.work.as_str() {
            "ycsb" if mix(!n) % 100 < self.reads => "get",
            "ycsb" => "put",
            work => work,
        }
    }

    async fn send(&self, client: &chinwag::Client<Store>, n: u64) -> Result<()> {
        let index = self.key_index(n);
        let key = key_of(index);
        match self.work_of(n) {
            "forced" => {
                let value = Some(value_of(n, self.bytes));
                client.update(StoreOp::CompareAndSet { key, expected: None, value }).await?;
            }
            "fill" | "put" => {
                client.update(StoreOp::Put { key, value: value_of(n, self.bytes) }).await?;
            }
            "delete" => {
                client.update(StoreOp::Delete(key)).await?;
            }
            "delete-all" => {
                client.update(StoreOp::DeleteAll).await?;
            }
            "list" => {
                client.query(StoreQuery::Keys(Page { limit: Some(1), ..Page::default() })).await?;
            }
            "lease" => {
                let value = Blob::Text(value_of(n, self.bytes));
                client.update(StoreOp::Write { key, value, ttl_ms: Some(86_400_000) }).await?;
            }
            "add" => {
                client.update(StoreOp::Add { key, amount: 1, ttl_ms: None }).await?;
            }
            "insert" => {
                client
                    .update(StoreOp::Insert {
                        key: "set".into(),
                        element: key_of(mix(n)),
                        ttl_ms: None,
                    })
                    .await?;
            }
            "set-field" => {
                let field = key_of(mix(n));
                client
                    .update(StoreOp::SetField {
                        key: "map".into(),
                        field,
                        value: key,
                        ttl_ms: None,
                    })
                    .await?;
            }
            "push" => {
                client
                    .update(StoreOp::Push { key: "list".into(), value: key, ttl_ms: None })
                    .await?;
            }
            "page" => {
                let after = Some(format!("set:{}", key_of(mix(n))).parse()?);
                let page = ElementPage { key: "set".into(), after, limit: Some(100) };
                client.query(StoreQuery::Elements(page)).await?;
            }
            "get" | "probe" => {
                client.query(StoreQuery::Get(key)).await?;
            }
            "check" => {
                let answer = client.query(StoreQuery::Get(key.clone())).await?;
                if answer.texts() != [value_of(index, self.bytes)] {
                    return Err(format!("key {key} has lost its value").into());
                }
            }
            "read" => {
                let key = &self.input[n as usize];
                let answer = client.query(StoreQuery::Get(key.clone())).await?;
                println!("{key} {}", digest(&answer.texts()));
            }
            "churn" => self.churn(client, n).await?,
            work => return Err(format!("there is no work {work}").into()),
        }
        Ok(())
    }

    async fn churn(&self, client: &chinwag::Client<Store>, n: u64) -> Result<()> {
        let draw = |purpose: u64, choices: u64| mix(mix(n) ^ purpose) % choices;
        // Each key has one writer, so that its updates have one order. Some keys are written only once,
        // because a later write would hide the loss of an old value.
        let reused = draw(1, self.keys / self.clients) * self.clients + n % self.clients;
        let key = key_of(if draw(2, 16) == 0 { self.keys + n } else { reused });
        let value = value_of(n, self.bytes >> draw(3, 8));
        let (expected, op) = if draw(4, 6) == 0 {
            (digest(&[]), StoreOp::Delete(key.clone()))
        } else {
            (digest(&[&value]), StoreOp::Put { key: key.clone(), value })
        };
        println!("sent {key} {expected}");
        client.update(op).await?;
        println!("acknowledged {key} {expected}");
        Ok(())
    }

    fn key_index(&self, n: u64) -> u64 {
        match self.work.as_str() {
            "fill" | "delete" | "forced" => n % self.keys,
            // The inverse of the distribution function of a continuous power law.
            "ycsb" => {
                let uniform = mix(n) as f64 / u64::MAX as f64;
                let power = 1.0 - ZIPF_EXPONENT;
                let rank =
                    (((self.keys as f64).powf(power) - 1.0) * uniform + 1.0).powf(power.recip());
                (rank as u64 - 1) % self.keys
            }
            _ => mix(n) % self.keys,
        }
    }

    fn note(&self, times: &mut Vec<Duration>, begun: Instant) {
        times.push(begun.elapsed());
        if self.work == "probe" {
            if times.len() == 1 {
                println!("ready");
            }
            // A probe is the only client of its process, so it may block the thread.
            thread::sleep(PROBE_INTERVAL);
        }
    }
}

/// Returns a key of 16 bytes. Consecutive indexes are far apart in the order of the keys.
fn key_of(index: u64) -> String {
    format!("{:016x}", mix(index))
}

/// Returns random text with six bits in each byte, so that compression gains little.
fn value_of(n: u64, bytes: u64) -> String {
    let mut value = Vec::with_capacity(bytes as usize + 8);
    let seed = mix(n);
    for at in 0..bytes.div_ceil(8) {
        let letters = (mix(seed ^ at) & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030;
        value.extend_from_slice(&letters.to_le_bytes());
    }
    value.truncate(bytes as usize);
    String::from_utf8(value).expect("the letters are ASCII")
}

/// Maps different numbers to different, scattered numbers.
fn mix(n: u64) -> u64 {
    (0..3).fold(n, |n, _| (n ^ (n >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn digest(texts: &[&str]) -> String {
    if texts.is_empty() {
        return "absent".into();
    }
    let mut hasher = DefaultHasher::new();
    texts.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}
