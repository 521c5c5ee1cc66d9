//! Migrates the values, operations and queries of an earlier version of a service to the current one, and
//! converts answers back for old clients.
//!
//! The migrations work on type-erased data, so that the recovery code in `chinwag-node` is not compiled once
//! more for each version.

use super::{Erased, ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, ServiceVTable, Taken};
use chinwag_proto::{
    service::{MigrateFrom, Migrations, Service, ServicePanic},
    storage::encoding::{DataError, Origin},
};
use std::any::Any;

/// Builds the result of [`Service::migrations`] for a service that migrates from `Old`. The service can then
/// also read every version that `Old` can read.
pub fn migrations_from<Old: Service, New: MigrateFrom<Old>>() -> Migrations<New> {
    Migrations::new(Some(&const { Migration::new::<Old, New>() }))
}

/// The migration of a value, and that of an operation.
type MigrationFunctions = (fn(ErasedService) -> ErasedService, fn(ErasedOp) -> ErasedOp);

/// The migration from one version to the next one.
pub struct Migration {
    /// The earlier version of the service.
    pub old: &'static ServiceVTable,
    /// Converts a value of the earlier version.
    pub value: fn(ErasedService) -> ErasedService,
    /// Converts an operation of the earlier version.
    pub op: fn(ErasedOp) -> ErasedOp,
    /// Converts a query of the earlier version, if the new version has an equivalent.
    pub query: fn(ErasedQuery) -> Option<ErasedQuery>,
    /// Converts an answer back to the earlier version, if that has an equivalent.
    pub answer: fn(ErasedAnswer) -> Option<ErasedAnswer>,
}

impl Migration {
    /// Returns the migration from the version before, if the service has one.
    pub fn last(service: &ServiceVTable) -> Option<&'static Self> {
        let any: &dyn Any = (service.migration)()?;
        Some(any.downcast_ref().expect("only `migrations_from` adds a migration"))
    }

    const fn new<Old: Service, New: MigrateFrom<Old>>() -> Self {
        // Without this rule, the old data would pass as compatible once somebody removes the migration.
        assert!(
            Old::VERSION < New::COMPATIBLE_SINCE,
            "`VERSION` and `COMPATIBLE_SINCE` must exceed the version from which a service migrates"
        );
        Self {
            old: ServiceVTable::for_service::<Old>(),
            value: |old| Erased::new::<New>(New::migrate_value(old.into_typed::<Old>())),
            op: |old| Erased::new::<New>(New::migrate_op(old.into_typed::<Old>())),
            query: |old| New::migrate_query(old.into_typed::<Old>()).map(ErasedQuery::new::<New>),
            answer: |new| {
                New::migrate_answer(new.into_typed::<New>()).map(ErasedAnswer::new::<Old>)
            },
        }
    }
}

/// An earlier version of a service, with the migrations from there to the current version.
pub struct EarlierVersion {
    table: &'static ServiceVTable,
    /// The migrations to apply, oldest first. Empty if the current version can read the earlier one directly.
    steps: Vec<&'static Migration>,
}

impl EarlierVersion {
    /// Returns the earlier version with this number, if the service can read its data.
    pub fn find(service: &'static ServiceVTable, version: u32) -> Option<Self> {
        let mut earlier = Self { table: service, steps: Vec::new() };
        while version < earlier.table.compatible_since {
            let step = Migration::last(earlier.table)?;
            earlier.steps.insert(0, step);
            earlier.table = step.old;
        }
        (version <= earlier.table.version && version != service.version).then_some(earlier)
    }

    /// Returns the vtable that decodes the data: that of the earlier version, or of a later, compatible one.
    pub fn vtable(&self) -> &'static ServiceVTable {
        self.table
    }

    /// Migrates an operation of the earlier version.
    pub fn migrate_op(&self, mut op: ErasedOp) -> Result<ErasedOp, DataError> {
        for step in &self.steps {
            op = catch_panic("migrate_op", || (step.op)(op))?;
            // The migrated operation will be journaled and gossiped, so check now that it can be encoded.
            op.encode_checked()?;
        }
        Ok(op)
    }

    /// Migrates a query of the earlier version. Returns `None` if the current version has no such query.
    pub fn migrate_query(&self, query: ErasedQuery) -> Result<Option<ErasedQuery>, DataError> {
        catch_panic("migrate_query", || {
            self.steps.iter().try_fold(query, |old, step| (step.query)(old))
        })
    }

    /// Migrates an answer to the earlier version. Returns `None` if that version has no such answer, or if
    /// the migration panics.
    pub fn migrate_answer(&self, answer: ErasedAnswer) -> Option<ErasedAnswer> {
        let migrate = || self.steps.iter().rev().try_fold(answer, |new, step| (step.answer)(new));
        catch_panic("migrate_answer", migrate).ok()?
    }

    /// Decodes and migrates an operation, and returns it with the remaining bytes.
    pub fn take_op<'a>(&self, bytes: &'a [u8], origin: Origin) -> Taken<'a, ErasedOp> {
        let (op, rest) = self.vtable().take(bytes, origin)?;
        Ok((self.migrate_op(op)?, rest))
    }

    /// Decodes and migrates a query. The query is `None` if the current version has no such query.
    pub fn take_query<'a>(
        &self,
        bytes: &'a [u8],
        origin: Origin,
    ) -> Taken<'a, Option<ErasedQuery>> {
        let (query, rest) = self.vtable().take(bytes, origin)?;
        Ok((self.migrate_query(query)?, rest))
    }

    /// Encodes an answer for clients of the earlier version. Returns `None` if that version has no such
    /// answer.
    pub fn encode_answer(&self, answer: &ErasedAnswer) -> Option<Vec<u8>> {
        self.migrate_answer(answer.clone())?.encode().ok()
    }

    /// Returns the migrations of the value and of an operation, for each version after the earlier one.
    pub fn migrations(&self) -> impl Iterator<Item = MigrationFunctions> {
        self.steps.iter().map(|step| (step.value, step.op))
    }
}

/// Runs a migration of a request, and turns a panic into a decoding error, because unexpected input from a
/// client must not crash the replica.
fn catch_panic<T>(method: &str, call: impl FnOnce() -> T) -> Result<T, DataError> {
    ServicePanic::catch(method, &format_args!("an earlier version"), call).map_err(DataError::new)
}
