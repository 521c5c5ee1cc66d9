//! The clock, the sockets and the terminal for the commands of [`chinwag_node::admin`].

use crate::{CliError, admin::status::StatusArgs, config_with, error::exit};
use chinwag_node::{
    admin::{BUSY_TIMEOUT, ClusterView, ClusterViewBuilder, CommandError, Environment},
    config::Config,
    protocol::ServiceVTable,
    transport::Transport,
    wire::{Codec, ConfigurationReply, ConfigurationRequest, Packet},
};
use chinwag_proto::{Sender, causal::ReplicaId, membership::MemberName};
use chinwag_runtime::{
    net::locate,
    quic::ReplicaTransport,
    settings::{self, MembersFile, key_file, replica_options},
    tls::Role,
};
use chinwag_service::demos::Counter;
use std::{
    collections::BTreeSet,
    io::{self, IsTerminal},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    thread,
    time::{Duration, Instant},
};

/// The real [`Environment`] of an operator's command, with the system's clock, network and terminal.
pub struct AdminEnvironment {
    config: Config,
    /// How long to wait for each reply.
    wait: Duration,
    /// Whether a silence that decides the outcome must last [`BUSY_TIMEOUT`], even if `wait` is shorter.
    waits_for_busy: bool,
    /// The addresses that have been silent for that long, or whose ports are closed.
    given_up: BTreeSet<String>,
    /// Whether a replica has needed longer than `wait` for an answer.
    has_late_answers: bool,
    /// Whether the operator has passed `--yes`, which accepts any loss of updates in advance.
    yes: bool,
    began: Instant,
    link: Option<Link>,
    /// The file that caches the addresses of the current members for later commands.
    members_file: Option<MembersFile>,
}

/// Asks the cluster for its current members. `wait` is the timeout for each address.
pub fn fetch_cluster_view(config: &Config, wait: Duration) -> Result<ClusterView, CliError> {
    Ok(ClusterView::fetch(&mut AdminEnvironment::for_listing(config.clone(), wait))?)
}

/// Checks that the key ring is the operator's, so that a command fails before it asks or does anything.
pub fn check_keys(config: &Config) -> Result<(), CommandError> {
    let Some(keys) = key_file(config, Role::Client).map_err(setup_error)? else { return Ok(()) };
    keys.ring()
        .check_operator()
        .map_err(|reason| CommandError::new(exit::USAGE, format!("--keys: {reason}")))
}

impl AdminEnvironment {
    /// Reads the config file that the options name. With `yes`, the command asks for no confirmation.
    pub fn open(args: &StatusArgs, yes: bool) -> Result<Self, CliError> {
        let config = config_with(&args.config, args.keys.as_ref())?;
        Ok(Self::new(config, Duration::from_millis(args.timeout_ms), yes))
    }

    /// Creates the environment of a command that changes the cluster or gives advice, and therefore waits for
    /// busy replicas. `wait` is the usual timeout for each reply, and `yes` skips all confirmations.
    pub fn new(config: Config, wait: Duration, yes: bool) -> Self {
        Self { waits_for_busy: true, yes, ..Self::for_listing(config, wait) }
    }

    /// Creates the environment of a command that only shows who answers within `wait`.
    pub fn for_listing(mut config: Config, wait: Duration) -> Self {
        Self {
            members_file: MembersFile::open(&mut config),
            config,
            wait,
            waits_for_busy: false,
            given_up: BTreeSet::new(),
            has_late_answers: false,
            yes: false,
            began: Instant::now(),
            link: None,
        }
    }
}

impl Environment for AdminEnvironment {
    fn config(&self) -> &Config {
        &self.config
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn sleep(&mut self, time: Duration) {
        thread::sleep(time);
    }

    fn describe(&mut self, view_builder: &mut ClusterViewBuilder) {
        let keys = self.config.key_file.as_deref();
        settings::build_cluster_view(view_builder, keys, self.wait);
        if self.waits_for_busy {
            self.has_late_answers |=
                settings::wait_for_busy_replicas(view_builder, keys, self.wait, &mut self.given_up);
        }

        if let (Some(file), Some(configuration)) =
            (&mut self.members_file, view_builder.configuration())
        {
            file.remember(configuration);
        }
    }

    fn ask(
        &mut self,
        view: &ClusterView,
        to: MemberName,
        request: ConfigurationRequest,
    ) -> Result<Option<ConfigurationReply>, CommandError> {
        let Some(address) = locate(view.address_of(to)) else { return Ok(None) };
        let link = match self.link.take() {
            Some(link) if link.reaches(address) => link,
            _ => Link::open(&view.settings, address)?,
        };

        // A busy member would only get the same request again, and its refusal would go unnoticed.
        let wait = if self.has_late_answers { self.wait.max(BUSY_TIMEOUT) } else { self.wait };
        Ok(self.link.insert(link).ask(address, request, wait))
    }

    fn tell(&mut self, text: &str) {
        eprintln!("{text}");
    }

    fn confirm(&mut self, question: &str) -> Result<(), &'static str> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err("add --yes to accept this loss");
        }

        eprintln!("{question} [yes/no]");
        let mut answer = String::new();
        let is_read = io::stdin().read_line(&mut answer).is_ok();
        if is_read && ["y", "yes"].contains(&answer.trim()) {
            Ok(())
        } else {
            Err("the answer was not `yes`")
        }
    }
}

impl From<CommandError> for CliError {
    fn from(error: CommandError) -> Self {
        Self::new(error.code, error.message)
    }
}

/// A socket with the operator's key.
struct Link {
    transport: ReplicaTransport,
    codec: Codec,
}

impl Link {
    fn open(settings: &Config, to: SocketAddr) -> Result<Self, CommandError> {
        check_keys(settings)?;
        let own: IpAddr = match to.ip() {
            ip if ip.is_loopback() => ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let transport = replica_options(settings, ReplicaId::READ_REPLICA)
            .and_then(|options| ReplicaTransport::bind((own, 0).into(), options))
            .map_err(setup_error)?;

        // The messages are the same for every service, so any one will do.
        Ok(Self { transport, codec: settings.codec(ServiceVTable::for_service::<Counter>()) })
    }

    /// Returns whether this socket is bound to the right kind of address to send to `to`.
    fn reaches(&self, to: SocketAddr) -> bool {
        let own = self.transport.address();
        own.is_ipv6() == to.is_ipv6() && own.ip().is_loopback() == to.ip().is_loopback()
    }

    /// Sends a request. Returns `None` if that fails, or if no reply arrives within `wait`.
    fn ask(
        &mut self,
        to: SocketAddr,
        request: ConfigurationRequest,
        wait: Duration,
    ) -> Option<ConfigurationReply> {
        let request = Packet::ConfigurationRequest(request);
        let bytes = self.codec.encode(Sender::Replica(ReplicaId::READ_REPLICA), &request);
        self.transport.send(to.into(), bytes.expect("the request is short")).ok()?;

        let deadline = Instant::now() + wait;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            if let Ok(Some((_, bytes))) = self.transport.receive(left)
                && let Ok((_, Packet::ConfigurationReply(reply))) =
                    self.codec.decode_untrusted(&bytes)
            {
                return Some(reply);
            }
        }
        None
    }
}

fn setup_error(error: io::Error) -> CommandError {
    CommandError::new(exit::USAGE, format!("cannot request a reconfiguration: {error}"))
}
