//! Checks that no field of a replica's durable state is wrong or grows without limit. Each field has an
//! invariant and a bound in the table below, and a test fails if a field is missing from it.
//!
//! The invariants compare the fields with all records that the replica has ever received. The replica
//! discards these, but the model keeps them as *ghost state*. The comments in [`DurableState`] explain the
//! fields and their terms.

use crate::{
    application::{Application, Tags},
    node::ModelReplicaState,
    view::{Record, View},
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, Timestamp},
    membership::MEMBERS_MAX,
    node::DurableState,
    rules::STANDARD,
    storage::encoding,
};

/// Returns the paths of the fields of [`DurableState`] that have an invariant and a bound.
pub fn checked_paths() -> impl Iterator<Item = &'static str> {
    FIELDS.iter().flat_map(|field| field.paths).copied()
}

/// The checks for one field, or for several fields that belong together.
struct Field {
    /// The paths in [`DurableState`].
    paths: &'static [&'static str],
    /// Holds after each step.
    invariant: fn(&Inspected<'_>) -> bool,
    /// Holds at the end of a run.
    bound: fn(&Inspected<'_>) -> bool,
}

/// The durable state of one replica, with the ghost state against which it is checked.
struct Inspected<'a> {
    replica: &'a DurableState<Application>,
    ghost: &'a ModelReplicaState,
    applied: Vec<&'a Record>,
}

const FIELDS: &[Field] = &[
    Field {
        paths: &["causal.value.data"],
        invariant: |d| {
            d.ghost.applied() == d.applied.iter().map(|r| r.update.op.tag).collect::<Tags>()
        },
        bound: |d| d.ghost.order().len() <= d.applied.len(),
    },
    Field {
        paths: &["causal.value_ts"],
        invariant: |d| *d.replica.value_ts() == d.timestamp_of(&d.applied),
        bound: |d| d.replica.value_ts().len() <= d.entries(),
    },
    Field {
        paths: &["causal.replica_ts"],
        invariant: |d| d.replica.count_beyond(&Timestamp::zero(1)) == d.ghost.received.len() as u64,
        bound: |d| d.replica.replica_ts().len() <= d.entries(),
    },
    Field {
        paths: &["causal.everywhere", "causal.log.discarded"],
        invariant: |d| {
            d.replica.everywhere() <= d.replica.discarded()
                && d.replica.discarded() <= d.replica.replica_ts()
        },
        bound: |d| d.replica.everywhere() == d.replica.replica_ts(),
    },
    Field {
        paths: &["causal.log.records", "causal.log.bytes"],
        invariant: |d| {
            let sizes =
                d.replica.log().flat_map(|r| encoding::size::<Application, _>(&r.update.op));
            d.replica.log().all(|r| d.ghost.received.get(&r.key()) == Some(&r))
                && d.replica.log_bytes() == sizes.sum::<usize>()
        },
        bound: |d| d.replica.log_len() == d.replica.pending_count(),
    },
    Field {
        paths: &["causal.log.pending", "causal.log.applied_late"],
        invariant: |d| {
            d.replica.pending_count() + d.applied.len() == d.ghost.received.len()
                && !d.replica.causal.log.has_applied_late()
        },
        bound: |d| d.replica.pending().all(|r| !d.replica.replica_ts().covers(&r.ts)),
    },
    Field {
        paths: &["causal.log.gaps"],
        invariant: |d| d.ghost.records().all(|r| !d.ghost.has_skipped(r)),
        // A gap is a range of skipped sequence numbers. Each reconfiguration adds at most one for each
        // member's entry, and a restore adds one more for the ordered updates.
        bound: |d| d.replica.gaps().len() as u64 <= d.changes() * (d.entries() as u64 + 1),
    },
    Field {
        paths: &["causal.executed.executed"],
        invariant: |d| {
            d.replica.executed().all(|(id, _)| d.applied.iter().any(|r| r.update.id == id))
                && d.applied.iter().all(|r| {
                    d.replica.timestamp_of(r.update.id).is_some_and(|ts| r.ts <= ts)
                        || d.may_forget(r)
                })
        },
        // `convergence.rs` has the bound for real clients. The replicas' own updates, which end leases and
        // expire values, are never retried. Each must therefore displace the identifier of the previous one.
        bound: |d| {
            let clients = || d.replica.executed().map(|(id, _)| id.client);
            let is_bounded = |client: ClientId| {
                clients().filter(|other| *other == client).count()
                    <= d.replica.kept_periods().count()
            };
            clients().filter(|client| client.is_reserved()).all(is_bounded)
                || d.ghost.changes.as_ref().is_some_and(|state| state.has_trimmed)
        },
    },
    Field {
        paths: &["causal.executed.finished"],
        invariant: |d| {
            d.ghost.records().all(|r| {
                !d.is_live(r) || r.update.acknowledged <= d.replica.finished(r.update.id.client)
            }) && d.replica.watermarks().all(|mark| {
                d.ghost.records().any(|r| mark == (r.update.id.client, r.update.acknowledged))
            })
        },
        bound: |d| {
            d.replica.watermarks().all(|(client, _)| {
                d.ghost.records().any(|r| r.update.id.client == client && d.is_live(r))
            })
        },
    },
    Field {
        paths: &["causal.executed.decided"],
        invariant: |d| {
            d.ghost.records().all(|r| {
                let known = d.replica.known(r.update.id);
                let is_kept = r.origin == ReplicaId::SEQUENCER && (known.executed || known.waiting);
                d.replica.decided(r.update.id).as_ref() == is_kept.then_some(&r.update.op)
            })
        },
        bound: |d| {
            let decided = d.applied.iter().filter(|r| d.replica.decided(r.update.id).is_some());
            decided.count() <= d.replica.executed_count()
        },
    },
    Field {
        paths: &["membership_state.configuration", "membership_state.generation"],
        invariant: |d| {
            d.replica.configuration().is_none_or(|configuration| {
                configuration.cut <= *d.replica.replica_ts()
                    && d.ghost.member_name().is_none_or(|name| configuration.was_ever_member(name))
            })
        },
        bound: |d| {
            d.entries() <= MEMBERS_MAX.into()
                && u64::from(d.replica.member_epoch().generation) <= d.changes()
        },
    },
    Field {
        paths: &["membership_state.leave"],
        invariant: |d| {
            let changes = d.ghost.changes.as_ref();
            let asked = changes.and_then(|state| Some((state.id, state.held_at_leave.as_ref()?)));
            d.replica.leave_request().is_none()
                || d.ghost.has_removed(d.ghost)
                || asked.is_some_and(|(id, held)| held.get(id) == d.replica.count_of(id))
        },
        bound: |d| d.replica.leave_request().is_none(),
    },
    Field {
        paths: &["acceptor.view", "acceptor.accepted", "acceptor.barrier"],
        invariant: |d| {
            let acceptor = d.replica.acceptor();
            let accepted =
                acceptor.accepted.as_ref().map_or(acceptor.view, |last| last.ballot.view);
            accepted <= acceptor.view
                && [accepted.epoch(), acceptor.view.epoch()] == [d.replica.epoch(); 2]
        },
        bound: |d| d.replica.acceptor().barrier <= d.replica.replica_ts().ordered(),
    },
    // Only the runtime writes these fields. `node/handshake.rs` adds digests too, but only to the model's
    // disk.
    Field {
        paths: &["history", "causal.value.failures"],
        invariant: |d| d.replica.history.secret.is_none(),
        bound: |d| {
            d.replica.failures().is_empty() && d.replica.history.digests.len() <= d.entries() + 1
        },
    },
];

/// Each field of the durable state agrees with the records that the replica has received.
/// See `docs/reference/properties.md#each-durable-field-agrees-with-the-records`.
pub fn agree_with_records(view: &View<'_>) -> bool {
    wrong_fields(view).is_empty()
}

/// At the end of a run, each field of the durable state is within its bound.
/// See `docs/reference/properties.md#each-durable-field-ends-within-its-bound`.
pub fn end_within_bounds(view: &View<'_>) -> bool {
    large_fields(view).is_empty()
}

/// Describes the fields that violate their invariants.
pub fn wrong_fields(view: &View<'_>) -> Vec<String> {
    failures(view, "invariant", |field, durable| (field.invariant)(durable))
}

/// Describes the fields that exceed their bounds.
pub fn large_fields(view: &View<'_>) -> Vec<String> {
    failures(view, "bound", |field, durable| (field.bound)(durable))
}

fn failures(view: &View<'_>, kind: &str, holds: fn(&Field, &Inspected<'_>) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    if !view.constants.durable_fields {
        return found;
    }

    for (id, ghost) in &view.replicas {
        let replica = &ghost.state.durable;
        let is_applied = |record: &&Record| replica.pending().all(|r| r.key() != record.key());
        let durable =
            Inspected { replica, ghost, applied: ghost.records().filter(is_applied).collect() };

        for field in FIELDS.iter().filter(|field| !holds(field, &durable)) {
            found.push(format!("{id:?} violates the {kind} of `{}`.", field.paths.join("` and `")));
        }
    }
    found
}

impl Inspected<'_> {
    /// Returns the number of entries that a timestamp has for members.
    fn entries(&self) -> usize {
        self.ghost.state.causal.timestamp_table.len()
    }

    /// Returns the number of reconfigurations that the current configuration counts.
    fn changes(&self) -> u64 {
        self.replica.configuration().map_or(0, |configuration| configuration.changes)
    }

    /// Returns the least timestamp that covers these records and all gaps.
    fn timestamp_of(&self, records: &[&Record]) -> Timestamp {
        let mut ts = Timestamp::zero(self.entries());
        self.replica.gaps().iter().for_each(|gap| ts.set(gap.origin, gap.end));
        records.iter().for_each(|record| ts.merge(&record.ts));
        ts
    }

    /// Returns whether replicas still keep the identifiers of the period that the record's update names.
    fn is_live(&self, record: &Record) -> bool {
        self.replica
            .configuration()
            .is_none_or(|current| current.is_period_live(&STANDARD, record.update.period))
    }

    /// Returns whether the replica may forget the identifier of this record. Either its period has expired,
    /// or all members have a later record of the same client and period that acknowledges it.
    fn may_forget(&self, record: &Record) -> bool {
        let is_proof = |later: &&Record| {
            later.update.id.client == record.update.id.client
                && later.update.period == record.update.period
                && later.update.acknowledged > record.update.id.serial
                && later.key().seq <= self.replica.everywhere().get(later.origin)
        };
        !self.is_live(record) || self.applied.iter().any(is_proof)
    }
}
