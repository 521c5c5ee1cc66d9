//! Reads and validates the config file of replicas and clients. `docs/reference/settings.md` is generated
//! from the doc comments of the settings.
//!
//! A replica with both IPv4 and IPv6 peers must listen on `[::]`, because a socket that is bound to a
//! specific address reaches only that address family. If a host name resolves to several addresses, the first
//! is used.
//!
//! `client.rs` has the section `[client]` with its defaults. `interval.rs` and `origin.rs` validate single
//! settings, and `toml_reader.rs` keeps secrets out of parse errors.

// A cast that silently truncates a length would make stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod client;
pub(crate) mod interval;
mod origin;
mod toml_reader;

use crate::{protocol::ServiceVTable, wire::limits::request_bytes_max};
pub use client::{COPIES_MAX, ClientConfig};
pub use interval::INTERVAL_MS_MAX;
pub use origin::Origin;
pub use toml_reader::{from_secret_toml, from_toml, reject_directory, secret_file_name};

use crate::{
    config::interval::interval_problem,
    storage::Identity,
    transport::{CongestionControl, VirtualNetwork},
    wire::{ClusterId, Codec, ENTRIES_MAX, Schema, VALUE_BYTES_DEFAULT, VALUE_BYTES_RANGE},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{ADDRESS_BYTES_MAX, Configuration, Membership, Setting, Settings},
};
use chinwag_service::text;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU64,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// Maximum total number of members and read replicas in a config file.
pub const REPLICAS_MAX: usize = 256;

/// Maximum number of characters in the name of a cluster.
pub const NAME_MAX: usize = 64;

/// The parsed and validated settings of a config file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The cluster's name: 1 to [`NAME_MAX`] letters, digits, `-`, `_` or `.`.
    pub cluster: String,
    /// The service's name: `kv`, `counter`, `set`, `board`, `bank`, or that of your own.
    pub service: String,
    /// The addresses at which to look for members: `host:port`. The first one creates the cluster.
    pub replicas: Vec<String>,
    /// The addresses of the read replicas that clients with this config file use for queries: `host:port`.
    /// They are numbered after the addresses in `replicas`. Only clients need this list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read_replicas: Vec<String>,
    /// The cluster configuration, as a member has just reported it. No file has this setting.
    #[serde(skip)]
    #[doc(hidden)]
    pub configuration: Option<Configuration>,
    /// The key ring that authenticates connections, relative to the file. Without one, everybody is accepted,
    /// and only loopback addresses are allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// The size of the largest value, in bytes: 16 KiB to 8 MiB. The default is 1 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_bytes_max: Option<usize>,
    /// The member that has reported the cluster configuration. No file has this setting.
    #[serde(skip)]
    #[doc(hidden)]
    pub described_by: Option<ReplicaId>,
    /// The file in which a command or a gateway remembers the members. No file has this setting.
    #[serde(skip)]
    #[doc(hidden)]
    pub members_file: Option<PathBuf>,
    /// The network of a `testing::Cluster`, for its clients. No file has this setting.
    #[serde(skip)]
    #[doc(hidden)]
    pub network: Option<Arc<dyn VirtualNetwork>>,
    /// The congestion control algorithm of this process: `"cubic"`, the default, or `"bbr"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub congestion_control: Option<CongestionControl>,
    /// The section `[replica]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub replica: Option<ReplicaConfig>,
    /// The section `[client]`.
    #[serde(default)]
    #[doc(hidden)]
    pub client: ClientConfig,
}

/// The section `[replica]` of a config file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaConfig {
    /// The index of this replica's address in `replicas`, from 0. Leave it out of a file that several
    /// machines share, because each of them finds its own address.
    ///
    /// If it is absent, it is [`ReplicaId::READ_REPLICA`]. A server replaces it by the number in the member's
    /// data directory.
    #[serde(default = "no_id", skip_serializing_if = "is_no_id")]
    pub id: u16,
    /// Makes this process a read replica: the address of the member that it polls first. With a
    /// read-replica key, the default is one of `replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follow: Option<String>,
    /// Makes this process a new member: the address of any present one. If that does not answer, the
    /// addresses in `replicas` are tried too. After the join, the setting has no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join: Option<String>,
    /// The address at which others reach this member, if it differs from `listen`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// The data directory, relative to the file. Without one, a read replica uses a temporary directory.
    #[serde(default, skip_serializing_if = "is_no_path")]
    pub data_dir: PathBuf,
    /// The UDP address to listen on, if it differs from the address in `replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<String>,
    /// The gossip interval for each peer: milliseconds, 1 to
    /// [`INTERVAL_MS_MAX`].
    #[serde(default = "gossip_interval_ms")]
    pub gossip_interval_ms: u64,
    /// Also send gossip after this number of updates. With 0, each update goes to one peer before its reply
    /// instead, so that it survives the death of its member.
    #[serde(default)]
    pub gossip_batch: u32,
    /// The time between two comparisons of the members' values, in seconds. With 0, this member begins none.
    #[serde(default = "audit_interval_s")]
    pub audit_interval_s: u32,
    /// The address for metrics and health pages: a loopback port, or a literal address with a port. Off by
    /// default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_listen: Option<String>,
    /// The address for the HTTP API: a loopback port, or a literal address with a port. Off by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// The file with the tokens of clients of the HTTP API, relative to the file. Without it, the API is for
    /// this machine only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_tokens: Option<PathBuf>,
    /// The certificate of the HTTP API for TLS, as PEM, relative to the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_certificate: Option<PathBuf>,
    /// The private key of this certificate, as PEM, relative to the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_private_key: Option<PathBuf>,
    /// The origins of the web pages that may use the HTTP API, such as `https://app.example`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_origins: Vec<Origin>,
    /// The maximum number of log records that the replica keeps for an absent member. A member that falls
    /// further behind catches up from a snapshot. Default: 500,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backlog_records_max: Option<NonZeroU64>,
    /// The minimum time during which a client can retry an update, in seconds. Default: 60.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_window_s: Option<NonZeroU64>,
    /// The number of remembered updates after which the replicas begin to forget old sessions. Default:
    /// 100,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period_updates_min: Option<NonZeroU64>,
    /// How durable an update must be before it is acknowledged.
    #[serde(default)]
    pub durability: DurabilityConfig,
}

/// The section `[replica.durability]` of a config file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DurabilityConfig {
    /// How many replicas must hold an update before it is acknowledged, in a new cluster. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_replicas: Option<u16>,
}

fn no_id() -> u16 {
    ReplicaId::READ_REPLICA.0
}

fn is_no_id(id: &u16) -> bool {
    *id == no_id()
}

fn is_no_path(path: &Path) -> bool {
    path.as_os_str().is_empty()
}

fn audit_interval_s() -> u32 {
    3_600
}

fn gossip_interval_ms() -> u64 {
    100
}

/// An error in a config file, with advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}{problem}", path.display(), with_colon(key))]
#[non_exhaustive]
pub struct ConfigError {
    /// The file.
    pub path: PathBuf,
    /// The key with the error, or another description of its position in the file.
    pub key: String,
    /// The error and its remedy.
    pub problem: String,
}

fn with_colon(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!("{key}: ") }
}

impl Config {
    /// Reads and validates a config file. Relative paths in it are resolved against the file's directory.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        let error = |problem| ConfigError { path: path.into(), key: String::new(), problem };
        let text = reject_directory(path)
            .and_then(|()| text::read(fs::File::open(path)?))
            .map_err(|e| error(format!("cannot be read: {e}. Name another with --config")))?;
        let mut config = Self::parse(path, &text)?;

        let base = path.parent().unwrap_or(Path::new("."));
        if let Some(replica) = &mut config.replica {
            if !is_no_path(&replica.data_dir) {
                replica.data_dir = base.join(&replica.data_dir);
            }
            let tls = [&mut replica.api_certificate, &mut replica.api_private_key];
            for path in tls.into_iter().chain([&mut replica.api_tokens]) {
                *path = path.take().map(|path| base.join(path));
            }
        }
        config.key_file = config.key_file.map(|keys| base.join(keys));
        Ok(config)
    }

    /// Parses and validates the text of a config file. `path` is used only in error messages.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let error =
            |key: &str, problem| ConfigError { path: path.into(), key: key.into(), problem };
        let config: Self = from_toml(text).map_err(|reason| error("", reason))?;
        config.check(path)?;
        Ok(config)
    }

    /// Validates the settings, for example after a change. `path` is used only in error messages.
    #[doc(hidden)]
    pub fn check(&self, path: &Path) -> Result<(), ConfigError> {
        match self.problem() {
            Some((key, problem)) => Err(ConfigError { path: path.into(), key, problem }),
            None => Ok(()),
        }
    }

    /// Returns the key of the first invalid setting and an error message, if there is one.
    fn problem(&self) -> Option<(String, String)> {
        let invalid = |key: &str, problem: String| Some((key.to_string(), problem));
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let name = &self.cluster;
        let count = self.replicas.len();

        if name.is_empty() || name.len() > NAME_MAX || !name.chars().all(is_name_char) {
            let what = format!("use 1 to {NAME_MAX} letters, digits, `-`, `_` or `.`");
            return invalid("cluster", format!("{what}, not {name:?}"));
        }

        if count == 0 || count > ENTRIES_MAX {
            return invalid("replicas", format!("name 1 to {ENTRIES_MAX} addresses, not {count}"));
        }
        if count + self.read_replicas.len() > REPLICAS_MAX {
            let most = REPLICAS_MAX - count;
            return invalid(
                "read_replicas",
                format!("name at most {most} addresses, those near this client"),
            );
        }

        let mut seen = BTreeSet::new();
        for (i, address) in self.addresses().iter().enumerate() {
            let key = match i.checked_sub(count) {
                None => format!("replicas[{i}]"),
                Some(i) => format!("read_replicas[{i}]"),
            };
            if let Some(problem) = address_problem(address) {
                return invalid(&key, problem);
            }
            if !seen.insert(address) {
                return invalid(
                    &key,
                    format!("{address} is listed twice; give each replica its own address"),
                );
            }
        }

        if let Some(bytes) = self.value_bytes_max.filter(|n| !VALUE_BYTES_RANGE.contains(n)) {
            let (least, most) = VALUE_BYTES_RANGE.into_inner();
            return invalid("value_bytes_max", format!("use {least} to {most}, not {bytes}"));
        }
        if let Some(problem) = self.client.problem() {
            return Some(problem);
        }
        self.replica.as_ref().and_then(ReplicaConfig::problem)
    }

    /// Returns the membership that `replicas` implies. It is only a guess, for use until the cluster
    /// configuration is known.
    #[doc(hidden)]
    pub fn membership(&self) -> Membership {
        Membership::new(u16::try_from(self.replicas.len()).unwrap_or(u16::MAX))
    }

    /// Returns the member that this process polls first, if the process is a read replica.
    #[doc(hidden)]
    pub fn followed_member(&self) -> Option<ReplicaId> {
        let address = self.replica.as_ref()?.follow.as_ref()?;
        self.described_by.or_else(|| {
            Some(Configuration::founding(self.membership(), &self.replicas).find(address)?.id)
        })
    }

    /// Returns the number of addresses in `replicas` and `read_replicas`.
    #[doc(hidden)]
    pub fn replica_count(&self) -> u16 {
        u16::try_from(self.replicas.len() + self.read_replicas.len()).unwrap_or(u16::MAX)
    }

    /// Returns the addresses in `replicas`, followed by those of the read replicas.
    #[doc(hidden)]
    pub fn addresses(&self) -> Vec<String> {
        [&self.replicas[..], &self.read_replicas].concat()
    }

    /// Returns the encoding of the cluster's messages.
    #[doc(hidden)]
    pub fn codec(&self, service: &'static ServiceVTable) -> Codec {
        let membership = self.membership();
        Codec::new(ClusterId::new(&self.cluster, &self.service), membership, service)
            .with_value_bytes_max(self.value_bytes_max.unwrap_or(VALUE_BYTES_DEFAULT))
    }

    /// Returns the maximum size of an encoded update or query, in bytes.
    #[doc(hidden)]
    pub fn request_bytes_max(&self) -> usize {
        request_bytes_max(self.value_bytes_max.unwrap_or(VALUE_BYTES_DEFAULT))
    }

    /// Returns the identity of a replica's data directory, with the types of this service.
    #[doc(hidden)]
    pub fn identity(&self, service: &'static ServiceVTable, replica: ReplicaId) -> Identity {
        Identity {
            cluster: self.cluster.clone(),
            service: self.service.clone(),
            cluster_id: self.codec(service).cluster,
            replica,
            types: Schema::from_vtable(service),
        }
    }

    /// Adopts the cluster-wide settings that a member has reported. Fails if the member belongs to another
    /// cluster or service.
    #[doc(hidden)]
    pub fn adopt_shared_settings(&mut self, shared: Self) -> Result<(), String> {
        if (&shared.cluster, &shared.service) != (&self.cluster, &self.service) {
            return Err(format!(
                "cluster: {:?} with the service {:?}, but the member belongs to {:?} with {:?}",
                self.cluster, self.service, shared.cluster, shared.service
            ));
        }

        self.value_bytes_max = self.value_bytes_max.or(shared.value_bytes_max);
        self.described_by = shared.described_by;
        self.configuration = shared.configuration;
        Ok(())
    }

    /// Returns the cluster-wide settings, which a member reports to other processes. Local settings are left
    /// out.
    #[doc(hidden)]
    pub fn shared(&self) -> Self {
        Self {
            read_replicas: Vec::new(),
            key_file: None,
            congestion_control: None,
            replica: None,
            client: ClientConfig::default(),
            ..self.clone()
        }
    }

    /// How long a client waits for a reply before it asks another replica.
    #[doc(hidden)]
    pub fn retry_after(&self) -> Duration {
        Duration::from_millis(self.client.retry_after_ms)
    }
}

impl Default for ReplicaConfig {
    fn default() -> Self {
        Self::new(no_id(), PathBuf::new())
    }
}

impl ReplicaConfig {
    /// Creates the default settings for the replica with this number and data directory.
    pub fn new(id: u16, data_dir: PathBuf) -> Self {
        Self {
            id,
            follow: None,
            join: None,
            advertise: None,
            data_dir,
            listen: None,
            gossip_interval_ms: gossip_interval_ms(),
            gossip_batch: 0,
            audit_interval_s: audit_interval_s(),
            http_listen: None,
            api: None,
            api_tokens: None,
            api_certificate: None,
            api_private_key: None,
            api_origins: Vec::new(),
            backlog_records_max: None,
            retry_window_s: None,
            period_updates_min: None,
            durability: DurabilityConfig::default(),
        }
    }

    /// Creates the default settings for a read replica that follows the member at this address. The caller
    /// must still set [`ReplicaConfig::listen`].
    pub fn read_replica(follow: String) -> Self {
        Self { follow: Some(follow), ..Self::default() }
    }

    /// Returns the address at which others reach a replica that joins.
    pub fn advertised(&self) -> Option<&str> {
        self.advertise.as_deref().or(self.listen.as_deref())
    }

    /// Returns the address at which others reach this replica.
    pub fn address<'a>(&'a self, config: &'a Config) -> Option<&'a str> {
        let listed = config.replicas.get(usize::from(self.id));
        self.advertise.as_ref().or(listed).or(self.listen.as_ref()).map(String::as_str)
    }

    /// Returns `listen`, unless it stands for all addresses of the machine.
    pub fn specific_listen(&self) -> Option<&str> {
        self.listen.as_deref().filter(|own| advertise_problem(own).is_none())
    }

    /// Returns whether the settings leave it open if this is a member or a read replica.
    pub fn has_no_role(&self) -> bool {
        is_no_id(&self.id)
            && self.follow.is_none()
            && self.join.is_none()
            && self.advertise.is_none()
    }

    /// Returns the cluster-wide settings that this section sets explicitly.
    pub fn shared_settings(&self) -> Settings {
        let value_of = |setting| match setting {
            Setting::AckReplicas => NonZeroU64::new(self.durability.ack_replicas?.into()),
            Setting::BacklogRecordsMax => self.backlog_records_max,
            Setting::RetryWindowS => self.retry_window_s,
            Setting::PeriodUpdatesMin => self.period_updates_min,
        };

        let named =
            Setting::ALL.into_iter().filter_map(|setting| Some((setting, value_of(setting)?)));
        Settings { values: named.collect(), ..Settings::default() }
    }

    /// Returns the address for metrics and health pages, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        parse_http_address(self.http_listen.as_deref()?)
    }

    /// Returns the address of the HTTP API, if there is one.
    pub fn api_address(&self) -> Option<SocketAddr> {
        parse_http_address(self.api.as_deref()?)
    }

    /// Validates the settings that depend on the role: member or read replica. Reading a file does not do
    /// this, because options can still complete it.
    pub fn check_role(&self, config: &Config) -> Result<(), String> {
        let invalid = |key: &str, problem: &str| Err(format!("replica.{key}: {problem}"));

        if self.follow.is_none() {
            let most = config.replicas.len() - 1;
            if self.join.is_none() && !is_no_id(&self.id) && usize::from(self.id) > most {
                return invalid(
                    "id",
                    &format!("use 0 to {most}, its place in `replicas`, or leave it out"),
                );
            }
            if is_no_path(&self.data_dir) {
                return invalid("data_dir", "missing; name a directory, here or as --data-dir");
            }
            return Ok(());
        }

        if self.join.is_some() {
            invalid("follow", "not together with `join`; a replica is a read replica or a member")
        } else if !is_no_id(&self.id) {
            invalid("id", "a read replica has no number; leave it out")
        } else if self.advertise.is_some() {
            invalid("advertise", "only for a member; leave it out")
        } else if self.listen.is_none() {
            invalid("listen", "missing; a read replica needs its own address, here or as --listen")
        } else {
            Ok(())
        }
    }

    /// Returns the key of the first invalid setting and an error message, if there is one.
    fn problem(&self) -> Option<(String, String)> {
        let invalid = |key: &str, problem: String| Some((format!("replica.{key}"), problem));

        for (key, address) in
            [("listen", &self.listen), ("join", &self.join), ("follow", &self.follow)]
        {
            if let Some(problem) = address.as_deref().and_then(address_problem) {
                return invalid(key, problem);
            }
        }
        if let Some(problem) = self.advertise.as_deref().and_then(advertise_problem) {
            return invalid("advertise", problem);
        }
        for (key, text) in [("http_listen", &self.http_listen), ("api", &self.api)] {
            if text.as_deref().is_some_and(|text| parse_http_address(text).is_none()) {
                let reason = "use a port, or a literal `address:port`; not port 0";
                return invalid(key, reason.into());
            }
        }
        if let Some(problem) = interval_problem(self.gossip_interval_ms) {
            return invalid("gossip_interval_ms", problem);
        }

        let ack_replicas = self.durability.ack_replicas?;
        if (1..=ENTRIES_MAX).contains(&ack_replicas.into()) {
            return None;
        }
        invalid("durability.ack_replicas", format!("use 1 to {ENTRIES_MAX}, not {ack_replicas}"))
    }
}

/// Returns an error message if other processes could not reach a member at `address`, such as `0.0.0.0:7400`.
pub fn advertise_problem(address: &str) -> Option<String> {
    if address.parse().is_ok_and(|at: SocketAddr| at.ip().is_unspecified()) {
        return Some(
            "name the address at which others reach this replica, here or as --advertise".into(),
        );
    }
    address_problem(address)
}

/// Parses the address of an HTTP server. A port alone means loopback.
fn parse_http_address(text: &str) -> Option<SocketAddr> {
    let port = text.parse().map(|port: u16| (Ipv4Addr::LOCALHOST, port).into());
    port.or_else(|_| text.parse()).ok().filter(|address: &SocketAddr| address.port() != 0)
}

/// Returns an error message unless `address` has the form `host:port`.
pub fn address_problem(address: &str) -> Option<String> {
    let port = address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
    match port {
        _ if address.len() > ADDRESS_BYTES_MAX => {
            Some(format!("an address has at most {ADDRESS_BYTES_MAX} bytes"))
        }
        Some((host, Ok(1..))) if !host.is_empty() => None,
        Some((_, Ok(0))) => Some(format!("port 0 of {address:?} means any; choose one")),
        _ => Some(format!("{address:?} is not `host:port`, with the host of IPv6 in `[]`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "cluster = 'c'\nservice = 'kv'\nreplicas = ['127.0.0.1:1', '[::1]:2']\n\
                        [replica]\nid = 1\ndata_dir = 'd'\n";

    fn problem(from: &str, to: &str) -> String {
        let text = GOOD.replace(from, to);
        assert_ne!(text, GOOD);
        Config::parse(Path::new("f.toml"), &text).unwrap_err().to_string()
    }

    #[test]
    fn errors_name_the_file_and_the_key() {
        let cases = [
            ("'c'", "''", "f.toml: cluster: use 1 to 64"),
            ("127.0.0.1:1", "127.0.0.1", "f.toml: replicas[0]: \"127.0.0.1\" is not `host:port`"),
            ("127.0.0.1:1", "127.0.0.1:0", "f.toml: replicas[0]: port 0"),
            ("[::1]:2", "127.0.0.1:1", "f.toml: replicas[1]: 127.0.0.1:1 is listed twice"),
            ("[replica]", "no_such_setting = 1\n[replica]", "unknown"),
            ("id = 1", "advertise = '0.0.0.0:1'", "--advertise"),
            ("[replica]", "client.update_copies = 9\n[replica]", "copies: use 1 to 8, not 9"),
            ("[replica]", "value_bytes_max = 9\n[replica]", "use 16384 to 8388608, not 9"),
            ("id = 1", "id = 1\ngossip_interval_ms = 0", "f.toml: replica.gossip_interval_ms"),
            ("id = 1", "id = 1\ndurability.ack_replicas = 17", "ack_replicas: use 1 to 16"),
            ("id = 1", "id = 1\ndurability.level = 'os'", "unknown field `level`"),
            ("id = 1", "id = 1\nlisten = 'x'", "f.toml: replica.listen"),
            ("id = 1", "id = 1\nhttp_listen = 'x'", "f.toml: replica.http_listen: use a port"),
            ("id = 1", "id = 1\nhttp_listen = '0'", "f.toml: replica.http_listen: use a port"),
            ("id = 1", "id = 1\napi = 'x'", "f.toml: replica.api: use a port"),
            ("id = 1", "id = 1\nunknown = 1", "unknown"),
            ("id = 1", "id = ", "f.toml"),
        ];

        for (from, to, expected) in cases {
            let found = problem(from, to);
            assert!(found.contains(expected), "{to}: {found}");
        }
    }

    #[test]
    fn omitted_settings_have_defaults() {
        let config = Config::parse(Path::new("f.toml"), GOOD).unwrap();
        assert_eq!(config.membership(), Membership::new(2));
        assert_eq!(config.replica.unwrap().gossip_interval_ms, 100);
    }
}
