//! `chinwag remove`: lets a member leave, or removes it as lost.

use super::{CHECK_INTERVAL, CommandError, Environment, MEMBERS_NOTICE_WITHIN, Survey, texts};
use crate::wire::{GroupReply, GroupRequest};
use chinwag_proto::{
    ChangeRefusal, Group, GroupAction, GroupCommand, MemberName, Timeline, Timestamp,
};
use std::time::Duration;

/// How long a step can take before the command says that it waits for it.
const QUIET_FOR: Duration = Duration::from_millis(500);

/// The command that removes a member. One that answers leaves, and the others remove a silent one as lost.
#[derive(Clone, Copy, Debug)]
pub struct Remove {
    /// The present or former member.
    pub name: MemberName,
    /// How long to wait for the outcome.
    pub patience: Duration,
}

impl Remove {
    /// Removes the member, and returns a survey in which a majority of the others knows it.
    pub fn run(&self, env: &mut dyn Environment, survey: Survey) -> Result<Survey, CommandError> {
        survey.check_one_cluster()?;
        if survey.members().contains(&self.name) {
            self.check(env, &survey)?;
        }
        Removal::new(env.now(), self, &survey).finish(env, survey)
    }

    /// Refuses a removal that cannot succeed, and asks before one that can lose data.
    fn check(&self, env: &mut dyn Environment, survey: &Survey) -> Result<(), CommandError> {
        let name = self.name;
        let address = survey.address_of(name);
        let refused =
            |reason: &str| CommandError::new(1, format!("{name} is not removed: {reason}"));
        let others: Vec<_> = survey.members().into_iter().filter(|other| *other != name).collect();
        let is_unsound = |other: &MemberName| {
            survey.answer_of(*other).is_some_and(|own| own.is_outvoted || own.is_damaged)
        };
        let awaits_data =
            |one: &MemberName| survey.answer_of(*one).is_some_and(|own| own.awaits_data);
        if let Some(damaged) = survey.members().into_iter().find(awaits_data) {
            return Err(refused(&format!(
                "{damaged} has damaged data, and cannot vote. Wait for its copy, or stop it if it gets none. \
                 Then repeat the command"
            )));
        }

        // A member can reach peers that this command does not.
        let hears_majority =
            survey.answer_of(name).is_some_and(|own| 2 * own.heard.len() >= others.len());
        if !survey.has_majority() && !hears_majority {
            return Err(survey.lack_of_majority(&format!("{name} is not removed")));
        }
        match survey.answer_of(name) {
            Some(_) if !others.is_empty() && others.iter().all(is_unsound) => Err(refused(
                "only outvoted or damaged members would remain. Add a member first. To keep an outvoted \
                 value, stop all members, and use `chinwag restore` with its data directory",
            )),
            Some(_) => Ok(()),
            None => {
                env.tell(&format!(
                    "{name} does not answer at {address}. If it can start again, start it, and nothing is \
                     lost. Otherwise, updates that only {name} has are lost for good, even if it has \
                     acknowledged them, and sessions that have seen them get an error. Ordered updates are \
                     safe, and so are those that several replicas have acknowledged (`ack_replicas`)."
                ));
                self.report_readers(env, survey);
                env.confirm(&format!("Remove {name}?")).map_err(refused)
            }
        }
    }

    /// Names the readers that have updates of the silent member which no answering member has.
    fn report_readers(&self, env: &mut dyn Environment, survey: &Survey) {
        let name = self.name;
        let kept = survey.kept_records().get(name.id);
        for (address, reader) in survey.readers(env) {
            let count = reader.replica_ts.get(name.id).saturating_sub(kept);
            if count > 0 {
                env.tell(&format!(
                    "The reader at {address} has {count} such updates of {name}. It will stop, and keep its \
                     data directory for `chinwag dump`."
                ));
            }
        }
    }
}

/// The progress of one removal.
struct Removal {
    name: MemberName,
    /// It never changes, so that it has no effect after another operator's change.
    command: GroupCommand,
    timeline: Timeline,
    is_lost: bool,
    began: Duration,
    patience: Duration,
    /// The number of requests that no member has submitted, which selects the next member to ask.
    failures: usize,
    /// Whether a member may have submitted the command, so that a later refusal proves nothing.
    may_be_submitted: bool,
    /// The last step about which the command has said that it waits for it.
    shown: String,
}

impl Removal {
    fn new(now: Duration, remove: &Remove, survey: &Survey) -> Self {
        let Remove { name, patience } = *remove;
        let id = name.id;
        let is_lost = survey.members().contains(&name) && survey.answer_of(name).is_none()
            || survey.group.membership().is_lost(id);
        let action = if is_lost {
            GroupAction::RemoveLost { id }
        } else {
            GroupAction::Leave { id, replica_ts: Timestamp::zero(1) }
        };
        Self {
            name,
            command: GroupCommand { changes: survey.group.changes, action },
            timeline: survey.group.timeline(),
            is_lost,
            began: now,
            patience,
            failures: 0,
            may_be_submitted: survey.answer_of(name).is_some_and(|own| own.is_leaving),
            shown: String::new(),
        }
    }

    /// Repeats the command until a survey shows its outcome, and returns this survey.
    fn finish(
        mut self,
        env: &mut dyn Environment,
        mut survey: Survey,
    ) -> Result<Survey, CommandError> {
        while let Some(step) = self.advance(env, &survey)? {
            if env.now() - self.began >= self.patience {
                let (code, outcome) = if self.may_be_submitted || !self.is_member(&survey.group) {
                    (3, "may still be removed")
                } else {
                    (1, "is not removed")
                };
                let name = self.name;
                let reason =
                    format!("{name} {outcome}: the command has waited for {step}. Repeat it");
                return Err(CommandError::new(code, reason));
            }
            if env.now() - self.began >= QUIET_FOR && self.shown != step {
                env.tell(&format!("waits for {step}"));
                self.shown = step;
            }
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }
        Ok(survey)
    }

    /// Sends the command if it is still needed. Returns the step to wait for, or `None` after the last one.
    fn advance(
        &mut self,
        env: &mut dyn Environment,
        survey: &Survey,
    ) -> Result<Option<String>, CommandError> {
        let Self { name, .. } = *self;
        let group = &survey.group;
        if !self.is_member(group) {
            // The operator may delete the directory next, and the others must not depend on it.
            let behind = survey.unconfirmed();
            let members = group.members().count();
            // A member that has left and still runs has one of the promised copies.
            let copies = if self.is_lost { 1 } else { group.settings.ack_replicas().into() };
            let is_known = members - behind.len() >= copies.clamp(members / 2 + 1, members);
            let behind = texts(&behind).join(", ");
            return Ok(
                (!is_known).then(|| format!("more members to confirm the removal: {behind}"))
            );
        }
        if group.changes != self.command.changes {
            return Err(self.refusal(ChangeRefusal::Changed, survey));
        }
        let reply = self.submit(env, survey)?;
        // A member that is cut off from its peers refuses, although these can vote.
        self.failures += usize::from(reply != Some(GroupReply::Submitted));
        let vote = format!("a majority of the members to vote on the removal of {name}");
        let Some(GroupReply::Refused(objection)) = reply else {
            self.may_be_submitted = true;
            return Ok(Some(vote));
        };
        let may_pass = match objection {
            // The next survey shows whose change it was.
            ChangeRefusal::Changed => return Ok(Some(vote)),
            ChangeRefusal::NotLost => env.now() - self.began < MEMBERS_NOTICE_WITHIN,
            ChangeRefusal::NoMajority => {
                let remaining = survey.answering().into_iter().filter(|other| *other != name);
                survey.has_majority()
                    && 2 * remaining.count() >= group.members().count()
                    && env.now() - self.began < MEMBERS_NOTICE_WITHIN
            }
            ChangeRefusal::NoMember
            | ChangeRefusal::LastMember
            | ChangeRefusal::NoFreeEntry
            | ChangeRefusal::InUse(_)
            | ChangeRefusal::TooManyKeys
            | ChangeRefusal::NotPermitted
            | ChangeRefusal::TooFew(_) => false,
        };
        if may_pass || self.may_be_submitted {
            return Ok(Some(format!("the members, because {objection}")));
        }
        Err(self.refusal(objection, survey))
    }

    /// Sends the command to a member that can submit it, and returns the reply if one arrives in time.
    fn submit(
        &self,
        env: &mut dyn Environment,
        survey: &Survey,
    ) -> Result<Option<GroupReply>, CommandError> {
        let mut able = survey.answering();
        able.retain(|name| (*name == self.name) != self.is_lost);
        let Some(to) = able.get(self.failures % able.len().max(1)) else { return Ok(None) };
        env.ask(survey, *to, GroupRequest::Submit(self.timeline, self.command.clone()))
    }

    fn is_member(&self, group: &Group) -> bool {
        group.name_of(self.name.id) == Some(self.name)
    }

    fn refusal(&self, objection: ChangeRefusal, survey: &Survey) -> CommandError {
        let name = self.name;
        let members = survey.listed();
        let is_another_silent = survey
            .members()
            .into_iter()
            .any(|other| other != name && survey.answer_of(other).is_none());
        let remedy = match objection {
            ChangeRefusal::TooFew(_) => ". Add a member, or lower the number with `chinwag set`",
            ChangeRefusal::NotLost => {
                ". Run the command where it reaches this member, or correct its --advertise"
            }
            ChangeRefusal::NoMajority if is_another_silent => {
                ". Start or remove the silent ones first"
            }
            ChangeRefusal::NoMajority if self.is_lost => {
                ". Connect the others to each other, and repeat the command"
            }
            ChangeRefusal::NoMajority => {
                ". If this member stays cut off, stop it and repeat the command"
            }
            _ => "",
        };
        CommandError::new(
            1,
            format!(
                "{name} is not removed, because {objection}. The members are {members}{remedy}"
            ),
        )
    }
}
