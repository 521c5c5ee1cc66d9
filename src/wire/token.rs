//! The state of a session outside a process.
//!
//! A [`SessionToken`] contains only the updates that a session has seen. It can be copied, and another
//! session can continue after it. A [`SessionFile`] keeps a token for one process at a time. It has no client
//! identifier, because a copy of the file would then use the identifiers of requests again.

use crate::{
    protocol::{ClusterSecret, Timestamp},
    storage::{
        Locked,
        disk::{private_file, replace_file},
    },
    wire::{ClusterId, Codec, Reader, Signature, Writer, signature::sign},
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
///
/// A token is signed, so it is safe to accept one from an untrusted user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SessionToken(Vec<u8>);

/// The first byte of each claim in a token. The second kind also has the number of ordered updates.
const TOKEN_KINDS: [u8; 2] = [3, 4];
const TOKEN_PREFIX: &str = "cw";

/// A signed timestamp in a token. A token has several only if its session could not verify them yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    identity: [u8; 8],
    signature: Signature,
    ts: Timestamp,
}

impl Claim {
    /// Signs a timestamp. Without a secret, the claim is valid only if it contains no updates.
    pub fn new(secret: Option<ClusterSecret>, ts: &Timestamp) -> Self {
        let identity = secret.unwrap_or_default().identity;
        Self { identity, signature: sign(secret, ts, None), ts: ts.clone() }
    }

    /// Checks that the cluster with this secret has issued the claim.
    pub fn verify(&self, secret: ClusterSecret) -> Result<(), SessionError> {
        if *self == Self::new(Some(secret), &self.ts) {
            Ok(())
        } else {
            Err(SessionError::NotIssued)
        }
    }

    /// Returns the updates in all claims, as a timestamp with this number of entries.
    pub fn merged(claims: &[Self], entries: usize) -> Timestamp {
        let mut ts = Timestamp::zero(entries);
        for claim in claims.iter() {
            ts.merge(&claim.ts);
        }
        ts
    }

    pub fn is_signed(&self) -> bool {
        self.signature != 0 || self.identity != [0; 8]
    }

    pub fn identity(&self) -> [u8; 8] {
        self.identity
    }

    pub fn signature(&self) -> Signature {
        self.signature
    }

    pub fn ts(&self) -> &Timestamp {
        &self.ts
    }
}

impl SessionToken {
    pub(crate) fn of(cluster: ClusterId, claims: &[Claim]) -> Self {
        let mut out = Writer::default();
        for Claim { identity, signature, ts } in claims {
            out.with_order(|out, ordered| {
                out.raw(&[TOKEN_KINDS[usize::from(ordered)]]).raw(&cluster.0.to_le_bytes());
                out.raw(identity).raw(&signature.to_le_bytes()).timestamp(ts);
            });
        }
        Self(out.finish().expect("numbers can be encoded"))
    }

    /// Returns the claims that must be verified, if the token names this cluster, or this cluster before a
    /// replacement. The token of a session that never had a reply has none.
    pub(crate) fn claims(
        &self,
        codec: Codec,
        earlier: &[Codec],
    ) -> Result<Vec<Claim>, SessionError> {
        let mut claims = Vec::new();
        let mut rest = &self.0[..];
        while !rest.is_empty() {
            let mut reader = Reader::new(rest, codec.membership);
            let [kind, cluster @ ..] = reader.array::<9>().map_err(SessionError::Malformed)?;
            let mut known = earlier.iter().chain([&codec]);
            let issuer = known.find(|known| known.cluster.0.to_le_bytes() == cluster);
            let issuer =
                issuer.filter(|_| TOKEN_KINDS.contains(&kind)).ok_or(SessionError::Foreign)?;
            let mut reader = Reader::new(reader.remainder(), issuer.membership);
            reader.with_order(kind == TOKEN_KINDS[1]);
            let identity = reader.array().map_err(SessionError::Malformed)?;
            let signature = u128::from_le_bytes(reader.array().map_err(SessionError::Malformed)?);
            let ts = reader.timestamp().map_err(SessionError::Malformed)?;
            claims.push(Claim {
                identity,
                signature,
                ts: ts.widened(codec.membership.writable.into()),
            });
            rest = reader.remainder();
        }
        claims.retain(|claim| claim.is_signed() || claim.ts.weight() > 0);
        Ok(claims)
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
    Malformed(crate::wire::DecodeError),
    /// The session belongs to another cluster.
    Foreign,
    /// The token or position was edited, or belongs to another cluster with the same name.
    NotIssued,
    /// The token or position contains updates that the cluster lost when it was restored from a backup.
    Lost,
    /// The token or position cannot be verified yet, because no replica that knows the secret has answered.
    Unverified,
    /// The session has got too many tokens before its first contact with a replica.
    TooMany,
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
            Self::NotIssued => f.write_str(
                "this cluster has not issued the token or position: it was edited, or its cluster was \
                 deleted. Start again without it",
            ),
            Self::Lost => f.write_str(
                "the token or position has updates that are lost, because the cluster was restored from an \
                 older backup. Start again without it",
            ),
            Self::Unverified => f.write_str(
                "the token or position cannot be verified, because replicas are starting or do not answer. \
                 Try again",
            ),
            Self::TooMany => f.write_str(
                "the session has too many tokens that no replica has verified. Make a request first",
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
    /// Returns the session's token, for `merge_token`. `earlier` are the encodings before each replacement,
    /// whose sessions stay valid.
    pub fn open(
        path: &Path,
        codec: Codec,
        earlier: &[Codec],
    ) -> Result<(Self, SessionToken), SessionError> {
        let mut beside = path.as_os_str().to_os_string();
        beside.push(".lock");
        let lock = lock(Path::new(&beside))?;
        let token = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                SessionToken::of(codec.cluster, &[Claim::new(None, &codec.membership.zero())])
            }
            Err(error) => return Err(SessionError::Io(error)),
            Ok(text) => read(&text, codec, earlier)?,
        };
        let session = Self { path: path.into(), _lock: lock };
        session.save(&token)?;
        Ok((session, token))
    }

    /// Saves the updates that the session has seen.
    pub fn save(&self, token: &SessionToken) -> Result<(), SessionError> {
        let text =
            toml::to_string(&Content { token: token.to_string() }).expect("it has only text");
        replace_file(&self.path, text.as_bytes()).map_err(SessionError::Io)
    }
}

fn read(text: &str, codec: Codec, earlier: &[Codec]) -> Result<SessionToken, SessionError> {
    let bad = |why: String| SessionError::NotASession(why.trim().into());
    let content: Content = crate::encoding::toml_reader::from_toml(text).map_err(bad)?;
    let token: SessionToken = content.token.parse()?;
    token.claims(codec, earlier)?;
    Ok(token)
}

fn lock(path: &Path) -> Result<Locked, SessionError> {
    let file = private_file().open(path).map_err(SessionError::Io)?;
    match file.try_lock() {
        Ok(()) => Ok(Locked(file)),
        Err(TryLockError::WouldBlock) => Err(SessionError::InUse),
        Err(TryLockError::Error(error)) => Err(SessionError::Io(error)),
    }
}
