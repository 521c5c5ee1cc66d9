//! Small services to learn from and to try a cluster with. `counter.rs` is the simplest one.
//!
//! `or_set.rs` shows how to detect concurrent updates, `bulletin_board.rs` relies on causal order, and
//! `bank.rs` needs consensus.

mod bank;
mod bulletin_board;
mod counter;
mod or_set;

pub use bank::{BankAccount, BankOp, NaiveAccount, NaiveOp};
pub use bulletin_board::{BulletinBoard, Post, Shown};
pub use counter::Counter;
pub use or_set::{OrSet, OrSetOp};
