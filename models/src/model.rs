//! A model: the system, its faults and the expected result.

pub use crate::serves::Serves;
pub(crate) use crate::serves::operation;
use crate::{
    application::{Tag, Tags},
    party::{Client, Disk, Line, Manager, Part, Party},
    view::Setting,
};
use chinwag::{
    ReplicaId, Timestamp,
    protocol::{ClientId, FrontEnd, Limits, Membership, ReplicaManager, Routing, Rules},
};

/// The replicas that clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// Any replica for each request and repetition. The search tries all choices.
    Any,
    /// Client `i` starts with the `i`-th of these and tries the next replica after a timeout.
    Home(&'static [u16]),
    /// Client `i` sends its `n`-th request to the `n`-th replica of the `i`-th route, every time.
    Route(&'static [&'static [u16]]),
}

/// The links along which replicas send gossip without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    /// Each replica sends gossip to all others.
    Mesh,
    /// Each replica sends gossip to the next one, which relays it.
    Ring,
    /// Only along these links: a permanent partition. Then the replicas need not become equal.
    Only(&'static [(u16, u16)]),
}

/// The faults of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Net {
    /// Each copy arrives once at most, in any order, at any time or never.
    Once,
    /// Each copy arrives once at most, and equal messages count as often as they were sent: a request that
    /// goes out in two copies arrives up to twice, where the network chooses. Any copy may be lost.
    Copies,
    /// Requests and replies can arrive any number of times at their first receiver, like datagrams. Gossip
    /// arrives at most once. Any message can be lost. Not for clients that repeat requests, because a
    /// repetition could not be distinguished.
    Echoes,
    /// As `Once`, but losing a message is a separate step, so lost messages are gone in an idle state.
    Lossy,
    /// Requests and replies may arrive any number of times, gossip once at most.
    RepeatsRequests,
    /// Every message may arrive any number of times, in any order, at any time or never.
    Repeats,
}

/// The expected result of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Every property holds.
    Holds,
    /// This property is violated. The model shows a limit of the protocol.
    Refuted(&'static str),
}

/// A system with bounds, and the expected result.
#[derive(Clone, Debug)]
pub struct Model {
    /// The name of the model on the command line.
    pub name: &'static str,
    /// Why the model is in the catalogue.
    pub purpose: &'static str,
    /// Replicas that take updates.
    pub writable: u16,
    /// Read-only replicas.
    pub read_only: u16,
    /// The requests of each client: `u` update, `i` independent update, `q` query, `a` query without
    /// waiting for the answer, `t0` tell client 0, `w` wait for a message.
    pub scripts: &'static [&'static str],
    /// The replicas that clients use.
    pub asks: Asks,
    /// To how many replicas an update is sent at once.
    pub copies: u16,
    /// How often each client may time out.
    pub retries: u8,
    /// How often each client loses its state and starts again.
    pub restarts: u8,
    /// Is the first replica lost or restored from an old copy, and replaced by the last one?
    pub replaces: bool,
    /// Which replicas were replaced before the start, in this order: each by a new one with the next number.
    pub gone: &'static [u16],
    /// How often replicas may replace a leader of ordered updates that does not answer.
    pub views: u8,
    /// Whether a replica without a request of its own also replaces a leader before the faults end.
    pub takeovers: bool,
    /// Links that lose every message, as sender and receiver.
    pub broken_links: &'static [(u16, u16)],
    /// How often each replica may crash. Replicas without an entry never crash.
    pub crashes: &'static [u8],
    /// The faults of the network.
    pub net: Net,
    /// The gossip partners.
    pub links: Links,
    /// The number of updates after which gossip is sent at once (`G` in the paper), or 0.
    pub batch: u32,
    /// Whether replicas request missing updates.
    pub pulls: bool,
    /// Records that fit in one message.
    pub records_per_gossip_max: usize,
    /// The limits for blocked requests and message sizes.
    pub limits: Limits,
    /// The service.
    pub serves: Serves,
    /// Does the last client claim, from the start, to have seen the first update of `rm0`?
    pub liar: bool,
    /// Whether each single step is judged, too. With a seeded bug that violates another property, the search
    /// continues to the more serious violation.
    pub duties: bool,
    /// Do clients keep their histories, for the testers that look at nothing else?
    pub histories: bool,
    /// Whether ghost state records that a late duplicate was refused.
    pub late: bool,
    /// Reduction: replies that are waited for arrive at once.
    pub eager: bool,
    /// Whether only `--deep` verifies the model.
    pub deep: bool,
    /// The expected result.
    pub expected: Expected,
    /// Unique states and depth of the complete search.
    pub pinned: (u64, usize),
}

/// The defaults of the catalogue: two replicas, no faults.
pub const PLAIN: Model = Model {
    name: "",
    purpose: "",
    writable: 2,
    read_only: 0,
    scripts: &[],
    asks: Asks::Any,
    copies: 1,
    retries: 0,
    restarts: 0,
    replaces: false,
    gone: &[],
    views: 1,
    takeovers: false,
    broken_links: &[],
    crashes: &[],
    net: Net::Once,
    links: Links::Mesh,
    batch: 0,
    pulls: false,
    records_per_gossip_max: usize::MAX,
    limits: Limits::STANDARD,
    serves: Serves::Transcript,
    liar: false,
    duties: true,
    histories: false,
    late: false,
    eager: false,
    deep: false,
    expected: Expected::Holds,
    pinned: (0, 0),
};

impl Model {
    /// Returns the members of the cluster, including a future replacement replica.
    pub fn membership(&self) -> Membership {
        let writable = self.writable;
        let replicas = self.writable + self.read_only;
        Membership { writable, replicas, ..self.standing() }
    }

    /// Returns the members at the start, after all earlier replacements.
    fn standing(&self) -> Membership {
        let first =
            Membership::of(self.writable - self.gone.len() as u16 - u16::from(self.replaces));
        let replaced = |membership: Membership, old: &u16| {
            membership.replacing(ReplicaId(*old)).expect("the catalogue replaces members")
        };
        self.gone.iter().fold(first, replaced)
    }

    /// Returns the replica that is replaced, if any: the first remaining one.
    fn old(&self) -> Option<ReplicaId> {
        let there = |place: &u16| !self.gone.contains(place);
        (0..self.writable).find(there).filter(|_| self.replaces).map(ReplicaId)
    }

    /// Returns the constants for the properties.
    pub fn setting(&self) -> Setting {
        let updates = self.lines().into_iter().flatten().filter_map(|line| match line {
            Line::Update(tag) | Line::Independent(tag) => Some(tag),
            _ => None,
        });
        let asked: Tags = updates.collect();
        let whole = !matches!(self.links, Links::Only(_));
        // The value of a user may contain more than its answers show.
        let lawful = !matches!(self.serves, Serves::NaiveBank | Serves::User(_));
        let replaced = self.old();
        Setting {
            membership: self.membership(),
            honest: !self.liar,
            whole,
            lawful,
            asked,
            replaced,
        }
    }

    /// Returns whether a client repeats an unanswered request forever, beyond its normal repetitions. This
    /// is unnecessary in models without loss and without refusals: the client waits.
    pub fn asks_on(&self) -> bool {
        let may_wait_in_vain = self.retries > 0 || self.liar || self.replaces || self.restarts > 0;
        // Requests beyond a limit are refused, and repeated.
        let may_be_refused = self.limits != Limits::STANDARD;
        self.net != Net::Once || !self.crashes.is_empty() || may_wait_in_vain || may_be_refused
    }

    /// The parties: replicas first, then clients.
    pub fn parties(&self, rules: &'static Rules, disk: Disk) -> Vec<Party> {
        let managers = self.membership().places().map(|id| Party::Manager(self.manager(id, disk)));
        let lines = self.lines();
        let clients = lines
            .into_iter()
            .enumerate()
            .map(|(i, script)| Party::Client(self.client(i, script, disk)));
        managers.chain(clients).map(|party| party.with_rules(rules)).collect()
    }

    /// Returns the members before and after the replacement. Timestamps have the entry of the new replica
    /// from the start, with the value zero. Another test covers the growth of timestamps.
    fn epochs(&self, old: ReplicaId) -> [Membership; 2] {
        let standing = self.standing();
        let newcomer = self.writable - 1;
        let before = Membership { absent: standing.absent | 1 << newcomer, ..self.membership() };
        [before, standing.replacing(old).expect("it is a member")]
    }

    fn manager(&self, id: ReplicaId, disk: Disk) -> Manager {
        if self.gone.contains(&id.0) {
            return self.member(id, self.membership(), disk, Part::Gone);
        }
        let Some(old) = self.old() else {
            return self.member(id, self.membership(), disk, Part::None);
        };
        let [before, after] = self.epochs(old);
        let node = |membership| self.member(id, membership, disk, Part::None).node;
        match id {
            id if id == old => self.member(id, before, disk, Part::Old),
            id if id.0 + 1 == self.writable => self.member(id, after, disk, Part::New),
            id => self.member(id, before, disk, Part::Stays(Box::new(node(after)))),
        }
    }

    fn member(&self, id: ReplicaId, membership: Membership, disk: Disk, part: Part) -> Manager {
        let mut node = ReplicaManager::new(id, membership);
        if self.links == Links::Ring && self.membership().is_writable(id) {
            node.partners = vec![ReplicaId((id.0 + 1) % self.writable)];
            node.relays = true;
        }
        if let Links::Only(links) = self.links {
            let own = links.iter().filter(|(from, _)| *from == id.0);
            node.partners = own.map(|(_, to)| ReplicaId(*to)).collect();
        }
        node.batch = self.batch;
        node.limits = self.limits;
        node.pulls = self.pulls;
        Manager {
            node,
            crashes: self.crashes.get(id.index()).copied().unwrap_or(0),
            records_per_gossip_max: self.records_per_gossip_max,
            watches_late: self.late,
            disk,
            part,
            duties: self.duties,
        }
    }

    fn client(&self, index: usize, script: Vec<Line>, driver: Disk) -> Client {
        let routing = match self.asks {
            Asks::Any | Asks::Route(_) => Routing::Any,
            Asks::Home(homes) => Routing::Home(ReplicaId(homes[index])),
        };
        let mut node = FrontEnd::new(ClientId(index as u64), 0, self.membership(), routing);
        node.copies = self.copies;
        node.limits = self.limits;
        let lies = self.liar && index + 1 == self.scripts.len();
        let seen = if lies {
            self.membership().zero().with(ReplicaId(0), 1)
        } else {
            Timestamp::zero(self.writable.into())
        };
        let route = match self.asks {
            Asks::Route(routes) => Some(routes[index]),
            Asks::Any | Asks::Home(_) => None,
        };
        Client {
            node,
            script,
            route,
            retries: self.retries,
            restarts: self.restarts,
            seen,
            op: operation(self.serves),
            keeps_history: self.histories,
            gives_up: self.replaces,
            driver,
            duties: self.duties,
        }
    }

    /// May replies that are waited for be delivered at once? Only where a request has one copy: else the
    /// order of two replies matters, and the reduction hides violations (`tests/reductions.rs` shows one).
    pub fn may_be_eager(&self) -> bool {
        let one_copy =
            self.copies == 1 && self.retries == 0 && self.restarts == 0 && self.read_only == 0;
        one_copy && self.net == Net::Once && self.crashes.is_empty()
    }

    /// The scripts, with the updates tagged in order.
    pub fn lines(&self) -> Vec<Vec<Line>> {
        let mut tag = 0;
        let mut next = || {
            tag += 1;
            tag - 1
        };
        self.scripts.iter().map(|script| read_script(script, &mut next)).collect()
    }
}

fn read_script(script: &str, next: &mut impl FnMut() -> Tag) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut letters = script.chars();
    while let Some(letter) = letters.next() {
        lines.push(match letter {
            'u' => Line::Update(next()),
            'i' => Line::Independent(next()),
            'q' => Line::Query,
            'a' => Line::Ask,
            'w' => Line::Wait,
            't' => {
                let to = letters.next().and_then(|digit| digit.to_digit(10));
                Line::Tell(to.expect("a script names the receiving client").into())
            }
            other => panic!("a script has no letter {other:?}"),
        });
    }
    lines
}
