//! Builds one backup from whatever is readable in several corrupted data directories. This is the last resort
//! when no quorum is intact. `chinwag-runtime` reads the files.
//!
//! First, each directory's checkpoint is brought up to date with the log records from all directories. Then
//! the most complete result is chosen, and its lost key ranges are filled from the others. Unlike a running
//! replica, a salvage does not stop at lost data, but reports it. Lost records become a *gap*: a range of one
//! origin's sequence numbers that the replica skips.

use crate::{
    protocol::{Change, DurableState, ErasedService, ServiceVTable, empty_replica},
    storage::{
        Checkpoint, Identity, SnapshotWriter, StorageError,
        background::catch_panic,
        batch::read_batch,
        catch_read_failure,
        checkpoint::{attach_surviving_rows, describe_key, read_root, root_keys, service_keys},
        engine::Overlay,
        migration::{find_migration, recover_rows},
        remains::{SurvivingRows, failing_on_lost_ranges, fill_lost_ranges, intersection},
        root,
    },
    wire::{Schema, StateError},
};
use chinwag_proto::{
    causal::{LogRecord, RecordKey, ReplicaId, Timestamp},
    membership::{Configuration, Digests, Gap, Membership, Timeline},
    rules::STANDARD,
    service::Service,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

/// All that is readable in one data directory.
pub struct DirectoryRemains {
    /// The directory, for messages.
    pub path: PathBuf,
    /// Its identity.
    pub identity: Identity,
    /// The rows of its last checkpoint.
    pub tables: SurvivingRows,
    /// The summary of that checkpoint (the state without the service's data), from the file `summary`.
    pub summary: Option<Vec<u8>>,
    /// The intact batches after the checkpoint.
    pub batches: Vec<Vec<u8>>,
    /// The summary at the end of the journal, from the file `stopped`.
    pub last_summary: Option<Vec<u8>>,
    /// Describes the corruption at the end of the journal, if it may have destroyed an unknown number of
    /// batches.
    pub lost_end: Option<String>,
}

/// The result of a salvage.
pub struct Salvaged {
    /// The identity of the directory on which the result is based.
    pub identity: Identity,
    /// The snapshot of the salvaged replica, ready to be written as a backup.
    pub stream: SnapshotWriter,
    /// A sentence for each part that can be missing or out of date.
    pub losses: Vec<String>,
}

/// The updates of all directories.
struct History {
    records: BTreeMap<RecordKey, Arc<LogRecord<ErasedService>>>,
    gaps: BTreeSet<Gap>,
    /// The newest cluster configuration.
    configuration: Option<Arc<Configuration>>,
    /// A timestamp that covers every record which any of the replicas is known to have received.
    reached: Timestamp,
}

/// The checkpoint of one directory.
struct Source {
    path: PathBuf,
    identity: Identity,
    /// The decoded state, whose tables are attached to the surviving rows.
    replica: DurableState,
    /// The surviving rows, and the key ranges that the service's tables have lost.
    tables: SurvivingRows,
    /// The decoded state before any rows were attached. `None` if the damage goes beyond the service's
    /// tables.
    intact_root: Option<DurableState>,
    /// Descriptions of what was lost apart from rows of the service.
    losses: Vec<String>,
}

/// The state of one directory after the updates of all directories were replayed on it.
struct Candidate {
    path: PathBuf,
    identity: Identity,
    rows: SurvivingRows,
    losses: Vec<String>,
    /// True if a replayed update may have read lost rows. It may then have written wrong values to any key.
    is_doubtful: bool,
}

/// Takes the most complete directory, and adds the updates and the rows that only others have.
///
/// # Panics
///
/// If there is no directory.
pub fn salvage(
    service: &'static ServiceVTable,
    directories: Vec<DirectoryRemains>,
) -> Result<Salvaged, StorageError> {
    // The backup keeps the version of the data, and a restore migrates it.
    let earlier = find_migration(service, &directories[0].identity.types)?;
    let service = earlier.as_ref().map_or(service, |earlier| earlier.vtable());
    catch_panic(|| service.scope(|| combine(service, directories)))
}

/// Does the work of [`salvage`], with the version of the service that has written the data.
fn combine(
    service: &'static ServiceVTable,
    directories: Vec<DirectoryRemains>,
) -> Result<Salvaged, StorageError> {
    let mut history = History {
        records: BTreeMap::new(),
        gaps: BTreeSet::new(),
        configuration: None,
        reached: Timestamp::zero(1),
    };
    let mut losses = Vec::new();
    let mut sources = Vec::new();
    let mut first = None;

    for directory in &directories {
        let path = directory.path.display();
        let Some(source) = Source::from_directory(service, directory)? else {
            losses.push(format!(
                "any updates that only {path} had, because it has no checkpoint and no summary"
            ));
            continue;
        };

        let timeline = history.add(service, directory, &source.replica)?;
        let own = (source.replica.history.secret, timeline, directory.identity.types.types());
        let (expected, first_path) = first.get_or_insert((own, path.to_string()));
        if own != *expected {
            let reason = format!(
                "{path} is of another cluster, restore or version than {first_path}. Leave one of them out"
            );
            return Err(chinwag_proto::storage::ReadFailure::new(reason).into());
        }

        if let Some(damage) = &directory.lost_end {
            losses.push(format!("any last updates that only {path} had: {damage}"));
        }
        sources.push(source);
    }

    let candidates = sources.into_iter().map(|source| source.into_candidate(&history));
    let mut candidates = candidates.collect::<Result<Vec<_>, _>>()?;
    candidates.sort_by_key(|one| (one.losses.len(), one.is_doubtful, one.rows.lost.len()));
    let Some((base, others)) = candidates.split_first() else {
        return Err(chinwag_proto::storage::ReadFailure::new(
            "no directory has a checkpoint or a summary. Restore a backup",
        )
        .into());
    };

    let mut remains = base.rows.clone();
    let mut used = vec![base];
    for other in others {
        let filled = fill_lost_ranges(&remains, &other.rows);
        if filled.lost != remains.lost {
            used.push(other);
        }
        remains = filled;
    }

    for Candidate { path, losses: own, is_doubtful, .. } in used {
        losses.extend(own.iter().map(|loss| format!("{}: {loss}", path.display())));
        if *is_doubtful {
            losses.push(format!(
                "{}: its last updates have needed lost rows, so their keys can be wrong",
                path.display()
            ));
        }
    }
    for range in &remains.lost {
        let [start, end] = [&range.start, &range.end].map(|key| describe_key(key));
        losses.push(format!("rows can be missing or out of date from {start} to {end}"));
    }

    let mut replica =
        recover_rows(service, &Schema::from_vtable(service), Arc::clone(&remains.rows))?;
    if !base.rows.lost.is_empty() {
        attach_surviving_rows(&mut replica, &remains.rows, &[service_keys()]);
        replica.causal.value.data.reindex();
    }
    let stream = SnapshotWriter::new(&mut replica, &remains.rows)?;
    Ok(Salvaged { identity: base.identity.clone(), stream, losses })
}

impl History {
    /// Adds the log of a checkpoint and the batches after it. Returns the timeline at their end.
    fn add(
        &mut self,
        service: &'static ServiceVTable,
        directory: &DirectoryRemains,
        checkpoint: &DurableState,
    ) -> Result<Timeline, StorageError> {
        let mut configurations: Vec<_> = checkpoint.configuration().cloned().into_iter().collect();
        self.records.extend(checkpoint.log().map(|record| (record.key(), record)));
        self.gaps.extend(checkpoint.gaps());
        self.reached.merge(checkpoint.replica_ts());
        if let Some(summary) = &directory.last_summary {
            self.reached.merge(decode(service, summary)?.replica_ts());
        }

        for batch in &directory.batches {
            for change in read_batch(service, Membership::new(1), service.version, batch)? {
                match change {
                    Change::Log { replica_ts, records } => {
                        self.reached.merge(&replica_ts);
                        self.records
                            .extend(records.into_iter().map(|record| (record.key(), record)));
                    }
                    Change::PassGap { gap } => {
                        self.reached.merge(&self.reached.with(gap.origin, gap.end));
                        self.gaps.insert(gap);
                    }
                    Change::EnterEpoch { configuration, .. } => configurations.push(configuration),
                    Change::Discard { upto } | Change::Trim { upto } => self.reached.merge(&upto),
                    // A restored cluster starts consensus afresh, so it needs none of this state.
                    Change::JoinView { .. }
                    | Change::Accept { .. }
                    | Change::RaiseBarrier { .. }
                    | Change::Leave { .. } => {}
                }
            }
        }

        let timeline =
            configurations.last().map_or(Timeline::FIRST, |configuration| configuration.timeline());
        self.configuration = configurations
            .pop()
            .into_iter()
            .chain(self.configuration.take())
            .max_by_key(|configuration| configuration.epoch);
        if let Some(configuration) = &self.configuration {
            self.reached.merge(&configuration.cut);
        }
        Ok(timeline)
    }

    /// Applies all updates that a replica lacks, and runs garbage collection. Returns the ranges of updates
    /// that no directory has.
    fn replay(&self, replica: &mut DurableState) -> Vec<Gap> {
        replica.resume(Vec::new());

        let mut lost = Vec::new();
        loop {
            // Add every available record before skipping a gap, because skipping unblocks the updates that
            // depend on the missing ones.
            let missing: Vec<_> = self
                .reached
                .entries()
                .filter_map(|(origin, _)| self.add_records(replica, origin))
                .collect();
            let known = missing.iter().find_map(|missing| {
                self.gaps.iter().find(|gap| {
                    gap.origin == missing.origin && gap.last == missing.last && gap.last < gap.end
                })
            });

            let Some(&gap) = known.or(missing.first()) else { break };
            replica.commit(&STANDARD, &Change::PassGap { gap });
            if known.is_none() {
                lost.push(gap);
            }
        }

        if let Some(configuration) =
            self.configuration.clone().filter(|configuration| configuration.epoch > replica.epoch())
        {
            replica.commit(&STANDARD, &Change::EnterEpoch { configuration, is_member: false });
        }
        while replica.causal.value.collect_garbage() {}
        lost
    }

    /// Adds consecutive records of one origin for as long as they are available. Returns the range of
    /// sequence numbers that is missing after them, if any.
    fn add_records(&self, replica: &mut DurableState, origin: ReplicaId) -> Option<Gap> {
        let key = |seq| RecordKey { origin, seq };
        let mut last = replica.replica_ts().get(origin);
        while let Some(record) = self.records.get(&key(last + 1)) {
            last += 1;
            let replica_ts = replica.replica_ts().with(origin, last);
            let change = Change::Log { replica_ts, records: vec![Arc::clone(record)] };
            replica.commit(&STANDARD, &change);
            Digests::add(replica, &[change]);
        }

        let next = self.records.range(key(last + 1)..=key(u64::MAX)).next();
        let end = next.map_or(self.reached.get(origin), |(next, _)| next.seq - 1);
        (last < end).then_some(Gap { origin, last, end })
    }
}

impl Source {
    /// Decodes the checkpoint of a directory. Returns `None` if both its root (the state outside the tables)
    /// and its summary are lost.
    fn from_directory(
        service: &'static ServiceVTable,
        directory: &DirectoryRemains,
    ) -> Result<Option<Self>, StorageError> {
        let SurvivingRows { rows, lost } = &directory.tables;
        let has_root = intersection(lost, &root_keys()).is_empty();
        let root = match if has_root { read_root(&**rows) } else { directory.summary.clone() } {
            Some(root) => decode(service, &root)?,
            None if has_root => empty_replica(service, 1),
            None => return Ok(None),
        };

        let mut replica = root.clone();
        let lost_in_tables = attach_surviving_rows(&mut replica, rows, lost);
        let lost_in_service = intersection(&lost_in_tables, &[service_keys()]);

        let mut losses = Vec::new();
        if !has_root {
            losses.push("the part of the value outside its tables".into());
        }
        if !has_root || (lost_in_tables != lost_in_service && !replica.is_sound()) {
            losses.push("any updates that were waiting for their dependencies".into());
            replica = replica.without_log();
        }

        let has_catalogue = lost.first().is_none_or(|first| first.start > vec![0]);
        Ok(Some(Self {
            path: directory.path.clone(),
            identity: directory.identity.clone(),
            replica,
            intact_root: (has_root && has_catalogue && lost_in_tables == lost_in_service)
                .then_some(root),
            tables: SurvivingRows { rows: Arc::clone(rows), lost: lost_in_service },
            losses,
        }))
    }

    /// Replays the history on this checkpoint. The first attempt fails if an update reads a lost key range.
    /// The second attempt then treats the lost rows as absent, which makes the result doubtful.
    fn into_candidate(self, history: &History) -> Result<Candidate, StorageError> {
        let Self { path, identity, mut replica, tables, intact_root, mut losses } = self;
        let mut base = failing_on_lost_ranges(tables.clone());
        let exact = intact_root.and_then(|mut replica| {
            attach_surviving_rows(&mut replica, &base, &[]);
            catch_read_failure(|| history.replay(&mut replica)).ok().map(|gaps| (replica, gaps))
        });

        let is_doubtful = exact.is_none() && !tables.lost.is_empty();
        let (mut replica, gaps) = exact.unwrap_or_else(|| {
            base = Arc::clone(&tables.rows);
            replica.causal.value.data.reindex();
            let gaps = history.replay(&mut replica);
            (replica, gaps)
        });

        let describe =
            |gap: &Gap| format!("the updates {} to {} of {:?}", gap.last + 1, gap.end, gap.origin);
        losses.extend(gaps.iter().map(describe));

        let changes = Overlay::new(&base, Checkpoint::new(&mut replica)?.into_ingestion())?;
        let rows = Arc::new(changes.with_base(Arc::clone(&tables.rows)));
        Ok(Candidate {
            path,
            identity,
            rows: SurvivingRows { rows, ..tables },
            losses,
            is_doubtful,
        })
    }
}

fn decode(service: &'static ServiceVTable, root: &[u8]) -> Result<DurableState, StateError> {
    root::decode(service, root)
        .map_err(|reason| StateError::Unreadable { what: "checkpoint", reason: reason.to_string() })
}
