//! The paths of the files of a cluster on this machine. `cluster.rs` writes the files.

use chinwag::ReplicaId;
use std::path::{Path, PathBuf};

/// Returns the path of a replica's configuration, beside that of the cluster.
pub fn replica_config(main: &Path, id: ReplicaId) -> PathBuf {
    main.with_file_name(format!("{id:?}.toml"))
}
