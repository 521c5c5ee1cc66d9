//! The file in which a spawned actor keeps its state from one process to the next.
//!
//! We do not use stateright's own storage, because it overwrites its file in place and treats a damaged file
//! as a first start. A replica that was killed at the wrong moment would then reuse sequence numbers.

use crate::Result;
use chinwag_proto::{
    service::{Datum, Service},
    storage::encoding,
};
use std::{
    fs::{self, File},
    io::Write,
    marker::PhantomData,
    net::SocketAddrV4,
    path::{Path, PathBuf},
};

/// The file `ACTOR.state`. Beside it, `ACTOR.peers` records that the actor has run, and with which replicas.
#[derive(Clone)]
pub struct StateFile<S> {
    dir: PathBuf,
    path: PathBuf,
    /// The service, whose encoding the file has.
    service: PhantomData<S>,
}

impl<S: Service> StateFile<S> {
    pub fn new(dir: &Path, actor: &str) -> Self {
        Self {
            dir: dir.to_owned(),
            path: dir.join(actor).with_extension("state"),
            service: PhantomData,
        }
    }

    /// Returns the saved state, which is `initial` at the first start of the actor. Fails if the file is lost
    /// or unreadable, or belongs to other replicas.
    pub fn load<T: Datum>(&self, replicas: &[SocketAddrV4], initial: &T) -> Result<T> {
        let dir = self.dir.display();
        fs::create_dir_all(&self.dir)
            .map_err(|error| format!("cannot create {dir}: {error}; try --dir"))?;

        let peers_path = self.path.with_extension("peers");
        let peers = format!("{replicas:?}");
        if !peers_path.exists() {
            if !self.path.exists() {
                self.save(initial)?;
            }
            self.replace(&peers_path, peers.as_bytes())?;
        }

        let former_peers = fs::read_to_string(&peers_path).unwrap_or_default();
        if former_peers != peers {
            return Err(format!(
                "{dir} belongs to the replicas {former_peers}: use these, or another --dir"
            )
            .into());
        }

        self.read().map_err(|error| {
            let path = self.path.display();
            format!("cannot read {path}: {error}. If another program has written it, use another --dir. \
                 Otherwise stop all actors, and delete {dir} to start anew")
                .into()
        })
    }

    /// Replaces the saved state. After a crash at any moment, the file has the old state or the new one.
    pub fn save<T: Datum>(&self, state: &T) -> Result<()> {
        self.replace(&self.path, &encoding::encode::<S, T>(state)?)
    }

    fn read<T: Datum>(&self) -> Result<T> {
        Ok(encoding::decode::<S, T>(&fs::read(&self.path)?)?)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let temporary = path.with_extension("new");
        let written = File::create(&temporary).and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&temporary, path)?;
            File::open(&self.dir)?.sync_all()
        });
        written.map_err(|error| format!("cannot write {}: {error}", path.display()).into())
    }
}
