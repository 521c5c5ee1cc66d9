//! Chains the migrations of a service, and recovers a replica that an earlier version has stored.
//! `wire/earlier.rs` finds the conversions for one version.

use crate::{
    encoding::{self, DataError},
    protocol::{
        Membership, MigrateFrom, Migrations, Replica, ReplicaId, ReplicaManager, Service,
        ServicePanic,
    },
    storage::recovery::recover,
    wire::{Earlier, Recover, Schema, StateError, earlier::earlier},
};
use std::sync::Arc;

impl<S: Service> Migrations<S> {
    /// This version reads data of `Old`, and all data that `Old` can read.
    pub fn from<Old: Service>() -> Self
    where
        S: MigrateFrom<Old>,
    {
        Self::of(Earlier::all_before::<Old>())
    }

    /// Adapts the migration to a service that wraps this one.
    pub(crate) fn wrapped<W>(self, wrap: fn(S) -> W) -> Migrations<W>
    where
        W: Service<Op = S::Op, Query = S::Query, Answer = S::Answer>,
    {
        Migrations::of(self.conversions().map(|earlier| earlier.wrapped(wrap)))
    }
}

impl<S: Service> Earlier<S> {
    /// Returns the conversions for `Old` and for all versions that `Old` can read.
    fn all_before<Old: Service>() -> Vec<Self>
    where
        S: MigrateFrom<Old>,
    {
        let own = Earlier::<Old> {
            schema: Schema::of::<Old>(),
            op: Arc::new(encoding::take::<Old, _>),
            query: Arc::new(|bytes, origin| {
                encoding::take::<Old, _>(bytes, origin).map(|(query, rest)| (Some(query), rest))
            }),
            answer: Arc::new(|answer| encoding::encode::<Old, _>(answer).ok()),
            replica: Arc::new(|node, snapshot, batches| recover(node, snapshot, batches)),
        };
        let all = [own].into_iter().chain(Old::migrations().conversions());
        all.map(Self::after).collect()
    }

    /// Adapts the earlier version to a service that wraps this one.
    fn wrapped<W>(self, wrap: fn(S) -> W) -> Earlier<W>
    where
        W: Service<Op = S::Op, Query = S::Query, Answer = S::Answer>,
    {
        let Self { schema, op, query, answer, replica } = self;
        let replica: Recover<W> = Arc::new(move |node, snapshot, batches| {
            Ok(replica(node, snapshot, batches)?.migrated(wrap, |op| op))
        });
        Earlier { schema, op, query, answer, replica }
    }

    /// Extends an earlier version by one more migration.
    fn after<Old: Service>(old: Earlier<Old>) -> Self
    where
        S: MigrateFrom<Old>,
    {
        let Earlier { schema, op, query, answer, replica } = old;
        Self {
            schema,
            op: Arc::new(move |bytes, origin| {
                let (old, rest) = op(bytes, origin)?;
                let new = migrate("migrate_op", || S::migrate_op(old))?;
                // The journal and the peers get the new operation.
                encoding::encode_checked::<S, _>(&new)?;
                Ok((new, rest))
            }),
            query: Arc::new(move |bytes, origin| {
                let (old, rest) = query(bytes, origin)?;
                Ok((migrate("migrate_query", || old.and_then(S::migrate_query))?, rest))
            }),
            answer: Arc::new(move |new| answer(&S::migrate_answer(new.clone())?)),
            replica: Arc::new(move |node, snapshot, batches| {
                Ok(replica(node, snapshot, batches)?.migrated(S::migrate_value, S::migrate_op))
            }),
        }
    }
}

/// Migrates a request. A panic makes it unreadable, because any client can send unexpected input.
fn migrate<T>(method: &str, call: impl FnOnce() -> T) -> Result<T, DataError> {
    ServicePanic::catch(method, &format_args!("an earlier version"), call).map_err(DataError::new)
}

/// Recovers a replica from a snapshot and its later batches, written by any supported version of the service.
pub(crate) fn recover_from<S: Service>(
    stored: &Schema,
    node: &ReplicaManager,
    snapshot: Option<&[u8]>,
    batches: &[Vec<u8>],
) -> Result<Replica<S>, StateError> {
    match conversion::<S>(stored)? {
        None => recover(node, snapshot, batches),
        Some(earlier) => (earlier.replica)(node, snapshot, batches),
    }
}

/// Recovers a replica from a backup or a copy, for a cluster with this number of writable replicas.
pub(crate) fn recover_snapshot<S: Service>(
    stored: &Schema,
    snapshot: &[u8],
    writable: u16,
) -> Result<Replica<S>, StateError> {
    let node = ReplicaManager::new(ReplicaId(0), Membership::of(writable));
    let replica = recover_from::<S>(stored, &node, Some(snapshot), &[])?;
    if !replica.is_sound(writable.into()) {
        let why = "its log and timestamps do not fit the cluster".into();
        return Err(StateError::Unreadable { what: "image", why });
    }
    Ok(replica)
}

/// Decides how a service reads data with this schema: directly (`None`), with a migration, or not at all.
pub(crate) fn conversion<S: Service>(stored: &Schema) -> Result<Option<Earlier<S>>, StateError> {
    let service = S::name();
    let found = stored.types().version;
    let unknown = StateError::OtherVersion { service, found, expected: S::version() };
    let earlier =
        if found == S::version() { None } else { Some(earlier::<S>(found).ok_or(unknown)?) };
    let own = earlier.as_ref().map_or_else(Schema::of::<S>, |earlier| earlier.schema.clone());
    if !stored.types().fits(own.types()) {
        return Err(StateError::ChangedTypes {
            service,
            version: found,
            change: stored.change_to(&own),
        });
    }
    Ok(earlier)
}
