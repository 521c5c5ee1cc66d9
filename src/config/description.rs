//! The settings that all processes of a cluster share, and how a process gets them from a replica.

use super::{ClientConfig, Config, ConfigError, address_problem, transport::options_with_keys};
use crate::{
    net::{ClientOptions, ClientTransport, Clock, SystemClock, Transport, lookup},
    protocol::ClientId,
    wire::description,
};
use std::{
    io::{self, ErrorKind},
    path::Path,
    time::Duration,
};

/// How often the request for the settings is repeated.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

impl Config {
    /// Asks the member at `address` (`host:port`) for the settings of its cluster. In the result, this member
    /// has the given address, and `key_file` names the given key ring.
    ///
    /// Errors of the kinds [`InvalidInput`](ErrorKind::InvalidInput) and
    /// [`InvalidData`](ErrorKind::InvalidData) mean that the caller must correct an argument. All others may
    /// be temporary, such as [`TimedOut`](ErrorKind::TimedOut) after `wait`.
    pub fn fetch(address: &str, key_file: Option<&Path>, wait: Duration) -> io::Result<Self> {
        let invalid = |why: String| io::Error::new(ErrorKind::InvalidInput, why);
        if let Some(problem) = address_problem(address) {
            return Err(invalid(problem));
        }
        let no_address =
            || io::Error::new(ErrorKind::HostUnreachable, "the name has no address at present");
        let socket = lookup(address).ok_or_else(no_address)?;
        if key_file.is_none() && !socket.ip().is_loopback() {
            let why = "it is not on loopback, so anyone on the way could answer. Name the key ring of the \
                       cluster by --keys";
            return Err(invalid(why.into()));
        }
        let options = options_with_keys(key_file)?;
        let mut transport =
            ClientTransport::open(ClientOptions { is_ipv6: socket.is_ipv6(), ..options })?;
        let client = transport.begin_session(ClientId(getrandom::u64().map_err(io::Error::other)?));
        let clock = SystemClock::default();
        while clock.now() < wait {
            transport.send(socket.into(), description::request(client))?;
            let Some((_, bytes)) = transport.receive(ASK_INTERVAL)? else { continue };
            let Some((replica, text)) = description::read_reply(&bytes) else { continue };
            let unreadable = |error: ConfigError| io::Error::new(ErrorKind::InvalidData, error);
            let mut config = Self::parse(Path::new("its settings"), &text).map_err(unreadable)?;
            let Some(own) = config.replicas.get_mut(replica.index()) else {
                let members = config.replicas.join(", ");
                return Err(invalid(format!("it is a reader. Name one of the members: {members}")));
            };
            *own = address.into();
            return Ok(Self { key_file: key_file.map(Path::to_path_buf), ..config });
        }
        let why =
            "it does not answer. Check that the replica runs, and that it has the same key ring";
        Err(io::Error::new(ErrorKind::TimedOut, why))
    }

    /// Returns the text of a configuration file with the settings that all processes share.
    pub(crate) fn description(&self) -> String {
        let shared = Self {
            readers: Vec::new(),
            key_file: None,
            congestion_control: None,
            replica: None,
            client: ClientConfig::default(),
            ..self.clone()
        };
        toml::to_string(&shared).expect("it has only text and numbers")
    }
}
