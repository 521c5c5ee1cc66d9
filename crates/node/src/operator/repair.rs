//! `chinwag repair`: replaces the value of a member by that of another one.

use super::{CHECK_INTERVAL, CommandError, Environment, Survey};
use crate::{
    host::Verdict,
    wire::{GroupReply, GroupRequest, Names, RepairProgress, RepairRequest},
};
use chinwag_proto::{MemberName, ReplicaId};
use std::time::Duration;

/// Maximum number of copies. One can fail because its source is behind for a moment.
const ATTEMPTS_MAX: u64 = 3;

/// How long one comparison waits for a member that is behind.
const COMPARE_WITHIN: Duration = Duration::from_secs(2);

/// The surroundings of a command that also reads the values of members.
pub trait Values: Environment {
    /// Runs a [`Comparison`](crate::host::Comparison) of these members, each phase for at most `within`.
    fn compare(&mut self, members: &[ReplicaId], within: Duration) -> Vec<Verdict>;

    /// Returns the name of a new file for the backup of a member.
    fn backup_name(&mut self, member: MemberName) -> Result<String, CommandError>;

    /// Saves a member as a backup, in the file of the last [`Values::backup_name`].
    fn save(&mut self, member: MemberName, patience: Duration) -> Result<(), CommandError>;
}

/// The command that repairs a member.
#[derive(Clone, Copy, Debug)]
pub struct Repair {
    /// The member with the wrong value.
    pub name: MemberName,
    /// The member with the right value. With `None`, a majority must agree on one.
    pub from: Option<MemberName>,
    /// How long to wait for a member that is silent, busy or behind.
    pub patience: Duration,
}

/// The result of a repair.
#[derive(Debug)]
pub struct Repaired {
    /// The member whose value the repaired one has.
    pub source: MemberName,
    /// The file with the old state. `None` if the values were equal, so that nothing was changed.
    pub backup: Option<String>,
}

impl Repair {
    /// Repairs the member, and waits until its value equals that of the source.
    pub fn run(&self, env: &mut dyn Values, survey: &Survey) -> Result<Repaired, CommandError> {
        let Self { name, from, patience } = *self;
        if let Some(silent) =
            [name].into_iter().chain(from).find(|one| !survey.answering().contains(one))
        {
            let members = survey.listed();
            let reason = format!("a repair needs an answer of {silent}. The members are {members}");
            return Err(CommandError::new(1, reason));
        }
        if from == Some(name) {
            return Err(CommandError::new(2, format!("--from: name another member than {name}")));
        }
        let answering: Vec<_> = survey.answering().iter().map(|name| name.id).collect();

        // A named source needs no evidence, so that a member that cannot be compared can be repaired too.
        let evidence_within = if from.is_some() { Duration::ZERO } else { patience };
        let values = groups(env, survey, &answering, &answering, evidence_within);
        let source = match from {
            Some(source) => source,
            None => self.source_in_majority(survey, &values)?,
        };
        let pair = [name.id, source.id];
        let is_equal =
            |values: &[Vec<ReplicaId>]| values.iter().any(|group| contains_all(group, &pair));
        if is_equal(&values) {
            return Ok(Repaired { source, backup: None });
        }

        let file = env.backup_name(name)?;
        env.tell(&format!(
            "{name} is saved as {file}, and then loses its value and gets that of {source}. Updates that \
             only {name} has are applied to the new value. Until then, {name} receives no updates from its \
             peers, and does not vote."
        ));
        env.confirm(&format!("Repair {name}?")).map_err(|reason| self.refusal(reason))?;
        env.save(name, patience)?;
        self.copy(env, survey, source)?;

        if !is_equal(&groups(env, survey, &answering, &pair, patience)) {
            let reason = "but no comparison has confirmed equal values. See `chinwag doctor`";
            return Err(CommandError::new(
                1,
                format!("{name} has installed a copy of {source}, {reason}"),
            ));
        }
        Ok(Repaired { source, backup: Some(file) })
    }

    /// Returns another member with the value of a majority. `values` are the groups with equal values.
    fn source_in_majority(
        &self,
        survey: &Survey,
        values: &[Vec<ReplicaId>],
    ) -> Result<MemberName, CommandError> {
        let members = survey.members();
        let Some(majority) = values.iter().find(|group| 2 * group.len() > members.len()) else {
            return Err(self.refusal(
                "no majority agrees on a value. Find the right one with `chinwag query --replica N`, and \
                 name its member with --from",
            ));
        };
        if !values.concat().contains(&self.name.id) {
            return Err(self.refusal("it was not compared. Name the source with --from"));
        }
        let other = members.into_iter().find(|one| *one != self.name && majority.contains(&one.id));
        Ok(other.expect("a compared majority has two members"))
    }

    /// Lets the member install a copy.
    fn copy(
        &self,
        env: &mut dyn Values,
        survey: &Survey,
        source: MemberName,
    ) -> Result<(), CommandError> {
        let name = self.name;
        let first_ticket = env.time_us();
        let mut request =
            RepairRequest { member: name.id, source: source.id, ticket: first_ticket };
        let mut answered_at = env.now();
        while env.now() - answered_at < self.patience {
            // The source must know of the repair before the member asks it for the copy.
            let mut ask = |to| env.ask(survey, to, GroupRequest::Repair(request));
            let reply = match ask(source)? {
                Some(GroupReply::Repair(RepairProgress::Waiting)) => ask(name)?,
                other => other,
            };
            match reply {
                Some(GroupReply::Repair(RepairProgress::Installed)) => return Ok(()),
                Some(GroupReply::Repair(RepairProgress::Failed)) => {
                    request.ticket += 1;
                    if request.ticket == first_ticket + ATTEMPTS_MAX {
                        return Err(self.refusal(&format!(
                            "its copies have failed. See its log. If {source} waits for a copy itself, its \
                             value is too old: to keep that one, stop {name} and run `chinwag remove {name}`"
                        )));
                    }
                }
                Some(GroupReply::Refused(reason)) => return Err(self.refusal(&reason.to_string())),
                Some(GroupReply::Repair(RepairProgress::Waiting | RepairProgress::Copying)) => {
                    answered_at = env.now();
                }
                Some(GroupReply::Submitted | GroupReply::Holds(_) | GroupReply::Reached { .. })
                | None => {}
            }
            env.sleep(CHECK_INTERVAL);
        }
        let reason = "it or its source does not answer. Repeat the command";
        Err(CommandError::new(3, format!("{name} may still be repaired: {reason}")))
    }

    fn refusal(&self, reason: &str) -> CommandError {
        CommandError::new(1, format!("{} is not repaired: {reason}", self.name))
    }
}

/// Compares the `asked` members until the `needed` ones take part, or `patience` has passed. Shows the
/// verdicts, and returns the groups with equal values.
fn groups(
    env: &mut dyn Values,
    survey: &Survey,
    asked: &[ReplicaId],
    needed: &[ReplicaId],
    patience: Duration,
) -> Vec<Vec<ReplicaId>> {
    let began = env.now();
    loop {
        let verdicts = env.compare(asked, COMPARE_WITHIN);
        let groups = verdicts.iter().flat_map(|verdict| match verdict {
            Verdict::Equal(group) => vec![group.clone()],
            Verdict::Different(_, groups) => groups.clone(),
            Verdict::NotCompared(..) => Vec::new(),
        });
        let groups: Vec<_> = groups.collect();
        if contains_all(&groups.concat(), needed) || env.now() - began >= patience {
            for verdict in &verdicts {
                env.tell(&format!("values: {}", verdict.explain(&Names::of(&survey.group))));
            }
            return groups;
        }
        env.sleep(CHECK_INTERVAL);
    }
}

fn contains_all(group: &[ReplicaId], wanted: &[ReplicaId]) -> bool {
    wanted.iter().all(|id| group.contains(id))
}
