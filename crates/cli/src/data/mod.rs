//! The commands for data directories and backups: `init`, `backup`, `restore`, `verify`, `dump` and
//! `salvage`.
//!
//! `backup.rs` has `init`, `backup` and `restore`, `directory.rs` has `verify` and `dump`, and `salvage.rs`
//! has `salvage`. `contents.rs` prints a replica's stored state, and `progress.rs` draws the progress bar.

pub(crate) mod backup;
pub(crate) mod contents;
pub(crate) mod directory;
pub(crate) mod progress;
pub(crate) mod salvage;
