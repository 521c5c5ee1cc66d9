//! Lists every *program* of the clients up to a size, so that `check` also finds the mistakes for which
//! nobody has written a model. `search.rs` searches each of them.
//!
//! A program is a sequence of writes and reads that is divided among the clients. Its requests name no
//! replica, so the search tries each of them. A *scope* is the set of all programs up to a number of
//! requests, for one number of replicas and one mix of features.

use crate::{
    clusters::{Cluster, Feature},
    witnesses,
};
use Feature::{
    Batches, Copies, Crashes, ForgedTimestamp, Fragments, Home, LargeCounts, Pulls, Relays,
    RepeatedCrashes, Ring,
};
use Variety::{EqualWrites, Independent, Tell};
use std::{cmp::Reverse, collections::BTreeSet, fmt};

/// The name of each cluster that this module makes.
pub const NAME: &str = "a program";

/// The default size: the number of requests in the first scope.
pub const SIZE: usize = 4;

/// The largest size. Each further request multiplies the time by 10 or more, and the programs by 3 or more.
pub const SIZE_MAX: usize = 7;

/// The bound with which the compact form looks for a run after a doubt. Two messages can overtake each other.
const GOSSIP_IN_FLIGHT: usize = 2;

/// All programs up to a number of requests, in one kind of cluster.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The number of replicas.
    pub replicas: u16,
    /// The number of requests in the longest programs.
    pub requests: usize,
    /// How many requests the scope stays behind a raised size, because its programs take longer.
    pub lag: usize,
    /// How many timeouts the clients may have in total.
    pub retries: u8,
    /// The settings and faults of the cluster.
    pub features: &'static [Feature],
    /// What the programs have besides plain writes and reads.
    pub varieties: &'static [Variety],
}

/// Something that the programs of a scope have besides plain writes and reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variety {
    /// Any write can also be independent of its client's open requests.
    Independent,
    /// One client can tell another one its timestamp, after any request of the first and before any of the
    /// second.
    Tell,
    /// All writes have the same operation.
    EqualWrites,
}

/// The scopes at the default size. Together they may take about as long as the models.
///
/// Every two features meet in one of them, unless they contradict each other. The two kinds of crashes count
/// as one feature, and `one-way-links` needs no scope, because it only takes runs away. A feature can also
/// hide a mistake, as `fragments` hides those in long messages, so the longer programs have few of them.
#[rustfmt::skip]
const SCOPES: &[Scope] = &[
    Scope { replicas: 2, requests: 4, lag: 0, retries: 0, varieties: &[], features: &[] },
    Scope { replicas: 3, requests: 3, lag: 2, retries: 0, varieties: &[], features: &[] },
    Scope { replicas: 2, requests: 3, lag: 2, retries: 1, varieties: &[EqualWrites], features: &[Fragments] },
    Scope { replicas: 2, requests: 3, lag: 2, retries: 0, varieties: &[], features: &[Crashes, Pulls, Relays, Batches] },
    Scope { replicas: 2, requests: 3, lag: 2, retries: 0, varieties: &[], features: &[Copies, Home] },
    Scope { replicas: 2, requests: 3, lag: 2, retries: 0, varieties: &[Independent, Tell], features: &[] },
    Scope { replicas: 2, requests: 3, lag: 2, retries: 0, varieties: ALL_VARIETIES, features: &[ForgedTimestamp, Crashes, Pulls, Batches, Fragments, Home] },
    Scope { replicas: 1, requests: 3, lag: 1, retries: 1, varieties: &[], features: &[Crashes] },
    Scope { replicas: 2, requests: 2, lag: 3, retries: 1, varieties: ALL_VARIETIES, features: &[Crashes, Pulls, Relays, Batches, Home, LargeCounts] },
    Scope { replicas: 2, requests: 2, lag: 3, retries: 0, varieties: ALL_VARIETIES, features: &[Copies, Pulls, Batches, Fragments, LargeCounts] },
    Scope { replicas: 3, requests: 2, lag: 3, retries: 0, varieties: ALL_VARIETIES, features: &[Ring, Relays, Pulls, Batches, Home, LargeCounts] },
    Scope { replicas: 3, requests: 2, lag: 3, retries: 0, varieties: &[], features: &[Ring, Relays, ForgedTimestamp] },
    Scope { replicas: 2, requests: 1, lag: 3, retries: 1, varieties: &[], features: &[RepeatedCrashes, Copies, Home] },
    Scope { replicas: 3, requests: 1, lag: 3, retries: 1, varieties: &[], features: &[Ring, Relays, Fragments, Home] },
    Scope { replicas: 3, requests: 1, lag: 4, retries: 0, varieties: &[], features: &[Ring, Relays, Crashes, Copies, Home] },
];

const ALL_VARIETIES: &[Variety] = &[Independent, Tell, EqualWrites];

/// Returns the scopes for a size, which no program exceeds.
pub fn scopes(size: usize) -> Vec<Scope> {
    let resized = |scope: &Scope| {
        let raised = scope.requests.max(size.saturating_sub(scope.lag));
        Scope { requests: raised.min(size), ..*scope }
    };
    SCOPES.iter().map(resized).collect()
}

/// Returns the programs of these scopes, those with the fewest requests first, and then those with the fewest
/// clients.
pub fn all(scopes: &[Scope]) -> Vec<Cluster> {
    let mut programs: Vec<_> = scopes.iter().flat_map(Scope::programs).collect();

    // Equal writes make no difference to a program with a single write.
    let mut known = BTreeSet::new();
    programs.retain(|program| known.insert(program.to_string()));

    programs.sort_by_cached_key(|program| (program.requests(), program.clients.len()));
    programs
}

/// One word of a script, before its write has a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Write,
    Independent,
    Read,
    Tell { to: usize },
    Listen,
}

/// The words of each client.
type Program = Vec<Vec<Word>>;

impl Scope {
    /// Returns whether the scope has no retries, features or varieties.
    pub fn is_plain(&self) -> bool {
        self.retries == 0 && self.features.is_empty() && self.varieties.is_empty()
    }

    /// Returns the same scope with a number of its own for each write, unless it has that already.
    pub fn with_distinct_writes(&self) -> Option<Self> {
        let mut varieties = self.varieties.to_vec();
        varieties.retain(|variety| *variety != EqualWrites);
        (varieties != self.varieties).then(|| Self { varieties: varieties.leak(), ..*self })
    }

    /// Returns each program of the scope. Of those that differ only in the names of clients, it returns the
    /// one with the longest scripts first.
    pub fn programs(&self) -> Vec<Cluster> {
        let mut words = vec![Word::Write, Word::Read];
        if self.varieties.contains(&Independent) {
            words.push(Word::Independent);
        }

        // A client with a role of its own keeps its name: the forger comes first, then the two that talk.
        let forgers = usize::from(self.features.contains(&ForgedTimestamp));
        let mut programs = Vec::new();
        for program in (1..=self.requests).flat_map(|requests| divisions(&words, requests)) {
            if self.varieties.contains(&Tell) && is_sorted_from(&program, forgers + 2) {
                programs.extend(with_message(&program, forgers));
            }
            if is_sorted_from(&program, forgers) {
                programs.push(program);
            }
        }
        programs.iter().filter_map(|program| self.cluster(program)).collect()
    }

    /// Returns the cluster that runs a program, unless even the correct protocol would leave a client
    /// waiting.
    fn cluster(&self, program: &Program) -> Option<Cluster> {
        let mut scripts = self.spell(program);

        // The forged claim must come true without the forger: another client begins with a write at rm0.
        if self.features.contains(&ForgedTimestamp) {
            let begins_with_write = |client: &usize| program[*client][0].is_write();
            let writer = (1..program.len()).find(begins_with_write)?;
            scripts[writer][0] += "@rm0";
            scripts[0].iter_mut().for_each(|word| *word += "@rm1");
        }

        // A `Cluster` borrows its lists for the whole process, because the models are constants.
        let clients = scripts.iter().map(|words| &*words.join(" ").leak());
        Some(Cluster {
            name: NAME,
            witness: witnesses::SERVED_REQUEST,
            replicas: self.replicas,
            clients: Vec::from_iter(clients).leak(),
            gossip_in_flight: GOSSIP_IN_FLIGHT,
            retries: self.retries,
            features: self.features,
        })
    }

    /// Writes a program in the notation of `script.rs`.
    fn spell(&self, program: &Program) -> Vec<Vec<String>> {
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
            }
        };
        program.iter().map(|script| script.iter().map(&mut spell_word).collect()).collect()
    }
}

/// Lists the retries, the features and the varieties of the scope.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = Vec::from_iter((self.retries > 0).then_some("retries"));
        names.extend(self.features.iter().map(|feature| feature.name()));
        names.extend(self.varieties.iter().map(|variety| match variety {
            Independent => "independent",
            Tell => "tell",
            EqualWrites => "equal writes",
        }));
        f.write_str(&names.join(", "))
    }
}

impl Word {
    fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::Independent)
    }
}

/// Returns each sequence of so many words, divided in every way into scripts that are not empty.
fn divisions(words: &[Word], requests: usize) -> Vec<Program> {
    let mut programs = vec![Program::new()];
    for _ in 0..requests {
        let mut longer = Vec::new();
        for program in &programs {
            for &word in words {
                // The request goes either to the last client, or to a new one.
                if let Some((last, earlier)) = program.split_last() {
                    longer.push([earlier, &[[last, &[word][..]].concat()]].concat());
                }
                longer.push([program, &[vec![word]][..]].concat());
            }
        }
        programs = longer;
    }
    programs
}

/// Returns whether a program has at least this many clients, and the further ones are in the one order that
/// stands for all of their orders.
fn is_sorted_from(program: &Program, first: usize) -> bool {
    let Some(further) = program.get(first..) else { return false };
    further.is_sorted_by_key(|script| (Reverse(script.len()), script))
}

/// Returns a program with each message that the client `teller` can send to the next one.
fn with_message(program: &Program, teller: usize) -> Vec<Program> {
    let listener = teller + 1;

    let mut programs = Vec::new();
    for after in 1..=program[teller].len() {
        for before in 0..program[listener].len() {
            let mut program = program.clone();
            program[teller].insert(after, Word::Tell { to: listener });
            program[listener].insert(before, Word::Listen);
            programs.push(program);
        }
    }
    programs
}
