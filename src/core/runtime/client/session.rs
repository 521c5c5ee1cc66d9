//! The state of a session outside a process.
//!
//! A [`SessionToken`] contains only the updates that a session has seen. It can be copied, and another
//! session can continue after it. A [`SessionFile`] keeps a token for one process at a time. It has no client
//! identifier, because a copy of the file would then use the identifiers of requests again.

use crate::Timestamp;
use crate::runtime::storage::disk::Locked;
use crate::runtime::{
    ClusterId, Codec,
    storage::disk::{private_file, replace_file},
    toml_writer::to_toml,
    wire::codec::Reader,
};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    fs::{self, TryLockError},
    io,
    path::{Path, PathBuf},
    str::FromStr,
};

/// Identifies a cluster and the updates that a client has seen there. Opaque; prints, parses and is
/// serialised as one word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SessionToken(Vec<u8>);

/// The first byte of a token. The second kind also has the number of ordered updates.
const TOKEN_KINDS: [u8; 2] = [1, 2];
const TOKEN_PREFIX: &str = "cw";

impl SessionToken {
    pub(in crate::runtime) fn new(cluster: ClusterId, ts: &Timestamp) -> Self {
        let mut out = crate::runtime::wire::codec::Writer::default();
        out.with_order(|out, ordered| {
            let kind = TOKEN_KINDS[usize::from(ordered)];
            out.raw(&[kind]).raw(&cluster.0.to_le_bytes()).timestamp(ts);
        });
        Self(out.finish().expect("numbers can be encoded"))
    }

    /// Returns the timestamp in the token if it belongs to this cluster, or to this cluster before a
    /// replacement.
    pub(in crate::runtime) fn open(
        &self,
        codec: Codec,
        earlier: &[Codec],
    ) -> Result<Timestamp, SessionError> {
        let mut all = earlier.iter().rev().copied();
        let opened = all.try_fold(self.open_as(codec), |opened, before| match opened {
            Err(SessionError::Foreign) => Ok(self.open_as(before)),
            opened => Err(opened),
        });
        let ts = opened.unwrap_or_else(|opened| opened)?;
        Ok(ts.widened(codec.group.writable.into()))
    }

    fn open_as(&self, codec: Codec) -> Result<Timestamp, SessionError> {
        let mut reader = Reader::new(&self.0, codec.group);
        let read = |reader: &mut Reader<'_>| {
            let ([kind], cluster) = (reader.array()?, reader.array()?);
            Ok((kind, u64::from_le_bytes(cluster)))
        };
        let (kind, cluster) = read(&mut reader).map_err(SessionError::Malformed)?;
        if !TOKEN_KINDS.contains(&kind) || cluster != codec.cluster.0 {
            return Err(SessionError::Foreign);
        }
        reader.with_order(kind == TOKEN_KINDS[1]);
        let ts = reader.timestamp().map_err(SessionError::Malformed)?;
        reader.end().map_err(SessionError::Malformed)?;
        Ok(ts)
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every HTTP response has a token, and `{:02x}` for each byte is several times slower.
        let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
        let digits = self.0.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 0xf)]);
        f.write_str(TOKEN_PREFIX)?;
        f.write_str(&digits.collect::<String>())
    }
}

impl From<SessionToken> for String {
    fn from(token: SessionToken) -> Self {
        token.to_string()
    }
}

impl TryFrom<String> for SessionToken {
    type Error = SessionError;

    fn try_from(text: String) -> Result<Self, SessionError> {
        text.parse()
    }
}

impl FromStr for SessionToken {
    type Err = SessionError;

    fn from_str(text: &str) -> Result<Self, SessionError> {
        let digits = text.strip_prefix(TOKEN_PREFIX).unwrap_or("").as_bytes();
        let byte = |pair: &[u8]| {
            let text = std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2)?;
            u8::from_str_radix(text, 16).ok()
        };
        let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
        bytes.filter(|bytes| !bytes.is_empty()).map(Self).ok_or(SessionError::NotAToken)
    }
}

/// Why a session cannot be continued. Nothing was sent.
#[derive(Debug)]
pub enum SessionError {
    /// The text is not a token.
    NotAToken,
    /// The text is not the position of a subscription.
    NotAPosition,
    /// The token, or file, is damaged.
    Malformed(crate::runtime::DecodeError),
    /// The session belongs to another cluster.
    Foreign,
    /// Another process is using the session file.
    InUse,
    /// The file cannot be read or written.
    Io(io::Error),
    /// The file is not a session.
    NotASession(String),
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAToken => f.write_str("not a session token"),
            Self::NotAPosition => f.write_str("not the position of a subscription"),
            Self::Malformed(error) => write!(f, "the session token is damaged: {error}"),
            Self::Foreign => f.write_str(
                "this session belongs to another cluster, perhaps one that was deleted. To start a new \
                 session, delete its file or name another one",
            ),
            Self::InUse => f.write_str("another process is using this session"),
            Self::Io(error) => error.fmt(f),
            Self::NotASession(why) => {
                write!(f, "not a session file: {why}. To start a new session, name another file")
            }
        }
    }
}

impl std::error::Error for SessionError {}

/// The content of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    token: String,
}

/// A session in a file. Held locked by the process that continues it.
#[derive(Debug)]
pub struct SessionFile {
    path: PathBuf,
    _lock: Locked,
}

impl SessionFile {
    /// Opens the session, or starts one if there is no such file.
    ///
    /// Returns the updates that the session has seen. `earlier` are the encodings before each replacement,
    /// whose sessions stay valid.
    pub fn open(
        path: &Path,
        codec: Codec,
        earlier: &[Codec],
    ) -> Result<(Self, Timestamp), SessionError> {
        let mut beside = path.as_os_str().to_os_string();
        beside.push(".lock");
        let lock = lock(Path::new(&beside))?;
        let ts = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => codec.group.zero(),
            Err(error) => return Err(SessionError::Io(error)),
            Ok(text) => read(&text, codec, earlier)?,
        };
        let session = Self { path: path.into(), _lock: lock };
        session.save(&SessionToken::new(codec.cluster, &ts))?;
        Ok((session, ts))
    }

    /// Saves the updates that the session has seen.
    pub fn save(&self, token: &SessionToken) -> Result<(), SessionError> {
        let text = to_toml(&Content { token: token.to_string() });
        replace_file(&self.path, text.as_bytes()).map_err(SessionError::Io)
    }
}

fn read(text: &str, codec: Codec, earlier: &[Codec]) -> Result<Timestamp, SessionError> {
    let bad = |why: String| SessionError::NotASession(why.trim().into());
    let content: Content = crate::runtime::toml_reader::from_toml(text).map_err(bad)?;
    content.token.parse::<SessionToken>()?.open(codec, earlier)
}

fn lock(path: &Path) -> Result<Locked, SessionError> {
    let file = private_file().open(path).map_err(SessionError::Io)?;
    match file.try_lock() {
        Ok(()) => Ok(Locked(file)),
        Err(TryLockError::WouldBlock) => Err(SessionError::InUse),
        Err(TryLockError::Error(error)) => Err(SessionError::Io(error)),
    }
}
