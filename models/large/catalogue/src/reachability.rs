//! The *witnesses* of each model: situations that its search must reach, such as "a query waits".
//!
//! Without them, a model could pass although the situation that it should test never occurs. `check-all`
//! fails if a complete search misses one.
//!
//! The names are those of the `Sometimes` rows in `properties/mod.rs`, which point to their predicates.

/// Returns the names of the witnesses that the search of this model must reach.
pub fn required_witnesses(model: &str) -> &'static [&'static str] {
    REQUIRED
        .iter()
        .find(|(models, _)| models.contains(&model))
        .map_or(&[], |(_, witnesses)| *witnesses)
}

const OWN_WRITES: &str = "a client reads its own write";
const READS_AGAIN: &str = "a client reads twice";
const CLIENT_MESSAGE: &str = "a client is told about an update before it has read it";
const WRITES_AFTER_READ: &str = "a client writes after a read";
const UPDATE_WAITS: &str = "an update waits for its dependencies";
const QUERY_WAITS: &str = "a query waits";
const ORDERS_DIFFER: &str = "replicas apply concurrent updates in different orders";
const RECORDED_TWICE: &str = "one update is recorded twice";
const DISCARDED: &str = "a log record is discarded";
const IDENTIFIER_DROPPED: &str = "an identifier leaves the executed operation table";
const LATE_DUPLICATE: &str = "a late duplicate arrives";
const OUT_OF_ORDER: &str = "a value timestamp covers an update that is not applied yet";
const APPLIED_EVERYWHERE: &str = "two updates are applied everywhere";

const SNAPSHOT: &str = "a read replica takes a snapshot";
const ORDERED: &str = "an ordered update is applied at two replicas";
const IMMEDIATE: &str = "an immediate update is applied at two replicas";
const COMPETE: &str = "two proposals compete for one position";
const NEW_MEMBER: &str = "a new member records an update";
const REMOVED: &str = "a member is removed";
const TRIMMED: &str = "a log is trimmed";
const MEMBER_SNAPSHOT: &str = "a member takes a snapshot";
const EXPIRED: &str = "the identifiers of a period expire";
const INHERITED: &str = "a new leader completes the proposal of another one";
const KEY_EXPIRES: &str = "a key expires";
const DECLINED: &str = "the store declines an update";
const WAITS_FOR_LOCK: &str = "a client waits for a lock";
const BATCH: &str = "a batch of two changes is applied";
const ONE_TRIP: &str = "a checked update takes one round trip";
const TWO_TRIPS: &str = "a checked update takes two round trips";
const VALUE_STAYS: &str = "a value stays after a checked update times out";

/// Groups of models, each with the witnesses that all of its models must show.
pub const REQUIRED: &[(&[&str], &[&str])] = &[
    (
        &["two-clients", "independent-updates", "three-clients"],
        &[OWN_WRITES, QUERY_WAITS, ORDERS_DIFFER, APPLIED_EVERYWHERE],
    ),
    (&["monotonic-reads"], &[READS_AGAIN, QUERY_WAITS]),
    (&["client-messages", "board"], &[CLIENT_MESSAGE, UPDATE_WAITS, QUERY_WAITS]),
    (&["loss", "batch"], &[IDENTIFIER_DROPPED, OUT_OF_ORDER, APPLIED_EVERYWHERE]),
    (&["retry", "sent-twice"], &[RECORDED_TWICE, ORDERS_DIFFER, APPLIED_EVERYWHERE]),
    (&["late-duplicates", "fragments-duplicates"], &[LATE_DUPLICATE, RECORDED_TWICE, UPDATE_WAITS]),
    (&["duplicates"], &[RECORDED_TWICE, ORDERS_DIFFER, DISCARDED]),
    (&["duplicates-query"], &[RECORDED_TWICE, QUERY_WAITS, DISCARDED]),
    (&["crash"], &[UPDATE_WAITS, QUERY_WAITS, IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["crash-loss"], &[RECORDED_TWICE, QUERY_WAITS, DISCARDED]),
    (&["fragments", "partition"], &[OUT_OF_ORDER, UPDATE_WAITS, IDENTIFIER_DROPPED]),
    (&["effect-before-cause"], &[OUT_OF_ORDER, UPDATE_WAITS]),
    (&["three-replicas"], &[OWN_WRITES, QUERY_WAITS, DISCARDED]),
    (&["no-pulls"], &[QUERY_WAITS, ORDERS_DIFFER]),
    (&["forged-timestamp"], &[APPLIED_EVERYWHERE]),
    (&["forged-peer-entry"], &[UPDATE_WAITS, APPLIED_EVERYWHERE]),
    (&["ring"], &[DISCARDED, IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["fragments-crash"], &[RECORDED_TWICE, UPDATE_WAITS, IDENTIFIER_DROPPED]),
    (&["histories", "histories-crash"], &[OWN_WRITES, WRITES_AFTER_READ, ORDERS_DIFFER]),
    (&["limit-updates"], &[UPDATE_WAITS, APPLIED_EVERYWHERE]),
    (&["limit-queries"], &[QUERY_WAITS]),
    (&["two-blocked-records"], &[RECORDED_TWICE, UPDATE_WAITS]),
    (
        &["limit-in-flight", "limit-backlog", "limit-lag", "concurrent-retries"],
        &[APPLIED_EVERYWHERE],
    ),
    (&["long-timestamps"], &[RECORDED_TWICE, IDENTIFIER_DROPPED, APPLIED_EVERYWHERE]),
    (&["gossip-fan-out", "blocked-update"], &[UPDATE_WAITS]),
    (
        &["single-replica", "ring-fragments", "restarted-client"],
        &[IDENTIFIER_DROPPED, APPLIED_EVERYWHERE],
    ),
    (&["blocked-query"], &[QUERY_WAITS]),
    (&["client-message-race"], &[CLIENT_MESSAGE]),
    (&["join"], &[OWN_WRITES, SNAPSHOT]),
    (&["join-two"], &[DISCARDED]),
    (&["join-duplicates"], &[NEW_MEMBER, RECORDED_TWICE]),
    (&["join-immediate"], &[NEW_MEMBER, IMMEDIATE]),
    (&["join-forced"], &[ORDERED]),
    (&["leave", "leave-both", "leave-and-join", "leave-four", "leave-only-copy"], &[REMOVED]),
    (&["leave-forced"], &[REMOVED, ORDERED]),
    (&["leave-immediate"], &[REMOVED, UPDATE_WAITS]),
    (
        &[
            "remove-twice",
            "periods-members",
            "restore-after-remove",
            "restore-after-leave",
            "replace-early",
            "leave-renew",
            "remove-subscribers",
            "restore-split",
            "restore-forced",
            "restore-and-join",
        ],
        &[REMOVED],
    ),
    (&["remove", "restore"], &[REMOVED, "an update is applied without its lost dependency"]),
    (&["remove-three", "remove-four", "remove-fragments", "remove-immediate"], &[REMOVED]),
    (&["remove-duplicates"], &[REMOVED, RECORDED_TWICE]),
    (&["replace"], &[NEW_MEMBER, "a new member takes the entry of an earlier one"]),
    (&["trim"], &[TRIMMED]),
    (&["trim-duplicates"], &[TRIMMED, RECORDED_TWICE]),
    (&["absence"], &[TRIMMED, MEMBER_SNAPSHOT]),
    (&["repair"], &[MEMBER_SNAPSHOT, DISCARDED]),
    (&["repair-immediate"], &[MEMBER_SNAPSHOT, UPDATE_WAITS]),
    (&["repair-leave"], &[MEMBER_SNAPSHOT, REMOVED]),
    (&["periods"], &[EXPIRED, "an update of a later period is recorded"]),
    (&["periods-forced"], &[EXPIRED, ORDERED]),
    (&["periods-duplicates"], &[EXPIRED, RECORDED_TWICE]),
    (&["read-replica", "read-replica-crash"], &[SNAPSHOT, OWN_WRITES, QUERY_WAITS]),
    (&["read-replica-refusal"], &[DISCARDED]),
    (&["read-replica-twice"], &[SNAPSHOT, RECORDED_TWICE]),
    (&["read-replica-forced"], &[SNAPSHOT, ORDERED]),
    (&["handshake"], &[OWN_WRITES, DISCARDED]),
    (&["old-copy"], &["an update is applied at two replicas"]),
    (&["old-copy-votes"], &[IMMEDIATE]),
    (&["handshake-two-peers"], &[ORDERED]),
    (&["counter", "set"], &[ORDERS_DIFFER, UPDATE_WAITS, IDENTIFIER_DROPPED]),
    (&["registers"], &[RECORDED_TWICE, IDENTIFIER_DROPPED]),
    (&["bank", "bank-crash", "bank-3-replicas"], &[ORDERED]),
    (&["bank-two-leaders", "bank-leader-restart", "bank-partial-batch"], &[ORDERED]),
    (&["bank-leader-change", "bank-loss"], &[ORDERED, DISCARDED, IDENTIFIER_DROPPED]),
    (&["interest-crash", "interest-3-replicas", "interest-twice"], &[IMMEDIATE, UPDATE_WAITS]),
    (&["interest-takeover", "interest-retry"], &[IMMEDIATE]),
    (&["bank-interest"], &[IMMEDIATE, UPDATE_WAITS, APPLIED_EVERYWHERE]),
    (&["bank-competing", "bank-competing-views", "bank-4-replicas"], &[COMPETE, INHERITED]),
    (&["bank-three-leaders"], &[COMPETE, INHERITED]),
    (&["bank-outage", "interest-declined", "interest-blocked", "interest-overtaken"], &[ORDERED]),
    (&["interest-outage", "interest-batch"], &[IMMEDIATE]),
    (
        &["subscribers"],
        &["a subscriber can change to a replica with further updates", OUT_OF_ORDER],
    ),
    (&["subscribers-twice", "subscribers-thrice"], &[RECORDED_TWICE]),
    (&["settled"], &["an update is settled", OUT_OF_ORDER]),
    (&["held-replies", "held-replies-all", "leave-held"], &["a reply waits for another replica"]),
    (&["expiry", "expiry-concurrent", "lease-crash"], &[KEY_EXPIRES]),
    (&["lease"], &[KEY_EXPIRES, DECLINED, "a lease is renewed"]),
    (&["lease-leader-change"], &[KEY_EXPIRES, INHERITED, "a second leader makes a tick"]),
    (&["lease-handover"], &[KEY_EXPIRES, WAITS_FOR_LOCK]),
    (&["lease-competing", "lease-release"], &[WAITS_FOR_LOCK, DECLINED]),
    (&["versions"], &[DECLINED]),
    (&["batches"], &[BATCH, DECLINED, ORDERS_DIFFER]),
    (&["batches-sent-twice"], &[BATCH, RECORDED_TWICE]),
    (&["replacing-write"], &[RECORDED_TWICE]),
    (&["checked"], &[ONE_TRIP, TWO_TRIPS, UPDATE_WAITS]),
    (
        &["checked-retry", "checked-delete", "checked-three-calls"],
        &[TWO_TRIPS, VALUE_STAYS, RECORDED_TWICE],
    ),
    (&["checked-loss"], &[ONE_TRIP, TWO_TRIPS]),
    (&["checked-overload"], &[TWO_TRIPS, VALUE_STAYS]),
    (&["checked-read"], &[ONE_TRIP, TWO_TRIPS, OWN_WRITES]),
    (&["periods-absent"], &[]),
    (&["periods-decisions"], &[EXPIRED, IDENTIFIER_DROPPED]),
    (&["expiry-twice"], &[KEY_EXPIRES]),
    (&["expiry-many"], &["an update is applied"]),
    (&["expiry-periods"], &[EXPIRED]),
    (&["conditions", "conditions-removal"], &[DECLINED]),
    (&["bank-naive"], &[CLIENT_MESSAGE, ORDERS_DIFFER]),
    (&["mesh"], &[ORDERS_DIFFER, DISCARDED, APPLIED_EVERYWHERE]),
    (&["blocked-forever"], &[UPDATE_WAITS, DISCARDED, IDENTIFIER_DROPPED]),
    (&["fragments-two-routes"], &[UPDATE_WAITS]),
    (&["mesh-all-faults"], &[OWN_WRITES]),
    (&["mesh-late-duplicates"], &[LATE_DUPLICATE]),
    (&["mesh-sent-twice", "mesh-sent-twice-crash"], &[RECORDED_TWICE]),
];
