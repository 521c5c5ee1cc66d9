//! The commands for data directories and backups: `init`, `backup`, `restore`, `verify`, `dump` and
//! `salvage`.

pub(crate) mod backup;
pub(crate) mod contents;
pub(crate) mod directory;
pub(crate) mod progress;
pub(crate) mod salvage;
