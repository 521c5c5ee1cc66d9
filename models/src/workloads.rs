//! Lists every *workload* of the clients up to a size, so that `check` also finds the mistakes for which
//! nobody has written a model. `search.rs` searches each of them.
//!
//! A workload is a sequence of writes and reads that is divided among the clients. Its requests name no
//! replica, so the search tries each of them. A *scope* is the set of all workloads up to a number of
//! requests, for one number of replicas and one mix of features.
//!
//! Workloads that differ only in the names of their clients are all searched. The protocol sorts its tables
//! by client, so a mistake can depend on which of two has the lower number.

use crate::{
    clusters::{Cluster, Feature},
    witnesses,
};
use Feature::{
    Batches, Copies, Crashes, ForgedTimestamp, Fragments, Home, LargeCounts, Pulls, ReadOnly,
    Relays, RepeatedCrashes, Ring,
};
use Variety::{EqualWrites, Independent, Restart, Tell};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The name of each cluster that this module makes.
pub const NAME: &str = "a workload";

/// The default size: the number of requests in the first scope.
pub const SIZE: usize = 4;

/// The largest size. Each further request multiplies the time by 50 or more, and the workloads by 10 or more.
pub const SIZE_MAX: usize = 6;

/// The bound with which the compact form looks for a run after a doubt. Two messages can overtake each other.
const GOSSIP_IN_FLIGHT: usize = 2;

/// The [`Scope::clients`] of a scope that divides its requests among the clients in every way.
pub const ANY: usize = usize::MAX;

/// All workloads up to a number of requests, in one kind of cluster.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The number of replicas.
    pub replicas: u16,
    /// The number of requests in the longest workloads.
    pub requests: usize,
    /// The highest number of clients, or [`ANY`].
    pub clients: usize,
    /// How many timeouts the clients may have in total.
    pub retries: u8,
    /// The settings and faults of the cluster.
    pub features: &'static [Feature],
    /// What the workloads have besides plain writes and reads.
    pub varieties: &'static [Variety],
}

/// Something that the workloads of a scope have besides plain writes and reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variety {
    /// Any write can also be independent of its client's open requests.
    Independent,
    /// One client can tell another one its timestamp, after any request of the first and before any of the
    /// second.
    Tell,
    /// All writes have the same operation.
    EqualWrites,
    /// One client can restart, between any two words of its script.
    Restart,
}

/// The scopes at the default size.
///
/// Every two features meet in one of them, unless they contradict each other. The two kinds of crashes count
/// as one feature, and `one-way-links` needs no scope, because it only takes runs away. A feature can also
/// hide a mistake, as `fragments` hides those in long messages, so the longer workloads have few of them.
///
/// A duplicate needs room: its update is retried, a second update acknowledges it, and a third one lets that
/// record leave the log. So retries also meet pulls in the longest workloads, for the price of a single
/// client.
#[rustfmt::skip]
const SCOPES: &[Scope] = &[
    Scope { replicas: 2, requests: 4, clients: ANY, retries: 0, varieties: &[], features: &[] },
    Scope { replicas: 2, requests: 4, clients: 1, retries: 1, varieties: &[], features: &[Pulls] },
    Scope { replicas: 3, requests: 3, clients: ANY, retries: 0, varieties: &[], features: &[] },
    Scope { replicas: 2, requests: 3, clients: ANY, retries: 1, varieties: &[EqualWrites, Restart], features: &[Fragments] },
    Scope { replicas: 2, requests: 3, clients: ANY, retries: 0, varieties: &[], features: &[Crashes, Pulls, Relays, Batches] },
    Scope { replicas: 2, requests: 3, clients: ANY, retries: 0, varieties: &[], features: &[Copies, Home] },
    Scope { replicas: 2, requests: 3, clients: ANY, retries: 0, varieties: &[Independent, Tell], features: &[] },
    Scope { replicas: 2, requests: 3, clients: ANY, retries: 0, varieties: ALL_VARIETIES, features: &[ForgedTimestamp, Crashes, Pulls, Batches, Fragments, Home] },
    Scope { replicas: 1, requests: 3, clients: ANY, retries: 1, varieties: &[], features: &[Crashes] },
    Scope { replicas: 2, requests: 2, clients: ANY, retries: 1, varieties: ALL_VARIETIES, features: &[Crashes, Pulls, Relays, Batches, Home, LargeCounts] },
    Scope { replicas: 2, requests: 2, clients: ANY, retries: 0, varieties: ALL_VARIETIES, features: &[Copies, Pulls, Batches, Fragments, LargeCounts] },
    Scope { replicas: 2, requests: 2, clients: ANY, retries: 1, varieties: ALL_VARIETIES, features: &[ReadOnly, Crashes, Pulls, Batches, Fragments, Home, LargeCounts] },
    Scope { replicas: 3, requests: 2, clients: ANY, retries: 0, varieties: ALL_VARIETIES, features: &[Ring, Relays, Pulls, Batches, Home, LargeCounts] },
    Scope { replicas: 3, requests: 2, clients: ANY, retries: 0, varieties: &[], features: &[Ring, Relays, ForgedTimestamp] },
    Scope { replicas: 3, requests: 2, clients: ANY, retries: 0, varieties: &[], features: &[ReadOnly, Ring, Relays, ForgedTimestamp] },
    Scope { replicas: 2, requests: 2, clients: ANY, retries: 0, varieties: &[], features: &[ReadOnly, Copies, Home] },
    Scope { replicas: 2, requests: 1, clients: ANY, retries: 1, varieties: &[], features: &[RepeatedCrashes, Copies, Home] },
    Scope { replicas: 3, requests: 1, clients: ANY, retries: 1, varieties: &[], features: &[Ring, Relays, Fragments, Home] },
    Scope { replicas: 3, requests: 1, clients: ANY, retries: 0, varieties: &[], features: &[Ring, Relays, Crashes, Copies, Home] },
];

const ALL_VARIETIES: &[Variety] = &[Independent, Tell, EqualWrites, Restart];

/// Returns the scopes for a size, which no workload exceeds. Each request beyond [`SIZE`] raises every scope.
pub fn scopes(size: usize) -> Vec<Scope> {
    let resized = |scope: &Scope| {
        let requests = (scope.requests + size.saturating_sub(SIZE)).min(size);
        Scope { requests, ..*scope }
    };
    SCOPES.iter().map(resized).collect()
}

/// Returns the highest number of requests up to which these scopes have all workloads with any two features.
/// Returns `None` if two features that meet at the default size do not meet in them.
pub fn size_of_pairs(searched: &[Scope]) -> Option<usize> {
    let sizes = pairs(searched);
    pairs(SCOPES).keys().map(|pair| sizes.get(pair).copied()).min()?
}

/// Returns the names of each two features that meet in a workload, with the requests of their largest scope.
/// Retries and varieties count as features.
fn pairs(scopes: &[Scope]) -> BTreeMap<[&'static str; 2], usize> {
    let mut sizes = BTreeMap::new();

    for scope in scopes.iter().filter(|scope| scope.clients == ANY) {
        let mixes =
            BTreeSet::from_iter(scope.words().iter().map(|workload| scope.features_in(workload)));
        for mix in mixes {
            for (index, &b) in mix.iter().enumerate() {
                for &a in &mix[..index] {
                    let size = sizes.entry([a.min(b), a.max(b)]).or_default();
                    *size = scope.requests.max(*size);
                }
            }
        }
    }
    sizes
}

/// Returns the workloads of these scopes, those with the fewest requests first, and then those with the
/// fewest clients.
pub fn all(scopes: &[Scope]) -> Vec<Cluster> {
    let mut workloads: Vec<_> = scopes.iter().flat_map(Scope::workloads).collect();

    // Equal writes make no difference to a workload with a single write.
    let mut known = BTreeSet::new();
    workloads.retain(|workload| known.insert(workload.to_string()));

    workloads.sort_by_cached_key(|workload| (workload.requests(), workload.clients.len()));
    workloads
}

/// One word of a script, before its write has a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Write,
    Independent,
    Read,
    Tell { to: usize },
    Listen,
    Restart,
}

/// The words of each client.
type Workload = Vec<Vec<Word>>;

impl Scope {
    /// Returns whether the scope has no retries, features or varieties.
    pub fn is_plain(&self) -> bool {
        self.clients == ANY
            && self.retries == 0
            && self.features.is_empty()
            && self.varieties.is_empty()
    }

    /// Returns the same scope with a number of its own for each write, unless it has that already.
    pub fn with_distinct_writes(&self) -> Option<Self> {
        let mut varieties = self.varieties.to_vec();
        varieties.retain(|variety| *variety != EqualWrites);
        (varieties != self.varieties).then(|| Self { varieties: varieties.leak(), ..*self })
    }

    /// Returns each workload of the scope.
    pub fn workloads(&self) -> Vec<Cluster> {
        self.words().iter().map(|workload| self.cluster(workload)).collect()
    }

    /// Returns each workload of the scope, unless even the correct protocol would leave a client waiting.
    fn words(&self) -> Vec<Workload> {
        let mut words = vec![Word::Write, Word::Read];
        if self.varieties.contains(&Independent) {
            words.push(Word::Independent);
        }

        let mut workloads =
            Vec::from_iter((1..=self.requests).flat_map(|requests| divisions(&words, requests)));
        workloads.retain(|workload| workload.len() <= self.clients);

        // The forger is fe0, and talks to nobody.
        let is_forged = self.features.contains(&ForgedTimestamp);
        if self.varieties.contains(&Tell) {
            let talking =
                workloads.iter().flat_map(|workload| with_message(workload, is_forged.into()));
            workloads.extend(Vec::from_iter(talking));
        }
        if self.varieties.contains(&Restart) {
            workloads.extend(Vec::from_iter(workloads.iter().flat_map(with_restart)));
        }
        workloads.retain(|workload| !is_forged || first_writer(workload).is_some());
        workloads
    }

    /// Returns the cluster that runs a workload.
    fn cluster(&self, workload: &Workload) -> Cluster {
        let mut scripts = self.spell(workload);

        // The forged claim must come true without the forger: another client begins with a write at rm0.
        if self.features.contains(&ForgedTimestamp) {
            let writer = first_writer(workload).expect("the scope has only such workloads");
            scripts[writer][0] += "@rm0";
            scripts[0]
                .iter_mut()
                .filter(|word| *word != "restart")
                .for_each(|word| *word += "@rm1");
        }

        // A `Cluster` borrows its lists for the whole process, because the models are constants.
        let clients = scripts.iter().map(|words| &*words.join(" ").leak());
        Cluster {
            name: NAME,
            witness: witnesses::SERVED_REQUEST,
            replicas: self.replicas,
            clients: Vec::from_iter(clients).leak(),
            gossip_in_flight: GOSSIP_IN_FLIGHT,
            retries: self.retries,
            features: self.features,
        }
    }

    /// Returns the names of the retries, the features and the varieties that a workload of this scope has.
    fn features_in(&self, workload: &Workload) -> Vec<&'static str> {
        let mut names = Vec::from_iter((self.retries > 0).then_some("retries"));
        for &feature in self.features {
            names.push(if feature == RepeatedCrashes { Crashes } else { feature }.name());
        }

        let words = workload.concat();
        let occurs = |variety: &&Variety| match variety {
            Independent => words.contains(&Word::Independent),
            Tell => words.contains(&Word::Listen),
            EqualWrites => words.iter().filter(|word| word.is_write()).count() > 1,
            Restart => words.contains(&Word::Restart),
        };
        names.extend(self.varieties.iter().filter(occurs).map(|variety| variety.name()));
        names
    }

    /// Writes a workload in the notation of `script.rs`.
    fn spell(&self, workload: &Workload) -> Vec<Vec<String>> {
        let mut writes = 0;
        let mut spell_word = |word: &Word| {
            writes += usize::from(word.is_write());
            let number = if self.varieties.contains(&EqualWrites) { 1 } else { writes };
            match word {
                Word::Write => format!("write:{number}"),
                Word::Independent => format!("independent:{number}"),
                Word::Read => "read".into(),
                Word::Tell { to } => format!("tell:{to}"),
                Word::Listen => "listen".into(),
                Word::Restart => "restart".into(),
            }
        };
        workload.iter().map(|script| script.iter().map(&mut spell_word).collect()).collect()
    }
}

/// Lists the limit on the clients, the retries, the features and the varieties of the scope.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = Vec::from_iter((self.retries > 0).then_some("retries"));
        names.extend(self.features.iter().map(|feature| feature.name()));
        names.extend(self.varieties.iter().map(|variety| variety.name()));
        f.write_str(&names.join(", "))?;

        match self.clients {
            ANY => Ok(()),
            1 => f.write_str(" (one client)"),
            clients => write!(f, " (up to {clients} clients)"),
        }
    }
}

impl Variety {
    fn name(self) -> &'static str {
        match self {
            Independent => "independent",
            Tell => "tell",
            EqualWrites => "equal writes",
            Restart => "restart",
        }
    }
}

impl Word {
    fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::Independent)
    }
}

/// Returns each sequence of so many words, divided in every way into scripts that are not empty.
fn divisions(words: &[Word], requests: usize) -> Vec<Workload> {
    let mut workloads = vec![Workload::new()];
    for _ in 0..requests {
        let mut longer = Vec::new();
        for workload in &workloads {
            for &word in words {
                // The request goes either to the last client, or to a new one.
                if let Some((last, earlier)) = workload.split_last() {
                    longer.push([earlier, &[[last, &[word][..]].concat()]].concat());
                }
                longer.push([workload, &[vec![word]][..]].concat());
            }
        }
        workloads = longer;
    }
    workloads
}

/// Returns the first client after fe0 that begins with a write.
fn first_writer(workload: &Workload) -> Option<usize> {
    (1..workload.len()).find(|&client| workload[client][0].is_write())
}

/// Returns a workload with each message that one client can send to another, from the client `first` on.
fn with_message(workload: &Workload, first: usize) -> Vec<Workload> {
    let clients = first..workload.len();
    let mut workloads = Vec::new();

    for teller in clients.clone() {
        for listener in clients.clone().filter(|&listener| listener != teller) {
            for after in 1..=workload[teller].len() {
                for before in 0..workload[listener].len() {
                    let mut workload = workload.clone();
                    workload[teller].insert(after, Word::Tell { to: listener });
                    workload[listener].insert(before, Word::Listen);
                    workloads.push(workload);
                }
            }
        }
    }
    workloads
}

/// Returns a workload with each restart between two words of a script. None comes before a `listen`, because
/// the client could lose the message.
fn with_restart(workload: &Workload) -> Vec<Workload> {
    let mut workloads = Vec::new();

    for (client, script) in workload.iter().enumerate() {
        for before in (1..script.len()).filter(|&index| !script[index..].contains(&Word::Listen)) {
            let mut workload = workload.clone();
            workload[client].insert(before, Word::Restart);
            workloads.push(workload);
        }
    }
    workloads
}
