//! Reads data that an earlier version of a service has written.

use crate::runtime::{HostError, ServiceTypes, host::recover, wire::nesting};
use crate::{MigrateFrom, Replica, ReplicaManager, Service};
use serde::Serialize;
use std::sync::Arc;

/// Reads the beginning of some bytes, with at most the given bytes of stack. Returns the value and the rest.
type Read<T> = Arc<dyn for<'a> Fn(&'a [u8], usize) -> Option<(T, &'a [u8])> + Send + Sync>;

/// Writes an answer. `None`: the earlier version has no such answer.
type Write<T> = Arc<dyn Fn(&T) -> Option<Vec<u8>> + Send + Sync>;

type Recover<S> = Arc<
    dyn Fn(&ReplicaManager, Option<&[u8]>, &[Vec<u8>]) -> Result<Replica<S>, HostError>
        + Send
        + Sync,
>;

/// An earlier version of a service, and how its data become those of this version.
pub(crate) struct Earlier<S: Service> {
    pub version: u32,
    /// The fingerprint of its types.
    pub types: u32,
    pub op: Read<S::Op>,
    pub query: Read<S::Query>,
    /// Writes an answer as clients of that version read it.
    pub answer: Write<S::Answer>,
    /// The replica in an image and the batches after it.
    pub replica: Recover<S>,
}

fn write<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    postcard::to_allocvec(value).ok()
}

impl<S: Service> Earlier<S> {
    /// The version `Old`, and all that it can read.
    pub fn all_before<Old: Service>() -> Vec<Self>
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
        let all = [own].into_iter().chain(Old::migrations().earlier);
        all.map(Self::after).collect()
    }

    /// Adapts the earlier version to a service that wraps this one.
    pub fn wrapped<W>(self, wrap: fn(S) -> W) -> Earlier<W>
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

/// The earlier version with this number, if the service can read its data.
pub(crate) fn earlier<S: Service>(version: u32) -> Option<Earlier<S>> {
    S::migrations().earlier.into_iter().find(|earlier| earlier.version == version)
}

/// The replica that an image and the batches after it make, whichever version of the service wrote them.
pub(in crate::runtime) fn recover_from<S: Service>(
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
