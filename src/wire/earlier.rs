//! The conversions for the data of an earlier version of a service. `storage/migration.rs` builds them.

use crate::{
    encoding::{DataError, Origin},
    protocol::{Migrations, Replica, ReplicaManager, Service},
    wire::{Schema, StateError},
};
use std::sync::Arc;

/// Reads the beginning of some bytes. Returns the value and the rest.
type Read<T> =
    Arc<dyn for<'a> Fn(&'a [u8], Origin) -> Result<(T, &'a [u8]), DataError> + Send + Sync>;

/// Writes an answer. `None`: the earlier version has no such answer.
type Write<T> = Arc<dyn Fn(&T) -> Option<Vec<u8>> + Send + Sync>;

/// Returns the replica in a snapshot and the batches after it.
pub(crate) type Recover<S> = Arc<
    dyn Fn(&ReplicaManager, Option<&[u8]>, &[Vec<u8>]) -> Result<Replica<S>, StateError>
        + Send
        + Sync,
>;

/// An earlier version of a service, and how its data become those of this version.
pub(crate) struct Earlier<S: Service> {
    pub schema: Schema,
    pub op: Read<S::Op>,
    /// Gives `None` if this version has no such query.
    pub query: Read<Option<S::Query>>,
    /// Writes an answer as clients of that version read it.
    pub answer: Write<S::Answer>,
    /// The replica in a snapshot and the batches after it.
    pub replica: Recover<S>,
}

/// The earlier version with this number, if the service can read its data.
pub(crate) fn earlier<S: Service>(version: u32) -> Option<Earlier<S>> {
    S::migrations().conversions().find(|earlier| earlier.schema.types().version == version)
}

impl<S: Service> Migrations<S> {
    /// Collects the conversions for all earlier versions.
    pub(crate) fn of(conversions: impl IntoIterator<Item = Earlier<S>>) -> Self {
        let mut all = Self::none();
        for earlier in conversions {
            all.earlier.push(Box::new(earlier));
        }
        all
    }

    /// Returns the conversions for all earlier versions.
    pub(crate) fn conversions(self) -> impl Iterator<Item = Earlier<S>> {
        self.earlier.into_iter().map(|earlier| *earlier.downcast().expect("only `of` adds entries"))
    }
}
