//! Records which cluster, service and replica a data directory belongs to, so that a replica never starts on
//! the wrong data. The identity is stored as text in the file `identity`, and in short form in the header of
//! each journal file.

use crate::{
    storage::{FORMAT_VERSION, StorageError},
    wire::{COUNT_MAX, ClusterId, Schema},
};
use chinwag_proto::causal::ReplicaId;
use serde::{Deserialize, Serialize};
use std::{io, path::Path};

/// The size of a [`Header`] on disk, in bytes.
pub const HEADER_BYTES: usize = 36;

const CHECKSUM_PREFIX: &str = "# Do not edit. Checksum: ";

const MAGIC: &[u8; 4] = b"CWJ\n";

/// Identifies the cluster, service and replica of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's name.
    pub cluster: String,
    /// The service's name.
    pub service: String,
    /// The cluster's identity.
    pub cluster_id: ClusterId,
    /// The replica's identifier.
    pub replica: ReplicaId,
    /// The schema of the service version that has written the data.
    pub types: Schema,
}

/// The content of the file `identity`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    format: u16,
    cluster: String,
    service: String,
    cluster_id: String,
    replica: u16,
    service_version: u32,
    /// The lines of the schema, at the end of the file.
    #[serde(skip_serializing)]
    schema: Vec<String>,
    directory: String,
}

impl Identity {
    /// Returns the content of the file `identity`. `number` is the random number that identifies the
    /// directory.
    pub(crate) fn to_text(&self, number: u64) -> String {
        let Self { cluster, service, cluster_id, replica, types } = self.clone();
        let written = IdentityFile {
            format: FORMAT_VERSION,
            cluster,
            service,
            cluster_id: cluster_id.to_string(),
            replica: replica.0,
            service_version: types.types().version,
            schema: types.to_string().lines().map(String::from).collect(),
            directory: format!("{number:016x}"),
        };

        let mut text = toml::to_string(&written).expect("it has only text and numbers");
        let schema = std::collections::BTreeMap::from([("schema", &written.schema)]);
        text += &toml::to_string_pretty(&schema).expect("it has only text");
        with_checksum(&text)
    }

    /// Parses the file into the identity and the random number of the directory.
    pub fn read(path: &Path, bytes: &[u8]) -> Result<(Self, u64), StorageError> {
        let corrupt = |problem| StorageError::Corrupt { path: path.into(), offset: 0, problem };
        let text = String::from_utf8_lossy(bytes);
        let intact = without_checksum(&text);

        // Report another format version only if the file is intact, or if it is so old that it has no
        // checksum. Otherwise the version number itself may be corrupted.
        if let Some(found) = other_version(&text)
            && (intact.is_some() || !text.contains(CHECKSUM_PREFIX))
        {
            return Err(StorageError::Version { path: path.into(), found });
        }

        let written: IdentityFile = toml::from_str(intact.ok_or(corrupt("its checksum is wrong"))?)
            .map_err(|_| corrupt("it does not name the replica of this directory"))?;
        let parse_hex = |text: &str| {
            let number = u64::from_str_radix(text, 16);
            number.map_err(|_| corrupt("it contains an invalid number"))
        };
        let directory = parse_hex(&written.directory)?;
        let cluster_id = parse_hex(&written.cluster_id)?;
        let schema: String = written.schema.iter().flat_map(|line| [line, "\n"]).collect();

        let identity = Self {
            cluster: written.cluster,
            service: written.service,
            cluster_id: ClusterId(cluster_id),
            replica: ReplicaId(written.replica),
            types: Schema::new(written.service_version, &schema),
        };
        Ok((identity, directory))
    }

    /// Returns the header of a journal without earlier batches, in the directory with this number.
    pub fn header(&self, directory: u64) -> Header {
        Header { replica: self.replica, cluster: self.cluster_id, directory, base: 0 }
    }

    /// Returns a short description for messages.
    pub fn describe(&self) -> String {
        let Self { cluster, service, cluster_id, replica, types } = self;
        format!(
            "{replica:?} of cluster {cluster:?} ({cluster_id}), service {service} {}",
            types.types().version
        )
    }
}

/// Appends the CRC-32 of a text to it, as a TOML comment.
pub fn with_checksum(text: &str) -> String {
    format!("{text}{CHECKSUM_PREFIX}{:08x}\n", crc32fast::hash(text.as_bytes()))
}

/// Verifies and removes the line that [`with_checksum`] has added. Returns `None` if the text is corrupted.
pub fn without_checksum(text: &str) -> Option<&str> {
    let (content, _) = text.rsplit_once(CHECKSUM_PREFIX)?;
    (with_checksum(content) == text).then_some(content)
}

/// Returns whether the content of a file is an intact result of [`with_checksum`].
pub fn has_checksum(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).ok().and_then(without_checksum).is_some()
}

/// Returns the name of the second copy of a small file.
pub fn copy_name(name: &str) -> String {
    format!("{name}.copy")
}

/// Reads a checksummed file that is stored twice. Returns the original, unless only the second copy is
/// intact. `read` must return `None` for a missing file.
pub fn read_original_or_copy(
    name: &str,
    mut read: impl FnMut(&str) -> io::Result<Option<Vec<u8>>>,
) -> io::Result<Option<Vec<u8>>> {
    let is_intact =
        |found: &io::Result<Option<Vec<u8>>>| found.iter().flatten().any(|text| has_checksum(text));

    let original = read(name);
    if is_intact(&original) {
        return original;
    }

    let copy = read(&copy_name(name));
    if is_intact(&copy) { copy } else { original }
}

/// Returns the format version in the text, if it differs from the supported one.
fn other_version(text: &str) -> Option<u16> {
    let line = text.lines().find_map(|line| line.strip_prefix("format = "))?;
    line.trim().parse().ok().filter(|version| *version != FORMAT_VERSION)
}

/// The header of a journal file. It lets recovery detect a file that comes from another data directory, or
/// from an older copy of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The replica that has written the file.
    pub replica: ReplicaId,
    /// The cluster of that replica.
    pub cluster: ClusterId,
    /// Chosen at random when the directory was made.
    pub directory: u64,
    /// The sequence number of the last frame in the previous file.
    pub base: u64,
}

impl Header {
    /// Returns the header as it is written at the start of a file.
    pub fn bytes(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(MAGIC);
        bytes[4..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[6..8].copy_from_slice(&self.replica.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.cluster.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.directory.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.base.to_le_bytes());

        let crc = crc32fast::hash(&bytes[..32]);
        bytes[32..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns the seed for the checksums of the file's frames. It depends on the directory's random number,
    /// so a client cannot craft an operation whose bytes look like a valid frame.
    pub fn seed(&self) -> u32 {
        // Leave out the header's own checksum, because a CRC over data and their CRC is a constant.
        crc32fast::hash(&self.bytes()[..HEADER_BYTES - 4])
    }

    /// Parses the header at the start of `file`, and checks that it equals `owner` in every field except
    /// `base`.
    pub fn read(owner: &Self, file: &[u8]) -> Result<Self, &'static str> {
        let Some((found, _)) = file.split_first_chunk::<HEADER_BYTES>() else {
            return Err("the file is shorter than its header");
        };

        let base = u64::from_le_bytes(*found[24..32].first_chunk().expect("eight bytes"));
        let expected = Self { base, ..*owner };
        if *found == expected.bytes() {
            // The numbers of the following frames must not overflow.
            if base > COUNT_MAX { Err("the header's number is impossible") } else { Ok(expected) }
        } else if crc32fast::hash(&found[..32]).to_le_bytes() != found[32..] {
            Err("the header's checksum is wrong")
        } else {
            Err("the file was written for another directory, or by another version")
        }
    }
}
