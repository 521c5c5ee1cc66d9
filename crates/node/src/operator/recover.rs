//! `chinwag recover`: lets the members that are left continue without a majority that is gone for good.

use super::{
    CHECK_INTERVAL, CommandError, Environment, MEMBERS_NOTICE_WITHIN, Remedy, Survey, texts,
};
use crate::wire::{GroupReply, GroupRequest};
use chinwag_proto::{ChangeRefusal, GroupAction, GroupCommand, MemberName};
use std::time::Duration;

/// The command that removes all members that do not answer.
#[derive(Clone, Copy, Debug)]
pub struct Recover {
    /// A member that stays. It leads the vote of the survivors.
    pub keeper: MemberName,
    /// How long to wait for the outcome.
    pub patience: Duration,
}

impl Recover {
    /// Removes the members, and returns a survey in which all survivors know it.
    pub fn run(&self, env: &mut dyn Environment, survey: Survey) -> Result<Survey, CommandError> {
        let keeper = self.keeper;
        let survivors = survey.answering();
        let mut lost = survey.members();
        lost.retain(|name| !survivors.contains(name));
        if !survivors.contains(&keeper) {
            return Err(refusal(&format!("{keeper} does not answer as a member"), &survey));
        }
        let is_done = lost.is_empty() && survey.group.floor > 0;
        if is_done && !survey.unconfirmed().is_empty() {
            let behind = texts(&survey.unconfirmed()).join(", ");
            return Err(CommandError::new(
                3,
                format!(
                    "{behind} has not confirmed the recovery yet. Repeat the command, or replace it"
                ),
            ));
        }
        if is_done {
            return Ok(survey);
        }
        if survivors.len() > lost.len() {
            let reason = "a majority of the members answers, so `chinwag remove --lost` works";
            return Err(refusal(reason, &survey).recommending(Remedy::RemoveLost));
        }
        let [survivors, lost] = [&survivors, &lost].map(|names| texts(names).join(", "));
        env.tell(&format!(
            "This keeps {survivors}, and removes {lost} for good. Updates that only the removed members \
             have are lost, including acknowledged ordered updates, and sessions that have seen them get \
             an error. If the removed members still run, there are two clusters afterwards, and both grant \
             locks."
        ));
        env.confirm(&format!("Remove {lost}?")).map_err(|reason| refusal(reason, &survey))?;
        self.finish(env, survey)
    }

    /// Repeats the command until all survivors have its group record, and returns the last survey.
    fn finish(
        &self,
        env: &mut dyn Environment,
        mut survey: Survey,
    ) -> Result<Survey, CommandError> {
        let survivors = survey.answering();
        let floor = env.time_us();
        let action = GroupAction::Recover {
            survivors: survivors.iter().map(|name| name.id).collect(),
            floor,
        };
        let command = GroupCommand { changes: survey.group.changes, action };
        let began = env.now();
        let mut may_be_submitted = false;
        while env.now() - began < self.patience {
            if survey.group.changes == command.changes {
                match env.ask(&survey, self.keeper, GroupRequest::Submit(command.clone()))? {
                    // The keeper may not have noticed yet what this command has seen.
                    Some(GroupReply::Refused(_))
                        if may_be_submitted || env.now() - began < MEMBERS_NOTICE_WITHIN => {}
                    Some(GroupReply::Refused(objection)) => {
                        return Err(refusal(&objection.to_string(), &survey));
                    }
                    Some(
                        GroupReply::Submitted | GroupReply::Reached { .. } | GroupReply::Repair(_),
                    )
                    | None => may_be_submitted = true,
                }
            } else if survey.members() != survivors {
                return Err(refusal(
                    &format!("{}. Repeat the command", ChangeRefusal::Changed),
                    &survey,
                ));
            } else if survey.unconfirmed().is_empty() {
                return Ok(survey);
            }
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }
        let reason = format!(
            "the recovery may still take effect: it needs the votes of all survivors. The members are {}. \
             Repeat the command",
            survey.listed()
        );
        Err(CommandError::new(3, reason))
    }
}

fn refusal(reason: &str, survey: &Survey) -> CommandError {
    CommandError::new(
        1,
        format!("nothing is recovered: {reason}. The members are {}", survey.listed()),
    )
}
