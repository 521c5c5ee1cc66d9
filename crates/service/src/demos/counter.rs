//! A number that clients add to.

use chinwag_proto::service::{AppliedUpdate, Encoding, Service};
use serde::{Deserialize, Serialize};

/// The sum of all amounts added, positive and negative.
///
/// Updates commute, because addition modulo 2^128 is commutative. Saturating addition would not commute: at
/// the maximum, adding +1 and then -1 gives a different sum than the reverse order. It takes at least 2^64
/// updates for the sum to wrap around.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// # use chinwag::{*, services::Counter};
/// # let id = |number| RequestId::in_model(0, number);
/// # let (prev, ts) = (Timestamp::zero(1), Timestamp::zero(1));
/// let mut visits = Counter::default();
/// visits.apply(AppliedUpdate { op: &5, id: id(1), prev: &prev, ts: &ts, time_ms: 0 });
/// visits.apply(AppliedUpdate { op: &-2, id: id(2), prev: &prev, ts: &ts, time_ms: 0 });
/// assert_eq!(visits.answer(&()), 3);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Counter(i128);

impl Service for Counter {
    const NAME: &str = "counter";
    const ENCODING: Encoding = Encoding::Compact;
    /// The amount to add.
    type Op = i64;
    type Query = ();
    /// The total.
    type Answer = i128;

    fn apply(&mut self, update: AppliedUpdate<'_, i64>) {
        self.0 = self.0.wrapping_add(i128::from(*update.op));
    }

    fn concerns(_: &i64, (): &()) -> Option<bool> {
        Some(true)
    }

    fn may_set_deadline(_: &Self::Op) -> bool {
        false
    }

    fn answer(&self, (): &()) -> i128 {
        self.0
    }
}
