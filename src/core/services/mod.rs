//! Replicated data types that come with chinwag.
//!
//! | service | value | concurrent updates |
//! |---|---|---|
//! | [`Counter`] | a number | add up |
//! | [`OrSet`] | a set of strings | an addition survives a removal that did not see it |
//! | [`Store`] | texts, counters, sets, maps and lists by key | merge; concurrent texts are all kept |
//! | [`BulletinBoard`] | posts and replies | are all shown, replies after their posts |
//! | [`Transcript`] | the operations in order | **show their order**: for checking only |
//! | [`BankAccount`] | a balance | deposits commute; withdrawals have one order |
//! | [`NaiveAccount`] | a balance | **diverge**: a counterexample |

mod bank;
mod bulletin_board;
mod counter;
pub mod data;
mod or_set;
mod stamps;
mod store;
mod transcript;

pub use bank::*;
pub use bulletin_board::*;
pub use counter::*;
pub use or_set::*;
pub use stamps::*;
pub use store::*;
pub use transcript::*;
