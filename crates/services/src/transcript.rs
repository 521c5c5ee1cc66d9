//! A service that remembers the order of execution, for checkers. It is not meant for applications.

use chinwag_proto::{AppliedUpdate, Encoding, Service};
use serde::{Deserialize, Serialize};

/// The executed operations in the order of execution.
///
/// An instrument: a query's answer is exactly the set of updates that it reflects and the order in which
/// they ran, so that the causal order can be read off it. It does **not** obey the law of
/// [`Service`]: replicas that apply concurrent updates in different orders show different transcripts.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::*;
/// #     pub use chinwag_services::{self as services, *};
/// # }
/// # use chinwag::{*, services::Transcript};
/// # let id = |number| RequestId::in_model(0, number);
/// # let (prev, ts) = (Timestamp::zero(1), Timestamp::zero(1));
/// let mut transcript = Transcript::default();
/// transcript.apply(AppliedUpdate { op: &7, id: id(1), prev: &prev, ts: &ts, time_ms: 0 });
/// transcript.apply(AppliedUpdate { op: &3, id: id(2), prev: &prev, ts: &ts, time_ms: 0 });
/// assert_eq!(transcript.answer(&()), [7, 3]);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
