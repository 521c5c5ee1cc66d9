//! Chains the migrations of a service, and recovers a replica that an earlier version has stored.
//! `wire/earlier.rs` finds the conversions for one version.

use crate::{
    MigrateFrom, Migrations, Replica, ReplicaManager, Service,
    runtime::{
        HostError, ServiceTypes,
        host::recover,
        wire::{
            earlier::{Earlier, Recover, earlier},
            nesting,
        },
    },
};
use serde::Serialize;
use std::sync::Arc;

fn write<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    postcard::to_allocvec(value).ok()
}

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
            version: Old::VERSION,
            types: crate::runtime::fingerprint::<Old>(),
            op: Arc::new(nesting::take),
            query: Arc::new(nesting::take),
            answer: Arc::new(write),
            replica: Arc::new(|node, image, batches| recover(node, image, batches)),
        };
        let all = [own].into_iter().chain(Old::migrations().conversions());
        all.map(Self::after).collect()
    }

    /// Adapts the earlier version to a service that wraps this one.
    fn wrapped<W>(self, wrap: fn(S) -> W) -> Earlier<W>
    where
        W: Service<Op = S::Op, Query = S::Query, Answer = S::Answer>,
    {
        let Self { version, types, op, query, answer, replica } = self;
        let replica: Recover<W> = Arc::new(move |node, image, batches| {
            Ok(replica(node, image, batches)?.migrated(wrap, |op| op))
        });
        Earlier { version, types, op, query, answer, replica }
    }

    /// Extends an earlier version by one more migration.
    fn after<Old: Service>(old: Earlier<Old>) -> Self
    where
        S: MigrateFrom<Old>,
    {
        let Earlier { version, types, op, query, answer, replica } = old;
        Self {
            version,
            types,
            op: Arc::new(move |bytes, stack| {
                op(bytes, stack).map(|(op, rest)| (S::migrate_op(op), rest))
            }),
            query: Arc::new(move |bytes, stack| {
                let (query, rest) = query(bytes, stack)?;
                Some((S::migrate_query(query)?, rest))
            }),
            answer: Arc::new(move |new| answer(&S::migrate_answer(new.clone())?)),
            replica: Arc::new(move |node, image, batches| {
                Ok(replica(node, image, batches)?.migrated(S::migrate_value, S::migrate_op))
            }),
        }
    }
}

/// Recovers a replica from an image and its later batches, written by any supported version of the service.
pub(super) fn recover_from<S: Service>(
    types: ServiceTypes,
    node: &ReplicaManager,
    image: Option<&[u8]>,
    batches: &[Vec<u8>],
) -> Result<Replica<S>, HostError> {
    let (found, expected) = (types.version, S::VERSION);
    if found == expected {
        return recover(node, image, batches);
    }
    let service = S::name();
    let earlier = earlier::<S>(found);
    let earlier = earlier.ok_or(HostError::OtherVersion { service, found, expected })?;
    (earlier.replica)(node, image, batches)
}
