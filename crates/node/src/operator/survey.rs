//! Finds the present members of a cluster, from the address of any one.

use super::{CommandError, Environment};
use crate::{config::Config, wire::Description};
use chinwag_proto::{Group, MemberName, ReplicaId, Timeline, Timestamp};
use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    path::Path,
};

/// The descriptions that the replicas of one cluster have given at about the same time.
#[derive(Clone)]
pub struct Survey {
    /// The shared settings, with the key ring of the caller.
    pub settings: Config,
    /// The newest group that a replica knows.
    pub group: Group,
    /// Each description, after the address at which it was got.
    answers: Vec<(String, Description)>,
}

/// A survey in progress.
pub struct Surveyor {
    config: Config,
    /// The addresses that are still to be asked, unless they were asked before.
    unasked: Vec<String>,
    asked: BTreeSet<String>,
    /// Whether to wait for further addresses after all members have answered.
    awaits_all: bool,
    /// The number of questions with a result.
    ended: usize,
    survey: Option<Survey>,
    /// The last error, apart from silence and refusals.
    problem: Option<String>,
    /// The last error that proves a running replica.
    refusal: Option<String>,
}

impl Survey {
    /// Asks the addresses of the configuration, and the members that their answers name.
    pub fn take(env: &mut dyn Environment) -> Result<Self, CommandError> {
        Surveyor::run(env, Vec::new(), false)
    }

    /// Does [`Survey::take`], but also waits for the addresses of no member.
    pub fn of_all(env: &mut dyn Environment) -> Result<Self, CommandError> {
        Surveyor::run(env, Vec::new(), true)
    }

    /// Returns a report for each replica that serves as a member of another group than the newest one, such
    /// as that of a second restore. No peer may ever tell it so.
    pub fn second_clusters(&self) -> Vec<String> {
        let is_foreign = |answer: &Description| {
            let Some(name) = answer.group.name_of(answer.replica) else { return false };
            let directory = |group: &Group| group.entries[name.id.index()].directory;
            let is_member = self.members().contains(&name)
                && directory(&answer.group) == directory(&self.group);
            !answer.is_leaving && (answer.group.timeline() != self.group.timeline() || !is_member)
        };
        let report = |(address, _): &(String, _)| {
            format!(
                "the replica at {address} serves as a member of another cluster or timeline than {}. Stop \
                 the side that you give up, and let its replicas --join the other one with empty directories",
                self.listed()
            )
        };
        self.answers.iter().filter(|(_, answer)| is_foreign(answer)).map(report).collect()
    }

    /// Fails if members of two clusters or timelines answer, because a command could change the wrong one.
    pub fn check_one_cluster(&self) -> Result<(), CommandError> {
        let mut members = self.answers.iter().filter(|(_, own)| own.replica != ReplicaId::READER);
        let Some((at, one)) = members.next() else { return Ok(()) };
        let is_foreign = |other: &Description| {
            other.cluster != one.cluster || other.group.timeline() != one.group.timeline()
        };
        let Some((other_at, other)) = members.find(|(_, other)| is_foreign(other)) else {
            return Ok(());
        };

        // Timestamps would mislead, because all counts jump in a restore.
        let describe = |side: &Description, rival: &Description| {
            let members = side.group.members().count();
            let is_later = side.group.timeline() > rival.group.timeline();
            let origin = if is_later { ", begun by a later restore" } else { "" };
            format!("{} of {members} members in contact{origin}", side.heard.len() + 1)
        };
        let reason = format!(
            "{at} ({}) serves another cluster or timeline than {other_at} ({}). Stop the side that you give \
             up, and keep its data directories. Then replace its replicas with empty ones that --join",
            describe(one, other),
            describe(other, one)
        );
        Err(CommandError::new(1, reason))
    }

    /// Returns whether a reader or a new replica has answered at the address of a silent member.
    pub fn is_displaced(&self, name: MemberName) -> bool {
        self.members().contains(&name)
            && self
                .answers
                .iter()
                .any(|(at, own)| at == self.address_of(name) && own.replica == ReplicaId::READER)
    }

    /// Takes a further survey, which also works after the members of the configuration have gone.
    pub(super) fn refresh(&mut self, env: &mut dyn Environment) {
        // The replicas that answer now can be behind those that answered before.
        if let Ok(next) = Surveyor::run(env, self.addresses(), false)
            && !self.group.is_after(&next.group)
        {
            *self = next;
        }
    }

    /// Returns the members of the newest group.
    pub fn members(&self) -> Vec<MemberName> {
        self.group.members().map(|(name, _)| name).collect()
    }

    /// Returns the members that have answered.
    pub fn answering(&self) -> Vec<MemberName> {
        self.members().into_iter().filter(|name| self.answer_of(*name).is_some()).collect()
    }

    /// Returns whether the members that have answered are a majority. A replica without data is no member.
    pub(super) fn has_majority(&self) -> bool {
        2 * self.of_members().count() > self.group.members().count()
    }

    /// Returns whether any member that has answered has contact with a majority.
    pub(super) fn hears_majority(&self) -> bool {
        self.of_members().any(|own| {
            own.group.changes == self.group.changes
                && 2 * (own.heard.len() + 1) > self.members().len()
        })
    }

    /// Returns the error of a command that needs a vote, after its `outcome`.
    pub(super) fn lack_of_majority(&self, outcome: &str) -> CommandError {
        let reason = format!(
            "{outcome}: no majority can vote. The members are {}. Start them. If they are gone for good, \
             `chinwag doctor` shows the steps of `chinwag restore`",
            self.listed()
        );
        CommandError { advises_restore: true, ..CommandError::new(1, reason) }
    }

    /// Returns whether a member answers this command or any of its peers.
    pub(super) fn is_heard(&self, name: MemberName) -> bool {
        self.answer_of(name).is_some()
            || self.of_members().any(|peer| peer.heard.contains(&name.id))
    }

    /// Returns the records that any answering member has.
    pub(super) fn kept_records(&self) -> Timestamp {
        let mut kept = Timestamp::zero(1);
        self.of_members().for_each(|answer| {
            kept.merge(&answer.replica_ts);
        });
        kept
    }

    /// Asks the readers that the configuration or a member names. Returns their addresses and answers, and
    /// tells the operator of the silent ones.
    pub(super) fn readers(&self, env: &mut dyn Environment) -> Vec<(String, Description)> {
        let known = self.of_members().flat_map(|answer| &answer.readers).map(ToString::to_string);
        let mut addresses: BTreeSet<_> = known.chain(env.config().readers.clone()).collect();
        let answering = self.answers.iter().filter(|(_, own)| own.replica == ReplicaId::READER);
        addresses.extend(answering.map(|(address, _)| address.clone()));
        if addresses.is_empty() {
            return Vec::new();
        }
        let mut answers = Surveyor::run(env, addresses.iter().cloned().collect(), true)
            .map_or(Vec::new(), |all| all.answers);
        addresses.retain(|asked| {
            answers.iter().all(|(at, _)| at != asked) && self.group.find(asked).is_none()
        });
        for silent in addresses {
            env.tell(&format!(
                "The reader at {silent} does not answer, and can have further updates."
            ));
        }
        answers.retain(|(_, own)| {
            own.replica == ReplicaId::READER && own.group.timeline() == self.group.timeline()
        });
        answers
    }

    /// Returns the descriptions that members have given.
    pub(super) fn of_members(&self) -> impl Iterator<Item = &Description> {
        self.group.members().filter_map(|(name, _)| self.answer_of(name))
    }

    /// Returns the description that a member has given.
    pub fn answer_of(&self, name: MemberName) -> Option<&Description> {
        self.answer_at(name).map(|(_, description)| description)
    }

    /// Returns the address at which a member has answered, or else its address in the group.
    pub fn address_of(&self, name: MemberName) -> &str {
        self.answer_at(name).map_or(&self.group.entries[name.id.index()].address, |(at, _)| at)
    }

    /// Returns the members that are not known to have the newest group.
    pub fn unconfirmed(&self) -> Vec<MemberName> {
        let has_confirmed = |id: ReplicaId| {
            self.of_members()
                .any(|by| by.group.epoch == self.group.epoch && !by.unconfirmed.contains(&id))
        };
        self.group.members().map(|(name, _)| name).filter(|name| !has_confirmed(name.id)).collect()
    }

    /// Returns the present or former member with this name or address.
    pub fn find(&self, text: &str) -> Result<MemberName, CommandError> {
        let group = &self.group;
        let answers_there = self.members().into_iter().find(|name| self.address_of(*name) == text);
        let named = text.parse().ok().filter(|name| group.has_had(*name));
        let former = group.places().find(|(_, member)| member.address == text);
        let former = former.map(|(id, member)| MemberName { id, generation: member.generation });
        group.find(text).or(answers_there).or(named).or(former).ok_or_else(|| {
            CommandError::new(
                2,
                format!("{text}: no such member. The members are {}", self.listed()),
            )
        })
    }

    /// Returns `rm0 at a:7400, rm1 at b:7400 (does not answer)`.
    pub(super) fn listed(&self) -> String {
        let entry = |name: MemberName| {
            let silence = if self.answer_of(name).is_some() { "" } else { " (does not answer)" };
            format!("{name} at {}{silence}", self.address_of(name))
        };
        self.members().into_iter().map(entry).collect::<Vec<_>>().join(", ")
    }

    fn addresses(&self) -> Vec<String> {
        self.members().into_iter().map(|name| self.address_of(name).into()).collect()
    }

    pub(super) fn answer_at(&self, name: MemberName) -> Option<&(String, Description)> {
        self.answers.iter().find(|(_, answer)| {
            answer.group.timeline() == self.group.timeline()
                && answer.group.name_of(answer.replica) == Some(name)
        })
    }
}

impl Surveyor {
    /// Begins with the addresses of a configuration. With `awaits_all`, the survey also waits for the
    /// addresses of no member.
    pub fn new(config: Config, awaits_all: bool) -> Self {
        Self {
            unasked: config.addresses(),
            config,
            awaits_all,
            asked: BTreeSet::new(),
            ended: 0,
            survey: None,
            problem: None,
            refusal: None,
        }
    }

    /// Returns why no cluster may be created or restored, if a member may still run. There would be two
    /// clusters afterwards.
    pub fn objection_to_creation(&self) -> Option<String> {
        for (address, own) in self.answers() {
            if let Some(name) = own.group.name_of(own.replica) {
                return Some(format!(
                    "{name} still runs at {address}. To keep its data, start this replica with --join \
                     {address}. If the majority is lost, follow `chinwag doctor`. To give these data up, \
                     stop all members"
                ));
            }
        }
        self.refusal.as_ref().map(|refusal| format!("a replica runs at {refusal}"))
    }

    /// Returns the descriptions so far, each after its address.
    pub fn answers(&self) -> &[(String, Description)] {
        self.survey.as_ref().map_or(&[], |survey| &survey.answers)
    }

    /// Returns the addresses to ask now. Each answer can name further ones.
    pub fn take_addresses(&mut self) -> Vec<String> {
        self.unasked.drain(..).filter(|address| self.asked.insert(address.clone())).collect()
    }

    /// Returns the newest group in the answers so far.
    pub fn group(&self) -> Option<&Group> {
        self.survey.as_ref().map(|survey| &survey.group)
    }

    /// Returns whether all members have answered, or all questions have a result.
    pub fn is_done(&self) -> bool {
        let is_complete = |survey: &Survey| {
            // The members from before a restore can still run at the other addresses.
            let is_just_restored =
                survey.group.timeline() != Timeline::FIRST && survey.members().len() == 1;
            !self.awaits_all && !is_just_restored && survey.answering() == survey.members()
        };
        self.ended == self.asked.len() || self.survey.as_ref().is_some_and(is_complete)
    }

    /// Handles the result of the question to an address.
    pub fn on_answer(&mut self, address: String, answer: io::Result<Description>) {
        self.ended += 1;
        match answer {
            Ok(answer) => match settings_in(&answer, &self.config) {
                Ok(settings) => self.add(settings, address, answer),
                Err(reason) => self.refusal = Some(format!("{address}: {reason}")),
            },
            Err(error) if error.kind() == ErrorKind::TimedOut => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                self.refusal = Some(format!("{address}: {error}"))
            }
            Err(error) => self.problem = Some(format!("{address}: {error}")),
        }
    }

    fn run(
        env: &mut dyn Environment,
        unasked: Vec<String>,
        awaits_all: bool,
    ) -> Result<Survey, CommandError> {
        let mut surveyor = Self::new(env.config().clone(), awaits_all);
        surveyor.unasked.splice(..0, unasked);
        env.describe(&mut surveyor);
        let Self { asked, survey, problem, refusal, .. } = surveyor;
        survey.ok_or_else(|| {
            let silence = format!(
                "no replica answers at {}. Check that `replicas` names a present member, and that this \
                 command has the right key ring and version. For slow replicas or links, raise \
                 --timeout-ms. If all members are lost, use `chinwag restore`",
                Vec::from_iter(asked).join(", ")
            );
            match refusal.or(problem) {
                Some(reason) => CommandError::new(1, reason),
                None => CommandError { advises_restore: true, ..CommandError::new(1, silence) },
            }
        })
    }

    fn add(&mut self, settings: Config, address: String, answer: Description) {
        let group = answer.group.clone();
        let mut newest = match self.survey.take() {
            Some(known) if !group.is_after(&known.group) => known,
            Some(known) => Survey { settings, group, answers: known.answers },
            None => Survey { settings, group, answers: Vec::new() },
        };
        newest.answers.push((address, answer));
        self.unasked.extend(newest.addresses());
        self.survey = Some(newest);
    }
}

/// Returns the shared settings in a description. Errors: they are not those of the cluster of `config`.
fn settings_in(description: &Description, config: &Config) -> Result<Config, String> {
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
