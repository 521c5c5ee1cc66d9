//! The inductive invariants, and for each of them a seeded bug that violates it.

use super::sample::{Action, AppliedIds};
use chinwag_proto::{
    Message,
    causal::{RecordKey, ReplicaId, RequestId},
    node::{Input, ReplicaNode, ReplicaState},
};
use std::collections::BTreeSet;

/// A step of one replica. To judge a single state, `before` and `after` are equal and nothing happens.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    pub node: &'a ReplicaNode,
    pub before: &'a ReplicaState<AppliedIds>,
    pub after: &'a ReplicaState<AppliedIds>,
    pub action: Option<&'a Action>,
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
        holds: |step| step.after.durable.replica_ts().covers(step.after.durable.value_ts()),
        seeded_bug: "ignores missing dependencies",
    },
    Invariant {
        name: "the log has all received records that were not discarded",
        holds: has_no_holes,
        seeded_bug: "counts records that gossip omitted",
    },
    Invariant {
        name: "a record's timestamp is its dependencies with one new count",
        holds: timestamps_extend_dependencies,
        seeded_bug: "stamps with the replica timestamp",
    },
    Invariant {
        name: "exactly the records with missing dependencies are blocked",
        holds: exactly_unstable_records_are_blocked,
        seeded_bug: "scans blocked updates only once",
    },
    Invariant {
        name: "the value reflects the stamp of every record that does not wait",
        holds: unblocked_records_are_reflected,
        seeded_bug: "skips a duplicate's timestamp",
    },
    Invariant {
        name: "the value reflects every timestamp in the executed operation table",
        holds: |step| {
            let replica = &step.after.durable;
            replica.executed().all(|(_, ts)| replica.value_ts().covers(&ts))
        },
        seeded_bug: "never advances the value timestamp",
    },
    Invariant {
        name: "an applied update is in the executed operation table or acknowledged",
        holds: applied_updates_are_remembered,
        seeded_bug: "drops an identifier with its record",
    },
    Invariant {
        name: "no update in the executed operation table is applied again",
        holds: no_update_is_applied_twice,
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
        holds: |step| {
            step.after
                .causal
                .timestamp_table
                .iter()
                .all(|row| step.after.durable.replica_ts().covers(row))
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
        holds: |step| {
            let mut quiet = step.after.clone();
            quiet.causal.pending_acks.fill(false);
            let has_news = |peer: ReplicaId| step.node.should_gossip(&quiet, peer);
            peers(step.node)
                .all(|peer| !(step.after.causal.pending_acks[peer.index()] && has_news(peer)))
        },
        seeded_bug: "never has news for a peer",
    },
    Invariant {
        name: "no query stays blocked once its dependencies are applied",
        holds: |step| {
            step.after
                .causal
                .waiting
                .values()
                .all(|query| !step.after.durable.value_ts().covers(&query.prev))
        },
        seeded_bug: "blocks every query",
    },
    Invariant {
        name: "a query with missing dependencies stays blocked, except in a crash",
        holds: early_queries_stay_blocked,
        seeded_bug: "drops queries that must wait",
    },
    Invariant {
        name: "removed members are ignored",
        holds: removed_members_are_ignored,
        seeded_bug: "hears removed members",
    },
];

pub fn peers(node: &ReplicaNode) -> impl Iterator<Item = ReplicaId> + use<> {
    let me = node.id;
    node.membership.members().filter(move |peer| *peer != me)
}

fn has_no_holes(step: Step<'_>) -> bool {
    let replica = &step.after.durable;
    let expected = replica.replica_ts().entries().flat_map(|(origin, held)| {
        let discarded = replica.discarded().get(origin);
        (discarded + 1..=held).map(move |seq| RecordKey { origin, seq })
    });
    let expected: BTreeSet<_> =
        expected.chain(replica.pending().map(|record| record.key())).collect();
    expected.into_iter().eq(replica.log().map(|record| record.key()))
}

fn discarded_is_reflected(step: Step<'_>) -> bool {
    let replica = &step.after.durable;
    let mut discarded =
        step.before.durable.log().filter(|record| replica.record(record.key()).is_none());
    discarded.all(|record| replica.value_ts().covers(&record.ts))
}

fn timestamps_extend_dependencies(step: Step<'_>) -> bool {
    step.after.durable.log().all(|record| {
        let RecordKey { origin, seq } = record.key();
        record.update.prev.get(origin) < seq && record.ts == record.update.prev.with(origin, seq)
    })
}

fn exactly_unstable_records_are_blocked(step: Step<'_>) -> bool {
    let replica = &step.after.durable;
    let unstable = replica.log().filter(|record| !replica.value_ts().covers(&record.update.prev));
    unstable.map(|record| record.key()).eq(replica.pending().map(|record| record.key()))
}

fn unblocked_records_are_reflected(step: Step<'_>) -> bool {
    let replica = &step.after.durable;
    let waiting: BTreeSet<_> = replica.pending().map(|record| record.key()).collect();
    let mut applied = replica.log().filter(|record| !waiting.contains(&record.key()));
    applied.all(|record| replica.value_ts().covers(&record.ts))
}

fn applied_updates_are_remembered(step: Step<'_>) -> bool {
    let replica = &step.after.durable;
    let known =
        |id: &RequestId| replica.has_executed(*id) || replica.finished(id.client) > id.serial;
    replica.value().0.iter().all(known)
}

/// Uses the table before the step, because another invariant covers the identifiers that this step removes.
fn no_update_is_applied_twice(step: Step<'_>) -> bool {
    let applied = &step.after.durable.value().0[step.before.durable.value().0.len()..];
    let mut known: BTreeSet<_> = step.before.durable.executed().map(|(id, _)| id).collect();
    applied.iter().all(|id| known.insert(*id))
}

fn discarded_is_known_everywhere(step: Step<'_>) -> bool {
    peers(step.node).all(|peer| {
        step.after.causal.timestamp_table[peer.index()].covers(step.after.durable.discarded())
    })
}

fn timestamps_grow(step: Step<'_>) -> bool {
    let old = &step.before.durable;
    let new = &step.after.durable;

    // The timestamp table is not durable, so its rows may shrink in a restart.
    let is_restart = matches!(step.action, Some(Action::Restart));
    let old_table = &step.before.causal.timestamp_table;
    let mut rows = step.after.causal.timestamp_table.iter().zip(old_table);

    new.value_ts().covers(old.value_ts())
        && new.replica_ts().covers(old.replica_ts())
        && new.discarded().covers(old.discarded())
        && (is_restart || rows.all(|(new, old)| new.covers(old)))
}

fn early_queries_stay_blocked(step: Step<'_>) -> bool {
    let arrived = match step.action {
        Some(Action::Restart) => return step.after.causal.waiting.is_empty(),
        Some(Action::Handle(Input::Message(_, Message::Query { id, prev, .. }))) => {
            Some((id, prev))
        }
        _ => None,
    };

    // If two queries have the same identifier, the client waits for the later one.
    let waited = step.before.causal.waiting.iter().map(|(id, query)| (id, &query.prev));
    let waited = waited.filter(|(id, _)| arrived.is_none_or(|(arrived, _)| arrived != *id));

    let mut expected =
        waited.chain(arrived).filter(|(_, prev)| !step.after.durable.value_ts().covers(prev));
    expected.all(|(id, prev)| {
        step.after.causal.waiting.get(id).is_some_and(|query| query.prev == *prev)
    })
}

fn removed_members_are_ignored(step: Step<'_>) -> bool {
    match step.action {
        Some(Action::Handle(Input::Message(_, Message::Gossip(gossip)))) => {
            gossip.configuration.sender.generation == 0 || step.after == step.before
        }
        _ => true,
    }
}
