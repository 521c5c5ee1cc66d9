//! A plan is the complete input of a simulated run: settings, operations of clients, and faults.
//!
//! A plan is generated from a seed, or parsed from its text form. The simulator prints a failing plan in that
//! form, so that you can edit and replay it.
//!
//! [`fault`] lists the kinds of fault, [`generate`] makes a plan from a seed, [`shrink`] reduces a failing
//! one, and `text.rs` has the text form. An *end-to-end* run has HTTP users and an operator: see
//! `end_to_end/mod.rs`.

pub mod fault;
pub mod generate;
pub mod shrink;
mod text;

use crate::plan::fault::{Fault, Kind, PlannedFault};
use chinwag_model_catalogue::{
    application::{
        BankAction::{Deposit, Interest, Withdraw},
        TAGS_MAX,
    },
    model::ServiceKind,
};

/// The largest number of lines in the text of a plan.
pub const LINES_MAX: usize = 100_000;

/// A bank account whose updates cycle through deposits and withdrawals.
pub const BANK: ServiceKind = ServiceKind::Bank(&[Deposit, Withdraw, Deposit, Withdraw, Withdraw]);

/// A bank account that also pays interest.
pub const INTEREST: ServiceKind =
    ServiceKind::Bank(&[Deposit, Withdraw, Deposit, Interest, Withdraw, Withdraw, Withdraw]);

/// The store, with keys that expire, conditions and batches. Only end-to-end runs have it.
pub const STORE: ServiceKind = ServiceKind::Store(&[]);

/// The largest number of replicas.
pub const REPLICAS_MAX: u16 = 9;

/// The largest number of clients.
pub const CLIENTS_MAX: u16 = 12;

/// The largest number of HTTP servers.
pub const GATEWAYS_MAX: u16 = 3;

/// Marks the start of the plan in the simulator's output. The parser skips all lines before it, so the whole
/// output of a failing run can serve as a plan file.
pub const PLAN_BEGINS: &str = "# the plan";

/// The largest time and duration, in milliseconds: one day.
pub const MILLISECONDS_MAX: u64 = 86_400_000;

/// The complete input of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of the network and of power losses.
    pub seed: u64,
    /// The numeric settings: see [`Settings::NAMES`].
    pub settings: Settings,
    /// The service that is replicated.
    pub service: ServiceKind,
    /// The operations of clients, by time.
    pub operations: Vec<Operation>,
    /// The faults, by time.
    pub faults: Vec<PlannedFault>,
}

macro_rules! settings {
    ($($(#[$doc:meta])* $name:ident: $least:literal..=$most:literal;)*) => {
        /// The numeric settings of a plan.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Settings { $($(#[$doc])* pub $name: u64,)* }

        impl Settings {
            /// The names of the settings, each with its smallest and largest value.
            pub const NAMES: &[(&str, u64, u64)] = &[$((stringify!($name), $least, $most),)*];

            /// Returns all settings, in the order of the names.
            pub fn all(&mut self) -> Vec<&mut u64> { vec![$(&mut self.$name,)*] }
        }
    };
}

settings! {
    /// The number of replicas.
    replicas: 1..=9;
    /// The number of clients.
    clients: 1..=12;
    /// The number of replicas to which a client sends each update concurrently.
    copies: 1..=3;
    /// Gossip is also sent after this many updates. If zero, only the timer sends it.
    batch: 0..=64;
    /// The number of replicas that must hold an update before its client gets the reply.
    ack_replicas: 1..=9;
    /// The end of all faults, in milliseconds.
    faults_end_ms: 0..=86_400_000;
    /// The bandwidth of each connection, in kB/s. If zero, there are no connections, and each message is
    /// delayed or lost independently.
    rate: 0..=1_000_000;
    /// The share of messages that are lost, in thousandths. A connection retransmits them.
    loss: 0..=1000;
    /// The share of messages that arrive twice, in thousandths.
    duplicate: 0..=1000;
    /// The share of messages that arrive again much later, in thousandths.
    late: 0..=1000;
    /// The longest delay of a `late` message, in milliseconds. The shortest is a quarter of it.
    late_ms: 0..=240_000;
    /// The share of messages that are corrupted or truncated, in thousandths.
    corrupt: 0..=1000;
    /// The share of messages that take up to a hundred times as long as others, in thousandths.
    outlier: 0..=1000;
    /// The longest delay of an ordinary message or of a connection, in milliseconds.
    delay_ms: 1..=10_000;
    /// The largest number of records in a fragment of gossip. If zero, as many as fit.
    fragment: 0..=64;
    /// After how many ordered updates of its own clients a member takes over from a distant leader. If zero,
    /// as many as in a real server, which few runs reach.
    lead_score: 0..=64;
    /// The interval in seconds at which the members of an end-to-end run compare their values. If zero, they
    /// never do.
    audit_s: 0..=3_600;
    /// The number of HTTP servers. If it is not zero, the run is end-to-end, and its clients use the HTTP
    /// API.
    gateways: 0..=3;
    /// The number of subscribers in an end-to-end run.
    subscribers: 0..=3;
    /// The number of further machines in an end-to-end run, for read replicas and new members.
    spares: 0..=7;
    /// How many records members keep for an absent member, in an end-to-end run. If it is not zero, the retry
    /// window, after which request identifiers can expire, also shrinks to one second.
    backlog: 0..=100_000;
    /// The duration of leases and of keys that expire, in milliseconds.
    lease_ms: 0..=600_000;
    /// The number of programs that compete for a lock in the store.
    holders: 0..=3;
    /// The number of HTTP servers that run inside a member, and reach the cluster only through that member.
    member_apis: 0..=3;
    /// Whether users of the store add to a counter, and write with old contexts of other sessions.
    counters: 0..=1;
    /// The number of programs that write to the store in bursts, each with a session of its own.
    writers: 0..=3;
    /// The number of programs whose tasks share one session, and so keep several requests open.
    shared_clients: 0..=3;
    /// If 1, an end-to-end run has some ordered (forced or immediate) updates, whatever its service is.
    ordered: 0..=1;
}

impl Settings {
    /// Returns the number of machines that can run a replica.
    pub fn machines(&self) -> u64 {
        self.replicas + self.spares
    }
}

/// An operation of a client at a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The time at which the operation begins, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The number of the client.
    pub client: u16,
    /// The operation.
    pub action: Action,
}

/// An operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The client sends an update.
    Update,
    /// The client sends an update that does not depend on its own outstanding updates.
    Independent,
    /// The client sends a query.
    Query,
    /// The client sends its timestamp to another client.
    Tell(u16),
    /// The client sends an update with a new idempotency key, and retries it at other servers.
    KeyedUpdate,
    /// The client sends another update with its last idempotency key.
    ReusedKey,
    /// The client sends an update with an edited session token.
    ForgedUpdate,
    /// The client sends a query that must reflect all acknowledged ordered updates.
    FreshQuery,
    /// The client forgets its session tokens.
    NewSession,
}

impl Action {
    /// Returns whether the action needs the HTTP API.
    fn is_end_to_end(self) -> bool {
        !matches!(self, Self::Update | Self::Independent | Self::Query | Self::Tell(_))
    }

    fn is_update(self) -> bool {
        !matches!(self, Self::Query | Self::Tell(_) | Self::FreshQuery | Self::NewSession)
    }
}

impl Plan {
    /// Returns the number of updates that the clients send.
    pub fn updates(&self) -> usize {
        self.operations.iter().filter(|operation| operation.action.is_update()).count()
    }

    /// Returns whether the clients use the HTTP API, and only their observations and the final data are
    /// checked.
    pub fn is_end_to_end(&self) -> bool {
        self.settings.gateways > 0
    }

    /// Checks that the settings, operations and faults fit together.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let Settings { replicas, clients, ack_replicas, .. } = self.settings;
        if ack_replicas > replicas {
            return Err("ack_replicas must not exceed replicas".into());
        }

        let names_unknown_client = |operation: &Operation| {
            let receiver = if let Action::Tell(to) = operation.action { to } else { 0 };
            u64::from(operation.client.max(receiver)) >= clients
        };
        if self.operations.iter().any(names_unknown_client) {
            return Err(format!("there are {clients} clients, from 0"));
        }

        if let Some(fault) = self.faults.iter().find(|fault| self.is_out_of_range(fault.fault)) {
            return Err(format!(
                "`{}` at {} ms has no valid target",
                fault.kind().name(),
                fault.at_ms
            ));
        }

        let Settings { rate, duplicate, late, corrupt, outlier, .. } = self.settings;
        if rate > 0 && duplicate + late + corrupt + outlier > 0 {
            return Err(
                "a connection has no `duplicate`, `late`, `corrupt` or `outlier`: set rate to 0"
                    .into(),
            );
        }
        if self.settings.audit_s == 0
            && self.faults.iter().any(|fault| fault.kind() == Kind::WrongValue)
        {
            return Err("only an audit finds a `wrong-value`: set audit_s to 1".into());
        }

        self.validate_kind_of_run()?;
        self.validate_connectivity()?;

        if !self.is_end_to_end() && self.updates() > TAGS_MAX {
            Err(format!("more than {TAGS_MAX} updates: set gateways to 1"))
        } else {
            Ok(())
        }
    }

    /// Returns whether a fault names a machine or client that does not exist, or would stop a clock.
    fn is_out_of_range(&self, fault: Fault) -> bool {
        let is_unknown = |machine: u16| u64::from(machine) >= self.settings.machines();
        let has_bad_field = match fault {
            Fault::OneWay { to, .. } | Fault::Clog { to, .. } | Fault::Move { to, .. } => {
                is_unknown(to)
            }
            Fault::Sever { peer, .. } => is_unknown(peer),
            Fault::Replace { old, .. } => is_unknown(old),
            Fault::Drift { speed_permille, .. } => speed_permille == 0,
            // Any gateway or subscriber is valid, because it is taken modulo their number.
            _ => false,
        };

        has_bad_field
            || fault.machine().is_some_and(is_unknown)
            || fault.client().is_some_and(|client| u64::from(client) >= self.settings.clients)
    }

    /// Checks that the plan uses only the settings, faults and operations that its kind of run can check.
    fn validate_kind_of_run(&self) -> Result<(), String> {
        let Settings { corrupt, subscribers, .. } = self.settings;
        let mut kinds = self.faults.iter().map(|fault| fault.kind());
        let Settings { spares, backlog, audit_s, lease_ms, holders, ordered, .. } = self.settings;
        if (self.service == STORE) != (lease_ms > 0) || holders > 0 && lease_ms == 0 {
            return Err(
                "`service store` and `lease_ms` need each other, and `holders` needs both".into()
            );
        }

        if !self.is_end_to_end() {
            let has_http = self.operations.iter().any(|operation| operation.action.is_end_to_end());
            let has_settings = subscribers + spares + backlog + audit_s + lease_ms + ordered > 0;
            if has_http || has_settings || kinds.any(Kind::is_end_to_end) {
                return Err(
                    "only an end-to-end run has these settings, operations and faults: set gateways to 1"
                        .into(),
                );
            }
        } else if let Some(kind) = kinds.find(|kind| kind.needs_checker()) {
            return Err(format!(
                "an end-to-end run has no fault `{}`: set gateways to 0",
                kind.name()
            ));
        } else if corrupt > 0 {
            return Err("an end-to-end run needs `corrupt 0`".into());
        }
        Ok(())
    }

    /// Checks that updates can reach all replicas, and be acknowledged, in spite of the severed links.
    fn validate_connectivity(&self) -> Result<(), String> {
        let severed: Vec<_> =
            self.faults.iter().filter(|fault| fault.kind() == Kind::Sever).collect();
        if severed.is_empty() {
            return Ok(());
        }
        if self.settings.ack_replicas > 1 {
            return Err(
                "severed links can block acknowledgements: leave out `fault .. sever`, or set \
                 ack_replicas to 1"
                    .into(),
            );
        }

        let replicas = self.settings.replicas as u16;
        let are_linked = |a: u16, b: u16| {
            let both = [Fault::Sever { machine: a, peer: b }, Fault::Sever { machine: b, peer: a }];
            !severed.iter().any(|planned| both.contains(&planned.fault))
        };
        let mut reached = vec![0];
        let mut next = 0;
        while let Some(&from) = reached.get(next) {
            next += 1;
            let new = (0..replicas).filter(|to| are_linked(from, *to) && !reached.contains(to));
            let new: Vec<_> = new.collect();
            reached.extend(new);
        }

        if reached.len() == usize::from(replicas) {
            Ok(())
        } else {
            Err("the severed links partition the cluster permanently: leave one of them out".into())
        }
    }
}
