//! Checks a history by the observations of clients, without timestamps. It knows nothing about chinwag's
//! protocol, so it also checks other systems.
//!
//! Two checkers, which agree wherever both apply (`tests/agreement.rs` tries all small histories):
//!
//! | | [`CausalConsistencyTester`] | [`sessions`] |
//! |---|---|---|
//! | checks | any sequential specification | services whose answers list the updates they reflect |
//! | cost | exponential, exact, says when it gives up | polynomial |
//! | knows client-to-client messages | no | yes |
//! | tells | consistent or not | which guarantee broke, where and why |

//!
//! For long histories of registers, each write with a value of its own, see the crate `chinwag-history`.

mod search;
pub mod sessions;
mod spec;
mod tester;

pub use search::{Level, OPERATIONS_MAX, STEPS_MAX};
pub use spec::{ServiceOp, ServiceRet, ServiceSpec};
pub use tester::{CausalConsistencyTester, Consistency};
