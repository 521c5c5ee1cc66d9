//! A service that remembers the order of execution, for checkers. It is not meant for applications.

use chinwag_proto::{AppliedUpdate, Encoding, Service};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The executed operations in the order of execution.
///
/// An instrument: a query's answer is exactly the set of updates that it reflects and the order in which
/// they ran, so that the causal order can be read off it. It does **not** obey the law of
/// [`Service`]: replicas that apply concurrent updates in different orders show different transcripts.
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
