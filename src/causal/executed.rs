//! The executed operation table, which remembers the identifiers of applied updates so that a retry is not
//! applied twice.
//!
//! A replica can forget an identifier only if no further record of its update can arrive. Usually a later
//! update of the same client proves that: see `garbage_collection.rs`. But the last identifier of each
//! session would stay forever, and so would all identifiers while a member is absent.
//!
//! Time is therefore divided into numbered *periods*, which the cluster configuration advances
//! (`membership/configuration.rs`). Each update carries a period, and a member accepts the update only if
//! that period differs from its own by at most one. Identifiers are stored by period, and dropped once no
//! member accepts that period any more.
//!
//! For example, rm2 has been absent since period 7, and the others are in period 40. They keep the
//! identifiers of periods 6 to 8 for the records that rm2 may bring, and those from period 39 on. Those of
//! periods 9 to 38 are gone.
//!
//! An update *acknowledges* the earlier requests that its client will never retry. Those requests are
//! *finished*.

use crate::{
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Period,
    service::{Hashable, Service},
    storage::{Table, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeMap, ops::RangeInclusive};

/// Maximum number of identifiers that one step removes, in addition to one for each discarded record. Many
/// can be due at the same time, because trimming the log for an absent member leaves the identifiers behind.
/// The rest are removed in later steps, or when their period expires.
const EXTRA_IDS_MAX: usize = 4_096;

/// The executed operation table: the identifiers of the applied updates, grouped by period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[derive_where(Default)]
#[serde(bound = "")]
pub struct ExecutedOperations<S: Service>(BTreeMap<Period, PeriodTables<S>>);

/// The identifiers of one period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[derive_where(Default)]
#[serde(bound = "")]
struct PeriodTables<S: Service> {
    /// The applied updates, each with the merged timestamps of its applied records.
    ///
    /// A retry of the update is answered with this timestamp.
    executed: Table<RequestId, Timestamp>,
    /// For each client, the number below which all requests are finished. New requests below it are refused.
    finished: Table<ClientId, Serial>,
    /// The operation that consensus has chosen for each ordered update in `executed`, for replies to retries.
    /// `None` if the record is void, which means that [`Service::decide`] panicked.
    decided: Table<RequestId, Option<S::Op>>,
}

/// Summarizes the records of one client that leave the log in one step: how many they are, their highest
/// serial, and their highest acknowledgement.
#[derive(Default)]
struct RemovedRecords {
    count: usize,
    serial: Serial,
    acknowledged: Serial,
}

impl<S: Service> ExecutedOperations<S> {
    /// Adds a record that is being applied. Returns whether it is the first one of its update.
    pub fn insert(&mut self, record: &LogRecord<S>) -> bool {
        let Update { id, period, op, .. } = &record.update;
        // Look for a duplicate only in the update's own period. Every replica still has those tables, so all
        // of them reach the same result.
        let tables = self.period_mut(*period);
        let earlier = tables.executed.insert(*id, record.ts.clone());
        if let Some(earlier) = &earlier
            && let Some(merged) = tables.executed.get_mut(id)
        {
            merged.merge(&earlier.widened(record.ts.len()));
        }

        if record.origin == ReplicaId::SEQUENCER {
            tables.decided.insert(*id, (!record.is_void).then(|| op.clone()));
        }

        earlier.is_none()
    }

    /// Notes that the client of an update will never retry the requests that the update acknowledges.
    pub fn note_acknowledgement(&mut self, update: &Update<S>) {
        let finished = self.period_mut(update.period).finished.or_default(update.id.client);
        *finished = (*finished).max(update.acknowledged);
    }

    /// Garbage-collects the identifiers of the clients that made `updates`.
    ///
    /// For each client, the candidates are its identifiers up to its latest update in `updates`. `condition`
    /// gets a candidate and the client's highest acknowledgement, and returns whether to remove it.
    pub fn remove_if<'a>(
        &mut self,
        updates: impl IntoIterator<Item = &'a Update<S>>,
        condition: impl Fn(RequestId, Serial) -> bool,
    ) {
        // One search for each client is enough, because a later acknowledgement includes the earlier ones.
        let mut latest = BTreeMap::<(Period, ClientId), RemovedRecords>::new();
        for update in updates {
            let removed = latest.entry((update.period, update.id.client)).or_default();
            removed.count += 1;
            removed.serial = removed.serial.max(update.id.serial);
            removed.acknowledged = removed.acknowledged.max(update.acknowledged);
        }

        let extra_per_client = EXTRA_IDS_MAX / latest.len().max(1);
        for ((period, client), RemovedRecords { count, serial, acknowledged }) in latest {
            // The first update of a session acknowledges nothing, so skip the search, which reads the disk.
            if acknowledged == Serial::default() {
                continue;
            }
            let Some(tables) = self.0.get_mut(&period) else { continue };

            let id = |serial| RequestId { client, serial };
            let ids = id(Serial::default())..=id(serial.max(acknowledged));
            let horizon = id(Serial { incarnation: u128::MAX, number: u64::MAX });
            let should_remove = |id: &RequestId| condition(*id, acknowledged);
            let ids_max = count + extra_per_client;
            for (id, _) in tables.executed.extract_if(ids, Some(horizon), ids_max, should_remove) {
                tables.decided.remove(&id);
            }
        }
    }

    /// Returns whether the table has this update.
    pub fn contains(&self, id: RequestId) -> bool {
        self.newest_first().any(|tables| tables.executed.contains_key(&id))
    }

    /// Returns the merged timestamps of the applied records of an update.
    pub fn timestamp_of(&self, id: RequestId) -> Option<Cow<'_, Timestamp>> {
        self.newest_first().find_map(|tables| tables.executed.get(&id))
    }

    /// Returns whether a later update of the same client has acknowledged this request.
    pub fn is_finished(&self, id: RequestId) -> bool {
        id.serial < self.finished(id.client)
    }

    /// Returns the number below which all requests of a client are finished.
    pub(crate) fn finished(&self, client: ClientId) -> Serial {
        let watermarks = self.newest_first().filter_map(|tables| tables.finished.get(&client));
        watermarks.map(|watermark| *watermark).max().unwrap_or_default()
    }

    /// Returns [`ExecutedOperations::finished`] for each known client and period.
    pub(crate) fn watermarks(&self) -> impl Iterator<Item = (ClientId, Serial)> {
        let rows = self.newest_first().flat_map(|tables| tables.finished.iter());
        rows.map(|(client, watermark)| (*client, *watermark))
    }

    /// Returns the operation that was chosen for an applied ordered update, or `Some(None)` for a void
    /// record.
    pub(crate) fn decision(&self, id: RequestId) -> Option<Option<S::Op>> {
        self.newest_first().find_map(|tables| tables.decided.get(&id)).map(Cow::into_owned)
    }

    /// Returns the applied updates with their timestamps, in ascending order within each period.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (RequestId, Timestamp)> {
        let rows = self.newest_first().flat_map(|tables| tables.executed.iter());
        rows.map(|(id, ts)| (*id, ts.into_owned()))
    }

    /// Returns the identifiers of the applied updates in a range.
    pub(crate) fn ids_in(&self, ids: RangeInclusive<RequestId>) -> impl Iterator<Item = RequestId> {
        self.newest_first()
            .flat_map(move |tables| tables.executed.range_keys(ids.clone()))
            .map(|id| *id)
    }

    /// Returns the number of applied updates of this period and of later ones.
    pub(crate) fn count_since(&self, period: Period) -> usize {
        self.0.range(period..).map(|(_, tables)| tables.executed.len()).sum()
    }

    /// Returns the periods that have tables, in ascending order.
    pub(crate) fn periods(&self) -> impl Iterator<Item = Period> {
        self.0.keys().copied()
    }

    /// Drops the tables of a period, except for the rows of the updates in `kept`.
    pub fn expire(&mut self, period: Period, kept: impl Iterator<Item = RequestId>) {
        let Some(old) = self.0.remove(&period) else { return };
        for id in kept {
            if let Some(ts) = old.executed.get(&id) {
                self.period_mut(period).executed.insert(id, ts.into_owned());
            }
            if let Some(op) = old.decided.get(&id) {
                self.period_mut(period).decided.insert(id, op.into_owned());
            }
        }
    }

    /// Registers all tables, so that checkpoints store their rows on disk.
    pub(crate) fn tables(&mut self, tables: &mut Tables<'_>) {
        for (period, period_tables) in &mut self.0 {
            tables.add_fmt(format_args!("decided {period}"), &mut period_tables.decided);
            tables.add_fmt(format_args!("executed {period}"), &mut period_tables.executed);
            tables.add_fmt(format_args!("finished {period}"), &mut period_tables.finished);
        }
    }

    /// Converts the decided operations to those of a later version of the service.
    pub(crate) fn migrated<New: Service>(
        self,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> ExecutedOperations<New> {
        let convert = |(period, PeriodTables { executed, finished, decided })| {
            let decided = decided.map_values(move |old: Option<S::Op>| old.map(op));
            (period, PeriodTables { executed, finished, decided })
        };
        ExecutedOperations(self.0.into_iter().map(convert).collect())
    }

    fn period_mut(&mut self, period: Period) -> &mut PeriodTables<S> {
        self.0.entry(period).or_default()
    }

    /// Returns the tables of all periods, the newest first.
    fn newest_first(&self) -> impl Iterator<Item = &PeriodTables<S>> {
        self.0.values().rev()
    }
}
