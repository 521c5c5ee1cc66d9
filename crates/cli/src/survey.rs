//! Finds the present members of a cluster, from the address of any one. `members.rs` shows and changes them.

use crate::CliError;
use chinwag_node::{config::Config, wire::Description};
use chinwag_proto::{Group, MemberName, ReplicaId};
use chinwag_runtime::settings;
use std::{
    collections::BTreeSet,
    io::ErrorKind,
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// The descriptions that the replicas of one cluster have given at about the same time.
pub struct Survey {
    /// The shared settings, with the key ring of the caller.
    pub settings: Config,
    /// The newest group that a replica knows.
    pub group: Group,
    timeline: u64,
    /// Each description, after the address at which it was got.
    answers: Vec<(String, Description)>,
}

impl Survey {
    /// Asks the addresses of a configuration, and the members that their answers name. Ends when all members
    /// have answered, and gives each address at most `wait`.
    pub fn take(config: &Config, wait: Duration) -> Result<Self, CliError> {
        Self::starting_at(config, config.addresses(), wait)
    }

    /// Takes a further survey, which also works after the members of the configuration have gone.
    pub fn repeat(&self, config: &Config, wait: Duration) -> Result<Self, CliError> {
        let known = self.group.members().map(|(name, _)| self.address_of(name).to_string());
        Self::starting_at(config, known.chain(config.addresses()).collect(), wait)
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
        let current = || self.group.members().filter_map(|(name, _)| self.answer_of(name));
        let has_confirmed = |id: ReplicaId| {
            current().any(|by| by.group.epoch == self.group.epoch && !by.unconfirmed.contains(&id))
        };
        self.group.members().map(|(name, _)| name).filter(|name| !has_confirmed(name.id)).collect()
    }

    fn answer_at(&self, name: MemberName) -> Option<&(String, Description)> {
        self.answers.iter().find(|(_, answer)| {
            answer.timeline == self.timeline && answer.group.name_of(answer.replica) == Some(name)
        })
    }

    fn starting_at(
        config: &Config,
        mut addresses: Vec<String>,
        wait: Duration,
    ) -> Result<Self, CliError> {
        let (sender, receiver) = mpsc::channel();
        let mut asked = BTreeSet::new();
        let mut ended = 0;
        let mut survey: Option<Self> = None;
        let mut problem = None;
        let mut deadline = Instant::now();
        loop {
            for address in addresses.drain(..).filter(|address| asked.insert(address.clone())) {
                let sender = sender.clone();
                let keys = config.key_file.clone();
                // The lookup of a name can take longer than `wait`.
                deadline = Instant::now() + wait * 2;
                thread::spawn(move || {
                    let answer = settings::describe(&address, keys.as_deref(), wait);
                    let _ = sender.send((address, answer));
                });
            }
            if ended == asked.len() || survey.as_ref().is_some_and(Self::is_complete) {
                break;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok((address, answer)) = receiver.recv_timeout(left) else { break };
            ended += 1;
            match answer.map(|answer| (settings_in(&answer, config), answer)) {
                Ok((Ok(settings), answer)) => {
                    let survey = Self::add(&mut survey, settings, (address, answer));
                    let names = survey.group.members().map(|(name, _)| name);
                    addresses.extend(names.map(|name| survey.address_of(name).to_string()));
                }
                Ok((Err(reason), _)) => problem = Some(format!("{address}: {reason}")),
                Err(error) if error.kind() == ErrorKind::TimedOut => {}
                Err(error) => problem = Some(format!("{address}: {error}")),
            }
        }
        survey.ok_or_else(|| {
            let silence = format!(
                "no replica answers at {}. Check that `replicas` names a present member, and that this \
                 command has the right key ring. For slow replicas or links, raise --timeout-ms",
                Vec::from_iter(asked).join(", ")
            );
            CliError::new(1, problem.unwrap_or(silence))
        })
    }

    fn add(survey: &mut Option<Self>, settings: Config, answer: (String, Description)) -> &Self {
        let Description { timeline, group, .. } = answer.1.clone();
        let mut newest = Self { settings, group, timeline, answers: Vec::new() };
        if let Some(mut known) = survey.take() {
            if (known.timeline, known.group.epoch) >= (timeline, newest.group.epoch) {
                std::mem::swap(&mut known, &mut newest);
            } else {
                newest.answers = known.answers;
            }
        }
        newest.answers.push(answer);
        survey.insert(newest)
    }

    fn is_complete(&self) -> bool {
        self.group.members().all(|(name, _)| self.answer_of(name).is_some())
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
