//! The ready-made services that come with chinwag, and the CRDTs in [`data`] for building your own. A
//! *service* is the replicated state machine that a cluster runs.
//!
//! | service | value | concurrent updates |
//! |---|---|---|
//! | [`Counter`] | a number | add up |
//! | [`OrSet`] | a set of strings | an addition survives a removal that did not see it |
//! | [`Store`] | texts, counters, sets, maps and lists by key | merge; concurrent texts are all kept |
//! | [`BulletinBoard`] | posts and replies | are all shown, replies after their posts |
//! | [`BankAccount`] | a balance | deposits commute; withdrawals have one order |
//! | [`NaiveAccount`] | a balance | **diverge**: a counterexample |

mod bank;
mod bulletin_board;
mod counter;
pub mod data;
mod or_set;
mod stamps;
mod store;

pub use bank::{BankAccount, BankOp, NaiveAccount, NaiveOp};
pub use bulletin_board::{BulletinBoard, Post, Shown};
pub use counter::Counter;
pub use or_set::{OrSet, OrSetOp};
pub use stamps::Stamps;
pub use store::{
    BATCH_LEN_MAX, Blob, Changes, Condition, Cursor, ElementPage, Elements, Eviction, Expired,
    FOLD_AFTER_MS, Fold, Item, LOCK_QUEUE_MAX, NoContext, NoCursor, NoVersion, PAGE_BYTES, Page,
    ReadContext, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue, TTL_MS_MAX, Version,
};
#[doc(hidden)]
pub use store::{binary, checked_ttl_ms};

/// The exported macros name the types of the protocol by this path.
#[doc(hidden)]
pub use chinwag_proto as proto;
