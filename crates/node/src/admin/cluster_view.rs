//! Discovers the current members of a cluster, starting from the address of any replica.
//!
//! Each replica answers with a [`Description`] of itself and of the cluster configuration, which can name
//! further addresses to ask. The answers together form a [`ClusterView`]. They can come from different
//! *timelines*: each restore from a backup begins a new one, and replicas of the old one may still be
//! running.
//!
//! A short silence does not tell a dead replica from a busy one. So if a command would act on a silence, the
//! replica is asked again with a longer timeout: see [`ClusterViewBuilder::missing_answers`].

use super::{CommandError, EXIT_FAILED, EXIT_USAGE, Environment, back_off};
use crate::{
    config::Config,
    replica::{HEARTBEAT_INTERVAL, LOST_AFTER},
    wire::{Description, LinkError},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{Configuration, MemberName, Timeline},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    path::Path,
};
use tracing::debug;

/// The descriptions that the replicas of one cluster have given at about the same time.
#[derive(Clone)]
pub struct ClusterView {
    /// The shared settings, with the key ring of the caller.
    pub settings: Config,
    /// The newest configuration that a replica knows.
    pub configuration: Configuration,
    /// The address and the description of each replica that has answered.
    answers: Vec<(String, Description)>,
    /// The addresses at which a replica is running but has given no usable answer.
    obstacles: BTreeMap<String, Obstacle>,
    /// The name or address of the member that the command is about, if any.
    subject: Option<String>,
}

/// The reason why a running replica has given no usable answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The replica is waiting for its disk.
    #[error("{}", LinkError::SlowDisk)]
    SlowDisk,
    /// The replica has accepted a connection, but has not answered in time.
    #[error("{}", LinkError::Busy)]
    Busy,
    /// The replica rejects the key of this command, or belongs to another cluster.
    #[error("{0}")]
    Refusal(String),
}

/// Collects the answers for a [`ClusterView`], and tells its caller which addresses to ask next.
pub struct ClusterViewBuilder {
    config: Config,
    /// The addresses that are still to be asked, unless they were asked before.
    unasked: Vec<String>,
    asked: BTreeSet<String>,
    /// Whether to wait for further addresses after all members have answered.
    awaits_all: bool,
    /// The name or address of the member that the command is about, if any.
    subject: Option<String>,
    /// The addresses of the read replicas whose updates the command compares with those of the members.
    read_replicas: BTreeSet<String>,
    /// Whether the builder waits only for its [missing answers](Self::missing_answers).
    is_asking_again: bool,
    /// The number of requests that were answered or have failed.
    finished_count: usize,
    view: Option<ClusterView>,
    /// The last error that was neither a timeout nor a refusal.
    problem: Option<String>,
    obstacles: BTreeMap<String, Obstacle>,
}

impl ClusterView {
    /// Asks the addresses in the config file, and the members that their answers name. Fails if no replica of
    /// this cluster answers.
    pub fn fetch(env: &mut dyn Environment) -> Result<Self, CommandError> {
        ClusterViewBuilder::new(env.config().clone(), /* awaits_all */ false).run(env, Vec::new())
    }

    /// Works like [`ClusterView::fetch`], but also waits for addresses that do not belong to a current
    /// member.
    pub fn fetch_from_all(env: &mut dyn Environment) -> Result<Self, CommandError> {
        ClusterViewBuilder::new(env.config().clone(), /* awaits_all */ true).run(env, Vec::new())
    }

    /// Works like [`ClusterView::fetch_from_all`], for a command that needs the answer of the member with
    /// this name or address, even if the others form a quorum.
    pub fn fetch_about(env: &mut dyn Environment, member: &str) -> Result<Self, CommandError> {
        let builder = ClusterViewBuilder::new(env.config().clone(), /* awaits_all */ true);
        ClusterViewBuilder { subject: Some(member.into()), ..builder }.run(env, Vec::new())
    }

    /// Returns a warning for each replica that acts as a member outside the newest configuration, for example
    /// after a second restore. The operator must step in, because that replica may never learn of the newest
    /// configuration from a peer.
    pub fn split_brain_warnings(&self) -> Vec<String> {
        let is_foreign = |answer: &Description| {
            let Some(name) = answer.configuration.name_of(answer.replica) else { return false };
            let directory =
                |configuration: &Configuration| configuration.entries[name.id.index()].directory;
            let is_member = self.members().contains(&name)
                && directory(&answer.configuration) == directory(&self.configuration);
            !answer.is_leaving
                && (answer.configuration.timeline() != self.configuration.timeline() || !is_member)
        };

        let report = |(address, _): &(String, _)| {
            format!(
                "the replica at {address} serves as a member of another cluster or timeline than {}. Stop \
                 the side that you want to abandon, and let its replicas --join the other one with empty \
                 directories",
                self.describe_members()
            )
        };

        self.answers.iter().filter(|(_, answer)| is_foreign(answer)).map(report).collect()
    }

    /// Fails if members of two clusters or timelines answer, because a command could change the wrong one.
    pub fn check_one_cluster(&self) -> Result<(), CommandError> {
        let mut members =
            self.answers.iter().filter(|(_, answer)| answer.replica != ReplicaId::READ_REPLICA);
        let Some((at, one)) = members.next() else { return Ok(()) };
        let is_foreign = |other: &Description| {
            other.cluster != one.cluster
                || other.configuration.timeline() != one.configuration.timeline()
        };
        let Some((other_at, other)) = members.find(|(_, other)| is_foreign(other)) else {
            return Ok(());
        };

        // Describe each side by its members. Update counts would mislead, because a restore makes them jump.
        let describe = |side: &Description, rival: &Description| {
            let members = side.configuration.members().count();
            let is_later = side.configuration.timeline() > rival.configuration.timeline();
            let origin = if is_later { ", begun by a later restore" } else { "" };
            format!("{} of {members} members in contact{origin}", side.heard.len() + 1)
        };
        let reason = format!(
            "{at} ({}) serves another cluster or timeline than {other_at} ({}). Stop the side that you want \
             to abandon, and keep its data directories. Then replace its replicas with empty ones that \
             --join",
            describe(one, other),
            describe(other, one)
        );
        Err(CommandError::new(EXIT_FAILED, reason))
    }

    /// Returns whether a read replica or a new replica has answered at the address of a silent member.
    pub fn is_displaced(&self, name: MemberName) -> bool {
        self.members().contains(&name)
            && self.answers.iter().any(|(at, answer)| {
                at == self.address_of(name) && answer.replica == ReplicaId::READ_REPLICA
            })
    }

    /// Fetches the cluster view again, and keeps the old one if that fails. It also asks the members found so
    /// far, so it works after those in the config file have left.
    pub(super) fn refresh(&mut self, env: &mut dyn Environment) {
        let mut builder =
            ClusterViewBuilder::new(env.config().clone(), /* awaits_all */ false);
        builder.subject.clone_from(&self.subject);

        // The replicas that answer now can be behind those that answered before.
        if let Ok(next) = builder.run(env, self.addresses())
            && !self.configuration.is_after(&next.configuration)
        {
            *self = next;
        }
    }

    /// Returns the members of the newest configuration.
    pub fn members(&self) -> Vec<MemberName> {
        self.configuration.members().map(|(name, _)| name).collect()
    }

    /// Returns the members that have answered.
    pub fn answering(&self) -> Vec<MemberName> {
        self.members().into_iter().filter(|name| self.answer_of(*name).is_some()).collect()
    }

    /// Returns whether the members that have answered form a quorum. A replica that has lost its data does
    /// not count.
    pub fn has_quorum(&self) -> bool {
        2 * self.member_answers().count() > self.configuration.members().count()
    }

    /// Returns whether any member that has answered has contact with a quorum.
    pub fn hears_quorum(&self) -> bool {
        self.member_answers().any(|answer| {
            answer.configuration.changes == self.configuration.changes
                && 2 * (answer.heard.len() + 1) > self.members().len()
        })
    }

    /// Returns whether a quorum is running. A member may reach one although this command does not. Its report
    /// can be stale, though, so this waits until the member would have noticed dead peers.
    pub(super) fn confirm_quorum(&mut self, env: &mut dyn Environment) -> bool {
        let began = env.now();
        let deadline = began + LOST_AFTER + HEARTBEAT_INTERVAL;
        while !self.has_quorum() && self.hears_quorum() && env.now() < deadline {
            back_off(env, began);
            self.refresh(env);
        }
        self.has_quorum() || self.hears_quorum()
    }

    /// Returns whether a quorum would answer if no member were busy.
    pub(super) fn has_slow_quorum(&self) -> bool {
        let slow = self.members().into_iter().filter(|name| self.is_busy(*name));
        2 * (slow.count() + self.member_answers().count()) > self.members().len()
    }

    /// Returns whether a member has not answered because it is waiting for its disk.
    pub fn has_slow_disk(&self, name: MemberName) -> bool {
        self.members().contains(&name)
            && self.obstacle_at(self.address_of(name)) == Some(&Obstacle::SlowDisk)
    }

    /// Returns whether a member has not answered, but is known to be running. It may be waiting for its disk.
    pub fn is_busy(&self, name: MemberName) -> bool {
        self.members().contains(&name)
            && matches!(
                self.obstacle_at(self.address_of(name)),
                Some(Obstacle::SlowDisk | Obstacle::Busy)
            )
    }

    /// Returns why the replica that runs at this address has given no usable answer.
    pub fn obstacle_at(&self, address: &str) -> Option<&Obstacle> {
        self.obstacles.get(address)
    }

    /// Returns the description that has come from this address.
    pub fn answer_at(&self, address: &str) -> Option<&Description> {
        self.answers.iter().find(|(at, _)| at == address).map(|(_, answer)| answer)
    }

    /// Says what is known of a member that has not answered.
    pub fn describe_silence(&self, name: MemberName) -> &'static str {
        if self.has_slow_disk(name) {
            "does not answer in time, because its disk is slow"
        } else if self.is_busy(name) {
            "does not answer in time, because it is busy"
        } else if self.is_heard(name) {
            "does not answer here, but has answered a peer in the last seconds"
        } else {
            "does not answer"
        }
    }

    /// Returns the error for a command that needs consensus but finds no quorum. `outcome` begins the
    /// message, for example "nothing has changed".
    pub(super) fn no_quorum_error(&self, outcome: &str) -> CommandError {
        if self.has_slow_quorum() {
            let reason = format!(
                "{outcome}: no quorum answers in time. The members are {}. Reduce their load, and retry the \
                 command",
                self.describe_members()
            );
            return CommandError::new(EXIT_FAILED, reason);
        }

        let reason = format!(
            "{outcome}: no quorum is available. The members are {}. Start them. If they are gone for good, \
             `chinwag doctor` shows the steps of `chinwag restore`",
            self.describe_members()
        );
        CommandError { advises_restore: true, ..CommandError::new(EXIT_FAILED, reason) }
    }

    /// Returns whether a member has answered this command, or is in contact with a peer that has.
    pub fn is_heard(&self, name: MemberName) -> bool {
        self.answer_of(name).is_some()
            || self.member_answers().any(|peer| peer.heard.contains(&name.id))
    }

    /// Returns the timestamp of all updates that at least one answering member has.
    pub(super) fn kept_records(&self) -> Timestamp {
        let mut kept = Timestamp::zero(1);
        for answer in self.member_answers() {
            kept.merge(&answer.replica_ts);
        }
        kept
    }

    /// Asks the read replicas that the config file or a member names. Returns their addresses and answers,
    /// and warns the operator about those that do not answer.
    pub(super) fn fetch_read_replicas(
        &self,
        env: &mut dyn Environment,
    ) -> Vec<(String, Description)> {
        let known =
            self.member_answers().flat_map(|answer| &answer.read_replicas).map(ToString::to_string);
        let mut addresses: BTreeSet<_> = known.chain(env.config().read_replicas.clone()).collect();
        let answering =
            self.answers.iter().filter(|(_, answer)| answer.replica == ReplicaId::READ_REPLICA);
        addresses.extend(answering.map(|(address, _)| address.clone()));
        if addresses.is_empty() {
            return Vec::new();
        }

        let builder = ClusterViewBuilder::new(env.config().clone(), /* awaits_all */ true);
        let mut answers = ClusterViewBuilder { read_replicas: addresses.clone(), ..builder }
            .run(env, addresses.iter().cloned().collect())
            .map_or(Vec::new(), |all| all.answers);
        addresses.retain(|asked| {
            answers.iter().all(|(at, _)| at != asked) && self.configuration.find(asked).is_none()
        });
        for silent in addresses {
            env.tell(&format!(
                "The read replica at {silent} does not answer, and may have further updates."
            ));
        }

        answers.retain(|(_, answer)| {
            answer.replica == ReplicaId::READ_REPLICA
                && answer.configuration.timeline() == self.configuration.timeline()
        });
        answers
    }

    /// Returns the descriptions that members have given.
    pub fn member_answers(&self) -> impl Iterator<Item = &Description> {
        self.configuration.members().filter_map(|(name, _)| self.answer_of(name))
    }

    /// Returns the description that a member has given.
    pub fn answer_of(&self, name: MemberName) -> Option<&Description> {
        self.address_and_answer(name).map(|(_, description)| description)
    }

    /// Returns the address at which a member has answered, or else its address in the configuration.
    pub fn address_of(&self, name: MemberName) -> &str {
        self.address_and_answer(name)
            .map_or(&self.configuration.entries[name.id.index()].address, |(at, _)| at)
    }

    /// Returns the members that are not known to have the newest configuration.
    pub fn unconfirmed(&self) -> Vec<MemberName> {
        let has_confirmed = |id: ReplicaId| {
            self.member_answers().any(|by| {
                by.configuration.epoch == self.configuration.epoch && !by.unconfirmed.contains(&id)
            })
        };
        self.configuration
            .members()
            .map(|(name, _)| name)
            .filter(|name| !has_confirmed(name.id))
            .collect()
    }

    /// Returns the current or former member with this name or address.
    pub fn find(&self, text: &str) -> Result<MemberName, CommandError> {
        let configuration = &self.configuration;
        let answers_there = self.members().into_iter().find(|name| self.address_of(*name) == text);
        let named = text.parse().ok().filter(|name| configuration.was_ever_member(*name));
        let former = configuration.entries_by_id().find(|(_, member)| member.address == text);
        let former = former.map(|(id, member)| MemberName { id, generation: member.generation });

        configuration.find(text).or(answers_there).or(named).or(former).ok_or_else(|| {
            let reason =
                format!("{text}: no such member. The members are {}", self.describe_members());
            CommandError::new(EXIT_USAGE, reason)
        })
    }

    /// Lists the members for a message, for example `rm0 at a:7400, rm1 at b:7400 (does not answer)`.
    pub(super) fn describe_members(&self) -> String {
        let entry = |name: MemberName| {
            let address = self.address_of(name);
            match self.answer_of(name) {
                Some(_) => format!("{name} at {address}"),
                None => format!("{name} at {address} ({})", self.describe_silence(name)),
            }
        };
        self.members().into_iter().map(entry).collect::<Vec<_>>().join(", ")
    }

    fn addresses(&self) -> Vec<String> {
        self.members().into_iter().map(|name| self.address_of(name).into()).collect()
    }

    /// Returns a member's description, together with the address at which it has answered.
    pub(super) fn address_and_answer(&self, name: MemberName) -> Option<&(String, Description)> {
        self.answers.iter().find(|(_, answer)| {
            answer.configuration.timeline() == self.configuration.timeline()
                && answer.configuration.name_of(answer.replica) == Some(name)
        })
    }
}

impl ClusterViewBuilder {
    /// Starts from the addresses in a config file. With `awaits_all`, the builder also waits for addresses
    /// that do not belong to a current member.
    pub fn new(config: Config, awaits_all: bool) -> Self {
        Self {
            unasked: config.addresses(),
            config,
            awaits_all,
            subject: None,
            read_replicas: BTreeSet::new(),
            is_asking_again: false,
            asked: BTreeSet::new(),
            finished_count: 0,
            view: None,
            problem: None,
            obstacles: BTreeMap::new(),
        }
    }

    /// Returns the reason not to create or restore a cluster, if a member may still be running. Going ahead
    /// would leave two clusters.
    pub fn reason_not_to_create(&self) -> Option<String> {
        for (address, answer) in self.answers() {
            if let Some(name) = answer.configuration.name_of(answer.replica) {
                return Some(format!(
                    "{name} still runs at {address}. To keep its data, run `chinwag init --join {address}` \
                     instead. If the quorum is lost, follow `chinwag doctor`. To give these data up, stop \
                     all members"
                ));
            }
        }
        self.first_obstacle().map(|obstacle| format!("a replica runs at {obstacle}"))
    }

    fn first_obstacle(&self) -> Option<String> {
        self.obstacles.first_key_value().map(|(address, obstacle)| format!("{address}: {obstacle}"))
    }

    /// Returns the address and the description of each replica that has answered so far.
    pub fn answers(&self) -> &[(String, Description)] {
        self.view.as_ref().map_or(&[], |view| &view.answers)
    }

    /// Returns the addresses to ask now. Each answer can name further ones.
    pub fn take_addresses(&mut self) -> Vec<String> {
        self.unasked.drain(..).filter(|address| self.asked.insert(address.clone())).collect()
    }

    /// Returns the silent addresses that decide the outcome of a command: all of them until a member answers,
    /// then those of the members until a quorum answers, and finally that of the command's subject. Read
    /// replicas count only if the command looks for updates that no member has.
    ///
    /// The result is empty for a healthy cluster, even if the config file lists former members.
    pub fn missing_answers(&self) -> BTreeSet<String> {
        let mut missing = self.asked.clone();
        if let Some(view) = self.view.as_ref().filter(|view| !view.answering().is_empty()) {
            let subject = self.subject.as_ref().and_then(|text| view.find(text).ok());
            // A member submits its own leave, so it is enough that it hears a quorum itself.
            let can_leave =
                view.answering().iter().any(|name| Some(*name) == subject) && view.hears_quorum();
            let needs_quorum = !view.has_quorum() && !can_leave;

            let mut needed = view.members();
            needed.retain(|name| needs_quorum || Some(*name) == subject);
            missing = needed.into_iter().map(|name| view.address_of(name).into()).collect();
            missing.extend(self.read_replicas.iter().cloned());
        }

        missing.retain(|address| {
            let has_refused = matches!(self.obstacles.get(address), Some(Obstacle::Refusal(_)));
            !has_refused && self.answers().iter().all(|(at, _)| at != address)
        });
        missing
    }

    /// Makes the builder ask these addresses once more, and give up all earlier requests. It is then done as
    /// soon as no [answer is missing](Self::missing_answers).
    pub fn ask_again(&mut self, addresses: BTreeSet<String>) {
        self.asked.retain(|address| !addresses.contains(address));
        self.finished_count = self.asked.len();
        self.unasked.extend(addresses);
        self.is_asking_again = true;
    }

    /// Returns the newest configuration in the answers so far.
    pub fn configuration(&self) -> Option<&Configuration> {
        self.view.as_ref().map(|view| &view.configuration)
    }

    /// Returns whether all members have answered, or no request is outstanding.
    pub fn is_done(&self) -> bool {
        let is_complete = |view: &ClusterView| {
            // The members from before a restore can still run at the other addresses.
            let is_just_restored =
                view.configuration.timeline() != Timeline::FIRST && view.members().len() == 1;
            !self.awaits_all && !is_just_restored && view.answering() == view.members()
        };
        self.finished_count == self.asked.len()
            || self.view.as_ref().is_some_and(is_complete)
            || (self.is_asking_again && self.missing_answers().is_empty())
    }

    /// Handles the description that an address has returned, or the failure to get one. The error of a
    /// timeout contains an [`Obstacle`] if the replica is known to be running.
    pub fn on_answer(&mut self, address: String, answer: io::Result<Description>) {
        debug!(peer = %address, error = ?answer.as_ref().err(), "asked a replica for its description");
        self.finished_count += 1;
        self.obstacles.remove(&address);

        let obstacle = match answer {
            Ok(answer) => match parse_settings(&answer, &self.config) {
                Ok(settings) => return self.add(settings, address, answer),
                Err(reason) => Obstacle::Refusal(reason),
            },
            Err(error) if error.kind() == ErrorKind::TimedOut => match error.downcast() {
                Ok(obstacle) => obstacle,
                Err(_) => return,
            },
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Obstacle::Refusal(error.to_string())
            }
            Err(error) => {
                self.problem = Some(format!("{address}: {error}"));
                return;
            }
        };
        self.obstacles.insert(address, obstacle);
    }

    /// Builds a cluster view from the addresses in `unasked` and in the config file.
    fn run(
        mut self,
        env: &mut dyn Environment,
        unasked: Vec<String>,
    ) -> Result<ClusterView, CommandError> {
        self.unasked.splice(..0, unasked);
        env.describe(&mut self);

        let obstacle = self.first_obstacle();
        let Self { asked, view, problem, obstacles, subject, .. } = self;
        view.map(|view| ClusterView { obstacles, subject, ..view }).ok_or_else(|| {
            let silence = format!(
                "no replica answers at {}. Check that `replicas` names a current member, and that this \
                 command has the right key ring and version. For busy replicas or slow links, raise \
                 --timeout-ms. If all members are lost, use `chinwag restore`",
                Vec::from_iter(asked).join(", ")
            );
            match obstacle.or(problem) {
                Some(reason) => CommandError::new(EXIT_FAILED, reason),
                None => CommandError { advises_restore: true, ..CommandError::new(EXIT_FAILED, silence) },
            }
        })
    }

    /// Records an answer, keeps the newest configuration, and queues the addresses of its members.
    fn add(&mut self, settings: Config, address: String, answer: Description) {
        let configuration = answer.configuration.clone();
        let mut newest = match self.view.take() {
            Some(known) if !configuration.is_after(&known.configuration) => known,
            Some(known) => ClusterView { settings, configuration, ..known },
            None => ClusterView {
                settings,
                configuration,
                answers: Vec::new(),
                obstacles: BTreeMap::new(),
                subject: None,
            },
        };

        newest.answers.push((address, answer));
        self.unasked.extend(newest.addresses());
        self.view = Some(newest);
    }
}

/// Parses the shared settings in a description. Fails if they are invalid, or name another cluster or service
/// than `config`.
fn parse_settings(description: &Description, config: &Config) -> Result<Config, String> {
    let settings = Config::parse(Path::new("its settings"), &description.settings)
        .map_err(|error| error.to_string())?;
    if (&settings.cluster, &settings.service) != (&config.cluster, &config.service) {
        return Err(format!(
            "belongs to the cluster {:?} with the service {:?}, not to {:?} with {:?}",
            settings.cluster, settings.service, config.cluster, config.service
        ));
    }
    Ok(Config { key_file: config.key_file.clone(), ..settings })
}
