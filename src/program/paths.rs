//! The paths of the files of a cluster on this machine. `cluster.rs` writes the files.

use chinwag::ReplicaId;
use std::path::{Path, PathBuf};

/// Where a replica's configuration is, in the directory of the cluster's.
pub fn replica_config(main: &Path, id: ReplicaId) -> PathBuf {
    main.with_file_name(format!("{id:?}.toml"))
}
