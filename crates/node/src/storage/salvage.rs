//! Makes one replica from all that is readable in damaged data directories. `chinwag-runtime` reads their
//! files.
//!
//! Each checkpoint is brought up to date with the records of all directories. The best result then gets the
//! rows of the others in its holes. Unlike a running replica, a salvage continues past each loss, and reports
//! it.

use crate::{
    protocol::{Change, ErasedService, Replica, ServiceTable, empty_replica},
    storage::{
        Checkpoint, Identity, StorageError, StreamWriter,
        background::catch_panic,
        catch_read_failure,
        checkpoint::{attach_remains, describe_key, root_keys, root_of, service_keys},
        engine::Overlay,
        journal::read_batch,
        migration::{conversion, recover_rows},
        remains::{Remains, intersection, patched, strict},
        snapshot,
    },
    wire::{Schema, StateError},
};
use chinwag_proto::{
    Digests, Gap, Group, LogRecord, Membership, RecordKey, ReplicaId, Service, Timeline, Timestamp,
    rules::STANDARD,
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
    pub tables: Remains,
    /// The summary of that checkpoint, from the file of this name.
    pub summary: Option<Vec<u8>>,
    /// The intact batches after the checkpoint.
    pub batches: Vec<Vec<u8>>,
    /// The summary at the end of the journal, from the file `stopped`.
    pub last_summary: Option<Vec<u8>>,
    /// The damage because of which nobody knows where the journal has ended.
    pub lost_end: Option<String>,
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

/// The updates of all directories.
struct History {
    records: BTreeMap<RecordKey, Arc<LogRecord<ErasedService>>>,
    gaps: BTreeSet<Gap>,
    /// The newest group record.
    group: Option<Arc<Group>>,
    /// All records that any directory has had.
    reached: Timestamp,
}

/// The checkpoint of one directory.
struct Source {
    path: PathBuf,
    identity: Identity,
    /// Its tables have the readable rows.
    replica: Replica,
    /// These rows, with the lost ranges of the service's tables.
    tables: Remains,
    /// The root, if only rows of the service are lost.
    intact_root: Option<Replica>,
    /// The losses outside these ranges.
    losses: Vec<String>,
}

/// A source after all updates.
struct Candidate {
    path: PathBuf,
    identity: Identity,
    rows: Remains,
    losses: Vec<String>,
    /// Whether an update has needed lost rows, so that it can have written wrong ones anywhere.
    is_doubtful: bool,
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
    let mut history = History {
        records: BTreeMap::new(),
        gaps: BTreeSet::new(),
        group: None,
        reached: Timestamp::zero(1),
    };
    let mut losses = Vec::new();
    let mut sources = Vec::new();
    let mut first = None;
    for found in &directories {
        let path = found.path.display();
        let Some(source) = Source::of(service, found)? else {
            losses.push(format!(
                "any updates that only {path} had, because it has no checkpoint and no summary"
            ));
            continue;
        };
        let timeline = history.add(service, found, &source.replica)?;
        let own = (source.replica.history.secret, timeline, found.identity.types.types());
        let (expected, first_path) = first.get_or_insert((own, path.to_string()));
        if own != *expected {
            let reason = format!(
                "{path} is of another cluster, restore or version than {first_path}. Leave one of them out"
            );
            return Err(chinwag_proto::ReadFailure::new(reason).into());
        }
        losses.extend(
            found
                .lost_end
                .iter()
                .map(|damage| format!("any last updates that only {path} had: {damage}")),
        );
        sources.push(source);
    }

    let candidates = sources.into_iter().map(|source| source.after(&history));
    let mut candidates = candidates.collect::<Result<Vec<_>, _>>()?;
    candidates.sort_by_key(|one| (one.losses.len(), one.is_doubtful, one.rows.lost.len()));
    let Some((base, others)) = candidates.split_first() else {
        return Err(chinwag_proto::ReadFailure::new(
            "no directory has a checkpoint or a summary. Restore a backup",
        )
        .into());
    };
    let mut remains = base.rows.clone();
    let mut used = vec![base];
    for other in others {
        let filled = patched(&remains, &other.rows);
        used.extend((filled.lost != remains.lost).then_some(other));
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

    let mut replica = recover_rows(service, &Schema::of_table(service), Arc::clone(&remains.rows))?;
    if !base.rows.lost.is_empty() {
        attach_remains(&mut replica, &remains.rows, &[service_keys()]);
        replica.causal.value.data.reindex();
    }
    let stream = StreamWriter::new(&mut replica, &remains.rows)?;
    Ok(Salvaged { identity: base.identity.clone(), stream, losses })
}

impl History {
    /// Adds the log of a checkpoint and the batches after it. Returns the timeline at their end.
    fn add(
        &mut self,
        service: &'static ServiceTable,
        found: &DirectoryRemains,
        checkpoint: &Replica,
    ) -> Result<Timeline, StorageError> {
        let mut groups: Vec<_> = checkpoint.group().cloned().into_iter().collect();
        self.records.extend(checkpoint.log().map(|record| (record.key(), record)));
        self.gaps.extend(checkpoint.gaps());
        self.reached.merge(checkpoint.replica_ts());
        if let Some(summary) = &found.last_summary {
            self.reached.merge(decode(service, summary)?.replica_ts());
        }
        for batch in &found.batches {
            for change in read_batch(service, Membership::of(1), service.version, batch)? {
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
                    Change::Enter { group, .. } => groups.push(group),
                    Change::Discard { upto } | Change::Trim { upto } => self.reached.merge(&upto),
                    // A restored cluster begins a new vote.
                    Change::Join { .. }
                    | Change::Accept { .. }
                    | Change::RaiseBarrier { .. }
                    | Change::Leave { .. } => {}
                }
            }
        }
        let timeline = groups.last().map_or(Timeline::FIRST, |group| group.timeline());
        self.group =
            groups.pop().into_iter().chain(self.group.take()).max_by_key(|group| group.epoch);
        self.group.iter().for_each(|group| self.reached.merge(&group.cut));
        Ok(timeline)
    }

    /// Applies all updates that a replica lacks, and frees its garbage. Returns those that nobody has.
    fn replay(&self, replica: &mut Replica) -> Vec<Gap> {
        replica.resume(Vec::new());
        let mut lost = Vec::new();
        loop {
            // A gap releases the updates that wait for it, so all other records come first.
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
            lost.extend(known.is_none().then_some(gap));
        }
        if let Some(group) = self.group.clone().filter(|group| group.epoch > replica.epoch()) {
            replica.commit(&STANDARD, &Change::Enter { group, is_member: false });
        }
        while replica.causal.value.collect_garbage() {}
        lost
    }

    /// Adds the next records of one origin. Returns the numbers that are missing after them, if any.
    fn add_records(&self, replica: &mut Replica, origin: ReplicaId) -> Option<Gap> {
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
    /// Returns `None` if the root and its summary are both lost.
    fn of(
        service: &'static ServiceTable,
        found: &DirectoryRemains,
    ) -> Result<Option<Self>, StorageError> {
        let Remains { rows, lost } = &found.tables;
        let has_root = intersection(lost, &root_keys()).is_empty();
        let root = match if has_root { root_of(&**rows) } else { found.summary.clone() } {
            Some(root) => decode(service, &root)?,
            None if has_root => empty_replica(service, 1),
            None => return Ok(None),
        };
        let mut replica = root.clone();
        let in_tables = attach_remains(&mut replica, rows, lost);
        let of_service = intersection(&in_tables, &[service_keys()]);
        let mut losses = Vec::new();
        if !has_root {
            losses.push("the part of the value outside its tables".into());
        }
        if !has_root || in_tables != of_service && !replica.is_sound() {
            losses.push("any updates that were waiting for their dependencies".into());
            replica = replica.without_log();
        }
        let has_catalogue = lost.first().is_none_or(|first| first.start > vec![0]);
        Ok(Some(Self {
            path: found.path.clone(),
            identity: found.identity.clone(),
            replica,
            intact_root: (has_root && has_catalogue && in_tables == of_service).then_some(root),
            tables: Remains { rows: Arc::clone(rows), lost: of_service },
            losses,
        }))
    }

    /// Replays the history. Only if that needs lost rows, it begins again and takes them for missing ones.
    fn after(self, history: &History) -> Result<Candidate, StorageError> {
        let Self { path, identity, mut replica, tables, intact_root, mut losses } = self;
        let mut base = strict(tables.clone());
        let exact = intact_root.and_then(|mut replica| {
            attach_remains(&mut replica, &base, &[]);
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

        let changes = Overlay::new(&base, Checkpoint::of(&mut replica)?.into_ingestion())?;
        let rows = Arc::new(changes.with_base(Arc::clone(&tables.rows)));
        Ok(Candidate { path, identity, rows: Remains { rows, ..tables }, losses, is_doubtful })
    }
}

fn decode(service: &'static ServiceTable, root: &[u8]) -> Result<Replica, StateError> {
    snapshot::decode(service, root)
        .map_err(|reason| StateError::Unreadable { what: "checkpoint", reason: reason.to_string() })
}
