//! A simulated disk for tests. It loses unsynced data, becomes full, and fails.

use crate::storage::Disk;
use std::{collections::BTreeMap, io, path::PathBuf};

/// An in-memory disk with fault injection. [`FaultyDisk::lose_power`] decides which unsynced data survives.
#[derive(Clone, Debug, Default)]
pub struct FaultyDisk {
    inodes: Vec<Inode>,
    names: Names,
    durable_names: Names,
    /// The changes to the directory since its last sync. Each inner list is one atomic operation, which
    /// points names to inodes, or removes them (`None`).
    unsynced_names: Vec<Vec<(String, Option<usize>)>>,
    steps: u64,
    /// The step at which the power fails. This step and all later ones report an error. The step itself still
    /// takes effect, unless it is a sync.
    pub fails_at: Option<u64>,
    /// The next sync of a file fails, and the unsynced data is lost.
    pub sync_fails: bool,
    /// The capacity of the disk in bytes, or `None` if it is unlimited.
    pub space: Option<usize>,
}

/// Maps the name of each file to the index of its inode.
type Names = BTreeMap<String, usize>;

#[derive(Clone, Debug, Default)]
struct Inode {
    durable: Vec<u8>,
    /// The content that a read returns, including unsynced writes.
    content: Vec<u8>,
    /// The offset and the bytes of each write since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
}

impl FaultyDisk {
    /// Returns the number of steps so far. Each call that changes the disk is a step.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Corrupts a file permanently, by flipping `bits` in the byte at offset `at`.
    pub fn damage(&mut self, name: &str, at: usize, bits: u8) {
        let inode = &mut self.inodes[self.names[name]];
        inode.durable[at] ^= bits;
        inode.content[at] ^= bits;
    }

    /// Returns the disk as it could be after a power failure.
    ///
    /// Each unsynced write is split into parts of `piece` bytes, unless it consists only of zeros. `survives`
    /// is called for each part and for each unsynced change to the directory, and decides whether it has
    /// reached the disk.
    pub fn lose_power(&self, piece: usize, mut survives: impl FnMut() -> bool) -> Self {
        let mut names = self.durable_names.clone();
        for changes in &self.unsynced_names {
            if survives() {
                change_names(&mut names, changes);
            }
        }

        let mut inodes = Vec::new();
        for inode in &self.inodes {
            let mut durable = inode.durable.clone();
            for (offset, bytes) in &inode.unsynced {
                let is_zero = bytes.iter().all(|byte| *byte == 0);
                let piece = if is_zero { bytes.len().max(1) } else { piece };
                for (i, bytes) in bytes.chunks(piece).enumerate() {
                    if survives() {
                        put(&mut durable, offset + i * piece, bytes);
                    }
                }
            }
            inodes.push(Inode { content: durable.clone(), durable, unsynced: Vec::new() });
        }

        Self { inodes, durable_names: names.clone(), names, ..Self::default() }
    }

    /// Returns the number of decisions that [`FaultyDisk::lose_power`] makes with pieces of this size.
    pub fn choices(&self, piece: usize) -> u32 {
        let mut count = 0;
        self.lose_power(piece, || {
            count += 1;
            false
        });
        count
    }

    /// Counts a step, and returns whether the power is still on after it.
    fn step(&mut self) -> bool {
        self.steps += 1;
        self.fails_at.is_none_or(|at| self.steps < at)
    }

    /// Returns an error if the power has failed in this step or an earlier one.
    fn outcome(&self) -> io::Result<()> {
        match self.fails_at {
            Some(at) if self.steps >= at => Err(io::Error::other("the power is off")),
            _ => Ok(()),
        }
    }

    fn is_off(&self) -> bool {
        self.fails_at.is_some_and(|at| self.steps > at)
    }

    fn inode(&mut self, name: &str) -> io::Result<&mut Inode> {
        let at = self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(&mut self.inodes[*at])
    }

    fn change_directory(&mut self, changes: Vec<(String, Option<usize>)>) -> io::Result<()> {
        self.step();
        if !self.is_off() {
            change_names(&mut self.names, &changes);
            self.unsynced_names.push(changes);
        }
        self.outcome()
    }

    /// Returns the size of all files, in bytes.
    pub fn used(&self) -> usize {
        self.names.values().map(|at| self.inodes[*at].content.len()).sum()
    }
}

impl Disk for FaultyDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.names.get(name).map(|at| self.inodes[*at].content.clone()))
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        self.inodes.push(Inode::default());
        let inode = self.inodes.len() - 1;
        self.change_directory(vec![(name.into(), Some(inode))])
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.step();
        if !self.is_off() {
            let used = self.used();
            let space = self.space;
            let inode = self.inode(name)?;

            let offset = usize::try_from(offset).expect("the file is in memory");
            let growth = (offset + bytes.len()).saturating_sub(inode.content.len());
            let room = space.map_or(usize::MAX, |space| space.saturating_sub(used));
            // A full disk writes the part that fits, and then fails.
            let written = bytes.len() - growth.saturating_sub(room).min(bytes.len());

            put(&mut inode.content, offset, &bytes[..written]);
            inode.unsynced.push((offset, bytes[..written].to_vec()));
            if written < bytes.len() {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }

        self.outcome()
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let has_power = self.step();
        let fails = std::mem::take(&mut self.sync_fails);
        let inode = self.inode(name)?;

        if fails {
            inode.unsynced.clear();
            return Err(io::Error::other("the disk does not write"));
        }

        if has_power {
            for (offset, bytes) in std::mem::take(&mut inode.unsynced) {
                put(&mut inode.durable, offset, &bytes);
            }
        }
        self.outcome()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let inode = *self.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        self.change_directory(vec![(from.into(), None), (to.into(), Some(inode))])
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.change_directory(vec![(name.into(), None)])
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        if self.step() {
            self.durable_names = self.names.clone();
            self.unsynced_names.clear();
        }
        self.outcome()
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("disk").join(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.names.keys().cloned().collect())
    }
}

fn change_names(names: &mut Names, changes: &[(String, Option<usize>)]) {
    for (name, inode) in changes {
        match inode {
            Some(inode) => names.insert(name.clone(), *inode),
            None => names.remove(name),
        };
    }
}

fn put(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}
