//! A session in a file, for one process at a time.
//!
//! The file stores a session token, which records the updates that the session has seen. It stores no client
//! identifier, because a copy of the file would otherwise reuse request identifiers.

use crate::disk::{
    Locked,
    directory::{private_file, replace_file},
};
use chinwag_node::{
    config,
    wire::{Claim, Codec, SessionError, SessionToken},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, TryLockError},
    io,
    path::{Path, PathBuf},
};

/// Why a session file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SessionFileError {
    /// Another process is using the file.
    #[error("another process is using this session")]
    InUse,
    /// The file cannot be read or written.
    #[error(transparent)]
    Io(io::Error),
    /// The file is not a session, for this reason.
    #[error(
        "not a session file: {0}. If a newer version of chinwag has written it, use that version. To start \
         a new session, name another file"
    )]
    NotASession(String),
    /// The token in the file cannot be used in this cluster.
    #[error(transparent)]
    Token(#[from] SessionError),
}

/// The content of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    token: String,
}

/// A file that stores a session between runs of a program. It stays locked until this value is dropped.
#[derive(Debug)]
pub struct SessionFile {
    path: PathBuf,
    _lock: Locked,
}

impl SessionFile {
    /// Opens the session, or starts one if the file is missing or empty.
    ///
    /// Also returns the session's token, which you pass to the client's `merge_token`.
    pub fn open(path: &Path, codec: Codec) -> Result<(Self, SessionToken), SessionFileError> {
        let mut lock_path = path.as_os_str().to_os_string();
        lock_path.push(".lock");
        let lock = lock(Path::new(&lock_path))?;

        let text = match fs::File::open(path).and_then(chinwag_service::text::read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(SessionFileError::Io)?,
        };
        let token = if text.trim().is_empty() {
            SessionToken::from_claims(codec.cluster, &[Claim::new(&codec.membership.zero())])
        } else {
            parse_token(&text, codec)?
        };

        let session = Self { path: path.into(), _lock: lock };
        session.save(&token)?;
        Ok((session, token))
    }

    /// Saves the updates that the session has seen.
    pub fn save(&self, token: &SessionToken) -> Result<(), SessionFileError> {
        let text =
            toml::to_string(&Content { token: token.to_string() }).expect("it has only text");
        replace_file(&self.path, text.as_bytes()).map_err(SessionFileError::Io)
    }
}

fn parse_token(text: &str, codec: Codec) -> Result<SessionToken, SessionFileError> {
    let not_a_session = |reason: String| SessionFileError::NotASession(reason.trim().into());
    let content: Content = config::from_toml(text).map_err(not_a_session)?;
    let token: SessionToken = content.token.parse()?;
    token.claims(codec)?;
    Ok(token)
}

fn lock(path: &Path) -> Result<Locked, SessionFileError> {
    let file = private_file().open(path).map_err(SessionFileError::Io)?;
    match file.try_lock() {
        Ok(()) => Ok(Locked(file)),
        Err(TryLockError::WouldBlock) => Err(SessionFileError::InUse),
        Err(TryLockError::Error(error)) => Err(SessionFileError::Io(error)),
    }
}
