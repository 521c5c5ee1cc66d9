//! The clusters that stateright searches. Each is just large enough for one hard situation, because the
//! number of states grows exponentially with replicas, requests and faults.
//!
//! `witnesses.rs` defines these situations, and `script.rs` the notation for requests. `rm0` is replica 0,
//! and `fe0` is client (*front end*) 0.

use crate::{
    Checked, Transcript, script,
    test_cluster::replica_at,
    transcript::Repeats,
    witnesses::{self, Witness},
};
use chinwag_proto::{
    actor::{GossipActor, Line, Role},
    causal::{ClientId, ReplicaId, RequestId, Routing, Serial},
};
use std::{fmt, sync::Arc};

/// A spawned client takes its incarnation from the clock, in milliseconds since 1970. This one is from 2027.
const LARGE_INCARNATION: u128 = 1_800_000_000_000;

/// A small cluster, with the requests of its clients and the faults that it suffers.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// The name on the command line.
    pub name: &'static str,
    /// The situation for which this cluster exists. The verdict says so if it never occurs.
    pub witness: Witness,
    /// The number of replicas.
    pub replicas: u16,
    /// The [script] of each client. If a request names no replica, stateright tries every replica.
    ///
    /// A client that uses `listen` must get a `tell` from exactly one other client.
    pub clients: &'static [&'static str],
    /// A gossip timer fires only while fewer gossip messages than this are in flight.
    pub gossip_in_flight: usize,
    /// How many timeouts the clients may have in total. After each, a client retries its request at any
    /// replica.
    pub retries: u8,
    /// The settings and faults that are switched on.
    pub features: &'static [Feature],
}

/// A setting or a fault of a [`Cluster`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A replica asks a peer for an update that it is missing, as it does in production.
    Pulls,
    /// Gossip includes the timestamp table, as it does in production.
    Relays,
    /// A replica gossips only to the next one. This needs [`Feature::Relays`].
    Ring,
    /// A replica gossips as soon as it has accepted two updates.
    Batches,
    /// Each record travels in a message of its own.
    Fragments,
    /// A front end sends each update to two replicas.
    Copies,
    /// A front end stays at one replica, and moves to the next one after a timeout ([`Routing::Home`]).
    Home,
    /// In each run, any one replica can crash and recover, at any moment.
    Crashes,
    /// Replicas crash and recover, any number of times. With three replicas, this has far more states.
    RepeatedCrashes,
    /// Until the faults stop, gossip reaches only replicas with higher numbers.
    OneWayLinks,
    /// Each replica has already accepted 2³² - 1 updates, and each client has an incarnation as large as
    /// those of spawned ones.
    LargeCounts,
    /// The client fe0 claims to have seen the first update of rm0, which need not exist yet.
    ForgedTimestamp,
    /// The last replica refuses updates, and gets them only by gossip. Each further mention of this feature
    /// makes one more replica read-only.
    ReadOnly,
}

impl Feature {
    /// Each feature, with its name on the command line and a short description.
    pub const ALL: [(Self, &str, &str); 13] = [
        (Self::Pulls, "pulls", "a replica asks a peer for an update that it is missing"),
        (Self::Relays, "relays", "gossip includes the timestamp table"),
        (Self::Ring, "ring", "a replica gossips only to the next one; needs relays"),
        (Self::Batches, "batches", "a replica gossips as soon as it has accepted two updates"),
        (Self::Fragments, "fragments", "each record travels in a message of its own"),
        (Self::Copies, "copies", "a front end sends each update to two replicas"),
        (
            Self::Home,
            "home",
            "fe0 begins at rm0, fe1 at rm1, and each moves on only after a timeout",
        ),
        (
            Self::Crashes,
            "crashes",
            "one replica can crash once in a run; a query that it loses is retried",
        ),
        (
            Self::RepeatedCrashes,
            "repeated-crashes",
            "replicas crash and recover any number of times",
        ),
        (Self::OneWayLinks, "one-way-links", "gossip reaches only replicas with higher numbers"),
        (
            Self::LargeCounts,
            "large-counts",
            "each replica has accepted 2^32 - 1 updates, and incarnations are times",
        ),
        (
            Self::ForgedTimestamp,
            "forged-timestamp",
            "fe0 claims to have seen the first update of rm0",
        ),
        (
            Self::ReadOnly,
            "read-only",
            "the last replica takes no updates; name it twice for the last two",
        ),
    ];

    /// Returns the name of the feature on the command line.
    pub fn name(self) -> &'static str {
        let entry = Self::ALL.iter().find(|(feature, ..)| *feature == self);
        entry.expect("the list has all features").1
    }
}

/// The models of the program `check`.
pub const CLUSTERS: &[Cluster] = &[
    // ANCHOR: session
    Cluster {
        name: "session",
        witness: witnesses::WAITING_QUERY,
        replicas: 2,
        clients: &["write:1@rm0 read@rm1"],
        gossip_in_flight: 3,
        retries: 0,
        features: &[Feature::Pulls, Feature::Relays],
    },
    // ANCHOR_END: session
    Cluster {
        name: "reply",
        witness: witnesses::EFFECT_BEFORE_CAUSE,
        replicas: 2,
        clients: &["write:1@rm0", "read write:2 read"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::Pulls, Feature::Relays],
    },
    Cluster {
        name: "overtaking",
        witness: witnesses::OVERTAKEN_UPDATE,
        replicas: 2,
        clients: &["write:1 write:2 write:3 read", "write:4"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "five-updates",
        witness: witnesses::OVERTAKEN_UPDATE,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm1 write:3@rm0", "write:4@rm1 write:5@rm1"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "two-readers",
        witness: witnesses::TWO_WAITING_QUERIES,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm1 read@rm1", "write:3 read"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "observer",
        witness: witnesses::WAITING_QUERY,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm1", "write:3@rm1", "read@rm1 read@rm0"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[Feature::Fragments],
    },
    Cluster {
        name: "two-timestamps",
        witness: witnesses::READ_BESIDE_BLOCKED_RECORD,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm0 write:3@rm1", "read@rm1 read@rm0"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "client-message",
        witness: witnesses::TOLD_CLIENT_WAITS,
        replicas: 2,
        clients: &["write:1@rm0 tell:1", "write:2@rm1 listen read write:3"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "message-race",
        witness: witnesses::TOLD_CLIENT_WAITS,
        replicas: 2,
        clients: &["write:1@rm0 tell:1", "read@rm1 listen read@rm1"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "message-chain",
        witness: witnesses::OVERTAKEN_UPDATE,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm1 tell:1", "listen independent:3@rm0", "write:4@rm1"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "concurrent",
        witness: witnesses::DIFFERENT_ORDERS,
        replicas: 2,
        clients: &["independent:1 independent:2 read"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::Batches],
    },
    Cluster {
        name: "pipeline",
        witness: witnesses::REORDERED_REQUESTS,
        replicas: 2,
        clients: &["independent:1@rm0 independent:2@rm0 independent:3@rm0"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "pipeline-retry",
        witness: witnesses::REORDERED_REQUESTS,
        replicas: 2,
        clients: &["independent:1@rm0 independent:2@rm0"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[],
    },
    Cluster {
        name: "crossing",
        witness: witnesses::PARTLY_KNOWN_GOSSIP,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm0", "write:3@rm1 write:4@rm1"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "fragments",
        witness: witnesses::FRAGMENT_BEYOND_GAP,
        replicas: 2,
        clients: &["write:1 write:2 write:3"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::Fragments],
    },
    Cluster {
        name: "sent-twice",
        witness: witnesses::TWO_RECORDS,
        replicas: 2,
        clients: &["write:1@rm0 read read"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::Copies],
    },
    Cluster {
        name: "retry",
        witness: witnesses::RETRY_OF_BLOCKED_UPDATE,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm1 read"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[],
    },
    Cluster {
        name: "failover",
        witness: witnesses::TWO_RECORDS,
        replicas: 2,
        clients: &["write:1 read"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[Feature::Home],
    },
    Cluster {
        name: "collection",
        witness: witnesses::LATE_DUPLICATE,
        replicas: 2,
        clients: &["write:1@rm0 write:2@rm0"],
        gossip_in_flight: 2,
        retries: 1,
        features: &[],
    },
    Cluster {
        name: "collection-gap",
        witness: witnesses::FRAGMENT_BEYOND_GAP,
        replicas: 2,
        clients: &["write:1@rm1 write:2@rm1 write:3@rm1"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[Feature::Fragments],
    },
    Cluster {
        name: "crash",
        witness: witnesses::CRASH_WITH_ONLY_COPY,
        replicas: 2,
        clients: &["write:1@rm0 write:2"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::RepeatedCrashes],
    },
    Cluster {
        name: "crash-retry",
        witness: witnesses::CRASH_WITH_WAITING_QUERY,
        replicas: 2,
        clients: &["write:1@rm0 read@rm1"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[Feature::RepeatedCrashes],
    },
    Cluster {
        name: "large-counts",
        witness: witnesses::LARGE_COUNT,
        replicas: 2,
        clients: &["write:1@rm0 read@rm1"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::LargeCounts],
    },
    Cluster {
        name: "forged",
        witness: witnesses::BLOCKED_EVERYWHERE,
        replicas: 2,
        clients: &["write:1@rm1", "write:2@rm0"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::ForgedTimestamp],
    },
    Cluster {
        name: "read-only",
        witness: witnesses::READ_ONLY_IS_BEHIND,
        replicas: 2,
        clients: &["write:1@rm1 read@rm1", "write:2@rm1"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::ReadOnly, Feature::Pulls],
    },
    Cluster {
        name: "ring",
        witness: witnesses::RELAYED_UPDATE,
        replicas: 3,
        clients: &["write:1@rm0 write:2"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[Feature::Ring, Feature::Relays],
    },
    Cluster {
        name: "ring-retry",
        witness: witnesses::TWO_RECORDS,
        replicas: 3,
        clients: &["write:1@rm0 write:2@rm0"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[Feature::Ring, Feature::Relays, Feature::OneWayLinks],
    },
    Cluster {
        name: "three-servers",
        witness: witnesses::WAITING_QUERY,
        replicas: 3,
        clients: &["write:1@rm0 read@rm2"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[Feature::Pulls, Feature::Relays],
    },
    Cluster {
        name: "third-party",
        witness: witnesses::STRANGERS_UPDATE,
        replicas: 3,
        clients: &["write:1@rm0", "read@rm1 read@rm2"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "one-way",
        witness: witnesses::TWO_RECORDS,
        replicas: 3,
        clients: &["write:1@rm0 write:2@rm0"],
        gossip_in_flight: 1,
        retries: 1,
        features: &[Feature::Fragments, Feature::OneWayLinks],
    },
    Cluster {
        name: "mesh",
        witness: witnesses::GOSSIP_BEFORE_CAUSE,
        replicas: 3,
        clients: &["write:1@rm0 write:2@rm1 read@rm2"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[],
    },
    Cluster {
        name: "detour",
        witness: witnesses::RELAYED_UPDATE,
        replicas: 3,
        clients: &["write:1@rm0 read@rm2", "write:2@rm1 read@rm2"],
        gossip_in_flight: 2,
        retries: 0,
        features: &[Feature::Fragments, Feature::OneWayLinks],
    },
    Cluster {
        name: "chain",
        witness: witnesses::OVERTAKEN_UPDATE,
        replicas: 3,
        clients: &["write:1@rm0 write:2@rm1 write:3@rm2 read@rm2", "write:4@rm1"],
        gossip_in_flight: 1,
        retries: 0,
        features: &[Feature::Fragments, Feature::OneWayLinks],
    },
];

/// The models with the most states. `check` searches their compact form, which has the same bounds and the
/// same verdicts, to leave more time for the workloads.
const LARGEST: [&str; 13] = [
    "reply",
    "overtaking",
    "pipeline-retry",
    "crossing",
    "fragments",
    "sent-twice",
    "collection",
    "collection-gap",
    "crash-retry",
    "ring",
    "one-way",
    "mesh",
    "concurrent",
];

impl Cluster {
    /// Returns the cluster of this name.
    pub fn find(name: &str) -> Option<Self> {
        CLUSTERS.iter().find(|cluster| cluster.name == name).copied()
    }

    /// Returns whether this is one of the largest models.
    pub fn is_large(&self) -> bool {
        LARGEST.contains(&self.name)
    }

    /// Returns the replicas that take updates from clients.
    pub fn writable(&self) -> impl ExactSizeIterator<Item = ReplicaId> + use<> {
        let read_only =
            self.features.iter().filter(|feature| **feature == Feature::ReadOnly).count();
        let writable = usize::from(self.replicas).saturating_sub(read_only);
        (0..writable as u16).map(ReplicaId)
    }

    /// Returns the other replicas.
    pub fn read_only(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (0..self.replicas).map(ReplicaId).skip(self.writable().len())
    }

    /// Returns the number of updates that each replica has accepted before a run.
    pub(crate) fn first_count(&self) -> u64 {
        if self.has(Feature::LargeCounts) { u32::MAX.into() } else { 0 }
    }

    /// Returns the identifier of a client's first request.
    pub(crate) fn first_request(&self, client: ClientId) -> RequestId {
        let incarnation = if self.has(Feature::LargeCounts) { LARGE_INCARNATION } else { 0 };
        RequestId { client, serial: Serial { incarnation, number: 0 } }
    }

    /// Returns whether a feature is switched on.
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns whether replicas can crash, once or repeatedly.
    pub fn has_crashes(&self) -> bool {
        self.has(Feature::Crashes) || self.has(Feature::RepeatedCrashes)
    }

    /// Returns whether a client reads.
    pub fn has_read(&self) -> bool {
        self.scripts::<Transcript>().iter().flatten().any(script::is_read)
    }

    /// Returns whether a client writes.
    pub fn has_write(&self) -> bool {
        self.scripts::<Transcript>().iter().flatten().any(|line| script::written(line).is_some())
    }

    /// Returns whether a client acknowledges one of its updates with a later one.
    pub fn has_acknowledgement(&self) -> bool {
        let first = self.first_request(ClientId(0));
        self.scripts().iter().any(|lines| script::acknowledged(first, lines).next().is_some())
    }

    /// Returns the writes that repeat an operation.
    pub fn repeats(&self) -> Repeats {
        Repeats::of(self)
    }

    /// Returns the number of reads and writes of all clients.
    pub fn requests(&self) -> usize {
        self.scripts::<Transcript>()
            .iter()
            .flatten()
            .filter(|line| script::is_request(line))
            .count()
    }

    /// Parses the script of each client. Panics if one is malformed.
    pub(crate) fn scripts<S: Checked>(&self) -> Vec<Vec<Line<S>>> {
        let scripts = self.clients.iter().map(|words| {
            let lines = words.split_whitespace().map(|word| script::parse(word, self.replicas));
            lines
                .collect::<Option<_>>()
                .unwrap_or_else(|| panic!("the script `{words}` is malformed"))
        });
        scripts.collect()
    }

    /// Returns the number of steps after which a run counts as endless. The correct protocol needs far fewer:
    /// a few rounds of gossip between all pairs of replicas, for each request and for each hop around a ring.
    pub fn run_length_max(&self) -> usize {
        let replicas = usize::from(self.replicas);
        let words: usize = self.clients.iter().map(|words| words.split_whitespace().count()).sum();
        10 * replicas * replicas * (words + usize::from(self.retries) + replicas)
    }

    /// Returns the replicas and then the clients.
    pub fn actors<S: Checked>(&self) -> Vec<GossipActor<S>> {
        let mut actors = GossipActor::cluster(self.replicas, self.scripts());
        for actor in &mut actors {
            actor.uses_storage = self.has_crashes();
            actor.read_only = self.read_only().collect();
            if self.has(Feature::Fragments) {
                actor.fragment_records = 1;
            }
            self.configure(&mut actor.role);
        }
        actors
    }

    fn configure<S: Checked>(&self, role: &mut Role<S>) {
        match role {
            Role::Replica { node, initial } => {
                node.is_read_only = self.read_only().any(|id| id == node.id);
                node.pulls = self.has(Feature::Pulls);
                node.relays = self.has(Feature::Relays);
                if self.has(Feature::Ring) {
                    node.partners = vec![node.membership.after(node.id, 1)];
                }
                if self.has(Feature::Batches) {
                    node.batch = 2;
                }
                if self.has(Feature::LargeCounts) {
                    *initial = Arc::new(replica_at(node.membership, self.first_count()));
                }
            }
            Role::Client { front_end, seen, .. } => {
                front_end.incarnation = self.first_request(front_end.id).serial.incarnation;
                if self.has(Feature::Copies) {
                    front_end.copies = 2;
                }
                if self.has(Feature::Home) {
                    let home = front_end.id.0 % u64::from(self.replicas);
                    front_end.routing = Routing::Home(ReplicaId(home as u16));
                }
                if self.has(Feature::ForgedTimestamp) && front_end.id.0 == 0 {
                    seen.set(ReplicaId(0), 1);
                }
            }
        }
    }
}

/// Describes the cluster in several lines: its bounds, its features, and the script of each client. `{:#}`
/// leaves out the bound on gossip, which the folded form does not have.
impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replicas, gossip_in_flight, retries, features, .. } = self;
        write!(f, "  replicas: {replicas}")?;
        if !f.alternate() {
            write!(f, ", gossip in flight: {gossip_in_flight}")?;
        }
        write!(f, ", retries: {retries}")?;
        if self.has(Feature::Crashes) {
            write!(f, ", crashes in a run: 1")?;
        }
        if !features.is_empty() {
            let names: Vec<_> = features.iter().map(|feature| feature.name()).collect();
            write!(f, ", with: {}", names.join(","))?;
        }

        for id in self.read_only() {
            write!(f, "\n  {id:?} is read-only")?;
        }
        for (client, script) in self.clients.iter().enumerate() {
            write!(f, "\n  fe{client}: {script}")?;
        }
        Ok(())
    }
}
