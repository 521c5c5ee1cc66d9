//! `chinwag set` and `chinwag keys revoke`: change the shared settings.

use super::{CHECK_INTERVAL, CommandError, Environment, MEMBERS_NOTICE_WITHIN, Survey, texts};
use crate::wire::{GroupReply, GroupRequest};
use chinwag_proto::{ChangeRefusal, GroupAction, GroupCommand, KeyId, Setting, Settings};
use std::{num::NonZeroU64, time::Duration};

/// The command that changes the shared settings.
#[derive(Clone, Copy, Debug)]
pub enum Configure {
    /// Gives a setting a value.
    Set(Setting, NonZeroU64),
    /// Revokes a key.
    Revoke(KeyId),
}

impl Configure {
    /// Makes the change, and waits at most `patience` until every member obeys it.
    pub fn run(
        self,
        env: &mut dyn Environment,
        mut survey: Survey,
        patience: Duration,
    ) -> Result<Survey, CommandError> {
        survey.check_one_cluster()?;
        let began = env.now();
        let mut may_be_submitted = false;
        let mut failures = 0;
        while !self.is_in(&survey.group.settings) {
            if !may_be_submitted && !survey.has_majority() {
                return Err(survey.lack_of_majority("nothing has changed"));
            }
            let reply = self.submit(env, &survey, failures)?;
            let waited = env.now() - began;
            failures += usize::from(reply != Some(GroupReply::Submitted));
            match reply {
                Some(GroupReply::Refused(objection)) if !may_be_submitted => {
                    let may_pass =
                        matches!(objection, ChangeRefusal::Changed | ChangeRefusal::NoMajority);
                    if !may_pass || waited >= patience.min(MEMBERS_NOTICE_WITHIN) {
                        let members = survey.listed();
                        let reason = format!(
                            "nothing has changed, because {objection}. The members are {members}"
                        );
                        return Err(CommandError::new(1, reason));
                    }
                }
                _ if waited >= patience => {
                    let reason =
                        "the change may still take effect: no vote has ended. Repeat the command";
                    return Err(CommandError::new(3, reason));
                }
                _ => may_be_submitted = true,
            }
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }
        self.wait_for_all(env, survey, began + patience)
    }

    /// Waits for the members that answer. Errors: a member is not known to have the change.
    fn wait_for_all(
        self,
        env: &mut dyn Environment,
        mut survey: Survey,
        deadline: Duration,
    ) -> Result<Survey, CommandError> {
        loop {
            if !self.is_in(&survey.group.settings) {
                return Err(CommandError::new(
                    1,
                    "another change has replaced this one. See `chinwag set`",
                ));
            }
            let mut behind = survey.unconfirmed();
            behind.retain(|name| {
                survey.answer_of(*name).is_none_or(|own| !self.is_in(&own.group.settings))
            });
            if behind.is_empty() {
                return Ok(survey);
            }
            if env.now() >= deadline || !behind.iter().any(|name| survey.is_heard(*name)) {
                let behind = texts(&behind).join(", ");
                let reason = format!(
                    "the change is stored, but not confirmed by {behind}. A member obeys it when it has \
                     reached its peers again"
                );
                return Err(CommandError::new(3, reason));
            }
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }
    }

    fn is_in(self, settings: &Settings) -> bool {
        match self {
            Self::Set(setting, value) => settings.values.get(&setting) == Some(&value),
            Self::Revoke(key) => settings.revoked.contains(&key),
        }
    }

    /// Sends the command to another member after each failure.
    fn submit(
        self,
        env: &mut dyn Environment,
        survey: &Survey,
        failures: usize,
    ) -> Result<Option<GroupReply>, CommandError> {
        let action = match self {
            Self::Set(setting, value) => GroupAction::Set { setting, value },
            Self::Revoke(key) => GroupAction::Revoke { key },
        };
        let command = GroupCommand { changes: survey.group.changes, action };
        let Some(to) = survey.answering().into_iter().cycle().nth(failures) else {
            return Ok(None);
        };
        env.ask(survey, to, GroupRequest::Submit(survey.group.timeline(), command))
    }
}
