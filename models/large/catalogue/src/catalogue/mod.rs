//! The list of all handwritten models, each with its purpose, its bounds and its expected result. [`Model`]
//! explains the fields. For example, `scripts: &["uq", "u"]` means two clients, of which the first sends an
//! update and a query, and the second an update.
//!
//! A model bounds the number of requests and of faults, and within these bounds the search is exhaustive.
//! Unless a model says otherwise, messages arrive in any order and after any delay, and gossip is sent at any
//! moment. A network that duplicates messages can deliver each any number of times.
//!
//! This file has the basic models of causal updates. The fields that a model omits come from [`DEFAULTS`] in
//! `model.rs`. The other models are sorted by subject:
//!
//! - `ordered.rs`: consensus.
//! - `reconfiguration.rs`: joins, leaves, removals and restores.
//! - `absences.rs`: keeping logs and tables bounded while a member or a client is away.
//! - `handshake.rs`: detecting lost state after a restart.
//! - `read_replicas.rs`: read replicas.
//! - `observed.rs`: subscriptions, `Service::settled`, and replies that wait for further replicas.
//! - `store.rs`: the key-value store.
//! - `corner_cases.rs`: low limits and other rare situations.

mod absences;
mod corner_cases;
mod handshake;
mod observed;
mod ordered;
mod read_replicas;
mod reconfiguration;
mod store;

use crate::{
    model::{DEFAULTS, Links, Model, NetworkModel, ReplicaChoice, ServiceKind, Tier},
    node::UNLIMITED,
};

/// All models, the quick ones first.
pub const CATALOGUE: &[Model] = &[
    Model {
        name: "two-clients",
        purpose: "reordering and delay: two clients that can use any replica for each request",
        scripts: &["uq", "uq"],
        expected_size: (43_353, 22),
        ..DEFAULTS
    },
    Model {
        name: "monotonic-reads",
        purpose: "a client that reads from one replica and then from another",
        scripts: &["u", "qq"],
        expected_size: (395, 12),
        ..DEFAULTS
    },
    Model {
        name: "three-clients",
        purpose: "three clients and two replicas",
        scripts: &["u", "u", "uq"],
        eager: true,
        expected_size: (88_611, 26),
        ..DEFAULTS
    },
    Model {
        name: "independent-updates",
        purpose: "several updates of one client in flight at once",
        scripts: &["iiq", "q"],
        expected_size: (39_936, 22),
        ..DEFAULTS
    },
    Model {
        name: "client-messages",
        purpose: "clients that communicate with each other",
        scripts: &["ut1q", "wuq"],
        expected_size: (40_807, 25),
        ..DEFAULTS
    },
    Model {
        name: "loss",
        purpose: "any message can be lost, gossip is retransmitted, clients time out",
        scripts: &["uuq", "u"],
        network: NetworkModel::Lossy,
        pulls: false,
        relays: false,
        expected_size: (456_044, 25),
        ..DEFAULTS
    },
    Model {
        name: "retry",
        purpose: "an unanswered request is retried at the other replica, with the same identifier",
        scripts: &["uq", "uq"],
        replica_choice: ReplicaChoice::Home(&[0, 1]),
        retries: 1,
        pulls: false,
        relays: false,
        expected_size: (1_390_196, 34),
        ..DEFAULTS
    },
    Model {
        name: "sent-twice",
        purpose: "each update is sent to two replicas at once, with the same identifier",
        scripts: &["uq", "u"],
        replica_choice: ReplicaChoice::Home(&[0, 1]),
        copies: 2,
        pulls: false,
        relays: false,
        expected_size: (277_987, 30),
        ..DEFAULTS
    },
    Model {
        name: "late-duplicates",
        purpose: "duplicate requests, also after records and identifiers are discarded",
        scripts: &["uu"],
        network: NetworkModel::DuplicatesRequests,
        tracks_late_duplicates: true,
        pulls: false,
        relays: false,
        expected_size: (166_479, 31),
        ..DEFAULTS
    },
    Model {
        name: "duplicates",
        purpose: "every message can arrive any number of times, in any order, or never",
        scripts: &["u", "u"],
        network: NetworkModel::DuplicatesAll,
        pulls: false,
        relays: false,
        expected_size: (379_065, 30),
        ..DEFAULTS
    },
    Model {
        name: "duplicates-query",
        purpose: "the same with a session that reads",
        scripts: &["uq", "q"],
        network: NetworkModel::DuplicatesAll,
        pulls: false,
        relays: false,
        expected_size: (207_493, 24),
        ..DEFAULTS
    },
    Model {
        name: "crash",
        purpose: "any replica can crash at any point, any number of times",
        scripts: &["uuq", "q"],
        crashes: &[UNLIMITED, UNLIMITED],
        pulls: false,
        relays: false,
        expected_size: (163_282, 26),
        ..DEFAULTS
    },
    Model {
        name: "crash-loss",
        purpose: "crashes, loss and a client that times out",
        scripts: &["uq"],
        replica_choice: ReplicaChoice::Home(&[0]),
        retries: 1,
        crashes: &[UNLIMITED, UNLIMITED],
        network: NetworkModel::Lossy,
        relays: false,
        expected_size: (55_498, 23),
        ..DEFAULTS
    },
    Model {
        name: "fragments",
        purpose: "gossip in fragments of one record, in any order",
        scripts: &["uu", "u"],
        records_per_gossip_max: 1,
        relays: false,
        expected_size: (85_901, 24),
        ..DEFAULTS
    },
    Model {
        name: "fragments-duplicates",
        purpose: "fragments and duplicate requests, with discarded records and identifiers",
        scripts: &["uu"],
        records_per_gossip_max: 1,
        network: NetworkModel::DuplicatesRequests,
        tracks_late_duplicates: true,
        pulls: false,
        relays: false,
        expected_size: (546_469, 32),
        ..DEFAULTS
    },
    Model {
        name: "batch",
        purpose: "gossip after every second update",
        scripts: &["uuq", "u"],
        batch: 2,
        pulls: false,
        relays: false,
        expected_size: (45_185, 22),
        ..DEFAULTS
    },
    Model {
        name: "three-replicas",
        purpose: "a mesh of three with every setting of a server",
        replicas: 3,
        scripts: &["uq"],
        expected_size: (1_094_008, 32),
        ..DEFAULTS
    },
    Model {
        name: "no-pulls",
        purpose: "gossip by timers alone, as in the textbook",
        scripts: &["uq", "uq"],
        pulls: false,
        relays: false,
        expected_size: (9_253, 18),
        ..DEFAULTS
    },
    Model {
        name: "forged-timestamp",
        purpose: "a client that claims to have seen an update that does not exist",
        scripts: &["u", "u"],
        replica_choice: ReplicaChoice::Home(&[0, 0]),
        forges_dependencies: true,
        expected_size: (150, 14),
        ..DEFAULTS
    },
    Model {
        name: "forged-peer-entry",
        purpose: "the same at another replica, where the missing update is made later",
        scripts: &["u", "u"],
        replica_choice: ReplicaChoice::Home(&[0, 1]),
        forges_dependencies: true,
        expected_size: (727, 18),
        ..DEFAULTS
    },
    Model {
        name: "blocked-forever",
        purpose: "a record that is blocked forever, and later records of the same replica",
        scripts: &["uu", "u"],
        replica_choice: ReplicaChoice::Home(&[1, 1]),
        forges_dependencies: true,
        crashes: &[1, 1],
        expected_size: (88_446, 29),
        ..DEFAULTS
    },
    Model {
        name: "ring",
        purpose: "three replicas that send gossip only to the next one",
        replicas: 3,
        scripts: &["uu"],
        replica_choice: ReplicaChoice::Home(&[0]),
        links: Links::Ring,
        expected_size: (29_579, 35),
        ..DEFAULTS
    },
    Model {
        name: "partition",
        purpose: "a partition in which one replica receives effects before their causes",
        replicas: 3,
        scripts: &["uuu", "u"],
        links: Links::Only(&[(0, 1), (2, 1)]),
        eager: true,
        pulls: false,
        expected_size: (525_329, 33),
        ..DEFAULTS
    },
    Model {
        name: "effect-before-cause",
        purpose: "a small partition in which an update and its cause become stable together",
        replicas: 3,
        scripts: &["uuu", "u"],
        replica_choice: ReplicaChoice::Route(&[&[2, 1, 0], &[1]]),
        links: Links::Only(&[(0, 1), (2, 1)]),
        eager: true,
        pulls: false,
        expected_size: (772, 16),
        ..DEFAULTS
    },
    Model {
        name: "fragments-two-routes",
        purpose: "three replicas, with fragments that overtake each other on two routes",
        replicas: 3,
        scripts: &["uu"],
        replica_choice: ReplicaChoice::Route(&[&[1, 0]]),
        links: Links::Only(&[(0, 1), (1, 2), (2, 0), (0, 2)]),
        records_per_gossip_max: 1,
        network: NetworkModel::DuplicatesAll,
        fixed_tier: Some(Tier::All),
        pulls: false,
        expected_size: (7_264_279, 41),
        ..DEFAULTS
    },
    Model {
        name: "fragments-crash",
        purpose: "fragments after a crash, and an update with two records",
        scripts: &["uu"],
        network: NetworkModel::DuplicatesRequests,
        crashes: &[0, 1],
        records_per_gossip_max: 1,
        pulls: false,
        relays: false,
        expected_size: (1_117_690, 33),
        ..DEFAULTS
    },
    Model {
        name: "histories",
        purpose: "judged only by the answers that clients saw, without timestamps",
        scripts: &["uq", "qu"],
        histories: true,
        expected_size: (16_490, 24),
        ..DEFAULTS
    },
    Model {
        name: "histories-crash",
        purpose: "the same with crashes",
        scripts: &["uq", "qu"],
        histories: true,
        crashes: &[UNLIMITED, UNLIMITED],
        pulls: false,
        relays: false,
        expected_size: (115_024, 26),
        ..DEFAULTS
    },
    reconfiguration::JOIN,
    reconfiguration::JOIN_TWO,
    reconfiguration::JOIN_DUPLICATES,
    reconfiguration::JOIN_IMMEDIATE,
    reconfiguration::JOIN_FORCED,
    reconfiguration::LEAVE,
    reconfiguration::LEAVE_BOTH,
    reconfiguration::LEAVE_RENEW,
    reconfiguration::LEAVE_HELD,
    reconfiguration::LEAVE_AND_JOIN,
    reconfiguration::LEAVE_FORCED,
    reconfiguration::LEAVE_IMMEDIATE,
    reconfiguration::LEAVE_FOUR,
    reconfiguration::LEAVE_ONLY_COPY,
    reconfiguration::REMOVE,
    reconfiguration::REMOVE_SUBSCRIBERS,
    reconfiguration::REMOVE_THREE,
    reconfiguration::REMOVE_FOUR,
    reconfiguration::REMOVE_FRAGMENTS,
    reconfiguration::REMOVE_DUPLICATES,
    reconfiguration::REMOVE_IMMEDIATE,
    reconfiguration::REMOVE_TWICE,
    reconfiguration::REPLACE,
    reconfiguration::REPLACE_EARLY,
    reconfiguration::RESTORE,
    reconfiguration::RESTORE_AFTER_REMOVE,
    reconfiguration::RESTORE_AFTER_LEAVE,
    reconfiguration::RESTORE_SPLIT,
    reconfiguration::RESTORE_FORCED,
    reconfiguration::RESTORE_AND_JOIN,
    absences::TRIM,
    absences::TRIM_DUPLICATES,
    absences::ABSENCE,
    absences::REPAIR,
    absences::REPAIR_IMMEDIATE,
    absences::REPAIR_LEAVE,
    absences::PERIODS,
    absences::PERIODS_MEMBERS,
    absences::PERIODS_ABSENT,
    absences::PERIODS_DUPLICATES,
    absences::PERIODS_FORCED,
    absences::PERIODS_DECISIONS,
    read_replicas::ANY_MEMBER,
    read_replicas::SENT_TWICE,
    read_replicas::REFUSAL,
    read_replicas::CRASH,
    read_replicas::OPEN_PROPOSAL,
    handshake::CRASH,
    handshake::OLD_COPY,
    handshake::OLD_VOTES,
    handshake::TWO_PEERS,
    corner_cases::LIMIT_UPDATES,
    corner_cases::LIMIT_BACKLOG,
    corner_cases::LIMIT_LAG,
    corner_cases::LIMIT_QUERIES,
    corner_cases::TWO_BLOCKED_RECORDS,
    corner_cases::LIMIT_IN_FLIGHT,
    corner_cases::CONCURRENT_RETRIES,
    corner_cases::LONG_TIMESTAMPS,
    corner_cases::GOSSIP_FAN_OUT,
    corner_cases::SINGLE_REPLICA,
    corner_cases::RING_FRAGMENTS,
    corner_cases::BLOCKED_UPDATE,
    corner_cases::BLOCKED_QUERY,
    corner_cases::RESTARTED_CLIENT,
    corner_cases::CLIENT_MESSAGE_RACE,
    Model {
        name: "counter",
        purpose: "the counter service",
        scripts: &["u", "uuq"],
        service: ServiceKind::Counter,
        pulls: false,
        relays: false,
        expected_size: (51_195, 23),
        ..DEFAULTS
    },
    Model {
        name: "set",
        purpose: "the observed-remove set",
        scripts: &["uu", "u"],
        service: ServiceKind::Set,
        eager: true,
        expected_size: (16_159, 25),
        ..DEFAULTS
    },
    Model {
        name: "registers",
        purpose: "the multi-value register map, with an update recorded twice",
        scripts: &["uu"],
        replica_choice: ReplicaChoice::Home(&[0]),
        copies: 2,
        service: ServiceKind::Registers,
        expected_size: (87_590, 36),
        ..DEFAULTS
    },
    Model {
        name: "board",
        purpose: "the bulletin board: a reply never appears without its post",
        scripts: &["ut1", "wuq", "q"],
        service: ServiceKind::Board,
        expected_size: (37_776, 24),
        ..DEFAULTS
    },
    ordered::BANK,
    ordered::CRASH,
    ordered::THREE_REPLICAS,
    ordered::LEADER_CHANGE,
    ordered::TWO_LEADERS,
    ordered::LEADER_RESTART,
    ordered::LOSS,
    ordered::INTEREST,
    ordered::INTEREST_CRASH,
    ordered::INTEREST_TAKEOVER,
    ordered::INTEREST_THREE_REPLICAS,
    ordered::INTEREST_TWICE,
    ordered::INTEREST_RETRY,
    ordered::COMPETING,
    ordered::COMPETING_VIEWS,
    ordered::THREE_LEADERS,
    ordered::FOUR_REPLICAS,
    ordered::PARTIAL_BATCH,
    ordered::OUTAGE,
    ordered::INTEREST_OUTAGE,
    ordered::INTEREST_DECLINED,
    ordered::INTEREST_BLOCKED,
    ordered::INTEREST_OVERTAKEN,
    ordered::INTEREST_BATCH,
    store::EXPIRY,
    store::EXPIRY_CONCURRENT,
    store::EXPIRY_PERIODS,
    store::EXPIRY_MANY,
    store::EXPIRY_TWICE,
    store::LEASE,
    store::LEASE_HANDOVER,
    store::LEASE_COMPETING,
    store::LEASE_RELEASE,
    store::LEASE_LEADER_CHANGE,
    store::LEASE_CRASH,
    store::VERSIONS,
    store::CONDITIONS,
    store::CONDITIONS_REMOVAL,
    store::BATCHES,
    store::BATCHES_SENT_TWICE,
    store::REPLACING_WRITE,
    store::CHECKED,
    store::CHECKED_RETRY,
    store::CHECKED_DELETE,
    store::CHECKED_THREE_CALLS,
    store::CHECKED_LOSS,
    store::CHECKED_OVERLOAD,
    store::CHECKED_READ,
    observed::SUBSCRIBERS,
    observed::SUBSCRIBERS_SENT_TWICE,
    observed::SUBSCRIBERS_SENT_THRICE,
    observed::SETTLED,
    observed::HELD_REPLIES,
    observed::HELD_REPLIES_ALL,
    ordered::NAIVE_BANK,
    Model {
        name: "mesh",
        purpose: "three replicas that all exchange gossip, and two clients that can use any",
        replicas: 3,
        scripts: &["u", "u"],
        eager: true,
        pulls: false,
        relays: false,
        expected_size: (7_562_041, 34),
        ..DEFAULTS
    },
    Model {
        name: "mesh-all-faults",
        purpose: "three replicas and three clients, with retries, loss and a crash",
        replicas: 3,
        scripts: &["uq", "q", "q"],
        network: NetworkModel::DuplicatesToSameReplica,
        crashes: &[1],
        fixed_tier: Some(Tier::All),
        pulls: false,
        relays: false,
        expected_size: (13_987_666, 27),
        ..DEFAULTS
    },
    Model {
        name: "mesh-late-duplicates",
        purpose: "three replicas with duplicate requests, also after records are discarded",
        replicas: 3,
        scripts: &["uu"],
        network: NetworkModel::DuplicatesToSameReplica,
        tracks_late_duplicates: true,
        fixed_tier: Some(Tier::All),
        pulls: false,
        relays: false,
        expected_size: (16_621_753, 37),
        ..DEFAULTS
    },
    Model {
        name: "mesh-sent-twice",
        purpose: "three replicas, an update that is sent to any two, and a client that reads from any",
        replicas: 3,
        scripts: &["u", "q"],
        network: NetworkModel::CountsCopies,
        copies: 2,
        fixed_tier: Some(Tier::All),
        pulls: false,
        relays: false,
        expected_size: (112_473_569, 38),
        ..DEFAULTS
    },
    Model {
        name: "mesh-sent-twice-crash",
        purpose: "three replicas, an update that is sent to any two, and a crash at any point",
        replicas: 3,
        scripts: &["u"],
        network: NetworkModel::CountsCopies,
        copies: 2,
        crashes: &[1],
        fixed_tier: Some(Tier::All),
        pulls: false,
        relays: false,
        expected_size: (184_003_774, 43),
        ..DEFAULTS
    },
];

/// Returns the model with this name, if the catalogue has one.
pub fn find(name: &str) -> Option<&'static Model> {
    CATALOGUE.iter().find(|model| model.name == name)
}
