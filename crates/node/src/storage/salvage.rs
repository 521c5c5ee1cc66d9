//! Makes one replica from all that is readable in damaged data directories. `chinwag-runtime` reads their
//! files.
//!
//! Unlike a running replica, a salvage continues past each loss, and reports it.

use crate::{
    protocol::{Change, Replica, ServiceTable, empty_replica},
    storage::{
        Identity, Saved, StorageError, StreamWriter,
        background::catch_panic,
        checkpoint::{attach_remains, describe_key, root_keys, root_of, service_keys},
        journal::read_batch,
        migration::{conversion, recover_rows},
        remains::{Image, KeyRanges, intersection, patched},
        snapshot,
    },
    wire::Schema,
};
use chinwag_proto::{Digests, Gap, Membership, Remains, Service, rules::STANDARD};
use std::{path::PathBuf, sync::Arc};

/// All that is readable in one data directory.
pub struct DirectoryRemains {
    /// The directory, for messages.
    pub path: PathBuf,
    /// Its identity.
    pub identity: Identity,
    /// The rows of its last checkpoint.
    pub tables: Remains,
    /// The summary of that checkpoint, from the file of this name.
    pub summary: Option<Vec<u8>>,
    /// The intact batches after the checkpoint.
    pub batches: Vec<Vec<u8>>,
    /// The first damage in the journal.
    pub journal_damage: Option<String>,
}

/// The result of a salvage.
pub struct Salvaged {
    /// The identity of the directory on which the result is based.
    pub identity: Identity,
    /// The replica, as the content of a backup.
    pub stream: StreamWriter,
    /// A sentence for each part that can be missing or out of date.
    pub losses: Vec<String>,
}

/// The replica of one directory.
struct Source {
    path: PathBuf,
    identity: Identity,
    replica: Replica,
    /// The rows on which its tables rest.
    tables: Remains,
    /// The losses outside the tables of the service.
    losses: Vec<String>,
}

/// Takes the most complete directory, and adds the updates and the rows that only others have.
///
/// # Panics
///
/// If there is no directory.
pub fn salvage(
    service: &'static ServiceTable,
    directories: Vec<DirectoryRemains>,
) -> Result<Salvaged, StorageError> {
    // The backup keeps the version of the data, and a restore migrates it.
    let earlier = conversion(service, &directories[0].identity.types)?;
    let service = earlier.as_ref().map_or(service, |earlier| earlier.table());
    catch_panic(|| service.scope(|| combine(service, directories)))
}

fn combine(
    service: &'static ServiceTable,
    directories: Vec<DirectoryRemains>,
) -> Result<Salvaged, StorageError> {
    let sources = directories.into_iter().map(|directory| Source::of(service, directory));
    let mut sources = sources.collect::<Result<Vec<_>, _>>()?;
    sources.sort_by_key(|Source { replica, tables, losses, .. }| {
        (
            replica.timeline(),
            losses.is_empty(),
            replica.replica_ts().weight(),
            tables.lost.is_empty(),
        )
    });
    let mut base = sources.pop().expect("there is a directory");
    for other in &sources {
        let is_alike = |source: &Source| {
            (
                source.replica.history.secret,
                source.replica.timeline(),
                source.identity.types.types(),
            )
        };
        if is_alike(other) != is_alike(&base) {
            return Err(StorageError::Foreign {
                path: other.path.clone(),
                found: format!("{}, in another history", other.identity.describe()),
                expected: base.identity.describe(),
            });
        }
        base.replica.catch_up_with(&STANDARD, &other.replica);
    }

    let mut remains = base.rows()?;
    let is_whole = remains.lost.is_empty();
    for other in sources.iter_mut().rev() {
        other.replica.catch_up_with(&STANDARD, &base.replica);
        let [own_ts, other_ts] = [&base, &*other].map(|source| source.replica.value_ts().clone());
        let lost_before = remains.lost.clone();
        remains = patched(&remains, &other.rows()?);
        let path = other.path.display();
        if !own_ts.covers(&other_ts) {
            base.losses.push(format!("{path} has further updates, up to {other_ts:?}"));
        } else if own_ts != other_ts && remains.lost != lost_before {
            base.losses.push(format!(
                "some rows are from {path}, which has only the updates {other_ts:?}"
            ));
        }
    }

    let mut replica = recover_rows(service, &Schema::of_table(service), Arc::clone(&remains.rows))?;
    if !is_whole {
        attach_remains(&mut replica, &remains.rows, &[service_keys()]);
        replica.causal.value.data.reindex();
    }
    for range in &remains.lost {
        let [start, end] = [&range.start, &range.end].map(|key| describe_key(key));
        base.losses.push(format!("rows can be missing or out of date from {start} to {end}"));
    }
    let stream = StreamWriter::new(&mut replica, &remains.rows)?;
    Ok(Salvaged { identity: base.identity, stream, losses: base.losses })
}

impl Source {
    fn of(service: &'static ServiceTable, found: DirectoryRemains) -> Result<Self, StorageError> {
        let DirectoryRemains { path, identity, tables, summary, batches, journal_damage } = found;
        let mut losses = Vec::new();
        let mut lose = |what: &str| losses.push(format!("{}: {what}", path.display()));
        let has_root = intersection(&tables.lost, &root_keys()).is_empty();
        let saved = Saved { snapshot: root_of(&*tables.rows), ..Saved::default() };
        let mut replica = match if has_root { saved.snapshot } else { summary } {
            Some(root) => snapshot::decode(service, &root).map_err(unreadable_root)?,
            None if has_root => empty_replica(service, 1),
            None => return Err(unreadable_root("its root and its summary are both lost")),
        };
        let mut lost = attach_remains(&mut replica, &tables.rows, &tables.lost);
        let lost_of_service = intersection(&lost, &[service_keys()]);
        if !has_root {
            lose("the part of the value outside its tables is lost");
        }
        if !has_root || lost != lost_of_service && !replica.is_sound() {
            lose("the log is lost, with any updates that were waiting for their dependencies");
            replica = replica.without_log();
        }
        lost = lost_of_service;
        if !lost.is_empty() {
            replica.causal.value.data.reindex();
        }

        replica.resume(Vec::new());
        for batch in &batches {
            let membership = Membership::of(1);
            for change in read_batch(service, membership, service.version, batch)? {
                for gap in gaps_before(&replica, &change) {
                    replica.commit(&STANDARD, &Change::PassGap { gap });
                    lose(&format!(
                        "the updates {} to {} of {:?} are lost",
                        gap.last + 1,
                        gap.end,
                        gap.origin
                    ));
                }
                replica.commit(&STANDARD, &change);
                Digests::add(&mut replica, &[change]);
            }
        }
        journal_damage
            .inspect(|damage| lose(&format!("the last updates can be missing: {damage}")));
        Ok(Self { path, identity, replica, tables: Remains { lost, ..tables }, losses })
    }

    /// Returns the present rows, without garbage, because replicas free it at different times.
    fn rows(&mut self) -> Result<Remains, StorageError> {
        while self.replica.causal.value.collect_garbage() {}
        let rows = Image::of(&mut self.replica, &self.tables.rows)?.into_rows()?;
        let lost: KeyRanges = self.tables.lost.clone();
        Ok(Remains { rows, lost })
    }
}

/// Returns the records that a change builds on, but that the replica has lost with earlier batches.
fn gaps_before(replica: &Replica, change: &Change) -> Vec<Gap> {
    let (reached, records) = match change {
        Change::Log { replica_ts, records } => (replica_ts, &records[..]),
        Change::Discard { upto } | Change::Trim { upto } => (upto, &[][..]),
        Change::Enter { group, .. } => (&group.cut, &[][..]),
        _ => return Vec::new(),
    };
    let gap = |(origin, count)| {
        let first = records.iter().find(|record| record.origin == origin);
        let end = first.map_or(count, |first| first.key().seq - 1);
        Gap { origin, last: replica.replica_ts().get(origin), end }
    };
    reached.entries().map(gap).filter(|gap| gap.last < gap.end).collect()
}

fn unreadable_root(reason: impl ToString) -> StorageError {
    crate::wire::StateError::Unreadable { what: "checkpoint", reason: reason.to_string() }.into()
}
