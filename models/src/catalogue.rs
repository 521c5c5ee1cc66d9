//! The models: purpose, bounds and expected result of each.
//!
//! The bounds of a model are its script lengths and its budgets, nothing else: within them the search is
//! complete. There is no bound on the order, the delay and (where the network repeats) the number of
//! deliveries, or on the moments of gossip.

mod corners;
mod ordered;
mod replacing;

use crate::{
    model::{Asks, Links, Model, Net, PLAIN, Serves},
    party::FOREVER,
};

/// All models, the quick ones first.
pub const CATALOGUE: &[Model] = &[
    Model {
        name: "pair",
        purpose: "reordering and delay: two clients that can use any replica for each request",
        scripts: &["uq", "uq"],
        pinned: (9_253, 18),
        ..PLAIN
    },
    Model {
        name: "reader",
        purpose: "a client that reads from one replica and then from another",
        scripts: &["u", "qq"],
        pinned: (291, 10),
        ..PLAIN
    },
    Model {
        name: "three-clients",
        purpose: "three clients and two replicas",
        scripts: &["u", "u", "uq"],
        eager: true,
        pinned: (25_593, 19),
        ..PLAIN
    },
    Model {
        name: "independent",
        purpose: "several updates of one client in flight at once",
        scripts: &["iiq", "q"],
        pinned: (15_636, 18),
        ..PLAIN
    },
    Model {
        name: "hearsay",
        purpose: "clients that communicate with each other",
        scripts: &["ut1q", "wuq"],
        pinned: (4_059, 19),
        ..PLAIN
    },
    Model {
        name: "loss",
        purpose: "any message can be lost, gossip is repeated, clients time out",
        scripts: &["uuq", "u"],
        net: Net::Lossy,
        pinned: (456_044, 25),
        ..PLAIN
    },
    Model {
        name: "retry",
        purpose: "an unanswered request is repeated at the other replica, with the same identifier",
        scripts: &["uq", "uq"],
        asks: Asks::Home(&[0, 1]),
        retries: 1,
        pinned: (1_390_196, 34),
        ..PLAIN
    },
    Model {
        name: "twice",
        purpose: "each update is sent to two replicas at once, with the same identifier",
        scripts: &["uq", "u"],
        asks: Asks::Home(&[0, 1]),
        copies: 2,
        pinned: (277_987, 30),
        ..PLAIN
    },
    Model {
        name: "late",
        purpose: "repeated requests, also after records and identifiers are discarded",
        scripts: &["uu"],
        net: Net::RepeatsRequests,
        late: true,
        pinned: (166_479, 31),
        ..PLAIN
    },
    Model {
        name: "repeats",
        purpose: "every message can arrive any number of times, in any order, or never",
        scripts: &["u", "u"],
        net: Net::Repeats,
        pinned: (379_065, 30),
        ..PLAIN
    },
    Model {
        name: "repeats-query",
        purpose: "the same with a session that reads",
        scripts: &["uq", "q"],
        net: Net::Repeats,
        pinned: (207_493, 24),
        ..PLAIN
    },
    Model {
        name: "crash",
        purpose: "any replica can crash at any point, any number of times",
        scripts: &["uuq", "q"],
        crashes: &[FOREVER, FOREVER],
        pinned: (163_282, 26),
        ..PLAIN
    },
    Model {
        name: "crash-loss",
        purpose: "crashes, loss and a client that times out",
        scripts: &["uq"],
        asks: Asks::Home(&[0]),
        retries: 1,
        crashes: &[FOREVER, FOREVER],
        net: Net::Lossy,
        pinned: (37_613, 23),
        ..PLAIN
    },
    Model {
        name: "fragments",
        purpose: "gossip in fragments of one record, in any order",
        scripts: &["uu", "u"],
        records_per_gossip_max: 1,
        pinned: (55_285, 24),
        ..PLAIN
    },
    Model {
        name: "fragments-late",
        purpose: "fragments and repeated requests, with discarded records and identifiers",
        scripts: &["uu"],
        records_per_gossip_max: 1,
        net: Net::RepeatsRequests,
        late: true,
        pinned: (546_469, 32),
        ..PLAIN
    },
    Model {
        name: "batch",
        purpose: "gossip after every second update",
        scripts: &["uuq", "u"],
        batch: 2,
        pinned: (45_185, 22),
        ..PLAIN
    },
    Model {
        name: "pull",
        purpose: "replicas request records that a client needs",
        scripts: &["uq", "uq"],
        pulls: true,
        pinned: (27_969, 20),
        ..PLAIN
    },
    Model {
        name: "read-only",
        purpose: "a read-only replica, for which the others wait before they discard records",
        read_only: 1,
        scripts: &["uq", "q"],
        pinned: (55_133, 20),
        ..PLAIN
    },
    Model {
        name: "read-only-crash",
        purpose: "a read-only replica that can crash at any point, any number of times",
        read_only: 1,
        scripts: &["uq"],
        crashes: &[0, 0, FOREVER],
        pinned: (326_299, 31),
        ..PLAIN
    },
    Model {
        name: "read-only-loss",
        purpose: "a read-only replica and loss",
        read_only: 1,
        scripts: &["u"],
        net: Net::Lossy,
        pinned: (159_464, 24),
        ..PLAIN
    },
    Model {
        name: "refused",
        purpose: "a client that first sends an update to a read-only replica",
        read_only: 1,
        scripts: &["uq"],
        asks: Asks::Home(&[2]),
        pinned: (2_059, 20),
        ..PLAIN
    },
    Model {
        name: "liar",
        purpose: "a client that claims to have seen an update that does not exist",
        scripts: &["u", "u"],
        asks: Asks::Home(&[0, 0]),
        liar: true,
        pinned: (138, 14),
        ..PLAIN
    },
    Model {
        name: "phantom",
        purpose: "the same at another replica, where the missing update is made later",
        scripts: &["u", "u"],
        asks: Asks::Home(&[0, 1]),
        liar: true,
        pinned: (181, 14),
        ..PLAIN
    },
    Model {
        name: "stuck",
        purpose: "a record that is blocked forever, and later records of the same replica",
        scripts: &["uu", "u"],
        asks: Asks::Home(&[1, 1]),
        liar: true,
        crashes: &[1, 1],
        pinned: (46_718, 24),
        ..PLAIN
    },
    Model {
        name: "ring",
        purpose: "three replicas that send gossip only to the next one",
        writable: 3,
        scripts: &["uu"],
        asks: Asks::Home(&[0]),
        links: Links::Ring,
        pinned: (29_579, 35),
        ..PLAIN
    },
    Model {
        name: "chain",
        purpose: "a partition in which one replica receives effects before their causes",
        writable: 3,
        scripts: &["uuu", "u"],
        links: Links::Only(&[(0, 1), (2, 1)]),
        eager: true,
        pinned: (525_329, 33),
        ..PLAIN
    },
    Model {
        name: "detour",
        purpose: "three replicas, with fragments that overtake each other on two routes",
        writable: 3,
        scripts: &["uu"],
        asks: Asks::Route(&[&[1, 0]]),
        links: Links::Only(&[(0, 1), (1, 2), (2, 0), (0, 2)]),
        records_per_gossip_max: 1,
        net: Net::Repeats,
        deep: true,
        pinned: (7_264_279, 41),
        ..PLAIN
    },
    Model {
        name: "crossing",
        purpose: "fragments after a crash, and an update with two records",
        scripts: &["uu"],
        net: Net::RepeatsRequests,
        crashes: &[0, 1],
        records_per_gossip_max: 1,
        pinned: (1_117_690, 33),
        ..PLAIN
    },
    Model {
        name: "histories",
        purpose: "judged only by the answers that clients saw, without timestamps",
        scripts: &["uq", "qu"],
        histories: true,
        pinned: (5_046, 18),
        ..PLAIN
    },
    Model {
        name: "histories-crash",
        purpose: "the same with crashes",
        scripts: &["uq", "qu"],
        histories: true,
        crashes: &[FOREVER, FOREVER],
        pinned: (115_024, 26),
        ..PLAIN
    },
    replacing::ANY_MOMENT,
    replacing::LOSS,
    replacing::LATE,
    replacing::TWO_STAY,
    corners::FULL,
    corners::FULL_QUERIES,
    corners::TWINS,
    corners::BUSY,
    corners::TIMEOUT,
    corners::WIDE,
    corners::FAN,
    corners::ALONE,
    corners::REFUSED_TWICE,
    corners::TWO_READERS,
    corners::RELAYS,
    corners::OVERTAKEN,
    corners::ORACLE,
    corners::REPLACE_FRAGMENTS,
    corners::REPLACE_AGAIN,
    corners::REBORN,
    corners::INTERRUPTED,
    Model {
        name: "counter",
        purpose: "the counter service",
        scripts: &["u", "uuq"],
        serves: Serves::Counter,
        pinned: (51_195, 23),
        ..PLAIN
    },
    Model {
        name: "set",
        purpose: "the observed-remove set",
        scripts: &["uu", "u"],
        serves: Serves::Set,
        eager: true,
        pinned: (4_419, 18),
        ..PLAIN
    },
    Model {
        name: "registers",
        purpose: "the multi-value register map, with an update recorded twice",
        scripts: &["uu"],
        asks: Asks::Home(&[0]),
        copies: 2,
        serves: Serves::Registers,
        pinned: (17_197, 27),
        ..PLAIN
    },
    Model {
        name: "board",
        purpose: "the bulletin board: a reply never appears without its post",
        scripts: &["ut1", "wuq", "q"],
        serves: Serves::Board,
        pinned: (5_984, 19),
        ..PLAIN
    },
    ordered::BANK,
    ordered::CRASH,
    ordered::THREE,
    ordered::SESSION,
    ordered::LEADERS,
    ordered::RESTART,
    ordered::LOSS,
    ordered::INTEREST,
    ordered::INTEREST_CRASH,
    ordered::TAKEOVER,
    ordered::INTEREST_THREE,
    ordered::INTEREST_TWICE,
    ordered::INTEREST_AGAIN,
    ordered::NAIVE_BANK,
    Model {
        name: "mesh",
        purpose: "three replicas that all exchange gossip, and two clients that can use any",
        writable: 3,
        scripts: &["u", "u"],
        eager: true,
        pinned: (7_562_041, 34),
        ..PLAIN
    },
    Model {
        name: "all-at-once",
        purpose: "three replicas and three clients, with repeated requests, loss and a crash",
        writable: 3,
        scripts: &["uq", "q", "q"],
        net: Net::Echoes,
        crashes: &[1],
        deep: true,
        pinned: (13_987_666, 27),
        ..PLAIN
    },
    Model {
        name: "mesh-late",
        purpose: "three replicas with repeated requests, also after records are discarded",
        writable: 3,
        scripts: &["uu"],
        net: Net::Echoes,
        late: true,
        deep: true,
        pinned: (16_621_753, 37),
        ..PLAIN
    },
    Model {
        name: "mesh-twice",
        purpose: "three replicas, an update that is sent to any two, and a client that reads from any",
        writable: 3,
        scripts: &["u", "q"],
        net: Net::Copies,
        copies: 2,
        deep: true,
        pinned: (112_473_569, 38),
        ..PLAIN
    },
    Model {
        name: "mesh-twice-crash",
        purpose: "three replicas, an update that is sent to any two, and a crash at any point",
        writable: 3,
        scripts: &["u"],
        net: Net::Copies,
        copies: 2,
        crashes: &[1],
        deep: true,
        pinned: (184_003_774, 43),
        ..PLAIN
    },
];

/// The model of this name.
pub fn find(name: &str) -> Option<&'static Model> {
    CATALOGUE.iter().find(|model| model.name == name)
}
