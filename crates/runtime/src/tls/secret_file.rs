//! Opens the files that hold secrets, unless other accounts can read them. `key_ring.rs` and
//! `http/credentials.rs` interpret their content.

use crate::shell::shell_word;
use chinwag_node::config::reject_directory;
use rustix::process::geteuid;
use std::{
    env,
    fs::{File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

/// The bits of a mode that give access to the file's group, and to all other accounts.
const GROUP_ANY: u32 = 0o070;
const GROUP_READ: u32 = 0o040;
const OTHERS_ANY: u32 = 0o007;

/// Who has access to a secret file, besides its owner.
#[derive(Clone, Copy)]
pub(crate) enum Sharing {
    /// For a key ring. Its group may read it only if `root` owns it, as for PostgreSQL's keys: Kubernetes
    /// delivers secrets this way. systemd delivers credentials this way too, in a directory that only the
    /// service can enter, and there the owner does not matter.
    OnlyByRoot,
    /// For the files of the HTTP API. The group has access, because another account often writes them, such
    /// as the one that renews the certificate.
    #[cfg(feature = "http")]
    WithGroup,
}

/// Opens a secret file for reading. If other accounts have more access to it than `sharing` allows, it fails
/// with [`ErrorKind::InvalidData`] and the command that repairs the file. The caller adds the path to errors.
pub(crate) fn open_secret(path: &Path, sharing: Sharing) -> io::Result<File> {
    reject_directory(path)?;
    let file = File::open(path)?;
    // Ask the open file, because the path can lead to another one by now.
    let metadata = file.metadata()?;

    // A device such as `/dev/null` stores nothing, and its mode must stay as it is.
    let is_device = metadata.file_type().is_char_device();
    let mode = metadata.mode() & 0o777;
    if is_device || mode & forbidden_bits(sharing, &metadata, path) == 0 {
        return Ok(file);
    }

    let reason = format!(
        "other accounts have access to this secret (mode {mode:03o}). Run `{}`, or mount it with mode 440. \
         If others may have read the secret, replace it",
        repair_command(&metadata, path)
    );
    Err(io::Error::new(ErrorKind::InvalidData, reason))
}

fn forbidden_bits(sharing: Sharing, metadata: &Metadata, path: &Path) -> u32 {
    let credentials = env::var_os("CREDENTIALS_DIRECTORY");
    let is_credential = credentials.is_some_and(|directory| path.starts_with(directory));

    match sharing {
        Sharing::OnlyByRoot if metadata.uid() == 0 || is_credential => {
            OTHERS_ANY | (GROUP_ANY & !GROUP_READ)
        }
        Sharing::OnlyByRoot => OTHERS_ANY | GROUP_ANY,
        #[cfg(feature = "http")]
        Sharing::WithGroup => OTHERS_ANY,
    }
}

/// Returns the command that makes a file private, and leaves it readable for this process.
fn repair_command(metadata: &Metadata, path: &Path) -> String {
    // The reader of a log is in another directory than the server.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let path = shell_word(&path.to_string_lossy());

    let account = geteuid();
    if account.is_root() || account.as_raw() == metadata.uid() {
        return format!("chmod 600 {path}");
    }
    format!("sudo chown {} {path} && sudo chmod 600 {path}", account.as_raw())
}
