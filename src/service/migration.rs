//! Migration of values and requests from an earlier version of a service.

use crate::service::Service;

/// Turns data of an earlier version of a service into data of this version.
///
/// Replicas are upgraded one after the other, so they migrate at different points of the log. To converge,
/// they need two guarantees from you. First, applying an update and then migrating the value must give the
/// same answers as migrating both and then applying. Second, concurrent updates must still commute.
pub trait MigrateFrom<Old: Service>: Service {
    /// Converts a stored value.
    fn migrate_value(old: Old) -> Self;

    /// Converts an operation, from the log or from a client of the earlier version.
    fn migrate_op(old: Old::Op) -> Self::Op;

    /// Converts a query of a client of the earlier version. `None` refuses it.
    fn migrate_query(old: Old::Query) -> Option<Self::Query> {
        let _ = old;
        None
    }

    /// Converts an answer for a client of the earlier version.
    fn migrate_answer(new: Self::Answer) -> Option<Old::Answer> {
        let _ = new;
        None
    }
}
