//! The current key ring of a process, which all its connections share. `key_ring.rs` has the file's format.

use super::{KeyRing, Role};
use chinwag_node::transport::KeyRole;
use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// The key ring that was last read successfully from a file. Clones share it, and so see each reload.
#[derive(Clone, Debug)]
pub struct KeyFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    role: Role,
    is_reloadable: bool,
    ring: Mutex<KeyRing>,
    /// Incremented after each change of `ring`, so that a transport notices a reload without taking the lock.
    version: AtomicU64,
    /// Whether the last reload has failed.
    is_invalid: AtomicBool,
}

impl KeyFile {
    /// Reads a key ring. Fails if [`KeyRing::read`] does, or if a replica is given a client's key.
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
        let is_invalid = AtomicBool::new(false);
        Ok(Self(Arc::new(Shared {
            path: path.into(),
            role,
            is_reloadable,
            ring,
            version,
            is_invalid,
        })))
    }

    /// Reads the file again for all clones. After an error, they keep their current keys.
    pub fn reload(&self) -> io::Result<()> {
        let result = self.replace_ring();
        self.0.is_invalid.store(result.is_err(), Ordering::Relaxed);
        result
    }

    /// Returns whether the last reload has failed, so that a key which was to be withdrawn may still work.
    pub(crate) fn is_invalid(&self) -> bool {
        self.0.is_invalid.load(Ordering::Relaxed)
    }

    fn replace_ring(&self) -> io::Result<()> {
        let ring = read(&self.0.path, self.0.role)?;
        // A member registers its key with the cluster only at startup. If the key changed now, removing the
        // member would revoke the wrong one.
        if self.0.role == Role::Replica && ring.sender_key() != self.ring().sender_key() {
            let reason = "the ring belongs to another holder now. Restart the replica to use it";
            return Err(io::Error::new(ErrorKind::InvalidData, reason));
        }

        *self.0.ring.lock().unwrap_or_else(PoisonError::into_inner) = ring;
        self.0.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns the current keys.
    pub fn ring(&self) -> KeyRing {
        self.0.ring.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether both values have the same keys, now and later.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || (!self.0.is_reloadable && !other.0.is_reloadable && self.ring() == other.ring())
    }

    pub(crate) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }
}

fn read(path: &Path, role: Role) -> io::Result<KeyRing> {
    let ring = KeyRing::read(path).map_err(|error| io::Error::new(error.kind, error))?;
    if role == Role::Replica && ring.sender_key().role == KeyRole::Client {
        let reason = format!(
            "{}: this is the key of a client. A replica needs one from `chinwag keys issue --role`",
            path.display()
        );
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    Ok(ring)
}
