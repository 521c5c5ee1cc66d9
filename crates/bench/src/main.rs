//! Sends the same requests to chinwag, Valkey or etcd, and prints their number and durations as JSON.
//! `crates/bench/size.py` starts this program and the servers, and measures the servers' costs.
//!
//! Usage: `size_load SYSTEM ADDRESS WORK [NAME=NUMBER]...`. The system is `chinwag`, with a configuration
//! file as its address, or `http` for chinwag's HTTP API, `valkey` or `etcd`. The numbers are fields of
//! `Load`.
//!
//! | Work | Requests |
//! |---|---|
//! | `fill`, `delete` | request `n` writes or deletes key `n % keys` |
//! | `put`, `get`, `add` | write, read or increment a random key |
//! | `insert`, `set-field`, `push` | add a random element to one set, map or list |
//! | `delete-all`, `list` | delete all keys by their prefix, or list the first of them |
//! | `lease` | write a key with a time to live of a day |
//! | `page` | read 100 elements of the set, after a random one |
//! | `check` | read a random key, and compare it with the value of `fill` |
//! | `probe` | print `ready`, and read every 5 ms until the input ends |
//! | `churn` | write and delete, and print each update before it is sent and after its acknowledgement |
//! | `read` | print the digest of each key in the input |

use chinwag::{
    AsyncClient, Config, ReplicaId, Route,
    services::{Blob, ElementPage, Page, Store, StoreOp, StoreQuery},
};
use std::{
    collections::BTreeMap,
    error::Error,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(60);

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
    /// The number of puts in a pipeline of Valkey or a transaction of etcd.
    batch: u64,
    /// The keys for `read`.
    input: Vec<String>,
    begun: Instant,
}

fn main() -> Result<()> {
    let load: &Load = Box::leak(Box::new(Load::from_arguments()?));
    if load.work == "probe" {
        thread::spawn(|| {
            io::stdin().lines().count();
            HAS_INPUT_ENDED.store(true, Ordering::Relaxed);
        });
    }
    let mut times = Vec::new();
    if load.system == "chinwag" {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut sessions: JoinSet<_> = (0..load.clients).map(|id| load.session(id)).collect();
            while let Some(session) = sessions.join_next().await {
                times.extend(session??);
            }
            Result::Ok(())
        })?;
    } else {
        let start = |id| thread::spawn(move || load.connection(id));
        for connection in (0..load.clients).map(start).collect::<Vec<_>>() {
            times.extend(connection.join().map_err(|_| "a client panicked")??);
        }
    }
    times.sort_unstable();
    let ms = |permille: usize| {
        let time = times.get(times.len().saturating_sub(1) * permille / 1000);
        time.map(|time| time.as_secs_f64() * 1e3)
    };
    let figures = serde_json::json!({
        "requests": times.len(), "p50_ms": ms(500), "p999_ms": ms(999), "slowest_ms": ms(1000),
    });
    println!("{figures}");
    Ok(())
}

impl Load {
    fn from_arguments() -> Result<Self> {
        let words: Vec<_> = std::env::args().skip(1).collect();
        let [system, address, work, options @ ..] = &words[..] else {
            return Err("usage: size_load SYSTEM ADDRESS WORK [NAME=NUMBER]...".into());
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
            batch: number("batch", 1),
            input,
            begun: Instant::now(),
        })
    }

    /// Runs one client of chinwag, and returns the durations of its requests.
    async fn session(&self, id: u64) -> Result<Vec<Duration>> {
        let client = AsyncClient::<Store>::connect(&Config::read(&self.address)?).await?;
        client.set_timeout(TIMEOUT);
        client.set_route(Route::Only(ReplicaId(0)));
        client.catch_up().await?;
        let mut times = Vec::new();
        for n in self.requests(id) {
            let begun = Instant::now();
            self.send(&client, n).await?;
            self.note(&mut times, begun);
        }
        Ok(times)
    }

    async fn send(&self, client: &AsyncClient<Store>, n: u64) -> Result<()> {
        let index = self.key_index(n);
        let key = key_of(index);
        match self.work.as_str() {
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
                client.update(StoreOp::Add { key, amount: 1 }).await?;
            }
            "insert" => {
                client
                    .update(StoreOp::Insert { key: "set".into(), element: key_of(mix(n)) })
                    .await?;
            }
            "set-field" => {
                let field = key_of(mix(n));
                client.update(StoreOp::SetField { key: "map".into(), field, value: key }).await?;
            }
            "push" => {
                client.update(StoreOp::Push { key: "list".into(), value: key }).await?;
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

    async fn churn(&self, client: &AsyncClient<Store>, n: u64) -> Result<()> {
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

    /// Runs one client over TCP, and returns the durations of its batches.
    fn connection(&self, id: u64) -> Result<Vec<Duration>> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut stream = BufReader::new(stream);
        let mut requests = self.requests(id);
        let mut times = Vec::new();
        loop {
            let batch: Vec<_> = requests.by_ref().take(self.batch as usize).collect();
            if batch.is_empty() {
                return Ok(times);
            }
            let text = self.encode(&batch)?;
            let begun = Instant::now();
            stream.get_mut().write_all(text.as_bytes())?;
            if self.system == "valkey" {
                for _ in batch {
                    skip_valkey_reply(&mut stream)?;
                }
            } else {
                skip_http_response(&mut stream)?;
            }
            self.note(&mut times, begun);
        }
    }

    fn encode(&self, batch: &[u64]) -> Result<String> {
        let key = |n: u64| key_of(self.key_index(n));
        let value = |n: u64| value_of(n, self.bytes);
        let etcd_put =
            |n| format!(r#"{{"key":"{}","value":"{}"}}"#, base64(key(n)), base64(value(n)));
        let n = batch[0];
        Ok(match (self.system.as_str(), self.work.as_str()) {
            ("valkey", "fill" | "put") => {
                batch.iter().map(|n| valkey_command(&["SET", &key(*n), &value(*n)])).collect()
            }
            ("valkey", "get" | "probe") => valkey_command(&["GET", &key(n)]),
            ("etcd", "fill") if batch.len() > 1 => {
                let put = |n: &u64| format!(r#"{{"requestPut":{}}}"#, etcd_put(*n));
                let puts: Vec<_> = batch.iter().map(put).collect();
                http_request("POST /v3/kv/txn", &format!(r#"{{"success":[{}]}}"#, puts.join(",")))
            }
            ("etcd", "fill" | "put") => http_request("POST /v3/kv/put", &etcd_put(n)),
            ("etcd", "get" | "probe") => {
                http_request("POST /v3/kv/range", &format!(r#"{{"key":"{}"}}"#, base64(key(n))))
            }
            ("http", "put") => http_request(&format!("PUT /v1/kv/{}", key(n)), &value(n)),
            ("http", "get") => http_request(&format!("GET /v1/kv/{}", key(n)), ""),
            (system, work) => return Err(format!("there is no work {work} for {system}").into()),
        })
    }

    /// Returns the numbers of one client's requests.
    fn requests(&self, id: u64) -> impl Iterator<Item = u64> {
        let is_running = |_: &u64| {
            self.begun.elapsed() < Duration::from_millis(self.ms)
                && !HAS_INPUT_ENDED.load(Ordering::Relaxed)
        };
        let numbers = self.first + id..self.first + self.count;
        numbers.step_by(self.clients as usize).take_while(is_running)
    }

    fn key_index(&self, n: u64) -> u64 {
        let is_sequential = self.work == "fill" || self.work == "delete";
        (if is_sequential { n } else { mix(n) }) % self.keys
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

fn valkey_command(words: &[&str]) -> String {
    let parts: Vec<_> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), parts.concat())
}

fn http_request(line: &str, body: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn base64(text: String) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let group = |bytes: &[u8]| {
        let bits =
            (0..3).fold(0, |bits, at| (bits << 8) | usize::from(*bytes.get(at).unwrap_or(&0)));
        let digit = |at: usize| DIGITS[(bits >> (18 - 6 * at)) & 63];
        [0, 1, 2, 3].map(|at| if at > bytes.len() { b'=' } else { digit(at) })
    };
    let digits = text.as_bytes().chunks(3).flat_map(group).collect();
    String::from_utf8(digits).expect("the digits are ASCII")
}

fn skip_valkey_reply(stream: &mut impl BufRead) -> Result<()> {
    let line = read_line(stream)?;
    if line.starts_with('-') {
        return Err(format!("Valkey replied {line}").into());
    }
    if let Some(Ok(bytes)) = line.strip_prefix('$').map(str::parse::<u64>) {
        skip(stream, bytes + 2)?;
    }
    Ok(())
}

fn skip_http_response(stream: &mut impl BufRead) -> Result<()> {
    let head = read_head(stream)?;
    if !head.first().is_some_and(|status| status.contains(" 200")) {
        return Err(format!("the server responded {head:?}").into());
    }
    if let Some(bytes) = head.iter().find_map(|line| line.strip_prefix("content-length: ")) {
        return skip(stream, bytes.parse()?);
    }
    while let bytes @ 1.. = u64::from_str_radix(&read_line(stream)?, 16)? {
        skip(stream, bytes + 2)?;
    }
    // The trailer after the last chunk has the form of a head.
    read_head(stream)?;
    Ok(())
}

fn read_head(stream: &mut impl BufRead) -> Result<Vec<String>> {
    let lines = std::iter::repeat_with(|| read_line(stream));
    lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty)).collect()
}

fn read_line(stream: &mut impl BufRead) -> Result<String> {
    Ok(stream.lines().next().ok_or("the server closed the connection")??.to_lowercase())
}

fn skip(stream: &mut impl Read, bytes: u64) -> Result<()> {
    io::copy(&mut stream.take(bytes), &mut io::sink())?;
    Ok(())
}
