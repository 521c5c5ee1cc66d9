//! The current key ring of a process, which all its connections share. `key_ring.rs` has the file's format.

use super::{KeyRing, KeyUse, Role};
use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

/// The last valid content of the file of a key ring. Clones share it.
#[derive(Clone, Debug)]
pub struct KeyFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    role: Role,
    is_reloadable: bool,
    ring: Mutex<KeyRing>,
    /// Rises after each change of `ring`, so that a transport needs no lock to notice it.
    version: AtomicU64,
}

impl KeyFile {
    /// Reads a key ring. Errors: the file is faulty, or lacks a key that this party needs.
    pub fn open(path: &Path, role: Role) -> io::Result<Self> {
        Self::new(path, role, true)
    }

    /// Reads the key ring of a client that never reads it again, so that all clients with these keys can
    /// share their connections.
    pub(crate) fn read_once(path: &Path) -> io::Result<Self> {
        Self::new(path, Role::Client, false)
    }

    fn new(path: &Path, role: Role, is_reloadable: bool) -> io::Result<Self> {
        let ring = Mutex::new(read(path, role)?);
        let version = AtomicU64::new(0);
        Ok(Self(Arc::new(Shared { path: path.into(), role, is_reloadable, ring, version })))
    }

    /// Reads the file again, for all clients that use it. After an error, they keep their keys.
    pub fn reload(&self) -> io::Result<()> {
        let ring = read(&self.0.path, self.0.role)?;
        *self.0.ring.lock().unwrap_or_else(PoisonError::into_inner) = ring;
        self.0.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns the current keys.
    pub fn ring(&self) -> KeyRing {
        self.0.ring.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the name of the primary key, if it belongs to a single client.
    pub(crate) fn name(&self, used_by: KeyUse) -> Option<String> {
        self.0.ring.lock().unwrap_or_else(PoisonError::into_inner).primary(used_by)?.name.clone()
    }

    /// Returns whether both values have the same keys, now and later.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || !self.0.is_reloadable && !other.0.is_reloadable && self.ring() == other.ring()
    }

    pub(crate) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }
}

fn read(path: &Path, role: Role) -> io::Result<KeyRing> {
    let ring = KeyRing::read(path).map_err(|error| io::Error::new(error.kind, error))?;
    if role == Role::Replica && ring.is_for_clients() {
        let reason = format!(
            "{}: no peer key, because this is the ring of a client. A replica needs the ring of \
             `chinwag keygen`",
            path.display()
        );
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    let needed: &[KeyUse] = match role {
        Role::Replica => &[KeyUse::Peer, KeyUse::Client],
        Role::Client => &[KeyUse::Client],
    };
    if let Some(used_by) = needed.iter().find(|used_by| ring.primary(**used_by).is_none()) {
        let reason = format!("{}: no {used_by} key; `chinwag keys add` makes one", path.display());
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    Ok(ring)
}
