//! Checks that no field of a replica's durable state is wrong or grows without limit. Each field has an
//! invariant and a bound in the table below, and a test fails if a field is missing from it.
//!
//! The invariants compare the fields with all records that the replica has ever received. The replica
//! discards these, but the model keeps them as *ghost state*. The comments in [`DurableState`] explain the
//! fields and their terms.

use super::reason::{Verdict, join, list};
use crate::{
    application::{Application, Tags, name, names},
    node::ModelReplicaState,
    view::{Record, View},
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Timestamp, Update},
    membership::{Gap, MEMBERS_MAX},
    node::DurableState,
    ordered::AcceptorState,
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
    /// Describes the content, to continue a sentence that begins with the replica's name.
    content: fn(&Inspected<'_>) -> String,
    /// The invariant and the bound in words, each to continue "It must".
    demands: [&'static str; 2],
    /// Holds after each step.
    invariant: Condition,
    /// Holds at the end of a run.
    bound: Condition,
}

type Condition = fn(&Inspected<'_>) -> bool;

/// The durable state of one replica, with the ghost state against which it is checked.
struct Inspected<'a> {
    replica: &'a DurableState<Application>,
    ghost: &'a ModelReplicaState,
    applied: Vec<&'a Record>,
}

const FIELDS: &[Field] = &[
    Field {
        paths: &["causal.value.data"],
        content: |d| format!("has the value {}", names(d.ghost.order())),
        demands: [
            "have applied exactly the records that are not blocked",
            "apply each record at most once",
        ],
        invariant: |d| {
            d.ghost.applied() == d.applied.iter().map(|r| r.update.op.tag).collect::<Tags>()
        },
        bound: |d| d.ghost.order().len() <= d.applied.len(),
    },
    Field {
        paths: &["causal.value_ts"],
        content: |d| format!("has the value timestamp {:?}", d.replica.value_ts()),
        demands: [
            "count exactly the applied records there",
            "have one entry for each member at most",
        ],
        invariant: |d| *d.replica.value_ts() == d.timestamp_of(&d.applied),
        bound: |d| d.replica.value_ts().len() <= d.entries(),
    },
    Field {
        paths: &["causal.replica_ts"],
        content: |d| format!("has the replica timestamp {:?}", d.replica.replica_ts()),
        demands: [
            "count exactly the received records there",
            "have one entry for each member at most",
        ],
        invariant: |d| d.replica.count_beyond(&Timestamp::zero(1)) == d.ghost.received.len() as u64,
        bound: |d| d.replica.replica_ts().len() <= d.entries(),
    },
    Field {
        paths: &["causal.everywhere", "causal.log.discarded"],
        content: |d| {
            let (everywhere, discarded) = (d.replica.everywhere(), d.replica.discarded());
            format!(
                "knows that all members have {everywhere:?}, and has discarded up to {discarded:?}"
            )
        },
        demands: [
            "discard all that every member has, and nothing that it never received",
            "learn that all members have all of its records",
        ],
        invariant: |d| {
            d.replica.everywhere() <= d.replica.discarded()
                && d.replica.discarded() <= d.replica.replica_ts()
        },
        bound: |d| d.replica.everywhere() == d.replica.replica_ts(),
    },
    Field {
        paths: &["causal.log.records", "causal.log.bytes"],
        content: |d| {
            let keys = list(d.replica.log().map(|r| r.key()));
            format!("has {keys} in its log, and counts {} bytes for that", d.replica.log_bytes())
        },
        demands: [
            "keep the records as it received them, and count their true size",
            "discard all records that are not blocked",
        ],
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
        content: |d| format!("blocks {}", list(d.replica.pending().map(|r| r.key()))),
        demands: [
            "block exactly the records that it has not applied, and discard a late one at once",
            "apply each record whose dependencies it has received",
        ],
        invariant: |d| {
            d.replica.pending_count() + d.applied.len() == d.ghost.received.len()
                && !d.replica.causal.log.has_applied_late()
        },
        bound: |d| d.replica.pending().all(|r| !d.replica.replica_ts().covers(&r.ts)),
    },
    Field {
        paths: &["causal.log.gaps"],
        content: |d| {
            let skipped = |gap: &Gap| format!("{:?}:{} to {}", gap.origin, gap.last + 1, gap.end);
            format!("has skipped {}", join(d.replica.gaps().iter().map(skipped)))
        },
        demands: [
            "skip no record that it has received",
            "skip at most one range for each entry and reconfiguration",
        ],
        invariant: |d| d.ghost.records().all(|r| !d.ghost.has_skipped(r)),
        // A gap is a range of skipped sequence numbers. Each reconfiguration adds at most one for each
        // member's entry, and a restore adds one more for the ordered updates.
        bound: |d| d.replica.gaps().len() as u64 <= d.changes() * (d.entries() as u64 + 1),
    },
    Field {
        paths: &["causal.executed.executed"],
        content: |d| {
            format!(
                "has {} in its executed operation table",
                join(d.replica.executed().map(|(id, _)| request(id)))
            )
        },
        demands: [
            "list only applied updates there, each until all members know that its client has \
             acknowledged it",
            "keep only the latest identifier of the expiries and ticks of each replica",
        ],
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
        content: |d| {
            let finished =
                |(client, serial)| format!("the requests of {client:?} below {serial:?}");
            format!("regards {} as finished", join(d.replica.watermarks().map(finished)))
        },
        demands: [
            "note exactly what the clients have acknowledged in these records",
            "forget a client when the periods of all its records have expired",
        ],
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
        content: |d| {
            let decisions = d.ghost.records().filter_map(|r| d.replica.decided(r.update.id));
            format!("remembers the decisions {}", list(decisions))
        },
        demands: [
            "remember the decision of an ordered update exactly as long as its identifier",
            "forget a decision together with its identifier",
        ],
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
        content: |d| format!("is in {}", join(d.replica.configuration().map(ToString::to_string))),
        demands: [
            "have the records from before its configuration, and a name that was given to a member",
            "have no more entries than a cluster can have, and no more generations than reconfigurations",
        ],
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
        content: |d| {
            format!(
                "has asked to leave, and has the replica timestamp {:?}",
                d.replica.replica_ts()
            )
        },
        demands: [
            "record no update after it has asked to leave",
            "leave in the end, or withdraw its request",
        ],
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
        content: |d| {
            let AcceptorState { view, accepted, barrier, .. } = d.replica.acceptor();
            format!(
                "is in {view:?}, has accepted {}, and has its barrier at {barrier}",
                list(accepted)
            )
        },
        demands: [
            "accept only proposals of its epoch, and of no later view than its own",
            "reach the position of its barrier",
        ],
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
        content: |d| {
            format!(
                "has {} digests and {} failed updates",
                d.replica.history.digests.len(),
                d.replica.failures().len()
            )
        },
        demands: [
            "leave the secret of the cluster to the runtime",
            "keep one digest for each entry at most, and no failed update",
        ],
        invariant: |d| d.replica.history.secret.is_none(),
        bound: |d| {
            d.replica.failures().is_empty() && d.replica.history.digests.len() <= d.entries() + 1
        },
    },
];

/// Each field of the durable state agrees with the records that the replica has received.
/// See `docs/reference/properties.md#each-durable-field-agrees-with-the-records`.
pub fn agree_with_records(view: &View<'_>) -> Verdict {
    check_fields(view, |field| (field.invariant, field.demands[0]))
}

/// At the end of a run, each field of the durable state is within its bound.
/// See `docs/reference/properties.md#each-durable-field-ends-within-its-bound`.
pub fn end_within_bounds(view: &View<'_>) -> Verdict {
    check_fields(view, |field| (field.bound, field.demands[1]))
}

/// Checks each field of each replica with the condition that `select` returns, beside its words.
fn check_fields(view: &View<'_>, select: fn(&Field) -> (Condition, &'static str)) -> Verdict {
    if !view.constants.durable_fields {
        return Ok(());
    }

    for (rm, ghost) in view.named_replicas() {
        let replica = &ghost.state.durable;
        let is_applied = |record: &&Record| replica.pending().all(|r| r.key() != record.key());
        let durable =
            Inspected { replica, ghost, applied: ghost.records().filter(is_applied).collect() };

        for field in FIELDS {
            let (holds, demand) = select(field);
            ensure!(
                holds(&durable),
                "{rm} {}. It must {demand}. It has received {}.",
                (field.content)(&durable),
                join(ghost.records().map(describe))
            );
        }
    }
    Ok(())
}

/// Describes a record with its request, and with the requests that it acknowledges.
fn describe(record: &Record) -> String {
    let Update { id, op, acknowledged, .. } = &record.update;
    let text = format!("update {} ({:?}, request {}", name(op.tag), record.key(), request(*id));
    if acknowledged.number == 0 {
        return format!("{text})");
    }
    format!("{text}, which acknowledges those below {acknowledged:?})")
}

/// Names a request. A replica makes its own updates under a reserved client, whose number is very large.
fn request(id: RequestId) -> String {
    if id.client.is_reserved() {
        format!("{:?} of a replica", id.serial)
    } else {
        format!("{id:?}")
    }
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
