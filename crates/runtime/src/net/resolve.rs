//! Looks host names up repeatedly, because a replica that restarts may have another address.
//!
//! One lookup can take many seconds, so each name has a thread of its own. A name without an address delays
//! no other name.

use super::addresses::{addresses_of, choose, describe};
use chinwag_node::{host::Host, wire::NameProbe};
use chinwag_proto::{Group, ReplicaId};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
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

/// Maximum number of names of new replicas that a member looks up at once.
const PROBE_LOOKUPS_MAX: usize = 16;

/// Looks names up, now and every [`RESOLVE_INTERVAL`], and reports the addresses. Reports literal addresses
/// once. An IPv4 socket (`is_ipv6` is false) gets only addresses that it can reach.
fn resolve(
    names: impl Iterator<Item = (Target, String)>,
    is_ipv6: bool,
    stop: &Arc<AtomicBool>,
) -> Addresses {
    let (sender, receiver) = channel();
    for (target, name) in names.filter(|(_, name)| !name.is_empty()) {
        let sender = sender.clone();
        let stop = Arc::clone(stop);
        if let Ok(address) = name.parse() {
            sender.send((target, address)).expect("the receiver is here");
            continue;
        }
        thread::spawn(move || {
            let mut chosen = None;
            while !stop.load(Ordering::Relaxed) {
                // The address in use stays while it answers, or while none does.
                let mut addresses = addresses_of(&name, is_ipv6);
                addresses.sort_by_key(|address| Some(*address) != chosen);
                let earlier = chosen;
                chosen = choose(&addresses);
                if let Some(address) = chosen
                    && chosen != earlier
                {
                    info!("messages for {} go to {address}", describe(&name, &addresses));
                }

                if let Some(address) = chosen
                    && sender.send((target, address)).is_err()
                {
                    return;
                }
                thread::sleep(RESOLVE_INTERVAL);
            }
        });
    }
    receiver
}

type Addresses = Receiver<(Target, SocketAddr)>;

#[derive(Clone, Copy, Debug)]
enum Target {
    Member(ReplicaId),
    /// The hint at this place.
    Hint(usize),
}

/// Finds the addresses of the members in the group of a replica.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    /// Further addresses at which members can be.
    pub hints: Vec<String>,
    /// For some addresses in the group, those that this replica uses instead.
    pub aliases: BTreeMap<String, String>,
    found_hints: BTreeMap<usize, SocketAddr>,
    /// The running lookups, with the flag that ends them.
    lookups: Option<(Addresses, Arc<AtomicBool>)>,
}

impl AddressBook {
    /// Begins to look up the members of a group, in place of the earlier ones.
    pub fn set_group(&mut self, group: &Group, is_ipv6: bool) {
        self.end_lookups();
        let members =
            group.members().map(|(name, member)| (Target::Member(name.id), &member.address));
        let hints = (0..).map(Target::Hint).zip(&self.hints);
        let names = members
            .chain(hints)
            .map(|(target, name)| (target, self.aliases.get(name).unwrap_or(name).clone()));
        let stop = Arc::default();
        self.lookups = Some((resolve(names, is_ipv6, &stop), stop));
    }

    /// Passes the addresses that were found since the last call to the host.
    pub fn update(&mut self, host: &mut Host) {
        for (target, address) in self.lookups.iter().flat_map(|(found, _)| found.try_iter()) {
            match target {
                Target::Member(id) => host.set_peer(id, address),
                Target::Hint(place) => {
                    self.found_hints.insert(place, address);
                    host.set_hints(self.found_hints.values().copied().collect());
                }
            }
        }
    }

    fn end_lookups(&mut self) {
        if let Some((_, stop)) = self.lookups.take() {
            stop.store(true, Ordering::Relaxed);
        }
    }
}

impl Drop for AddressBook {
    fn drop(&mut self) {
        self.end_lookups();
    }
}

/// The running lookups of a member for the names of new replicas.
pub(crate) struct ProbeLookups {
    is_ipv6: bool,
    running: Vec<(NameProbe, JoinHandle<Option<SocketAddr>>)>,
}

impl ProbeLookups {
    pub fn new(is_ipv6: bool) -> Self {
        Self { is_ipv6, running: Vec::new() }
    }

    /// Begins a lookup, unless it runs already or there is no room. The new replica repeats its request.
    pub fn begin(&mut self, probe: NameProbe) {
        if self.running.len() >= PROBE_LOOKUPS_MAX
            || self.running.iter().any(|(other, _)| *other == probe)
        {
            return;
        }
        let name = probe.name.clone();
        let is_ipv6 = self.is_ipv6;
        let look_up = move || choose(&addresses_of(&name, is_ipv6));
        let started = thread::Builder::new().name("lookup".into()).spawn(look_up);
        self.running.extend(started.ok().map(|thread| (probe, thread)));
    }

    /// Returns the addresses that were found since the last call, each with the number of its directory.
    pub fn take(&mut self) -> impl Iterator<Item = (SocketAddr, u32)> {
        let finished = self.running.extract_if(.., |(_, thread)| thread.is_finished());
        finished.filter_map(|(probe, thread)| Some((thread.join().ok()??, probe.directory)))
    }
}

/// The result of one lookup.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// The number that the session has for the name.
    pub number: u16,
    pub name: String,
    pub address: Option<SocketAddr>,
    /// All addresses of the name.
    pub all: Vec<SocketAddr>,
    /// False for a guess among several addresses, which a further result follows.
    is_final: bool,
}

/// The lookups of one client.
#[derive(Debug)]
pub(crate) struct Lookups {
    /// The configured names that are not literal addresses, each with its number.
    configured: Vec<(u16, String)>,
    /// The names of further members.
    learnt: Vec<(u16, String)>,
    running: Vec<(u16, String)>,
    /// The last result for each number.
    latest: BTreeMap<u16, Found>,
    channel: (Sender<Found>, Receiver<Found>),
    /// Can the socket send to IPv6 addresses?
    pub is_ipv6: bool,
    only_loopback: bool,
    next_at: Duration,
}

impl Lookups {
    /// Begins to look up these names. With `only_loopback`, other addresses are ignored.
    pub fn new(names: &[String], only_loopback: bool) -> (Self, Vec<Found>) {
        let numbered = (0..).zip(names.iter().cloned());
        let (literal, configured): (Vec<_>, Vec<_>) =
            numbered.partition(|(_, name)| name.parse::<SocketAddr>().is_ok());
        let found = literal.into_iter().map(|(number, name)| {
            let address = name.parse().ok();
            Found { number, name, address, all: Vec::from_iter(address), is_final: true }
        });
        let mut lookups = Self { configured, only_loopback, ..Self::none() };
        lookups.begin(Duration::ZERO);
        (lookups, found.collect())
    }

    /// No names.
    pub fn none() -> Self {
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
    pub fn set_learnt(&mut self, names: Vec<(u16, String)>) {
        let earlier = std::mem::replace(&mut self.learnt, names.clone());
        for name in names.into_iter().filter(|name| !earlier.contains(name)) {
            self.look_up(name);
        }
    }

    /// Looks up each name that is not being looked up, but not more often than every
    /// [`RESOLVE_SILENT_INTERVAL`].
    pub fn begin(&mut self, now: Duration) {
        if now < self.next_at {
            return;
        }
        self.next_at = now + RESOLVE_SILENT_INTERVAL;
        for name in [&self.configured[..], &self.learnt].concat() {
            self.look_up(name);
        }
    }

    fn look_up(&mut self, numbered: (u16, String)) {
        if self.running.contains(&numbered) {
            return;
        }
        let sender = self.channel.0.clone();
        let is_ipv6 = self.is_ipv6;
        let (number, name) = numbered.clone();
        let chosen = self.latest.get(&number).and_then(|found| found.address);

        let started = thread::Builder::new().name("lookup".into()).spawn(move || {
            let mut addresses = addresses_of(&name, is_ipv6);
            addresses.sort_by_key(|address| Some(*address) != chosen);
            let report = |address, is_final| {
                let all = addresses.clone();
                // The client may have ended.
                let _ = sender.send(Found { number, name: name.clone(), address, all, is_final });
            };

            // A new client must not wait for a replica that is distant or down.
            if let [first, _, ..] = addresses[..] {
                report(Some(first), false);
            }
            report(choose(&addresses), true);
        });

        // If no thread is left, the name is looked up next time.
        self.running.extend(started.is_ok().then_some(numbered));
    }

    /// Returns the results of the finished lookups.
    pub fn take(&mut self) -> Vec<Found> {
        let all: Vec<_> = self.channel.1.try_iter().collect();
        self.latest.extend(all.iter().map(|found| (found.number, found.clone())));
        for found in all.iter().filter(|found| found.is_final) {
            self.running.retain(|(number, name)| (*number, name) != (found.number, &found.name));
        }
        all
    }

    /// Returns each host name with its addresses, for an error.
    pub fn tried(&self) -> Vec<String> {
        self.latest.values().map(|found| describe(&found.name, &found.all)).collect()
    }

    /// Returns one name with the addresses of its last lookup.
    pub fn with_addresses(&self, name: &str) -> String {
        let found = self.latest.values().find(|found| found.name == name);
        describe(name, found.map_or(&[], |found| &found.all))
    }

    /// May a request go to this address? Without keys, only to this machine.
    pub fn allows(&self, address: SocketAddr) -> bool {
        !self.only_loopback || address.ip().is_loopback()
    }

    /// Must a new client wait for more results, after this time and with the results `found` so far?
    pub fn must_wait(&self, found: &[Found], waited: Duration) -> bool {
        let has_one = found.iter().any(|found| found.address.is_some());
        let has_enough = has_one && waited >= FURTHER_NAMES_TIMEOUT;
        let has_result = |number| found.iter().any(|found| found.number == number);
        !has_enough && !self.running.iter().all(|(number, _)| has_result(*number))
    }

    /// Returns when to begin or to take results, if the caller would otherwise wait until `end`.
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
