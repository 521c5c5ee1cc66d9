//! Describes a model: a small cluster, the requests of its clients, the possible faults, and the expected
//! result. `catalogue/mod.rs` lists the models, and `system.rs` hands one to the model checker.
//!
//! A run has two phases. First the search injects faults and tries every order of events. Then, from each
//! reached state, *the faults end*: all messages arrive and all timers fire, and the cluster must converge.
//! Several bounds apply only to the first phase.
//!
//! [`DEFAULTS`] has the default of each field. Consensus orders a *forced* update among the other ordered
//! updates, and an *immediate* one among all updates. *Ghost state* is information that only properties read.

pub use crate::application::ServiceKind;
use crate::{
    application::{BankAction, TAGS_MAX, Tag, Tags, operation},
    node::{ChangeRole, ClientAction, Clock, ModelClient, ModelReplica, Node, PermanentFault},
    properties::{self, AVAILABILITY, CAUSAL_HISTORIES, PROPERTIES, Property, QUORUM_PROGRESS},
    reconfiguration::{Changes, ConfigurationChange},
    view::Constants,
};
use chinwag_models::seeded_bugs::{DriverBug, Expected, SeededBug, Variant};
use chinwag_proto::{
    causal::{ClientId, FrontEnd, ReplicaId, Routing, Timestamp},
    membership::Membership,
    node::{Limits, ReplicaNode},
    service::Order,
};

/// The replicas that clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaChoice {
    /// Each request and each retry can go to any replica. The search tries all choices.
    Any,
    /// Client `i` starts with the `i`-th of these and tries the next replica after a timeout.
    Home(&'static [u16]),
    /// Client `i` sends its `n`-th request to the `n`-th replica of the `i`-th route, every time.
    Route(&'static [&'static [u16]]),
}

/// The links along which replicas send gossip without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    /// Each replica sends gossip to all others.
    Mesh,
    /// Each replica sends gossip to the next one, which relays it.
    Ring,
    /// Gossip travels only along these links, given as sender and receiver. This is a permanent partition, so
    /// the replicas need not become equal.
    Only(&'static [(u16, u16)]),
}

/// The faults of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkModel {
    /// Each message arrives at most once, in any order, at any time or never. Equal messages in flight count
    /// as one.
    Reorders,
    /// Like `Reorders`, but equal messages count separately: a request that is sent twice can arrive twice,
    /// at any replicas. Any copy may be lost.
    CountsCopies,
    /// Requests and replies can arrive any number of times, but always at their first receiver. Gossip
    /// arrives at most once, and any message can be lost. Do not use this with clients that retry, because a
    /// retry would look like a duplicate.
    DuplicatesToSameReplica,
    /// Like `Reorders`, but losing a message is an explicit step that removes it from the network.
    Lossy,
    /// Requests and replies may arrive any number of times, gossip once at most.
    DuplicatesRequests,
    /// Every message may arrive any number of times, in any order, at any time or never.
    DuplicatesAll,
}

/// The way in which a replica starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// The replica serves immediately, without asking its peers.
    AtOnce,
    /// The replica first asks its peers whether it has lost state.
    Handshake,
    /// Like `Handshake`, and the first replica can start from an old copy of its disk. It may then stop
    /// forever, so the properties at the end of a run are not checked.
    OldCopy,
}

/// The expected result of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedVerdict {
    /// Every property holds.
    Holds,
    /// This property is violated. The model shows a limit of the protocol.
    Violated(&'static str),
}

/// Models with more states than this are in the tier [`Tier::Deep`], unless they have a fixed tier.
pub const SMALL_STATES_MAX: u64 = 200_000;

/// The cheapest command that searches a model. Each tier includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// `check-all`: the small models, and the generated ones of [`crate::pairs`].
    Default,
    /// `check-all --deep`: models that take seconds, or up to a minute.
    Deep,
    /// `check-all --all`: models that take minutes and gigabytes.
    All,
}

impl Tier {
    /// Returns the printed name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Deep => "deep",
            Self::All => "all",
        }
    }
}

/// A group of models, which share one line in the output of `check-all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Causal updates without faults.
    Causal,
    /// Causal updates with loss, duplicates, retries or crashes.
    Faults,
    /// Joins, leaves, removals and restores.
    Reconfiguration,
    /// A read replica, with its polls and snapshots.
    ReadReplicas,
    /// The startup handshake, in which a replica asks its peers whether it has lost state.
    Handshake,
    /// Forced updates.
    Forced,
    /// Immediate updates.
    Immediate,
    /// Ordered updates while a minority of the replicas stays down.
    Outage,
    /// The store with expiry, leases, conditions, batches and [checked updates](Model::checks_updates).
    Store,
    /// Subscriptions, `Service::settled`, and replies that wait until several replicas have the update.
    Observed,
    /// The generated models: see [`crate::pairs`].
    Pairs,
}

impl Family {
    /// Returns the printed name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Causal => "causal updates",
            Self::Faults => "loss, duplicates, crashes",
            Self::Reconfiguration => "reconfiguration",
            Self::ReadReplicas => "read replicas",
            Self::Handshake => "restarts and old copies",
            Self::Forced => "forced updates",
            Self::Immediate => "immediate updates",
            Self::Outage => "a minority stays down",
            Self::Store => "the store",
            Self::Observed => "feed, settled, held replies",
            Self::Pairs => "pairs of features",
        }
    }
}

/// A system with bounds, and the expected result.
#[derive(Clone, Debug)]
pub struct Model {
    /// The name of the model on the command line.
    pub name: &'static str,
    /// Why the model is in the catalogue.
    pub purpose: &'static str,
    /// The number of founding members.
    pub replicas: u16,
    /// Whether a read replica follows the members. Its node number comes right after theirs.
    pub has_read_replica: bool,
    /// The requests of each client: `u` update, `i` independent update, `q` query, `a` query without
    /// waiting for the answer, `t0` tell client 0, `w` wait for a message.
    pub scripts: &'static [&'static str],
    /// The replicas that clients use.
    pub replica_choice: ReplicaChoice,
    /// The number of replicas to which a client sends each update concurrently.
    pub copies: u16,
    /// How often each client may time out.
    pub retries: u8,
    /// Whether a client gives up if a few retries after the last fault get no reply. An `outage` implies
    /// this.
    pub gives_up: bool,
    /// How often each client loses its state and starts again.
    pub restarts: u8,
    /// The reconfigurations.
    pub changes: Changes,
    /// The replica ids that have an entry in timestamps, but belong to no member.
    pub absent: &'static [u16],
    /// Limits the leader changes before the faults end: a follower times out only while the round number of
    /// its consensus view is below this value.
    pub views: u8,
    /// Whether a replica without a request of its own also replaces a leader before the faults end.
    pub takeovers: bool,
    /// Links that lose every message, as sender and receiver.
    pub broken_links: &'static [(u16, u16)],
    /// Whether the network loses every request that a replica forwards to its leader. Each leader then
    /// orders only the requests of its own clients, which keeps a model with three leaders small.
    pub loses_forwards: bool,
    /// Replicas that stop forever at any moment, at the latest when the other faults end. They must be a
    /// minority.
    pub outage: &'static [u16],
    /// Whether timers send gossip only after the last fault. This keeps models of consensus small.
    pub late_gossip: bool,
    /// How many replicas must have an update before its client gets the reply.
    pub ack_replicas: u16,
    /// Whether each replica keeps a feed for subscribers.
    pub subscribers: bool,
    /// How often each replica may crash. Replicas without an entry never crash.
    pub crashes: &'static [u8],
    /// How often the clock of each replica advances before the faults end. If the list is empty, no time
    /// passes afterwards either.
    pub clock_steps: &'static [u8],
    /// The times by which a clock can advance in one step, in milliseconds.
    pub elapsed_ms: &'static [u16],
    /// The way in which a replica starts again.
    pub restart: Restart,
    /// The faults of the network.
    pub network: NetworkModel,
    /// The gossip partners.
    pub links: Links,
    /// The number of updates after which gossip is sent immediately (`G` in the paper), or 0.
    pub batch: u32,
    /// Whether replicas request missing updates, as servers do. Turn it off only to keep a model small.
    pub pulls: bool,
    /// Whether gossip carries timestamp tables, as it does between servers. Turn it off only to keep a model
    /// small. See also [`Model::has_relays`].
    pub relays: bool,
    /// Maximum number of records in one message. Longer gossip is split into fragments.
    pub records_per_gossip_max: usize,
    /// The limits for blocked requests and message sizes.
    pub limits: Limits,
    /// The service.
    pub service: ServiceKind,
    /// Whether clients send *checked updates*, which a replica refuses if their key has a value that the
    /// client has not seen. Do not combine this with reconfiguration, `ack_replicas > 1` or client restarts,
    /// because those steps do not attach the header that the check needs.
    pub checks_updates: bool,
    /// Whether the last client falsely claims, from the start, to have seen the first update of `rm0`.
    pub forges_dependencies: bool,
    /// Whether the *step properties* are checked, which relate the states before and after each step. Turning
    /// them off lets the search follow a seeded bug to its more serious consequences.
    pub step_properties: bool,
    /// Whether *trials* run: extra inputs that are tried on a clone of a replica, without adding states to
    /// the search. They count as step properties.
    pub trials: bool,
    /// Whether the invariants are also checked at the end of the fault-free phase. Nodes remember violated
    /// step properties, so this covers every step of that phase.
    pub final_invariants: bool,
    /// The number of states after which the search ends, for a generated model.
    pub states_max: Option<u64>,
    /// Whether clients record what they observe, for the consistency check in `histories.rs`.
    pub histories: bool,
    /// Whether ghost state records that a late duplicate was refused.
    pub tracks_late_duplicates: bool,
    /// Whether a reply reaches its waiting client immediately. This reduces the number of states, but is
    /// sound only if [`Model::may_be_eager`] holds.
    pub eager: bool,
    /// The tier, if it does not follow from the expected number of states.
    pub fixed_tier: Option<Tier>,
    /// The expected result.
    pub expected: ExpectedVerdict,
    /// The number of unique states and the depth that the exhaustive search must report.
    pub expected_size: (u64, usize),
}

/// The defaults of the catalogue: two replicas with the settings of a server, and no faults.
pub const DEFAULTS: Model = Model {
    name: "",
    purpose: "",
    replicas: 2,
    has_read_replica: false,
    scripts: &[],
    replica_choice: ReplicaChoice::Any,
    copies: 1,
    retries: 0,
    gives_up: false,
    restarts: 0,
    changes: Changes::NONE,
    absent: &[],
    views: 1,
    takeovers: false,
    broken_links: &[],
    loses_forwards: false,
    outage: &[],
    late_gossip: false,
    ack_replicas: 1,
    subscribers: false,
    crashes: &[],
    clock_steps: &[],
    elapsed_ms: &[],
    restart: Restart::AtOnce,
    network: NetworkModel::Reorders,
    links: Links::Mesh,
    batch: 0,
    pulls: true,
    relays: true,
    records_per_gossip_max: usize::MAX,
    limits: Limits::STANDARD,
    service: ServiceKind::Transcript,
    checks_updates: false,
    forges_dependencies: false,
    step_properties: true,
    trials: false,
    final_invariants: true,
    states_max: None,
    histories: false,
    tracks_late_duplicates: false,
    eager: false,
    fixed_tier: None,
    expected: ExpectedVerdict::Holds,
    expected_size: (0, 0),
};

impl Model {
    /// Adapts the model to the search for a seeded bug. Step properties stay on only if one of them is
    /// expected to find the bug, because they would end the search before its consequences show.
    pub fn for_seeded_bug(&self, seeded_bug: &SeededBug) -> Model {
        let step_properties = match seeded_bug.expected {
            Expected::Killed { by, .. } => properties::is_step_property(by),
            Expected::Equivalent(_) => false,
        };
        // A seeded bug should be found where it occurs, and not at the end of a run.
        Model { step_properties, final_invariants: false, ..self.clone() }
    }

    /// Returns whether a search of this model judges the property. If not, it means nothing that the search
    /// finds no violation.
    pub fn judges(&self, property_name: &str) -> bool {
        if properties::is_step_property(property_name) && !self.step_properties {
            return false;
        }

        match property_name {
            CAUSAL_HISTORIES if !self.histories => false,
            QUORUM_PROGRESS if self.outage.is_empty() => false,
            // The property sees a reply before the model holds it back for replication.
            AVAILABILITY if self.ack_replicas > 1 => false,
            _ => {
                let row = PROPERTIES.iter().find(|property| property.name == property_name);
                !row.is_some_and(Property::needs_connected_replicas) || self.constants().connected
            }
        }
    }

    /// Returns the tier of the model.
    pub fn tier(&self) -> Tier {
        self.fixed_tier.unwrap_or(if self.is_small() { Tier::Default } else { Tier::Deep })
    }

    /// Returns whether the model is expected to have at most [`SMALL_STATES_MAX`] states.
    pub fn is_small(&self) -> bool {
        self.expected_size.0 <= SMALL_STATES_MAX
    }

    /// Returns whether the replicas relay their timestamp tables, which a ring always needs. Relaying is off
    /// if a replica stays partitioned or down: its peers would retransmit gossip until it had their records,
    /// so the run would never end.
    pub fn has_relays(&self) -> bool {
        let is_cut_off = matches!(self.links, Links::Only(_)) || !self.outage.is_empty();
        self.links == Links::Ring || self.relays && !is_cut_off
    }

    /// Returns the family of the model.
    pub fn family(&self) -> Family {
        let is_observed = self.subscribers
            || self.ack_replicas > 1
            || matches!(self.service, ServiceKind::Settling(_));
        let has_faults = self.network != NetworkModel::Reorders
            || !self.crashes.is_empty()
            || self.retries + self.restarts > 0
            || self.copies > 1;

        match self.service {
            _ if self.states_max.is_some() => Family::Pairs,
            ServiceKind::Store(_) => Family::Store,
            _ if !self.changes.is_empty() => Family::Reconfiguration,
            _ if self.has_read_replica => Family::ReadReplicas,
            _ if is_observed => Family::Observed,
            _ if !self.outage.is_empty() => Family::Outage,
            _ if self.restart != Restart::AtOnce => Family::Handshake,
            ServiceKind::Bank(actions) if actions.contains(&BankAction::Interest) => {
                Family::Immediate
            }
            ServiceKind::Bank(_) => Family::Forced,
            _ if has_faults => Family::Faults,
            _ => Family::Causal,
        }
    }

    /// Returns the model with one client for each script. Besides the letters of [`Model::scripts`], `f` is a
    /// forced update and `m` an immediate one. Either makes the service a bank account, unless it is
    /// [`ServiceKind::Settling`].
    ///
    /// # Errors
    ///
    /// If a script has an unknown letter or receiver, or there are more than [`TAGS_MAX`] updates.
    pub fn with_requests(self, clients: &[&str]) -> Result<Self, String> {
        let mut orders = Vec::new();
        for client in clients {
            let mut letters = client.chars();
            while let Some(letter) = letters.next() {
                let mut receiver = || letters.next().and_then(|digit| digit.to_digit(10));
                match letter {
                    'u' | 'i' => orders.push(Order::Causal),
                    'f' => orders.push(Order::Forced),
                    'm' => orders.push(Order::Immediate),
                    'q' | 'a' | 'w' => {}
                    't' if receiver().is_some_and(|to| (to as usize) < clients.len()) => {}
                    't' => return Err(format!("in `{client}`, `t` needs the number of a client")),
                    _ => {
                        return Err(format!(
                            "`{letter}` is no request: use u, i, f, m, q, a, t or w"
                        ));
                    }
                }
            }
        }

        if orders.len() > TAGS_MAX {
            return Err(format!("there are {} updates, and {TAGS_MAX} are allowed", orders.len()));
        }

        let service = match self.service {
            ServiceKind::Settling(_) => ServiceKind::Settling(orders.leak()),
            _ if orders.iter().any(|order| *order != Order::Causal) => ServiceKind::Bank(
                orders.into_iter().map(BankAction::from).collect::<Vec<_>>().leak(),
            ),
            service => service,
        };
        let scripts = clients.iter().map(|client| &*client.replace(['f', 'm'], "u").leak());
        Ok(Self { scripts: scripts.collect::<Vec<_>>().leak(), service, ..self })
    }

    /// Returns the members of the cluster.
    pub fn membership(&self) -> Membership {
        let absent = self.absent.iter().fold(0, |bits, entry| bits | 1 << entry);
        Membership { replicas: self.replicas, absent, lost: 0 }
    }

    /// Returns the replicas that the clients know: the members, the read replica, and the replicas that join.
    pub fn membership_for_clients(&self) -> Membership {
        let membership = self.membership();
        let replicas = membership.replicas + u16::from(self.has_read_replica);
        match self.changes.joins() {
            0 => Membership { replicas, ..membership },
            joins => Membership::new(replicas + joins),
        }
    }

    /// Returns the constants for the properties.
    pub fn constants(&self) -> Constants {
        let updates =
            self.client_scripts().into_iter().flatten().filter_map(|action| match action {
                ClientAction::Update(tag) | ClientAction::Independent(tag) => Some(tag),
                _ => None,
            });
        let updates: Tags = updates.collect();

        let connected = !matches!(self.links, Links::Only(_))
            && self.outage.is_empty()
            && self.restart != Restart::OldCopy;
        // The naive bank's updates do not commute, and a `Settling` value holds state that may differ between
        // replicas with the same updates.
        let commutative =
            !matches!(self.service, ServiceKind::NaiveBank | ServiceKind::Settling(_));

        Constants {
            membership: self.membership(),
            honest_clients: !self.forges_dependencies,
            connected,
            commutative,
            updates,
            step_properties: self.step_properties && self.changes.is_empty(),
            outage: !self.outage.is_empty(),
            durable_fields: self.step_properties,
        }
    }

    /// Returns whether a client keeps retrying after the last fault, beyond its budget of `retries`. Without
    /// loss and refusals that is unnecessary, because the reply will arrive.
    pub fn retries_forever(&self) -> bool {
        let may_wait_in_vain = self.retries > 0 || self.forges_dependencies || self.restarts > 0;
        // A replica refuses requests beyond a limit, and a read replica drops its blocked queries when it
        // installs a snapshot.
        let may_be_refused = self.limits != Limits::STANDARD || self.has_read_replica;

        self.network != NetworkModel::Reorders
            || !self.crashes.is_empty()
            || !self.outage.is_empty()
            || !self.changes.is_empty()
            || may_wait_in_vain
            || may_be_refused
    }

    /// Creates the nodes: replicas first, then clients.
    pub fn nodes(&self, variant: Variant) -> Vec<Node> {
        let replica_ids = self.membership_for_clients().entries();
        let replicas = replica_ids.map(|id| Node::Replica(self.replica_node(id, variant)));
        let scripts = self.client_scripts().into_iter().enumerate();
        let clients =
            scripts.map(|(i, script)| Node::Client(self.client_node(i, script, variant.driver)));
        replicas.chain(clients).collect()
    }

    fn replica_node(&self, id: ReplicaId, variant: Variant) -> ModelReplica {
        let fault = if self.absent.contains(&id.0) {
            PermanentFault::Removed
        } else if self.outage.contains(&id.0)
            || self.changes.contains(ConfigurationChange::Lose(id.0))
        {
            PermanentFault::Failing
        } else if self.restart == Restart::OldCopy && id == ReplicaId(0) {
            PermanentFault::OldCopy
        } else {
            PermanentFault::None
        };

        let membership = self.membership();
        // A read replica has no timestamp entry, so `id` is only its address in the model.
        let is_read_replica = id.0 >= membership.replicas;
        let mut node = ReplicaNode::new(
            if is_read_replica { ReplicaId::READ_REPLICA } else { id },
            membership,
        )
        .with_rules(variant.rules);

        if self.links == Links::Ring && !is_read_replica {
            node.partners = vec![ReplicaId((id.0 + 1) % self.replicas)];
        }
        if let Links::Only(links) = self.links {
            let own = links.iter().filter(|(from, _)| *from == id.0);
            node.partners = own.map(|(_, to)| ReplicaId(*to)).collect();
        }

        node.batch = self.batch;
        node.limits = self.limits;
        if !self.outage.is_empty() && !self.outage.contains(&id.0) {
            // After the last fault, all timers fire equally often. A leader that waits for a stopped replica
            // to prepare for an immediate update would be replaced before its second attempt, so it must give
            // up after the first.
            node.limits.barrier_tries = 1;
        }
        node.pulls &= self.pulls;
        node.reports_leaves = self.ack_replicas > 1;
        node.relays &= self.has_relays();

        ModelReplica {
            node,
            crashes: self.crashes.get(id.index()).copied().unwrap_or(0),
            clock: (!self.clock_steps.is_empty()).then(|| Clock {
                steps: self.clock_steps.get(id.index()).copied().unwrap_or(0),
                elapsed_ms: self.elapsed_ms,
            }),
            records_per_gossip_max: self.records_per_gossip_max,
            tracks_late_duplicates: self.tracks_late_duplicates,
            driver: variant.driver,
            fault,
            trials: self.step_properties && self.trials,
            ack_replicas: self.ack_replicas,
            subscribers: self.subscribers,
            handshakes: self.restart != Restart::AtOnce && !is_read_replica,
            has_read_replica: self.has_read_replica || self.changes.joins() > 0,
            changes: (!self.changes.is_empty()).then(|| ChangeRole {
                changes: self.changes,
                node_index: id.0,
                node_count: self.membership_for_clients().replicas,
            }),
            step_properties: self.step_properties,
        }
    }

    fn client_node(
        &self,
        index: usize,
        script: Vec<ClientAction>,
        driver: DriverBug,
    ) -> ModelClient {
        let routing = match self.replica_choice {
            ReplicaChoice::Any | ReplicaChoice::Route(_) => Routing::Any,
            ReplicaChoice::Home(homes) => Routing::Home(ReplicaId(homes[index])),
        };
        let mut node =
            FrontEnd::new(ClientId(index as u64), 0, self.membership_for_clients(), routing);
        node.copies = self.copies;
        node.limits = self.limits;

        let forges = self.forges_dependencies && index + 1 == self.scripts.len();
        let seen = if forges {
            self.membership().zero().with(ReplicaId(0), 1)
        } else {
            Timestamp::zero(self.replicas.into())
        };

        let route = match self.replica_choice {
            ReplicaChoice::Route(routes) => Some(routes[index]),
            ReplicaChoice::Any | ReplicaChoice::Home(_) => None,
        };
        let bug = if let DriverBug::Store(bug) = driver { Some(bug) } else { None };

        ModelClient {
            node,
            script,
            route,
            retries: self.retries,
            restarts: self.restarts,
            seen,
            op: operation(self.service, bug),
            keeps_history: self.histories,
            checks_updates: self.checks_updates,
            gives_up: self.gives_up || !self.outage.is_empty(),
            driver,
            step_properties: self.step_properties,
        }
    }

    /// Returns whether it is sound to deliver awaited replies immediately. Each request must be sent only
    /// once. Otherwise the order of two replies matters, and the reduction hides violations, as
    /// `tests/reductions.rs` shows.
    pub fn may_be_eager(&self) -> bool {
        let one_copy = self.copies == 1 && self.retries == 0 && self.restarts == 0;
        one_copy
            && !self.has_read_replica
            && self.changes.is_empty()
            && self.network == NetworkModel::Reorders
            && self.crashes.is_empty()
    }

    /// Parses the scripts, and gives the updates consecutive tags.
    pub fn client_scripts(&self) -> Vec<Vec<ClientAction>> {
        let mut tag = 0;
        let mut next = || {
            tag += 1;
            tag - 1
        };
        self.scripts.iter().map(|script| parse_script(script, &mut next)).collect()
    }
}

fn parse_script(script: &str, next: &mut impl FnMut() -> Tag) -> Vec<ClientAction> {
    let mut actions = Vec::new();
    let mut letters = script.chars();
    while let Some(letter) = letters.next() {
        actions.push(match letter {
            'u' => ClientAction::Update(next()),
            'i' => ClientAction::Independent(next()),
            'q' => ClientAction::Query,
            'a' => ClientAction::AsyncQuery,
            'w' => ClientAction::Wait,
            't' => {
                let to = letters.next().and_then(|digit| digit.to_digit(10));
                ClientAction::Tell(to.expect("a script names the receiving client").into())
            }
            other => panic!("a script has no letter {other:?}"),
        });
    }
    actions
}
