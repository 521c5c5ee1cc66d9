//! A service that remembers the order of execution, for checkers. It is not meant for applications.

use chinwag_proto::service::{AppliedUpdate, Encoding, Service};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The executed operations in the order of execution.
///
/// A query returns the whole list, so a property can see exactly which updates a replica has applied, and in
/// which order. This deliberately breaks the requirement of [`Service`] that concurrent updates commute:
/// replicas that apply them in different orders have different transcripts.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Transcript(pub Vec<u8>);

impl Service for Transcript {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = u8;
    type Query = ();
    type Answer = Vec<u8>;

    fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
        self.0.push(*update.op);
    }

    fn answer(&self, (): &()) -> Vec<u8> {
        self.0.clone()
    }
}

impl fmt::Debug for Transcript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}
