//! Data of earlier versions of a service.

use crate::Service;
use std::marker::PhantomData;

/// Turns data of an earlier version of a service into data of this version.
///
/// Replicas are upgraded one after the other, so they migrate at different points of the log. Therefore two
/// things must hold: to apply an update and then migrate the value gives the same answers as to migrate both
/// and then apply, and concurrent updates still commute.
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

/// How a service reads data of earlier versions.
pub struct Migrations<S: Service> {
    #[cfg(feature = "runtime")]
    pub(crate) earlier: Vec<crate::runtime::Earlier<S>>,
    service: PhantomData<S>,
}

impl<S: Service> Migrations<S> {
    /// This version reads no data of earlier versions.
    pub fn none() -> Self {
        Self {
            #[cfg(feature = "runtime")]
            earlier: Vec::new(),
            service: PhantomData,
        }
    }

    /// Adapts the migration to a service that wraps this one.
    #[cfg(feature = "runtime")]
    pub(crate) fn wrapped<W>(self, wrap: fn(S) -> W) -> Migrations<W>
    where
        W: Service<Op = S::Op, Query = S::Query, Answer = S::Answer>,
    {
        let earlier = self.earlier.into_iter().map(|earlier| earlier.wrapped(wrap)).collect();
        Migrations { earlier, service: PhantomData }
    }

    /// This version reads data of `Old`, and all data that `Old` can read.
    pub fn from<Old: Service>() -> Self
    where
        S: MigrateFrom<Old>,
    {
        Self {
            #[cfg(feature = "runtime")]
            earlier: crate::runtime::Earlier::all_before::<Old>(),
            service: PhantomData,
        }
    }
}
