//! How data is represented for storage: a [`Table`] is an ordered map that can be larger than memory, and
//! [`encoding`] turns a service's data into bytes. Nothing here opens a file; `chinwag-runtime` does that.
//!
//! A replica's journal and its commits are in `crates/node/src/replica/durability`.

pub mod encoding;
mod table;

pub use table::{
    AnyTable, DetachedTable, EmptyRanges, EncodedChanges, EncodedKeys, EncodedRows, FrozenLayer,
    Jump, KEY_BYTES_MAX, Key, Merge, ReadFailure, Rows, Stored, Table, Tables, TupleKey,
    keys_with_prefix,
};
