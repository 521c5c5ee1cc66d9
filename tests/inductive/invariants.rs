//! The inductive invariants, and for each of them a seeded bug that violates it.

use super::sample::{Act, Ran};
use chinwag_proto::{
    Input, ManagerState, Message, RecordKey, ReplicaId, ReplicaManager, RequestId,
};
use std::collections::BTreeSet;

/// A step of one replica. To judge a single state, `before` and `after` are equal and nothing happens.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    pub manager: &'a ReplicaManager,
    pub before: &'a ManagerState<Ran>,
    pub after: &'a ManagerState<Ran>,
    pub act: Option<&'a Act>,
}

pub struct Invariant {
    pub name: &'static str,
    pub holds: fn(Step<'_>) -> bool,
    /// The name of a seeded bug that violates the invariant.
    pub seeded_bug: &'static str,
}

pub static INVARIANTS: &[Invariant] = &[
    Invariant {
        name: "the value reflects no more than was received",
        holds: |s| s.after.replica.replica_ts().covers(s.after.replica.value_ts()),
        seeded_bug: "ignores missing dependencies",
    },
    Invariant {
        name: "the log has all received records that were not discarded",
        holds: has_no_holes,
        seeded_bug: "counts records that gossip omitted",
    },
    Invariant {
        name: "a record's timestamp is its dependencies with one new count",
        holds: stamps_are_the_past_plus_one,
        seeded_bug: "stamps with the replica timestamp",
    },
    Invariant {
        name: "exactly the records with missing dependencies are blocked",
        holds: exactly_the_unstable_wait,
        seeded_bug: "scans blocked updates only once",
    },
    Invariant {
        name: "the value reflects the stamp of every record that does not wait",
        holds: what_does_not_wait_is_reflected,
        seeded_bug: "skips a duplicate's timestamp",
    },
    Invariant {
        name: "the value reflects every timestamp in the deduplication table",
        holds: |s| {
            let replica = &s.after.replica;
            replica.executed().all(|(_, ts)| replica.value_ts().covers(&ts))
        },
        seeded_bug: "never advances the value timestamp",
    },
    Invariant {
        name: "an applied update is in the deduplication table or acknowledged",
        holds: what_ran_is_known,
        seeded_bug: "drops an identifier with its record",
    },
    Invariant {
        name: "no update in the deduplication table is applied again",
        holds: nothing_known_runs_again,
        seeded_bug: "applies duplicates",
    },
    Invariant {
        name: "the value reflects all discarded records",
        holds: discarded_is_reflected,
        seeded_bug: "discards records before it applies them",
    },
    Invariant {
        name: "all peers that need a discarded record are known to have it",
        holds: discarded_is_known_everywhere,
        seeded_bug: "discards records that peers lack",
    },
    Invariant {
        name: "no row of the table is ahead of the replica's timestamp",
        holds: |s| {
            s.after
                .causal
                .timestamp_table
                .iter()
                .all(|row| s.after.replica.replica_ts().covers(row))
        },
        seeded_bug: "updates its timestamp table across a gap",
    },
    Invariant {
        name: "timestamps never decrease",
        holds: timestamps_grow,
        seeded_bug: "overwrites a row of its timestamp table",
    },
    Invariant {
        name: "an acknowledgement is pending only if there is no news",
        holds: |s| {
            let mut quiet = s.after.clone();
            quiet.causal.pending_acks.fill(false);
            let newsworthy = |peer: ReplicaId| s.manager.has_reason(&quiet, peer);
            peers(s.manager)
                .all(|peer| !(s.after.causal.pending_acks[peer.index()] && newsworthy(peer)))
        },
        seeded_bug: "never has news for a peer",
    },
    Invariant {
        name: "no query stays blocked once its dependencies are applied",
        holds: |s| {
            s.after.causal.waiting.values().all(|q| !s.after.replica.value_ts().covers(&q.prev))
        },
        seeded_bug: "blocks every query",
    },
    Invariant {
        name: "a query with missing dependencies stays blocked, except in a crash",
        holds: what_is_behind_waits,
        seeded_bug: "drops queries that must wait",
    },
    Invariant {
        name: "removed members are ignored",
        holds: others_are_not_heard,
        seeded_bug: "hears removed members",
    },
];

pub fn peers(manager: &ReplicaManager) -> impl Iterator<Item = ReplicaId> + use<> {
    let me = manager.id;
    manager.membership.members().filter(move |peer| *peer != me)
}

fn has_no_holes(s: Step<'_>) -> bool {
    let replica = &s.after.replica;
    let due = replica.replica_ts().entries().flat_map(|(origin, held)| {
        let gone = replica.discarded().get(origin);
        (gone + 1..=held).map(move |seq| RecordKey { origin, seq })
    });
    let due: BTreeSet<_> = due.chain(replica.pending().map(|record| record.key())).collect();
    due.into_iter().eq(replica.log().map(|record| record.key()))
}

fn discarded_is_reflected(s: Step<'_>) -> bool {
    let replica = &s.after.replica;
    let mut gone = s.before.replica.log().filter(|r| replica.record(r.key()).is_none());
    gone.all(|r| replica.value_ts().covers(&r.ts))
}

fn stamps_are_the_past_plus_one(s: Step<'_>) -> bool {
    s.after.replica.log().all(|r| {
        let RecordKey { origin, seq } = r.key();
        r.update.prev.get(origin) < seq && r.ts == r.update.prev.with(origin, seq)
    })
}

fn exactly_the_unstable_wait(s: Step<'_>) -> bool {
    let replica = &s.after.replica;
    let unstable = replica.log().filter(|r| !replica.value_ts().covers(&r.update.prev));
    unstable.map(|r| r.key()).eq(replica.pending().map(|r| r.key()))
}

fn what_does_not_wait_is_reflected(s: Step<'_>) -> bool {
    let replica = &s.after.replica;
    let waiting: BTreeSet<_> = replica.pending().map(|r| r.key()).collect();
    let mut ran = replica.log().filter(|r| !waiting.contains(&r.key()));
    ran.all(|r| replica.value_ts().covers(&r.ts))
}

fn what_ran_is_known(s: Step<'_>) -> bool {
    let replica = &s.after.replica;
    let known =
        |id: &RequestId| replica.has_executed(*id) || replica.finished(id.client) > id.serial;
    replica.value().0.iter().all(known)
}

/// Uses the table before the step, because another invariant covers the identifiers that this step removes.
fn nothing_known_runs_again(s: Step<'_>) -> bool {
    let ran = &s.after.replica.value().0[s.before.replica.value().0.len()..];
    let mut known: BTreeSet<_> = s.before.replica.executed().map(|(id, _)| id).collect();
    ran.iter().all(|id| known.insert(*id))
}

fn discarded_is_known_everywhere(s: Step<'_>) -> bool {
    peers(s.manager).all(|peer| {
        s.after.causal.timestamp_table[peer.index()].covers(s.after.replica.discarded())
    })
}

fn timestamps_grow(s: Step<'_>) -> bool {
    let old = &s.before.replica;
    let new = &s.after.replica;
    // The acknowledgements of peers are not durable.
    let starts = matches!(s.act, Some(Act::StartAgain));
    let mut rows = s
        .after
        .causal
        .timestamp_table
        .iter()
        .zip(&s.before.causal.timestamp_table)
        .filter(|_| !starts);
    new.value_ts().covers(old.value_ts())
        && new.replica_ts().covers(old.replica_ts())
        && new.discarded().covers(old.discarded())
        && rows.all(|(new, old)| new.covers(old))
}

fn what_is_behind_waits(s: Step<'_>) -> bool {
    let came = match s.act {
        Some(Act::StartAgain) => return s.after.causal.waiting.is_empty(),
        Some(Act::Handle(Input::Message(_, Message::Query { id, prev, .. }))) => Some((id, prev)),
        _ => None,
    };
    // If two queries have the same identifier, the client waits for the later one.
    let waited = s.before.causal.waiting.iter().map(|(id, query)| (id, &query.prev));
    let waited = waited.filter(|(id, _)| came.is_none_or(|(came, _)| came != *id));
    let mut due = waited.chain(came).filter(|(_, prev)| !s.after.replica.value_ts().covers(prev));
    due.all(|(id, prev)| s.after.causal.waiting.get(id).is_some_and(|query| query.prev == *prev))
}

fn others_are_not_heard(s: Step<'_>) -> bool {
    match s.act {
        Some(Act::Handle(Input::Message(_, Message::Gossip(gossip)))) => {
            gossip.group.sender.generation == 0 || s.after == s.before
        }
        _ => true,
    }
}
