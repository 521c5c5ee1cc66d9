//! Resolves host names periodically, because a replica may come back from a restart with another address.
//!
//! One lookup can take many seconds, so each name has a thread of its own. A name without an address delays
//! no other name.

use super::addresses::{choose, describe, lookup_all};
use chinwag_node::client::HostName;
use chinwag_node::{replica::Host, wire::NameProbe};
use chinwag_proto::{causal::ReplicaId, membership::Configuration};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use tracing::info;

/// How often a replica looks the names of its peers up.
pub const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// How often a client looks names up while a replica does not answer.
pub const RESOLVE_SILENT_INTERVAL: Duration = Duration::from_secs(1);

/// How often a client checks whether a lookup has ended.
pub(crate) const LOOKUP_POLL: Duration = Duration::from_millis(10);

/// How long a new client waits for the addresses of further names once it has one address.
pub const FURTHER_NAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of names of new replicas that a member looks up concurrently.
const PROBE_LOOKUPS_MAX: usize = 16;

/// Looks names up, now and every [`RESOLVE_INTERVAL`], and reports the addresses. Reports literal addresses
/// once. An IPv4 socket (`is_ipv6` is false) gets only addresses that it can reach.
fn resolve(
    names: impl Iterator<Item = (Target, String)>,
    is_ipv6: bool,
    stop: &Arc<AtomicBool>,
    logged: &LoggedAddresses,
) -> Addresses {
    let (sender, receiver) = channel();
    for (target, name) in names.filter(|(_, name)| !name.is_empty()) {
        let sender = sender.clone();
        let stop = Arc::clone(stop);
        if let Ok(address) = name.parse() {
            sender.send((target, address)).expect("the receiver is here");
            continue;
        }
        let logged = Arc::clone(logged);
        thread::spawn(move || watch_name(target, &name, is_ipv6, &sender, &stop, &logged));
    }
    receiver
}

/// Reports the address of one name every [`RESOLVE_INTERVAL`], until `stop` is set or the receiver is gone.
fn watch_name(
    target: Target,
    name: &str,
    is_ipv6: bool,
    sender: &Sender<(Target, SocketAddr)>,
    stop: &AtomicBool,
    logged: &LoggedAddresses,
) {
    let lock = || logged.lock().unwrap_or_else(PoisonError::into_inner);
    let mut chosen = lock().get(name).copied();
    while !stop.load(Ordering::Relaxed) {
        // Try the current address first, so that we switch only if it is silent and another one answers.
        let mut addresses = lookup_all(name, is_ipv6);
        addresses.sort_by_key(|address| Some(*address) != chosen);
        chosen = choose(&addresses);

        if let Some(address) = chosen {
            if lock().insert(name.into(), address) != chosen {
                info!("messages for {} go to {address}", describe(name, &addresses));
            }
            if sender.send((target, address)).is_err() {
                return;
            }
        }
        thread::sleep(RESOLVE_INTERVAL);
    }
}

type Addresses = Receiver<(Target, SocketAddr)>;

/// The address of each name according to the log. Several lookups can have one name, and each new
/// configuration restarts them.
type LoggedAddresses = Arc<Mutex<BTreeMap<String, SocketAddr>>>;

/// The owner of a name that a replica resolves.
#[derive(Clone, Copy, Debug)]
enum Target {
    Member(ReplicaId),
    /// The entry of `AddressBook::hints` with this index.
    Hint(usize),
}

/// Finds the addresses of the members in a replica's cluster configuration.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    /// Additional addresses at which members may be found, such as those in the config file.
    pub hints: Vec<String>,
    /// Maps a member's advertised address to the one that this replica dials instead.
    pub aliases: BTreeMap<String, String>,
    found_hints: BTreeMap<usize, SocketAddr>,
    logged: LoggedAddresses,
    /// The running lookups, with the flag that ends them.
    lookups: Option<(Addresses, Arc<AtomicBool>)>,
}

impl AddressBook {
    /// Stops the running lookups, and starts to resolve the hints and the members of `configuration`.
    pub fn set_configuration(&mut self, configuration: &Configuration, is_ipv6: bool) {
        self.stop_lookups();

        let members = configuration
            .members()
            .map(|(name, member)| (Target::Member(name.id), &member.address));
        let hints = (0..).map(Target::Hint).zip(&self.hints);
        let names: Vec<_> = members
            .chain(hints)
            .map(|(target, name)| (target, self.aliases.get(name).unwrap_or(name).clone()))
            .collect();

        let is_in_use = |logged: &String| names.iter().any(|(_, name)| name == logged);
        self.logged
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|name, _| is_in_use(name));

        let stop = Arc::default();
        self.lookups = Some((resolve(names.into_iter(), is_ipv6, &stop, &self.logged), stop));
    }

    /// Passes the addresses that were found since the last call to the replica's state machine, `host`.
    pub fn update(&mut self, host: &mut Host) {
        for (target, address) in self.lookups.iter().flat_map(|(found, _)| found.try_iter()) {
            match target {
                Target::Member(id) => host.set_peer(id, address),
                Target::Hint(index) => {
                    self.found_hints.insert(index, address);
                    host.set_hints(self.found_hints.values().copied().collect());
                }
            }
        }
    }

    fn stop_lookups(&mut self) {
        if let Some((_, stop)) = self.lookups.take() {
            stop.store(true, Ordering::Relaxed);
        }
    }
}

impl Drop for AddressBook {
    fn drop(&mut self) {
        self.stop_lookups();
    }
}

/// Resolves the names of joining replicas, so that a member can probe whether they are reachable.
pub(crate) struct ProbeLookups {
    is_ipv6: bool,
    running: Vec<(NameProbe, JoinHandle<Option<SocketAddr>>)>,
}

impl ProbeLookups {
    pub fn new(is_ipv6: bool) -> Self {
        Self { is_ipv6, running: Vec::new() }
    }

    /// Starts a lookup, unless it is already running or the limit is reached. Skipping one is safe, because
    /// the joining replica retries.
    pub fn begin(&mut self, probe: NameProbe) {
        if self.running.len() >= PROBE_LOOKUPS_MAX
            || self.running.iter().any(|(other, _)| *other == probe)
        {
            return;
        }

        let name = probe.name.clone();
        let is_ipv6 = self.is_ipv6;
        let look_up = move || choose(&lookup_all(&name, is_ipv6));
        let started = thread::Builder::new().name("lookup".into()).spawn(look_up);
        if let Ok(thread) = started {
            self.running.push((probe, thread));
        }
    }

    /// Returns the addresses found since the last call, each with the number that identifies the joining
    /// replica's data directory.
    pub fn take(&mut self) -> impl Iterator<Item = (SocketAddr, u32)> {
        let finished = self.running.extract_if(.., |(_, thread)| thread.is_finished());
        finished.filter_map(|(probe, thread)| Some((thread.join().ok()??, probe.directory)))
    }
}

/// The result of one lookup.
#[derive(Clone, Debug)]
pub(crate) struct LookupResult {
    /// The number by which the session refers to this replica.
    pub number: u16,
    pub name: String,
    pub address: Option<SocketAddr>,
    /// All addresses of the name.
    pub all: Vec<SocketAddr>,
    /// False for a first guess among several addresses. The final result follows once they have been probed.
    is_final: bool,
}

/// The lookups of one client.
#[derive(Debug)]
pub(crate) struct Lookups {
    /// The configured names that are not literal addresses, each with its number.
    configured: Vec<HostName>,
    /// The names of additional members that the client has learnt from the cluster.
    learnt: Vec<HostName>,
    /// The numbered names whose lookup has no final result yet.
    running: Vec<HostName>,
    /// The last result for each number.
    latest: BTreeMap<u16, LookupResult>,
    channel: (Sender<LookupResult>, Receiver<LookupResult>),
    /// Whether the socket can send to IPv6 addresses.
    pub is_ipv6: bool,
    only_loopback: bool,
    /// The earliest time for the next round of lookups.
    next_at: Duration,
}

impl Lookups {
    /// Starts to resolve `names`, and returns the results for literal addresses immediately. `only_loopback`
    /// restricts [`Lookups::allows`].
    pub fn new(names: &[String], only_loopback: bool) -> (Self, Vec<LookupResult>) {
        let numbered =
            (0..).zip(names.iter().cloned()).map(|(number, name)| HostName { number, name });
        let (literal, configured): (Vec<_>, Vec<_>) =
            numbered.partition(|host| host.name.parse::<SocketAddr>().is_ok());
        let found = literal.into_iter().map(|HostName { number, name }| {
            let address = name.parse().ok();
            LookupResult { number, name, address, all: Vec::from_iter(address), is_final: true }
        });

        let mut lookups = Self { configured, only_loopback, ..Self::empty() };
        lookups.begin(Duration::ZERO);
        (lookups, found.collect())
    }

    /// Creates a value with no names to resolve.
    pub fn empty() -> Self {
        Self {
            configured: Vec::new(),
            learnt: Vec::new(),
            running: Vec::new(),
            latest: BTreeMap::new(),
            channel: channel(),
            is_ipv6: true,
            only_loopback: false,
            next_at: Duration::ZERO,
        }
    }

    /// Replaces the names of further members, and begins to look up the new ones.
    pub fn set_learnt(&mut self, names: Vec<HostName>) {
        let earlier = std::mem::replace(&mut self.learnt, names.clone());
        for name in names.into_iter().filter(|name| !earlier.contains(name)) {
            self.look_up(name);
        }
    }

    /// Starts a lookup for each name that has none running, at most once per [`RESOLVE_SILENT_INTERVAL`].
    pub fn begin(&mut self, now: Duration) {
        if now < self.next_at {
            return;
        }

        self.next_at = now + RESOLVE_SILENT_INTERVAL;
        for name in [&self.configured[..], &self.learnt].concat() {
            self.look_up(name);
        }
    }

    fn look_up(&mut self, numbered: HostName) {
        if self.running.contains(&numbered) {
            return;
        }

        let sender = self.channel.0.clone();
        let is_ipv6 = self.is_ipv6;
        let HostName { number, name } = numbered.clone();
        let chosen = self.latest.get(&number).and_then(|found| found.address);

        let started = thread::Builder::new().name("lookup".into()).spawn(move || {
            let mut addresses = lookup_all(&name, is_ipv6);
            addresses.sort_by_key(|address| Some(*address) != chosen);
            let report = |address, is_final| {
                let all = addresses.clone();
                // The client may have ended.
                let _ = sender.send(LookupResult {
                    number,
                    name: name.clone(),
                    address,
                    all,
                    is_final,
                });
            };

            // A new client must not wait for a replica that is distant or down.
            if let [first, _, ..] = addresses[..] {
                report(Some(first), false);
            }
            report(choose(&addresses), true);
        });

        // If the thread could not be spawned, the next round retries the name.
        if started.is_ok() {
            self.running.push(numbered);
        }
    }

    /// Returns the results of the finished lookups.
    pub fn take(&mut self) -> Vec<LookupResult> {
        let all: Vec<_> = self.channel.1.try_iter().collect();
        self.latest.extend(all.iter().map(|found| (found.number, found.clone())));
        for found in all.iter().filter(|found| found.is_final) {
            self.running.retain(|host| host.number != found.number || host.name != found.name);
        }
        all
    }

    /// Returns each host name with its addresses, for an error.
    pub fn describe_all(&self) -> Vec<String> {
        self.latest.values().map(|found| describe(&found.name, &found.all)).collect()
    }

    /// Returns one name with the addresses of its last lookup.
    pub fn describe_with_addresses(&self, name: &str) -> String {
        let found = self.latest.values().find(|found| found.name == name);
        describe(name, found.map_or(&[], |found| &found.all))
    }

    /// Returns whether requests may be sent to this address. A client without keys may only use loopback.
    pub fn allows(&self, address: SocketAddr) -> bool {
        !self.only_loopback || address.ip().is_loopback()
    }

    /// Returns whether a new client should keep waiting for lookups, given its results so far.
    pub fn must_wait(&self, found: &[LookupResult], waited: Duration) -> bool {
        let has_one = found.iter().any(|found| found.address.is_some());
        let has_enough = has_one && waited >= FURTHER_NAMES_TIMEOUT;
        let has_result = |number| found.iter().any(|found| found.number == number);
        let has_all = self.running.iter().all(|host| has_result(host.number));
        !has_enough && !has_all
    }

    /// Returns when the caller should next start lookups or poll their results, but no later than `end`.
    pub fn wake_at(&self, now: Duration, must_begin: bool, end: Duration) -> Duration {
        let has_names = !self.configured.is_empty() || !self.learnt.is_empty();
        match self.running.len() {
            0 if must_begin && has_names => end.min(self.next_at.max(now)),
            0 => end,
            _ => end.min(now + LOOKUP_POLL),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_for_probes_are_distinct_and_limited() {
        let mut lookups = ProbeLookups::new(false);

        for number in 0..100 {
            lookups.begin(NameProbe { name: "127.0.0.1:1".into(), directory: number / 2 });
        }

        let running: Vec<_> = lookups.running.iter().map(|(probe, _)| probe.directory).collect();
        assert_eq!(running, Vec::from_iter((0..).take(PROBE_LOOKUPS_MAX)));
    }
}
