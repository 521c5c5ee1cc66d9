//! The identifiers of the updates that a replica has seen, by period. `group.rs` moves the periods.
//!
//! A replica can forget an identifier only if no further record of its update can arrive. Within a period,
//! the acknowledgements of clients show that: see `Replica::forget`. The last identifier of each session
//! would stay forever, and so would all identifiers while a member is absent. Therefore each update names a
//! period, and each member records only the updates within one period of its own.
//!
//! For example, rm2 has been absent since period 7, and the others are in period 40. They keep the tables 6
//! to 8 for the records that rm2 may bring, and the tables from 39 on. The tables 9 to 38 are gone.

use crate::{ClientId, Hashable, Period, RequestId, Serial, Service, Table, Tables, Timestamp};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// The tables of all periods that have identifiers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[derive_where(Default)]
#[serde(bound = "")]
pub(super) struct Deduplication<S: Service>(BTreeMap<Period, PeriodTables<S>>);

/// The identifiers of one period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[derive_where(Default)]
#[serde(bound = "")]
pub(super) struct PeriodTables<S: Service> {
    /// The deduplication table: applied updates, each with the merged timestamps of its applied records.
    ///
    /// A repeated update is answered with this timestamp.
    pub executed: Table<RequestId, Timestamp>,
    /// For each client, the number below which all requests are finished. New requests below it are refused.
    pub finished: Table<ClientId, Serial>,
    /// The decided operations of the ordered updates in `executed`, for replies to repeated requests.
    /// `None` for a void record.
    pub decided: Table<RequestId, Option<S::Op>>,
}

impl<S: Service> Deduplication<S> {
    /// Returns the tables of a period for writing.
    pub fn of(&mut self, period: Period) -> &mut PeriodTables<S> {
        self.0.entry(period).or_default()
    }

    /// Returns the tables of a period for writing, unless it has none.
    pub fn existing(&mut self, period: Period) -> Option<&mut PeriodTables<S>> {
        self.0.get_mut(&period)
    }

    /// Returns the tables of all periods, the newest first.
    pub fn all(&self) -> impl Iterator<Item = &PeriodTables<S>> {
        self.0.values().rev()
    }

    /// Returns the tables of this period and of later ones.
    pub fn since(&self, period: Period) -> impl Iterator<Item = &PeriodTables<S>> {
        self.0.range(period..).map(|(_, tables)| tables)
    }

    /// Returns the periods that have tables, in ascending order.
    pub fn periods(&self) -> impl Iterator<Item = Period> {
        self.0.keys().copied()
    }

    /// Returns the identifiers of the applied updates in a range.
    pub fn executed_in(&self, ids: RangeInclusive<RequestId>) -> impl Iterator<Item = RequestId> {
        self.all().flat_map(move |tables| tables.executed.range_keys(ids.clone())).map(|id| *id)
    }

    /// Drops the tables of a period, except for the rows of these updates.
    pub fn expire(&mut self, period: Period, kept: impl Iterator<Item = RequestId>) {
        let Some(old) = self.0.remove(&period) else { return };
        for id in kept {
            if let Some(ts) = old.executed.get(&id) {
                self.of(period).executed.insert(id, ts.into_owned());
            }
            if let Some(op) = old.decided.get(&id) {
                self.of(period).decided.insert(id, op.into_owned());
            }
        }
    }

    /// Names all tables, for checkpoints.
    pub fn tables(&mut self, tables: &mut Tables<'_>) {
        for (period, own) in &mut self.0 {
            tables.add(&format!("decided {period}"), &mut own.decided);
            tables.add(&format!("executed {period}"), &mut own.executed);
            tables.add(&format!("finished {period}"), &mut own.finished);
        }
    }

    /// Converts the decided operations to those of a later version of the service.
    pub fn migrated<New: Service>(
        self,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> Deduplication<New> {
        let convert = |(period, PeriodTables { executed, finished, decided })| {
            let decided = decided.map_values(move |old: Option<S::Op>| old.map(op));
            (period, PeriodTables { executed, finished, decided })
        };
        Deduplication(self.0.into_iter().map(convert).collect())
    }
}
